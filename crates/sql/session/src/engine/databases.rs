//! Several databases in one cluster.
//!
//! Each has an engine of its own, whose store prefixes all keys with the number of the database. So
//! no engine needs to know of the others, and the first database has the keys that it always had.

mod copy;
mod store;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use meridian_sql_ddl::{new_database, require_createdb};
use meridian_sql_ir::catalog::databases::{FIRST, MAINTENANCE, unknown};
use meridian_sql_ir::catalog::{Catalog, Database, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::{Protected, require_member};
use meridian_sql_ir::store::{Attempts, Begin, CommitOptions, Transaction};
use meridian_sql_parser::ast;
use meridian_sql_transaction::{listed_layers, logged};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{Context, SqlError, SqlResult};
use parking_lot::Mutex;

use self::store::DatabaseStore;
use super::audit::recorded;
use super::client::EngineSession;
use super::removals::Removals;
use super::{Engine, Monitor, Options};
use crate::session::{Notice, Statement};
use crate::syntax::redacted;

/// How often a change is tried while others change databases, too.
const ATTEMPTS: usize = 100;
/// The pause after the drop of a database has lost against a lock, or the fold of a layer.
const PAUSE_MS: u64 = 100;
/// How many such pauses a drop grants the holders of locks. PostgreSQL also waits five seconds.
const LOCK_PAUSES: usize = 50;
/// Another name of the first database, to which the scripts of `pg_dumpall` connect.
const TEMPLATE: &str = "template1";

/// The engines of the databases that this process uses.
pub struct Engines {
    pub(super) first: Arc<Engine>,
    others: Arc<Others>,
}

type Others = Mutex<BTreeMap<u32, Arc<Engine>>>;

/// How an engine reaches the [`Engines`] to which it belongs.
#[derive(Default)]
pub(super) struct Siblings(Weak<Engine>, Weak<Others>);

impl Engines {
    /// The engines beside that of the first database.
    pub fn new(first: Arc<Engine>) -> Self {
        let engines = Self {
            first,
            others: Arc::default(),
        };
        engines.adopt(&engines.first);
        engines
    }

    fn adopt(&self, engine: &Engine) {
        *engine.siblings.lock() = Siblings(Arc::downgrade(&self.first), Arc::downgrade(&self.others));
    }

    /// Those to which an engine belongs. One that belongs to none is a first one.
    fn around(engine: &Arc<Engine>) -> Self {
        let siblings = engine.siblings.lock();
        Self {
            first: siblings.0.upgrade().unwrap_or_else(|| engine.clone()),
            others: siblings.1.upgrade().unwrap_or_default(),
        }
    }

    /// The monitor of the node. Its answers check no privileges, so only nodes may ask for them.
    pub fn monitor(&self) -> &Monitor {
        &self.first.monitor
    }

    /// See [`Monitor::figures`].
    pub fn figures(&self) -> Vec<(String, u64)> {
        self.monitor().figures(self.first.options.temp_space.as_deref())
    }

    /// Those that are in use.
    pub fn opened(&self) -> Vec<Arc<Engine>> {
        let others = self.others.lock();
        std::iter::once(&self.first)
            .chain(others.values())
            .cloned()
            .collect()
    }

    /// The engine of the database to which a user connects. Without a database of the user's name,
    /// that is the first one: many programs use that name if none is given.
    pub async fn find(&self, name: &str, user: &str) -> SqlResult<Arc<Engine>> {
        if name == self.first.database() {
            return Ok(self.first.clone());
        }
        let txn = self.first.store.begin(Begin::only_reading()).await?;
        let found = Database::find(&*txn, name, false).await;
        txn.rollback().await;
        match found? {
            Some(database) => Ok(self.engine(&database)),
            None if [MAINTENANCE, TEMPLATE, user].contains(&name) => Ok(self.first.clone()),
            None => Err(unknown(name).hint(format!(
                "Connect to {} and use CREATE DATABASE.",
                self.first.database()
            ))),
        }
    }

    /// How many sessions are open.
    pub fn open_sessions(&self) -> usize {
        self.opened().iter().map(|engine| engine.open_sessions()).sum()
    }

    /// The engines of all databases of the cluster; if they cannot be read now, those in use.
    /// Forgets those that were dropped.
    pub async fn all(&self) -> Vec<Arc<Engine>> {
        logged(self.read_all().await, "read the list of databases").unwrap_or_else(|| self.opened())
    }

    /// Like [`Self::all`], but fails if they cannot be read now.
    pub async fn read_all(&self) -> SqlResult<Vec<Arc<Engine>>> {
        // A database that is opened from now on may be newer than the snapshot.
        let mut dropped: BTreeSet<u32> = self.others.lock().keys().copied().collect();
        let txn = self.first.store.begin(Begin::only_reading()).await?;
        let found = Database::load_all(&*txn).await;
        txn.rollback().await;
        let found = found?;
        for database in &found {
            dropped.remove(&database.number);
        }
        for number in dropped {
            if let Some(engine) = self.others.lock().remove(&number) {
                engine.wake_for_pins();
            }
            self.jobs().databases_changed.notify_one();
        }
        let others = found.iter().map(|database| self.engine(database));
        Ok(std::iter::once(self.first.clone()).chain(others).collect())
    }

    fn engine(&self, database: &Database) -> Arc<Engine> {
        let mut others = self.others.lock();
        let open = || {
            let store = DatabaseStore {
                inner: self.first.store.clone(),
                database: Arc::new(database.clone()),
            };
            let options = Options {
                database: database.name.clone(),
                ..self.first.options.clone()
            };
            let (clock, directory) = (self.first.clock.clone(), self.first.directory.clone());
            let engine = Engine::sharing(
                (
                    self.first.removals.clone(),
                    self.first.monitor.clone(),
                    self.first.role_sessions.clone(),
                    self.first.liveness.clone(),
                ),
                database.number,
                Arc::new(store),
                clock,
                options,
                directory,
                self.first.budget.clone(),
            );
            self.adopt(&engine);
            engine.learn(&Arc::new(Catalog::unread(database.clone())));
            self.jobs().databases_changed.notify_one();
            engine
        };
        others.entry(database.number).or_insert_with(open).clone()
    }
}

/// A change of the databases.
#[derive(Clone, Copy)]
enum Change<'a> {
    /// An empty one.
    Create(&'a Database),
    Drop {
        name: &'a str,
        if_exists: bool,
        context: &'a Context,
    },
}

impl Change<'_> {
    /// Returns whether there was something to change.
    async fn apply(&self, txn: &dyn Transaction) -> SqlResult<bool> {
        let (name, if_exists, context) = match *self {
            Self::Create(database) => {
                database.clone().add(txn).await?;
                if database.properties.is_sql_ascii {
                    Feature::DatabaseOptions.require(txn, "a database in SQL_ASCII")?;
                }
                return Ok(true);
            }
            Self::Drop {
                name,
                if_exists,
                context,
            } => (name, if_exists, context),
        };
        let Some(database) = Database::named(txn, name, true).await? else {
            return if if_exists { Ok(false) } else { Err(unknown(name)) };
        };
        Protected::database(&database).require_owner(context)?;
        if database.properties.is_template {
            return Err(SqlError::wrong_object("cannot drop a template database")
                .hint("Use ALTER DATABASE … IS_TEMPLATE false first."));
        }
        let what = match name {
            _ if name == context.database => "cannot drop the currently open database",
            FIRST | MAINTENANCE => "cannot drop the first database of a cluster",
            _ => {
                super::subscriptions::refuse_subscribed(txn, &database).await?;
                return database.remove(txn).await.map(|()| true);
            }
        };
        Err(SqlError::new(state::OBJECT_IN_USE, what))
    }
}

