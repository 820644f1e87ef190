//! A run of reserved values, and what reserving and releasing it does to the stored state.

use super::demand::MIN_BLOCK;
use super::position::{Position, end_of_block};
use super::record::Record;
use meridian_sql_ir::catalog::Sequence;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::Refusal;

/// What a statement has found out about a sequence. Both numbers only grow, and a block from before
/// either is void.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Version {
    /// Of the committed descriptor.
    pub(super) generation: u32,
    pub(super) epoch: u64,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Block {
    pub(super) version: Version,
    /// The value before the next one.
    pub(super) last: i64,
    /// Whether `last` was handed out from this block.
    is_begun: bool,
    /// The last reserved value. The block is used up when `last` has reached it.
    end: i64,
    increment: i64,
    /// With so many values left, the next block is reserved. `None`: only when it is needed.
    low_water: Option<u64>,
    /// The options of an uncommitted ALTER SEQUENCE, if it was reserved with those.
    altered: Option<Options>,
    /// The ordered calls with lower numbers began before it was reserved.
    pub(super) ordered_calls: u64,
}

/// Increment, minimum, maximum, and CYCLE.
type Options = (i64, i64, i64, bool);

fn options(sequence: &Sequence) -> Options {
    (sequence.increment, sequence.min, sequence.max, sequence.cycles)
}

impl Block {
    /// How many values are unused.
    pub(super) fn left(&self) -> u64 {
        self.end.abs_diff(self.last) / self.increment.unsigned_abs().max(1)
    }

    /// Whether the block has a value for a statement that has seen this version.
    pub(super) fn serves(&self, seen: Version, altered: Option<&Sequence>) -> bool {
        self.last != self.end
            && self.version.generation >= seen.generation
            && self.version.epoch >= seen.epoch
            && self.altered == altered.map(options)
    }

    /// Hands out the next value, which must exist.
    pub(super) fn advance(&mut self) -> i64 {
        self.last += self.increment;
        self.is_begun = true;
        self.last
    }

    /// Whether it is time to reserve the next block. Says so once.
    pub(super) fn take_low_water(&mut self) -> bool {
        let left = self.left();
        self.low_water.take_if(|mark| left <= *mark).is_some()
    }

    /// Keeps at most so many values, and returns the others.
    pub(super) fn split_off(&mut self, kept: u64) -> Self {
        let cut = i128::from(self.last) + i128::from(kept.min(self.left())) * i128::from(self.increment);
        let rest = Self {
            last: i64::try_from(cut).unwrap_or(self.end),
            is_begun: false,
            ..*self
        };
        (self.end, self.low_water) = (rest.last, None);
        rest
    }
}

impl Record {
    pub(super) fn version(&self) -> Version {
        Version {
            generation: self.sequence.generation,
            epoch: self.epoch,
        }
    }

    /// Takes back the unused values of blocks, given newest first, unless another block was
    /// reserved after them.
    pub(super) fn release(&mut self, blocks: [Option<Block>; 2]) {
        for block in blocks.into_iter().flatten() {
            if block.version.epoch == self.epoch && Position::after(block.end) == self.position {
                self.position = Position::after(block.last);
                if block.is_begun {
                    self.reached = block.last;
                }
            }
        }
    }

    /// The next value with these options, if it wraps around or reverses the committed direction.
    pub(super) fn step_back(&self, altered: &Sequence) -> SqlResult<Option<i64>> {
        let next = self.position.next(altered)?;
        let is_reversed = (altered.increment > 0) != (self.sequence.increment > 0);
        let is_ahead = next.cmp(&self.position.value) == altered.increment.cmp(&0);
        Ok((is_reversed || self.position.is_called && !is_ahead).then_some(next))
    }

    /// Reserves a block of at most `size` values, and hands out the first.
    pub(super) fn reserve(&mut self, altered: Option<&Sequence>, size: u64) -> SqlResult<Block> {
        let sequence = altered.unwrap_or(&self.sequence);
        let first = self.position.next(sequence)?;
        let mut block = Block {
            version: self.version(),
            last: first,
            is_begun: true,
            // After the commit or rollback of ALTER SEQUENCE, the next reservation releases it.
            end: end_of_block(sequence, first, size),
            increment: sequence.increment,
            low_water: None,
            altered: altered.map(options),
            ordered_calls: 0,
        };
        // A sequence near its end has no values to spare.
        block.low_water = (block.left() >= MIN_BLOCK - 1).then_some(block.left() / 2);
        self.position = Position::after(block.end);
        self.reached = first;
        Ok(block)
    }

    /// Reserves the block that follows `current`, and hands out nothing. Only a caller may take the
    /// first value after `setval`, a restart or a wraparound, so it fails then.
    pub(super) fn reserve_ahead(&mut self, current: &Block, size: u64) -> SqlResult<Block> {
        let before = self.position;
        let block = self.reserve(None, size)?;
        if block.version != current.version || before.value.checked_add(block.increment) != Some(block.last) {
            return Err(Refusal::Outdated.with_message("the sequence was changed, or has reached its end"));
        }
        self.reached = current.last;
        Ok(Block {
            last: before.value,
            is_begun: false,
            ..block
        })
    }
}
