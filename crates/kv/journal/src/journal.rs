//! The state of a journal node, and the operations on it.
//!
//! ```text
//! handlers ── decide (under the lock) ──> queue ──> writer: write, sync ──> complete (under the lock) ──> replies
//!                                                      └── disk full ──> refuse: undo all decisions since the last sync
//! ```
//! One lock guards all decisions. It is held briefly, never across an await or file access.
//! Decisions enter the queue in the order in which they are made, and replies leave in that order,
//! after the sync that covers them.

mod append;
mod archive;
mod checkpoints;
mod closures;
mod commits;
mod complete;
mod fetch;
pub mod history;
mod members;
mod progress;
pub(crate) mod slots;
mod status;
#[cfg(test)]
mod tests;
mod trimming;
mod voters;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::Duration;

use meridian_clock::SharedClock;
use meridian_metrics::{Counter, names};
use meridian_protocol::divergence::Verdict;
use meridian_protocol::fencing::ReplicaLog;
use meridian_rpc::KvError;
use meridian_rpc::disk_stall::StallDetector;
use meridian_rpc::internal::{AppendReply, AppendReplyBatch, FenceResponse};
use meridian_types::{Epoch, Lsn, NodeName, Position, StreamId, Timestamp};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::config::Config;
use crate::disk::DiskIdentity;
use crate::files::Files;
use crate::stream::{Replicas, Stream, Undo};
use crate::wal::format::Body;
use crate::wal::{LogEnd, Segments};
use checkpoints::Checkpoints;
use closures::RecentClosures;
use commits::CommittedStreams;
use progress::Progress;

pub use append::MAX_OWNER_BYTES;
pub use commits::Seen;
pub use fetch::{Detail, Fetched, ReadSpan};
pub use progress::Change;
pub use status::Figures;
pub use trimming::TrimPlan;

/// Where an append batch's replies go: a slot in the connection's bounded queue, reserved before
/// the batch is decided.
pub type ReplySlot = mpsc::OwnedPermit<Result<AppendReplyBatch, Status>>;

/// The state of a journal node, shared by its handlers, writer and trimmer.
pub struct Journal {
    config: Config,
    identity: DiskIdentity,
    /// The replicas of a stream whose appends name no voters.
    founders: Arc<Replicas>,
    clock: SharedClock,
    state: Mutex<JournalState>,
    /// Wakes the writer's thread, or its task.
    work: Condvar,
    work_task: Notify,
    /// Wakes feeds and watches.
    pub progress: Progress,
    segments: Segments,
    /// Limits the bytes that wait for the disk.
    room: Arc<Semaphore>,
    /// Messages that were refused because the disk was full.
    refused: Counter,
    /// Cancelled when the node fails or shuts down.
    ended: CancellationToken,
    /// Cancelled also when it is quarantined.
    stopped: CancellationToken,
    started_at: Instant,
    /// Notified when the logs should be compared with those of the other nodes.
    pub comparison_due: Notify,
    /// Notified when the committed positions should be recorded, such as while a voter lags: one
    /// older disk could then lose entries.
    pub record_due: Notify,
    /// Times the log's writer.
    pub stall: StallDetector,
}

#[derive(Default)]
struct JournalState {
    streams: BTreeMap<StreamId, Stream>,
    /// Records to be written: one batch for each element of `pending` that the writer has not taken
    /// yet.
    queue: VecDeque<Vec<Body>>,
    /// Messages that wait for a sync, oldest first.
    pending: VecDeque<PendingMessage>,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    closed_timestamps: RecentClosures,
    commits: CommittedStreams,
    checkpoints: Checkpoints,
    holds: archive::Holds,
    slots: slots::SlotHolds,
    members: members::KnownMembers,
    /// Where the completed writes end.
    end: LogEnd,
    /// Whether the trimmer waits for the writer to complete the active segment.
    is_roll_due: bool,
    /// The content of the file `EPOCHS`.
    trimmed_histories: history::Histories,
    /// The streams in which another node's log contradicts this one.
    verdicts: BTreeMap<StreamId, Verdict>,
    phase: Phase,
    figures: Figures,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Serving,
    Closing,
    /// The disk holds commits that the cluster has lost (R40).
    Diverged,
    Failed(String),
}

