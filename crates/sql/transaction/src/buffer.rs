//! The write set of a transaction: a small log-structured merge tree.
//!
//! Writes go to a memtable. A full one becomes a sorted run in memory, and tiered compaction merges
//! runs into larger ones in temporary files. Only their directories, about a 300th of the writes,
//! and a bounded amount of Bloom filters stay in memory.

mod epochs;

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound::{Excluded, Included};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::store::pause;
use meridian_sql_types::SqlResult;
use meridian_sql_types::in_place::boxed;
use meridian_sql_types::memory::size::MAX_PACKED_BYTES;
use meridian_sql_types::memory::{Budget, Held};
use meridian_types::Write;
use parking_lot::{Mutex, MutexGuard};
use smallvec::SmallVec;

use self::epochs::Epochs;
pub(crate) use self::epochs::Visibility;
use crate::block::Version;
use crate::merge::{Merge, Source, cursor_bytes};
use crate::run::{Run, RunWriter, hash};
use crate::{Span, Transactions};

/// So many runs of one level are compacted into one of the next.
const FAN_IN: usize = 16;
/// The same where no lookup has to search them all, and memory is not scarce. The short entries of
/// an index build's longest pass are then merged only once.
const WIDE_FAN_IN: usize = 256;
/// The memory of a version in a memtable, besides its key and value.
const ENTRY_BYTES: usize = 160;
/// A failed statement may have written only the beginning of a block of keys, and of one of rows.
const UNWRITTEN_BYTES: usize = 5 * MAX_PACKED_BYTES;
/// The memory is counted in steps of this size, so that small transactions do not count at all.
pub(crate) const COUNTED_STEP_BYTES: usize = 256 << 10;
/// Bloom filters have 16 bits for each key, as long as all of a transaction stay within the limit.
const FILTER_BYTES_PER_KEY: usize = 2;
const MAX_FILTER_BYTES: usize = 64 << 20;
/// A write prunes so many of its key's newest versions. Savepoints may keep thousands.
const PRUNED_VERSIONS: usize = 4;

/// The versions of each key, the oldest first.
type Memtable = BTreeMap<Bytes, SmallVec<Version, 1>>;
pub(crate) type SharedMemtable = Arc<Mutex<Memtable>>;

/// The range of all keys of the engine. The record of the roles is among the reserved keys.
pub(crate) const ALL: Span = (
    Bytes::new(),
    Bytes::from_static(&[0xff; meridian_types::RESERVED_KEYS.len() + 1]),
);

pub(crate) struct Buffer {
    shared: Arc<Transactions>,
    pub(crate) budget: Arc<Budget>,
    /// Without lookups by key, runs have no filters, and move to files unmerged.
    pub(crate) has_lookups: bool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    epochs: Epochs,
    /// Cursors keep one that was replaced.
    memtable: Option<SharedMemtable>,
    memtable_bytes: usize,
    /// Of dropped keys and values whose blocks the memtable may still keep, for their neighbours.
    pinned_bytes: usize,
    /// No version in the memtable is older.
    memtable_epoch: u64,
    /// The oldest first. Invariant: their epochs are disjoint, and their levels descend.
    runs: Vec<Tier>,
    run_bytes: usize,
    held: Option<Held>,
}

#[derive(Clone)]
struct Tier {
    run: Arc<Run>,
    /// How often its versions were compacted.
    level: usize,
    first_epoch: u64,
    memory_bytes: usize,
    cursor_bytes: usize,
}

/// Keeps the versions that the transaction had at one moment.
pub(crate) struct Mark {
    pub(crate) buffer: Arc<Buffer>,
    pub(crate) epoch: u64,
}

impl Drop for Mark {
    fn drop(&mut self) {
        self.buffer.state().epochs.unmark(self.epoch);
    }
}

/// What a reader needs of a buffer.
#[derive(Default)]
pub(crate) struct Reading {
    pub(crate) sources: Vec<Source>,
    pub(crate) visibility: Visibility,
    pub(crate) mark: Option<Arc<Mark>>,
}

