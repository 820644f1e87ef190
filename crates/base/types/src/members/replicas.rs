//! Placement: which storage node holds a replica of which shard.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use super::{Member, MemberState, Members};
use crate::{Key, KeyRange, NodeName, ReplicaId, Role};

/// A copy of one shard on one node, with its own store and checkpoint. Only its state changes, as
/// that of a member does: shards move, split or merge by new replicas, after which the old leave.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The storage node.
    pub node: NodeName,
    /// Never used again on that node.
    pub id: ReplicaId,
    /// The keys of the shard.
    pub keys: KeyRange,
    /// Only an active replica is sent reads.
    pub state: MemberState,
}

/// The replicas of the nodes whose shards the cluster places.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// A storage node that is absent has one replica, [`ReplicaId::CONFIGURED`], with its own keys
    /// and state. Removed replicas are left out.
    pub nodes: BTreeMap<NodeName, Vec<Replica>>,
    /// The highest id that was given to a replica.
    pub last_id: ReplicaId,
    /// The first key of each shard but the first. A listed replica holds one shard, several
    /// adjacent ones after a split, or a part of one after a merge.
    pub borders: BTreeSet<Key>,
}

impl Placement {
    /// The keys of all shards, in order.
    pub fn shards(&self) -> Vec<KeyRange> {
        let starts = [Key::default()].into_iter().chain(self.borders.iter().cloned());
        let ends = self.borders.iter().cloned().map(Some).chain([None]);
        starts
            .zip(ends)
            .map(|(start, end)| KeyRange { start, end })
            .collect()
    }

    /// The keys of the shard that holds this one.
    pub fn shard_of(&self, key: &Key) -> KeyRange {
        let mut before = self.borders.range::<Key, _>(..=key);
        let mut after = self
            .borders
            .range::<Key, _>((Bound::Excluded(key), Bound::Unbounded));
        KeyRange {
            start: before.next_back().cloned().unwrap_or_default(),
            end: after.next().cloned(),
        }
    }
}

impl Member {
    /// Whether it is a storage node whose keys were not set by hand.
    pub fn is_placed(&self) -> bool {
        self.has(Role::Storage) && self.keys == KeyRange::all()
    }

    /// Whether it may get further replicas.
    pub fn takes_shards(&self) -> bool {
        self.is_placed() && self.state < MemberState::Leaving
    }
}

impl Members {
    /// The keys of each active replica of a member.
    pub fn active_keys<'a>(&'a self, member: &'a Member) -> impl Iterator<Item = &'a KeyRange> {
        let listed = self.placement.nodes.get(&member.name);
        let configured = (listed.is_none() && member.serves(Role::Storage)).then_some(&member.keys);
        let listed = listed.filter(|_| member.state != MemberState::Removed);
        let replicas = listed.into_iter().flatten();
        let active = replicas.filter(|replica| replica.state == MemberState::Active);
        active.map(|replica| &replica.keys).chain(configured)
    }

    /// The replicas of all storage nodes that are not removed.
    pub fn replicas(&self) -> Vec<Replica> {
        let storage = self.present().filter(|node| node.has(Role::Storage));
        storage.flat_map(|node| self.replicas_of(&node.name)).collect()
    }

    /// The replicas of one node.
    pub fn replicas_of(&self, node: &NodeName) -> Vec<Replica> {
        let member = self.nodes.get(node);
        let Some(member) =
            member.filter(|node| node.has(Role::Storage) && node.state != MemberState::Removed)
        else {
            return Vec::new();
        };
        self.placement.nodes.get(node).cloned().unwrap_or_else(|| {
            vec![Replica {
                node: node.clone(),
                id: ReplicaId::CONFIGURED,
                keys: member.keys.clone(),
                state: member.state,
            }]
        })
    }
}
