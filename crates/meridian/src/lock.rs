//! Locks a data directory, so that only one process uses it.

use std::io::ErrorKind;
use std::path::Path;

use meridian_files::FileLock;

use crate::error::Error;

/// The name of the locked file. It stays after the process ends; only the lock matters.
const LOCK_FILE: &str = "LOCK";

/// A lock on a directory. It ends when it is dropped or when the process ends.
#[derive(Debug)]
pub struct DirectoryLock {
    _file: FileLock,
}

impl DirectoryLock {
    /// Locks an existing directory. Returns [`Error::InUse`] if another process holds the lock.
    pub fn acquire(directory: &Path) -> Result<Self, Error> {
        let path = directory.join(LOCK_FILE);
        match FileLock::acquire(&path) {
            Ok(file) => Ok(Self { _file: file }),
            Err(error) if error.kind() == ErrorKind::WouldBlock => Err(Error::InUse {
                path: directory.to_owned(),
            }),
            Err(error) => Err(Error::io("lock the data directory", &path)(error)),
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
        let _inherited = first._file.0.try_clone().unwrap();
        drop(first);
        DirectoryLock::acquire(dir.path()).unwrap();
    }
}
