//! Changing the role: taking the stream over, fencing again, stepping down, shutting down.

use std::time::Duration;

use futures::FutureExt;
use meridian_protocol::replication::Standing;
use rand::RngExt;
use tokio::time::Instant;

use super::{Role, Task};
use crate::request::{KnownOwner, wrong_epoch};
use crate::stream::lifecycle::{Fencing, Goal, LastRecord};
use crate::stream::owner::Owner;
use crate::takeover::{self, TakeoverState, Verdict};

/// About how long to wait after a failed takeover.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

impl Task {
    pub(super) fn begin_takeover(&mut self) {
        self.looked_at = Some(Instant::now());
        self.retry_at = None;
        self.role = Role::Recovering;
        let (state, rng) = (self.takeover_state(), self.ctx.env.rng());
        let takeover = takeover::locate_or_take_over(self.ctx.clone(), self.stream, state, rng);
        self.recovery = Some(takeover.boxed());
    }

    pub(super) fn takeover_state(&self) -> TakeoverState {
        TakeoverState {
            fenced_epoch: self.handle.fenced_epoch.clone(),
            standby_log: self.standby_log.clone(),
        }
    }

    /// A standby reads the stream's log, so that a takeover has less to read.
    pub(super) fn update_following(&mut self) {
        match self.role {
            Role::Standby if self.release_until.is_none() => {
                let log = self.standby_log.clone();
                let reading = || log.follow(self.ctx.clone(), self.stream).boxed();
                self.following.get_or_insert_with(reading);
            }
            _ => self.following = None,
        }
    }

    pub(super) fn on_verdict(&mut self, verdict: Verdict) {
        self.recovery = None;
        let stream = self.stream;
        match verdict {
            Verdict::OwnedBy(owner) => {
                self.ctx.metrics.takeovers.count("owned_elsewhere");
                for question in self.parked.drain(..) {
                    question.not_owner(stream.0, Some(&owner));
                }
                self.known_owner = Some(owner);
                self.role = Role::Standby;
                self.handover.forget_received();
            }
            Verdict::Won(won) => match self.ctx.range(stream) {
                (Some(range), _) => {
                    self.ctx.metrics.takeovers.count("won");
                    self.known_owner = None;
                    self.handover.request_end_check();
                    self.placement
                        .begin(Instant::now(), self.ctx.config.return_after());
                    let handed = self.handover.take_received();
                    let owner = Owner::open(self.ctx.clone(), stream, range, *won, handed.as_deref());
                    self.role = Role::Owner(Box::new(owner));
                }
                (None, version) => {
                    tracing::warn!(%stream, version, "the range map does not name the stream any more");
                    self.role = Role::Standby;
                }
            },
            Verdict::Refenced(fence) => {
                if let Role::Owner(owner) = &mut self.role
                    && !owner.reopen(&fence)
                {
                    owner.lifecycle().depose();
                }
            }
            Verdict::ShouldFence(plan) => {
                if let Role::Owner(owner) = &mut self.role {
                    owner.lifecycle().plan_fence(plan);
                }
            }
            Verdict::KeepEpoch => {
                // The node that refused may be no replica any more.
                if let Role::Owner(owner) = &mut self.role
                    && owner.log().standing() != Standing::Accepted
                {
                    owner.lifecycle().postpone_fence(self.rng.random_range(0.5..=1.0));
                }
            }
            Verdict::LogAhead(reaches) => {
                self.ctx.metrics.takeovers.count("failed");
                self.handle.ahead.note(reaches);
                for question in self.parked.drain(..) {
                    question.not_owner(stream.0, None);
                }
                self.role = Role::Standby;
                self.handover.forget_received();
            }
            Verdict::Failed(why) => {
                tracing::info!(%stream, why, "no takeover");
                if let Role::Owner(owner) = &mut self.role {
                    owner.lifecycle().depose();
                } else {
                    self.ctx.metrics.takeovers.count("failed");
                    let pause = RETRY_PAUSE.mul_f64(self.rng.random_range(0.5..=1.5));
                    self.retry_at = Some(Instant::now() + pause);
                }
            }
        }
    }

    /// Tries a failed takeover again when that is due and a request still needs it.
    pub(super) fn retry_takeover(&mut self, at: Instant) {
        if self.retry_at.is_none_or(|due| at < due) {
            return;
        }
        self.retry_at = None;
        self.parked.retain(|question| !question.is_abandoned());
        if self.parked.is_empty() && !self.handover.has_received(at) {
            self.role = Role::Standby;
        } else {
            self.begin_takeover();
        }
    }

