//! Chooses how many nodes of each role the cluster has.

use rand::rngs::StdRng;

use super::{Regions, pick};
use crate::cluster::Role;

/// The number of nodes by role. There are always three journal nodes.
#[derive(Clone, Copy, Debug)]
pub struct NodeCounts {
    adjudicators: usize,
    storage: usize,
    queries: usize,
    routers: usize,
}

impl NodeCounts {
    /// Chooses the numbers of a seed.
    pub(super) fn new(rng: &mut StdRng, regions: &Regions) -> Self {
        if regions.distances.is_some() {
            // Both active regions need nodes of each role.
            return Self {
                adjudicators: *pick(rng, &[2, 2, 3, 4]),
                storage: *pick(rng, &[2, 2, 3]),
                queries: *pick(rng, &[2, 2, 3, 4]),
                routers: 2,
            };
        }
        Self {
            adjudicators: *pick(rng, &[2, 2, 3]),
            storage: *pick(rng, &[1, 2, 2, 2]),
            queries: *pick(rng, &[1, 2, 2, 3]),
            routers: *pick(rng, &[1, 1, 2]),
        }
    }

    /// The number of nodes with this role.
    pub fn count(&self, role: Role) -> usize {
        match role {
            Role::Journal => 3,
            Role::Adjudicator => self.adjudicators,
            Role::Storage => self.storage,
            Role::Query => self.queries,
            Role::Router => self.routers,
            // The simulated clients run the SQL engine themselves.
            Role::Sql => 0,
            Role::Archive => 2,
        }
    }

    /// The names of the nodes with this role.
    pub fn names(&self, role: Role) -> Vec<String> {
        (1..=self.count(role))
            .map(|number| format!("{role}-{number}"))
            .collect()
    }

    /// Whether there is a node of this name.
    pub fn has(&self, name: &str) -> bool {
        Role::ALL.into_iter().any(|role| {
            let number = name
                .strip_prefix(&role.to_string())
                .and_then(|rest| rest.strip_prefix('-'));
            let number = number.and_then(|number| number.parse::<usize>().ok());
            number.is_some_and(|number| (1..=self.count(role)).contains(&number))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_known_by_name() {
        let node_counts = NodeCounts {
            adjudicators: 2,
            storage: 1,
            queries: 3,
            routers: 1,
        };
        assert!(node_counts.has("query-3") && node_counts.has("journal-3") && node_counts.has("router-1"));
        assert!(
            !node_counts.has("query-4")
                && !node_counts.has("router-2")
                && !node_counts.has("query-")
                && !node_counts.has("x")
        );
    }
}
