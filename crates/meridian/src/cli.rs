//! The command line of `meridian`. A flag overrides its environment variable (`MERIDIAN_…`), which
//! overrides the configuration file.

use std::num::NonZeroUsize;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};
use meridian::certificates::{AUTHORITY_DAYS, CERTIFICATE_DAYS};
use meridian::config::Role;
use meridian::logging::LogFormat;

/// Meridian, a distributed transactional store with a key-value and a PostgreSQL interface: the
/// server.
#[derive(Debug, Parser)]
#[command(version, arg_required_else_help = true)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run one node until SIGTERM or SIGINT.
    Serve(ServeArgs),
    /// Create a cluster, once: write its ids and create its directories.
    Init(InitArgs),
    /// Ask a node whether it is ready; exit code 1 if not. For health checks.
    Health(HealthArgs),
    /// Create certificates: a certificate authority (CA), then certificates for nodes and users.
    /// Run it again to renew one: running nodes notice it.
    #[command(subcommand)]
    Cert(CertCommand),
    /// Work with a configuration file.
    #[command(subcommand)]
    Config(ConfigCommand),
    /// What the Helm chart runs in Kubernetes.
    #[command(subcommand)]
    Statefulset(StatefulSetCommand),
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

/// The subcommands of `meridian config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Check the file: print each problem, its line, and what to do.
    Check(CheckArgs),
}

/// The subcommands of `meridian statefulset`.
#[derive(Debug, Subcommand)]
pub enum StatefulSetCommand {
    /// Prepare a pod's volume: keep its node, or let it create the cluster, join it, or replace a
    /// lost disk.
    Prepare {
        /// The pods.
        #[command(flatten)]
        release: ReleaseArgs,
        /// The name of this pod.
        #[arg(long)]
        pod: String,
        /// The configuration, with one node that has no name, address and data_dir.
        #[arg(long, value_name = "FILE")]
        template: PathBuf,
        /// Where the volume is mounted. The configuration is written to node/cluster.toml there.
        #[arg(long)]
        dir: PathBuf,
        /// A directory with ca.crt, and with tls.crt and tls.key of the nodes.
        #[arg(long, value_name = "DIR")]
        node_secret: Option<PathBuf>,
    },
    /// Decommission the nodes of all pods but those named, and wait until they are removed.
    Shrink(ReleaseArgs),
}

/// The pods of a Helm release.
#[derive(Debug, Args)]
pub struct ReleaseArgs {
    /// The names of all pods. The first one may create the cluster.
    #[arg(long, value_delimiter = ',', required = true)]
    pub pods: Vec<String>,
    /// The DNS domain of the pods.
    #[arg(long)]
    pub domain: String,
    /// The Service of the routers.
    #[arg(long, value_name = "HOST:PORT")]
    pub router: String,
    /// A directory with ca.crt, and with tls.crt and tls.key of an administrator.
    #[arg(long, value_name = "DIR")]
    pub admin_secret: Option<PathBuf>,
}

impl From<ReleaseArgs> for meridian::statefulset::Release {
    fn from(args: ReleaseArgs) -> Self {
        Self {
            pods: args.pods,
            domain: args.domain,
            router: args.router,
            admin_secret: args.admin_secret,
        }
    }
}