impl Tier {
    fn new(run: Run, level: usize, first_epoch: u64) -> Self {
        Self {
            memory_bytes: run.memory_bytes(),
            cursor_bytes: cursor_bytes(&run),
            run: Arc::new(run),
            level,
            first_epoch,
        }
    }
}

impl State {
    fn memory_bytes(&self) -> usize {
        self.memtable_bytes + self.pinned_bytes + self.run_bytes
    }

    /// Gives short keys and values allocations of their own, which frees the blocks that they were
    /// packed into.
    fn unpack(&mut self) {
        self.pinned_bytes = 0;
        let Some(memtable) = &self.memtable else { return };
        let own = |bytes: Bytes| match bytes.len() <= MAX_PACKED_BYTES {
            true => Bytes::copy_from_slice(&bytes),
            false => bytes,
        };
        let mut memtable = memtable.lock();
        let entries = std::mem::take(&mut *memtable)
            .into_iter()
            .map(|(key, mut versions)| {
                for version in &mut versions {
                    version.value = version.value.take().map(own);
                }
                (own(key), versions)
            });
        *memtable = entries.collect();
    }

    fn count_runs(&mut self) {
        self.run_bytes = self.runs.iter().map(|tier| tier.memory_bytes).sum();
    }

    /// The position of the first run of those to compact, if it is time to.
    fn due(&self, fan_in: usize, max_memory_bytes: usize) -> Option<usize> {
        let level = self.runs.last()?.level;
        let position = self.runs.partition_point(|tier| tier.level > level);
        let tiers = &self.runs[position..];
        let bytes: usize = tiers.iter().map(|tier| tier.memory_bytes).sum();
        (tiers.len() >= fan_in || level == 0 && bytes >= max_memory_bytes).then_some(position)
    }
}

impl Buffer {
    pub(crate) fn new(shared: Arc<Transactions>, budget: Arc<Budget>) -> Self {
        let state = Mutex::default();
        Self {
            shared,
            budget,
            has_lookups: true,
            state,
        }
    }

