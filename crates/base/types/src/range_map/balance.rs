//! What the range map records about automatic changes, and which of them it allows.

use std::collections::{BTreeMap, BTreeSet};

use super::changes::{refused, unknown_range};
use super::{ChangeRefused, Destination, RangeMap, RangeMapEntry, Reshape};
use crate::mutation::{Rule, is_broken};
use crate::{Key, KeySet, NodeName, RangeId, Timestamp};

/// How many automatic changes the map remembers.
const LOG_ENTRIES: usize = 16;
/// Longer reasons are cut, because every change sends the whole map to every node.
const REASON_CHARS: usize = 300;

/// The limits and the history of automatic changes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Balance {
    /// Ranges that only an operator may change.
    pub pinned: BTreeSet<RangeId>,
    /// The keys that are pinned to each region. No key is there twice.
    pub regions: BTreeMap<String, KeySet>,
    /// The keys at which the balancer has split. It merges nowhere else.
    pub borders: BTreeSet<Key>,
    /// The last automatic changes with their reasons, the oldest first.
    pub log: Vec<(Timestamp, String)>,
}

/// A change that the balancer asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rebalance {
    /// Another owner for a range.
    Move(RangeId, NodeName),
    /// A new range from this key on.
    Split(Key),
    /// These keys of a range go elsewhere.
    Divide(RangeId, KeySet, Destination),
    /// The range that begins with this key joins the one before it.
    Merge(Key),
}

impl RangeMap {
    /// Keeps automatic changes away from a range, or allows them again.
    pub fn with_pin(&self, range: RangeId, is_pinned: bool) -> Result<Self, ChangeRefused> {
        if self.entries.iter().all(|entry| entry.id != range) {
            return unknown_range(range);
        }
        let mut next = self.next();
        let has_changed = match is_pinned {
            true => next.balance.pinned.insert(range),
            false => next.balance.pinned.remove(&range),
        };
        Ok(if has_changed { next } else { self.clone() })
    }

    /// Replaces the pins to regions among the keys `within`. Returns the same map if it has these.
    pub fn with_regions(
        &self,
        within: &KeySet,
        regions: &BTreeMap<String, KeySet>,
    ) -> Result<Self, ChangeRefused> {
        self.require_key_sets("keys can be pinned to a region")?;
        let mut next = self.next();
        let pins = &mut next.balance.regions;
        pins.values_mut().for_each(|keys| *keys = keys.difference(within));
        let mut free = within.clone();
        for (region, keys) in regions {
            let pinned = pins.entry(region.clone()).or_default();
            *pinned = pinned.union(&keys.intersection(&free));
            free = free.difference(keys);
        }
        pins.retain(|_, keys| !keys.is_empty());
        Ok(if *pins == self.balance.regions {
            self.clone()
        } else {
            next
        })
    }

    /// Whether the balancer may change the range.
    pub fn may_rebalance(&self, range: RangeId) -> bool {
        !self.balance.pinned.contains(&range) || is_broken(Rule::Pins)
    }

    /// Makes a change that the balancer has chosen for `version` of the map. Refused for any other
    /// version, so a late or repeated request cannot overrule an operator.
    pub fn rebalanced(
        &self,
        version: u64,
        change: &Rebalance,
        at: Timestamp,
        reason: &str,
    ) -> Result<Self, ChangeRefused> {
        if version != self.version {
            return refused(format!("the map has changed since version {version}"));
        }
        let mut next = match change {
            Rebalance::Move(range, to) => self.moved(*range, to)?,
            Rebalance::Split(key) => self.split(key)?,
            Rebalance::Divide(range, keys, to) => self.divide(*range, keys, to)?,
            Rebalance::Merge(key) => self.merge(key)?,
        };
        let Balance {
            pinned, borders, log, ..
        } = &mut next.balance;
        // Only the changes of operators pin a range.
        pinned.clone_from(&self.balance.pinned);
        let begun = next.reshaping.pending.iter().skip(self.reshaping.pending.len());
        let starts = begun
            .flat_map(|reshape| &reshape.targets)
            .map(|target| &target.keys.start);
        let is_new = |start: &&Key| self.entries.iter().all(|entry| entry.keys.start != **start);
        borders.extend(starts.filter(is_new).cloned());
        log.push((at, reason.chars().take(REASON_CHARS).collect()));
        log.drain(..log.len().saturating_sub(LOG_ENTRIES));
        Ok(next)
    }

