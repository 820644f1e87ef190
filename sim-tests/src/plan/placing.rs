//! Chooses the runs in which shards split, move and are repaired: every third seed.

use std::time::Duration;

use meridian::config::PlacementSettings;
use meridian_types::Key;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{Faults, Plan, Ranges, Shards, pick};
use crate::cluster::Role;

/// How the cluster places its shards.
#[derive(Clone, Debug)]
pub struct Placing {
    /// The settings, for a database of some kilobytes.
    pub settings: PlacementSettings,
    /// How long a storage node is silent before its replicas are given up.
    pub replace_after: Duration,
    /// The nodes that die for good, the storage node first, and how long after the first fault.
    pub deaths: Option<(Vec<String>, Duration)>,
    /// There is no other fault than the loss of regions, so no replica may be given up.
    pub loses_only_regions: bool,
    /// The keys at which shards are split on purpose. All are small enough to merge again.
    pub cuts: Vec<Key>,
}

impl Plan {
    /// Not drawn at random, so that every short series of seeds has some.
    pub(super) fn may_place(&self) -> bool {
        self.seed % 3 == 1 && self.has_locks && !self.is_quiet && self.large.is_none()
    }

    /// Lets the cluster place its shards, with more storage nodes than replicas.
    pub fn place(&mut self, rng: &mut StdRng) {
        let has_regions = self.regions.distances.is_some();
        let replicas = if has_regions { 2 } else { *pick(rng, &[2, 2, 3]) };
        self.node_counts.for_placement(*pick(rng, &[replicas + 1, 4]));
        self.shards = Shards::default();
        self.has_locks = true;
        // Each replica costs as much as a storage node.
        self.think = self.think.max(Duration::from_millis(60));
        self.placing = Some(Placing {
            settings: PlacementSettings {
                enabled: true,
                replicas,
                max_shard_bytes: if self.sql.is_some() {
                    1 << 20
                } else {
                    *pick(rng, &[16 << 10, 1 << 20])
                },
                min_shard_bytes: if self.sql.is_some() {
                    8 << 10
                } else {
                    *pick(rng, &[200, 600])
                },
                busy_operations_per_s: *pick(rng, &[10, 1_000_000]),
                copies_per_node: *pick(rng, &[2, 4, 8]),
                interval_ms: *pick(rng, &[500, 1_000]),
            },
            replace_after: Duration::from_millis(*pick(rng, &[1_000, 2_500])),
            deaths: None,
            loses_only_regions: false,
            cuts: Vec::new(),
        });
        // Every eighth seed has the faults of one recovery.
        if self.growth.is_none() && self.seed % 8 != 6 {
            match rng.random_range(0..8) {
                0..4 => self.kill_storage(rng),
                4 if has_regions => self.lose_only_regions(),
                _ => {}
            }
        }
    }

    /// Lets shards merge as soon as they were split. New replicas need checkpoints, because the
    /// journal is trimmed.
    pub fn merge_shards(&mut self) {
        let Some(placing) = &mut self.placing else {
            return;
        };
        placing.cuts = Ranges::borders_of(&self.clients, self.keys);
        placing.settings = PlacementSettings {
            max_shard_bytes: 1 << 30,
            min_shard_bytes: 1 << 28,
            busy_operations_per_s: 1_000_000,
            interval_ms: 500,
            ..placing.settings
        };
        // Its setting is also the time for which shards must stay small.
        if let Some(growth) = &mut self.growth {
            growth.replace_after = growth.replace_after.min(placing.replace_after);
        }
        self.trim_min_age_ms.get_or_insert(1_000);
        self.segment_bytes = self.segment_bytes.min(8 << 10);
        self.checkpoints.0 = self.checkpoints.0.min(Duration::from_secs(1));
    }

    /// Whether a host splits shards.
    pub fn cuts_shards(&self) -> bool {
        self.placing
            .as_ref()
            .is_some_and(|placing| !placing.cuts.is_empty())
    }

    /// Kills the fourth storage node for good, and often a journal node with it, as if they shared
    /// a machine. Clients cannot do without the nodes of other roles.
    pub fn kill_storage(&mut self, rng: &mut StdRng) {
        self.node_counts.for_placement(4);
        let nodes = self.node_counts.nodes();
        let is_alone = |name: &str, role: Role| nodes.contains(&(name.to_owned(), vec![role]));
        if !is_alone("storage-4", Role::Storage) {
            return;
        }
        // A node that is decommissioned might have no other successor.
        self.joins = None;
        let mut dying = vec!["storage-4".to_owned()];
        if is_alone("journal-3", Role::Journal) && rng.random_bool(0.6) {
            dying.push("journal-3".to_owned());
            (self.faults.disk_loss, self.faults.older_journal_disk) = (None, None);
        }
        (self.faults.storage_loss, self.faults.older_storage_disk) = (None, None);
        // The clients go on until the journal is trimmed again.
        self.think = self.think.max(Duration::from_millis(120));
        self.trim_min_age_ms.get_or_insert(1_000);
        self.segment_bytes = self.segment_bytes.min(8 << 10);
        self.checkpoints.0 = self.checkpoints.0.min(Duration::from_secs(1));
        let after = self.chaos.mul_f64(rng.random_range(0.1..0.6));
        if let Some(placing) = &mut self.placing {
            placing.deaths = Some((dying, after));
        }
    }

    /// Replaces all faults by losses of regions.
    pub fn lose_only_regions(&mut self) {
        self.joins = None;
        self.faults = Faults {
            region_loss: Some(Duration::from_secs(4)),
            ..Faults::default()
        };
        if let Some(placing) = &mut self.placing {
            (placing.deaths, placing.loses_only_regions) = (None, true);
        }
    }
}
