//! The arguments of `archive` and `fork`. The doc comments are the text of `--help`.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use meridian::archive::time::{self, parse_duration};
use meridian_types::Timestamp;

use crate::args::Dev;

/// The subcommands of `archive`.
#[derive(Debug, Subcommand)]
pub enum ArchiveAction {
    /// Archive the cluster continuously from now on, or replace the settings.
    Start(Start),
    /// Stop archiving. The files stay.
    Stop,
    /// Show which moments can be restored, the checkpoints, and the forks.
    List(Source),
    /// Point-in-time recovery: restore a moment into a new cluster, or one prefix into the running
    /// one.
    Restore(Restore),
    /// Restore a sample to a temporary place and compare it with the cluster.
    Check(Check),
    /// Read every file, and name the damaged and missing ones.
    Verify(Source),
    /// Write what changed, when, and in which transaction, to a Parquet file.
    Export(Export),
    /// Accept that the moments in the archive's gaps are lost, which ends the alarm about them.
    AcceptGaps(Source),
    /// Release the pin of a deleted fork, so that the files that it has kept can expire.
    Unpin {
        /// The id of the fork, as `archive list` shows it.
        fork: String,
        /// Which archive.
        #[command(flatten)]
        source: Source,
    },
}

/// Which archive to read.
#[derive(Clone, Debug, Args)]
pub struct Source {
    /// A directory, or s3://BUCKET/PREFIX. By default the running cluster is asked for it.
    #[arg(long, env = "MERIDIAN_ARCHIVE", value_name = "URL")]
    pub archive: Option<String>,
    /// The file with the key of an encrypted archive.
    #[arg(long, env = "MERIDIAN_ARCHIVE_KEY_FILE", value_name = "FILE")]
    pub key_file: Option<PathBuf>,
}

/// `archive start`.
#[derive(Debug, Args)]
pub struct Start {
    /// A directory that all archivers share, or s3://BUCKET/PREFIX. Add ?endpoint=URL for another
    /// server than Amazon's.
    pub url: String,
    /// Encrypt with the key in this file of the archivers: 64 hexadecimal digits.
    #[arg(long, env = "MERIDIAN_ARCHIVE_KEY_FILE", value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// How often new transactions are written, which sets the archive lag (RPO). At first 1s.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub interval: Option<Duration>,
    /// How often a checkpoint of all keys is written. At first 1d.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub checkpoint_interval: Option<Duration>,
    /// The retention: how far back every moment can be restored. At first 7d.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub keep: Option<Duration>,
    /// Also keep one moment of each of the last N days.
    #[arg(long, value_name = "N")]
    pub keep_daily: Option<u32>,
    /// Also keep one moment of each of the last N weeks.
    #[arg(long, value_name = "N")]
    pub keep_weekly: Option<u32>,
    /// Also keep one moment of each of the last N months.
    #[arg(long, value_name = "N")]
    pub keep_monthly: Option<u32>,
    /// Return before the first moment can be restored.
    #[arg(long)]
    pub no_wait: bool,
}

/// A moment of an archive. `None`: its end.
#[derive(Clone, Copy, Debug)]
pub struct Moment(pub Option<Timestamp>);

fn moment(text: &str) -> Result<Moment, String> {
    match text.eq_ignore_ascii_case("latest") {
        true => Ok(Moment(None)),
        false => time::parse(text).map(|at| Moment(Some(at))),
    }
}

/// `archive restore`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("target").required(true).args(["data", "config", "into"])))]
pub struct Restore {
    /// Which archive.
    #[command(flatten)]
    pub source: Source,
    /// '2026-12-19 14:03:07' (UTC unless an offset follows), a commit timestamp, or latest.
    #[arg(long, value_name = "MOMENT", value_parser = moment)]
    pub at: Moment,
    /// Only the keys with this prefix. Can be repeated.
    #[arg(long)]
    pub prefix: Vec<OsString>,
    /// Only the rows of this table, and of the tables that it refers to. Can be repeated.
    #[arg(long, value_name = "[SCHEMA.]TABLE", conflicts_with = "into")]
    pub table: Vec<String>,
    /// The database of the tables.
    #[arg(long, value_name = "NAME", requires = "table")]
    pub database: Option<String>,
    /// Into a new embedded cluster in this directory. Run it again to resume.
    #[arg(long, value_name = "DIR")]
    pub data: Option<PathBuf>,
    /// Into the new cluster of this configuration, instead of `meridian init`. Run it again to
    /// resume.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// With --config: only this node's directory.
    #[arg(long, value_name = "NAME", conflicts_with_all = ["data", "into"])]
    pub node: Option<String>,
    /// With --config: do not turn on TLS, although other machines can reach the cluster.
    #[arg(long, conflicts_with_all = ["data", "into"])]
    pub insecure: bool,
    /// With --config: turn on TLS and users, although only this machine can reach the cluster.
    #[arg(long, conflicts_with_all = ["data", "into", "insecure"])]
    pub secure: bool,
    /// Into the running cluster, with this unused prefix in place of --prefix.
    #[arg(long, value_name = "PREFIX", requires = "prefix")]
    pub into: Option<OsString>,
    /// With --into: resume an interrupted restore.
    #[arg(long, conflicts_with_all = ["data", "config"])]
    pub resume: bool,
}

/// `archive check`.
#[derive(Debug, Args)]
pub struct Check {
    /// Which archive.
    #[command(flatten)]
    pub source: Source,
    /// Compare this moment, which must be within the cluster's retention. By default the present,
    /// for which the check waits.
    #[arg(long, value_name = "MOMENT", value_parser = moment)]
    pub at: Option<Moment>,
    /// How many random ranges of keys to compare, of about a megabyte each.
    #[arg(long, value_name = "N", default_value_t = 32, value_parser = clap::value_parser!(u16).range(1..))]
    pub sample: u16,
    /// Compare all keys. This must end before the moment leaves the cluster's retention.
    #[arg(long, conflicts_with = "sample")]
    pub all: bool,
}

/// `archive export`.
#[derive(Debug, Args)]
#[group(id = "changes")]
pub struct Export {
    /// The Parquet file to write.
    pub file: PathBuf,
    /// Which archive.
    #[command(flatten)]
    pub source: Source,
    /// Only transactions after this moment. By default all since the last gap.
    #[arg(long, value_name = "MOMENT", value_parser = time::parse)]
    pub after: Option<Timestamp>,
    /// Only transactions up to and including this moment.
    #[arg(long, value_name = "MOMENT", default_value = "latest", value_parser = moment)]
    pub until: Moment,
    /// Only changes of keys with this prefix.
    #[arg(long)]
    pub prefix: Option<OsString>,
}

/// `fork`.
#[derive(Debug, Args)]
#[command(mut_arg("data", |data| data.default_value("meridian-fork")))]
pub struct Fork {
    /// Which archive.
    #[command(flatten)]
    pub source: Source,
    /// '2026-12-19 14:03:07' (UTC unless an offset follows), a commit timestamp, or latest.
    #[arg(long, value_name = "MOMENT", value_parser = moment)]
    pub at: Moment,
    /// How to run it.
    #[command(flatten)]
    pub dev: Dev,
}
