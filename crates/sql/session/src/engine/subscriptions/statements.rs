//! CREATE, ALTER and DROP SUBSCRIPTION. They write the definition in the session's transaction.

use meridian_sql_executor::{Waiting, lock_on};
use meridian_sql_ir::catalog::databases::unknown;
use meridian_sql_ir::catalog::subscriptions::{Position, Subscription};
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::refusal;
use meridian_sql_ir::records::{encode, load};
use meridian_sql_parser::ast::{
    Ident, MemberChange, Parameter, Role, SubscriptionAction, SubscriptionChange, SubscriptionStatement,
};
use meridian_sql_publisher::Subscriber;
use meridian_sql_publisher::conninfo::Conninfo;
use meridian_sql_replication::subscriber::source::Source;
use meridian_sql_transaction::logged;
use meridian_sql_types::backends::WaitEvent;
use meridian_sql_types::error::state;
use meridian_sql_types::random::identifier;
use meridian_sql_types::session::{Notice, Statement};
use meridian_sql_types::types::opaque::lsn::lsn_text;
use meridian_sql_types::{Oid, SqlError, SqlResult};
use meridian_types::{Key, KeyRange, LockMode};

use super::batch::target_table;
use super::options::{self, Options};
use crate::engine::client::EngineSession;
use crate::engine::replay::NoReplay;
use crate::syntax::redacted;

/// The OIDs of subscriptions are random from here on, so that creating two does not conflict.
const FIRST_OID: u32 = 1 << 30;

fn not_allowed(what: &str) -> SqlError {
    SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
}

