//! The files that statements spill to. They are anonymous, so the operating system removes them
//! when they are closed, also after a crash.

use std::collections::{BTreeMap, VecDeque};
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
/// How many dropped files may wait to be closed before new ones have to replace them.
const MAX_DROPPED: usize = 64;

/// Files on the disk of a directory. Fails if none can be created there.
pub(crate) fn space(directory: PathBuf, quota_bytes: Option<u64>) -> io::Result<Arc<TempSpace>> {
    let disk = rustix::fs::fstatvfs(open(&directory)?)?;
    // The journal and storage may need the same disk.
    let default = (disk.f_bavail.saturating_mul(disk.f_frsize) / 4)
        .clamp(MIN_DEFAULT_QUOTA_BYTES, MAX_DEFAULT_QUOTA_BYTES);
    Ok(TempSpace::new(
        Directory::new(directory),
        quota_bytes.unwrap_or(default),
    ))
}

struct Directory {
    path: PathBuf,
    closing: Arc<Closing>,
}

impl Directory {
    fn new(path: PathBuf) -> Self {
        let closing = Arc::default();
        Self { path, closing }
    }
}

impl TempFiles for Directory {
    fn create(&self) -> Arc<dyn TempFile> {
        Arc::new(Unnamed(Arc::new(Opening {
            directory: self.path.clone(),
            closing: self.closing.clone(),
            file: Mutex::new(None),
        })))
    }
}

/// Closes dropped files on one thread. That takes long for a large file, whose blocks are freed. A
/// merge drops many at once, and a thread for each would stay in the pool for as long as statements
/// use it. The allocator keeps memory for every such thread.
#[derive(Default)]
struct Closing(Mutex<Dropped>);

#[derive(Default)]
struct Dropped {
    files: VecDeque<CheckedFile>,
    /// Whether a call of [`Closing::close_all`] is yet to find `files` empty.
    has_closer: bool,
}

impl Closing {
    fn add(self: &Arc<Self>, file: CheckedFile, runtime: &Handle) {
        let had_closer = {
            let mut dropped = self.0.lock();
            dropped.files.push_back(file);
            std::mem::replace(&mut dropped.has_closer, true)
        };
        if !had_closer {
            let closing = self.clone();
            runtime.spawn_blocking(move || closing.close_all());
        }
    }

    fn close_all(&self) {
        let next = || {
            let mut dropped = self.0.lock();
            dropped.has_closer = !dropped.files.is_empty();
            dropped.files.pop_front()
        };
        std::iter::from_fn(next).for_each(drop);
    }

    /// Comes before a file is opened, and bounds the descriptors: no quota counts dropped files.
    fn make_room(&self) {
        let mut dropped = self.0.lock();
        if dropped.files.len() >= MAX_DROPPED {
            let file = dropped.files.pop_back();
            // Others must not wait while it is closed.
            drop(dropped);
            drop(file);
        }
    }
}

struct Unnamed(Arc<Opening>);

/// A file that is opened lazily.
struct Opening {
    directory: PathBuf,
    closing: Arc<Closing>,
    file: Mutex<Option<CheckedFile>>,
}

/// A file that returns a block as it was written, or fails. Its blocks may become committed rows.
struct CheckedFile {
    file: File,
    /// By the offsets of the blocks. They stay in memory, so that a lost write is found too.
    checksums: BTreeMap<u64, u32>,
}

impl CheckedFile {
    fn create(directory: &Path) -> io::Result<Self> {
        Ok(Self {
            file: open(directory)?,
            checksums: BTreeMap::new(),
        })
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.checksums.insert(offset, crc32c::crc32c(bytes));
        self.file.write_all_at(bytes, offset)
    }

    fn read(&self, offset: u64, len: usize) -> io::Result<Bytes> {
        let mut bytes = vec![0; len];
        self.file.read_exact_at(&mut bytes, offset)?;
        if self.checksums.get(&offset) != Some(&crc32c::crc32c(&bytes)) {
            tracing::error!(offset, len, "a temporary file of SQL is damaged");
            return Err(io::Error::new(io::ErrorKind::InvalidData, "a block is damaged"));
        }
        Ok(bytes.into())
    }
}

fn open(directory: &Path) -> io::Result<File> {
    let file = tempfile::tempfile_in(directory)?;
    file.set_permissions(Permissions::from_mode(0o600))?;
    Ok(file)
}

impl Unnamed {
    fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&mut CheckedFile) -> io::Result<T> + Send + 'static,
    ) -> BoxFuture<'_, io::Result<T>> {
        let opening = self.0.clone();
        let work = move || match &mut *opening.file.lock() {
            Some(file) => work(file),
            closed => {
                opening.closing.make_room();
                work(closed.insert(CheckedFile::create(&opening.directory)?))
            }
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
            file.write(offset, &bytes)
        })
    }

    fn read(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
        self.blocking(move |file| file.read(offset, len))
    }
}

