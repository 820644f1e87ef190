//! The settings of a storage node.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_files::Space;
use meridian_types::{ClusterId, ClusterVersion, KeyRange, NodeName, ReplicaId, StartProgram, limits};
use serde::{Deserialize, Serialize};

use crate::store::{Base, Engine};

/// With less, a peer could give up waiting for the next part of a checkpoint.
const MIN_COPY_BYTES_PER_S: u64 = 1 << 20;

/// The configuration of a storage node. Nodes of one cluster may differ.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The directory of the store, with the checkpoint in `checkpoint/`. The journal is trimmed up
    /// to the checkpoint, which may therefore be the only copy.
    pub data_dir: PathBuf,
    /// The cluster. A directory of another cluster is refused, because its positions do not belong
    /// to this journal. Not an operator's setting.
    #[serde(skip)]
    pub cluster: Option<ClusterId>,
    /// The cluster version as far as the node knows it at its start, before it has the range map.
    /// Not an operator's setting.
    #[serde(skip)]
    pub known_version: ClusterVersion,
    /// The keys that the node holds. Follows from the cluster's configuration.
    #[serde(skip)]
    pub keys: KeyRange,
    /// The replica that `data_dir` and `keys` belong to. The node derives the configurations of its
    /// other replicas from its own. Not an operator's setting.
    #[serde(skip)]
    pub replica: ReplicaId,
    /// The other storage nodes of all regions, the nearest first. The node asks them for a
    /// checkpoint if the journal was trimmed. Follows from the cluster's configuration.
    #[serde(skip)]
    pub peers: Vec<Peer>,
    /// The data that the cluster began with. Follows from the cluster's configuration.
    #[serde(skip)]
    pub origin: Origin,
    /// Starts the programs that SQL engines send with their scans. Without it, the node returns
    /// rows instead. Not an operator's setting.
    #[serde(skip)]
    pub programs: Option<StartProgram>,
    /// The engine that keeps the versions: `fjall` or `sled`. Without this setting, the engine
    /// whose files are in the directory, and fjall if it is empty. Files of the other engine are
    /// refused.
    pub engine: Option<Engine>,
    /// Memory for the engine's cached pages or blocks, in bytes. With fjall, Bloom filters take up
    /// to half as much again.
    pub cache_bytes: u64,
    /// Approximate size in bytes of the cache of newest versions, in front of either engine: half
    /// for single keys, half for scans. 0 for none.
    pub newest_cache_bytes: u64,
    /// The retention in milliseconds: older versions are removed, except the newest of each key.
    /// Not below the longest age of a transaction, or long transactions end with SNAPSHOT_TOO_OLD.
    pub retention_ms: u64,
    /// Pins keep snapshots up to this age, in milliseconds.
    pub max_pin_age_ms: u64,
    /// A pin ends when it was not renewed for this long, in milliseconds. After its start, the node
    /// removes no version for as long.
    pub pin_lease_ms: u64,
    /// Pins keep nothing while less than so many percent of the disk are free.
    pub pin_min_free_percent: u8,
    /// Measures the file system of a directory. Not an operator's setting.
    #[serde(skip)]
    pub disk_space: Option<DiskSpace>,
    /// The pause between two passes of garbage collection, in milliseconds.
    pub sweep_interval_ms: u64,
    /// The pause between two chunks of such a pass, in milliseconds, which leaves time for reads.
    pub sweep_pause_ms: u64,
    /// The versions in one chunk of garbage collection.
    pub sweep_chunk: usize,
    /// The approximate default size of one page of a scan, in bytes.
    pub page_bytes: usize,
    /// The largest page size that a reader may request, in bytes.
    pub max_page_bytes: usize,
    /// The most keys that one page of a scan looks at. Bounds the work for a page whose predicate
    /// rejects everything.
    pub page_keys: usize,
    /// The most reads that run or wait concurrently, over all connections. More are refused as
    /// overload.
    pub max_reads: usize,
    /// The most bytes of requests that run or wait concurrently, over all connections.
    pub max_read_bytes: usize,
    /// The most lookups that wait for the disk concurrently, each on a thread, for each query
    /// processor. Used only while lookups are slow. With 0, reads wait for the disk one after
    /// another.
    pub prefetch_threads: u8,
    /// The initial backoff before a broken feed is reopened, in milliseconds. It doubles up to
    /// `feed_backoff_max_ms`.
    pub feed_backoff_ms: u64,
    /// The maximum backoff before a broken feed is reopened, in milliseconds.
    pub feed_backoff_max_ms: u64,
    /// After this many milliseconds without a message, the node leaves a feed if an owner has said
    /// that there is more, and follows another journal node. While reads wait, it also leaves a
    /// node that is later than another one by a tenth of this.
    pub feed_quiet_ms: u64,
    /// How often a node that does not follow the nearest journal node checks whether it can return
    /// to a nearer one, in milliseconds.
    pub feed_return_ms: u64,
    /// The approximate size of one applied batch, in bytes.
    pub apply_batch_bytes: usize,
    /// The timeout of one request to close a range, in milliseconds.
    pub close_timeout_ms: u64,
    /// If the owner reported a closed timestamp and it has not arrived after this many
    /// milliseconds, the node asks again.
    pub close_again_ms: u64,
    /// How often applied batches are written to the engine's files, in milliseconds. Batches lost
    /// in a crash are read from the journal again.
    pub flush_interval_ms: u64,
    /// How often the node writes a checkpoint, in milliseconds, if anything was applied since the
    /// last one. The journal is kept for at least this interval. A copy of the whole store takes a
    /// twelfth of a processor for three quarters of it, and then a fifth. Such copies take at most
    /// a twentieth of the time.
    pub checkpoint_interval_ms: u64,
    /// The versions that are copied to or from a checkpoint in one step. A writer with a thread of
    /// its own takes eight times as many. An increment is written early if the changes take 8 KiB
    /// for each of them.
    pub checkpoint_chunk: usize,
    /// The most bytes of its checkpoint that a replica sends to others in a second.
    pub checkpoint_copy_bytes_per_s: u64,
    /// What runs the writer of checkpoints.
    #[serde(skip)]
    pub checkpoint_writer: Writer,
}

