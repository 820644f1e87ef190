//! A random journal: three nodes that crash and lose disks, candidates that replace one another,
//! and a network that loses, repeats and reorders messages. It drives the real `ReplicaLog`,
//! `FenceRound` and `Replication`, and checks I7 and I8. [`moves`] adds nodes and changes the
//! voters.

mod moves;
mod node;
mod owner;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use meridian_protocol::fencing::{FenceAnswer, FenceRefusal};
use meridian_protocol::quorum::Voters;
use meridian_protocol::replication::Reply;
use meridian_types::{DiskId, Epoch, Lsn, Position};

use crate::rng::{Rng, for_each_seed};
use node::Node;
use owner::Candidate;

pub const REPLICAS: usize = 3;

/// An entry with its payload, a number that is used once. Some name the voters.
pub type Entry = (Position, u64, Option<Voters>);

/// An append, as it is sent.
#[derive(Clone, Debug)]
pub struct Append {
    pub epoch: Epoch,
    pub prev: Position,
    pub entries: Vec<Entry>,
    pub acked: Vec<Lsn>,
    pub voters: Voters,
    pub rejoin: Option<DiskId>,
}

#[derive(Clone, Debug)]
pub enum Message {
    Fence {
        node: usize,
        candidate: usize,
        epoch: Epoch,
    },
    Fenced {
        candidate: usize,
        node: usize,
        epoch: Epoch,
        disk: DiskId,
        answer: Result<FenceAnswer, FenceRefusal>,
        voters: Option<Voters>,
    },
    Confirm {
        node: usize,
        candidate: usize,
        epoch: Epoch,
    },
    Confirmed {
        candidate: usize,
        node: usize,
        epoch: Epoch,
        promised: Epoch,
        disk: Option<DiskId>,
    },
    Append {
        node: usize,
        candidate: usize,
        append: Append,
    },
    Replied {
        candidate: usize,
        node: usize,
        epoch: Epoch,
        reply: Reply,
    },
}

/// Every entry that some node ever knew to be committed.
#[derive(Default)]
pub struct Oracle {
    committed: BTreeMap<Lsn, Entry>,
}

impl Oracle {
    /// A node knows this entry to be committed (I7, I8).
    pub fn note(&mut self, who: &str, entry: &Entry) {
        let known = &*self.committed.entry(entry.0.lsn).or_insert_with(|| entry.clone());
        assert_eq!(known, entry, "I7/I8: {who} knows another entry to be committed");
    }

    fn highest(&self) -> Lsn {
        self.committed.keys().next_back().copied().unwrap_or_default()
    }
}

struct World {
    rng: Rng,
    nodes: Vec<Node>,
    candidates: Vec<Candidate>,
    network: Vec<Message>,
    /// Messages that arrive much later, after whole takeovers.
    delayed: Vec<Message>,
    oracle: Oracle,
    highest_epoch: u64,
    values: u64,
    disks: u128,
    steps_per_fault: usize,
    most_entries: usize,
    /// The keys of the stream went to another stream after this entry was committed.
    end: Option<Lsn>,
    successor_epoch: u64,
    /// For each node, the last entry that an owner knew it to have persisted.
    acked: Vec<Position>,
    /// The voters by each version of the range map. A candidate may know any of them.
    mapped: Vec<Voters>,
    loses_disks: bool,
}

impl World {
    fn new(seed: u64) -> Self {
        Self::with_nodes(seed, REPLICAS)
    }

    fn with_nodes(seed: u64, count: usize) -> Self {
        let nodes = (0..count)
            .map(|index| Node::new(index, node::disk(index as u128 + 1)))
            .collect();
        let candidates = (0..3).map(Candidate::new).collect();
        Self {
            rng: Rng::new(seed),
            nodes,
            candidates,
            network: Vec::new(),
            delayed: Vec::new(),
            oracle: Oracle::default(),
            highest_epoch: 0,
            values: 0,
            disks: count as u128,
            steps_per_fault: [8, 20, 60][seed as usize % 3],
            most_entries: [1, 2, 6][seed as usize / 3 % 3],
            end: None,
            successor_epoch: 0,
            acked: vec![Position::START; count],
            mapped: vec![Voters::of(0..REPLICAS)],
            loses_disks: true,
        }
    }

    fn note_acked(&mut self) {
        for (epoch, acked) in self.candidates.iter().filter_map(Candidate::acked) {
            for ((known, lsn), node) in self.acked.iter_mut().zip(acked).zip(&self.nodes) {
                node.remembers(epoch, lsn);
                *known = Position { epoch, lsn }.max(*known);
            }
        }
        for (known, node) in self.acked.iter().zip(&self.nodes) {
            node.remembers(known.epoch, known.lsn);
        }
    }

