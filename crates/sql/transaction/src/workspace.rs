//! One transaction: its snapshots, savepoints, writes and checks.
//!
//! Each key is checked from the snapshot of its first write or check (R25). So READ COMMITTED can
//! take a new snapshot for each statement, and any transaction of the store can make the commit.

mod hidden;
mod pinned;
mod reads;
mod sizes;
mod traits;
mod writes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, keys};
use meridian_sql_ir::store::{Begin, CommitOptions, TokenId, Transaction};
use meridian_sql_types::error::Refusal;
use meridian_sql_types::memory::Budget;
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::Addition;
use meridian_types::mutation::{Rule, is_broken};
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

pub use self::pinned::Pinned;
pub use self::reads::Moment;
use self::reads::{Sight, View};
pub(crate) use self::sizes::{Growth, Size, Sizes, is_entry, is_row_key, store_limits};
pub(crate) use self::writes::Load;
use crate::buffer::{Buffer, Mark};
use crate::checks::{Checked, Checks};
use crate::commit::{CommitProgress, CommitSettings, MarkedRows, Progress, RowMarkers, Unpublished};
use crate::layer::Layer;
use crate::lease::Lease;
use crate::load::Chunks;
use crate::snapshot::Snapshot;
use crate::twins::Twins;
use crate::{Span, Transactions, logged};

/// Stands for the last snapshot, whichever that will be.
pub(crate) const LAST: u64 = u64::MAX;

/// An open transaction. Its [`Transaction`] takes any amount of writes from cluster version 5 on.
pub struct Workspace {
    this: Weak<Self>,
    pub(crate) shared: Arc<Transactions>,
    pub(crate) begin: Begin,
    has_weak_locks: bool,
    has_packed_locks: bool,
    pub(crate) buffer: Arc<Buffer>,
    /// From the first bulk load on.
    pub(crate) chunks: futures::lock::Mutex<Option<Box<Chunks>>>,
    /// Whether it has written row events, also undone ones. They do not count in its sizes.
    pub(crate) has_events: AtomicBool,
    state: Mutex<State>,
}

pub(crate) struct State {
    pub(crate) snapshot: Arc<Snapshot>,
    first_snapshot: u64,
    /// The store's first transaction, after it was replaced. It pins the first snapshot.
    origin: Option<Arc<dyn Transaction>>,
    /// The store's transaction that commits, once the client has its token or it has begun to.
    pub(crate) committer: Option<Arc<dyn Transaction>>,
    /// The id in the client's token. Every `committer` has it (R22a).
    pub(crate) token_id: Option<TokenId>,
    /// Layers, each with the first snapshot that had it.
    pub(crate) seen: Vec<(Layer, u64)>,
    savepoints: Vec<(String, Mark)>,
    /// What follows it belongs to one attempt to commit.
    committing: Option<Mark>,
    /// The epoch of the last view.
    last_frozen: u64,
    is_read_only: bool,
    pub(crate) checks: Checks,
    pub(crate) twins: Twins,
    /// See [`Workspace::narrow_markers`].
    pub(crate) row_markers: BTreeMap<u32, RowMarkers>,
    pub(crate) marked_rows: Option<Box<MarkedRows>>,
    /// Keys that are checked only from these timestamps on.
    pub(crate) floors: BTreeMap<Bytes, u64>,
    /// The keys that were read, once for each read, unless there were too many or a range.
    reads: SmallVec<Bytes, 2>,
    has_other_reads: bool,
    pub(crate) sizes: Sizes,
    pub(crate) loads: BTreeMap<u32, Load>,
    pub(crate) unpublished: Option<Box<Unpublished>>,
    /// The lease of the parts that the present attempt to commit has staged.
    pub(crate) parts: Option<Arc<Lease>>,
    pub(crate) options: CommitOptions,
    pub(crate) settings: CommitSettings,
    pub(crate) progress: Option<Progress>,
}

/// What a transaction has done with a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// It has written the key.
    pub is_written: bool,
    /// The snapshot from which the key must be unchanged, unless only the last one counts.
    pub since: Option<u64>,
    /// The same for its write alone: the snapshot whose value it has replaced.
    pub written_since: Option<u64>,
}

