//! The state that the tasks of one replica share.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use meridian_clock::SharedClock;
use meridian_metrics::{Histogram, names};
use meridian_protocol::closing::ClosedMap;
use meridian_protocol::events;
use meridian_protocol::visibility::{Horizon, SnapshotTooOld};
use meridian_rpc::owner::Owners;
use meridian_rpc::{Env, KvError};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{
    ClusterVersion, GroupId, KeyRange, Lsn, NodeName, RangeId, ReplicaId, StreamId, Timestamp,
};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::Span;

use crate::checkpoint::Checkpoints;
use crate::config::{Config, Origin};
use crate::error::StoreError;
use crate::local_owners::LocalOwners;
use crate::node::Common;
use crate::pins::Pins;
use crate::store::cached::{CachedStore, Lookups};
use crate::store::{HidingStore, Progress, VersionStore};
use crate::usage::Usage;
use crate::wanted_closures::WantedClosedTimestamps;

/// Older reads do not need the range to be closed up to the present.
const STRONG_READ: Duration = Duration::from_secs(1);
/// When clients may retry at an overloaded node.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// The shared state of one replica.
pub(crate) struct Shared {
    pub config: Config,
    pub node: NodeName,
    pub clock: SharedClock,
    pub owners: Owners,
    pub store: Arc<dyn VersionStore>,
    /// The store without its caches. It closes with the last reference.
    pub engine: Arc<dyn VersionStore>,
    /// The closed timestamps (R5). They rise only after everything that they depend on is applied.
    pub closed: watch::Sender<ClosedMap>,
    pub wanted: WantedClosedTimestamps,
    pub local_owners: LocalOwners,
    /// What it shares with the other replicas of its node.
    pub common: Arc<Common>,
    /// The cache of newest versions within `store`.
    cache: Option<Arc<CachedStore>>,
    pub usage: Usage,
    /// Whether query processors are meant to read it. Only a preference: R5 holds in any state.
    pub is_active: AtomicBool,
    /// The connections that may read it.
    pub readers: TaskTracker,
    /// Names it in the protocol events of reads.
    pub read_span: Span,
    /// Whether starting it again is likely to cure its failure.
    pub needs_restart: AtomicBool,
    /// Whether it has failed because its checkpoint met a full disk.
    pub lacks_space: AtomicBool,
    pub checkpoints: Checkpoints,
    /// The current step while the store is being restored.
    restore_status: Mutex<Option<String>>,
    /// The journal node whose feed is followed in each group.
    following: Mutex<BTreeMap<GroupId, NodeName>>,
    pub figures: Figures,
    /// Ends all tasks of the replica.
    pub shutdown: CancellationToken,
    /// Reads below this are refused (R6). Raised before any version below it is removed.
    horizon: AtomicU64,
    /// The closed timestamps that owners reported since the feed was opened. Their messages may
    /// still be on their way.
    announced: Mutex<ClosedMap>,
    /// The last applied entry of each stream.
    applied: Mutex<BTreeMap<StreamId, Lsn>>,
    /// No version that garbage collection has yet to learn of is older.
    oldest_arrival: AtomicU64,
    /// The first fatal error.
    failure: Mutex<Option<String>>,
}

/// Counters for the status.
#[derive(Debug, Default)]
pub(crate) struct Figures {
    pub feed_connected: AtomicBool,
    /// Whether the node can answer reads as of its start.
    pub caught_up: AtomicBool,
    pub entries_applied: AtomicU64,
    pub versions_applied: AtomicU64,
    pub versions_dropped: AtomicU64,
    /// The timestamp of the newest deletion that was applied, of a key or a range.
    pub newest_deletion: AtomicU64,
    pub feeds_opened: AtomicU64,
    pub feed_bytes: AtomicU64,
    pub closes_asked: AtomicU64,
    pub reads: AtomicU64,
    pub reads_waited: AtomicU64,
    pub reads_refused: AtomicU64,
    pub reads_timed_out: AtomicU64,
    pub disk_bytes: AtomicU64,
    /// The checkpoint's size, its begin by the clock of its writer, and how long the last one took
    /// to write.
    pub checkpoint_bytes: AtomicU64,
    pub checkpoint_begun: AtomicU64,
    pub checkpoint_ms: AtomicU64,
    /// The number of its parts.
    pub checkpoint_files: AtomicU64,
    /// The bytes of all checkpoints, increments and merges that were written.
    pub checkpoint_written_bytes: AtomicU64,
    pub checkpoints_written: AtomicU64,
    pub checkpoints_failed: AtomicU64,
    /// 1 if the last attempt to write a checkpoint failed.
    pub checkpoint_failing: AtomicU64,
    /// 1 if the store can be rebuilt from its own checkpoint and any journal node (R31).
    pub recoverable: AtomicU64,
    /// How often the store was restored from a checkpoint.
    pub fills: AtomicU64,
    /// Lookups of keys, in memory and in the engine.
    pub lookups: Arc<Lookups>,
    /// The progress of a copy of another replica's checkpoint, and its size.
    pub copied_bytes: AtomicU64,
    pub copy_bytes: AtomicU64,
    /// Whether a copy has filled the disk, and none has succeeded since.
    pub copy_lacks_room: AtomicBool,
    pub times: Times,
}

