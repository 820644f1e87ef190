//! Finds the recent writes that conflict with a transaction.
//!
//! [`RecentWrites`] remembers, for each key, the newest timestamp at which it was written or may
//! yet be written. Its size is fixed. It evicts the oldest entries first, keeps a summary of where
//! they were, and raises `window_low` to their timestamps. A start below `window_low` can be
//! checked only away from those places. So eviction may refuse a transaction that could have
//! committed, but never lets a conflict pass.
//!
//! It also protects what open attempts have read (R11). Deleted key ranges are in `deletions`, and
//! the keys of large commits in `runs`.

mod by_key;
mod deletions;
mod entry;
mod holds;
mod large;
mod newest;
mod runs;
mod summary;

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Key, KeyRange, Timestamp, TxnId};

pub use newest::NewestWrite;

use by_key::ByKey;
use deletions::Deletions;
use entry::Entry;
use holds::Holds;
use runs::Runs;
use summary::Summary;

/// The newest write of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecentWrite {
    /// A transaction committed it.
    Committed {
        /// When.
        at: Timestamp,
        /// Which.
        txn: TxnId,
    },
    /// R11: an undecided attempt may write it, at this timestamp at the latest, or has read it.
    Promised {
        /// The attempt.
        attempt: Attempt,
        /// No transaction with a start below this may write the key, whatever the outcome of the
        /// attempt.
        promise: Timestamp,
    },
}

impl RecentWrite {
    /// The timestamp that counts in checks.
    pub fn timestamp(&self) -> Timestamp {
        match self {
            Self::Committed { at, .. } => *at,
            Self::Promised { promise, .. } => *promise,
        }
    }
}

/// Why a transaction cannot commit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Conflict {
    /// The other transaction's write of a key.
    With {
        /// The key.
        key: Key,
        /// That write. The whole transaction can succeed when it is run again with a start at or
        /// above its timestamp.
        with: RecentWrite,
    },
    /// An attempt of the same transaction is open or has committed. Its home knows the outcome.
    SameTxn,
}

impl Conflict {
    fn new(txn: TxnId, key: &Key, with: RecentWrite) -> Self {
        let of = match with {
            RecentWrite::Committed { txn, .. } => txn,
            RecentWrite::Promised { attempt, .. } => attempt.txn,
        };
        if of == txn {
            return Self::SameTxn;
        }
        Self::With {
            key: key.clone(),
            with,
        }
    }

    /// Whether the other write is committed.
    fn is_final(&self) -> bool {
        matches!(
            self,
            Self::With {
                with: RecentWrite::Committed { .. },
                ..
            }
        )
    }

    /// The one of these that the client needs to know.
    pub(crate) fn worst(conflicts: impl IntoIterator<Item = Self>) -> Option<Self> {
        conflicts.into_iter().max_by_key(Self::rank)
    }

    /// Orders conflicts by what the client needs to know: committed writes before open votes, and
    /// the newest first, because the next run must begin after it.
    fn rank(&self) -> (bool, bool, Timestamp) {
        match self {
            Self::SameTxn => (true, true, Timestamp::MAX),
            Self::With { with, .. } => (false, self.is_final(), with.timestamp()),
        }
    }
}

/// A committed write, as an owner sends it to its successor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommittedWrite {
    /// The key.
    pub key: Key,
    /// The timestamp of the last write.
    pub at: Timestamp,
    /// The transaction that wrote it.
    pub txn: TxnId,
}

/// The memory for a [`CommittedWrite`], excluding its key's bytes.
const COMMITTED_WRITE_BYTES: usize = 64;

/// The memory overhead of an entry: its slots in the table and in both trees, which are about two
/// thirds full, and the allocations.
const ENTRY_OVERHEAD_BYTES: usize = 336;
/// The summary has one span for so many bytes of the limit, between these bounds.
const BYTES_PER_SPAN: usize = 32 << 10;
const MIN_SPANS: usize = 8;
const MAX_SPANS: usize = 512;

/// The newest write of each key, as far back as a fixed number of bytes allows.
///
/// Invariant: `by_time` holds exactly the keys of `by_key`, each under the newest timestamp and the
/// number of its entry, and `in_order` holds the same keys. Every evicted write is in `summary` or
/// has a timestamp `<= oldest_start`. A key may also be in `runs`: the newer write counts.
#[derive(Clone, Debug, Hash)]
pub struct RecentWrites {
    /// Hashed, because nearly all lookups are for single keys.
    by_key: ByKey,
    in_order: BTreeSet<Key>,
    /// Numbers instead of keys make its searches read less than half as much memory.
    by_time: BTreeMap<(Timestamp, u64), Key>,
    /// How many entries were created.
    created: u64,
    runs: Runs,
    holds: Holds,
    deletions: Deletions,
    size_bytes: usize,
    limit_bytes: usize,
    summary: Summary,
    /// Older starts are refused, whatever their keys.
    oldest_start: Timestamp,
}

