//! Decides on fences and appends.

use std::sync::Arc;

use meridian_clock::Interval;
use meridian_protocol::clock_rules::is_too_far_ahead;
use meridian_protocol::events;
use meridian_protocol::fencing::{AppendDecision, BaseDecision, FenceRefusal, is_disk_older_than_stream};
use meridian_rpc::KvError;
use meridian_rpc::internal::append_reply::Result as Reply;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{
    AppendBatch, AppendReply, AppendReplyBatch, AppendRequest, Entry, FenceRequest, FenceResponse, StreamLsn,
};
use meridian_types::mutation::{PATHS, Rule, is_broken};
use meridian_types::{DiskId, Epoch, LogBase, Lsn, NodeName, Position, StreamId, Timestamp};
use tokio::sync::{OwnedSemaphorePermit, oneshot};
use tokio::time::Instant;

use super::history::Clearance;
use super::{Change, Connection, Decision, Journal, JournalState, PendingMessage, PendingReply, ReplySlot};
use crate::disk;
use crate::stream::{Acked, OwnerInfo, Replicas, Stream, Undo};
use crate::wal::format::Body;

/// The limit on streams that one closed timestamp may depend on. It can depend on every stream that
/// has ever ended, and a node holds at most this many (`max_streams`).
const MAX_DEPENDENCIES: usize = 100_000;
/// The longest name of an owner in bytes.
pub const MAX_OWNER_BYTES: usize = 255;

impl Journal {
    /// Registers a new append stream of this owner process.
    pub fn connect(&self, owner: NodeName) -> u64 {
        let mut state = self.lock();
        state.next_connection += 1;
        let id = state.next_connection;
        let last_heard = Instant::now();
        state.connections.insert(id, Connection { owner, last_heard });
        id
    }

    /// Removes an append stream that ended.
    pub fn disconnect(&self, connection: u64) {
        let mut state = self.lock();
        let Some(gone) = state.connections.remove(&connection) else {
            return;
        };
        for stream in state.streams.values_mut() {
            if stream.owner.connection == Some(connection) {
                stream.owner.connection = None;
                stream.owner.last_heard = Some(gone.last_heard);
            }
        }
    }

    /// Decides on a batch of appends. The replies go to `slot` when all decisions so far are
    /// durable.
    pub fn append(
        &self,
        connection: u64,
        batch: AppendBatch,
        clearances: &[Clearance],
        slot: ReplySlot,
        room: OwnedSemaphorePermit,
    ) -> Result<(), KvError> {
        let now = self.clock.now();
        let mut guard = self.lock();
        let state = &mut *guard;
        state.check_serving()?;
        if let Some(connection) = state.connections.get_mut(&connection) {
            connection.last_heard = Instant::now();
        }
        let mut decided = BatchDecision::default();
        for append in batch.appends {
            self.decide(state, connection, append, clearances, now, &mut decided)?;
        }
        for stream in &decided.committed {
            state.commits.note(*stream);
        }
        let closed = (!batch.closures.is_empty()).then_some(Change::Closed);
        for closed_ts in batch.closures {
            if closed_ts.after.len() <= MAX_DEPENDENCIES {
                state
                    .closed_timestamps
                    .push(closed_ts.into(), self.config.max_streams);
            }
        }
        let was_idle = state.pending.is_empty();
        self.enqueue(state, decided, slot, room);
        let change = state.commits.unannounced.take().or(closed);
        // A writer that has unfinished messages looks at the queue before it sleeps.
        let wakes_writer = was_idle && !state.pending.is_empty();
        // First, or the writer would wake up only to wait for the lock.
        drop(guard);
        if wakes_writer {
            self.wake_writer();
        }
        if let Some(change) = change {
            self.progress.note(change);
        }
        Ok(())
    }