/// Returns the size of a directory's file system and its free part, in bytes.
pub type DiskSpace = fn(&Path) -> Option<(u64, u64)>;

/// The data that a cluster held before the first entry of its journal.
#[derive(Clone, Debug, Default)]
pub enum Origin {
    /// None.
    #[default]
    Empty,
    /// Data that only checkpoints hold, so the journal alone can never fill a store.
    Restored,
    /// Data that is read from elsewhere when it is needed.
    Fork(Arc<dyn Base>),
}

/// Another storage node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peer {
    /// Its name.
    pub name: NodeName,
    /// The keys that it holds.
    pub keys: KeyRange,
}

/// What runs the writer of checkpoints.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Writer {
    /// A dedicated thread, so that a sync does not delay the node's other work.
    #[default]
    Thread,
    /// A task of the runtime, for simulations, where a sync takes no real time and threads are not
    /// allowed.
    Task,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            data_dir: PathBuf::from("data/storage"),
            cluster: None,
            known_version: ClusterVersion::FIRST,
            keys: KeyRange::all(),
            replica: ReplicaId::CONFIGURED,
            peers: Vec::new(),
            origin: Origin::Empty,
            programs: None,
            engine: None,
            cache_bytes: 128 << 20,
            newest_cache_bytes: 128 << 20,
            retention_ms: u64::try_from(limits::DEFAULT_RETENTION.as_millis()).unwrap_or(u64::MAX),
            max_pin_age_ms: 24 * 60 * 60 * 1_000,
            pin_lease_ms: 300_000,
            pin_min_free_percent: 5,
            disk_space: None,
            sweep_interval_ms: 60_000,
            sweep_pause_ms: 2,
            sweep_chunk: 1_000,
            page_bytes: limits::SCAN_PAGE_BYTES,
            max_page_bytes: 4 << 20,
            page_keys: 50_000,
            max_reads: 20_000,
            max_read_bytes: 64 << 20,
            prefetch_threads: 16,
            feed_backoff_ms: 20,
            feed_backoff_max_ms: 1_000,
            feed_quiet_ms: 500,
            feed_return_ms: 5_000,
            apply_batch_bytes: 1 << 20,
            close_timeout_ms: 2_000,
            close_again_ms: 100,
            flush_interval_ms: 500,
            checkpoint_interval_ms: 600_000,
            checkpoint_chunk: 1_000,
            checkpoint_copy_bytes_per_s: 64 << 20,
            checkpoint_writer: Writer::default(),
        }
    }
}

impl Config {
    /// [`Self::retention_ms`] as a duration.
    pub fn retention(&self) -> Duration {
        Duration::from_millis(self.retention_ms)
    }

    /// The space of its disk, if that is known.
    pub(crate) fn space(&self) -> Option<Space> {
        let (size, free) = self.disk_space?(&self.data_dir)?;
        Some(Space { size, free })
    }

    /// See [`Space::spare`].
    pub(crate) fn spare_bytes(&self) -> u64 {
        self.space().map_or(u64::MAX, Space::spare)
    }

    /// Checks the values. The error names the invalid field.
    pub fn check(&self) -> Result<(), String> {
        let positive = [
            ("cache_bytes", self.cache_bytes),
            ("retention_ms", self.retention_ms),
            ("pin_lease_ms", self.pin_lease_ms),
            ("sweep_interval_ms", self.sweep_interval_ms),
            ("sweep_chunk", self.sweep_chunk as u64),
            ("page_bytes", self.page_bytes as u64),
            ("page_keys", self.page_keys as u64),
            ("max_reads", self.max_reads as u64),
            ("max_read_bytes", self.max_read_bytes as u64),
            ("feed_backoff_ms", self.feed_backoff_ms),
            ("feed_quiet_ms", self.feed_quiet_ms),
            ("feed_return_ms", self.feed_return_ms),
            ("apply_batch_bytes", self.apply_batch_bytes as u64),
            ("close_timeout_ms", self.close_timeout_ms),
            ("close_again_ms", self.close_again_ms),
            ("flush_interval_ms", self.flush_interval_ms),
            ("checkpoint_interval_ms", self.checkpoint_interval_ms),
            ("checkpoint_chunk", self.checkpoint_chunk as u64),
        ];
        if let Some((name, _)) = positive.iter().find(|(_, value)| *value == 0) {
            return Err(format!("storage.{name} must be greater than zero"));
        }
        if self.checkpoint_copy_bytes_per_s < MIN_COPY_BYTES_PER_S {
            return Err(format!(
                "storage.checkpoint_copy_bytes_per_s must be at least {MIN_COPY_BYTES_PER_S}"
            ));
        }
        if self.pin_min_free_percent > 100 {
            return Err("storage.pin_min_free_percent must not exceed 100".to_owned());
        }
        let limit = limits::MAX_MESSAGE_BYTES / 2;
        if self.page_bytes > self.max_page_bytes || self.max_page_bytes > limit {
            return Err(format!(
                "storage.page_bytes must not exceed storage.max_page_bytes, nor that {limit}"
            ));
        }
        Ok(())
    }
}
