//! Asking the preferred owner whether it can serve the range, and starting the move.

use std::time::Duration;

use futures::FutureExt;
use meridian_rpc::internal::ReadyResponse;
use meridian_rpc::network::links::Fitness;
use meridian_types::NodeName;
use rand::Rng;
use tokio::time::Instant;

use super::{Role, Task};
use crate::stream::calls;

/// About how long to wait between two questions.
const QUESTION_INTERVAL: Duration = Duration::from_secs(1);

impl Task {
    /// The preferred owner, if it is another node and the range may move there.
    fn preferred_owner(&self, at: Instant) -> Option<NodeName> {
        let Role::Owner(owner) = &self.role else {
            return None;
        };
        let may_move = owner.is_serving() && !owner.is_sealed();
        if !may_move || self.handover.goal().is_some() || self.release_until.is_some() {
            return None;
        }
        let first = owner.candidates().first()?;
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
        let needed = self.placement.needed_lsn(at);
        let is_ready =
            answer.is_some_and(|answer| answer.ready && owner.log().is_on(&answer.journal, needed));
        let is_fit = match self.ctx.env.network.links().fitness(node) {
            Fitness::Steady => true,
            // A fault that flaps would stop the range again each time (R39).
            Fitness::Unsteady => self.placement.is_requested(at) || self.ctx.is_drained(),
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
        self.handover.begin_move(node.clone(), permit);
    }
}
