//! Keeps a session in step with the users and roles of the cluster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_jobs::Job;
use meridian_sql_parser::ast;
use meridian_sql_transaction::logged;
use meridian_sql_types::error::state;
use meridian_sql_types::roles::{Login, Roles, SharedDirectory};
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::client::EngineSession;
use super::removals::Removals;
use super::startup::Startup;
use super::transaction::TransactionState;
use super::{Engine, Engines};

impl EngineSession {
    /// Lets the session work only while this login holds.
    pub fn set_login(&mut self, login: Arc<dyn Login>) -> SqlResult<()> {
        self.login.insert(login).check()
    }

    /// Takes the users and roles as this process knows them. Refuses a login that no longer holds.
    pub(super) async fn follow_roles(&mut self) -> SqlResult<()> {
        let announced = self
            .engine
            .monitor
            .announcements
            .roles_version
            .load(Ordering::Acquire);
        if announced > 0 {
            Box::pin(self.engine.read_announced_roles(announced)).await;
        }
        let roles = self.context.directory.0.roles();
        if Arc::ptr_eq(&roles, &self.context.roles) {
            return Ok(());
        }
        Box::pin(self.take_roles(roles)).await
    }

    /// The same with every acknowledged change. For statements that store names, so that a grant
    /// right after `user add` goes to the new user on every node.
    pub(super) async fn refresh_roles(&mut self) -> SqlResult<()> {
        if !self.context.roles.is_open() {
            self.context.directory.0.refresh().await?;
        }
        self.follow_roles().await
    }

    /// SET ROLE or SET SESSION AUTHORIZATION. The role may be newer than those of this process.
    pub(super) async fn set_user(
        &mut self,
        setting: &ast::Setting,
        is_local: bool,
        text: &str,
    ) -> SqlResult<()> {
        if let ast::Setting::Variable { name, values } = setting
            && let [value] = values.as_slice()
            && let (role, roles) = (value.text(), &self.context.roles)
            && role != "none"
            && !(roles.exists(&role)
                && name == "role"
                && roles.may_become(self.context.session_user(), &role))
            && !(roles.exists(&role) && roles.is_superuser(self.context.session_user()))
        {
            self.engine.read_roles().await?;
            self.refresh_roles().await?;
        }
        self.set(setting, is_local, text)
    }

    /// Refuses statements while the session acts as a role that it has lost, except for those that
    /// can end that.
    pub(super) fn check_identity(&self, statement: &ast::Statement) -> SqlResult<()> {
        use ast::Statement::{Discard, Reset, Set, Transaction};
        if matches!(statement, Discard(_) | Reset(_) | Set { .. } | Transaction(_)) {
            return Ok(());
        }
        let context = &self.context;
        if let Some(committed) = context.roles.committed() {
            committed.check_still_valid(&context.directory.0.roles(), context)?;
        }
        match context.user == context.login_user() && context.user == context.session_user() {
            true => Ok(()),
            false => context.check_identity(),
        }
    }

    pub(super) fn use_roles(&mut self, roles: Arc<Roles>) {
        let context = Arc::make_mut(&mut self.context);
        context.roles = roles;
        context.publish_superuser();
    }

    /// Lets the whole process use the record of the roles that the session has committed.
    pub(super) async fn adopt_roles(&mut self, stored: Bytes) {
        let context = self.context.clone();
        let (Some(record), Some(before)) = (context.directory.0.record(), context.roles.committed()) else {
            return;
        };
        let verifier = |roles: &Roles| roles.get(context.login_user())?.verifier.clone();
        if let Some(login) = self
            .login
            .as_ref()
            .filter(|_| verifier(&context.roles) != verifier(before))
            && let Ok(after) = record.decode(Some(stored.clone()))
        {
            login.renew(verifier(&after).as_ref());
        }
        self.use_roles(before.clone());
        // The commit has succeeded. The next statement meets these errors again.
        let learned = logged(record.learn(Some(stored)), "take the committed roles");
        self.engine.monitor.jobs.wake_for_roles();
        if learned.is_some()
            && let Err(error) = self.follow_roles().await
        {
            tracing::debug!(
                sqlstate = error.code,
                "the session cannot take the committed roles"
            );
        }
    }

    async fn take_roles(&mut self, roles: Arc<Roles>) -> SqlResult<()> {
        self.login.as_ref().map_or(Ok(()), |login| login.check())?;
        let (user, known) = (self.context.login_user(), &self.context.roles);
        // A transaction keeps the roles that it has changed, while `check_identity` lets it.
        if known.committed().is_some() && self.open.is_some() {
            return Ok(());
        }
        // Where nobody logs in, the user would become a superuser.
        if roles.get(user).is_none() && (!roles.is_open() || known.get(user).is_some()) {
            let what = format!("role \"{user}\" does not exist any more");
            return Err(SqlError::new(state::INVALID_AUTHORIZATION_SPECIFICATION, what));
        }
        let roles = match &self.open {
            Some(_) => roles.as_of(self.context.roles.last_removal()),
            None => self.engine.removals.catch_up(roles, (self.engine.clock)()).await,
        };
        require_known(&roles, user)?;
        self.use_roles(roles);
        Ok(())
    }
}

