//! Keeps a session in step with the users and roles of the cluster.

use std::sync::Arc;

use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::catalog::owned::Owned;
use meridian_sql_types::error::state;
use meridian_sql_types::roles::{Login, Roles, SharedDirectory};
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::client::EngineSession;
use super::modes::on_or_off;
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

    async fn take_roles(&mut self, roles: Arc<Roles>) -> SqlResult<()> {
        self.login.as_ref().map_or(Ok(()), |login| login.check())?;
        let user = &self.context.user;
        if !roles.is_open() && roles.get(user).is_none() {
            let what = format!("role \"{user}\" does not exist any more");
            return Err(SqlError::new(state::INVALID_AUTHORIZATION_SPECIFICATION, what));
        }
        let roles = match &self.open {
            Some(_) => roles.as_of(self.context.roles.last_removal()),
            None => self.engine.removals.catch_up(roles, (self.engine.clock)()).await,
        };
        require_known(&roles, user)?;
        let is_superuser = on_or_off(roles.is_superuser(user));
        let context = Arc::make_mut(&mut self.context);
        context.settings.publish("is_superuser", is_superuser);
        context.roles = roles;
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
    /// Refuses the commit of a descriptor that names a removed user or role.
    pub(super) async fn check_removals(&self, context: &Context) -> SqlResult<()> {
        let is_stored = |name: &str| {
            let mut objects = self.catalog.objects();
            objects.any(|object| object.names(name) && self.before.object(object.oid()) != Some(object))
        };
        Removals::check(&*self.txn, context, self.catalog.database.number, is_stored).await
    }
}

impl Engine {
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
