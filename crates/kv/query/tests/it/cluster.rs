//! A query processor with fake neighbours, and transactions over its unary calls.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use meridian_clock::{Clock, Interval, SharedClock};
use meridian_query::{Config, StorageNode};
use meridian_rpc::internal::adjudicator_server::AdjudicatorServer;
use meridian_rpc::internal::storage_server::StorageServer;
use meridian_rpc::owner::Owners;
use meridian_rpc::v1::kv_client::KvClient;
use meridian_rpc::v1::{self, BeginRequest, BeginResponse, Row};
use meridian_rpc::{
    CommittedWatch, Env, Identity, KvError, LocalNodes, Network, Started, TcpDialer, Transport,
};
use meridian_types::{ClusterId, ClusterVersion, KeyRange, NodeName, RangeMap, Timestamp};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Response, Status};
use uuid::Uuid;

use crate::adjudicator::FakeAdjudicator;
use crate::world::{FakeStorage, World, new_core};

/// A query processor and its fake neighbours.
pub struct Cluster {
    pub world: World,
    pub clock: SharedClock,
    pub started: Started,
    pub shutdown: CancellationToken,
    /// What the region's journal node reports as committed.
    pub committed: CommittedWatch,
    client: Network,
    /// That of the query processor.
    pub network: Network,
    pub map: watch::Sender<Arc<RangeMap>>,
}

/// The names of the adjudicators.
pub const ADJUDICATORS: [&str; 3] = ["adj", "adj-2", "adj-3"];

/// The names of the storage nodes.
pub const STORAGE: [&str; 3] = ["st-1", "st-2", "st-3"];

/// Two storage nodes that hold all keys.
fn whole_storage() -> Vec<StorageNode> {
    let whole = STORAGE.into_iter().take(2);
    whole.map(|name| NodeName::from(name).into()).collect()
}

/// Follows the paused time of a test, so that no stall of the machine counts.
struct PausedClock {
    began: Instant,
    /// Each reading takes a microsecond, so that a snapshot is later than the write before it.
    readings: AtomicU64,
}

impl PausedClock {
    fn shared() -> SharedClock {
        Arc::new(Self {
            began: Instant::now(),
            readings: AtomicU64::new(0),
        })
    }
}

impl Clock for PausedClock {
    fn now(&self) -> Interval {
        const START: Timestamp = Timestamp(1_800_000_000_000_000_000);
        const BOUND: Duration = Duration::from_micros(100);
        let reading = Duration::from_micros(self.readings.fetch_add(1, Ordering::Relaxed));
        let now = START.saturating_add(self.began.elapsed() + reading);
        Interval {
            earliest: now.saturating_sub(BOUND),
            latest: now.saturating_add(BOUND),
        }
    }

    fn max_error(&self) -> Duration {
        Duration::from_millis(250)
    }
}

pub type Client = KvClient<Transport>;

impl Cluster {
    pub async fn start() -> Self {
        Self::with(test_config()).await
    }

    pub async fn with(config: Config) -> Self {
        let clock = PausedClock::shared();
        Self::with_clock(config, clock).await
    }

    pub async fn with_clock(config: Config, clock: SharedClock) -> Self {
        let map = RangeMap::single(vec!["adj".into()]);
        Self::build(config, clock, map, whole_storage()).await
    }

    /// Storage nodes st-1, st-2, ..., each with a part of the keys.
    pub async fn with_storage(keys: &[KeyRange]) -> Self {
        Self::with_config_and_storage(test_config(), keys).await
    }

    pub async fn with_config_and_storage(config: Config, keys: &[KeyRange]) -> Self {
        let clock = PausedClock::shared();
        let storage = STORAGE.into_iter().zip(keys).map(|(name, keys)| StorageNode {
            name: name.into(),
            keys: keys.clone(),
        });
        let map = RangeMap::single(vec!["adj".into()]);
        Self::build(config, clock, map, storage.collect()).await
    }

    /// Ranges r1, r2, ... divided at these keys. `ADJUDICATORS[n - 1]` owns the n-th.
    pub async fn with_ranges(splits: &[&str]) -> Self {
        Self::with_config_and_ranges(test_config(), splits).await
    }

    pub async fn with_config_and_ranges(config: Config, splits: &[&str]) -> Self {
        let candidates = |first: usize| {
            let others = ADJUDICATORS
                .iter()
                .skip(first)
                .chain(ADJUDICATORS.iter().take(first));
            others.map(|name| NodeName::from(*name)).collect()
        };
        let map = RangeMap::divided(splits.iter().map(|key| (*key).into()), candidates);
        let clock = PausedClock::shared();
        Self::build(config, clock, map, whole_storage()).await
    }

