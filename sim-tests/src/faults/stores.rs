//! Does the flushes and compactions of the storage nodes' engines, at moments that follow from the
//! seed, damages their stores, and breaks the disks of their checkpoints.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IteratorRandom;

use super::{FaultKind, Faults, Repair, spread};
use crate::cluster::disk::FailingOperation;
use crate::cluster::{Cluster, Role};

/// Mean time between two rounds.
const MEAN: Duration = Duration::from_millis(500);

impl Faults {
    /// Fills the disk of a node's checkpoints, lets it fail, or cuts the power in one of its syncs.
    pub(super) fn break_checkpoint_disk(&mut self, cluster: &Cluster) {
        let storage = cluster
            .nodes
            .iter()
            .enumerate()
            .filter(|(_, node)| node.has(Role::Storage));
        let Some((index, node)) = storage.choose(&mut self.rng) else {
            return;
        };
        let (disk, kind) = (&node.storage_disk, self.rng.random_range(0..6));
        tracing::info!(node = node.name(), kind, "fault: {}", FaultKind::CheckpointDisk);
        match kind {
            0 => disk.fail(FailingOperation::Read, &mut self.rng),
            1 => disk.fail(FailingOperation::Write, &mut self.rng),
            2 => disk.fail(FailingOperation::Sync, &mut self.rng),
            3 => disk.fill(&mut self.rng),
            _ => disk.lose_power_at_sync(self.rng.random_range(0..=2)),
        }
        self.count(FaultKind::CheckpointDisk.to_string());
        let until = self.shared.time.elapsed() + spread(&mut self.rng, Duration::from_secs(3));
        self.repairs.push((until, Repair::CheckpointDisk(index)));
    }

    /// Restarts the node on a sound disk. Otherwise it would write no checkpoint any more.
    pub(super) fn repair_checkpoint_disk(&mut self, cluster: &Cluster, index: usize) {
        let Some(node) = cluster.nodes.get(index) else {
            return;
        };
        tracing::info!(node = node.name(), "repaired: the disk of checkpoints");
        node.storage_disk.has_room();
        if node.is_running() && node.storage_disk.excuses_failure() {
            node.crash(&mut self.rng);
            self.restart_later(index);
        }
    }

    /// Kills a storage node and empties its stores, as its next start does with damaged ones. It
    /// restores them from its own checkpoints.
    pub(super) fn damage_stores(&mut self, cluster: &Cluster) {
        let is_up = |index: usize| self.down.get(index) == Some(&false);
        let nodes = cluster.nodes.iter().enumerate();
        let storage =
            nodes.filter(|(index, node)| is_up(*index) && node.has(Role::Storage) && node.is_running());
        let storage: Vec<_> = storage.collect();
        let Some((index, node)) = storage.into_iter().choose(&mut self.rng) else {
            return;
        };
        tracing::info!(node = node.name(), "fault: {}", FaultKind::StoreDamage);
        self.count(FaultKind::StoreDamage.to_string());
        node.crash(&mut self.rng);
        for versions in node.storage_disk.stores.all() {
            versions.lose();
        }
        self.restart_later(index);
    }

    /// When it is due, flushes some stores, and lets some flush their memtables or compact.
    pub(super) fn step_stores(&mut self, cluster: &Cluster) {
        let now = self.shared.time.elapsed();
        if now < self.next_flush {
            return;
        }
        self.next_flush = now + spread(&mut self.rng, MEAN);
        let storage = cluster.nodes.iter().filter(|node| node.has(Role::Storage));
        for node in storage.filter(|node| node.is_running()) {
            let _span = tracing::info_span!("node", name = node.name()).entered();
            let (writes_out, compacts) = (self.rng.random_bool(0.7), self.rng.random_bool(0.5));
            let result = node.storage_disk.stores.all().iter().try_for_each(|versions| {
                versions.merge(writes_out, compacts)?;
                match self.rng.random_bool(0.35) {
                    true => versions.flush(),
                    false => Ok(()),
                }
            });
            if let Err(error) = result {
                self.shared
                    .alarm(format!("{}: its engine fails: {error}", node.name()));
            }
        }
    }
}