    /// Queues the records of a batch.
    fn enqueue(
        &self,
        state: &mut JournalState,
        decided: BatchDecision,
        slot: ReplySlot,
        room: OwnedSemaphorePermit,
    ) {
        let BatchDecision {
            records,
            decisions,
            replies,
            ..
        } = decided;
        if replies.is_empty() {
            return;
        }
        if records.is_empty() && state.pending.is_empty() {
            // There is nothing to write, and all earlier decisions are durable.
            for decision in &decisions {
                self.on_durable(state, decision);
            }
            slot.send(Ok(AppendReplyBatch { replies }));
            return;
        }
        state.queue.push_back(records);
        state.pending.push_back(PendingMessage {
            decisions,
            answer: PendingReply::Append(slot, replies),
            _room: Some(room),
        });
    }

    fn decide(
        &self,
        state: &mut JournalState,
        connection: u64,
        append: AppendRequest,
        clearances: &[Clearance],
        now: Interval,
        decided: &mut BatchDecision,
    ) -> Result<(), KvError> {
        let (id, epoch) = (StreamId(append.stream), Epoch(append.epoch));
        let invalid = match self.stream(state, id) {
            Ok(_) => state.dispute(id).or_else(|| self.find_fault(&append, now)),
            Err(fault) => Some(fault),
        };
        if let Some(what) = invalid.or_else(|| state.unkept(&append, clearances)) {
            tracing::warn!(stream = %id, %epoch, what, "append refused");
            decided.reply(id, epoch, Reply::Invalid(what));
            return Ok(());
        }
        let name = state
            .connections
            .get(&connection)
            .map(|connection| connection.owner.clone());
        let Ok(stream) = self.stream(state, id) else {
            return Ok(());
        };
        let replicas = self.replicas(stream, &append);
        let lsns = replicas.lsns(&append.acked);
        let own = lsns.get(replicas.own).copied().unwrap_or_default();
        let positions = positions(&append.entries);
        let prev = append.prev.map_or(Position::START, Position::from);
        let mut undo = stream.before();
        let rejoin = DiskId::from_slice(&append.rejoin_disk_id);
        let base = append.base.map(LogBase::from);
        let begun = base.map_or(BaseDecision::NotNeeded, |base| {
            stream.log.on_base(epoch, base.position, &positions, rejoin)
        });
        match (begun, base) {
            (BaseDecision::CutsCommitted { committed }, _) => {
                decided.reply(id, epoch, self.refuse_to_cut(id, committed, prev));
                return Ok(());
            }
            (BaseDecision::Adopted, Some(base)) => begin(stream, id, epoch, base, &mut undo, decided),
            (BaseDecision::Adopted | BaseDecision::NotNeeded, _) => {}
        }
        let reply = match stream.log.on_append(epoch, prev, &positions, rejoin) {
            AppendDecision::Refused { promised } => Reply::RefusedByEpoch(promised.0),
            // An owner continues after the entries that the node acknowledged.
            AppendDecision::Mismatch { .. } if stream.log.has_lost_acknowledged(epoch, own) => {
                return Err(self.stop_outdated(state, id, epoch, own));
            }
            AppendDecision::Mismatch { last } => Reply::Mismatch(last.into()),
            AppendDecision::Rejoining { disk } => Reply::RejoinDiskId(disk.to_bytes()),
            AppendDecision::Malformed => Reply::Invalid(
                "the append contradicts itself or an earlier one: gaps, falling epochs, or other entries"
                    .to_owned(),
            ),
            AppendDecision::CutsCommitted { committed, at } => self.refuse_to_cut(id, committed, at),
            AppendDecision::Accepted {
                persist_promise,
                skip,
                cut_to,
                matched,
                rejoined,
            } => {
                tracing::trace!(
                    target: events::TARGET, event = "accepted", stream = id.0, owner_epoch = epoch.0,
                    epoch = matched.epoch.0, lsn = matched.lsn.0
                );
                if persist_promise {
                    decided.records.push(Body::Promise(id, epoch, name.clone()));
                }
                stream.owner = OwnerInfo {
                    name,
                    connection: Some(connection),
                    has_just_fenced: false,
                    last_heard: None,
                };
                let before = stream.acked.take();
                stream.acked = Some(Acked::after(before, epoch, matched.lsn, replicas, lsns));
                let decision = Decision {
                    stream: id,
                    undo,
                    matched: Some((epoch, matched)),
                };
                decided.accept(stream, decision, cut_to, append.entries.into_iter().skip(skip));
                assert!(
                    matched.lsn <= stream.index.last(),
                    "an append acknowledges an entry that is never written"
                );
                if self.learn_committed(id, stream) {
                    decided.committed.push(id);
                }
                if rejoined {
                    decided.records.push(Body::Rejoined(id));
                    tracing::info!(stream = %id, %epoch, disk = %self.identity.disk_id, "stream rebuilt");
                }
                Reply::Matched(matched.into())
            }
        };
        decided.reply(id, epoch, reply);
        Ok(())
    }

