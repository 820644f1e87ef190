//! Merges neighbouring shards that have stayed small and quiet. No I/O.
//!
//! Each limit is at most half of the one at which the merged shard would be split again.

use std::collections::BTreeSet;

use meridian_types::{KeyRange, PlacementStep};

use super::policy::Planner;

/// A merged shard has at most one in so many of the bytes at which a shard is split.
const SIZE_PARTS: u64 = 4;

impl Planner<'_> {
    /// The keys of each two neighbours that could be one shard now.
    pub(super) fn small_pairs(&self) -> BTreeSet<KeyRange> {
        let max_bytes = self.max_shard_bytes() / SIZE_PARTS;
        let pairs = (1..self.layout.shards.len()).filter(|second| self.is_small(*second, max_bytes));
        pairs.map(|second| self.pair(second)).collect()
    }

    /// The keys of a shard and of the one before it.
    fn pair(&self, second: usize) -> KeyRange {
        let shards = &self.layout.shards;
        KeyRange {
            start: shards[second - 1].keys.start.clone(),
            end: shards[second].keys.end.clone(),
        }
    }

    fn is_small(&self, second: usize, max_bytes: u64) -> bool {
        let pair = &self.layout.shards[second - 1..=second];
        let bytes: Option<u64> = pair.iter().map(|shard| Some(shard.measured?.bytes)).sum();
        let load: Option<u64> = pair.iter().map(|shard| shard.load).sum();
        let (Some(bytes), Some(load)) = (bytes, load) else {
            return false;
        };
        // However little data there is, such a shard cannot be split.
        let spread_bytes = if bytes <= self.settings.min_shard_bytes {
            0
        } else {
            bytes
        };
        bytes <= max_bytes
            && self
                .regions
                .iter()
                .all(|region| region.is_light(spread_bytes, load))
    }

    /// Merges some of these pairs, each of which has been small for long enough.
    pub(super) fn merge(&mut self, lasting: &BTreeSet<KeyRange>) {
        let layout = &self.layout;
        let is_settled = |shard: usize| {
            let mut placed = layout
                .holders_of(shard)
                .filter(|holder| layout.member_of(holder).is_placed());
            placed.all(|holder| layout.is_reliable(holder))
        };
        let mut chosen: Vec<usize> = Vec::new();
        for second in 1..layout.shards.len() {
            let pair = &layout.shards[second - 1..=second];
            let disk_bytes = pair[0].disk_bytes.saturating_add(pair[1].disk_bytes);
            if chosen.len() < self.max_reshaped()
                && chosen.last() != Some(&(second - 1))
                && lasting.contains(&self.pair(second))
                && is_settled(second - 1)
                && is_settled(second)
                && self.regions.iter().all(|region| region.takes(layout, disk_bytes))
            {
                chosen.push(second);
            }
        }
        let borders = chosen
            .into_iter()
            .map(|second| layout.shards[second].keys.start.clone());
        self.steps.extend(borders.map(PlacementStep::Merge));
    }
}
