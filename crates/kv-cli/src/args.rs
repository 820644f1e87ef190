//! The arguments of the command line. The doc comments are the text of `--help`.

mod cluster;
mod commands;
mod data;
mod leases;

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};

pub use self::cluster::{Border, Dev, Fault, FaultAction, NodeAction, RegionAction, Wait};
pub(crate) use self::data::position;
pub use self::data::{Atomic, Bench, Put, RangeArgs, Trace, Traced, Watch};
pub use self::leases::{Elect, Holding, LeaseAction, Lock, ttl};
pub(crate) use self::leases::{LOCK_TTL, lease_id};
use crate::access::{RoleAction, UserAction};
use crate::address;
pub use crate::migrate::Migrate;
use crate::output::Format;
pub use crate::transfer::args::{Export, Import};

pub(crate) const DEFAULT_TIMEOUT_S: &str = "10";

/// The Meridian shell and its one-shot commands.
///
/// Results go to standard output, everything else to standard error. Exit codes: 0 success, 1
/// refused or failed, 2 wrong usage, 3 conflict (nothing was applied: retry), 4 unavailable,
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
    /// The timeout of each command, in seconds (at most 60).
    #[arg(long, global = true, env = "MERIDIAN_TIMEOUT", default_value = DEFAULT_TIMEOUT_S)]
    #[arg(value_parser = seconds)]
    pub timeout: Duration,
    /// Use TLS, and trust servers with a certificate of this certificate authority (CA).
    #[arg(long, global = true, env = "MERIDIAN_CA", value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Your client certificate. Its common name is the user.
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
    /// A directory that `meridian cert` has filled: the CA certificate, and your certificate if it
    /// is there.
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
    /// Atomically add to the integer that is the value of a key. A missing key counts as 0.
    Add(Atomic),
    /// Atomically set a key to the minimum of its integer and another one.
    Min(Atomic),
    /// Atomically set a key to the maximum of its integer and another one.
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
    /// Print the transactions that change the keys of a range, in commit order, until ^C.
    Watch(Watch),
    /// Show the time to live (TTL) of a key. Exit code 1 if it does not expire.
    Ttl {
        /// The key, taken literally.
        key: OsString,
    },
    /// Create, renew and end leases. The keys of a lease are deleted when it ends.
    #[command(subcommand)]
    Lease(LeaseAction),
    /// Wait for a lock with a fencing token, and hold it while a program runs or until ^C.
    Lock(Lock),
    /// Leader election: wait until this process is the leader, and stay so while a program runs or
    /// until ^C.
    Elect(Elect),
    /// Show the fencing token and the value of a leader, or of the holder of a lock.
    Leader {
        /// The key of the election, taken literally.
        key: OsString,
        /// Also show each later leader, until ^C.
        #[arg(long)]
        follow: bool,
    },
    /// Import records from CSV or JSON. After a failure it prints the command that continues.
    Import(Import),
    /// Export the records of one snapshot to a file.
    Export(Export),
    /// Migrate a database from PostgreSQL into the cluster online, by logical replication.
    ///
    /// It reports what is unsupported, copies schema and rows, and returns when the cluster has
    /// caught up. The cluster keeps following the source until --cutover or --abandon. After ^C or
    /// a crash, run it again. It needs pg_dump.
    Migrate(Migrate),
    /// Archive the cluster continuously, check the archive, and restore any moment of it
    /// (point-in-time recovery).
    #[command(subcommand)]
    Archive(crate::archive::ArchiveAction),
    /// Open a moment of the archive as a separate cluster in this process, without copying it.
    Fork(crate::archive::Fork),
    /// Show all nodes, services, ranges and streams, how far each node lags, and alarms.
    Status {
        /// Repeat it every SECONDS (1 by default) until ^C.
        #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "1", value_parser = seconds)]
        watch: Option<Duration>,
    },
    /// Find problems of the cluster and say what to do. Exit code 1 if the cluster needs attention.
    Doctor,
    /// Check the journal, the storage nodes, and the indexes and constraints of SQL against the
    /// invariants of the cluster. For administrators.
    ///
    /// Exit code 1 if an invariant is violated, and 4 if not everything could be checked.
    Verify(crate::verify::Verify),
    /// Export the commits that the cluster has lost after an older copy of a disk has voted, and
    /// end the alarm about them. For administrators.
    #[command(subcommand)]
    LostCommits(crate::lost_commits::LostCommitsAction),
    /// Show the key ranges: their keys, owners and regions, their lead, and how far each region
    /// lags.
    Ranges,
    /// Inject faults: cut and heal links between regions, kill and restart nodes and regions. Works
    /// only with a cluster that `dev` runs.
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
    Split(Border),
    /// Merge a range into the one before it.
    Merge(Border),
    /// Drain a region: move all ranges and clients out before maintenance, and back afterwards.
    #[command(subcommand)]
    Region(RegionAction),
    /// Decommission nodes. `meridian serve --join` adds them.
    #[command(subcommand)]
    Node(NodeAction),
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
    /// Manage roles: groups of permissions that several users need.
    #[command(subcommand)]
    Role(RoleAction),
    /// Run a command in its own transaction, and show where its time went, step by step.
    Trace(Trace),
    /// Measure the latency and throughput of single puts and gets.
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

pub(crate) fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text
        .parse()
        .map_err(|_| "expected a number of seconds".to_owned())?;
    if seconds > 0.0 && seconds <= 86_400.0 {
        return Ok(Duration::from_secs_f64(seconds));
    }
    Err("must be above 0 and at most 86400 seconds".to_owned())
}
