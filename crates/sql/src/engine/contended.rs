//! Counts the conflicts, retries and lock waits of a node, by row and by statement. A statement
//! that meets none of them takes no lock here.
//!
//! ```text
//! owners, commit ─> Recorder of the session ─immediately────────────> rows
//!                                           └at the statement's end─> statements
//! ```
//!
//! | module | purpose |
//! |---|---|
//! | `recorder` | counts what one session meets |
//! | `origins` | finds the statement that has written or locked the key of a conflict |
//! | `objects` | finds the row, table or advisory lock that a key stands for |
//! | `ranking` | keeps the most contended in bounded memory |
//! | `timeline` | the steps of a traced commit |

mod objects;
mod origins;
mod ranking;
mod recorder;
mod timeline;

use std::sync::Mutex;

use serde::{Deserialize, Serialize};

pub(super) use self::objects::Kind;
pub(super) use self::origins::Origins;
use self::ranking::Ranking;
pub(super) use self::recorder::Recorder;
pub(super) use self::timeline::Phase;
use super::lock;

/// With the longest keys and texts, both still fit into an answer to another node.
const MAX_ROWS: usize = 1_000;
const MAX_STATEMENTS: usize = 250;
/// In the ranking, so much waiting weighs as much as a conflict: about a commit across regions.
const MICROS_PER_POINT: u64 = 10_000;

/// What has happened to a row or a statement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Counts {
    /// Refused commits, and additions that the owner had to repeat.
    pub(super) conflicts: u64,
    /// Replays, restarts and redone commits.
    pub(super) retries: u64,
    pub(super) lock_waits: u64,
    pub(super) wait_micros: u64,
    pub(super) max_wait_micros: u64,
    /// Serialization failures: 40001.
    pub(super) serialization_failures: u64,
    /// Waits that have closed a cycle.
    pub(super) deadlocks: u64,
    /// Errors with 55P03.
    pub(super) lock_timeouts: u64,
    /// Microseconds since 2000-01-01 UTC.
    pub(super) last_seen: i64,
}

impl Counts {
    pub(super) fn add(&mut self, other: &Self) {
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
    pub(super) fn weight(&self) -> u64 {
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
pub(super) struct ContendedStatement {
    pub(super) user: String,
    /// The time of the last removal of a role before it was counted.
    pub(super) last_removal: u64,
    pub(super) database: u32,
    pub(super) database_name: String,
    pub(super) query_id: i64,
    /// Normalized.
    pub(super) text: String,
}

/// The database, the query id, the user, and the last removal of a role.
type StatementKey = (u32, i64, String, u64);

/// The most contended rows and statements of a node, of all its databases.
#[derive(Default)]
pub(super) struct Contention {
    rows: Mutex<Ranking<(u32, bytes::Bytes), ContendedRow, MAX_ROWS>>,
    statements: Mutex<Ranking<StatementKey, ContendedStatement, MAX_STATEMENTS>>,
}

impl Contention {
    pub(super) fn rows(&self) -> Vec<(ContendedRow, Counts)> {
        lock(&self.rows).entries()
    }

    pub(super) fn statements(&self) -> Vec<(ContendedStatement, Counts)> {
        lock(&self.statements).entries()
    }

    pub(super) fn reset(&self) {
        *lock(&self.rows) = Ranking::default();
        *lock(&self.statements) = Ranking::default();
    }
}
