//! Reasons for which an owner refuses a commit, and whether they are final.

use meridian_types::{Epoch, Key, Lsn, StreamId, Timestamp};

/// Why this request does not commit an attempt. [`Self::is_definite_abort`] says after which
/// refusals the attempt can never commit. After the others it may have committed, or may still.
#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Refusal {
    /// The transaction is so old that its outcome may have been forgotten. This does not mean
    /// *aborted*.
    #[error("the transaction is too old for its outcome to be known")]
    Forgotten,
    /// The attempt names another home.
    #[error("this is the owner of stream {stream}")]
    WrongStream {
        /// The stream of this owner.
        stream: StreamId,
    },
    /// The attempt names another epoch of the home. If `current` is higher, the attempt is aborted
    /// for good: its epoch is over, and the adopted log does not hold it. If it is lower, this
    /// owner knows nothing about the attempt.
    #[error("this is the owner of epoch {current}")]
    WrongEpoch {
        /// The epoch of this owner.
        current: Epoch,
    },
    /// The owner has learnt of a higher epoch or has released the range. Look up the owner again.
    #[error("this owner has stopped")]
    Stopped,
    /// The owner's durable lease does not reach far enough. It will be renewed, or another owner
    /// takes over.
    #[error("the lease ended at {lease_end}")]
    LeaseExpired {
        /// The highest durable lease end.
        lease_end: Timestamp,
    },
    /// R20: the start lies further ahead of this node's clock than clocks may differ.
    #[error("the snapshot lies too far ahead of this node's clock ({latest})")]
    StartTooFarAhead {
        /// This node's `now.latest`.
        latest: Timestamp,
    },
    /// The owner has forgotten writes after this start, so it cannot check for conflicts. Run the
    /// transaction again.
    #[error("the snapshot is older than {window_low}, the oldest that can be checked")]
    SnapshotTooOld {
        /// The oldest start that can be checked.
        window_low: Timestamp,
    },
    /// The transaction wants too many reads checked.
    #[error("more reads to check than the limit of {limit} key ranges")]
    ReadsTooLarge {
        /// The limit.
        limit: usize,
    },
    /// There is no memory for another outcome at the moment. Nothing was decided; try again later.
    #[error(
        "the range commits more than it can remember for ten minutes; try again later, split it, or raise outcome_bytes"
    )]
    Overloaded,
    /// Another transaction has written a key after this one's start, or may do so.
    #[error("key {key} was written at {with}")]
    Conflict {
        /// The key.
        key: Key,
        /// The whole transaction can succeed when it is run again with a start at or above this.
        with: Timestamp,
        /// Whether the other write is committed. Otherwise it is an open vote, and the same attempt
        /// may be tried again.
        is_final: bool,
    },
    /// R24: another session has locked a key. From a home: the attempt never commits, but another
    /// attempt may.
    #[error("another session has locked key {key}")]
    Locked {
        /// The key.
        key: Key,
    },
    /// Another attempt of the same transaction is open here, or has committed. Ask its home.
    #[error("an attempt of the same transaction is open; its home knows the outcome")]
    AskHome,
    /// The attempt was given up: its outcome was asked for, or a vote was missing, late, or a no
    /// that may change. It never commits, but another attempt may.
    #[error("the attempt was given up")]
    GaveUp,
    /// As [`Self::GaveUp`], because one of its ranges knows another attempt of the transaction,
    /// which may have committed with another home (R22).
    #[error("the attempt was given up, because another attempt of the transaction is known")]
    Repeated,
    /// The attempt's home is not in the range map version that this owner last made durable. Try
    /// again.
    #[error("the home {home} is not known here yet")]
    UnknownHome {
        /// The home.
        home: StreamId,
    },
    /// The transaction was barred: answer *aborted* when the `Barred` record at `lsn` is committed.
    #[error("the transaction was barred")]
    Barred {
        /// Where the `Barred` record is.
        lsn: Lsn,
    },
    /// Timestamps have run out. Only a corrupt or malicious input can cause this.
    #[error("timestamps have run out")]
    OutOfTime,
}

impl Refusal {
    /// Whether the attempt, which names `epoch` of its home, can never commit after this answer.
    /// For [`Self::Barred`] that holds when its record is committed. After a definite abort the
    /// client may run the transaction again.
    pub fn is_definite_abort(&self, epoch: Epoch) -> bool {
        match self {
            Self::SnapshotTooOld { .. } | Self::Barred { .. } | Self::GaveUp | Self::Repeated => true,
            Self::Locked { .. } => true,
            Self::Conflict { is_final, .. } => *is_final,
            Self::WrongEpoch { current } => *current > epoch,
            Self::Forgotten
            | Self::WrongStream { .. }
            | Self::Stopped
            | Self::LeaseExpired { .. }
            | Self::StartTooFarAhead { .. }
            | Self::ReadsTooLarge { .. }
            | Self::Overloaded
            | Self::AskHome
            | Self::UnknownHome { .. }
            | Self::OutOfTime => false,
        }
    }
}
