//! Rebalancing: splits, moves and merges shards while no replica is missing. No I/O.

use std::collections::{BTreeMap, BTreeSet};

use meridian_types::{Key, KeyRange, MemberState, PlacementStep, limits};

use super::layout::{Health, Shard};
use super::policy::Planner;
use super::region::Measure;

/// No shard is split by load if there are so many for each node. Keys that are written in ascending
/// order stay in the last part, however often it is split.
const SHARDS_PER_NODE: usize = 8;
/// A node keeps room to rewrite its largest shard, so a shard has at most one in so many bytes of
/// its capacity.
const CAPACITY_PARTS: u64 = 16;
/// Splitting a smaller shard saves no space, because each store has a log of up to this size.
const SMALL_SHARD_BYTES: u64 = 64 << 20;
/// A shard that gets so many keys in a second is being loaded.
const LOADING_WRITES_PER_S: u64 = 50_000;

impl Planner<'_> {
    /// Splits shards that are too large. Otherwise moves replicas to lighter nodes, or else splits
    /// the shards that are too heavy to move, or else merges `mergeable` pairs.
    pub(super) fn balance(&mut self, mergeable: &BTreeSet<KeyRange>) {
        let layout = &self.layout;
        let mut placed = layout
            .holders
            .iter()
            .filter(|holder| layout.member_of(holder).is_placed());
        if placed.any(|holder| holder.is_outdated()) {
            return;
        }
        let limit = self.max_shard_bytes();
        let large = layout
            .shards
            .iter()
            .enumerate()
            .filter(|(_, shard)| shard.bytes > limit && !self.may_finish_load(shard, limit));
        let large = large.map(|(index, shard)| (index, Measure::Bytes, (shard.bytes / limit + 1) as usize));
        if self.split(large.collect()) {
            return;
        }
        let layout = &self.layout;
        let is_known = layout
            .shards
            .iter()
            .all(|shard| shard.measured.is_some() && shard.load.is_some());
        let mut nodes = self.regions.iter().flat_map(|region| &region.nodes);
        if !is_known || nodes.any(|node| layout.nodes[*node].health != Health::Answers) {
            return;
        }
        let is_moving = layout.holders.iter().any(|holder| holder.is_surplus);
        let mut heavy = Vec::new();
        for region in 0..self.regions.len() {
            let movable = self.move_replicas(region);
            let can_split = |shard, measure| !self.borders(shard, measure, 2).is_empty();
            heavy.extend(self.regions[region].too_heavy(&movable, can_split));
        }
        if !is_moving && self.steps.is_empty() && !self.split(heavy) {
            self.merge(mergeable);
        }
    }

    /// How many shards split or merge at a time. All their replicas are copied, and the old ones
    /// stay until the end.
    pub(super) fn max_reshaped(&self) -> usize {
        self.layout.nodes.len().div_ceil(self.settings.replicas.max(1))
    }

    /// The largest node decides, so that one small disk does not multiply the shards.
    pub(super) fn max_shard_bytes(&self) -> u64 {
        let capacity = self.layout.nodes.iter().map(|node| node.capacity).max();
        let part = capacity.unwrap_or(u64::MAX) / CAPACITY_PARTS;
        part.max(SMALL_SHARD_BYTES).min(self.settings.max_shard_bytes)
    }

    /// Whether the split of a shard above the limit can wait. It would copy what a load has just
    /// written, and soon the last part again. The disks must keep room for the larger copy.
    fn may_finish_load(&self, shard: &Shard<'_>, limit: u64) -> bool {
        let mut nodes = self.layout.nodes.iter();
        shard
            .measured
            .is_some_and(|status| status.writes_per_s >= LOADING_WRITES_PER_S)
            && shard.bytes < limit.saturating_mul(2).min(self.settings.max_shard_bytes)
            && nodes.all(|node| node.has_room(shard.disk_bytes.saturating_mul(2)))
    }

    /// Returns the replicas, as (node, shard), of the shards that neither moved nor begin to.
    fn move_replicas(&mut self, region: usize) -> Vec<(usize, usize)> {
        let (layout, name) = (&self.layout, self.regions[region].name);
        let near = |shard| {
            layout
                .holders_of(shard)
                .filter(move |holder| layout.member_of(holder).region == name)
        };
        let placed = |shard| {
            near(shard).filter(move |holder| {
                layout.member_of(holder).is_placed() && !holder.is(MemberState::Leaving)
            })
        };
        let is_settled = |shard: &usize| placed(*shard).all(|holder| layout.is_reliable(holder));
        let settled = (0..layout.shards.len()).filter(is_settled);
        let mut movable: Vec<(usize, usize)> = settled
            .flat_map(|shard| placed(shard).map(move |holder| (holder.node, shard)))
            .collect();
        for to in self.regions[region].by_weight() {
            while self.layout.nodes[to].copies < self.settings.copies_per_node
                && let Some((from, shard)) = self.regions[region].best_move(&self.layout, &movable, to)
            {
                self.copy(shard, to);
                self.regions[region].add(to, shard, 1.0);
                self.regions[region].add(from, shard, -1.0);
                movable.retain(|(_, other)| *other != shard);
            }
        }
        movable
    }

    /// Splits some of these shards into about so many parts. Returns whether it has found one.
    fn split(&mut self, wanted: Vec<(usize, Measure, usize)>) -> bool {
        let mut chosen: BTreeMap<usize, Vec<Key>> = BTreeMap::new();
        for (shard, measure, parts) in wanted {
            let borders = self.borders(shard, measure, parts);
            if chosen.len() < self.max_reshaped() && !borders.is_empty() {
                chosen.entry(shard).or_insert(borders);
            }
        }
        let is_found = !chosen.is_empty();
        self.steps
            .extend(chosen.into_values().flatten().map(PlacementStep::Split));
        is_found
    }

    /// The keys at which to split the shard; none if it cannot be split now.
    fn borders(&self, index: usize, measure: Measure, parts: usize) -> Vec<Key> {
        let (layout, shard) = (&self.layout, &self.layout.shards[index]);
        let max_parts = (shard.bytes / self.settings.min_shard_bytes.max(1)) as usize;
        let has_room = self.regions.iter().all(|region| {
            let room = region.nodes.iter().map(|node| layout.nodes[*node].room);
            room.fold(0, u64::saturating_add) >= shard.disk_bytes.saturating_mul(region.quota as u64)
        });
        let is_copied = layout
            .holders_of(index)
            .any(|holder| holder.is(MemberState::Joining));
        let Some(status) = shard
            .measured
            .filter(|_| max_parts >= 2 && has_room && !is_copied)
        else {
            return Vec::new();
        };
        let keys = match measure {
            Measure::Bytes => status.split_by_size.as_slice(),
            Measure::Load if layout.shards.len() >= SHARDS_PER_NODE * layout.nodes.len() => &[],
            Measure::Load => std::slice::from_ref(&status.split_by_load),
        };
        // The keys divide the shard into equal parts, usually 16.
        let parts = parts
            .max(2)
            .next_power_of_two()
            .min(max_parts)
            .min(keys.len() + 1);
        let chosen = (1..parts).filter_map(|part| keys.get(part * (keys.len() + 1) / parts - 1));
        let inside = |key: &Key| *key > shard.keys.start && shard.keys.contains(key.as_ref());
        let chosen = chosen.map(|key| Key(key.slice(..key.len().min(limits::MAX_SPLIT_KEY_BYTES))));
        let mut borders: Vec<Key> = chosen
            .filter(|key| inside(key) && !self.strands_a_node(key))
            .collect();
        // Long keys may begin alike.
        borders.dedup();
        borders
    }

    /// Whether a split point here would leave a node whose keys were set by hand without a replica
    /// from which it could restore all of them.
    fn strands_a_node(&self, border: &Key) -> bool {
        let members = self.layout.nodes.iter().map(|node| node.member);
        let by_hand = members.filter(|member| !member.is_placed() && member.state < MemberState::Leaving);
        by_hand.clone().any(|member| {
            let mut others = by_hand.clone().filter(|other| other.name != member.name);
            *border > member.keys.start
                && member.keys.contains(border.as_ref())
                && !others.any(|other| other.keys.includes(&member.keys))
        })
    }
}
