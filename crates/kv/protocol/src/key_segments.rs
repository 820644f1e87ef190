//! The newest value of each part of the key space, where later values hide earlier ones.
//!
//! ```text
//! raise [a, m) to 10    a 10 ........ m -
//! raise [c, z) to 20    a 10 .. c 20 ......... z -
//! ```
//! However many ranges overlap, the value of a key is found with one lookup.

use std::collections::BTreeMap;
use std::ops::Bound;

use meridian_types::{Key, KeyRange};

/// For each key, the highest value of all ranges that contain it.
///
/// Invariant: neighbouring segments have different values, and the first one has a value. So there
/// are at most two segments per range.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct KeySegments<T> {
    /// Where each segment begins, and its value. Keys before the first one have none.
    begins: BTreeMap<Key, Option<T>>,
}

impl<T> Default for KeySegments<T> {
    fn default() -> Self {
        Self {
            begins: BTreeMap::new(),
        }
    }
}

impl<T: Copy + Ord> KeySegments<T> {
    /// Whether no key has a value.
    pub fn is_empty(&self) -> bool {
        self.begins.is_empty()
    }

    /// The number of segments.
    pub fn len(&self) -> usize {
        self.begins.len()
    }

    /// Raises the value of the keys in the range to at least this.
    pub fn raise(&mut self, range: &KeyRange, to: T) {
        if range.is_empty() {
            return;
        }
        self.split(&range.start);
        if let Some(end) = &range.end {
            self.split(end);
        }
        for (_, value) in self.begins.range_mut::<[u8], _>(range.bounds()) {
            *value = (*value).max(Some(to));
        }
        self.join(range);
    }

    /// The value of a key.
    pub fn get(&self, key: &[u8]) -> Option<T> {
        let up_to = (Bound::Unbounded, Bound::Included(key));
        let (_, value) = self.begins.range::<[u8], _>(up_to).next_back()?;
        *value
    }

    /// The values of the keys in the range, in the order of the keys, each with the first of its
    /// keys there.
    pub fn in_range<'a>(&'a self, range: &'a KeyRange) -> impl Iterator<Item = (&'a Key, T)> {
        let first = (!range.is_empty()).then(|| self.get(range.start.as_ref()));
        let first = first.flatten().map(|value| (&range.start, value));
        let others = self.begins.range::<[u8], _>(range.bounds());
        let others = others.filter(|(begin, _)| **begin != range.start);
        first
            .into_iter()
            .chain(others.filter_map(|(begin, value)| Some((begin, (*value)?))))
    }

    /// The segments that have a value, in the order of the keys.
    pub fn segments(&self) -> impl Iterator<Item = (KeyRange, T)> {
        let ends = self.begins.keys().skip(1).map(Some).chain([None]);
        self.begins.iter().zip(ends).filter_map(|((start, value), end)| {
            let keys = KeyRange {
                start: start.clone(),
                end: end.cloned(),
            };
            Some((keys, (*value)?))
        })
    }

    /// The lowest value.
    pub fn lowest(&self) -> Option<T> {
        self.begins.values().flatten().min().copied()
    }

    /// Removes the values up to this one.
    pub fn forget_up_to(&mut self, value: T) {
        let mut before = None;
        self.begins.retain(|_, kept| {
            *kept = kept.filter(|kept| *kept > value);
            std::mem::replace(&mut before, *kept) != *kept
        });
    }

    /// Lets a segment begin at the key.
    fn split(&mut self, at: &Key) {
        if !self.begins.contains_key(at) {
            // Copy the key: it may be a slice of a whole message and would keep that alive.
            self.begins.insert(at.as_ref().into(), self.get(at.as_ref()));
        }
    }

    /// Joins equal neighbours in the range and at its ends.
    fn join(&mut self, range: &KeyRange) {
        let earlier = (Bound::Unbounded, Bound::Excluded(range.start.as_ref()));
        let before = self.begins.range::<[u8], _>(earlier).next_back();
        let mut before = before.and_then(|(_, value)| *value);
        let touched = self.begins.range(range.start.clone()..);
        let touched = touched.take_while(|(begin, _)| range.end.as_ref().is_none_or(|end| *begin <= end));
        let equal: Vec<Key> = touched
            .filter(|(_, value)| std::mem::replace(&mut before, **value) == **value)
            .map(|(begin, _)| begin.clone())
            .collect();
        for begin in equal {
            self.begins.remove(&begin);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u8) -> Key {
        Key::from(&[number][..])
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        let end = prop_oneof![4 => (0..12_u8).prop_map(Some), 1 => Just(None)];
        (0..12_u8, end).prop_map(|(start, end)| KeyRange {
            start: key(start),
            end: end.map(key),
        })
    }

    proptest! {
        /// Compares with a search through all ranges.
        #[test]
        fn each_key_has_the_highest_value_of_its_ranges(
            raised in prop::collection::vec((range(), 0..20_u8), 0..20),
            (asked, forgotten) in (range(), prop::option::of(0..20_u8)),
        ) {
            let mut segments = KeySegments::default();
            for (range, value) in &raised {
                segments.raise(range, *value);
            }
            if let Some(forgotten) = forgotten {
                segments.forget_up_to(forgotten);
            }
            let expected = |at: u8| {
                let over = raised.iter().filter(|(range, _)| range.contains(&[at]));
                over.map(|(_, value)| *value).max().filter(|value| forgotten.is_none_or(|low| *value > low))
            };
            for at in 0..13 {
                prop_assert_eq!(segments.get(&[at]), expected(at), "{}", at);
            }
            let mut values: Vec<u8> = segments.in_range(&asked).map(|(_, value)| value).collect();
            let mut plain: Vec<u8> = (0..13).filter(|at| asked.contains(&[*at])).filter_map(expected).collect();
            prop_assert!(segments.in_range(&asked).all(|(at, value)| asked.contains(at.as_ref()) && expected(at.0[0]) == Some(value)));
            values.sort_unstable();
            values.dedup();
            plain.sort_unstable();
            plain.dedup();
            prop_assert_eq!(values, plain);
            for at in 0..13 {
                let mut holding = segments.segments().filter(|(range, _)| range.contains(&[at]));
                prop_assert_eq!(holding.next().map(|(_, value)| value), expected(at));
                prop_assert!(holding.next().is_none());
            }
            prop_assert_eq!(segments.lowest(), (0..13).filter_map(expected).min());
            let values: Vec<_> = segments.begins.values().collect();
            prop_assert!(values.windows(2).all(|pair| pair[0] != pair[1]));
            prop_assert!(segments.begins.values().next().is_none_or(Option::is_some));
            prop_assert!(segments.len() <= 2 * raised.len());
        }
    }
}
