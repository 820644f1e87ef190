//! A storage node deletes the files of a replica only after a committed map has removed it: that
//! map lists the node's replicas without it, and an earlier one, or the configuration, had it.

use std::collections::BTreeSet;

use meridian_types::ReplicaId;

use super::{Log, Violation, replica_name};
use crate::events::Event;

const NAME: &str = "only removed replicas are deleted";

/// Checks every deletion.
pub fn check(log: &Log<'_>) -> Vec<Violation> {
    let mut known: BTreeSet<(String, ReplicaId)> = BTreeSet::new();
    let mut listed = BTreeSet::new();
    let mut violations = Vec::new();
    for (index, logged) in log.all() {
        if let Some(members) = log.members_of(&logged.event) {
            listed.clear();
            for (node, replicas) in &members.placement.nodes {
                let node = replica_name(node, ReplicaId::CONFIGURED);
                listed.extend(replicas.iter().map(|replica| (node.clone(), replica.id)));
                known.insert((node, ReplicaId::CONFIGURED));
            }
            known.extend(listed.iter().cloned());
        } else if let Event::Deleted { replica } = logged.event {
            let deleted = (logged.node.to_string(), replica);
            if listed.contains(&deleted) || !known.contains(&deleted) {
                let what = format!(
                    "{} deletes replica {replica}, which no map has removed",
                    logged.node
                );
                violations.push(Violation::shown(NAME, what, log.events, [index]));
            }
        }
    }
    violations
}
