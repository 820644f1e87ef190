//! The errors of this library.

use std::time::Duration;

use meridian_rpc::KvError;
use meridian_types::CommitToken;

/// Shorthand for results of this library.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a call failed.
///
/// What each error means, and what to do next. [`Client::transact`](crate::Client::transact) and
/// the calls for single keys do the retries themselves, so they return these errors only when the
/// deadline is near or the retry budget is exhausted.
///
/// | error | was it applied? | what to do |
/// |---|---|---|
/// | [`KvError::Conflict`] | no | retry the transaction: it then sees the other one's write |
/// | [`KvError::Aborted`], [`KvError::SnapshotTooOld`] | no | retry the transaction |
/// | [`KvError::Unavailable`], [`KvError::Overloaded`] | no | retry after [`Error::retry_after`] |
/// | the same, if [`KvError::is_disk_full`] | no | delete data, or enlarge the disk that it names |
/// | [`Error::Refused`] | no, it was not sent | send fewer operations at a time, open more [sessions](crate::Builder::sessions), or raise the [queue timeout](crate::Builder::patience) |
/// | [`KvError::OutcomeUnknown`] | unknown | ask with [`Client::outcome`](crate::Client::outcome) and [`Error::token`]; run it again only after *aborted* |
/// | [`KvError::DeadlineExceeded`] | a transaction: no; a change of ranges: unknown | retry, or raise the deadline |
/// | [`KvError::PreconditionFailed`] | no | a precondition of an [`Execute`](crate::Execute) does not hold: read the key and decide |
/// | [`KvError::Invalid`], [`KvError::LimitExceeded`], [`KvError::ReadOnly`] | no | correct the program: the same call fails again |
/// | [`KvError::WrongCluster`], [`KvError::UnsupportedFormat`] | no | correct the endpoints, or upgrade the older side |
/// | [`KvError::Internal`] | unknown | read the logs of the nodes: it is a bug or a damaged disk |
/// | [`Error::Transport`] | unknown | only administrative calls end with this: check the state, then repeat the call |
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The cluster reported an error, or this library did after it lost the connection.
    #[error(transparent)]
    Kv(#[from] KvError),
    /// Load shedding: this library did not send the operation, because too many are waiting
    /// already. Always holds a [`KvError::Overloaded`]. Nothing was applied.
    ///
    /// The library does not retry it: the operation has waited for the whole
    /// [queue timeout](crate::Builder::patience) already.
    #[error(transparent)]
    Refused(KvError),
    /// The connection failed during a call, so the call may or may not have been carried out.
    /// Transactions never end with this: the library asks for their outcome.
    #[error("the connection to {endpoint} failed during the call: {what}")]
    Transport {
        /// The endpoint that was called.
        endpoint: String,
        /// The transport's own error.
        what: String,
    },
}

impl Error {
    /// Whether retrying the whole transaction is safe and may help.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Kv(error) | Self::Refused(error) => error.is_retryable(),
            Self::Transport { .. } => false,
        }
    }

    /// Whether it is certain that nothing was applied.
    pub fn is_definite(&self) -> bool {
        match self {
            Self::Kv(error) | Self::Refused(error) => error.is_definite(),
            Self::Transport { .. } => false,
        }
    }

    /// The underlying [`KvError`]; `None` if the transport failed.
    pub fn kv(&self) -> Option<&KvError> {
        match self {
            Self::Kv(error) | Self::Refused(error) => Some(error),
            Self::Transport { .. } => None,
        }
    }

    /// The token to pass to [`Client::outcome`](crate::Client::outcome), when it is not known
    /// whether a commit succeeded.
    pub fn token(&self) -> Option<CommitToken> {
        match self {
            Self::Kv(KvError::OutcomeUnknown { token }) => Some(*token),
            _ => None,
        }
    }

    /// How long to wait before a retry, if the cluster said so.
    pub fn retry_after(&self) -> Option<Duration> {
        self.kv().and_then(KvError::retry_after)
    }
}