impl Drop for Opening {
    fn drop(&mut self) {
        let file = self.file.get_mut().take();
        if let (Some(file), Ok(runtime)) = (file, Handle::try_current()) {
            self.closing.add(file, &runtime);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use meridian_client::Builder;
    use meridian_client::fake::FakeCluster;
    use meridian_sql::engine::{Engine, Options};
    use meridian_sql::session::Session;
    use meridian_sql::transaction::Thresholds;

    use super::*;
    use crate::ClientStore;

    /// Counts the bytes that were read successfully.
    struct Counted<T>(T, Arc<AtomicU64>);

    impl TempFiles for Counted<Directory> {
        fn create(&self) -> Arc<dyn TempFile> {
            Arc::new(Counted(self.0.create(), self.1.clone()))
        }
    }

    impl TempFile for Counted<Arc<dyn TempFile>> {
        fn write(&self, offset: u64, bytes: Bytes) -> BoxFuture<'_, io::Result<()>> {
            self.0.write(offset, bytes)
        }

        fn read(&self, offset: u64, len: usize) -> BoxFuture<'_, io::Result<Bytes>> {
            Box::pin(async move {
                let bytes = self.0.read(offset, len).await?;
                self.1.fetch_add(len as u64, Relaxed);
                Ok(bytes)
            })
        }
    }

    async fn run(cluster: &FakeCluster, options: Options, text: &str) {
        let store = Arc::new(ClientStore::new(
            cluster.client_with(Builder::default().changes_tables()),
        ));
        let engine = Engine::new(store, Arc::new(|| 0), options);
        let mut session = engine.session("me", &[]).unwrap();
        for statement in session.parse(text).unwrap() {
            let prepared = session.prepare(&statement, &[]).await.unwrap();
            session.execute(prepared, Vec::new()).await.unwrap();
            session.sync().await.unwrap();
        }
    }

    #[tokio::test]
    async fn an_index_build_reads_back_runs_of_several_blocks() {
        let (cluster, directory) = (FakeCluster::new(), tempfile::tempdir().unwrap());
        let fill = "CREATE TABLE t (id int PRIMARY KEY, v text);
            INSERT INTO t SELECT n, repeat(md5(n::text), 16) FROM generate_series(1, 2000) n";
        run(&cluster, Options::default(), fill).await;
        let read = Arc::new(AtomicU64::new(0));
        let space = TempSpace::new(
            Counted(Directory::new(directory.path().into()), read.clone()),
            64 << 20,
        );
        let options = Options {
            index_rows: 100,
            temp_space: Some(space.clone()),
            transactions: Thresholds {
                buffer_bytes: 256 << 10,
                ..Thresholds::default()
            },
            ..Options::default()
        };
        run(&cluster, options, "CREATE INDEX CONCURRENTLY ON t (v)").await;
        // A build that cannot read its files still ends, with passes too short to spill.
        assert!(space.written_bytes() > 0);
        assert!(read.load(Relaxed) >= space.written_bytes());
        let check = "SET enable_seqscan = off; DO $$ BEGIN
            ASSERT ARRAY(SELECT id FROM t WHERE v > '' ORDER BY v)
                = ARRAY(SELECT n FROM generate_series(1, 2000) n ORDER BY md5(n::text));
            END $$";
        run(&cluster, Options::default(), check).await;
    }

    #[tokio::test]
    async fn blocks_come_back_from_a_file_without_a_name() {
        let directory = tempfile::tempdir().unwrap();
        let file = Directory::new(directory.path().into()).create();
        file.write(100, "later".into()).await.unwrap();
        file.write(0, "first".into()).await.unwrap();
        assert_eq!(file.read(100, 5).await.unwrap(), "later");
        assert_eq!(directory.path().read_dir().unwrap().count(), 0);
        assert!(space(directory.path().join("missing"), None).is_err());
    }

    #[cfg(target_os = "linux")]
    #[test]
    fn a_slow_closer_gets_no_second_thread_and_holds_up_no_new_file() {
        let temporary = tempfile::tempdir().unwrap();
        let directory = Directory::new(temporary.path().canonicalize().unwrap());
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.max_blocking_threads(1).build().unwrap();
        let open_files_after = |spills: usize| {
            runtime.block_on(async {
                for _ in 0..spills {
                    directory.create().write(100, "block".into()).await.unwrap();
                }
                // The only thread does all earlier work first.
                spawn_blocking(|| ()).await.unwrap();
            });
            let descriptors = std::fs::read_dir("/proc/self/fd").unwrap();
            let paths = descriptors.filter_map(|entry| entry.ok()?.path().read_link().ok());
            paths.filter(|path| path.starts_with(&directory.path)).count()
        };
        directory.closing.0.lock().has_closer = true;
        assert_eq!(open_files_after(3), 3);
        assert_eq!(open_files_after(MAX_DROPPED), MAX_DROPPED);
        directory.closing.close_all();
        assert_eq!(open_files_after(0), 0);
        assert_eq!(open_files_after(3), 0);
    }

    #[test]
    fn a_damaged_or_outdated_block_is_refused() {
        let directory = tempfile::tempdir().unwrap();
        let mut checked = CheckedFile::create(directory.path()).unwrap();
        checked.write(0, b"first").unwrap();
        checked.write(0, b"later").unwrap();
        assert_eq!(checked.read(0, 5).unwrap(), "later");
        for stored in [b"lager", b"first"] {
            checked.file.write_all_at(stored, 0).unwrap();
            assert_eq!(checked.read(0, 5).unwrap_err().kind(), io::ErrorKind::InvalidData);
        }
    }
}
