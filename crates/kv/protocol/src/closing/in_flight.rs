//! The keys that a closed timestamp excepts (R15).

use std::collections::BTreeSet;
use std::fmt;

use meridian_types::{Key, KeyRange};

/// Under writes, a short list is replaced after a few lookups, which cost less than sorting it.
const MAX_UNSORTED: usize = 48;

/// The keys that entries in flight may write.
#[derive(Default)]
pub struct KeysInFlight {
    /// Sorted if there are more than [`MAX_UNSORTED`].
    keys: Vec<Key>,
}

impl KeysInFlight {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        // Keys tend to differ at their end.
        let is_same = |other: &Key| other.0.last() == key.last() && other.0[..] == *key;
        self.candidates(key).iter().any(is_same)
    }

    pub(super) fn overlaps(&self, range: &KeyRange) -> bool {
        self.candidates(&range.start.0)
            .iter()
            .any(|key| range.contains(&key.0))
    }

    /// A few keys that include the lowest one from `start` on, if there is one.
    fn candidates(&self, start: &[u8]) -> &[Key] {
        if self.keys.len() <= MAX_UNSORTED {
            return &self.keys;
        }
        let first = self.keys.partition_point(|key| key.0[..] < *start);
        self.keys.get(first..=first).unwrap_or_default()
    }
}

impl FromIterator<Key> for KeysInFlight {
    fn from_iter<I: IntoIterator<Item = Key>>(keys: I) -> Self {
        let mut keys = Vec::from_iter(keys);
        if keys.len() > MAX_UNSORTED {
            keys.sort_unstable();
        }
        Self { keys }
    }
}

/// Events show a sorted set.
impl fmt::Debug for KeysInFlight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&BTreeSet::from_iter(&self.keys), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_and_long_lists_find_exactly_their_keys() {
        let key = |number: usize| Key::from(format!("{number:03}"));
        for count in [0, 1, MAX_UNSORTED, MAX_UNSORTED + 1] {
            let odd: KeysInFlight = (0..count).rev().map(|half| key(2 * half + 1)).collect();
            for number in 0..2 * count + 2 {
                let is_listed = number < 2 * count && number & 1 == 1;
                let until = |end| KeyRange {
                    start: key(number),
                    end,
                };
                assert_eq!(odd.contains(&key(number).0), is_listed);
                assert_eq!(odd.overlaps(&until(Some(key(number + 1)))), is_listed);
                assert_eq!(odd.overlaps(&until(None)), number < 2 * count);
                assert!(!odd.overlaps(&until(Some(key(number)))));
            }
        }
    }
}
