//! Bulk loads: the rows of a table that the transaction has created or emptied. They bypass the
//! write buffer, and are committed in chunks under a [leased](crate::lease) number that nothing
//! refers to yet. The descriptor, which the transaction itself writes, publishes them.
//!
//! Each new row asks whether its unique keys are free. No other transaction writes these rows, so
//! that is mostly known without the store.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Begin, Store, Transaction};
use meridian_sql_types::SqlResult;

use crate::lease::Lease;
use crate::pipeline::{Pipeline, persist, write};
use crate::run::hash;
use crate::{CHUNK_BYTES, Clock, Transactions};

/// So many hashes of keys take 18 MiB.
const MAX_HASHES: usize = 1_800_000;

/// `None`: a tombstone.
type Chunk = BTreeMap<Bytes, Option<Bytes>>;

/// The loads of one transaction. One chunk is committed while the next is filled.
pub(crate) struct Chunks {
    store: Arc<dyn Store>,
    clock: Clock,
    chunk_keys: usize,
    next: Chunk,
    next_bytes: usize,
    /// Those of `next`. They must not be ended before its rows have arrived.
    leases: Vec<Arc<Lease>>,
    /// Only one at a time, because two chunks may write the same key.
    committing: Pipeline,
    /// Sees all chunks before `next`.
    reading: Option<Arc<dyn Transaction>>,
    sent: SentKeys,
}

impl Chunks {
    pub(crate) fn new(shared: &Transactions) -> Self {
        Self {
            store: shared.store().clone(),
            clock: shared.resources.clock.clone(),
            chunk_keys: shared.resources.thresholds.chunk_keys(),
            next: Chunk::new(),
            next_bytes: 0,
            leases: Vec::new(),
            committing: Pipeline::new(shared.store().clone(), 1),
            reading: None,
            sent: SentKeys::default(),
        }
    }

    /// Whether the commit of a chunk has failed.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.committing.has_failed()
    }

    pub(crate) async fn write(
        &mut self,
        lease: &Arc<Lease>,
        key: Bytes,
        value: Option<Bytes>,
    ) -> SqlResult<()> {
        assert_eq!(
            keys::storage(&key),
            Some(lease.number),
            "a load commits a key outside its lease"
        );
        if self.next.len() >= self.chunk_keys || self.next_bytes >= CHUNK_BYTES {
            self.send().await?;
        }
        if self.leases.last().is_none_or(|last| !Arc::ptr_eq(last, lease)) {
            self.leases.push(lease.clone());
        }
        self.next_bytes += key.len() + value.as_ref().map_or(0, Bytes::len);
        self.next.insert(key, value);
        Ok(())
    }

    /// Begins to commit what was written.
    async fn send(&mut self) -> SqlResult<()> {
        self.committing.make_room().await?;
        if self.next.is_empty() {
            return Ok(());
        }
        let (chunk, leases) = (std::mem::take(&mut self.next), std::mem::take(&mut self.leases));
        chunk.keys().for_each(|key| self.sent.add(key));
        (self.next_bytes, self.reading) = (0, None);
        let (store, clock) = (self.store.clone(), self.clock.clone());
        self.committing.start(async move {
            let (chunk, leases, clock) = (&chunk, &leases, &clock);
            let work = |txn: Arc<dyn Transaction>| async move {
                for lease in leases {
                    lease.keep_marked(&*txn, clock()).await?;
                }
                let writes = chunk.iter().map(|(key, value)| write(key.clone(), value.clone()));
                Ok(((), writes.collect()))
            };
            persist(&*store, work).await
        });
        Ok(())
    }

    /// Commits all that was written.
    pub(crate) async fn flush(&mut self) -> SqlResult<()> {
        self.send().await?;
        self.committing.finish().await
    }

    /// Waits for the chunk that is in flight, and drops the next one.
    pub(crate) async fn abandon(mut self) {
        // Its rows are garbage either way.
        crate::logged(self.committing.finish().await, "finish an abandoned load");
    }

    /// A transaction that sees all chunks that were sent.
    pub(crate) async fn committed(&mut self) -> SqlResult<Arc<dyn Transaction>> {
        self.committing.finish().await?;
        if let Some(reading) = &self.reading {
            return Ok(reading.clone());
        }
        let begin = Begin::only_reading();
        Ok(self.reading.insert(self.store.begin(begin).await?.into()).clone())
    }

    /// The values of keys. `is_adopted`: another transaction has written rows under their number.
    pub(crate) async fn get(&mut self, keys: &[Bytes], is_adopted: bool) -> SqlResult<Vec<Option<Bytes>>> {
        let is_stored = |key: &Bytes| !self.next.contains_key(key) && (is_adopted || self.sent.may_have(key));
        let stored: Vec<Bytes> = keys.iter().filter(|key| is_stored(key)).cloned().collect();
        let mut found = Vec::new();
        if !stored.is_empty() {
            found = self.committed().await?.get(stored.clone(), false).await?;
        }
        let mut found = stored.iter().zip(found).peekable();
        let value = |key: &Bytes| match found.next_if(|(read, _)| *read == key) {
            Some((_, value)) => value,
            None => self.next.get(key).cloned().flatten(),
        };
        Ok(keys.iter().map(value).collect())
    }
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
