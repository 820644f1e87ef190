//! The operations of a transaction.

use meridian_client::Timestamp;

/// A value that a read returned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The value; empty if only keys were read.
    pub value: String,
    /// Its commit timestamp; zero for the transaction's own write.
    pub timestamp: Timestamp,
}

impl Found {
    /// Whether the transaction read its own write.
    pub fn is_own(&self) -> bool {
        self.timestamp == Timestamp::ZERO
    }
}

/// One finished operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// A read of one key.
    Read {
        /// The key.
        key: String,
        /// `None`: the key has no value.
        found: Option<Found>,
        /// Whether the read is checked at commit in any isolation.
        for_update: bool,
    },
    /// A write of one key.
    Write {
        /// The key.
        key: String,
        /// The value.
        value: String,
    },
    /// A deletion of one key.
    Delete {
        /// The key.
        key: String,
    },
    /// A deletion of all keys with a prefix, without reading them. [`super::History::take`]
    /// replaces it with deletions of single keys.
    Clear {
        /// The prefix.
        prefix: String,
    },
    /// A read of all keys with a prefix.
    Scan {
        /// The prefix.
        prefix: String,
        /// All rows, in order.
        rows: Vec<(String, Found)>,
        /// Whether the range is checked at commit in any isolation.
        for_update: bool,
    },
    /// A read of part of a prefix.
    Part {
        /// The prefix.
        prefix: String,
        /// Which part.
        part: Part,
        /// The rows in the order in which they came; empty if only counted.
        rows: Vec<(String, Found)>,
        /// The number of rows.
        count: u64,
    },
    /// A savepoint.
    Savepoint {
        /// Its name.
        name: String,
    },
    /// A rollback to the newest savepoint of that name.
    RollbackTo {
        /// The name.
        name: String,
    },
}

impl Op {
    /// Whether it is a read that would have returned the key with any value, and did not.
    pub(super) fn misses(&self, key: &str) -> bool {
        let lacks = |prefix: &str, rows: &[(String, Found)]| {
            key.starts_with(prefix) && rows.iter().all(|(row, _)| row != key)
        };
        match self {
            Self::Read { key: read, found, .. } => read == key && found.is_none(),
            Self::Scan { prefix, rows, .. } => lacks(prefix, rows),
            Self::Part {
                prefix, part, rows, ..
            } => lacks(prefix, rows) && part.covers(key, rows),
            _ => false,
        }
    }
}

/// Which part of a range is read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// In descending order.
    pub reverse: bool,
    /// At most this many rows.
    pub limit: Option<u64>,
    /// Without values.
    pub keys_only: bool,
    /// Only the number of rows.
    pub count_only: bool,
    /// Only rows whose value contains this.
    pub contains: Option<String>,
}

impl Part {
    /// Whether a scan that returned these rows came past the key, without filtering by value.
    fn covers(&self, key: &str, rows: &[(String, Found)]) -> bool {
        let is_complete = self.limit.is_none_or(|limit| (rows.len() as u64) < limit);
        let is_passed = rows.last().is_some_and(|(last, _)| match self.reverse {
            true => last.as_str() < key,
            false => key < last.as_str(),
        });
        !self.count_only && self.contains.is_none() && (is_complete || is_passed)
    }
}

/// The options of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Mode {
    /// Everything it reads is checked at commit.
    pub serializable: bool,
    /// It only reads.
    pub read_only: bool,
    /// It reads an older snapshot on request.
    pub past: Option<Past>,
}

/// The older snapshot that a transaction asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Past {
    /// The snapshot at this timestamp.
    At(Timestamp),
    /// Bounded staleness: a snapshot of at most this age, in milliseconds.
    NotOlderThan(u64),
}

impl Mode {
    /// Read-only, at the present.
    pub fn read_only() -> Self {
        Self {
            read_only: true,
            ..Self::default()
        }
    }

    /// Serializable.
    pub fn serializable() -> Self {
        Self {
            serializable: true,
            ..Self::default()
        }
    }

    /// Read-only, at this timestamp.
    pub fn at(timestamp: Timestamp) -> Self {
        Self {
            past: Some(Past::At(timestamp)),
            ..Self::read_only()
        }
    }

    /// Read-only, with bounded staleness.
    pub fn not_older_than(ms: u64) -> Self {
        Self {
            past: Some(Past::NotOlderThan(ms)),
            ..Self::read_only()
        }
    }
}
