//! The owner's part in closing the range (R13, R15) and in raising floors (R19).

use std::time::Duration;

use futures::FutureExt;
use meridian_protocol::closing::Closure;
use meridian_protocol::events;
use meridian_rpc::internal::{CloseThroughResponse, InFlight, RaiseFloorResponse};
use meridian_types::{Lsn, StreamId, Timestamp};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Owner;
use crate::request::CloseQuestion;
use crate::stream::calls::{self, RaisedFloor};
use crate::stream::closing::{self, WaitingRead};
use crate::stream::pending_answers::Answer;
use crate::stream::replica_link::ReplicaLink;

/// Keys in flight that one answer names at most, and their bytes.
const MAX_IN_FLIGHT: (usize, usize) = (1_024, 64 << 10);
/// The same for [`Owner::close_now`]. Each of its readers pays for the list, while all that wait
/// share the answer to a request.
const MAX_IN_FLIGHT_NOW: (usize, usize) = (32, 64 << 10);

impl Owner {
    /// R15: a read waits for the range to be closed.
    pub(super) fn close_through(
        &mut self,
        question: &CloseQuestion,
        reply: oneshot::Sender<CloseThroughResponse>,
    ) {
        self.closing.on_read_through(&question.journal);
        self.closing.on_followed(&question.follower);
        if question.journal.0.is_empty() {
            self.log.watch_all();
        }
        self.note_use(self.ctx.now());
        if let Some((read, closed_ts)) = self
            .closing
            .close_through(question, reply, &mut self.adjudication)
        {
            self.answer_read(read, closed_ts);
        }
    }

    /// R15: closes the range in the task of a reader that has applied the stream up to `applied`.
    /// `None` if the reader would have to wait.
    ///
    /// The owner's task is not woken, so nothing here may give it work. The range is therefore one
    /// that is already in use, and the reader's periodic requests (R16) keep it so.
    pub(in crate::stream) fn close_now(
        &mut self,
        through: Timestamp,
        applied: Lsn,
    ) -> Option<CloseThroughResponse> {
        if !self.closes_periodically(Instant::now()) {
            return None;
        }
        let closed_ts = self.closing.close_on_demand(&mut self.adjudication)?;
        (closed_ts.x >= through).then(|| CloseThroughResponse {
            closed: closed_ts.x.0,
            in_flight: self.in_flight(&closed_ts, applied, MAX_IN_FLIGHT_NOW),
            closure: Some(closed_ts.into()),
            ..CloseThroughResponse::default()
        })
    }

    /// Answers the reads that waited for a closed timestamp, as far as that is possible now.
    pub(in crate::stream) fn answer_waiting_reads(&mut self, at: Instant) {
        let is_serving = self.is_serving();
        let answered = self
            .closing
            .answer_waiting(at, is_serving, &mut self.adjudication);
        for read in answered.reads {
            self.answer_read(read, answered.closed_ts.clone());
        }
    }

    /// R15: closes the range periodically while it is in use.
    pub(in crate::stream) fn close_periodically(&mut self, at: Instant, links: &mut [ReplicaLink]) {
        if at >= self.closing.next_at() && self.closes_periodically(at) {
            self.closing
                .close_periodically(at, links, self.log.replication(), &mut self.adjudication);
        }
    }

    pub(in crate::stream) fn closes_periodically(&self, at: Instant) -> bool {
        self.is_serving()
            && !self.is_sealed()
            && self.is_in_use(at)
            && self.adjudication.is_deciding(self.ctx.now())
    }

    fn answer_read(&self, read: WaitingRead, closed_ts: Option<Closure>) {
        let in_flight = closed_ts
            .as_ref()
            .and_then(|closed_ts| self.in_flight(closed_ts, read.applied, MAX_IN_FLIGHT));
        let _ = read.reply.send(CloseThroughResponse {
            closed: closing::closed(closed_ts.as_ref()).0,
            in_flight,
            closure: closed_ts.map(Into::into),
            owner: self.ctx.env.node.0.clone(),
            epoch: self.log.epoch().0,
            not_owner: false,
        });
    }

    /// The keys that the records after `applied` write. A reader that has the stream up to there
    /// need not wait for the closed timestamp if it reads none of them.
    fn in_flight(&self, closed_ts: &Closure, applied: Lsn, limits: (usize, usize)) -> Option<InFlight> {
        let own = closed_ts.after.iter().find(|(stream, _)| *stream == self.stream);
        if own.is_none_or(|(_, lsn)| *lsn <= applied) {
            return None;
        }
        let (max_keys, max_bytes) = limits;
        let keys = self.adjudication.in_flight(applied, max_keys)?;
        let bytes: usize = keys.iter().map(|key| key.0.len()).sum();
        let keys = keys.into_iter().map(|key| key.0).collect();
        (bytes <= max_bytes).then_some(InFlight { keys })
    }

    /// Asks the owners of other streams to raise their floors as far as the next closed timestamp
    /// needs it.
    pub(super) fn request_floor_raises(&mut self, at: Instant) {
        let wanted = self.closing.take_wanted_raises(at, &mut self.adjudication);
        for (stream, floor) in wanted {
            let call = calls::raise_floor(self.ctx.clone(), stream, floor);
            self.calls.push(call.boxed());
        }
    }

    /// Another stream's owner has raised its floor, or has not answered.
    pub(super) fn on_floor_raised(&mut self, stream: StreamId, answer: Option<RaisedFloor>) {
        if let Some(raised) = &answer {
            self.votes.on_call_answered(stream, raised.took);
        }
        self.closing.on_raised(stream, answer, &mut self.adjudication);
    }

    /// The owner of another stream asks this one to raise its floor.
    pub(super) fn raise_floor(&mut self, floor: Timestamp, reply: oneshot::Sender<RaiseFloorResponse>) {
        let now = self.ctx.now();
        self.note_use(now);
        let allowance = self.raise_allowance();
        let Some(raised) = self.adjudication.answer_raise_floor(floor, now, allowance) else {
            return;
        };
        // A lease record that is already in flight is among the records up to `raised.lsn`.
        let lease = raised.lease.and_then(|wanted| self.lease.extend(wanted, now));
        let lsn = match lease {
            Some(lease_end) => self.append_lease(lease_end),
            None => raised.lsn,
        };
        tracing::trace!(
            target: events::TARGET, event = "raised", stream = self.stream.0, epoch = self.log.epoch().0,
            floor = raised.floor.0, lsn = lsn.0
        );
        // The other range's closed timestamps will depend on these records.
        self.log.watch_all();
        self.pending.request_check();
        let answer = RaiseFloorResponse {
            floor: raised.floor.0,
            lsn: lsn.0,
            owner: self.ctx.env.node.0.clone(),
            epoch: self.log.epoch().0,
            not_owner: false,
        };
        self.answer_at(lsn, Answer::Raised(reply, answer));
    }

    /// How far ahead of the present another owner may raise the floor: its longest lead, and the
    /// difference between the clocks.
    fn raise_allowance(&self) -> Duration {
        self.ctx.config.lead_policy().longest + self.ctx.env.clock.max_error()
    }
}
