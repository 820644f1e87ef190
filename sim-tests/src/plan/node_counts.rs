//! Chooses how many services of each role the cluster has, and which of them share a node.

use rand::rngs::StdRng;

use super::{Regions, pick};
use crate::cluster::Role;

/// Roles whose services with the same number share a node.
type Groups = &'static [&'static [Role]];

/// The ways to share nodes.
const LAYOUTS: [Groups; 4] = [
    NodeCounts::TOGETHER,
    NodeCounts::TOGETHER,
    &[&[
        Role::Adjudicator,
        Role::Storage,
        Role::Query,
        Role::Router,
        Role::Archive,
    ]],
    &[&[Role::Journal, Role::Adjudicator], &[Role::Storage, Role::Query]],
];

/// The number of services by role. Seeds have three journal nodes.
///
/// A service is named after its role and number, such as `query-2`. A node has the name of its
/// first service.
#[derive(Clone, Copy, Debug)]
pub struct NodeCounts {
    journals: usize,
    archivers: usize,
    adjudicators: usize,
    storage: usize,
    queries: usize,
    routers: usize,
    sql: usize,
    groups: Groups,
    /// The third journal node is alone in its region.
    has_witness: bool,
}

impl NodeCounts {
    const TOGETHER: Groups = &[&Role::ALL];

    /// Chooses the numbers of a seed.
    pub(super) fn new(rng: &mut StdRng, regions: &Regions) -> Self {
        if regions.distances.is_some() {
            // Both active regions need nodes of each role.
            return Self {
                journals: 3,
                archivers: 2,
                adjudicators: *pick(rng, &[2, 2, 3, 4]),
                storage: *pick(rng, &[2, 2, 3]),
                queries: *pick(rng, &[2, 2, 3, 4]),
                routers: 2,
                sql: 0,
                groups: &[],
                has_witness: true,
            };
        }
        Self {
            journals: 3,
            archivers: 2,
            adjudicators: *pick(rng, &[2, 2, 3]),
            storage: *pick(rng, &[1, 2, 2, 2]),
            queries: *pick(rng, &[1, 2, 2, 3]),
            routers: *pick(rng, &[1, 1, 2]),
            sql: 0,
            groups: &[],
            has_witness: false,
        }
    }

    /// So many nodes with one role each, two routers, and no archiver.
    pub(super) fn apart(journals: usize, adjudicators: usize, storage: usize, queries: usize) -> Self {
        Self {
            journals,
            archivers: 0,
            adjudicators,
            storage,
            queries,
            routers: 2,
            sql: 0,
            groups: &[],
            has_witness: true,
        }
    }

    /// A small cluster that can lose any node: of three nodes, or with one role on each.
    pub(super) fn redundant(has_witness: bool, is_apart: bool) -> Self {
        let each = if has_witness || is_apart { 2 } else { 3 };
        // A router uses only the query processors of its region.
        let queries = if has_witness && is_apart { 4 } else { each };
        Self {
            routers: each,
            groups: if is_apart { &[] } else { Self::TOGETHER },
            has_witness,
            ..Self::apart(3, each, each, queries)
        }
    }

    /// So many storage nodes, and two routers that place shards on them.
    pub(super) fn for_placement(&mut self, storage: usize) {
        (self.storage, self.routers) = (storage, 2);
    }

    /// So many SQL nodes.
    pub(super) fn for_sql(&mut self, sql: usize) {
        self.sql = sql;
    }

    /// Gives nodes several roles.
    pub(super) fn share(&mut self, rng: &mut StdRng) {
        self.groups = *pick(rng, &LAYOUTS);
    }

    /// Gives nodes as many roles as possible.
    pub fn share_all(&mut self) {
        self.groups = Self::TOGETHER;
    }

    /// Gives each node one role.
    pub(super) fn share_none(&mut self) {
        self.groups = &[];
    }

    /// All nodes with their roles.
    pub fn nodes(&self) -> Vec<(String, Vec<Role>)> {
        let mut nodes: Vec<(String, Vec<Role>)> = Vec::new();
        for role in Role::ALL {
            for name in (1..=self.count(role)).map(|number| self.node(role, number)) {
                match nodes.iter_mut().find(|(known, _)| *known == name) {
                    Some((_, roles)) => roles.push(role),
                    None => nodes.push((name, vec![role])),
                }
            }
        }
        nodes
    }

    /// The node of the service with this name, if there is one.
    pub fn node_of(&self, service: &str) -> Option<String> {
        let (role, number) = service.split_once('-')?;
        let (role, number) = (role.parse::<Role>().ok()?, number.parse().ok()?);
        (1..=self.count(role))
            .contains(&number)
            .then(|| self.node(role, number))
    }

    fn node(&self, role: Role, number: usize) -> String {
        let can_share = |role: Role| {
            let is_witness = self.has_witness && role == Role::Journal && number == 3;
            number <= self.count(role) && !is_witness
        };
        let group = self
            .groups
            .iter()
            .find(|group| group.contains(&role) && can_share(role));
        let first = group.and_then(|group| group.iter().copied().find(|other| can_share(*other)));
        format!("{}-{number}", first.unwrap_or(role))
    }

    /// The number of services with this role.
    pub fn count(&self, role: Role) -> usize {
        match role {
            Role::Journal => self.journals,
            Role::Adjudicator => self.adjudicators,
            Role::Storage => self.storage,
            Role::Query => self.queries,
            Role::Router => self.routers,
            Role::Sql => self.sql,
            Role::Archive => self.archivers,
        }
    }

    /// The names of the services with this role.
    pub fn names(&self, role: Role) -> Vec<String> {
        (1..=self.count(role))
            .map(|number| format!("{role}-{number}"))
            .collect()
    }

    /// Whether there is a service of this name.
    pub fn has(&self, name: &str) -> bool {
        self.node_of(name).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_are_known_by_name() {
        let mut node_counts = NodeCounts {
            journals: 3,
            archivers: 2,
            adjudicators: 2,
            storage: 1,
            queries: 3,
            routers: 1,
            sql: 0,
            groups: &[],
            has_witness: true,
        };
        assert!(node_counts.has("query-3") && node_counts.has("journal-3") && node_counts.has("router-1"));
        assert!(
            !node_counts.has("query-4")
                && !node_counts.has("router-2")
                && !node_counts.has("query-")
                && !node_counts.has("x")
        );
        assert_eq!(node_counts.nodes().len(), 12);
        node_counts.share_all();
        let nodes = node_counts.nodes();
        let roles = Vec::from_iter(nodes.iter().map(|(name, roles)| (name.as_str(), roles.len())));
        assert_eq!(
            roles,
            [
                ("journal-1", 6),
                ("journal-2", 4),
                ("journal-3", 1),
                ("query-3", 1)
            ]
        );
        assert_eq!(node_counts.node_of("query-2").unwrap(), "journal-2");
    }
}
