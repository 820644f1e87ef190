//! The attempts that wait for votes at their home, and votes that arrived before their attempt.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_types::{Attempt, StreamId, Timestamp, TxnId, Write};

use super::attempts::has_attempt_of;
use super::prepares::TouchedKeys;
use super::{AdjudicationLimits, Refusal, Vote};

/// An attempt that waits for votes.
#[derive(Clone, Debug, Hash)]
pub(super) struct PendingCommit {
    pub(super) start: Timestamp,
    pub(super) touched: TouchedKeys,
    /// The largest `lower` of the votes so far.
    pub(super) lower: Timestamp,
    /// The smallest promise of the votes so far.
    pub(super) promise: Timestamp,
    pub(super) participants: BTreeSet<StreamId>,
    pub(super) missing: BTreeSet<StreamId>,
}

/// Votes that arrived before their attempt.
#[derive(Clone, Debug, Default, Hash)]
struct EarlyVotes {
    number: u64,
    votes: BTreeMap<StreamId, Vote>,
}

/// All attempts across ranges whose home is this stream and that are not decided yet.
///
/// Invariants: `by_promise` holds exactly the attempts of `waiting`, and `due` some of them;
/// `bytes` is their size. `early_order` and `early` hold the same attempts, and `early_votes`
/// and `early_bytes` count the votes in them and their values.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct PendingCommits {
    waiting: BTreeMap<Attempt, PendingCommit>,
    by_promise: BTreeSet<(Timestamp, Attempt)>,
    /// To be decided at the next chance, whatever the time.
    due: BTreeSet<Attempt>,
    bytes: usize,
    early: BTreeMap<Attempt, EarlyVotes>,
    early_order: BTreeMap<u64, Attempt>,
    early_votes: usize,
    early_bytes: usize,
    next_early: u64,
}

impl PendingCommits {
    pub(super) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(super) fn contains(&self, attempt: &Attempt) -> bool {
        self.waiting.contains_key(attempt)
    }

    pub(super) fn has_attempt_of(&self, txn: TxnId) -> bool {
        has_attempt_of(&self.waiting, txn)
    }

    pub(super) fn get(&self, attempt: &Attempt) -> Option<&PendingCommit> {
        self.waiting.get(attempt)
    }

    pub(super) fn has_room(&self, bytes: usize, limits: &AdjudicationLimits) -> bool {
        self.waiting.len() < limits.open_attempts && self.bytes + bytes <= limits.open_bytes
    }

    pub(super) fn insert(&mut self, attempt: Attempt, waiting: PendingCommit) {
        self.bytes += waiting.touched.bytes;
        self.by_promise.insert((waiting.promise, attempt));
        if waiting.missing.is_empty() {
            self.due.insert(attempt);
        }
        self.waiting.insert(attempt, waiting);
    }

    pub(super) fn remove(&mut self, attempt: &Attempt) -> Option<PendingCommit> {
        let waiting = self.waiting.remove(attempt)?;
        self.bytes -= waiting.touched.bytes;
        self.by_promise.remove(&(waiting.promise, *attempt));
        self.due.remove(attempt);
        Some(waiting)
    }

    pub(super) fn into_waiting(self) -> BTreeMap<Attempt, PendingCommit> {
        self.waiting
    }

    /// Counts a vote on a waiting attempt. An error is a no.
    ///
    /// Two different yes votes of one stream come from different owners. The attempt must satisfy
    /// both.
    pub(super) fn count(&mut self, attempt: &Attempt, from: StreamId, vote: Vote) -> Result<(), Refusal> {
        let Some(waiting) = self.waiting.get_mut(attempt) else {
            return Ok(());
        };
        if !waiting.participants.contains(&from) {
            return Ok(());
        }
        let (lower, promise) = match vote {
            // Its values would be lost: only `decide_with_votes` takes them.
            Vote::Yes { added: Some(_), .. } => return Err(Refusal::GaveUp),
            Vote::Yes { lower, promise, .. } => (lower, promise),
            Vote::No(refusal) => return Err(refusal),
        };
        waiting.lower = waiting.lower.max(lower);
        self.by_promise.remove(&(waiting.promise, *attempt));
        waiting.promise = waiting.promise.min(promise);
        self.by_promise.insert((waiting.promise, *attempt));
        waiting.missing.remove(&from);
        if waiting.missing.is_empty() {
            self.due.insert(*attempt);
        }
        Ok(())
    }

