//! Locks a data directory, so that only one process uses it.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use meridian_journal::files::FILE_MODE;
use rustix::fs::{FlockOperation, flock};

use crate::error::Error;

/// The name of the locked file. It stays after the process ends; only the lock matters.
const LOCK_FILE: &str = "LOCK";

/// A lock on a directory. It ends when it is dropped or when the process ends.
#[derive(Debug)]
pub struct DirectoryLock {
    file: File,
}

impl DirectoryLock {
    /// Locks an existing directory. Returns [`Error::InUse`] if another process holds the lock.
    pub fn acquire(directory: &Path) -> Result<Self, Error> {
        let path = directory.join(LOCK_FILE);
        let io_error = Error::io("lock the data directory", &path);
        let file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .mode(FILE_MODE)
            .open(&path)
            .map_err(io_error)?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            Ok(()) => Ok(Self { file }),
            Err(rustix::io::Errno::WOULDBLOCK) => Err(Error::InUse {
                path: directory.to_owned(),
            }),
            Err(error) => Err(io_error(error.into())),
        }
    }
}

/// Closing the file would not suffice: a child that another thread is spawning shares it until
/// `exec`, and would keep the lock.
impl Drop for DirectoryLock {
    fn drop(&mut self) {
        if let Err(error) = flock(&self.file, FlockOperation::Unlock) {
            tracing::debug!(%error, "the data directory stays locked until its file is closed");
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_directory_has_one_lock_holder_at_a_time() {
        let dir = tempfile::tempdir().unwrap();
        let first = DirectoryLock::acquire(dir.path()).unwrap();
        let second = DirectoryLock::acquire(dir.path());
        assert!(matches!(&second, Err(Error::InUse { .. })), "{second:?}");
        let file = std::fs::metadata(dir.path().join(LOCK_FILE)).unwrap();
        assert_eq!(file.permissions().mode() & 0o777, 0o600);
        // A child process has such a copy until `exec`.
        let _inherited = first.file.try_clone().unwrap();
        drop(first);
        DirectoryLock::acquire(dir.path()).unwrap();
    }
}
