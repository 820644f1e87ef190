//! Why an archive cannot be read or written.

use crate::name::Span;

/// The result of an operation on an archive.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why an archive cannot be read or written.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The directory, the object store or the cluster fails. A later attempt may succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The address, the key or the request does not fit this archive.
    #[error("{0}")]
    Invalid(String),
    /// A file does not exist.
    #[error("{file} is missing: put it back from a copy, or choose a moment that does not need it")]
    Missing {
        /// Its full name.
        file: String,
    },
    /// A file is not what was written under its name.
    #[error("{file} is damaged: {what}. Put it back from a copy, or choose a moment that does not need it")]
    Damaged {
        /// Its full name.
        file: String,
        /// What is wrong.
        what: String,
    },
    /// No file holds the transactions of this time.
    #[error(
        "the archive lacks the transactions {0} (after commit timestamp {from}): `kv-cli archive list` shows \
         which moments can be restored",
        from = .0.from
    )]
    Gap(Span),
}

impl Error {
    /// Whether an archiver that moves transactions into larger files can cause this in a reader,
    /// which then lists the files again.
    pub(crate) fn may_be_race(&self) -> bool {
        matches!(self, Self::Missing { .. } | Self::Gap(_))
    }
}
