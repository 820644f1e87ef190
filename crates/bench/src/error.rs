//! Why a measurement could not be made.

use std::path::{Path, PathBuf};

/// Shorthand for results of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// Why a measurement could not be made.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A program or package is not installed.
    #[error("{what} is missing: {advice}")]
    Missing {
        /// Its name.
        what: String,
        /// How to install it.
        advice: String,
    },
    /// A file operation failed.
    #[error("could not {what} ({path}): {source}", path = path.display())]
    Io {
        /// The operation.
        what: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: std::io::Error,
    },
    /// A program or a system failed. The text names it, what failed, and why.
    #[error("{0}")]
    Failed(String),
    /// The arguments contradict each other, or this machine cannot do what they ask.
    #[error("{0}")]
    Usage(String),
}

impl Error {
    /// For `map_err` on a file operation.
    pub fn io(what: &'static str, path: &Path) -> impl FnOnce(std::io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::Io { what, path, source }
    }

    /// For `map_err` on a request to a system.
    pub fn system<E: std::fmt::Display>(system: &'static str, what: &'static str) -> impl FnOnce(E) -> Self {
        move |error| Self::Failed(format!("{system}: {what}: {error}"))
    }
}