    pub(super) fn is_complete(&self, attempt: &Attempt) -> bool {
        self.get(attempt)
            .is_some_and(|waiting| waiting.missing.is_empty())
    }

    /// Whether the attempt can no longer commit: a promise has passed, or every future commit
    /// timestamp is above it.
    pub(super) fn is_late(&self, attempt: &Attempt, present: Timestamp, floor: Timestamp) -> bool {
        self.get(attempt)
            .is_some_and(|waiting| waiting.promise < present || waiting.promise <= floor)
    }

    pub(super) fn first_promise(&self) -> Option<Timestamp> {
        self.by_promise.first().map(|(promise, _)| *promise)
    }

    /// The attempts that are late or complete, or whose transaction was barred.
    pub(super) fn due(&self, present: Timestamp, floor: Timestamp) -> Vec<Attempt> {
        let late = self
            .by_promise
            .iter()
            .take_while(|(promise, _)| *promise < present || *promise <= floor)
            .map(|(_, attempt)| *attempt);
        let mut all: BTreeSet<Attempt> = late.collect();
        all.extend(&self.due);
        all.into_iter().collect()
    }

    /// Marks the attempts of a barred transaction to be given up.
    pub(super) fn bar(&mut self, txn: TxnId) {
        let of_txn = self.waiting.keys().filter(|attempt| attempt.txn == txn);
        let of_txn: Vec<Attempt> = of_txn.copied().collect();
        self.due.extend(of_txn);
    }

    /// Stores a vote for an unknown attempt. If there are too many, the votes of the oldest attempt
    /// are dropped; that attempt will be given up when its time has passed.
    pub(super) fn keep_early(
        &mut self,
        attempt: Attempt,
        from: StreamId,
        vote: Vote,
        limits: &AdjudicationLimits,
    ) {
        let early = self.early.entry(attempt).or_insert_with(|| {
            self.next_early += 1;
            self.early_order.insert(self.next_early, attempt);
            EarlyVotes {
                number: self.next_early,
                votes: BTreeMap::new(),
            }
        });
        self.early_bytes -= early.votes.get(&from).map_or(0, value_bytes);
        let is_new = match early.votes.get_mut(&from) {
            // A no is never replaced.
            Some(Vote::No(_)) => false,
            Some(before) => {
                *before = both(before, vote);
                false
            }
            None => early.votes.insert(from, vote).is_none(),
        };
        self.early_votes += usize::from(is_new);
        self.early_bytes += early.votes.get(&from).map_or(0, value_bytes);
        while (self.early_votes > limits.open_attempts || self.early_bytes > limits.open_bytes)
            && let Some(oldest) = self.early_order.values().next().copied()
        {
            self.take_early_votes(&oldest);
        }
    }

    /// The vote of a stream on an attempt that does not wait here.
    pub(super) fn early_vote(&self, attempt: &Attempt, from: StreamId) -> Option<&Vote> {
        self.early.get(attempt)?.votes.get(&from)
    }

    /// Removes and returns the votes that arrived before their attempt.
    pub(super) fn take_early_votes(&mut self, attempt: &Attempt) -> BTreeMap<StreamId, Vote> {
        let Some(early) = self.early.remove(attempt) else {
            return BTreeMap::new();
        };
        self.early_order.remove(&early.number);
        self.early_votes -= early.votes.len();
        self.early_bytes -= early.votes.values().map(value_bytes).sum::<usize>();
        early.votes
    }
}

/// The size of the repeated additions in a vote.
fn value_bytes(vote: &Vote) -> usize {
    let Vote::Yes {
        added: Some(added), ..
    } = vote
    else {
        return 0;
    };
    let size = |write: &Write| write.key.0.len() + write.value.as_ref().map_or(0, Bytes::len);
    added.repeated.iter().map(size).sum()
}

/// The vote that satisfies both votes of one stream.
fn both(before: &Vote, vote: Vote) -> Vote {
    match (before, vote) {
        (
            Vote::Yes {
                lower: a,
                promise: b,
                added: first,
            },
            Vote::Yes {
                lower: c,
                promise: d,
                added,
            },
        ) => Vote::Yes {
            lower: (*a).max(c),
            promise: (*b).min(d),
            added: first.clone().or(added),
        },
        (no @ Vote::No(_), _) => no.clone(),
        (_, no) => no,
    }
}
