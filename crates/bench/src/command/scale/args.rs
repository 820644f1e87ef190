//! Flags of `scale`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use super::super::args::{FilesArgs, rate, seconds};
use crate::error::{Error, Result};
use crate::workload::DataSize;

/// A part of the measurements.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Part {
    /// The cost of operations with more ranges, adjudicators, storage nodes and query processors.
    Growth,
    /// The cost of idle ranges.
    Idle,
    /// Memory with more keys.
    Memory,
    /// Memory with more open transactions.
    Transactions,
    /// The time until reads and writes work again after a crash of all processes, as the log grows.
    Recovery,
    /// The time until writes work again after the owner of their range is killed, with more and
    /// more recent transactions.
    Takeover,
    /// Loading many keys, reading them from the disk, and restarting. Needs 800 bytes of disk for
    /// each key.
    Large,
}

/// Flags of `kv-bench scale`.
#[derive(Debug, Args)]
pub struct ScaleArgs {
    /// The parts to measure, separated by commas.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "growth,idle,memory,transactions,recovery,takeover"
    )]
    pub part: Vec<Part>,
    /// Length of the measurement of each workload in each layout. An idle cluster is measured twice
    /// as long.
    #[arg(long, default_value = "2", value_parser = seconds)]
    pub seconds: Duration,
    /// Operations per second. Choose a rate that every layout can reach.
    #[arg(long, default_value = "300", value_parser = rate)]
    pub rate: f64,
    /// Numbers of ranges.
    #[arg(long, value_delimiter = ',', default_value = "1,2,4,8,16", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub ranges: Vec<u32>,
    /// Numbers of adjudicators, of storage nodes and of query processors. Only one role changes at
    /// a time; the others have one node.
    #[arg(long, value_delimiter = ',', default_value = "1,2,3,4", value_parser = clap::value_parser!(u32).range(1..=16))]
    pub nodes: Vec<u32>,
    /// Number of keys while layouts are measured.
    #[arg(long, default_value = "10000", value_parser = clap::value_parser!(u64).range(100..=100_000_000))]
    pub keys: u64,
    /// Numbers of keys for which memory is measured.
    #[arg(long, value_delimiter = ',', default_value = "50000,100000,150000,200000")]
    pub memory_keys: Vec<u64>,
    /// Numbers of open transactions for which memory is measured. A query processor accepts at most
    /// 50,000.
    #[arg(long, value_delimiter = ',', default_value = "2000,4000,8000", value_parser = clap::value_parser!(u64).range(1..=50_000))]
    pub open: Vec<u64>,
    /// Lengths of the log, in MB of written values.
    #[arg(long, value_delimiter = ',', default_value = "16,64,160")]
    pub log_mb: Vec<u64>,
    /// Numbers of transactions that committed before an owner is killed.
    #[arg(long, value_delimiter = ',', default_value = "10000,100000,1000000")]
    pub recent: Vec<u64>,
    /// Number of keys of the part `large`.
    #[arg(long, default_value = "30000000", value_parser = clap::value_parser!(u64).range(1_000_000..=10_000_000_000))]
    pub large_keys: u64,
    /// The part `large`: also read while the storage node is in this control group, whose memory
    /// limit bounds its page cache.
    #[arg(long, value_name = "DIR")]
    pub cgroup: Option<PathBuf>,
    /// The part `large`: run the router and the query processor in the storage node's process, as
    /// `compare` does. Their memory then counts as that of storage.
    #[arg(long)]
    pub colocated: bool,
    /// The part `large`: load nothing, and use the directory `cluster-*` that a run with --keep and
    /// the same --large-keys has left.
    #[arg(long, value_name = "DIR", conflicts_with = "colocated")]
    pub reuse: Option<PathBuf>,
    /// Length of values, in bytes. Those of the log have 1,000.
    #[arg(long, default_value = "100", value_parser = clap::value_parser!(u32).range(20..=100_000))]
    pub value_bytes: u32,
    /// Seed of all operations.
    #[arg(long, default_value = "1")]
    pub seed: u64,
    /// Print one JSON object per result instead of tables.
    #[arg(long)]
    pub json: bool,
    /// Files and programs.
    #[command(flatten)]
    pub files: FilesArgs,
}

impl ScaleArgs {
    /// Whether to measure this part.
    pub fn has(&self, part: Part) -> bool {
        self.part.contains(&part)
    }

    /// Refuses flags that none of the chosen parts would use.
    pub(super) fn check(&self) -> Result<()> {
        let of_large = [
            ("--cgroup", self.cgroup.is_some()),
            ("--colocated", self.colocated),
            ("--reuse", self.reuse.is_some()),
        ];
        match of_large.into_iter().find(|(_, is_given)| *is_given) {
            Some((flag, _)) if !self.has(Part::Large) => Err(Error::Usage(format!(
                "{flag} applies only to the part `large`: add --part large"
            ))),
            _ => Ok(()),
        }
    }

    /// How much data is loaded while layouts are measured.
    pub fn data_size(&self) -> DataSize {
        DataSize {
            keys: self.keys,
            value_bytes: self.value_bytes as usize,
        }
    }
}

/// The numbers in ascending order, without duplicates.
pub(super) fn ascending(numbers: &[u64]) -> Vec<u64> {
    let mut sorted = numbers.to_vec();
    sorted.sort_unstable();
    sorted.dedup();
    sorted
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_sorted_without_duplicates() {
        assert_eq!(ascending(&[5, 1, 5]), [1, 5]);
    }
}
