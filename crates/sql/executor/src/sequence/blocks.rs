//! The values that a process has reserved. Each reservation costs a commit, so it takes a block,
//! and the next block is reserved in the background when half of the current one is used.
//!
//! Invariant: a process has at most one change of a sequence in flight. Whatever else reads or
//! changes the stored position first waits for the background, so it knows all blocks to release.
//!
//! With `meridian.ordered_sequences`, a call takes only a value that was reserved after the call
//! began, so the values follow the order of the calls in all processes. Calls that wait for the
//! same reservation share its commit.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use parking_lot::Mutex;

use super::block::{Block, Version};
use super::demand::{Demand, MIN_BLOCK};
use super::gate::{Gate, closed, is_closed};
use super::pending::Pending;
use super::position::{Position, usual_block};
use super::record::Record;
use super::transaction_ids;
use meridian_sql_ir::catalog::Sequence;
use meridian_sql_ir::store::Store;
use meridian_sql_types::{Oid, SqlResult};
use meridian_types::mutation::{Rule, is_broken};

/// How many sequences get their unused values back at a time.
pub(super) const CONCURRENT_RELEASES: usize = 64;

/// What a process has of one sequence.
#[derive(Default)]
struct Slot {
    stock: futures::lock::Mutex<Stock>,
    /// How many ordered calls have begun. Each takes the count before it as its number.
    ordered_calls: AtomicU64,
    /// Each of them holds a clone until it ends.
    waiting: Arc<()>,
}

#[derive(Default)]
struct Stock {
    current: Option<Block>,
    ahead: Ahead,
    demand: Demand,
    /// A call has passed a closed gate, so the blocks serve only those who have looked at it.
    is_gated: bool,
}

/// The block after the current one.
#[derive(Default)]
enum Ahead {
    #[default]
    Missing,
    Requested(BoxFuture<'static, Option<Block>>),
    Reserved(Block),
}

/// The blocks of a process.
#[derive(Default)]
pub struct Sequences {
    blocks: Mutex<BTreeMap<Oid, Arc<Slot>>>,
}

/// A call of `nextval`.
#[derive(Clone, Copy)]
pub(super) struct Request {
    pub(super) seen: Version,
    /// If the sequence is pending, its options count instead of the committed ones.
    pub(super) pending: Option<Pending>,
    pub(super) is_ordered: bool,
    pub(super) gate: Gate,
    /// The largest batch of rows that the statement has had.
    pub(super) rows: u64,
    /// The time, in microseconds.
    pub(super) now: i64,
}

/// A result of `nextval`.
pub(super) enum Next {
    /// The position that all transactions use has moved past it, in this generation.
    Shared(i64, u32),
    /// That position has not moved, so the transaction must keep its own.
    Private(i64),
}

impl Ahead {
    /// Starts to release `surplus`, and to reserve the block after `current`.
    fn request(
        store: &Arc<dyn Store>,
        sequence: &Sequence,
        current: Block,
        surplus: [Option<Block>; 2],
        size: u64,
    ) -> Self {
        let reserved = Arc::new(Mutex::new(None));
        let (own_store, sequence, result) = (store.clone(), sequence.clone(), reserved.clone());
        let task = store.spawn(Box::pin(async move {
            let reserve = |record: &mut Record| {
                record.release(surplus);
                record.reserve_ahead(&current, size)
            };
            match Record::change(&*own_store, &sequence, Gate::Unknown, reserve).await {
                Ok(block) => *result.lock() = Some(block),
                // The call that needs the block tries again, and reports a lasting error.
                Err(error) => tracing::debug!(%error, "could not reserve sequence values ahead"),
            }
            Ok(())
        }));
        Self::Requested(Box::pin(async move {
            if let Err(error) = task.await {
                tracing::warn!(%error, "a reservation of sequence values was aborted");
            }
            *reserved.lock()
        }))
    }

