//! What a session answers to the commands of a replication connection.
//!
//! Positions are LSNs.

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use serde::{Deserialize, Serialize};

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
    /// With this step, all transactions that committed before this position have been given. 0 for
    /// a message that only describes a relation or a type.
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
    /// The last timestamp at which a position that was sent is known to have been the current one.
    pub time_of: Box<dyn Fn(u64) -> u64 + Send + Sync>,
}

/// See [`Replication::confirm`].
pub type Confirm = Box<dyn Fn(u64) -> BoxFuture<'static, SqlResult<()>> + Send + Sync>;

/// The progress of a replication connection, for `pg_stat_replication`. A position is 0 until it
/// is known.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct WalSender {
    /// Whether it runs START_REPLICATION.
    pub is_streaming: bool,
    /// The position up to which it has sent.
    pub sent: u64,
    /// The last status update of its consumer.
    pub status: Option<StandbyStatus>,
    /// When that arrived: microseconds since 2000-01-01 UTC.
    pub heard_at: i64,
    /// [`Replication::time_of`] for its [positions](StandbyStatus::positions). `None` from nodes up
    /// to 0.1.15, whose positions are timestamps.
    pub times: Option<[u64; 3]>,
}

/// A consumer's standby status update. A position is 0 if it does not say.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct StandbyStatus {
    /// It has received the transactions before this position.
    pub written: u64,
    /// It has flushed those before this one.
    pub flushed: u64,
    /// It has applied those before this one.
    pub applied: u64,
    /// Its time: microseconds since 2000-01-01 UTC.
    pub sent_at: i64,
}

impl StandbyStatus {
    /// What it has written, flushed and applied.
    pub fn positions(&self) -> [u64; 3] {
        [self.written, self.flushed, self.applied]
    }
}