    /// Refuses an owner that would replace a committed entry (I7). Either of the two may follow the
    /// lost history, so the other journal nodes decide (R40).
    fn refuse_to_cut(&self, id: StreamId, committed: Lsn, at: Position) -> Reply {
        self.comparison_due.notify_one();
        Reply::Invalid(format!(
            "{at} would replace a committed entry of stream {id} (committed up to {committed}), so an older copy of \
             a disk has voted. Keep all disks, start all journal nodes, and run `kv-cli doctor`"
        ))
    }

    /// Stops the node because its disk is an older copy of itself. The node does not start on it
    /// again.
    fn stop_outdated(
        &self,
        state: &mut JournalState,
        id: StreamId,
        epoch: Epoch,
        acknowledged: Lsn,
    ) -> KvError {
        let held = state.streams.get(&id).map(|stream| stream.log.last());
        let what = format!(
            "it acknowledged stream {id} up to entry {acknowledged} in epoch {epoch}, and ends at {}",
            held.unwrap_or_default()
        );
        tracing::error!(stream = %id, %epoch, what, "the disk is older than what it acknowledged: journal node stops");
        if let Err(error) = disk::mark_outdated(self.segments.files(), &what) {
            tracing::error!(%error, "cannot record that the disk is outdated");
        }
        self.fail_in(state, &what);
        KvError::unavailable(format!("the journal node stopped: {what}"))
    }

    /// Answers a candidate that asks for a promise. `None`: the answer follows on `answer` when the
    /// promise is durable.
    pub fn fence(
        &self,
        request: FenceRequest,
        answer: oneshot::Sender<Result<FenceResponse, KvError>>,
    ) -> Result<Option<FenceResponse>, KvError> {
        if request.owner.len() > MAX_OWNER_BYTES || request.epoch == 0 {
            return Err(KvError::invalid(
                "a fence needs an epoch above 0 and an owner's name of at most 255 bytes",
            ));
        }
        let (id, epoch) = (StreamId(request.stream), Epoch(request.epoch));
        let owner = NodeName(request.owner);
        let mut guard = self.lock();
        let state = &mut *guard;
        state.check_serving()?;
        let disk_id = self.identity.disk_id.to_bytes();
        let is_younger = state.is_younger_than_disk(&request.sources);
        let stream = self.stream(state, id).map_err(KvError::invalid)?;
        let undo = stream.before();
        let was_rejoining = is_younger && stream.log.on_disk_older_than_stream();
        // Only now: a disk that is being rebuilt answers for no acknowledgements.
        let acknowledged = request.acknowledged.map(Position::from).unwrap_or_default();
        if stream
            .log
            .has_lost_acknowledged(acknowledged.epoch, acknowledged.lsn)
        {
            return Err(self.stop_outdated(state, id, acknowledged.epoch, acknowledged.lsn));
        }
        if was_rejoining {
            tracing::info!(stream = %id, disk = %self.identity.disk_id, "the stream began after the disk was replaced");
        }
        let fenced = match stream.log.on_fence(epoch) {
            Ok(fenced) => fenced,
            Err(FenceRefusal::Promised { promised }) => {
                return Ok(Some(FenceResponse {
                    refused_by_epoch: promised.0,
                    disk_id,
                    ..FenceResponse::default()
                }));
            }
            Err(FenceRefusal::Rejoining { .. }) => {
                return Ok(Some(FenceResponse {
                    rejoining: true,
                    disk_id,
                    ..FenceResponse::default()
                }));
            }
        };
        let response = FenceResponse {
            disk_id,
            last: Some(fenced.last.into()),
            committed_lsn: fenced.committed.0,
            last_commit: stream.summary.last_commit.0,
            lease_end: stream.summary.lease_end.0,
            released_floor: stream.released_floor(),
            ..FenceResponse::default()
        };
        stream.owner = OwnerInfo {
            name: Some(owner.clone()),
            connection: None,
            has_just_fenced: true,
            last_heard: Some(Instant::now()),
        };
        tracing::info!(stream = %id, %epoch, %owner, last = %fenced.last, "fenced");
        let mut records = Vec::new();
        if was_rejoining {
            records.push(Body::Rejoined(id));
        }
        if !is_broken(Rule::FencePromise) {
            records.push(Body::Promise(id, epoch, Some(owner)));
        }
        state.queue.push_back(records);
        state.pending.push_back(PendingMessage {
            decisions: vec![Decision {
                stream: id,
                undo,
                matched: None,
            }],
            answer: PendingReply::Fence(answer, response),
            _room: None,
        });
        self.wake_writer();
        Ok(None)
    }

