//! The versions of a storage node: in memory that loses unflushed changes in a crash, in fjall, or
//! in sled.
//!
//! fjall runs without its threads: the simulation says when it flushes and compacts. sled writes
//! from threads of its own, so a copy of its directory at a random moment would differ between two
//! runs of a seed. A simulated crash therefore leaves either everything that was applied (the
//! engine is closed and opened again), or the last flush: the simulation copies the directory right
//! after each flush, when no write is under way.

use std::fs;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_storage::store::{FjallStore, MemoryStore, SledStore, VersionStore};
use meridian_storage::{Engine, StoreError};
use meridian_types::ReplicaId;
use meridian_types::mutation::PATHS;
use parking_lot::Mutex;
use rand::RngExt;
use rand::rngs::StdRng;

const CACHE_BYTES: u64 = 4 << 20;
/// So many ascending keys are a bulk write.
const BULK_ASCENT: usize = 4;
/// A flush with fewer bytes of bulk writes goes through fjall's log and memtable.
const INGESTED_BYTES: usize = 1 << 10;
/// Longer than any run: only the simulation flushes.
const FLUSH_INTERVAL_MS: u64 = 3_600_000;

/// The versions of one replica.
pub enum Versions {
    /// In memory.
    Memory(Mutex<MemoryStore>),
    /// In a directory.
    OnDisk {
        /// The engine.
        engine: Engine,
        /// The directory.
        dir: PathBuf,
        /// The period of fjall's superseded versions.
        period: Duration,
        /// The open engine, while a process uses it.
        open: Mutex<Option<Open>>,
    },
}

/// An open engine.
pub enum Open {
    /// fjall.
    Fjall(Arc<FjallStore>),
    /// sled.
    Sled(Arc<SledStore>),
}

/// A copy of a node's versions, as a snapshot of its disk has them.
pub enum VersionsCopy {
    /// In memory.
    Memory(MemoryStore),
    /// In this directory.
    Dir(PathBuf),
}

impl Open {
    fn new(engine: Engine, dir: &Path, period: Duration) -> Result<Self, StoreError> {
        Ok(match engine {
            Engine::Fjall => {
                let store = FjallStore::open_stepped(dir, CACHE_BYTES, period)?;
                store.ingest_from(BULK_ASCENT, INGESTED_BYTES);
                Self::Fjall(Arc::new(store))
            }
            Engine::Sled => Self::Sled(Arc::new(SledStore::open(dir, CACHE_BYTES, FLUSH_INTERVAL_MS)?)),
        })
    }

    fn store(&self) -> Arc<dyn VersionStore> {
        match self {
            Self::Fjall(store) => store.clone(),
            Self::Sled(store) => store.clone(),
        }
    }

    /// Frees the directory, if nothing else uses the store.
    fn close(self) {
        match self {
            Self::Fjall(store) => drop(Arc::into_inner(store).map(FjallStore::close)),
            Self::Sled(store) => drop(Arc::into_inner(store).map(SledStore::close)),
        }
    }
}

impl Versions {
    /// An empty store in memory.
    pub fn in_memory() -> Self {
        Self::Memory(Mutex::default())
    }

    /// A store in a directory.
    pub fn in_dir(engine: Engine, dir: PathBuf, period: Duration) -> Self {
        Self::OnDisk {
            engine,
            dir,
            period,
            open: Mutex::default(),
        }
    }

    /// An empty store of the same kind, for another replica of the node.
    pub fn beside(&self, replica: ReplicaId) -> Self {
        match self {
            Self::Memory(_) => Self::in_memory(),
            Self::OnDisk {
                engine, dir, period, ..
            } => {
                let mut dir = dir.clone().into_os_string();
                dir.push(format!("-{replica}"));
                Self::in_dir(*engine, dir.into(), *period)
            }
        }
    }

    /// The open store, for a process or a checker.
    pub fn store(&self) -> Result<Arc<dyn VersionStore>, StoreError> {
        match self {
            Self::Memory(store) => Ok(Arc::new(store.lock().clone())),
            Self::OnDisk {
                engine,
                dir,
                period,
                open,
            } => {
                let mut open = open.lock();
                let at_work = match open.take() {
                    Some(at_work) => at_work,
                    None => Open::new(*engine, dir, *period)?,
                };
                Ok(open.insert(at_work).store())
            }
        }
    }

    /// Lets an open fjall flush its memtable, compact its files, or both.
    pub fn merge(&self, writes_out: bool, compacts: bool) -> Result<(), StoreError> {
        if let Self::OnDisk { open, .. } = self
            && let Some(Open::Fjall(store)) = &*open.lock()
        {
            if writes_out {
                store.write_out()?;
            }
            if compacts {
                store.compact()?;
                tracing::trace!(target: PATHS, path = "compaction");
            }
        }
        Ok(())
    }

    /// Flushes the store. A crash keeps at least this state.
    pub fn flush(&self) -> Result<(), StoreError> {
        self.store()?.flush()?;
        if let Self::OnDisk { dir, .. } = self {
            // Without a copy, a crash loses nothing.
            let copied = remove_dir(&flushed(dir)).and_then(|()| copy(dir, &flushed(dir)));
            if let Err(error) = copied {
                tracing::warn!(%error, "the flushed versions cannot be copied");
            }
        }
        Ok(())
    }

