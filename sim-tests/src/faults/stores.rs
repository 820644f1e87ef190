//! Does the background work of the storage nodes' engines, at moments that follow from the seed.

use std::time::Duration;

use rand::Rng;

use super::{Faults, spread};
use crate::cluster::{Cluster, Role};

/// Mean time between two rounds.
const MEAN: Duration = Duration::from_millis(500);

impl Faults {
    /// When it is due, flushes some stores, and lets some write out or compact their tables.
    pub(super) fn step_stores(&mut self, cluster: &Cluster) {
        let now = self.shared.time.elapsed();
        if now < self.next_flush {
            return;
        }
        self.next_flush = now + spread(&mut self.rng, MEAN);
        let storage = cluster.nodes.iter().filter(|node| node.has(Role::Storage));
        for node in storage.filter(|node| node.is_running()) {
            let _span = tracing::info_span!("node", name = node.name()).entered();
            let versions = &node.storage_disk.versions;
            let (writes_out, compacts) = (self.rng.random_bool(0.7), self.rng.random_bool(0.5));
            let mut result = versions.merge(writes_out, compacts);
            if self.rng.random_bool(0.35) {
                result = result.and_then(|()| versions.flush());
            }
            if let Err(error) = result {
                self.shared
                    .alarm(format!("{}: its engine fails: {error}", node.name()));
            }
        }
    }
}
