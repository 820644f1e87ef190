//! The causes of serialization failures. The server decides by these; 40001 is for clients.

use bytes::Bytes;

use super::{ErrorNames, SqlError, state};

/// Why a transaction cannot go on. It is certainly not committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another transaction has written this key at this timestamp, after the snapshot.
    Conflict(Bytes, u64),
    /// Another session holds a lock on this key.
    Locked(Bytes),
    /// An owner knows only the writes since this timestamp. After a change of owner, it can lie in
    /// the future.
    SnapshotTooOld(u64),
    /// The store has ended its transaction, as it does when the owner of a range changes.
    Aborted,
    /// A query processor has just started, and does not know the cluster version yet.
    UnknownVersion,
    /// The commit has not got or kept the locks that it takes for itself.
    LocksUnavailable,
    /// The transaction has lost a lock that its client has asked for (R23a).
    LostLock,
    /// The engine has found that a definition, a role or a row has changed since the snapshot.
    Outdated,
}

impl Refusal {
    /// The HINT of its error, until the session adds why there was no replay.
    pub const HINT: &str = "Run the transaction again.";

    /// The key of the store that is contended.
    pub fn key(&self) -> Option<&Bytes> {
        match self {
            Self::Conflict(key, _) | Self::Locked(key) => Some(key),
            _ => None,
        }
    }

    /// The timestamp of the write that has won.
    pub fn written_at(&self) -> Option<u64> {
        match self {
            Self::Conflict(_, written_at) => Some(*written_at),
            _ => None,
        }
    }

    /// The timestamp before which every snapshot would be refused again.
    pub fn min_start(&self) -> Option<u64> {
        match self {
            Self::Conflict(_, timestamp) | Self::SnapshotTooOld(timestamp) => Some(*timestamp),
            _ => None,
        }
    }

    /// The error for the client.
    pub fn error(self) -> SqlError {
        let cause = match self {
            Self::UnknownVersion => "due to a restart of a server",
            Self::LocksUnavailable => "because the locks on changed rows are out of reach",
            Self::LostLock => "because the transaction has lost a lock",
            _ => "due to concurrent update",
        };
        self.with_message(format!("could not serialize access {cause}"))
    }

    /// The error for the client, with a more specific message.
    pub fn with_message(self, message: impl Into<String>) -> SqlError {
        SqlError::new(state::SERIALIZATION_FAILURE, message)
            .hint(Self::HINT)
            .names(ErrorNames {
                refusal: Some(self),
                ..ErrorNames::default()
            })
    }
}

impl SqlError {
    /// The cause of a serialization failure. One that a routine has raised has none.
    pub fn refusal(&self) -> Option<&Refusal> {
        self.names.as_ref()?.refusal.as_ref()
    }

    /// Whether the error has a [`Refusal`].
    pub fn is_refusal(&self) -> bool {
        self.refusal().is_some()
    }
}
