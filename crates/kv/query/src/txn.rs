//! An open transaction: its snapshot, its buffered writes, the reads to check, and how it ended.
//!
//! ```text
//! Open ──commit──> Committing ──> Ended(committed | refused | unknown)
//!   └──rollback, idle, too old──> Ended(aborted)
//! ```
//! Everything that must happen in the order of the client's operations happens here synchronously,
//! under the transaction's lock. Waiting for storage nodes or adjudicators happens outside the
//! lock.

mod atomic;
mod changes;
mod expiry;
mod read;
mod refresh;
mod start;

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use meridian_access::Rights;
use meridian_protocol::events;
use meridian_rpc::error::KvResult;
use meridian_rpc::{KvError, v1};
use meridian_types::{CommitToken, Key, KeyRange, LEASES_PREFIX, StreamId, Timestamp, TxnId, Write};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, OnceCell};
use tokio::time::Instant;

use crate::atomic::Repeatable;
use crate::begin::Options;
use crate::budget::Reservation;
use crate::buffer::{Buffered, ENTRY_OVERHEAD, WriteBuffer, check_size, compact, size};
use crate::earlier::EarlierChecks;
use crate::read_set::ReadSet;
use crate::registry::OpenSlot;
use crate::trace::{Recorder, Span};

pub(crate) use read::{check_keys, check_values};
pub(crate) use refresh::SnapshotRef;
use refresh::Snapshots;
pub(crate) use start::{log_first_start, present};

/// A transaction that committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Committed {
    /// Zero if it wrote nothing.
    pub(crate) commit: Timestamp,
    pub(crate) token: CommitToken,
}

/// How a transaction ended.
pub(crate) type Ending = KvResult<Committed>;

/// A transaction that is open, or ended recently.
pub(crate) struct Txn {
    pub(crate) id: TxnId,
    pub(crate) options: Options,
    /// What its client may do.
    pub(crate) rights: Rights,
    begun: Instant,
    /// `now.latest` when it began: a lower bound of its start.
    begun_at: Timestamp,
    /// Its first snapshot.
    start: OnceCell<Timestamp>,
    /// The timestamp up to which the keys of its first read were closed, if it reads a snapshot of
    /// the past.
    closed: OnceLock<Timestamp>,
    /// The number of the last commit attempt.
    attempts: AtomicU32,
    /// Records where its time goes, if it is traced.
    recorder: OnceLock<Arc<Recorder>>,
    /// The keys whose additions the owner has repeated (R26).
    repeated_keys: OnceLock<Vec<Bytes>>,
    state: Mutex<TxnState>,
    ending: OnceLock<Ending>,
    /// Wakes tasks that wait for the end.
    ended: Notify,
}

struct TxnState {
    phase: Phase,
    buffer: WriteBuffer,
    reads: ReadSet,
    snapshots: Snapshots,
    earlier: Option<Box<EarlierChecks>>,
    repeatable: Repeatable,
    /// It has given a key an expiry, which a later write of the key must cancel.
    has_expiries: bool,
    /// The first error of a write that was not answered.
    write_error: Option<KvError>,
    home: Option<StreamId>,
    /// It has lost a conflict, and the owner has given it the turn to run again.
    has_turn: bool,
    last_used: Instant,
    /// Operations in progress.
    busy: usize,
    held: Reservation,
    slot: Option<OpenSlot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Open,
    Committing,
    Ended,
}

/// What a transaction needs for its commit.
pub(crate) struct CommitWork {
    pub(crate) deleted: Vec<KeyRange>,
    /// In key order. They apply after `deleted`.
    pub(crate) writes: Vec<Write>,
    pub(crate) reads: ReadSet,
    /// The last one that it has read.
    pub(crate) snapshot: SnapshotRef,
    pub(crate) earlier: Option<Box<EarlierChecks>>,
    /// The hints of its atomic operations.
    pub(crate) additions: Vec<v1::Addition>,
}

/// The result of requesting a commit.
pub(crate) enum CommitStart {
    /// The commit begins now.
    Begins(CommitWork),
    /// The commit was requested before: wait for its result.
    Waits,
}

