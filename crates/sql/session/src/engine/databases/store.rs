//! Prefixes the keys of an engine with the number of its database.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use meridian_sql_ir::catalog::databases::unknown;
use meridian_sql_ir::catalog::{Database, keys};
use meridian_sql_ir::store::{
    Begin, ChecksSince, CommitOptions, Committed, Found, Hop, KeyValue, Locker, LogHold, OnCommit, Outcome,
    Pages, ProgramPage, ProgramPages, ProgramScan, Scan, Store, Token, Transaction, Validation,
};
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::{
    ClusterVersion, Key, KeyRange, Lock, LockEntry, LockOutcome, LockRequest, LockerId, Write,
};

/// From so many on, keys share their memory.
const MANY_KEYS: usize = 64;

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

    fn read(&self, keys: Vec<Bytes>, at: Option<u64>) -> BoxFuture<'_, SqlResult<Option<Found>>> {
        let outer = |key| keys::outer(self.database.number, key);
        self.inner.read(keys.iter().map(outer).collect(), at)
    }

    fn locker(&self, id: LockerId) -> Option<Arc<dyn Locker>> {
        let (inner, number) = (self.inner.locker(id)?, self.database.number);
        Some(Arc::new(DatabaseLocker { inner, number }))
    }

    fn locks(&self) -> BoxFuture<'_, SqlResult<Vec<LockEntry>>> {
        self.inner.locks()
    }

    fn log_holds(&self, needed_from: Vec<u64>) -> BoxFuture<'_, Vec<LogHold>> {
        self.inner.log_holds(needed_from)
    }

    fn unwritten_since(&self, key: Bytes) -> BoxFuture<'_, Option<u64>> {
        self.inner
            .unwritten_since(keys::outer(self.database.number, &key))
    }

    fn regions(&self) -> Vec<String> {
        self.inner.regions()
    }

    fn changes(&self, after: u64, progress: Duration) -> BoxStream<'static, SqlResult<Committed>> {
        self.inner.changes(after, progress)
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        self.inner.spawn(work)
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

    fn make_outer(&self, writes: &mut [Write]) {
        let written = writes.iter_mut().map(|write| &mut write.key.0);
        match written.len() >= MANY_KEYS {
            true => keys::all_outer(self.database.number, written),
            false => written.for_each(|key| *key = self.outer(key)),
        }
    }

    fn inner_validation(&self) -> SqlResult<&dyn Validation> {
        let validation = self.inner.validation();
        validation.ok_or_else(|| SqlError::internal("this store has one snapshot for each transaction"))
    }

    /// The key of a conflict as the engine knows it. One of the first database must not pass for
    /// the engine's own.
    fn conflicting_key(&self, key: &Bytes) -> Bytes {
        keys::inner(self.database.number, &keys::outer(0, key))
    }

    /// Lets an error name the key as the engine knows it.
    fn inner_error(&self, mut error: SqlError) -> SqlError {
        let refusal = error.names.as_mut().and_then(|names| names.refusal.as_mut());
        if let Some(Refusal::Conflict(key, _) | Refusal::Locked(key)) = refusal {
            *key = self.conflicting_key(key);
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

/// Whether a transaction that sets this key must check that its database still exists.
fn needs_database(key: &Bytes) -> bool {
    // Rows come first, because the keys of the counters are allocated for the comparison.
    if keys::storage(key).is_some() {
        return false;
    }
    let is_counter = *key == keys::next_oid() || *key == keys::next_ahead();
    is_counter || *key == keys::catalog_version() || keys::garbage_storage(key).is_some()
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

    fn check_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<()>> {
        let outer = ranges.iter().map(|(start, end)| self.outer_range(start, end));
        self.inner.check_ranges(outer.collect())
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        let (start, end) = self.outer_range(&scan.start, &scan.end);
        let is_of_first = scan
            .start
            .get(keys::PREFIX.len()..)
            .is_some_and(|rest| rest.starts_with(b"d\0\0\0\0"));
        let pages = self.inner.scan(Scan { start, end, ..scan });
        async move {
            let pages = pages.await.map_err(|error| self.inner_error(error))?;
            if is_of_first {
                return Ok(Box::new(PagesOfFirst(pages)) as Box<dyn Pages>);
            }
            let number = self.database.number;
            Ok(Box::new(DatabasePages { pages, number }) as Box<dyn Pages>)
        }
        .boxed()
    }

    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        let ranges = ranges.iter().map(|(start, end)| self.outer_range(start, end));
        let pages = self.inner.scan_ranges(ranges.collect());
        async move {
            let pages = pages.await.map_err(|error| self.inner_error(error))?;
            let number = self.database.number;
            Ok(Box::new(DatabasePages { pages, number }) as Box<dyn Pages>)
        }
        .boxed()
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        let ranges = scan
            .ranges
            .iter()
            .map(|(start, end)| self.outer_range(start, end));
        let ranges = ranges.collect();
        let pages = self.inner.scan_with_program(ProgramScan { ranges, ..scan });
        async move {
            let pages = pages.await.map_err(|error| self.inner_error(error))?;
            let number = self.database.number;
            Ok(pages.map(|pages| Box::new(DatabasePages { pages, number }) as Box<dyn ProgramPages>))
        }
        .boxed()
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            if needs_database(&key) {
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

    fn begin_bulk_load(&self) -> BoxFuture<'_, SqlResult<Option<u32>>> {
        self.inner.begin_bulk_load()
    }

    fn may_overflow(&self, count: usize, bytes: usize) -> bool {
        self.inner.may_overflow(count, bytes)
    }

    fn frozen(&self) -> Option<Arc<dyn Transaction>> {
        None
    }

    fn token(&self) -> Option<Token> {
        self.inner.token()
    }

    fn hops(&self) -> Vec<Hop> {
        self.inner.hops()
    }

    fn validation(&self) -> Option<&dyn Validation> {
        self.inner.validation().map(|_| self as &dyn Validation)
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

impl Validation for DatabaseTransaction {
    fn snapshot(&self) -> Option<u64> {
        self.inner.validation()?.snapshot()
    }

    fn refresh(&self, min_start: u64) -> BoxFuture<'_, SqlResult<()>> {
        async move { self.inner_validation()?.refresh(min_start).await }.boxed()
    }

    fn commit_with<'a>(
        &'a self,
        mut writes: Vec<Write>,
        mut checks: ChecksSince,
        on_commit: OnCommit<'a>,
    ) -> BoxFuture<'a, SqlResult<()>> {
        async move {
            let is_checked = |write: &Write| write.value.is_some() && needs_database(&write.key.0);
            if writes.iter().any(is_checked) {
                self.check_exists().await?;
            }
            self.make_outer(&mut writes);
            for (_, (keys, ranges)) in &mut checks {
                keys.iter_mut().for_each(|key| *key = self.outer(key));
                for range in ranges {
                    *range = self.outer_range(&range.0, &range.1);
                }
            }
            let committed = self.inner_validation()?.commit_with(writes, checks, on_commit);
            committed.await.map_err(|error| self.inner_error(error))
        }
        .boxed()
    }

    fn committed_at(&self) -> Option<u64> {
        self.inner.validation()?.committed_at()
    }

    fn first_change(
        &self,
        since: u64,
        keys: Vec<Bytes>,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> BoxFuture<'_, SqlResult<Option<(Bytes, u64)>>> {
        let keys = keys.iter().map(|key| self.outer(key)).collect();
        let ranges = ranges.iter().map(|(start, end)| self.outer_range(start, end));
        let ranges = ranges.collect();
        async move {
            let change = self.inner_validation()?.first_change(since, keys, ranges).await?;
            Ok(change.map(|(key, at)| (self.conflicting_key(&key), at)))
        }
        .boxed()
    }

    fn is_suspended(&self) -> bool {
        self.inner.validation().is_some_and(Validation::is_suspended)
    }

    fn cluster_version(&self) -> ClusterVersion {
        let inner = self.inner.validation();
        inner.map(Validation::cluster_version).unwrap_or_default()
    }

    fn set_commit_options(&self, mut options: CommitOptions) {
        let added = options.additions.iter_mut().map(|addition| &mut addition.key.0);
        for key in added.chain(&mut options.addition_reads) {
            *key = self.outer(key);
        }
        if let Some(inner) = self.inner.validation() {
            inner.set_commit_options(options);
        }
    }
}

struct DatabaseLocker {
    inner: Arc<dyn Locker>,
    number: u32,
}

impl DatabaseLocker {
    fn move_out(&self, locks: &mut [Lock]) {
        for lock in locks {
            lock.key.0 = keys::outer(self.number, &lock.key.0);
        }
    }

    fn outer_request(&self, mut request: LockRequest) -> LockRequest {
        self.move_out(&mut request.locks);
        for range in &mut request.watched {
            let end = range.end.take().map(|end| end.0).unwrap_or_default();
            let (start, end) = keys::outer_range(self.number, &range.start.0, &end);
            *range = KeyRange::new(Key(start), Key(end));
        }
        request
    }
}

impl Locker for DatabaseLocker {
    fn lock(&self, request: LockRequest) -> BoxFuture<'_, SqlResult<LockOutcome>> {
        self.inner.lock(self.outer_request(request))
    }

    fn lock_reporting<'a>(
        &'a self,
        request: LockRequest,
        is_promised: bool,
        first_report: Option<Duration>,
        waited: &'a (dyn Fn(Bytes, Duration) + Sync),
    ) -> BoxFuture<'a, SqlResult<LockOutcome>> {
        self.inner
            .lock_reporting(self.outer_request(request), is_promised, first_report, waited)
    }

    fn lock_unawaited<'a>(
        &'a self,
        request: LockRequest,
        first_report: Option<Duration>,
        waited: &'a (dyn Fn(Bytes, Duration) + Sync),
    ) -> BoxFuture<'a, SqlResult<LockOutcome>> {
        self.inner
            .lock_unawaited(self.outer_request(request), first_report, waited)
    }

    fn set_deadlock_timeout(&self, timeout: Duration) {
        self.inner.set_deadlock_timeout(timeout);
    }

    fn is_certain(&self) -> bool {
        self.inner.is_certain()
    }

    fn confirm(&self) -> BoxFuture<'_, SqlResult<()>> {
        self.inner.confirm()
    }

    fn unlock(&self, mut locks: Vec<Lock>) -> BoxFuture<'_, ()> {
        self.move_out(&mut locks);
        self.inner.unlock(locks)
    }

    fn unlock_all(&self) -> BoxFuture<'_, ()> {
        self.inner.unlock_all()
    }

    fn handle(&self) -> &dyn Any {
        self.inner.handle()
    }
}

