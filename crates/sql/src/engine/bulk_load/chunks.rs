//! Commits the writes of a load in chunks. One is committed while the next is filled.
//!
//! Each new row asks whether its unique keys are free. No other transaction writes these rows, so
//! that is mostly known without the store.

use std::collections::{BTreeMap, HashSet};
use std::hash::{DefaultHasher, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Begin, Store, Transaction};
use meridian_sql_types::SqlResult;
use meridian_types::limits::{MAX_KEY_BYTES, MAX_TXN_BYTES, MAX_TXN_KEYS, MAX_VALUE_BYTES};

/// Rows are committed when they have so many keys or bytes. With one more, they must still fit into
/// a transaction.
const CHUNK: usize = MAX_TXN_KEYS * 2 / 5;
const CHUNK_BYTES: usize = MAX_TXN_BYTES * 2 / 5;
/// The store may refuse a longer key, after the number of its database was added.
const SAFE_KEY_BYTES: usize = MAX_KEY_BYTES - 16;
/// So many hashes of keys take 18 MiB.
const MAX_HASHES: usize = 1_800_000;

/// `None`: the key is deleted.
type Chunk = BTreeMap<Bytes, Option<Bytes>>;

#[derive(Default)]
pub(super) struct Chunks {
    next: Chunk,
    next_bytes: usize,
    /// Only one at a time, because two chunks may write the same key.
    committing: Option<BoxFuture<'static, SqlResult<()>>>,
    /// Sees all chunks before `next`.
    reading: Option<Arc<dyn Transaction>>,
    sent: SentKeys,
    has_failed: bool,
}

impl Chunks {
    /// Whether the commit of a chunk has failed.
    pub(super) fn is_incomplete(&self) -> bool {
        self.has_failed
    }

    pub(super) async fn write(
        &mut self,
        store: &Arc<dyn Store>,
        key: Bytes,
        value: Option<Bytes>,
    ) -> SqlResult<()> {
        let value_bytes = value.as_ref().map_or(0, Bytes::len);
        if key.len() > SAFE_KEY_BYTES || value_bytes > MAX_VALUE_BYTES {
            // A refusal is an error of this statement, and must not fail a whole chunk later.
            let trial = store.begin(Begin::default()).await?;
            trial.put(key.clone(), value.clone().unwrap_or_default()).await?;
            trial.rollback().await;
        }
        self.next_bytes += key.len() + value_bytes;
        self.next.insert(key, value);
        if self.next.len() >= CHUNK || self.next_bytes >= CHUNK_BYTES {
            self.send(store).await?;
        }
        Ok(())
    }

    /// Begins to commit what was written.
    async fn send(&mut self, store: &Arc<dyn Store>) -> SqlResult<()> {
        self.settle().await?;
        if !self.next.is_empty() {
            let chunk = std::mem::take(&mut self.next);
            chunk.keys().for_each(|key| self.sent.add(key));
            (self.next_bytes, self.reading) = (0, None);
            self.committing = Some(store.spawn(commit(store.clone(), chunk).boxed()));
        }
        Ok(())
    }

    /// Waits for the chunk that was sent. If the caller gives up, the next one goes on waiting.
    pub(super) async fn settle(&mut self) -> SqlResult<()> {
        let Some(committing) = &mut self.committing else {
            return Ok(());
        };
        let result = committing.await;
        self.committing = None;
        self.has_failed |= result.is_err();
        result
    }

    /// Commits all that was written.
    pub(super) async fn flush(&mut self, store: &Arc<dyn Store>) -> SqlResult<()> {
        self.send(store).await?;
        self.settle().await
    }

    /// A transaction that sees all chunks that were sent.
    pub(super) async fn committed(&mut self, store: &dyn Store) -> SqlResult<Arc<dyn Transaction>> {
        self.settle().await?;
        if let Some(reading) = &self.reading {
            return Ok(reading.clone());
        }
        let begin = Begin {
            read_only: true,
            ..Begin::default()
        };
        Ok(self.reading.insert(store.begin(begin).await?.into()).clone())
    }

    /// The values of keys. `is_adopted`: another transaction has written rows under their number.
    pub(super) async fn get(
        &mut self,
        store: &dyn Store,
        keys: &[Bytes],
        is_adopted: bool,
    ) -> SqlResult<Vec<Option<Bytes>>> {
        let is_stored = |key: &Bytes| !self.next.contains_key(key) && (is_adopted || self.sent.may_have(key));
        let stored: Vec<Bytes> = keys.iter().filter(|key| is_stored(key)).cloned().collect();
        let mut found = Vec::new();
        if !stored.is_empty() {
            found = self.committed(store).await?.get(stored.clone(), false).await?;
        }
        let mut found = stored.iter().zip(found).peekable();
        let value = |key: &Bytes| match found.next_if(|(read, _)| *read == key) {
            Some((_, value)) => value,
            None => self.next.get(key).cloned().flatten(),
        };
        Ok(keys.iter().map(value).collect())
    }
}

async fn commit(store: Arc<dyn Store>, chunk: Chunk) -> SqlResult<()> {
    let txn = store.begin(Begin::default()).await?;
    for (key, value) in chunk {
        match value {
            Some(value) => txn.put(key, value).await?,
            None => txn.delete(key).await?,
        }
    }
    txn.commit().await
}

/// Tells of most keys that no chunk had them.
#[derive(Default)]
struct SentKeys {
    /// The greatest key of each index. For rows that come in ascending order, this is enough.
    greatest: BTreeMap<IndexId, Bytes>,
    /// Of all keys, unless there are [`MAX_HASHES`].
    hashes: HashSet<u64>,
}

type IndexId = (Option<u32>, Option<u32>);

fn index_of(key: &[u8]) -> IndexId {
    (keys::storage(key), keys::index_of(key))
}

/// The same in every run.
fn hash(key: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key);
    hasher.finish()
}

impl SentKeys {
    fn add(&mut self, key: &Bytes) {
        let greatest = self.greatest.entry(index_of(key)).or_default();
        if key > greatest {
            greatest.clone_from(key);
        }
        if self.hashes.len() < MAX_HASHES {
            self.hashes.insert(hash(key));
        }
    }

    fn may_have(&self, key: &Bytes) -> bool {
        self.greatest
            .get(&index_of(key))
            .is_some_and(|greatest| key <= greatest)
            && (self.hashes.len() >= MAX_HASHES || self.hashes.contains(&hash(key)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(index: u32, value: u8) -> Bytes {
        [&keys::index(7, index)[..], &[value]].concat().into()
    }

    #[test]
    fn without_room_for_hashes_only_greater_keys_are_known_to_be_new() {
        let mut sent = SentKeys::default();
        sent.add(&key(1, 5));
        let asked =
            |sent: &SentKeys| [key(1, 4), key(1, 5), key(1, 6), key(2, 0)].map(|key| sent.may_have(&key));
        assert_eq!(asked(&sent), [false, true, false, false]);
        sent.hashes.extend(0..MAX_HASHES as u64);
        sent.add(&key(1, 4));
        assert_eq!(asked(&sent), [true, true, false, false]);
    }
}
