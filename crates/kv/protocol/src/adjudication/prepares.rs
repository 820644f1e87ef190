//! Open votes on attempts of other homes, and the keys that they protect.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Key, KeyRange, Timestamp};

use super::voted_additions::OpenAdditions;
use super::{CommitRequest, OpenPrepare};

/// The keys that an open attempt touches here. They are copies, so that the request's buffer is not
/// kept alive.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct TouchedKeys {
    pub(super) written: Vec<Key>,
    pub(super) reads: Vec<KeyRange>,
    pub(super) deleted: Vec<KeyRange>,
    pub(super) added: Option<Box<OpenAdditions>>,
    /// About how much memory it takes.
    pub(super) bytes: usize,
}

/// The memory overhead of a key or a bound, in all structures that hold it.
const TOUCHED_OVERHEAD_BYTES: usize = 192;

impl TouchedKeys {
    pub(super) fn of(request: &CommitRequest<'_>) -> Self {
        let own = |key: &Key| Key::from(key.as_ref());
        let written: Vec<Key> = request.written.iter().map(own).collect();
        let copy = |range: &KeyRange| KeyRange {
            start: own(&range.start),
            end: range.end.as_ref().map(own),
        };
        let reads: Vec<KeyRange> = request.reads.iter().map(copy).collect();
        let deleted: Vec<KeyRange> = request.deleted.iter().map(copy).collect();
        let bounds = reads
            .iter()
            .chain(&deleted)
            .flat_map(|range| [Some(&range.start), range.end.as_ref()]);
        let keys = written.iter().chain(bounds.flatten());
        let bytes = keys.map(|key| key.0.len() + TOUCHED_OVERHEAD_BYTES).sum();
        Self {
            written,
            reads,
            deleted,
            added: None,
            bytes,
        }
    }

    /// Adds the values of the attempt's additions, and protects its other reads.
    pub(super) fn add(&mut self, added: OpenAdditions) {
        let values = added.values.iter().map(|(key, value)| key.0.len() + value.len());
        let sizes = values.chain(added.guarded.iter().map(|key| key.0.len()));
        self.bytes += sizes
            .map(|size| 2 * (size + TOUCHED_OVERHEAD_BYTES))
            .sum::<usize>();
        self.reads
            .extend(added.guarded.iter().cloned().map(KeyRange::point));
        self.added = Some(Box::new(added));
    }

    /// Whether the attempt writes here.
    fn is_written(&self) -> bool {
        !self.written.is_empty() || !self.deleted.is_empty()
    }
}

/// How an attempt ended that this owner had voted on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Ended {
    Aborted,
    PerhapsCommitted,
}

/// Votes on attempts of other homes: the open ones, and how recent ones ended.
///
/// Invariants: `by_lower` holds the open votes that write here. `bytes` is the size of all open
/// ones. `ended` and `ended_order` hold the same attempts.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct Prepares {
    pub(super) open: BTreeMap<Attempt, (OpenPrepare, TouchedKeys)>,
    pub(super) by_lower: BTreeSet<(Timestamp, Attempt)>,
    pub(super) bytes: usize,
    ended: BTreeMap<Attempt, Ended>,
    ended_order: VecDeque<Attempt>,
}

impl Prepares {
    pub(super) fn insert(&mut self, open: OpenPrepare, touched: TouchedKeys) {
        if touched.is_written() {
            self.by_lower.insert((open.lower, open.attempt));
        }
        self.bytes += touched.bytes;
        self.open.insert(open.attempt, (open, touched));
    }

    pub(super) fn remove(&mut self, attempt: &Attempt) -> Option<(OpenPrepare, TouchedKeys)> {
        let (open, touched) = self.open.remove(attempt)?;
        self.by_lower.remove(&(open.lower, *attempt));
        self.bytes -= touched.bytes;
        Some((open, touched))
    }

    /// What an open vote keeps of its attempt's additions.
    pub(super) fn additions(&self, attempt: &Attempt) -> Option<&OpenAdditions> {
        self.open.get(attempt)?.1.added.as_deref()
    }

    pub(super) fn ended(&self, attempt: &Attempt) -> Option<Ended> {
        self.ended.get(attempt).copied()
    }

    /// Remembers how an attempt ended, for at most `limit` attempts. A late copy of a request that
    /// was forgotten may get a second vote. That is safe, because its home knows how it ended, but
    /// it holds the closed timestamp back until the home was asked.
    pub(super) fn note_end(&mut self, attempt: Attempt, end: Ended, limit: usize) {
        if self.ended.insert(attempt, end).is_none() {
            self.ended_order.push_back(attempt);
        }
        if self.ended_order.len() > limit
            && let Some(oldest) = self.ended_order.pop_front()
        {
            self.ended.remove(&oldest);
        }
    }

    /// The highest promise of all open votes.
    pub(super) fn highest_promise(&self) -> Timestamp {
        let promises = self.open.values().map(|(open, _)| open.promise);
        promises.max().unwrap_or_default()
    }

    /// The attempt of exactly this name.
    pub(super) fn named(&self, attempt: &Attempt) -> Attempt {
        if !is_broken(Rule::AttemptName) {
            return *attempt;
        }
        let mut open = self.open.keys();
        let same_txn = open.find(|other| other.txn == attempt.txn);
        same_txn.copied().unwrap_or(*attempt)
    }
}
