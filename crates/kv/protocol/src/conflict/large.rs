//! The part of [`RecentWrites`] that concerns large commits.
//!
//! Runs hold at most as many keys as would fill the memory as single entries. With short keys that
//! takes a quarter of it, so a load evicts its own earlier commits, and leaves the rest to others.
//! An entry may thus outlive a newer write of its key, for which the summary then answers.

use std::cmp::Reverse;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Key, KeyRange, Timestamp, TxnId};

use super::entry::Entry;
use super::runs::Run;
use super::{Conflict, RecentWrites, entry_bytes};

/// The keys of a run would take at least this fraction of the memory as single entries. That bounds
/// the runs in which a range is searched.
const MAX_RUNS: usize = 512;
/// For fewer keys, a run saves nothing.
const MIN_RUN_KEYS: usize = 4;

impl RecentWrites {
    /// Like [`Self::commit`], and many times faster for a large commit with sorted keys.
    pub fn commit_all(&mut self, keys: &[Key], txn: TxnId, at: Timestamp) {
        match self.is_run(keys, at) {
            true => self.add_run(keys, txn, at),
            false => self.commit(keys, txn, at),
        }
    }

    /// Like [`Self::end`], but the new keys of a large commit become a run. The others stay
    /// entries, or commits that rewrite the same keys would fill the memory with copies.
    pub fn end_all(&mut self, keys: &[Key], attempt: &Attempt, commit: Option<Timestamp>) {
        let Some(at) = commit.filter(|at| self.is_run(keys, *at)) else {
            return self.end(keys, attempt, commit);
        };
        let is_new = |key: &Key| {
            self.by_key.get(key).and_then(Entry::committed).is_none()
                && self.runs.find(key.as_ref(), Timestamp::ZERO).is_none()
        };
        let (new, rewritten): (Vec<Key>, Vec<Key>) = keys.iter().cloned().partition(is_new);
        if !self.is_run(&new, at) {
            return self.end(keys, attempt, commit);
        }
        self.end(&rewritten, attempt, commit);
        self.end(&new, attempt, None);
        self.add_run(&new, attempt.txn, at);
    }

    #[inline]
    fn is_run(&self, keys: &[Key], at: Timestamp) -> bool {
        keys.len() >= MIN_RUN_KEYS
            && keys.iter().map(entry_bytes).sum::<usize>() >= self.limit_bytes / MAX_RUNS
            && at > self.runs.newest_at()
            && keys.is_sorted_by(|a, b| a < b)
    }

    fn add_run(&mut self, keys: &[Key], txn: TxnId, at: Timestamp) {
        self.size_bytes += self.runs.push(keys, txn, at).size_bytes();
        while self.runs.bytes_as_entries() > self.limit_bytes {
            self.forget_run_through(Timestamp::MAX);
        }
        self.forget_oldest();
    }

    /// Evicts the oldest run, unless an entry is older.
    pub(super) fn forget_run(&mut self) -> bool {
        let oldest = self.by_time.first_key_value();
        let through = oldest.map_or(Timestamp::MAX, |((at, _), _)| *at);
        self.forget_run_through(through)
    }

    fn forget_run_through(&mut self, through: Timestamp) -> bool {
        let Some(run) = self.runs.pop_through(through) else {
            return false;
        };
        self.size_bytes -= run.size_bytes();
        if !is_broken(Rule::WindowLow) {
            let dropped = self.summary.add_sorted(&run.keys().collect::<Vec<_>>(), run.at);
            self.raise_window_low(dropped);
        }
        true
    }

    /// How many keys the runs after this timestamp have.
    pub(super) fn keys_in_runs(&self, since: Timestamp) -> usize {
        self.runs.after(since).map(Run::len).sum()
    }

    /// All that is known about a key.
    pub(super) fn entry(&self, key: &Key) -> Entry {
        let mut entry = self.by_key.get(key).cloned().unwrap_or_default();
        if let Some(run) = self.runs.find(key.as_ref(), Timestamp::ZERO) {
            entry.commit(run.at, run.txn);
        }
        entry
    }

    /// The committed writes, newest first. A key of a large commit may be there several times.
    pub(super) fn commits(&self) -> Vec<(&[u8], Timestamp, TxnId)> {
        let single = self.by_time.values().rev().filter_map(|key| {
            let (at, txn) = self.by_key.get(key)?.committed()?;
            Some((key.as_ref(), at, txn))
        });
        let runs = self.runs.after(Timestamp::ZERO);
        let large = runs.flat_map(|run| run.keys().map(|key| (key, run.at, run.txn)));
        let mut all: Vec<_> = single.chain(large).collect();
        all.sort_by_key(|(_, at, _)| Reverse(*at));
        all
    }

    /// The worst conflict with a large commit; the arguments are those of [`Self::check`].
    pub(super) fn check_runs(
        &self,
        txn: TxnId,
        start: Timestamp,
        is_blind: bool,
        keys: &[Key],
        ranges: [&[KeyRange]; 2],
    ) -> Option<Conflict> {
        if self.runs.newest_at() <= start {
            return None;
        }
        let keys: &[Key] = if self.runs.may_have_any(keys, start) {
            keys
        } else {
            &[]
        };
        let in_keys = keys
            .iter()
            .filter_map(|key| Some((self.runs.find(key.as_ref(), start)?, key.clone())));
        let in_ranges = ranges
            .into_iter()
            .filter_map(|ranges| self.newest_run_in(ranges, start))
            .map(|(run, key)| (run, Key::from(key)));
        Conflict::worst(
            in_keys
                .chain(in_ranges)
                .filter_map(|(run, key)| run.entry().conflict(txn, start, is_blind, &key)),
        )
    }

    /// The newest run after `since` that has a key in the ranges, and that key.
    pub(super) fn newest_run_in(&self, ranges: &[KeyRange], since: Timestamp) -> Option<(&Run, &[u8])> {
        if self.runs.newest_at() <= since {
            return None;
        }
        let precedes = |a: &KeyRange, b: &KeyRange| {
            !a.is_empty() && !b.is_empty() && a.end.as_ref().is_some_and(|end| *end <= b.start)
        };
        let in_runs = |ascending| {
            let mut runs = self.runs.after(since);
            runs.find_map(|run| Some((run, run.first_in(ascending)?)))
        };
        let found = ranges
            .chunk_by(precedes)
            .filter(|ascending| ascending.iter().any(|range| self.runs.may_overlap(range)))
            .filter_map(in_runs);
        found.max_by_key(|(run, _)| run.at)
    }
}
