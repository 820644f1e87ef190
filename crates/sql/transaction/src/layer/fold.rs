//! Moves the keys of a published layer into their tables, and removes the layer.
//!
//! Any process can do so, also after another has died halfway: the blocks that remain are the work
//! that remains. Two that fold the same block conflict, because both delete it. The fold's lock
//! only spares them that. A commit folds the blocks that it needs without that lock.
//!
//! A commit that needs all blocks begins a second, *awaited* fold. That one has a lock of its own
//! and starts at the last block, so the pauses of the first delay it in no process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use bytes::Bytes;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Shared};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::{Begin, Transaction, Validation, read_key};
use meridian_sql_types::SqlResult;
use meridian_sql_types::random::identifier;
use meridian_types::{Key, Lock, LockMode, LockRequest, LockWait, LockerId, Write};
use parking_lot::Mutex;

use super::list::{allow_fold, relist};
use super::pace::{IN_FLIGHT, Pace, Step};
use super::{Layer, List, block_keys, busy_key, fence_value, is_leased, joined, revoke};
use crate::block::{Block, BlockInfo};
use crate::pipeline::{Pipeline, ignore_locks, persist, write};
use crate::snapshot::Snapshot;
use crate::{Throttle, Transactions, logged};

/// After so many commits beside a layer, a process asks its fold to give way.
const BUSY_COMMITS: usize = 16;
/// A fold is *slow* once so many of its commits have given way: more than for one client's commit.
const SLOW_COMMITS: usize = 64;

/// A fold that this process runs. It goes on if no one waits for it.
#[derive(Clone)]
pub(crate) struct Fold {
    pub(crate) ended: Shared<BoxFuture<'static, SqlResult<()>>>,
    /// Its sender is dropped when it becomes slow, or ends.
    pub(crate) slowed: Shared<oneshot::Receiver<()>>,
    /// How many keys are in their tables.
    pub(crate) done: Arc<AtomicU64>,
    /// Its tables have other writers, perhaps in other processes, so it gives way until its end.
    pub(crate) is_contended: Arc<AtomicBool>,
}

#[derive(Default)]
pub(crate) struct Folds {
    /// By the number of the layer, and whether the fold is the awaited one.
    running: Mutex<BTreeMap<(u32, bool), Fold>>,
    /// For each published layer, how many commits of this process have seen it.
    commits: Mutex<BTreeMap<u32, usize>>,
}

/// Counts a commit from this snapshot, so that the folds of other processes give way too.
pub(crate) fn note_commit(shared: &Transactions, snapshot: &Snapshot) {
    let mut commits = shared.folds.commits.lock();
    commits.retain(|number, _| snapshot.layers.iter().any(|layer| layer.number == *number));
    for number in snapshot.layers.iter().map(|layer| layer.number) {
        let count = commits.entry(number).or_default();
        *count += 1;
        if *count == BUSY_COMMITS && Feature::LargeData.is_enabled(&*snapshot.txn) {
            let store = shared.store().clone();
            let work = async move {
                let asked = persist(&*store, |txn| ask_to_give_way(txn, number)).await;
                logged(asked, "ask a fold to give way");
                Ok(())
            };
            drop(shared.store().spawn(work.boxed()));
        }
    }
}

async fn is_busy(txn: &dyn Transaction, number: u32) -> SqlResult<bool> {
    Ok(read_key(txn, busy_key(number), false).await?.is_some())
}

async fn ask_to_give_way(txn: Arc<dyn Transaction>, number: u32) -> SqlResult<((), Vec<Write>)> {
    let list = List::read(&*txn).await?;
    if list.published.iter().all(|layer| layer.number != number) || is_busy(&*txn, number).await? {
        return Ok(((), Vec::new()));
    }
    // The write of the list conflicts with the layer's removal, which deletes the key.
    Ok((
        (),
        vec![list.to_write(), write(busy_key(number), Some(Bytes::new()))],
    ))
}

impl Fold {
    /// The fold of a layer, which begins now unless it is running.
    pub(crate) fn of(shared: &Arc<Transactions>, layer: &Layer) -> Self {
        Self::running(shared, layer, false)
    }

    /// The same for its awaited fold.
    pub(crate) fn awaited(shared: &Arc<Transactions>, layer: &Layer) -> Self {
        Self::running(shared, layer, true)
    }

