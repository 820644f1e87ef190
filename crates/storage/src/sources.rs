//! Finds the replicas from whose checkpoints another one can be restored.

use std::fmt;

use meridian_rpc::Env;
use meridian_types::{MemberState, NodeName, Replica, ReplicaId, Role};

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
    let (near, far) = members.near_and_far(Role::Storage, &env.node, &env.region);
    let nodes = near.into_iter().chain(far);
    let is_other = |replica: &Replica| replica.node != env.node || replica.id != config.replica;
    let mut replicas: Vec<Replica> = nodes
        .flat_map(|node| members.replicas_of(&node.name))
        .filter(|replica| is_other(replica) && replica.keys.includes(&config.keys))
        .collect();
    replicas.sort_by_key(|replica| replica.state != MemberState::Active);
    let sources = replicas.into_iter().map(|replica| Source {
        node: replica.node,
        replica: replica.id,
    });
    sources.collect()
}
