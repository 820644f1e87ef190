//! Handing the stream over, as the range map asks for it: to another owner, or to other streams.
//!
//! A stream whose log holds `Sealed` still has an owner: it answers for the stream's transactions,
//! and reports the end to the meta stream until the map says that the stream is retired. An owner
//! that shuts down hands over in the same way, to the first other candidate that accepts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use meridian_protocol::adjudication::HandedOver;
use meridian_rpc::internal::HandOverAnswer;
use meridian_types::{Epoch, NodeName, Position, StreamId};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Role, Task};
use crate::request::KnownOwner;
use crate::stream::lifecycle::{Goal, LastRecord, Transfer};
use crate::stream::{calls, map_reports};
use crate::takeover;

/// How long a candidate may take to accept a stream if there are others to try.
const CANDIDATE_TIMEOUT: Duration = Duration::from_secs(1);

impl Task {
    /// The range map changed.
    pub(super) fn on_map(&mut self) {
        self.handover.request_end_check();
        let (range, _) = self.ctx.range(self.stream);
        let Some(range) = range else { return };
        let first = range.candidates.first();
        let is_first = first.is_some_and(|first| *first == self.ctx.env.node);
        let is_to_end = self.is_to_end();
        self.handover.watch_end(is_to_end, Instant::now());
        let starts_move = self.starts_journal_move();
        match &mut self.role {
            Role::Owner(owner) => {
                owner.follow_journal_group();
                if first != owner.candidates().first() || self.ctx.is_drained() {
                    // The move begins as soon as that node is ready.
                    self.placement.request_move(Instant::now());
                }
                owner.set_candidates(range.candidates);
            }
            // Only an owner can end the stream, or move it to another journal group.
            Role::Standby if (is_first && is_to_end) || starts_move => self.begin_takeover(),
            Role::Standby | Role::Recovering => {}
        }
    }

    /// Whether the stream is to move to another journal group, and this node is the first to see to
    /// it that it has an owner.
    fn starts_journal_move(&self) -> bool {
        let is_moving = self.ctx.map.borrow().journal.moves.contains_key(&self.stream);
        let must_wait =
            self.release_until.is_some() || self.handover.waits_for_successor() || self.is_ahead();
        is_moving && !must_wait && self.ctx.rank(self.stream) == Some(0)
    }

    /// Takes over a stream that is to end if it has no owner: the one that was to end it, or to
    /// report the end, may have died, and no client may use the stream.
    fn check_end(&mut self, at: Instant) {
        if !self.handover.is_end_check_due(at) {
            return;
        }
        let is_to_end = self.is_to_end();
        self.handover.watch_end(is_to_end, at);
        let map = self.ctx.map.borrow().clone();
        let first = map.candidates(self.stream).into_iter().next();
        let is_first = first.is_some_and(|first| first == self.ctx.env.node);
        let may_take_over = is_to_end && self.release_until.is_none();
        if is_first && may_take_over && matches!(self.role, Role::Standby) {
            self.begin_takeover();
        }
    }

    /// Whether the map waits for the stream's end.
    fn is_to_end(&self) -> bool {
        let map = self.ctx.map.borrow();
        let pending = map.pending_of(self.stream);
        pending.is_some_and(|pending| !pending.sealed.contains_key(&self.stream))
    }

    /// Begins or continues the handover that is wanted.
    pub(super) fn continue_handover(&mut self, at: Instant) {
        self.check_end(at);
        self.begin_seal_if_wanted();
        let Role::Owner(owner) = &mut self.role else {
            self.handover.on_not_owner();
            return;
        };
        let goal = self.handover.goal().cloned();
        let Some(goal) = goal.filter(|_| self.release_until.is_none()) else {
            return;
        };
        let Some(deadline) = self.handover.deadline() else {
            if owner.is_serving() {
                let last_record = match goal {
                    Goal::Move(_) => LastRecord::Released,
                    Goal::Seal => LastRecord::Sealed,
                };
                tracing::info!(stream = %self.stream, seals = goal == Goal::Seal, "handing over");
                owner.begin_release(last_record);
                self.handover.set_deadline(at + self.ctx.config.release_timeout());
                self.continue_handover(at);
            }
            return;
        };
        if owner.continue_release() {
            self.on_last_record_committed(goal);
            return;
        }
        owner.send_log(&mut self.links);
        if at < deadline {
            return;
        }
        if owner.lifecycle().cancel_release() {
            tracing::warn!(stream = %self.stream, "not handed over: the journal does not answer");
            self.handover.cancel();
        } else if !owner.log().can_commit() {
            // The last record cannot commit, and the owner does not fence again for it. The next
            // owner finds out whether it is in the log.
            tracing::warn!(stream = %self.stream, "not handed over: no majority of the journal nodes accepts the last record");
            owner.lifecycle().depose();
        } else {
            // The last record is in flight: the handover cannot be cancelled any more.
            self.handover.set_deadline(at + self.ctx.config.release_timeout());
        }
    }

    fn on_last_record_committed(&mut self, goal: Goal) {
        let Role::Owner(owner) = &mut self.role else {
            return;
        };
        tracing::info!(stream = %self.stream, epoch = %owner.epoch(), "handed over");
        let end = owner.end();
        self.handover.on_last_record_committed(&goal);
        match goal {
            Goal::Move(to) => {
                let state = self.state_to_hand_over();
                self.hand_over_to(state, [to].into());
            }
            Goal::Seal => {
                let state = HandedOver {
                    is_sealed: true,
                    ..owner.state_to_hand_over()
                };
                self.handover.watch_end(true, Instant::now());
                let epoch = state.released.epoch.next();
                let node = self.ctx.env.node.clone();
                self.step_down(Some(KnownOwner { node, epoch }));
                // The commits that the seal has interrupted need its answers before they can go on.
                self.take_over_in(epoch, state.acknowledged.clone());
                self.has_sealed = end.is_some();
                if let Some(end) = end {
                    map_reports::sealed(&self.ctx, self.stream, end, Some(state));
                }
            }
        }
    }

