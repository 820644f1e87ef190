//! A multi-versioned store in memory, with small commits, no locks, and faults. Every call lets
//! other tasks run.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use meridian_sql_ir::catalog::keys::storage;
use meridian_sql_ir::store::{
    Begin, ChecksSince, CommitOptions, KeyValue, Locker, OnCommit, Pages, ProgramPage, ProgramPages,
    ProgramScan, Scan, Store, Transaction, Validation,
};
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::{
    ClusterVersion, Grant, Lock, LockEntry, LockMode, LockOutcome, LockRequest, LockerId, Timestamp, Write,
};
use parking_lot::{Mutex, MutexGuard};
use tokio::task::yield_now;

type Span = (Bytes, Bytes);

/// What happens to a commit with writes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Fault {
    /// As after a takeover.
    Aborted,
    /// It is committed, but its client does not learn that.
    AnswerLost,
    /// It is not committed, and the call never returns.
    Died,
}

#[derive(Clone, Default)]
pub struct TestStore(Arc<Mutex<State>>);

#[derive(Default)]
pub struct State {
    now: u64,
    versions: BTreeMap<Bytes, Vec<(u64, Option<Bytes>)>>,
    /// The owners refuse older snapshots, whose transactions are suspended.
    forgotten: u64,
    /// For the next commits with writes.
    pub faults: VecDeque<Option<Fault>>,
    pub largest_commit: usize,
    pub commits: usize,
    /// How many commits have claimed to be deletions, which a full disk takes.
    pub claimed_deletions: usize,
    pub has_old_version: bool,
    pub has_liveness: bool,
    pub has_catalog_guard: bool,
    pub has_large_data: bool,
    pub has_ordered_layers: bool,
    pub has_shared_layers: bool,
    pub has_undo_layers: bool,
    /// So many of the next upgrades of fences end in a deadlock.
    pub fence_deadlocks: usize,
    pub has_lockers: bool,
    /// A large commit then locks all its rows.
    pub fails_listings: bool,
    pub row_locks: usize,
    /// How many sleeps were shorter than a millisecond, like the pauses before tiny chunks.
    pub pauses: usize,
}

impl State {
    fn value(&self, key: &Bytes, at: u64) -> Option<Bytes> {
        self.versions
            .get(key)?
            .iter()
            .rfind(|(written, _)| *written <= at)?
            .1
            .clone()
    }

    fn change(&self, (start, end): Span, since: u64, through: u64) -> Option<(Bytes, u64)> {
        self.versions.range(start..end).find_map(|(key, versions)| {
            let (at, _) = versions
                .iter()
                .rfind(|(at, _)| (since + 1..=through).contains(at))?;
            Some((key.clone(), *at))
        })
    }
}

impl TestStore {
    pub fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    pub fn micros(&self) -> i64 {
        (self.state().now / 1_000) as i64
    }

    /// Lets time pass, in which the owners forget all writes.
    pub fn pass(&self, seconds: u64) {
        let state = &mut *self.state();
        state.now += seconds * 1_000_000_000 + 1;
        state.forgotten = state.now;
    }

    /// The size of all values that were ever committed.
    pub fn written_bytes(&self) -> usize {
        let state = self.state();
        let values = state
            .versions
            .values()
            .flatten()
            .filter_map(|(_, value)| value.as_ref());
        values.map(Bytes::len).sum()
    }

    /// The keys that exist now.
    pub fn keys(&self) -> Vec<Bytes> {
        let state = self.state();
        let exists = |key: &&Bytes| state.value(key, u64::MAX).is_some();
        state.versions.keys().filter(exists).cloned().collect()
    }
}

impl Store for TestStore {
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>> {
        let (store, own) = (self.clone(), Mutex::<Own>::default());
        own.lock().snapshot = begin.at;
        ready(Ok(Box::new(Txn { store, own }) as _)).boxed()
    }

    fn locker(&self, _: LockerId) -> Option<Arc<dyn Locker>> {
        let state = self.state();
        (state.has_lockers || state.fence_deadlocks > 0).then(|| Arc::new(self.clone()) as _)
    }

    fn locks(&self) -> BoxFuture<'_, SqlResult<Vec<LockEntry>>> {
        let listed = (!self.state().fails_listings).then(Vec::new);
        ready(listed.ok_or_else(|| Refusal::LocksUnavailable.error())).boxed()
    }

    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        tokio::spawn(work).map(Result::unwrap).boxed()
    }

    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        self.state().pauses += usize::from(millis == 0);
        tokio::time::sleep(Duration::from_millis(millis)).boxed()
    }
}

