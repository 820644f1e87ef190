//! Reads the committed transactions of all ranges, whole and in commit order (R21).
//!
//! ```text
//! owners ── closed timestamps ──> cut: "everything up to x lies in these entries"
//! journal nodes ── entries of each stream ──> merge by commit timestamp ──> batches
//! ```
//! The position of a reader is one timestamp. It names no node, stream or epoch, so it stays valid
//! through restarts, moves, splits and the loss of a region, and any node can continue from it.
//!
//! [`CommitReader`] fetches what is there. [`LiveReader`] is sent each commit as it happens.
//!
//! Caveats: a range that is read this way counts as in use, so its owner keeps renewing its lease.
//! The journal keeps transactions only for a while: see [`ReadError::Trimmed`].
#![forbid(unsafe_code)]

mod cut;
mod live;
mod marks;
mod merge;
mod reader;

use bytes::Bytes;
use meridian_rpc::write_set;
use meridian_types::{KeyRange, Timestamp, TxnId, Write};

pub use cut::Cut;
pub use live::{IsAwaited, LiveReader};
pub use reader::{CommitReader, ReadError};

/// A committed transaction.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Transaction {
    /// Its id.
    pub id: TxnId,
    /// Its commit timestamp. Transactions of different ranges may share one.
    pub commit: Timestamp,
    /// Its writes as the journal holds them: see [`Self::changes`].
    pub payload: Bytes,
}

/// What a transaction did.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changes {
    /// It first deleted all keys of these ranges.
    pub cleared: Vec<KeyRange>,
    /// Then it set or deleted these keys.
    pub writes: Vec<Write>,
}

impl Transaction {
    /// Decodes the payload. Keys and values share its memory.
    pub fn changes(&self) -> Result<Changes, String> {
        let set = write_set::decode(self.payload.clone())
            .map_err(|why| format!("transaction {} cannot be read: {why}", self.id))?;
        Ok(Changes {
            cleared: set.deleted.into_iter().map(Into::into).collect(),
            writes: set.writes.into_iter().map(Into::into).collect(),
        })
    }
}

/// All transactions after the previous batch, up to and including `through`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Ordered by commit timestamp, and then by stream.
    pub transactions: Vec<Transaction>,
    /// The position after this batch.
    pub through: Timestamp,
    /// Whether the reader knows of later transactions already.
    pub has_more: bool,
}
