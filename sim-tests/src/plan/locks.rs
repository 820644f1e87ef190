//! Chooses how a run uses locks, READ COMMITTED and additions.

use std::time::Duration;

use meridian_adjudicator::Balance;
use rand::RngExt;
use rand::rngs::StdRng;

use super::{ClientHost, Faults, Plan, Ranges, Region, SqlClients, pick};
use crate::workload::number_borders;

/// How long the clients of a quiet run work. Several deadlocks can be found in this time.
const QUIET_TIME: Duration = Duration::from_secs(6);

/// Whether the seed is quiet. Not drawn at random, so that every short series of seeds has some.
pub(super) fn is_quiet(seed: u64) -> bool {
    seed % 16 == 5
}

/// Whether the seed is a quiet one whose accounts lie in two ranges, so that transfers deadlock
/// across them.
pub(super) fn has_divided_accounts(seed: u64) -> bool {
    seed % 32 == 21
}

impl Plan {
    /// Chooses the cluster version, the loss of locks, and the clients that add.
    pub(super) fn add_locks(&mut self, rng: &mut StdRng) {
        self.has_locks = rng.random_bool(0.9);
        let mean = Duration::from_millis(*pick(rng, &[30, 200, 1_500]));
        self.faults.lock_loss = (rng.random_bool(0.6) && self.has_locks).then_some(mean);
        if rng.random_bool(0.3) {
            self.add_adders(rng);
        }
        if let Some(sql) = self.sql.as_mut().filter(|_| self.has_locks) {
            sql.add_read_committed(rng);
        }
    }

    /// Gives each number of these clients a range of its own, if there is room.
    pub fn divide_numbers(&mut self) {
        if !self.adders.is_empty() && self.ranges.count() + 2 <= Ranges::MOST {
            number_borders()
                .into_iter()
                .for_each(|key| self.ranges.divide_at(key));
        }
    }

    /// Adds two hosts whose clients add to the same numbers.
    pub fn add_adders(&mut self, rng: &mut StdRng) {
        let hosts = Region::ACTIVE.map(|region| {
            let mut host = ClientHost::new(rng);
            if self.regions.distances.is_some() {
                host.move_to(region, rng);
            }
            host.fit(&self.node_counts);
            host
        });
        self.adders = hosts.into();
    }

    /// Removes everything that can end a lock early or a transaction with 40001: faults, changes of
    /// ranges and of the schema, and short limits.
    pub fn make_quiet(&mut self, sql: SqlClients) {
        self.is_quiet = true;
        self.has_locks = true;
        self.sql = Some(sql);
        self.faults = Faults::default();
        self.clocks_beyond_bound = false;
        self.changes = None;
        self.balance = Balance {
            enabled: false,
            ..Balance::default()
        };
        self.short_retention = None;
        self.lease_ms = self.lease_ms.max(3_000);
        self.hand_over_bytes = 16 << 20;
        self.deadline = Duration::from_secs(10);
        self.chaos = QUIET_TIME;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seeds_of_ci_cover_every_use_of_locks() {
        let plans: Vec<Plan> = (0..50).map(|seed| Plan::new(seed, None)).collect();
        let count = |holds: fn(&Plan) -> bool| plans.iter().filter(|plan| holds(plan)).count();
        let loses_locks_of_sql = |plan: &Plan| {
            let has_sessions = plan.sql.iter().any(|sql| !sql.read_committed.is_empty());
            has_sessions && plan.faults.lock_loss.is_some()
        };
        assert!(count(|plan| !plan.has_locks) >= 1);
        assert!(count(|plan| plan.is_quiet) >= 2);
        assert!(count(|plan| !plan.adders.is_empty()) >= 5);
        assert!(count(loses_locks_of_sql) >= 2);
    }
}
