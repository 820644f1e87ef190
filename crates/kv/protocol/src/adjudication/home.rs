//! The home of a transaction across ranges: the coordinator, which collects the votes and decides.
//!
//! ```text
//! begin_home ──> Waiting ──on_vote──> Waiting ──on_vote──> Commit{commit, lsn} ──> append, notify all
//!                   │                                └───> GaveUp(why): barred, notify all
//!                   └──settle_homes: a promise has passed, or the lease was renewed
//! ```
//! Invariant: an attempt is decided at most once, by the owner of the epoch that it names. An
//! attempt that is given up is barred before any node is notified.

use std::collections::BTreeSet;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Interval, Lsn, StreamId, Timestamp};

use super::prepares::TouchedKeys;
use super::votes::{PendingCommit, PendingCommits};
use super::{Adjudication, PrepareRequest, PrepareTerms, Refusal, Vote};
use crate::outcomes::Outcome;

/// An attempt to commit across ranges, as its home receives it.
#[derive(Clone, Copy, Debug)]
pub struct HomeRequest<'a> {
    /// What it writes and wants checked in the home's own range.
    pub prepare: PrepareRequest<'a>,
    /// The streams of the other ranges.
    pub participants: &'a [StreamId],
}

/// The state of an attempt at its home.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HomeStep {
    /// Votes are missing, or the request itself, or a lease.
    Waiting,
    /// It commits: append its record, with the writes of all ranges, at `lsn`. Notify the query
    /// processor and the participants.
    Commit {
        /// Its commit timestamp.
        commit: Timestamp,
        /// Where its record goes.
        lsn: Lsn,
    },
    /// It was decided before, with this record: answer the sender.
    Known {
        /// Its commit timestamp.
        commit: Timestamp,
        /// Where its record is.
        lsn: Lsn,
    },
    /// It is given up, now or before, and never commits. Send the reason to the query processor; it
    /// is final for this attempt ([`Refusal::is_definite_abort`]). Send *aborted* to the
    /// participants.
    GaveUp(Refusal),
    /// Nothing was decided or stored. Do not notify the participants.
    Refused(Refusal),
}

impl Adjudication {
    /// Begins an attempt at its home: checks and promises the home's own keys like a participant,
    /// counts the votes that arrived before, and decides if all are there. A repeated request gets
    /// `Waiting` again while votes are missing.
    pub fn begin_home(&mut self, request: &HomeRequest<'_>, now: Interval, terms: &PrepareTerms) -> HomeStep {
        let (attempt, start) = (request.prepare.attempt, request.prepare.start);
        if let Some(known) = self.known(&attempt) {
            return known;
        }
        if self.is_waiting(&attempt) {
            return HomeStep::Waiting;
        }
        if let Err(refusal) = self.admit_as_home(&request.prepare, now) {
            return HomeStep::Refused(refusal);
        }
        let touched = TouchedKeys::of(&request.prepare);
        if !self.pending_commits.has_room(touched.bytes, &self.limits) {
            return HomeStep::Refused(Refusal::Overloaded);
        }
        let checked = self
            .check(&request.prepare, now)
            .and_then(|()| self.bounds(start, now, terms));
        let (lower, promise) = match checked {
            Ok(bounds) => bounds,
            // Only the lease is missing.
            Err(refusal @ Refusal::LeaseExpired { .. }) => return HomeStep::Refused(refusal),
            Err(refusal) => return self.gave_up(attempt, start, refusal),
        };
        self.promise(&attempt, &touched, start, promise);
        let own = self.stream();
        let participants: BTreeSet<StreamId> = request
            .participants
            .iter()
            .copied()
            .filter(|stream| *stream != own)
            .collect();
        self.pending_commits.insert(
            attempt,
            PendingCommit {
                start,
                touched,
                lower,
                promise,
                missing: participants.clone(),
                participants,
            },
        );
        for (from, vote) in self.pending_commits.take_early_votes(&attempt) {
            if let Err(refusal) = self.pending_commits.count(&attempt, from, vote) {
                return self.abandon(&attempt, refusal);
            }
        }
        self.try_decide(&attempt, now)
    }

    /// Counts a participant's vote. A vote that arrives before its attempt is stored, within
    /// limits. A vote from a stream that is not a participant is ignored.
    pub fn on_vote(&mut self, attempt: &Attempt, from: StreamId, vote: Vote, now: Interval) -> HomeStep {
        if let Some(known) = self.known(attempt) {
            return known;
        }
        if let Err(refusal) = self.admit_name(attempt) {
            return HomeStep::Refused(refusal);
        }
        if !self.is_waiting(attempt) {
            self.pending_commits
                .keep_early(*attempt, from, vote, &self.limits);
            return HomeStep::Waiting;
        }
        match self.pending_commits.count(attempt, from, vote) {
            Ok(()) => self.try_decide(attempt, now),
            Err(refusal) => self.abandon(attempt, refusal),
        }
    }

    /// Gives up an attempt that waits for votes, bars it and releases its own promises. `false` if
    /// it does not wait here.
    pub fn give_up_home(&mut self, attempt: &Attempt) -> bool {
        let waits = self.is_waiting(attempt);
        if waits {
            self.abandon(attempt, Refusal::GaveUp);
        }
        waits
    }