impl Txn {
    /// Creates a transaction that begins now. `slot` counts it as open until it ends.
    pub(crate) fn new(
        id: TxnId,
        options: Options,
        rights: Rights,
        begun_at: Timestamp,
        held: Reservation,
        slot: OpenSlot,
    ) -> Self {
        let now = Instant::now();
        let recorder = match options.trace {
            true => OnceLock::from(Arc::<Recorder>::default()),
            false => OnceLock::new(),
        };
        let snapshots = Snapshots::new(options.min_start);
        let reads = ReadSet::new(options.serializable && options.changes_tables);
        Self {
            recorder,
            repeated_keys: OnceLock::new(),
            id,
            options,
            rights,
            begun: now,
            begun_at,
            start: OnceCell::new(),
            closed: OnceLock::new(),
            attempts: AtomicU32::new(0),
            state: Mutex::new(TxnState {
                phase: Phase::Open,
                buffer: WriteBuffer::default(),
                reads,
                snapshots,
                earlier: None,
                repeatable: Repeatable::default(),
                has_expiries: false,
                write_error: None,
                home: None,
                has_turn: false,
                last_used: now,
                busy: 0,
                held,
                slot: Some(slot),
            }),
            ending: OnceLock::new(),
            ended: Notify::new(),
        }
    }

    /// Starts to measure an operation.
    pub(crate) fn span(&self, kind: v1::hop::Kind) -> Span {
        Span::new(self.recorder.get(), kind)
    }

    /// Measures its further operations.
    pub(crate) fn start_trace(&self) {
        self.recorder.get_or_init(Arc::default);
    }

    /// Where its time went, if it is traced.
    pub(crate) fn trace(&self) -> Option<v1::Trace> {
        self.recorder.get().map(|recorder| recorder.trace())
    }

    /// Records the keys whose additions the owner has repeated.
    pub(crate) fn note_repeated(&self, keys: &[Bytes]) {
        if !keys.is_empty() {
            self.repeated_keys.get_or_init(|| keys.to_vec());
        }
    }

    pub(crate) fn repeated_keys(&self) -> Vec<Bytes> {
        self.repeated_keys.get().cloned().unwrap_or_default()
    }

    /// Its first snapshot, or a lower bound of it.
    pub(crate) fn first_start(&self) -> Timestamp {
        self.start.get().copied().unwrap_or(self.begun_at)
    }

    /// The commit token. Its start is a lower bound until the snapshot is fixed.
    pub(crate) fn token(&self) -> CommitToken {
        CommitToken {
            txn: self.id,
            start: self.first_start(),
            home: self.state.lock().home,
        }
    }

    /// Records that the owner has given it the turn to run again.
    pub(crate) fn note_turn(&self) {
        self.state.lock().has_turn = true;
    }

    /// Whether its client should run it again immediately.
    pub(crate) fn has_turn(&self) -> bool {
        self.state.lock().has_turn
    }

    /// The number of the next commit attempt.
    pub(crate) fn next_attempt(&self) -> u32 {
        self.attempts.fetch_add(1, Ordering::Relaxed).saturating_add(1)
    }

    /// The number of the last commit attempt.
    pub(crate) fn attempts(&self) -> u32 {
        self.attempts.load(Ordering::Relaxed)
    }

    /// Continues the numbering of an earlier run with the same id, so that attempts are not
    /// confused.
    pub(crate) fn skip_attempts(&self, made: u32) {
        self.attempts.store(made, Ordering::Relaxed);
    }

    /// Sets the stream that will record the commit.
    pub(crate) fn set_home(&self, home: StreamId) {
        self.state.lock().home = Some(home);
    }

    /// Marks an operation as in progress until the guard is dropped. Refused if the transaction is
    /// not open.
    pub(crate) fn enter(self: &Arc<Self>) -> KvResult<OperationGuard> {
        let mut state = self.state.lock();
        self.check(&state)?;
        state.busy += 1;
        Ok(OperationGuard { txn: self.clone() })
    }

    /// Whether the transaction is neither committing nor ended.
    pub(crate) fn is_open(&self) -> bool {
        self.state.lock().phase == Phase::Open
    }