/// Durations for metrics.
#[derive(Debug)]
pub(crate) struct Times {
    /// Applying a batch.
    pub apply: Histogram,
    /// One slice of work on reads.
    pub read: Histogram,
    /// The wait for a closed timestamp (R5), of reads that have to wait.
    pub wait: Histogram,
}

impl Default for Times {
    fn default() -> Self {
        Self {
            apply: names::STORAGE_BUSY.histogram(&[]),
            read: names::STORAGE_READ_BUSY.histogram(&[]),
            wait: names::STORAGE_READ_WAIT.histogram(&[]),
        }
    }
}

impl Figures {
    /// Adds to a counter.
    pub fn add(counter: &AtomicU64, count: u64) {
        counter.fetch_add(count, Ordering::Relaxed);
    }
}

impl Shared {
    pub fn new(
        config: Config,
        env: &Env,
        owners: Owners,
        store: Arc<dyn VersionStore>,
        checkpoints: Checkpoints,
        common: Arc<Common>,
        shutdown: CancellationToken,
    ) -> Result<Self, StoreError> {
        let engine = store.clone();
        let mut horizon = store.horizon()?;
        let applied = store
            .progress()?
            .into_iter()
            .map(|(stream, progress)| (stream, progress.position.lsn));
        let applied: BTreeMap<StreamId, Lsn> = applied.collect();
        let oldest_arrival = match applied.is_empty() {
            true => Timestamp::MAX,
            false => Timestamp::ZERO,
        };
        let figures = Figures::default();
        checkpoints.recover_sizes(store.disk_bytes(), &config, &figures);
        let cache = (config.newest_cache_bytes > 0).then(|| {
            let lookups = figures.lookups.clone();
            Arc::new(CachedStore::new(
                store.clone(),
                config.newest_cache_bytes,
                lookups,
            ))
        });
        let mut store = match &cache {
            Some(cache) => HidingStore::new(cache.clone())?,
            None => HidingStore::new(store)?,
        };
        let read_span = match config.replica {
            ReplicaId::CONFIGURED => Span::none(),
            id => tracing::trace_span!(target: events::TARGET, parent: None, "replica", id = id.0),
        };
        if let Origin::Fork(base) = &config.origin {
            store = store.over(base.clone());
            horizon = horizon.max(base.at());
        }
        Ok(Self {
            config,
            node: env.node.clone(),
            clock: env.clock.clone(),
            owners,
            store: Arc::new(store),
            engine,
            closed: watch::Sender::new(ClosedMap::new()),
            wanted: WantedClosedTimestamps::default(),
            local_owners: LocalOwners::default(),
            common,
            cache,
            usage: Usage::default(),
            is_active: AtomicBool::new(true),
            readers: TaskTracker::new(),
            read_span,
            needs_restart: AtomicBool::new(false),
            lacks_space: AtomicBool::new(false),
            checkpoints,
            restore_status: Mutex::default(),
            following: Mutex::default(),
            figures,
            shutdown,
            horizon: AtomicU64::new(horizon.0),
            announced: Mutex::default(),
            applied: Mutex::new(applied),
            oldest_arrival: AtomicU64::new(oldest_arrival.0),
            failure: Mutex::default(),
        })
    }

    /// Whether the cluster has placed it, and not the node's configuration.
    pub fn is_placed(&self) -> bool {
        self.config.replica != ReplicaId::CONFIGURED
    }

    /// Whether the cluster places the replicas of its node.
    pub fn is_node_placed(&self) -> bool {
        let map = self.owners.map();
        map.members.placement.nodes.contains_key(&self.node)
    }

    /// Whether it can answer reads as of its start.
    pub fn is_ready(&self) -> bool {
        !self.shutdown.is_cancelled()
            && self.restore_status().is_none()
            && self.figures.feed_connected.load(Ordering::Relaxed)
            && self.figures.caught_up.load(Ordering::Relaxed)
    }

    /// Limits its cache to an equal part of the node's.
    pub fn share_cache_among(&self, replicas: usize) {
        if let Some(cache) = &self.cache {
            cache.resize(self.config.newest_cache_bytes / replicas.max(1) as u64);
        }
    }

