//! The end of an owner: handing over, sealing the stream, or being deposed.

use meridian_protocol::adjudication::HandedOver;
use meridian_protocol::events;
use meridian_types::{MAX_CARRIED_BARS, StreamEnd};
use tokio::time::Instant;

use super::Owner;
use crate::records;
use crate::request::wrong_epoch;
use crate::stream::lifecycle::{LastRecord, Phase};

impl Owner {
    /// Decides nothing more; [`Self::continue_release`] does the rest.
    pub(in crate::stream) fn begin_release(&mut self, last_record: LastRecord) {
        self.abort_all_pending();
        self.send_outbox();
        self.lifecycle.begin_release(last_record);
        if last_record == LastRecord::Sealed {
            // A seal that still waits at the release timeout is cancelled, and begins again.
            let limit = self.ctx.config.release_timeout() / 2;
            self.votes.begin_drain(Instant::now(), limit);
        }
    }

    /// Appends the last record behind those in flight. Returns whether it is committed.
    pub(in crate::stream) fn continue_release(&mut self) -> bool {
        let Phase::Releasing { released } = self.phase() else {
            return false;
        };
        if let Some(lsn) = released {
            return self.log.committed() >= lsn;
        }
        if self.drain_due().is_some() {
            for question in self.votes.drain(Instant::now()) {
                self.ask_home(question);
            }
        }
        // The last record waits for a late journal, so that the release can still be cancelled.
        let patience = self.ctx.config.suspect_after() / 2;
        let is_journal_late = self
            .log
            .oldest_sent_at()
            .is_some_and(|sent| sent.elapsed() > patience);
        if !is_journal_late && self.drain_due().is_none() {
            self.append_last_record();
        }
        false
    }

    /// Whether it decides nothing more, but still learns and tells the outcomes of attempts.
    pub(in crate::stream) fn is_draining(&self) -> bool {
        self.phase() == Phase::Releasing { released: None }
    }

    /// When to ask again for the outcomes that the seal waits for. With an open vote, the next
    /// streams would have to begin above its promise, up to a second ahead.
    pub(super) fn drain_due(&self) -> Option<Instant> {
        self.votes.drain_due().filter(|_| self.is_draining())
    }

    fn append_last_record(&mut self) {
        let (floor, lsn) = self.adjudication.release();
        let is_sealing = self.lifecycle.last_record() == LastRecord::Sealed;
        self.log_stopped();
        tracing::trace!(
            target: events::TARGET, event = "released", stream = self.stream.0,
            epoch = self.log.epoch().0, lsn = lsn.0, floor = floor.0, sealed = is_sealing,
            window_low = self.adjudication.window_low().0
        );
        if is_sealing {
            self.log.append(lsn, |at| records::sealed(at, floor));
        } else {
            self.log.append(lsn, |at| records::released(at, floor));
        }
        self.lifecycle.on_last_record(floor, lsn);
    }

    /// What a successor needs. The last record must be committed.
    pub(in crate::stream) fn state_to_hand_over(&self) -> HandedOver {
        assert!(
            matches!(self.phase(), Phase::Releasing { released: Some(lsn) } if lsn <= self.log.committed()),
            "a stream is handed over before its last record is committed"
        );
        HandedOver {
            locks: self.locks.hand_over(),
            grace: self.locks.grace_left(),
            acknowledged: self.log.acknowledged(),
            ..self.adjudication.hand_over(self.ctx.config.hand_over_bytes)
        }
    }

    /// How the stream ended, if it has.
    pub(in crate::stream) fn end(&self) -> Option<StreamEnd> {
        self.lifecycle.sealed().map(|(floor, last)| StreamEnd {
            floor,
            last,
            barred: self.adjudication.outcomes().barred().collect(),
        })
    }

    /// Whether the range map has room for all transactions that this stream has barred.
    pub(in crate::stream) fn may_seal(&self) -> bool {
        self.adjudication.outcomes().barred().len() <= MAX_CARRIED_BARS
    }

    /// The owner is not the owner any more. What is in flight ends as unknown; what was not decided
    /// is refused.
    pub(in crate::stream) fn stop(&mut self) {
        self.adjudication.stop();
        self.log_stopped();
        self.answers.abandon();
        self.drop_locks();
        self.abort_all_pending();
        self.send_outbox();
        self.closing.drop_waiting();
        self.refuse_unleased(wrong_epoch(None));
    }

    fn log_stopped(&self) {
        tracing::trace!(
            target: events::TARGET, event = "stopped", stream = self.stream.0, epoch = self.log.epoch().0
        );
    }
}
