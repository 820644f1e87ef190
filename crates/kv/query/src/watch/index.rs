//! Finds the watched ranges that a commit touches, without looking at the others.
//!
//! Each range is filed under the longest prefix that all of its keys share. A written key is looked
//! up once for each length that these prefixes have.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::ControlFlow;

use meridian_types::{Key, KeyRange};

use super::commit::Commit;

/// With more writes than this, each range is searched among the writes instead. That bounds the
/// work for a large commit that many ranges overlap.
const MAX_LOOKUPS: usize = 64;

/// The values of a range, each with how often it was inserted.
type Values<T> = BTreeMap<T, usize>;
type Ranges<T> = BTreeMap<KeyRange, Values<T>>;

/// Ranges of keys with values. Invariant: none of the inner maps is empty.
pub(super) struct Index<T> {
    /// By the length of the prefix, and the prefix.
    ranges: BTreeMap<usize, BTreeMap<Key, Ranges<T>>>,
}

impl<T> Default for Index<T> {
    fn default() -> Self {
        Self {
            ranges: BTreeMap::new(),
        }
    }
}

fn shared_prefix(keys: &KeyRange) -> Key {
    if keys.start.prefix_end() == keys.end {
        return keys.start.clone();
    }
    let length = keys
        .end
        .as_ref()
        .map_or(0, |end| keys.start.common_prefix_len(end));
    Key(keys.start.0.slice(..length))
}

/// Changes the value of a key, and removes it if `change` says that nothing is left of it.
fn shrink<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, change: impl FnOnce(&mut V) -> bool) -> bool {
    if let Entry::Occupied(mut entry) = map.entry(key)
        && change(entry.get_mut())
    {
        entry.remove();
    }
    map.is_empty()
}

impl<T: Ord + Clone> Index<T> {
    pub fn insert(&mut self, spans: &[KeyRange], value: &T) {
        for keys in spans {
            let prefix = shared_prefix(keys);
            let ranges = self
                .ranges
                .entry(prefix.0.len())
                .or_default()
                .entry(prefix)
                .or_default();
            *ranges
                .entry(keys.clone())
                .or_default()
                .entry(value.clone())
                .or_default() += 1;
        }
    }

    /// Undoes one insertion.
    pub fn remove(&mut self, spans: &[KeyRange], value: &T) {
        let count_down = |count: &mut usize| {
            *count -= 1;
            *count == 0
        };
        for keys in spans {
            let prefix = shared_prefix(keys);
            shrink(&mut self.ranges, prefix.0.len(), |prefixes| {
                shrink(prefixes, prefix, |ranges| {
                    shrink(ranges, keys.clone(), |values| {
                        shrink(values, value.clone(), count_down)
                    })
                })
            });
        }
    }

    /// Calls `found` at least once for each value of a range that the commit touches.
    pub fn find(&self, commit: &Commit, mut found: impl FnMut(&T)) {
        let _ = self.search(commit, |values| {
            values.keys().for_each(&mut found);
            ControlFlow::Continue(())
        });
    }

    /// Whether the commit touches a range.
    pub fn is_touched(&self, commit: &Commit) -> bool {
        self.search(commit, |_| ControlFlow::Break(())).is_break()
    }

    fn search(
        &self,
        commit: &Commit,
        mut found: impl FnMut(&Values<T>) -> ControlFlow<()>,
    ) -> ControlFlow<()> {
        if commit.writes.len() > MAX_LOOKUPS || !commit.cleared.is_empty() {
            let all = self.ranges.values().flat_map(BTreeMap::values).flatten();
            return all
                .filter(|(keys, _)| commit.touches(keys))
                .try_for_each(|(_, values)| found(values));
        }
        for write in &commit.writes {
            let key: &[u8] = write.key.as_ref();
            for (length, prefixes) in self.ranges.range(..=key.len()) {
                for (keys, values) in prefixes.get(&key[..*length]).into_iter().flatten() {
                    if keys.contains(key) {
                        found(values)?;
                    }
                }
            }
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn it_finds_exactly_the_ranges_that_hold_a_key() {
        let bounds = ["", "a", "a\0", "aa", "ab", "abc", "b", "ba"];
        let mut ranges = Vec::new();
        for start in bounds {
            let ends = bounds.map(|end| Some(Key::from(end))).into_iter().chain([None]);
            ranges.extend(ends.map(|end| KeyRange {
                start: start.into(),
                end,
            }));
        }
        ranges.retain(|keys| !keys.is_empty());
        let mut index = Index::default();
        for (number, keys) in ranges.iter().enumerate() {
            index.insert(std::slice::from_ref(keys), &number);
        }
        for key in &bounds[1..] {
            let holding = (0..ranges.len()).filter(|number| ranges[*number].contains(key.as_bytes()));
            let expected: BTreeSet<usize> = holding.collect();
            let clearing = Commit {
                cleared: vec![KeyRange::point((*key).into())],
                ..Commit::of(1, &[])
            };
            for commit in [
                Commit::of(1, &[*key]),
                Commit::of(1, &[*key; MAX_LOOKUPS + 1]),
                clearing,
            ] {
                let mut found = BTreeSet::new();
                index.find(&commit, |number| {
                    found.insert(*number);
                });
                assert_eq!(found, expected, "{key:?}");
            }
        }
        for (number, keys) in ranges.iter().enumerate() {
            index.remove(std::slice::from_ref(keys), &number);
        }
        assert!(index.ranges.is_empty());
    }

    #[test]
    fn a_value_stays_until_each_insertion_is_undone() {
        let (mut index, spans) = (Index::default(), [KeyRange::prefix("a".into())]);
        index.insert(&spans, &7);
        index.insert(&spans, &7);
        for is_left in [true, false] {
            index.remove(&spans, &7);
            assert_eq!(index.is_touched(&Commit::of(1, &["ab"])), is_left);
        }
    }
}