    fn step(&mut self) {
        self.note_acked();
        if !self.delayed.is_empty() && self.rng.one_in(60) {
            let late = self.delayed.swap_remove(self.rng.below(self.delayed.len()));
            self.network.push(late);
        }
        if self.rng.one_in(self.steps_per_fault) {
            return self.fault();
        }
        match self.rng.below(100) {
            0..50 => (0..1 + self.rng.below(4)).for_each(|_| self.deliver(true)),
            50..70 => {
                let node = self.rng.below(self.nodes.len());
                self.sync(node);
            }
            70..78 => self.append(),
            78..90 => self.send(),
            90..95 => (0..3).for_each(|candidate| self.learn(candidate)),
            // Sometimes a candidate notices that there is no owner, or that its fence gets no
            // answers.
            _ if self.candidates.iter().all(Candidate::is_idle) => self.begin_fence(),
            _ if self.candidates.iter().any(Candidate::is_owner) || !self.rng.one_in(10) => {}
            _ => self.begin_fence(),
        }
    }

    fn fault(&mut self) {
        match self.rng.below(10) {
            0..2 => self.lose(),
            2..4 => self.crash_node(),
            4 => self.wipe_node(),
            5..8 => self.begin_fence(),
            8 => self.disconnect(),
            _ => {
                let candidate = self.rng.below(self.candidates.len());
                self.candidates[candidate].crash();
            }
        }
    }

    /// Seals the stream after a disk was replaced, or has a candidate fence its successor.
    fn use_successor(&mut self) {
        match self.end {
            None if self.rng.one_in(40) && self.oracle.highest() > Lsn(0) => {
                self.end = Some(self.oracle.highest())
            }
            None => {}
            Some(end) => {
                self.successor_epoch += 1;
                let node = self.rng.below(self.nodes.len());
                self.nodes[node].fence_successor(Epoch(self.successor_epoch), end);
            }
        }
    }

    fn deliver(&mut self, faults: bool) {
        if self.network.is_empty() {
            return;
        }
        let index = self.rng.below(self.network.len());
        if faults && self.rng.one_in(25) {
            let late = self.network.swap_remove(index);
            self.delayed.push(late);
            return;
        }
        let message = if faults && self.rng.one_in(16) {
            self.network[index].clone()
        } else {
            self.network.swap_remove(index)
        };
        match message {
            Message::Fence {
                node,
                candidate,
                epoch,
            } => self.nodes[node].on_fence(candidate, epoch),
            Message::Confirm {
                node,
                candidate,
                epoch,
            } => {
                let confirmed = self.nodes[node].on_confirm(candidate, epoch);
                self.network.push(confirmed);
            }
            Message::Append {
                node,
                candidate,
                append,
            } => {
                if let Some(reply) = self.nodes[node].on_append(candidate, append) {
                    self.network.push(reply);
                }
            }
            Message::Fenced { candidate, .. }
            | Message::Confirmed { candidate, .. }
            | Message::Replied { candidate, .. } => {
                let out = self.candidates[candidate].on_message(message, &mut self.oracle);
                self.network.extend(out);
            }
        }
    }

    fn lose(&mut self) {
        if !self.network.is_empty() {
            let index = self.rng.below(self.network.len());
            self.network.swap_remove(index);
        }
    }

    fn sync(&mut self, node: usize) {
        let out = self.nodes[node].sync(&mut self.oracle);
        self.network.extend(out);
    }

    fn crash_node(&mut self) {
        let node = self.rng.below(self.nodes.len());
        let survive = self.rng.next();
        self.nodes[node].crash(survive);
    }

    /// Only one lost disk at a time: three nodes do not survive two.
    fn wipe_node(&mut self) {
        if self.loses_disks && self.nodes.iter().all(|node| !node.is_rejoining()) {
            self.disks += 1;
            let node = self.rng.below(self.nodes.len());
            self.nodes[node].wipe(node::disk(self.disks));
        }
    }

    fn begin_fence(&mut self) {
        let candidate = self.rng.below(self.candidates.len());
        // Sometimes the epoch is too low, sometimes another candidate uses the same.
        let epoch = (self.highest_epoch + self.rng.below(4) as u64)
            .saturating_sub(1)
            .max(1);
        self.fence_with(candidate, epoch);
    }

    fn fence_with(&mut self, candidate: usize, epoch: u64) {
        self.highest_epoch = self.highest_epoch.max(epoch);
        let rejoining = self
            .nodes
            .iter()
            .filter_map(|node| node.rejoining().map(|disk| (node.index(), disk)))
            .collect();
        let expected = self.mapped[epoch as usize % self.mapped.len()].clone();
        let out = self.candidates[candidate].begin(Epoch(epoch), expected, rejoining);
        self.network.extend(out);
    }