/// Its locks exclude nobody.
impl Locker for TestStore {
    fn lock(&self, request: LockRequest) -> BoxFuture<'_, SqlResult<LockOutcome>> {
        let state = &mut *self.state();
        let deadlocks = &mut state.fence_deadlocks;
        if *deadlocks > 0 && request.locks[0].mode == LockMode::AccessExclusive {
            *deadlocks -= 1;
            return ready(Ok(LockOutcome::Deadlock { cycle: vec![1, 2] })).boxed();
        }
        state.row_locks += usize::from(request.locks[0].mode >= LockMode::ForKeyShare);
        let is_watched = |key: &Bytes| request.watched.iter().any(|range| range.contains(key));
        let watched = state.versions.iter().filter(|(key, _)| is_watched(key));
        let newest = watched
            .flat_map(|(_, versions)| versions)
            .map(|(at, _)| *at)
            .max();
        let grant = Grant {
            newest: Timestamp(newest.unwrap_or_default()),
            ..Grant::default()
        };
        ready(Ok(LockOutcome::Granted(grant))).boxed()
    }

    fn lock_reporting<'a>(
        &'a self,
        request: LockRequest,
        _: bool,
        _: Option<Duration>,
        _: &'a (dyn Fn(Bytes, Duration) + Sync),
    ) -> BoxFuture<'a, SqlResult<LockOutcome>> {
        self.lock(request)
    }

    fn is_certain(&self) -> bool {
        true
    }

    fn confirm(&self) -> BoxFuture<'_, SqlResult<()>> {
        ready(Ok(())).boxed()
    }

    fn unlock(&self, _: Vec<Lock>) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn unlock_all(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }

    fn handle(&self) -> &dyn std::any::Any {
        self
    }
}

struct Txn {
    store: TestStore,
    own: Mutex<Own>,
}

#[derive(Default)]
struct Own {
    snapshot: Option<u64>,
    writes: BTreeMap<Bytes, Option<Bytes>>,
    checks: Vec<(Span, u64)>,
    has_ended: bool,
}

fn point(key: &Bytes) -> Span {
    (key.clone(), [&key[..], &[0]].concat().into())
}

impl Txn {
    fn own(&self) -> MutexGuard<'_, Own> {
        self.own.lock()
    }

    fn start(&self) -> u64 {
        *self.own().snapshot.get_or_insert_with(|| {
            let state = &mut *self.store.state();
            state.now += 1;
            state.now
        })
    }

    fn decide(&self) -> SqlResult<Option<Fault>> {
        let (start, own) = (self.start(), std::mem::take(&mut *self.own()));
        self.own().snapshot = own.snapshot;
        self.own().has_ended = true;
        let state = &mut *self.store.state();
        if own.writes.is_empty() {
            return Ok(None);
        }
        let fault = state.faults.pop_front().flatten();
        for (span, since) in own.writes.keys().map(|key| (point(key), start)).chain(own.checks) {
            if fault == Some(Fault::Aborted) {
                return Err(Refusal::Aborted.error());
            }
            if since < state.forgotten {
                return Err(Refusal::SnapshotTooOld(0).error());
            }
            if let Some((key, at)) = state.change(span, since, u64::MAX) {
                return Err(Refusal::Conflict(key, at).error());
            }
        }
        if fault != Some(Fault::Died) {
            (state.now, state.commits) = (state.now + 1, state.commits + 1);
            state.largest_commit = state.largest_commit.max(own.writes.len());
            for (key, value) in own.writes {
                state.versions.entry(key).or_default().push((state.now, value));
            }
        }
        Ok(fault)
    }
}