    /// The stream, created if it is new. Fails if the node holds too many.
    fn stream<'a>(&self, state: &'a mut JournalState, id: StreamId) -> Result<&'a mut Stream, String> {
        let limit = self.config.max_streams;
        if state.streams.len() >= limit && !state.streams.contains_key(&id) {
            return Err(format!(
                "this node holds {limit} streams, which is its limit (max_streams)"
            ));
        }
        let unseen = || Stream::new(Self::unseen(&self.identity));
        Ok(state.streams.entry(id).or_insert_with(unseen))
    }

    /// Returns what is wrong with an append, apart from its positions.
    fn find_fault(&self, append: &AppendRequest, now: Interval) -> Option<String> {
        let named = u64::BITS - (append.voters | append.next_voters).leading_zeros();
        if named as usize > append.acked.len() {
            return Some("the append names voters that it does not list".to_owned());
        }
        if let Some(base) = append.base.map(LogBase::from) {
            if append.prev.map(Position::from) != Some(base.position) || base.position == Position::START {
                return Some("the base of an append is not the entry before its first".to_owned());
            }
            let allowance = self.config.max_ahead();
            if [base.last_commit, base.lease_end]
                .iter()
                .any(|at| is_too_far_ahead(*at, now, allowance))
            {
                return Some(format!(
                    "the base {} has timestamps more than {allowance:?} ahead of this node's clock ({})",
                    base.position, now.latest
                ));
            }
        }
        append
            .entries
            .iter()
            .find_map(|entry| self.find_fault_in(entry, now))
    }

    fn find_fault_in(&self, entry: &Entry, now: Interval) -> Option<String> {
        let lsn = entry.lsn;
        let needs_txn = match Kind::try_from(entry.kind) {
            Ok(Kind::Commit | Kind::Barred) => true,
            Ok(Kind::Lease | Kind::Opened | Kind::Released | Kind::Map | Kind::Sealed) => false,
            Ok(Kind::Unspecified) | Err(_) => {
                return Some(format!(
                    "entry {lsn} is of kind {}, which is not known here",
                    entry.kind
                ));
            }
        };
        if entry.txn.len() != if needs_txn { 16 } else { 0 } {
            return Some(format!(
                "entry {lsn} has a transaction id of {} bytes",
                entry.txn.len()
            ));
        }
        // R20: one bad clock must not push the others far ahead.
        let allowance = self.config.max_ahead();
        is_too_far_ahead(Timestamp(entry.timestamp), now, allowance).then(|| {
            format!(
                "entry {lsn} has timestamp {}, more than {allowance:?} ahead of this node's clock ({})",
                entry.timestamp, now.latest
            )
        })
    }

    /// The replicas that the append speaks of. They seldom change.
    fn replicas(&self, stream: &Stream, append: &AppendRequest) -> Arc<Replicas> {
        match &stream.acked {
            _ if append.voters == 0 => self.founders.clone(),
            Some(acked) if acked.replicas.are_named_by(append) => acked.replicas.clone(),
            _ => Arc::new(Replicas::named(append, &self.identity.node)),
        }
    }

    /// Computes the committed lsn from the owner's last report. Returns whether it rose.
    pub(super) fn learn_committed(&self, id: StreamId, stream: &mut Stream) -> bool {
        let (Some(acked), log) = (&stream.acked, &mut stream.log) else {
            return false;
        };
        let (epoch, own) = (acked.epoch, (acked.replicas.own, acked.appended));
        let before = log.committed();
        let Some(committed) = log.on_acked(epoch, &acked.lsns, own, &acked.replicas.voters) else {
            return false;
        };
        let mut lsns = acked.lsns.iter().enumerate();
        if lsns.any(|(replica, lsn)| replica != own.0 && *lsn < before.max(Lsn(1))) {
            self.record_due.notify_one();
        }
        tracing::trace!(
            target: events::TARGET, event = "counted", stream = id.0, owner_epoch = epoch.0,
            epoch = log.epoch_at(committed).unwrap_or_default().0, lsn = committed.0
        );
        true
    }
}

