//! Flags that several subcommands share.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use meridian::embedded::Delay;
use tempfile::TempDir;

use crate::error::{Error, Result};
use crate::measure::LoadOptions;
use crate::output::note;
use crate::system::{MeridianOptions, Programs, Regions, default_dir};
use crate::workload::{DataSize, HALVES};

/// Output, data, regions and servers.
#[derive(Debug, Args)]
pub struct CommonArgs {
    /// Print one JSON object per result instead of a table.
    #[arg(long)]
    pub json: bool,
    /// Number of keys to load before the measurement.
    #[arg(long, default_value = "100000", value_parser = clap::value_parser!(u64).range(100..=100_000_000))]
    pub keys: u64,
    /// Length of values, in bytes.
    #[arg(long, default_value = "100", value_parser = clap::value_parser!(u32).range(20..=100_000))]
    pub value_bytes: u32,
    /// Seed of all operations.
    #[arg(long, default_value = "1")]
    pub seed: u64,
    /// 3: put the nodes in the regions a, b and w, with delays between them. Clients in a and b are
    /// measured separately.
    #[arg(long, default_value = "1", value_parser = ["1", "3"])]
    pub regions: String,
    /// Delay between two regions, one way: a-b=30ms, or a>b=30ms for one direction. The default is
    /// 20 ms.
    #[arg(long, value_delimiter = ',', value_name = "LINK=MS")]
    pub delay: Vec<Delay>,
    /// Settings of Meridian.
    #[command(flatten)]
    pub meridian: MeridianArgs,
    /// Files and programs.
    #[command(flatten)]
    pub files: FilesArgs,
}

/// The clients and the rounds of measurements.
#[derive(Clone, Debug, Args)]
pub struct RoundsArgs {
    /// Numbers of clients in each region, with a measurement for each number. In an open loop: the
    /// limit of operations in flight.
    #[arg(long, value_delimiter = ',', default_value = "1,16,64,256", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: Vec<u32>,
    /// Length of each round of a measurement.
    #[arg(long, default_value = "8", value_parser = seconds)]
    pub seconds: Duration,
    /// The warm-up before each round.
    #[arg(long, default_value = "2", value_parser = seconds_or_zero)]
    pub warm_up: Duration,
    /// Rounds of each measurement. The systems take turns.
    #[arg(long, default_value = "1", value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub rounds: u32,
}

impl RoundsArgs {
    /// The closed loop of measurement `number`.
    pub fn load(&self, clients: u32, seed: u64, number: u32) -> LoadOptions {
        LoadOptions {
            seed,
            number,
            clients: clients as usize,
            warm_up: self.warm_up,
            length: self.seconds,
            rate: None,
        }
    }

    /// The largest number of clients of a measurement.
    pub fn most_clients(&self) -> usize {
        self.clients.iter().max().copied().unwrap_or_default() as usize
    }
}

/// Settings of Meridian alone.
#[derive(Clone, Debug, Default, Args)]
pub struct MeridianArgs {
    /// Meridian: divide the keys of every workload between two owners, one in each region. This is
    /// always so with --regions 3; otherwise all keys are in one range.
    #[arg(long)]
    pub divided: bool,
    /// Meridian: the storage engine. By default storage nodes choose it.
    #[arg(long, value_parser = ["fjall", "sled"])]
    pub engine: Option<String>,
    /// Meridian: a setting of each node, as in its configuration below `settings`
    /// (`query.page_bytes = 65536`), of the cluster (`cluster.lease_ms = 2000`), or of SQL sessions
    /// (`cluster.sql.pg_stat_statements.track = none`). May be repeated.
    #[arg(long = "set", value_name = "SETTING=VALUE")]
    pub settings: Vec<String>,
    /// Meridian: `serve --threads` of each node. By default each has one for every processor,
    /// although three nodes share the machine.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..))]
    pub threads: Option<u16>,
}

/// The servers' files and programs.
#[derive(Clone, Debug, Args)]
pub struct FilesArgs {
    /// Directory for the servers' files, which are removed at the end.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
    /// Keep the servers' files and logs.
    #[arg(long)]
    pub keep: bool,
    /// The programs.
    #[command(flatten)]
    pub programs: ProgramsArgs,
}

/// Where the server programs are.
#[derive(Clone, Debug, Args)]
pub struct ProgramsArgs {
    /// Where `peers install` installs programs.
    #[arg(long, env = "KV_BENCH_PEERS", value_name = "DIR")]
    pub peers: Option<PathBuf>,
    /// Meridian's server binary. By default the one beside this program.
    #[arg(long, env = "KV_BENCH_MERIDIAN", value_name = "FILE")]
    pub meridian: Option<PathBuf>,
}

impl CommonArgs {
    /// How much data to load.
    pub fn data_size(&self) -> DataSize {
        DataSize {
            keys: self.keys,
            value_bytes: self.value_bytes as usize,
        }
    }

    /// The settings of Meridian. With delays each region owns half of the keys.
    pub fn meridian_options(&self) -> MeridianOptions {
        let is_divided = self.meridian.divided || self.regions == "3";
        MeridianOptions {
            range_starts: if is_divided { HALVES } else { &[] },
            engine: self.meridian.engine.clone(),
            serves_sql: false,
            is_one_region: false,
            threads: self.meridian.threads,
            settings: self.meridian.settings.clone(),
        }
    }

    /// The delays between the regions.
    ///
    /// # Errors
    /// There are delays without regions, or delays of unknown regions.
    pub fn region_delays(&self) -> Result<Regions> {
        let have_delays = self.regions == "3";
        if !have_delays && !self.delay.is_empty() {
            return Err(Error::Usage("--delay needs --regions 3".to_owned()));
        }
        Regions::new(have_delays, self.delay.clone())
    }
}

impl FilesArgs {
    /// Creates a directory for the files of this run. Dropping the value removes it, unless the
    /// files are to be kept.
    ///
    /// # Errors
    /// It cannot be created.
    pub fn create_dir(&self) -> Result<TempDir> {
        let parent = self.dir.clone().unwrap_or_else(std::env::temp_dir);
        let dir = tempfile::Builder::new().prefix("kv-bench-").tempdir_in(&parent);
        let mut dir = dir.map_err(Error::io("create a directory", &parent))?;
        if self.keep {
            dir.disable_cleanup(true);
            note(&format!("keeping files and logs in {}", dir.path().display()));
        }
        Ok(dir)
    }
}

impl ProgramsArgs {
    /// Where to look for the programs.
    pub fn programs(&self) -> Programs {
        Programs {
            dir: self.peers.clone().unwrap_or_else(default_dir),
            meridian: self.meridian.clone(),
        }
    }
}

/// Parses a number of operations per second.
pub(super) fn rate(text: &str) -> Result<f64, String> {
    let number: f64 = text.parse().map_err(|_| format!("{text:?} is not a number"))?;
    if (0.1..=1e7).contains(&number) {
        Ok(number)
    } else {
        Err("must be from 0.1 to 10,000,000 per second".to_owned())
    }
}

/// Parses a duration that may be zero.
pub(super) fn seconds_or_zero(text: &str) -> Result<Duration, String> {
    let number: f64 = text
        .parse()
        .map_err(|_| format!("{text:?} is not a number of seconds"))?;
    if (0.0..=86_400.0).contains(&number) {
        return Ok(Duration::from_secs_f64(number));
    }
    Err("must be at most a day".to_owned())
}

/// Parses a duration.
pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    match seconds_or_zero(text) {
        Ok(Duration::ZERO) => Err("must be more than zero".to_owned()),
        other => other,
    }
}
