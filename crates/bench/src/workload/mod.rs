//! The workloads. Each generates operations from a seed, the same for every system.
//!
//! All keys are loaded beforehand, with random values. [`keys::user`] turns an index into a key and
//! spreads neighbours, so the first hundred keys (`hot`) and the newest ones (`ycsb-d`) are
//! everywhere in the key space.

pub mod bank;
mod generator;
pub mod keys;
pub mod sql;
pub mod zipf;

use std::fmt;

use bytes::Bytes;
use clap::ValueEnum;

pub use generator::{Generator, Generators};

/// A workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Workload {
    /// Writes one key, without reading it. Uniform.
    Put,
    /// Reads one key, strongly. Uniform.
    Get,
    /// An interactive transaction: reads two keys, one after the other, and writes both. Uniform.
    Txn,
    /// The same over 100 keys.
    Hot,
    /// Reads 100 keys in order, from one snapshot. Uniform.
    Scan,
    /// YCSB A: half reads, half updates.
    #[value(alias = "a")]
    YcsbA,
    /// YCSB B: 95 % reads, 5 % updates.
    #[value(alias = "b")]
    YcsbB,
    /// YCSB C: reads.
    #[value(alias = "c")]
    YcsbC,
    /// YCSB D: 95 % reads, mostly of the newest keys, 5 % inserts.
    #[value(alias = "d")]
    YcsbD,
    /// YCSB E: 95 % scans of 1 to 100 keys, 5 % inserts.
    #[value(alias = "e")]
    YcsbE,
    /// YCSB F: half reads, half read-modify-writes of one key.
    #[value(alias = "f")]
    YcsbF,
    /// Moves money between two of 1,000 accounts. Afterwards the total must be unchanged.
    Bank,
}

impl Workload {
    /// The name on the command line and in results.
    pub fn name(self) -> &'static str {
        match self {
            Self::Put => "put",
            Self::Get => "get",
            Self::Txn => "txn",
            Self::Hot => "hot",
            Self::Scan => "scan",
            Self::YcsbA => "ycsb-a",
            Self::YcsbB => "ycsb-b",
            Self::YcsbC => "ycsb-c",
            Self::YcsbD => "ycsb-d",
            Self::YcsbE => "ycsb-e",
            Self::YcsbF => "ycsb-f",
            Self::Bank => "bank",
        }
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Op {
    /// A strong read of one key.
    Get {
        /// The key.
        key: Bytes,
    },
    /// A blind write of one key.
    Put {
        /// The key.
        key: Bytes,
        /// Its value.
        value: Bytes,
    },
    /// A strong read of several keys in order.
    Scan {
        /// The first key, of a user.
        from: Bytes,
        /// The end of the range, which is farther than needed.
        to: Bytes,
        /// The row limit.
        limit: u32,
    },
    /// A transaction that reads these keys, one after the other, and then writes the value to each.
    Rewrite {
        /// The keys, without duplicates.
        keys: Vec<Bytes>,
        /// The value.
        value: Bytes,
    },
    /// A transaction that moves money, at most the whole balance.
    Transfer {
        /// The account to take it from, and the one to add it to.
        accounts: [Bytes; 2],
        /// The amount.
        amount: u64,
    },
}

/// The starts of ranges that divide the keys of every workload into two halves, if their owners
/// alternate. The first range starts at the empty key.
pub const HALVES: &[&str] = &[bank::MIDDLE, "user", keys::USERS_MIDDLE];

/// How much data is loaded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DataSize {
    /// The number of keys.
    pub keys: u64,
    /// The length of each value.
    pub value_bytes: usize,
}