    /// Decides the attempts that no longer have to wait: gives up those that are too late, and
    /// commits those that lacked only a lease. Call it at [`Self::next_home_deadline`], after the
    /// floor was raised for another stream, after [`Self::outcome`] barred a transaction, and after
    /// a lease became durable.
    pub fn settle_homes(&mut self, now: Interval) -> Vec<(Attempt, HomeStep)> {
        let passed = match is_broken(Rule::HomePromise) {
            true => Timestamp::ZERO,
            false => self.floor,
        };
        let mut settled = Vec::new();
        for attempt in self.pending_commits.due(now.latest, passed) {
            let step = match self.known(&attempt) {
                Some(_) => self.abandon(&attempt, Refusal::GaveUp),
                None => self.try_decide(&attempt, now),
            };
            // All votes are there, but too late, or the lease came too late.
            let step = match step {
                HomeStep::Waiting if self.pending_commits.is_late(&attempt, now.latest, passed) => {
                    self.abandon(&attempt, Refusal::GaveUp)
                }
                other => other,
            };
            if step != HomeStep::Waiting {
                settled.push((attempt, step));
            }
        }
        settled
    }

    /// The smallest promise of all waiting attempts. When `now.latest` has passed it,
    /// [`Self::settle_homes`] gives an attempt up.
    pub fn next_home_deadline(&self) -> Option<Timestamp> {
        self.pending_commits.first_promise()
    }

    /// Whether the attempt waits for votes here.
    pub fn is_waiting(&self, attempt: &Attempt) -> bool {
        self.pending_commits.contains(attempt)
    }

    /// Whether the attempt protects keys here, at its home or with a vote.
    pub fn is_open(&self, attempt: &Attempt) -> bool {
        self.is_waiting(attempt) || self.open_prepare(attempt).is_some()
    }

    /// How many attempts wait for votes here.
    pub fn waiting_homes(&self) -> usize {
        self.pending_commits.len()
    }

    /// The answer for an attempt whose end is known.
    pub(super) fn known(&self, attempt: &Attempt) -> Option<HomeStep> {
        match self.outcomes.get(attempt.txn) {
            Some(Outcome::Committed { commit, lsn }) => Some(HomeStep::Known { commit, lsn }),
            Some(Outcome::Barred { lsn }) => Some(HomeStep::GaveUp(Refusal::Barred { lsn })),
            None if self.barred.contains(attempt) => Some(HomeStep::GaveUp(Refusal::GaveUp)),
            None => None,
        }
    }

    /// Decides the attempt if all votes are there.
    fn try_decide(&mut self, attempt: &Attempt, now: Interval) -> HomeStep {
        if !self.pending_commits.is_complete(attempt) || !self.is_deciding(now) {
            return HomeStep::Waiting;
        }
        let (Some(waiting), Ok(after_floor)) = (self.pending_commits.get(attempt), self.floor.next()) else {
            return self.abandon(attempt, Refusal::OutOfTime);
        };
        let commit = match is_broken(Rule::HomeFloor) {
            true => waiting.lower,
            false => waiting.lower.max(after_floor),
        };
        if commit > waiting.promise && !is_broken(Rule::HomePromise) {
            return self.abandon(attempt, Refusal::GaveUp);
        }
        if let Some(waiting) = self.pending_commits.remove(attempt) {
            self.end_promise(attempt, &waiting.touched, Some(commit));
        }
        let lsn = self.record_commit(attempt.txn, commit);
        HomeStep::Commit { commit, lsn }
    }

    /// Gives the attempt up.
    fn abandon(&mut self, attempt: &Attempt, why: Refusal) -> HomeStep {
        let Some(waiting) = self.pending_commits.remove(attempt) else {
            return HomeStep::GaveUp(Refusal::GaveUp);
        };
        self.end_promise(attempt, &waiting.touched, None);
        self.gave_up(*attempt, waiting.start, why)
    }

    /// Bars the attempt before any node is notified. The reason is reported as it is if another
    /// attempt would fail for the same reason, or has to wait for a lock.
    pub(super) fn gave_up(&mut self, attempt: Attempt, start: Timestamp, why: Refusal) -> HomeStep {
        self.bar_attempt(attempt, start);
        if let Some(known) = self
            .known(&attempt)
            .filter(|_| self.outcomes.get(attempt.txn).is_some())
        {
            return known;
        }
        HomeStep::GaveUp(match why {
            Refusal::Conflict { is_final: true, .. }
            | Refusal::Locked { .. }
            | Refusal::SnapshotTooOld { .. }
            | Refusal::ReadsTooLarge { .. }
            | Refusal::StartTooFarAhead { .. }
            | Refusal::OutOfTime => why,
            Refusal::AskHome => Refusal::Repeated,
            _ => Refusal::GaveUp,
        })
    }

    /// Drops all waiting attempts because a new epoch begins: only the old epoch could decide them.
    pub(super) fn drop_homes(&mut self) {
        for (attempt, waiting) in std::mem::take(&mut self.pending_commits).into_waiting() {
            self.end_promise(&attempt, &waiting.touched, None);
        }
        self.pending_commits = PendingCommits::default();
    }
}
