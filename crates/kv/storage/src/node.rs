//! What the replicas of a storage node share, and the table in which reads and the status find
//! them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock};

use meridian_protocol::events;
use meridian_rpc::KvError;
use meridian_rpc::activity::Activity;
use meridian_rpc::internal::UserPin;
use meridian_rpc::owner::Owners;
use meridian_rpc::v1::PinResponse;
use meridian_types::{KeyRange, NodeName, ReplicaId};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::checkpoint::Reports;
use crate::config::Config;
use crate::disk_check::DiskFindings;
use crate::pins::Pins;
use crate::reads::{Offload, Pace};
use crate::shared::Shared;

/// The limits and the state that hold for all replicas of a node together.
pub(crate) struct Common {
    /// Locked while retention raises a horizon, so that it cannot overtake a new pin.
    pub pins: Mutex<Pins>,
    pub pace: Pace,
    /// Whether the process has work in any service, or sees a fault.
    pub activity: Activity,
    /// Whether the replicas have work.
    pub work: Activity,
    /// `None`: all reads stay in the tasks of their connections.
    pub offload: Option<Offload>,
    pub reports: Reports,
    /// Reads that run or wait, and the bytes of their requests.
    pub reads_open: AtomicUsize,
    pub read_bytes_open: AtomicUsize,
    /// Requests that went to no replica: pins, and reads of other keys.
    pub other_requests: AtomicU64,
    /// The size of all stores.
    pub disk_bytes: AtomicU64,
    /// What the running full compaction of a store has written.
    pub compacted_bytes: AtomicU64,
    /// What growth may take of the disk, or `u64::MAX` if that is not known.
    pub room_bytes: AtomicU64,
    /// Whether the disk has little room for growth.
    pub is_short: AtomicBool,
    /// Held during the full compaction of a store, and by merges that would not fit beside one.
    pub rewriting: tokio::sync::Mutex<()>,
    /// Held during the pauses of garbage collection.
    pub gc_pause_lock: tokio::sync::Mutex<()>,
    /// Held while a replica walks through its store to measure it.
    pub measuring: tokio::sync::Mutex<()>,
}

impl Common {
    pub fn new(config: &Config) -> Self {
        Self {
            pins: Mutex::new(Pins::new(config, Instant::now())),
            pace: Pace::default(),
            activity: Activity::default(),
            work: Activity::default(),
            offload: None,
            reports: Reports::default(),
            reads_open: AtomicUsize::new(0),
            read_bytes_open: AtomicUsize::new(0),
            other_requests: AtomicU64::new(0),
            disk_bytes: AtomicU64::new(0),
            compacted_bytes: AtomicU64::new(0),
            room_bytes: AtomicU64::new(u64::MAX),
            is_short: AtomicBool::new(false),
            rewriting: tokio::sync::Mutex::default(),
            gc_pause_lock: tokio::sync::Mutex::default(),
            measuring: tokio::sync::Mutex::default(),
        }
    }

    /// Notes that a replica uses the disk, or may have to.
    pub fn note_work(&self) {
        self.work.note();
        self.activity.note();
    }
}

/// A replica that the node is to run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Assignment {
    pub keys: KeyRange,
    /// Whether query processors are meant to read it.
    pub is_active: bool,
    /// Whether the node is ready only with it.
    pub is_needed: bool,
}

/// One row of the table.
pub(crate) struct Slot {
    pub assignment: Assignment,
    /// `None` while its store is being opened, and between a failure and the next attempt.
    pub running: Option<Arc<Shared>>,
    /// Why the last attempt has failed.
    pub failure: Option<String>,
}

/// The replicas of a node at one moment.
#[derive(Default)]
pub(crate) struct Table {
    pub slots: BTreeMap<ReplicaId, Slot>,
    /// Whether the node's files show that its list of members is out of date.
    pub awaits_map: bool,
    /// The counters of the replicas that have stopped, so that those of the node stay monotonic.
    pub past: BTreeMap<&'static str, u64>,
}

impl Table {
    pub fn running(&self) -> impl Iterator<Item = &Arc<Shared>> {
        self.slots.values().filter_map(|slot| slot.running.as_ref())
    }

    /// The replicas that the readiness of the node depends on.
    pub fn needed(&self) -> impl Iterator<Item = (&ReplicaId, &Slot)> {
        self.slots.iter().filter(|(_, slot)| slot.assignment.is_needed)
    }
}

/// A storage node.
pub(crate) struct Node {
    pub name: NodeName,
    /// That of the configured replica.
    pub config: Config,
    pub owners: Owners,
    pub common: Arc<Common>,
    pub disk: Arc<DiskFindings>,
    pub table: watch::Sender<Table>,
    /// The tasks of all connections. The node ends after them.
    pub connections: TaskTracker,
    /// Ends all replicas and connections.
    pub shutdown: CancellationToken,
    /// The first fatal error.
    pub failure: OnceLock<String>,
}

impl Node {
    /// A node without replicas.
    pub fn new(
        name: NodeName,
        config: Config,
        owners: Owners,
        common: Arc<Common>,
        shutdown: CancellationToken,
    ) -> Self {
        Self {
            name,
            config,
            owners,
            common,
            disk: Arc::default(),
            table: watch::Sender::default(),
            connections: TaskTracker::new(),
            shutdown,
            failure: OnceLock::new(),
        }
    }

    /// Stops the node after a fatal error.
    pub fn fail(&self, why: String) {
        self.failure.get_or_init(|| why);
        self.shutdown.cancel();
    }

    /// The replica, if it runs.
    pub fn replica(&self, id: ReplicaId) -> Result<Arc<Shared>, KvError> {
        let running = self
            .table
            .borrow()
            .slots
            .get(&id)
            .and_then(|slot| slot.running.clone());
        running.ok_or_else(|| {
            KvError::unavailable(format!("storage node {} does not run replica {id}", self.name))
        })
    }

    /// Takes, renews or ends a pin. Answers with the lowest horizon: a client gives up the
    /// snapshots below it.
    pub fn pin(&self, UserPin { user, pin }: UserPin) -> Result<PinResponse, KvError> {
        let pin = pin.unwrap_or_default();
        let (id, sequence, at) = (pin.id, pin.sequence, pin.at);
        let table = self.table.borrow();
        let mut pins = self.common.pins.lock();
        let is_accepted = pins.set(user, pin, Instant::now())?;
        let horizon = table.running().map(|shared| shared.horizon().0).min();
        let (horizon, lease_ms) = (horizon.unwrap_or_default(), self.config.pin_lease_ms);
        if is_accepted {
            tracing::trace!(target: events::TARGET, event = "pinned", id, sequence, at, horizon, lease_ms);
        }
        Ok(PinResponse { horizon, lease_ms })
    }
}
