//! Chooses the runs in which journal nodes join and leave: every fourth seed.

use std::time::Duration;

use rand::RngExt;
use rand::rngs::StdRng;

use super::{Joins, Plan, Shards, pick};
use crate::cluster::Role;

/// How the journal nodes change.
#[derive(Clone, Copy, Debug)]
pub struct Growth {
    /// The cluster is created with the first service of each role only, so in one region, and often
    /// on one node. The plan's other nodes join it.
    pub from_one: bool,
    /// How many journal nodes may join besides the plan's three.
    pub further: usize,
    /// How long a journal node is silent before another one takes its seat.
    pub replace_after: Duration,
    /// Whether some journal nodes die for good when they are decommissioned.
    pub abandons: bool,
}

impl Growth {
    /// Not drawn at random, so that every short series of seeds has both kinds.
    pub(super) fn new(seed: u64, rng: &mut StdRng) -> Option<Self> {
        let from_one = seed % 8 == 7;
        let further: &[usize] = if from_one { &[0, 0, 1] } else { &[1, 2, 3, 3] };
        (from_one || seed % 8 == 2).then(|| Self {
            from_one,
            further: *pick(rng, further),
            replace_after: Duration::from_millis(*pick(rng, &[200, 500, 2_000, 600_000])),
            abandons: rng.random_bool(0.3),
        })
    }

    /// Three more journal nodes, between which streams move as often as possible.
    pub fn restless() -> Self {
        Self {
            from_one: false,
            further: 3,
            replace_after: Duration::from_millis(200),
            abandons: false,
        }
    }
}

impl Plan {
    /// Lets the nodes of `growth` join. The last step of a plan, as it changes the clients' hosts.
    pub(super) fn grow(&mut self, growth: Growth, rng: &mut StdRng) {
        let others = self.joins.take().filter(|_| !growth.from_one);
        let mut nodes = others.map(|joins| joins.nodes).unwrap_or_default();
        if growth.from_one {
            if rng.random_bool(0.5) {
                self.node_counts.share_all();
            }
            nodes = self.node_counts.nodes();
            nodes.retain(|(name, _)| !name.ends_with("-1"));
            self.shards = Shards::default();
            self.add_first_router();
        }
        let further = (4..).take(growth.further);
        nodes.extend(further.map(|number| (format!("journal-{number}"), vec![Role::Journal])));
        let nodes_count = u32::try_from(nodes.len()).unwrap_or(1).max(2);
        self.joins = Some(Joins {
            nodes,
            // The changes last about as long as the faults.
            every: self.chaos / (nodes_count * *pick(rng, &[2, 3, 5])),
            // No file names a journal node that has joined.
            are_recorded: true,
            waits_for_loss: false,
        });
        self.has_locks = true;
        // An older copy is put back only when all journal nodes know of it, in every stream.
        self.faults.older_journal_disk = None;
        if growth.abandons {
            // A replaced disk is rebuilt only while all other voters answer.
            self.faults.disk_loss = None;
        }
    }

    /// Lets all clients work before their own nodes have joined.
    fn add_first_router(&mut self) {
        let operator = self.changes.iter_mut().map(|changes| &mut changes.host);
        let hosts = self.clients.hosts.iter_mut().chain(&mut self.adders);
        for host in hosts.chain(operator) {
            if !host.endpoints.contains(&"router-1") {
                host.endpoints.push("router-1");
            }
        }
    }

    /// The nodes that the cluster is created with.
    pub fn first_nodes(&self) -> Vec<(String, Vec<Role>)> {
        let (mut nodes, joining) = (self.node_counts.nodes(), self.joining());
        nodes.retain(|node| !joining.contains(node));
        nodes
    }
}
