//! The error of a command: a message for people and an exit code for scripts.

use std::fmt;
use std::io;

use meridian_client::{Error, KvError, Timestamp};

use crate::text::{escape, token_text};

/// The exit code of the process. Stable, because scripts rely on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Code {
    /// Refused or failed.
    Failed = 1,
    /// The command is malformed.
    Usage = 2,
    /// The transaction was aborted, for example by a conflict. Nothing was applied: retry it.
    Conflict = 3,
    /// The cluster cannot do it now.
    Unavailable = 4,
    /// It is not known whether a commit succeeded.
    Unknown = 5,
    /// The program that read the output has gone, for example `head`. Not an error.
    OutputClosed = 0,
    /// Interrupted by the user.
    Interrupted = 130,
}

/// The error of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The exit code.
    pub code: Code,
    /// What happened, in one line.
    pub what: String,
    /// What it means and what to do next, one line each.
    pub advice: Vec<String>,
}

impl Failure {
    /// A failure without advice.
    pub fn new(code: Code, what: impl Into<String>) -> Self {
        Self {
            code,
            what: what.into(),
            advice: Vec::new(),
        }
    }

    /// The error of a malformed command.
    pub fn usage(what: impl Into<String>) -> Self {
        Self::new(Code::Usage, what)
    }

    /// A failure that has no exit code of its own.
    pub fn failed(what: impl ToString) -> Self {
        Self::new(Code::Failed, what.to_string())
    }

    /// The conflict with a transaction that has committed at `with`.
    pub(crate) fn overwritten(key: &[u8], with: Timestamp) -> Self {
        let why = format!("another transaction wrote it at {with}, after this one's snapshot");
        Self::new(Code::Conflict, format!("conflict on key {}: {why}", escape(key)))
    }

    /// Adds a line of advice.
    #[must_use]
    pub fn advise(mut self, line: impl Into<String>) -> Self {
        self.advice.push(line.into());
        self
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.what)?;
        self.advice.iter().try_for_each(|line| write!(f, "\n  {line}"))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match error {
            Error::Kv(error) | Error::Refused(error) => Self::from(error),
            Error::Transport { .. } => Self::new(Code::Unavailable, error.to_string()),
        }
    }
}

impl From<KvError> for Failure {
    fn from(error: KvError) -> Self {
        let plain = |code| Self::new(code, error.to_string());
        match &error {
            KvError::Conflict { key, with } if with.0 == 0 => Self::new(
                Code::Conflict,
                format!(
                    "conflict on key {}: another transaction has locked it",
                    escape(key.as_ref())
                ),
            )
            .advise("nothing was applied; run the whole transaction again"),
            KvError::Conflict { key, with } => Self::overwritten(key.as_ref(), *with)
                .advise("nothing was applied; run the whole transaction again: it will then see that write"),
            KvError::SnapshotTooOld { .. } | KvError::Aborted { .. } => {
                plain(Code::Conflict).advise("nothing was applied; run it again")
            }
            KvError::OutcomeUnknown { token } => {
                Self::new(Code::Unknown, "it is not known whether the transaction committed")
                    .advise(format!("to find out, run: outcome {}", token_text(token)))
            }
            full if full.is_disk_full() => plain(Code::Failed),
            KvError::Unavailable { .. } | KvError::Overloaded { .. } => {
                plain(Code::Unavailable).advise("nothing was applied; try again")
            }
            KvError::DeadlineExceeded { .. } => plain(Code::Unavailable),
            KvError::Invalid { .. }
            | KvError::LimitExceeded { .. }
            | KvError::TransactionNotFound { .. }
            | KvError::PreconditionFailed { .. }
            | KvError::ReadOnly
            | KvError::WrongCluster { .. }
            | KvError::UnsupportedFormat { .. }
            | KvError::Internal { .. } => plain(Code::Failed),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        let code = match error.kind() {
            io::ErrorKind::BrokenPipe => Code::OutputClosed,
            _ => Code::Failed,
        };
        Self::new(code, error.to_string())
    }
}
