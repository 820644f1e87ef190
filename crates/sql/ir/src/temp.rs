//! The temporary files of a process. Its owner supplies them, because the engine does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::{fmt, io};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_types::error::state;
use meridian_sql_types::tenant::Tenant;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

/// One in so many bytes of the quota is kept for tenants that have little.
const FAIR_PART: usize = 8;
const QUOTA_SETTING: &str = "the node's settings.sql_temp_bytes";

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
    written_bytes: AtomicU64,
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
            written_bytes: AtomicU64::new(0),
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

    /// Whether half of the quota is used, so that work which can do without files should.
    pub fn is_scarce(&self) -> bool {
        self.used_bytes() >= self.quota_bytes / 2
    }

    /// An empty file.
    pub fn create(&self) -> Arc<dyn TempFile> {
        self.files.create()
    }

    /// Counts bytes for the file of a statement, which has `total` with them. `tenant`: that of its
    /// session.
    pub fn take(&self, tenant: Option<&Tenant>, bytes: u64, total: u64) -> SqlResult<()> {
        let advice = "Select fewer rows or columns, add an index for the order or the join";
        self.check_total("statement", advice, total)?;
        self.count(tenant, bytes)
    }

    /// The same for the files with the writes of a transaction.
    pub fn take_for_writes(&self, tenant: Option<&Tenant>, bytes: u64, total: u64) -> SqlResult<()> {
        let advice =
            "Write fewer rows in one transaction, COPY into a table that it has created or truncated";
        self.check_total("transaction", advice, total)?;
        self.count(tenant, bytes)
    }

    fn check_total(&self, owner: &str, advice: &str, total: u64) -> SqlResult<()> {
        let limit = self.quota_bytes / 4 * 3;
        if total <= limit {
            return Ok(());
        }
        let what = format!(
            "the {owner} needs more than {} MiB of temporary files",
            limit >> 20
        );
        Err(exceeded(what, advice, QUOTA_SETTING))
    }

    fn count(&self, tenant: Option<&Tenant>, bytes: u64) -> SqlResult<()> {
        let mut ceiling = self.quota_bytes;
        if let Some(tenant) = tenant {
            let usage = tenant.temp_files.take(size(bytes), |limit| limit);
            let usage = usage.map_err(|share| {
                let what = format!("{share} for temporary files on this server are in use");
                exceeded(what, "Select or write fewer rows at once", share.setting)
            })?;
            let quota = size(self.quota_bytes);
            ceiling = usage.ceiling(quota, quota - quota / FAIR_PART) as u64;
        }
        let add = |used: u64| used.checked_add(bytes).filter(|sum| *sum <= ceiling);
        if self.used_bytes.try_update(Relaxed, Relaxed, add).is_ok() {
            return Ok(());
        }
        if let Some(tenant) = tenant {
            tenant.temp_files.give_back(size(bytes));
        }
        let quota = self.quota_bytes >> 20;
        let what = format!("the {quota} MiB that this server has for temporary files are in use");
        let advice = "Run the statement again when others have ended";
        Err(exceeded(what, advice, QUOTA_SETTING))
    }

    /// Counts the end of a file with so many bytes.
    pub fn give_back(&self, tenant: Option<&Tenant>, bytes: u64) {
        self.used_bytes.fetch_sub(bytes, Relaxed);
        if let Some(tenant) = tenant {
            tenant.temp_files.give_back(size(bytes));
        }
    }

    /// Counts bytes that were written to a file.
    pub fn wrote(&self, bytes: u64) {
        self.written_bytes.fetch_add(bytes, Relaxed);
    }

    /// How many bytes were ever written to its files.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes.load(Relaxed)
    }

    /// The most that all files may have.
    pub fn quota_bytes(&self) -> u64 {
        self.quota_bytes
    }
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn exceeded(what: String, advice: &str, setting: &str) -> SqlError {
    SqlError::new(state::CONFIGURATION_LIMIT_EXCEEDED, what).hint(format!("{advice}, or raise {setting}."))
}

/// The failure of a temporary file as clients know it.
pub fn file_error(error: io::Error) -> SqlError {
    let code = match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => state::DISK_FULL,
        _ => state::IO_ERROR,
    };
    let hint = match error.kind() {
        io::ErrorKind::InvalidData => "Run the transaction again, and check the server's disk.",
        _ => {
            "Raise work_mem, or see that the server's directory for temporary files is writable and has room."
        }
    };
    SqlError::new(code, format!("could not use a temporary file: {error}")).hint(hint)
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
        self.0.lock().insert(offset, bytes);
        Box::pin(async { Ok(()) })
    }

    fn read(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        let found = self
            .0
            .lock()
            .get(&offset)
            .filter(|bytes| bytes.len() == len)
            .cloned();
        Box::pin(async { found.ok_or_else(|| io::ErrorKind::UnexpectedEof.into()) })
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::memory::Budget;
    use meridian_sql_types::settings::Settings;

    use super::*;

    #[test]
    fn a_tenant_has_a_limit_and_leaves_room_for_others() {
        let (space, process) = (TempSpace::in_memory(80 << 10), Arc::<Budget>::default());
        let mut limited = Settings::default();
        limited.publish("meridian.user_temp_file_limit", "2");
        let ann = process.of_session("ann", "shop", &Settings::default());
        let bob = process.of_session("bob", "shop", &limited);
        while space.take(ann.tenant(), 1 << 10, 1 << 10).is_ok() {}
        assert_eq!(space.used_bytes(), 70 << 10);

        space.take(bob.tenant(), 2 << 10, 2 << 10).unwrap();
        assert_eq!(
            space.take_for_writes(bob.tenant(), 1, 1).unwrap_err().message,
            "the 2 KiB that role \"bob\" has for temporary files on this server are in use"
        );
        space.give_back(bob.tenant(), 2 << 10);
        space.take_for_writes(bob.tenant(), 2 << 10, 2 << 10).unwrap();
    }
}
