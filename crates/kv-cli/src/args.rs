//! The arguments of the command line. The doc comments are the text of `--help`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use meridian_client::{AtomicOperation, Key, RangeChange};

use crate::access::{RoleAction, UserAction};
use crate::address;
use crate::command::{self, Command, Scan};
use crate::failure::Failure;
use crate::output::Format;
use crate::text::parse_token;
pub use crate::transfer::args::{Export, Import};
use crate::value::Source;

pub(crate) const DEFAULT_TIMEOUT_S: &str = "10";

/// The Meridian shell and its one-shot commands.
///
/// Results go to standard output, everything else to standard error. Exit codes: 0 success, 1
/// refused or failed, 2 wrong usage, 3 conflict (nothing was applied: run it again), 4 unavailable,
/// 5 outcome unknown.
#[derive(Debug, Parser)]
#[command(name = "kv-cli", version, max_term_width = 100)]
pub struct Cli {
    /// Options of all commands.
    #[command(flatten)]
    pub global: Global,
    /// The command; without one the shell opens.
    #[command(subcommand)]
    pub action: Option<Action>,
}

/// Options of all commands.
#[derive(Clone, Debug, Args)]
pub struct Global {
    /// Routers to connect to, as HOST:PORT, or HOST for port 7400; 127.0.0.1 by default. Separate
    /// several with commas or repeat the option. The first is preferred.
    #[arg(long, global = true, env = "MERIDIAN_ENDPOINT", value_delimiter = ',')]
    pub endpoint: Vec<String>,
    /// Routers of other regions, used only while no router of --endpoint works.
    #[arg(
        long,
        global = true,
        env = "MERIDIAN_FAR_ENDPOINT",
        value_delimiter = ',',
        value_name = "ENDPOINT"
    )]
    pub far_endpoint: Vec<String>,
    /// The format of results. For import and export: the format of the file.
    #[arg(long, global = true, value_enum)]
    pub format: Option<Format>,
    /// The time limit of each command, in seconds (at most 60).
    #[arg(long, global = true, env = "MERIDIAN_TIMEOUT", default_value = DEFAULT_TIMEOUT_S)]
    #[arg(value_parser = seconds)]
    pub timeout: Duration,
    /// Use TLS, and trust servers with a certificate of this authority.
    #[arg(long, global = true, env = "MERIDIAN_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Your certificate. Its common name is the user.
    #[arg(
        long,
        global = true,
        env = "MERIDIAN_CERT",
        value_name = "FILE",
        requires = "cert_key"
    )]
    pub cert: Option<PathBuf>,
    /// The private key of your certificate.
    #[arg(long, global = true, env = "MERIDIAN_CERT_KEY", value_name = "FILE")]
    pub cert_key: Option<PathBuf>,
    /// A directory that `meridian cert` has filled: the authority, and your certificate if it is
    /// there.
    #[arg(long, global = true, env = "MERIDIAN_CERTS", value_name = "DIR")]
    pub certs: Option<PathBuf>,
    /// The user. Without a certificate, the password comes from MERIDIAN_PASSWORD or the profile,
    /// or you type it.
    #[arg(long, global = true, env = "MERIDIAN_USER", value_name = "NAME")]
    pub user: Option<String>,
    /// A file with defaults for these options; ~/.config/meridian/profile.toml by default.
    #[arg(long, global = true, env = "MERIDIAN_PROFILE", value_name = "FILE")]
    pub profile: Option<PathBuf>,
    /// Run these shell commands, separated by `;`, and exit.
    #[arg(short = 'e', long = "execute", global = true, value_name = "COMMANDS")]
    pub execute: Option<String>,
}

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Action {
    /// Start a cluster in this process, with its data in a directory, and open the shell on it.
    Dev(Dev),
    /// Let PostgreSQL clients of this machine use the cluster, with the rights of this user.
    Postgres {
        /// Where they connect: an address that only this machine can reach.
        #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:5433")]
        #[arg(value_parser = address::listen_postgres)]
        listen: SocketAddr,
        /// Let SQL transactions wait for each other as with PostgreSQL's READ COMMITTED: the
        /// default of the setting meridian.read_committed is on.
        #[arg(long)]
        read_committed: bool,
    },
    /// Open the shell. Commands from a pipe or file are run, then the shell exits.
    Shell,
    /// Read keys.
    Get {
        /// The keys, taken literally.
        #[arg(required = true)]
        keys: Vec<OsString>,
    },
    /// Set a key.
    Put(Put),
    /// Add to the integer that is the value of a key. A missing key counts as 0.
    Add(Atomic),
    /// Set a key to the lesser of its integer and another one.
    Min(Atomic),
    /// Set a key to the greater of its integer and another one.
    Max(Atomic),
    /// Delete keys, all in one transaction.
    Del {
        /// The keys, taken literally.
        #[arg(required = true)]
        keys: Vec<OsString>,
    },
    /// Read the keys of a range, with their values.
    Scan {
        /// Which keys.
        #[command(flatten)]
        range: RangeArgs,
        /// Print at most this many rows.
        #[arg(long, value_parser = clap::value_parser!(u64).range(1..))]
        limit: Option<u64>,
        /// Start at the end of the range.
        #[arg(long)]
        reverse: bool,
        /// Print only the keys.
        #[arg(long)]
        keys: bool,
    },
    /// Count the keys of a range.
    Count {
        /// Which keys.
        #[command(flatten)]
        range: RangeArgs,
    },
    /// Import records from CSV or JSON. After a failure it prints the command that continues.
    Import(Import),
    /// Export the records of one snapshot to a file.
    Export(Export),
    /// Archive the cluster continuously, check the archive, and restore any moment of it.
    #[cfg(feature = "embedded")]
    #[command(subcommand)]
    Archive(crate::archive::ArchiveAction),
    /// Open a moment of the archive as a separate cluster in this process, without copying it.
    #[cfg(feature = "embedded")]
    Fork(crate::archive::Fork),
    /// Show all nodes, services, ranges and streams, how far each node lags, and alarms.
    Status {
        /// Repeat it every SECONDS (1 by default) until ^C.
        #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "1", value_parser = seconds)]
        watch: Option<Duration>,
    },
    /// Find problems of the cluster and say what to do. Exit code 1 if the cluster needs attention.
    Doctor,
    /// Show the key ranges: their keys, owners and regions, their lead, and how far each region
    /// lags.
    Ranges,
    /// Cut and heal links between regions, kill and restart nodes and regions. Works only with a
    /// cluster that `dev` runs.
    ///
    /// Messages on a cut link arrive after it is healed. The connections of clients are never cut.
    Fault(Fault),
    /// Move a range to another adjudicator.
    Move {
        /// The range, as `ranges` shows it: 1 or r1.
        range: String,
        /// The name of the adjudicator's node.
        node: String,
        /// When to return.
        #[command(flatten)]
        wait: Wait,
    },
    /// Split a range in two.
    Split {
        /// The first key of the new range.
        key: OsString,
        /// When to return.
        #[command(flatten)]
        wait: Wait,
    },
    /// Merge a range into the one before it.
    Merge {
        /// The first key of the range.
        key: OsString,
        /// When to return.
        #[command(flatten)]
        wait: Wait,
    },
    /// Move all ranges and clients out of a region before maintenance, and back afterwards.
    #[command(subcommand)]
    Region(RegionAction),
    /// Let exactly the adjudicators of the configuration own ranges, after you have added or
    /// removed some.
    ///
    /// It uses the configuration of the router that answers. Run it after that router has the new
    /// one.
    Adopt,
    /// Finish an upgrade: raise the cluster version to that of the new program.
    ///
    /// It is refused unless every node answers and runs the new program. It cannot be undone: older
    /// programs refuse to start afterwards.
    RaiseVersion,
    /// Keep the cluster from moving, splitting or merging a range by itself.
    Pin {
        /// The range, as `ranges` shows it: 1 or r1.
        range: String,
    },
    /// Let a range follow its load again.
    Unpin {
        /// The range, as `ranges` shows it: 1 or r1.
        range: String,
    },
    /// Find out whether a transaction has committed. If it has not, it never will.
    Outcome {
        /// The token from the error message or the commit: TXN:START:HOME.
        token: String,
    },
    /// Add users, change their passwords and permissions.
    #[command(subcommand)]
    User(UserAction),
    /// Group permissions that several users need.
    #[command(subcommand)]
    Role(RoleAction),
    /// Run a command in its own transaction, and show where its time went, step by step.
    Trace(Trace),
    /// Measure how fast single puts and gets are.
    Bench(Bench),
    /// Print the script with which a Unix shell completes commands and options.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Print the man page.
    Man {
        /// Write it to this directory instead, with a page for each command.
        #[arg(long)]
        dir: Option<PathBuf>,
    },
}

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

