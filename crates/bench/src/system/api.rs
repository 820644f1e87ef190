//! What the benchmark needs of a system: clients to connect, process ids to measure, a way to stop.

use std::net::SocketAddr;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::BoxStream;

use super::kind::SystemKind;
use super::programs::Programs;
use super::region::{Region, Regions};
use crate::error::Result;
use crate::load::Failure;

/// What a system is started with.
#[derive(Clone, Debug)]
pub struct StartOptions {
    /// An empty directory for the system's files.
    pub dir: PathBuf,
    /// The delays between regions.
    pub regions: Regions,
    /// Whether faults will be injected. The nodes then are behind a firewall even without delays,
    /// and Meridian logs more.
    pub has_faults: bool,
    /// The maximum number of concurrent clients in each region.
    pub max_clients: usize,
    /// Where the server programs are.
    pub programs: Programs,
    /// Settings of Meridian. Other systems ignore them.
    pub meridian: MeridianOptions,
}

/// Settings of Meridian.
#[derive(Clone, Debug, Default)]
pub struct MeridianOptions {
    /// Where the second and all later ranges start. The active nodes own the ranges in turn.
    pub range_starts: &'static [&'static str],
    /// The storage engine. `None` leaves the choice to the storage nodes.
    pub engine: Option<String>,
    /// Settings of each node, and of the cluster where they begin with `cluster.`.
    pub settings: Vec<String>,
    /// Whether the active nodes serve PostgreSQL clients.
    pub serves_sql: bool,
    /// Whether three active nodes form one region, instead of two regions and a witness.
    pub is_one_region: bool,
    /// The threads for the tasks of each node. `None`: one for each processor.
    pub threads: Option<u16>,
}

/// How clients connect.
#[derive(Clone, Copy, Debug)]
pub struct ClientOptions {
    /// The region of the clients. `None` when there are no delays.
    pub region: Option<Region>,
    /// The number of clients.
    pub count: usize,
    /// The clients share as many connections, or sessions, as this number of clients normally does.
    /// (With PostgreSQL each client has its own.)
    pub connections_of: usize,
    /// Whether the client library retries what an overloaded system refuses.
    pub retries_refusals: bool,
}

impl ClientOptions {
    /// Clients that retry refusals, with the usual connections for their number.
    pub fn new(region: Option<Region>, count: usize) -> Self {
        Self {
            region,
            count,
            connections_of: count,
            retries_refusals: true,
        }
    }
}

/// A running system. Dropping it kills its processes.
#[tonic::async_trait]
pub trait System: Send + Sync {
    /// Which system this is.
    fn kind(&self) -> SystemKind;

    /// The ids of its processes. Empty if it runs in this process.
    fn pids(&self) -> Vec<u32>;

    /// The address of a node that serves Meridian's gRPC protocol, if there is one.
    fn grpc_address(&self) -> Option<SocketAddr> {
        None
    }

    /// The addresses at which PostgreSQL clients of a region connect, in turns. Empty if there are
    /// none.
    fn sql_addresses(&self, _region: Option<Region>) -> Result<Vec<SocketAddr>> {
        Ok(Vec::new())
    }

    /// Connects clients. They share connections if programs normally do so with this system. If
    /// they do not, there may be fewer clients than asked for, but at least as many as the system
    /// was started for.
    async fn connect(&self, options: ClientOptions) -> Result<Vec<Arc<dyn Client>>>;

    /// Does the maintenance that an administrator does after loading much data.
    async fn maintain(&self) -> Result<()> {
        Ok(())
    }

    /// Stops the system.
    async fn stop(self: Box<Self>) {
        drop(self);
    }
}

/// Computes new values from those that a transaction read, one for each key. Returns `None` if the
/// values that were read are wrong.
pub type ComputeValues = dyn Fn(&[Option<Bytes>]) -> Option<Vec<Bytes>> + Send + Sync;

/// A key and its value.
pub type Row = (Bytes, Bytes);

/// The values that are written to watched keys. Dropping it ends the watches.
pub type WatchedValues = BoxStream<'static, Result<Bytes, Failure>>;

/// A client of a system. A majority of the nodes has a write on disk before it is acknowledged, and
/// reads see everything that was acknowledged before they began.
#[tonic::async_trait]
pub trait Client: Send + Sync {
    /// Reads a key.
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, Failure>;

    /// Writes a key.
    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Failure>;

    /// Reads at most `limit` rows in order, from `from` and before `to`.
    async fn scan(&self, from: Bytes, to: Bytes, limit: u32) -> Result<Vec<Row>, Failure>;

    /// Runs an interactive transaction: reads the keys one after the other, and then writes the
    /// computed values. Retries it after a conflict, and returns the number of conflicts.
    async fn update(&self, keys: &[Bytes], compute: &ComputeValues) -> Result<u64, Failure>;

    /// Writes many rows, in large batches.
    async fn load(&self, rows: Vec<Row>) -> Result<(), Failure>;

    /// Starts one watch for each range, and returns when all have begun. Watches may share a
    /// stream.
    async fn watch(&self, _ranges: Vec<Range<Bytes>>) -> Result<Vec<WatchedValues>, Failure> {
        let failure = Failure::Failed("it has no watches: choose Meridian or etcd".to_owned());
        Err(failure)
    }
}

/// The failure of a transaction that read values which the workload did not write.
pub(super) fn wrong_values(read: &[Option<Bytes>]) -> Failure {
    let missing = read.iter().filter(|value| value.is_none()).count();
    Failure::Failed(format!(
        "a transaction read wrong values: {missing} of {} are missing",
        read.len()
    ))
}
