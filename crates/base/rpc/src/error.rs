//! The errors that a client can receive, and their conversion to gRPC statuses and session messages
//! and back. What a client does with each is in `docs/sessions.md`.
//!
//! Both conversions match exhaustively: a new error does not compile until it has a code, a reason
//! and the reverse conversion.

use std::collections::HashMap;
use std::time::Duration;

use http::HeaderMap;
use meridian_types::{CommitToken, Key, StreamId, Timestamp, TxnId, millis};
use tonic::{Code, Status};
use tonic_types::{ErrorDetails, StatusExt};

use crate::shorten::{self, ShortKey};
use crate::v1;

/// The domain in `google.rpc.ErrorInfo`. An error without it did not come from Meridian.
pub const DOMAIN: &str = "meridian";

/// Largest status in bytes, as HTTP/2 counts headers. Clients and proxies refuse more than 8 KiB of
/// headers, some even less.
const MAX_STATUS_BYTES: usize = 4 << 10;
/// Most bytes of each text in a status. Texts are cut further if the status is still too large.
const STATUS_TEXT_BYTES: usize = 1 << 10;
/// Most bytes of each text of an error inside a session. The longest key fits, all escaped.
const SESSION_TEXT_BYTES: usize = 4 * meridian_types::limits::MAX_KEY_BYTES;
/// Bytes that HTTP/2 counts for each header besides its name and value.
const HEADER_OVERHEAD: usize = 32;

/// How the texts of [`KvError::denied`] and [`KvError::unauthenticated`] begin. They have no
/// variants of their own, which would break programs that match all variants. For such programs
/// both are what `Invalid` says: the same call fails again until something is corrected.
const DENIED: &str = "permission denied: ";
const UNAUTHENTICATED: &str = "not logged in: ";
/// The same for [`KvError::disk_full`], which such programs see as `Overloaded`.
const DISK_FULL: &str = "disk full: ";

/// An error of the public interface.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KvError {
    /// The request is malformed or contradicts itself, or the user may not make it.
    #[error("{}{what}", prefix(what))]
    Invalid {
        /// What is wrong with it.
        what: String,
    },
    /// A limit of `meridian_types::limits` was exceeded.
    #[error("{limit} is {got}, the limit is {allowed}")]
    LimitExceeded {
        /// What is limited, with its unit, for example "key length in bytes".
        limit: String,
        /// The limit.
        allowed: u64,
        /// The requested amount.
        got: u64,
    },
    /// The query processor does not know the transaction: it was rolled back, it ended, or its
    /// query processor was restarted. If its commit was not requested, it is safe to run it again;
    /// otherwise ask for the outcome.
    #[error("transaction {txn} is not open here: run it again, or ask for its outcome if commit was sent")]
    TransactionNotFound {
        /// The transaction's id.
        txn: String,
    },
    /// The server rolled the transaction back. It did not commit and never will.
    #[error("transaction was rolled back: {why}")]
    Aborted {
        /// The reason.
        why: String,
    },
    /// A serialization failure: another transaction wrote a key after this one's snapshot.
    #[error("conflict on key {}: written at {with}, after this transaction's snapshot; run it again", ShortKey(.key))]
    Conflict {
        /// The key. A status holds only the beginning of a very long key.
        key: Key,
        /// A transaction that begins at or after this timestamp does not meet the same conflict.
        with: Timestamp,
    },
    /// The snapshot is older than the writes that the adjudicator remembers.
    #[error("snapshot too old: begin again at {min_start} or later")]
    SnapshotTooOld {
        /// The oldest snapshot that can succeed.
        min_start: Timestamp,
    },
    /// A precondition of `Execute` does not hold. Nothing was written.
    #[error("precondition {index} on key {} does not hold; nothing was written", ShortKey(.key))]
    PreconditionFailed {
        /// The key. A status holds only the beginning of a very long key.
        key: Key,
        /// The index of the precondition, from 0.
        index: u64,
    },
    /// A write in a read-only transaction.
    #[error("the transaction is read-only: writes are refused")]
    ReadOnly,
    /// It is not known whether the transaction committed. Ask for the outcome with the token.
    #[error("outcome of transaction {} unknown: ask again with its token", .token.txn)]
    OutcomeUnknown {
        /// The token to ask with.
        token: CommitToken,
    },
    /// Load shedding: refused because a limit is reached, before any work was done. Not applied.
    #[error("{}", overload(what, *retry_after))]
    Overloaded {
        /// Which limit was reached.
        what: String,
        /// How long to wait before a retry.
        retry_after: Duration,
    },
    /// A node or service that is needed cannot be used now. Not applied.
    #[error("unavailable: {what}")]
    Unavailable {
        /// What is missing: which node, which service, why.
        what: String,
        /// How long to wait before a retry.
        retry_after: Duration,
    },
    /// The deadline passed before the answer. A commit returns `OutcomeUnknown` instead.
    #[error("deadline passed while {waiting_for}")]
    DeadlineExceeded {
        /// What the call was waiting for.
        waiting_for: String,
    },
    /// The caller is a node or client of another cluster.
    #[error("wrong cluster: this is node {node} of cluster {ours}, the caller belongs to {theirs}")]
    WrongCluster {
        /// The node that refuses.
        node: String,
        /// Its cluster.
        ours: String,
        /// The caller's cluster.
        theirs: String,
    },
    /// The caller uses a format version that this node does not understand.
    #[error("format version {theirs} is not understood: node {node} speaks version {ours}")]
    UnsupportedFormat {
        /// The node that refuses.
        node: String,
        /// The version that this node uses.
        ours: u32,
        /// The version that the caller uses.
        theirs: String,
    },
    /// A state that must not occur: a bug or a corrupt disk.
    #[error("internal error: {what}")]
    Internal {
        /// What happened.
        what: String,
    },
}

