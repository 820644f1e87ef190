//! The temporary files of a process. Its owner supplies them, because the engine does no I/O.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::{fmt, io};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// A place for temporary files.
pub trait TempFiles: Send + Sync {
    /// An empty file. It must not block: failures are those of the first write.
    fn create(&self) -> Arc<dyn TempFile>;
}

/// A file that nobody else can open, and that ends with this value or with the process.
pub trait TempFile: Send + Sync {
    /// Writes a block.
    fn write(&self, offset: u64, bytes: Bytes) -> BoxFuture<'_, io::Result<()>>;
    /// Reads a block, with the offset and the length that it was written with.
    fn read(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>>;
}

/// Temporary files with a quota, which all sessions of a process share.
pub struct TempSpace {
    files: Box<dyn TempFiles>,
    quota_bytes: u64,
    used_bytes: AtomicU64,
}

impl fmt::Debug for TempSpace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "TempSpace({} of {} bytes)",
            self.used_bytes(),
            self.quota_bytes
        )
    }
}

impl TempSpace {
    /// All files together stay within `quota_bytes`, and that of one statement within 3/4 of it.
    pub fn new(files: impl TempFiles + 'static, quota_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            files: Box::new(files),
            quota_bytes,
            used_bytes: AtomicU64::new(0),
        })
    }

    /// Files in memory, for tests and the simulation.
    pub fn in_memory(quota_bytes: u64) -> Arc<Self> {
        Self::new(MemoryFiles, quota_bytes)
    }

    /// The size of all files.
    pub fn used_bytes(&self) -> u64 {
        self.used_bytes.load(Relaxed)
    }

    /// An empty file.
    pub fn create(&self) -> Arc<dyn TempFile> {
        self.files.create()
    }

    /// Counts bytes for the file of a statement, which has `total` with them.
    pub fn take(&self, bytes: u64, total: u64) -> SqlResult<()> {
        let advice = "Select fewer rows or columns, add an index for the order or the join";
        self.take_for("statement", advice, bytes, total)
    }

    /// The same for the files with the writes of a transaction.
    pub fn take_for_writes(&self, bytes: u64, total: u64) -> SqlResult<()> {
        let advice =
            "Write fewer rows in one transaction, COPY into a table that it has created or truncated";
        self.take_for("transaction", advice, bytes, total)
    }

    fn take_for(&self, user: &str, advice: &str, bytes: u64, total: u64) -> SqlResult<()> {
        let share = self.quota_bytes / 4 * 3;
        let add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= self.quota_bytes);
        let (what, advice) = if total > share {
            (
                format!(
                    "the {user} needs more than {} MiB of temporary files",
                    share >> 20
                ),
                advice,
            )
        } else if self.used_bytes.fetch_update(Relaxed, Relaxed, add).is_err() {
            let quota = self.quota_bytes >> 20;
            (
                format!("the {quota} MiB that this server has for temporary files are in use"),
                "Run the statement again when others have ended",
            )
        } else {
            return Ok(());
        };
        Err(SqlError::new(state::CONFIGURATION_LIMIT_EXCEEDED, what)
            .hint(format!("{advice}, or raise the node's settings.sql_temp_bytes.")))
    }

    /// Counts the end of a file with so many bytes.
    pub fn give_back(&self, bytes: u64) {
        self.used_bytes.fetch_sub(bytes, Relaxed);
    }
}

/// The failure of a temporary file as clients know it.
pub fn file_error(error: io::Error) -> SqlError {
    let code = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => state::DISK_FULL,
        _ => state::IO_ERROR,
    };
    SqlError::new(code, format!("could not use a temporary file: {error}")).hint(
        "Raise work_mem, or see that the server's directory for temporary files is writable and has room.",
    )
}

struct MemoryFiles;

impl TempFiles for MemoryFiles {
    fn create(&self) -> Arc<dyn TempFile> {
        Arc::new(MemoryFile(Mutex::default()))
    }
}

struct MemoryFile(Mutex<BTreeMap<u64, Bytes>>);

impl TempFile for MemoryFile {
    fn write(&self, offset: u64, bytes: Bytes) -> BoxFuture<'_, io::Result<()>> {
        self.0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(offset, bytes);
        Box::pin(async { Ok(()) })
    }

    fn read(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        let found = self
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .get(&offset)
            .filter(|bytes| bytes.len() == len)
            .cloned();
        Box::pin(async { found.ok_or_else(|| io::ErrorKind::UnexpectedEof.into()) })
    }
}
