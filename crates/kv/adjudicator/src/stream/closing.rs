//! Closed timestamps (R13): how far ahead to close the range, when, and for which readers.
//!
//! The owner passes in its adjudication, which knows how far the range may be closed. This part
//! returns the answers that are due and the streams to ask for a higher floor; the owner sends
//! them.

mod lead_meter;
mod raises;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_clock::Interval;
use meridian_protocol::adjudication::Adjudication;
use meridian_protocol::closing::Closure;
use meridian_protocol::events;
use meridian_protocol::idle_lead::IdleLead;
use meridian_protocol::lead::Lead;
use meridian_protocol::replication::Replication;
use meridian_rpc::internal::{self, CloseThroughResponse};
use meridian_types::{Lsn, NodeName, StreamId, Timestamp};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::calls::RaisedFloor;
use super::replica_link::ReplicaLink;
use crate::config;
use crate::context::Context;
use crate::request::CloseQuestion;
use lead_meter::LeadMeter;
use raises::FloorRaises;

/// Reads that may wait while something holds the closed timestamp back.
const MAX_WAITING_READS: usize = 1_024;
/// How long they wait before the answer says how far the range is closed.
const READ_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a journal node counts as followed by watches after they have said so.
const FOLLOWED_FOR: Duration = Duration::from_secs(3);
/// The same after a storage node's request. A reader of recent writes then finds them applied,
/// while a job that reads once a second adds a message to few commits.
const FOLLOWED_AFTER_READ: Duration = Duration::from_millis(25);

/// The closed timestamps of one range.
pub(super) struct Closing {
    ctx: Arc<Context>,
    stream: StreamId,
    lead_meter: LeadMeter,
    /// Until when each journal node learns of every commit at once, for watches or busy readers.
    followed: BTreeMap<usize, Timestamp>,
    /// The last own entry for which a reader may hold a closed timestamp back (R14).
    awaited: Lsn,
    /// How far past the present to close on demand while the range is not written.
    idle_lead: IdleLead,
    /// How far ahead of the present the range was last closed.
    last_lead: Duration,
    /// Reads that wait while an open prepare or another stream holds the closed timestamp back.
    waiting_reads: Vec<WaitingRead>,
    /// Something that held the closed timestamp back is gone since the waiting reads were checked.
    is_released: bool,
    raises: FloorRaises,
    last: Option<internal::Closure>,
    next_at: Instant,
    /// When a closed timestamp is next sent to every journal node, and not only to those through
    /// which the range is read.
    next_for_all_at: Instant,
}

/// A reader that wants the range to be closed through a timestamp.
pub(super) struct WaitingRead {
    through: Timestamp,
    /// The last entry of the stream that the reader has applied.
    pub(super) applied: Lsn,
    until: Instant,
    pub(super) reply: oneshot::Sender<CloseThroughResponse>,
}

/// Reads to answer now, with the newest closed timestamp.
#[derive(Default)]
pub(super) struct AnsweredReads {
    pub(super) reads: Vec<WaitingRead>,
    pub(super) closed_ts: Option<Closure>,
}

impl Closing {
    pub(super) fn new(ctx: Arc<Context>, stream: StreamId, now: Interval) -> Self {
        let began = Instant::now();
        Self {
            lead_meter: LeadMeter::new(ctx.config.lead_policy()),
            followed: BTreeMap::new(),
            awaited: Lsn(0),
            ctx,
            stream,
            idle_lead: IdleLead::new(now),
            last_lead: Duration::ZERO,
            waiting_reads: Vec::new(),
            is_released: false,
            raises: FloorRaises::default(),
            last: None,
            next_at: began,
            next_for_all_at: began,
        }
    }

    /// The lead, unless it is measured (R16).
    fn fixed_lead(&self) -> Option<Duration> {
        match self.ctx.config.lead {
            config::Lead::BY_REGIONS => {
                let is_measured = self.lead_meter.has_distant_voter()
                    && self.ctx.has_several_regions.load(Ordering::Relaxed);
                (!is_measured).then_some(Duration::ZERO)
            }
            config::Lead::Auto { .. } => None,
            config::Lead::Fixed { ms } => Some(Duration::from_millis(ms)),
        }
    }

    /// How far ahead of the present to commit and to close (R2, R13, R16).
    pub(super) fn lead(&mut self, now: Interval) -> Lead {
        let lead = match self.fixed_lead() {
            Some(lead) => self.ctx.config.lead_policy().fixed(lead),
            None if self.ctx.config.lead == config::Lead::BY_REGIONS => self.lead_meter.lead_if_distant(now),
            None => self.lead_meter.lead(now),
        };
        self.last_lead = lead.close;
        lead
    }

    /// How far ahead of the present the range was last closed.
    pub(super) fn last_lead(&self) -> Duration {
        self.last_lead
    }

    /// The last closed timestamp that was sent to the journal nodes.
    pub(super) fn last(&self) -> Option<&internal::Closure> {
        self.last.as_ref()
    }

