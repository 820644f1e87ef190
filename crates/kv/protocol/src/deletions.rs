//! Range tombstones: the deletions of key ranges that a storage node still needs, and what they
//! hide from reads.
//!
//! ```text
//! key k          k@10   k@30
//! deletions           @20     @40        a read of k at 25: deleted at 20; at 35: k@30; at 45: deleted at 40
//! ```
//! A deletion hides all older versions of its keys. A write of the same transaction has the same
//! timestamp and stays visible. When no read below a deletion follows and no older version can
//! arrive, what it hides is removed, and then the deletion itself.

use std::borrow::Cow;
use std::collections::BTreeSet;

use meridian_types::{Key, KeyRange, Timestamp};

use crate::KeySegments;
use crate::visibility::Version;

/// All keys of a range are deleted at a timestamp.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RangeDeletion {
    /// The transaction's commit timestamp.
    pub timestamp: Timestamp,
    /// The keys.
    pub keys: KeyRange,
}

/// The newest deletion of each key.
pub type Deleted = KeySegments<Timestamp>;

/// The deletions that may still hide versions.
///
/// Invariant: `newest` has the newest deletion of each key.
#[derive(Clone, Debug, Default)]
pub struct LiveDeletions {
    all: BTreeSet<RangeDeletion>,
    newest: Deleted,
}

impl FromIterator<RangeDeletion> for LiveDeletions {
    fn from_iter<T: IntoIterator<Item = RangeDeletion>>(deletions: T) -> Self {
        let all = deletions.into_iter().collect();
        Self {
            newest: newest_of(&all),
            all,
        }
    }
}

impl LiveDeletions {
    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// How many there are.
    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// The deletions, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &RangeDeletion> {
        self.all.iter()
    }

    /// Adds a deletion. Deletions may come in any order, and again.
    pub fn add(&mut self, deletion: &RangeDeletion) {
        self.newest.raise(&deletion.keys, deletion.timestamp);
        // Copy the keys: they may be slices of a whole message and would keep that alive.
        let copy = |key: &Key| Key::from(key.as_ref());
        self.all.insert(RangeDeletion {
            timestamp: deletion.timestamp,
            keys: KeyRange {
                start: copy(&deletion.keys.start),
                end: deletion.keys.end.as_ref().map(copy),
            },
        });
    }

    /// Forgets deletions that hide nothing any more.
    pub fn forget(&mut self, forgotten: &[RangeDeletion]) {
        for deletion in forgotten {
            self.all.remove(deletion);
        }
        self.newest = newest_of(&self.all);
    }

    /// The newest deletion of a key at or before `at`.
    pub fn newest(&self, key: &[u8], at: Timestamp) -> Option<Timestamp> {
        let newest = self.newest.get(key)?;
        if newest <= at {
            return Some(newest);
        }
        // Only reads of the past come here.
        let mut earlier = self.all.iter().rev().filter(|deletion| deletion.timestamp <= at);
        let found = earlier.find(|deletion| deletion.keys.contains(key))?;
        Some(found.timestamp)
    }

    /// The newest deletion at or before `at` of each key of a range. It says nothing of other keys.
    pub fn of_range(&self, range: &KeyRange, at: Timestamp) -> Cow<'_, Deleted> {
        if self.newest.in_range(range).all(|(_, newest)| newest <= at) {
            return Cow::Borrowed(&self.newest);
        }
        let mut deleted = Deleted::default();
        for deletion in self.all.iter().take_while(|deletion| deletion.timestamp <= at) {
            if let Some(keys) = deletion.keys.intersection(range) {
                deleted.raise(&keys, deletion.timestamp);
            }
        }
        Cow::Owned(deleted)
    }
}

impl RangeDeletion {
    /// The part that deletes some of these keys. `None` if there is none.
    pub fn within(&self, keys: &KeyRange) -> Option<Self> {
        let keys = self.keys.intersection(keys)?;
        let timestamp = self.timestamp;
        Some(Self { timestamp, keys })
    }

    /// Whether no read needs the deletion any more, once the versions that it hides are removed. No
    /// read below `horizon` follows, and no version of these keys at or below `closed`.
    pub fn is_expired(&self, horizon: Timestamp, closed: Timestamp) -> bool {
        self.timestamp <= horizon.min(closed)
    }
}

/// The newest deletion of each key.
pub fn newest_of<'a>(deletions: impl IntoIterator<Item = &'a RangeDeletion>) -> Deleted {
    let mut newest = Deleted::default();
    for deletion in deletions {
        newest.raise(&deletion.keys, deletion.timestamp);
    }
    newest
}

/// What a read finds: the newest version of a key at its timestamp, unless a later deletion hides
/// it.
pub fn hide<V>(version: Version<V>, deleted: Option<Timestamp>) -> Version<V> {
    match deleted {
        Some(timestamp) if timestamp > version.timestamp => Version {
            timestamp,
            value: None,
        },
        _ => version,
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn key(number: u8) -> Key {
        (&[number][..]).into()
    }

    fn deletion() -> impl Strategy<Value = RangeDeletion> {
        (0..9_u8, 0..9_u8, 1..9_u64).prop_map(|(start, end, timestamp)| RangeDeletion {
            timestamp: Timestamp(timestamp),
            keys: KeyRange::new(key(start), key(end)),
        })
    }

    proptest! {
        #[test]
        fn lookups_agree_with_a_search_through_all_deletions(
            added in prop::collection::vec(deletion(), 0..12), forgotten in 0..12_usize, (from, to) in (0..9_u8, 0..9_u8),
        ) {
            let mut live = LiveDeletions::default();
            added.iter().for_each(|deletion| live.add(deletion));
            let forgotten = &added[..forgotten.min(added.len())];
            live.forget(forgotten);
            let left: Vec<_> = added.iter().filter(|deletion| !forgotten.contains(deletion)).collect();
            prop_assert_eq!(live.is_empty(), left.is_empty());
            let range = KeyRange::new(key(from), key(to));
            for at in (0..10).map(Timestamp) {
                let of_range = live.of_range(&range, at);
                for number in 0..10_u8 {
                    let over = left.iter().filter(|deletion| deletion.keys.contains(&[number]) && deletion.timestamp <= at);
                    let newest = over.map(|deletion| deletion.timestamp).max();
                    prop_assert_eq!(live.newest(&[number], at), newest);
                    if range.contains(&[number]) {
                        prop_assert_eq!(of_range.get(&[number]), newest);
                    }
                }
            }
        }
    }

    #[test]
    fn a_deletion_hides_only_older_versions() {
        let version = |timestamp, value| Version {
            timestamp: Timestamp(timestamp),
            value,
        };
        assert_eq!(hide(version(10, Some(1)), None), version(10, Some(1)));
        assert_eq!(
            hide(version(10, Some(1)), Some(Timestamp(9))),
            version(10, Some(1))
        );
        assert_eq!(
            hide(version(10, Some(1)), Some(Timestamp(10))),
            version(10, Some(1))
        );
        assert_eq!(hide(version(10, Some(1)), Some(Timestamp(11))), version(11, None));
    }
}