impl RecentWrites {
    /// An empty memory of `limit_bytes` that cannot check starts below `window_low`.
    pub fn new(limit_bytes: usize, window_low: Timestamp) -> Self {
        Self {
            by_key: ByKey::new(limit_bytes),
            in_order: BTreeSet::new(),
            by_time: BTreeMap::new(),
            created: 0,
            runs: Runs::default(),
            holds: Holds::default(),
            deletions: Deletions::default(),
            size_bytes: 0,
            limit_bytes,
            summary: Summary::new((limit_bytes / BYTES_PER_SPAN).clamp(MIN_SPANS, MAX_SPANS)),
            oldest_start: window_low,
        }
    }

    /// All writes after this timestamp are remembered one by one.
    pub fn window_low(&self) -> Timestamp {
        self.oldest_start.max(self.summary.newest())
    }

    /// Whether every write after `start` of these keys and ranges is remembered. Once false, it
    /// stays false.
    pub fn can_check(&self, start: Timestamp, written: &[Key], ranges: [&[KeyRange]; 2]) -> bool {
        let is_forgotten = || {
            written.iter().any(|key| self.summary.may_hold(key, start))
                || ranges
                    .into_iter()
                    .flatten()
                    .any(|range| self.summary.may_overlap(range, start))
        };
        start >= self.window_low() || (start >= self.oldest_start && !is_forgotten())
    }

    /// How many keys are remembered. Those of large commits count for each of them.
    pub fn len(&self) -> usize {
        self.in_order.len() + self.keys_in_runs(Timestamp::ZERO)
    }

    /// Whether no key is remembered.
    pub fn is_empty(&self) -> bool {
        self.size_bytes == 0
    }

    /// About how many bytes are in use; at most the limit.
    pub fn size_bytes(&self) -> usize {
        self.size_bytes
    }

    /// The newest committed writes, up to about `max_bytes`, newest first, and the `window_low`
    /// that belongs to them. Promised writes are left out. So are deleted ranges: `window_low` lies
    /// above them.
    pub fn newest_commits(&self, max_bytes: usize) -> (Vec<CommittedWrite>, Timestamp) {
        let mut writes = Vec::new();
        let mut window_low = self.window_low().max(self.deletions.newest());
        let mut bytes = 0;
        for (key, at, txn) in self.commits() {
            bytes += key.len() + COMMITTED_WRITE_BYTES;
            if bytes > max_bytes {
                window_low = window_low.max(at);
            } else {
                let key = key.into();
                writes.push(CommittedWrite { key, at, txn });
            }
        }
        (writes, window_low)
    }

    /// The keys written or promised after `since`, each once. `None` if some may be forgotten, if
    /// there are more than `limit`, or if a whole range was deleted.
    pub fn written_since(&self, since: Timestamp, limit: usize) -> Option<Vec<Key>> {
        if since < self.window_low() || self.deletions.reach_beyond(since) {
            return None;
        }
        let newer = self.by_time.iter().rev().take_while(|((at, _), _)| *at > since);
        let singles = newer.clone().take(limit.saturating_add(1)).count();
        let in_runs = self.keys_in_runs(since);
        if singles + in_runs > limit {
            return None;
        }
        let mut keys: Vec<Key> = Vec::with_capacity(singles + in_runs);
        keys.extend(newer.map(|(_, key)| key.clone()));
        if in_runs > 0 {
            keys.extend(self.runs.after(since).flat_map(|run| run.keys().map(Key::from)));
            keys.sort_unstable();
            keys.dedup();
        }
        Some(keys)
    }

    /// Refuses starts below this from now on.
    pub fn raise_window_low(&mut self, to: Timestamp) {
        self.oldest_start = self.oldest_start.max(to);
    }

