//! Values that expire, and the guard of a fenced lock.

use meridian_rpc::KvError;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Key, Timestamp};

use super::Txn;
use crate::error::{Error, Result};
use crate::lease::{Expiry, expiry_unsupported};
use crate::scan::wrong_answer;
use crate::session::is_unknown_operation;

impl Txn {
    /// Sets a time to live (TTL) or a lease on a value that this transaction has written, also with
    /// [`Self::add`]. The cluster then deletes the key with an ordinary commit, which can be late
    /// but never early. Any later write of the key cancels the expiry.
    ///
    /// # Errors
    /// [`KvError::Invalid`] if the transaction has not set the key, the lease has ended, or the
    /// cluster version is below 8. [`KvError::LimitExceeded`] if the key has more than 2,048 bytes,
    /// or the lease would have more than 1,000 keys. The value stays written, so do not commit.
    pub async fn expire(&self, key: impl Into<Key>, expiry: Expiry) -> Result<()> {
        let key = key.into();
        self.check_write(&key, 0)?;
        match self
            .call(Op::Expire(expiry.to_request(key)), "setting an expiry")
            .await
        {
            Ok(Reply::Expiring(_)) => Ok(()),
            Ok(_) => Err(wrong_answer("an expiry")),
            Err(Error::Kv(error)) if is_unknown_operation(&error) => Err(expiry_unsupported()),
            Err(error) => Err(error),
        }
    }

    /// Fails unless the key has the value that was committed at this timestamp, and has the commit
    /// validate that. With the key and token of a [`FencedLock`](crate::FencedLock), the
    /// transaction commits only while that lock is held.
    ///
    /// # Errors
    /// [`KvError::PreconditionFailed`] if the key has another version, or none. Do not commit then.
    pub async fn check_version(&self, key: impl Into<Key>, timestamp: Timestamp) -> Result<()> {
        let key = key.into();
        let is_checked = !self.open.read_only && !is_broken(Rule::LockGuard);
        let found = self.read(key.clone(), is_checked).await?;
        // The transaction's own writes have the timestamp zero.
        if timestamp != Timestamp::ZERO && found.is_some_and(|found| found.timestamp == timestamp) {
            return Ok(());
        }
        Err(KvError::PreconditionFailed { key, index: 0 }.into())
    }
}
