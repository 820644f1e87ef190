//! The settings of a journal node.

use std::time::Duration;

use meridian_types::NodeName;
use serde::{Deserialize, Serialize};

use crate::error::StartError;

/// Up to this many streams keep `tail_bytes` each.
const WHOLE_TAILS: usize = 32;

/// The configuration of a journal node. Nodes may differ, except in `max_ahead_ms`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Config {
    /// The size of a segment file in bytes, allocated when the segment is created. 4 KiB to 1 GiB.
    pub segment_bytes: u64,
    /// Has no effect: trimmed segments are deleted. Accepted because earlier releases used it.
    #[serde(skip_serializing)]
    pub spare_segments: usize,
    /// Memory for the newest entries of each stream, in bytes, about. Subscribers read them from
    /// there. More than 32 streams share what 32 would take.
    pub tail_bytes: usize,
    /// The limit on appends that wait for the disk, in bytes. Beyond it, the node stops reading
    /// from the owners' connections (backpressure). At least 16 MiB (one message).
    pub queue_bytes: usize,
    /// The limit on one connection's append messages that wait for the disk or for their replies to
    /// be read.
    pub connection_queue: usize,
    /// One group commit (a write and a sync) covers about this many bytes of the queue, and at
    /// least one message.
    pub group_bytes: usize,
    /// The size of one message of a feed or a read in bytes, about. It holds at least one entry.
    pub batch_bytes: usize,
    /// R20: the node refuses entries whose timestamps are further ahead of its clock than this, in
    /// milliseconds. At least the longest lease, lead and prepare timeout together, plus the
    /// largest clock error.
    pub max_ahead_ms: u64,
    /// After this many milliseconds without a write, the node also syncs the mark.
    pub idle_sync_ms: u64,
    /// The limit on streams on the node.
    pub max_streams: usize,
    /// The directory replaces a lost disk. If it is not registered, or durable data is damaged, the
    /// node starts with a new disk id and an empty log, and counts again when the streams' owners
    /// have rebuilt it. On a sound disk it only makes the start read the whole log.
    pub replace_lost_disk: bool,
    /// The minimum age of trimmed entries, in milliseconds. Except in tests, not below the time for
    /// which clients can ask for outcomes (10 minutes).
    pub trim_min_age_ms: u64,
    /// The storage nodes of all regions. An entry is trimmed only when each of them has it in a
    /// checkpoint; without storage nodes nothing is trimmed. Follows from the cluster's
    /// configuration, and counts until the meta stream lists the members.
    #[serde(skip)]
    pub storage_nodes: Vec<NodeName>,
    /// The nodes that write the archive, if the cluster has one. Follows from the cluster's
    /// configuration.
    #[serde(skip)]
    pub archivers: Vec<NodeName>,
    /// Transactions that are not archived yet stay until the log has this many bytes. Then they are
    /// trimmed like others, so that commits go on, and the archive gets a gap.
    pub archive_hold_bytes: u64,
    /// The same for the transactions that a replication slot has not confirmed. Beyond it, that
    /// slot is lost.
    pub slot_hold_bytes: u64,
    /// Whether a thread or a task writes the log.
    pub writer: Writer,
}

/// What runs the writer of the write-ahead log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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
            segment_bytes: 64 << 20,
            spare_segments: 0,
            tail_bytes: 8 << 20,
            queue_bytes: 64 << 20,
            connection_queue: 256,
            group_bytes: 8 << 20,
            batch_bytes: 256 << 10,
            max_ahead_ms: 10_000,
            idle_sync_ms: 1_000,
            max_streams: 100_000,
            replace_lost_disk: false,
            trim_min_age_ms: 900_000,
            storage_nodes: Vec::new(),
            archivers: Vec::new(),
            archive_hold_bytes: 8 << 30,
            slot_hold_bytes: 8 << 30,
            writer: Writer::default(),
        }
    }
}

impl Config {
    pub(crate) fn check(&self) -> Result<(), StartError> {
        let wrong = |what: &str| {
            Err(StartError::Config {
                what: what.to_owned(),
            })
        };
        if !(4 << 10..=1 << 30).contains(&self.segment_bytes) {
            return wrong("segment_bytes must be between 4 KiB and 1 GiB");
        }
        if self.queue_bytes < meridian_types::limits::MAX_MESSAGE_BYTES {
            return wrong("queue_bytes must be at least 16 MiB");
        }
        let counts = [
            self.connection_queue,
            self.max_streams,
            self.group_bytes,
            self.batch_bytes,
        ];
        if counts.contains(&0) {
            return wrong("connection_queue, max_streams, group_bytes and batch_bytes must be at least 1");
        }
        Ok(())
    }

    /// The memory for the newest entries of each stream, in bytes, if the node has this many
    /// streams.
    pub(crate) fn tail_bytes_of(&self, streams: usize) -> usize {
        let shared = self.tail_bytes.saturating_mul(WHOLE_TAILS) / streams.max(1);
        self.tail_bytes.min(shared)
    }

    pub(crate) fn max_ahead(&self) -> Duration {
        Duration::from_millis(self.max_ahead_ms)
    }
}
