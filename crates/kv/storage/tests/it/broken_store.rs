//! A failing store stops its node with an error. The node never gives a wrong answer. A slow store
//! delays only the reads that need it.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::mpsc::{self, Receiver};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use meridian_files::MemoryFiles;
use meridian_protocol::deletions::RangeDeletion;
use meridian_protocol::visibility::Version;
use meridian_rpc::KvError;
use meridian_storage::store::{
    AppliedBatch, Direction, MemoryStore, Progress, Swept, VersionStore, Visit, VisitVersion,
};
use meridian_storage::{Config, Disks, OpenError, ReplicaDisk, StoreError, Writer};
use meridian_types::{Key, KeyRange, ReplicaId, StreamId, Timestamp};
use parking_lot::Mutex;

use crate::world::{BOUND, NOW, Node, World, eventually, get, got};

/// A store that works until a test breaks it.
#[derive(Default)]
pub struct Fragile {
    inner: MemoryStore,
    /// While set, retention may remove nothing.
    pub holds_back: AtomicBool,
    /// The keys for which garbage collection was called.
    pub swept: Mutex<Vec<KeyRange>>,
    is_read_broken: AtomicBool,
    is_write_broken: AtomicBool,
    panics: AtomicBool,
    is_interrupted: bool,
    /// Writes block until this is dropped.
    hangs: Mutex<Option<Receiver<()>>>,
    /// How long each lookup takes.
    latency: Duration,
    /// Lookups of the key `stuck` block until this is set.
    unstuck: OnceLock<()>,
}

fn check(broken: &AtomicBool) -> Result<(), StoreError> {
    if !broken.load(Ordering::SeqCst) {
        return Ok(());
    }
    Err(StoreError::Unusable {
        dir: PathBuf::from("/data/versions"),
        what: "the disk fails".to_owned(),
    })
}

impl VersionStore for Fragile {
    fn apply(&self, batch: &AppliedBatch) -> Result<(), StoreError> {
        assert!(
            !self.panics.load(Ordering::SeqCst),
            "the store panics, as this test wants"
        );
        let hangs = self.hangs.lock().take();
        if let Some(end) = hangs {
            let _ = end.recv();
        }
        check(&self.is_write_broken)?;
        self.inner.apply(batch)
    }

    fn newest(&self, key: &[u8], at: Timestamp) -> Result<Option<Version<Bytes>>, StoreError> {
        check(&self.is_read_broken)?;
        std::thread::sleep(self.latency);
        if key == b"stuck" {
            self.unstuck.wait();
        }
        self.inner.newest(key, at)
    }

    fn walk(
        &self,
        range: &KeyRange,
        at: Timestamp,
        direction: Direction,
        max_steps: usize,
        visit: &mut Visit<'_>,
    ) -> Result<Option<Key>, StoreError> {
        self.inner.walk(range, at, direction, max_steps, visit)
    }

    fn sweep(
        &self,
        range: &KeyRange,
        below: Timestamp,
        horizon: Timestamp,
        max_steps: usize,
    ) -> Result<(Swept, Option<Key>), StoreError> {
        self.swept.lock().push(range.clone());
        self.inner.sweep(range, below, horizon, max_steps)
    }

    fn release(&self, horizon: Timestamp, _now: Timestamp) -> Result<Timestamp, StoreError> {
        let holds_back = self.holds_back.load(Ordering::SeqCst);
        Ok(if holds_back { Timestamp(1) } else { horizon })
    }

    fn versions_for(
        &self,
        horizon: Timestamp,
        after: Option<&(Key, Timestamp)>,
        max_steps: usize,
        visit: &mut VisitVersion<'_>,
    ) -> Result<bool, StoreError> {
        self.inner.versions_for(horizon, after, max_steps, visit)
    }

    fn deletions(&self) -> Result<Vec<RangeDeletion>, StoreError> {
        self.inner.deletions()
    }

    fn purge(
        &self,
        keys: &KeyRange,
        before: Timestamp,
        max_steps: usize,
    ) -> Result<(u64, Option<Key>), StoreError> {
        self.inner.purge(keys, before, max_steps)
    }

