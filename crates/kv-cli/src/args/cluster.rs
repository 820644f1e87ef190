//! The arguments of the commands that start and change a cluster.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::address;

/// Whether to wait for a change of ranges.
#[derive(Clone, Copy, Debug, Args)]
pub struct Wait {
    /// Return when the change is recorded, without waiting until it is complete.
    #[arg(long)]
    pub no_wait: bool,
}

/// `split` and `merge`.
#[derive(Clone, Debug, Args)]
pub struct Border {
    /// The first key of the range after the boundary.
    pub key: OsString,
    /// KEY names a table of SQL: TABLE, SCHEMA.TABLE or DATABASE.SCHEMA.TABLE.
    #[arg(long)]
    pub table: bool,
    /// With --table: the first values of a primary key. Without them, the boundary is the beginning
    /// of the table.
    #[arg(value_name = "VALUE", requires = "table", allow_negative_numbers = true)]
    pub values: Vec<String>,
    /// When to return.
    #[command(flatten)]
    pub wait: Wait,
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
    /// Where to serve the web console. By default 127.0.0.1:7480, or a free port if another program
    /// has that one.
    #[arg(long, value_name = "ADDR", value_parser = address::listen_console)]
    pub console: Option<SocketAddr>,
    /// Do not serve the web console.
    #[arg(long, conflicts_with = "console")]
    pub no_console: bool,
    /// Let SQL transactions wait for each other as with PostgreSQL's READ COMMITTED: the default
    /// of the setting meridian.read_committed is on.
    #[arg(long)]
    pub read_committed: bool,
    /// The version of PostgreSQL that CREATE DATABASE gives to new databases: the default of the
    /// setting meridian.default_postgres_version. The database `meridian` always has 15.
    #[arg(long, value_name = "N", value_parser = ["15", "18"])]
    pub postgres_version: Option<String>,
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

/// `node`.
#[derive(Clone, Debug, Subcommand)]
pub enum NodeAction {
    /// Remove a node permanently, whether it runs or not. It hands over its work and data, and
    /// stops.
    ///
    /// It is refused unless other nodes are ready to take over. The command waits until the node is
    /// removed. The name cannot be used again.
    Decommission {
        /// The node, as `status` shows it.
        name: String,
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
