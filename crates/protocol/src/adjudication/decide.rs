//! Decides transactions that touch one range, and holds the checks that all transactions must pass
//! (R2, R20).

use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Interval, Key, KeyRange, Lsn, Timestamp, TxnId};

use super::attempts::has_attempt_of;
use super::{Adjudication, ReadLimit, Refusal};
use crate::clock_rules::is_too_far_ahead;
use crate::conflict::{Conflict, RecentWrite};
use crate::outcomes::Outcome;

/// The part of a transaction that touches this range, when it asks to commit.
#[derive(Clone, Copy, Debug)]
pub struct CommitRequest<'a> {
    /// The attempt's whole name.
    pub attempt: Attempt,
    /// Its snapshot.
    pub start: Timestamp,
    /// It has read nothing. It counts as begun just before it commits, and does not conflict with
    /// committed writes.
    pub is_blind: bool,
    /// The keys it writes here.
    pub written: &'a [Key],
    /// What it read here and wants checked: keys read for update, and everything that a
    /// serializable transaction read.
    pub reads: &'a [KeyRange],
    /// The ranges here whose keys it deletes, all of them. At the commit timestamp, `written`
    /// counts after these deletions.
    pub deleted: &'a [KeyRange],
}

/// The decision on a [`CommitRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// It commits: append its record, with all the writes, at `lsn`.
    Commit {
        /// Its commit timestamp.
        commit: Timestamp,
        /// Where its record goes.
        lsn: Lsn,
    },
    /// It was decided before: the answer is the same, with the same record.
    Known {
        /// Its commit timestamp.
        commit: Timestamp,
        /// Where its record is.
        lsn: Lsn,
    },
    /// This request does not commit it.
    Refused(Refusal),
}

impl Adjudication {
    /// Decides a transaction that touches only this range, in one step.
    ///
    /// `lead` is how far past the present it commits at least (R2).
    pub fn decide(&mut self, request: &CommitRequest<'_>, now: Interval, lead: Duration) -> Decision {
        let attempt = &request.attempt;
        match self.outcomes.get(attempt.txn) {
            Some(Outcome::Committed { commit, lsn }) => return Decision::Known { commit, lsn },
            Some(Outcome::Barred { lsn }) => return Decision::Refused(Refusal::Barred { lsn }),
            None => {}
        }
        if self.barred.contains(attempt) {
            return Decision::Refused(Refusal::GaveUp);
        }
        let decided = self
            .admit_as_home(attempt, request.start, now)
            .and_then(|()| self.check(request, now))
            .and_then(|()| self.commit_timestamp(request, now, lead));
        let commit = match decided {
            Ok(commit) => commit,
            Err(refusal) => return Decision::Refused(refusal),
        };
        debug_assert!(commit > request.start, "R2");
        self.recent.commit(request.written, attempt.txn, commit);
        if !request.deleted.is_empty() {
            self.recent.commit_deletions(request.deleted, attempt.txn, commit);
        }
        let lsn = self.record_commit(attempt.txn, commit);
        Decision::Commit { commit, lsn }
    }

    /// Records the decision to commit, and assigns the lsn of the record.
    pub(super) fn record_commit(&mut self, txn: TxnId, commit: Timestamp) -> Lsn {
        debug_assert!(commit > self.floor, "I3");
        self.floor = commit;
        let lsn = self.take_lsn();
        self.own_commits.push(commit, lsn);
        self.outcomes.commit(txn, commit, lsn);
        lsn
    }

