//! Chooses the runs whose faults spare a majority. Faults of random nodes rarely do so for long
//! enough to demand progress.

use std::time::Duration;

use super::{Faults, Plan, Shards};

/// Not drawn at random, so that every series has the same share of them.
pub(super) fn spares_majority(seed: u64) -> bool {
    matches!(seed % 64, 20 | 51 | 60)
}

impl Plan {
    /// Replaces the faults by failures of one node of each role, and of their links.
    pub fn spare_majority(&mut self) {
        let mean = Some(Duration::from_secs(6));
        self.faults = Faults {
            victims: &["adjudicator-1", "journal-1", "storage-2", "query-3"],
            crash: mean,
            power_loss: mean,
            pause: mean,
            partition: mean,
            oneway: mean,
            firewall: mean,
            max_down: 4,
            unsynced_survives: self.faults.unsynced_survives,
            ..Faults::default()
        };
        self.node_counts.share_none();
        self.shards = Shards::default();
        self.clocks_beyond_bound = false;
        self.lease_ms = 1_000;
        self.deadline = Duration::from_secs(4);
        self.chaos = Duration::from_secs(15);
    }

    /// False if all nodes are overloaded, or have unreliable links or clocks, all the time.
    pub fn may_have_healthy_nodes(&self) -> bool {
        self.tight_limits == 0
            && !self.clocks_beyond_bound
            && self.faults.messages.is_none()
            && self.faults.cut.is_none()
    }
}