    /// Records the size of its store, which is a part of the node's.
    pub fn set_disk_bytes(&self, bytes: u64) {
        let before = self.figures.disk_bytes.swap(bytes, Ordering::Relaxed);
        Figures::add(&self.common.disk_bytes, bytes.wrapping_sub(before));
    }

    /// R16: records reads of these ranges at `at`, whether or not they have to wait.
    pub fn note_read<'a>(&self, ranges: impl IntoIterator<Item = &'a RangeId>, at: Timestamp) {
        if self.clock.now().latest.saturating_sub(STRONG_READ) <= at {
            self.wanted.note_read(ranges, at);
        }
    }

    /// Refuses keys that this node does not hold.
    pub fn check_held(&self, keys: &KeyRange) -> Result<(), KvError> {
        let held = &self.config.keys;
        if held.includes(keys) || is_broken(Rule::HeldKeys) {
            return Ok(());
        }
        let (node, key) = (&self.node, &keys.start);
        let end = held
            .end
            .as_ref()
            .map_or("the end".to_owned(), |end| end.to_string());
        Err(KvError::unavailable(format!(
            "storage node {node} holds keys from {:?} to {end} only, and was asked for {key}: do all nodes of the region have the \
             same configuration?",
            held.start
        )))
    }

    /// Sets the journal nodes whose feeds are followed.
    pub fn follow(&self, journals: BTreeMap<GroupId, NodeName>) {
        *self.following.lock() = journals;
    }

    /// The journal node from which the stream is fed.
    pub fn following(&self, stream: StreamId) -> Option<NodeName> {
        let group = self.owners.map().journal.of(stream).group;
        self.following.lock().get(&group).cloned()
    }

    /// The timestamp through which the range is closed here.
    pub fn closed(&self, range: RangeId) -> Timestamp {
        self.closed.borrow().closed(range)
    }

    /// The current horizon.
    pub fn horizon(&self) -> Timestamp {
        Timestamp(self.horizon.load(Ordering::SeqCst))
    }

    /// Raises the horizon.
    pub fn raise_horizon(&self, to: Timestamp) {
        self.horizon.fetch_max(to.0, Ordering::SeqCst);
    }

    /// R27: moves the horizon to the retention, or as far as pins allow. Returns it.
    pub fn advance_horizon(&self) -> Timestamp {
        let space = self.config.space();
        let is_full =
            self.common.room_bytes.load(Ordering::Relaxed) == 0 && self.config.pin_min_free_percent > 0;
        let wanted_free = |total| total / 100 * u64::from(self.config.pin_min_free_percent);
        let mut pins = self.common.pins.lock();
        let now = self.clock.now();
        let mut horizon = Horizon::default();
        horizon.advance(now, self.config.retention());
        pins.is_disk_short = is_full || space.is_some_and(|space| space.free < wanted_free(space.size));
        let bytes = self.common.disk_bytes.load(Ordering::Relaxed);
        if let Some(pin) = pins.status(Instant::now(), bytes)
            && pins.is_disk_short
            && (self.horizon()..horizon.at()).contains(&Timestamp(pin.at))
        {
            tracing::warn!(node = %self.node, pin.holder, "disk space is short: pinned snapshots are dropped");
        }
        let allowed = horizon.at().min(self.limit_of(&pins));
        self.raise_horizon(allowed);
        tracing::trace!(target: events::TARGET, event = "expired", horizon = allowed.0);
        pins.note_size(now.earliest, self.horizon(), bytes);
        self.horizon()
    }

    /// Tells garbage collection the timestamps of new versions, after the store has got them.
    pub fn note_arrivals(&self, timestamps: impl IntoIterator<Item = Timestamp>) {
        if let Some(oldest) = timestamps.into_iter().min() {
            self.oldest_arrival.fetch_min(oldest.0, Ordering::AcqRel);
        }
    }

    /// The oldest of those timestamps since the last call.
    pub fn take_oldest_arrival(&self) -> Timestamp {
        Timestamp(self.oldest_arrival.swap(Timestamp::MAX.0, Ordering::AcqRel))
    }

    /// The highest horizon that pins allow.
    pub fn pin_limit(&self) -> Timestamp {
        self.limit_of(&self.common.pins.lock())
    }

    fn limit_of(&self, pins: &Pins) -> Timestamp {
        let map = self.owners.map();
        // A node starts with a map of version 1, and keeps it while it reaches no journal node.
        let version = map.cluster_version.max(self.config.known_version);
        let has_pins = map.entries.is_empty() || version >= ClusterVersion::LARGE_TRANSACTIONS;
        let limit = pins.limit(Instant::now(), self.clock.now().earliest, has_pins);
        limit.unwrap_or(Timestamp::MAX)
    }

    /// Refuses a read below the horizon (R6). Called before a read and again after its evaluation,
    /// because retention may have removed versions that it needed.
    pub fn admit(&self, at: Timestamp) -> Result<(), KvError> {
        self.common.note_work();
        if is_broken(Rule::ReadHorizon) {
            return Ok(());
        }
        let horizon = Horizon::new(self.horizon());
        horizon
            .admit(at)
            .map_err(|SnapshotTooOld { horizon, .. }| KvError::SnapshotTooOld { min_start: horizon })
    }

    /// Records that an owner has closed a range.
    pub fn announce(&self, range: RangeId, closed: Timestamp) {
        self.announced.lock().close(range, closed);
    }

    /// Whether an owner has closed a range further than it is closed here.
    pub fn is_behind(&self) -> bool {
        let announced = self.announced.lock();
        let closed = self.closed.borrow();
        let map = self.owners.map();
        map.entries
            .iter()
            .any(|range| announced.closed(range.id) > closed.closed(range.id))
    }

    /// Called when a feed is opened: closed timestamps that were announced before may have been
    /// lost with the previous feed.
    pub fn forget_announced(&self) {
        *self.announced.lock() = ClosedMap::new();
    }

    /// The last applied entry of one stream.
    pub fn applied_of(&self, stream: StreamId) -> Lsn {
        self.applied.lock().get(&stream).copied().unwrap_or_default()
    }

    /// The last applied entry of each stream.
    pub fn applied(&self) -> BTreeMap<StreamId, Lsn> {
        self.applied.lock().clone()
    }

    pub fn note_applied(&self, stream: StreamId, lsn: Lsn) {
        self.applied.lock().insert(stream, lsn);
    }

    /// Whether the checkpoint contains entries that the store lacks.
    pub fn is_behind_checkpoint(&self) -> Result<bool, StoreError> {
        let Some(header) = self.checkpoints.header() else {
            return Ok(false);
        };
        let progress = self.store.progress()?;
        let lsn = |stream| progress.get(stream).copied().unwrap_or_default().position.lsn;
        let mut held = header.progress.iter();
        Ok(held.any(|(stream, held)| held.position.lsn > lsn(stream)))
    }

    /// Records that the store was restored up to these positions.
    pub fn set_applied(&self, progress: &BTreeMap<StreamId, Progress>) {
        let applied = progress.iter().map(|(stream, at)| (*stream, at.position.lsn));
        *self.applied.lock() = applied.collect();
    }

    /// Sets the current step of restoring the store; `None` when it is done.
    pub fn set_restore_status(&self, what: Option<String>) {
        self.common.note_work();
        *self.restore_status.lock() = what;
    }

    /// The current step while the store is being restored.
    pub fn restore_status(&self) -> Option<String> {
        self.restore_status.lock().clone()
    }

    /// Stops the replica after a fatal error. Keeps the first error and ends all tasks. Its node
    /// stops too, unless a restart of the replica can help.
    pub fn fail(&self, why: String) {
        let mut failure = self.failure.lock();
        if failure.is_none() {
            tracing::error!(node = %self.node, replica = %self.config.replica, why, "storage stops");
            *failure = Some(why);
        }
        drop(failure);
        self.shutdown.cancel();
    }

    /// The fatal error, if there was one.
    pub fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Stops the node after the store failed in a read. Returns the error for the read.
    pub fn store_failed(&self, error: &StoreError) -> KvError {
        self.fail(error.to_string());
        KvError::unavailable(format!("storage node {} has failed", self.node))
    }

    /// Admission control: admits a read of `bytes`, or refuses it as overload.
    pub fn permit_read(&self, bytes: usize) -> Result<ReadPermit, KvError> {
        let permit = ReadPermit {
            common: self.common.clone(),
            bytes,
        };
        let reads = self.common.reads_open.fetch_add(1, Ordering::Relaxed) + 1;
        let open_bytes = self.common.read_bytes_open.fetch_add(bytes, Ordering::Relaxed) + bytes;
        if reads <= self.config.max_reads && open_bytes <= self.config.max_read_bytes {
            return Ok(permit);
        }
        Figures::add(&self.figures.reads_refused, 1);
        let what = format!(
            "storage node {} has {reads} reads of {open_bytes} bytes open",
            self.node
        );
        Err(KvError::overloaded(what, RETRY_AFTER))
    }
}

/// Counts one admitted read until it is dropped.
pub(crate) struct ReadPermit {
    common: Arc<Common>,
    bytes: usize,
}

impl Drop for ReadPermit {
    fn drop(&mut self) {
        self.common.reads_open.fetch_sub(1, Ordering::Relaxed);
        self.common
            .read_bytes_open
            .fetch_sub(self.bytes, Ordering::Relaxed);
    }
}
