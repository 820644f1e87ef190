//! The arguments of the commands that read and write keys.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use meridian::archive::time;
use meridian_client::LeaseId;

use super::{lease_id, seconds, ttl};

/// `put`.
#[derive(Clone, Debug, Args)]
pub struct Put {
    /// The key, taken literally.
    pub key: OsString,
    /// Its new value. `-` reads it from standard input and `@FILE` from a file, except after `--`.
    pub value: OsString,
    /// Store the value as it is, even if it is `-` or begins with `@`.
    #[arg(long)]
    pub literal: bool,
    /// Time to live: delete the key after this time, unless it is written again: seconds, or 500ms,
    /// 5m, 2h, 30d.
    #[arg(long, value_parser = ttl, conflicts_with = "lease")]
    pub ttl: Option<Duration>,
    /// Delete the key when this lease ends, unless it is written again.
    #[arg(long, value_parser = lease_id)]
    pub lease: Option<LeaseId>,
}

/// `add`, `min` and `max`.
#[derive(Clone, Debug, Args)]
pub struct Atomic {
    /// The key, taken literally.
    pub key: OsString,
    /// A 64-bit integer.
    #[arg(allow_negative_numbers = true)]
    pub number: i64,
}

/// Which keys: all, a prefix, or from a start to an end.
#[derive(Clone, Debug, Args)]
pub struct RangeArgs {
    /// All keys with this prefix. With END: the first key of the range.
    pub start: Option<OsString>,
    /// The first key after the range; '' for a range without end.
    pub end: Option<OsString>,
}

/// `watch`.
#[derive(Clone, Debug, Args)]
pub struct Watch {
    /// Which keys.
    #[command(flatten)]
    pub range: RangeArgs,
    /// Begin after this commit timestamp instead of now, or after a time: '2026-12-19 14:03:07'
    /// (UTC unless an offset follows).
    #[arg(long, value_name = "TIMESTAMP", value_parser = position, conflicts_with = "snapshot")]
    pub after: Option<u64>,
    /// Print the present rows first.
    #[arg(long)]
    pub snapshot: bool,
    /// Also print up to which timestamp the output is complete: after the snapshot, after
    /// transactions, and every second.
    #[arg(long)]
    pub progress: bool,
    /// End after this many transactions.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
    pub limit: Option<u64>,
}

/// A commit timestamp of any length, or a time.
pub(crate) fn position(text: &str) -> Result<u64, String> {
    text.parse::<u64>().or_else(|_| time::parse(text).map(|at| at.0))
}

/// `trace`.
#[derive(Clone, Debug, Args)]
pub struct Trace {
    /// The same as --format json.
    #[arg(long)]
    pub json: bool,
    /// The command to trace.
    #[command(subcommand)]
    pub action: Traced,
}

/// The commands that can be traced.
#[derive(Clone, Debug, Subcommand)]
pub enum Traced {
    /// Read a key.
    Get {
        /// The key, taken literally.
        key: OsString,
    },
    /// Set a key.
    Put(Put),
    /// Delete keys, all in one transaction.
    Del {
        /// The keys, taken literally.
        #[arg(required = true)]
        keys: Vec<OsString>,
    },
    /// Read the keys of a range.
    Scan {
        /// Which keys.
        #[command(flatten)]
        range: RangeArgs,
    },
    /// Count the keys of a range.
    Count {
        /// Which keys.
        #[command(flatten)]
        range: RangeArgs,
    },
}

/// `bench`.
#[derive(Clone, Debug, Args)]
pub struct Bench {
    /// The number of clients. Each runs one operation at a time.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=4_096))]
    pub clients: u64,
    /// The time for each measurement, in seconds.
    #[arg(long, default_value = "5", value_parser = seconds)]
    pub time: Duration,
    /// Measure reads and commits from each region in ranges with owners in each region. With a
    /// cluster that `dev` runs, also show the minimum latency that its delays allow. Uses one
    /// client.
    #[arg(long, conflicts_with_all = ["clients", "keys", "value_bytes"])]
    pub by_region: bool,
    /// The number of keys to write and read: bench/0.RUN, bench/1.RUN and so on. They are deleted
    /// afterwards.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,
    /// Bytes per value.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(0..=2_097_152))]
    pub value_bytes: u64,
}
