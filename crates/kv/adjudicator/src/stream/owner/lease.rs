//! Renewing the lease, and the requests that wait for that.

use meridian_clock::Interval;
use meridian_protocol::events;
use meridian_rpc::internal::Refused;
use meridian_types::{Lsn, Timestamp};
use tokio::time::Instant;

use super::Owner;
use crate::records;
use crate::stream::pending_answers::Answer;

impl Owner {
    /// The range was used: its lease is kept, and closed timestamps are sent.
    pub(super) fn note_use(&mut self, now: Interval) {
        self.ctx.env.network.activity().note();
        self.lease.on_use(now);
    }

    pub(in crate::stream) fn is_in_use(&self, now: Instant) -> bool {
        self.lease.is_in_use(now, self.ctx.config.idle_after())
    }

    /// Renews the lease when that is due. Returns whether it did.
    pub(super) fn renew_lease(&mut self) -> bool {
        if !self.is_serving() {
            return false;
        }
        let Some(lease_end) = self.lease.renew(self.ctx.now()) else {
            return false;
        };
        self.append_lease(lease_end);
        true
    }

    /// Appends a `Lease` record; returns its lsn.
    pub(super) fn append_lease(&mut self, lease_end: Timestamp) -> Lsn {
        let map = self.ctx.map.borrow().clone();
        let lsn = self.adjudication.take_lsn();
        let record = self.lease_record(lease_end, &map, self.log.committed());
        self.log.append(lsn, |at| records::lease(at, &record));
        self.named_maps.on_appended(lsn, &map);
        self.ctx.metrics.leases.increment(1);
        self.lease.on_appended();
        self.answer_at(lsn, Answer::Lease(lease_end));
        lsn
    }

    /// A `Lease` record is committed: the owner may rely on it.
    pub(super) fn on_lease_committed(&mut self, lease_end: Timestamp) {
        tracing::trace!(
            target: events::TARGET, event = "leased", stream = self.stream.0,
            epoch = self.log.epoch().0, lease_end = lease_end.0
        );
        self.lease.on_committed();
        self.adjudication.on_lease_durable(lease_end);
        self.pending.request_check();
    }

    /// The lease was renewed: carries out the request that waited for it.
    pub(super) fn decide_waiting(&mut self) {
        if !self.is_serving() || self.unleased_work.is_none() {
            return;
        }
        let now = self.ctx.now();
        if self.adjudication.is_deciding(now)
            && let Some(work) = self.unleased_work.take()
        {
            self.carry_out(work, now);
        }
    }

    /// The lease was renewed: answers the questions that waited for it.
    pub(super) fn answer_waiting_questions(&mut self) {
        if self.unleased_questions.is_empty() || !self.adjudication.is_deciding(self.ctx.now()) {
            return;
        }
        for question in std::mem::take(&mut self.unleased_questions) {
            self.on_question(question);
        }
    }

    /// Sends away the requests that wait until the lease is renewed.
    pub(super) fn refuse_unleased(&mut self, refused: Refused) {
        if let Some(work) = self.unleased_work.take() {
            work.refuse(refused);
        }
        for question in self.unleased_questions.drain(..) {
            question.not_owner(self.stream.0, None);
        }
    }
}