/// An open append stream.
struct Connection {
    owner: NodeName,
    last_heard: Instant,
}

/// A message whose decisions wait for their sync.
struct PendingMessage {
    decisions: Vec<Decision>,
    answer: PendingReply,
    /// Frees the message's bytes in the queue when its records are written.
    _room: Option<OwnedSemaphorePermit>,
}

struct Decision {
    stream: StreamId,
    undo: Undo,
    /// For an append: its epoch, and up to where the log equals the owner's.
    matched: Option<(Epoch, Position)>,
}

/// What reverts the decisions of these messages on one stream.
fn undos_of<'a>(
    messages: impl Iterator<Item = &'a mut PendingMessage>,
    id: StreamId,
) -> impl Iterator<Item = &'a mut Undo> {
    messages
        .flat_map(|pending| &mut pending.decisions)
        .filter(move |decision| decision.stream == id)
        .map(|decision| &mut decision.undo)
}

enum PendingReply {
    Append(ReplySlot, Vec<AppendReply>),
    Fence(oneshot::Sender<Result<FenceResponse, KvError>>, FenceResponse),
}

/// What the writer does next.
pub enum Work {
    /// Write these records in order and sync them, then call `complete` or `refuse`.
    Write(Vec<Vec<Body>>),
    /// Begin a new segment, then call `complete_roll`.
    Roll,
    /// Wait.
    Idle,
    /// Stop.
    Close,
}

/// What a journal node consists of besides its streams.
pub struct JournalParts {
    /// The configuration.
    pub config: Config,
    /// The disk.
    pub identity: DiskIdentity,
    /// The journal nodes that the cluster was created with.
    pub replicas: Vec<NodeName>,
    /// The node's clock.
    pub clock: SharedClock,
    /// Reads the log's files.
    pub segments: Segments,
    /// Where the recovered log ends.
    pub end: LogEnd,
}

impl Journal {
    /// A node with these recovered streams.
    pub fn new(parts: JournalParts, streams: BTreeMap<StreamId, Stream>) -> Self {
        let JournalParts {
            config,
            identity,
            replicas,
            clock,
            segments,
            end,
        } = parts;
        let room = config
            .queue_bytes
            .min(Semaphore::MAX_PERMITS)
            .min(u32::MAX as usize);
        let mut commits = CommittedStreams::default();
        for (id, stream) in &streams {
            // Trimmed entries are committed.
            if stream.log.committed() > Lsn(0) {
                commits.note(*id);
            }
        }
        let ended = CancellationToken::new();
        Self {
            founders: Arc::new(Replicas::founders(replicas, &identity.node)),
            identity,
            clock,
            state: Mutex::new(JournalState {
                streams,
                commits,
                checkpoints: Checkpoints::new(&config.storage_nodes),
                end,
                ..JournalState::default()
            }),
            config,
            work: Condvar::new(),
            work_task: Notify::new(),
            progress: Progress::default(),
            segments,
            room: Arc::new(Semaphore::new(room)),
            refused: names::JOURNAL_REFUSED.counter(&[]),
            stopped: ended.child_token(),
            ended,
            comparison_due: Notify::new(),
            record_due: Notify::new(),
            stall: StallDetector::default(),
            started_at: Instant::now(),
        }
    }

    /// The log of a stream that is new to this disk.
    pub fn unseen(identity: &DiskIdentity) -> ReplicaLog {
        if identity.rejoining {
            ReplicaLog::rejoining(identity.disk_id)
        } else {
            ReplicaLog::new()
        }
    }

    /// The configuration.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// When the node was started.
    pub fn started_at(&self) -> Instant {
        self.started_at
    }