impl JournalState {
    /// Whether the successor of these streams began after this node's disk replaced a lost one.
    pub(super) fn is_younger_than_disk(&self, sources: &[StreamLsn]) -> bool {
        let log = |source: &StreamLsn| {
            let stream = self.streams.get(&StreamId(source.stream));
            (stream.map(|stream| &stream.log), Lsn(source.lsn))
        };
        is_disk_older_than_stream(sources.iter().map(log))
    }
}

/// Restarts the log at the base of the owner's log.
fn begin(
    stream: &mut Stream,
    id: StreamId,
    epoch: Epoch,
    base: LogBase,
    undo: &mut Undo,
    decided: &mut BatchDecision,
) {
    tracing::trace!(target: PATHS, path = "log-restart");
    stream.begin(base, undo);
    decided.records.push(Body::Base(id, base));
    tracing::info!(stream = %id, %epoch, base = %base.position, "the log restarts at the base of its owner's \
                                                                 log");
}

/// The decisions on the appends of one batch.
#[derive(Default)]
struct BatchDecision {
    records: Vec<Body>,
    decisions: Vec<Decision>,
    replies: Vec<AppendReply>,
    /// Streams whose committed lsn rose.
    committed: Vec<StreamId>,
}

impl BatchDecision {
    /// Replaces the entries after `cut_to` with the new ones.
    fn accept(
        &mut self,
        stream: &mut Stream,
        mut decision: Decision,
        cut_to: Option<Lsn>,
        entries: impl Iterator<Item = Entry>,
    ) {
        if let Some(lsn) = cut_to {
            tracing::trace!(target: PATHS, path = "log-cut");
            assert!(
                lsn >= stream.log.committed(),
                "an append truncates committed entries"
            );
            stream.cut_after(lsn, &mut decision.undo);
        }
        self.records.reserve(entries.size_hint().0);
        for entry in entries {
            assert!(
                entry.lsn <= stream.log.last().lsn.0,
                "an entry is written that the log has not accepted"
            );
            stream.push(&entry);
            self.records.push(Body::Entry(decision.stream, entry));
        }
        self.decisions.push(decision);
    }

    fn reply(&mut self, stream: StreamId, epoch: Epoch, result: Reply) {
        self.replies.push(AppendReply {
            stream: stream.0,
            epoch: epoch.0,
            result: Some(result),
        });
    }
}

fn positions(entries: &[Entry]) -> Vec<Position> {
    entries
        .iter()
        .map(|entry| Position::new(entry.epoch, entry.lsn))
        .collect()
}