    /// Looks for a write newer than `start` of a key that the transaction writes, deletes with a
    /// range or wants checked, and for protected reads of keys that it writes or deletes. Call it
    /// only if [`Self::can_check`]. If there are several conflicts, it returns a committed
    /// write rather than an open vote. Reads do not conflict with reads.
    ///
    /// `is_blind`: the transaction has read nothing, so it counts as begun just before it commits.
    /// Then no committed write is newer, and only open votes can conflict.
    pub fn check(
        &self,
        txn: TxnId,
        start: Timestamp,
        is_blind: bool,
        written: &[Key],
        reads: &[KeyRange],
        deleted: &[KeyRange],
    ) -> Option<Conflict> {
        debug_assert!(
            self.can_check(start, written, [reads, deleted]),
            "the caller must refuse starts that cannot be checked"
        );
        let with_reads = self.holds.check(txn, start, written);
        let with_reads = with_reads.or_else(|| self.holds.check_overlap(txn, start, deleted));
        let with_deletions = self
            .deletions
            .check(txn, start, is_blind, written, [reads, deleted]);
        let with_runs = self.check_runs(txn, start, is_blind, written, [reads, deleted]);
        let found = with_reads.into_iter().chain(with_deletions).chain(with_runs);
        // The fast path of most transactions: no write is newer than the start.
        if self
            .by_time
            .last_key_value()
            .is_none_or(|((newest, _), _)| *newest <= start)
        {
            return found.max_by_key(Conflict::rank);
        }
        let in_written = written.iter().filter_map(|key| {
            let entry = self.by_key.get(key)?;
            if is_blind && is_broken(Rule::BlindPromise) {
                return None;
            }
            entry.conflict(txn, start, is_blind, key)
        });
        let in_ranges = reads
            .iter()
            .chain(deleted)
            .filter_map(|range| self.check_range(txn, start, is_blind, range));
        in_written
            .chain(in_ranges)
            .chain(found)
            .max_by_key(Conflict::rank)
    }

    /// Like [`Self::check`] for a transaction that has only read these keys and ranges.
    pub fn check_reads(
        &self,
        txn: TxnId,
        start: Timestamp,
        keys: &[Key],
        ranges: &[KeyRange],
    ) -> Option<Conflict> {
        let in_keys = keys
            .iter()
            .filter_map(|key| self.by_key.get(key)?.conflict(txn, start, false, key));
        let in_ranges = ranges
            .iter()
            .filter_map(|range| self.check_range(txn, start, false, range));
        let with_deletions = self.deletions.check(txn, start, false, keys, [ranges, &[]]);
        let with_runs = self.check_runs(txn, start, false, keys, [ranges, &[]]);
        Conflict::worst(in_keys.chain(in_ranges).chain(with_deletions).chain(with_runs))
    }

    /// Returns a conflict in the range, if there is one.
    ///
    /// Walks over the keys of the range and over the writes newer than `start` in lockstep. The
    /// shorter walk ends the search, so neither a wide range nor an old start alone makes it slow.
    fn check_range(
        &self,
        txn: TxnId,
        start: Timestamp,
        is_blind: bool,
        range: &KeyRange,
    ) -> Option<Conflict> {
        let conflict_of = |key: &Key| self.by_key.get(key)?.conflict(txn, start, is_blind, key);
        if is_one_key(range) {
            return conflict_of(&range.start);
        }
        let mut in_range = self.in_order.range::<[u8], _>(range.bounds());
        let mut newer = self.by_time.iter().rev().take_while(|((at, _), _)| *at > start);
        loop {
            if let Some(conflict) = conflict_of(in_range.next()?) {
                return Some(conflict);
            }
            let (_, key) = newer.next()?;
            if range.contains(key.as_ref())
                && let Some(conflict) = conflict_of(key)
            {
                return Some(conflict);
            }
        }
    }

