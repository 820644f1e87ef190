//! The place where the files of an archive are kept, behind a trait: a directory, an S3-compatible
//! store, or memory.

mod address;
mod idle_timeout;
mod memory;
mod real;

use bytes::Bytes;

pub(crate) use address::Address;
pub use address::resolve;
pub use memory::MemoryObjects;
pub(crate) use real::RealObjects;

use crate::error::Result;

/// A file or a directory in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its path within the archive.
    pub path: String,
    /// Its size in bytes.
    pub bytes: u64,
}

/// Files that are written atomically. A write that has returned is durable, and visible to every
/// later read and listing. One that failed may have happened, or may still happen.
#[tonic::async_trait]
pub trait Objects: Send + Sync + 'static {
    /// Writes a file.
    async fn put(&self, path: &str, content: Bytes) -> Result<()>;
    /// Writes a file unless it exists.
    async fn put_if_absent(&self, path: &str, content: Bytes) -> Result<()>;
    /// Reads a file. `None` if it does not exist.
    async fn get(&self, path: &str) -> Result<Option<Bytes>>;
    /// The files below a directory whose names sort after `after`, in any order.
    async fn list(&self, dir: &str, after: &str) -> Result<Vec<Listed>>;
    /// The names of the directories in a directory.
    async fn directories(&self, dir: &str) -> Result<Vec<String>>;
    /// Deletes a file, if it exists.
    async fn delete(&self, path: &str) -> Result<()>;
    /// The full name of a file, for messages.
    fn describe(&self, path: &str) -> String;
}