    /// Passes pins on to the targets of a split or merge, and drops the border that a merge
    /// removes. The sources must still be in the map.
    pub(super) fn pass_on_balance(&mut self, done: &Reshape) {
        for target in &done.targets {
            let sources = done.sources.iter().filter_map(|stream| self.by_stream(*stream));
            let merged = sources.filter(|_| done.targets.len() == 1);
            let is_pinned = |source: &RangeMapEntry| self.balance.pinned.contains(&source.id);
            if merged.chain(self.continued_by(done, target)).any(is_pinned) {
                self.balance.pinned.insert(target.id);
            }
        }
        let Balance { pinned, borders, .. } = &mut self.balance;
        for source in self
            .entries
            .iter()
            .filter(|entry| done.sources.contains(&entry.stream))
        {
            pinned.remove(&source.id);
            let others = self
                .entries
                .iter()
                .filter(|entry| !done.sources.contains(&entry.stream));
            if others
                .chain(&done.targets)
                .all(|range| range.keys.start != source.keys.start)
            {
                borders.remove(&source.keys.start);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::StreamEnd;

    fn finished(mut map: RangeMap) -> RangeMap {
        for source in map.reshaping.pending[0].sources.clone() {
            map = map.sealed(source, StreamEnd::default()).unwrap();
        }
        map
    }

    #[test]
    fn pins_follow_the_keys_and_a_merge_removes_the_border() {
        let map = RangeMap::single(vec!["a".into()]);
        let split = Rebalance::Split("m".into());
        let map = finished(map.rebalanced(1, &split, Timestamp(7), "busy").unwrap());
        assert_eq!(map.balance.borders, ["m".into()].into());
        assert_eq!(map.balance.log, [(Timestamp(7), "busy".to_owned())]);

        assert!(map.with_pin(RangeId(1), true).is_err(), "retired");
        let map = map.with_pin(RangeId(3), true).unwrap();
        assert_eq!(map.with_pin(RangeId(3), true).unwrap(), map);
        let merge = Rebalance::Merge("m".into());
        let map = finished(map.rebalanced(map.version, &merge, Timestamp(8), "").unwrap());
        assert_eq!(map.balance.pinned, [RangeId(4)].into());
        assert!(map.balance.borders.is_empty());
        assert!(map.with_pin(RangeId(4), false).unwrap().may_rebalance(RangeId(4)));
    }

    #[test]
    fn moves_and_merges_of_operators_pin() {
        let map = RangeMap::divided(["m".into()], |_| vec!["a".into()]);
        assert_eq!(
            map.moved(RangeId(2), &"a".into()).unwrap().balance.pinned,
            [RangeId(2)].into()
        );
        assert_eq!(
            finished(map.merge(&"m".into()).unwrap()).balance.pinned,
            [RangeId(3)].into()
        );
    }

    #[test]
    fn a_change_counts_for_one_version_and_the_log_is_bounded() {
        let mut map = RangeMap::single(vec!["a".into()]);
        let change = Rebalance::Move(RangeId(1), "a".into());
        for version in 1..=40 {
            map = map.rebalanced(version, &change, Timestamp(version), "").unwrap();
            assert!(map.rebalanced(version, &change, Timestamp(version), "").is_err());
        }
        assert_eq!(
            (map.balance.log.len(), map.balance.log[0].0),
            (LOG_ENTRIES, Timestamp(25))
        );
    }
}