impl EngineSession {
    pub(in crate::engine) async fn run_subscription(
        &mut self,
        tree: &SubscriptionStatement,
        statement: &Statement,
    ) -> SqlResult<&'static str> {
        let SubscriptionStatement { name, action } = tree;
        let (name, tag) = (name.value.as_str(), action.tag());
        if self.modes.begin.read_only {
            return Err(SqlError::read_only(tag));
        }
        self.refresh_roles().await?;
        let is_new = matches!(action, SubscriptionAction::Create { .. });
        let found = self.lock_subscription(name, is_new).await?;
        if found.is_none() && !is_new {
            let what = format!("subscription \"{name}\" does not exist");
            if *action != (SubscriptionAction::Drop { if_exists: true }) {
                return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
            }
            self.note_subscription(format!("{what}, skipping"));
            return Ok(tag);
        }
        if !self.context.roles.is_superuser(&self.context.user) {
            return Err(refusal(&self.context, format!("must be superuser to use {tag}")));
        }
        let (subscriber, audited) = (self.engine.subscriber()?, redacted(statement));
        match (action, found) {
            (SubscriptionAction::Create { .. }, Some(_)) => return Err(exists(name)),
            (
                SubscriptionAction::Create {
                    connection,
                    publications,
                    options,
                },
                None,
            ) => {
                if self.context.client_encoding.is_unconverted() {
                    return Err(SqlError::unsupported("a subscription in a database in SQL_ASCII"));
                }
                let mut new = self.new_subscription(&*subscriber, name, publications).await?;
                set_connection(&*subscriber, &mut new, connection)?;
                self.create_subscription(&*subscriber, new, options, audited)
                    .await?;
            }
            (SubscriptionAction::Alter(change), Some(old)) => {
                let new = self
                    .altered_subscription(&*subscriber, old.clone(), change)
                    .await?;
                self.store_subscription(Some(&old), Some(&new), audited).await?;
            }
            (SubscriptionAction::Drop { if_exists: _ }, Some(old)) => {
                self.drop_subscription(&*subscriber, old, audited).await?;
            }
            (_, None) => {}
        }
        if self.block.is_autocommit() {
            self.commit().await?;
        }
        Ok(tag)
    }

    fn note_subscription(&mut self, what: String) {
        let error = SqlError::new(state::SUCCESSFUL_COMPLETION, what);
        self.notices.push(Notice::new(error));
    }

    async fn subscription_named(&mut self, name: &str) -> SqlResult<Option<Subscription>> {
        let open = self.transaction().await?;
        // A replay knows only DML and DDL.
        open.log.forbid_replay(NoReplay::Used("a subscription"));
        let (txn, key) = (
            open.txn.clone(),
            keys::subscription(open.catalog.database.number, name),
        );
        load(&*txn, key).await
    }

    /// The subscription with this name. Under READ COMMITTED, a statement that can succeed first
    /// waits for other changes of the name. `is_new`: it needs the name to be free.
    async fn lock_subscription(&mut self, name: &str, is_new: bool) -> SqlResult<Option<Subscription>> {
        let found = self.subscription_named(name).await?;
        let context = self.context.clone();
        let open = self.transaction().await?;
        if !open.is_read_committed()
            || found.is_some() == is_new
            || !context.roles.is_superuser(&context.user)
        {
            return Ok(found);
        }
        let key = keys::subscription(open.catalog.database.number, name);
        // A lock on the definition itself would hold up the jobs that write it.
        let turn = lock_on([&key[..], b"\0"].concat().into(), LockMode::ForUpdate);
        let watched = vec![KeyRange::point(Key(key))];
        let shown = context.backend.show_wait(WaitEvent::Relation);
        let grant = open
            .scope
            .held
            .take(vec![turn], watched, Waiting::of(&context))
            .await?;
        drop(shown);
        let newest = grant.map_or(0, |grant| grant.newest.0);
        if open.locking_snapshot().is_none_or(|snapshot| newest <= snapshot) {
            return Ok(found);
        }
        open.scope.held.note_outdated(newest);
        Box::pin(self.refresh()).await?;
        self.subscription_named(name).await
    }

    /// Replaces a definition. `audited`: the line for the audit log.
    async fn store_subscription(
        &mut self,
        old: Option<&Subscription>,
        new: Option<&Subscription>,
        audited: String,
    ) -> SqlResult<()> {
        let open = self.transaction().await?;
        open.changes.push(audited);
        open.changes_subscriptions = true;
        let txn = open.txn.clone();
        if let Some(old) = old {
            txn.delete(old.key()).await?;
        }
        match new {
            Some(new) => txn.put(new.key(), encode(new)?).await,
            None => Ok(()),
        }
    }

    async fn new_subscription(
        &mut self,
        subscriber: &dyn Subscriber,
        name: &str,
        publications: &[Ident],
    ) -> SqlResult<Subscription> {
        let open = self.transaction().await?;
        let (txn, database) = (open.txn.clone(), open.catalog.database.clone());
        Feature::Replication.require(&*txn, "a subscription")?;
        // Nothing could drop the subscription of a dropped database.
        let stored = Database::named(&*txn, &database.name, true).await?;
        if stored.is_none_or(|stored| stored.number != database.number) {
            return Err(unknown(&database.name));
        }
        let oid = loop {
            let oid = Oid(FIRST_OID + identifier() as u32 % FIRST_OID);
            if load::<Position>(&*txn, keys::subscription_position(oid))
                .await?
                .is_none()
            {
                break oid;
            }
        };
        Ok(Subscription {
            oid,
            database: database.number,
            name: name.to_owned(),
            owner: self.context.user.clone(),
            cluster: subscriber.cluster().to_owned(),
            publications: options::publications(&[], MemberChange::Set, publications)?,
            ..Subscription::default()
        })
    }

    async fn create_subscription(
        &mut self,
        subscriber: &dyn Subscriber,
        mut new: Subscription,
        given: &[Parameter],
        audited: String,
    ) -> SqlResult<()> {
        let given = Options::new(given, options::CREATE)?;
        given.check_create()?;
        let connects = given.connect.unwrap_or(true);
        let creates_slot = given.create_slot.unwrap_or(connects);
        new.is_enabled = given.enabled.unwrap_or(connects);
        new.disables_on_error = given.disable_on_error.unwrap_or(false);
        new.synchronous_commit = given.synchronous_commit.unwrap_or_else(|| "off".to_owned());
        new.slot = given.slot_name.unwrap_or_else(|| Some(new.name.clone()));
        if creates_slot {
            self.refuse_block("CREATE SUBSCRIPTION ... WITH (create_slot = true)")?;
            options::slot_name(new.slot.clone().unwrap_or_default())?;
        }
        if !connects {
            let what = "tables were not subscribed, you will have to run ALTER SUBSCRIPTION ... REFRESH \
                        PUBLICATION to subscribe the tables";
            self.warn(state::WARNING, what);
            return self.add_subscription(&new, 0, audited).await;
        }
        let copies = given.copy_data.unwrap_or(true);
        let source = self.subscribe_tables(subscriber, &mut new, copies).await?;
        if !creates_slot {
            return self.add_subscription(&new, 0, audited).await;
        }
        let lsn = source.create_slot().await?;
        let mut stored = self.add_subscription(&new, lsn, audited).await;
        if stored.is_ok() {
            stored = self.commit().await;
        }
        match &stored {
            Ok(()) => {
                let slot = new.slot.unwrap_or_default();
                self.note_subscription(format!("created replication slot \"{slot}\" on publisher"));
            }
            // It may be committed.
            Err(error) if error.code.starts_with("08") => {}
            Err(_) => {
                logged(
                    source.drop_slot().await,
                    "drop the slot of a failed CREATE SUBSCRIPTION",
                );
            }
        }
        stored
    }

    /// `lsn`: from where its slot sends commits, if that is known.
    async fn add_subscription(&mut self, new: &Subscription, lsn: u64, audited: String) -> SqlResult<()> {
        let position = Position {
            lsn,
            slot: new.slot.clone(),
            time: self.context.statement_time,
        };
        let txn = self.transaction().await?.txn.clone();
        txn.put(keys::subscription_position(new.oid), encode(&position)?)
            .await?;
        self.store_subscription(None, Some(new), audited).await
    }

    /// Gives a subscription the tables that are published now. `copies`: new ones need their rows.
    async fn subscribe_tables(
        &mut self,
        subscriber: &dyn Subscriber,
        subscription: &mut Subscription,
        copies: bool,
    ) -> SqlResult<Source> {
        let source = Source::connect(subscriber, subscription).await?;
        for name in source.missing_publications().await? {
            let what = format!("publication \"{name}\" does not exist on the publisher");
            self.warn(state::UNDEFINED_OBJECT, &what);
        }
        let published = source.tables().await?;
        let catalog = self.transaction().await?.catalog.clone();
        let old = std::mem::take(&mut subscription.tables);
        for (schema, name) in published {
            let oid = target_table(&catalog, &schema, &name)?.oid;
            let known = old.iter().find(|(known, _)| *known == oid).copied();
            let copy = if copies { identifier().max(1) } else { 0 };
            subscription.tables.push(known.unwrap_or((oid, copy)));
        }
        subscription.tables.sort_unstable();
        Ok(source)
    }

    async fn refresh_subscription(
        &mut self,
        subscriber: &dyn Subscriber,
        subscription: &mut Subscription,
        given: &Options,
    ) -> SqlResult<()> {
        if !subscription.is_enabled {
            return Err(not_allowed("a disabled subscription cannot be refreshed")
                .hint("Enable it, or change its publications WITH (refresh = false)."));
        }
        self.refuse_block("ALTER SUBSCRIPTION with refresh")?;
        let copies = given.copy_data.unwrap_or(true);
        self.subscribe_tables(subscriber, subscription, copies)
            .await
            .map(drop)
    }

    async fn altered_subscription(
        &mut self,
        subscriber: &dyn Subscriber,
        mut new: Subscription,
        change: &SubscriptionChange,
    ) -> SqlResult<Subscription> {
        match change {
            SubscriptionChange::Enable(false) => new.is_enabled = false,
            SubscriptionChange::Enable(true) if new.slot.is_none() => {
                return Err(not_allowed(
                    "cannot enable subscription that does not have a slot name",
                ));
            }
            SubscriptionChange::Enable(true) => {
                (new.is_enabled, new.cluster) = (true, subscriber.cluster().to_owned());
            }
            SubscriptionChange::Connection(text) => set_connection(subscriber, &mut new, text)?,
            SubscriptionChange::Publications {
                edit,
                names,
                options: given,
            } => {
                let given = Options::new(given, options::PUBLICATIONS)?;
                new.publications = options::publications(&new.publications, *edit, names)?;
                if given.refresh.unwrap_or(true) {
                    self.refresh_subscription(subscriber, &mut new, &given).await?;
                }
            }
            SubscriptionChange::Refresh(given) => {
                let given = Options::new(given, options::REFRESH)?;
                self.refresh_subscription(subscriber, &mut new, &given).await?;
            }
            SubscriptionChange::Set(given) => {
                let given = Options::new(given, options::SET)?;
                if new.is_enabled && given.slot_name == Some(None) {
                    return Err(not_allowed(
                        "cannot set slot_name = NONE for enabled subscription",
                    ));
                }
                new.slot = given.slot_name.unwrap_or(new.slot);
                new.synchronous_commit = given.synchronous_commit.unwrap_or(new.synchronous_commit);
                new.disables_on_error = given.disable_on_error.unwrap_or(new.disables_on_error);
            }
            SubscriptionChange::Skip(given) => {
                new.skip = Options::new(given, options::SKIP)?.lsn.unwrap_or(0);
                let txn = self.transaction().await?.txn.clone();
                let position: Option<Position> = load(&*txn, keys::subscription_position(new.oid)).await?;
                let applied = position.unwrap_or_default().lsn;
                if (1..applied).contains(&new.skip) {
                    let (skip, applied) = (lsn_text(new.skip), lsn_text(applied));
                    let what =
                        format!("skip WAL location (LSN {skip}) must be greater than origin LSN {applied}");
                    return Err(SqlError::invalid_value(what));
                }
            }
            SubscriptionChange::Owner(role) => new.owner = self.subscription_owner(role)?,
            SubscriptionChange::Rename(name) => {
                if self.lock_subscription(&name.value, true).await?.is_some() {
                    return Err(exists(&name.value));
                }
                new.name.clone_from(&name.value);
            }
        }
        Ok(new)
    }

    fn subscription_owner(&self, role: &Role) -> SqlResult<String> {
        let context = &self.context;
        let name = match role {
            Role::Named(name) => name.value.as_str(),
            Role::CurrentUser => context.user.as_str(),
            Role::SessionUser => context.session_user(),
            Role::Public => "",
        };
        if context.roles.is_superuser(name) {
            return Ok(name.to_owned());
        }
        Err(match context.roles.exists(name) {
            true => refusal(
                context,
                "the owner of a subscription must be a superuser".to_owned(),
            ),
            false => SqlError::new(state::UNDEFINED_OBJECT, format!("role \"{name}\" does not exist")),
        })
    }

    /// Each step is idempotent, so after an interruption the statement can run again.
    async fn drop_subscription(
        &mut self,
        subscriber: &dyn Subscriber,
        mut old: Subscription,
        audited: String,
    ) -> SqlResult<()> {
        let Some(slot) = old.slot.clone() else {
            return self.store_subscription(Some(&old), None, audited).await;
        };
        if old.cluster != subscriber.cluster() {
            self.note_subscription(format!(
                "replication slot \"{slot}\" stays, for the original cluster"
            ));
            return self.store_subscription(Some(&old), None, audited).await;
        }
        self.refuse_block("DROP SUBSCRIPTION")?;
        let source = Source::connect(subscriber, &old).await.map_err(|error| {
            error.hint("To keep the slot, use ALTER SUBSCRIPTION … DISABLE and SET (slot_name = NONE) first.")
        })?;
        // Its worker gives the slot up when it sees this.
        old.is_enabled = false;
        let open = self.transaction().await?;
        open.changes_subscriptions = true;
        let txn = open.txn.clone();
        txn.put(old.key(), encode(&old)?).await?;
        self.commit().await?;
        self.note_subscription(match source.drop_slot().await? {
            true => format!("dropped replication slot \"{slot}\" on publisher"),
            false => format!("replication slot \"{slot}\" does not exist on publisher"),
        });
        let found = self.subscription_named(&old.name).await?;
        if found.is_some_and(|found| found.oid == old.oid) {
            self.store_subscription(Some(&old), None, audited).await?;
        }
        self.commit().await
    }
}

fn set_connection(subscriber: &dyn Subscriber, subscription: &mut Subscription, text: &str) -> SqlResult<()> {
    let mut parsed = Conninfo::parse(text)?;
    parsed.hosts()?;
    // A node of 0.1.15 does not know that this mode is implied, and could connect without TLS.
    if parsed.get("sslrootcert") == Some("system") {
        parsed.set("sslmode", "verify-full")?;
    }
    subscription.password =
        match parsed.get("password") {
            // Readers of the archive would get it.
            Some(_) if !subscriber.has_secret_key() => {
                return Err(not_allowed("this node has no key to encrypt a subscription's password").hint(
                "Give all SQL nodes one file from `openssl rand -hex 32` as subscription_key_file under \
                 [cluster], and restart them. Or log in with sslcert and sslkey instead of a password.",
            ));
            }
            Some(password) => Some(subscriber.encrypt(password)?),
            None => None,
        };
    subscription.connection = parsed.to_string();
    Ok(())
}

fn exists(name: &str) -> SqlError {
    SqlError::new(
        state::DUPLICATE_OBJECT,
        format!("subscription \"{name}\" already exists"),
    )
}
