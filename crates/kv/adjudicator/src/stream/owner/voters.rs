//! The owner moves its stream to the journal group that the range map names (R32, R33).
//!
//! Each step is a `Lease` record among the other records, so no commit waits for a move.

use meridian_protocol::events;
use meridian_protocol::reconfiguration::Step;
use meridian_rpc::internal::LeaseRecord;
use meridian_types::{ClusterVersion, Lsn, RangeMap, Timestamp};
use tokio::time::Instant;

use super::Owner;
use crate::stream::map_reports;

impl Owner {
    /// Takes the replicas, and the target of a move, from the present range map.
    pub(in crate::stream) fn follow_journal_group(&mut self) {
        let map = self.ctx.map.borrow().clone();
        let present = self.log.replication().replicas().collect();
        let replicas = self.moving.on_map(&map, self.stream, &self.ctx.journals, present);
        self.log.set_replicas(&replicas);
    }

    /// Takes the step of a move that is due.
    pub(super) fn continue_move(&mut self, at: Instant) {
        if let Some(replicas) = self.moving.prune(at) {
            self.log.set_replicas(replicas);
        }
        if !self.moving.is_moving() || !self.is_serving() {
            return;
        }
        let (now, stream) = (self.ctx.now(), self.stream);
        match self.moving.advance(self.log.replication_mut(), now.latest) {
            Step::Wait => {}
            Step::Record => {
                // A lease must not have ended before it is appended: it bounds the age of the
                // entries before it.
                let extended = self.lease.extend(now.latest, now);
                let lsn = self.append_lease(extended.unwrap_or(self.lease.requested_end()));
                self.log_voters(lsn);
                self.note_unsent("adjudicator: voters named");
            }
            Step::Arrived => {
                let voters = self.ctx.journals.named(self.log.voters()).current;
                tracing::info!(%stream, ?voters, "the stream has arrived in its journal group");
                map_reports::arrived(&self.ctx, stream, self.moving.ordered_at());
            }
        }
    }

    /// The payload of an `Opened` or `Lease` record. Up to `committed`, the log is known to be so.
    pub(super) fn lease_record(&self, lease_end: Timestamp, map: &RangeMap, committed: Lsn) -> LeaseRecord {
        let named = || self.ctx.journals.named(self.log.voters());
        let is_elastic = map.cluster_version >= ClusterVersion::ELASTIC;
        LeaseRecord {
            owner: self.ctx.env.node.0.clone(),
            lease_end: lease_end.0,
            map_version: map.version,
            voters: (!self.log.implies_voters()).then(named),
            committed_lsn: if is_elastic { committed.0 } else { 0 },
        }
    }

    pub(super) fn log_voters(&self, lsn: Lsn) {
        let named = || self.ctx.journals.named(self.log.voters());
        tracing::trace!(
            target: events::TARGET, event = "voters", stream = self.stream.0, epoch = self.log.epoch().0,
            lsn = lsn.0, current = named().current.join(",").as_str(), next = named().next.join(",").as_str()
        );
    }
}
