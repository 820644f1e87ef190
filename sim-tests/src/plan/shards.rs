//! Chooses which keys each storage node holds.

use std::collections::BTreeMap;

use meridian_types::{Key, KeyRange};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::{Clients, NodeCounts, Ranges, Regions};
use crate::cluster::Role;

/// The first storage node holds the keys up to one boundary, the second those from another boundary
/// on, which may lie before the first. All others hold everything. With several regions, or a
/// single storage node, every node holds everything.
#[derive(Clone, Debug, Default)]
pub struct Shards {
    borders: Option<(Key, Key)>,
}

impl Shards {
    /// Chooses the keys of a seed.
    pub(super) fn new(
        rng: &mut StdRng,
        node_counts: &NodeCounts,
        regions: &Regions,
        clients: &Clients,
        keys: usize,
    ) -> Self {
        if !rng.random_bool(0.3) {
            return Self::default();
        }
        Self::divided(rng, node_counts, regions, clients, keys)
    }

    /// Divides the keys if the cluster allows it.
    pub(crate) fn divided(
        rng: &mut StdRng,
        node_counts: &NodeCounts,
        regions: &Regions,
        clients: &Clients,
        keys: usize,
    ) -> Self {
        let among = Ranges::borders_of(clients, keys);
        let mut border = || among.choose(rng).cloned();
        let borders = border()
            .zip(border())
            .map(|(one, other)| (one.clone().min(other.clone()), one.max(other)));
        let can_be = node_counts.count(Role::Storage) > 1 && regions.distances.is_none();
        Self {
            borders: borders.filter(|_| can_be),
        }
    }

    /// Divides the keys here instead, if they are divided.
    pub(crate) fn move_borders(&mut self, to: Key) {
        self.borders = self.borders.take().map(|_| (to.clone(), to));
    }

    /// Whether a storage node lacks some keys.
    pub fn are_divided(&self) -> bool {
        self.borders.is_some()
    }

    /// The storage nodes that lack keys, with those that they hold.
    pub fn divided_nodes(&self) -> BTreeMap<String, KeyRange> {
        let nodes = ["storage-1", "storage-2", "storage-11", "storage-12"]
            .into_iter()
            .filter(|_| self.are_divided());
        nodes.map(|node| (node.to_owned(), self.of(node))).collect()
    }

    /// The keys of the storage service with this name, or of its node. Both have one number.
    pub fn of(&self, node: &str) -> KeyRange {
        match (&self.borders, node.rsplit('-').next()) {
            (Some((_, end)), Some("1" | "11")) => KeyRange {
                start: Key::default(),
                end: Some(end.clone()),
            },
            (Some((start, _)), Some("2" | "12")) => KeyRange {
                start: start.clone(),
                end: None,
            },
            _ => KeyRange::all(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::plan::Plan;

    #[test]
    fn some_seeds_divide_the_keys_and_all_keys_are_held() {
        let divided = (0..200)
            .map(|seed| Plan::new(seed, None))
            .filter(|plan| plan.shards.are_divided());
        let mut count = 0;
        for plan in divided {
            let (first, second) = (plan.shards.of("storage-1"), plan.shards.of("storage-2"));
            assert!(first.end.unwrap() >= second.start, "a gap");
            assert!(first.start.0.is_empty() && second.end.is_none());
            count += 1;
        }
        assert!((10..80).contains(&count), "{count}");
    }
}
