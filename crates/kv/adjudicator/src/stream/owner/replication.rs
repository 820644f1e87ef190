//! What the owner does when it sends its log, and when journal nodes answer.

use meridian_protocol::replication::Standing;
use meridian_rpc::internal::AppendReply;
use meridian_types::Lsn;
use tokio::time::Instant;

use super::Owner;
use crate::config::LONGEST_LEASE;
use crate::stream::replica_link::ReplicaLink;

impl Owner {
    /// Hands everything to the links that there is to send and room for.
    pub(in crate::stream) fn send_log(&mut self, links: &mut [ReplicaLink]) {
        let now = Instant::now();
        if let Some(last) = self.log.begin_batch(now) {
            self.closing.on_batch_sent(last, now);
        }
        // If the range is not closed periodically, there is no later announcement.
        let (is_closing, time) = (self.closes_periodically(now), self.ctx.now());
        let may_lag = |journal, known| is_closing && self.closing.may_lag(journal, known, time);
        self.log.send(links, now, may_lag);
        let commit = self.log.last_commit_time();
        let is_near = |voter: usize| links.get(voter).is_some_and(|link| link.is_near(commit));
        self.are_journals_near = self.log.voters().all().all(is_near);
        self.closing.measure(self.log.replication(), links, now, time);
        self.log.trim_tail();
    }

    /// A connection opened: whatever was in flight on the old one is sent again, and the last
    /// closed timestamp too.
    pub(in crate::stream) fn on_connected(&mut self, replica: usize, link: &mut ReplicaLink) {
        self.log.on_disconnected(replica);
        self.closing.skip_batches(replica, self.log.last().lsn);
        link.closed_ts = self.closing.last().cloned();
    }

    /// A journal node's replies to appends, in their order.
    pub(in crate::stream) fn on_replies(
        &mut self,
        replica: usize,
        link: &mut ReplicaLink,
        replies: Vec<AppendReply>,
    ) {
        let now = Instant::now();
        for reply in replies {
            let progress = self.log.on_reply(replica, link, reply, now);
            if let Some(committed) = progress.committed {
                self.on_committed(committed);
            }
            if progress.is_refused {
                self.check_standing();
            }
        }
        if let Some(took) = link.measured.take() {
            self.ctx.round_trips.note(replica, took);
        }
    }

    /// Fences again or steps down if the journal nodes do not all accept this owner.
    pub(super) fn check_standing(&mut self) {
        let epoch = self.log.epoch();
        match self.log.standing() {
            Standing::Accepted => {}
            Standing::FenceAnew { above } => {
                if self.lifecycle.on_not_accepted() {
                    tracing::info!(stream = %self.stream, %epoch, %above, "not accepted by all journal nodes");
                }
            }
            Standing::Deposed { by } => {
                tracing::warn!(stream = %self.stream, %epoch, %by, "deposed");
                self.lifecycle.depose();
            }
        }
    }

    /// Removes the committed batches from what is in flight, and keeps the lease long enough for
    /// the journal's latency.
    pub(super) fn settle_batches(&mut self, committed: Lsn) {
        let slowest = self.log.on_committed(committed);
        // At least 4 round trips to the quorum. Otherwise every lease could end before its record
        // is durable.
        let length = self.ctx.config.lease().length;
        self.lease
            .set_length(length.max((slowest * 4).min(LONGEST_LEASE)));
    }
}
