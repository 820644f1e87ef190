//! Serves PostgreSQL clients: connects their protocol with the SQL engine, and the engine with a
//! cluster.
//!
//! | module | purpose |
//! |---|---|
//! | `gate` | admits clients |
//! | `entrance` | gives the gate to the web console |
//! | `login` | ends the sessions of removed users and of old passwords |
//! | `tasks` | runs the background jobs |
//! | `subscriptions` | their workers, and the key for their passwords |
//! | `users` | the cluster's users and roles, for the engine |
//! | `store`, `pages` | the cluster as the engine's store |
//! | `changes` | the change feed, and what the journal keeps for replication slots |
//! | `regions` | tells the range map what is pinned to a region |
//! | `shared_reads` | batches the reads of several sessions into one request |
//! | `temp_files` | the files that statements spill to |
//! | `key_names` | shows keys with the names of their tables |
//! | `peers`, `responder` | asks the other SQL nodes for their statistics, and answers them |
//! | `service` | the role `sql` of a node |
//! | `simulated` | what a simulation gives that role in place of its machine |
#![forbid(unsafe_code)]

mod changes;
mod entrance;
mod gate;
pub mod key_names;
mod login;
mod pages;
mod peers;
mod regions;
mod responder;
mod service;
mod shared_reads;
mod simulated;
mod store;
mod subscriptions;
mod tasks;
mod temp_files;
mod token;
mod transaction;
mod users;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use futures::future::{BoxFuture, join};
use meridian_access::Access;
use meridian_client::Client;
use meridian_postgres::Listener;
use meridian_rpc::Network;
use meridian_sql::engine::{self, Clock, Engine, Engines};
use meridian_sql::execute::TempSpace;
use meridian_sql::memory::Budget;
use meridian_sql::publisher::Subscriber;
use meridian_sql::roles::SharedDirectory;
use meridian_sql::types::datetime::calendar::UNIX_EPOCH_MICROS;
use meridian_tls::NodeTls;
use meridian_types::{Members, NodeName};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use changes::Journals;
pub use entrance::Entrance;
use gate::ClusterGate;
pub use key_names::KeyNames;
pub use meridian_postgres::scheduler::{Scheduler, runtime};
pub use meridian_sql::engine::check_default;
pub use meridian_sql::figure;
pub use meridian_sql::peers::{Peer, Peers};
pub use meridian_sql::pushdown::start as start_program;
use regions::Regions;
pub use responder::Responder;
pub use service::{Config, start, verifying_engines};
pub use simulated::Simulated;
pub use store::ClientStore;
use subscriptions::Node;
use tasks::Tasks;
pub use token::{parse_token, token_text};
use users::Users;

/// How long open transactions may take to end after a shutdown has begun.
pub const DRAIN: Duration = Duration::from_secs(10);
/// The memory for SQL if that of the process is not known.
const DEFAULT_BUDGET_BYTES: u64 = 1 << 30;

/// What the sessions of a server have in common.
#[derive(Clone, Debug)]
pub struct Options {
    budget: Arc<Budget>,
    scheduler: Arc<Scheduler>,
    entrance: Entrance,
    settings: Vec<(String, String)>,
    temp_space: Option<Arc<TempSpace>>,
    journals: Option<Journals>,
    subscriber: Option<Arc<Node>>,
    peers: Option<Arc<dyn Peers>>,
    responder: Responder,
    configured: Members,
    simulated: Option<Simulated>,
}

impl Default for Options {
    fn default() -> Self {
        Self::within(budget(None))
    }
}

impl Options {
    /// All sessions stay within this [`budget`] of memory, which servers can share. They spill
    /// to the system's directory for temporary files, if that is writable.
    pub fn within(budget: Arc<Budget>) -> Self {
        Self {
            temp_space: temp_files::space(std::env::temp_dir(), None)
                .inspect_err(|error| tracing::debug!(%error, "the system's temporary directory is unusable"))
                .ok(),
            ..Self::without_files(budget)
        }
    }

    fn without_files(budget: Arc<Budget>) -> Self {
        Self {
            budget,
            scheduler: Scheduler::new(None),
            entrance: Entrance::default(),
            settings: Vec::new(),
            temp_space: None,
            journals: None,
            subscriber: None,
            peers: None,
            responder: Responder::default(),
            configured: Members::default(),
            simulated: None,
        }
    }

    /// For a process that may use so much memory, if that is known. Sessions stay within its
    /// [`budget`], and the largest statement fails if the process still gets close to its limit.
    pub fn for_process(memory_bytes: Option<u64>) -> Self {
        Self {
            scheduler: Scheduler::new(memory_bytes),
            ..Self::within(budget(memory_bytes))
        }
    }

    /// Statements share this scheduler with the other roles of their node.
    #[must_use]
    pub fn scheduler(mut self, scheduler: Arc<Scheduler>) -> Self {
        self.scheduler = scheduler;
        self
    }

    /// Statements spill to the disk of this directory, within `quota_bytes` for all of them. The
    /// default is a quarter of the free space, from 64 MiB to 16 GiB. With a quota of 0, or if the
    /// directory is not writable, they keep their rows in memory.
    #[must_use]
    pub fn temp_files(mut self, directory: &Path, quota_bytes: Option<u64>) -> Self {
        let space = (quota_bytes != Some(0)).then(|| temp_files::space(directory.into(), quota_bytes));
        self.temp_space = space.transpose().unwrap_or_else(|error| {
            let directory = directory.display();
            tracing::warn!(%directory, %error, "SQL cannot spill to disk: set data_dir or TMPDIR to a writable directory");
            None
        });
        self
    }

    /// Other parts of the process can open sessions of this server through `entrance`.
    #[must_use]
    pub fn entrance(mut self, entrance: Entrance) -> Self {
        self.entrance = entrance;
        self
    }

