//! Several databases in one cluster.
//!
//! Each has an engine of its own, whose store puts the number of the database in front of all keys.
//! So no engine needs to know of the others, and the first database has the keys that it always
//! had.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::audit::recorded;
use super::client::EngineSession;
use super::removals::Removals;
use super::{Engine, Options};
use meridian_sql_ir::catalog::databases::{FIRST, MAINTENANCE, unknown};
use meridian_sql_ir::catalog::{Catalog, Database, keys};
use crate::ddl::apply_options;
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::{Protected, refusal};
use crate::session::{Statement, TransactionStatus};
use meridian_sql_ir::store::{Begin, Hop, KeyValue, Outcome, Pages, Scan, Store, Transaction};
use crate::syntax::{DatabaseOptions, redacted};
use meridian_sql_types::{Context, SqlError, SqlResult};

/// How often a change is tried while others change databases, too.
const ATTEMPTS: usize = 100;

/// The engines of the databases that this process uses.
pub struct Engines {
    pub(super) first: Arc<Engine>,
    others: Mutex<BTreeMap<u32, Arc<Engine>>>,
}

impl Engines {
    /// The engines beside that of the first database.
    pub fn new(first: Arc<Engine>) -> Self {
        Self {
            first,
            others: Mutex::default(),
        }
    }

    /// Those that are in use.
    pub fn opened(&self) -> Vec<Arc<Engine>> {
        let others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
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
        let begin = Begin {
            read_only: true,
            ..Begin::default()
        };
        let txn = self.first.store.begin(begin).await?;
        let found = Database::find(&*txn, name, false).await;
        txn.rollback().await;
        match found? {
            Some(database) => Ok(self.engine(&database)),
            None if [MAINTENANCE, user].contains(&name) => Ok(self.first.clone()),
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
        self.read_all().await.unwrap_or_else(|_| self.opened())
    }

    /// Like [`Self::all`], but fails if they cannot be read now.
    pub async fn read_all(&self) -> SqlResult<Vec<Arc<Engine>>> {
        let begin = Begin {
            read_only: true,
            ..Begin::default()
        };
        let txn = self.first.store.begin(begin).await?;
        let found = Database::load_all(&*txn).await;
        txn.rollback().await;
        let found = found?;
        {
            let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
            others.retain(|number, _| found.iter().any(|database| database.number == *number));
        }
        let others = found.iter().map(|database| self.engine(database));
        Ok(std::iter::once(self.first.clone()).chain(others).collect())
    }

    fn engine(&self, database: &Database) -> Arc<Engine> {
        let mut others = self.others.lock().unwrap_or_else(PoisonError::into_inner);
        let open = || {
            let store = Within {
                inner: self.first.store.clone(),
                database: Arc::new(database.clone()),
            };
            let options = Options {
                database: database.name.clone(),
                ..self.first.options.clone()
            };
            let (clock, directory) = (self.first.clock.clone(), self.first.directory.clone());
            let engine = Engine::sharing(
                self.first.removals.clone(),
                Arc::new(store),
                clock,
                options,
                directory,
                self.first.budget.clone(),
            );
            engine.learn(&Arc::new(Catalog::unread(database.clone())));
            engine
        };
        others.entry(database.number).or_insert_with(open).clone()
    }
}

/// A change of the databases.
enum Change<'a> {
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
            Self::Create(database) => return database.clone().add(txn).await.map(|()| true),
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
        let what = match name {
            _ if name == context.database => "cannot drop the currently open database",
            FIRST | MAINTENANCE => "cannot drop the first database of a cluster",
            _ => return database.remove(txn).await.map(|()| true),
        };
        Err(SqlError::new(state::OBJECT_IN_USE, what))
    }
}

impl EngineSession {
    /// CREATE DATABASE.
    pub(super) async fn create_database(
        &mut self,
        name: &str,
        options: &DatabaseOptions,
        statement: &Statement,
    ) -> SqlResult<()> {
        self.check_database_change("CREATE DATABASE")?;
        self.refresh_roles().await?;
        let (engine, context) = (self.engine.clone(), self.context.clone());
        if !context.roles.is_superuser(&context.user) {
            return Err(
                refusal(&context, "permission denied to create database".to_owned())
                    .hint("Administrators of the cluster may create databases."),
            );
        }
        let mut database = Database::new(name, &context.user);
        apply_options(&mut database, options, &context)?;
        engine
            .change_databases(Change::Create(&database), &context, statement)
            .await
    }

    /// DROP DATABASE.
    pub(super) async fn drop_database(
        &mut self,
        name: &str,
        if_exists: bool,
        statement: &Statement,
    ) -> SqlResult<()> {
        self.check_database_change("DROP DATABASE")?;
        self.refresh_roles().await?;
        let (engine, context) = (self.engine.clone(), self.context.clone());
        let change = Change::Drop {
            name,
            if_exists,
            context: &context,
        };
        engine.change_databases(change, &context, statement).await
    }

