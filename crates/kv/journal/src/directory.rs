//! File operations that the log, the side files and the identity share.

use std::io;

use bytes::Bytes;
use meridian_files::if_present;

use crate::error::StartError;
use crate::files::{File, Files, read_exact_at};

/// Removes a file that does no harm if it stays.
pub fn discard(files: &dyn Files, name: &str) {
    if let Err(error) = if_present(files.remove(name)) {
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