    /// Closes the store after a crash, which may lose unflushed changes.
    pub fn crash(&self, rng: &mut StdRng) {
        self.close();
        match self {
            Self::Memory(store) => {
                let store = store.lock();
                store.crash(rng.random_range(0..=store.unflushed()));
            }
            Self::OnDisk { dir, .. } if rng.random_bool(0.5) && flushed(dir).exists() => {
                let restored = remove_dir(dir).and_then(|()| copy(&flushed(dir), dir));
                if let Err(error) = restored {
                    tracing::warn!(%error, "the flushed versions cannot be restored");
                }
            }
            Self::OnDisk { .. } => {}
        }
    }

    /// Loses all versions.
    pub fn lose(&self) {
        match self {
            Self::Memory(store) => *store.lock() = MemoryStore::new(),
            Self::OnDisk { .. } => self.remove(),
        }
    }

    /// Copies the last flush. `None` if there was none, or if the copy fails.
    pub fn copy(&self) -> Option<VersionsCopy> {
        match self {
            Self::Memory(store) => Some(VersionsCopy::Memory(store.lock().copy_of_flushed())),
            Self::OnDisk { dir, .. } => {
                let to = copied(dir);
                let made =
                    flushed(dir).exists() && remove_dir(&to).is_ok() && copy(&flushed(dir), &to).is_ok();
                made.then_some(VersionsCopy::Dir(to))
            }
        }
    }

    /// Replaces the versions by an older copy of them, while no process uses them.
    pub fn put_back(&self, older: VersionsCopy) {
        self.close();
        match (self, older) {
            (Self::Memory(store), VersionsCopy::Memory(older)) => *store.lock() = older,
            (Self::OnDisk { dir, .. }, VersionsCopy::Dir(older)) => {
                let restored = [dir.clone(), flushed(dir)]
                    .iter()
                    .try_for_each(|to| remove_dir(to).and_then(|()| copy(&older, to)));
                if let Err(error) = restored {
                    tracing::warn!(%error, "the copied versions cannot be put back");
                }
            }
            _ => unreachable!("a copy is of the same kind as what was copied"),
        }
    }

    /// Closes the engine, because its process is gone.
    pub fn close(&self) {
        if let Self::OnDisk { open, .. } = self
            && let Some(at_work) = open.lock().take()
        {
            at_work.close();
        }
    }

    /// Removes the store at the end of a run.
    pub fn remove(&self) {
        self.close();
        if let Self::OnDisk { dir, .. } = self {
            // A leftover directory does no harm.
            let _ = remove_dir(dir);
            let _ = remove_dir(&flushed(dir));
            let _ = remove_dir(&copied(dir));
        }
    }
}

/// The directory of the last flush.
fn flushed(dir: &Path) -> PathBuf {
    dir.with_extension("flushed")
}

/// The directory that [`Versions::copy`] writes.
fn copied(dir: &Path) -> PathBuf {
    dir.with_extension("copied")
}

fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &target)?;
        } else if target.extension().is_some_and(|extension| extension == "jnl") {
            fs::write(target, without_padding(&entry.path())?)?;
        } else {
            fs::copy(entry.path(), target)?;
        }
    }
    Ok(())
}

/// A log of fjall without most of the 64 MiB of zeros at its end.
fn without_padding(log: &Path) -> io::Result<Vec<u8>> {
    let (file, mut content) = (fs::File::open(log)?, Vec::new());
    loop {
        let before = content.len();
        (&file).take(32 << 10).read_to_end(&mut content)?;
        if content.iter().skip(before).all(|byte| *byte == 0) {
            return Ok(content);
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_storage::store::AppliedBatch;
    use meridian_types::{Lsn, Position, StreamId};
    use rand::SeedableRng;

    use super::*;

    fn position(versions: &Versions) -> Lsn {
        let progress = versions.store().unwrap().progress().unwrap();
        progress
            .values()
            .map(|progress| progress.position.lsn)
            .max()
            .unwrap_or_default()
    }

    fn apply(versions: &Versions, lsn: u64) {
        let mut batch = AppliedBatch::default();
        batch.progress.entry(StreamId(1)).or_default().position = Position::new(1, lsn);
        versions.store().unwrap().apply(&batch).unwrap();
    }

    #[test]
    fn an_engine_loses_unflushed_changes_or_nothing_in_a_crash() {
        for engine in [Engine::Fjall, Engine::Sled] {
            loses_unflushed_changes_or_nothing(engine);
        }
    }

    fn loses_unflushed_changes_or_nothing(engine: Engine) {
        let dir = std::env::temp_dir().join(format!("meridian-sim-{engine}-{}", std::process::id()));
        let versions = Versions::in_dir(engine, dir.join("storage-1"), Duration::from_secs(1));
        let rng = &mut StdRng::seed_from_u64(1);
        let mut found = [0; 2];
        for round in 1..=20 {
            apply(&versions, round * 10);
            versions.flush().unwrap();
            apply(&versions, round * 10 + 1);
            versions.crash(rng);
            let left = position(&versions).0;
            let lost = usize::try_from(round * 10 + 1 - left).unwrap();
            found[lost] += 1;
        }
        assert!(found.iter().all(|count| *count > 3), "{found:?}");
        versions.remove();
        fs::remove_dir(&dir).unwrap();
    }
}
