//! Makes owners drop their locks. The data must stay right without those (R23).
//!
//! That happens up to 30 times a second.

use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::{Faults, spread};
use crate::cluster::Role;
use crate::plan::Plan;
use crate::seams::derive;

/// The schedule. It draws from random numbers of its own, so that the other faults of a seed stay
/// the same.
pub(super) struct LockLosses {
    rng: StdRng,
    next: Duration,
}

impl LockLosses {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            rng: StdRng::seed_from_u64(derive(plan.seed, "lock losses")),
            next: Duration::ZERO,
        }
    }
}

impl Faults {
    /// When it is due, chooses an adjudicator. The next of its owners that has locks drops them.
    pub(super) fn lose_locks(&mut self) {
        let (now, losses) = (self.shared.time.elapsed(), &mut self.lock_losses);
        let is_due = self.active && losses.next <= now;
        let Some(mean) = self.shared.plan.faults.lock_loss.filter(|_| is_due) else {
            return;
        };
        losses.next = now + spread(&mut losses.rng, mean);
        if let Some(node) = self.shared.names(Role::Adjudicator).choose(&mut losses.rng) {
            self.shared.points.arm_lock_loss(&node.0);
        }
    }
}
