//! The voters that a record names (R32).

use std::collections::BTreeSet;
use std::fmt;

/// Journal nodes, by the names under which their services log events.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Voters {
    /// The voters; of a joint configuration, the old ones.
    pub current: BTreeSet<String>,
    /// The new voters of a joint configuration.
    pub next: BTreeSet<String>,
}

impl Voters {
    /// From two lists of nodes with commas between them.
    pub fn parse(current: &str, next: &str) -> Self {
        let services = |nodes: &str| nodes.split_terminator(',').map(Self::service).collect();
        Self {
            current: services(current),
            next: services(next),
        }
    }

    /// The journal service of a node.
    pub fn service(node: &str) -> String {
        format!("journal-{}", node.split_once('-').unwrap_or_default().1)
    }

    /// Whether these services include a majority of each set.
    pub fn has_quorum_in(&self, services: &BTreeSet<&String>) -> bool {
        [&self.current, &self.next].into_iter().all(|set| {
            let among = set.iter().filter(|voter| services.contains(voter)).count();
            set.is_empty() || 2 * among > set.len()
        })
    }

    /// Whether every quorum of these voters overlaps with every quorum of `other` because one is a
    /// joint configuration that includes the other.
    pub fn is_one_step_from(&self, other: &Self) -> bool {
        let includes = |joint: &Self, plain: &Self| {
            plain.next.is_empty() && [&joint.current, &joint.next].contains(&&plain.current)
        };
        includes(self, other) || includes(other, self)
    }
}

impl fmt::Display for Voters {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.next.is_empty() {
            true => write!(f, "{:?}", self.current),
            false => write!(f, "{:?} jointly with {:?}", self.current, self.next),
        }
    }
}
