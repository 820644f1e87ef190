//! What a session answers to the commands of a replication connection.
//!
//! Positions are LSNs: a transaction has its commit timestamp, and ends one later.

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

use super::ResultColumn;
use crate::{Datum, SqlResult};

/// The result of a replication command.
pub enum Reply {
    /// Only a command tag.
    Done(&'static str),
    /// A command tag and one row.
    Row(&'static str, Vec<ResultColumn>, Vec<Datum>),
    /// START_REPLICATION.
    Stream(Replication),
}

/// A step of a replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wal {
    /// With this step, all transactions that committed before this position have been given.
    pub position: u64,
    /// A message of the output plugin. `None`: only the position has advanced.
    pub data: Option<Bytes>,
}

/// The changes of a slot, which is active until this is dropped.
pub struct Replication {
    /// What the slot's consumers have confirmed so far.
    pub confirmed: u64,
    /// The steps. They end only with an error.
    pub steps: BoxStream<'static, SqlResult<Wal>>,
    /// Stores that the consumer no longer needs the transactions before a position.
    pub confirm: Confirm,
}

/// See [`Replication::confirm`].
pub type Confirm = Box<dyn Fn(u64) -> BoxFuture<'static, SqlResult<()>> + Send + Sync>;