    async fn build(config: Config, clock: SharedClock, map: RangeMap, mut storage: Vec<StorageNode>) -> Self {
        let world = World {
            core: Arc::new(Mutex::new(new_core())),
            clock: clock.clone(),
        };
        let local = LocalNodes::default();
        let network = |node: &str| {
            let identity = Identity {
                cluster: ClusterId(Uuid::from_u128(1)),
                node: node.into(),
                region: String::new(),
            };
            Network::new(&identity, local.clone(), Arc::new(TcpDialer::default()))
        };
        for (name, entry) in ADJUDICATORS.into_iter().zip(&map.entries) {
            world.core().owners.insert(entry.stream, name);
        }
        for name in ADJUDICATORS {
            let world = world.clone();
            let adjudicator =
                AdjudicatorServer::new(FakeAdjudicator { world, name }).max_decoding_message_size(16 << 20);
            let mut routes = tonic::service::Routes::builder();
            routes.add_service(adjudicator);
            local.register(name.into(), routes.routes());
        }
        for (name, StorageNode { keys, .. }) in STORAGE.into_iter().zip(&storage) {
            let (world, keys) = (world.clone(), keys.clone());
            let mut routes = tonic::service::Routes::builder();
            routes.add_service(StorageServer::new(FakeStorage { world, name, keys }));
            local.register(name.into(), routes.routes());
        }
        storage.retain(|node| !config.far_storage.contains(&node.name));
        let (map_sender, map) = watch::channel(Arc::new(map));
        let env = Env::new("qp".into(), "here".to_owned(), clock.clone(), network("qp"), 7);
        let own_network = env.network.clone();
        let owners = Owners::new(own_network.clone(), map);
        let shutdown = CancellationToken::new();
        let committed = CommittedWatch::default();
        let started =
            meridian_query::start(config, env, owners, committed.clone(), storage, shutdown.clone())
                .await
                .unwrap();
        let mut routes = tonic::service::Routes::builder();
        started.service.register(&mut routes);
        local.register("qp".into(), routes.routes());
        Self {
            world,
            clock,
            started,
            shutdown,
            committed,
            client: network("client"),
            network: own_network,
            map: map_sender,
        }
    }

    /// Raises the cluster version to one with locks.
    pub fn with_locks(self) -> Self {
        self.with_version(ClusterVersion::LOCKS)
    }

    pub fn with_version(self, version: ClusterVersion) -> Self {
        let raised = self.map.borrow().with_cluster_version(version);
        self.map.send_replace(Arc::new(raised.unwrap()));
        self
    }

    pub fn client(&self) -> Client {
        KvClient::new(self.client.transport(&"qp".into()))
            .max_decoding_message_size(16 << 20)
            .max_encoding_message_size(16 << 20)
    }

    pub async fn begin(&self) -> Txn {
        self.begin_with(BeginRequest::default()).await
    }

    pub async fn begin_with(&self, request: BeginRequest) -> Txn {
        let begun = self.client().begin(request).await.unwrap().into_inner();
        Txn {
            client: self.client(),
            begun,
        }
    }

    pub async fn serializable(&self) -> Txn {
        self.begin_with(BeginRequest {
            isolation: v1::Isolation::Serializable.into(),
            ..BeginRequest::default()
        })
        .await
    }

    pub fn figure(&self, name: &str) -> u64 {
        self.started.service.status().figures[name]
    }
}

/// Short intervals, so that the tests are fast.
pub fn test_config() -> Config {
    Config {
        retry_min_ms: 1,
        retry_max_ms: 10,
        reap_interval_ms: 20,
        read_attempt_ms: 300,
        drain_ms: 100,
        ..Config::default()
    }
}

/// A transaction over unary calls.
pub struct Txn {
    pub client: Client,
    pub begun: BeginResponse,
}

fn error(status: Status) -> KvError {
    KvError::from_status(&status).unwrap_or_else(|| panic!("not ours: {status:?}"))
}

impl Txn {
    pub fn handle(&self) -> Bytes {
        self.begun.transaction.clone()
    }

    pub async fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<String>, KvError> {
        self.get_with(key, false).await
    }

    pub async fn get_for_update(&mut self, key: &str) -> Result<Option<String>, KvError> {
        self.get_with(key, true).await
    }

    async fn get_with(&mut self, key: impl AsRef<[u8]>, for_update: bool) -> Result<Option<String>, KvError> {
        let request = v1::GetRequest {
            transaction: self.handle(),
            key: Bytes::copy_from_slice(key.as_ref()),
            for_update,
        };
        let got = self.client.get(request).await.map_err(error)?.into_inner();
        Ok(got.value.map(|value| String::from_utf8(value.to_vec()).unwrap()))
    }

    pub async fn put(&mut self, key: impl AsRef<[u8]>, value: &str) -> Result<(), KvError> {
        let request = v1::PutRequest {
            transaction: self.handle(),
            key: Bytes::copy_from_slice(key.as_ref()),
            value: Bytes::copy_from_slice(value.as_bytes()),
        };
        self.client.put(request).await.map_err(error).map(drop)
    }