    fn state_to_hand_over(&self) -> Option<Arc<HandedOver>> {
        match &self.role {
            Role::Owner(owner) => Some(Arc::new(owner.state_to_hand_over())),
            Role::Standby | Role::Recovering => None,
        }
    }

    /// This process shuts down and the last record is committed: offers the stream to the other
    /// candidates.
    pub(super) fn offer_to_candidates(&mut self) {
        let map = self.ctx.map.borrow().clone();
        let mut others: VecDeque<NodeName> = map.candidates(self.stream).into();
        if self.stream == StreamId::META {
            let (drained, used): (Vec<_>, Vec<_>) = map
                .adjudicators()
                .into_iter()
                .cloned()
                .partition(|node| map.is_drained(node));
            others = used.into_iter().chain(drained).collect();
        }
        others.retain(|node| *node != self.ctx.env.node);
        let state = self.state_to_hand_over();
        self.hand_over_to(state, others);
    }

    /// Steps down and sends the state to the first of these nodes.
    fn hand_over_to(&mut self, state: Option<Arc<HandedOver>>, mut nodes: VecDeque<NodeName>) {
        let (Some(state), Some(node)) = (state, nodes.pop_front()) else {
            return;
        };
        let timeout = match nodes.is_empty() {
            true => self.ctx.config.release_timeout(),
            false => CANDIDATE_TIMEOUT,
        };
        // The successor's epoch is not known yet; this is the lowest that it can be.
        let successor = KnownOwner {
            node: node.clone(),
            epoch: state.released.epoch.next(),
        };
        for question in self.parked.drain(..) {
            question.not_owner(self.stream.0, Some(&successor));
        }
        self.step_down(Some(successor));
        let until = Instant::now() + timeout;
        let call = calls::hand_over(&self.ctx, node, state.clone(), timeout);
        let transfer = Transfer {
            call: call.boxed(),
            state,
            others: nodes,
        };
        self.handover.begin_transfer(transfer, until);
    }

    /// The successor has accepted the state, or has not.
    pub(super) fn on_transferred(&mut self, is_accepted: bool) {
        let Some(transfer) = self.handover.end_transfer() else {
            return;
        };
        if is_accepted {
            self.handover.on_accepted(Instant::now());
        } else if !transfer.others.is_empty() {
            self.hand_over_to(Some(transfer.state), transfer.others);
        } else {
            tracing::info!(stream = %self.stream, "no successor has accepted the stream");
            self.known_owner = None;
            self.handover.forget_successor();
            if self.release_until.is_none() && matches!(self.role, Role::Standby) {
                self.take_over_with(transfer.state);
            }
        }
    }

    /// Another node hands the stream over to this one.
    pub(super) fn on_handed_over(&mut self, state: Arc<HandedOver>, reply: oneshot::Sender<HandOverAnswer>) {
        let is_free = !matches!(self.role, Role::Owner(_)) && !self.handover.is_transferring();
        let accepted = is_free && self.release_until.is_none() && self.ctx.range(self.stream).0.is_some();
        // If the sender does not wait any more, it offers the stream to another node.
        if reply.send(HandOverAnswer { accepted }).is_ok() && accepted {
            self.handover.forget_successor();
            self.take_over_with(state);
        }
    }

    /// Takes over with the state of the previous owner.
    fn take_over_with(&mut self, state: Arc<HandedOver>) {
        self.take_over_in(state.released.epoch.next(), state.acknowledged.clone());
        self.handover.receive(state, Instant::now());
    }

    /// Opens a stream that a split or merge has just begun, if this node is to own it.
    pub(super) fn open_if_heir(&mut self) {
        let map = self.ctx.map.borrow().clone();
        let first = map
            .candidates(self.stream)
            .into_iter()
            .find(|node| !map.is_drained(node));
        let is_heir = first.as_ref() == Some(&self.ctx.env.node) && !self.ctx.is_slow();
        if is_heir && self.ctx.inheritance.is_fresh(self.stream, &map) {
            self.take_over_in(Epoch(1), Vec::new());
        }
    }

    /// Takes over without looking for an owner, because the epoch before this one is over.
    fn take_over_in(&mut self, epoch: Epoch, acknowledged: Vec<(NodeName, Position)>) {
        let at = Instant::now();
        self.handover.begin_claim(epoch, at);
        self.known_owner = None;
        self.looked_at = Some(at);
        self.retry_at = None;
        self.role = Role::Recovering;
        let (state, rng) = (self.takeover_state(), self.ctx.env.rng());
        let takeover =
            takeover::take_handed_over(self.ctx.clone(), self.stream, epoch, acknowledged, state, rng);
        self.recovery = Some(takeover.boxed());
    }

    /// If the stream is to end, begins to end it. If it has ended and the map does not say so,
    /// reports that again.
    fn begin_seal_if_wanted(&mut self) {
        let is_to_end = self.handover.must_check_end() && self.is_to_end();
        let Role::Owner(owner) = &self.role else {
            return;
        };
        if !self.handover.must_check_end() || !owner.is_serving() {
            return;
        }
        match owner.end() {
            _ if !is_to_end || self.has_sealed => self.handover.on_end_checked(),
            Some(end) => {
                self.handover.on_end_checked();
                map_reports::sealed(&self.ctx, self.stream, end, None);
            }
            // The map has to hold them all: checked again with the next step.
            None if !owner.may_seal() => {}
            None => {
                self.handover.on_end_checked();
                self.handover.begin_seal();
            }
        }
    }
}
