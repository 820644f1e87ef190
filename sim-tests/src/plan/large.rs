//! Chooses the runs with large and long SQL transactions.

use std::time::Duration;

use meridian_sql::transaction::Thresholds;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{Faults, Plan, SqlClients, pick};
use crate::sql::Work;

const RETENTION: Duration = Duration::from_secs(2);

/// Whether the seed has them. Not drawn at random, so that every short series of seeds has some.
pub(super) fn is_large(seed: u64) -> bool {
    seed % 16 == 9
}

/// Whether such a seed has several layers on one table. Not the first, which is short without.
pub(super) fn shares_tables(seed: u64) -> bool {
    seed % 48 == 9 && seed > 9
}

/// Whether such a seed has large inserts, unless it shares tables. All these seeds have faults.
/// Every fifth keeps the workloads that it has drawn.
pub(super) fn has_inserts(seed: u64) -> bool {
    seed % 64 == 9 && !seed.is_multiple_of(5)
}

/// How a run makes transactions large and long.
#[derive(Clone, Copy, Debug)]
pub struct Large {
    /// Tiny ones, for all SQL nodes.
    pub thresholds: Thresholds,
    /// Without faults, no pinned snapshot is lost.
    pub has_faults: bool,
    /// Most transactions on the lots are layers, and many have no key in common.
    pub shares_tables: bool,
}

impl Plan {
    /// Lets SQL transactions of a few rows spill and commit as layers, and lets snapshots outlive
    /// the retention.
    pub fn make_large(&mut self, rng: &mut StdRng, has_faults: bool) {
        let thresholds = Thresholds {
            buffer_bytes: *pick(rng, &[100, 400, 8 << 20]),
            commit_keys: *pick(rng, &[10, 16]),
            // Nodes renew leases every second.
            lease_ms: *pick(rng, &[3_000, 5_000]),
            owner_window_ms: *pick(rng, &[20, 200, 120_000]),
        };
        let mut sql = SqlClients::restless(&[Work::Lots, *pick(rng, &Work::READ_COMMITTED)]);
        if rng.random() {
            (sql.read_committed, sql.read_committed_sessions) = (sql.works.clone(), 1);
        }
        sql.change_every = rng.random::<bool>().then_some(Duration::from_millis(1_500));
        (self.sql, self.has_locks) = (Some(sql), true);
        self.large = Some(Large {
            thresholds,
            has_faults,
            shares_tables: false,
        });
        (self.short_retention, self.checkpoints.0) = (Some(RETENTION), RETENTION * 3 / 2);
        self.sweeps = (Duration::from_millis(200), *pick(rng, &[50, 1_000]));
        // A clock that is far ahead would move a horizon beyond the present.
        (self.clocks_beyond_bound, self.faults.clocks_ahead) = (false, None);
        self.faults.sql_crash = Some(Duration::from_secs(4));
        if !has_faults {
            self.faults = Faults::default();
        }
    }

    /// Lets a large run insert at both levels. The first seed keeps its lots and its pace, because
    /// no other of a short series has layers under faults.
    pub(super) fn insert_bales(&mut self) {
        let Some(sql) = &mut self.sql else { return };
        sql.works = vec![Work::Lots, Work::Bales];
        (sql.read_committed, sql.read_committed_sessions) = (vec![Work::Bales], 1);
        if self.seed > 9 {
            (sql.nodes, sql.works) = (3, vec![Work::Bales]);
            self.faults.sql_crash = Some(Duration::from_secs(2));
            self.commit_quickly();
        }
    }

    /// Lets the layers of a large run follow each other faster than they are folded.
    pub fn share_tables(&mut self) {
        if let Some((large, sql)) = self.large.as_mut().zip(self.sql.as_mut()) {
            // A lot has three keys. Three lots need a layer, and one of eleven gives up its turn.
            (large.shares_tables, large.thresholds.commit_keys) = (true, 8);
            (sql.nodes, sql.works) = (3, vec![Work::Lots]);
            sql.read_committed.retain(|work| *work == Work::Lots);
        }
        self.commit_quickly();
    }

    /// Fits many commits into a short run.
    pub(super) fn commit_quickly(&mut self) {
        (self.latency, self.lead_ms) = ((Duration::ZERO, Duration::from_millis(2)), Some(0));
        self.clock_bound = Duration::from_micros(500);
        self.chaos = Duration::from_secs(8);
    }
}
