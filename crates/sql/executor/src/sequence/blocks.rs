//! The values that a process has reserved. Each reservation costs a commit, so it takes a block.
//!
//! With `meridian.ordered_sequences`, a call takes only a value that was reserved after the call
//! began, so the values follow the order of the calls in all processes. Calls that wait for the
//! same reservation share its commit.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::pending::Pending;
use super::position::{Position, end_of_block};
use super::record::Record;
use meridian_sql_ir::catalog::Sequence;
use meridian_sql_ir::store::Store;
use meridian_sql_types::{Oid, SqlResult};

/// What a process has of one sequence.
#[derive(Debug, Default)]
struct Slot {
    block: futures::lock::Mutex<Option<Block>>,
    /// How many ordered calls have begun. Each takes the count before it as its number.
    ordered_calls: AtomicU64,
    /// Each of them holds a clone until it ends.
    waiting: Arc<()>,
}

/// The blocks of a process.
#[derive(Debug, Default)]
pub struct Sequences {
    blocks: Mutex<HashMap<Oid, Arc<Slot>>>,
}

/// What a statement has found out about a sequence. Both numbers only grow, and a block from before
/// either is void.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Version {
    /// Of the committed descriptor.
    pub(super) generation: u32,
    pub(super) epoch: u64,
}

#[derive(Clone, Copy, Debug)]
struct Block {
    version: Version,
    /// The value that was handed out last.
    last: i64,
    /// The last reserved value. The block is used up when `last` has reached it.
    end: i64,
    increment: i64,
    /// The options of an uncommitted ALTER SEQUENCE, if it was reserved with those.
    altered: Option<Options>,
    /// The ordered calls with lower numbers began before it was reserved.
    ordered_calls: u64,
}

/// A result of `nextval`.
pub(super) enum Next {
    /// The position that all transactions use has moved past it.
    Shared(i64),
    /// That position has not moved, so the transaction must keep its own.
    Private(i64),
}

/// Increment, minimum, maximum, and CYCLE.
type Options = (i64, i64, i64, bool);

fn options(sequence: &Sequence) -> Options {
    (sequence.increment, sequence.min, sequence.max, sequence.cycles)
}

impl Record {
    pub(super) fn version(&self) -> Version {
        Version {
            generation: self.sequence.generation,
            epoch: self.epoch,
        }
    }

    /// Takes back the unused values of a block, unless another was reserved after it.
    fn release(&mut self, block: Option<Block>) {
        let is_latest =
            |block: &Block| block.version.epoch == self.epoch && Position::after(block.end) == self.position;
        if let Some(block) = block.filter(is_latest) {
            self.position = Position::after(block.last);
            self.reached = block.last;
        }
    }

    /// The next value with these options, if it wraps around or reverses the committed direction.
    fn step_back(&self, altered: &Sequence) -> SqlResult<Option<i64>> {
        let next = self.position.next(altered)?;
        let is_reversed = (altered.increment > 0) != (self.sequence.increment > 0);
        let is_ahead = next.cmp(&self.position.value) == altered.increment.cmp(&0);
        Ok((is_reversed || self.position.is_called && !is_ahead).then_some(next))
    }

    /// Reserves a block, and hands out its first value. `limit`: how many values it may hold.
    fn reserve(&mut self, altered: Option<&Sequence>, limit: usize) -> SqlResult<Block> {
        let sequence = altered.unwrap_or(&self.sequence);
        let first = self.position.next(sequence)?;
        let block = Block {
            version: self.version(),
            last: first,
            // After the commit or rollback of ALTER SEQUENCE, the next reservation releases it.
            end: end_of_block(sequence, first, limit),
            increment: sequence.increment,
            altered: altered.map(options),
            ordered_calls: 0,
        };
        self.position = Position::after(block.end);
        self.reached = first;
        Ok(block)
    }
}

impl Sequences {
    fn slot(&self, oid: Oid) -> Arc<Slot> {
        let mut blocks = self.blocks.lock();
        blocks.entry(oid).or_default().clone()
    }

    /// Forgets the block of a dropped sequence.
    pub(super) fn forget(&self, oid: Oid) {
        let mut blocks = self.blocks.lock();
        blocks.remove(&oid);
    }

    /// `nextval`. If the sequence is `pending`, its options count instead of the committed ones.
    pub(super) async fn next(
        &self,
        store: &dyn Store,
        sequence: &Sequence,
        seen: Version,
        pending: Option<Pending>,
        is_ordered: bool,
    ) -> SqlResult<Next> {
        let altered = pending.map(|_| sequence);
        let shared = self.slot(sequence.oid);
        let number = is_ordered.then(|| shared.ordered_calls.fetch_add(1, Ordering::SeqCst));
        let _waiting = is_ordered.then(|| shared.waiting.clone());
        let mut slot = shared.block.lock().await;
        if let Some(block) = &mut *slot
            && number.is_none_or(|number| number < block.ordered_calls)
            && block.last != block.end
            && block.version.generation >= seen.generation
            && block.version.epoch >= seen.epoch
            && block.altered == altered.map(options)
        {
            block.last += block.increment;
            return Ok(Next::Shared(block.last));
        }
        // Taken out first: a commit that fails or is cancelled may still have released it.
        let old = slot.take();
        let reserve = |record: &mut Record| {
            record.release(old);
            if pending == Some(Pending::Altered { may_go_back: true })
                && let Some(value) = record.step_back(sequence)?
            {
                return Ok((Next::Private(value), None));
            }
            let limit = match is_ordered {
                true => Arc::strong_count(&shared.waiting) - 1,
                false => usize::MAX,
            };
            let block = Block {
                ordered_calls: shared.ordered_calls.load(Ordering::SeqCst),
                ..record.reserve(altered, limit)?
            };
            Ok((Next::Shared(block.last), Some(block)))
        };
        let (next, block) = Record::change(store, sequence, reserve).await?;
        *slot = block;
        Ok(next)
    }

    /// `setval`
    pub(super) async fn set(
        &self,
        store: &dyn Store,
        sequence: &Sequence,
        position: Position,
    ) -> SqlResult<()> {
        let slot = self.slot(sequence.oid);
        let mut slot = slot.block.lock().await;
        *slot = None;
        let set = |record: &mut Record| {
            record.set(position);
            Ok(())
        };
        Record::change(store, sequence, set).await
    }

    /// Stores the position without the unused values of this process. Returns a value that the
    /// sequence has certainly reached.
    pub(super) async fn flush(&self, store: &dyn Store, sequence: &Sequence) -> SqlResult<i64> {
        let slot = self.slot(sequence.oid);
        let mut slot = slot.block.lock().await;
        let old = slot.take();
        let release = |record: &mut Record| {
            record.release(old);
            Ok(record.reached)
        };
        Record::change(store, sequence, release).await
    }

    /// A position that no value handed out anywhere is beyond. It is exact unless another process
    /// has the latest block. `None`: the sequence was dropped.
    pub(super) async fn position(&self, store: &dyn Store, oid: Oid) -> SqlResult<Option<Position>> {
        let slot = self.slot(oid);
        let slot = slot.block.lock().await;
        Ok(Record::read(store, oid).await?.map(|mut record| {
            record.release(*slot);
            record.position
        }))
    }
}
