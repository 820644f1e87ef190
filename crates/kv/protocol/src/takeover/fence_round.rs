//! Decides when a candidate has fenced a quorum: of the voters in the log that it adopts (R32),
//! whichever its range map names.
//!
//! ```text
//! C answers X's Fence e9 ── C loses its disk ── E fences A and B with e8, rebuilds C ── B answers X's Fence e9
//! ```
//! X now has answers from B and C, a majority. Yet E can still commit with A and the rebuilt C,
//! which has forgotten its promise to X. So unless every voter answered, an answer counts only if
//! its replica confirms *after the last answer arrived* that it still keeps the promise, on the
//! same disk. With answers from all voters no quorum is left for another owner.

use std::collections::BTreeMap;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{DiskId, Epoch, Lsn, Position};

use super::choose_log;
use crate::fencing::FenceAnswer;
use crate::quorum::Voters;

/// A fence that a quorum has answered: the candidate may adopt a log and open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fenced {
    /// The replica whose log is adopted.
    pub adopt: usize,
    /// The end of that log. Read it up to exactly this position.
    pub last: Position,
    /// The highest committed lsn in the answers.
    pub committed: Lsn,
    /// The voters of the adopted log.
    pub voters: Voters,
    /// The replicas whose replaced disks the new owner may rebuild.
    pub rejoin: Vec<(usize, DiskId)>,
}

/// The state of a round.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FenceOutcome {
    /// Wait for more answers.
    Pending,
    /// Ask these replicas whether they keep the promise ([`FenceRound::on_confirmed`]).
    Confirm(Vec<usize>),
    /// The fence is won.
    Won(Fenced),
    /// Too many replicas refused. Wait for a random time, then try with an epoch above this.
    Lost {
        /// The highest epoch promised.
        promised: Epoch,
    },
}

#[derive(Clone, Debug)]
struct Answered {
    disk: DiskId,
    answer: FenceAnswer,
    voters: Option<Voters>,
    confirmed: bool,
}

/// The answers to one candidate's fence of one epoch.
#[derive(Clone, Debug)]
pub struct FenceRound {
    epoch: Epoch,
    expected: Voters,
    answers: BTreeMap<usize, Answered>,
    refused: BTreeMap<usize, Epoch>,
    rejoining: Vec<(usize, DiskId)>,
}

impl FenceRound {
    /// A round that is about to begin. `expected` are the voters by the candidate's range map.
    /// `rejoining` are the replicas with replaced disks that it knows of **before** it sends the
    /// first `Fence`.
    pub fn new(epoch: Epoch, expected: Voters, rejoining: Vec<(usize, DiskId)>) -> Self {
        Self {
            epoch,
            expected,
            answers: BTreeMap::new(),
            refused: BTreeMap::new(),
            rejoining,
        }
    }

    /// The epoch of the fence.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// A replica has given its promise, on this disk. `voters` are those that its log names last.
    /// `None` if it names none: it is empty, or is still being copied from the base of another.
    pub fn on_answer(&mut self, replica: usize, disk: DiskId, answer: FenceAnswer, voters: Option<Voters>) {
        self.answers.insert(
            replica,
            Answered {
                disk,
                answer,
                voters,
                confirmed: false,
            },
        );
        // Only confirmations from after the last answer count.
        for other in self.answers.values_mut() {
            other.confirmed = false;
        }
    }

    /// A replica has refused because it promised this epoch before (zero for one that is being
    /// rebuilt).
    pub fn on_refused(&mut self, replica: usize, promised: Epoch) {
        self.answers.remove(&replica);
        self.refused.insert(replica, promised);
    }

    /// A replica answers [`FenceOutcome::Confirm`] with the epoch that it promises and its disk
    /// (`None` while it is being rebuilt).
    pub fn on_confirmed(&mut self, replica: usize, promised: Epoch, disk: Option<DiskId>) {
        let Some(answered) = self.answers.get_mut(&replica) else {
            return;
        };
        if promised == self.epoch && disk == Some(answered.disk) {
            answered.confirmed = true;
        } else {
            self.on_refused(replica, promised);
        }
    }

    /// The voters of the best log so far. The candidate must send its `Fence` to them. `None` if
    /// that log is a part of a copy: a quorum has a better one.
    pub fn voters(&self) -> Option<&Voters> {
        let best = self.best().filter(|_| !is_broken(Rule::AdoptedVoters));
        match best {
            Some((_, best)) if best.answer.last != Position::START => best.voters.as_ref(),
            // A stream that has never had an entry has never moved.
            _ => Some(&self.expected),
        }
    }

    /// The state of the round.
    pub fn outcome(&self) -> FenceOutcome {
        let Some(voters) = self.voters() else {
            return FenceOutcome::Pending;
        };
        if !voters.is_quorum(|voter| !self.refused.contains_key(&voter)) {
            let promised = self.refused.values().copied().max().unwrap_or_default();
            return FenceOutcome::Lost {
                promised: promised.max(self.epoch),
            };
        }
        let has_answered = |voter: usize| self.answers.contains_key(&voter);
        let has_confirmed = |voter: usize| {
            self.answers
                .get(&voter)
                .is_some_and(|answered| answered.confirmed)
        };
        if !voters.is_quorum(has_answered) {
            return FenceOutcome::Pending;
        }
        if !voters.all().all(has_answered) && !voters.is_quorum(has_confirmed) {
            let open = voters
                .all()
                .filter(|voter| has_answered(*voter) && !has_confirmed(*voter));
            return FenceOutcome::Confirm(open.collect());
        }
        self.won(voters)
    }

    /// The answer with the log to adopt. It may be a learner's.
    fn best(&self) -> Option<(usize, &Answered)> {
        let logs = self.answers.iter();
        let logs: Vec<_> = logs
            .map(|(replica, answered)| (*replica, answered.answer.last))
            .collect();
        let best = choose_log(&logs, 1)?;
        Some((best, self.answers.get(&best)?))
    }

    fn won(&self, voters: &Voters) -> FenceOutcome {
        let Some((adopt, best)) = self.best() else {
            return FenceOutcome::Pending;
        };
        let committed = self.answers.values().map(|answered| answered.answer.committed);
        // No promise of a learner's lost disk can count any more: a quorum without it has answered.
        let may_rebuild = |replica: usize| {
            let mut others = voters.all().filter(|other| *other != replica);
            let is_safe = !voters.contains(replica) || others.all(|other| self.answers.contains_key(&other));
            is_safe && !self.answers.contains_key(&replica)
        };
        let rejoining = self.rejoining.iter().copied();
        FenceOutcome::Won(Fenced {
            adopt,
            last: best.answer.last,
            committed: committed.max().unwrap_or_default(),
            voters: voters.clone(),
            rejoin: rejoining.filter(|(replica, _)| may_rebuild(*replica)).collect(),
        })
    }
}
