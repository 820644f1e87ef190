//! Records which hosts and links have faults, and which of them the clients need.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_types::{Key, MemberState, NodeName};

use super::{Faults, Repair};
use crate::cluster::{Cluster, Role};
use crate::invariants::progress::majority::{self, Quorum, SAMPLE_INTERVAL, Sample};
use crate::invariants::progress::{Demand, FAILOVER, Promise};
use crate::plan::{CLIENT_HOST, WorkloadKind};

/// The samples of a run.
#[derive(Default)]
pub(super) struct Timeline {
    samples: Vec<Sample>,
    /// Collects the faults until it is due.
    next: Sample,
    /// Until then, a slow node or task may hold up all others.
    slow_until: Duration,
}

impl Timeline {
    pub(super) fn note_slowness(&mut self, until: Duration) {
        self.slow_until = self.slow_until.max(until);
    }
}

impl Faults {
    /// The progress that the faults have allowed. A call may wait for its deadline, and the next
    /// one for a failover and the end of a lease.
    pub fn demands(&self) -> Vec<Demand> {
        let plan = &self.shared.plan;
        let length = plan.deadline + FAILOVER + Duration::from_millis(plan.lease_ms);
        majority::demands(&self.timeline.samples, length)
    }

    pub(super) fn record_timeline(&mut self, cluster: &Cluster) {
        if !self.active || !self.shared.plan.may_have_healthy_nodes() {
            return;
        }
        let now = self.shared.time.elapsed();
        let next = &mut self.timeline.next;
        let slows_all = |(_, repair): &(_, Repair)| matches!(repair, Repair::Speed | Repair::DiskSpeed);
        next.is_disturbed |= now < self.timeline.slow_until || self.repairs.iter().any(slows_all);
        let nodes = cluster.nodes.iter().zip(&self.down).enumerate();
        let faulty = nodes.filter(|(_, (node, is_down))| **is_down || node.is_impaired());
        next.faulty.extend(faulty.map(|(index, _)| index));
        if now < next.at {
            return;
        }
        let mut sample = std::mem::take(next);
        next.at = now + SAMPLE_INTERVAL;
        sample.at = now;
        sample.is_disturbed |= self.may_need_every_node();
        sample.faulty.extend(self.grays.nodes());
        sample.cut = self.links.take_cut();
        sample.clients = self.needs_of_clients();
        self.timeline.samples.push(sample);
    }

    /// Whether the map may name nodes that cannot serve: their data is being rebuilt or moved, or
    /// their region is drained.
    fn may_need_every_node(&self) -> bool {
        let map = self.shared.newest_map();
        self.has_lost_disk
            || self.has_lost_storage
            || self.older_disks.is_put_back()
            || !map.drained.is_empty()
            || !map.journal.moves.is_empty()
    }

    fn needs_of_clients(&self) -> BTreeMap<String, (Promise, Vec<Quorum>)> {
        let plan = &self.shared.plan;
        let members = self.shared.members_now();
        let common = self.needs_of_all();
        let mut clients = BTreeMap::new();
        for (index, host) in plan.clients.hosts.iter().enumerate() {
            let mut needs = common.clone();
            let hosts = Vec::from_iter(self.links.index_of(&format!("{CLIENT_HOST}{}", index + 1)));
            needs.push(Quorum { hosts, least: 1 });
            for node in host
                .endpoints
                .iter()
                .filter_map(|name| plan.node_counts.node_of(name))
            {
                let region = plan.region_of(&node).name();
                let near = members
                    .serving(Role::Query)
                    .filter(|query| query.region == region);
                needs.push(self.quorum(1, near.map(|query| &query.name)));
                needs.push(self.quorum(1, [&NodeName(node)]));
            }
            for (kind, name) in &host.workers {
                // Every seed has these two, whose transactions are short and never sleep.
                let promise = match kind {
                    WorkloadKind::Ledger => Promise::Commit,
                    WorkloadKind::Lists => Promise::Read,
                    _ => continue,
                };
                clients.insert(name.clone(), (promise, needs.clone()));
            }
        }
        clients
    }

    /// A majority of each stream's voters, a candidate of each range, and a replica of each key.
    fn needs_of_all(&self) -> Vec<Quorum> {
        let map = self.shared.newest_map();
        let mut needs = Vec::from_iter(map.entries.iter().map(|range| self.quorum(1, &range.candidates)));
        for stream in map.journal_streams() {
            let voters = match map.journal.voters(stream) {
                Some(voters) => voters.iter().cloned().collect(),
                None => self.shared.names(Role::Journal),
            };
            needs.push(self.quorum(voters.len() / 2 + 1, &voters));
        }
        let mut replicas = self.shared.members_now().replicas();
        replicas.retain(|replica| replica.state == MemberState::Active);
        let ends = replicas.iter().filter_map(|replica| replica.keys.end.clone());
        for key in ends.chain([Key::default()]) {
            let holders = replicas.iter().filter(|replica| replica.keys.contains(&key.0));
            needs.push(self.quorum(1, holders.map(|replica| &replica.node)));
        }
        needs
    }

    /// Nodes that are joining or leaving do not count.
    fn quorum<'a>(&self, least: usize, nodes: impl IntoIterator<Item = &'a NodeName>) -> Quorum {
        let is_active = |node: &&NodeName| self.shared.state_of(&node.0) == Some(MemberState::Active);
        let active = nodes.into_iter().filter(is_active);
        let hosts = active.filter_map(|node| self.links.index_of(&node.0)).collect();
        Quorum { hosts, least }
    }
}