    fn running(shared: &Arc<Transactions>, layer: &Layer, is_awaited: bool) -> Self {
        let id = (layer.number, is_awaited);
        let begin = || {
            let (done, is_contended) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
            let (owner, layer, counter, flag) =
                (shared.clone(), layer.clone(), done.clone(), is_contended.clone());
            let (sender, slowed) = oneshot::channel();
            let work = async move {
                let (mut sender, mut yielded) = (Some(sender), 0);
                let on_yield = || {
                    yielded += 1;
                    if yielded == SLOW_COMMITS {
                        drop(sender.take());
                    }
                };
                let result = fold(&owner, &layer, is_awaited, &counter, &flag, on_yield).await;
                owner.folds.running.lock().remove(&id);
                result
            };
            let ended = shared.store().spawn(work.boxed()).shared();
            Self {
                ended,
                slowed: slowed.shared(),
                done,
                is_contended,
            }
        };
        let mut running = shared.folds.running.lock();
        running.entry(id).or_insert_with(begin).clone()
    }
}

async fn reader(shared: &Transactions) -> SqlResult<Box<dyn Transaction>> {
    shared.store().begin(Begin::only_reading()).await
}

/// Folds all published layers but the undo layers of open transactions, and revokes the
/// announcements of those whose lease has ended.
pub(crate) async fn fold_all(shared: &Arc<Transactions>) -> SqlResult<()> {
    let txn = reader(shared).await?;
    let (list, mut folds) = (List::read(&*txn).await?, Vec::new());
    for layer in &list.announced {
        if !is_leased(&*txn, layer.number).await? {
            revoke(shared, &[layer.number]).await?;
        }
    }
    for layer in &list.published {
        if !layer.is_open(&*txn).await? {
            folds.push(Fold::of(shared, layer).ended);
        }
    }
    drop(txn);
    futures::future::join_all(folds).await.into_iter().collect()
}

async fn fold(
    shared: &Transactions,
    layer: &Layer,
    is_awaited: bool,
    done: &Arc<AtomicU64>,
    is_contended: &AtomicBool,
    mut on_yield: impl FnMut(),
) -> SqlResult<()> {
    if !allow_fold(shared, layer).await? {
        return Ok(());
    }
    let admits_writers = {
        let txn = reader(shared).await?;
        if !List::read(&*txn).await?.published.contains(layer) {
            return Ok(());
        }
        Feature::LargeData.is_enabled(&*txn)
    };
    let (session, scope) = (identifier().max(1), 0);
    let locker = shared.store().locker(LockerId { session, scope });
    if let Some(locker) = &locker {
        // Writers that cannot pass queue for a table's fence. Holding several could deadlock.
        let table = layer.tables.first().copied().filter(|_| !admits_writers);
        let key = match table {
            None if is_awaited => keys::table_version(layer.number),
            _ => keys::fence(table.unwrap_or(layer.number)),
        };
        let request = LockRequest {
            locks: vec![Lock {
                key: Key(key),
                mode: LockMode::Exclusive,
            }],
            watched: Vec::new(),
            wait: LockWait::Patiently,
            is_firm: true,
        };
        // The fold is right without it.
        logged(locker.lock(request).await, "lock the fence of a fold");
    }
    let mut throttle = Throttle::new(shared);
    let gives_way = move |is_asked: bool| {
        let is_busy = throttle.gives_way(shared) || is_asked || is_contended.load(Relaxed);
        if admits_writers && is_busy {
            on_yield();
        }
        admits_writers && is_busy
    };
    let folded = fold_and_remove(shared, layer, is_awaited, done, gives_way).await;
    if let Some(locker) = locker {
        locker.unlock_all().await;
    }
    folded
}

async fn fold_and_remove(
    shared: &Transactions,
    layer: &Layer,
    is_awaited: bool,
    done: &Arc<AtomicU64>,
    gives_way: impl FnMut(bool) -> bool,
) -> SqlResult<()> {
    let (directory, pace) = {
        let txn = reader(shared).await?;
        if !List::read(&*txn).await?.published.contains(layer) {
            return Ok(());
        }
        let is_asked = is_awaited && is_busy(&*txn, layer.number).await?;
        let directory = shared.directories.of(layer, &*txn).await?;
        (directory, Pace::new(is_awaited, is_asked))
    };
    let mut blocks = Vec::from_iter(0..directory.len());
    if is_awaited {
        blocks.reverse();
    }
    fold_in_chunks(shared, layer.number, &directory, &blocks, done, pace, gives_way).await?;
    let total: u64 = directory.iter().map(|info| info.keys as u64).sum();
    assert_eq!(
        done.load(Relaxed),
        total,
        "a layer is removed before all its keys are in their tables"
    );
    persist(&**shared.store(), |txn| remove(txn, layer)).await
}