    /// Fails if the transaction has ended or can only be rolled back.
    pub(crate) fn check_open(&self) -> KvResult<()> {
        self.check(&self.state.lock())
    }

    fn check(&self, state: &TxnState) -> KvResult<()> {
        match state.phase {
            Phase::Open => state.write_error.clone().map_or(Ok(()), Err),
            Phase::Committing => Err(KvError::invalid("the transaction's commit was already requested")),
            Phase::Ended => Err(self.ended_error()),
        }
    }

    /// The error for an operation of an ended transaction.
    fn ended_error(&self) -> KvError {
        match self.ending.get() {
            Some(Err(aborted @ KvError::Aborted { .. })) => aborted.clone(),
            _ => self.not_found(),
        }
    }

    /// The error for a transaction that is no longer known.
    pub(crate) fn not_found(&self) -> KvError {
        KvError::TransactionNotFound {
            txn: self.id.to_string(),
        }
    }

    /// Buffers a write. If it is refused, nothing changes.
    pub(crate) fn write(&self, key: Bytes, value: Option<Bytes>) -> KvResult<()> {
        self.write_shared(key, value.map(compact))
    }

    /// Like [`Self::write`], without a copy of the value: for a request that stays in memory until
    /// its writes are encoded. The key is copied, because a commit can outlive its request.
    pub(crate) fn write_shared(&self, key: Bytes, value: Option<Bytes>) -> KvResult<()> {
        WriteBuffer::check(&key, value.as_ref(), self.options.max_value_bytes())?;
        self.rights.write(&key)?;
        self.change(|state| state.write(Key(compact(key)), value))
    }

    /// Deletes all keys of a range without reading them. If it is refused, nothing changes.
    pub(crate) fn clear(&self, range: KeyRange) -> KvResult<()> {
        let range = self.rights.clear(range)?;
        let range = KeyRange {
            start: Key(compact(range.start.0)),
            end: range.end.map(|end| Key(compact(end.0))),
        };
        self.change(|state| {
            state.account(2 * ENTRY_OVERHEAD + range.start.0.len())?;
            state.repeatable.on_range(&range);
            let cleared = state.buffer.clear(range);
            state.account(0)?;
            cleared
        })
    }

    /// Opens a savepoint.
    pub(crate) fn savepoint(&self, name: String) -> KvResult<()> {
        self.change(|state| state.buffer.savepoint(name).and_then(|()| state.account(0)))
    }

    /// Undoes the writes since a savepoint.
    pub(crate) fn rollback_to(&self, name: &str) -> KvResult<()> {
        self.change(|state| {
            state.buffer.rollback_to(name)?;
            state.repeatable.on_undo();
            state.account(0)
        })
    }

    fn change(&self, change: impl FnOnce(&mut TxnState) -> KvResult<()>) -> KvResult<()> {
        let mut state = self.state.lock();
        self.check(&state)?;
        if self.options.read_only {
            return Err(KvError::ReadOnly);
        }
        state.last_used = Instant::now();
        change(&mut state)
    }

    /// Remembers that an unanswered write failed. The next read or the commit reports the first
    /// such error, and the transaction can then only be rolled back.
    pub(crate) fn poison(&self, error: KvError) {
        let mut state = self.state.lock();
        if state.phase == Phase::Open && state.write_error.is_none() {
            tracing::debug!(txn = %self.id, %error, "an unanswered write failed");
            state.write_error = Some(error);
        }
    }

    /// An empty reservation for the memory of one of its operations.
    pub(crate) fn reserve(&self) -> Reservation {
        self.state.lock().held.another()
    }

    /// Deletes these keys atomically.
    pub(crate) fn delete_all(&self, keys: Vec<Bytes>) -> KvResult<()> {
        keys.iter().try_for_each(|key| self.rights.write(key))?;
        self.change(|state| state.write_all(keys.into_iter().map(|key| (Key(compact(key)), None))))
    }