    fn check_database_change(&self, what: &str) -> SqlResult<()> {
        if self.status != TransactionStatus::Idle {
            let what = format!("{what} cannot run inside a transaction block");
            return Err(SqlError::new(state::ACTIVE_SQL_TRANSACTION, what));
        }
        Ok(())
    }
}

impl Engine {
    async fn change_databases(
        &self,
        change: Change<'_>,
        context: &Context,
        statement: &Statement,
    ) -> SqlResult<()> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            let txn = self.store.begin(Begin::default()).await?;
            let applied = change.apply(&*txn).await;
            if !matches!(applied, Ok(true)) {
                txn.rollback().await;
                return applied.map(drop);
            }
            Removals::check(&*txn, context, 0, |_| false).await?;
            match recorded(context, &[redacted(statement)], txn.commit()).await {
                Err(error) if error.code == state::SERIALIZATION_FAILURE && attempts < ATTEMPTS => {}
                result => return result,
            }
        }
    }
}

/// The part of a store that belongs to one database.
struct Within {
    inner: Arc<dyn Store>,
    database: Arc<Database>,
}

impl Store for Within {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        async move {
            let inner = self.inner.begin(begin).await?;
            let database = self.database.clone();
            Ok(Box::new(TransactionWithin { inner, database }) as Box<dyn Transaction>)
        }
        .boxed()
    }

    fn read(&self, keys: Vec<Bytes>) -> BoxFuture<'_, SqlResult<Option<Vec<Option<Bytes>>>>> {
        let outer = |key| keys::outer(self.database.number, key);
        self.inner.read(keys.iter().map(outer).collect())
    }

    fn wait(&self) -> BoxFuture<'_, ()> {
        self.inner.wait()
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        self.inner.sleep(millis)
    }

    fn outcome(&self, token: String) -> BoxFuture<'_, SqlResult<Outcome>> {
        self.inner.outcome(token)
    }
}

struct TransactionWithin {
    inner: Box<dyn Transaction>,
    database: Arc<Database>,
}

impl TransactionWithin {
    fn outer(&self, key: &Bytes) -> Bytes {
        keys::outer(self.database.number, key)
    }

    fn outer_range(&self, start: &Bytes, end: &Bytes) -> (Bytes, Bytes) {
        keys::outer_range(self.database.number, start, end)
    }

    /// Lets an error name the key as the engine knows it.
    fn inner_error(&self, mut error: SqlError) -> SqlError {
        if let Some(key) = error.names.as_mut().and_then(|names| names.key.as_mut()) {
            *key = keys::inner(self.database.number, key);
        }
        error
    }

    /// The sessions of a dropped database may still be open. They must not leave anything.
    async fn check_exists(&self) -> SqlResult<()> {
        match Database::find(&*self.inner, &self.database.name, true).await? {
            Some(found) if found.number == self.database.number => Ok(()),
            _ => Err(unknown(&self.database.name).detail("It was dropped after this session began.")),
        }
    }
}

impl Transaction for TransactionWithin {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        let keys = keys.iter().map(|key| self.outer(key)).collect();
        let found = self.inner.get(keys, for_update);
        async move { found.await.map_err(|error| self.inner_error(error)) }.boxed()
    }

    fn check_range(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        let (start, end) = self.outer_range(&start, &end);
        self.inner.check_range(start, end)
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        let (start, end) = self.outer_range(&scan.start, &scan.end);
        let pages = self.inner.scan(Scan { start, end, ..scan });
        async move {
            let pages = pages.await.map_err(|error| self.inner_error(error))?;
            let number = self.database.number;
            Ok(Box::new(PagesWithin { pages, number }) as Box<dyn Pages>)
        }
        .boxed()
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            if key == keys::catalog_version() {
                self.check_exists().await?;
            }
            let put = self.inner.put(self.outer(&key), value);
            put.await.map_err(|error| self.inner_error(error))
        }
        .boxed()
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        let deleted = self.inner.delete(self.outer(&key));
        async move { deleted.await.map_err(|error| self.inner_error(error)) }.boxed()
    }

    fn clear(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        let (start, end) = self.outer_range(&start, &end);
        self.inner.clear(start, end)
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.savepoint(name)
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.rollback_to(name)
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        let (start, end) = self.outer_range(&start, &end);
        self.inner.count(start, end)
    }

    fn token(&self) -> Option<String> {
        self.inner.token()
    }

    fn hops(&self) -> Vec<Hop> {
        self.inner.hops()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            let committed = self.inner.commit().await;
            committed.map_err(|error| self.inner_error(error))
        }
        .boxed()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        self.inner.rollback()
    }
}

struct PagesWithin {
    pages: Box<dyn Pages>,
    number: u32,
}

impl Pages for PagesWithin {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        async move {
            let page = self.pages.next().await?;
            let inner = |(key, value): KeyValue| (keys::inner(self.number, &key), value);
            Ok(page.into_iter().map(inner).collect())
        }
        .boxed()
    }
}
