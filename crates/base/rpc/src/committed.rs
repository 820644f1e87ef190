//! Tracks which journal entries are committed, as the nearest journal node reports them. Each
//! process has one follower for each journal group, shared by all tasks that wait for a record.
//!
//! ```text
//! journal node ──Watch──> follower task ──> positions ──> tasks waiting for (stream, epoch, lsn)
//! ```
//! A region learns that another region's record is committed one network delay after the record has
//! its quorum, which is earlier than the answer of the record's owner can arrive.
//!
//! A follower reads from its group's nearest node. If a task has waited for a while and another
//! node already reports the entry (because the nearest is cut off from the owner or is being
//! rebuilt), the follower switches to that node until the nearest has caught up.
//!
//! Caveats: an answer may never come, for example if the owner is gone, so callers need a timeout
//! and another way to find out. Positions only rise, whichever node is followed.

mod follower;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::DropGuard;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_types::{Epoch, Lsn, NodeName, Position, RangeMap, StreamId};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::dormant::Dormant;
use crate::env::Env;
use crate::journals::{JournalNodes, by_group, keep_running};

use follower::Follower;

/// Most streams whose positions are remembered.
const MAX_STREAMS: usize = 1 << 16;

/// What is known about a record that was appended to a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecordStatus {
    /// The record is committed.
    Committed,
    /// An entry of a later epoch is committed. Ask that epoch's owner what became of the record.
    LaterEpoch,
}

/// The last committed entry of each stream, as far as this process knows. Cheap to clone: all
/// clones share the same data.
#[derive(Clone, Default)]
pub struct CommittedWatch {
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    next_waiter: AtomicU64,
    state: Mutex<WatchState>,
}

/// The position that a task waits for, and a number that distinguishes tasks waiting for the same
/// one.
type WaitKey = (Position, u64);
type Waiters = BTreeMap<WaitKey, Waiter>;

struct Waiter {
    /// When the task began to wait. `None`: this task never makes the follower ask other nodes.
    since: Option<Instant>,
    answer: oneshot::Sender<RecordStatus>,
}

#[derive(Default)]
struct WatchState {
    /// The last entry of each stream that is known to be committed.
    last: BTreeMap<StreamId, Position>,
    /// Invariant: each task waits for a position after the stream's `last`; no inner map is empty.
    waiters: BTreeMap<StreamId, Waiters>,
}

impl CommittedWatch {
    /// Follows one node of each journal group until `stop` is cancelled: the nearest, unless it
    /// does not answer or is behind. The groups are those in the map of the network; until it has
    /// any, `founders` hold every stream, the nearest first.
    pub fn start(env: &Env, founders: Vec<NodeName>, stop: CancellationToken) -> Self {
        let watch = Self::default();
        let nodes = JournalNodes::new(&env.network, founders);
        let (env, changes, shared) = (env.clone(), env.network.map(), watch.clone());
        let start = move |group: &Group, stop: CancellationToken| {
            let follower = Follower {
                network: env.network.clone(),
                watch: shared.clone(),
                journals: group.journals.clone(),
                streams: group.streams.clone(),
            };
            let rng = env.rng();
            crate::carry::spawn(async move {
                tokio::select! {
                    biased;
                    () = Dormant::new(stop.cancelled()) => {}
                    () = follower.run(rng) => {}
                }
            });
        };
        keep_running(changes, stop, move |map| groups(&nodes, map), start);
        watch
    }

    /// Waits until the entry that the owner of `epoch` appended at `lsn` is committed, or until an
    /// entry of a later epoch is. May never return: see the module's caveats. Dropping the future
    /// removes the waiter.
    pub async fn wait(&self, stream: StreamId, epoch: Epoch, lsn: Lsn) -> RecordStatus {
        self.wait_since(stream, Position { epoch, lsn }, Some(Instant::now()))
            .await
    }

    /// Like [`Self::wait`], but the follower does not ask other nodes because of this call.
    pub async fn wait_without_escalation(&self, stream: StreamId, epoch: Epoch, lsn: Lsn) -> RecordStatus {
        self.wait_since(stream, Position { epoch, lsn }, None).await
    }

