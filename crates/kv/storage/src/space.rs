//! Keeps track of the space that a node needs, and frees that of deleted data without waiting for
//! further writes.
//!
//! ```text
//! deletion ── retention ──> garbage collection ──> full compaction of the store
//!                                              ──> increment ──> complete merge of the checkpoint
//! ```
//! Both rewrite what they keep before they free anything. So growth must leave room for the largest
//! replica, and on a full disk they take turns.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use meridian_rpc::disk::DiskUse;
use meridian_types::Timestamp;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};

use crate::node::Node;
use crate::shared::Shared;
use crate::store::Reclaim;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The pause after a round is this many times its length, unless the disk is short of space.
const PAUSES: u32 = 4;

/// What the node has on its disk.
pub(crate) fn disk_use(node: &Node) -> DiskUse {
    let replicas = Vec::from_iter(node.table.borrow().running().cloned());
    let mut used = DiskUse {
        stored_bytes: node.common.disk_bytes.load(Relaxed),
        needed_bytes: 0,
    };
    let mut largest = 0;
    let mut written = node.common.compacted_bytes.load(Relaxed);
    for shared in replicas {
        let saved = shared.figures.checkpoint_bytes.load(Relaxed);
        let unsaved = unsaved_bytes(
            shared.checkpoints.changes.unsaved_bytes(),
            shared
                .usage
                .live_bytes()
                .max(shared.figures.disk_bytes.load(Relaxed)),
            || shared.engine.disk_bytes(),
        );
        used.stored_bytes += saved;
        used.needed_bytes += unsaved;
        largest = largest.max(saved + unsaved);
        written += shared.checkpoints.unfinished_bytes();
    }
    used.needed_bytes = (used.needed_bytes + largest).saturating_sub(written);
    used
}

/// How much a checkpoint grows when it catches up with `applied` bytes. Overwritten versions that
/// have left the store need no room. The store is `known` to hold so many bytes, which may be far
/// more than its compressed files take, or lag behind a burst.
fn unsaved_bytes(applied: u64, known: u64, measure_store: impl FnOnce() -> u64) -> u64 {
    if applied <= known {
        return applied;
    }
    measure_store().clamp(known, applied)
}

/// Runs until the future is dropped.
pub(crate) async fn run(node: Arc<Node>) {
    tokio::join!(watch(&node), reclaim_all(&node));
}

async fn watch(node: &Arc<Node>) {
    loop {
        let own = node.clone();
        let measured = spawn_blocking(move || Some((own.config.space()?, disk_use(&own))));
        if let Ok(Some((space, used))) = measured.await {
            let room = space.for_growth(used.stored_bytes, used.needed_bytes);
            node.common
                .is_short
                .store(room < space.reserve(used.stored_bytes), Relaxed);
            node.common.room_bytes.store(room, Relaxed);
        }
        node.common.activity.sleep(CHECK_INTERVAL).await;
    }
}

async fn reclaim_all(node: &Node) {
    let interval = Duration::from_millis(node.config.sweep_interval_ms);
    let mut due = Instant::now() + interval;
    let mut took = Duration::ZERO;
    loop {
        node.common.activity.sleep(CHECK_INTERVAL.max(took)).await;
        let began = Instant::now();
        let is_due = due <= began;
        let is_urgent = node.common.is_short.load(Relaxed);
        if is_due || is_urgent {
            // A strong reference would keep the store of a stopped replica open.
            let replicas = Vec::from_iter(node.table.borrow().running().map(Arc::downgrade));
            for replica in replicas {
                let Some(shared) = replica
                    .upgrade()
                    .filter(|shared| shared.restore_status().is_none())
                else {
                    continue;
                };
                close_idle_ranges(&shared, began + interval);
                if reclaim(&shared, is_urgent).await {
                    shared.checkpoints.request_merge(shared.horizon());
                } else if is_due && is_urgent {
                    shared.checkpoints.request();
                }
            }
        }
        took = began.elapsed();
        if is_due {
            due = Instant::now() + interval.max(took * PAUSES);
        }
    }
}

/// Deletions expire only in ranges that are closed beyond them, and a checkpoint knows their times
/// only to an interval. Nothing else closes a range that no client uses.
fn close_idle_ranges(shared: &Shared, until: Instant) {
    let interval = Duration::from_millis(shared.config.checkpoint_interval_ms);
    let deleted = Timestamp(shared.figures.newest_deletion.load(Relaxed));
    let mut needed = shared.checkpoints.requested_merge();
    if deleted > Timestamp::ZERO {
        needed = needed.max(deleted.saturating_add(interval).min(shared.horizon()));
    }
    for range in shared.owners.map().overlapping(&shared.config.keys) {
        if shared.closed(range.id) < needed {
            shared.wanted.add(range.id, shared.clock.now().earliest, until);
        }
    }
}

/// Returns whether the store was compacted.
async fn reclaim(shared: &Arc<Shared>, is_urgent: bool) -> bool {
    let Ok(_turn) = shared.common.rewriting.try_lock() else {
        return false;
    };
    let before = measure(shared).await;
    let own = shared.clone();
    let mut work = pin!(spawn_blocking(move || {
        own.engine.reclaim(&Reclaim {
            spare_bytes: own.config.spare_bytes(),
            is_urgent,
            stop: own.shutdown.clone(),
        })
    }));
    let ended = loop {
        if let Ok(ended) = timeout(CHECK_INTERVAL, &mut work).await {
            break ended;
        }
        shared.common.note_work();
        let written = measure(shared).await.saturating_sub(before);
        shared.common.compacted_bytes.store(written, Relaxed);
    };
    shared.common.compacted_bytes.store(0, Relaxed);
    match ended {
        _ if shared.shutdown.is_cancelled() => {}
        Ok(Ok(false)) => {}
        Ok(Ok(true)) => {
            let after = measure(shared).await;
            tracing::info!(node = %shared.node, replica = %shared.config.replica, before, after, "store compacted");
            return true;
        }
        Ok(Err(error)) => shared.fail(error.to_string()),
        Err(error) => shared.fail(format!("a compaction panicked: {error}")),
    }
    false
}

async fn measure(shared: &Shared) -> u64 {
    let engine = shared.engine.clone();
    spawn_blocking(move || engine.disk_bytes())
        .await
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_grows_by_what_the_store_still_has_uncompressed() {
        for (what, applied, live, store, unsaved) in [
            ("a few changes", 8, 500, 600, 8),
            ("a load", 100, 95, 150, 100),
            ("a load that compresses well", 100, 95, 2, 95),
            ("overwrites", 900, 10, 60, 60),
        ] {
            assert_eq!(unsaved_bytes(applied, live, || store), unsaved, "{what}");
        }
    }
}
