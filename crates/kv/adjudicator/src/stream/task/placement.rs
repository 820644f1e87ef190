//! Asking the preferred owner whether it can serve the range, and starting the move.

use std::time::Duration;

use futures::FutureExt;
use meridian_rpc::dormant::Dormant;
use meridian_rpc::internal::ReadyResponse;
use meridian_rpc::network::links::Fitness;
use meridian_types::{NodeName, StreamId};
use rand::RngExt;
use tokio::time::Instant;

use super::{Role, Task};
use crate::context::Context;
use crate::stream::calls;

/// About how long to wait between two questions.
const QUESTION_INTERVAL: Duration = Duration::from_secs(1);

/// Wakes the task of an idle range when this node becomes slow.
pub(super) fn slowness_changed(ctx: &Context) -> Dormant<'static> {
    Dormant::new(
        ctx.env
            .network
            .links()
            .slowness_changed(std::slice::from_ref(&ctx.env.node)),
    )
}

impl Task {
    /// The node to which a slow owner gives way (R41). It asks them in turn, the fittest first.
    fn fittest_candidate(&self) -> Option<NodeName> {
        let map = self.ctx.map.borrow().clone();
        let mut candidates = match self.stream {
            StreamId::META => map.adjudicators().into_iter().cloned().collect(),
            stream => map.candidates(stream),
        };
        let links = self.ctx.env.network.links();
        candidates.retain(|node| {
            *node != self.ctx.env.node && !map.is_drained(node) && links.fitness(node) < Fitness::Slow
        });
        candidates
            .into_iter()
            .min_by_key(|node| (self.placement.declined_at(node), links.fitness(node)))
    }

    /// The preferred owner, if it is another node and the range may move there.
    fn preferred_owner(&self, at: Instant) -> Option<NodeName> {
        let Role::Owner(owner) = &self.role else {
            return None;
        };
        let may_move = owner.is_serving() && !owner.is_sealed();
        if !may_move || self.handover.goal().is_some() || self.release_until.is_some() {
            return None;
        }
        let is_slow = self.ctx.is_slow();
        if !is_slow && owner.candidates().first() == Some(&self.ctx.env.node) {
            return None;
        }
        if is_slow && let Some(fittest) = self.fittest_candidate() {
            return Some(fittest);
        }
        let links = self.ctx.env.network.links();
        let mut first = owner.candidates().first()?;
        if links.is_slow(first) {
            let is_better =
                |node: &&NodeName| !links.is_slow(node) && !self.ctx.map.borrow().is_drained(node);
            first = owner.candidates().iter().find(is_better).unwrap_or(first);
        }
        let is_wanted = self.placement.is_wanted(at) || owner.is_in_use(at) || self.ctx.is_drained();
        (*first != self.ctx.env.node && is_wanted).then(|| first.clone())
    }

    /// When the next question is due.
    pub(super) fn placement_due(&self, at: Instant) -> Option<Instant> {
        self.preferred_owner(at)?;
        let Role::Owner(owner) = &self.role else {
            return None;
        };
        self.placement.question_due(owner.epoch(), at)
    }

    /// Asks the preferred owner whether it can serve, when that is due.
    pub(super) fn ask_preferred_owner(&mut self, at: Instant) {
        if self.placement_due(at).is_none_or(|due| at < due) {
            return;
        }
        let Some(node) = self.preferred_owner(at) else {
            return;
        };
        let Role::Owner(owner) = &mut self.role else {
            return;
        };
        let next = at + QUESTION_INTERVAL.mul_f64(self.rng.random_range(0.75..=1.25));
        self.placement
            .begin_question(owner.epoch(), owner.log().committed(), next);
        let question = calls::ask_ready(&self.ctx, self.stream, node);
        owner.calls().push(question.boxed());
    }

    /// The preferred owner has answered, or not in time.
    pub(super) fn on_preferred_owner(&mut self, node: &NodeName, answer: Option<ReadyResponse>) {
        let at = Instant::now();
        self.placement.end_question();
        if self.preferred_owner(at).as_ref() != Some(node) {
            return;
        }
        let Role::Owner(owner) = &self.role else { return };
        let fitness = self.ctx.env.network.links().fitness(node);
        if self.ctx.is_slow() && fitness < Fitness::Slow {
            // All ranges leave at once, as at a shutdown: each move takes long from here.
            if answer.is_some_and(|answer| answer.ready) {
                tracing::warn!(stream = %self.stream, to = %node, "giving way, because this node is slow");
                self.handover.begin_move(node.clone(), None);
            } else {
                self.placement.on_declined(node, at);
            }
            return;
        }
        let needed = self.placement.needed_lsn(at);
        let is_ready =
            answer.is_some_and(|answer| answer.ready && owner.log().is_on(&answer.journal, needed));
        let is_fit = match fitness {
            Fitness::Steady => true,
            // A fault that flaps would stop the range again each time (R39).
            Fitness::Unsteady => self.placement.is_requested(at) || self.ctx.is_drained(),
            Fitness::Slow => self.ctx.is_drained() || !owner.candidates().contains(&self.ctx.env.node),
            Fitness::Failed => false,
        };
        if !self.placement.on_answer(is_ready && is_fit, at) {
            return;
        }
        let Ok(permit) = self.ctx.moves.clone().try_acquire_owned() else {
            self.placement.postpone(at);
            return;
        };
        self.placement.on_move(at);
        tracing::info!(stream = %self.stream, to = %node, "the preferred owner is ready");
        self.handover.begin_move(node.clone(), Some(permit));
    }
}
