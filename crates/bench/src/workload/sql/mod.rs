//! The workloads in SQL: the same statements for every system.

mod generator;
mod script;
mod suite;
mod tables;
pub mod tpcc;

use clap::ValueEnum;

pub use generator::{Call, SqlGenerator};
pub use script::{Block, Script, Step, Variables};
pub use suite::Suite;
pub use tables::{SqlSize, create_tables};

/// A workload in SQL.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum SqlWorkload {
    /// Reads a row by its primary key.
    PointRead,
    /// The same with `get` of the key-value interface, or of the table that stands for it.
    Get,
    /// Changes a row by its primary key.
    PointUpdate,
    /// pgbench's built-in script `tpcb-like`.
    Tpcb,
    /// pgbench's built-in script `simple-update`.
    SimpleUpdate,
    /// pgbench's built-in script `select-only`.
    SelectOnly,
    /// Reads 100 rows through an unclustered index.
    Range,
    /// Joins three tables by their keys, for one row.
    Join,
    /// Counts all items and adds up their prices: 100,000 rows, unless `--keys` says otherwise.
    Aggregate,
    /// A transaction of ten statements: reads five rows and changes each.
    TenStatements,
    /// `point-read` in the simple protocol, with the key in the statement's text.
    PointReadText,
    /// `point-read` at the second node, while a client of the first changes 200 rows per second.
    ReadBesideWriter,
    /// Inserts a row with a serial key, three further indexes and a foreign key.
    Insert,
    /// `insert` without the foreign key.
    PlainInsert,
    /// A transaction of five such inserts.
    FiveInserts,
    /// `five-inserts` with `meridian.read_committed`.
    FiveInsertsReadCommitted,
    /// `tpcb` with `meridian.read_committed`.
    TpcbReadCommitted,
    /// Calls a PL/pgSQL function whose loop makes 10,000 assignments.
    PlpgsqlLoop,
    /// Inserts 100 rows, for each of which a PL/pgSQL trigger inserts another.
    RowTrigger,
}

/// The isolation level of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Isolation {
    /// That of each system.
    Default,
    /// With `meridian.read_committed`. It is PostgreSQL's default.
    ReadCommitted,
}

const BEGIN: &str = "BEGIN";
const COMMIT: &str = "COMMIT";
const UPDATE_ACCOUNT: &str = "UPDATE pgbench_accounts SET abalance = abalance + $1 WHERE aid = $2";
const SELECT_ACCOUNT: &str = "SELECT abalance FROM pgbench_accounts WHERE aid = $1";
const UPDATE_TELLER: &str = "UPDATE pgbench_tellers SET tbalance = tbalance + $1 WHERE tid = $2";
const UPDATE_BRANCH: &str = "UPDATE pgbench_branches SET bbalance = bbalance + $1 WHERE bid = $2";
const INSERT_HISTORY: &str =
    "INSERT INTO pgbench_history (tid, bid, aid, delta, mtime) VALUES ($1, $2, $3, $4, CURRENT_TIMESTAMP)";
const INSERT_SALE: &str = "INSERT INTO sale (item, customer, amount) VALUES ($1, $2, $3)";
const SELECT_JOINED: &str = "SELECT item.name, customer.name, purchase.amount FROM purchase \
     JOIN item ON item.id = purchase.item JOIN customer ON customer.id = purchase.customer WHERE purchase.id = $1";

impl SqlWorkload {
    /// The name on the command line and in results.
    pub fn name(self) -> &'static str {
        match self {
            Self::PointRead => "point-read",
            Self::Get => "get",
            Self::PointUpdate => "point-update",
            Self::Tpcb => "tpcb",
            Self::SimpleUpdate => "simple-update",
            Self::SelectOnly => "select-only",
            Self::Range => "range",
            Self::Join => "join",
            Self::Aggregate => "aggregate",
            Self::TenStatements => "ten-statements",
            Self::PointReadText => "point-read-text",
            Self::ReadBesideWriter => "read-beside-writer",
            Self::Insert => "insert",
            Self::PlainInsert => "plain-insert",
            Self::FiveInserts => "five-inserts",
            Self::FiveInsertsReadCommitted => "five-inserts-read-committed",
            Self::TpcbReadCommitted => "tpcb-read-committed",
            Self::PlpgsqlLoop => "plpgsql-loop",
            Self::RowTrigger => "row-trigger",
        }
    }

    /// The statements of each client. A [`Call`] names one by its index.
    pub fn statements(self) -> &'static [&'static str] {
        match self {
            Self::PointRead | Self::PointReadText | Self::ReadBesideWriter => {
                &["SELECT name FROM item WHERE id = $1"]
            }
            Self::Get => &[],
            Self::PointUpdate => &["UPDATE item SET price = $1 WHERE id = $2"],
            Self::Tpcb | Self::TpcbReadCommitted => &[
                BEGIN,
                UPDATE_ACCOUNT,
                SELECT_ACCOUNT,
                UPDATE_TELLER,
                UPDATE_BRANCH,
                INSERT_HISTORY,
                COMMIT,
            ],
            Self::SimpleUpdate => &[BEGIN, UPDATE_ACCOUNT, SELECT_ACCOUNT, INSERT_HISTORY, COMMIT],
            Self::SelectOnly => &[SELECT_ACCOUNT],
            Self::Range => &["SELECT id, name FROM item WHERE place BETWEEN $1 AND $2"],
            Self::Join => &[SELECT_JOINED],
            Self::Aggregate => &["SELECT count(*), sum(price), max(price) FROM item"],
            Self::TenStatements => &[
                BEGIN,
                "SELECT price FROM item WHERE id = $1",
                "UPDATE item SET price = $1 WHERE id = $2",
                COMMIT,
            ],
            Self::Insert => &[INSERT_SALE],
            Self::PlainInsert => &["INSERT INTO visit (item, customer, amount) VALUES ($1, $2, $3)"],
            Self::FiveInserts | Self::FiveInsertsReadCommitted => &[BEGIN, INSERT_SALE, COMMIT],
            Self::PlpgsqlLoop => &["SELECT add_up($1)"],
            Self::RowTrigger => &["INSERT INTO payment (amount) SELECT generate_series(1, $1::int)"],
        }
    }

    /// The isolation level of its clients.
    pub fn isolation(self) -> Isolation {
        match self {
            Self::FiveInsertsReadCommitted | Self::TpcbReadCommitted => Isolation::ReadCommitted,
            _ => Isolation::Default,
        }
    }

    /// Whether an operation has several statements.
    pub fn is_transaction(self) -> bool {
        self.statements().contains(&COMMIT)
    }
}
