//! Chooses the runs that aim at one way to recover. Each needs several faults and settings at once,
//! which independent choices rarely give.

use std::time::Duration;

use meridian_types::limits::OUTCOME_RETENTION;

use super::{Faults, Plan};
use crate::cluster::Role;

const fn every(millis: u64) -> Option<Duration> {
    Some(Duration::from_millis(millis))
}

impl Plan {
    /// In one seed of eight, replaces the faults by those that lead to a rare recovery. Not drawn
    /// at random, so that every series has the same share of them.
    pub(super) fn aim_at_recovery(&mut self) {
        let aim: fn(&mut Self) = match self.seed % 32 {
            6 => Self::lose_trimmed_disks,
            14 => Self::lose_disks_of_standbys,
            22 => Self::leave_owners_behind,
            30 => Self::put_journal_behind_stores,
            _ => return,
        };
        // Slow runs write too few entries.
        self.latency.1 = self.latency.1.min(Duration::from_millis(5));
        self.clocks_beyond_bound = false;
        self.faults = Faults {
            unsynced_survives: self.faults.unsynced_survives,
            messages: self.faults.messages,
            max_down: 1,
            ..Faults::default()
        };
        aim(self);
    }

    /// Journal nodes begin at the base of another log and restart there; stores are restored.
    fn lose_trimmed_disks(&mut self) {
        (self.trim_min_age_ms, self.segment_bytes) = (Some(1_000), 4 << 10);
        self.checkpoints.0 = Duration::from_secs(1);
        self.archive.outage = Duration::ZERO;
        self.chaos = self.chaos.max(Duration::from_secs(14));
        self.faults.disk_loss = every(4_000);
        self.faults.storage_loss = every(6_000);
        self.faults.power_loss = every(3_000);
    }

    /// A standby does not read commits whose outcomes may be forgotten. As the next owner, it must
    /// fetch their positions for a new disk.
    fn lose_disks_of_standbys(&mut self) {
        self.age = OUTCOME_RETENTION + Duration::from_secs(60);
        (self.trim_min_age_ms, self.read_along_entries) = (None, 1);
        self.node_counts.share_none();
        // Late, so that the owner has restarted and read along since the time was skipped.
        self.faults.disk_loss = every(6_000);
        self.chaos = self.chaos.max(Duration::from_secs(13));
        self.faults.crash = every(1_000);
        self.faults.stopped_roles = &[Role::Adjudicator];
    }

    /// A replaced owner writes to one journal node, whose entries are then cut.
    fn leave_owners_behind(&mut self) {
        self.node_counts.share_none();
        self.faults.partition = every(4_000);
        self.faults.partitioned_roles = &[Role::Adjudicator, Role::Journal];
        self.faults.one_of_each = true;
    }

    /// A storage node starts while a majority of the journal nodes lacks what it has applied.
    fn put_journal_behind_stores(&mut self) {
        self.node_counts.share_none();
        self.faults.older_journal_disk = every(500);
        self.faults.stores_start_first = true;
    }
}