    /// Admits the writes that a commit carries. Returns them if they are the whole write set in key
    /// order. Otherwise it merges them into the buffer.
    fn admit_carried(&self, state: &mut TxnState, writes: Vec<Write>) -> KvResult<Option<Vec<Write>>> {
        self.check(state)?;
        if writes.is_empty() {
            return Ok(None);
        }
        if self.options.read_only {
            return Err(KvError::ReadOnly);
        }
        let mut bytes = 0;
        for Write { key, value } in &writes {
            WriteBuffer::check(&key.0, value.as_ref(), self.options.max_value_bytes())?;
            self.rights.write(&key.0)?;
            bytes += size(key, value);
        }
        if state.buffer.is_empty() && writes.is_sorted_by(|a, b| a.key < b.key) {
            check_size(writes.len(), bytes)?;
            state.account(bytes + writes.len() * ENTRY_OVERHEAD)?;
            return Ok(Some(writes));
        }
        for Write { key, value } in writes {
            state.write(key, value)?;
        }
        Ok(None)
    }

    /// Requests the commit. `carried`: writes that follow the buffered ones.
    pub(crate) fn begin_commit(&self, carried: Vec<Write>) -> KvResult<CommitStart> {
        let mut state = self.state.lock();
        match state.phase {
            Phase::Committing => return Ok(CommitStart::Waits),
            Phase::Ended => return Ok(CommitStart::Waits),
            Phase::Open => {}
        }
        // The user may have lost a permission since the writes.
        let still_allowed = state
            .buffer
            .keys()
            .filter(|key| !key.starts_with(LEASES_PREFIX))
            .try_for_each(|key| self.rights.still_writes(key))
            .and_then(|()| {
                let mut deleted = state.buffer.deleted().iter();
                deleted.try_for_each(|range| self.rights.still_clears(range))
            });
        let admitted = self.admit_carried(&mut state, carried);
        let carried = match admitted.and_then(|carried| still_allowed.map(|()| carried)) {
            Ok(carried) => carried,
            Err(error) => {
                self.end_locked(state, Err(error.clone()));
                return Err(error);
            }
        };
        state.phase = Phase::Committing;
        let (deleted, buffered) = std::mem::take(&mut state.buffer).into_parts();
        Ok(CommitStart::Begins(CommitWork {
            deleted,
            writes: carried.unwrap_or(buffered),
            reads: std::mem::take(&mut state.reads),
            snapshot: state.snapshots.current().clone(),
            earlier: state.earlier.take(),
            additions: std::mem::take(&mut state.repeatable).into_additions(),
        }))
    }

    /// Rolls the transaction back. Idempotent. Fails if the commit was
    /// requested.
    pub(crate) fn rollback(&self) -> KvResult<()> {
        let state = self.state.lock();
        match state.phase {
            Phase::Open => {
                let why = "its client requested it".to_owned();
                self.end_locked(state, Err(KvError::Aborted { why }));
                Ok(())
            }
            Phase::Committing => Err(KvError::invalid("the transaction's commit was already requested")),
            Phase::Ended if self.is_aborted() => Ok(()),
            Phase::Ended => Err(self.not_found()),
        }
    }

    /// Rolls the transaction back if it is open.
    pub(crate) fn abort(&self, why: &str) {
        let state = self.state.lock();
        if state.phase == Phase::Open {
            self.end_locked(state, Err(KvError::Aborted { why: why.to_owned() }));
        }
    }

    /// Ends the transaction and releases its memory. Only the first call has an effect.
    pub(crate) fn end(&self, ending: Ending) {
        self.end_locked(self.state.lock(), ending);
    }

    /// A rollback keeps the lock under which it has found the transaction open. Otherwise another
    /// thread could begin the commit in between, and its client would be told that it has aborted.
    fn end_locked(&self, mut state: MutexGuard<'_, TxnState>, ending: Ending) {
        if state.phase == Phase::Ended {
            return;
        }
        let was_open = std::mem::replace(&mut state.phase, Phase::Ended) == Phase::Open;
        let _ = state.held.resize(0);
        // A commit has taken the contents already.
        let contents = was_open.then(|| {
            let buffer = std::mem::take(&mut state.buffer);
            let reads = std::mem::take(&mut state.reads);
            let repeatable = std::mem::take(&mut state.repeatable);
            (buffer, reads, repeatable, state.earlier.take())
        });
        let released = (contents, state.slot.take());
        drop(state);
        tracing::debug!(txn = %self.id, ending = ?ending, "transaction ended");
        log_ended(self.id, self.last_start(), &ending);
        let _ = self.ending.set(ending);
        self.ended.notify_waiters();
        // Free the memory outside the lock. Dropping the slot informs the registry.
        drop(released);
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.ending.get().is_some()
    }

