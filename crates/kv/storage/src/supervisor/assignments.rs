//! Decides which replicas a node runs, and which it deletes. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{KeyRange, MemberState, Members, NodeName, ReplicaId};

use crate::node::Assignment;

/// The replicas that the node is to run. `None` if its claims show that these members are older
/// than its files: it would otherwise copy all keys again, for a replica that it has given up.
pub(super) fn of(
    members: &Members,
    node: &NodeName,
    configured: &KeyRange,
    claimed: &BTreeSet<ReplicaId>,
) -> Option<BTreeMap<ReplicaId, Assignment>> {
    if !members.placement.nodes.contains_key(node) {
        let assignment = Assignment {
            keys: configured.clone(),
            is_active: true,
            is_needed: true,
        };
        let may_have_it = claimed.is_empty() || claimed.contains(&ReplicaId::CONFIGURED);
        return may_have_it.then(|| [(ReplicaId::CONFIGURED, assignment)].into());
    }
    let replicas = members.replicas_of(node).into_iter();
    let assignments = replicas.map(|replica| {
        let is_active = replica.state == MemberState::Active;
        let assignment = Assignment {
            keys: replica.keys,
            is_active,
            is_needed: is_active,
        };
        (replica.id, assignment)
    });
    Some(assignments.collect())
}

/// Whether these members prove that the node's replica was removed. Ids only rise, so a list that
/// has given out the id and does not name it was written after the removal. An older list, or none,
/// proves nothing.
pub(super) fn is_removed(members: &Members, node: &NodeName, id: ReplicaId) -> bool {
    let placement = &members.placement;
    let listed = placement.nodes.get(node);
    let is_absent = listed.is_some_and(|listed| listed.iter().all(|replica| replica.id != id));
    if is_broken(Rule::ReplicaRemoval) {
        return is_absent || (listed.is_none() && id != ReplicaId::CONFIGURED);
    }
    is_absent && id <= placement.last_id
}

#[cfg(test)]
mod tests {
    use meridian_types::Replica;

    use super::*;

    fn placed(ids: &[u64], last_id: u64) -> Members {
        let replica = |id: &u64| Replica {
            node: "s".into(),
            id: ReplicaId(*id),
            keys: KeyRange::all(),
            state: MemberState::Leaving,
        };
        let mut members = Members::default();
        members
            .placement
            .nodes
            .insert("s".into(), ids.iter().map(replica).collect());
        members.placement.last_id = ReplicaId(last_id);
        members
    }

    #[test]
    fn only_a_list_from_after_its_removal_condemns_a_replica() {
        let removed = |members: Members, node: &str| -> Vec<u64> {
            let ids = 0..5;
            ids.filter(|id| is_removed(&members, &node.into(), ReplicaId(*id)))
                .collect()
        };
        assert_eq!(removed(Members::default(), "s"), [0; 0]);
        assert_eq!(removed(placed(&[0, 2], 3), "s"), [1, 3]);
        assert_eq!(removed(placed(&[], 2), "s"), [0, 1, 2]);
        assert_eq!(removed(placed(&[], 9), "another"), [0; 0]);
    }

    #[test]
    fn without_a_list_a_node_runs_its_configured_replica_unless_it_has_given_that_up() {
        let runs = |claimed: &[u64]| {
            let claimed = claimed.iter().copied().map(ReplicaId).collect();
            let assigned = of(&Members::default(), &"s".into(), &KeyRange::all(), &claimed);
            assigned.map(|assigned| assigned.into_keys().collect::<Vec<_>>())
        };
        assert_eq!(runs(&[]), Some(vec![ReplicaId::CONFIGURED]));
        assert_eq!(runs(&[0, 4]), Some(vec![ReplicaId::CONFIGURED]));
        assert_eq!(runs(&[4]), None);
    }
}
