//! The counts behind `pg_stat_all_tables`, `pg_stat_all_indexes` and `pg_stat_database`.
//!
//! Nodes of different releases exchange them as JSON. Times are microseconds since 2000-01-01 UTC.

use std::ops::AddAssign;

use serde::{Deserialize, Serialize};

/// What statements have done with a table or an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RelationCounts {
    /// Sequential scans of a table, or index scans.
    pub scans: u64,
    /// The rows or index entries that these have read.
    pub returned: u64,
    /// The rows that were read through an index. For a table: through a union of indexes.
    pub fetched: u64,
    /// Inserted rows, whether they were committed or not.
    pub inserted: u64,
    /// The same for updated ones.
    pub updated: u64,
    /// The same for deleted ones.
    pub deleted: u64,
}

impl AddAssign for RelationCounts {
    fn add_assign(&mut self, other: Self) {
        self.scans += other.scans;
        self.returned += other.returned;
        self.fetched += other.fetched;
        self.inserted += other.inserted;
        self.updated += other.updated;
        self.deleted += other.deleted;
    }
}

/// The runs of VACUUM or ANALYZE on a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Runs {
    /// How many there were.
    pub count: u64,
    /// When the last one ended.
    pub last: Option<i64>,
}

impl Runs {
    fn is_empty(&self) -> bool {
        self.count == 0
    }
}

impl AddAssign for Runs {
    fn add_assign(&mut self, other: Self) {
        self.count += other.count;
        self.last = self.last.max(other.last);
    }
}

/// All that is known of a table or an index.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RelationTotals {
    /// Its reads and writes.
    pub counts: RelationCounts,
    /// VACUUM.
    #[serde(skip_serializing_if = "Runs::is_empty")]
    pub vacuums: Runs,
    /// ANALYZE.
    #[serde(skip_serializing_if = "Runs::is_empty")]
    pub analyzes: Runs,
    /// The samples of the background task.
    #[serde(skip_serializing_if = "Runs::is_empty")]
    pub autoanalyzes: Runs,
    /// When they were last reset on their own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reset: Option<i64>,
}

impl AddAssign for RelationTotals {
    fn add_assign(&mut self, other: Self) {
        self.counts += other.counts;
        self.vacuums += other.vacuums;
        self.analyzes += other.analyzes;
        self.autoanalyzes += other.autoanalyzes;
        self.reset = self.reset.max(other.reset);
    }
}

/// What has happened in a database.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DatabaseCounts {
    /// The clients that are connected now.
    pub backends: u64,
    /// Committed transactions, also those that have only read.
    pub commits: u64,
    /// The other transactions.
    pub rollbacks: u64,
    /// The sums of all its relations, also of dropped ones.
    pub relations: RelationCounts,
    /// The files to which statements have spilled.
    pub temp_files: u64,
    /// The sum of their sizes.
    pub temp_bytes: u64,
    /// Detected deadlocks.
    pub deadlocks: u64,
    /// For how long clients were connected.
    pub session_micros: u64,
    /// The part of that in which their statements ran.
    pub active_micros: u64,
    /// The part in which they were idle in a transaction.
    pub idle_in_transaction_micros: u64,
    /// The clients that have connected.
    pub sessions: u64,
    /// Those whose connection was lost.
    pub abandoned: u64,
    /// Those whose session an error has ended.
    pub fatal: u64,
    /// Those whose session an operator has ended.
    pub killed: u64,
    /// When any of its counts were last reset.
    pub reset: Option<i64>,
}

impl AddAssign for DatabaseCounts {
    fn add_assign(&mut self, other: Self) {
        self.backends += other.backends;
        self.commits += other.commits;
        self.rollbacks += other.rollbacks;
        self.relations += other.relations;
        self.temp_files += other.temp_files;
        self.temp_bytes += other.temp_bytes;
        self.deadlocks += other.deadlocks;
        self.session_micros += other.session_micros;
        self.active_micros += other.active_micros;
        self.idle_in_transaction_micros += other.idle_in_transaction_micros;
        self.sessions += other.sessions;
        self.abandoned += other.abandoned;
        self.fatal += other.fatal;
        self.killed += other.killed;
        self.reset = self.reset.max(other.reset);
    }
}
