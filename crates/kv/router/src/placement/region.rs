//! Chooses the nodes of one region that get or give up a replica. No I/O.
//!
//! Each shard weighs its bytes and its load, as parts of what a node has on average. Every choice
//! lowers the sum of the squares of the nodes' weights, so none is undone while the shards stay as
//! they are.

use meridian_types::MemberState;

use super::layout::{Health, Layout};
use super::settings::PlacementSettings;

/// A shard moves only if its new node stays lighter than the old one is now, by this much.
const MOVE_MARGIN: f64 = 0.1;
/// A shard is split if its node is so much heavier than the average, and the shard at least so
/// heavy.
const SPLIT_EXCESS: f64 = 0.15;
/// The weight of the parts of such a shard.
const PART_WEIGHT: f64 = 0.25;

/// What a weight measures.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Measure {
    Bytes,
    Load,
}

/// By [`Measure`].
type Weight = [f64; 2];

fn product(left: Weight, right: Weight) -> f64 {
    left[0] * right[0] + left[1] * right[1]
}

/// The weights in one region.
pub(super) struct Region<'a> {
    pub name: &'a str,
    /// The replicas that each shard is to have, as far as nodes are alive.
    pub quota: usize,
    /// The nodes that take shards, and are not dead.
    pub nodes: Vec<usize>,
    of_shards: Vec<Weight>,
    /// Of the replicas that they will have in the end, by node index.
    of_nodes: Vec<Weight>,
    /// The bytes and the load that weigh 1. The load is at least that of a busy node.
    units: Weight,
}

impl<'a> Region<'a> {
    pub fn new(name: &'a str, quota: usize, layout: &Layout<'_>, settings: &PlacementSettings) -> Self {
        let nodes = layout.nodes.iter().enumerate().filter(|(_, node)| {
            node.member.region == name && node.member.takes_shards() && node.health != Health::Dead
        });
        let nodes: Vec<usize> = nodes.map(|(index, _)| index).collect();
        let quota = quota.min(nodes.len());
        let average = |total: u64| total as f64 * quota.max(1) as f64 / nodes.len().max(1) as f64;
        let bytes = average(layout.shards.iter().map(|shard| shard.bytes).sum());
        let load = average(layout.shards.iter().filter_map(|shard| shard.load).sum());
        let is_busy = load >= settings.busy_operations_per_s.max(1) as f64;
        let of_shards = layout.shards.iter().map(|shard| {
            let busy = shard.load.filter(|_| is_busy);
            [
                shard.bytes as f64 / bytes,
                busy.map_or(0.0, |busy| busy as f64 / load),
            ]
        });
        let mut region = Self {
            name,
            quota,
            of_shards: of_shards.collect(),
            of_nodes: vec![[0.0; 2]; layout.nodes.len()],
            units: [bytes, load.max(settings.busy_operations_per_s.max(1) as f64)],
            nodes,
        };
        for holder in layout
            .holders
            .iter()
            .filter(|holder| layout.counts(holder, name) && !holder.is_outdated())
        {
            region.add(holder.node, holder.shards.start, 1.0);
        }
        region
    }

    /// Adds the shard's weight to the node, so many times.
    pub fn add(&mut self, node: usize, shard: usize, times: f64) {
        for (sum, weight) in self.of_nodes[node].iter_mut().zip(self.of_shards[shard]) {
            *sum += times * weight;
        }
    }

    /// Whether a shard of so many bytes and with this load would be far from a split for its
    /// weight. Where every node has every shard, there is none.
    pub fn is_light(&self, bytes: u64, load: u64) -> bool {
        let mut measures = [bytes, load].into_iter().zip(self.units);
        self.nodes.len() == self.quota
            || measures.all(|(amount, unit)| amount as f64 <= unit * SPLIT_EXCESS / 2.0)
    }

    /// Whether enough nodes have room for a new shard.
    pub fn takes(&self, layout: &Layout<'_>, disk_bytes: u64) -> bool {
        let nodes = self.nodes.iter();
        nodes
            .filter(|node| layout.nodes[**node].has_room(disk_bytes))
            .count()
            >= self.quota
    }

    /// How heavy the node is in what the shard has much of.
    fn burden(&self, node: usize, shard: usize) -> f64 {
        product(self.of_nodes[node], self.of_shards[shard])
    }

    /// The replicas of exactly this shard that count.
    pub fn replicas(&self, layout: &Layout<'_>, shard: usize) -> Vec<usize> {
        let holders = layout.shards[shard].holders.iter().copied();
        let counts = |holder: &usize| {
            let holder = &layout.holders[*holder];
            !holder.is_outdated() && layout.counts(holder, self.name)
        };
        holders.filter(counts).collect()
    }

