//! Limits the rows and bytes that a transaction changes.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::{Catalog, keys};
use meridian_sql_ir::store::{Hop, Pages, ProgramPages, ProgramScan, Scan, Token, Transaction, Validation};
use meridian_sql_types::{SqlError, SqlResult};

const ROWS: u64 = 3_000;
const BYTES: u64 = 10 << 20;

/// A transaction that counts the rows that it changes.
pub(super) struct Counted {
    inner: Arc<dyn Transaction>,
    catalog: Arc<Catalog>,
    rows: AtomicU64,
    bytes: AtomicU64,
}

impl Counted {
    pub(super) fn new(inner: Arc<dyn Transaction>, catalog: Arc<Catalog>) -> Self {
        Self {
            inner,
            catalog,
            rows: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
        }
    }

    fn count(&self, key: &Bytes, value: usize) -> SqlResult<()> {
        let is_row = keys::storage(key).is_some_and(|storage| {
            let table = self.catalog.table_stored_at(storage);
            table.is_some_and(|table| {
                let rows = keys::index(storage, table.primary().map_or(0, |index| index.id));
                key.starts_with(&rows)
            })
        });
        if !is_row && keys::index_of(key) != Some(keys::LARGE_VALUES) {
            return Ok(());
        }
        let size = (key.len() + value) as u64;
        let exceeded = |what: &str| {
            let what = format!("the transaction changes more than {what}, the limit of Aurora DSQL");
            Err(SqlError::over_limit(what))
        };
        if is_row && self.rows.fetch_add(1, Ordering::Relaxed) >= ROWS {
            return exceeded("3000 rows");
        }
        if self.bytes.fetch_add(size, Ordering::Relaxed) + size > BYTES {
            return exceeded("10 MiB");
        }
        Ok(())
    }
}

#[deny(clippy::missing_trait_methods)]
impl Transaction for Counted {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        self.inner.get(keys, for_update)
    }

    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.check_at_commit(key)
    }

    fn check_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.check_ranges(ranges)
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.inner.scan(scan)
    }

    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.inner.scan_ranges(ranges)
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        self.inner.scan_with_program(scan)
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        match self.count(&key, value.len()) {
            Ok(()) => self.inner.put(key, value),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        match self.count(&key, 0) {
            Ok(()) => self.inner.delete(key),
            Err(error) => Box::pin(async { Err(error) }),
        }
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.savepoint(name)
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.rollback_to(name)
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        self.inner.count(start, end)
    }

    /// The rows must be counted one by one.
    fn clear(&self, _start: Bytes, _end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        Box::pin(async { Ok(false) })
    }

    /// DSQL has no bulk loads.
    fn begin_bulk_load(&self) -> BoxFuture<'_, SqlResult<Option<u32>>> {
        Box::pin(async { Ok(None) })
    }

    fn may_overflow(&self, _count: usize, _bytes: usize) -> bool {
        false
    }

    fn frozen(&self) -> Option<Arc<dyn Transaction>> {
        self.inner.frozen()
    }

    fn token(&self) -> Option<Token> {
        self.inner.token()
    }

    fn hops(&self) -> Vec<Hop> {
        self.inner.hops()
    }

    fn validation(&self) -> Option<&dyn Validation> {
        self.inner.validation()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.commit()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        self.inner.rollback()
    }
}
