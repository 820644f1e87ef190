//! Flags of `overload`.

use std::time::Duration;

use clap::Args;

use super::super::args::{CommonArgs, seconds};
use crate::system::SystemKind;
use crate::workload::Workload;

/// Flags of `kv-bench overload`.
#[derive(Debug, Args)]
pub struct OverloadArgs {
    /// The system.
    #[arg(long, value_enum, default_value = "meridian")]
    pub system: SystemKind,
    /// The workload.
    #[arg(long, value_enum, default_value = "put")]
    pub workload: Workload,
    /// Length of each step, and of the measurement of the peak.
    #[arg(long, default_value = "5", value_parser = seconds)]
    pub seconds: Duration,
    /// Clients that measure the peak, in a closed loop.
    #[arg(long, default_value = "256", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// The limit of operations in flight.
    #[arg(long, default_value = "20000", value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub in_flight: u32,
    /// Give up an operation that could not start within this many seconds.
    #[arg(long, default_value = "1", value_parser = seconds)]
    pub patience: Duration,
    /// Output, data, regions and servers.
    #[command(flatten)]
    pub common: CommonArgs,
}
