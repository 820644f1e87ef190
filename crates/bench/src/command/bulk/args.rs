//! Flags of `bulk`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::super::args::{FilesArgs, seconds_or_zero};
use crate::system::SystemKind;

/// A value of `--part`. All but `writers` include `load`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// `pgbench -i`, and the disk just afterwards.
    Load,
    /// The sum of a column, just afterwards and after --rest.
    Sum,
    /// CREATE INDEX.
    Index,
    /// `pgbench -S`.
    Select,
    /// pgbench's TPC-B.
    Tpcb,
    /// Writers of other rows beside a large INSERT, UPDATE and DELETE, in both modes.
    Writers,
}

/// Flags of `kv-bench bulk`.
#[derive(Debug, Args)]
pub struct BulkArgs {
    /// The systems, separated by commas: meridian, postgres. One runs after the other.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "meridian,postgres")]
    pub systems: Vec<SystemKind>,
    /// What to measure, separated by commas. All but writers include load.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "load,sum,index,select,tpcb,writers"
    )]
    pub part: Vec<Part>,
    /// pgbench's scale, with 100,000 accounts each.
    #[arg(long, default_value = "50", value_parser = clap::value_parser!(u16).range(1..))]
    pub scale: u16,
    /// pgbench's clients.
    #[arg(long, default_value = "16", value_parser = clap::value_parser!(u16).range(1..))]
    pub clients: u16,
    /// How long each run of pgbench lasts.
    #[arg(long, default_value = "15", value_parser = clap::value_parser!(u16).range(1..))]
    pub seconds: u16,
    /// The pause after the load, and how long writers go on after a large statement, in seconds.
    #[arg(long, default_value = "5", value_parser = seconds_or_zero)]
    pub rest: Duration,
    /// The rows that each large statement changes.
    #[arg(long, default_value = "1000000", value_parser = clap::value_parser!(i32).range(100..=100_000_000))]
    pub rows: i32,
    /// Run each server in this control group, whose memory limit includes the page cache.
    #[arg(long, value_name = "DIR")]
    pub cgroup: Option<PathBuf>,
    /// A setting of Meridian's node. May be repeated.
    #[arg(long = "set", value_name = "SETTING=VALUE")]
    pub settings: Vec<String>,
    /// Print one JSON object for each result.
    #[arg(long)]
    pub json: bool,
    /// Files and programs.
    #[command(flatten)]
    pub files: FilesArgs,
}

impl BulkArgs {
    pub(super) fn has(&self, part: Part) -> bool {
        self.part.contains(&part)
    }
}
