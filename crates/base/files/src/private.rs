//! Restricts directories and files to the user that the process runs as, because they hold clients'
//! data.

use std::fs::{self, DirBuilder, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

/// The mode of new directories.
const DIR_MODE: u32 = 0o700;
/// The mode of new files.
pub const FILE_MODE: u32 = 0o600;
/// The permissions of other users.
const OTHERS: u32 = 0o077;

/// Creates the directory and its missing parents. An existing directory keeps its mode.
pub fn create_private_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(DIR_MODE).create(dir)
}

/// Removes all permissions of other users from the directory and everything in it. Does not follow
/// links, and skips what belongs to another user.
pub fn make_private(dir: &Path) -> io::Result<()> {
    restrict(dir, &fs::metadata(dir)?.permissions())?;
    let entries = match fs::read_dir(dir) {
        Err(error) if is_skipped(&error) => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let entry = entry?;
        // The file may have been deleted meanwhile.
        let Ok(metadata) = entry.metadata() else { continue };
        if metadata.is_dir() {
            make_private(&entry.path())?;
        } else if metadata.is_file() {
            restrict(&entry.path(), &metadata.permissions())?;
        }
    }
    Ok(())
}

fn restrict(path: &Path, now: &Permissions) -> io::Result<()> {
    if now.mode() & OTHERS == 0 {
        return Ok(());
    }
    match fs::set_permissions(path, Permissions::from_mode(now.mode() & !OTHERS)) {
        Err(error) if is_skipped(&error) => Ok(()),
        changed => changed,
    }
}

/// Whether to skip the file: it belongs to another user, was deleted, or is on a read-only disk. If
/// that matters, a later operation fails with a clearer error.
fn is_skipped(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::PermissionDenied | io::ErrorKind::NotFound | io::ErrorKind::ReadOnlyFilesystem
    )
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Files, RealFiles};

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().permissions().mode() & 0o777
    }

    #[test]
    fn new_files_are_private() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("node/journal");
        let files = RealFiles::new(&dir).unwrap();
        files
            .create("log")
            .unwrap()
            .write_all_at(0, &[Bytes::from_static(b"x")])
            .unwrap();
        let _lock = files.lock().unwrap();
        for (path, expected) in [
            ("node", 0o700),
            ("node/journal", 0o700),
            ("node/journal/log", 0o600),
            ("node/journal/LOCK", 0o600),
        ] {
            assert_eq!(mode(&root.path().join(path)), expected, "{path}");
        }
    }

    #[test]
    fn opening_a_directory_makes_existing_files_private() {
        let root = tempfile::tempdir().unwrap();
        let dir = root.path().join("journal");
        let inner = dir.join("inner");
        fs::create_dir_all(&inner).unwrap();
        for file in [dir.join("log"), inner.join("table")] {
            fs::write(&file, "x").unwrap();
            fs::set_permissions(&file, Permissions::from_mode(0o644)).unwrap();
        }
        let elsewhere = root.path().join("elsewhere");
        fs::write(&elsewhere, "x").unwrap();
        fs::set_permissions(&elsewhere, Permissions::from_mode(0o644)).unwrap();
        std::os::unix::fs::symlink(&elsewhere, dir.join("link")).unwrap();
        for path in [&dir, &inner] {
            fs::set_permissions(path, Permissions::from_mode(0o755)).unwrap();
        }
        RealFiles::new(&dir).unwrap();
        assert_eq!((mode(&dir), mode(&inner)), (0o700, 0o700));
        assert_eq!(
            (mode(&dir.join("log")), mode(&inner.join("table"))),
            (0o600, 0o600)
        );
        assert_eq!(mode(&elsewhere), 0o644, "a link is not followed");
    }
}