    /// Waits for the block. If the caller is cancelled, the next one goes on waiting.
    async fn wait(&mut self) -> Option<Block> {
        let block = match self {
            Self::Missing => None,
            Self::Requested(reservation) => reservation.await,
            Self::Reserved(block) => Some(*block),
        };
        *self = block.map_or(Self::Missing, Self::Reserved);
        block
    }

    async fn take(&mut self) -> Option<Block> {
        let block = self.wait().await;
        *self = Self::Missing;
        block
    }
}

impl Stock {
    /// Takes out both blocks, newest first. That precedes their release, because a commit that
    /// fails or is cancelled may still take effect.
    async fn take(&mut self) -> [Option<Block>; 2] {
        let ahead = self.ahead.take().await;
        [ahead, self.current.take()]
    }
}

impl Sequences {
    fn slot(&self, oid: Oid) -> Arc<Slot> {
        let mut blocks = self.blocks.lock();
        blocks.entry(oid).or_default().clone()
    }

    /// Forgets the blocks of a dropped sequence.
    pub(super) fn forget(&self, oid: Oid) {
        let mut blocks = self.blocks.lock();
        blocks.remove(&oid);
    }

    /// The epoch of the current block, if that has so many values of this generation.
    pub(super) async fn held_epoch(&self, sequence: &Sequence, values: u64) -> Option<u64> {
        let slot = self.slot(sequence.oid);
        let block = slot.stock.lock().await.current?;
        let seen = Version {
            generation: sequence.generation,
            ..block.version
        };
        (block.serves(seen, None) && block.left() >= values).then_some(seen.epoch)
    }

    /// `nextval`
    pub(super) async fn next(
        &self,
        store: &Arc<dyn Store>,
        sequence: &Sequence,
        request: Request,
    ) -> SqlResult<Next> {
        let Request {
            seen,
            pending,
            is_ordered,
            gate,
            rows,
            now,
        } = request;
        let altered = pending.map(|_| sequence);
        let shared = self.slot(sequence.oid);
        let number = is_ordered.then(|| shared.ordered_calls.fetch_add(1, Ordering::SeqCst));
        let _waiting = is_ordered.then(|| shared.waiting.clone());
        let mut guard = shared.stock.lock().await;
        let stock = &mut *guard;
        if stock.is_gated && gate == Gate::Unknown {
            return Err(closed(sequence));
        }
        stock.is_gated = gate == Gate::Passed;
        let left = stock.current.as_ref().map_or(0, Block::left);
        stock.demand.count(now, left);
        let size = |demand: &Demand| demand.block_size(now, rows).max(usual_block(sequence));
        if is_broken(Rule::VoidReserved)
            && stock.current.is_some_and(|block| block.version != seen)
            && let Some(mut block) = stock.ahead.take().await
        {
            block.version = seen;
            stock.current = Some(block);
        }
        if left == 0
            && let Some(block) = stock.ahead.take().await
        {
            stock.current = Some(block);
        }
        if let Some(block) = &mut stock.current
            && number.is_none_or(|number| number < block.ordered_calls)
            && block.serves(seen, altered)
        {
            let next = Next::Shared(block.advance(), block.version.generation);
            if is_ordered || altered.is_some() {
                return Ok(next);
            }
            if stock.demand.take_surplus() && block.left() > usual_block(sequence) {
                let ahead = stock.ahead.take().await;
                let surplus = [ahead, Some(block.split_off(MIN_BLOCK / 2))];
                stock.ahead = Ahead::request(store, sequence, *block, surplus, size(&stock.demand));
            } else if block.take_low_water() {
                stock.ahead = Ahead::request(store, sequence, *block, [None; 2], size(&stock.demand));
            }
            return Ok(next);
        }
        let wanted = size(&stock.demand);
        let old = stock.take().await;
        let reserve = |record: &mut Record| {
            record.release(old);
            if pending == Some(Pending::Altered { may_go_back: true })
                && let Some(value) = record.step_back(sequence)?
            {
                return Ok((Next::Private(value), None));
            }
            let size = match is_ordered {
                true => Arc::strong_count(&shared.waiting) as u64 - 1,
                false => wanted,
            };
            let mut block = record.reserve(altered, size)?;
            block.ordered_calls = shared.ordered_calls.load(Ordering::SeqCst);
            Ok((Next::Shared(block.last, block.version.generation), Some(block)))
        };
        // Boxed, because every call would otherwise allocate and move its large future.
        let reserved = Box::pin(Record::change(&**store, sequence, gate, reserve)).await;
        if reserved.as_ref().is_err_and(|error| is_closed(error, sequence)) {
            // The old blocks were certainly not released, and would leave a gap.
            let [ahead, current] = old;
            (stock.ahead, stock.current) = (ahead.map_or(Ahead::Missing, Ahead::Reserved), current);
        }
        let (next, block) = reserved?;
        stock.current = block;
        Ok(next)
    }

