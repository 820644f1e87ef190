//! The positions that the replicas of shards have in their checkpoints. Kept in memory only: after
//! a restart nothing is trimmed until all have reported again.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Lsn, MemberState, NodeName, Replica, ReplicaId, StreamId};
use tokio::time::Instant;

type Lsns = BTreeMap<StreamId, Lsn>;

#[derive(Default)]
struct CountedNode {
    replicas: BTreeMap<ReplicaId, CountedReplica>,
    last_report: Option<Instant>,
}

#[derive(Default)]
struct CountedReplica {
    is_joining: bool,
    /// The last entry of each stream in its checkpoint, as far as this log confirms it.
    held: Lsns,
}

/// The replicas for which entries are kept.
#[derive(Default)]
pub struct Checkpoints {
    by_node: BTreeMap<NodeName, CountedNode>,
    /// The storage nodes that do not understand deletions of key ranges.
    outdated: BTreeSet<NodeName>,
    /// The last entry of each stream that a pass of the trimmer was allowed to remove. A pass under
    /// way does not wait for a replica that joins meanwhile.
    released: Lsns,
    /// What all but the joining replicas held at the last pass. A newly placed replica can copy
    /// that much, so it counts as holding it. Otherwise nothing would be trimmed while shards move.
    copyable: Lsns,
}

impl Checkpoints {
    /// These storage nodes have one replica each, and none has reported yet.
    pub fn new(storage: &[NodeName]) -> Self {
        let configured = |node: &NodeName| {
            let counted = CountedNode {
                replicas: [(ReplicaId::CONFIGURED, CountedReplica::default())].into(),
                last_report: None,
            };
            (node.clone(), counted)
        };
        Self {
            by_node: storage.iter().map(configured).collect(),
            ..Self::default()
        }
    }

    /// The storage nodes, also those without a replica.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeName> {
        self.by_node.keys()
    }

    /// Whether this is one of the storage nodes.
    pub fn counts(&self, node: &NodeName) -> bool {
        self.by_node.contains_key(node)
    }

    pub(super) fn counts_replica(&self, node: &NodeName, replica: ReplicaId) -> bool {
        self.replica(node, replica).is_some()
    }

    fn replica(&self, node: &NodeName, replica: ReplicaId) -> Option<&CountedReplica> {
        self.by_node.get(node)?.replicas.get(&replica)
    }

    fn replicas(&self) -> impl Iterator<Item = &CountedReplica> {
        self.by_node.values().flat_map(|node| node.replicas.values())
    }

    /// Keeps entries for exactly these replicas of these storage nodes from now on.
    pub fn count_only(&mut self, storage: impl Iterator<Item = (Vec<Replica>, NodeName)>) {
        let mut before = std::mem::take(&mut self.by_node);
        for (replicas, name) in storage {
            let mut node = before.remove(&name).unwrap_or_default();
            let mut known = std::mem::take(&mut node.replicas);
            for replica in replicas {
                let held = match known.remove(&replica.id) {
                    Some(known) => known.held,
                    None if replica.id == ReplicaId::CONFIGURED => Lsns::new(),
                    None => self.copyable.clone(),
                };
                let is_joining = replica.state == MemberState::Joining;
                node.replicas
                    .insert(replica.id, CountedReplica { is_joining, held });
            }
            self.by_node.insert(name, node);
        }
        self.outdated.retain(|node| self.by_node.contains_key(node));
    }

    /// Notes that the trimmer may remove a stream's entries up to this one.
    pub fn release(&mut self, stream: StreamId, lsn: Lsn) {
        let released = self.released.entry(stream).or_default();
        *released = lsn.max(*released);
        let sources = self.replicas().filter(|replica| !replica.is_joining);
        if let Some(lowest) = lowest(sources, stream) {
            self.copyable.insert(stream, lowest);
        }
    }

    /// The last entry that may be trimmed without another report of this replica.
    pub(super) fn unprotected(&self, node: &NodeName, replica: ReplicaId, stream: StreamId) -> Lsn {
        let held = self
            .replica(node, replica)
            .and_then(|replica| replica.held.get(&stream));
        held.max(self.released.get(&stream)).copied().unwrap_or_default()
    }

    /// The last entry that all replicas have. `None` until all have reported, or if there are none.
    pub fn of_all(&self, stream: StreamId) -> Option<Lsn> {
        if is_broken(Rule::PlacedReplicas) {
            let nodes = self.by_node.values();
            let configured = nodes.filter_map(|node| node.replicas.get(&ReplicaId::CONFIGURED));
            let mut configured = configured.peekable();
            return match configured.peek().is_some() {
                true => lowest(configured, stream),
                false => Some(self.highest(stream)),
            };
        }
        lowest(self.replicas(), stream)
    }

    /// The last entry that any replica has. It is committed, even if this node does not know that
    /// yet.
    pub fn highest(&self, stream: StreamId) -> Lsn {
        let held = self.replicas().filter_map(|replica| replica.held.get(&stream));
        held.max().copied().unwrap_or_default()
    }

    /// The storage nodes that do not understand deletions of key ranges.
    pub fn outdated(&self) -> &BTreeSet<NodeName> {
        &self.outdated
    }

    /// How long ago each storage node has last reported, if it has.
    pub fn silences(&self, now: Instant) -> impl Iterator<Item = (&NodeName, Duration)> {
        let nodes = self.by_node.iter();
        nodes.filter_map(move |(name, node)| Some((name, now.saturating_duration_since(node.last_report?))))
    }

    pub(super) fn heard(&mut self, node: &NodeName, deletes_ranges: bool, now: Instant) {
        match deletes_ranges {
            true => self.outdated.remove(node),
            false => self.outdated.insert(node.clone()),
        };
        if let Some(node) = self.by_node.get_mut(node) {
            node.last_report = Some(now);
        }
    }

    pub(super) fn note(&mut self, node: &NodeName, replica: ReplicaId, stream: StreamId, lsn: Lsn) {
        let node = self.by_node.get_mut(node);
        if let Some(replica) = node.and_then(|node| node.replicas.get_mut(&replica)) {
            let highest = replica.held.entry(stream).or_default();
            *highest = lsn.max(*highest);
        }
    }
}

