//! Writes, deletions and savepoints.

use bytes::Bytes;
use meridian_rpc::v1;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_types::{Key, KeyRange};

use super::{Txn, range_to_wire};
use crate::error::Result;
use crate::read_ahead::Prefetch;
use crate::scan::wrong_answer;

impl Txn {
    /// Sets a key. Returns when the write is queued; waits only while the queue is full
    /// (backpressure).
    pub async fn put(&self, key: impl Into<Key>, value: impl Into<Bytes>) -> Result<()> {
        let (key, value) = (key.into(), value.into());
        self.check_write(&key, value.len())?;
        self.prefetch(|prefetch| prefetch.on_write(&key));
        let put = v1::PutRequest {
            transaction: Bytes::new(),
            key: key.0,
            value,
        };
        self.post(Op::Put(put), "sending a write").await
    }

    /// Deletes a key. Returns when the delete is queued; waits only while the queue is full.
    pub async fn delete(&self, key: impl Into<Key>) -> Result<()> {
        let key = key.into();
        self.check_write(&key, 0)?;
        self.prefetch(|prefetch| prefetch.on_write(&key));
        let delete = v1::DeleteRequest {
            transaction: Bytes::new(),
            key: key.0,
        };
        self.post(Op::Delete(delete), "sending a delete").await
    }

    /// Deletes every key of the range that the transaction sees, up to 10,000. Returns how many
    /// there were. Keys that others add to the range meanwhile stay. See [`Self::clear_range`] for
    /// more.
    pub async fn delete_range(&self, range: KeyRange) -> Result<u64> {
        self.check_writable()?;
        self.prefetch(Prefetch::on_range_write);
        let (start, end) = range_to_wire(range);
        let delete = Op::DeleteRange(v1::DeleteRangeRequest {
            transaction: Bytes::new(),
            start,
            end,
        });
        match self.call(delete, "deleting a range").await? {
            Reply::Deleted(deleted) => Ok(deleted.deleted),
            _ => Err(wrong_answer("deleting a range")),
        }
    }

    /// Deletes every key of the range, however many there are, in constant time. It does not read
    /// or count them. The commit conflicts with every concurrent write in the range.
    ///
    /// # Errors
    /// [`KvError::Invalid`](meridian_rpc::KvError::Invalid) from servers that do not know this
    /// operation yet.
    pub async fn clear_range(&self, range: KeyRange) -> Result<()> {
        self.check_writable()?;
        self.prefetch(Prefetch::on_range_write);
        let (start, end) = range_to_wire(range);
        let clear = Op::ClearRange(v1::ClearRangeRequest {
            start,
            end,
            ..v1::ClearRangeRequest::default()
        });
        match self.call(clear, "deleting a range").await? {
            Reply::Cleared(_) => Ok(()),
            _ => Err(wrong_answer("deleting a range")),
        }
    }

    /// Sets a savepoint, to which the writes can be rolled back. A name that is used again moves to
    /// the new position.
    pub async fn savepoint(&self, name: impl Into<String>) -> Result<()> {
        let request = v1::SavepointRequest {
            transaction: Bytes::new(),
            name: name.into(),
        };
        self.post(Op::Savepoint(request), "sending a savepoint").await
    }

    /// Undoes every write since the savepoint. If there is no savepoint of that name, the next read
    /// or the commit returns the error.
    pub async fn rollback_to(&self, name: impl Into<String>) -> Result<()> {
        let request = v1::SavepointRequest {
            transaction: Bytes::new(),
            name: name.into(),
        };
        self.post(Op::RollbackTo(request), "sending a rollback to a savepoint")
            .await
    }
}