    /// How it ended, if it has.
    pub(crate) fn ending(&self) -> Option<Ending> {
        self.ending.get().cloned()
    }

    /// Whether it has ended, and certainly without a commit.
    pub(crate) fn is_aborted(&self) -> bool {
        matches!(self.ending.get(), Some(Err(error)) if error.is_definite())
    }

    /// Waits for its end; `None` if the deadline passes first.
    pub(crate) async fn wait_for_end(&self, deadline: Instant) -> Option<Ending> {
        if !self.has_ended() {
            // Register before the next check, so that no wake-up is missed.
            let ended = Box::pin(tokio::time::timeout_at(deadline, self.ended.notified()));
            if !self.has_ended() {
                ended.await.ok()?;
            }
        }
        self.ending()
    }

    /// Rolls the transaction back if it is too old or was unused for too long.
    pub(crate) fn reap(&self, max_age: Duration) {
        let now = Instant::now();
        let why = {
            let state = self.state.lock();
            let idle = now.duration_since(state.last_used);
            if state.phase != Phase::Open {
                return;
            } else if now.duration_since(self.begun) > max_age {
                format!("it was open for more than {max_age:?}; begin again")
            } else if state.busy == 0 && idle > self.options.idle_timeout {
                format!("it was not used for {:?}; begin again", self.options.idle_timeout)
            } else {
                return;
            }
        };
        tracing::info!(txn = %self.id, %why, "transaction rolled back");
        self.abort(&why);
    }
}

/// Logs the event `ended`. `start`: the last snapshot.
pub(crate) fn log_ended(txn: TxnId, start: Timestamp, ending: &Ending) {
    let (outcome, commit) = match ending {
        Ok(committed) => ("committed", committed.commit),
        Err(error) if error.is_definite() => ("aborted", Timestamp::ZERO),
        Err(_) => ("unknown", Timestamp::ZERO),
    };
    let txn = txn.0.as_u128();
    tracing::trace!(target: events::TARGET, event = "ended", txn, start = start.0, outcome, commit = commit.0);
}

impl TxnState {
    fn write(&mut self, key: Key, value: Buffered) -> KvResult<()> {
        let growth = self.buffer.growth(&key, &value);
        self.account(growth)?;
        self.repeatable.on_write(&key);
        let expiry = self.own_expiry(&key);
        let written = self.buffer.write(key, value);
        let written = written.and_then(|()| expiry.map_or(Ok(()), |record| self.cancel_expiry(record)));
        self.account(0)?;
        written
    }

    /// Buffers all of these writes, or none if one of them exceeds a limit.
    fn write_all(&mut self, mut writes: impl Iterator<Item = (Key, Buffered)>) -> KvResult<()> {
        self.buffer.savepoint(String::new())?;
        let written = writes.try_for_each(|(key, value)| self.write(key, value));
        let undone = match &written {
            Ok(()) => Ok(()),
            Err(_) => self.buffer.rollback_to(""),
        };
        self.buffer.release_newest();
        let accounted = self.account(0);
        written.and(undone).and(accounted)
    }

    /// Reserves memory for the transaction's current contents and `more` bytes.
    fn account(&mut self, more: usize) -> KvResult<()> {
        let reads = self.reads.bytes() + self.reads.len() * ENTRY_OVERHEAD;
        let earlier = self.earlier.as_ref().map_or(0, |earlier| earlier.held_bytes());
        let writes = self.buffer.held_bytes() + self.repeatable.held_bytes();
        self.held.resize(writes + reads + earlier + more)
    }
}

/// An operation in progress. The transaction is not idle until this is dropped.
pub(crate) struct OperationGuard {
    txn: Arc<Txn>,
}

impl Drop for OperationGuard {
    fn drop(&mut self) {
        let mut state = self.txn.state.lock();
        state.busy -= 1;
        state.last_used = Instant::now();
    }
}
