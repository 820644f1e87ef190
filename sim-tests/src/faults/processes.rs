//! Processes that crash, stop, lose power or pause.

use std::time::Duration;

use rand::RngExt;
use rand::seq::{IndexedRandom, SliceRandom};
use turmoil::Sim;

use super::{FaultKind, Faults, Repair, spread};
use crate::cluster::{Cluster, Role};

/// A process has this long to stop when asked, then it is killed.
const GRACE: Duration = Duration::from_secs(4);

impl Faults {
    /// Takes up to `many` nodes down, in the way that `kind` says.
    pub(super) fn take_down(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, kind: FaultKind, many: usize) {
        let up = (0..self.down.len()).filter(|index| !self.down.get(*index).copied().unwrap_or(true));
        let mut up: Vec<usize> = up.collect();
        let is_all = many == self.down.len();
        let down = self.down.len() - up.len();
        let stopped = match kind {
            FaultKind::SqlCrash => &[Role::Sql],
            _ => self.shared.plan.faults.stopped_roles,
        };
        up.retain(|index| is_one_of(cluster, *index, stopped) && !self.is_spared(*index));
        up.shuffle(&mut self.rng);
        let room = match is_all {
            // All machines lose power simultaneously, whatever else is down.
            true => many,
            false => many.min(self.shared.plan.faults.max_down.saturating_sub(down)),
        };
        let now = self.shared.time.elapsed();
        let mean = *[50, 500, 3_000].choose(&mut self.rng).unwrap_or(&500);
        for index in up.into_iter().take(room) {
            let Some(node) = cluster.nodes.get(index) else {
                continue;
            };
            self.count(format!("{kind} {}", node.role()));
            tracing::info!(node = node.name(), "fault: {kind}");
            match kind {
                FaultKind::Restart => node.ask_to_stop(),
                FaultKind::PowerLoss => self.power_off(sim, cluster, index),
                _ => node.crash(&mut self.rng),
            }
            if let Some(down) = self.down.get_mut(index) {
                *down = true;
            }
            let grace = if kind == FaultKind::Restart {
                GRACE
            } else {
                Duration::ZERO
            };
            let until = now + grace + spread(&mut self.rng, Duration::from_millis(mean));
            self.repairs.push((until, Repair::Start(index)));
        }
    }

    /// Crashes this node. It starts again when the faults end.
    pub fn crash_until_the_end(&mut self, cluster: &Cluster, name: &str) {
        let nodes = cluster.nodes.iter().zip(&mut self.down).enumerate();
        for (index, (node, down)) in nodes.filter(|(_, (node, _))| node.name() == name) {
            tracing::info!(node = name, "fault: {}", FaultKind::Crash);
            node.crash(&mut self.rng);
            *down = true;
            self.repairs.push((Duration::MAX, Repair::Start(index)));
        }
    }

    /// Switches the whole machine off. Unlike after a crash of the process, its system sends
    /// nothing more.
    pub(super) fn power_off(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, index: usize) {
        let Some(node) = cluster.nodes.get(index) else {
            return;
        };
        self.links.isolate(sim, index, true);
        node.kill();
        sim.crash(node.name());
        let survives = self.shared.plan.faults.unsynced_survives;
        let torn = node.note_power_loss(&mut self.rng, survives);
        if torn.survived > 0 && torn.survived < torn.unsynced {
            tracing::info!(node = node.name(), ?torn, "the power loss tore writes");
            self.count("Torn".to_owned());
        }
        self.links.isolate(sim, index, false);
    }

    /// Starts a node that is down.
    pub(super) fn start(&mut self, sim: &mut Sim<'_>, cluster: &Cluster, index: usize) {
        let Some(node) = cluster.nodes.get(index) else {
            return;
        };
        if self.shared.members.dead.borrow().contains(node.name()) {
            return;
        }
        if node.is_running() {
            // It did not stop in time.
            node.crash(&mut self.rng);
        } else {
            node.note_end();
        }
        if !sim.is_host_running(node.name()) {
            sim.bounce(node.name());
        }
        node.start();
        if let Some(down) = self.down.get_mut(index) {
            *down = false;
        }
    }

    /// Pauses a process for 50 ms to 10 s. Adjudicators are chosen most often, since an owner can
    /// miss the end of its lease.
    pub(super) fn pause(&mut self, cluster: &Cluster) {
        let wants_owner = self.rng.random_bool(0.4);
        let fits = |index: &usize| {
            let node = cluster.nodes.get(*index);
            node.is_some_and(|node| {
                let is_wanted = !wants_owner || node.has(Role::Adjudicator);
                is_wanted && node.is_running() && !node.is_paused() && !self.is_spared(*index)
            })
        };
        let candidates: Vec<usize> = (0..self.down.len()).filter(fits).collect();
        let Some(index) = candidates.choose(&mut self.rng).copied() else {
            return;
        };
        let Some(node) = cluster.nodes.get(index) else {
            return;
        };
        let longest = *[300, 2_000, 10_000].choose(&mut self.rng).unwrap_or(&2_000);
        let pause = Duration::from_millis(self.rng.random_range(50..=longest));
        self.count(format!("{} {}", FaultKind::Pause, node.role()));
        tracing::info!(node = node.name(), ?pause, "fault: {}", FaultKind::Pause);
        node.pause();
        self.repairs
            .push((self.shared.time.elapsed() + pause, Repair::Resume(index)));
    }
}

/// Whether the host is a node with one of the roles. Without roles, any host fits.
pub(super) fn is_one_of(cluster: &Cluster, host: usize, roles: &[Role]) -> bool {
    let node = cluster.nodes.get(host);
    roles.is_empty() || node.is_some_and(|node| roles.iter().any(|role| node.has(*role)))
}