/// What introduces the text of an invalid request.
fn prefix(what: &str) -> &'static str {
    if what.starts_with(DENIED) || what.starts_with(UNAUTHENTICATED) {
        ""
    } else {
        "invalid request: "
    }
}

/// The text of a refusal at a limit. That of a full disk has its own advice.
fn overload(what: &str, retry_after: Duration) -> String {
    if what.starts_with(DISK_FULL) {
        return what.to_owned();
    }
    format!("overloaded: {what}; try again in {retry_after:?}")
}

/// Shorthand for results of the public interface.
pub type KvResult<T> = Result<T, KvError>;

/// Refuses `got` when it is more than `allowed`, naming the limit.
pub fn check_limit(limit: &str, got: usize, allowed: usize) -> KvResult<()> {
    if got <= allowed {
        return Ok(());
    }
    Err(KvError::LimitExceeded {
        limit: limit.to_owned(),
        allowed: allowed as u64,
        got: got as u64,
    })
}

impl KvError {
    /// Every value that [`Self::reason`] can return.
    pub const REASONS: [&'static str; 17] = [
        "INVALID",
        "PERMISSION_DENIED",
        "UNAUTHENTICATED",
        "LIMIT_EXCEEDED",
        "TRANSACTION_NOT_FOUND",
        "TRANSACTION_ABORTED",
        "CONFLICT",
        "SNAPSHOT_TOO_OLD",
        "PRECONDITION_FAILED",
        "READ_ONLY",
        "OUTCOME_UNKNOWN",
        "OVERLOADED",
        "UNAVAILABLE",
        "DEADLINE_EXCEEDED",
        "WRONG_CLUSTER",
        "UNSUPPORTED_FORMAT",
        "INTERNAL",
    ];

    /// A request that is malformed or contradicts itself.
    pub fn invalid(what: impl Into<String>) -> Self {
        Self::Invalid { what: what.into() }
    }

    /// The user lacks a permission. `what` names the user and the permission, and nothing else.
    pub fn denied(what: impl std::fmt::Display) -> Self {
        Self::invalid(format!("{DENIED}{what}"))
    }

    /// It is not known who calls, or the login is not valid.
    pub fn unauthenticated(what: impl std::fmt::Display) -> Self {
        Self::invalid(format!("{UNAUTHENTICATED}{what}"))
    }

    /// A state that must not occur.
    pub fn internal(what: impl Into<String>) -> Self {
        Self::Internal { what: what.into() }
    }

    /// Something is missing at the moment; retry after 100 ms.
    pub fn unavailable(what: impl Into<String>) -> Self {
        Self::Unavailable {
            what: what.into(),
            retry_after: Duration::from_millis(100),
        }
    }

    /// Refused because a limit is reached.
    pub fn overloaded(what: impl Into<String>, retry_after: Duration) -> Self {
        Self::Overloaded {
            what: what.into(),
            retry_after,
        }
    }

