//! Lets the transaction of an SQL engine ask storage what has changed since an old snapshot (R28).

use std::sync::Arc;

use bytes::Bytes;
use meridian_rpc::convert::changed_ranges;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::hop::Kind;
use meridian_rpc::v1::{FirstChangeRequest, FirstChangeResponse};
use meridian_types::{ClusterVersion, KeyRange, Timestamp};
use tokio::time::Instant;

use super::{OperationGuard, SnapshotRef, Txn};
use crate::buffer::check_key;
use crate::processor::Processor;

/// A request for a change that was issued but not executed yet.
pub(crate) struct IssuedChange {
    busy: OperationGuard,
    snapshot: SnapshotRef,
    since: Timestamp,
    keys: Vec<Bytes>,
    ranges: Vec<KeyRange>,
}

impl Txn {
    /// Issues the request like a read. The commit does not check its keys.
    pub(crate) fn issue_first_change(
        self: &Arc<Self>,
        processor: &Processor,
        request: FirstChangeRequest,
    ) -> KvResult<IssuedChange> {
        self.check_is_engine(processor, "first_change", ClusterVersion::LARGE_TRANSACTIONS)?;
        let ranges = changed_ranges(&request)?.into_iter();
        let mut ranges = ranges
            .map(|range| self.rights.scan(range))
            .collect::<KvResult<Vec<_>>>()?;
        ranges.retain(|range| !range.is_empty());
        for key in &request.keys {
            check_key(key)?;
            self.rights.read(key)?;
        }
        Ok(IssuedChange {
            busy: self.enter()?,
            snapshot: self.state.lock().snapshots.for_read(self.start.get()),
            since: Timestamp(request.since),
            keys: request.keys,
            ranges,
        })
    }
}

impl IssuedChange {
    /// Asks storage.
    pub(crate) async fn run(self, processor: &Processor, deadline: Instant) -> KvResult<FirstChangeResponse> {
        let txn = &self.busy.txn;
        let span = txn.span(Kind::Get);
        let at = txn
            .start(&self.snapshot, processor, KeyRange::all, deadline, &span)
            .await?;
        let storage = &processor.storage;
        let asked = storage.first_change((self.since, at), (self.keys, self.ranges), deadline, &span);
        Ok(FirstChangeResponse {
            snapshot: txn.snapshot(&self.snapshot, processor),
            ..asked.await?
        })
    }
}
