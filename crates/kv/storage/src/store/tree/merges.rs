//! Decides which versions an engine's compaction drops: those that no read can
//! see any more (R6). This needs no write, while garbage collection must read and delete each
//! version.
//!
//! ```text
//! k@50   k@30   k@20   k@10        compaction meets the newest first; horizon 35
//! keep   keep   drop   drop        reads from 35 on see k@30, which hides the rest
//! ```
//! Caveat: a compaction sees only some of the files. So the version that hides others always stays,
//! even if it is a tombstone, because a hidden version may be in another file. Garbage collection
//! removes tombstones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_types::Timestamp;
use meridian_types::mutation::{Rule, is_broken};

use crate::store::encoding;

/// The horizon for all compactions of a store, and the number of versions that they dropped.
/// Clones share it.
#[derive(Clone, Debug, Default)]
pub struct MergeHorizon(Arc<CompactionState>);

#[derive(Debug, Default)]
struct CompactionState {
    horizon: AtomicU64,
    cleared: AtomicU64,
    dropped: AtomicU64,
}

impl MergeHorizon {
    /// Raises the horizon for compactions that begin later. It must be durable already, because
    /// versions that compactions drop do not come back if a crash loses the last batches.
    pub(super) fn raise_horizon(&self, to: Timestamp) {
        self.0.horizon.fetch_max(to.0, Ordering::SeqCst);
    }

    /// Tells compactions that begin later the newest commit that a restore has removed. A
    /// compaction can meet a removed version, which may be of another journal. So versions up to it
    /// hide nothing.
    pub(super) fn raise_cleared(&self, to: Timestamp) {
        self.0.cleared.fetch_max(to.0, Ordering::SeqCst);
    }

    /// The number of versions dropped since the last call.
    pub(super) fn take_dropped(&self) -> u64 {
        self.0.dropped.swap(0, Ordering::Relaxed)
    }

    /// Begins a compaction.
    pub fn begin(&self) -> Merge {
        Merge {
            horizon: Timestamp(self.0.horizon.load(Ordering::SeqCst)),
            cleared: Timestamp(self.0.cleared.load(Ordering::SeqCst)),
            hiding: Vec::new(),
            dropped: 0,
            merges: self.clone(),
        }
    }
}

/// One compaction.
#[derive(Debug)]
pub struct Merge {
    horizon: Timestamp,
    cleared: Timestamp,
    /// The key whose newest version at or before the horizon was already met. All later versions of
    /// it are hidden.
    hiding: Vec<u8>,
    dropped: u64,
    merges: MergeHorizon,
}

impl Merge {
    /// Whether to drop the record with this encoded key. Must be called for all records in
    /// order.
    pub fn drops(&mut self, encoded_key: &[u8]) -> bool {
        let Some((prefix, timestamp)) = encoding::split_version(encoded_key) else {
            return false;
        };
        if timestamp > self.horizon && !is_broken(Rule::MergeVisible) {
            return false;
        }
        if self.hiding != prefix {
            self.hiding.clear();
            if timestamp > self.cleared {
                self.hiding.extend_from_slice(prefix);
            }
            return false;
        }
        self.dropped += 1;
        true
    }
}

impl Drop for Merge {
    fn drop(&mut self) {
        self.merges.0.dropped.fetch_add(self.dropped, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// The version that a read sees.
    fn newest(encoded_keys: &BTreeSet<Vec<u8>>, key: &[u8], at: Timestamp) -> Option<Vec<u8>> {
        let start = encoding::version(key, at);
        let end = encoding::version(key, Timestamp::ZERO);
        encoded_keys.range(start..=end).next().cloned()
    }

    proptest! {
        /// Each compaction sees only some versions, and none changes the result of a read at or
        /// after the horizon.
        #[test]
        fn compactions_leave_out_only_invisible_versions(
            versions in prop::collection::btree_set((0..3_u8, 1..20_u64), 1..40),
            merges in prop::collection::vec((0..20_u64, prop::collection::vec(any::<bool>(), 40)), 1..6),
        ) {
            let mut encoded_keys: BTreeSet<_> = versions
                .iter()
                .map(|(key, timestamp)| encoding::version(&[*key], Timestamp(*timestamp)))
                .collect();
            encoded_keys.insert(encoding::HORIZON_KEY.to_vec());
            let all = encoded_keys.clone();
            let state = MergeHorizon::default();
            let (mut horizon, mut dropped) = (0, 0);
            for (to, seen) in merges {
                horizon = horizon.max(to);
                state.raise_horizon(Timestamp(horizon));
                let mut merge = state.begin();
                let mut seen = seen.iter();
                encoded_keys.retain(|encoded_key| !(*seen.next().unwrap_or(&true) && merge.drops(encoded_key)));
                drop(merge);
                dropped += state.take_dropped();
                for at in (horizon..=20).map(Timestamp) {
                    for key in 0..3 {
                        prop_assert_eq!(newest(&encoded_keys, &[key], at), newest(&all, &[key], at));
                    }
                }
            }
            prop_assert_eq!(dropped as usize, all.len() - encoded_keys.len());
            let mut last = state.begin();
            encoded_keys.retain(|encoded_key| !last.drops(encoded_key));
            let old = |key| versions.range((key, 0)..=(key, horizon)).count();
            let hidden: usize = (0..3).map(|key| old(key).saturating_sub(1)).sum();
            prop_assert_eq!(encoded_keys.len(), all.len() - hidden, "a full compaction leaves no hidden version");
        }
    }
}
