//! What the engine needs of a store: transactions over ordered keys.

mod attempts;
mod observer;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use meridian_sql_types::error::Refusal;
use meridian_sql_types::interrupt;
pub use meridian_sql_types::session::Hop;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::{
    Addition, ClusterVersion, Lock, LockEntry, LockOutcome, LockRequest, LockerId, TxnId, Write,
};
pub use tokio::task::yield_now;

pub use self::attempts::Attempts;
pub use self::observer::{LockWatch, Observer, Wait, likeliest_key};

/// Names a transaction in questions about its outcome.
#[derive(Clone, Debug)]
pub struct Token {
    /// For [`Begin::id`].
    pub id: TokenId,
    /// For [`Store::outcome`].
    pub text: String,
}

/// What further transactions under a token begin with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TokenId {
    /// The id of the first one.
    pub txn: TxnId,
    /// The cluster version that it knew, which decides how long its id lasts.
    pub version: ClusterVersion,
}

/// How a transaction is isolated, and what it reads.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Begin {
    /// Validate all reads at the commit.
    pub serializable: bool,
    /// Refuse writes.
    pub read_only: bool,
    /// Measure each step on the way through the cluster.
    pub is_traced: bool,
    /// Wait until the snapshot has the commits up to this timestamp of the store.
    pub min_start: Option<u64>,
    /// Pause first, so that a retry loop does not spin while the cause of its refusals lasts.
    pub backs_off: bool,
    /// Read the snapshot with this timestamp, which another transaction has read. Needs
    /// `read_only`.
    pub at: Option<u64>,
    /// Take the [`Token::id`] of a transaction that has certainly ended without a commit, so that
    /// its token tells the outcome of this one (R22a).
    pub id: Option<TokenId>,
}

impl Begin {
    /// The pause of [`Self::backs_off`].
    pub const BACKOFF_MS: u64 = 5;

    /// How the engine begins a transaction for its own reads.
    pub fn only_reading() -> Self {
        Self {
            read_only: true,
            ..Self::default()
        }
    }

    /// A transaction that only reads, in the snapshot with this timestamp.
    pub fn reading_at(snapshot: u64) -> Self {
        Self {
            at: Some(snapshot),
            ..Self::only_reading()
        }
    }

    /// For the retry after this error. The winner of a conflict may have a timestamp in the future,
    /// and every retry before that time would lose again.
    pub fn after(error: &SqlError) -> Self {
        Self {
            min_start: error.refusal().and_then(Refusal::min_start),
            backs_off: error.refusal().and_then(Refusal::written_at).is_none(),
            ..Self::default()
        }
    }
}

/// What became of a transaction. Final: it never changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It is committed since this time: microseconds since 2000-01-01 UTC.
    Committed(i64),
    /// It is not committed and never will be.
    Aborted,
    /// The store no longer knows.
    Forgotten,
}

/// A range of keys to read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scan {
    /// The first key.
    pub start: Bytes,
    /// The end, which is not included.
    pub end: Bytes,
    /// The limit on rows; 0: unlimited.
    pub limit: u64,
    /// Begin at the end.
    pub reverse: bool,
    /// Check at the commit that no other transaction has changed the range.
    pub for_update: bool,
}

impl Scan {
    /// All keys of a range in ascending order, without a check at the commit.
    pub fn of((start, end): (Bytes, Bytes)) -> Self {
        Self {
            start,
            end,
            ..Self::default()
        }
    }
}

/// A key with its value.
pub type KeyValue = (Bytes, Bytes);

/// The rows of a scan, page by page.
pub trait Pages: Send {
    /// The next page. An empty one is the last.
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>>;
}

impl dyn Pages {
    /// The next page, which has at least one key, or `None` at the end.
    pub async fn try_next(&mut self) -> SqlResult<Option<Vec<KeyValue>>> {
        Ok(Some(self.next().await?).filter(|page| !page.is_empty()))
    }
}

/// A scan whose entries storage nodes may evaluate.
#[derive(Clone, Debug, Default)]
pub struct ProgramScan {
    /// Ascending, disjoint ranges of one index.
    pub ranges: Vec<(Bytes, Bytes)>,
    /// What they compute: see [`crate::pushdown`] and [`meridian_types::RowLookup`].
    pub program: Bytes,
    /// The limit on entries; 0: unlimited. Only for a lookup of rows with a single range.
    pub limit: u64,
    /// Begin at the end. With the same restriction.
    pub reverse: bool,
    /// The first page needs only so many rows; 0: all are needed.
    pub first_page_rows: u64,
    /// Check at the commit that no other transaction has changed the ranges.
    pub for_update: bool,
}

