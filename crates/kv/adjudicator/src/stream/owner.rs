//! The owner of a stream in one epoch: it decides what commits in the stream's range.
//!
//! The owner consists of parts that do not depend on each other. It passes inputs to them, and
//! carries out what they return: it appends records, sends messages and answers requests. The order
//! matters: a record is appended before its answer waits for it, and a floor rises before a closed
//! timestamp relies on it.
//!
//! | part | holds |
//! |---|---|
//! | [`Adjudication`] | the rules: which transactions commit, and when |
//! | [`OwnerLog`] | the records, and how far they are replicated |
//! | [`PendingAnswers`] | answers that wait for records |
//! | [`LockTable`], [`ParkedRequests`] | locks and turns, and the requests that wait for them |
//! | [`Lifecycle`], [`LeaseKeeper`] | the phase, and the lease |
//! | [`JournalMove`] | which journal nodes get the log, and which are to vote |
//! | [`Closing`] | how far the range is closed, and the reads that wait for that |
//! | [`PendingCommits`], [`OpenVotes`] | commits across ranges: as their home, and as a participant |
//! | [`ParkedCommits`] | requests with additions that wait for votes or outcomes |
//!
//! Nothing here awaits. The task drives the owner: it hands over each event, calls
//! [`Owner::advance`], and then has everything sent.

mod answers;
mod closing;
mod commit;
mod home;
mod inherited_bars;
mod lease;
mod lock_events;
mod locks;
mod open;
mod outcomes;
mod participant;
mod peers;
mod questions;
mod range_map;
mod release;
mod replication;
mod status;
mod voters;
mod waits;

use std::sync::Arc;
use std::time::Duration;

use meridian_protocol::adjudication::Adjudication;
use meridian_protocol::locks::LockTable;
use meridian_rpc::internal::ExchangeMessage;
use meridian_types::{Epoch, NodeName, RangeMap, RangeMapEntry, StreamId, limits};
use tokio::time::Instant;

use super::calls::PendingCalls;
use super::closing::Closing;
use super::cross::{NamedMaps, OpenVotes, ParkedCommits, PendingCommits};
use super::lifecycle::{InheritedBars, JournalMove, LeaseKeeper, Lifecycle, Phase};
use super::log::OwnerLog;
use super::parked::ParkedRequests;
use super::pending_answers::PendingAnswers;
use super::replica_link::ReplicaLink;
use crate::context::Context;
use crate::request::{Question, Work};

/// Added to waits for a clock's reading: a timer that fires too early would fire again and again.
const TIMER_GRANULARITY: Duration = Duration::from_millis(1);
/// How often old outcomes are forgotten.
const FORGET_INTERVAL: Duration = Duration::from_secs(1);

/// The owner of one stream.
pub(super) struct Owner {
    ctx: Arc<Context>,
    stream: StreamId,
    range: RangeMapEntry,
    /// Of the meta stream: the newest map in its log, committed or not.
    map: Option<RangeMap>,
    adjudication: Adjudication,
    log: OwnerLog,
    answers: PendingAnswers,
    locks: LockTable,
    parked: ParkedRequests,
    lifecycle: Lifecycle,
    moving: JournalMove,
    lease: LeaseKeeper,
    /// The commit or lock request that was read when the lease had run out. Later ones stay in the
    /// stream's queue.
    unleased_work: Option<Work>,
    /// The questions that wait until the lease is renewed.
    unleased_questions: Vec<Question>,
    closing: Closing,
    pending: PendingCommits,
    votes: OpenVotes,
    parked_commits: ParkedCommits,
    named_maps: NamedMaps,
    inherited_bars: Option<InheritedBars>,
    /// Calls to other adjudicators that are under way.
    calls: PendingCalls,
    /// Messages to other adjudicators that leave with the end of this step.
    outbox: Vec<(NodeName, ExchangeMessage)>,
    /// What was done in this step and not sent yet: the points at which tests stop a process.
    unsent: Vec<&'static str>,
    next_forgetting: Instant,
    /// No journal node is so far away that an early decision would shorten a commit. Owners
    /// then leave it out, because it costs two more messages.
    are_journals_near: bool,
}