    pub async fn delete(&mut self, key: &str) -> Result<(), KvError> {
        let request = v1::DeleteRequest {
            transaction: self.handle(),
            key: Bytes::copy_from_slice(key.as_bytes()),
        };
        self.client.delete(request).await.map_err(error).map(drop)
    }

    pub async fn delete_range(&mut self, start: &str, end: &str) -> Result<u64, KvError> {
        let request = v1::DeleteRangeRequest {
            transaction: self.handle(),
            start: Bytes::copy_from_slice(start.as_bytes()),
            end: Bytes::copy_from_slice(end.as_bytes()),
        };
        let deleted = self.client.delete_range(request).await.map_err(error)?;
        Ok(deleted.into_inner().deleted)
    }

    pub async fn clear_range(&mut self, start: &str, end: &str, prefix: &str) -> Result<(), KvError> {
        let request = v1::ClearRangeRequest {
            transaction: self.handle(),
            start: Bytes::copy_from_slice(start.as_bytes()),
            end: Bytes::copy_from_slice(end.as_bytes()),
            prefix: Bytes::copy_from_slice(prefix.as_bytes()),
        };
        self.client.clear_range(request).await.map_err(error).map(drop)
    }

    pub async fn add(&mut self, key: &str, operand: i64) -> Result<(), KvError> {
        let request = v1::AtomicRequest {
            transaction: self.handle(),
            key: Bytes::copy_from_slice(key.as_bytes()),
            operation: v1::AtomicOperation::Add.into(),
            operand,
        };
        self.client.atomic(request).await.map_err(error).map(drop)
    }

    pub async fn savepoint(&mut self, name: &str) -> Result<(), KvError> {
        let (transaction, name) = (self.handle(), name.to_owned());
        let request = v1::SavepointRequest { transaction, name };
        self.client.savepoint(request).await.map_err(error).map(drop)
    }

    pub async fn rollback_to(&mut self, name: &str) -> Result<(), KvError> {
        let (transaction, name) = (self.handle(), name.to_owned());
        let request = v1::SavepointRequest { transaction, name };
        self.client.rollback_to(request).await.map_err(error).map(drop)
    }

    /// All rows, and the count in the last page.
    pub async fn scan(&mut self, request: v1::ScanRequest) -> Result<(Vec<Row>, u64), KvError> {
        let transaction = self.handle();
        let request = v1::ScanRequest {
            transaction,
            ..request
        };
        let mut pages = self.client.scan(request).await.map_err(error)?.into_inner();
        let mut rows = Vec::new();
        loop {
            let page = pages.message().await.map_err(error)?.expect("a last page");
            rows.extend(page.rows);
            if page.last {
                assert!(pages.message().await.unwrap().is_none());
                return Ok((rows, page.count));
            }
        }
    }

    /// The rows of a scan as text.
    pub async fn values(&mut self, start: &str, end: &str) -> Result<Vec<(String, String)>, KvError> {
        let text = |bytes: &Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let request = v1::ScanRequest {
            start: Bytes::copy_from_slice(start.as_bytes()),
            end: Bytes::copy_from_slice(end.as_bytes()),
            ..v1::ScanRequest::default()
        };
        let (rows, _) = self.scan(request).await?;
        Ok(rows
            .iter()
            .map(|row| (text(&row.key), text(&row.value)))
            .collect())
    }

    pub async fn commit(&mut self) -> Result<Timestamp, KvError> {
        self.commit_within(Duration::from_secs(10)).await
    }

    pub async fn commit_within(&mut self, timeout: Duration) -> Result<Timestamp, KvError> {
        let transaction = self.handle();
        let mut request = Request::new(v1::CommitRequest {
            transaction,
            ..Default::default()
        });
        request.set_timeout(timeout);
        let committed = self.client.commit(request).await.map_err(error)?;
        Ok(Timestamp(committed.into_inner().commit_timestamp))
    }

    pub async fn rollback(&mut self) -> Result<(), KvError> {
        let transaction = self.handle();
        self.client
            .rollback(v1::RollbackRequest { transaction })
            .await
            .map_err(error)
            .map(drop)
    }
}

pub async fn execute(
    client: &mut Client,
    request: v1::ExecuteRequest,
) -> Result<v1::ExecuteResponse, KvError> {
    client
        .execute(request)
        .await
        .map(Response::into_inner)
        .map_err(error)
}

pub async fn outcome(client: &mut Client, token: v1::CommitToken) -> Result<v1::OutcomeResponse, KvError> {
    let request = v1::OutcomeRequest { token: Some(token) };
    client
        .outcome(request)
        .await
        .map(Response::into_inner)
        .map_err(error)
}
