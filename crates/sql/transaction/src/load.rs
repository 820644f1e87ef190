//! Bulk loads: the rows of a table that the transaction has created or emptied. They bypass the
//! write buffer, and are committed in chunks under a [leased](crate::lease) number that nothing
//! refers to yet. The descriptor, which the transaction itself writes, publishes them.
//!
//! Each new row asks whether its unique keys are free. No other transaction writes these rows, so
//! that is mostly known without the store.

mod filter;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Begin, Store, Transaction, pace};
use meridian_sql_types::SqlResult;
use meridian_types::Write;

use self::filter::Filter;
use crate::lease::Lease;
use crate::pipeline::{Pipeline, persist};
use crate::run::hash;
use crate::sorter::{IndexId, Sorter, index_of};
use crate::{Clock, Workspace};

/// So many chunks are committed at once, which keeps the owner, the journal and storage busy.
const DEPTH: usize = 3;
/// The capacities of the Bloom filters, 21 MiB in all. The last takes all further keys.
const FILTER_KEYS: [usize; 5] = [1 << 15, 1 << 17, 1 << 19, 1 << 21, 1 << 23];

/// The loads of one transaction. All methods are cancel-safe.
pub(crate) struct Chunks {
    store: Arc<dyn Store>,
    clock: Clock,
    unsent: Sorter,
    /// Those of `unsent`, by their numbers. They must not be ended before its rows have arrived.
    leases: BTreeMap<u32, Arc<Lease>>,
    /// Invariant: no two chunks in flight write the same key.
    committing: Pipeline,
    /// Sees all chunks that were sent.
    reading: Option<Arc<dyn Transaction>>,
    sent: SentKeys,
}

impl Chunks {
    pub(crate) fn new(workspace: &Workspace) -> Self {
        let shared = &workspace.shared;
        Self {
            store: shared.store().clone(),
            clock: shared.resources.clock.clone(),
            unsent: Sorter::new(workspace),
            leases: BTreeMap::new(),
            committing: Pipeline::new(shared.store().clone(), DEPTH),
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
        if !self.has_room() {
            Box::pin(self.send_due()).await?;
        }
        self.add(lease, key, value);
        Ok(())
    }

    /// Whether the next write need not wait.
    pub(crate) fn has_room(&self) -> bool {
        !self.unsent.is_due()
    }

    /// Takes a write for which it [has room](Self::has_room).
    pub(crate) fn add(&mut self, lease: &Arc<Lease>, key: Bytes, value: Option<Bytes>) {
        assert_eq!(
            keys::storage(&key),
            Some(lease.number),
            "a load commits a key outside its lease"
        );
        self.leases.entry(lease.number).or_insert_with(|| lease.clone());
        self.unsent.add(key, value);
    }

    /// Begins to commit the chunks that are due.
    async fn send_due(&mut self) -> SqlResult<()> {
        self.unsent.settle().await;
        while self.unsent.is_due() {
            match self.unsent.may_repeat_keys() {
                true => self.committing.finish().await?,
                false => self.committing.make_room().await?,
            }
            if let Some(chunk) = self.unsent.next_chunk().await? {
                let count = chunk.len();
                self.send(chunk);
                pace(count).await;
            }
        }
        Ok(())
    }

    fn send(&mut self, chunk: Vec<Write>) {
        let mut leases: Vec<Arc<Lease>> = Vec::new();
        for writes in chunk.chunk_by(|a, b| index_of(&a.key.0) == index_of(&b.key.0)) {
            self.sent.add(writes);
            let number = keys::storage(&writes[0].key.0);
            leases.extend(number.and_then(|number| self.leases.get(&number)).cloned());
        }
        leases.dedup_by_key(|lease| lease.number);
        self.reading = None;
        let (store, clock) = (self.store.clone(), self.clock.clone());
        self.committing.start(async move {
            let (chunk, leases, clock) = (&chunk, &leases, &clock);
            let work = |txn: Arc<dyn Transaction>| async move {
                for lease in leases {
                    lease.keep_marked(&*txn, clock()).await?;
                }
                Ok(((), chunk.clone()))
            };
            persist(&*store, work).await
        });
    }

    /// Commits all that was written.
    pub(crate) async fn flush(&mut self) -> SqlResult<()> {
        self.unsent.drain();
        Box::pin(self.send_due()).await?;
        self.leases.clear();
        self.committing.finish().await
    }

    /// Waits for the chunks that are in flight, and drops the other writes.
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
        if self.unsent.is_due() {
            Box::pin(self.send_due()).await?;
        }
        let mut found = self.unsent.get(keys).await?;
        let is_stored = |at: &usize| found[*at].is_none() && (is_adopted || self.sent.may_have(&keys[*at]));
        let stored: Vec<usize> = (0..keys.len()).filter(is_stored).collect();
        if !stored.is_empty() {
            let asked: Vec<Bytes> = stored.iter().map(|at| keys[*at].clone()).collect();
            let values = self.committed().await?.get(asked, false).await?;
            for (at, value) in stored.into_iter().zip(values) {
                found[at] = Some(value);
            }
        }
        Ok(found.into_iter().map(Option::flatten).collect())
    }
}

/// Tells of most keys that no chunk had them.
#[derive(Default)]
struct SentKeys {
    indexes: BTreeMap<IndexId, SentIndex>,
    filters: Vec<Filter>,
    /// How many more keys the last filter is made for.
    room: usize,
}

#[derive(Default)]
struct SentIndex {
    /// For rows that come in ascending order, this is enough.
    greatest: Bytes,
    /// Whether the filters have its keys: only if it was read before its first chunk, as unique
    /// indexes are.
    is_filtered: bool,
}

impl SentKeys {
    /// Adds ascending writes of one index.
    fn add(&mut self, writes: &[Write]) {
        let Some(last) = writes.last() else { return };
        let index = self.indexes.entry(index_of(&last.key.0)).or_default();
        if last.key.0 > index.greatest {
            index.greatest = Bytes::copy_from_slice(&last.key.0);
        }
        if !index.is_filtered {
            return;
        }
        if self.room < writes.len()
            && let Some(&count) = FILTER_KEYS.get(self.filters.len())
        {
            self.filters.push(Filter::new(count));
            self.room = count;
        }
        self.room = self.room.saturating_sub(writes.len());
        if let Some(filter) = self.filters.last_mut() {
            // Apart from the hashing, the cache misses of the filter overlap.
            let hashes: Vec<u64> = writes.iter().map(|write| hash(&write.key.0)).collect();
            for hash in hashes {
                filter.insert(hash);
            }
        }
    }

    fn may_have(&mut self, key: &Bytes) -> bool {
        let index = self.indexes.entry(index_of(key)).or_default();
        index.is_filtered |= index.greatest.is_empty();
        *key <= index.greatest
            && (!index.is_filtered || self.filters.iter().any(|filter| filter.may_have(hash(key))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pipeline::write;

    fn key(index: u32, value: u8) -> Bytes {
        [&keys::index(7, index)[..], &[value]].concat().into()
    }

    #[test]
    fn without_a_filter_only_greater_keys_are_known_to_be_new() {
        let mut sent = SentKeys::default();
        assert!(!sent.may_have(&key(1, 5)));
        sent.add(&[write(key(1, 5), None)]);
        sent.add(&[write(key(2, 5), None)]);
        let mut asked = |index| [4, 5, 6].map(|value| sent.may_have(&key(index, value)));
        assert_eq!(asked(1), [false, true, false]);
        assert_eq!(asked(2), [true, true, false]);
    }
}
