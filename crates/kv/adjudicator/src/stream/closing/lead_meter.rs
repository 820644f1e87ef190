//! How long it takes until the journal nodes know an entry to be committed (R16).
//!
//! A node knows it after two events: it has received an `acked` vector that says so, one way after
//! the owner sent it; and it has persisted the entry itself, one way before the owner receives the
//! reply.

use std::collections::VecDeque;

use meridian_clock::Interval;
use meridian_protocol::lead::{Lead, LeadPolicy, LeadTuner};
use meridian_protocol::replication::Replication;
use meridian_types::Lsn;
use tokio::time::Instant;

use crate::stream::replica_link::ReplicaLink;

/// Batches that are measured concurrently.
const MAX_SENT: usize = 1_024;

/// Measures one stream's batches at each journal node.
pub(crate) struct LeadMeter {
    tuner: LeadTuner,
    /// The last lsn of each batch, and when it was handed to the links. Both rise.
    sent: VecDeque<(Lsn, Instant)>,
    cursors: Vec<Cursor>,
    /// The voters whose links were distant at the last measurement.
    distant: Vec<usize>,
}

/// Up to which lsn one journal node was measured.
#[derive(Clone, Copy, Default)]
struct Cursor {
    /// By the committed position that the owner sent.
    announced: Lsn,
    /// By the entries that it has persisted.
    persisted: Lsn,
}

impl LeadMeter {
    pub(crate) fn new(policy: LeadPolicy) -> Self {
        Self {
            tuner: LeadTuner::new(policy),
            sent: VecDeque::new(),
            cursors: Vec::new(),
            distant: Vec::new(),
        }
    }

    /// A batch that ends at `lsn` is handed to the links.
    pub(crate) fn on_sent(&mut self, lsn: Lsn, at: Instant) {
        if self.sent.len() == MAX_SENT {
            self.sent.pop_front();
        }
        self.sent.push_back((lsn, at));
    }

    /// The connection to the node broke: the entries up to `last` are not measured, since the
    /// length of the break says nothing about later entries.
    pub(crate) fn skip(&mut self, journal: usize, last: Lsn) {
        if self.cursors.len() <= journal {
            self.cursors.resize(journal + 1, Cursor::default());
        }
        let cursor = &mut self.cursors[journal];
        cursor.announced = cursor.announced.max(last);
        cursor.persisted = cursor.persisted.max(last);
    }

    /// [`Self::skip`] at every node.
    pub(crate) fn skip_all(&mut self, last: Lsn) {
        for journal in 0..self.cursors.len() {
            self.skip(journal, last);
        }
    }

    /// Leaves a journal node out of the lead until it is measured again.
    pub(crate) fn forget(&mut self, journal: usize) {
        self.tuner.forget(journal);
    }

    /// A storage node reads the range through this journal node's feed.
    pub(crate) fn on_read(&mut self, journal: usize, now: Interval) {
        self.tuner.on_read(journal, now);
    }

    /// Measures the entries that became known as committed at each node since the last call.
    pub(crate) fn measure(
        &mut self,
        replication: &Replication,
        links: &[ReplicaLink],
        at: Instant,
        now: Interval,
    ) {
        self.cursors.resize(links.len(), Cursor::default());
        self.distant.clear();
        for (journal, (cursor, link)) in self.cursors.iter_mut().zip(links).enumerate() {
            if !replication.voters().contains(journal) {
                // A learner may be far behind, and commits must not wait for it.
                (cursor.announced, cursor.persisted) = (replication.last().lsn, replication.last().lsn);
                continue;
            }
            if link.is_distant() {
                self.distant.push(journal);
            }
            let one_way = link.one_way();
            let told = advance(
                &self.sent,
                &mut cursor.announced,
                replication.known_committed(journal),
            );
            if let (Some(sent), Some(one_way)) = (told, one_way) {
                let latency = at.duration_since(sent) + one_way;
                self.tuner.on_commit_known(journal, latency, now);
            }
            let matched = advance(&self.sent, &mut cursor.persisted, replication.matched(journal));
            if let (Some(sent), Some(one_way)) = (matched, one_way) {
                let latency = at.duration_since(sent).saturating_sub(one_way);
                self.tuner.on_commit_known(journal, latency, now);
            }
        }
        let done = self
            .cursors
            .iter()
            .map(|cursor| cursor.announced.min(cursor.persisted))
            .min();
        let done = done.unwrap_or_default();
        while self.sent.front().is_some_and(|(lsn, _)| *lsn <= done) {
            self.sent.pop_front();
        }
    }

    /// Whether a storage node has read the range lately through this journal node's feed.
    pub(crate) fn is_read(&self, journal: usize, now: Interval) -> bool {
        self.tuner.is_read(journal, now)
    }

    /// The lead to use now.
    pub(crate) fn lead(&mut self, now: Interval) -> Lead {
        self.tuner.lead(now)
    }

    /// The same, but the shortest unless the range is read through a distant journal node.
    pub(crate) fn lead_if_distant(&mut self, now: Interval) -> Lead {
        self.tuner
            .lead_if_distant(now, |journal| self.distant.contains(&journal))
    }

    pub(crate) fn has_distant_voter(&self) -> bool {
        !self.distant.is_empty()
    }
}

/// Moves the cursor to `to`. Returns when the first batch that it passes was sent: that batch took
/// longest.
fn advance(sent: &VecDeque<(Lsn, Instant)>, cursor: &mut Lsn, to: Lsn) -> Option<Instant> {
    let next = sent.partition_point(|(lsn, _)| lsn <= cursor);
    let first = sent.get(next).filter(|(lsn, _)| *lsn <= to)?;
    *cursor = to;
    Some(first.1)
}
