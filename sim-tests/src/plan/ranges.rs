//! Chooses the ranges that the keys are divided into.

use std::collections::BTreeSet;

use meridian::config::RangeSection;
use meridian_types::Key;
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::SliceRandom;

use super::regions::{Region, Regions};
use super::{Clients, SqlClients, WorkloadKind, pick};
use crate::workload::Guard;

/// The ranges of a run.
#[derive(Clone, Debug, Default)]
pub struct Ranges {
    /// The first key of each range but the first.
    splits: Vec<Key>,
    /// The preferred region of each range's owner. Ranges beyond the list have none.
    preferred: Vec<Option<Region>>,
}

impl Ranges {
    /// The maximum number of ranges of a run.
    pub const MOST: usize = 8;

    /// Chooses one range, ranges that hold whole workloads, or ranges that divide the keys of a
    /// workload.
    pub(super) fn new(rng: &mut StdRng, clients: &Clients, keys: usize) -> Self {
        let count = *pick(rng, &[1, 1, 2, 2, 3, 4, 5, Self::MOST]);
        let splits = match MAY_CROSS && rng.random_bool(0.75) {
            true => clients.kinds().flat_map(|kind| inner(kind, keys)).collect(),
            false => borders(),
        };
        // The first key of each range but the first.
        let splits = BTreeSet::from_iter(splits).into_iter().map(Key::from);
        let mut splits: Vec<Key> = splits.collect();
        splits.shuffle(rng);
        splits.truncate(count - 1);
        let preferred = splits
            .iter()
            .map(|_| rng.random_bool(0.7).then(|| *pick(rng, &Region::ACTIVE)));
        let preferred = preferred.chain([None]).collect();
        splits.sort();
        Self { splits, preferred }
    }

    /// As many ranges as allowed, all of which divide the keys of these clients' workloads.
    pub fn crossing(clients: &Clients, keys: usize) -> Self {
        let splits = clients.kinds().flat_map(|kind| inner(kind, keys));
        let splits: BTreeSet<String> = splits.collect();
        let splits = splits.into_iter().map(Key::from);
        let splits: Vec<Key> = splits.take(Self::MOST - 1).collect();
        let regions = Region::ACTIVE.into_iter().cycle().map(Some);
        Self {
            preferred: regions.take(splits.len() + 1).collect(),
            splits,
        }
    }

    /// Ranges that begin at these ascending keys, owned in both active regions by turns.
    pub fn at(splits: impl Iterator<Item = String>) -> Self {
        let splits: Vec<Key> = splits.map(Key::from).collect();
        let regions = Region::ACTIVE.into_iter().cycle().map(Some);
        Self {
            preferred: regions.take(splits.len() + 1).collect(),
            splits,
        }
    }

    /// One range, which is owned in this region.
    pub(super) fn owned_in(region: Region) -> Self {
        Self {
            preferred: vec![Some(region)],
            splits: Vec::new(),
        }
    }

    /// Keys at which ranges may begin for these clients: within the keys of a workload, and between
    /// workloads.
    pub(super) fn borders_of(clients: &Clients, keys: usize) -> Vec<Key> {
        let inner = clients.kinds().flat_map(|kind| inner(kind, keys));
        let between = clients.kinds().map(|kind| kind.prefix().to_owned());
        let all = BTreeSet::from_iter(inner.chain(between));
        all.into_iter().map(Key::from).collect()
    }

    /// Divides the keys of SQL, which lie behind all others, if more ranges are allowed.
    pub fn divide_sql(&mut self, rng: &mut StdRng) {
        let mut splits = SqlClients::borders();
        splits.shuffle(rng);
        splits.truncate(rng.random_range(0..=2).min(Self::MOST - self.count()));
        splits.sort();
        self.splits.extend(splits);
    }

    /// Lets a range begin at this key, instead of the last one if no more are allowed.
    pub(super) fn divide_at(&mut self, key: Key) {
        self.splits.truncate(Self::MOST - 2);
        self.splits.push(key);
        self.splits.sort();
    }

    /// The number of ranges.
    pub fn count(&self) -> usize {
        self.splits.len() + 1
    }

    /// The ranges as in a configuration file.
    pub fn sections(&self, regions: &Regions) -> Vec<RangeSection> {
        let starts = std::iter::once(String::new()).chain(self.splits.iter().map(Key::to_string));
        let section = |(index, start): (usize, String)| {
            let preferred = self.preferred.get(index).copied().flatten();
            let region = regions
                .distances
                .and(preferred)
                .map(|region| region.name().to_owned());
            RangeSection { start, region }
        };
        starts.enumerate().map(section).collect()
    }
}

/// Whether transactions may write in several ranges. Then new owners must ask the other streams
/// before they close (R19).
pub const MAY_CROSS: bool = true;

/// The first keys of the workloads.
fn borders() -> Vec<String> {
    WorkloadKind::all().map(|kind| kind.prefix().to_owned()).collect()
}

/// Keys in the middle of those that a workload's transactions use.
fn inner(kind: WorkloadKind, keys: usize) -> Vec<String> {
    let prefix = kind.prefix();
    let middle = keys / 2;
    match kind {
        WorkloadKind::Bank | WorkloadKind::Registers => {
            vec![format!("{prefix}{:02}", middle.max(1)), format!("{prefix}01")]
        }
        WorkloadKind::Lists => vec![format!("{prefix}{middle:02}/"), format!("{prefix}01/")],
        WorkloadKind::Ledger => vec![
            format!("{prefix}ledger-1/00010/1"),
            format!("{prefix}ledger-1/00030/2"),
        ],
        WorkloadKind::Inserts => vec![format!("{prefix}00007")],
        WorkloadKind::Counters => vec![format!("{prefix}1")],
        WorkloadKind::Pairs => Guard::ALL.map(|guard| format!("{}0/b", guard.prefix())).into(),
        // So that two transactions on one shelf write in different ranges.
        WorkloadKind::Slots => [Guard::None, Guard::Range, Guard::Serializable]
            .map(|guard| format!("{prefix}{guard}/{kind}-2"))
            .into(),
        WorkloadKind::Pages => vec![format!("{prefix}15"), format!("{prefix}08")],
        WorkloadKind::Savepoints => vec![format!("{prefix}3")],
        WorkloadKind::Mortals => vec![format!("{prefix}2"), format!("{prefix}1")],
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use crate::plan::Plan;

    #[test]
    fn some_seeds_have_one_range_and_some_have_many() {
        let plans = (0..200).map(|seed| Plan::new(seed, None));
        let counts: Vec<usize> = plans.map(|plan| plan.ranges.count()).collect();
        let seen: BTreeSet<usize> = counts.iter().copied().collect();
        assert!(
            seen.contains(&2) && seen.contains(&4) && seen.last() >= Some(&6),
            "{seen:?}"
        );
        assert!(counts.iter().filter(|count| **count == 1).count() > 30);
    }
}