impl State {
    /// The snapshot from which a use counts that happens now.
    fn since(&self) -> u64 {
        self.snapshot
            .timestamp
            .filter(|_| self.committing.is_none())
            .unwrap_or(LAST)
    }

    /// The epoch after the innermost savepoint; 0 without one.
    fn epoch(&self) -> u64 {
        let innermost = self.savepoints.last().map(|(_, mark)| mark);
        self.committing
            .as_ref()
            .or(innermost)
            .map_or(0, |mark| mark.epoch + 1)
    }

    pub(crate) fn check(&mut self, checked: Checked, since: u64) {
        // No other transaction knows the number of a load.
        if self.load_of(&checked.0).is_none() {
            if let Some(twin) = self.twins.of_check(&checked) {
                self.checks.add(twin, since, self.epoch());
            }
            self.checks.add(checked, since, self.epoch());
        }
    }

    /// Notes layers of the snapshot `at`.
    pub(crate) fn note_layers<'a>(&mut self, layers: impl IntoIterator<Item = &'a Layer>, at: Option<u64>) {
        for layer in layers {
            if self.seen.iter().all(|(known, _)| known != layer) {
                self.seen.push((layer.clone(), at.unwrap_or(LAST)));
            }
        }
    }

    fn note_snapshot(&mut self) {
        if !self.snapshot.layers.is_empty() {
            let snapshot = self.snapshot.clone();
            self.note_layers(&snapshot.layers, snapshot.timestamp);
        }
    }

    fn position(&self, name: &str) -> SqlResult<usize> {
        let position = self.savepoints.iter().rposition(|(known, _)| known == name);
        position.ok_or_else(|| SqlError::internal(format!("no savepoint is named {name}")))
    }

    /// The earliest snapshot from which all its checks are earlier ones.
    pub(crate) fn next_start(&self) -> Option<u64> {
        Some(
            self.floors
                .values()
                .copied()
                .fold(self.snapshot.timestamp?, u64::max)
                + 1,
        )
    }
}