/// A page of such a scan.
#[derive(Clone, Debug, Default)]
pub struct ProgramPage {
    /// What the program has computed from some entries.
    pub outputs: Vec<Bytes>,
    /// How many entries it has read for that. 0 from older nodes.
    pub evaluated: u64,
    /// The entries after those, which it has not evaluated.
    pub entries: Vec<KeyValue>,
}

/// Its pages, in the order of their keys.
pub trait ProgramPages: Send {
    /// The next page, which may be empty; `None` after the last.
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Option<ProgramPage>>>;
}

/// The first page of a range, with at most `limit` keys.
pub async fn first_keys(
    txn: &dyn Transaction,
    start: Bytes,
    end: Bytes,
    limit: u64,
) -> SqlResult<Vec<KeyValue>> {
    let scan = Scan {
        start,
        end,
        limit,
        ..Scan::default()
    };
    let mut pages = txn.scan(scan).await?;
    pages.next().await
}

/// The last key of a range.
pub async fn last_key(txn: &dyn Transaction, start: Bytes, end: Bytes) -> SqlResult<Option<Bytes>> {
    let scan = Scan {
        start,
        end,
        limit: 1,
        reverse: true,
        for_update: false,
    };
    let mut pages = txn.scan(scan).await?;
    Ok(pages.next().await?.pop().map(|(key, _)| key))
}

/// The value of one key. `for_update`: the commit fails if another transaction writes the key.
pub async fn read_key(txn: &dyn Transaction, key: Bytes, for_update: bool) -> SqlResult<Option<Bytes>> {
    Ok(txn.get(vec![key], for_update).await?.pop().flatten())
}

/// Reads all keys of a range.
pub async fn read_range(txn: &dyn Transaction, range: (Bytes, Bytes)) -> SqlResult<Vec<KeyValue>> {
    read_all(txn, Scan::of(range)).await
}

/// Reads all pages of a scan.
pub async fn read_all(txn: &dyn Transaction, scan: Scan) -> SqlResult<Vec<KeyValue>> {
    let mut pages = txn.scan(scan).await?;
    let mut all = Vec::new();
    while let Some(page) = pages.try_next().await? {
        all.extend(page);
    }
    Ok(all)
}

/// [`Transaction::scan_ranges`] with a scan for each range. All are read now, so that none sees
/// later writes.
async fn scan_each<T: Transaction + ?Sized>(
    txn: &T,
    ranges: Vec<(Bytes, Bytes)>,
) -> SqlResult<Box<dyn Pages>> {
    let mut read = Vec::new();
    for range in ranges {
        let mut pages = txn.scan(Scan::of(range)).await?;
        while let Some(page) = pages.try_next().await? {
            read.push(page);
        }
    }
    Ok(Box::new(ReadPages(read.into_iter())))
}

/// Pages that were read already.
struct ReadPages(std::vec::IntoIter<Vec<KeyValue>>);

impl Pages for ReadPages {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        Box::pin(async { Ok(self.0.next().unwrap_or_default()) })
    }
}

