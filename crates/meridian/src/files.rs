//! Writes small files so that a crash leaves the old content or the new one.

use std::io::Write;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use meridian_files::if_present;
use meridian_journal::files::FILE_MODE;

use crate::error::Error;

/// For files that only the process's user may read.
pub(crate) const PRIVATE_FILE: u32 = FILE_MODE;
/// For files without secrets, which every service and shell must be able to read: the configuration
/// and certificates.
pub(crate) const PUBLIC_FILE: u32 = 0o644;

/// Writes a small file atomically: after a crash it holds either the old text or the new one. An
/// existing file keeps its owner and permissions; a new one is readable by the process's user only.
pub(crate) fn write_durably(path: &Path, text: &str) -> Result<(), Error> {
    write_as(path, text, PRIVATE_FILE)
}

/// `mode` applies to a file that does not exist yet.
pub(crate) fn write_as(path: &Path, text: impl AsRef<[u8]>, mode: u32) -> Result<(), Error> {
    let io_error = Error::io("write a file", path);
    let mut new = path.as_os_str().to_owned();
    new.push(".new");
    let new = PathBuf::from(new);
    if_present(std::fs::remove_file(&new)).map_err(io_error)?;
    let mut options = std::fs::OpenOptions::new();
    options.create_new(true).write(true).mode(mode);
    let mut file = options.open(&new).map_err(io_error)?;
    if let Ok(found) = std::fs::metadata(path) {
        // Only root may change a file's owner. Otherwise the new file belongs to the process's
        // user.
        if let Err(error) = fchown(&file, Some(found.uid()), Some(found.gid())) {
            tracing::debug!(path = %path.display(), %error, "a rewritten file cannot keep its owner");
        }
        file.set_permissions(found.permissions()).map_err(io_error)?;
    }
    file.write_all(text.as_ref()).map_err(io_error)?;
    file.sync_all().map_err(io_error)?;
    std::fs::rename(&new, path).map_err(io_error)?;
    let parent = path
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty())
        .unwrap_or(Path::new("."));
    std::fs::File::open(parent)
        .and_then(|dir| dir.sync_all())
        .map_err(io_error)
}

/// The text of a file, or `None` if it does not exist. `what` names the attempt in an error.
pub(crate) fn read_if_present(path: &Path, what: &'static str) -> Result<Option<String>, Error> {
    if_present(std::fs::read_to_string(path)).map_err(Error::io(what, path))
}
