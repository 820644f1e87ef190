//! Finds the replicas from whose checkpoints another one can be restored.

use std::fmt;

use meridian_rpc::Env;
use meridian_types::{MemberState, NodeName, Replica, ReplicaId};

use crate::shared::Shared;

/// A replica that holds all keys of another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub node: NodeName,
    pub replica: ReplicaId,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.replica {
            ReplicaId::CONFIGURED => write!(f, "{}", self.node),
            replica => write!(f, "{}/{replica}", self.node),
        }
    }
}

/// Those of the own node first, then those of its region, then the others. Replicas that are not
/// active come last: they may have no checkpoint, or be about to go.
pub(crate) fn of(shared: &Shared, env: &Env) -> Vec<Source> {
    let (map, config) = (shared.owners.map(), &shared.config);
    let Some(members) = map.members.stored() else {
        let peers = config
            .peers
            .iter()
            .filter(|peer| peer.keys.includes(&config.keys));
        let sources = peers.map(|peer| Source {
            node: peer.name.clone(),
            replica: ReplicaId::CONFIGURED,
        });
        return sources.collect();
    };
    let is_other = |replica: &Replica| replica.node != env.node || replica.id != config.replica;
    let runs = |replica: &Replica| {
        replica.state == MemberState::Active || members.placement.nodes.contains_key(&replica.node)
    };
    let mut replicas = members.replicas();
    replicas.retain(|replica| is_other(replica) && runs(replica) && replica.keys.includes(&config.keys));
    replicas.sort_by_key(|replica| {
        let is_far = members
            .nodes
            .get(&replica.node)
            .is_none_or(|node| node.region != env.region);
        // The own name and the following ones come first, which spreads the copies.
        (
            replica.state != MemberState::Active,
            is_far,
            replica.node < env.node,
        )
    });
    let sources = replicas.into_iter().map(|replica| Source {
        node: replica.node,
        replica: replica.id,
    });
    sources.collect()
}
