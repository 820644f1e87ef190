//! Moves a stream to other voters while its owner serves (R32).
//!
//! ```text
//! old ── the new replicas hold a fresh record ──> old and new jointly ── committed ──> new ── committed ──> arrived
//! ```
//! Voters count from the moment at which the owner appends the record that names them. The quorums
//! of two successive configurations overlap, and a step begins only when a record of this owner
//! with the present voters is committed. So two owners never find disjoint quorums.
//!
//! A minority of the old voters may be dead during a move. A former voter keeps its promise and its
//! last lease, and trims the rest. So a majority of former voters leads a candidate with an old map
//! to the next ones.

use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Lsn, Timestamp};

use crate::quorum::Voters;
use crate::replication::Replication;

/// New replicas have caught up if they hold a record this soon after its commit. The joint
/// configuration delays commits by about as much at most.
const MAX_LAG: Duration = Duration::from_millis(500);

/// What the owner does next for a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing, until a replica answers.
    Wait,
    /// It appends a record that names [`Replication::voters`], before any other.
    Record,
    /// Nothing more: a record of this move has committed the target as the only voters.
    Arrived,
}

/// One owner's move of its stream. It can be replaced by another at any time.
#[derive(Clone, Debug)]
pub struct Move {
    target: Voters,
    /// The last record of this move.
    record: Option<Lsn>,
    /// When that was found committed.
    committed_at: Option<Timestamp>,
}

impl Move {
    /// A move to these replicas. The owner must send them its log ([`Replication::set_replicas`]).
    pub fn to(target: impl IntoIterator<Item = usize>) -> Self {
        Self {
            target: Voters::of(target),
            record: None,
            committed_at: None,
        }
    }

    /// Takes the next step, if one is due.
    pub fn advance(&mut self, replication: &mut Replication, now: Timestamp) -> Step {
        let Some(record) = self.record else {
            return self.next_record(replication);
        };
        if replication.committed() < record {
            return Step::Wait;
        }
        if *replication.voters() == self.target {
            return Step::Arrived;
        }
        let committed_at = *self.committed_at.get_or_insert(now);
        if !replication.voters().is_joint() {
            if !self.has_reached_target(replication, record) {
                return Step::Wait;
            }
            if now.since(committed_at) > MAX_LAG {
                // The log has grown meanwhile: measure again.
                return self.next_record(replication);
            }
        }
        let next = self.after(replication.voters());
        replication.set_voters(next);
        self.next_record(replication)
    }

    fn next_record(&mut self, replication: &Replication) -> Step {
        self.record = Some(replication.last().lsn.next());
        self.committed_at = None;
        Step::Record
    }

    /// Whether a majority of the target holds the record, and every replica that is to begin
    /// voting.
    fn has_reached_target(&self, replication: &Replication, record: Lsn) -> bool {
        let holds = |replica: usize| replication.matched(replica) >= record;
        let mut added = self
            .target
            .all()
            .filter(|replica| !replication.voters().contains(*replica));
        added.all(holds) && self.target.is_quorum(holds)
    }

    /// The configuration that follows. A joint one ends with either of its sets, also if the target
    /// is a third.
    fn after(&self, voters: &Voters) -> Voters {
        if is_broken(Rule::JointVoters) || voters.current() == self.target.current() {
            self.target.clone()
        } else if voters.is_joint() {
            Voters::of(voters.next().iter().copied())
        } else {
            Voters::joint(voters.all(), self.target.all())
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_types::Epoch;

    use super::*;
    use crate::EpochRuns;
    use crate::replication::Reply;

    /// An owner with the voters 0, 1 and 2, and the learners 3 and 4.
    struct Owner {
        replication: Replication,
        moving: Move,
        now: Timestamp,
    }

    impl Owner {
        fn moving_to(target: [usize; 3]) -> Self {
            let mut replication = Replication::new(Epoch(1), EpochRuns::new(), Voters::of(0..3), &[]);
            replication.set_replicas(&[3, 4]);
            replication.append();
            Self {
                replication,
                moving: Move::to(target),
                now: Timestamp(1),
            }
        }

        /// The next step after these replicas have acknowledged the whole log.
        fn after(&mut self, replicas: &[usize]) -> Step {
            for replica in replicas {
                let matched = Reply::Matched(self.replication.last());
                self.replication.on_reply(*replica, Epoch(1), matched);
            }
            let step = self.moving.advance(&mut self.replication, self.now);
            if step == Step::Record {
                self.replication.append();
            }
            step
        }
    }

    #[test]
    fn a_move_needs_both_majorities_but_not_a_dead_old_voter() {
        let mut owner = Owner::moving_to([2, 3, 4]);
        assert_eq!(owner.after(&[]), Step::Record);
        assert_eq!(owner.after(&[3, 4]), Step::Wait, "learners commit nothing");
        assert_eq!(owner.after(&[0, 1]), Step::Record);
        assert_eq!(*owner.replication.voters(), Voters::joint(0..3, 2..5));
        assert_eq!(owner.after(&[0, 1, 3]), Step::Wait);
        assert_eq!(owner.after(&[4]), Step::Record);
        assert_eq!(
            owner.after(&[0, 1, 3]),
            Step::Wait,
            "former voters commit nothing"
        );
        assert_eq!(owner.after(&[4]), Step::Arrived);
    }

    #[test]
    fn a_slow_replica_stays_a_learner_until_it_keeps_up() {
        let mut owner = Owner::moving_to([0, 1, 3]);
        owner.after(&[]);
        assert_eq!(owner.after(&[0, 1, 2]), Step::Wait);
        owner.now = owner.now.saturating_add(MAX_LAG * 2);
        assert_eq!(owner.after(&[3]), Step::Record);
        assert!(!owner.replication.voters().is_joint());
        assert_eq!(owner.after(&[0, 1, 3]), Step::Record);
        assert!(owner.replication.voters().is_joint());
    }

    #[test]
    fn a_cancelled_move_returns_from_the_joint_configuration() {
        let mut owner = Owner::moving_to([2, 3, 4]);
        owner.after(&[]);
        owner.after(&[0, 1, 3, 4]);
        owner.moving = Move::to(0..3);
        assert_eq!(owner.after(&[]), Step::Record);
        assert_eq!(
            owner.after(&[0, 1]),
            Step::Wait,
            "the joint record must commit first"
        );
        assert_eq!(owner.after(&[3, 4]), Step::Record);
        assert_eq!(owner.after(&[0, 1]), Step::Arrived);
    }
}