    /// Notes the writes of a committed transaction. Its timestamp is above all earlier writes of
    /// these keys.
    pub fn commit<'a>(&mut self, keys: impl IntoIterator<Item = &'a Key>, txn: TxnId, at: Timestamp) {
        for key in keys {
            self.put(key, |entry| entry.commit(at, txn));
        }
        self.forget_oldest();
    }

    /// Notes the ranges that a committed transaction deleted.
    pub fn commit_deletions(&mut self, ranges: &[KeyRange], txn: TxnId, at: Timestamp) {
        if let Some(forgotten) = self.deletions.commit(ranges, txn, at)
            && !is_broken(Rule::WindowLow)
        {
            self.raise_window_low(forgotten);
        }
    }

    /// R11: the attempt may delete these ranges, up to `promise`. Nothing forgets that before
    /// [`Self::end_deletions`].
    pub fn promise_deletions(&mut self, ranges: &[KeyRange], attempt: Attempt, promise: Timestamp) {
        self.deletions.promise(ranges, attempt, promise);
    }

    /// Ends an attempt that may delete ranges: they count as deleted at `commit`, or as before if
    /// it did not commit.
    pub fn end_deletions(&mut self, ranges: &[KeyRange], attempt: &Attempt, commit: Option<Timestamp>) {
        self.deletions.release(ranges, attempt);
        if let Some(at) = commit {
            self.commit_deletions(ranges, attempt.txn, at);
        }
    }

    /// R11: the attempt may commit writes of these keys, up to `promise`.
    pub fn promise<'a>(
        &mut self,
        keys: impl IntoIterator<Item = &'a Key>,
        attempt: Attempt,
        promise: Timestamp,
    ) {
        for key in keys {
            self.put(key, |entry| entry.promise(attempt, promise));
        }
        self.forget_oldest();
    }

    /// R11: the attempt has read these ranges and may commit up to `promise`. They stay protected
    /// until [`Self::release`].
    pub fn hold(&mut self, reads: &[KeyRange], attempt: Attempt, promise: Timestamp) {
        self.holds.hold(reads, attempt, promise);
    }

    /// Ends the protection of an attempt's reads; `reads` as in [`Self::hold`].
    pub fn release(&mut self, reads: &[KeyRange], attempt: &Attempt) {
        self.holds.release(attempt, reads);
    }

    /// Ends an attempt. Keys that it still protects count as written at `commit`, or as before if
    /// it did not commit. Keys that were evicted meanwhile count as written at the promise.
    pub fn end<'a>(
        &mut self,
        keys: impl IntoIterator<Item = &'a Key>,
        attempt: &Attempt,
        commit: Option<Timestamp>,
    ) {
        for key in keys {
            self.change(key, |entry| {
                if entry.end(attempt)
                    && let Some(at) = commit
                {
                    entry.commit(at, attempt.txn);
                }
            });
        }
    }

    /// The write of a key that counts in checks.
    pub fn get(&self, key: &Key) -> Option<RecentWrite> {
        self.entry(key).recent()
    }

    /// The timestamp of the newest remembered commit of a key. A later one may be forgotten, unless
    /// [`Self::can_check`] holds from this timestamp.
    pub fn committed_at(&self, key: &Key) -> Option<Timestamp> {
        Some(self.entry(key).committed()?.0)
    }

    /// Changes the entry of a key, or creates it.
    fn put(&mut self, key: &Key, change: impl Fn(&mut Entry)) {
        if self.change(key, &change) {
            return;
        }
        let mut entry = Entry::new(self.created);
        self.created += 1;
        change(&mut entry);
        let Some(newest) = entry.newest() else {
            return;
        };
        // Copy the key: it may be a slice of a whole request's buffer and would keep that alive.
        let own = Key::from(key.as_ref());
        self.size_bytes += entry_bytes(&own);
        self.by_time.insert((newest, entry.number), own.clone());
        self.in_order.insert(own.clone());
        self.by_key.insert(own, entry);
    }

    /// Changes the entry of a key. Returns whether there was one.
    fn change(&mut self, key: &Key, change: impl FnOnce(&mut Entry)) -> bool {
        let Some(entry) = self.by_key.get_mut(key) else {
            return false;
        };
        let before = entry.newest().unwrap_or_default();
        change(entry);
        let after = entry.newest();
        if after == Some(before) {
            return true;
        }
        let own = self.by_time.remove(&(before, entry.number));
        match (after, own) {
            (Some(after), Some(own)) => {
                self.by_time.insert((after, entry.number), own);
            }
            _ => {
                self.by_key.remove(key);
                self.in_order.remove(key);
                self.size_bytes -= entry_bytes(key);
            }
        }
        true
    }

    /// Evicts the oldest entries until the rest fits. An open vote counts with its promise.
    fn forget_oldest(&mut self) {
        while self.size_bytes > self.limit_bytes {
            if self.forget_run() {
                continue;
            }
            let Some(((at, _), key)) = self.by_time.pop_first() else {
                return;
            };
            self.by_key.remove(&key);
            self.in_order.remove(&key);
            self.size_bytes -= entry_bytes(&key);
            if !is_broken(Rule::WindowLow) {
                let dropped = self.summary.add(key, at);
                self.raise_window_low(dropped);
            }
        }
    }
}

fn entry_bytes(key: &Key) -> usize {
    key.0.len() + ENTRY_OVERHEAD_BYTES
}

pub(crate) fn is_one_key(range: &KeyRange) -> bool {
    let end = range.end.as_ref().and_then(|end| end.0.split_last());
    end == Some((&0, range.start.as_ref()))
}
