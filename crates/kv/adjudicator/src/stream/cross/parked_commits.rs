//! Requests with additions that wait: at their home for votes, or for the end of an open attempt on
//! one of their keys (R26). The adjudication does not know them, so they count as late requests.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::Attempt;
use tokio::time::Instant;

use super::deadlines::Deadlines;
use crate::request::{CommitWork, ReplyTo};

/// The memory overhead of a request.
const OVERHEAD_BYTES: usize = 1 << 10;
/// The most requests that wait for one attempt. Its end has all of them checked again in one step.
const MAX_BEHIND: usize = 256;

/// A request that waits.
pub(in crate::stream) struct ParkedCommit {
    pub(in crate::stream) work: CommitWork,
    pub(in crate::stream) reply: ReplyTo,
    /// The open attempt for whose end it waits; `None` if it waits for votes.
    pub(in crate::stream) blocker: Option<Attempt>,
    pub(in crate::stream) deadline: Instant,
}

/// The requests that wait at one owner.
#[derive(Default)]
pub(in crate::stream) struct ParkedCommits {
    by_attempt: BTreeMap<Attempt, ParkedCommit>,
    /// No set is empty.
    by_blocker: BTreeMap<Attempt, BTreeSet<Attempt>>,
    deadlines: Deadlines,
    bytes: usize,
}

impl ParkedCommits {
    /// Whether another request fits into `max_bytes`; one always fits.
    pub(in crate::stream) fn has_room(&self, work: &CommitWork, max_bytes: usize) -> bool {
        self.by_attempt.is_empty() || self.bytes + work.bytes <= max_bytes
    }

    /// Whether another request may wait for this attempt.
    pub(in crate::stream) fn has_room_behind(&self, blocker: &Attempt) -> bool {
        self.by_blocker.get(blocker).map_or(0, BTreeSet::len) < MAX_BEHIND
    }

    /// Returns the earlier request of the same attempt.
    pub(in crate::stream) fn insert(&mut self, parked: ParkedCommit) -> Option<ParkedCommit> {
        let attempt = parked.work.attempt;
        let earlier = self.remove(&attempt);
        self.bytes += parked.work.bytes + OVERHEAD_BYTES;
        self.deadlines.add(parked.deadline, attempt);
        if let Some(blocker) = parked.blocker {
            self.by_blocker.entry(blocker).or_default().insert(attempt);
        }
        self.by_attempt.insert(attempt, parked);
        earlier
    }

    pub(in crate::stream) fn contains(&self, attempt: &Attempt) -> bool {
        self.by_attempt.contains_key(attempt)
    }

    pub(in crate::stream) fn remove(&mut self, attempt: &Attempt) -> Option<ParkedCommit> {
        let parked = self.by_attempt.remove(attempt)?;
        self.bytes -= parked.work.bytes + OVERHEAD_BYTES;
        self.deadlines.remove(parked.deadline, *attempt);
        if let Some(blocker) = &parked.blocker
            && let Some(waiting) = self.by_blocker.get_mut(blocker)
            && waiting.remove(attempt)
            && waiting.is_empty()
        {
            self.by_blocker.remove(blocker);
        }
        Some(parked)
    }

    /// Removes the requests that wait for this attempt, the oldest transaction first.
    pub(in crate::stream) fn take_behind(&mut self, blocker: &Attempt) -> Vec<ParkedCommit> {
        let waiting = self.by_blocker.remove(blocker).unwrap_or_default();
        let mut taken = Vec::from_iter(waiting.iter().filter_map(|attempt| self.remove(attempt)));
        taken.sort_by_key(|parked| (parked.work.start, parked.work.attempt.txn));
        taken
    }

    /// Removes any request.
    pub(in crate::stream) fn pop(&mut self) -> Option<ParkedCommit> {
        let attempt = *self.by_attempt.first_key_value()?.0;
        self.remove(&attempt)
    }

    /// Removes a request whose deadline has passed.
    pub(in crate::stream) fn pop_overdue(&mut self, at: Instant) -> Option<ParkedCommit> {
        let attempt = self.deadlines.pop(at)?;
        self.remove(&attempt)
    }

    pub(in crate::stream) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.next()
    }
}
