//! Chooses the SQL clients of a run.

use std::time::Duration;

use meridian_sql::catalog::{FIRST_OID, keys};
use meridian_sql::{Datum, encoding};
use meridian_types::Key;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::{ClientHost, Plan, RangeChanges, Ranges, Region, pick};
use crate::sql::{Feature, Work};

/// Whether the seed changes partitions. Not drawn at random, so that the seeds of CI have one.
pub(super) fn has_partitions(seed: u64) -> bool {
    seed % 64 == 22
}

/// When the operator splits ranges inside tables (R36).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TableSplits {
    /// Never.
    Never,
    /// A few times before the sessions begin, and then no range changes: the run stays quiet.
    BeforeWork,
    /// Among its other changes.
    DuringWork,
}

/// The SQL clients of a run.
#[derive(Clone, Debug)]
pub struct SqlClients {
    /// How many SQL nodes there are. Each has a process of clients beside it.
    pub nodes: usize,
    /// The feature of these nodes that further sessions use.
    pub feature: Option<Feature>,
    /// What the sessions of each process do.
    pub works: Vec<Work>,
    /// Those of the workloads that also have sessions in READ COMMITTED.
    pub read_committed: Vec<Work>,
    /// How many such sessions each process has for each of them.
    pub read_committed_sessions: usize,
    /// The mean time between two schema changes; `None` if there are none.
    pub change_every: Option<Duration>,
    /// Whether their tables are split.
    pub splits: TableSplits,
    /// Whether two further sessions make a statement give way.
    pub has_offers: bool,
    /// Whether two further sessions watch schema changes between temporary tables.
    pub has_temporary_tables: bool,
    /// Whether further sessions elect leaders with advisory locks.
    pub has_leaders: bool,
}

impl SqlClients {
    /// Chooses the clients of a seed: none in most, because they take longer than all others.
    pub(super) fn new(rng: &mut StdRng) -> Option<Self> {
        rng.random_bool(0.15).then(|| Self::some(rng))
    }

    /// Clients with some of the workloads.
    fn some(rng: &mut StdRng) -> Self {
        let mut works = Work::OPTIMISTIC.to_vec();
        works.shuffle(rng);
        works.truncate(rng.random_range(2..=3));
        Self {
            nodes: 2,
            feature: None,
            works,
            read_committed: Vec::new(),
            read_committed_sessions: 1,
            change_every: Some(Duration::from_millis(*pick(rng, &[100, 400, 1_500]))),
            splits: TableSplits::Never,
            has_offers: false,
            has_temporary_tables: false,
            has_leaders: false,
        }
    }

    /// In most seeds, adds workloads of later cluster versions, and sessions in READ COMMITTED.
    pub(super) fn add_read_committed(&mut self, rng: &mut StdRng) {
        if rng.random_bool(0.9) {
            self.works.truncate(2);
            if rng.random_bool(0.5) {
                self.works.truncate(1);
                self.works.push(*pick(rng, &Work::DEFERRING));
            }
            self.works.push(*pick(rng, &Work::LOCKING));
            self.read_committed.clone_from(&self.works);
            self.read_committed
                .retain(|work| Work::READ_COMMITTED.contains(work));
        }
    }

    /// Clients with some of the workloads at both levels, and a schema that stays.
    pub(super) fn quiet(rng: &mut StdRng, first: Option<Work>) -> Self {
        let mut works = Work::READ_COMMITTED.to_vec();
        works.shuffle(rng);
        works.sort_by_key(|work| Some(*work) != first);
        works.truncate(3);
        Self::waiting(&works)
    }

    /// Clients with these workloads at both levels, and a schema that stays.
    pub fn waiting(works: &[Work]) -> Self {
        Self {
            read_committed: works.to_vec(),
            read_committed_sessions: 2,
            change_every: None,
            ..Self::restless(works)
        }
    }

    /// Clients with these workloads, and constant schema changes.
    pub fn restless(works: &[Work]) -> Self {
        Self {
            nodes: 2,
            feature: None,
            works: works.to_vec(),
            read_committed: Vec::new(),
            read_committed_sessions: 0,
            change_every: Some(Duration::from_millis(50)),
            splits: TableSplits::Never,
            has_offers: false,
            has_temporary_tables: false,
            has_leaders: false,
        }
    }

    /// The key of the fourth of six accounts, if theirs is the first table.
    pub(super) fn middle_account() -> Key {
        Self::row_of_first_table(4)
    }

    /// The key of a row in the table that is created first, if its primary key is an `int`.
    pub fn row_of_first_table(id: i32) -> Key {
        let mut key = keys::index(FIRST_OID, 1);
        encoding::key::append(&Datum::Int4(id), false, &mut key);
        key.into()
    }