impl EngineSession {
    /// Notes the name under which the client has asked for the database.
    pub fn requested(&mut self, database: &str) {
        if database == TEMPLATE {
            Arc::make_mut(&mut self.context).is_template = true;
        }
    }

    /// CREATE DATABASE.
    pub(super) async fn create_database(
        &mut self,
        create: &ast::CreateDatabase,
        statement: &Statement,
    ) -> SqlResult<()> {
        self.refuse_explicit_block("CREATE DATABASE")?;
        self.refresh_roles().await?;
        let (engine, context) = (self.engine.clone(), self.context.clone());
        require_createdb(&context, "create database")?;
        let (database, template) = new_database(create, &context)?;
        require_member(&context, &database.owner)?;
        if let Some(template) = template {
            let engines = Engines::around(&engine);
            return Box::pin(engines.copy_database(&template, database, &context, statement)).await;
        }
        engine
            .change_databases(Change::Create(&database), &context, statement)
            .await
            .map(drop)
    }

    /// DROP DATABASE.
    pub(super) async fn drop_database(
        &mut self,
        drop: &ast::DropDatabase,
        statement: &Statement,
    ) -> SqlResult<()> {
        // Only their locks let other sessions keep a database. Without FORCE, they stay open.
        let ast::DropDatabase {
            name,
            if_exists,
            force,
        } = drop;
        let (name, if_exists) = (name.value.as_str(), *if_exists);
        self.refuse_explicit_block("DROP DATABASE")?;
        self.refresh_roles().await?;
        let (engine, context) = (self.engine.clone(), self.context.clone());
        let change = Change::Drop {
            name,
            if_exists,
            context: &context,
        };
        if *force {
            // Their locks would refuse the commit, so the sessions end before it.
            let allowed = Box::pin(engine.try_out(change));
            engine.monitor.drop_by_force(&context, name, allowed).await?;
        }
        let dropped = Box::pin(engine.change_databases(change, &context, statement));
        let existed = match *force {
            true => engine.monitor.drop_by_force(&context, name, dropped).await?,
            false => dropped.await?,
        };
        if !existed {
            let error = SqlError::new("00000", format!("{}, skipping", unknown(name).message));
            self.notices.push(Notice::new(error));
        }
        Ok(())
    }
}