    /// Whether this owner may decide an attempt whose outcome it does not know. The order of the
    /// checks matters. *Forgotten* comes before any answer that could be taken for *aborted*. A
    /// wrong epoch, which says something about the attempt, comes before the checks of this owner's
    /// own state.
    pub(super) fn admit_as_home(
        &self,
        attempt: &Attempt,
        start: Timestamp,
        now: Interval,
    ) -> Result<(), Refusal> {
        if start < self.outcomes.outcome_low() {
            return Err(Refusal::Forgotten);
        }
        self.admit_name(attempt)?;
        // A start at or past `lease_end` is refused too. Every successor begins above `lease_end`
        // (R18), so what is refused for good here can commit nowhere else, not even in a retry.
        if now.latest >= self.lease_end || start >= self.lease_end {
            return Err(Refusal::LeaseExpired {
                lease_end: self.lease_end,
            });
        }
        if !self.outcomes.has_room(self.waiting_homes(), now.latest) {
            return Err(Refusal::Overloaded);
        }
        Ok(())
    }

    /// Only the owner of the named epoch votes as home, counts votes and decides the attempt.
    pub(super) fn admit_name(&self, attempt: &Attempt) -> Result<(), Refusal> {
        if attempt.home != self.stream() {
            return Err(Refusal::WrongStream {
                stream: self.stream(),
            });
        }
        if attempt.home_epoch != self.epoch() {
            return Err(Refusal::WrongEpoch {
                current: self.epoch(),
            });
        }
        if self.stopped {
            return Err(Refusal::Stopped);
        }
        Ok(())
    }

    /// Checks the part of a transaction that touches this range for conflicts, and whether its
    /// start can be checked.
    pub(super) fn check(&self, request: &CommitRequest<'_>, now: Interval) -> Result<(), Refusal> {
        let start = request.start;
        if self.sealed {
            let window_low = self.opening.floor;
            return Err(Refusal::SnapshotTooOld { window_low });
        }
        if is_too_far_ahead(start, now, self.limits.max_clock_error) {
            return Err(Refusal::StartTooFarAhead { latest: now.latest });
        }
        if !self
            .recent
            .can_check(start, request.written, [request.reads, request.deleted])
        {
            return Err(Refusal::SnapshotTooOld {
                window_low: self.recent.window_low(),
            });
        }
        if request.reads.len() > self.limits.checked_reads {
            return Err(Refusal::ReadsTooLarge {
                limit: ReadLimit::Ranges(self.limits.checked_reads),
            });
        }
        // R22: that attempt may still commit at its home, whatever this one's start.
        if has_attempt_of(&self.prepares.open, request.attempt.txn) && request.attempt.home == self.stream() {
            return Err(Refusal::AskHome);
        }
        let reads = if is_broken(Rule::ReadCheck) {
            &[]
        } else {
            request.reads
        };
        match self
            .recent
            .check(
                request.attempt.txn,
                start,
                request.is_blind && request.reads.is_empty(),
                request.written,
                reads,
                request.deleted,
            )
            .filter(|_| !is_broken(Rule::ConflictCheck))
        {
            None => Ok(()),
            Some(Conflict::SameTxn) => Err(Refusal::AskHome),
            Some(Conflict::With { key, with }) => Err(Refusal::Conflict {
                key,
                with: with.timestamp(),
                is_final: matches!(with, RecentWrite::Committed { .. }),
            }),
        }
    }

    /// R2: `max(floor + 1, start + 1, now.latest + lead)`.
    fn commit_timestamp(
        &self,
        request: &CommitRequest<'_>,
        now: Interval,
        lead: Duration,
    ) -> Result<Timestamp, Refusal> {
        let after_floor = self.floor.next().map_err(|_| Refusal::OutOfTime)?;
        let after_start = request.start.next().map_err(|_| Refusal::OutOfTime)?;
        let after_floor = after_floor.min(unless_broken(Rule::CommitOrder));
        let after_start = after_start.min(unless_broken(Rule::CommitAfterStart));
        Ok(after_floor.max(after_start).max(now.latest.saturating_add(lead)))
    }
}

/// `Timestamp::MAX`, or zero if the rule is broken: then the term that is compared with it does not
/// count.
fn unless_broken(rule: Rule) -> Timestamp {
    match is_broken(rule) {
        true => Timestamp::ZERO,
        false => Timestamp::MAX,
    }
}
