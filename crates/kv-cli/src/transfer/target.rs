//! Where an export goes. A regular file is written under another name and renamed when it is
//! complete. Pipes and devices are written directly, because renaming would replace them.
//!
//! The file keeps the mode of the one that it replaces, and its owner if the user may set it.
//! Symbolic links are followed.

use std::fs::{self, File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use tokio::io::AsyncWriteExt;

use super::{file_failure, is_same_file, is_standard, metadata_of};
use crate::failure::Failure;

pub(super) struct Target {
    /// Asynchronous, so that ^C works while a pipe is full.
    file: tokio::fs::File,
    kind: Kind,
}

enum Kind {
    Standard,
    Direct(PathBuf),
    Renamed { partial: PathBuf, path: PathBuf },
}

impl Target {
    pub(super) async fn open(path: &Path) -> Result<Self, Failure> {
        // `/dev/stdout` may lead to a regular file that the caller appends to.
        if is_standard(path) || path.is_symlink() && is_same_file(metadata_of(io::stdout()), path) {
            let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
            return Ok(Self {
                file: file.into(),
                kind: Kind::Standard,
            });
        }
        let old = match path.metadata() {
            Ok(old) if old.is_file() => Some(old),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            _ => {
                let file = tokio::fs::OpenOptions::new().write(true).open(path).await;
                let file = file.map_err(|error| file_failure(path, &error))?;
                return Ok(Self {
                    file,
                    kind: Kind::Direct(path.to_owned()),
                });
            }
        };
        // Links stay links. A cycle of them has failed above.
        let mut path = path.to_owned();
        while let Ok(next) = path.read_link() {
            path.pop();
            path.push(next);
        }
        let mut partial = path.clone();
        partial.as_mut_os_string().push(".partial");
        let file = create_like(&partial, old).map_err(|error| file_failure(&partial, &error))?;
        Ok(Self {
            file: file.into(),
            kind: Kind::Renamed { partial, path },
        })
    }

    pub(super) async fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.file
            .write_all(bytes)
            .await
            .map_err(|error| self.failure(error))
    }

    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.file.flush().await.map_err(|error| self.failure(error))?;
        if let Kind::Renamed { partial, path } = &self.kind {
            self.file.sync_all().await.map_err(|error| self.failure(error))?;
            fs::rename(partial, path).map_err(|error| file_failure(path, &error))?;
            let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty());
            let dir = dir.unwrap_or(Path::new("."));
            sync_dir(dir).map_err(|error| file_failure(dir, &error))?;
        }
        Ok(())
    }

    /// Ends an export that failed. Returns a message about the incomplete output.
    pub(super) async fn abandon(mut self) -> String {
        // An error here does not matter, because the output is incomplete anyway.
        let _ = self.file.flush().await;
        match &self.kind {
            Kind::Renamed { partial, .. } => format!("{} has the records until then", partial.display()),
            Kind::Standard | Kind::Direct(_) => "the output is incomplete".to_owned(),
        }
    }

    fn failure(&self, error: io::Error) -> Failure {
        match &self.kind {
            Kind::Standard => error.into(),
            Kind::Direct(path) | Kind::Renamed { partial: path, .. } => file_failure(path, &error),
        }
    }
}

/// Makes a rename durable, where that is possible: a user may be allowed to write to a directory
/// but not to open it, and some file systems cannot sync one.
fn sync_dir(dir: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, Unsupported};
    match File::open(dir).and_then(|dir| dir.sync_all()) {
        Err(error) if matches!(error.kind(), PermissionDenied | InvalidInput | Unsupported) => Ok(()),
        synced => synced,
    }
}

/// Creates a file with the owner and the mode of the one that it will replace.
fn create_like(path: &Path, old: Option<Metadata>) -> io::Result<File> {
    // An earlier export may have left it. If it cannot be removed, creating it fails.
    let _ = fs::remove_file(path);
    let Some(old) = old else {
        return File::create_new(path);
    };
    let file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    // Only root may give a file away. Others can keep a group that they are in.
    let _ = fchown(&file, Some(old.uid()), Some(old.gid())).or_else(|_| fchown(&file, None, Some(old.gid())));
    file.set_permissions(old.permissions())?;
    Ok(file)
}
