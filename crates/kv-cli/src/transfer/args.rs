//! The arguments of `import` and `export`. The doc comments are the text of `--help`.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::Args;

use super::Options;

pub(super) const DEFAULT_BATCH: u64 = 500;
pub(super) const DEFAULT_PARALLEL: u64 = 8;

/// `import`.
#[derive(Clone, Debug, Args)]
pub struct Import {
    /// A file in CSV or JSON, also with gzip; `-` is standard input.
    pub file: PathBuf,
    /// How to read it.
    #[command(flatten)]
    pub reading: Options,
    /// Write bad records to this file and continue.
    #[arg(long, value_name = "FILE")]
    pub skip_errors: Option<PathBuf>,
    /// Skip this many records at the beginning, which an earlier run has imported.
    #[arg(long, default_value_t = 0)]
    pub skip: u64,
    /// Records per transaction.
    #[arg(long, default_value_t = DEFAULT_BATCH, value_parser = clap::value_parser!(u64).range(1..=10_000))]
    pub batch: u64,
    /// The number of concurrent transactions.
    #[arg(long, default_value_t = DEFAULT_PARALLEL, value_parser = clap::value_parser!(u64).range(1..=256))]
    pub parallel: u64,
}

/// `export`.
#[derive(Clone, Debug, Args)]
pub struct Export {
    /// The file: CSV if it ends with .csv, otherwise JSON lines; `-` is standard output.
    pub file: PathBuf,
    /// Export only keys with this prefix.
    #[arg(long, default_value = "")]
    pub prefix: OsString,
}