    /// Usually returns an owner, if there is one.
    fn likely_owner(&mut self) -> usize {
        let owners: Vec<usize> = (0..3)
            .filter(|index| self.candidates[*index].is_owner())
            .collect();
        if owners.is_empty() {
            self.rng.below(3)
        } else {
            owners[self.rng.below(owners.len())]
        }
    }

    fn append(&mut self) {
        let candidate = self.likely_owner();
        self.values += 1;
        self.candidates[candidate].append(self.values);
    }

    fn send(&mut self) {
        let candidate = self.likely_owner();
        for _ in 0..2 {
            let node = self.rng.below(self.nodes.len());
            let at_most = self.rng.below(self.most_entries + 1);
            let out = self.candidates[candidate].send(node, at_most);
            self.network.extend(out);
        }
    }

    fn disconnect(&mut self) {
        let candidate = self.rng.below(self.candidates.len());
        let node = self.rng.below(self.nodes.len());
        self.candidates[candidate].disconnect(node);
    }

    /// A candidate that won its fence reads the log that it adopts.
    fn learn(&mut self, candidate: usize) {
        self.values += 1;
        self.candidates[candidate].adopt(&self.nodes, self.values);
    }

    /// The faults end: one more takeover must succeed, have everything that was committed, and
    /// inform every node.
    fn heal(&mut self) {
        self.network.clear();
        for candidate in &mut self.candidates {
            candidate.crash();
        }
        for node in 0..self.nodes.len() {
            self.sync(node);
        }
        self.network.clear();
        let epoch = self.highest_epoch + 1;
        self.fence_with(0, epoch);
        for _ in 0..400 {
            while !self.network.is_empty() {
                self.deliver(false);
            }
            for node in 0..self.nodes.len() {
                self.sync(node);
            }
            self.learn(0);
            self.candidates[0].set_replicas(&Vec::from_iter(0..self.nodes.len()));
            for node in 0..self.nodes.len() {
                let out = self.candidates[0].send(node, 3);
                self.network.extend(out);
            }
        }
        let end = self.candidates[0].check_log(&self.oracle.committed);
        assert_eq!(self.oracle.highest(), end, "the last owner commits its whole log");
        // In a joint configuration, the fence may be won before all others have answered.
        let is_awaited = |node: &&Node| self.nodes.len() == REPLICAS || !node.is_rejoining();
        for node in self.nodes.iter().filter(is_awaited) {
            assert!(
                !node.is_rejoining(),
                "a healthy owner rebuilds node {}",
                node.index()
            );
            assert_eq!(
                node.committed(),
                end,
                "R15: node {} learns that all is committed",
                node.index()
            );
        }
    }
}

#[test]
fn committed_entries_stay_and_are_unique() {
    for_each_seed(200, |seed| {
        let mut world = World::new(seed);
        for _ in 0..1_500 {
            world.step();
        }
        world.heal();
    });
}

/// Votes of a replaced disk in a stream that it has not seen.
#[test]
fn a_replaced_disk_votes_only_in_younger_streams() {
    #[cfg(feature = "mutation")]
    crate::broken_rules::arm();
    let voted = AtomicUsize::new(0);
    for_each_seed(400, |seed| {
        let mut world = World::new(seed);
        for _ in 0..1_500 {
            world.step();
            if world.rng.one_in(10) {
                world.use_successor();
            }
        }
        let at_once = world.nodes.iter().map(|node| node.voted_at_once).sum();
        voted.fetch_add(at_once, Ordering::Relaxed);
    });
    assert!(voted.into_inner() > 20, "the model is idle");
}

#[test]
fn the_model_commits_rebuilds_and_takes_over() {
    let (mut committed, mut epochs, mut rebuilt) = (0, 0, 0);
    for seed in 0..30 {
        let mut world = World::new(seed);
        (0..1_500).for_each(|_| world.step());
        let entries = &world.oracle.committed;
        committed += entries.len();
        epochs += entries
            .values()
            .map(|entry| entry.0.epoch)
            .collect::<BTreeSet<_>>()
            .len();
        rebuilt += world.nodes.iter().map(|node| node.rebuilt).sum::<usize>();
    }
    let seen = format!("{committed} entries of {epochs} epochs, {rebuilt} disks rebuilt");
    println!("{seen}");
    assert!(
        committed > 300 && epochs > 50 && rebuilt > 15,
        "{seen}: the model is idle"
    );
}
