//! Why certificates cannot be used or created.

use std::path::{Path, PathBuf};

/// Why certificates cannot be used or created. Says what to do, and never contains a key.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file cannot be used.
    #[error("{path}: {what}", path = path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// What is wrong with it, and what to do.
        what: String,
    },
    /// The certificate and the other settings cannot be used together.
    #[error("{0}")]
    Unusable(String),
}

impl Error {
    pub(crate) fn file(path: &Path, what: impl Into<String>) -> Self {
        Self::File {
            path: path.to_owned(),
            what: what.into(),
        }
    }
}