/// Whether to wait for a change of ranges.
#[derive(Clone, Copy, Debug, Args)]
pub struct Wait {
    /// Return when the change is recorded, without waiting until it is complete.
    #[arg(long)]
    pub no_wait: bool,
}

/// Which keys: all, a prefix, or from a start to an end.
#[derive(Clone, Debug, Args)]
pub struct RangeArgs {
    /// All keys with this prefix. With END: the first key of the range.
    pub start: Option<OsString>,
    /// The first key after the range; '' for a range without end.
    pub end: Option<OsString>,
}

/// `dev`.
#[derive(Clone, Debug, Args)]
pub struct Dev {
    /// The directory for the data of the cluster.
    #[arg(long, value_name = "DIR", default_value = "meridian-data")]
    pub data: PathBuf,
    /// Serve other clients at this address as well.
    #[arg(long, value_name = "ADDR", value_parser = address::listen)]
    pub listen: Option<SocketAddr>,
    /// Serve other clients with TLS and users, at 127.0.0.1:7400 if there is no --listen. Shows the
    /// commands to try.
    #[arg(long)]
    pub secure: bool,
    /// Where PostgreSQL clients connect, and those of further regions on the following ports. By
    /// default 127.0.0.1:5433, or a free port if another program has that one.
    #[arg(long, value_name = "ADDR", value_parser = address::listen_postgres)]
    pub postgres: Option<SocketAddr>,
    /// Let SQL transactions wait for each other as with PostgreSQL's READ COMMITTED: the default
    /// of the setting meridian.read_committed is on.
    #[arg(long)]
    pub read_committed: bool,
    /// Do not open the shell; serve until ^C.
    #[arg(long, conflicts_with = "execute")]
    pub no_shell: bool,
    /// The number of regions: a, b and so on. With three or more the last one is a witness called
    /// w, which has only a journal node. Takes effect at the first start, like the ranges.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=7))]
    pub regions: Option<u8>,
    /// The one-way delays between regions, separated by commas: a-b=30ms,a-w=10ms. a>b=30ms sets
    /// one direction only. 20ms where none is given.
    #[arg(long, value_name = "DELAYS", value_delimiter = ',')]
    pub delay: Vec<String>,
    /// How far ahead of the present commits take effect, in milliseconds. With 0, commits are
    /// fastest, and reads wait for writes in flight. By default 0 with one region; with several it
    /// is tuned so that reads do not wait.
    #[arg(long, value_name = "MS")]
    pub lead: Option<u64>,
    /// The number of key ranges. They divide keys that begin with lower-case letters evenly. The
    /// regions own them in turn.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=64), conflicts_with = "split")]
    pub ranges: Option<u16>,
    /// Start a new key range at each of these keys, separated by commas. The regions own the ranges
    /// in turn.
    #[arg(long, value_name = "KEYS", value_delimiter = ',')]
    pub split: Vec<String>,
}

