//! Flags of `run` and `compare`.

use std::path::PathBuf;

use clap::Args;

use super::super::args::{CommonArgs, RoundsArgs, rate};
use crate::system::SystemKind;
use crate::workload::Workload;

/// Flags of `kv-bench run`.
#[derive(Debug, Args)]
pub struct RunArgs {
    /// The system.
    #[arg(long, value_enum)]
    pub system: SystemKind,
    /// The measurements.
    #[command(flatten)]
    pub load: LoadArgs,
    /// Output, data, regions and servers.
    #[command(flatten)]
    pub common: CommonArgs,
}

/// Flags of `kv-bench compare`.
#[derive(Debug, Args)]
pub struct CompareArgs {
    /// The systems, separated by commas.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "meridian,etcd,postgres"
    )]
    pub systems: Vec<SystemKind>,
    /// The measurements.
    #[command(flatten)]
    pub load: LoadArgs,
    /// Output, data, regions and servers.
    #[command(flatten)]
    pub common: CommonArgs,
}

/// The measurements.
#[derive(Debug, Args)]
pub struct LoadArgs {
    /// The workloads, separated by commas.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "put,get,txn,hot,scan,ycsb-a,ycsb-b,ycsb-c,ycsb-d,ycsb-e,ycsb-f,bank"
    )]
    pub workload: Vec<Workload>,
    /// Clients and times.
    #[command(flatten)]
    pub rounds: RoundsArgs,
    /// Make each measurement this many times in a row, with a result for each. Shows the spread,
    /// and how a system changes under lasting load.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u16).range(1..))]
    pub repeat: u16,
    /// Open loop: start this many operations per second in each region, at fixed times.
    #[arg(long, value_parser = rate)]
    pub rate: Option<f64>,
    /// Draw the results into this file.
    #[arg(long, value_name = "FILE.svg")]
    pub plot: Option<PathBuf>,
}