    async fn wait_since(&self, stream: StreamId, wanted: Position, since: Option<Instant>) -> RecordStatus {
        let key = (wanted, self.shared.next_waiter.fetch_add(1, Ordering::Relaxed));
        let answered = {
            let mut state = self.shared.state.lock();
            if let Some(status) = state.last.get(&stream).and_then(|last| status_of(*last, wanted)) {
                return status;
            }
            let (answer, answered) = oneshot::channel();
            let waiter = Waiter { since, answer };
            state.waiters.entry(stream).or_default().insert(key, waiter);
            answered
        };
        // The caller may stop waiting at any time.
        let _remove = DropGuard::new((), |()| {
            let mut state = self.shared.state.lock();
            if let Some(waiters) = state.waiters.get_mut(&stream) {
                waiters.remove(&key);
                if waiters.is_empty() {
                    state.waiters.remove(&stream);
                }
            }
        });
        match answered.await {
            Ok(status) => status,
            // A waiter is removed only when it is answered.
            Err(_) => std::future::pending().await,
        }
    }

    /// The last entry of a stream that is known to be committed.
    pub fn last(&self, stream: StreamId) -> Option<Position> {
        self.shared.state.lock().last.get(&stream).copied()
    }

    /// Records that all entries of the stream up to this one are committed.
    pub fn learn(&self, stream: StreamId, position: Position) {
        let mut state = self.shared.state.lock();
        let is_new = match state.last.get(&stream) {
            Some(last) => *last < position,
            None => state.last.len() < MAX_STREAMS,
        };
        if !is_new {
            return;
        }
        state.last.insert(stream, position);
        // A standby always waits for a distant entry, which no commit should pay for.
        let first = state.waiters.get(&stream).and_then(Waiters::first_key_value);
        if first.is_none_or(|((wanted, _), _)| *wanted > position) {
            return;
        }
        let mut answered = state.waiters.remove(&stream).unwrap_or_default();
        let still_waiting = answered.split_off(&(position, u64::MAX));
        if !still_waiting.is_empty() {
            state.waiters.insert(stream, still_waiting);
        }
        drop(state);
        for ((wanted, _), waiter) in answered {
            if let Some(status) = status_of(position, wanted) {
                let _ = waiter.answer.send(status);
            }
        }
    }

    /// For each stream, the first entry that a task has been waiting for since `before` or longer.
    fn overdue_since(&self, before: Instant) -> BTreeMap<StreamId, Position> {
        let state = self.shared.state.lock();
        let late = |waiters: &Waiters| {
            let mut late = waiters
                .iter()
                .filter(|(_, waiter)| waiter.since.is_some_and(|since| since <= before));
            late.next().map(|((wanted, _), _)| *wanted)
        };
        let streams = state.waiters.iter();
        streams
            .filter_map(|(stream, waiters)| Some((*stream, late(waiters)?)))
            .collect()
    }

    fn positions(&self) -> BTreeMap<StreamId, Position> {
        self.shared.state.lock().last.clone()
    }
}

/// What one follower watches.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    journals: Vec<NodeName>,
    /// Sorted. Empty: all streams.
    streams: Vec<StreamId>,
}

/// A node may be in several groups, so each follower names its streams.
fn groups(nodes: &JournalNodes, map: &RangeMap) -> BTreeSet<Group> {
    if map.journal.groups.is_empty() {
        let (journals, streams) = (nodes.all(map), Vec::new());
        return [Group { journals, streams }].into();
    }
    let group = |(group, streams)| Group {
        journals: nodes.of_group(map, group),
        streams,
    };
    by_group(map, map.streams()).into_iter().map(group).collect()
}

/// Derives the status of an entry from the last committed entry of its stream. All lower entries of
/// the same epoch were appended by that epoch's owner, so they are committed too. An entry of an
/// earlier epoch may have been replaced.
fn status_of(last: Position, wanted: Position) -> Option<RecordStatus> {
    if last < wanted {
        None
    } else if last.epoch == wanted.epoch {
        Some(RecordStatus::Committed)
    } else {
        Some(RecordStatus::LaterEpoch)
    }
}

#[cfg(test)]
mod tests;