    /// `setval`
    pub(super) async fn set(
        &self,
        store: &dyn Store,
        sequence: &Sequence,
        position: Position,
        gate: Gate,
    ) -> SqlResult<()> {
        let slot = self.slot(sequence.oid);
        let mut stock = slot.stock.lock().await;
        stock.take().await;
        let set = |record: &mut Record| {
            record.set(position);
            Ok(())
        };
        Record::change(store, sequence, gate, set).await
    }

    /// Voids the blocks of all processes. Those of this one leave no gap.
    pub(super) async fn void(&self, store: &dyn Store, sequence: &Sequence) -> SqlResult<()> {
        let slot = self.slot(sequence.oid);
        let mut stock = slot.stock.lock().await;
        let old = stock.take().await;
        let void = |record: &mut Record| {
            record.release(old);
            record.epoch += 1;
            Ok(())
        };
        Record::change(store, sequence, Gate::Passed, void).await
    }

    /// Stores the position without the unused values of this process. Returns a value that the
    /// sequence has certainly reached.
    pub(super) async fn flush(&self, store: &dyn Store, sequence: &Sequence) -> SqlResult<i64> {
        let slot = self.slot(sequence.oid);
        let mut stock = slot.stock.lock().await;
        let old = stock.take().await;
        let release = |record: &mut Record| {
            record.release(old);
            Ok(record.reached)
        };
        Record::change(store, sequence, Gate::Passed, release).await
    }

    /// For a shutdown: gives back the unused values, unless another process has reserved later
    /// ones.
    pub async fn release_all(&self, store: &dyn Store) {
        let mut oids: Vec<Oid> = self.blocks.lock().keys().copied().collect();
        oids.retain(|oid| *oid != transaction_ids::COUNTER);
        let release = |oid: Oid| async move {
            if let Err(error) = self.release(store, oid).await {
                tracing::warn!(%error, sequence = oid.0, "could not give back unused sequence values");
            }
        };
        stream::iter(oids)
            .for_each_concurrent(CONCURRENT_RELEASES, release)
            .await;
    }

    async fn release(&self, store: &dyn Store, oid: Oid) -> SqlResult<()> {
        // Another process may have dropped the sequence.
        if let Some(record) = Record::read(store, oid).await? {
            self.flush(store, &record.sequence).await?;
        }
        Ok(())
    }

    /// A position that no value handed out anywhere is beyond. It is exact unless another process
    /// has a later block than the current one. `None`: the sequence was dropped.
    pub(super) async fn position(&self, store: &dyn Store, oid: Oid) -> SqlResult<Option<Position>> {
        let slot = self.slot(oid);
        let mut stock = slot.stock.lock().await;
        let ahead = stock.ahead.wait().await;
        let unused = [ahead, stock.current];
        Ok(Record::read(store, oid).await?.map(|mut record| {
            record.release(unused);
            record.position
        }))
    }
}
