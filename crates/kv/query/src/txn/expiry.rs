//! What expiries and leases need of a transaction. Their records are reserved keys, so nothing here
//! checks the user's permissions.

use meridian_rpc::error::KvResult;
use meridian_types::{Key, KeyRange, Timestamp};
use tokio::time::Instant;

use super::{Txn, TxnState};
use crate::buffer::Buffered;
use crate::leases::{Writes, expiry_key};
use crate::processor::Processor;
use crate::trace::Span;

impl Txn {
    /// The snapshot for a read of records. It counts as a read, so the commit is not blind.
    pub(crate) async fn fix_snapshot(&self, processor: &Processor, deadline: Instant) -> KvResult<Timestamp> {
        let snapshot = self.state.lock().snapshots.for_read(self.start.get());
        let span = Span::default();
        self.start(&snapshot, processor, KeyRange::all, deadline, &span)
            .await
    }

    /// Its buffered write of a key.
    pub(crate) fn own_write(&self, key: &Key) -> Option<Buffered> {
        self.state.lock().buffer.get(key.as_ref())
    }

    /// Its buffered writes in a range.
    pub(crate) fn own_writes(&self, range: &KeyRange) -> Vec<(Key, Buffered)> {
        self.state.lock().buffer.slice(range)
    }

    /// Buffers all of these writes, or none.
    pub(crate) fn write_records(&self, writes: Writes) -> KvResult<()> {
        self.change(|state| state.write_all(writes.into_iter()))
    }

    /// The same for records that give its own writes an expiry.
    pub(crate) fn write_expiries(&self, writes: Writes) -> KvResult<()> {
        self.change(|state| {
            state.write_all(writes.into_iter())?;
            state.has_expiries = true;
            Ok(())
        })
    }
}

impl TxnState {
    /// The record with which this transaction has given the key an expiry.
    pub(super) fn own_expiry(&self, key: &Key) -> Option<Key> {
        let record = self.has_expiries.then(|| expiry_key(key))?;
        matches!(self.buffer.get(record.as_ref()), Some(Some(_))).then_some(record)
    }

    /// Keeps an expiry from applying to a later write of its key, which gets the same timestamp. If
    /// that fails, the transaction must not commit.
    pub(super) fn cancel_expiry(&mut self, record: Key) -> KvResult<()> {
        let cancelled = self.buffer.write(record, None);
        if let Err(error) = &cancelled {
            self.write_error = Some(error.clone());
        }
        cancelled
    }
}