    /// When the range is next closed periodically.
    pub(super) fn next_at(&self) -> Instant {
        self.next_at
    }

    /// When the next waiting read or call to another stream is due.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let reads = self.waiting_reads.iter().map(|read| read.until).min();
        reads.into_iter().chain(self.raises.next_due()).min()
    }

    /// A transaction that writes the range was decided, or voted on.
    pub(super) fn on_write(&mut self, now: Interval) {
        self.idle_lead.on_write(now);
    }

    /// A batch of records that ends at `last` is sent now.
    pub(super) fn on_batch_sent(&mut self, last: Lsn, now: Instant) {
        self.lead_meter.on_sent(last, now);
    }

    /// The connection to a journal node broke: the batches that were sent to it do not count as
    /// measurements.
    pub(super) fn skip_batches(&mut self, journal: usize, last: Lsn) {
        self.lead_meter.skip(journal, last);
    }

    /// [`Self::skip_batches`] for every journal node.
    pub(super) fn skip_all_batches(&mut self, last: Lsn) {
        self.lead_meter.skip_all(last);
    }

    /// Measures how long the journal nodes take to know a commit.
    pub(super) fn measure(
        &mut self,
        replication: &Replication,
        links: &[ReplicaLink],
        at: Instant,
        now: Interval,
    ) {
        self.lead_meter.measure(replication, links, at, now);
        // The readers of a slow journal node must not make the commits of all others wait (R41).
        for node in self.ctx.env.network.links().slow_nodes() {
            if let Some(journal) = self.ctx.journals.find(&node.0) {
                self.lead_meter.forget(journal);
            }
        }
    }

    /// A storage node reads the range through this journal node's feed.
    pub(super) fn on_read_through(&mut self, journal: &NodeName) {
        if let Some(journal) = self.ctx.journals.find(&journal.0) {
            self.lead_meter.on_read(journal, self.ctx.now());
            self.follow(journal, FOLLOWED_AFTER_READ);
        }
    }

    /// Watches follow this journal node. The lead stays as it is: no commit waits for a watch.
    pub(super) fn on_followed(&mut self, journal: &NodeName) {
        if !journal.0.is_empty()
            && let Some(journal) = self.ctx.journals.find(&journal.0)
        {
            self.follow(journal, FOLLOWED_FOR);
        }
    }

    fn follow(&mut self, journal: usize, length: Duration) {
        let until = self.followed.entry(journal).or_default();
        *until = self.ctx.now().latest.saturating_add(length).max(*until);
    }

    /// Notes a closed timestamp that leaves for readers who may lack its entries.
    fn on_sent(&mut self, closed_ts: Option<&Closure>) {
        let mut after = closed_ts.into_iter().flat_map(|closed_ts| &closed_ts.after);
        if let Some((_, lsn)) = after.find(|(stream, _)| *stream == self.stream) {
            self.awaited = self.awaited.max(*lsn);
        }
    }

    /// Whether a journal node may learn late of the commits after `known`: no closed timestamp of
    /// its readers needs them, it is not followed, and the lead does not depend on that time.
    pub(super) fn may_lag(&self, journal: usize, known: Lsn, now: Interval) -> bool {
        self.fixed_lead().is_some()
            && (known >= self.awaited || !self.lead_meter.is_read(journal, now))
            && self
                .followed
                .get(&journal)
                .is_none_or(|until| *until < now.latest)
    }

    /// Something that held the closed timestamp back is gone: the waiting reads are checked with
    /// the end of this step.
    pub(super) fn on_released(&mut self) {
        self.is_released = true;
    }

    /// R15: closes as far as possible for a read. Returns nothing if the read has to wait, because
    /// something other than the clock holds the closed timestamp back; that does not take long.
    pub(super) fn close_through(
        &mut self,
        question: &CloseQuestion,
        reply: oneshot::Sender<CloseThroughResponse>,
        adjudication: &mut Adjudication,
    ) -> Option<(WaitingRead, Option<Closure>)> {
        let through = question.at;
        let closed_ts = self.close_on_demand(adjudication);
        self.on_sent(closed_ts.as_ref());
        let waits = closed(closed_ts.as_ref()) < through
            && self.is_held_back(through, adjudication)
            && self.waiting_reads.len() < MAX_WAITING_READS;
        let read = WaitingRead {
            through,
            applied: question.applied,
            until: Instant::now() + READ_TIMEOUT,
            reply,
        };
        if waits {
            self.waiting_reads.push(read);
            return None;
        }
        Some((read, closed_ts))
    }

    /// Whether an open prepare or another stream's floor keeps the range from being closed through
    /// this timestamp.
    fn is_held_back(&mut self, through: Timestamp, adjudication: &Adjudication) -> bool {
        let now = self.ctx.now();
        let lead = self.lead(now).close;
        adjudication.lowest_open().is_some_and(|lower| lower <= through)
            || !adjudication.wanted_raises(now, lead).is_empty()
    }

    /// The waiting reads to answer now: the range is closed for them, or they have waited for long
    /// enough. Only an owner that serves answers any.
    pub(super) fn answer_waiting(
        &mut self,
        at: Instant,
        is_serving: bool,
        adjudication: &mut Adjudication,
    ) -> AnsweredReads {
        let is_released = std::mem::take(&mut self.is_released);
        let is_due = is_released || self.waiting_reads.iter().any(|read| read.until <= at);
        if self.waiting_reads.is_empty() || !is_serving || !is_due {
            return AnsweredReads::default();
        }
        let closed_ts = self.close_on_demand(adjudication);
        self.on_sent(closed_ts.as_ref());
        let closed = closed(closed_ts.as_ref());
        let (reads, waiting) = std::mem::take(&mut self.waiting_reads)
            .into_iter()
            .partition(|read| read.through <= closed || read.until <= at);
        self.waiting_reads = waiting;
        AnsweredReads { reads, closed_ts }
    }

    /// The owner stops: the waiting reads get no answer and ask again.
    pub(super) fn drop_waiting(&mut self) {
        self.waiting_reads.clear();
    }

    /// R15: closes the range, once [`Self::next_at`] has come. Journal nodes through which no
    /// storage node reads it receive closed timestamps less often.
    pub(super) fn close_periodically(
        &mut self,
        at: Instant,
        links: &mut [ReplicaLink],
        replication: &Replication,
        adjudication: &mut Adjudication,
    ) {
        let is_for_all = at >= self.next_for_all_at;
        if is_for_all {
            self.next_for_all_at = self.ctx.next_tick(self.ctx.config.closed_interval());
            for link in &mut *links {
                link.is_announcement_due = true;
            }
        }
        let now = self.ctx.now();
        let lead = self.lead(now);
        let Some(closed_ts) = self.close(now, lead.close, adjudication) else {
            return;
        };
        self.on_sent(Some(&closed_ts));
        let closed_ts = internal::Closure::from(closed_ts);
        for (journal, link) in links.iter_mut().enumerate() {
            if replication.is_replica(journal) && (is_for_all || self.lead_meter.is_read(journal, now)) {
                link.closed_ts = Some(closed_ts.clone());
            }
        }
        self.last = Some(closed_ts);
        self.next_at = self.ctx.next_tick(lead.interval);
    }

    /// Closes for a reader, further ahead while the range is not written. The journal nodes learn
    /// of it with the next periodic closed timestamp.
    pub(super) fn close_on_demand(&mut self, adjudication: &mut Adjudication) -> Option<Closure> {
        let now = self.ctx.now();
        let lead = self.lead(now).close;
        let ahead = self.idle_lead.on_request(now);
        self.close(now, lead.max(ahead), adjudication)
    }

    /// Closes as far as the adjudication allows now.
    fn close(&mut self, now: Interval, lead: Duration, adjudication: &mut Adjudication) -> Option<Closure> {
        let closed_ts = adjudication.close(now, lead)?;
        tracing::trace!(
            target: events::TARGET, event = "closed", stream = self.stream.0, range = closed_ts.range.0,
            epoch = closed_ts.epoch.0, x = closed_ts.x.0, after = ?closed_ts.after
        );
        Some(closed_ts)
    }

    /// The streams whose owners are to be asked now to raise their floors, and how far (R19).
    pub(super) fn take_wanted_raises(
        &mut self,
        at: Instant,
        adjudication: &mut Adjudication,
    ) -> Vec<(StreamId, Timestamp)> {
        self.raises.forget_due(at);
        let now = self.ctx.now();
        let lead = self.lead(now).close;
        let mut wanted = adjudication.wanted_raises(now, lead);
        wanted.retain(|(stream, _)| {
            if let Some(retired) = self.ctx.map.borrow().reshaping.retired.get(stream) {
                // It was merged or split in the meantime, and commits nothing any more.
                adjudication.on_raised(*stream, Timestamp::MAX, retired.last);
                self.is_released = true;
                return false;
            }
            self.raises.begin(*stream)
        });
        wanted
    }

    /// The range is not closed periodically now, so no stream needs to be asked again.
    pub(super) fn forget_raises(&mut self) {
        self.raises.forget_answered();
    }

    /// Another stream's owner has raised its floor, or has not answered.
    pub(super) fn on_raised(
        &mut self,
        stream: StreamId,
        answer: Option<RaisedFloor>,
        adjudication: &mut Adjudication,
    ) {
        let pause = answer.map(|raised| {
            adjudication.on_raised(stream, raised.floor, raised.lsn);
            self.is_released = true;
            // Later closed timestamps need a higher floor, so ask whenever the range is closed.
            self.ctx.config.closed_interval() / 2
        });
        self.raises.end(stream, pause);
    }
}

/// The timestamp of a `Closure`; zero without one.
pub(super) fn closed(closed_ts: Option<&Closure>) -> Timestamp {
    closed_ts.map_or(Timestamp::ZERO, |closed_ts| closed_ts.x)
}
