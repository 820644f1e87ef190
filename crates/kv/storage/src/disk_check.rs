//! Looks at the node's disk in the background, so that its status never waits for that disk.
//!
//! A stall is found by a write of its own. The time that the engine takes proves nothing, because
//! it also makes writers wait while its compactions are behind. Only a node whose replicas have
//! work makes that write, so a late probe of the network causes none.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_rpc::activity::Activity;
use meridian_rpc::disk_stall::StallDetector;

use crate::config::Writer;
use crate::disks;
use crate::node::Node;
use crate::store::aside;

const INTERVAL: Duration = Duration::from_secs(1);

/// What the checks have found.
#[derive(Default)]
pub(crate) struct DiskFindings {
    pub stall: StallDetector,
    pub stores_aside: AtomicU64,
    pub kept_checkpoints: AtomicU64,
}

impl DiskFindings {
    fn count_files(&self, data_dir: &Path, placed: &[PathBuf]) {
        let dirs = placed.iter().map(PathBuf::as_path).chain([data_dir]);
        self.stores_aside
            .store(dirs.map(aside::count).sum(), Ordering::Relaxed);
        self.kept_checkpoints
            .store(disks::count_kept(data_dir), Ordering::Relaxed);
    }
}

/// Counts the files, and keeps checking until the node stops. A simulated node has no directory.
pub(crate) fn start(node: &Arc<Node>) {
    node.disk.count_files(&node.config.data_dir, &[]);
    if node.config.checkpoint_writer == Writer::Thread {
        let checks = repeat(Arc::downgrade(node), node.common.activity.clone());
        tokio::spawn(node.shutdown.clone().run_until_cancelled_owned(checks));
    }
}

/// Holds the node weakly, because its stores must be closed when it has stopped.
async fn repeat(node: Weak<Node>, activity: Activity) {
    let set_stalled = |is_stalled| {
        if let Some(node) = node.upgrade().filter(|node| node.config.prefetch_threads > 0) {
            node.common.pace.set_stalled(is_stalled);
        }
    };
    while let Some(check) = node.upgrade().map(|node| check_of(&node)) {
        let mut check = tokio::task::spawn_blocking(check);
        let checked = loop {
            match tokio::time::timeout(INTERVAL, &mut check).await {
                Ok(checked) => break checked,
                Err(_) => set_stalled(true),
            }
        };
        set_stalled(false);
        if let Err(error) = checked {
            tracing::warn!(%error, "the disk was not checked");
        }
        activity.sleep(INTERVAL).await;
    }
}

fn check_of(node: &Node) -> impl FnOnce() + use<> {
    let findings = node.disk.clone();
    let data_dir = node.config.data_dir.clone();
    let table = node.table.borrow();
    let placed = table.running().filter(|shared| shared.is_placed());
    let placed = Vec::from_iter(placed.map(|shared| shared.config.data_dir.clone()));
    let has_work = !node.common.work.is_quiescent();
    move || {
        findings.stall.begin();
        findings.count_files(&data_dir, &placed);
        if has_work && let Err(error) = write_and_sync(&data_dir) {
            // The store reports a disk that is full or fails.
            tracing::debug!(%error, "the disk refuses a write");
        }
        findings.stall.end();
    }
}

fn write_and_sync(dir: &Path) -> io::Result<()> {
    let mut file = tempfile::tempfile_in(dir)?;
    file.write_all(&[1])?;
    file.sync_data()
}