    /// Refused because disks have no room for it. `what` names their nodes, and says what to do.
    #[doc(hidden)]
    pub fn disk_full(what: impl std::fmt::Display) -> Self {
        Self::overloaded(format!("{DISK_FULL}{what}"), Duration::from_secs(1))
    }

    /// Whether a commit was refused because disks are full. Nothing was applied.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, Self::Overloaded { what, .. } if what.starts_with(DISK_FULL))
    }

    /// Whether running the whole transaction again from the start is safe and may succeed.
    pub fn is_retryable(&self) -> bool {
        match self {
            Self::Aborted { .. }
            | Self::Conflict { .. }
            | Self::SnapshotTooOld { .. }
            | Self::Unavailable { .. } => true,
            Self::Overloaded { .. } => !self.is_disk_full(),
            Self::Invalid { .. }
            | Self::LimitExceeded { .. }
            | Self::TransactionNotFound { .. }
            | Self::PreconditionFailed { .. }
            | Self::ReadOnly
            | Self::OutcomeUnknown { .. }
            | Self::DeadlineExceeded { .. }
            | Self::WrongCluster { .. }
            | Self::UnsupportedFormat { .. }
            | Self::Internal { .. } => false,
        }
    }

    /// Whether this error guarantees that the transaction was not applied and never will be.
    pub fn is_definite(&self) -> bool {
        match self {
            Self::OutcomeUnknown { .. }
            | Self::TransactionNotFound { .. }
            | Self::DeadlineExceeded { .. }
            | Self::Internal { .. } => false,
            Self::Invalid { .. }
            | Self::LimitExceeded { .. }
            | Self::Aborted { .. }
            | Self::Conflict { .. }
            | Self::SnapshotTooOld { .. }
            | Self::PreconditionFailed { .. }
            | Self::ReadOnly
            | Self::Overloaded { .. }
            | Self::Unavailable { .. }
            | Self::WrongCluster { .. }
            | Self::UnsupportedFormat { .. } => true,
        }
    }

    /// How long to wait before a retry, if the server named a time.
    pub fn retry_after(&self) -> Option<Duration> {
        match self {
            Self::Overloaded { retry_after, .. } | Self::Unavailable { retry_after, .. } => {
                Some(*retry_after)
            }
            _ => None,
        }
    }

    /// The reason in `google.rpc.ErrorInfo`.
    pub fn reason(&self) -> &'static str {
        self.code_and_reason().1
    }

    /// The gRPC code.
    pub fn code(&self) -> Code {
        self.code_and_reason().0
    }

    fn code_and_reason(&self) -> (Code, &'static str) {
        match self {
            Self::Invalid { what } if what.starts_with(DENIED) => {
                (Code::PermissionDenied, "PERMISSION_DENIED")
            }
            Self::Invalid { what } if what.starts_with(UNAUTHENTICATED) => {
                (Code::Unauthenticated, "UNAUTHENTICATED")
            }
            Self::Invalid { .. } => (Code::InvalidArgument, "INVALID"),
            Self::LimitExceeded { .. } => (Code::InvalidArgument, "LIMIT_EXCEEDED"),
            Self::TransactionNotFound { .. } => (Code::NotFound, "TRANSACTION_NOT_FOUND"),
            Self::Aborted { .. } => (Code::Aborted, "TRANSACTION_ABORTED"),
            Self::Conflict { .. } => (Code::Aborted, "CONFLICT"),
            Self::SnapshotTooOld { .. } => (Code::Aborted, "SNAPSHOT_TOO_OLD"),
            Self::PreconditionFailed { .. } => (Code::FailedPrecondition, "PRECONDITION_FAILED"),
            Self::ReadOnly => (Code::FailedPrecondition, "READ_ONLY"),
            Self::OutcomeUnknown { .. } => (Code::Unknown, "OUTCOME_UNKNOWN"),
            Self::Overloaded { .. } => (Code::ResourceExhausted, "OVERLOADED"),
            Self::Unavailable { .. } => (Code::Unavailable, "UNAVAILABLE"),
            Self::DeadlineExceeded { .. } => (Code::DeadlineExceeded, "DEADLINE_EXCEEDED"),
            Self::WrongCluster { .. } => (Code::FailedPrecondition, "WRONG_CLUSTER"),
            Self::UnsupportedFormat { .. } => (Code::FailedPrecondition, "UNSUPPORTED_FORMAT"),
            Self::Internal { .. } => (Code::Internal, "INTERNAL"),
        }
    }

    /// The fields that are sent besides the message so that the receiver can rebuild the error,
    /// each at most `max_bytes` bytes long.
    fn metadata(&self, max_bytes: usize) -> HashMap<String, String> {
        let encode_key = |key| encode_key(key, max_bytes);
        let pairs: Vec<(&'static str, String)> = match self {
            Self::Invalid { what } | Self::Internal { what } => vec![("what", what.clone())],
            Self::LimitExceeded { limit, allowed, got } => {
                vec![
                    ("limit", limit.clone()),
                    ("allowed", allowed.to_string()),
                    ("got", got.to_string()),
                ]
            }
            Self::TransactionNotFound { txn } => vec![("txn", txn.clone())],
            Self::Aborted { why } => vec![("why", why.clone())],
            Self::Conflict { key, with } => {
                vec![("key", encode_key(key)), ("min_start", with.to_string())]
            }
            Self::SnapshotTooOld { min_start } => vec![("min_start", min_start.to_string())],
            Self::PreconditionFailed { key, index } => {
                vec![("key", encode_key(key)), ("index", index.to_string())]
            }
            Self::ReadOnly => vec![],
            Self::OutcomeUnknown { token } => vec![
                ("txn", token.txn.to_string()),
                ("start", token.start.to_string()),
                ("home", token.home.map_or(0, |home| home.0).to_string()),
            ],
            Self::Overloaded { what, .. } | Self::Unavailable { what, .. } => vec![("what", what.clone())],
            Self::DeadlineExceeded { waiting_for } => vec![("waiting_for", waiting_for.clone())],
            Self::WrongCluster { node, ours, theirs } => {
                vec![
                    ("node", node.clone()),
                    ("ours", ours.clone()),
                    ("theirs", theirs.clone()),
                ]
            }
            Self::UnsupportedFormat { node, ours, theirs } => {
                vec![
                    ("node", node.clone()),
                    ("ours", ours.to_string()),
                    ("theirs", theirs.clone()),
                ]
            }
        };
        let shortened = pairs.into_iter().map(|(name, value)| {
            // `encode_key` has already shortened the key, at a place where it can still be decoded.
            let value = if name == "key" {
                value
            } else {
                shorten::text(&value, max_bytes).into_owned()
            };
            (name.to_owned(), value)
        });
        shortened.collect()
    }

    /// The error as a status with texts of at most `max_bytes` bytes.
    fn status(&self, max_bytes: usize) -> Status {
        let (code, reason) = self.code_and_reason();
        let mut details = ErrorDetails::with_error_info(reason, DOMAIN, self.metadata(max_bytes));
        if let Some(delay) = self.retry_after() {
            details.set_retry_info(Some(delay));
        }
        Status::with_error_details(code, shorten::text(&self.to_string(), max_bytes), details)
    }

    /// Rebuilds an error from its fields. `None` if the reason or its metadata is unknown.
    fn from_parts(
        reason: &str,
        metadata: &HashMap<String, String>,
        retry_after: Option<Duration>,
    ) -> Option<Self> {
        let text = |name: &str| metadata.get(name).cloned().unwrap_or_default();
        let number = |name: &str| metadata.get(name).and_then(|value| value.parse::<u64>().ok());
        let retry_after = retry_after.unwrap_or_default();
        Some(match reason {
            "INVALID" | "PERMISSION_DENIED" | "UNAUTHENTICATED" => Self::Invalid { what: text("what") },
            "LIMIT_EXCEEDED" => Self::LimitExceeded {
                limit: text("limit"),
                allowed: number("allowed")?,
                got: number("got")?,
            },
            "TRANSACTION_NOT_FOUND" => Self::TransactionNotFound { txn: text("txn") },
            "TRANSACTION_ABORTED" => Self::Aborted { why: text("why") },
            "CONFLICT" => Self::Conflict {
                key: Key::from_escaped(&text("key"))?,
                with: Timestamp(number("min_start")?),
            },
            "SNAPSHOT_TOO_OLD" => Self::SnapshotTooOld {
                min_start: Timestamp(number("min_start")?),
            },
            "PRECONDITION_FAILED" => Self::PreconditionFailed {
                key: Key::from_escaped(&text("key"))?,
                index: number("index")?,
            },
            "READ_ONLY" => Self::ReadOnly,
            "OUTCOME_UNKNOWN" => Self::OutcomeUnknown {
                token: CommitToken {
                    txn: text("txn").parse::<TxnId>().ok()?,
                    start: Timestamp(number("start")?),
                    home: number("home").filter(|home| *home != 0).map(StreamId),
                },
            },
            "OVERLOADED" => Self::Overloaded {
                what: text("what"),
                retry_after,
            },
            "UNAVAILABLE" => Self::Unavailable {
                what: text("what"),
                retry_after,
            },
            "DEADLINE_EXCEEDED" => Self::DeadlineExceeded {
                waiting_for: text("waiting_for"),
            },
            "WRONG_CLUSTER" => Self::WrongCluster {
                node: text("node"),
                ours: text("ours"),
                theirs: text("theirs"),
            },
            "UNSUPPORTED_FORMAT" => Self::UnsupportedFormat {
                node: text("node"),
                ours: u32::try_from(number("ours")?).ok()?,
                theirs: text("theirs"),
            },
            "INTERNAL" => Self::Internal { what: text("what") },
            _ => return None,
        })
    }

    /// Reads a gRPC status. `None` if it has no `ErrorInfo` of Meridian: then it comes from the
    /// transport and does not say whether the request was applied.
    pub fn from_status(status: &Status) -> Option<Self> {
        let details = status.get_error_details();
        let info = details.error_info().filter(|info| info.domain == DOMAIN)?;
        let retry = details.retry_info().and_then(|retry| retry.retry_delay);
        Self::from_parts(&info.reason, &info.metadata, retry)
    }

    /// Reads an error from a session message.
    pub fn from_proto(error: &v1::Error) -> Self {
        let retry = (error.retry_delay_ms > 0).then(|| Duration::from_millis(error.retry_delay_ms));
        Self::from_parts(&error.reason, &error.metadata, retry)
            .unwrap_or_else(|| Self::internal(format!("{} ({})", error.message, error.reason)))
    }

    /// The error as a session message.
    pub fn to_proto(&self) -> v1::Error {
        let retry = self.retry_after().map_or(0, millis);
        v1::Error {
            code: self.code() as i32,
            reason: self.reason().to_owned(),
            message: shorten::text(&self.to_string(), SESSION_TEXT_BYTES).into_owned(),
            metadata: self.metadata(SESSION_TEXT_BYTES),
            retry_delay_ms: retry,
        }
    }
}

