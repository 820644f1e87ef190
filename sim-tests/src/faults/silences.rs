//! SQL nodes that fall silent for longer than their advisory locks last. Other partitions and
//! pauses rarely do.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use turmoil::Sim;

use super::{Cut, FaultKind, Faults, Repair};
use crate::cluster::{Cluster, Role};

impl Faults {
    /// Pauses a SQL node, or cuts it off from all hosts, from the SQL nodes, or from the others.
    pub(super) fn silence_sql(&mut self, sim: &Sim<'_>, cluster: &Cluster) {
        let is_sql = |host: &usize| cluster.nodes.get(*host).is_some_and(|node| node.has(Role::Sql));
        let is_up = |host: &usize| cluster.nodes[*host].is_running() && !cluster.nodes[*host].is_paused();
        let candidates = Vec::from_iter((0..cluster.nodes.len()).filter(is_sql).filter(is_up));
        let Some(index) = candidates.choose(&mut self.rng).copied() else {
            return;
        };
        let length = Duration::from_millis(self.rng.random_range(11_000..=17_000));
        let (node, until) = (&cluster.nodes[index], self.shared.time.elapsed() + length);
        let others = (0..self.links.len()).filter(|host| *host != index);
        let (how, cut, to): (_, _, Vec<usize>) = match self.rng.random_range(0..6) {
            0 => ("paused", None, Vec::new()),
            1 => ("apart", Some(Cut::Both), others.filter(is_sql).collect()),
            2 => (
                "storeless",
                Some(Cut::Both),
                others.filter(|host| !is_sql(host)).collect(),
            ),
            3 => ("held", Some(Cut::Hold), others.collect()),
            _ => ("isolated", Some(Cut::Both), others.collect()),
        };
        self.count(format!("{} {how}", FaultKind::SqlSilence));
        tracing::info!(
            node = node.name(),
            how,
            ?length,
            "fault: {}",
            FaultKind::SqlSilence
        );
        let repair = if let Some(cut) = cut {
            Repair::Uncut(self.links.cut(sim, cut, vec![index], to))
        } else {
            node.pause();
            Repair::Resume(index)
        };
        self.repairs.push((until, repair));
    }
}
