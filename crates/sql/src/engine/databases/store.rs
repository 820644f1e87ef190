//! Puts the number of a database in front of the keys of its engine.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::databases::unknown;
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::store::{Begin, Hop, KeyValue, Outcome, Pages, Scan, Store, Transaction};
use meridian_sql_types::{SqlError, SqlResult};

/// The part of a store that belongs to one database.
pub(super) struct DatabaseStore {
    pub(super) inner: Arc<dyn Store>,
    pub(super) database: Arc<Database>,
}

#[deny(clippy::missing_trait_methods)]
impl Store for DatabaseStore {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        async move {
            let inner = self.inner.begin(begin).await?;
            let database = self.database.clone();
            Ok(Box::new(DatabaseTransaction { inner, database }) as Box<dyn Transaction>)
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

struct DatabaseTransaction {
    inner: Box<dyn Transaction>,
    database: Arc<Database>,
}

impl DatabaseTransaction {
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

#[deny(clippy::missing_trait_methods)]
impl Transaction for DatabaseTransaction {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        let keys = keys.iter().map(|key| self.outer(key)).collect();
        let found = self.inner.get(keys, for_update);
        async move { found.await.map_err(|error| self.inner_error(error)) }.boxed()
    }

    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        let checked = self.inner.check_at_commit(self.outer(&key));
        async move { checked.await.map_err(|error| self.inner_error(error)) }.boxed()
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
            Ok(Box::new(DatabasePages { pages, number }) as Box<dyn Pages>)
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

    fn write_ahead(&self) -> BoxFuture<'_, SqlResult<Option<u32>>> {
        self.inner.write_ahead()
    }

    fn may_overflow(&self, count: usize, bytes: usize) -> bool {
        self.inner.may_overflow(count, bytes)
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

struct DatabasePages {
    pages: Box<dyn Pages>,
    number: u32,
}

impl Pages for DatabasePages {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        async move {
            let page = self.pages.next().await?;
            let inner = |(key, value): KeyValue| (keys::inner(self.number, &key), value);
            Ok(page.into_iter().map(inner).collect())
        }
        .boxed()
    }
}
