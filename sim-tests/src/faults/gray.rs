//! Gray failures: a node that still answers, but slowly or only now and then.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use turmoil::Sim;

use super::regions::RepeatedCut;
use super::{Cut, Faults, spread};
use crate::cluster::Cluster;
use crate::cluster::firewall::Block;
use crate::cluster::points::APPLIED;
use crate::invariants::progress::AVOIDANCE;
use crate::plan::Plan;
use crate::seams::derive;

const LATENESS: Duration = Duration::from_millis(300);

/// The way in which a node is slow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Gray {
    /// All that it sends is 300 ms late.
    Late,
    /// It runs for 20 ms in every 500.
    Throttled,
    /// No write of its journal, store or checkpoints returns.
    HangingDisk,
}

/// The schedule. It draws from random numbers of its own.
pub(super) struct Grays {
    rng: StdRng,
    next: Option<Duration>,
    /// When each present failure ends, by node and kind.
    ends: BTreeMap<(usize, Gray), Duration>,
}

impl Grays {
    pub(super) fn new(plan: &Plan) -> Self {
        Self {
            rng: StdRng::seed_from_u64(derive(plan.seed, "gray failures")),
            next: None,
            ends: BTreeMap::new(),
        }
    }

    /// The nodes that are slow.
    pub(super) fn nodes(&self) -> impl Iterator<Item = usize> {
        self.ends.keys().map(|(node, _)| *node)
    }
}

impl Faults {
    /// Makes a node slow. A write that hangs returns only at `until`, even if faults end sooner.
    pub fn slow_until(&mut self, node: &str, gray: Gray, until: Duration) {
        let Some(index) = self.links.index_of(node) else {
            return;
        };
        tracing::info!(node, ?until, "fault: {gray:?}");
        self.count(format!("{gray:?}"));
        self.timeline
            .note_slowness(until.min(self.shared.time.elapsed() + AVOIDANCE));
        self.grays.ends.entry((index, gray)).or_insert(until);
    }

    /// Begins, continues and ends the failures.
    pub(super) fn step_grays(&mut self, sim: &Sim<'_>, cluster: &Cluster) {
        let now = self.shared.time.elapsed();
        if let Some(mean) = self.shared.plan.faults.gray.filter(|_| self.active) {
            let Grays { rng, next, .. } = &mut self.grays;
            if *next.get_or_insert_with(|| now + spread(rng, mean)) <= now {
                *next = None;
                self.inject_gray(sim, cluster);
            }
        }
        self.grays.ends.retain(|(index, gray), end| {
            let node = &cluster.nodes[*index];
            let left = end.saturating_sub(now);
            let lasts = !left.is_zero();
            match gray {
                Gray::Late => node.sockets.delay(if lasts { LATENESS } else { Duration::ZERO }),
                Gray::Throttled => node.throttle(left.as_millis() % 500 >= 20),
                Gray::HangingDisk => {
                    node.disk.hang(left);
                    node.storage_disk.hang(left);
                    self.shared.points.hold(node.name(), APPLIED, lasts);
                }
            }
            lasts
        });
    }

    /// Makes a random node slow, or lets its links flap.
    fn inject_gray(&mut self, sim: &Sim<'_>, cluster: &Cluster) {
        let rng = &mut self.grays.rng;
        let index = rng.random_range(0..cluster.nodes.len());
        let mean = Duration::from_millis(*[500, 2_000, 6_000].choose(rng).unwrap_or(&500));
        if let Some(gray) = [Gray::Late, Gray::Throttled, Gray::HangingDisk].get(rng.random_range(0..4)) {
            let until = self.shared.time.elapsed() + spread(rng, mean);
            return self.slow_until(cluster.nodes[index].name(), *gray, until.min(self.chaos_end));
        }
        let mut from = vec![index];
        let mut to = Vec::from_iter((0..cluster.nodes.len()).filter(|other| *other != index));
        if rng.random_bool(0.5) {
            std::mem::swap(&mut from, &mut to);
        }
        let cuts = [
            Cut::Hold,
            Cut::Connections(Block::Dropped),
            Cut::Connections(Block::Refused),
        ];
        let flapping = RepeatedCut {
            cut: *cuts.choose(rng).unwrap_or(&Cut::Hold),
            from,
            to,
            each: mean / 3,
            left: rng.random_range(2..=8),
        };
        self.count("Flapping".to_owned());
        self.repeat_cut(sim, &flapping);
    }
}