impl From<KvError> for Status {
    /// Keeps the status small enough for every client, whatever the error quotes: a client would
    /// report a larger one as a different error, or not at all.
    fn from(error: KvError) -> Self {
        let mut max_bytes = STATUS_TEXT_BYTES;
        loop {
            let status = error.status(max_bytes);
            if max_bytes == 0 || wire_bytes(&status) <= MAX_STATUS_BYTES {
                return status;
            }
            max_bytes /= 2;
        }
    }
}

/// The size of a status as HTTP/2 counts it.
fn wire_bytes(status: &Status) -> usize {
    // An upper bound: the message is sent twice, once of them inside the details. Percent-encoding
    // takes up to three bytes for each byte of it, and base64 four thirds for each byte of the
    // details.
    let at_most = status.message().len() * 3 + status.details().len().div_ceil(3) * 4 + 256;
    if at_most <= MAX_STATUS_BYTES {
        return at_most;
    }
    let mut headers = HeaderMap::new();
    match status.add_header(&mut headers) {
        Ok(()) => headers
            .iter()
            .map(|(name, value)| name.as_str().len() + value.len() + HEADER_OVERHEAD)
            .sum(),
        Err(_) => usize::MAX,
    }
}

/// Encodes a key as text, with `\xNN` for bytes that are not printable. Cuts a key that takes more
/// than `max_bytes` bytes.
fn encode_key(key: &Key, max_bytes: usize) -> String {
    let mut text = String::with_capacity(key.0.len().min(max_bytes));
    for byte in key.0.iter() {
        let escaped = std::ascii::escape_default(*byte);
        if text.len() + escaped.len() > max_bytes {
            break;
        }
        text.extend(escaped.map(char::from));
    }
    text
}

#[cfg(test)]
mod tests;
