//! A candidate, and the owner if it wins: the real `FenceRound` and `Replication`.

use std::collections::{BTreeMap, BTreeSet};

use meridian_protocol::EpochRuns;
use meridian_protocol::quorum::Voters;
use meridian_protocol::reconfiguration::{Move, Step};
use meridian_protocol::replication::{Replication, Standing};
use meridian_protocol::takeover::{FenceOutcome, FenceRound, Fenced};
use meridian_types::{DiskId, Epoch, Lsn, Position, Timestamp};

use super::node::{Node, refused_epoch};
use super::{Append, Entry, Message, Oracle};

struct Owner {
    replication: Replication,
    content: Vec<Entry>,
    moving: Option<Move>,
}

impl Owner {
    fn append(&mut self, value: u64, names_voters: bool) {
        let voters = names_voters.then(|| self.replication.voters().clone());
        self.content.push((self.replication.append(), value, voters));
    }
}

/// The end of each node's log, where it has answered the fence.
type Lasts = [Option<Position>; 8];

enum State {
    Idle,
    Fencing(FenceRound, Lasts),
    Adopting(Epoch, Fenced, Lasts),
    Owner(Owner),
}

pub struct Candidate {
    index: usize,
    state: State,
    /// The nodes to which its last fence was sent.
    asked: BTreeSet<usize>,
    /// Breaks R32: it takes the voters of its range map for those of every log.
    pub trusts_map: bool,
    expected: Voters,
}

impl Candidate {
    pub fn new(index: usize) -> Self {
        Self {
            index,
            state: State::Idle,
            asked: BTreeSet::new(),
            trusts_map: false,
            expected: Voters::default(),
        }
    }

    pub fn is_idle(&self) -> bool {
        matches!(self.state, State::Idle)
    }

    pub fn is_owner(&self) -> bool {
        matches!(self.state, State::Owner(_))
    }

    /// How far each node has persisted the log in this owner's epoch, as it knows.
    pub fn acked(&self) -> Option<(Epoch, Vec<Lsn>)> {
        match &self.state {
            State::Owner(owner) => Some((owner.replication.epoch(), owner.replication.acked().collect())),
            _ => None,
        }
    }

    pub fn crash(&mut self) {
        self.state = State::Idle;
    }

    pub fn begin(&mut self, epoch: Epoch, expected: Voters, rejoining: Vec<(usize, DiskId)>) -> Vec<Message> {
        self.state = State::Fencing(
            FenceRound::new(epoch, expected.clone(), rejoining),
            Lasts::default(),
        );
        self.expected = expected;
        self.asked.clear();
        self.fence_voters()
    }

    /// Sends the fence to the voters of the best log that have not been asked yet.
    fn fence_voters(&mut self) -> Vec<Message> {
        let State::Fencing(round, _) = &self.state else {
            return Vec::new();
        };
        let (candidate, epoch) = (self.index, round.epoch());
        let voters = round.voters().into_iter().flat_map(Voters::all);
        let new = voters.filter(|node| self.asked.insert(*node));
        new.map(|node| Message::Fence {
            node,
            candidate,
            epoch,
        })
        .collect()
    }

    pub fn on_message(&mut self, message: Message, oracle: &mut Oracle) -> Vec<Message> {
        match (message, &mut self.state) {
            (
                Message::Fenced {
                    node,
                    epoch,
                    disk,
                    answer,
                    voters,
                    ..
                },
                State::Fencing(round, lasts),
            ) if epoch == round.epoch() => {
                match answer {
                    Ok(answer) => {
                        lasts[node] = Some(answer.last);
                        let voters = voters.map(|voters| {
                            if self.trusts_map {
                                self.expected.clone()
                            } else {
                                voters
                            }
                        });
                        round.on_answer(node, disk, answer, voters);
                    }
                    Err(refusal) => round.on_refused(node, refused_epoch(refusal)),
                }
                self.after_fence_answer()
            }
            (
                Message::Confirmed {
                    node,
                    epoch,
                    promised,
                    disk,
                    ..
                },
                State::Fencing(round, _),
            ) if epoch == round.epoch() => {
                round.on_confirmed(node, promised, disk);
                self.after_fence_answer()
            }
            (
                Message::Replied {
                    node, epoch, reply, ..
                },
                State::Owner(owner),
            ) => {
                if let Some(committed) = owner.replication.on_reply(node, epoch, reply) {
                    for entry in &owner.content[..committed.0 as usize] {
                        oracle.note(&format!("the owner of {epoch}"), entry);
                    }
                }
                if matches!(owner.replication.standing(), Standing::Deposed { .. }) {
                    self.state = State::Idle;
                }
                Vec::new()
            }
            _ => Vec::new(),
        }
    }

