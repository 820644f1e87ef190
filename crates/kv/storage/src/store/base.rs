//! Copy-on-write: lays a store over keys that are kept elsewhere and never change: the past of a
//! fork.
//!
//! Every version in the store is newer than the base. So a key is looked up in the base only if the
//! store has no version of it, and tombstones must stay for ever.

use std::fmt::Debug;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_protocol::visibility::Version;
use meridian_types::{Key, KeyRange, Timestamp};

use super::{Direction, VersionStore, VersionWrite, Visit, rest_after};
use crate::error::StoreError;

/// The keys that a cluster began with.
pub trait Base: Debug + Send + Sync + 'static {
    /// The moment of these keys. Earlier ones cannot be read.
    fn at(&self) -> Timestamp;

    /// Some of the first keys of the range in this direction, about `limit` at most, and where to
    /// continue, as [`VersionStore::walk`] returns it. May block.
    fn page(
        &self,
        range: &KeyRange,
        direction: Direction,
        limit: usize,
    ) -> Result<(Vec<VersionWrite>, Option<Key>), String>;
}

fn split(write: VersionWrite) -> (Key, Version<Bytes>) {
    let VersionWrite {
        key,
        timestamp,
        value,
    } = write;
    (key, Version { timestamp, value })
}

/// The version of one key.
pub(super) fn get(base: &dyn Base, key: &[u8]) -> Result<Option<Version<Bytes>>, StoreError> {
    let page = base.page(&KeyRange::point(key.into()), Direction::Forward, 1);
    Ok(page
        .map_err(StoreError::Base)?
        .0
        .pop()
        .map(|write| split(write).1))
}

/// [`VersionStore::walk`] over the keys of both.
pub(super) fn walk(
    store: &dyn VersionStore,
    base: &dyn Base,
    range: &KeyRange,
    at: Timestamp,
    direction: Direction,
    max_steps: usize,
    visit: &mut Visit<'_>,
) -> Result<Option<Key>, StoreError> {
    let (older, base_resume) = base.page(range, direction, max_steps).map_err(StoreError::Base)?;
    let mut older = older.into_iter().map(split).peekable();
    let paged = before(range, base_resume.as_ref(), direction);
    let mut stopped_at = None;
    let mut emit = |key: Key, version| {
        if stopped_at.is_none() && visit(key.clone(), version).is_break() {
            stopped_at = Some(key);
        }
        stopped_at
            .as_ref()
            .map_or(ControlFlow::Continue(()), |_| ControlFlow::Break(()))
    };
    let resume = store.walk(&paged, at, direction, max_steps, &mut |key, version| {
        let is_due = |(old, _): &(Key, _)| match direction {
            Direction::Forward => *old <= key,
            Direction::Reverse => *old >= key,
        };
        while let Some((old, old_version)) = older.next_if(is_due) {
            if old != key {
                emit(old, old_version)?;
            }
        }
        emit(key, version)
    })?;
    let walked = before(&paged, resume.as_ref(), direction);
    let mut rest = older.take_while(|(key, _)| walked.contains(key.as_ref()));
    let _ = rest.try_for_each(|(key, version)| emit(key, version));
    Ok(match stopped_at {
        Some(key) => rest_after(range, &key, direction),
        None => resume.or(base_resume),
    })
}

/// The part of the range that a walk has passed when it says to continue at `resume`.
fn before(range: &KeyRange, resume: Option<&Key>, direction: Direction) -> KeyRange {
    let mut passed = range.clone();
    match (resume, direction) {
        (None, _) => {}
        (Some(key), Direction::Forward) => passed.end = Some(key.clone()),
        (Some(key), Direction::Reverse) => passed.start = key.clone(),
    }
    passed
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::store::{AppliedBatch, MemoryStore};

    #[derive(Debug)]
    struct Fixed(BTreeMap<u8, bool>);

    fn filled(keys: &BTreeMap<u8, bool>, timestamp: u64) -> MemoryStore {
        let versions = keys.iter().map(|(key, has_value)| VersionWrite {
            key: vec![*key].into(),
            timestamp: Timestamp(timestamp),
            value: has_value.then(Bytes::new),
        });
        let store = MemoryStore::default();
        store
            .apply(&AppliedBatch {
                versions: versions.collect(),
                ..AppliedBatch::default()
            })
            .unwrap();
        store
    }

    impl Base for Fixed {
        fn at(&self) -> Timestamp {
            Timestamp(1)
        }

        fn page(
            &self,
            range: &KeyRange,
            direction: Direction,
            limit: usize,
        ) -> Result<(Vec<VersionWrite>, Option<Key>), String> {
            let mut rows = Vec::new();
            let resume = filled(&self.0, 1).walk(
                range,
                Timestamp::MAX,
                direction,
                limit,
                &mut |key, Version { timestamp, value }| {
                    rows.push(VersionWrite {
                        key,
                        timestamp,
                        value,
                    });
                    ControlFlow::Continue(())
                },
            );
            Ok((rows, resume.unwrap()))
        }
    }

    proptest! {
        #[test]
        fn interrupted_walks_visit_every_key_once_with_its_newer_version(
            old in prop::collection::btree_map(0..30_u8, Just(true), 0..20),
            new in prop::collection::btree_map(0..30_u8, any::<bool>(), 0..20),
            direction in prop::sample::select(vec![Direction::Forward, Direction::Reverse]),
            steps in 1..8_usize,
            break_every in 1..8_usize,
        ) {
            let both = old.keys().map(|key| (*key, 1)).chain(new.keys().map(|key| (*key, 2)));
            let mut expected: Vec<(u8, u64)> = both.collect::<BTreeMap<_, _>>().into_iter().collect();
            if direction == Direction::Reverse {
                expected.reverse();
            }
            let (store, base, mut range, mut seen) = (filled(&new, 2), Fixed(old), KeyRange::all(), Vec::new());
            let mut visit = |key: Key, version: Version<Bytes>| {
                seen.push((key.0[0], version.timestamp.0));
                match seen.len() % break_every {
                    0 => ControlFlow::Break(()),
                    _ => ControlFlow::Continue(()),
                }
            };
            while let Some(key) = walk(&store, &base, &range, Timestamp(2), direction, steps, &mut visit).unwrap() {
                match direction {
                    Direction::Forward => range.start = key,
                    Direction::Reverse => range.end = Some(key),
                }
            }
            prop_assert_eq!(seen, expected);
        }
    }
}
