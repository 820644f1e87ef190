//! Options of transactions and scans.

use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::v1;
use meridian_types::{Timestamp, millis};

/// The isolation level of a transaction.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Isolation {
    /// Strong snapshot isolation. A transaction sees everything that was committed before it began,
    /// and of two concurrent transactions that write the same key only one commits. A transaction
    /// begins at its first read, or at its commit if it reads nothing: so a single `put` never
    /// conflicts.
    #[default]
    Snapshot,
    /// Serializable: the commit also validates the read set, which prevents write skew.
    Serializable,
}

/// Options of a transaction. The default reads and writes the present with snapshot isolation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TxnOptions {
    /// The isolation level.
    pub isolation: Isolation,
    /// Refuse writes. A read-only transaction never conflicts.
    pub read_only: bool,
    /// Read the past at this timestamp. For read-only transactions.
    pub at: Option<Timestamp>,
    /// Bounded staleness: accept a snapshot that is up to this old, so that reads need not wait.
    /// For read-only transactions.
    pub max_staleness: Option<Duration>,
    /// The lowest timestamp that the snapshot may have.
    pub min_start: Option<Timestamp>,
    /// The server rolls the transaction back when it is idle for this long. `None`: the server's
    /// default.
    pub idle_timeout: Option<Duration>,
    /// How long [`Client::transact`](crate::Client::transact) may take with all its retries. For a
    /// transaction that was begun with [`Client::begin`](crate::Client::begin): how long each of
    /// its calls may take. `None`: the client's deadline.
    pub deadline: Option<Duration>,
    /// Measure what each step waits for: [`Txn::trace`](crate::Txn::trace) returns it after the
    /// commit. Costs some bytes in every message, and the commit may wait for measurements that
    /// arrive late.
    pub trace: bool,
}

impl TxnOptions {
    /// A transaction that only reads.
    pub fn read_only() -> Self {
        Self {
            read_only: true,
            ..Self::default()
        }
    }

    /// A transaction that reads at a timestamp in the past.
    pub fn at(timestamp: Timestamp) -> Self {
        Self {
            read_only: true,
            at: Some(timestamp),
            ..Self::default()
        }
    }

    /// A transaction with bounded staleness: it reads data up to this old, without waiting for
    /// newer data. It works in a region that is cut off too.
    pub fn stale(at_most: Duration) -> Self {
        Self {
            read_only: true,
            max_staleness: Some(at_most),
            ..Self::default()
        }
    }

    /// A serializable transaction.
    pub fn serializable() -> Self {
        Self {
            isolation: Isolation::Serializable,
            ..Self::default()
        }
    }

    /// Measures what each step waits for: see [`Txn::trace`](crate::Txn::trace).
    #[must_use]
    pub fn traced(mut self) -> Self {
        self.trace = true;
        self
    }

    pub(crate) fn to_begin(self, txn_id: Bytes) -> v1::BeginRequest {
        v1::BeginRequest {
            txn_id,
            isolation: self.isolation.to_proto().into(),
            read_only: self.read_only,
            min_start: self.min_start.unwrap_or_default().0,
            at: self.at.unwrap_or_default().0,
            // 0 means "not used" on the wire, so less than a millisecond is rounded up.
            max_staleness_ms: self.max_staleness.map_or(0, |limit| millis(limit).max(1)),
            idle_timeout_ms: self.idle_timeout.map_or(0, |limit| millis(limit).max(1)),
            trace: self.trace,
            // Set by the client for all of its transactions.
            changes_tables: false,
        }
    }
}

impl Isolation {
    pub(crate) fn to_proto(self) -> v1::Isolation {
        match self {
            Self::Snapshot => v1::Isolation::Snapshot,
            Self::Serializable => v1::Isolation::Serializable,
        }
    }
}

/// A predicate on a row's value. It is pushed down to the storage node, so rows that fail it are
/// not sent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Predicate {
    /// The value begins with this.
    Prefix(Bytes),
    /// The value contains this.
    Contains(Bytes),
    /// The value is this.
    Equal(Bytes),
    /// The value is not this.
    NotEqual(Bytes),
    /// Bytewise less.
    Less(Bytes),
    /// Bytewise less or equal.
    LessOrEqual(Bytes),
    /// Bytewise greater.
    Greater(Bytes),
    /// Bytewise greater or equal.
    GreaterOrEqual(Bytes),
}

impl Predicate {
    fn to_proto(&self) -> v1::Predicate {
        use v1::predicate::Op;
        let (op, operand) = match self {
            Self::Prefix(operand) => (Op::Prefix, operand),
            Self::Contains(operand) => (Op::Contains, operand),
            Self::Equal(operand) => (Op::Equal, operand),
            Self::NotEqual(operand) => (Op::NotEqual, operand),
            Self::Less(operand) => (Op::Less, operand),
            Self::LessOrEqual(operand) => (Op::LessOrEqual, operand),
            Self::Greater(operand) => (Op::Greater, operand),
            Self::GreaterOrEqual(operand) => (Op::GreaterOrEqual, operand),
        };
        v1::Predicate {
            op: op.into(),
            operand: operand.clone(),
        }
    }
}

/// Options of a scan. The default returns every row of the range in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanOptions {
    /// Return at most this many rows.
    pub limit: Option<u64>,
    /// Return rows from the end of the range to its start.
    pub reverse: bool,
    /// Return keys without their values.
    pub keys_only: bool,
    /// Return only rows whose values satisfy all these predicates.
    pub predicates: Vec<Predicate>,
    /// Check at commit that no other transaction has written in the range since the snapshot.
    pub for_update: bool,
}

impl ScanOptions {
    /// Returns at most this many rows.
    #[must_use]
    pub fn limit(mut self, rows: u64) -> Self {
        self.limit = Some(rows);
        self
    }

    /// Returns rows from the end of the range to its start.
    #[must_use]
    pub fn reverse(mut self) -> Self {
        self.reverse = true;
        self
    }

    /// Returns keys without their values.
    #[must_use]
    pub fn keys_only(mut self) -> Self {
        self.keys_only = true;
        self
    }

    /// Returns only rows whose value also satisfies this predicate.
    #[must_use]
    pub fn filter(mut self, predicate: Predicate) -> Self {
        self.predicates.push(predicate);
        self
    }

    pub(crate) fn to_request(&self, start: Bytes, end: Bytes) -> v1::ScanRequest {
        v1::ScanRequest {
            transaction: Bytes::new(),
            start,
            end,
            limit: self.limit.unwrap_or_default(),
            reverse: self.reverse,
            keys_only: self.keys_only,
            count_only: false,
            predicates: self.predicates.iter().map(Predicate::to_proto).collect(),
            for_update: self.for_update,
            ..v1::ScanRequest::default()
        }
    }
}
