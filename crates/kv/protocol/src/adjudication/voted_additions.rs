//! R26 across ranges: each owner repeats the additions to its own keys.
//!
//! ```text
//! participant: repeats when it votes ── Yes{values, stale read} ──┐
//!              remembers the values at the outcome                v
//! home:        holds nothing while votes are missing ──> repeats its own, and decides in one step
//! ```
//! So the counters of the home take any number of commits per round trip, and those of a
//! participant one after the other.
//!
//! A participant cannot know whether another range repeats an addition. So it always checks the
//! other reads, and *guards* them like checked reads (R11) if they are unchanged.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Attempt, Interval, Key, Lsn, Timestamp, Write};

use super::{Additions, Adjudication, CommitRequest, HomeRequest, HomeStep, PrepareTerms, Refusal, Vote};

/// The limit on keys whose writers wait for guards to end.
const MAX_WANTED: usize = 1_024;

/// What a yes says about the additions of its attempt.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct VotedAdditions {
    /// The writes that replace the request's own, sorted by key.
    pub repeated: Vec<Write>,
    /// Why no range may repeat an addition: one of the other reads has changed, or may change.
    pub stale_read: Option<Refusal>,
}

/// What a participant keeps of the additions until the outcome. It is not handed over.
#[derive(Clone, Debug, Hash)]
pub(super) struct OpenAdditions {
    pub(super) voted: VotedAdditions,
    /// What the keys of the additions get if the attempt commits.
    pub(super) values: Vec<(Key, Bytes)>,
    /// The last record of this stream on which the repeated values may build.
    basis: Option<Lsn>,
    /// The other reads that it protects.
    pub(super) guarded: Vec<Key>,
}

/// The keys on which a guard has refused a writer. They get no new guards for a while: those of a
/// busy counter overlap, and would starve the writer.
#[derive(Clone, Debug, Default, Hash)]
pub(super) struct WantedKeys(BTreeMap<Key, Wanted>);

/// It ends with the next write of the key, or at `until`.
#[derive(Clone, Copy, Debug, Hash)]
struct Wanted {
    written: Option<Timestamp>,
    until: Timestamp,
}

impl Adjudication {
    /// Decides an attempt across ranges that has additions in any of them. Also returns the writes
    /// that must replace the request's own in the record, sorted by key.
    ///
    /// It stores nothing. Call it again after a vote if it returns `Waiting`, and after the end of
    /// the open attempt that has refused it. End the wait with [`Self::give_up_adding`].
    pub fn decide_with_votes(
        &mut self,
        request: &HomeRequest<'_>,
        additions: &Additions,
        now: Interval,
        terms: &PrepareTerms,
    ) -> (HomeStep, Vec<Write>) {
        let own = &request.prepare;
        let step = match self.known(&own.attempt) {
            Some(known) => known,
            None => match self.choose_with_votes(request, additions, now, terms) {
                Ok(Some((commit, repeated))) => {
                    self.pending_commits.take_early_votes(&own.attempt);
                    let lsn = self.commit_in_one_step(own, additions, &repeated, commit);
                    return (HomeStep::Commit { commit, lsn }, repeated);
                }
                Ok(None) => HomeStep::Waiting,
                Err(Undecided::ForNow(refusal)) => HomeStep::Refused(refusal),
                Err(Undecided::ForGood(refusal)) => self.gave_up(own.attempt, own.start, refusal),
            },
        };
        (step, Vec::new())
    }

    /// Bars an attempt that [`Self::decide_with_votes`] has left undecided.
    pub fn give_up_adding(&mut self, attempt: Attempt, start: Timestamp) -> HomeStep {
        self.gave_up(attempt, start, Refusal::GaveUp)
    }

    /// The commit timestamp and the repeated additions of all ranges; `None` if a vote is missing.
    fn choose_with_votes(
        &mut self,
        request: &HomeRequest<'_>,
        additions: &Additions,
        now: Interval,
        terms: &PrepareTerms,
    ) -> Result<Option<(Timestamp, Vec<Write>)>, Undecided> {
        let own = &request.prepare;
        self.admit_as_home(own, now).map_err(Undecided::ForNow)?;
        let Some(votes) = self.sum_votes(request).map_err(Undecided::ForGood)? else {
            return Ok(None);
        };
        let checked = self.check_with_additions(own, additions, now);
        let mut repeated = checked.map_err(Undecided::of)?;
        if repeated.is_empty()
            && let Some(write) = votes.added.repeated.first()
            && let Err(refusal) = self.check_other_reads(own, additions)
        {
            return Err(Undecided::of(self.unrepeated(write, refusal, votes.lower)));
        }
        if !is_broken(Rule::VotedValues) {
            repeated.extend(votes.added.repeated);
            repeated.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        }
        if let Some(refusal) = votes.added.stale_read
            && let Some(write) = repeated.first()
            && !is_broken(Rule::VotedReads)
        {
            return Err(Undecided::ForGood(self.unrepeated(write, refusal, votes.lower)));
        }
        let (lower, promise) = self.bounds(own.start, now, terms).map_err(Undecided::of)?;
        let commit = lower.max(votes.lower);
        if commit > promise.min(votes.promise) && !is_broken(Rule::HomePromise) {
            return Err(Undecided::ForGood(Refusal::GaveUp));
        }
        Ok(Some((commit, repeated)))
    }

