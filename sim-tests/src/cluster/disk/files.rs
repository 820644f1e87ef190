//! A directory that injects disk faults, and notices forbidden uses of a failed disk.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_journal::files::{File, Files, MemoryFiles, Space};
use parking_lot::Mutex;

/// The present faults of a disk.
pub(super) struct DiskFaults {
    /// A sync does nothing, and reports success.
    lies: bool,
    /// The delay of each group commit.
    pub delay: Duration,
    /// The time until the disk answers again.
    pub hangs_for: Duration,
    /// How many bytes all files together may hold.
    pub capacity: Option<u64>,
    /// Writing anything but zeros fails, even into preallocated files, as on a copy-on-write file
    /// system that is full.
    pub refuses_writes: bool,
    /// Reading fails.
    pub fails_reads: bool,
    /// After this many further syncs the power fails, and the sync makes nothing durable.
    pub power_fails_in: Option<u64>,
    /// The power failed: nothing reaches the disk any more.
    pub is_dead: bool,
    /// A fault is scheduled within the life of this process.
    pub is_armed: bool,
    /// The process got an error after which it may give up.
    pub is_excused: bool,
    /// The directories in which a write or sync failed with EIO, so the process does not know what
    /// they hold.
    failed: BTreeSet<String>,
    /// The process used the disk after that.
    pub misuse: Option<String>,
}

impl DiskFaults {
    pub(super) fn new(lies: bool) -> Self {
        Self {
            lies,
            delay: Duration::ZERO,
            hangs_for: Duration::ZERO,
            capacity: None,
            refuses_writes: false,
            fails_reads: false,
            power_fails_in: None,
            is_dead: false,
            is_armed: false,
            is_excused: false,
            failed: BTreeSet::new(),
            misuse: None,
        }
    }

    pub(super) fn process_starts(&mut self) {
        self.is_excused = self.is_dead || self.is_armed || self.capacity.is_some();
    }

    pub(super) fn process_died(&mut self) {
        self.is_dead = false;
        self.is_armed = false;
        self.failed.clear();
        self.fails_reads = false;
        self.power_fails_in = None;
    }

    fn check_power(&self) -> io::Result<()> {
        match self.is_dead {
            true => Err(io::Error::other("the power has failed")),
            false => Ok(()),
        }
    }

    /// Counts a sync. Fails if the power fails.
    fn on_sync(&mut self) -> io::Result<()> {
        self.check_power()?;
        match &mut self.power_fails_in {
            Some(0) => {
                self.power_fails_in = None;
                self.is_dead = true;
            }
            Some(left) => *left -= 1,
            None => {}
        }
        self.check_power()
    }

    /// Records the result of a write or sync.
    fn on_result(&mut self, dir: &str, what: &str, result: io::Result<()>) -> io::Result<()> {
        match &result {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => {
                drop(self.failed.replace(dir.to_owned()))
            }
            Err(_) => {}
            Ok(()) if self.failed.contains(dir) => {
                self.misuse = Some(format!("{what} after a write or sync that failed with EIO"));
            }
            Ok(()) => {}
        }
        result
    }
}

/// A directory with the faults of its disk.
pub(super) struct FaultyFiles {
    files: MemoryFiles,
    /// Precedes the names of its files: empty, or a name and a slash.
    dir: String,
    state: Arc<Mutex<DiskFaults>>,
}

impl FaultyFiles {
    pub(super) fn new(files: MemoryFiles, state: Arc<Mutex<DiskFaults>>) -> Self {
        let dir = String::new();
        Self { files, dir, state }
    }

    /// Opens a directory on the same disk. Its user finds out again what it holds.
    pub(super) fn subdirectory(&self, dir: String) -> Self {
        self.state.lock().failed.remove(&dir);
        let (files, state) = (self.files.clone(), self.state.clone());
        Self { files, dir, state }
    }

    fn path(&self, name: &str) -> String {
        format!("{}{name}", self.dir)
    }

    fn file(&self, file: Box<dyn File>) -> Box<dyn File> {
        let (dir, state) = (self.dir.clone(), self.state.clone());
        Box::new(FaultyFile { file, dir, state })
    }

    fn with_power(&self) -> io::Result<&MemoryFiles> {
        self.state.lock().check_power()?;
        Ok(&self.files)
    }
}

impl Files for FaultyFiles {
    fn create(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(self.file(self.with_power()?.create(&self.path(name))?))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn File>> {
        Ok(self.file(self.with_power()?.open(&self.path(name))?))
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let paths = self.with_power()?.list()?;
        let names = paths.iter().filter_map(|path| path.strip_prefix(&self.dir));
        Ok(names
            .filter(|name| !name.contains('/'))
            .map(str::to_owned)
            .collect())
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.with_power()?.remove(&self.path(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.with_power()?.rename(&self.path(from), &self.path(to))
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let synced = state.on_sync().and_then(|()| self.files.sync_dir());
        state.on_result(&self.dir, "the directory was synced", synced)
    }

    fn lock(&self) -> io::Result<Box<dyn Send + Sync>> {
        self.with_power()?.lock()
    }

    fn describe(&self, name: &str) -> String {
        self.files.describe(&self.path(name))
    }

    fn space(&self) -> Option<Space> {
        let size = self.state.lock().capacity?;
        let free = size.saturating_sub(self.files.used_bytes());
        Some(Space { size, free })
    }

    fn delay(&self) -> Duration {
        let state = self.state.lock();
        state.delay + state.hangs_for
    }
}

struct FaultyFile {
    file: Box<dyn File>,
    dir: String,
    state: Arc<Mutex<DiskFaults>>,
}

impl File for FaultyFile {
    fn write_all_at(&self, offset: u64, parts: &[Bytes]) -> io::Result<()> {
        let mut state = self.state.lock();
        state.check_power()?;
        let mut written = self.file.write_all_at(offset, parts);
        if state.refuses_writes && parts.iter().flatten().any(|byte| *byte != 0) {
            written = written.and(Err(io::ErrorKind::StorageFull.into()));
        }
        state.on_result(&self.dir, "something was written", written)
    }

    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let state = self.state.lock();
        state.check_power()?;
        if state.fails_reads {
            return Err(io::Error::other("injected EIO"));
        }
        self.file.read_at(offset, buffer)
    }

    fn len(&self) -> io::Result<u64> {
        self.state.lock().check_power()?;
        self.file.len()
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.state.lock().check_power()?;
        self.file.set_len(len)
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.state.lock().check_power()?;
        self.file.preallocate(len)
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.lies {
            return Ok(());
        }
        let synced = state.on_sync().and_then(|()| self.file.sync_data());
        state.on_result(&self.dir, "something was synced", synced)
    }
}