fn lowest<'a>(replicas: impl Iterator<Item = &'a CountedReplica>, stream: StreamId) -> Option<Lsn> {
    replicas.map(|replica| replica.held.get(&stream).copied()).min()?
}

#[cfg(test)]
mod tests {
    use meridian_types::KeyRange;

    use super::*;

    const STREAM: StreamId = StreamId(1);
    const FIRST: ReplicaId = ReplicaId::CONFIGURED;

    #[test]
    fn the_lowest_report_counts_and_reports_never_fall() {
        let (first, second) = (NodeName::from("s1"), NodeName::from("s2"));
        let mut checkpoints = Checkpoints::new(&[first.clone(), second.clone()]);
        checkpoints.note(&first, FIRST, STREAM, Lsn(5));
        assert_eq!(
            (checkpoints.of_all(STREAM), checkpoints.highest(STREAM)),
            (None, Lsn(5))
        );
        checkpoints.note(&second, FIRST, STREAM, Lsn(3));
        checkpoints.note(&second, FIRST, STREAM, Lsn(2));
        checkpoints.note(&NodeName::from("s3"), FIRST, STREAM, Lsn(1));
        assert_eq!(checkpoints.of_all(STREAM), Some(Lsn(3)));
        assert_eq!(checkpoints.of_all(StreamId(2)), None);
        assert_eq!(
            Checkpoints::new(&[]).of_all(STREAM),
            None,
            "without replicas nothing is trimmed"
        );
    }

    #[test]
    fn trimming_advances_although_some_replica_is_always_being_copied() {
        let node = NodeName::from("s");
        let mut checkpoints = Checkpoints::new(std::slice::from_ref(&node));
        let replica = |id, state| Replica {
            node: node.clone(),
            id: ReplicaId(id),
            keys: KeyRange::all(),
            state,
        };
        for round in 1..4 {
            checkpoints.note(&node, FIRST, STREAM, Lsn(round * 100));
            checkpoints.release(STREAM, Lsn(0));
            let replicas = vec![
                replica(0, MemberState::Active),
                replica(round, MemberState::Joining),
            ];
            checkpoints.count_only([(replicas, node.clone())].into_iter());
            checkpoints.note(&node, FIRST, STREAM, Lsn(round * 100 + 50));
            assert_eq!(checkpoints.of_all(STREAM), Some(Lsn(round * 100)));
        }
    }
}