    /// Not all journal nodes accept this owner: asks whether to fence again, or does so.
    pub(super) fn fence_again_if_due(&mut self, at: Instant) {
        let Role::Owner(owner) = &mut self.role else {
            return;
        };
        if self.recovery.is_some() {
            return;
        }
        let (ctx, stream, epoch) = (self.ctx.clone(), self.stream, owner.epoch());
        let is_settled = owner.log().is_settled();
        match owner.lifecycle().next_fencing(at, is_settled) {
            Some(Fencing::Consider) => {
                let refusing = owner.log().replication().refusing().collect();
                self.recovery = Some(takeover::consider_fencing_again(ctx, stream, epoch, refusing).boxed());
            }
            Some(Fencing::Begin(plan)) => {
                let acknowledged = owner.log().acknowledged();
                self.recovery = Some(takeover::fence_again(ctx, stream, plan, acknowledged).boxed());
            }
            None => {}
        }
    }

    /// The takeover has succeeded: answers the questions that waited for it.
    pub(super) fn answer_parked(&mut self) {
        if let Role::Owner(owner) = &mut self.role
            && owner.is_serving()
            && !self.parked.is_empty()
        {
            for question in self.parked.drain(..) {
                owner.on_question(question);
            }
            owner.send_log(&mut self.links);
        }
    }

    pub(super) fn step_down_if_deposed(&mut self) {
        let Role::Owner(owner) = &mut self.role else {
            return;
        };
        if self.handle.ahead.note(owner.floor()) {
            // The clock was set back. The journal nodes accept nothing of this owner any more.
            owner.lifecycle().depose();
        }
        if !owner.lifecycle().is_deposed() {
            return;
        }
        self.ctx.metrics.deposed.increment(1);
        self.step_down(None);
        if !self.parked.is_empty() {
            self.begin_takeover();
        }
    }

    /// This node is not the owner any more. `successor`: the next one, if known.
    pub(super) fn step_down(&mut self, successor: Option<KnownOwner>) {
        if let Role::Owner(owner) = &mut self.role {
            owner.stop();
        }
        self.recovery = None;
        self.role = Role::Standby;
        self.known_owner = successor;
        // No request in the queue was decided: the senders try the next owner.
        while let Ok(work) = self.inbox.commits.try_recv() {
            self.handle.budget.release(work.bytes());
            work.refuse(wrong_epoch(self.known_owner.as_ref()));
        }
    }

    pub(super) fn begin_shutdown(&mut self) {
        self.release_until = Some(Instant::now() + self.ctx.config.release_timeout());
        for question in self.parked.drain(..) {
            question.not_owner(self.stream.0, None);
        }
        let is_sealing = self.handover.goal() == Some(&Goal::Seal) && self.handover.deadline().is_some();
        if is_sealing {
            self.release_until = Some(Instant::now());
        }
        // The shutdown continues a move that has begun, within its own deadline.
        self.handover.on_not_owner();
    }

    /// Returns whether the task can end. A move, a takeover with a received state, or a fence that
    /// is under way is completed first: the recent writes would be lost with this process, and the
    /// next owner would refuse every open transaction as too old (R18).
    pub(super) fn continue_shutdown(&mut self, at: Instant) -> bool {
        let Some(until) = self.release_until else {
            return false;
        };
        if self.handover.is_transferring() {
            return at >= until;
        }
        // If the process stops its journal nodes as well, there is no quorum to wait for.
        let is_connected = |voter: usize| self.links.get(voter).is_some_and(|link| link.id().is_some());
        let has_quorum = match &self.role {
            Role::Owner(owner) => owner.log().voters().is_quorum(is_connected),
            Role::Recovering | Role::Standby => self.ctx.voters(self.stream).is_quorum(is_connected),
        };
        let gives_up = at >= until || !has_quorum;
        let owner = match &mut self.role {
            Role::Owner(owner) => owner,
            Role::Recovering => return gives_up || !self.handover.has_received(at),
            Role::Standby => return true,
        };
        if owner.is_serving() {
            self.recovery = None;
            owner.begin_release(LastRecord::Released);
        }
        if owner.continue_release() {
            tracing::info!(stream = %self.stream, epoch = %owner.epoch(), "released");
            self.offer_to_candidates();
            return !self.handover.is_transferring();
        }
        owner.send_log(&mut self.links);
        gives_up
    }
}