    /// The server tells the journal nodes what replication slots still need. `founders`: those that
    /// the cluster was created with. Unless some server does, they keep nothing for slots.
    #[must_use]
    pub fn journals(mut self, network: Network, founders: Vec<NodeName>) -> Self {
        self.journals = Some(Journals { network, founders });
        self
    }

    /// The server runs subscriptions, and lets superusers change them. `cluster`: the cluster's id;
    /// it disables the subscriptions of any other. `key_file`: without it, passwords are refused.
    #[must_use]
    pub fn subscriptions(mut self, cluster: String, key_file: Option<PathBuf>) -> Self {
        self.subscriber = Some(Arc::new(Node::new(cluster, key_file)));
        self
    }

    /// The statistics views of a server from [`serve`] also show those of `peers`, which reach
    /// it through `responder`.
    #[must_use]
    pub fn peers(mut self, peers: Arc<dyn Peers>, responder: Responder) -> Self {
        (self.peers, self.responder) = (Some(peers), responder);
        self
    }

    /// The nodes in the configuration. The server finds the regions among these and the stored
    /// members, and one from [`start`] also the other SQL nodes.
    #[must_use]
    pub fn configured_members(mut self, members: Members) -> Self {
        self.configured = members;
        self
    }

    /// Sessions begin with these settings, unless their database, their role or their client gives
    /// other values. One that fails [`check_default`] gives each session a warning.
    #[must_use]
    pub fn settings(mut self, settings: impl IntoIterator<Item = (String, String)>) -> Self {
        self.settings.extend(settings);
        self
    }

    /// `None`: the server is no node of its cluster.
    fn regions(&self) -> Option<Regions> {
        Some(Regions {
            network: self.journals.as_ref()?.network.clone(),
            configured: self.configured.clone(),
        })
    }
}

/// The memory for SQL in a process that has `process_bytes`, if that is known. The rest is for its
/// other services, and for what the allocator keeps beyond the bytes in use.
pub fn budget(process_bytes: Option<u64>) -> Arc<Budget> {
    let bytes = process_bytes.map_or(DEFAULT_BUDGET_BYTES, budget_bytes);
    Arc::new(Budget::new(usize::try_from(bytes).unwrap_or(usize::MAX / 2)))
}

/// The size of [`budget`].
pub const fn budget_bytes(process_bytes: u64) -> u64 {
    process_bytes / 3
}

/// Serves clients of PostgreSQL until `shutdown`, and then their open transactions for [`DRAIN`].
///
/// `client`: must be allowed to change tables ([`meridian_client::Builder::changes_tables`]).
/// `access`: the cluster's users, if it has any. Everyone then has to log in, over TLS.
///
/// # Errors
/// If connections can no longer be accepted.
pub fn serve(
    options: Options,
    socket: TcpListener,
    client: Client,
    access: Option<Access>,
    tls: Option<Arc<NodeTls>>,
    shutdown: CancellationToken,
) -> BoxFuture<'static, io::Result<()>> {
    Box::pin(async move {
        let (_, served) = assemble(
            options,
            socket.into(),
            client,
            Arc::new(now),
            access,
            tls,
            shutdown,
        );
        served.await
    })
}

/// The engines of the databases of a cluster.
fn engines(client: Client, access: Option<&Access>, clock: Clock, options: Options) -> Arc<Engines> {
    let store = ClientStore::new(client).of_node(options.journals.clone(), options.regions());
    let mut limits = engine::Options::default();
    if let Some(machine) = options.simulated {
        limits.load_rows = machine.load_rows;
        limits.transactions = machine.transactions;
    }
    let users = SharedDirectory(Arc::new(Users::new(access.cloned())));
    let engines = Arc::new(Engines::new(Engine::with_budget(
        Arc::new(store),
        clock,
        engine::Options {
            memory: options.budget.statement_limit(),
            settings: options.settings,
            temp_space: options.temp_space,
            subscriber: options.subscriber.map(|node| node as Arc<dyn Subscriber>),
            peers: options.peers,
            ..limits
        },
        users,
        options.budget,
    )));
    options.responder.serve(&engines);
    engines
}

/// The jobs of a server, and the future that runs them and serves its clients.
fn assemble(
    options: Options,
    socket: Listener,
    client: Client,
    clock: Clock,
    access: Option<Access>,
    tls: Option<Arc<NodeTls>>,
    shutdown: CancellationToken,
) -> (Arc<Tasks>, BoxFuture<'static, io::Result<()>>) {
    let engines = engines(client, access.as_ref(), clock, options.clone());
    let tasks = Tasks::new(engines.clone(), &options);
    let user_changes = access.as_ref().map(Access::changes);
    let gate = Arc::new(ClusterGate {
        scheduler: options.scheduler,
        engines,
        access,
    });
    options.entrance.open(gate.clone());
    let running = tasks.clone();
    let served = async move {
        // Also during the drain: open transactions keep their advisory locks.
        let work = join(running.run(), running.follow_users(user_changes));
        let serving =
            meridian_postgres::serve_and_drain(Default::default(), DRAIN, socket, gate, tls, shutdown);
        let result = tokio::select! {
            biased;
            result = serving => result,
            _ = Box::pin(work) => unreachable!("the jobs run for ever"),
        };
        running.leave().await;
        result
    };
    (tasks, Box::pin(served))
}

/// The time: microseconds since 2000-01-01 UTC.
fn now() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since_2000(since)
}

/// Microseconds since 2000 from the time since 1970.
fn since_2000(since_1970: Duration) -> i64 {
    i64::try_from(since_1970.as_micros()).unwrap_or(i64::MAX) - UNIX_EPOCH_MICROS
}
