//! Decides transactions that touch one range, and holds the checks that all transactions must pass
//! (R2, R20, R24, R25).

use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Interval, Key, KeyRange, Lsn, Timestamp, TxnId, Write, limits};

use super::attempts::has_attempt_of;
use super::{Additions, Adjudication, Refusal};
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
    /// What follows from locks and from earlier snapshots.
    pub extras: CommitExtras<'a>,
}

impl CommitRequest<'_> {
    /// The oldest snapshot that the transaction has read.
    pub(super) fn oldest_snapshot(&self) -> Timestamp {
        let earlier = self.extras.earlier.iter().map(|check| check.since);
        earlier
            .chain(self.extras.first_start)
            .fold(self.start, Timestamp::min)
    }
}

/// The parts of a [`CommitRequest`] that most transactions do not have.
#[derive(Clone, Copy, Debug, Default)]
pub struct CommitExtras<'a> {
    /// R24: a key on which another session's lock holds up the commit.
    pub locked: Option<&'a Key>,
    /// R25: what it wrote or checked under earlier snapshots.
    pub earlier: &'a [EarlierCheck],
    /// R25: its first snapshot, if it has taken several.
    pub first_start: Option<Timestamp>,
}

/// R25: keys that are checked from an earlier snapshot than the start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EarlierCheck {
    /// That snapshot.
    pub since: Timestamp,
    /// Single keys.
    pub keys: Vec<Key>,
    /// Ranges of keys.
    pub ranges: Vec<KeyRange>,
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
        self.decide_with_additions(request, &Additions::default(), now, lead)
            .0
    }

    /// Like [`Self::decide`]. Also returns the writes that must replace the request's own in the
    /// record, sorted by key (R26).
    pub fn decide_with_additions(
        &mut self,
        request: &CommitRequest<'_>,
        additions: &Additions,
        now: Interval,
        lead: Duration,
    ) -> (Decision, Vec<Write>) {
        let attempt = &request.attempt;
        let refused = |refusal| (Decision::Refused(refusal), Vec::new());
        match self.outcomes.get(attempt.txn) {
            Some(Outcome::Committed { commit, lsn }) => return (Decision::Known { commit, lsn }, Vec::new()),
            Some(Outcome::Barred { lsn }) => return refused(Refusal::Barred { lsn }),
            None => {}
        }
        if self.barred.contains(attempt) {
            return refused(Refusal::GaveUp);
        }
        let (commit, repeated) = match self.choose_commit(request, additions, now, lead) {
            Ok(chosen) => chosen,
            Err(refusal) => {
                // I9: these refusals are definite, but a late copy of the request could find the
                // lock released, or a value on which the addition can be repeated.
                let may_change = match &refusal {
                    Refusal::Conflict { key, is_final, .. } => *is_final && additions.has(key),
                    other => matches!(other, Refusal::Locked { .. }),
                };
                if may_change {
                    self.bar_attempt(*attempt, request.start);
                }
                return refused(refusal);
            }
        };
        let lsn = self.commit_in_one_step(request, additions, &repeated, commit);
        (Decision::Commit { commit, lsn }, repeated)
    }

    /// The commit timestamp and the repeated additions, if the request passes all checks.
    fn choose_commit(
        &mut self,
        request: &CommitRequest<'_>,
        additions: &Additions,
        now: Interval,
        lead: Duration,
    ) -> Result<(Timestamp, Vec<Write>), Refusal> {
        self.admit_as_home(request, now)?;
        let repeated = self.check_with_additions(request, additions, now)?;
        Ok((self.commit_timestamp(request, now, lead)?, repeated))
    }

    /// Commits a request whose keys were not promised before. Returns the lsn of its record.
    pub(super) fn commit_in_one_step(
        &mut self,
        request: &CommitRequest<'_>,
        additions: &Additions,
        repeated: &[Write],
        commit: Timestamp,
    ) -> Lsn {
        debug_assert!(commit > request.start, "R2");
        let txn = request.attempt.txn;
        self.recent.commit_all(request.written, txn, commit);
        if !request.deleted.is_empty() {
            self.recent.commit_deletions(request.deleted, txn, commit);
        }
        self.added.commit(additions.values(repeated), commit);
        self.record_commit(txn, commit)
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
    pub(super) fn admit_as_home(&self, request: &CommitRequest<'_>, now: Interval) -> Result<(), Refusal> {
        let (attempt, start) = (&request.attempt, request.start);
        let first_start = request
            .extras
            .first_start
            .filter(|_| !is_broken(Rule::FirstStart));
        if start < self.outcomes.outcome_low()
            || first_start.is_some_and(|first| self.may_be_forgotten(first, now))
        {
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

    /// R25: whether a commit or a bar of a transaction with this first start may be forgotten. A
    /// forgotten bar raises only `window_low`, which a later snapshot passes.
    fn may_be_forgotten(&self, first_start: Timestamp, now: Interval) -> bool {
        let latest = now.latest.saturating_add(self.limits.max_clock_error);
        first_start < self.outcomes.outcome_low()
            || first_start < latest.saturating_sub(limits::OUTCOME_RETENTION)
    }

    /// Checks the part of a transaction that touches this range. A conflict is reported rather than
    /// a lock, because waiting would not help then.
    pub(super) fn check(&mut self, request: &CommitRequest<'_>, now: Interval) -> Result<(), Refusal> {
        self.check_with_additions(request, &Additions::default(), now)
            .map(drop)
    }

    /// Like [`Self::check`]. Returns the additions that had to be repeated, sorted by key.
    pub(super) fn check_with_additions(
        &mut self,
        request: &CommitRequest<'_>,
        additions: &Additions,
        now: Interval,
    ) -> Result<Vec<Write>, Refusal> {
        self.admit_keys(request, now)?;
        let repeated = match self.check_conflicts(request) {
            Err(conflict @ Refusal::Conflict { is_final: true, .. }) if !additions.writes.is_empty() => {
                self.repeat_additions(request, additions, conflict)
            }
            checked => checked.map(|()| Vec::new()),
        };
        let repeated = repeated.inspect_err(|refusal| self.note_refusal(refusal, now))?;
        check_locks(request)?;
        Ok(repeated)
    }

    /// Whether the keys of the request can be checked for conflicts.
    fn admit_keys(&self, request: &CommitRequest<'_>, now: Interval) -> Result<(), Refusal> {
        let start = request.start;
        if self.sealed {
            let window_low = self.opening.floor;
            return Err(Refusal::SnapshotTooOld { window_low });
        }
        if is_too_far_ahead(start, now, self.limits.max_clock_error) {
            return Err(Refusal::StartTooFarAhead { latest: now.latest });
        }
        let can_check = |check: &EarlierCheck| {
            self.recent
                .can_check(check.since, &check.keys, [&check.ranges, &[]])
        };
        if !self
            .recent
            .can_check(start, request.written, [request.reads, request.deleted])
            || !earlier_checks(request).iter().all(can_check)
        {
            return Err(Refusal::SnapshotTooOld {
                window_low: self.recent.window_low(),
            });
        }
        if request.reads.len() > self.limits.checked_reads {
            return Err(Refusal::ReadsTooLarge {
                limit: self.limits.checked_reads,
            });
        }
        // R22: that attempt may still commit at its home, whatever this one's start.
        if has_attempt_of(&self.prepares.open, request.attempt.txn) && request.attempt.home == self.stream() {
            return Err(Refusal::AskHome);
        }
        Ok(())
    }

    pub(super) fn check_conflicts(&self, request: &CommitRequest<'_>) -> Result<(), Refusal> {
        let reads = if is_broken(Rule::ReadCheck) {
            &[]
        } else {
            request.reads
        };
        let txn = request.attempt.txn;
        let is_blind = request.is_blind && request.reads.is_empty();
        let from_start = self.recent.check(
            txn,
            request.start,
            is_blind,
            request.written,
            reads,
            request.deleted,
        );
        let earlier = earlier_checks(request).iter();
        let earlier = earlier.filter_map(|check| {
            self.recent
                .check_reads(txn, check.since, &check.keys, &check.ranges)
        });
        refusal_of(Conflict::worst(earlier.chain(from_start)).filter(|_| !is_broken(Rule::ConflictCheck)))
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

pub(super) fn earlier_checks<'a>(request: &CommitRequest<'a>) -> &'a [EarlierCheck] {
    match is_broken(Rule::EarlierChecks) {
        true => &[],
        false => request.extras.earlier,
    }
}

fn check_locks(request: &CommitRequest<'_>) -> Result<(), Refusal> {
    match request.extras.locked.filter(|_| !is_broken(Rule::LockedCommit)) {
        Some(key) => Err(Refusal::Locked { key: key.clone() }),
        None => Ok(()),
    }
}

pub(super) fn refusal_of(conflict: Option<Conflict>) -> Result<(), Refusal> {
    match conflict {
        None => Ok(()),
        Some(Conflict::SameTxn) => Err(Refusal::AskHome),
        Some(Conflict::With { key, with }) => Err(Refusal::Conflict {
            key,
            with: with.timestamp(),
            is_final: matches!(with, RecentWrite::Committed { .. }),
        }),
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
