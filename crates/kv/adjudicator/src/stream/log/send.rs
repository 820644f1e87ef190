//! Sending the owner's records to the journal nodes.
//!
//! Appends are pipelined: every node gets each batch immediately. Waiting for earlier appends adds
//! latency and no throughput. If the node beyond the majority got fewer appends, commits would wait
//! whenever another stalls.

use std::collections::VecDeque;

use meridian_protocol::replication::Outgoing;
use meridian_rpc::internal::{self, AppendRequest, Entry, ReplicaPosition};
use meridian_types::{DiskId, LogBase, Lsn};
use tokio::time::Instant;

use super::OwnerLog;
use super::tail::count_within;
use crate::registry::LinkMessage;
use crate::stream::replica_link::{ReplicaLink, SentAppend};

/// Entries of one append.
const MAX_BATCH_ENTRIES: usize = 1_024;

impl OwnerLog {
    /// Notes that everything appended so far is sent now. Returns the last lsn if that is a new
    /// batch.
    pub(in crate::stream) fn begin_batch(&mut self, now: Instant) -> Option<Lsn> {
        let last = self.replication.last().lsn;
        self.in_flight.on_sent(last, now).then_some(last)
    }

    /// Sends each journal node what it lacks, as far as its connection has room, and then the
    /// newest closed timestamp.
    ///
    /// R15: an empty append announces commits. If nothing can wait for them at that node, and it
    /// `may_lag` at the commit that it knows, they are left to the next append with entries or the
    /// next periodic announcement.
    pub(in crate::stream) fn send(
        &mut self,
        links: &mut [ReplicaLink],
        now: Instant,
        may_lag: impl Fn(usize, Lsn) -> bool,
    ) {
        for (replica, link) in links.iter_mut().enumerate() {
            if !self.replication.is_replica(replica) {
                continue;
            }
            let known = self.replication.known_committed(replica);
            let is_due = std::mem::take(&mut link.is_announcement_due)
                || known < self.watched
                || !may_lag(replica, known);
            let mut announces = is_due && known < self.replication.last().lsn;
            while (announces || !self.replication.has_sent_all(replica))
                && self.send_append(replica, link, now)
            {
                // Every append announces all commits so far.
                announces = false;
            }
            link.send_closed_ts(now);
        }
    }

    /// Drops the entries from memory that no replica needs any more.
    pub(in crate::stream) fn trim_tail(&mut self) {
        self.tail
            .trim(self.replication.lowest_needed(), self.replication.committed());
    }

    /// Sends one append to a replica; `false` when there is nothing to send, or no room.
    fn send_append(&mut self, replica: usize, link: &mut ReplicaLink, now: Instant) -> bool {
        let Some(first) = self.replication.next_entry(replica) else {
            return false;
        };
        let last = self.replication.last().lsn;
        let max_bytes = self.ctx.config.append_batch_bytes;
        let count = self.tail.count_from(first, max_bytes).min(MAX_BATCH_ENTRIES);
        if first <= last && count == 0 {
            // Too old for the tail: `catch_up` reads it back from another node.
            return false;
        }
        let Some(permit) = link.reserve(now) else {
            return false;
        };
        let Some(outgoing) = self.replication.next_to_send(replica, count) else {
            return false;
        };
        let entries = self
            .tail
            .iter_from(outgoing.first)
            .take(outgoing.count())
            .cloned()
            .collect();
        permit.send(LinkMessage::Append(self.request(replica, &outgoing, entries)));
        link.on_append_sent(self.sent(&outgoing, now));
        true
    }

    /// Older entries were read for a replica: sends those that it needs next. If every journal node
    /// has trimmed them, the replica begins later in the log.
    pub(in crate::stream) fn send_fetched(
        &mut self,
        replica: usize,
        link: &mut ReplicaLink,
        entries: Vec<Entry>,
        trimmed: Option<LogBase>,
    ) {
        if let Some(base) = trimmed {
            self.begin_at(base);
        }
        let Some(next) = self.replication.next_entry(replica) else {
            return;
        };
        let mut wanted: VecDeque<Entry> = entries
            .into_iter()
            .skip_while(|entry| entry.lsn < next.0)
            .collect();
        let now = Instant::now();
        // A probe does not advance the next entry, so nothing follows it.
        while let Some(first) = wanted.front().map(|entry| Lsn(entry.lsn))
            && self.replication.next_entry(replica) == Some(first)
        {
            let count = count_within(wanted.iter(), self.ctx.config.append_batch_bytes);
            let Some(permit) = link.reserve(now) else {
                return;
            };
            let Some(outgoing) = self.replication.next_to_send(replica, count) else {
                return;
            };
            let entries = wanted.drain(..count).take(outgoing.count()).collect();
            permit.send(LinkMessage::Append(self.request(replica, &outgoing, entries)));
            link.on_append_sent(self.sent(&outgoing, now));
        }
    }

    fn sent(&self, outgoing: &Outgoing, at: Instant) -> SentAppend {
        SentAppend {
            epoch: self.replication.epoch(),
            prev: outgoing.prev,
            is_empty: outgoing.count() == 0,
            at,
        }
    }

    fn request(&self, to: usize, outgoing: &Outgoing, entries: Vec<Entry>) -> AppendRequest {
        let voters = self.replication.voters();
        // A learner needs its own position to notice that its disk is an older copy.
        let learner = (!voters.contains(to)).then_some(to);
        let is_implied = learner.is_none() && self.implies_voters();
        let mask = |set: &[usize]| {
            let indices = voters.all().enumerate().filter(|(_, voter)| set.contains(voter));
            indices.fold(0_u64, |mask, (index, _)| mask | (1 << index))
        };
        let position = |replica: usize| ReplicaPosition {
            node: self
                .names
                .get(&replica)
                .map(|name| name.0.clone())
                .unwrap_or_default(),
            lsn: self.replication.matched(replica).0,
        };
        AppendRequest {
            stream: self.stream.0,
            epoch: self.replication.epoch().0,
            prev: Some(outgoing.prev.into()),
            entries,
            acked: voters.all().chain(learner).map(position).collect(),
            rejoin_disk_id: outgoing.rejoin.map(DiskId::to_bytes).unwrap_or_default(),
            base: self
                .base
                .filter(|base| base.position == outgoing.prev)
                .map(internal::LogBase::from),
            voters: if is_implied { 0 } else { mask(voters.current()) },
            next_voters: mask(voters.next()),
        }
    }
}
