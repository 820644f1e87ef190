//! R26: repeats additions on the newest values of their keys, instead of refusing the commit.
//!
//! The owner answers with the usual conflict unless all of this holds:
//!
//! - It remembers the value of the key's newest write, and no vote or deleted range came after
//!   that. It keeps values only from commits with additions, and hands none over.
//! - Both values are equal around the number, and the result is within the request's bounds.
//! - The other keys that the transaction has read are unchanged since its first snapshot, because
//!   programs increment a counter to serialize what they do next.

use std::collections::{BTreeMap, HashMap};
use std::hash::{Hash, Hasher};

use bytes::Bytes;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Addition, Key, Timestamp, Write};

use super::decide::{earlier_checks, refusal_of};
use super::{Adjudication, CommitExtras, CommitRequest, EarlierCheck, Refusal};
use crate::sorted::sorted;

/// The memory for values. One that is written again before half of this is used up stays.
const MAX_BYTES: usize = 8 << 20;
/// Larger values are not remembered.
const MAX_VALUE_BYTES: usize = 64 << 10;
/// The memory overhead of a value and its key.
const VALUE_OVERHEAD_BYTES: usize = 160;

/// The additions of a commit to the keys of one range, and its other reads there.
#[derive(Clone, Debug, Default)]
pub struct Additions {
    /// Each with the value that the commit writes for its key. No key is there twice.
    pub writes: Vec<(Addition, Bytes)>,
    /// The keys that are checked only if an addition is repeated. `None` if this owner cannot check
    /// them; then none is repeated.
    pub reads: Option<Vec<Key>>,
}

impl Additions {
    pub(super) fn has(&self, key: &Key) -> bool {
        self.writes.iter().any(|(addition, _)| addition.key == *key)
    }

    /// What their keys get. `repeated` is sorted by key.
    pub(super) fn values<'a>(&'a self, repeated: &'a [Write]) -> impl Iterator<Item = (&'a Key, &'a Bytes)> {
        self.writes.iter().map(|(Addition { key, .. }, own)| {
            let position = repeated.binary_search_by_key(&key, |write| &write.key).ok();
            let value = position.and_then(|position| repeated[position].value.as_ref());
            (key, value.unwrap_or(own))
        })
    }
}

/// The values that recent commits with additions wrote, with their commit timestamps. Hash tables,
/// because no result depends on their order.
#[derive(Clone, Debug, Default)]
pub(super) struct AddedValues {
    newer: HashMap<Key, (Timestamp, Bytes)>,
    newer_bytes: usize,
    older: HashMap<Key, (Timestamp, Bytes)>,
}

impl Hash for AddedValues {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Self {
            newer,
            newer_bytes,
            older,
        } = self;
        (sorted(newer), newer_bytes, sorted(older)).hash(state);
    }
}

impl AddedValues {
    /// Notes the values of a commit.
    pub(super) fn commit<'a>(&mut self, values: impl Iterator<Item = (&'a Key, &'a Bytes)>, at: Timestamp) {
        for (key, value) in values {
            if value.len() > MAX_VALUE_BYTES {
                continue;
            }
            if self.newer_bytes > MAX_BYTES / 2 {
                std::mem::swap(&mut self.older, &mut self.newer);
                self.newer.clear();
                self.newer_bytes = 0;
            }
            // Copies, because both are slices of the whole request.
            self.newer
                .insert(Key::from(key.as_ref()), (at, Bytes::copy_from_slice(value)));
            self.newer_bytes += key.0.len() + value.len() + VALUE_OVERHEAD_BYTES;
        }
    }

    /// The value that the key got at this timestamp.
    fn get(&self, key: &Key, at: Timestamp) -> Option<&Bytes> {
        let (written, value) = self.newer.get(key).or_else(|| self.older.get(key))?;
        (*written == at || is_broken(Rule::AdditionLatest)).then_some(value)
    }
}

impl Adjudication {
    /// The values with which a request can commit in spite of `conflict`, sorted by key.
    pub(super) fn repeat_additions(
        &self,
        request: &CommitRequest<'_>,
        additions: &Additions,
        conflict: Refusal,
    ) -> Result<Vec<Write>, Refusal> {
        let outdated = self.outdated_keys(request, additions);
        if outdated.is_empty() || additions.reads.is_none() {
            return Err(conflict);
        }
        let txn = request.attempt.txn;
        let others = |keys: &[Key]| -> Vec<Key> {
            let others = keys.iter().filter(|key| !outdated.contains_key(key));
            others.cloned().collect()
        };
        let earlier = request.extras.earlier.iter().map(|check| EarlierCheck {
            since: check.since,
            keys: others(&check.keys),
            ranges: check.ranges.clone(),
        });
        self.check_conflicts(&CommitRequest {
            written: &others(request.written),
            extras: CommitExtras {
                earlier: &earlier.collect::<Vec<_>>(),
                ..request.extras
            },
            ..*request
        })?;
        match self.check_other_reads(request, additions) {
            Err(Refusal::SnapshotTooOld { .. }) => return Err(conflict),
            checked => checked?,
        }
        let mut repeated = Vec::with_capacity(outdated.len());
        for (addition, own) in &additions.writes {
            let Some(at) = outdated.get(&addition.key) else {
                continue;
            };
            // Open votes and deleted ranges count as if the transaction had begun after that write.
            let key = addition.key.clone();
            refusal_of(
                self.recent
                    .check(txn, *at, false, std::slice::from_ref(&key), &[], &[]),
            )?;
            let latest = self.added.get(&key, *at);
            let Some(value) = latest.and_then(|latest| addition.repeat(own, latest)) else {
                return Err(conflict);
            };
            let value = Some(value);
            repeated.push(Write { key, value });
        }
        repeated.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        Ok(repeated)
    }

    /// Whether the other reads in this range allow the repetition of an addition.
    pub(super) fn check_other_reads(
        &self,
        request: &CommitRequest<'_>,
        additions: &Additions,
    ) -> Result<(), Refusal> {
        let since = request.oldest_snapshot();
        match &additions.reads {
            Some(reads) if reads.is_empty() || is_broken(Rule::AdditionReads) => Ok(()),
            Some(reads) if self.recent.can_check(since, reads, [&[], &[]]) => {
                refusal_of(self.recent.check_reads(request.attempt.txn, since, reads, &[]))
            }
            _ => Err(Refusal::SnapshotTooOld {
                window_low: self.recent.window_low(),
            }),
        }
    }

    /// The keys with additions that were written after the snapshot from which their values were
    /// computed, each with the timestamp of its newest write.
    fn outdated_keys<'a>(
        &self,
        request: &CommitRequest<'_>,
        additions: &'a Additions,
    ) -> BTreeMap<&'a Key, Timestamp> {
        let keys = additions
            .writes
            .iter()
            .map(|(addition, _)| (&addition.key, request.start));
        let mut snapshots: BTreeMap<&Key, Timestamp> = keys.collect();
        for check in earlier_checks(request) {
            for key in &check.keys {
                if let Some(snapshot) = snapshots.get_mut(key) {
                    *snapshot = check.since.min(*snapshot);
                }
            }
        }
        let newer = |(key, snapshot)| Some((key, self.recent.committed_at(key).filter(|at| *at > snapshot)?));
        snapshots.into_iter().filter_map(newer).collect()
    }
}
