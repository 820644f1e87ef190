//! An in-memory cluster for tests of programs that use this library.
//!
//! It has real snapshot isolation and locks on a `BTreeMap`, serves in process or over TCP, and
//! injects faults on demand. It is neither durable nor distributed. Its time is a counter, so the
//! same run gives the same timestamps.
//!
//! ```
//! # use meridian_client::{fake::{FakeCluster, Fault}, Error};
//! # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), Error> {
//! let cluster = FakeCluster::new();
//! let client = cluster.client();
//! // The next commit succeeds, but its answer is lost. The client finds out by itself.
//! cluster.inject([Fault::LoseReply]);
//! client.put("k", "v").await?;
//! assert_eq!(client.get("k").await?.as_deref(), Some(&b"v"[..]));
//! # Ok(()) }
//! ```
// Of the protocol it serves only `Kv.Session`, `Kv.Watch` and `Admin.ClusterStatus`.

mod locks;
mod service;
mod session;
mod status;
mod store;
mod watch;

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use meridian_rpc::v1::admin_server::AdminServer;
use meridian_rpc::v1::kv_server::KvServer;
use meridian_rpc::{KvError, Listener, serve};
use meridian_types::{ClusterVersion, Timestamp, limits};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tonic::service::Routes;

use crate::{Builder, Client};
use locks::Locks;
use store::Store;

/// What goes wrong at a commit (of a transaction or an `execute`). Each fault happens once, in the
/// order of injection.
#[derive(Clone, Debug, PartialEq)]
pub enum Fault {
    /// The session breaks before the commit arrives.
    LoseRequest,
    /// The transaction commits and the token is sent; then the session breaks before the result.
    LoseReply,
    /// The transaction commits, and the session breaks before anything is sent.
    LoseTokenAndReply,
    /// The transaction commits and no result is ever sent; the session stays open.
    Silence,
    /// The commit is refused with this, and nothing is applied.
    Refuse(KvError),
    /// Nothing goes wrong. Moves the following faults to later commits.
    None,
}

/// How many requests the cluster has received.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counters {
    /// Sessions opened.
    pub sessions: u64,
    /// Transactions begun.
    pub begun: u64,
    /// Commits and executes requested.
    pub commits: u64,
    /// Outcomes requested.
    pub outcomes: u64,
    /// Pages of scans sent.
    pub pages: u64,
}

/// An in-memory cluster. Cheap to clone: all clones are the same cluster.
#[derive(Clone)]
pub struct FakeCluster {
    /// The standard mutex keeps this exported type `UnwindSafe`.
    inner: Arc<Mutex<ClusterState>>,
}

pub(crate) struct ClusterState {
    store: Store,
    /// `None`: like a cluster of a version without locks.
    locks: Option<Locks>,
    version: ClusterVersion,
    faults: VecDeque<Fault>,
    outcome_errors: VecDeque<KvError>,
    counters: Counters,
    /// Ends every session that is open.
    kill: CancellationToken,
    down: Option<KvError>,
    /// Transactions of an earlier generation are forgotten.
    generation: u64,
    page_rows: usize,
    operations: u32,
    listeners: BTreeMap<SocketAddr, CancellationToken>,
}

impl Default for FakeCluster {
    fn default() -> Self {
        Self::new()
    }
}

