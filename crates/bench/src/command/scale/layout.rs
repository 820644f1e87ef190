//! How many ranges and nodes a cluster has, and its configuration.

use std::fmt::{self, Write as _};
use std::net::SocketAddr;

use meridian::config::Role;

/// The number of journal nodes in every layout.
const JOURNALS: u32 = 3;
/// The number of ranges if it does not vary: each of four adjudicators can own one.
const RANGES: u32 = 4;

/// The numbers that vary. Each node is a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    /// Key ranges, with equal shares of the keys.
    pub ranges: u32,
    /// Adjudicators.
    pub adjudicators: u32,
    /// Storage nodes. Each holds all keys.
    pub storages: u32,
    /// Query processors.
    pub queries: u32,
    /// Whether the storage nodes are also the routers and query processors, so that a read stays in
    /// one process.
    pub is_colocated: bool,
}

impl Default for Layout {
    fn default() -> Self {
        Self {
            ranges: RANGES,
            adjudicators: 1,
            storages: 1,
            queries: 1,
            is_colocated: false,
        }
    }
}

impl fmt::Display for Layout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "ranges: {}, adjudicators: {}, storage nodes: {}, query processors: {}",
            self.ranges, self.adjudicators, self.storages, self.queries
        )
    }
}

impl Layout {
    /// Whether there is one node of each role.
    pub fn is_single(&self) -> bool {
        (self.adjudicators, self.storages, self.queries) == (1, 1, 1)
    }

    /// The layouts that vary in the number of ranges, and then those that vary in the nodes of one
    /// role, without duplicates.
    pub fn series(ranges: &[u32], nodes: &[u32]) -> Vec<Self> {
        let mut all: Vec<Self> = Vec::new();
        let mut vary = |counts: &[u32], number: fn(&mut Self) -> &mut u32| {
            for count in counts {
                let mut layout = Self::default();
                *number(&mut layout) = *count;
                if !all.contains(&layout) {
                    all.push(layout);
                }
            }
        };
        vary(ranges, |layout| &mut layout.ranges);
        vary(nodes, |layout| &mut layout.adjudicators);
        vary(nodes, |layout| &mut layout.storages);
        vary(nodes, |layout| &mut layout.queries);
        all
    }

    /// The role of the nodes that run this one.
    fn host_of(&self, role: Role) -> Role {
        match role {
            Role::Router | Role::Query if self.is_colocated => Role::Storage,
            _ => role,
        }
    }

    /// The nodes, in the order in which they start.
    pub fn nodes(&self) -> Vec<(String, Role)> {
        let count = |role| match role {
            Role::Journal => JOURNALS,
            Role::Adjudicator => self.adjudicators,
            Role::Storage => self.storages,
            Role::Query => self.queries,
            Role::Router => 1,
            Role::Sql | Role::Archive => 0,
        };
        let of = |role: Role| (1..=count(role)).map(move |number| (format!("{role}-{number}"), role));
        let hosts = Role::ALL.into_iter().filter(|role| self.host_of(*role) == *role);
        hosts.flat_map(of).collect()
    }

    /// The start keys of the ranges. Users' keys are evenly spread hexadecimal numbers of 64 bits.
    fn starts(&self) -> Vec<String> {
        let width = u64::MAX / u64::from(self.ranges.max(1));
        let others = (1..self.ranges).map(|index| format!("user{:016x}", width * u64::from(index)));
        [String::new()].into_iter().chain(others).collect()
    }

    /// The configuration file, with an address for each node.
    pub fn configuration(&self, addresses: &[SocketAddr]) -> String {
        let mut text = "[cluster]\n".to_owned();
        // Writing to a string does not fail.
        for start in self.starts() {
            let _ = write!(text, "[[cluster.range]]\nstart = \"{start}\"\n");
        }
        for ((name, host), address) in self.nodes().iter().zip(addresses) {
            let roles = Role::ALL.into_iter().filter(|role| self.host_of(*role) == *host);
            let roles: Vec<_> = roles.map(|role| role.to_string()).collect();
            // All nodes read the clock of this machine.
            let _ = write!(
                text,
                "[[node]]\nname = \"{name}\"\naddress = \"{address}\"\nroles = {roles:?}\ndata_dir = \"{name}\"\n\
                 clock = {{ source = \"fixed\", bound_us = 50 }}\n"
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use meridian::config::File;

    use super::*;
    use crate::system::free_addresses;

    #[test]
    fn meridian_accepts_the_configuration() {
        let colocated = Layout {
            is_colocated: true,
            ..Layout::default()
        };
        assert_eq!(colocated.nodes().len(), Layout::default().nodes().len() - 2);
        for layout in [Layout::series(&[1, 16, 256], &[1, 4]), vec![colocated]].concat() {
            let addresses = free_addresses(layout.nodes().len()).unwrap();
            let text = layout.configuration(&addresses);
            let file = File::parse(&text).unwrap();
            let problems = meridian::config::check::check(&file, &text);
            let errors: Vec<_> = problems.iter().filter(|problem| problem.is_error).collect();
            assert!(errors.is_empty(), "{errors:?}\n{text}");
            let first_roles = file.nodes.iter().map(|node| (node.name.clone(), node.roles[0]));
            assert_eq!(first_roles.collect::<Vec<_>>(), layout.nodes());
            assert_eq!(file.cluster.ranges.len(), layout.ranges as usize);
        }
    }

    #[test]
    fn each_layout_occurs_once_and_varies_one_number() {
        let series = Layout::series(&[1, 2, 4, 8, 16], &[1, 2, 3, 4]);
        assert_eq!(series.len(), 5 + 3 * 3);
        assert_eq!(series.iter().filter(|layout| layout.is_single()).count(), 5);
        let differs = |layout: &Layout| {
            let base = Layout::default();
            [
                layout.ranges != base.ranges,
                layout.adjudicators != base.adjudicators,
                layout.storages != base.storages,
                layout.queries != base.queries,
            ]
            .into_iter()
            .filter(|differs| *differs)
            .count()
        };
        assert!(series.iter().all(|layout| differs(layout) <= 1));
    }

    #[test]
    fn ranges_have_equal_shares() {
        let four = Layout::default().starts();
        assert_eq!(four.len(), 4);
        assert!(four[0].is_empty() && four[1].starts_with("user3f") && four[3].starts_with("userbf"));
    }
}
