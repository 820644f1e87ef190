//! Reads of keys and ranges.

use bytes::Bytes;
use meridian_rpc::v1;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_types::{Key, KeyRange, Timestamp, limits};

use super::{Txn, check_key, check_limit, range_to_wire};
use crate::error::Result;
use crate::options::ScanOptions;
use crate::read_ahead::Source;
use crate::scan::{Scan, wrong_answer};

/// A value as a read found it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The value.
    pub value: Bytes,
    /// When it was committed; [`Timestamp::ZERO`] for the transaction's own write.
    pub timestamp: Timestamp,
}

impl Versioned {
    pub(crate) fn from_proto(response: v1::GetResponse) -> Option<Self> {
        let timestamp = Timestamp(response.timestamp);
        response.value.map(|value| Self { value, timestamp })
    }
}

impl Txn {
    /// The value of a key; `None` if it has none.
    pub async fn get(&self, key: impl Into<Key>) -> Result<Option<Bytes>> {
        Ok(self.read(key.into(), false).await?.map(|found| found.value))
    }

    /// Like [`Self::get_checked`], but locks the key first, until the transaction ends.
    ///
    /// As the first read of a transaction, it waits in a queue and then takes the snapshot. So
    /// transactions that change one key take turns instead of conflicting. Lock several keys with
    /// [`Self::batch_get_for_update`]. Within [`Client::transact`](crate::Client::transact), later
    /// reads take only free locks.
    ///
    /// The lock blocks others for a second at most; then the commits decide. There is no lock if
    /// the user may not write the key, the cluster version is below 3, half of the time until the
    /// deadline has passed, or the client [changes tables](crate::Builder::changes_tables).
    pub async fn get_for_update(&self, key: impl Into<Key>) -> Result<Option<Bytes>> {
        let key = key.into();
        check_key(&key)?;
        if self.locks_reads() {
            Box::pin(self.lock_for_update([key.clone()])).await?;
        }
        self.get_checked(key).await
    }

    /// Like [`Self::get`], and the commit fails with a conflict if another transaction has written
    /// the key since the snapshot.
    pub async fn get_checked(&self, key: impl Into<Key>) -> Result<Option<Bytes>> {
        Ok(self.read(key.into(), true).await?.map(|found| found.value))
    }

    /// The value of a key and when it was committed.
    pub async fn get_versioned(&self, key: impl Into<Key>) -> Result<Option<Versioned>> {
        self.read(key.into(), false).await
    }

    pub(super) async fn read(&self, key: Key, for_update: bool) -> Result<Option<Versioned>> {
        check_key(&key)?;
        let is_checked = for_update || self.open.is_serializable;
        let source = (!is_checked).then(|| self.prefetch(|prefetch| prefetch.on_read(&key)));
        match source.flatten() {
            Some(Source::Fetched(value)) => self.open.check().map(|()| value),
            // Boxed because few reads need it.
            Some(Source::Batch(keys)) => Box::pin(self.read_with_others(keys)).await,
            Some(Source::Single) | None => self.read_alone(key, for_update).await,
        }
    }

    /// Returns the value of the first key, and keeps the others for later reads.
    async fn read_with_others(&self, keys: Vec<Key>) -> Result<Option<Versioned>> {
        let wanted = keys.iter().map(|key| key.0.clone()).collect();
        let values = self.request_batch(wanted, false).await?;
        let mut found = keys.iter().zip(values.into_iter().map(Versioned::from_proto));
        let first = found.next().and_then(|(_, value)| value);
        self.prefetch(|prefetch| found.for_each(|(key, value)| prefetch.on_fetched(key, value)));
        Ok(first)
    }

    async fn read_alone(&self, key: Key, for_update: bool) -> Result<Option<Versioned>> {
        let get = Op::Get(v1::GetRequest {
            transaction: Bytes::new(),
            key: key.0,
            for_update,
        });
        match self.call(get, "reading a key").await? {
            Reply::Value(value) => {
                self.open.note_snapshot(value.snapshot.as_ref());
                Ok(Versioned::from_proto(value))
            }
            _ => Err(wrong_answer("a read")),
        }
    }