    /// Keys at which ranges may begin: between the catalogue and the rows, and between the rows of
    /// two tables.
    pub(super) fn borders() -> Vec<Key> {
        let tables = [0, 40, 80, 200].map(|offset| keys::index(FIRST_OID + offset, 0));
        tables.into_iter().map(Key::from).collect()
    }
}

impl Plan {
    /// Chooses one feature of the SQL nodes. They need recency (I1) and a late cluster version.
    pub(super) fn choose_sql_feature(&mut self, rng: &mut StdRng) {
        if let Some(sql) = &mut self.sql
            && self.has_locks
            && !self.clocks_beyond_bound
        {
            // After a full disk, only the minimum age protects a slot until its first report.
            let may_lose_slots = self.faults.disk_full.is_some() && self.trim_min_age_ms.is_some();
            sql.feature = Some(match *pick(rng, &Feature::ALL) {
                Feature::Slots if may_lose_slots => Feature::SessionLocks,
                feature => feature,
            });
            // Not drawn at random, so that the seeds of CI have one.
            sql.has_temporary_tables = self.seed % 18 == 3;
        }
    }

    /// Replaces the SQL clients by those of a partitioned table, at both levels.
    pub fn change_partitions(&mut self) {
        self.sql = Some(SqlClients {
            read_committed_sessions: 1,
            change_every: Some(Duration::from_millis(100)),
            ..SqlClients::waiting(&[Work::Shelves])
        });
        self.has_locks = true;
        self.commit_quickly();
    }

    /// Unique keys, foreign keys and SERIALIZABLE, in tables that divide and move under the seed's
    /// faults. Odd seeds also change the schema.
    pub(super) fn divide_constraints(&mut self) {
        self.sql = Some(SqlClients {
            works: vec![Work::Names, Work::Families, Work::Rooms],
            read_committed_sessions: 1,
            change_every: (self.seed % 2 == 1).then_some(Duration::from_millis(1_500)),
            ..SqlClients::waiting(&[Work::Names, Work::Families])
        });
        self.has_locks = true;
        // Some seeds draw no fault that ends an owner, and locks would hide a missing check.
        self.faults.crash.get_or_insert(Duration::from_secs(4));
        self.faults.lock_loss.get_or_insert(Duration::from_millis(200));
        self.commit_quickly();
        self.chaos = Duration::from_secs(20);
        // The number of ranges is limited, so other keys get none. Their clients only cost time.
        self.ranges = Ranges::default();
        self.adders.clear();
        self.clients.hosts.truncate(1);
        for host in &mut self.clients.hosts {
            host.workers.truncate(1);
        }
        self.changes = Some(RangeChanges {
            weights: [2, 3, 1],
            always_divides: true,
            ..RangeChanges::restless(&self.clients, self.keys)
        });
        self.split_tables();
    }

    /// Splits the tables in every other quiet seed, and in most other seeds with SQL.
    pub(super) fn choose_table_splits(&mut self, rng: &mut StdRng) {
        let is_chosen = match self.is_quiet {
            true => self.seed % 32 >= 16,
            false => self.has_locks && rng.random_bool(0.7),
        };
        if is_chosen {
            self.split_tables();
        }
    }

    /// Lets the operator split the tables of the SQL clients, if there are any.
    pub fn split_tables(&mut self) {
        let Some(sql) = &mut self.sql else { return };
        sql.splits = TableSplits::DuringWork;
        if self.is_quiet {
            (sql.splits, self.ranges) = (TableSplits::BeforeWork, Ranges::default());
        }
        let changes = self.changes.get_or_insert_with(|| RangeChanges {
            every: Duration::from_millis(600),
            weights: [1, 3, 1],
            keys: Vec::new(),
            most_streams: 16,
            always_divides: false,
            host: ClientHost::at_routers(Region::A),
        });
        changes.weights = changes.weights.map(|weight| weight.max(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_meet_full_disks_and_early_trimming_but_never_both() {
        let has_slot = |plan: &Plan| plan.sql.as_ref().and_then(|sql| sql.feature) == Some(Feature::Slots);
        let met: Vec<_> = (0..3_000)
            .map(|seed| Plan::new(seed, None))
            .filter(has_slot)
            .map(|plan| (plan.faults.disk_full.is_some(), plan.trim_min_age_ms.is_some()))
            .collect();
        assert!(met.contains(&(true, false)) && met.contains(&(false, true)));
        assert!(!met.contains(&(true, true)));
    }
}
