//! A directory of the operating system's file system.

use std::fs;
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::private::{self, FILE_MODE};
use super::{File, Files, Space};

/// The limit on buffers per system call (IOV_MAX).
const MAX_SLICES: usize = 1_024;
const LOCK: &str = "LOCK";

/// A directory on disk.
#[derive(Clone, Debug)]
pub struct RealFiles {
    dir: PathBuf,
}

impl RealFiles {
    /// Opens the directory, creating it and its parents if needed. Only the process's user may
    /// access it and its files.
    pub fn new(dir: impl Into<PathBuf>) -> io::Result<Self> {
        let dir = dir.into();
        let parents = || {
            dir.ancestors()
                .map(|dir| if dir == Path::new("") { Path::new(".") } else { dir })
        };
        let missing = parents().take_while(|dir| !dir.is_dir()).count();
        if missing > 0 {
            private::create_private_dir(&dir)?;
            // The name of a new directory is durable once its parent is synced.
            for parent in parents().skip(1).take(missing) {
                fs::File::open(parent)?.sync_all()?;
            }
        }
        private::make_private(&dir)?;
        Ok(Self { dir })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    fn open_with(path: &Path, create: bool) -> io::Result<fs::File> {
        fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create_new(create)
            .mode(FILE_MODE)
            .open(path)
    }
}

/// Opens a single file for reading, and leaves its directory as it is.
pub fn open_read_only(path: &Path) -> io::Result<Box<dyn File>> {
    Ok(Box::new(RealFile(fs::File::open(path)?)))
}

impl Files for RealFiles {
    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(RealFile(Self::open_with(&self.path(name), true)?)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(RealFile(Self::open_with(&self.path(name), false)?)))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            // None of our files has a name that is not UTF-8.
            names.extend(entry?.file_name().into_string());
        }
        names.retain(|name| name != LOCK);
        names.sort_unstable();
        Ok(names)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn sync_dir(&self) -> io::Result<()> {
        fs::File::open(&self.dir)?.sync_all()
    }

    fn lock(&self) -> io::Result<Box<dyn Send + Sync>> {
        Ok(Box::new(FileLock::acquire(&self.path(LOCK))?))
    }

    fn space(&self) -> Option<Space> {
        Space::of(&self.dir)
    }

    fn describe(&self, name: &str) -> String {
        self.path(name).display().to_string()
    }
}

/// A locked file. Closing it would not end the lock: a child that another thread is spawning shares
/// the file until `exec`.
#[derive(Debug)]
pub struct FileLock(pub fs::File);

impl FileLock {
    /// Locks a file, which is created if it is missing. Fails with `WouldBlock` if another process
    /// holds the lock. The operating system releases the lock if the process crashes.
    pub fn acquire(path: &Path) -> io::Result<Self> {
        let file = fs::OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(FILE_MODE)
            .open(path)?;
        file.try_lock()?;
        Ok(Self(file))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        if let Err(error) = self.0.unlock() {
            tracing::debug!(%error, "a directory stays locked until its lock file is closed");
        }
    }
}

struct RealFile(fs::File);

impl File for RealFile {
    fn write_all_at(&self, mut offset: u64, parts: &[Bytes]) -> io::Result<()> {
        for chunk in parts.chunks(MAX_SLICES) {
            let mut slices: Vec<IoSlice<'_>> = chunk.iter().map(|part| IoSlice::new(part)).collect();
            let mut rest = slices.as_mut_slice();
            // Skips leading empty parts, so that writing nothing is not taken for a full disk.
            IoSlice::advance_slices(&mut rest, 0);
            while !rest.is_empty() {
                match rustix::io::pwritev(&self.0, rest, offset) {
                    Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                    Ok(written) => {
                        offset += written as u64;
                        IoSlice::advance_slices(&mut rest, written);
                    }
                    Err(rustix::io::Errno::INTR) => {}
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(())
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            match FileExt::read_at(&self.0, buffer, offset) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                other => return other,
            }
        }
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.0.set_len(len)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        let from = self.len()?;
        if len <= from {
            return Ok(());
        }
        let flags = rustix::fs::FallocateFlags::empty();
        match rustix::fs::fallocate(&self.0, flags, from, len - from) {
            Ok(()) => Ok(()),
            Err(rustix::io::Errno::OPNOTSUPP | rustix::io::Errno::NOSYS) => self.0.set_len(len),
            Err(error) => Err(error.into()),
        }
    }

    fn sync_data(&self) -> io::Result<()> {
        self.0.sync_data()
    }
}