    /// The values of several keys, in the order of the keys. At most 10,000 keys.
    pub async fn batch_get<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>> {
        self.read_batch(batch_keys(keys)?, false).await
    }

    /// Like [`Self::batch_get_checked`], but locks the keys first, as [`Self::get_for_update`]
    /// does.
    pub async fn batch_get_for_update<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>> {
        let keys = batch_keys(keys)?;
        if self.locks_reads() {
            let locked: Vec<Key> = keys.iter().cloned().map(Key).collect();
            Box::pin(self.lock_for_update(locked)).await?;
        }
        self.read_batch(keys, true).await
    }

    /// Like [`Self::batch_get`], and the commit fails with a conflict if another transaction has
    /// written one of the keys since the snapshot.
    pub async fn batch_get_checked<K: Into<Key>>(
        &self,
        keys: impl IntoIterator<Item = K>,
    ) -> Result<Vec<Option<Bytes>>> {
        self.read_batch(batch_keys(keys)?, true).await
    }

    async fn read_batch(&self, keys: Vec<Bytes>, for_update: bool) -> Result<Vec<Option<Bytes>>> {
        let values = self.request_batch(keys, for_update).await?;
        Ok(values.into_iter().map(|one| one.value).collect())
    }

    async fn request_batch(&self, keys: Vec<Bytes>, for_update: bool) -> Result<Vec<v1::GetResponse>> {
        let count = keys.len();
        let get = Op::BatchGet(v1::BatchGetRequest {
            transaction: Bytes::new(),
            keys,
            for_update,
        });
        match self.call(get, "reading a batch of keys").await? {
            Reply::Values(found) if found.values.len() == count => {
                self.open.note_snapshot(found.snapshot.as_ref());
                Ok(found.values)
            }
            _ => Err(wrong_answer("a batch read")),
        }
    }

    /// The rows of a range, page by page.
    pub async fn scan(&self, range: KeyRange, options: ScanOptions) -> Result<Scan> {
        let (start, end) = range_to_wire(range);
        self.start_scan(options.to_request(start, end)).await
    }

    pub(crate) fn start_scan(&self, request: v1::ScanRequest) -> impl Future<Output = Result<Scan>> {
        self.open.lock().has_read = true;
        Scan::start(self.open.clone(), request)
    }

    /// How many keys of the range have a value.
    pub async fn count(&self, range: KeyRange) -> Result<u64> {
        Ok(self.request_count(range).await?.0)
    }

    /// The same, with the snapshot that the answer states.
    pub(crate) async fn request_count(&self, range: KeyRange) -> Result<(u64, Option<v1::Snapshot>)> {
        let (start, end) = range_to_wire(range);
        let mut request = ScanOptions::default().keys_only().to_request(start, end);
        request.count_only = true;
        self.start_scan(request).await?.into_count().await
    }

    /// Adds the range to the read set: the commit fails if another transaction has written any key
    /// of the range since the snapshot, like a scan for update. It reads nothing, so it takes
    /// constant time.
    pub async fn check_range(&self, range: KeyRange) -> Result<()> {
        let (start, end) = range_to_wire(range);
        let mut request = ScanOptions::default().keys_only().to_request(start, end);
        (request.for_update, request.count_only, request.check_only) = (true, true, true);
        self.start_scan(request).await?.into_count().await?;
        Ok(())
    }
}

/// Checks the keys of a batch read.
fn batch_keys<K: Into<Key>>(keys: impl IntoIterator<Item = K>) -> Result<Vec<Bytes>> {
    let mut wanted = Vec::new();
    for key in keys {
        let key = key.into();
        check_key(&key)?;
        wanted.push(key.0);
    }
    check_limit("keys of a batch read", wanted.len(), limits::MAX_BATCH_KEYS)?;
    Ok(wanted)
}
