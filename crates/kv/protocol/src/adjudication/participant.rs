//! A participant of a transaction across ranges: votes, and applies the outcome (R11, R12).
//!
//! ```text
//! prepare ──> Yes{lower, promise} ──vote──> home ··· decides ···> end_prepare(AttemptEnd)
//!    │            its keys are protected (R11), closed timestamps stay below `lower` (R12)
//!    └─> No(why): nothing is stored
//! ```
//! Apply only a final outcome: *committed* when the home's record is known to be committed,
//! *aborted* when the home or its successor has said so.
//!
//! Caveat: a refusal here is not final for the attempt, since an earlier answer may have been yes.
//! Only the home knows.

use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Interval, Lsn, Timestamp};

use super::prepares::{Ended, TouchedKeys};
use super::{Additions, Adjudication, CommitRequest, Refusal, VotedAdditions};
use crate::outcomes::Outcome;

/// The part of a transaction that touches this range, at an owner that is not its home.
pub type PrepareRequest<'a> = CommitRequest<'a>;

/// What the timestamps of a vote depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PrepareTerms {
    /// The range's lead (R2).
    pub lead: Duration,
    /// The time until the outcome is back: a round trip to the home and an append there. Zero at
    /// the home.
    pub to_home: Duration,
    /// How far above `lower` the commit timestamp may lie.
    pub prepare_timeout: Duration,
}

/// A participant's vote.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Vote {
    /// The attempt may commit, at a timestamp from `lower` to `promise`.
    Yes {
        /// R12: until the outcome is known, the range is closed only below this.
        lower: Timestamp,
        /// R11: until the outcome is known, no transaction with a start below this may write a key
        /// that the attempt writes or has checked.
        promise: Timestamp,
        /// R26: only for an attempt with additions.
        added: Option<Box<VotedAdditions>>,
    },
    /// The attempt must not commit.
    No(Refusal),
}

/// How an attempt ended, for a participant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AttemptEnd {
    /// The record of this very attempt is committed.
    Decided {
        /// When.
        commit: Timestamp,
        /// Where the record is in the home's stream.
        lsn: Lsn,
    },
    /// A record of its transaction is committed. It may be that of another attempt, with other
    /// writes (R22a), so the values of this one's additions are not remembered.
    Committed {
        /// When.
        commit: Timestamp,
        /// Where the record is in the home's stream.
        lsn: Lsn,
    },
    /// It never commits.
    Aborted,
    /// The home has forgotten. The attempt may have committed at any timestamp up to the promise,
    /// with a record at or before `home_last`.
    Forgotten {
        /// The lsn in the home's answer; it is committed.
        home_last: Lsn,
    },
}

/// A yes vote whose outcome is not known yet.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct OpenPrepare {
    /// The attempt.
    pub attempt: Attempt,
    /// Its snapshot.
    pub start: Timestamp,
    /// See [`Vote::Yes`].
    pub lower: Timestamp,
    /// See [`Vote::Yes`].
    pub promise: Timestamp,
}

impl Adjudication {
    /// Votes on an attempt whose home is another stream.
    ///
    /// A repeated request gets the same vote, but never a yes after the end of the attempt is
    /// known. Send a yes to the home immediately; it waits for no record.
    pub fn prepare(&mut self, request: &PrepareRequest<'_>, now: Interval, terms: &PrepareTerms) -> Vote {
        self.prepare_with_additions(request, None, now, terms)
    }

    /// Like [`Self::prepare`]. An attempt that has additions in any range comes with its part of
    /// them, even if that is empty (R26). Its yes waits for [`Self::basis_of_vote`].
    pub fn prepare_with_additions(
        &mut self,
        request: &PrepareRequest<'_>,
        additions: Option<&Additions>,
        now: Interval,
        terms: &PrepareTerms,
    ) -> Vote {
        match self.vote(request, additions, now, terms) {
            Ok((lower, promise)) => {
                let open = additions.and_then(|_| self.prepares.additions(&request.attempt));
                let added = open.map(|open| Box::new(open.voted.clone()));
                Vote::Yes {
                    lower,
                    promise,
                    added,
                }
            }
            Err(refusal) => Vote::No(refusal),
        }
    }

    fn vote(
        &mut self,
        request: &PrepareRequest<'_>,
        additions: Option<&Additions>,
        now: Interval,
        terms: &PrepareTerms,
    ) -> Result<(Timestamp, Timestamp), Refusal> {
        let attempt = request.attempt;
        if self.stopped {
            return Err(Refusal::Stopped);
        }
        if let Some(open) = self.open_prepare(&attempt) {
            return Ok((open.lower, open.promise));
        }
        match self.prepares.ended(&attempt) {
            Some(Ended::Aborted) => return Err(Refusal::GaveUp),
            Some(Ended::PerhapsCommitted) => return Err(Refusal::AskHome),
            None => {}
        }
        // R22: a copy of the transaction at another query processor may have chosen this home.
        let has_committed = matches!(self.outcomes.get(attempt.txn), Some(Outcome::Committed { .. }));
        if (has_committed || self.pending_commits.has_attempt_of(attempt.txn))
            && !is_broken(Rule::RepeatedVote)
        {
            return Err(Refusal::AskHome);
        }
        if !self.known_homes.contains(&attempt.home) && !is_broken(Rule::MapVersion) {
            return Err(Refusal::UnknownHome { home: attempt.home });
        }
        if now.latest >= self.lease_end {
            return Err(Refusal::LeaseExpired {
                lease_end: self.lease_end,
            });
        }
        let mut touched = TouchedKeys::of(request);
        match additions {
            Some(additions) => touched.add(self.open_additions(request, additions, now)?),
            None => self.check(request, now)?,
        }
        let fits = self.prepares.bytes + touched.bytes <= self.limits.open_bytes;
        if self.prepares.open.len() >= self.limits.open_attempts || !fits {
            return Err(Refusal::Overloaded);
        }
        let (lower, promise) = self.bounds(request.start, now, terms)?;
        self.promise(&attempt, &touched, request.start, promise);
        let open = OpenPrepare {
            attempt,
            start: request.start,
            lower,
            promise,
        };
        self.prepares.insert(open, touched);
        Ok((lower, promise))
    }

