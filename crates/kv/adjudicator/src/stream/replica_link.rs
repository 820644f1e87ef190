//! The connection to one journal node, as one stream's task uses it: what was sent and not answered
//! yet.

use std::collections::VecDeque;
use std::time::Duration;

use meridian_rpc::internal::Closure;
use meridian_types::{Epoch, Position};
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::registry::{Connection, ConnectionId, LinkMessage};

/// At such a distance, handling one more message takes about as long as its transit.
const NEAR_ROUND_TRIP: Duration = Duration::from_micros(300);
/// A longer round trip is near too while commits take this many times as long, as on a busy owner.
const NEAR_TRIPS_IN_A_COMMIT: u32 = 4;
/// This one never is: a stalled disk must not make other regions count as near.
const FAR_ROUND_TRIP: Duration = Duration::from_millis(2);
/// From this round trip on, the default lead spares a node's readers their requests to the owner.
/// The zones of one data centre are nearer.
const DISTANT_ROUND_TRIP: Duration = Duration::from_millis(8);

/// An append that was handed to a connection. Replies come in the order of the appends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SentAppend {
    pub(crate) epoch: Epoch,
    /// The entry before those that were sent.
    pub(crate) prev: Position,
    /// It carried no entries: its reply takes a round trip and no sync.
    pub(crate) is_empty: bool,
    pub(crate) at: Instant,
}

/// The link to one journal node.
#[derive(Default)]
pub(crate) struct ReplicaLink {
    connection: Option<Connection>,
    sent: VecDeque<SentAppend>,
    /// The newest closed timestamp that was not sent to this node yet.
    pub(crate) closed_ts: Option<Closure>,
    /// The node is to learn now what is committed, even if nothing waits for that there.
    pub(crate) is_announcement_due: bool,
    /// The node refused an append for a reason of its own (a full disk, a clock): send nothing
    /// before this time.
    pub(crate) paused_until: Option<Instant>,
    /// About how long an empty append takes to be answered. Until there was one: how long the first
    /// append took.
    round_trip: Option<Duration>,
    /// How long the last empty append took, until the owner has passed that on to the status.
    pub(crate) measured: Option<Duration>,
    /// The shortest time in which an append on this connection was answered.
    fastest_reply: Option<Duration>,
    /// Older entries are being read for this node.
    pub(crate) is_fetching: bool,
}

impl ReplicaLink {
    /// A connection opened. `false` if it is already the current one.
    pub(crate) fn on_connected(&mut self, connection: Connection) -> bool {
        if self.id() == Some(connection.id) {
            return false;
        }
        self.sent.clear();
        self.fastest_reply = None;
        self.connection = Some(connection);
        true
    }

    /// A connection closed. `false` if it is not the current one.
    pub(crate) fn on_disconnected(&mut self, id: ConnectionId) -> bool {
        let is_current = self.id() == Some(id);
        if is_current {
            self.connection = None;
            self.sent.clear();
        }
        is_current
    }

    pub(crate) fn id(&self) -> Option<ConnectionId> {
        self.connection.as_ref().map(|connection| connection.id)
    }

    /// Room for one message in the connection's queue, if it is open and not paused.
    pub(crate) fn reserve(&self, now: Instant) -> Option<mpsc::Permit<'_, LinkMessage>> {
        if self.paused_until.is_some_and(|until| now < until) {
            return None;
        }
        self.connection.as_ref()?.outgoing.try_reserve().ok()
    }

    /// Sends the newest closed timestamp if the node does not have it yet and there is room.
    pub(crate) fn send_closed_ts(&mut self, now: Instant) {
        let Some(closed_ts) = &self.closed_ts else {
            return;
        };
        let Some(permit) = self.reserve(now) else {
            return;
        };
        permit.send(LinkMessage::Closure(closed_ts.clone()));
        self.closed_ts = None;
    }

    pub(crate) fn has_append_in_flight(&self) -> bool {
        !self.sent.is_empty()
    }

    pub(crate) fn on_append_sent(&mut self, sent: SentAppend) {
        self.sent.push_back(sent);
    }

    /// Returns the append that the next reply answers.
    pub(crate) fn on_reply(&mut self, now: Instant) -> Option<SentAppend> {
        let sent = self.sent.pop_front()?;
        let took = now.duration_since(sent.at);
        self.fastest_reply = Some(self.fastest_reply.map_or(took, |before| before.min(took)));
        if sent.is_empty {
            self.measured = Some(took);
        }
        if sent.is_empty || self.round_trip.is_none() {
            // A moving average, so that one slow answer does not count for ever.
            self.round_trip = Some(self.round_trip.map_or(took, |before| (before * 7 + took) / 8));
        }
        Some(sent)
    }

    /// Drops the appends of a former owner that these replies answer.
    pub(crate) fn skip_replies(&mut self, replies: usize) {
        self.sent.drain(..replies.min(self.sent.len()));
    }

    /// Whether the latency to this node is known to add next to nothing to a commit that takes so
    /// long.
    pub(crate) fn is_near(&self, commit: Duration) -> bool {
        let limit = (commit / NEAR_TRIPS_IN_A_COMMIT).clamp(NEAR_ROUND_TRIP, FAR_ROUND_TRIP);
        self.fastest_reply.is_some_and(|fastest| fastest < limit)
    }

    /// Whether even the fastest reply took long. Load and slow syncs do not make a node distant.
    pub(crate) fn is_distant(&self) -> bool {
        self.fastest_reply
            .is_some_and(|fastest| fastest >= DISTANT_ROUND_TRIP)
    }

    /// About how long a message takes to this node, once that is known.
    pub(crate) fn one_way(&self) -> Option<Duration> {
        self.round_trip.map(|round_trip| round_trip / 2)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_near_if_its_fastest_reply_is_short_beside_a_commit() {
        let is_near = |replies_us: &[u64], commit_us| {
            let (mut link, at) = (ReplicaLink::default(), Instant::now());
            for took in replies_us {
                link.on_append_sent(SentAppend {
                    epoch: Epoch(1),
                    prev: Position::START,
                    is_empty: true,
                    at,
                });
                link.on_reply(at + Duration::from_micros(*took));
            }
            link.is_near(Duration::from_micros(commit_us))
        };
        assert!(!is_near(&[], 5_000), "nothing is known");
        assert!(is_near(&[200], 0));
        assert!(!is_near(&[900], 2_000), "another zone");
        assert!(is_near(&[3_000, 900, 3_000], 5_000), "the same under load");
        assert!(!is_near(&[20_000], 1_000_000), "another region, after a stall");
    }
}
