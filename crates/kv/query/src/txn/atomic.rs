//! Applies add, min and max to the buffered writes of a transaction.

use std::sync::Arc;

use bytes::Bytes;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::{KvError, v1};
use meridian_types::{KeyRange, limits};
use tokio::time::Instant;

use super::Txn;
use crate::atomic::Atomic;
use crate::processor::Processor;

impl Txn {
    /// Reads a key and buffers the result of the operation. If it is refused, nothing changes.
    pub(crate) async fn run_atomic(
        self: &Arc<Self>,
        processor: &Processor,
        atomic: Atomic,
        deadline: Instant,
    ) -> KvResult<()> {
        let mut stored = self.read_operands(processor, [&atomic], deadline).await?;
        self.write_atomic(&atomic, stored.pop().flatten())
    }

    /// The values of the operations' keys in the snapshot. The client does not see them, so they do
    /// not count as reads.
    pub(crate) async fn read_operands(
        self: &Arc<Self>,
        processor: &Processor,
        atomics: impl IntoIterator<Item = &Atomic>,
        deadline: Instant,
    ) -> KvResult<Vec<Option<Bytes>>> {
        if self.options.read_only {
            return Err(KvError::ReadOnly);
        }
        let keys: Vec<Bytes> = atomics.into_iter().map(|atomic| atomic.key.0.clone()).collect();
        check_limit(
            "atomic operations of one call",
            keys.len(),
            limits::MAX_BATCH_KEYS,
        )?;
        let bytes = keys.iter().map(Bytes::len).sum();
        check_limit("bytes written by the transaction", bytes, limits::MAX_TXN_BYTES)?;
        for key in &keys {
            self.rights.write(key)?;
            self.rights.read(key)?;
        }
        let _busy = self.enter()?;
        let span = self.span(v1::hop::Kind::Get);
        let snapshot = self.state.lock().snapshots.for_read(self.start.get());
        let at = self
            .start(&snapshot, processor, KeyRange::all, deadline, &span)
            .await?;
        let found = processor.storage.get(at, keys, deadline, &span).await?;
        Ok(found.into_iter().map(|found| found.value).collect())
    }

    /// Buffers the result of an operation on the own write of its key, or else on `stored`.
    pub(crate) fn write_atomic(&self, atomic: &Atomic, stored: Option<Bytes>) -> KvResult<()> {
        self.change(|state| {
            let own = state.buffer.get(atomic.key.as_ref());
            let result = atomic.apply(own.as_ref().unwrap_or(&stored).as_ref())?;
            let earlier = state.repeatable.on_write(&atomic.key);
            state.write(atomic.key.clone(), Some(result))?;
            if own.is_none() || earlier.is_some() {
                state.repeatable.on_atomic(atomic, earlier);
            }
            Ok(())
        })
    }
}
