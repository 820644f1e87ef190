//! The registry of this process: its stream tasks, and its open connections to journal nodes.
//!
//! One lock protects both, so that a new stream misses no connection, and a new connection no
//! stream.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use meridian_rpc::closure_streams::CloseNow;
use meridian_rpc::direct::Shortcut;
use meridian_rpc::internal::{AppendReply, AppendRequest, Closure, Entry};
use meridian_rpc::v1::{LockResponse, OwnedRangeStatus};
use meridian_types::{Epoch, LogBase, Position, StreamId};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::log_ahead::LogAhead;
use crate::meter::Meter;
use crate::peer_message::PeerMessage;
use crate::request::{Budget, KnownOwner, LockCall, Question, Work};

/// One message of a stream's owner to a journal node.
pub(crate) enum LinkMessage {
    Append(AppendRequest),
    Closure(Closure),
}

/// A number for each connection of this process. It distinguishes events of the current connection
/// from those of an old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConnectionId(pub(crate) u64);

/// An open connection to a journal node.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) id: ConnectionId,
    pub(crate) outgoing: mpsc::Sender<LinkMessage>,
}

/// An event for a stream's task. It is sent with the number of the replica that it concerns.
pub(crate) enum LinkEvent {
    Connected(Connection),
    Disconnected(ConnectionId),
    Replies(ConnectionId, Vec<AppendReply>),
    /// Older entries for a replica that lags, read from another replica; none when that failed.
    Fetched {
        epoch: Epoch,
        entries: Vec<Entry>,
        /// Every replica that answered has trimmed them: where their logs begin.
        trimmed: Option<LogBase>,
    },
    /// The positions of older entries, oldest first.
    FetchedOlder {
        epoch: Epoch,
        positions: Vec<Position>,
        /// Where the log begins from which they were read, if it was trimmed and they reach back
        /// that far. Without positions: as in [`Self::Fetched`].
        trimmed: Option<LogBase>,
    },
}

/// How the rest of the process reaches a stream's task.
#[derive(Clone)]
pub(crate) struct StreamHandle {
    pub(crate) link_events: mpsc::Sender<(usize, LinkEvent)>,
    pub(crate) questions: mpsc::Sender<Question>,
    pub(crate) commits: mpsc::Sender<Work>,
    /// Votes and decisions from other adjudicators.
    pub(crate) peer_messages: mpsc::Sender<PeerMessage>,
    pub(crate) close_now: CloseNow,
    pub(crate) lock_now: Shortcut<LockCall, LockResponse>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) meter: Arc<Meter>,
    pub(crate) status: Arc<Mutex<OwnedRangeStatus>>,
    /// The epoch of a fence that this process has won, while it reads the log; 0: none.
    pub(crate) fenced_epoch: Arc<AtomicU64>,
    /// Whether the log is ahead of the clock.
    pub(crate) ahead: Arc<LogAhead>,
    /// The node to which the stream was just handed over, which may be this one, and until when no
    /// other node should take it.
    pub(crate) successor: Arc<Mutex<Option<(KnownOwner, Instant)>>>,
}

/// The streams and connections of this process.
#[derive(Default)]
pub(crate) struct Registry {
    inner: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    streams: BTreeMap<StreamId, Arc<StreamHandle>>,
    connections: Vec<Option<Connection>>,
    last_id: u64,
    /// A majority of the journal nodes has reported how far the logs reach.
    knows_logs: bool,
}

impl Registry {
    pub(crate) fn stream(&self, stream: StreamId) -> Option<Arc<StreamHandle>> {
        self.inner.lock().streams.get(&stream).cloned()
    }

    /// Lets a reader of this process close the range of any stream. It may outlive the registry.
    pub(crate) fn shortcut(self: &Arc<Self>) -> CloseNow {
        let registry = Arc::downgrade(self);
        Arc::new(move |request| {
            let (registry, stream) = (registry.upgrade()?, StreamId(request.stream));
            let close_now = registry.inner.lock().streams.get(&stream)?.close_now.clone();
            close_now(request)
        })
    }

    /// Grants locks in the caller's task, if that needs no wait.
    pub(crate) fn lock_now(&self, stream: StreamId, call: &LockCall) -> Option<LockResponse> {
        let lock_now = self.inner.lock().streams.get(&stream)?.lock_now.clone();
        lock_now(call)
    }

    pub(crate) fn streams(&self) -> Vec<(StreamId, Arc<StreamHandle>)> {
        let inner = self.inner.lock();
        inner
            .streams
            .iter()
            .map(|(id, handle)| (*id, handle.clone()))
            .collect()
    }

    /// Adds a stream, unless it is there. Returns the connections that are open now.
    pub(crate) fn add(&self, stream: StreamId, handle: StreamHandle) -> Option<Vec<Option<Connection>>> {
        let mut inner = self.inner.lock();
        if inner.streams.contains_key(&stream) {
            return None;
        }
        inner.streams.insert(stream, Arc::new(handle));
        Some(inner.connections.clone())
    }

    /// Whether the connection to a journal node is open.
    pub(crate) fn is_connected(&self, replica: usize) -> bool {
        self.inner
            .lock()
            .connections
            .get(replica)
            .is_some_and(Option::is_some)
    }

    /// A majority of the journal nodes has reported how far the logs reach.
    pub(crate) fn note_logs(&self) {
        self.inner.lock().knows_logs = true;
    }

    /// Whether it is known how far the logs reach.
    pub(crate) fn knows_logs(&self) -> bool {
        self.inner.lock().knows_logs
    }

    /// A number for a new connection.
    pub(crate) fn next_connection(&self) -> ConnectionId {
        let mut inner = self.inner.lock();
        inner.last_id += 1;
        ConnectionId(inner.last_id)
    }

    /// Notes that a connection opened or closed. Returns the streams to notify.
    pub(crate) fn set_connection(
        &self,
        replica: usize,
        connection: Option<Connection>,
    ) -> Vec<Arc<StreamHandle>> {
        let mut inner = self.inner.lock();
        if inner.connections.len() <= replica {
            inner.connections.resize(replica + 1, None);
        }
        inner.connections[replica] = connection;
        inner.streams.values().cloned().collect()
    }
}