fn require_known(roles: &Roles, user: &str) -> SqlResult<()> {
    if roles.is_open() || roles.get(user).is_some() {
        return Ok(());
    }
    let what = format!("the privileges of an earlier role \"{user}\" have not been taken away yet");
    Err(SqlError::new(state::CANNOT_CONNECT_NOW, what).hint("Try again. If it lasts, run kv-cli doctor."))
}

impl TransactionState {
    /// The record of the roles, if the transaction has changed it.
    pub(super) async fn written_roles(&self, context: &Context) -> SqlResult<Option<Bytes>> {
        match context.roles.committed().and(context.directory.0.record()) {
            Some(record) => Ok(self.txn.get(vec![record.key()], false).await?.pop().flatten()),
            None => Ok(None),
        }
    }

    /// Refuses to run statements again if a role that they have `named` has lost that name in the
    /// present snapshot. They would miss the role, or reach the next holder of the name.
    pub(super) async fn check_named_roles(
        &self,
        named: &BTreeMap<String, u64>,
        context: &Context,
    ) -> SqlResult<()> {
        let Some(record) = context.directory.0.record() else {
            return Ok(());
        };
        let committed = self.workspace.committed();
        let stored = committed.get(vec![record.key()], false).await?.pop().flatten();
        let roles = record.decode(stored)?;
        match named
            .iter()
            .find(|(name, known)| roles.was_removed(name, **known))
        {
            None => Ok(()),
            Some((name, _)) => {
                let what = format!("role \"{name}\" was concurrently dropped");
                Err(SqlError::new(state::UNDEFINED_OBJECT, what))
            }
        }
    }

    /// Refuses the commit of a change to a descriptor that names a removed user or role, before or
    /// after that change.
    pub(super) async fn check_removals(&self, context: &Context) -> SqlResult<()> {
        let is_stored = |name: &str| {
            let (old, new) = (&self.before, &self.catalog);
            [(new, old), (old, new)].into_iter().any(|(one, other)| {
                let mut objects = one.differing(other);
                objects.any(|object| object.names(name) && other.object(object.oid()) != Some(object))
            })
        };
        let committed = self.workspace.committed();
        Removals::check(
            &*self.txn,
            &committed,
            context,
            self.catalog.database.number,
            is_stored,
        )
        .await
    }
}

impl Engine {
    /// Reads the roles if another node has committed a version that this one lacks. If that fails,
    /// the known ones apply until the background has read them, so that sessions can still end.
    async fn read_announced_roles(&self, announced: u64) {
        if self.directory.0.roles().version() < announced {
            let (read, refreshed) =
                futures::future::join(self.read_roles(), self.directory.0.refresh()).await;
            if let Err(error) = read.and(refreshed) {
                tracing::debug!(sqlstate = error.code, "the announced roles cannot be read");
            }
        }
        let pending = &self.monitor.announcements.roles_version;
        let _ = pending.compare_exchange(announced, 0, Ordering::AcqRel, Ordering::Acquire);
    }

    /// Whether the cluster has logins, or has ever had a role.
    pub(super) fn has_roles(&self) -> bool {
        let roles = self.directory.0.roles();
        roles.version() > 0 || !roles.is_unrestricted()
    }

    /// Reads the roles, unless the directory does so itself.
    pub(super) async fn read_roles(&self) -> SqlResult<()> {
        let Some(record) = self.directory.0.record().filter(|record| !record.is_followed()) else {
            return Ok(());
        };
        let txn = self.store.begin(Begin::only_reading()).await?;
        let found = txn.get(vec![record.key()], false).await;
        txn.rollback().await;
        record.learn(found?.pop().flatten())?;
        let version = self.directory.0.roles().version();
        if self.jobs.roles_version.swap(version, Ordering::AcqRel) != version {
            self.monitor.jobs.wake_for_roles();
        }
        Ok(())
    }

    /// A session for the engine's own work. It has no user, and may do everything.
    pub(super) fn own_session(self: &Arc<Self>) -> SqlResult<EngineSession> {
        let mut session = EngineSession::new(
            self.clone(),
            &Catalog::default().database,
            &Context::default().user,
            "",
            &Startup::default(),
        )?;
        let context = Arc::make_mut(&mut session.context);
        context.directory = SharedDirectory::default();
        context.roles = context.directory.0.roles();
        Ok(session)
    }
}

impl Engines {
    /// Keeps the roles and privileges of open sessions current.
    pub async fn follow_roles(&self, job: &Job) -> SqlResult<()> {
        if self.first.has_roles() && self.open_sessions() > 0 {
            // A revocation cannot wait for the job `databases`.
            job.wake_on_commit();
            self.first.read_roles().await?;
        }
        self.poll_privileges().await
    }

    /// Comes before a login. Makes sure that nothing is left of an earlier user with this name.
    pub async fn admit(&self, user: &str) -> SqlResult<()> {
        let first = &self.first;
        let roles = first
            .removals
            .catch_up(first.directory.0.roles(), (first.clock)());
        require_known(&*roles.await, user)
    }

    /// Takes privileges and objects away from removed users and roles, in all databases. Sessions
    /// do that when they need it; this is for programs that read the catalog without them.
    pub async fn apply_removals(&self) -> SqlResult<()> {
        let roles = self.first.directory.0.roles();
        self.first.removals.apply_if_used(&roles).await
    }
}
