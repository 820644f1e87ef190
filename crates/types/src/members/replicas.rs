//! Placement: which storage node holds a replica of which shard.

use std::collections::BTreeMap;

use super::{MemberState, Members};
use crate::{KeyRange, NodeName, ReplicaId, Role};

/// A copy of one shard on one node, with its own store and checkpoint. Only its state changes, as
/// that of a member does: a shard moves or splits by new replicas, after which the old one leaves.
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
}

impl Members {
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