/// `fault`.
#[derive(Clone, Debug, Args)]
pub struct Fault {
    /// What to do.
    #[arg(value_enum, default_value = "show")]
    pub action: FaultAction,
    /// For cut and heal: a region or a link (a-b, or a>b for one direction). For kill and restart:
    /// a region or a node. Without it, heal and restart apply to everything.
    #[arg(default_value = "")]
    pub target: String,
}

/// `region`.
#[derive(Clone, Debug, Subcommand)]
pub enum RegionAction {
    /// Move ranges and clients to other regions, so that the region can be stopped. It stays
    /// drained until `undrain`, also after restarts.
    Drain {
        /// The region.
        region: String,
    },
    /// Use the region again.
    Undrain {
        /// The region.
        region: String,
    },
}

/// What `fault` does.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FaultAction {
    /// Show the links and the nodes that are down.
    Show,
    /// Cut a link, or all links of a region.
    Cut,
    /// Heal cut links.
    Heal,
    /// Kill a node, or all nodes of a region.
    Kill,
    /// Start killed nodes again.
    Restart,
}

impl FaultAction {
    /// The name as the user types it.
    pub fn name(self) -> &'static str {
        match self {
            Self::Show => "show",
            Self::Cut => "cut",
            Self::Heal => "heal",
            Self::Kill => "kill",
            Self::Restart => "restart",
        }
    }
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

impl Traced {
    fn command(&self) -> Result<Command, Failure> {
        let command = match self {
            Self::Get { key: name } => Command::Get {
                key: key(name)?,
                for_update: false,
            },
            Self::Put(put) => put.command()?,
            Self::Del { keys } => Command::Delete(keys.iter().map(key).collect::<Result<_, _>>()?),
            Self::Scan { range } => Command::Scan(Scan {
                range: range.to_range(),
                ..Scan::default()
            }),
            Self::Count { range } => Command::Count(range.to_range()),
        };
        command::traced(command)
    }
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
    /// cluster that `dev` runs, also show the least time that its delays allow. Uses one client.
    #[arg(long, conflicts_with_all = ["clients", "keys", "value_bytes"])]
    pub by_region: bool,
    /// The number of keys to write and read: bench/0.RUN, bench/1.RUN and so on. They are deleted
    /// afterwards.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    pub keys: u64,
    /// Bytes per value.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(0..=1_048_576))]
    pub value_bytes: u64,
}