    /// Marks the replicas beyond the quota: first those that do not work, then those of heavy
    /// nodes.
    pub fn mark_surplus(&mut self, layout: &mut Layout<'_>) {
        for shard in 0..layout.shards.len() {
            let mut replicas = self.replicas(layout, shard);
            while replicas.len() > self.quota {
                let rank = |holder: &usize| {
                    let holder = &layout.holders[*holder];
                    let state = (holder.is(MemberState::Active), !holder.is_ready());
                    (state, self.burden(holder.node, shard))
                };
                replicas.sort_by(|left, right| {
                    let (left, right) = (rank(left), rank(right));
                    left.0.cmp(&right.0).then(left.1.total_cmp(&right.1))
                });
                let Some(last) = replicas.pop() else { break };
                layout.holders[last].is_surplus = true;
                self.add(layout.holders[last].node, shard, -1.0);
            }
        }
    }

    /// A leaving replica is no obstacle: if its successor has died, it waits for another one.
    fn can_take(layout: &Layout<'_>, node: usize, shard: usize) -> bool {
        let taker = &layout.nodes[node];
        taker.health == Health::Answers
            && taker.has_room(layout.shards[shard].disk_bytes)
            && layout
                .holders_of(shard)
                .all(|holder| holder.node != node || holder.is_outdated() || holder.is(MemberState::Leaving))
    }

    /// The node that suits a further replica best, apart from those that are chosen already.
    pub fn lightest(&self, layout: &Layout<'_>, shard: usize, chosen: &[usize]) -> Option<usize> {
        let nodes = self.nodes.iter().copied();
        let takers = nodes.filter(|node| !chosen.contains(node) && Self::can_take(layout, *node, shard));
        takers.min_by(|left, right| self.burden(*left, shard).total_cmp(&self.burden(*right, shard)))
    }

    /// The nodes, the lightest first.
    pub fn by_weight(&self) -> Vec<usize> {
        let mut nodes = self.nodes.clone();
        let weight = |node: &usize| product(self.of_nodes[*node], [1.0; 2]);
        nodes.sort_by(|left, right| weight(left).total_cmp(&weight(right)));
        nodes
    }

    /// Which of these replicas, as (node, shard), is most worth moving to the node.
    pub fn best_move(
        &self,
        layout: &Layout<'_>,
        movable: &[(usize, usize)],
        to: usize,
    ) -> Option<(usize, usize)> {
        // Moving the smallest shards would change nothing.
        let least = self.nodes.len() as f64 / (self.quota.max(1) * layout.shards.len() * 10) as f64;
        let gains = movable.iter().filter_map(|&(from, shard)| {
            let weight = self.of_shards[shard];
            let size = product(weight, [1.0; 2]);
            let gain = self.burden(from, shard) - self.burden(to, shard) - product(weight, weight);
            let is_worth = size >= least && gain > MOVE_MARGIN * size;
            let is_new = || layout.holders_of(shard).all(|holder| holder.node != to);
            (is_worth && is_new() && Self::can_take(layout, to, shard)).then_some((gain, (from, shard)))
        });
        gains
            .max_by(|left, right| left.0.total_cmp(&right.0))
            .map(|(_, found)| found)
    }

    /// For each node that is too heavy, its heaviest shard that can be split, and into how many
    /// parts.
    pub fn too_heavy(
        &self,
        replicas: &[(usize, usize)],
        can_split: impl Fn(usize, Measure) -> bool,
    ) -> Vec<(usize, Measure, usize)> {
        let mut found = Vec::new();
        for measure in [Measure::Bytes, Measure::Load] {
            let weight = |shard: &usize| self.of_shards[*shard][measure as usize];
            let nodes = self.nodes.iter();
            for node in nodes.filter(|node| self.of_nodes[**node][measure as usize] > 1.0 + SPLIT_EXCESS) {
                let shards = replicas
                    .iter()
                    .filter(|(of, _)| of == node)
                    .map(|(_, shard)| *shard);
                let heavy = shards.filter(|shard| weight(shard) > SPLIT_EXCESS && can_split(*shard, measure));
                let heaviest = heavy.max_by(|left, right| weight(left).total_cmp(&weight(right)));
                found.extend(
                    heaviest.map(|shard| (shard, measure, (weight(&shard) / PART_WEIGHT).round() as usize)),
                );
            }
        }
        found
    }
}