impl Workspace {
    pub(crate) async fn begin(
        shared: &Arc<Transactions>,
        budget: Arc<Budget>,
        begin: Begin,
        expected: Vec<Bytes>,
    ) -> SqlResult<Arc<Self>> {
        let of_store = Begin {
            // The workspace keeps the read set.
            serializable: false,
            read_only: begin.read_only || begin.at.is_some(),
            ..begin
        };
        let snapshot = Snapshot::read(shared.store().begin(of_store).await?.into(), expected).await?;
        let has_weak_locks = begin.at.is_none() && snapshot.has_weak_locks;
        let has_packed_locks = snapshot.has_packed_locks;
        // An imported snapshot may be older than the cluster version.
        let twins = match begin.at.is_none() && snapshot.has_row_identity {
            true => Twins::Unneeded,
            false => Twins::Needed,
        };
        let mut state = State {
            first_snapshot: snapshot.timestamp.unwrap_or_default(),
            snapshot,
            origin: None,
            committer: None,
            token_id: None,
            seen: Vec::new(),
            savepoints: Vec::new(),
            committing: None,
            last_frozen: 0,
            is_read_only: begin.read_only,
            checks: Checks::default(),
            twins,
            row_markers: BTreeMap::new(),
            marked_rows: None,
            floors: BTreeMap::new(),
            reads: SmallVec::new(),
            has_other_reads: false,
            sizes: Sizes::default(),
            loads: BTreeMap::new(),
            unpublished: None,
            parts: None,
            options: CommitOptions::default(),
            settings: CommitSettings::default(),
            progress: None,
        };
        state.note_snapshot();
        Ok(Arc::new_cyclic(|this| Self {
            this: this.clone(),
            shared: shared.clone(),
            begin,
            has_weak_locks,
            has_packed_locks,
            buffer: Arc::new(Buffer::new(shared.clone(), budget)),
            chunks: futures::lock::Mutex::default(),
            has_events: AtomicBool::new(false),
            state: Mutex::new(state),
        }))
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    fn current(&self) -> Arc<Snapshot> {
        self.state().snapshot.clone()
    }

    /// The timestamp of the present snapshot. `None`: the cluster version has no locks.
    pub fn snapshot(&self) -> Option<u64> {
        self.state().snapshot.timestamp
    }

    /// That of the first one in which it has done anything.
    pub fn first_snapshot(&self) -> u64 {
        self.state().first_snapshot
    }

    /// Whether the cluster version allows any amount of writes.
    pub fn is_unlimited(&self) -> bool {
        self.state().snapshot.has_layers
    }

    /// Whether the present snapshot has the version of this committed catalog.
    pub fn has_catalog(&self, catalog: &Catalog) -> bool {
        catalog.version > 0 && self.state().snapshot.has_catalog(catalog)
    }

    /// Whether it has that version, or a later one in which only temporary objects differ.
    pub fn has_permanent_objects_of(&self, catalog: &Catalog) -> bool {
        self.state().snapshot.has_permanent_objects_of(catalog)
    }

    /// Whether every change of a permanent object since the snapshot has deleted the catalog's
    /// guard key. An imported snapshot may be older than the cluster version.
    pub fn has_catalog_guard(&self) -> bool {
        self.state().snapshot.has_catalog_guard && self.begin.at.is_none()
    }

    /// Whether every table lock since its first snapshot has left a marker of its mode. A cluster
    /// version that rises later does not tell, and an imported snapshot may be older than it.
    pub fn has_weak_locks(&self) -> bool {
        self.has_weak_locks
    }

    /// With more locks than a commit has keys, a transaction packs them (R23d). `None`: the cluster
    /// version of its first snapshot does not allow that.
    pub fn packs_locks_beyond(&self) -> Option<usize> {
        self.has_packed_locks
            .then_some(self.shared.resources.thresholds.commit_keys)
    }

    /// The present snapshot without the transaction's own writes. Its reads do not join the read
    /// set.
    pub fn committed(self: &Arc<Self>) -> impl Transaction + use<> {
        View::new(self.clone(), Sight::Committed)
    }

    /// The keys that another run of the same statements will probably read.
    pub fn read_keys(&self) -> Vec<Bytes> {
        self.current().read_keys()
    }

    /// Lets the next [`Self::refresh`] prefetch these keys, in the request that it makes anyway.
    pub fn expect_after_refresh(&self, keys: Vec<Bytes>) {
        *self.current().expected_next.lock() = keys;
    }

    /// Moves to a new snapshot, at or after `min_start`.
    pub async fn refresh(&self, min_start: u64) -> SqlResult<()> {
        let txn = self.current().txn.clone();
        crate::commit::validation(&*txn)?.refresh(min_start).await?;
        let expected = std::mem::take(&mut *self.current().expected_next.lock());
        let snapshot = Snapshot::read(txn, expected).await?;
        let state = &mut *self.state();
        if snapshot.timestamp < state.snapshot.timestamp {
            return Err(Refusal::UnknownVersion.error());
        }
        state.snapshot = snapshot;
        state.note_snapshot();
        let has_read = state.has_other_reads || !state.reads.is_empty();
        if !has_read && state.checks.is_empty() && state.sizes.all.keys == 0 {
            state.first_snapshot = state.snapshot.timestamp.unwrap_or_default();
        }
        Ok(())
    }

    /// After a refused commit: undoes what that has added, and moves to a new transaction of the
    /// store. Returns `false` if it cannot commit from there.
    pub async fn rebase(&self, min_start: Option<u64>) -> SqlResult<bool> {
        let min_start = min_start.max(self.state().next_start());
        let snapshot = Snapshot::read(self.begin_run(min_start).await?, Vec::new()).await?;
        let is_incomplete = self
            .chunks
            .lock()
            .await
            .as_ref()
            .is_some_and(|chunks| chunks.is_incomplete());
        // A query processor that has just started may not know the cluster version yet.
        if snapshot.timestamp.is_none() || is_incomplete {
            return Ok(false);
        }
        let state = &mut *self.state();
        self.end_attempt(state);
        let old = std::mem::replace(&mut state.snapshot, snapshot);
        state.origin.get_or_insert_with(|| old.txn.clone());
        state.committer = state.token_id.map(|_| state.snapshot.txn.clone());
        state.has_other_reads = true;
        state.note_snapshot();
        Ok(true)
    }

    /// Begins another transaction of the store for the commit. No earlier one may be in doubt.
    pub(crate) async fn begin_run(&self, min_start: Option<u64>) -> SqlResult<Arc<dyn Transaction>> {
        let (id, earlier) = {
            let state = self.state();
            (state.token_id, state.token_id.and(state.committer.clone()))
        };
        if let Some(earlier) = earlier {
            // Only one open transaction can have the id.
            earlier.rollback().await;
        }
        let begin = Begin {
            min_start,
            is_traced: self.begin.is_traced,
            id: id.filter(|_| !is_broken(Rule::TokenId)),
            ..Begin::default()
        };
        let txn: Arc<dyn Transaction> = self.shared.store().begin(begin).await?.into();
        if id.is_some() {
            self.state().committer = Some(txn.clone());
        }
        Ok(txn)
    }

    /// Whether the client has got [`Self::commit_token`].
    pub fn has_token(&self) -> bool {
        self.state().token_id.is_some()
    }

    /// A text with which the store tells what became of the transaction, whichever attempt commits.
    pub async fn commit_token(&self) -> SqlResult<Option<String>> {
        let (snapshot, known) = (self.current(), self.state().committer.clone());
        let txn = match known {
            Some(txn) => txn,
            None if snapshot.is_suspended() || self.begin.at.is_some() => {
                let txn = self.shared.store().begin(Begin::default()).await?;
                Snapshot::read(txn.into(), Vec::new()).await?.txn.clone()
            }
            None => snapshot.txn.clone(),
        };
        if txn.token().is_none() {
            // The store may begin a transaction only with its first check.
            txn.check_ranges(Vec::new()).await?;
        }
        let (token, state) = (txn.token(), &mut *self.state());
        (state.committer, state.token_id) = (Some(txn), token.as_ref().map(|token| token.id));
        Ok(token.map(|token| token.text))
    }

    /// Refuses writes from now on, or allows them again.
    pub fn set_read_only(&self, is_read_only: bool) {
        self.state().is_read_only = is_read_only || self.begin.read_only;
    }

    /// Allows writes even if it began read-only. Only its commit may follow.
    pub fn allow_last_writes(&self) {
        self.state().is_read_only = false;
    }

    /// Ends a savepoint and all later ones, and keeps their writes.
    pub fn release(&self, name: &str) -> SqlResult<()> {
        let state = &mut *self.state();
        state.savepoints.truncate(state.position(name)?);
        Ok(())
    }

    fn roll_back_to(&self, name: &str) -> SqlResult<()> {
        let state = &mut *self.state();
        state.savepoints.truncate(state.position(name)? + 1);
        if let Some((_, mark)) = state.savepoints.last() {
            self.buffer.roll_back(mark);
            state.sizes.roll_back(mark.epoch);
            // The client has seen what a serializable transaction has read.
            if !self.begin.serializable {
                state.checks.roll_back(mark.epoch);
            }
        }
        Ok(())
    }

    /// Runs `work` under a savepoint, and undoes its writes and checks. Unlike other undone writes,
    /// they do not count in the transaction's size.
    pub async fn rehearse<T>(&self, work: impl Future<Output = T>) -> SqlResult<T> {
        const SAVEPOINT: &str = "rehearsal";
        let sizes = self.state().sizes.clone();
        self.savepoint(SAVEPOINT.to_owned()).await?;
        let result = work.await;
        if !is_broken(Rule::RehearsalUndone) {
            self.roll_back_to(SAVEPOINT)?;
        }
        self.release(SAVEPOINT)?;
        self.state().sizes = sizes;
        Ok(result)
    }

    fn end_attempt(&self, state: &mut State) {
        if let Some(mark) = state.committing.take() {
            state.row_markers.clear();
            state.marked_rows = None;
            state.parts = None;
            self.buffer.roll_back(&mark);
            state.sizes.roll_back(mark.epoch);
            state.checks.roll_back(mark.epoch);
        }
    }

    /// Ends all savepoints. What follows belongs to one attempt to commit, and is checked from the
    /// snapshot of that attempt.
    pub fn begin_commit(&self, settings: CommitSettings) {
        let state = &mut *self.state();
        self.end_attempt(state);
        state.savepoints.clear();
        (state.committing, state.settings) = (Some(self.buffer.mark()), settings);
        state.checks.statement = LAST;
    }

    /// With the locks of its commit, the attempt [stops writers](CommitSettings::stops_writers).
    pub fn note_stopped_writers(&self, locks_table: bool) {
        let settings = &mut self.state().settings;
        (settings.stops_writers, settings.locks_table) = (true, locks_table);
    }

    /// Sets the following writes and checks apart from the earlier ones, and returns their first
    /// epoch.
    pub fn begin_statement(&self) -> u64 {
        let epoch = self.buffer.begin_epoch();
        self.state().checks.statement = epoch;
        epoch
    }

    /// The first epoch of the following writes. As after a view, the open loads buffer theirs.
    pub fn begin_epoch(&self) -> u64 {
        let epoch = self.buffer.begin_epoch();
        self.state().last_frozen = epoch - 1;
        epoch
    }

    /// For each of these keys, whether it has a write from this epoch on that is not undone. Empty
    /// if the transaction has written nothing.
    pub async fn written_from(&self, keys: &[Bytes], epoch: u64) -> SqlResult<Vec<bool>> {
        let written = self.buffer.get(keys, None, false).await?.into_iter();
        Ok(written
            .map(|found| found.is_some_and(|version| version.epoch >= epoch))
            .collect())
    }

    /// Begins another transaction, which reads one of the earlier snapshots of this one.
    pub async fn begin_reader(&self, snapshot: u64) -> SqlResult<Arc<Self>> {
        self.shared.begin(Begin::reading_at(snapshot), Vec::new()).await
    }

    /// An epoch of the last statement that has written a key, or else of the first that has had it
    /// checked. What a commit adds does not count.
    pub async fn epoch_of(&self, key: &Bytes) -> SqlResult<Option<u64>> {
        let written = self.buffer.get(std::slice::from_ref(key), None, false).await?;
        let state = self.state();
        let last = state.committing.as_ref().map_or(LAST, |mark| mark.epoch);
        let written = written.into_iter().flatten().map(|version| version.epoch);
        let mut epochs = written.chain(state.checks.statement_of(key));
        Ok(epochs.find(|epoch| *epoch <= last))
    }

    /// How far its commit is, if that takes several steps.
    pub fn progress(&self) -> Option<CommitProgress> {
        self.state().progress.as_ref().map(Progress::get)
    }

    /// Lets the commit check a key from the snapshot in which it was locked.
    pub fn check_key_since(&self, key: Bytes, since: u64) {
        self.state().check((key, None), since);
    }

    /// The same for a range.
    pub fn check_span_since(&self, (start, end): Span, since: u64) {
        self.state().check((start, Some(end)), since);
    }

    /// Some of its checks from `since` stand for rows that only a later snapshot may have had.
    pub fn note_reads_after(&self, since: u64) {
        self.state().checks.backdated.add(since, LAST);
    }

    /// Ends the checks that lie wholly within a range. The caller repeats the reads behind them.
    pub fn remove_checks(&self, span: &Span) {
        self.state().checks.remove_within(span);
    }

    /// For each of these keys, the snapshot from which its write is checked, if it has one.
    pub async fn written_since(&self, keys: &[Bytes]) -> SqlResult<Vec<Option<u64>>> {
        let written = self.buffer.get(keys, None, true).await?.into_iter();
        Ok(written.map(|found| found.map(|version| version.since)).collect())
    }

    /// The keys that its commit checks one by one.
    pub fn checked_keys(&self) -> Vec<Bytes> {
        let state = self.state();
        let single = state.checks.iter().filter(|((_, end), _)| end.is_none());
        single.map(|((key, _), _)| key.clone()).collect()
    }

    /// Whether its commit checks a key of this range.
    pub fn checks_within(&self, span: &Span) -> bool {
        self.state().checks.overlaps(span)
    }

    /// It counts some keys from a snapshot of `other`, so it must know the layers of that one.
    pub fn note_layers_of(&self, other: &Self) {
        let theirs = other.state().seen.clone();
        let seen = &mut self.state().seen;
        seen.extend(theirs);
        seen.sort_by_key(|(_, from)| *from);
        let mut numbers = BTreeSet::new();
        seen.retain(|(layer, _)| numbers.insert(layer.number));
    }

    /// Writes of a key up to this timestamp are no conflict.
    pub fn set_floor(&self, key: Bytes, floor: u64) {
        let floors = &mut self.state().floors;
        let known = floors.entry(key).or_default();
        *known = floor.max(*known);
    }

    /// What it has done with a key.
    pub async fn usage(&self, key: &Bytes) -> SqlResult<Usage> {
        let written = self
            .buffer
            .get(std::slice::from_ref(key), None, true)
            .await?
            .pop()
            .flatten();
        let state = self.state();
        let since = written
            .iter()
            .map(|version| version.since)
            .chain(state.checks.since(key));
        let floor = state.floors.get(key).copied().unwrap_or_default();
        Ok(Usage {
            is_written: written.is_some(),
            written_since: written
                .as_ref()
                .map(|version| version.since.max(floor))
                .filter(|since| *since != LAST),
            since: since
                .min()
                .filter(|since| *since != LAST)
                .map(|since| since.max(floor)),
        })
    }

    /// The keys that it has written, if they are few.
    pub fn few_written(&self, limit: usize) -> Option<BTreeSet<Bytes>> {
        Some(self.buffer.few(limit)?.into_iter().map(|(key, _)| key).collect())
    }

    /// Keeps the additions on whose results nothing in the transaction depends, and returns the
    /// other keys that it has read. If these are unchanged, a replay would differ only in the sums.
    pub fn independent(&self, additions: &mut Vec<Addition>) -> Vec<Bytes> {
        if additions.is_empty() {
            return Vec::new();
        }
        let state = self.state();
        let is_possible = !state.has_other_reads
            && !self.begin.serializable
            && state.snapshot.timestamp == Some(state.first_snapshot);
        additions.retain(|addition| {
            let key = &addition.key.0;
            is_possible
                && state.reads.iter().filter(|read| *read == key).count() == 1
                && !state.checks.has_key(key)
                && state.load_of(key).is_none()
        });
        let is_added = |key: &Bytes| additions.iter().any(|addition| addition.key.0 == *key);
        if additions.is_empty() {
            return Vec::new();
        }
        let reads = state.reads.iter().filter(|key| !is_added(key));
        // A layer changes a key before its fold writes it.
        let tables: BTreeSet<u32> = reads.clone().filter_map(|key| keys::storage(key)).collect();
        reads
            .cloned()
            .chain(tables.into_iter().map(keys::fence))
            .collect()
    }

    /// Frees what an ended transaction holds, and lets the rows that it has not published be
    /// deleted now.
    pub(crate) async fn end(&self) {
        self.buffer.clear();
        let has_leases = {
            let state = &mut *self.state();
            let parts = state.parts.take();
            state.unpublished = None;
            let has_staged = state.progress.take().is_some() || parts.is_some();
            !std::mem::take(&mut state.loads).is_empty() || has_staged
        };
        if has_leases {
            let chunks = self.chunks.lock().await.take();
            if let Some(chunks) = chunks {
                Box::pin(chunks.abandon()).await;
            }
            // Otherwise they are deleted when their leases expire.
            let ended = Box::pin(self.shared.leases.end_dropped(&self.shared.resources)).await;
            logged(ended, "end the leases of a transaction");
        }
    }
}