impl Owner {
    pub(super) fn phase(&self) -> Phase {
        self.lifecycle.phase()
    }

    pub(super) fn is_serving(&self) -> bool {
        self.lifecycle.is_serving()
    }

    pub(super) fn epoch(&self) -> Epoch {
        self.log.epoch()
    }

    pub(super) fn log(&self) -> &OwnerLog {
        &self.log
    }

    pub(super) fn log_mut(&mut self) -> &mut OwnerLog {
        &mut self.log
    }

    pub(super) fn lifecycle(&mut self) -> &mut Lifecycle {
        &mut self.lifecycle
    }

    pub(super) fn calls(&mut self) -> &mut PendingCalls {
        &mut self.calls
    }

    /// The nodes that may own the range, the preferred one first.
    pub(super) fn candidates(&self) -> &[NodeName] {
        &self.range.candidates
    }

    pub(super) fn set_candidates(&mut self, candidates: Vec<NodeName>) {
        self.range.candidates = candidates;
    }

    /// Does everything that follows from the new state after a batch of events. What has to be sent
    /// is ready then.
    pub(super) fn advance(&mut self, at: Instant, links: &mut [ReplicaLink]) {
        if self.renew_lease() {
            self.note_unsent("adjudicator: lease renewed");
        }
        self.continue_move(at);
        self.decide_waiting();
        self.end_stalled_waits();
        self.advance_attempts(at);
        self.advance_locks(at);
        self.answer_waiting_questions();
        self.close_periodically(at, links);
        self.answer_waiting_reads(at);
        self.forget_old_outcomes(at);
        self.adopt_inherited_bars();
    }

    /// When something is due that no event announces. `may_fence`: no fence or takeover is under
    /// way.
    pub(super) fn next_due(&self, at: Instant, may_fence: bool) -> Option<Instant> {
        // Rounded up to the timer's granularity: otherwise the timer would fire too early, again
        // and again.
        let stalls_at = self.stalls_at().map(|due| due + TIMER_GRANULARITY);
        let stall = match self.phase() {
            Phase::Serving => stalls_at.filter(|_| self.has_waiting()),
            // From then on requests are read, to be refused.
            Phase::Reopening { .. } => stalls_at.filter(|due| *due > at),
            _ => None,
        };
        let renewal = self.lease.renewal_due().filter(|_| self.is_serving());
        let due = [
            self.lifecycle.fence_due().filter(|_| may_fence),
            self.closes_periodically(at).then(|| self.closing.next_at()),
            stall,
            renewal.map(|due| at + due.since(self.ctx.now().latest) + TIMER_GRANULARITY),
            self.attempts_due(at),
            self.locks_due(),
            self.moving.next_due(),
        ];
        due.into_iter().flatten().min()
    }

    /// Posts a message that leaves with the end of this step.
    fn post(&mut self, node: &NodeName, message: ExchangeMessage) {
        self.outbox.push((node.clone(), message));
    }

    /// Sends the posted messages.
    pub(super) fn send_outbox(&mut self) {
        for (node, message) in std::mem::take(&mut self.outbox) {
            self.ctx.exchange.send(&node, message);
        }
    }

    /// Notes something that other nodes learn of with the end of this step, not before: tests may
    /// stop the process there.
    pub(super) fn note_unsent(&mut self, what: &'static str) {
        if !self.unsent.contains(&what) {
            self.unsent.push(what);
        }
    }

    pub(super) fn take_unsent(&mut self) -> Vec<&'static str> {
        std::mem::take(&mut self.unsent)
    }

    /// Forgets outcomes that are older than they have to be answerable.
    fn forget_old_outcomes(&mut self, at: Instant) {
        if at < self.next_forgetting || !self.is_serving() {
            return;
        }
        self.next_forgetting = at + FORGET_INTERVAL;
        let cutoff = self.ctx.now().earliest.saturating_sub(limits::OUTCOME_RETENTION);
        self.adjudication.forget_outcomes_before(cutoff);
    }
}
