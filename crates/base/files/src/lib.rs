//! File operations of the journal and of checkpoints, behind a trait: a real directory, one in
//! memory with faults (tests), or a simulated disk.
//!
//! Names are plain file names inside one directory. Written data is durable after
//! [`File::sync_data`]; a created, renamed or removed file is durable after [`Files::sync_dir`].
#![forbid(unsafe_code)]

mod memory;
mod private;
mod real;
mod space;

use std::io;
use std::time::Duration;

use bytes::Bytes;

pub use memory::{Fault, MemoryFiles};
pub use private::{FILE_MODE, create_private_dir, make_private};
pub use real::{FileLock, RealFiles, open_read_only};
pub use space::Space;

/// One directory.
pub trait Files: Send + Sync + 'static {
    /// Creates a file. Fails with `AlreadyExists` if the name is taken.
    fn create(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// Opens a file for reading and writing. Fails with `NotFound` if it does not exist.
    fn open(&self, name: &str) -> io::Result<Box<dyn File>>;
    /// The names of all files, sorted.
    fn list(&self) -> io::Result<Vec<String>>;
    /// Removes a file.
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Renames a file, replacing the target.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;
    /// Makes creations, renames and removals durable.
    fn sync_dir(&self) -> io::Result<()>;
    /// Locks the directory against other processes until the guard is dropped. Fails with
    /// `WouldBlock` if another process holds the lock.
    fn lock(&self) -> io::Result<Box<dyn Send + Sync>>;
    /// The file's full path, for messages.
    fn describe(&self, name: &str) -> String;
    /// How long a simulated disk takes for a group of records: the caller waits for that long
    /// without blocking the thread. A real disk takes its time within the calls.
    fn delay(&self) -> Duration {
        Duration::ZERO
    }
    /// The space of the disk, if it is known.
    fn space(&self) -> Option<Space> {
        None
    }
}

/// One file. All positions and lengths in bytes.
pub trait File: Send + Sync {
    /// Writes all parts, one after another, starting at `offset`. After an error, any part of the
    /// data may have been written.
    fn write_all_at(&self, offset: u64, parts: &[Bytes]) -> io::Result<()>;
    /// Reads up to `buffer.len()` bytes, and fewer only at the end of the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// The length of the file.
    fn len(&self) -> io::Result<u64>;
    /// Whether the file holds nothing.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
    /// Truncates the file, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Extends the file to `len` with zeros. Allocates the space where the file system can, so that
    /// later writes there do not fail on a full disk.
    fn preallocate(&self, len: u64) -> io::Result<()>;
    /// Makes everything written so far durable, including the length.
    fn sync_data(&self) -> io::Result<()>;
}

/// The result of an operation on a file, or `None` if the file does not exist.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads exactly `len` bytes. Fails with `UnexpectedEof` if the file is shorter.
pub fn read_exact_at(file: &dyn File, offset: u64, len: usize) -> io::Result<Bytes> {
    let mut buffer = vec![0; len];
    let mut filled = 0;
    while filled < len {
        match file.read_at(
            offset + filled as u64,
            buffer.get_mut(filled..).unwrap_or_default(),
        )? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            read => filled += read,
        }
    }
    Ok(buffer.into())
}

/// Whether the error means that the disk is full, so that the operation may succeed later.
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded | io::ErrorKind::FileTooLarge
    )
}