/// Folds the blocks at these positions of the directory, for a commit that waits for them.
pub(crate) async fn fold_blocks(
    shared: &Transactions,
    layer: &Layer,
    directory: &Arc<[BlockInfo]>,
    blocks: &[usize],
) -> SqlResult<()> {
    if !allow_fold(shared, layer).await? {
        return Ok(());
    }
    let (number, pace) = (layer.number, Pace::default());
    fold_in_chunks(shared, number, directory, blocks, &Arc::default(), pace, |_| {
        false
    })
    .await
}

/// `gives_way` is told whether a process has asked for that.
async fn fold_in_chunks(
    shared: &Transactions,
    number: u32,
    directory: &Arc<[BlockInfo]>,
    mut blocks: &[usize],
    done: &Arc<AtomicU64>,
    pace: Pace,
    mut gives_way: impl FnMut(bool) -> bool,
) -> SqlResult<()> {
    let mut pipeline = Pipeline::new(shared.store().clone(), IN_FLIGHT);
    let pace = Arc::new(Mutex::new(pace));
    while let Some(first) = blocks.first() {
        pipeline.make_room().await?;
        let step = {
            let pace = pace.lock();
            match gives_way(pace.is_asked) {
                true => pace.giving_way(&directory[*first]),
                false => Step::full(directory, blocks, shared.resources.thresholds.chunk_keys()),
            }
        };
        pipeline.drain(step.in_flight - 1).await?;
        if step.pause_ms > 0 {
            shared.store().sleep(step.pause_ms).await;
        }
        let chunk = blocks[..step.blocks].to_vec();
        blocks = &blocks[step.blocks..];
        let keys: usize = chunk.iter().map(|index| directory[*index].keys).sum();
        let (store, directory, done) = (shared.store().clone(), directory.clone(), done.clone());
        let (pace, clock) = (pace.clone(), shared.resources.clock.clone());
        pipeline.start(async move {
            let began = clock();
            let found = persist(&*store, |txn| fold_chunk(txn, number, &directory, &chunk)).await?;
            let took_ms = clock().abs_diff(began) / 1_000;
            let mut pace = pace.lock();
            pace.note(found.has_blocks.then_some(took_ms));
            pace.is_asked |= found.is_asked;
            done.fetch_add(keys as u64, Relaxed);
            Ok(())
        });
    }
    pipeline.finish().await
}

/// What the transaction of a chunk has read.
struct Found {
    has_blocks: bool,
    /// A process has asked the fold to give way.
    is_asked: bool,
}

async fn fold_chunk(
    txn: Arc<dyn Transaction>,
    number: u32,
    directory: &[BlockInfo],
    blocks: &[usize],
) -> SqlResult<(Found, Vec<Write>)> {
    let keys_of = |index: usize| block_keys(number, index, &directory[index]);
    let wanted = blocks
        .iter()
        .copied()
        .flat_map(keys_of)
        .chain([busy_key(number)])
        .collect();
    // The read also waits for a storage node that lags.
    let parts = txn.get(wanted, false).await?;
    let (mut parts, mut writes) = (parts.into_iter(), Vec::new());
    for &index in blocks {
        let Some(stored) = joined(parts.by_ref().take(keys_of(index).count()).collect::<Vec<_>>()) else {
            continue;
        };
        let block = Block::decode(stored, &directory[index])?;
        for position in 0..block.len() {
            let (key, version) = block.entry(position);
            writes.push(write(key, version.value));
        }
        writes.extend(keys_of(index).map(|key| write(key, None)));
    }
    writes.sort_by(|a, b| a.key.cmp(&b.key));
    // A session may have locked a row, and wait at its commit for the end of this fold.
    ignore_locks(&*txn, 0);
    let found = Found {
        has_blocks: !writes.is_empty(),
        is_asked: parts.next().flatten().is_some(),
    };
    Ok((found, writes))
}

async fn remove(txn: Arc<dyn Transaction>, layer: &Layer) -> SqlResult<((), Vec<Write>)> {
    let mut list = List::read(&*txn).await?;
    if !list.published.contains(layer) {
        return Ok(((), Vec::new()));
    }
    list.published.retain(|other| other != layer);
    let mut writes = match layer.undo_lease {
        // Its tables may be dropped, and a new value would stay there for good.
        Some(_) => relist(&*txn, &list, layer).await?,
        None => {
            let fence = fence_value(layer.number, txn.validation().and_then(Validation::snapshot));
            let fences =
                (layer.tables.iter()).map(|storage| write(keys::fence(*storage), Some(fence.clone())));
            std::iter::once(list.to_write()).chain(fences).collect()
        }
    };
    let busy = is_busy(&*txn, layer.number)
        .await?
        .then(|| busy_key(layer.number));
    for key in layer.page_keys().chain(busy) {
        writes.push(write(key, None));
    }
    ignore_locks(&*txn, 0);
    Ok(((), writes))
}
