//! What the range map asks of a stream's replicas: which journal nodes are to get its log, and to
//! which group it is to move (R33).

use std::time::Duration;

use meridian_protocol::reconfiguration::{Move, Step};
use meridian_protocol::replication::Replication;
use meridian_types::{RangeMap, StreamId, Timestamp};
use tokio::time::Instant;

use crate::journal_nodes::JournalNodes;

/// How long a node still gets the log when the map no longer names it. Its readers may learn of the
/// map later than the owner.
const LINGER: Duration = Duration::from_secs(2);

/// One owner's view of that.
#[derive(Default)]
pub(in crate::stream) struct JournalMove {
    /// Older maps are ignored: a predecessor may have ended their moves.
    lowest_version: u64,
    /// The version of the map that ordered the last move that this owner has begun.
    ordered_at: u64,
    moving: Option<Move>,
    /// The replicas by the newest map.
    wanted: Vec<usize>,
    /// When to stop sending to all others.
    prune_at: Option<Instant>,
}

impl JournalMove {
    /// For an owner whose log relies on this version of the map.
    pub(in crate::stream) fn new(lowest_version: u64) -> Self {
        Self {
            lowest_version,
            ..Self::default()
        }
    }

    /// Follows a map. Returns the replicas to send the log to now, of which `present` get it so
    /// far.
    pub(in crate::stream) fn on_map(
        &mut self,
        map: &RangeMap,
        stream: StreamId,
        journals: &JournalNodes,
        mut present: Vec<usize>,
    ) -> Vec<usize> {
        match (map.journal.moves.get(&stream), map.journal.next_voters(stream)) {
            _ if map.version < self.lowest_version => {}
            (Some(order), Some(target)) if order.since > self.ordered_at => {
                self.ordered_at = order.since;
                self.moving = Some(Move::to(journals.numbers(target)));
            }
            (Some(_), _) => {}
            (None, _) => self.moving = None,
        }
        self.wanted = journals.replicas(map, stream);
        present.retain(|replica| !self.wanted.contains(replica));
        if !present.is_empty() {
            self.prune_at.get_or_insert_with(|| Instant::now() + LINGER);
        }
        present.extend(&self.wanted);
        present
    }

    /// When [`Self::prune`] is due.
    pub(in crate::stream) fn next_due(&self) -> Option<Instant> {
        self.prune_at
    }

    /// The only replicas to send the log to, when it is time to drop the others.
    pub(in crate::stream) fn prune(&mut self, at: Instant) -> Option<&[usize]> {
        self.prune_at.take_if(|due| *due <= at)?;
        Some(&self.wanted)
    }

    /// Whether a move is under way.
    pub(in crate::stream) fn is_moving(&self) -> bool {
        self.moving.is_some()
    }

    /// The next step of the move. [`Step::Arrived`] is returned once.
    pub(in crate::stream) fn advance(&mut self, replication: &mut Replication, now: Timestamp) -> Step {
        let moving = self.moving.as_mut();
        let step = moving.map_or(Step::Wait, |moving| moving.advance(replication, now));
        if step == Step::Arrived {
            self.moving = None;
        }
        step
    }

    /// The version of the map that ordered the move.
    pub(in crate::stream) fn ordered_at(&self) -> u64 {
        self.ordered_at
    }
}