    fn forget_deletions(&self, deletions: &[RangeDeletion]) -> Result<(), StoreError> {
        self.inner.forget_deletions(deletions)
    }

    fn begin_restore(&self) -> Result<(), StoreError> {
        self.inner.begin_restore()
    }

    fn clear(&self, max_steps: usize) -> Result<bool, StoreError> {
        self.inner.clear(max_steps)
    }

    fn end_restore(
        &self,
        progress: &BTreeMap<StreamId, Progress>,
        horizon: Timestamp,
    ) -> Result<(), StoreError> {
        self.inner.end_restore(progress, horizon)
    }

    fn is_incomplete(&self) -> Result<bool, StoreError> {
        self.inner.is_incomplete()
    }

    fn progress(&self) -> Result<BTreeMap<StreamId, Progress>, StoreError> {
        self.inner.progress()
    }

    fn horizon(&self) -> Result<Timestamp, StoreError> {
        self.inner.horizon()
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.inner.flush()
    }

    fn disk_bytes(&self) -> u64 {
        0
    }

    fn needs_reopening(&self) -> bool {
        self.is_interrupted
    }
}

/// Disks whose store fails at its first write, as fjall does on a full disk and on a failing one.
struct Interrupting {
    /// So many further openings give such a store.
    failures: AtomicI32,
}

impl Disks for Interrupting {
    fn open(&self, _: &Config) -> Result<ReplicaDisk, OpenError> {
        let fails = self.failures.fetch_sub(1, Ordering::SeqCst) > 0;
        Ok(ReplicaDisk {
            store: Arc::new(Fragile {
                is_write_broken: fails.into(),
                is_interrupted: fails,
                ..Fragile::default()
            }),
            checkpoints: Arc::new(MemoryFiles::new()),
        })
    }

    fn claim(&self, _: ReplicaId) -> io::Result<()> {
        Ok(())
    }

    fn claimed(&self) -> io::Result<Vec<ReplicaId>> {
        Ok(Vec::new())
    }

