//! Metadata of a store: its format, its cluster and its keys.

use std::ops::Bound;

use meridian_types::{ClusterId, KeyRange, Timestamp};

use super::{Result, Tree, TreeStore};
use crate::error::StoreError;
use crate::store::{VersionStore, describe_keys, encoding};

impl<T: Tree> TreeStore<T> {
    /// Refuses a store of an unknown format. Marks an empty one with the oldest format; the first
    /// deletion or run of superseded versions raises it.
    pub(super) fn check_format(&self) -> Result<()> {
        let ours = encoding::FORMAT;
        let empty = encoding::FORMAT_WITHOUT_DELETIONS.to_be_bytes();
        let without_runs = encoding::FORMAT_WITHOUT_RUNS.to_be_bytes();
        let found = match self.get(encoding::FORMAT_KEY)? {
            Some(format) if format.as_ref() == empty || format.as_ref() == without_runs => return Ok(()),
            Some(format) if format.as_ref() == ours.to_be_bytes() => {
                return self.tree.superseded().map_or(Ok(()), |runs| self.io(runs.open()));
            }
            Some(format) => match <[u8; 4]>::try_from(format.as_ref()) {
                Ok(number) => u32::from_be_bytes(number).to_string(),
                Err(_) => "unreadable".to_owned(),
            },
            None if self.is_empty()? => return self.note(encoding::FORMAT_KEY, empty.to_vec()),
            None => "missing".to_owned(),
        };
        Err(StoreError::UnknownFormat {
            dir: self.dir.clone(),
            found,
            ours,
        })
    }

    /// The newest commit that a restore has removed. Compactions may still meet versions up to it,
    /// which may be those of another journal.
    pub(super) fn newest_cleared(&self) -> Result<Timestamp> {
        self.timestamp(encoding::CLEARED_KEY, "the newest removed commit")
    }

    /// Adds a new [`Self::newest_cleared`] to the batch.
    pub(super) fn put_cleared(&self, batch: &mut T::Batch, cleared: Timestamp) {
        let value = cleared.0.to_be_bytes().to_vec();
        self.tree.insert(batch, encoding::CLEARED_KEY, value.into());
    }

    /// Zero if there is none.
    pub(super) fn timestamp(&self, key: &[u8], what: &str) -> Result<Timestamp> {
        let number = |value: T::Slice| self.corrupt(what, encoding::number(value.as_ref()));
        Ok(Timestamp(self.get(key)?.map_or(Ok(0), number)?))
    }

    /// A store's first write may be an ingestion. If a crash undoes it, the format goes with it,
    /// and only the engine's own marks remain.
    fn is_empty(&self) -> Result<bool> {
        for record in self.range(Bound::Unbounded, Bound::Unbounded) {
            let (key, _) = self.ok(record)?;
            if ![encoding::BATCH_MARK_KEY, encoding::CLEARED_KEY].contains(&key.as_ref()) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Marks the store as belonging to the cluster. Fails if it belongs to another one.
    pub fn claim(&self, cluster: ClusterId) -> Result<()> {
        let ours = cluster.0.as_bytes().as_slice();
        match self.get(encoding::CLUSTER_KEY)? {
            Some(found) if found.as_ref() == ours => Ok(()),
            Some(found) => Err(StoreError::OtherCluster {
                dir: self.dir.clone(),
                found: ClusterId::from_slice(found.as_ref())
                    .map_or("unreadable".to_owned(), |found| found.to_string()),
                ours: cluster,
            }),
            None => self.note(encoding::CLUSTER_KEY, ours.to_vec()),
        }
    }

    /// Records the keys that the store holds from now on. Fails if it lacks some of them, because
    /// their earlier writes were dropped. Versions of keys that it no longer holds stay, but are
    /// not read.
    pub fn claim_keys(&self, keys: &KeyRange) -> Result<()> {
        let encoded = encoding::key_range(keys);
        let held = match self.get(encoding::KEYS_KEY)? {
            Some(found) if found.as_ref() == encoded => return Ok(()),
            Some(found) => self.corrupt("the range of keys", encoding::decode_key_range(found.as_ref()))?,
            // The store is empty, or was written before keys could be limited.
            None => KeyRange::all(),
        };
        let is_filled = !self.progress()?.is_empty();
        if is_filled && held.intersection(keys).as_ref() != Some(keys) {
            return Err(StoreError::MissingKeys {
                dir: self.dir.clone(),
                found: describe_keys(&held),
                wanted: describe_keys(keys),
            });
        }
        self.note(encoding::KEYS_KEY, encoded)
    }
}