    /// The refusal if the other reads forbid a repetition. If they only cannot be checked, it is
    /// the conflict on the addition's key. `lower` bounds the writes that other ranges have seen.
    fn unrepeated(&self, write: &Write, why: Refusal, lower: Timestamp) -> Refusal {
        match why {
            Refusal::SnapshotTooOld { .. } => Refusal::Conflict {
                key: write.key.clone(),
                with: self.recent.committed_at(&write.key).unwrap_or(lower),
                is_final: true,
            },
            other => other,
        }
    }

    /// What all votes allow together; `None` if one is missing. An error is a no.
    fn sum_votes(&self, request: &HomeRequest<'_>) -> Result<Option<Votes>, Refusal> {
        let mut sum = Votes {
            lower: Timestamp::ZERO,
            promise: Timestamp::MAX,
            added: VotedAdditions::default(),
        };
        let mut is_complete = true;
        for stream in request.participants {
            match self.pending_commits.early_vote(&request.prepare.attempt, *stream) {
                None => is_complete = false,
                Some(Vote::No(refusal)) => return Err(refusal.clone()),
                // A vote that was handed over has lost its values.
                Some(Vote::Yes { added: None, .. }) => return Err(Refusal::GaveUp),
                Some(Vote::Yes {
                    lower,
                    promise,
                    added: Some(added),
                }) => {
                    sum.lower = sum.lower.max(*lower);
                    sum.promise = sum.promise.min(*promise);
                    sum.added.repeated.extend_from_slice(&added.repeated);
                    sum.added.stale_read = sum.added.stale_read.or_else(|| added.stale_read.clone());
                }
            }
        }
        Ok(is_complete.then_some(sum))
    }

    /// Checks the request of a participant, and repeats its additions.
    pub(super) fn open_additions(
        &mut self,
        request: &CommitRequest<'_>,
        additions: &Additions,
        now: Interval,
    ) -> Result<OpenAdditions, Refusal> {
        let mut repeated = self.check_with_additions(request, additions, now)?;
        // Copies, because the vote outlives the request of which they are slices.
        let copy = |key: &Key| Key::from(key.as_ref());
        repeated.iter_mut().for_each(|write| write.key = copy(&write.key));
        let values = additions.values(&repeated);
        let values = values.map(|(key, value)| (copy(key), Bytes::copy_from_slice(value)));
        let reads = additions.reads.iter().flatten();
        let unwritten = reads.filter(|key| request.written.binary_search(key).is_err());
        let mut guarded: Vec<Key> = unwritten.map(copy).collect();
        let stale_read = self.check_other_reads(request, additions).err();
        let stale_read = stale_read.or_else(|| guarded.iter().find_map(|key| self.wanted(key, now)));
        if stale_read.is_some() || is_broken(Rule::GuardedReads) {
            guarded.clear();
        }
        let newest = repeated
            .iter()
            .filter_map(|write| self.recent.committed_at(&write.key));
        Ok(OpenAdditions {
            basis: newest.max().map(|at| self.own_commits.last_at_or_below(at)),
            values: values.collect(),
            voted: VotedAdditions { repeated, stale_read },
            guarded,
        })
    }

    /// The record that must be committed before the yes on this attempt leaves. The commit lies in
    /// another stream, and would outlive a record of this one on whose value it builds.
    pub fn basis_of_vote(&self, attempt: &Attempt) -> Option<Lsn> {
        let basis = self.prepares.additions(attempt)?.basis;
        basis.filter(|_| !is_broken(Rule::VotedBasis))
    }

    /// The open attempts that may write the key, or protect it as a read.
    pub fn protectors(&self, key: &Key) -> BTreeSet<Attempt> {
        self.recent.protectors(key)
    }

    /// Lets the writer whom a guard has refused pass when it tries again.
    pub(super) fn note_refusal(&mut self, refusal: &Refusal, now: Interval) {
        let Refusal::Conflict {
            key,
            with,
            is_final: false,
        } = refusal
        else {
            return;
        };
        let is_guarding = |attempt: &Attempt| {
            let added = self.prepares.additions(attempt);
            added.is_some_and(|added| added.guarded.contains(key))
        };
        if !self.protectors(key).iter().any(is_guarding) {
            return;
        }
        self.wanted.0.retain(|_, wanted| wanted.until > now.latest);
        if self.wanted.0.len() < MAX_WANTED {
            let (written, until) = (self.recent.committed_at(key), *with);
            self.wanted
                .0
                .insert(key.as_ref().into(), Wanted { written, until });
        }
    }

    /// The conflict with the writer who waits for this key.
    fn wanted(&self, key: &Key, now: Interval) -> Option<Refusal> {
        let Wanted { written, until } = *self.wanted.0.get(key)?;
        (until > now.latest && written == self.recent.committed_at(key)).then(|| Refusal::Conflict {
            key: key.clone(),
            with: until,
            is_final: false,
        })
    }
}

/// The votes of all participants.
struct Votes {
    lower: Timestamp,
    promise: Timestamp,
    added: VotedAdditions,
}

/// Why the home does not commit an attempt.
enum Undecided {
    ForNow(Refusal),
    ForGood(Refusal),
}

impl Undecided {
    /// Classifies what the home's own checks have found.
    fn of(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Conflict { is_final: false, .. } | Refusal::LeaseExpired { .. } => Self::ForNow(refusal),
            _ => Self::ForGood(refusal),
        }
    }
}
