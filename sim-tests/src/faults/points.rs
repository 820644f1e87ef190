//! Faults at fault points: named places in the code of services.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use turmoil::Sim;

use super::{FaultKind, Faults, Repair, spread};
use crate::cluster::Cluster;
use crate::cluster::points::{Action, FENCED, MOVING, OPENED, PLACES};
use crate::mutation::Environment;

impl Faults {
    /// Arms a random fault point: the next process that reaches it crashes, loses power, pauses or
    /// waits.
    pub(super) fn arm_point(&mut self) {
        // A move takes a few round trips, so other faults seldom meet one.
        let aims_at_move = self.shared.plan.growth.is_some() && self.rng.random_bool(0.4);
        let places: &[&'static str] = if aims_at_move { &MOVING } else { &PLACES };
        let Some(place) = places.choose(&mut self.rng).copied() else {
            return;
        };
        let longest = *[50, 500, 5_000].choose(&mut self.rng).unwrap_or(&500);
        let time = Duration::from_millis(self.rng.random_range(5..=longest));
        let action = match self.rng.random_range(0..4) {
            0 => Action::Crash,
            1 => Action::PowerLoss,
            2 => Action::Pause(time),
            _ => Action::Delay(time),
        };
        let skip = *[0, 0, 1, 5, 30].choose(&mut self.rng).unwrap_or(&0);
        self.shared.points.arm(place, skip, action);
    }

    /// With [`Environment::TakeoverWaits`], holds up all new owners while faults are injected.
    pub(super) fn hold_takeovers(&self) {
        if Environment::TakeoverWaits.is_on(self.shared.plan.mutation) {
            for host in self.links.hosts() {
                self.shared.points.hold(host, FENCED, self.active);
            }
        }
    }

    /// Makes the next owner crash while it opens.
    pub(super) fn arm_opening(&mut self) {
        let skip = self.rng.random_range(1..=6);
        self.shared.points.arm(OPENED, skip, Action::Crash);
    }

    /// Applies the faults to the processes that reached an armed point since the last step.
    pub(super) fn inject_at_points(&mut self, sim: &mut Sim<'_>, cluster: &Cluster) {
        let now = self.shared.time.elapsed();
        for hit in self.shared.points.take_hits() {
            let index = cluster.nodes.iter().position(|node| node.name() == hit.node);
            let Some((index, node)) = index.and_then(|index| Some((index, cluster.nodes.get(index)?))) else {
                continue;
            };
            self.count(format!("{}{} {}", FaultKind::Point, hit.action.name(), hit.place));
            // A crash before the `Opened` record left has no effect, so often arm the point again.
            if hit.place == OPENED && self.shared.plan.faults.one_of_each && self.rng.random_bool(0.5) {
                self.arm_opening();
            }
            match hit.action {
                Action::Crash => {
                    node.crash(&mut self.rng);
                    self.restart_later(index);
                }
                Action::PowerLoss => {
                    self.power_off(sim, cluster, index);
                    self.restart_later(index);
                }
                Action::Pause(pause) => {
                    node.pause();
                    self.repairs.push((now + pause, Repair::Resume(index)));
                }
                Action::Delay(delay) => self.timeline.note_slowness(now + delay),
            }
        }
    }

    /// Schedules the start of a node that stopped by itself, unless its start is scheduled already.
    pub(super) fn restart_later(&mut self, index: usize) {
        match self.down.get_mut(index) {
            Some(down) if !*down => *down = true,
            _ => return,
        }
        let until = self.shared.time.elapsed() + spread(&mut self.rng, Duration::from_millis(500));
        self.repairs.push((until, Repair::Start(index)));
    }
}
