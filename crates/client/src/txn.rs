//! The handle to an open transaction, and how its operations are checked and sent.

mod atomic;
mod changes;
mod expiry;
mod locking;
mod open;
mod reads;
mod snapshots;
mod writes;

use std::sync::Arc;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::convert::range_to_bytes;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_types::{CommitToken, Key, KeyRange, TxnId, limits};
use tokio::time::Instant;

use crate::error::Result;
use crate::read_ahead::Prefetch;
use crate::trace::{Calls, Trace};

pub(crate) use atomic::{atomic_request, atomics_unsupported};
pub(crate) use changes::ChangeSearch;
pub use locking::CommitOptions;
pub use open::Snapshot;
pub(crate) use open::{OpenTxn, Origin, TimeLimit};
pub use reads::Versioned;

/// A handle to an open transaction. It reads one snapshot, with its own writes on top of it.
///
/// - Writes return as soon as they are queued. If the server refuses one, the next read or the
///   commit returns the error.
/// - All methods take `&self`, so reads may run concurrently.
/// - It is cheap to clone. After the transaction has ended every call fails and says why.
#[derive(Clone, Debug)]
pub struct Txn {
    pub(crate) open: Arc<OpenTxn>,
}

impl Txn {
    /// The transaction's id.
    pub fn id(&self) -> TxnId {
        self.open.lock().token.txn
    }

    /// The commit token as far as it is known. It is enough for
    /// [`Client::outcome`](crate::Client::outcome) at any time.
    pub fn token(&self) -> CommitToken {
        self.open.lock().token
    }

    /// The snapshot of the last read. `None` before the first read, and for a transaction that
    /// reads the present, unless it can be [refreshed](Self::refresh).
    pub fn snapshot(&self) -> Option<Snapshot> {
        self.open.lock().snapshot
    }

    /// A version that the cluster had reached when the transaction began. It is known after the
    /// first read. 0: not known.
    pub fn cluster_version(&self) -> u32 {
        // An error stays in the transaction, for its next call.
        let _ = self.open.check();
        self.open.lock().cluster_version
    }

    /// Where the time of the transaction went, if it was begun with
    /// [`TxnOptions::trace`](crate::TxnOptions::trace). It lists each call, and after the commit
    /// also what the nodes did for it. Keep a clone of the `Txn` to call this after the commit.
    ///
    /// One node measures each duration with its monotonic clock. What an outer duration has beyond
    /// its inner ones is time on the network.
    pub fn trace(&self) -> Option<Trace> {
        self.open.lock().calls.as_ref().map(Calls::trace)
    }

    /// The error that ended the transaction, if one did. Retry the transaction.
    pub fn failure(&self) -> Option<KvError> {
        self.open.lock().dead.clone()
    }

    /// The last error after which the whole transaction may be retried.
    pub(crate) fn retryable(&self) -> Option<KvError> {
        self.open.lock().retryable.clone()
    }

    fn prefetch<T>(&self, note: impl FnOnce(&mut Prefetch) -> T) -> Option<T> {
        self.open.lock().run.as_mut().map(|run| note(&mut run.prefetch))
    }

    async fn call(&self, op: Op, doing: &str) -> Result<Reply> {
        self.open.check()?;
        self.open.lock().has_read |= !matches!(op, Op::ClearRange(_));
        let began = Instant::now();
        let (operation, answer) = self
            .open
            .session
            .call_numbered(self.open.number, self.open.deadline(), op)
            .await;
        if let Some(calls) = &mut self.open.lock().calls {
            calls.note(operation, began);
        }
        answer.map_err(|failure| self.open.failed(failure, doing))
    }

    async fn post(&self, op: Op, doing: &str) -> Result<()> {
        self.open.check()?;
        self.open
            .session
            .post(self.open.number, self.open.deadline(), op)
            .await
            .map(|_| ())
            .map_err(|failure| self.open.failed(failure, doing))
    }

    fn check_write(&self, key: &Key, value_bytes: usize) -> Result<()> {
        self.check_writable()?;
        check_key(key)?;
        check_limit(
            "value length in bytes",
            value_bytes,
            limits::MAX_LARGE_VALUE_BYTES,
        )
    }

    fn check_writable(&self) -> Result<()> {
        if self.open.read_only {
            return Err(KvError::ReadOnly.into());
        }
        Ok(())
    }
}

/// An empty end means "without end" on the wire, so a range without keys is sent as one that ends
/// where it starts.
fn range_to_wire(range: KeyRange) -> (Bytes, Bytes) {
    if range.is_empty() {
        let nothing = Bytes::from_static(&[0]);
        return (nothing.clone(), nothing);
    }
    range_to_bytes(range)
}

pub(crate) fn check_key(key: &Key) -> Result<()> {
    if key.0.is_empty() {
        return Err(KvError::invalid("a key has at least one byte").into());
    }
    check_limit("key length in bytes", key.0.len(), limits::MAX_KEY_BYTES)
}

pub(crate) fn check_limit(limit: &str, got: usize, allowed: usize) -> Result<()> {
    Ok(meridian_rpc::error::check_limit(limit, got, allowed)?)
}
