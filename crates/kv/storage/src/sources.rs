//! Finds the replicas from whose checkpoints another one can be restored.

use std::collections::BTreeSet;
use std::fmt;

use meridian_rpc::Env;
use meridian_types::{ClusterVersion, KeyRange, MemberState, NodeName, Replica, ReplicaId};

use crate::shared::Shared;

/// A replica that holds keys of another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub node: NodeName,
    pub replica: ReplicaId,
    pub is_active: bool,
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.replica {
            ReplicaId::CONFIGURED => write!(f, "{}", self.node),
            replica => write!(f, "{}/{replica}", self.node),
        }
    }
}

/// Those with all of these keys: of the own node first, then those of its region, then the others.
/// Replicas that are not active come last: they may have no checkpoint, or be about to go.
pub(crate) fn of(keys: &KeyRange, shared: &Shared, env: &Env) -> Vec<Source> {
    let (map, config) = (shared.owners.map(), &shared.config);
    let Some(members) = map.members.stored() else {
        let peers = config.peers.iter().filter(|peer| peer.keys.includes(keys));
        let sources = peers.map(|peer| Source {
            node: peer.name.clone(),
            replica: ReplicaId::CONFIGURED,
            is_active: true,
        });
        return sources.collect();
    };
    let is_other = |replica: &Replica| replica.node != env.node || replica.id != config.replica;
    let runs = |replica: &Replica| {
        replica.state == MemberState::Active || members.placement.nodes.contains_key(&replica.node)
    };
    let mut replicas = members.replicas();
    replicas.retain(|replica| is_other(replica) && runs(replica) && replica.keys.includes(keys));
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
        is_active: replica.state == MemberState::Active,
    });
    sources.collect()
}

/// The replica's keys, cut at the bounds of placed replicas, or nothing if none lies inside. Each
/// piece can come from another source.
pub(crate) fn pieces(shared: &Shared) -> Vec<KeyRange> {
    let (map, keys) = (shared.owners.map(), &shared.config.keys);
    let replicas = map.members.placement.nodes.values().flatten();
    let bounds = replicas.flat_map(|replica| replica.keys.end.iter().chain([&replica.keys.start]));
    let mut cuts = BTreeSet::from_iter(bounds.cloned());
    cuts.retain(|cut| *cut > keys.start && keys.contains(cut.as_ref()));
    if cuts.is_empty() || map.cluster_version < ClusterVersion::SHARD_MERGES {
        return Vec::new();
    }
    let starts = [keys.start.clone()].into_iter().chain(cuts.clone());
    let ends = cuts.into_iter().map(Some).chain([keys.end.clone()]);
    starts
        .zip(ends)
        .map(|(start, end)| KeyRange { start, end })
        .collect()
}
