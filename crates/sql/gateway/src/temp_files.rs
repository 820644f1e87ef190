//! The files that statements spill to. They are anonymous, so the operating system removes them
//! when they are closed, also after a crash.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_files::Space;
use meridian_sql::execute::{TempFile, TempFiles, TempSpace};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::spawn_blocking;

const MAX_DEFAULT_QUOTA_BYTES: u64 = 16 << 30;
/// A node that starts on a full disk must be able to spill once there is room again.
const MIN_DEFAULT_QUOTA_BYTES: u64 = 64 << 20;

/// Files on the disk of a directory. Fails if none can be created there.
pub(crate) fn space(directory: PathBuf, quota_bytes: Option<u64>) -> io::Result<Arc<TempSpace>> {
    let disk = rustix::fs::fstatvfs(open(&directory)?)?;
    // The journal and storage may need the same disk.
    let default = (disk.f_bavail.saturating_mul(disk.f_frsize) / 4)
        .clamp(MIN_DEFAULT_QUOTA_BYTES, MAX_DEFAULT_QUOTA_BYTES);
    Ok(TempSpace::new(
        Directory(directory),
        quota_bytes.unwrap_or(default),
    ))
}

struct Directory(PathBuf);

impl TempFiles for Directory {
    fn create(&self) -> Arc<dyn TempFile> {
        Arc::new(Unnamed(Arc::new(Opening {
            directory: self.0.clone(),
            file: Mutex::new(None),
        })))
    }
}

struct Unnamed(Arc<Opening>);

/// A file that is opened lazily.
struct Opening {
    directory: PathBuf,
    file: Mutex<Option<File>>,
}

fn open(directory: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(directory)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file)
}

impl Unnamed {
    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&File) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        let opening = self.0.clone();
        let work = move || match &mut *opening.file.lock() {
            Some(file) => work(file),
            closed => work(closed.insert(open(&opening.directory)?)),
        };
        Box::pin(async move { spawn_blocking(work).await? })
    }
}

impl TempFile for Unnamed {
    fn write(&self, offset: u64, bytes: Bytes) -> BoxFuture<'_, io::Result<()>> {
        let opening = self.0.clone();
        self.blocking(move |file| {
            if let Some(space) = Space::of(&opening.directory) {
                space.check_spare(bytes.len() as u64)?;
            }
            file.write_all_at(&bytes, offset)
        })
    }

    fn read(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        self.blocking(move |file| {
            let mut bytes = vec![0; len];
            file.read_exact_at(&mut bytes, offset).map(|()| bytes.into())
        })
    }
}

impl Drop for Opening {
    fn drop(&mut self) {
        // Closing a large file takes long, because its blocks are freed.
        let file = self.file.get_mut().take();
        if let (Some(file), Ok(runtime)) = (file, Handle::try_current()) {
            runtime.spawn_blocking(move || drop(file));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn blocks_come_back_from_a_file_without_a_name() {
        let directory = tempfile::tempdir().unwrap();
        let file = Directory(directory.path().into()).create();
        file.write(100, "later".into()).await.unwrap();
        file.write(0, "first".into()).await.unwrap();
        assert_eq!(file.read(100, 5).await.unwrap(), "later");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        assert!(space(directory.path().join("missing"), None).is_err());
    }
}
