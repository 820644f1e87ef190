//! File operations that the log, the side files and the identity share.

use std::io;

use bytes::Bytes;

use crate::error::StartError;
use crate::files::{File, Files, read_exact_at};

/// Removes a file that may not exist.
pub fn remove_if_present(files: &dyn Files, name: &str) -> io::Result<()> {
    match files.remove(name) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Removes a file that does no harm if it stays.
pub fn discard(files: &dyn Files, name: &str) {
    if let Err(error) = remove_if_present(files, name) {
        tracing::debug!(file = name, %error, "an unused file cannot be removed");
    }
}

/// The names of all files.
pub fn list(files: &dyn Files) -> Result<Vec<String>, StartError> {
    files
        .list()
        .map_err(|error| StartError::io("list", &files.describe("."), error))
}

/// The content of a file.
pub fn read_whole(file: &dyn File) -> io::Result<Bytes> {
    let len = usize::try_from(file.len()?).map_err(io::Error::other)?;
    read_exact_at(file, 0, len)
}
