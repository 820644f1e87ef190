//! Reads the records of times to live and leases at one snapshot, without a transaction's own
//! writes.

use futures::future::try_join_all;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::error::KvResult;
use meridian_rpc::internal::ScanKeys;
use meridian_rpc::v1::{GetResponse, Row};
use meridian_types::{Key, KeyRange, Timestamp};
use prost::Message;
use tokio::time::Instant;

use super::records::{self, Record};
use super::rules::{self, KeyState, Lease};
use crate::processor::Processor;
use crate::trace::Span;

/// How many keys are looked up at a time.
const CONCURRENT_READS: usize = 32;

/// The records at one snapshot.
pub(super) struct Stored<'a> {
    processor: &'a Processor,
    pub(super) at: Timestamp,
    pub(super) deadline: Instant,
}

impl<'a> Stored<'a> {
    pub(super) fn new(processor: &'a Processor, at: Timestamp, deadline: Instant) -> Self {
        Self {
            processor,
            at,
            deadline,
        }
    }

    /// Each record with its commit timestamp. One that cannot be decoded counts as missing, so that
    /// it does not stop the reaper.
    pub(super) async fn records(&self, keys: Vec<Key>) -> KvResult<Vec<Option<(Record, Timestamp)>>> {
        let keys = keys.into_iter().map(|key| key.0).collect();
        let (storage, span) = (&self.processor.storage, Span::default());
        let found = storage.get(self.at, keys, self.deadline, &span).await?;
        Ok(found.into_iter().map(decode).collect())
    }

    /// The first rows of a range, without their values.
    pub(super) async fn list(&self, mut range: KeyRange, limit: usize) -> KvResult<Vec<Row>> {
        let (storage, span) = (&self.processor.storage, Span::default());
        let mut rows = Vec::new();
        while !range.is_empty() && rows.len() < limit {
            let (start, end) = range_to_bytes(range.clone());
            let scan = ScanKeys {
                start,
                end,
                limit: (limit - rows.len()) as u64,
                keys_only: true,
                ..ScanKeys::default()
            };
            let page = storage.scan(self.at, scan, self.deadline, &span).await?;
            rows.extend(page.rows);
            if !page.more {
                break;
            }
            range.start = Key(page.resume);
        }
        Ok(rows)
    }

    /// Those of these leases of which anything is left.
    pub(super) async fn leases(&self, ids: &[u64]) -> KvResult<Vec<Lease>> {
        let mut keys = Vec::new();
        for id in ids {
            keys.extend([records::deadline_key(*id), records::grant_key(*id)]);
        }
        let mut found = self.records(keys).await?.into_iter();
        let mut leases = Vec::new();
        for id in ids {
            let (deadline, grant) = (found.next().flatten(), found.next().flatten());
            leases.extend(deadline.map(|(deadline, _)| Lease {
                id: *id,
                due: Timestamp(deadline.due),
                grant: grant.map(|(grant, _)| grant),
            }));
        }
        Ok(leases)
    }

    /// The first keys that were attached to a lease. Some may have been written since.
    pub(super) async fn attached(&self, lease: u64, limit: usize) -> KvResult<Vec<Key>> {
        let rows = self.list(records::attachments(lease), limit).await?;
        Ok(rows.iter().map(|row| records::key_of(&row.key)).collect())
    }

    /// The keys with their expiries, in their order.
    pub(super) async fn states(&self, keys: Vec<Key>) -> KvResult<Vec<KeyState>> {
        let expiries = keys.iter().map(records::expiry_key).collect();
        let mut expiries = self.records(expiries).await?.into_iter();
        let mut states = Vec::with_capacity(keys.len());
        for keys in keys.chunks(CONCURRENT_READS) {
            let mut reads = Vec::with_capacity(keys.len());
            for key in keys {
                reads.push(self.state(key.clone(), expiries.next().flatten()));
            }
            states.extend(try_join_all(reads).await?);
        }
        Ok(states)
    }

    /// Scans for the key, because a read would also fetch its value, which may be large.
    async fn state(&self, key: Key, expiry: Option<(Record, Timestamp)>) -> KvResult<KeyState> {
        let mut version = None;
        if expiry.is_some() && rules::check_expiring(key.as_ref()).is_ok() {
            let rows = self.list(KeyRange::point(key.clone()), 1).await?;
            version = rows.first().map(|row| Timestamp(row.timestamp));
        }
        Ok(KeyState { key, version, expiry })
    }
}

fn decode(found: GetResponse) -> Option<(Record, Timestamp)> {
    let record = Record::decode(found.value?)
        .inspect_err(|error| tracing::warn!(%error, "a damaged record of a lease or an expiry is ignored"));
    Some((record.ok()?, Timestamp(found.timestamp)))
}