    fn after_fence_answer(&mut self) -> Vec<Message> {
        let State::Fencing(round, lasts) = &self.state else {
            return Vec::new();
        };
        let (candidate, epoch) = (self.index, round.epoch());
        match round.outcome() {
            FenceOutcome::Pending => self.fence_voters(),
            FenceOutcome::Lost { .. } => {
                self.state = State::Idle;
                Vec::new()
            }
            FenceOutcome::Confirm(nodes) => nodes
                .into_iter()
                .map(|node| Message::Confirm {
                    node,
                    candidate,
                    epoch,
                })
                .collect(),
            FenceOutcome::Won(fenced) => {
                self.state = State::Adopting(epoch, fenced, *lasts);
                Vec::new()
            }
        }
    }

    /// Reads the chosen log up to exactly the position in the answer, and opens.
    pub fn adopt(&mut self, nodes: &[Node], opened: u64) {
        let State::Adopting(epoch, fenced, lasts) = &self.state else {
            return;
        };
        let Some(content) = nodes[fenced.adopt].read(fenced.last) else {
            self.state = State::Idle;
            return;
        };
        let mut log = EpochRuns::new();
        for entry in &content {
            log.push(entry.0).expect("a log without gaps");
        }
        let mut replication = Replication::new(*epoch, log, fenced.voters.clone(), lasts);
        for (replica, disk) in &fenced.rejoin {
            replication.allow_rejoin(*replica, *disk);
        }
        let mut owner = Owner {
            replication,
            content,
            moving: None,
        };
        owner.append(opened, true);
        self.state = State::Owner(owner);
    }

    pub fn append(&mut self, value: u64) {
        if let State::Owner(owner) = &mut self.state {
            owner.append(value, false);
        }
    }

    pub fn set_replicas(&mut self, replicas: &[usize]) {
        if let State::Owner(owner) = &mut self.state {
            owner.replication.set_replicas(replicas);
        }
    }

    /// Begins a move, in place of the one under way if `replaces`.
    pub fn begin_move(&mut self, target: &[usize], replaces: bool) {
        if let State::Owner(owner) = &mut self.state
            && (replaces || owner.moving.is_none())
        {
            owner.replication.set_replicas(target);
            owner.moving = Some(Move::to(target.iter().copied()));
        }
    }

    /// Takes the next step of its move. Returns the voters when it has arrived.
    pub fn continue_move(&mut self, value: u64) -> Option<Voters> {
        let State::Owner(owner) = &mut self.state else {
            return None;
        };
        match owner
            .moving
            .as_mut()?
            .advance(&mut owner.replication, Timestamp::ZERO)
        {
            Step::Wait => {}
            Step::Record => owner.append(value, true),
            Step::Arrived => {
                owner.moving = None;
                return Some(owner.replication.voters().clone());
            }
        }
        None
    }

    pub fn send(&mut self, node: usize, at_most: usize) -> Option<Message> {
        let State::Owner(owner) = &mut self.state else {
            return None;
        };
        let outgoing = owner.replication.next_to_send(node, at_most)?;
        let from = outgoing.first.0 as usize - 1;
        let entries = owner.content[from..from + outgoing.count()].to_vec();
        let epoch = owner.replication.epoch();
        let acked = owner.replication.acked().collect();
        let append = Append {
            epoch,
            prev: outgoing.prev,
            entries,
            acked,
            voters: owner.replication.voters().clone(),
            rejoin: outgoing.rejoin,
        };
        Some(Message::Append {
            node,
            candidate: self.index,
            append,
        })
    }

    pub fn disconnect(&mut self, node: usize) {
        if let State::Owner(owner) = &mut self.state {
            owner.replication.on_disconnected(node);
        }
    }

    /// I7 for the last owner: it has everything that was ever committed, and has committed all its
    /// entries.
    pub fn check_log(&self, committed: &BTreeMap<Lsn, Entry>) -> Lsn {
        let State::Owner(owner) = &self.state else {
            panic!("without faults the takeover succeeds")
        };
        for (lsn, entry) in committed {
            assert_eq!(
                owner.content.get(lsn.0 as usize - 1),
                Some(entry),
                "I7: lost at {lsn}"
            );
        }
        assert_eq!(owner.replication.committed(), owner.replication.last().lsn);
        owner.replication.last().lsn
    }
}