/// A transaction. It reads its own writes immediately. An error of a write may be reported
/// by a later call.
///
/// The default methods are for simple stores. A wrapper must forward every method, which
/// `#[deny(clippy::missing_trait_methods)]` on its implementation ensures.
pub trait Transaction: Send + Sync {
    /// The values of keys, in their order. With `for_update`, the commit fails if another
    /// transaction has written one of them.
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>>;
    /// Lets the commit fail if another transaction has written the key since the snapshot.
    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move { self.get(vec![key], true).await.map(drop) })
    }
    /// The same for all keys of some ranges of one table, also for those that do not exist yet.
    fn check_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async move {
            for range in ranges {
                let scan = Scan {
                    for_update: true,
                    ..Scan::of(range)
                };
                let mut pages = self.scan(scan).await?;
                while !pages.next().await?.is_empty() {}
            }
            Ok(())
        })
    }
    /// Begins a scan. It does not see later writes, and goes on if the transaction is dropped.
    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>>;
    /// Begins a scan of many ascending, disjoint ranges of one index. It reads what a scan of each
    /// would, in the order of the keys.
    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        Box::pin(scan_each(self, ranges))
    }
    /// The same with a program. `None`: the store runs none.
    fn scan_with_program(
        &self,
        _scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        Box::pin(async { Ok(None) })
    }
    /// Sets a key.
    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>>;
    /// Deletes a key.
    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>>;
    /// Deletes all keys of a range, however many there are. `false`: not possible.
    fn clear(&self, _start: Bytes, _end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        Box::pin(async { Ok(false) })
    }
    /// Sets a savepoint. One with the same name hides an earlier one. Only the transaction of a
    /// session has savepoints: its workspace keeps them, not the store.
    fn savepoint(&self, _name: String) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async { Err(SqlError::internal("this transaction has no savepoints")) })
    }
    /// Undoes the writes since a savepoint, which stays.
    fn rollback_to(&self, _name: String) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async { Err(SqlError::internal("this transaction has no savepoints")) })
    }
    /// How many keys a range has. `None`: only a scan can tell.
    fn count(&self, _start: Bytes, _end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        Box::pin(async { Ok(None) })
    }
    /// A read-only view of the transaction as it is now, which shows none of its later writes.
    /// `None`: not possible.
    fn frozen(&self) -> Option<Arc<dyn Transaction>> {
        None
    }
    /// Begins a bulk load: takes a storage id for the rows of a table that no other transaction
    /// sees. Writes under it are not limited: they are committed early, and count if the
    /// transaction commits. `None`: not possible.
    fn begin_bulk_load(&self) -> BoxFuture<'_, SqlResult<Option<u32>>> {
        Box::pin(async { Ok(None) })
    }
    /// Whether so many more writes, with so many bytes, bring the transaction near its limits.
    fn may_overflow(&self, _count: usize, _bytes: usize) -> bool {
        false
    }
    /// `None`: the store cannot tell what became of the transaction.
    fn token(&self) -> Option<Token> {
        None
    }
    /// The steps of a traced transaction, complete after its commit.
    fn hops(&self) -> Vec<Hop> {
        Vec::new()
    }
    /// Control over its snapshots and its commit. `None`: it has one snapshot, and no locks.
    fn validation(&self) -> Option<&dyn Validation> {
        None
    }
    /// Commits. The transaction cannot be used afterwards.
    fn commit(&self) -> BoxFuture<'_, SqlResult<()>>;
    /// Rolls back.
    fn rollback(&self) -> BoxFuture<'_, ()>;
}

impl dyn Transaction + '_ {
    /// [`Transaction::check_ranges`] for one range.
    pub fn check_range(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.check_ranges(vec![(start, end)])
    }
}

/// For each snapshot, the keys and the ranges that no other transaction may have written after it.
/// The snapshots ascend.
pub type ChecksSince = Vec<(u64, (Vec<Bytes>, Vec<(Bytes, Bytes)>))>;

/// Called before a commit is requested. Until then, dropping the commit's future commits nothing.
pub type OnCommit<'a> = &'a (dyn Fn() + Sync);

