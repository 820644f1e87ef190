//! Moves the keys of a published layer into their tables, and removes the layer.
//!
//! Any process can do so, also after another has died halfway: the blocks that remain are the work
//! that remains. Two that fold the same block conflict, because both delete it. The locks on the
//! fences only spare them that, and let writers wait in a queue.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use futures::FutureExt;
use futures::future::{BoxFuture, Shared};
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::store::{Begin, CommitOptions, Transaction, Validation};
use meridian_sql_types::SqlResult;
use meridian_sql_types::random::identifier;
use meridian_types::{Key, Lock, LockMode, LockRequest, LockWait, LockerId, Write};
use parking_lot::Mutex;

use super::{Layer, block_keys, decode_list, encode_list, fence_value, joined};
use crate::block::{Block, BlockInfo};
use crate::pipeline::{Pipeline, persist, write};
use crate::{CHUNK_BYTES, Transactions, logged};

/// Enough to hide a round trip between regions. More would delay the commits of others.
const IN_FLIGHT: usize = 3;

/// A fold that this process runs. It goes on if no one waits for it.
#[derive(Clone)]
pub(crate) struct Fold {
    pub(crate) ended: Shared<BoxFuture<'static, SqlResult<()>>>,
    /// How many keys are in their tables.
    pub(crate) done: Arc<AtomicU64>,
}

#[derive(Default)]
pub(crate) struct Folds(Mutex<BTreeMap<u32, Fold>>);

impl Fold {
    /// The fold of a layer, which begins now unless it is running.
    pub(crate) fn of(shared: &Arc<Transactions>, layer: &Layer) -> Self {
        let begin = || {
            let (done, owner, layer) = (Arc::<AtomicU64>::default(), shared.clone(), layer.clone());
            let counter = done.clone();
            let work = async move {
                let result = fold(&owner, &layer, &counter).await;
                owner.folds.0.lock().remove(&layer.number);
                result
            };
            let ended = shared.store().spawn(work.boxed()).shared();
            Self { ended, done }
        };
        shared
            .folds
            .0
            .lock()
            .entry(layer.number)
            .or_insert_with(begin)
            .clone()
    }
}

async fn published(txn: &dyn Transaction) -> SqlResult<Vec<Layer>> {
    decode_list(
        txn.get(vec![keys::layers()], false)
            .await?
            .pop()
            .flatten()
            .as_ref(),
    )
}

async fn reader(shared: &Transactions) -> SqlResult<Box<dyn Transaction>> {
    shared.store().begin(Begin::only_reading()).await
}

pub(crate) async fn fold_all(shared: &Arc<Transactions>) -> SqlResult<()> {
    let layers = published(&*reader(shared).await?).await?;
    let folds = layers.iter().map(|layer| Fold::of(shared, layer).ended);
    futures::future::join_all(folds).await.into_iter().collect()
}

async fn fold(shared: &Arc<Transactions>, layer: &Layer, done: &Arc<AtomicU64>) -> SqlResult<()> {
    let (session, scope) = (identifier().max(1), 0);
    let locker = shared.store().locker(LockerId { session, scope });
    let fence = |storage: &u32| Lock {
        key: Key(keys::fence(*storage)),
        mode: LockMode::Exclusive,
    };
    if let Some(locker) = &locker {
        let request = LockRequest {
            // One is enough to queue for, and holding several could deadlock.
            locks: layer.tables.iter().take(1).map(fence).collect(),
            watched: Vec::new(),
            wait: LockWait::Patiently,
            is_firm: true,
        };
        // The fold is right without it.
        logged(locker.lock(request).await, "lock the fence of a fold");
    }
    let folded = fold_blocks(shared, layer, done).await;
    if let Some(locker) = locker {
        locker.unlock_all().await;
    }
    folded
}

async fn fold_blocks(shared: &Arc<Transactions>, layer: &Layer, done: &Arc<AtomicU64>) -> SqlResult<()> {
    let directory = {
        let txn = reader(shared).await?;
        if !published(&*txn).await?.contains(layer) {
            return Ok(());
        }
        shared.directories.of(layer, &*txn).await?
    };
    let mut pipeline = Pipeline::new(shared.store().clone(), IN_FLIGHT);
    for blocks in chunks(&directory, shared.resources.thresholds.chunk_keys()) {
        pipeline.make_room().await?;
        let (store, directory, done, number) = (
            shared.store().clone(),
            directory.clone(),
            done.clone(),
            layer.number,
        );
        pipeline.start(async move {
            persist(&*store, |txn| fold_chunk(txn, number, &directory, blocks.clone())).await?;
            done.fetch_add(
                directory[blocks].iter().map(|info| info.keys as u64).sum(),
                Relaxed,
            );
            Ok(())
        });
    }
    pipeline.finish().await?;
    let total: u64 = directory.iter().map(|info| info.keys as u64).sum();
    assert_eq!(
        done.load(Relaxed),
        total,
        "a layer is removed before all its keys are in their tables"
    );
    persist(&**shared.store(), |txn| remove(txn, layer)).await
}

/// Divides blocks among transactions.
fn chunks(directory: &[BlockInfo], most_keys: usize) -> Vec<Range<usize>> {
    let (mut chunks, mut keys, mut bytes) = (Vec::<Range<usize>>::new(), 0, 0);
    for (index, info) in directory.iter().enumerate() {
        (keys, bytes) = (keys + info.keys, bytes + info.raw_bytes);
        match chunks
            .last_mut()
            .filter(|_| keys <= most_keys && bytes <= CHUNK_BYTES)
        {
            Some(last) => last.end = index + 1,
            None => {
                chunks.push(index..index + 1);
                (keys, bytes) = (info.keys, info.raw_bytes);
            }
        }
    }
    chunks
}

/// A session may have locked a row, and wait at its commit for the end of this fold.
fn ignore_locks(txn: &dyn Transaction) {
    if let Some(validation) = txn.validation() {
        validation.set_commit_options(CommitOptions {
            ignores_locks: true,
            ..CommitOptions::default()
        });
    }
}

async fn fold_chunk(
    txn: Arc<dyn Transaction>,
    number: u32,
    directory: &[BlockInfo],
    blocks: Range<usize>,
) -> SqlResult<((), Vec<Write>)> {
    let keys_of = |index: usize| block_keys(number, index, &directory[index]);
    // The read also waits for a storage node that lags.
    let parts = txn.get(blocks.clone().flat_map(keys_of).collect(), false).await?;
    let (mut parts, mut writes) = (parts.into_iter(), Vec::new());
    for index in blocks {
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
    ignore_locks(&*txn);
    Ok(((), writes))
}

async fn remove(txn: Arc<dyn Transaction>, layer: &Layer) -> SqlResult<((), Vec<Write>)> {
    let mut layers = published(&*txn).await?;
    if !layers.contains(layer) {
        return Ok(((), Vec::new()));
    }
    layers.retain(|other| other != layer);
    let mut writes = vec![write(keys::layers(), Some(encode_list(&layers)))];
    let fence = fence_value(layer.number, txn.validation().and_then(Validation::snapshot));
    for storage in &layer.tables {
        writes.push(write(keys::fence(*storage), Some(fence.clone())));
    }
    for key in layer.page_keys() {
        writes.push(write(key, None));
    }
    ignore_locks(&*txn);
    Ok(((), writes))
}