impl Action {
    /// The same as commands of the shell; `None` if the shell has no such command.
    pub fn commands(&self) -> Result<Option<Vec<Command>>, Failure> {
        let commands = match self {
            Self::Get { keys } => keys
                .iter()
                .map(|name| {
                    Ok(Command::Get {
                        key: key(name)?,
                        for_update: false,
                    })
                })
                .collect::<Result<_, Failure>>()?,
            Self::Put(put) => vec![put.command()?],
            Self::Add(atomic) => vec![atomic.command(AtomicOperation::Add)?],
            Self::Min(atomic) => vec![atomic.command(AtomicOperation::Min)?],
            Self::Max(atomic) => vec![atomic.command(AtomicOperation::Max)?],
            Self::Del { keys } => vec![Command::Delete(keys.iter().map(key).collect::<Result<_, _>>()?)],
            Self::Scan {
                range,
                limit,
                reverse,
                keys,
            } => vec![Command::Scan(Scan {
                range: range.to_range(),
                limit: *limit,
                reverse: *reverse,
                keys_only: *keys,
            })],
            Self::Count { range } => vec![Command::Count(range.to_range())],
            Self::Outcome { token } => vec![Command::Outcome(parse_token(token).ok_or_else(|| {
                Failure::usage(format!(
                    "{token} is not a token; a token has the form TXN:START:HOME"
                ))
            })?)],
            Self::Status { watch: None } => vec![Command::Status],
            Self::Doctor => vec![Command::Doctor],
            Self::Ranges => vec![Command::Ranges],
            Self::Fault(fault) => vec![Command::Fault {
                action: fault.action.name().to_owned(),
                target: fault.target.clone(),
            }],
            Self::Move { range, node, wait } => vec![wait.command(command::move_range(range, node.clone())?)],
            Self::Split { key: at, wait } => vec![wait.command(RangeChange::Split(key(at)?.0))],
            Self::Merge { key: at, wait } => vec![wait.command(RangeChange::Merge(key(at)?.0))],
            Self::Region(RegionAction::Drain { region }) => vec![command::drain(region.clone())],
            Self::Region(RegionAction::Undrain { region }) => vec![command::undrain(region.clone())],
            Self::Adopt => vec![command::adopt()],
            Self::RaiseVersion => vec![Command::RaiseVersion],
            Self::Pin { range } => vec![command::pin(range, RangeChange::Pin)?],
            Self::Unpin { range } => vec![command::pin(range, RangeChange::Unpin)?],
            Self::Trace(trace) => vec![trace.action.command()?],
            Self::Status { watch: Some(_) }
            | Self::Dev(_)
            | Self::Postgres { .. }
            | Self::Shell
            | Self::Completions { .. }
            | Self::Man { .. }
            | Self::Import(_)
            | Self::Export(_)
            | Self::User(_)
            | Self::Role(_)
            | Self::Bench(_) => return Ok(None),
            #[cfg(feature = "embedded")]
            Self::Archive(_) | Self::Fork(_) => return Ok(None),
        };
        Ok(Some(commands))
    }
}

impl Put {
    fn command(&self) -> Result<Command, Failure> {
        let (key, value) = (key(&self.key)?, self.value.as_bytes().to_vec());
        Ok(match Source::of(&value).filter(|_| !self.literal) {
            Some(source) => Command::PutFrom { key, source },
            None => Command::Put { key, value },
        })
    }
}

impl Atomic {
    fn command(&self, operation: AtomicOperation) -> Result<Command, Failure> {
        Ok(Command::Atomic {
            key: key(&self.key)?,
            operation,
            operand: self.number,
        })
    }
}

impl Wait {
    fn command(self, change: RangeChange) -> Command {
        match self.no_wait {
            true => Command::ChangeRanges(change),
            false => Command::CompleteChange(change),
        }
    }
}

impl RangeArgs {
    pub(crate) fn to_range(&self) -> meridian_client::KeyRange {
        let bytes = |text: &OsString| Key::from(text.as_bytes());
        command::range(self.start.as_ref().map(bytes), self.end.as_ref().map(bytes))
    }
}

fn key(text: &OsString) -> Result<Key, Failure> {
    match text.as_bytes() {
        [] => Err(Failure::usage("a key must not be empty")),
        bytes => Ok(bytes.into()),
    }
}

pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text
        .parse()
        .map_err(|_| "expected a number of seconds".to_owned())?;
    if seconds > 0.0 && seconds <= 86_400.0 {
        return Ok(Duration::from_secs_f64(seconds));
    }
    Err("must be above 0 and at most 86400 seconds".to_owned())
}
