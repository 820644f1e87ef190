//! Errors in setting up, starting and running a node or a cluster. Each message says what to do.

use std::path::{Path, PathBuf};

use meridian_rpc::ServiceFailure;

/// Why a node or a cluster could not be set up, started or kept running.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file operation failed.
    #[error("could not {what} ({path}): {source}", path = path.display())]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// The configuration is not valid.
    #[error("{path}:\n{what}", path = path.display())]
    Config {
        /// The file.
        path: PathBuf,
        /// Every problem, one per line.
        what: String,
    },
    /// The command does not match the configuration or the state of the directories.
    #[error("{0}")]
    Usage(String),
    /// Another process uses the directory.
    #[error("{path} is in use by another process: stop that process or use another directory", path = path.display())]
    InUse {
        /// The directory.
        path: PathBuf,
    },
    /// The process cannot listen on the address.
    #[error("could not listen on {address}: {source}")]
    Listen {
        /// The address.
        address: String,
        /// The operating system's error.
        source: std::io::Error,
    },
    /// A service failed to start or to continue.
    #[error(transparent)]
    Service(#[from] ServiceFailure),
    /// The cluster did not become ready in time.
    #[error("not ready after {waited_ms} ms: {what}")]
    NotReady {
        /// How long the caller waited, in milliseconds.
        waited_ms: u64,
        /// The services that are not ready.
        what: String,
    },
}

impl Error {
    /// For `map_err`: the attempt to do `what` with `path` has failed.
    pub(crate) fn io(what: &'static str, path: &Path) -> impl Fn(std::io::Error) -> Self + Copy {
        move |source| Self::Io {
            what,
            path: path.to_owned(),
            source,
        }
    }

    /// For `map_err`: listening on `address` has failed.
    pub(crate) fn listen(address: impl ToString + Copy) -> impl Fn(std::io::Error) -> Self + Copy {
        move |source| Self::Listen {
            address: address.to_string(),
            source,
        }
    }
}

impl From<meridian_archive::Error> for Error {
    fn from(error: meridian_archive::Error) -> Self {
        Self::Usage(error.to_string())
    }
}