    /// Timestamps below this are at least `age` old, whatever the error of the clock.
    pub fn old_before(&self, age: Duration) -> Timestamp {
        self.clock.now().earliest.saturating_sub(age)
    }

    /// Closes the segments up to `last` before they are deleted.
    pub fn forget_segments(&self, last: u32) {
        self.segments.forget_up_to(last);
    }

    /// Cancelled when the node stops serving.
    pub fn stopped(&self) -> &CancellationToken {
        &self.stopped
    }

    /// Cancelled when the node fails or shuts down.
    pub fn ended(&self) -> &CancellationToken {
        &self.ended
    }

    /// The disk.
    pub fn files(&self) -> &dyn Files {
        self.segments.files()
    }

    /// Fails unless the node is serving.
    pub fn check_serving(&self) -> Result<(), KvError> {
        self.lock().check_serving()
    }

    /// Backpressure: waits until the queue has room for a message of about `bytes`.
    pub async fn room_for(&self, bytes: usize) -> Result<OwnedSemaphorePermit, KvError> {
        let bytes = u32::try_from(bytes.clamp(1, self.config.queue_bytes)).unwrap_or(u32::MAX);
        let room = self.room.clone().acquire_many_owned(bytes).await;
        room.map_err(|_| KvError::unavailable("the journal node is shutting down"))
    }

    /// Accepts no more messages. The writer finishes the queue.
    pub fn close(&self) {
        let mut state = self.lock();
        if state.phase == Phase::Serving {
            state.phase = Phase::Closing;
        }
        drop(state);
        self.wake_writer();
        self.ended.cancel();
    }

    /// Stops the node after a fatal error. Nothing is acknowledged any more.
    pub fn fail(&self, what: &str) {
        tracing::error!(node = %self.identity.node, disk = %self.identity.disk_id, what, "journal node stops");
        self.fail_in(&mut self.lock(), what);
    }

    /// The fatal error, if there was one.
    pub fn failure(&self) -> Option<String> {
        match &self.lock().phase {
            Phase::Failed(what) => Some(what.clone()),
            Phase::Serving | Phase::Closing | Phase::Diverged => None,
        }
    }

    fn fail_in(&self, state: &mut JournalState, what: &str) {
        if !matches!(state.phase, Phase::Failed(_)) {
            state.phase = Phase::Failed(what.to_owned());
        }
        // Drop the messages without a reply: `stopped` tells their callers that the node is gone.
        state.queue.clear();
        state.pending.clear();
        self.ended.cancel();
        self.wake_writer();
    }

    fn lock(&self) -> MutexGuard<'_, JournalState> {
        self.state.lock().unwrap_or_else(|poisoned| {
            let mut state = poisoned.into_inner();
            self.fail_after_panic(&mut state);
            state
        })
    }

    /// Stops the node after a panic in a decision. The decision may have changed the streams
    /// without queueing its records, so a repeated append would be acknowledged without having been
    /// written.
    fn fail_after_panic(&self, state: &mut JournalState) {
        let what = "a decision panicked and may be incomplete";
        if !matches!(state.phase, Phase::Failed(_)) {
            tracing::error!(node = %self.identity.node, what, "journal node stops");
        }
        self.fail_in(state, what);
    }

    fn wake_writer(&self) {
        self.work.notify_one();
        self.work_task.notify_one();
    }
}

impl JournalState {
    fn check_serving(&self) -> Result<(), KvError> {
        match &self.phase {
            Phase::Serving => Ok(()),
            Phase::Closing => Err(KvError::unavailable("the journal node is shutting down")),
            Phase::Diverged => Err(KvError::unavailable(
                "the journal node holds commits that the cluster has lost: keep its disk, and run `kv-cli doctor`",
            )),
            Phase::Failed(what) => Err(KvError::unavailable(format!("the journal node stopped: {what}"))),
        }
    }
}