impl Engine {
    /// Applies a change, and takes it back.
    async fn try_out(&self, change: Change<'_>) -> SqlResult<bool> {
        let txn = self.store.begin(Begin::default()).await?;
        let applied = change.apply(&*txn).await;
        txn.rollback().await;
        applied
    }

    async fn change_databases(
        &self,
        change: Change<'_>,
        context: &Context,
        statement: &Statement,
    ) -> SqlResult<bool> {
        let (mut attempts, mut pauses) = (Attempts::at_most(ATTEMPTS), 0);
        loop {
            let txn = self.store.begin(attempts.begin).await?;
            let applied = change.apply(&*txn).await;
            if !matches!(applied, Ok(true)) {
                txn.rollback().await;
                return applied;
            }
            Removals::check(&*txn, &*txn, context, 0, |_| false).await?;
            if let (Change::Drop { .. }, Some(validation)) = (change, txn.validation()) {
                validation.set_commit_options(CommitOptions {
                    fails_if_locked: true,
                    ..CommitOptions::default()
                });
            }
            match recorded(context, &[redacted(statement)], txn.commit()).await {
                // A fold outlives the sessions of its database, but it ends.
                Err(error) if error.is_refusal() && self.drops_layer(&change).await? => {
                    self.store.sleep(PAUSE_MS).await;
                }
                Err(error)
                    if let (Change::Drop { name, .. }, Some(Refusal::Locked(_))) =
                        (change, error.refusal()) =>
                {
                    if pauses == LOCK_PAUSES {
                        let what = format!("database \"{name}\" is being accessed by other users");
                        return Err(SqlError::new(state::OBJECT_IN_USE, what)
                            .detail("A session holds a lock in it.")
                            .hint("End that session, or use WITH (FORCE)."));
                    }
                    pauses += 1;
                    self.store.sleep(PAUSE_MS).await;
                }
                Err(error) if attempts.retry_after(&error) => {}
                result => return result.map(|()| true),
            }
        }
    }

    /// Whether a change drops a database that has a layer (R29).
    async fn drops_layer(&self, change: &Change<'_>) -> SqlResult<bool> {
        let Change::Drop { name, .. } = change else {
            return Ok(false);
        };
        let txn = self.store.begin(Begin::only_reading()).await?;
        let Some(dropped) = Database::named(&*txn, name, false).await? else {
            return Ok(false);
        };
        let key = keys::across(
            self.known_catalog().database.number,
            dropped.number,
            &keys::layers(),
        );
        let record = txn.get(vec![key], false).await?.pop().flatten();
        Ok(listed_layers(record.as_ref()).is_ok_and(|layers| !layers.is_empty()))
    }
}
