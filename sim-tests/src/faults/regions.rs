//! Regions that fail with all their nodes, or are partitioned from the others: one way or both,
//! once or repeatedly.

use std::time::Duration;

use rand::RngExt;
use rand::seq::IndexedRandom;
use turmoil::Sim;

use super::links::Cut;
use super::{FaultKind, Faults, Repair, spread};
use crate::cluster::Cluster;
use crate::plan::Region;

/// A flapping partition.
#[derive(Clone, Debug)]
pub(super) struct RepeatedCut {
    pub cut: Cut,
    pub from: Vec<usize>,
    pub to: Vec<usize>,
    /// The mean time of a cut, and of the pause after it.
    pub each: Duration,
    /// How many more cuts follow.
    pub left: u32,
}

impl Faults {
    /// All nodes of a region crash or lose power together, and come back one after the other.
    pub(super) fn lose_region(&mut self, sim: &mut Sim<'_>, cluster: &Cluster) {
        let Some(region) = Region::SEVERAL.choose(&mut self.rng).copied() else {
            return;
        };
        let has_power = self.rng.random_bool(0.3);
        let now = self.shared.time.elapsed();
        let mean = Duration::from_millis(*[300, 2_000, 5_000].choose(&mut self.rng).unwrap_or(&2_000));
        // Long enough for the placement to take its nodes for dead.
        let placing = self
            .shared
            .plan
            .placing
            .as_ref()
            .filter(|placing| placing.loses_only_regions);
        let away =
            spread(&mut self.rng, mean) + placing.map_or(Duration::ZERO, |placing| placing.replace_after * 3);
        tracing::info!(%region, has_power, ?away, "fault: {}", FaultKind::RegionLoss);
        self.count(format!("{} {region}", FaultKind::RegionLoss));
        for (index, node) in cluster.nodes.iter().enumerate() {
            let is_there = self.shared.plan.region_of(node.name()) == region;
            if !is_there || self.down.get(index).copied().unwrap_or(true) {
                continue;
            }
            match has_power {
                true => node.crash(&mut self.rng),
                false => self.power_off(sim, cluster, index),
            }
            if let Some(down) = self.down.get_mut(index) {
                *down = true;
            }
            let until = now + away + spread(&mut self.rng, Duration::from_millis(100));
            self.repairs.push((until, Repair::Start(index)));
        }
    }

    /// Cuts a region off from both others, or from one of them.
    pub(super) fn cut_region(&mut self, sim: &Sim<'_>) {
        let mut regions = Region::SEVERAL;
        let first = self.rng.random_range(0..regions.len());
        regions.rotate_left(first);
        let [alone, others @ ..] = regions;
        let others = match self.rng.random_range(0..4) {
            0 | 1 => &others[..],
            2 => &others[..1],
            _ => &others[1..],
        };
        let (mut from, mut to) = (self.hosts_in(&[alone]), self.hosts_in(others));
        if self.rng.random_bool(0.5) {
            std::mem::swap(&mut from, &mut to);
        }
        let cut = *[Cut::Both, Cut::Both, Cut::Oneway, Cut::Oneway, Cut::Hold]
            .choose(&mut self.rng)
            .unwrap_or(&Cut::Both);
        let (each, left) = match self.rng.random_bool(0.25) {
            true => (Duration::from_millis(200), self.rng.random_range(3..=12)),
            false => (
                Duration::from_millis(*[300, 2_000, 5_000].choose(&mut self.rng).unwrap_or(&2_000)),
                0,
            ),
        };
        self.count(format!("{} {cut:?}", FaultKind::RegionCut));
        let repeat_cut = RepeatedCut {
            cut,
            from,
            to,
            each,
            left,
        };
        self.repeat_cut(sim, &repeat_cut);
    }

    /// Applies a cut, and schedules its end and the next one.
    pub(super) fn repeat_cut(&mut self, sim: &Sim<'_>, repeat_cut: &RepeatedCut) {
        if !self.active {
            return;
        }
        let RepeatedCut {
            cut, from, to, each, ..
        } = repeat_cut;
        tracing::info!(
            from = %self.links.describe(from), to = %self.links.describe(to), ?cut, again = repeat_cut.left,
            "fault: links are cut"
        );
        let id = self.links.cut(sim, *cut, from.clone(), to.clone());
        let until = self.shared.time.elapsed() + spread(&mut self.rng, *each);
        self.repairs.push((until, Repair::Uncut(id)));
        if let Some(left) = repeat_cut.left.checked_sub(1) {
            let again = until + spread(&mut self.rng, *each);
            let repeat_cut = RepeatedCut {
                left,
                ..repeat_cut.clone()
            };
            self.repairs.push((again, Repair::CutAgain(repeat_cut)));
        }
    }

    /// The nodes and clients in these regions.
    fn hosts_in(&self, regions: &[Region]) -> Vec<usize> {
        let hosts = self.links.hosts().iter().enumerate();
        let there = hosts.filter(|(_, host)| regions.contains(&self.shared.plan.region_of(host)));
        there.map(|(index, _)| index).collect()
    }
}
