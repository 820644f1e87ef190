//! The settings of the placement.

use std::time::Duration;

use serde::Deserialize;

/// `[cluster.settings.placement]`: how shards are split, merged, and spread over the storage nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct PlacementSettings {
    /// Whether shards split, merge, move and are repaired. Without it they move only off a node
    /// that is decommissioned.
    pub enabled: bool,
    /// The replicas of each shard. They are divided among the regions, and each share is rounded
    /// up.
    pub replicas: usize,
    /// A shard whose keys and values take more bytes is split. On small disks it is split earlier.
    pub max_shard_bytes: u64,
    /// No smaller shard is made to spread data or load.
    pub min_shard_bytes: u64,
    /// From so many reads and written keys per second and node on, the load is spread too.
    pub busy_operations_per_s: u64,
    /// How many replicas a node copies at a time.
    pub copies_per_node: usize,
    /// How often the nodes are surveyed while no shard moves, in milliseconds.
    pub interval_ms: u64,
}

impl Default for PlacementSettings {
    fn default() -> Self {
        Self {
            enabled: true,
            replicas: 3,
            max_shard_bytes: 16 << 30,
            min_shard_bytes: 256 << 10,
            busy_operations_per_s: 200,
            copies_per_node: 2,
            interval_ms: 5_000,
        }
    }
}

impl PlacementSettings {
    /// Says why they cannot work.
    pub fn check(&self) -> Result<(), String> {
        let counts = [
            ("replicas", self.replicas as u64),
            ("min_shard_bytes", self.min_shard_bytes),
            ("copies_per_node", self.copies_per_node as u64),
            ("interval_ms", self.interval_ms),
        ];
        match counts.into_iter().find(|(_, count)| *count == 0) {
            Some((name, _)) => Err(format!("`{name}` must be at least 1")),
            None if self.max_shard_bytes / 2 < self.min_shard_bytes => {
                Err("`max_shard_bytes` must be at least twice `min_shard_bytes`".to_owned())
            }
            None => Ok(()),
        }
    }

    pub(super) fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms)
    }
}