    /// The earliest and latest timestamp at which the transaction may commit, as far as this range
    /// is concerned.
    pub(super) fn bounds(
        &self,
        start: Timestamp,
        now: Interval,
        terms: &PrepareTerms,
    ) -> Result<(Timestamp, Timestamp), Refusal> {
        let after_floor = self.floor.next().map_err(|_| Refusal::OutOfTime)?;
        let after_start = start.next().map_err(|_| Refusal::OutOfTime)?;
        let present = now.latest.saturating_add(terms.lead.max(terms.to_home));
        let lower = after_floor.max(after_start).max(present);
        let promise = lower.saturating_add(terms.prepare_timeout).min(self.lease_end);
        if promise < lower {
            return Err(Refusal::LeaseExpired {
                lease_end: self.lease_end,
            });
        }
        Ok((lower, promise))
    }

    /// Protects the keys of an attempt (R11).
    pub(super) fn promise(
        &mut self,
        attempt: &Attempt,
        touched: &TouchedKeys,
        start: Timestamp,
        promise: Timestamp,
    ) {
        let against = |rule| if is_broken(rule) { start } else { promise };
        let (writers, readers) = (against(Rule::PromisedWrites), against(Rule::HeldReads));
        self.recent.promise(&touched.written, *attempt, writers);
        self.recent.hold(&touched.reads, *attempt, readers);
        self.recent.promise_deletions(&touched.deleted, *attempt, writers);
    }

    /// Ends the protection of an attempt's keys. Its writes count as committed at `commit`, or are
    /// dropped if there is none.
    pub(super) fn end_promise(
        &mut self,
        attempt: &Attempt,
        touched: &TouchedKeys,
        commit: Option<Timestamp>,
    ) {
        self.recent.end_all(&touched.written, attempt, commit);
        self.recent.release(&touched.reads, attempt);
        self.recent.end_deletions(&touched.deleted, attempt, commit);
    }

    /// Applies the end of an attempt in one step: to its keys, the floor, the dependencies of
    /// closed timestamps, and R12.
    ///
    /// `false` if no attempt of exactly this name is open here; then nothing changes.
    pub fn end_prepare(&mut self, attempt: &Attempt, end: AttemptEnd) -> bool {
        let attempt = &self.prepares.named(attempt);
        let Some((open, touched)) = self.prepares.remove(attempt) else {
            return false;
        };
        let is_promised = |commit| (open.lower..=open.promise).contains(&commit);
        let remembered = 2 * self.limits.open_attempts;
        // The latest timestamp at which its writes may lie, and the last entry of the home that may
        // hold its record.
        let (until, lsn) = match end {
            AttemptEnd::Aborted => {
                self.prepares.note_end(*attempt, Ended::Aborted, remembered);
                self.end_promise(attempt, &touched, None);
                return true;
            }
            AttemptEnd::Decided { commit, lsn } if is_promised(commit) => {
                let values = touched.added.iter().flat_map(|added| &added.values);
                self.added.commit(values.map(|(key, value)| (key, value)), commit);
                (commit, lsn)
            }
            AttemptEnd::Committed { commit, lsn } if is_promised(commit) => (commit, lsn),
            // The home knows the transaction from the record of another attempt, which does not say
            // when this one would have committed.
            AttemptEnd::Decided { commit, lsn } | AttemptEnd::Committed { commit, lsn } => {
                (open.promise.max(commit), lsn)
            }
            AttemptEnd::Forgotten { home_last } => (open.promise, home_last),
        };
        self.prepares
            .note_end(*attempt, Ended::PerhapsCommitted, remembered);
        self.end_promise(attempt, &touched, Some(until));
        // A transaction that now writes what this one has read must commit after it.
        if !is_broken(Rule::OutcomeFloor) {
            self.raise_floor(until);
        }
        if !is_broken(Rule::OutcomeDependency) {
            self.dependencies.note(attempt.home, lsn);
        }
        true
    }

    /// The attempts whose outcome is not known, in order of their names. Ask their homes about
    /// them.
    pub fn open_prepares(&self) -> impl Iterator<Item = &OpenPrepare> {
        self.prepares.open.values().map(|(open, _)| open)
    }

    /// The vote on this attempt, if its outcome is not known.
    pub fn open_prepare(&self, attempt: &Attempt) -> Option<&OpenPrepare> {
        self.prepares.open.get(attempt).map(|(open, _)| open)
    }

    /// R12: the smallest `lower` of an open vote that writes here. [`Self::close`] stays below it.
    pub fn lowest_open(&self) -> Option<Timestamp> {
        self.prepares.by_lower.first().map(|(lower, _)| *lower)
    }

    /// Breaks R12 for [`Rule::PrepareOutcome`]: takes silence for an abort.
    pub(super) fn end_silent(&mut self, now: Interval) {
        let silent = self.open_prepares().filter(|open| open.promise < now.latest);
        for attempt in silent.map(|open| open.attempt).collect::<Vec<_>>() {
            self.end_prepare(&attempt, AttemptEnd::Aborted);
        }
    }
}
