//! Flags of `sql`.

use std::sync::LazyLock;
use std::time::Duration;

use clap::builder::PossibleValue;
use clap::{Args, ValueEnum};

use super::super::args::{CommonArgs, RoundsArgs, seconds};
use super::super::turns::Work;
use crate::measure::sql::queries::Limits;
use crate::system::SystemKind;
use crate::workload::Workload;
use crate::workload::sql::{Isolation, SqlSize, SqlWorkload, Suite, Variables, tpcc};

/// With pgbench's largest scale here, the numbers of accounts are still integers of 32 bits.
const MAX_ROWS: i32 = 2_000_000;

/// A value of `--workload`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Choice {
    /// Clients repeat one operation.
    Operation(SqlWorkload),
    /// Clients run TPC-C's transactions.
    Tpcc(Isolation),
    /// One client times each query of a suite.
    Suite(Suite),
}

impl ValueEnum for Choice {
    fn value_variants<'a>() -> &'a [Self] {
        static ALL: LazyLock<Vec<Choice>> = LazyLock::new(|| {
            let operations = SqlWorkload::value_variants()
                .iter()
                .copied()
                .map(Choice::Operation);
            let suites = Suite::value_variants().iter().copied().map(Choice::Suite);
            let tpcc = [Isolation::Default, Isolation::ReadCommitted].map(Choice::Tpcc);
            operations.chain(tpcc).chain(suites).collect()
        });
        &ALL
    }

    fn to_possible_value(&self) -> Option<PossibleValue> {
        match self {
            Self::Operation(workload) => workload.to_possible_value(),
            Self::Tpcc(isolation) => {
                let help = match isolation {
                    Isolation::Default => "TPC-C's five transactions, and its consistency checks afterwards",
                    Isolation::ReadCommitted => "`tpcc` with `meridian.read_committed`",
                };
                Some(PossibleValue::new(tpcc::name(*isolation)).help(help))
            }
            Self::Suite(suite) => suite.to_possible_value(),
        }
    }
}

/// Flags of `kv-bench sql`.
#[derive(Debug, Args)]
pub struct SqlArgs {
    /// The systems, separated by commas: dev, meridian, postgres.
    #[arg(long, value_enum, value_delimiter = ',', default_value = "meridian,postgres")]
    pub systems: Vec<SystemKind>,
    /// The workloads, separated by commas.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "point-read,get,point-update,tpcb,simple-update,select-only,range,join,aggregate,ten-statements"
    )]
    pub workload: Vec<Choice>,
    /// pgbench's scale: the number of branches, with as many accounts each as there
    /// are keys. Also the number of TPC-C's warehouses.
    #[arg(long, default_value = "10", value_parser = clap::value_parser!(i32).range(1..=1_000))]
    pub scale: i32,
    /// The purchases of everyday and in-list, and the lines of the sales of reports. tpcc has the
    /// standard's sizes with 2000000.
    #[arg(long, default_value = "200000", value_parser = clap::value_parser!(i32).range(2_000..=5_000_000))]
    pub rows: i32,
    /// The timeout of a query of everyday, reports, in-list or many-joins, in seconds.
    #[arg(long, default_value = "10", value_parser = seconds)]
    pub timeout: Duration,
    /// The maximum number of runs of such a query on each system. Slow queries get fewer.
    #[arg(long, default_value = "51", value_parser = clap::value_parser!(u16).range(1..))]
    pub most_runs: u16,
    /// Clients and times.
    #[command(flatten)]
    pub rounds: RoundsArgs,
    /// Output, data, regions and servers. Tables have as many rows as there are keys.
    #[command(flatten)]
    pub common: CommonArgs,
}

impl SqlArgs {
    /// The chosen workloads that repeat one operation.
    pub fn operations(&self) -> impl Iterator<Item = SqlWorkload> {
        self.workload.iter().filter_map(|choice| match choice {
            Choice::Operation(workload) => Some(*workload),
            Choice::Tpcc(_) | Choice::Suite(_) => None,
        })
    }

    /// The chosen workloads that clients repeat.
    pub(in crate::command) fn work(&self) -> Vec<Work> {
        let work = |choice: &Choice| match *choice {
            Choice::Operation(SqlWorkload::Get) => Some(Work::Keys(Workload::Get, self.common.data_size())),
            Choice::Operation(workload) => Some(Work::Sql(workload, self.size())),
            Choice::Tpcc(isolation) => Some(Work::Tpcc(isolation, self.variables())),
            Choice::Suite(_) => None,
        };
        self.workload.iter().filter_map(work).collect()
    }

    /// Whether TPC-C is chosen, at any level.
    pub fn has_tpcc(&self) -> bool {
        self.workload
            .iter()
            .any(|choice| matches!(choice, Choice::Tpcc(_)))
    }

    /// The chosen suites of queries.
    pub fn suites(&self) -> impl Iterator<Item = Suite> {
        self.workload.iter().filter_map(|choice| match choice {
            Choice::Suite(suite) => Some(*suite),
            Choice::Operation(_) | Choice::Tpcc(_) => None,
        })
    }

    /// How long and how often the queries of suites run.
    pub fn limits(&self) -> Limits {
        Limits {
            time: self.timeout,
            runs: self.most_runs.into(),
        }
    }

    /// The sizes for the files of statements.
    pub fn variables(&self) -> Variables {
        Variables {
            rows: self.rows,
            warehouses: self.scale,
        }
    }

    /// How many rows to load.
    pub fn size(&self) -> SqlSize {
        SqlSize {
            scale: self.scale,
            rows: i32::try_from(self.common.keys).unwrap_or(MAX_ROWS).min(MAX_ROWS),
            value_bytes: self.common.value_bytes as usize,
        }
    }
}
