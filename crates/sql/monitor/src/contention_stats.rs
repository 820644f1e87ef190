//! The conflicts, retries and lock waits of a node, by row and by statement.

mod objects;
mod ranking;

use bytes::Bytes;
use meridian_sql_ir::catalog::Catalog;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(super) use self::objects::Kind;
use self::objects::object_key;
pub use self::objects::{key_values, row_beside};
use self::ranking::Ranking;

/// With the longest keys and texts, both still fit into an answer to another node.
const MAX_ROWS: usize = 1_000;
const MAX_STATEMENTS: usize = 250;
/// In the ranking, so much waiting weighs as much as a conflict: about a commit across regions.
const MICROS_PER_POINT: u64 = 10_000;

/// What has happened to a row or a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Refused commits, and additions that the owner had to repeat.
    pub conflicts: u64,
    /// Replays, restarts and redone commits.
    pub retries: u64,
    /// Waits for locks.
    pub lock_waits: u64,
    /// The time of all waits.
    pub wait_micros: u64,
    /// The time of the longest wait.
    pub max_wait_micros: u64,
    /// Serialization failures: 40001.
    pub serialization_failures: u64,
    /// Waits that have closed a cycle.
    pub deadlocks: u64,
    /// Errors with 55P03.
    pub lock_timeouts: u64,
    /// Microseconds since 2000-01-01 UTC.
    pub last_seen: i64,
}

impl Counts {
    /// Adds the counts of other events.
    pub fn add(&mut self, other: &Self) {
        for (sum, more) in [
            (&mut self.conflicts, other.conflicts),
            (&mut self.retries, other.retries),
            (&mut self.lock_waits, other.lock_waits),
            (&mut self.wait_micros, other.wait_micros),
            (&mut self.serialization_failures, other.serialization_failures),
            (&mut self.deadlocks, other.deadlocks),
            (&mut self.lock_timeouts, other.lock_timeouts),
        ] {
            *sum = sum.saturating_add(more);
        }
        self.max_wait_micros = self.max_wait_micros.max(other.max_wait_micros);
        self.last_seen = self.last_seen.max(other.last_seen);
    }

    /// How contended that is, as one number.
    pub fn weight(&self) -> u64 {
        let points = [
            self.conflicts,
            self.retries,
            self.lock_waits,
            self.wait_micros / MICROS_PER_POINT,
            self.serialization_failures,
            self.deadlocks,
            self.lock_timeouts,
        ];
        points.into_iter().fold(0, u64::saturating_add)
    }
}

/// A row, or another object that can be locked. Its names depend on who reads it, and when.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ContendedRow {
    /// The number of its database.
    pub(super) database: u32,
    pub(super) database_name: String,
    pub(super) key: Vec<u8>,
    /// The name of its [`Kind`].
    pub(super) kind: String,
    /// The OID of its table; 0: none.
    pub(super) table: u32,
}

/// The statements of a user that differ only in their constants.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContendedStatement {
    /// The user who has run the statements.
    pub user: String,
    /// The time of the last removal of a role before it was counted.
    pub last_removal: u64,
    /// The number of their database.
    pub database: u32,
    /// The name of their database.
    pub database_name: String,
    /// The query id, as in `pg_stat_statements`.
    pub query_id: i64,
    /// The text, with parameters for its constants.
    pub text: String,
}

/// The database, the query id, the user, and the last removal of a role.
type StatementKey = (u32, i64, String, u64);

/// The most contended rows and statements of a node, of all its databases.
#[derive(Default)]
pub struct Contention {
    rows: Mutex<Ranking<(u32, Bytes), ContendedRow, MAX_ROWS>>,
    statements: Mutex<Ranking<StatementKey, ContendedStatement, MAX_STATEMENTS>>,
}

impl Contention {
    /// Charges the row, table or advisory lock that a key stands for.
    pub fn charge_key(&self, key: &Bytes, catalog: &Catalog, database_name: &str, counts: &Counts) {
        let database = catalog.database.number;
        let key = object_key(key, catalog);
        let label = || {
            let (kind, table) = Kind::of(&key, catalog);
            ContendedRow {
                database,
                database_name: database_name.to_owned(),
                key: key.to_vec(),
                kind: kind.name().to_owned(),
                table: table.map_or(0, |table| table.oid.0),
            }
        };
        self.rows.lock().add((database, key.clone()), counts, label);
    }

    /// Charges a statement. `label` is called only for one that has no entry yet.
    pub fn charge_statement(
        &self,
        key: StatementKey,
        counts: &Counts,
        label: impl FnOnce() -> ContendedStatement,
    ) {
        self.statements.lock().add(key, counts, label);
    }

    pub(super) fn rows(&self) -> Vec<(ContendedRow, Counts)> {
        self.rows.lock().entries()
    }

    pub(super) fn statements(&self) -> Vec<(ContendedStatement, Counts)> {
        self.statements.lock().entries()
    }

    pub(super) fn reset(&self) {
        *self.rows.lock() = Ranking::default();
        *self.statements.lock() = Ranking::default();
    }
}