/// What the commit of a transaction is validated against.
pub trait Validation: Send + Sync {
    /// The timestamp of the snapshot that was read last. `None`: there was no read, or the cluster
    /// version has neither locks nor the other methods.
    fn snapshot(&self) -> Option<u64>;
    /// Lets the next read take a new snapshot, at or after `min_start`. The commit checks keys only
    /// from the last snapshot on, unless they are named to [`Self::commit_with`].
    fn refresh(&self, min_start: u64) -> BoxFuture<'_, SqlResult<()>>;
    /// Like [`Transaction::commit`], after these writes and checks. Ascending keys cost the least.
    fn commit_with<'a>(
        &'a self,
        writes: Vec<Write>,
        checks: ChecksSince,
        on_commit: OnCommit<'a>,
    ) -> BoxFuture<'a, SqlResult<()>>;
    /// The timestamp of its commit, once that has succeeded. `None`: it does not tell.
    fn committed_at(&self) -> Option<u64> {
        None
    }
    /// Writes of a key up to this timestamp need be no conflict for a check of that key alone.
    fn set_floor(&self, _key: Bytes, _floor: u64) {}
    /// A key among these that was written or deleted after `since`, up to the snapshot, with the
    /// timestamp of that write. Storage answers, so `since` may be as old as a pinned snapshot.
    /// `keys` and `ranges` are ascending. Needs [`ClusterVersion::LARGE_TRANSACTIONS`].
    fn first_change(
        &self,
        since: u64,
        keys: Vec<Bytes>,
        ranges: Vec<(Bytes, Bytes)>,
    ) -> BoxFuture<'_, SqlResult<Option<(Bytes, u64)>>>;
    /// Whether it has outlived its transaction in the query processor. It still reads its snapshot
    /// and can be refreshed, but it can neither write nor commit.
    fn is_suspended(&self) -> bool;
    /// Like [`Transaction::check_ranges`], for ascending ranges of an index with the references to
    /// rows whose guard keys it writes in the table `parent`. Unless they `fit` into the read set,
    /// the commit may check them as one. `false`: the caller must have them checked.
    fn check_references(&self, _parent: u32, _ranges: &[(Bytes, Bytes)], _fit: bool) -> bool {
        false
    }
    /// A version that the cluster has reached. It may be too low before the first read.
    fn cluster_version(&self) -> ClusterVersion;
    /// Sets the options of the commit.
    fn set_commit_options(&self, options: CommitOptions);
}

/// How a commit treats locks and concurrent additions.
#[derive(Clone, Default)]
pub struct CommitOptions {
    /// Its locks do not block the commit.
    pub locker: Option<Arc<dyn Locker>>,
    /// If others have locked one of its keys, it fails immediately, with a conflict at the
    /// timestamp 0.
    pub fails_if_locked: bool,
    /// No lock blocks it. For writes that change no row, such as those of a fold.
    pub ignores_locks: bool,
    /// Its values belong to a deletion, so it may use the reserve of a full disk.
    pub is_deletion: bool,
    /// The size of the layer that it publishes. The disks must have room for its fold.
    pub deferred_bytes: u64,
    /// Writes that may be repeated on a newer value instead of conflicting (R26).
    pub additions: Vec<Addition>,
    /// The keys that must be unchanged in that case.
    pub addition_reads: Vec<Bytes>,
    /// Learns what the commit has met.
    pub observer: Option<Arc<dyn Observer>>,
}

/// Holds locks at the owners of their keys (R23), until it is dropped.
pub trait Locker: Send + Sync {
    /// Takes locks. If the future is dropped, or with a deadlock, it has taken none.
    fn lock(&self, request: LockRequest) -> BoxFuture<'_, SqlResult<LockOutcome>>;
    /// The same, and tells `waited` for how long it has waited for which key of the whole store:
    /// about once per second, but first after `first_report`. `is_promised`: [`Self::confirm`]
    /// reports the loss of these locks (R23a).
    fn lock_reporting<'a>(
        &'a self,
        request: LockRequest,
        is_promised: bool,
        first_report: Option<Duration>,
        waited: &'a (dyn Fn(Bytes, Duration) + Sync),
    ) -> BoxFuture<'a, SqlResult<LockOutcome>>;
    /// The same, but it need not await owners in other regions (R23b). If the grant's `taken` is
    /// not empty, it has not, and any of the locks may have been refused.
    fn lock_unawaited<'a>(
        &'a self,
        request: LockRequest,
        first_report: Option<Duration>,
        waited: &'a (dyn Fn(Bytes, Duration) + Sync),
    ) -> BoxFuture<'a, SqlResult<LockOutcome>> {
        self.lock_reporting(request, false, first_report, waited)
    }
    /// Sets how long later requests wait before they search for a deadlock across ranges.
    fn set_deadlock_timeout(&self, _timeout: Duration) {}
    /// Whether it may rely on its promised locks without asking their owners.
    fn is_certain(&self) -> bool;
    /// Asks the owners, and fails with 40001 if it has lost a promised lock.
    fn confirm(&self) -> BoxFuture<'_, SqlResult<()>>;
    /// Releases these locks. Owners in other regions are not awaited.
    fn unlock(&self, locks: Vec<Lock>) -> BoxFuture<'_, ()>;
    /// Releases all that it still holds.
    fn unlock_all(&self) -> BoxFuture<'_, ()>;
    /// The store's own form of it, for its commits.
    fn handle(&self) -> &dyn Any;
}

