//! The attempts whose home is this stream and that wait for votes.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_protocol::adjudication::EarlierCheck;
use meridian_types::{Attempt, Key, KeyRange, LockerId, NodeName, StreamId, Timestamp};
use tokio::time::Instant;

use super::deadlines::Deadlines;
use crate::request::ReplyTo;

/// An attempt that waits for votes.
pub(in crate::stream) struct PendingCommit {
    pub(in crate::stream) start: Timestamp,
    /// It has read nothing.
    pub(in crate::stream) is_blind: bool,
    /// The keys that it writes, in all ranges.
    pub(in crate::stream) written: Vec<Key>,
    /// The ranges of keys that it deletes, wherever they are.
    pub(in crate::stream) deleted: Vec<KeyRange>,
    pub(in crate::stream) reads: Vec<KeyRange>,
    /// Its locks in this range end with the decision to commit.
    pub(in crate::stream) locker: Option<LockerId>,
    pub(in crate::stream) earlier: Vec<EarlierCheck>,
    pub(in crate::stream) first_start: Option<Timestamp>,
    /// R26: the keys of all ranges whose additions were repeated, and the other reads in this one.
    pub(in crate::stream) repeated: Vec<Key>,
    pub(in crate::stream) addition_reads: Vec<Key>,
    pub(in crate::stream) payload: Bytes,
    /// The other ranges' streams, and the nodes that get the decision.
    pub(in crate::stream) participants: BTreeMap<StreamId, NodeName>,
    /// When to abort the attempt if votes are missing.
    pub(in crate::stream) deadline: Instant,
    pub(in crate::stream) reply: ReplyTo,
}

/// The attempts that wait for votes, with their write sets.
#[derive(Default)]
pub(in crate::stream) struct PendingCommits {
    by_attempt: BTreeMap<Attempt, PendingCommit>,
    payload_bytes: usize,
    deadlines: Deadlines,
    /// The floor, the lease or a bar has changed since the attempts were checked.
    must_check: bool,
}

impl PendingCommits {
    /// Whether another write set fits into `max_bytes`; one always fits.
    pub(in crate::stream) fn has_room(&self, payload_bytes: usize, max_bytes: usize) -> bool {
        self.by_attempt.is_empty() || self.payload_bytes + payload_bytes <= max_bytes
    }

    pub(in crate::stream) fn insert(&mut self, attempt: Attempt, pending: PendingCommit) {
        self.payload_bytes += pending.payload.len();
        self.deadlines.add(pending.deadline, attempt);
        self.by_attempt.insert(attempt, pending);
    }

    pub(in crate::stream) fn get_mut(&mut self, attempt: &Attempt) -> Option<&mut PendingCommit> {
        self.by_attempt.get_mut(attempt)
    }

    pub(in crate::stream) fn remove(&mut self, attempt: &Attempt) -> Option<PendingCommit> {
        let pending = self.by_attempt.remove(attempt)?;
        self.payload_bytes -= pending.payload.len();
        self.deadlines.remove(pending.deadline, *attempt);
        Some(pending)
    }

    /// Removes any attempt.
    pub(in crate::stream) fn pop(&mut self) -> Option<(Attempt, PendingCommit)> {
        let attempt = *self.by_attempt.first_key_value()?.0;
        self.remove(&attempt).map(|pending| (attempt, pending))
    }

    /// An attempt whose votes have not come in time.
    pub(in crate::stream) fn pop_overdue(&mut self, at: Instant) -> Option<Attempt> {
        self.deadlines.pop(at)
    }

    pub(in crate::stream) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.next()
    }

    /// The floor, the lease or a bar has changed: the adjudication has to check the attempts.
    pub(in crate::stream) fn request_check(&mut self) {
        self.must_check = true;
    }

    /// Whether a check was requested since the last call.
    pub(in crate::stream) fn take_check_request(&mut self) -> bool {
        std::mem::take(&mut self.must_check)
    }
}