    /// An empty buffer with the same budget.
    pub(crate) fn sibling(&self) -> Self {
        Self::new(self.shared.clone(), self.budget.clone())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn epoch(&self) -> u64 {
        self.state().epochs.current()
    }

    /// Begins an epoch, and returns it.
    pub(crate) fn begin_epoch(&self) -> u64 {
        self.state().epochs.advance() + 1
    }

    pub(crate) fn file_bytes(&self) -> u64 {
        self.state().runs.iter().map(|tier| tier.run.file_bytes()).sum()
    }

    pub(crate) fn mark(self: &Arc<Self>) -> Mark {
        let epoch = self.state().epochs.mark();
        let buffer = self.clone();
        Mark { buffer, epoch }
    }

    /// Undoes the writes after a mark.
    pub(crate) fn roll_back(&self, mark: &Mark) {
        let state = &mut *self.state();
        state.epochs.roll_back(mark.epoch);
        state.runs.retain(|tier| tier.first_epoch <= mark.epoch);
        if state.memtable_epoch > mark.epoch {
            (state.memtable, state.memtable_bytes, state.pinned_bytes) = (None, 0, 0);
        } else if state.memtable.is_some() {
            state.pinned_bytes += UNWRITTEN_BYTES;
        }
        state.count_runs();
        let bytes = state.memory_bytes();
        if let Some(held) = &mut state.held {
            held.release(held.bytes().saturating_sub(bytes));
        }
    }

    /// Frees everything. The transaction has ended.
    pub(crate) fn clear(&self) {
        *self.state() = State::default();
    }

    /// Adds a write. Returns whether the memtable lacked its key, and whether [`Self::settle`] must
    /// follow.
    pub(crate) fn write(&self, key: Bytes, since: u64, value: Option<Bytes>) -> (bool, bool) {
        let state = &mut *self.state();
        let epoch = state.epochs.for_write();
        let version = Version { epoch, since, value };
        let bytes = |version: &Version| ENTRY_BYTES + version.value_bytes();
        state.memtable_bytes += bytes(&version);
        if state.memtable.is_none() {
            state.memtable_epoch = epoch;
        }
        let is_new = match state.memtable.get_or_insert_default().lock().entry(key) {
            Entry::Vacant(entry) => {
                state.memtable_bytes += entry.key().len();
                entry.insert(SmallVec::from([version]));
                true
            }
            Entry::Occupied(entry) => {
                let pinned = |length: usize| if length <= MAX_PACKED_BYTES { length } else { 0 };
                state.pinned_bytes += pinned(entry.key().len());
                let versions = entry.into_mut();
                let first = versions.len().saturating_sub(PRUNED_VERSIONS);
                let was_aborted = state.epochs.visibility(None).newest(versions).is_none();
                versions.push(version);
                let kept = first + state.epochs.prune(&mut versions[first..]);
                for version in versions.drain(kept..) {
                    state.memtable_bytes -= bytes(&version);
                    state.pinned_bytes += pinned(version.value_bytes());
                }
                was_aborted
            }
        };
        let counted = state.held.as_ref().map_or(0, Held::bytes);
        let is_full = state.memtable_bytes >= self.shared.resources.thresholds.buffer_bytes;
        let has_grown = state.memory_bytes() > counted + COUNTED_STEP_BYTES;
        (is_new, is_full || has_grown)
    }

    /// The memory of writes at which they should become a run.
    pub(crate) fn run_limit(&self) -> usize {
        let resources = &self.shared.resources;
        let is_scarce =
            self.state().held.as_ref().is_some_and(Held::is_scarce) && resources.temp_space.is_some();
        // Where memory is scarce, the buffers of many sessions must not use it up.
        resources.thresholds.buffer_bytes / if is_scarce { 8 } else { 1 }
    }

    /// Seals a full memtable, compacts runs and counts the memory. It may be cancelled.
    pub(crate) fn settle(&self) -> impl Future<Output = SqlResult<()>> {
        self.settle_with(0)
    }

    /// The same, and counts the memory in which the caller collects the next run.
    pub(crate) async fn settle_with(&self, other_bytes: usize) -> SqlResult<()> {
        let (resources, limit) = (&self.shared.resources, self.run_limit());
        if self.state().memtable_bytes >= limit {
            self.seal();
            pause().await;
        }
        let is_wide = !self.has_lookups && limit == resources.thresholds.buffer_bytes;
        let (fan_in, kept_bytes) = if is_wide {
            (WIDE_FAN_IN, 0)
        } else {
            (FAN_IN, 2 * limit)
        };
        let max_memory_bytes = resources.temp_space.as_ref().map_or(usize::MAX, |_| kept_bytes);
        loop {
            let due = self.state().due(fan_in, max_memory_bytes);
            match due {
                Some(position) => self.compact(position).await?,
                None => break,
            }
        }
        let state = &mut *self.state();
        // So seldom that the copies cost no more than the writes that have caused them.
        if state.pinned_bytes > state.memtable_bytes / 2 {
            state.unpack();
        }
        let mut bytes = state.memory_bytes() + other_bytes;
        if !self.has_lookups {
            // Reserved ahead, because the merge of these many runs must not fail for lack of it.
            bytes += state.runs.iter().map(|tier| tier.cursor_bytes).sum::<usize>();
        }
        match &mut state.held {
            Some(held) => held.set(bytes),
            None => self.budget.reserve(bytes).map(|held| state.held = Some(held)),
        }
    }

    /// The size of a Bloom filter for a run that replaces those from this position on. It takes
    /// half of the room at most, so that later runs have filters too.
    fn filter_bytes(&self, state: &State, keys: usize, position: usize) -> usize {
        if !self.has_lookups {
            return 0;
        }
        let used: usize = state.runs[..position]
            .iter()
            .map(|tier| tier.run.filter_bytes())
            .sum();
        (keys * FILTER_BYTES_PER_KEY).min(MAX_FILTER_BYTES.saturating_sub(used) / 2)
    }

    /// Turns the memtable into a run.
    fn seal(&self) {
        let state = &mut *self.state();
        let Some(memtable) = state.memtable.take() else {
            return;
        };
        let memtable = memtable.lock();
        let versions = memtable
            .iter()
            .map(|(key, versions)| (key.clone(), &versions[..]));
        self.push_run(state, versions);
    }

    /// Adds ascending writes to a buffer that gets no single ones.
    pub(crate) fn write_run(&self, writes: impl ExactSizeIterator<Item = Write>) {
        let state = &mut *self.state();
        assert!(state.memtable.is_none(), "a run overtakes a memtable");
        let (epoch, since) = (state.epochs.for_write(), 0);
        state.memtable_epoch = epoch;
        let versions = writes.map(|Write { key, value }| (key.0, [Version { epoch, since, value }]));
        self.push_run(state, versions);
    }

    fn push_run<V: AsRef<[Version]>>(
        &self,
        state: &mut State,
        keys: impl ExactSizeIterator<Item = (Bytes, V)>,
    ) {
        let filter_bytes = self.filter_bytes(state, keys.len(), state.runs.len());
        let block_keys = self.shared.resources.thresholds.chunk_keys();
        let mut writer = RunWriter::new(None, block_keys, keys.len(), filter_bytes);
        for (key, versions) in keys {
            writer.add(key, versions.as_ref());
        }
        writer.end();
        state
            .runs
            .push(Tier::new(writer.into_run(), 0, state.memtable_epoch));
        state.epochs.advance();
        (state.memtable_bytes, state.pinned_bytes) = (0, 0);
        state.count_runs();
    }

    /// Compacts the runs from a position on.
    async fn compact(&self, position: usize) -> SqlResult<()> {
        let resources = &self.shared.resources;
        let (inputs, epochs, mut writer) = {
            let state = self.state();
            let inputs = state.runs[position..].to_vec();
            let keys = inputs.iter().map(|tier| tier.run.keys()).sum();
            let space = resources.temp_space.as_ref().map(|space| (space, &self.budget));
            let block_keys = resources.thresholds.chunk_keys();
            let filter_bytes = self.filter_bytes(&state, keys, position);
            let mut writer = RunWriter::new(space, block_keys, keys, filter_bytes);
            // The runs of a level are compacted together, and hundreds need only one descriptor.
            let is_peer = |tier: &&Tier| inputs.first().is_some_and(|first| tier.level == first.level + 1);
            if let Some(peer) = state.runs[..position].last().filter(is_peer)
                && !self.has_lookups
            {
                writer.share_file(&peer.run);
            }
            // Marks that come later see all of these versions or none.
            (inputs, state.epochs.clone(), writer)
        };
        let other_bytes = self.file_bytes();
        let is_adopted = !self.has_lookups && inputs.len() == 1 && writer.adopt(&inputs[0].run);
        let unwritten = &inputs[usize::from(is_adopted)..];
        let mut merge = Merge::new(
            unwritten.iter().map(|tier| Source::Run(tier.run.clone())),
            &ALL,
            false,
        );
        let mut versions = Vec::new();
        while let Some(key) = merge.next(&mut versions).await? {
            let kept = epochs.prune(&mut versions);
            if kept > 0 && writer.add(key, &versions[..kept]) {
                writer.flush(other_bytes).await?;
                pause().await;
            }
        }
        writer.end();
        writer.flush(other_bytes).await?;
        let state = &mut *self.state();
        let replaced = position..position + inputs.len();
        let is_same = |(now, input): (&Tier, &Tier)| Arc::ptr_eq(&now.run, &input.run);
        // Another write may have compacted them meanwhile.
        if (state.runs.get(replaced.clone())).is_some_and(|now| now.iter().zip(&inputs).all(is_same))
            && let Some(first) = inputs.first()
        {
            let merged = Tier::new(writer.into_run(), first.level + 1, first.first_epoch);
            state.runs.splice(replaced, [merged]);
            state.count_runs();
        }
        Ok(())
    }

    /// The writes of those of these keys that have one, by the positions of the keys, as seen from
    /// a mark or now. Their `since` is the earliest only if `needs_since`.
    pub(crate) async fn get(
        &self,
        keys: &[Bytes],
        mark: Option<&Mark>,
        needs_since: bool,
    ) -> SqlResult<Vec<Option<Version>>> {
        let (found, visibility, runs) = {
            let state = self.state();
            if state.memtable.is_none() && state.runs.is_empty() {
                return Ok(Vec::new());
            }
            let visibility = state.epochs.visibility(mark.map(|mark| mark.epoch));
            let memtable = state.memtable.as_deref().map(Mutex::lock);
            let own = |key: &Bytes| {
                let versions = memtable.as_ref()?.get(key)?;
                match needs_since {
                    true => visibility.resolve(versions),
                    false => visibility.newest(versions).cloned(),
                }
            };
            let found: Vec<_> = keys.iter().map(own).collect();
            let runs: Vec<_> = state.runs.iter().map(|tier| tier.run.clone()).collect();
            (found, visibility, runs)
        };
        if runs.is_empty() {
            return Ok(found);
        }
        // Boxed, because the reads of a small transaction would carry the state of a file's read.
        boxed(|| Self::get_from_runs(&runs, keys, found, visibility, needs_since)).await
    }

    /// Completes what the memtable has `found`.
    async fn get_from_runs(
        runs: &[Arc<Run>],
        keys: &[Bytes],
        mut found: Vec<Option<Version>>,
        visibility: Visibility,
        needs_since: bool,
    ) -> SqlResult<Vec<Option<Version>>> {
        let mut order: Vec<_> = keys
            .iter()
            .enumerate()
            .map(|(at, key)| (key, hash(key), at))
            .collect();
        order.sort_unstable();
        let mut versions = Vec::new();
        for run in runs.iter().rev() {
            for (key, hash, at) in &order {
                if (needs_since || found[*at].is_none())
                    && let Some(index) = run.find_key(key, *hash)
                {
                    versions.clear();
                    run.versions(index, key, &mut versions).await?;
                    versions.extend(found[*at].take());
                    found[*at] = visibility.resolve(&versions);
                }
            }
        }
        Ok(found)
    }

    /// The sources that may have keys of a range, for a reader that sees no later writes.
    pub(crate) fn reading(self: &Arc<Self>, (start, end): &Span, mark: Option<&Arc<Mark>>) -> Reading {
        let state = &mut *self.state();
        let runs = state
            .runs
            .iter()
            .filter(|tier| tier.run.find(start, end, false).is_some());
        let mut sources: Vec<Source> = runs.map(|tier| Source::Run(tier.run.clone())).collect();
        let bounds = (Included(&start[..]), Excluded(&end[..]));
        let has_keys = |memtable: &&SharedMemtable| {
            start < end && memtable.lock().range::<[u8], _>(bounds).next().is_some()
        };
        sources.extend(
            state
                .memtable
                .as_ref()
                .filter(has_keys)
                .cloned()
                .map(Source::Memtable),
        );
        if sources.is_empty() {
            return Reading::default();
        }
        let mark = mark.cloned().unwrap_or_else(|| {
            let (buffer, epoch) = (self.clone(), state.epochs.mark());
            Arc::new(Mark { buffer, epoch })
        });
        Reading {
            sources,
            visibility: state.epochs.visibility(Some(mark.epoch)),
            mark: Some(mark),
        }
    }

    /// All writes, if there are no runs and at most so many keys.
    pub(crate) fn few(&self, limit: usize) -> Option<Vec<(Bytes, Version)>> {
        let state = self.state();
        let memtable = state.memtable.as_deref().map(Mutex::lock);
        if !state.runs.is_empty() || memtable.as_ref().is_some_and(|memtable| memtable.len() > limit) {
            return None;
        }
        let visibility = state.epochs.visibility(None);
        let mut writes = Vec::new();
        if let Some(memtable) = &memtable {
            writes.reserve_exact(memtable.len());
            for (key, versions) in memtable.iter() {
                writes.extend(visibility.resolve(versions).map(|version| (key.clone(), version)));
            }
        }
        Some(writes)
    }
}