/// The subcommands of `meridian cert`.
#[derive(Debug, Subcommand)]
pub enum CertCommand {
    /// Create the certificate authority (CA) that signs all further certificates.
    Ca {
        /// Where the certificates are.
        #[command(flatten)]
        place: CertArgs,
        /// Its validity, in days.
        #[arg(long, default_value_t = AUTHORITY_DAYS, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Create or renew the certificate of a node.
    Node {
        /// The node's name in the configuration.
        name: String,
        /// Where the certificates are.
        #[command(flatten)]
        place: CertArgs,
        /// Further host names and IP addresses (subject alternative names), besides that in the
        /// configuration.
        #[arg(long, value_delimiter = ',')]
        host: Vec<String>,
        /// For a node that joins a running cluster: the others accept this certificate from any
        /// address.
        #[arg(long)]
        join: bool,
        /// Leave out the names and addresses of its last certificate, which otherwise stay. That of
        /// --join stays anyway.
        #[arg(long)]
        forget_hosts: bool,
        /// Its validity, in days.
        #[arg(long, default_value_t = CERTIFICATE_DAYS, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
    /// Create or renew the certificate of a user.
    Client {
        /// The user's name.
        user: String,
        /// Where the certificates are.
        #[command(flatten)]
        place: CertArgs,
        /// Its validity, in days.
        #[arg(long, default_value_t = CERTIFICATE_DAYS, value_parser = clap::value_parser!(u32).range(1..=36_500))]
        days: u32,
    },
}

/// Where `meridian cert` finds the certificates.
#[derive(Debug, Args)]
pub struct CertArgs {
    /// The cluster's configuration file.
    #[arg(long, env = "MERIDIAN_CONFIG", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// The directory of the certificates. Default: as in the configuration, or `certs` beside it.
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

/// `meridian config check`.
#[derive(Debug, Args)]
pub struct CheckArgs {
    /// The cluster's configuration file.
    #[arg(long, env = "MERIDIAN_CONFIG", default_value = "cluster.toml")]
    pub config: PathBuf,
}

/// `meridian serve`.
#[derive(Debug, Args)]
pub struct ServeArgs {
    /// The cluster's configuration file.
    #[arg(long, env = "MERIDIAN_CONFIG", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// The name of the node to run. Default: the only one in the configuration.
    #[arg(long, env = "MERIDIAN_NODE")]
    pub node: Option<String>,
    /// Add the node to a running cluster, through the router at this address. The configuration
    /// needs only the cluster's section `[cluster]`, and one for this node. Once the node has
    /// joined, it does not wait for that router.
    #[arg(long, env = "MERIDIAN_JOIN", value_name = "HOST:PORT")]
    pub join: Option<String>,
    /// Run only some of the node's roles, for example `journal,storage`.
    #[arg(long, env = "MERIDIAN_ROLE", value_delimiter = ',')]
    pub role: Option<Vec<Role>>,
    /// Listen here instead of at the node's address. Other nodes still call the node's address.
    #[arg(long, env = "MERIDIAN_LISTEN", value_name = "HOST:PORT")]
    pub listen: Option<String>,
    /// Publish Prometheus metrics here, at /metrics. Overrides the node's configuration.
    #[arg(long, env = "MERIDIAN_METRICS", value_name = "HOST:PORT")]
    pub metrics: Option<String>,
    /// Keep files here. Overrides the node's data_dir.
    #[arg(long, env = "MERIDIAN_DATA_DIR", value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// What to log: a level, or directives such as `info,meridian_journal=debug`.
    #[arg(long, env = "MERIDIAN_LOG", default_value = "info", value_name = "FILTER")]
    pub log: String,
    /// Log format: text or json.
    #[arg(long, env = "MERIDIAN_LOG_FORMAT", default_value_t)]
    pub log_format: LogFormat,
    /// Number of worker threads, and of long SQL statements that compute at a time. Default: one
    /// per core.
    #[arg(long, env = "MERIDIAN_THREADS")]
    pub threads: Option<NonZeroUsize>,
    /// The timeout of a graceful shutdown, in seconds. After that the process ends anyway, with
    /// exit code 1.
    #[arg(
        long,
        env = "MERIDIAN_STOP_TIMEOUT",
        default_value_t = 25,
        value_name = "SECONDS"
    )]
    pub stop_timeout: u64,
    /// Seed for all randomness of the process. For tests.
    #[arg(long, env = "MERIDIAN_SEED", hide = true)]
    pub seed: Option<u64>,
}

/// `meridian init`.
#[derive(Debug, Args)]
pub struct InitArgs {
    /// The cluster's configuration file. The ids are written into it.
    #[arg(long, env = "MERIDIAN_CONFIG", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// Initialise only this node's directory. Run it on each machine.
    #[arg(long, env = "MERIDIAN_NODE")]
    pub node: Option<String>,
    /// This journal node lost its disk: give it a new disk id and an empty log.
    #[arg(long, value_name = "NODE", conflicts_with = "node")]
    pub replace_lost_disk: Option<String>,
    /// Give a copy of a cluster its own identity, so that copy and original refuse each other's
    /// calls. The data stays. Run it once, before the copy is started. With --node: only that
    /// node's directory, which takes the identity that is already in the file; use it on each
    /// further machine, after copying the file there.
    #[arg(long, conflicts_with = "replace_lost_disk")]
    pub new_identity: bool,
    /// Copy this file to the configuration's path if there is no configuration yet.
    #[arg(long, env = "MERIDIAN_TEMPLATE", value_name = "FILE")]
    pub template: Option<PathBuf>,
    /// Use TLS, and create the certificate authority (CA), the certificates of the nodes and that
    /// of the first administrator. This is the default for a new cluster that other machines can
    /// reach. A cluster that exists already accepts both TLS and plaintext connections until you
    /// set `mode = "required"`.
    #[arg(long, conflicts_with = "insecure")]
    pub secure: bool,
    /// Do not use TLS: everyone who reaches a node can read and change everything.
    #[arg(long)]
    pub insecure: bool,
    /// Be idempotent: succeed when there is nothing left to create. For scripts and containers that
    /// run `init` at every start.
    #[arg(long)]
    pub if_needed: bool,
}

/// `meridian health`.
#[derive(Debug, Args)]
pub struct HealthArgs {
    /// The cluster's configuration file.
    #[arg(long, env = "MERIDIAN_CONFIG", default_value = "cluster.toml")]
    pub config: PathBuf,
    /// The name of the node to ask. Default: the only one in the configuration.
    #[arg(long, env = "MERIDIAN_NODE")]
    pub node: Option<String>,
    /// What to ask about: ready, live, disk, or one of the node's roles.
    #[arg(long, default_value = "ready", value_name = "SERVICE")]
    pub service: String,
    /// Ask at this address instead of the node's.
    #[arg(long, value_name = "HOST:PORT")]
    pub at: Option<String>,
}
