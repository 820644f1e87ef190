//! Finds the heavy hitters of a stream with the Space-Saving algorithm of Metwally, Agrawal and El
//! Abbadi.
//!
//! A newcomer replaces the lightest entry and inherits its weight. So whatever has more than a
//! `CAPACITY`th of all weight is kept. The inherited weight only ranks: the counts of an entry are
//! exactly those since it came in.

use std::collections::{BTreeMap, BTreeSet};

use super::Counts;

struct Entry<V> {
    label: V,
    counts: Counts,
    inherited: u64,
}

impl<V> Entry<V> {
    fn weight(&self) -> u64 {
        self.inherited.saturating_add(self.counts.weight())
    }
}

/// Invariant: `by_weight` has each key of `entries` once, with its present weight.
pub(super) struct Ranking<K, V, const CAPACITY: usize> {
    entries: BTreeMap<K, Entry<V>>,
    by_weight: BTreeSet<(u64, K)>,
}

impl<K, V, const CAPACITY: usize> Default for Ranking<K, V, CAPACITY> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            by_weight: BTreeSet::new(),
        }
    }
}

impl<K: Ord + Clone, V: Clone, const CAPACITY: usize> Ranking<K, V, CAPACITY> {
    /// Adds counts. `label` is called only for a key that has no entry.
    pub(super) fn add(&mut self, key: K, counts: &Counts, label: impl FnOnce() -> V) {
        let mut inherited = 0;
        if let Some(known) = self.entries.get(&key) {
            self.by_weight.remove(&(known.weight(), key.clone()));
        } else if self.entries.len() >= CAPACITY
            && let Some((weight, lightest)) = self.by_weight.pop_first()
        {
            self.entries.remove(&lightest);
            inherited = weight;
        }
        let entry = self.entries.entry(key.clone()).or_insert_with(|| Entry {
            label: label(),
            counts: Counts::default(),
            inherited,
        });
        entry.counts.add(counts);
        self.by_weight.insert((entry.weight(), key));
    }

    pub(super) fn entries(&self) -> Vec<(V, Counts)> {
        let all = self.entries.values();
        all.map(|entry| (entry.label.clone(), entry.counts)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn conflict() -> Counts {
        Counts {
            conflicts: 1,
            ..Counts::default()
        }
    }

    fn counts_of(ranking: &Ranking<u32, u32, 8>, key: u32) -> Option<Counts> {
        let found = ranking.entries().into_iter().find(|(label, _)| *label == key);
        found.map(|(_, counts)| counts)
    }

    #[test]
    fn a_heavy_hitter_gets_in_late_and_stays_among_many_others() {
        let mut ranking = Ranking::<u32, u32, 8>::default();
        for key in 1..=3_000 {
            ranking.add(key, &conflict(), || key);
            if key > 1_000 && key % 2 == 0 {
                ranking.add(0, &conflict(), || 0);
            }
        }
        assert_eq!((ranking.entries.len(), ranking.by_weight.len()), (8, 8));
        let hot = counts_of(&ranking, 0).unwrap().conflicts;
        assert!((900..=1_000).contains(&hot), "{hot}");
        assert_eq!(
            counts_of(&ranking, 3_000),
            Some(conflict()),
            "nothing is inherited"
        );
    }

    #[test]
    fn one_long_wait_outweighs_single_conflicts() {
        let mut ranking = Ranking::<u32, u32, 8>::default();
        let wait = |micros, last_seen| Counts {
            lock_waits: 1,
            wait_micros: micros,
            max_wait_micros: micros,
            last_seen,
            ..Counts::default()
        };
        ranking.add(0, &wait(5_000_000, 7), || 0);
        ranking.add(0, &wait(1, 9), || panic!("it has its label"));
        (1..1_000).for_each(|key| ranking.add(key, &conflict(), || key));
        let expected = Counts {
            lock_waits: 2,
            wait_micros: 5_000_001,
            ..wait(5_000_000, 9)
        };
        assert_eq!(counts_of(&ranking, 0), Some(expected));
    }
}
