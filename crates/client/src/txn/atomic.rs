//! Atomic add, min and max on values that are integers in decimal text.

use meridian_rpc::KvError;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{AtomicOperation, AtomicRequest};
use meridian_types::Key;

use super::Txn;
use crate::error::{Error, Result};
use crate::scan::wrong_answer;
use crate::session::is_unknown_operation;

pub(crate) fn atomic_request(key: Key, operation: AtomicOperation, operand: i64) -> AtomicRequest {
    AtomicRequest {
        key: key.0,
        operation: operation.into(),
        operand,
        ..AtomicRequest::default()
    }
}

/// The error if the server is from before these operations.
pub(crate) fn atomics_unsupported() -> Error {
    KvError::invalid("the server does not know add, min and max: upgrade all nodes").into()
}

impl Txn {
    /// Atomically adds to a value that is a 64-bit integer in decimal text.
    /// A missing key counts as 0.
    ///
    /// Concurrent transactions that only add to a key usually do not conflict on it, if each
    /// touches a single range. A transaction that also reads, scans or writes the key conflicts as
    /// usual. So adding to a common key does not make transactions exclude each other.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the value is no such number, or the result would not be one. The
    /// transaction is unchanged then.
    pub async fn add(&self, key: impl Into<Key>, operand: i64) -> Result<()> {
        self.atomic(key.into(), AtomicOperation::Add, operand).await
    }

    /// Like [`Self::add`], but keeps the minimum. A missing key gets the operand.
    pub async fn min(&self, key: impl Into<Key>, operand: i64) -> Result<()> {
        self.atomic(key.into(), AtomicOperation::Min, operand).await
    }

    /// Like [`Self::add`], but keeps the maximum. A missing key gets the operand.
    pub async fn max(&self, key: impl Into<Key>, operand: i64) -> Result<()> {
        self.atomic(key.into(), AtomicOperation::Max, operand).await
    }

    async fn atomic(&self, key: Key, operation: AtomicOperation, operand: i64) -> Result<()> {
        self.check_write(&key, 0)?;
        self.prefetch(|prefetch| prefetch.on_write(&key));
        let atomic = Op::Atomic(atomic_request(key, operation, operand));
        match self.call(atomic, "changing a number").await {
            Ok(Reply::Atomic(_)) => Ok(()),
            Ok(_) => Err(wrong_answer("an atomic operation")),
            Err(Error::Kv(error)) if is_unknown_operation(&error) => Err(atomics_unsupported()),
            Err(error) => Err(error),
        }
    }
}