struct DatabasePages<P: ?Sized> {
    pages: Box<P>,
    number: u32,
}

impl ProgramPages for DatabasePages<dyn ProgramPages> {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Option<ProgramPage>>> {
        async move {
            let mut page = self.pages.next().await?;
            if let Some(page) = &mut page {
                make_inner(self.number, &mut page.entries);
            }
            Ok(page)
        }
        .boxed()
    }
}

/// Keys of the first database, as the others name them.
struct PagesOfFirst(Box<dyn Pages>);

impl Pages for PagesOfFirst {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        async move {
            let (mut page, prefix) = (self.0.next().await?, keys::within_database(0));
            for (key, _) in &mut page {
                let rest = key.strip_prefix(keys::PREFIX).unwrap_or_default();
                *key = [prefix.as_slice(), rest].concat().into();
            }
            Ok(page)
        }
        .boxed()
    }
}

fn make_inner(number: u32, entries: &mut [KeyValue]) {
    let read = entries.iter_mut().map(|(key, _)| key);
    match read.len() >= MANY_KEYS {
        true => keys::all_inner(number, read),
        false => read.for_each(|key| *key = keys::inner(number, key)),
    }
}

impl Pages for DatabasePages<dyn Pages> {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        async move {
            let mut page = self.pages.next().await?;
            make_inner(self.number, &mut page);
            Ok(page)
        }
        .boxed()
    }
}