    fn delete(&self, _: ReplicaId) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn five_interruptions_stop_the_node_unless_its_disk_is_full() {
    let empty: fn(&Path) -> _ = |_| Some((1 << 30, 1 << 30));
    let full: fn(&Path) -> _ = |_| Some((1 << 30, 8 << 20));
    for (space, failures, stops) in [(empty, 4, false), (empty, 5, true), (full, 6, false)] {
        let world = World::new();
        world.commit(NOW, &[("k", Some("v"))]);
        world.close(NOW);
        let config = Config {
            disk_space: Some(space),
            checkpoint_writer: Writer::Task,
            ..world.config()
        };
        let (env, owners) = world.env("st1");
        let failures = failures.into();
        let node = world.start_in_env(env, owners, config, Arc::new(Interrupting { failures }));
        tokio::time::sleep(Duration::from_secs(30)).await;
        if stops {
            let failure = node.started.stopped.await.unwrap().unwrap_err().to_string();
            assert!(failure.contains("although its disk has room"), "{failure}");
        } else {
            assert_eq!(node.closed(), NOW);
        }
    }
}

#[tokio::test]
async fn a_failing_disk_stops_the_node_until_it_is_restarted() {
    let world = World::new();
    let store = Arc::new(Fragile::default());
    world.commit(NOW - 10 * BOUND, &[("other", Some("v"))]);
    let node = world.start_on("st1", world.config(), store.clone());
    world.close(NOW);
    eventually("closed", || node.closed() == NOW).await;
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", NOW).await.unwrap(), None);
    store.is_read_broken.store(true, Ordering::SeqCst);
    // Read another key, because the first one is cached.
    let ids = reader.send(vec![get("other", NOW)]).await;
    // An answer may come before the stream ends, but never a value.
    match reader.answers.message().await {
        Ok(Some(batch)) => {
            let reply = &batch.replies[0];
            assert_eq!(reply.id, ids[0]);
            assert!(format!("{:?}", reply.result).contains("UNAVAILABLE"), "{reply:?}");
        }
        Ok(None) => {}
        Err(status) => {
            assert!(
                matches!(KvError::from_status(&status), Some(KvError::Unavailable { .. })),
                "{status}"
            );
        }
    }
    let failure = node.started.stopped.await.unwrap().unwrap_err().to_string();
    assert!(
        failure.contains("/data/versions") && failure.contains("start the node again"),
        "{failure}"
    );
    store.is_read_broken.store(false, Ordering::SeqCst);
    let node = world.start_on("st1", world.config(), store);
    let mut reader = node.reader().await;
    assert_eq!(reader.get("other", NOW).await.unwrap().as_deref(), Some("v"));
}

#[tokio::test]
async fn no_range_is_closed_after_a_failed_write() {
    let world = World::new();
    let store = Arc::new(Fragile::default());
    store.is_write_broken.store(true, Ordering::SeqCst);
    let node = world.start_on("st1", world.config(), store);
    world.commit(NOW, &[("k", Some("v"))]);
    world.close(NOW);
    assert!(node.started.stopped.await.unwrap().is_err());
    let status = node.started.service.status();
    assert_eq!((status.applied[0].applied_lsn, status.applied[0].closed), (0, 0));
    assert!(status.state.starts_with("failed"), "{}", status.state);
}

#[tokio::test]
async fn a_panic_in_a_task_stops_the_node() {
    let world = World::new();
    let store = Arc::new(Fragile::default());
    store.panics.store(true, Ordering::SeqCst);
    let node = world.start_on("st1", world.config(), store);
    world.commit(NOW, &[("k", Some("v"))]);
    let failure = node.started.stopped.await.unwrap().unwrap_err().to_string();
    assert!(failure.contains("panicked"), "{failure}");
}

/// A node whose store has failed a read, while a write hangs until the sender is dropped.
async fn failed_and_hanging(world: &World, store: Fragile) -> (Node, mpsc::Sender<()>) {
    let store = Arc::new(store);
    let node = world.start_on("st1", world.config(), store.clone());
    world.close(NOW);
    eventually("closed", || node.closed() == NOW).await;
    let (end, hangs) = mpsc::channel();
    *store.hangs.lock() = Some(hangs);
    world.commit(NOW + 1, &[("k", Some("v"))]);
    eventually("hanging", || store.hangs.lock().is_none()).await;
    store.is_read_broken.store(true, Ordering::SeqCst);
    let mut reader = node.reader().await;
    reader.send(vec![get("k", NOW)]).await;
    eventually("failed", || {
        node.figure("replicas_failed") == 1 || node.started.stopped.is_finished()
    })
    .await;
    (node, end)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_slow_task_does_not_stop_a_node_whose_disk_is_full() {
    let world = World::new();
    let store = Fragile {
        is_interrupted: true,
        ..Fragile::default()
    };
    let (node, _end) = failed_and_hanging(&world, store).await;
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    assert!(!node.started.stopped.is_finished());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_failed_node_stops_although_its_engine_hangs() {
    let world = World::new();
    let (node, end) = failed_and_hanging(&world, Fragile::default()).await;
    let failure = node.started.stopped.await.unwrap().unwrap_err().to_string();
    assert!(failure.contains("the disk fails"), "{failure}");
    drop(end);
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_overtake_one_that_waits_for_the_disk() {
    let world = World::new();
    let store = Arc::new(Fragile {
        latency: Duration::from_millis(1),
        ..Fragile::default()
    });
    let node = world.start_on("st1", world.config(), store.clone());
    world.commit(NOW - 2 * BOUND, &[("k", Some("v")), ("stuck", Some("late"))]);
    world.close(NOW);
    let mut reader = node.reader().await;
    for number in 0..10 {
        assert_eq!(reader.get(&format!("slow {number}"), NOW).await.unwrap(), None);
    }
    let stuck = reader.send(vec![get("stuck", NOW)]).await[0];
    let other = tokio::time::timeout(Duration::from_secs(30), reader.get("k", NOW)).await;
    store.unstuck.set(()).unwrap();
    assert_eq!(other.unwrap().unwrap().as_deref(), Some("v"));
    let late = got(reader.answer(stuck).await.unwrap());
    assert_eq!(late.values[0].value.as_deref(), Some(&b"late"[..]));
}