impl FakeCluster {
    /// An empty cluster.
    pub fn new() -> Self {
        let state = ClusterState {
            store: Store::default(),
            locks: Some(Locks::default()),
            version: ClusterVersion::SUPPORTED,
            faults: VecDeque::new(),
            outcome_errors: VecDeque::new(),
            counters: Counters::default(),
            kill: CancellationToken::new(),
            down: None,
            generation: 0,
            page_rows: 100,
            operations: 0,
            listeners: BTreeMap::new(),
        };
        Self {
            inner: Arc::new(Mutex::new(state)),
        }
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, ClusterState> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The services of the cluster, to be called in process.
    pub fn routes(&self) -> Routes {
        let kv = KvServer::new(self.clone())
            .max_decoding_message_size(limits::MAX_MESSAGE_BYTES)
            .max_encoding_message_size(limits::MAX_MESSAGE_BYTES);
        Routes::new(kv).add_service(AdminServer::new(self.clone()))
    }

    /// A client that calls the cluster in process. Must be called within a tokio runtime.
    ///
    /// # Panics
    /// Never: the transport is valid.
    pub fn client(&self) -> Client {
        self.client_with(Builder::default())
    }

    /// Like [`Self::client`], with the options of this builder.
    ///
    /// # Panics
    /// If the builder has a malformed endpoint.
    #[allow(clippy::expect_used)]
    pub fn client_with(&self, builder: Builder) -> Client {
        let builder = builder.transport("fake", self.routes());
        builder.connect_lazy().expect("the endpoints are valid")
    }

    /// Serves on a free port of the loopback interface.
    ///
    /// # Panics
    /// If no port can be bound.
    #[allow(clippy::expect_used)]
    pub async fn listen(&self) -> SocketAddr {
        let socket = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = socket.local_addr().expect("a bound socket has an address");
        let stop = CancellationToken::new();
        self.lock().listeners.insert(address, stop.clone());
        let routes = self.routes();
        tokio::spawn(async move { serve(Listener::Tcp(socket), routes, stop).await });
        address
    }

    /// Stops serving on an address, and breaks all sessions.
    pub fn close(&self, address: SocketAddr) {
        if let Some(stop) = self.lock().listeners.remove(&address) {
            stop.cancel();
        }
        self.kill_sessions();
    }

    /// Breaks all sessions. Their open transactions are gone.
    pub fn kill_sessions(&self) {
        let kill = std::mem::take(&mut self.lock().kill);
        kill.cancel();
    }

    /// Refuses new sessions with this error, or accepts them again (`None`).
    pub fn set_down(&self, error: Option<KvError>) {
        self.lock().down = error;
    }

    /// Sets what goes wrong at the next commits, one fault for each.
    pub fn inject(&self, faults: impl IntoIterator<Item = Fault>) {
        self.lock().faults.extend(faults);
    }

    /// Lets the next requests for an outcome fail with these errors.
    pub fn fail_outcomes(&self, errors: impl IntoIterator<Item = KvError>) {
        self.lock().outcome_errors.extend(errors);
    }

    /// Forgets all open transactions, as a server does when they are idle for too long.
    pub fn forget_transactions(&self) {
        self.lock().generation += 1;
    }

    /// Forgets all locks and lock queues, as the takeover of a range does.
    pub fn forget_locks(&self) {
        if let Some(locks) = &mut self.lock().locks {
            *locks = Locks::default();
        }
    }

    /// Behaves like a cluster of version 2 from now on: without locks and refreshed snapshots.
    pub fn disable_locks(&self) {
        self.set_cluster_version(ClusterVersion::CHECKED_MEMBERS.0);
        self.lock().locks = None;
    }

    /// Reports this cluster version to the transactions that begin from now on.
    pub fn set_cluster_version(&self, version: u32) {
        self.lock().version = ClusterVersion(version);
    }

    /// Refuses reads at timestamps before this one, and watches that begin there.
    pub fn set_horizon(&self, horizon: Timestamp) {
        self.lock().store.horizon = horizon.0;
    }

    /// Refuses reads of all snapshots that were taken before now.
    pub fn expire_snapshots(&self) {
        let state = &mut *self.lock();
        state.store.horizon = state.store.now();
    }

    /// The snapshots that clients have pinned. The fake only records them.
    pub fn pins(&self) -> Vec<Timestamp> {
        self.lock().store.pins.values().copied().map(Timestamp).collect()
    }

    /// Sets the row limit of a scan's pages.
    pub fn set_page_rows(&self, rows: usize) {
        self.lock().page_rows = rows.max(1);
    }

    /// Sets the limit of concurrent operations that the cluster announces in each new session. With
    /// 0 it announces no limit.
    pub fn set_operations(&self, operations: u32) {
        self.lock().operations = operations;
    }

    /// How many requests the cluster has received so far.
    pub fn counters(&self) -> Counters {
        self.lock().counters
    }
}