/// An item of [`Store::changes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Committed {
    /// A commit timestamp, the number of a database, and a value that its outbox got then.
    Events(u64, u32, Bytes),
    /// A commit with this timestamp has written [`wal_head`](crate::catalog::keys::wal_head).
    Head(u64),
    /// All items up to this timestamp have been given.
    Through(u64),
}

/// How much of a journal node's log a replication slot holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogHold {
    /// The size of the log that it needs.
    pub held_bytes: u64,
    /// How much the log may grow before the slot is in danger.
    pub safe_bytes: u64,
}

/// The answer of [`Store::read`].
pub struct Found {
    /// In the order of the keys.
    pub values: Vec<Option<Bytes>>,
    /// Their snapshot, if further reads may name it.
    pub at: Option<u64>,
}

/// A store.
pub trait Store: Send + Sync {
    /// Begins a transaction.
    fn begin(&self, begin: Begin) -> BoxFuture<'_, SqlResult<Box<dyn Transaction>>>;
    /// The values of keys without a transaction: in the latest snapshot, or `at` that of an
    /// earlier answer. `None`: only a transaction can read them there.
    fn read(&self, _keys: Vec<Bytes>, _at: Option<u64>) -> BoxFuture<'_, SqlResult<Option<Found>>> {
        Box::pin(async { Ok(None) })
    }
    /// A holder of locks. `None`: the store has none.
    fn locker(&self, _id: LockerId) -> Option<Arc<dyn Locker>> {
        None
    }
    /// The locks of all databases, under the keys of the whole store.
    fn locks(&self) -> BoxFuture<'_, SqlResult<Vec<LockEntry>>> {
        Box::pin(async { Ok(Vec::new()) })
    }
    /// For slots that need the commits from these timestamps on, their holds on the journal node
    /// with the least room for each. Empty if that is not known.
    fn log_holds(&self, _needed_from: Vec<u64>) -> BoxFuture<'_, Vec<LogHold>> {
        Box::pin(async { Vec::new() })
    }
    /// At or above the timestamp of each commit before this call that concerns only this key.
    /// Unlike a read, it wakes no range. `None`: the store cannot tell.
    fn unwritten_since(&self, _key: Bytes) -> BoxFuture<'_, Option<u64>> {
        Box::pin(async { None })
    }
    /// The regions to which keys can be pinned, in order: those with an adjudicator.
    fn regions(&self) -> Vec<String> {
        Vec::new()
    }
    /// The row events of all databases after a timestamp, in commit order and for ever. Fails with
    /// SNAPSHOT_TOO_OLD where some are gone. `progress`: how often an idle feed advances.
    fn changes(&self, _after: u64, _progress: Duration) -> BoxStream<'static, SqlResult<Committed>> {
        let error = SqlError::unsupported("a change feed of this store");
        Box::pin(futures::stream::iter([Err(error)]))
    }
    /// Starts work that runs concurrently with its caller, and returns its result. A
    /// simple store does it when the result is awaited.
    fn spawn(&self, work: BoxFuture<'static, SqlResult<()>>) -> BoxFuture<'static, SqlResult<()>> {
        work
    }
    /// Waits for about this long.
    fn sleep(&self, millis: u64) -> BoxFuture<'_, ()> {
        let _ = millis;
        Box::pin(yield_now())
    }
    /// What became of the transaction with this token. If it is not committed, it never will be
    /// after this call.
    fn outcome(&self, token: String) -> BoxFuture<'_, SqlResult<Outcome>> {
        Box::pin(async move { Err(SqlError::unsupported(format!("the outcome of {token}"))) })
    }
}

/// The steps of [`interrupt::spend`] that an operator takes for a row, besides its expressions.
pub const ROW_STEPS: usize = 32;
/// Starting a subquery or a statement of a routine is as much work as so many rows.
pub const STATEMENT_ROWS: usize = 8;
/// The work between two calls of [`pause`], in rows.
const BATCH_ROWS: usize = 64;

/// The interrupt point of asynchronous code, after the work for so many rows.
#[inline]
pub async fn pace(rows: usize) {
    if interrupt::must_yield(rows.saturating_mul(ROW_STEPS)) {
        yield_now().await;
    }
}

/// The same after a batch of work of any size.
pub async fn pause() {
    pace(BATCH_ROWS).await;
}