impl Transaction for Txn {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        assert!(self.own().writes.is_empty());
        assert!(!self.own().has_ended, "a read follows the commit");
        let at = self.start();
        for key in keys.iter().filter(|_| for_update) {
            assert!(storage(key).is_none(), "the workspace checks the rows");
            self.own().checks.push((point(key), at));
        }
        let found = keys.iter().map(|key| self.store.state().value(key, at)).collect();
        yield_now().map(|()| Ok(found)).boxed()
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        let (at, state) = (self.start(), self.store.state());
        let keys = state.versions.range(scan.start.clone()..scan.end.max(scan.start));
        let mut rows: Vec<_> = keys
            .filter_map(|(key, _)| Some((key.clone(), state.value(key, at)?)))
            .collect();
        if scan.reverse {
            rows.reverse();
        }
        rows.truncate(if scan.limit > 0 {
            scan.limit as usize
        } else {
            usize::MAX
        });
        ready(Ok(Box::new(SmallPages(rows.into_iter())) as _)).boxed()
    }

    /// It accepts any program but the empty one, and evaluates no entry.
    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        async move {
            if scan.program.is_empty() {
                return Ok(None);
            }
            let entries = crate::drain(self.scan_ranges(scan.ranges).await?).await;
            let page = ProgramPage {
                entries,
                ..ProgramPage::default()
            };
            Ok(Some(Box::new(OnePage(Some(page))) as Box<dyn ProgramPages>))
        }
        .boxed()
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        assert!(value.len() <= meridian_types::limits::MAX_VALUE_BYTES);
        self.own().writes.insert(key, Some(value));
        ready(Ok(())).boxed()
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.own().writes.insert(key, None);
        ready(Ok(())).boxed()
    }

    fn savepoint(&self, _: String) -> BoxFuture<'_, SqlResult<()>> {
        panic!("the workspace keeps the savepoints");
    }

    fn rollback_to(&self, _: String) -> BoxFuture<'_, SqlResult<()>> {
        panic!("the workspace keeps the savepoints");
    }

    fn validation(&self) -> Option<&dyn Validation> {
        Some(self)
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        async move {
            yield_now().await;
            match self.decide()? {
                Some(Fault::AnswerLost) => {
                    Err(SqlError::new(state::TRANSACTION_RESOLUTION_UNKNOWN, "unknown"))
                }
                Some(Fault::Died) => std::future::pending().await,
                Some(Fault::Aborted) | None => yield_now().map(Ok).await,
            }
        }
        .boxed()
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        ready(()).boxed()
    }
}

impl Validation for Txn {
    fn snapshot(&self) -> Option<u64> {
        self.own().snapshot
    }

    fn refresh(&self, _: u64) -> BoxFuture<'_, SqlResult<()>> {
        self.own().snapshot = None;
        ready(Ok(())).boxed()
    }

    fn commit_with<'a>(
        &'a self,
        writes: Vec<Write>,
        checks: ChecksSince,
        on_commit: OnCommit<'a>,
    ) -> BoxFuture<'a, SqlResult<()>> {
        for Write { key, value } in writes {
            assert!(value.as_ref().map_or(0, Bytes::len) <= meridian_types::limits::MAX_VALUE_BYTES);
            self.own().writes.insert(key.0, value);
        }
        for (since, (keys, ranges)) in checks {
            let spans = keys.iter().map(point).chain(ranges);
            self.own().checks.extend(spans.map(|span| (span, since)));
        }
        on_commit();
        self.commit()
    }

    fn first_change(
        &self,
        since: u64,
        keys: Vec<Bytes>,
        ranges: Vec<Span>,
    ) -> BoxFuture<'_, SqlResult<Option<(Bytes, u64)>>> {
        assert!(keys.is_sorted() && ranges.is_sorted());
        let (at, state) = (self.start(), self.store.state());
        let change = keys
            .iter()
            .map(point)
            .chain(ranges)
            .find_map(|span| state.change(span, since, at));
        yield_now().map(|()| Ok(change)).boxed()
    }

    fn is_suspended(&self) -> bool {
        self.start() < self.store.state().forgotten
    }

    fn cluster_version(&self) -> ClusterVersion {
        let state = self.store.state();
        match state.has_old_version {
            true => ClusterVersion::INCLUDED_COLUMNS,
            false if state.has_undo_layers => ClusterVersion::UNDO_LAYERS,
            false if state.has_shared_layers => ClusterVersion::SHARED_LAYERS,
            false if state.has_ordered_layers => ClusterVersion::WIDER_LIMITS,
            false if state.has_large_data => ClusterVersion::LARGE_DATA,
            false if state.has_catalog_guard => ClusterVersion::CATALOG_GUARD,
            false if state.has_liveness => ClusterVersion::NODE_LIVENESS,
            false => ClusterVersion::LARGE_TRANSACTIONS,
        }
    }

    fn set_commit_options(&self, options: CommitOptions) {
        self.store.state().claimed_deletions += usize::from(options.is_deletion);
    }
}

struct SmallPages(std::vec::IntoIter<KeyValue>);

impl Pages for SmallPages {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        ready(Ok(self.0.by_ref().take(7).collect())).boxed()
    }
}

struct OnePage(Option<ProgramPage>);

impl ProgramPages for OnePage {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Option<ProgramPage>>> {
        ready(Ok(self.0.take())).boxed()
    }
}
