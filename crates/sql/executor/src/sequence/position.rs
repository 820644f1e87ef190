//! Where a sequence stands, and which values follow.

use bytes::{Buf, BufMut};

use super::demand::MIN_BLOCK;
use meridian_sql_ir::catalog::Sequence;
use meridian_sql_types::{SqlError, SqlResult};

/// A block takes at most one of so many parts of the remaining values.
const PARTS: i128 = 64;
/// The same for a block that is larger than usual.
const PARTS_IF_GROWN: i128 = 1_024;

/// `last_value` and `is_called` of a sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub value: i64,
    /// Whether the next value follows this one instead of being the same.
    pub is_called: bool,
}

impl Position {
    /// The next value is this one.
    pub fn before(value: i64) -> Self {
        let is_called = false;
        Self { value, is_called }
    }

    /// The next value follows this one.
    pub(super) fn after(value: i64) -> Self {
        let is_called = true;
        Self { value, is_called }
    }

    /// The result of `nextval`.
    pub(super) fn next(self, sequence: &Sequence) -> SqlResult<i64> {
        if !self.is_called {
            return Ok(self.value);
        }
        let next = self.value.checked_add(sequence.increment);
        if let Some(next) = next.filter(|next| (sequence.min..=sequence.max).contains(next)) {
            return Ok(next);
        }
        let (first, which, last) = match sequence.increment > 0 {
            true => (sequence.min, "maximum", sequence.max),
            false => (sequence.max, "minimum", sequence.min),
        };
        if sequence.cycles {
            return Ok(first);
        }
        let name = &sequence.name;
        let what = format!("nextval: reached {which} value of sequence \"{name}\" ({last})");
        Err(SqlError::new("2200H", what))
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(9);
        bytes.put_i64(self.value);
        bytes.put_u8(self.is_called.into());
        bytes
    }

    pub(super) fn decode(bytes: &mut &[u8]) -> SqlResult<Self> {
        Ok(Self {
            value: bytes.try_get_i64().map_err(damaged)?,
            is_called: bytes.try_get_u8().map_err(damaged)? != 0,
        })
    }
}

pub(super) fn damaged(error: impl std::fmt::Display) -> SqlError {
    SqlError::internal(format!("the stored state of a sequence cannot be read: {error}"))
}

/// The size of a block unless demand asks for more.
pub(super) fn usual_block(sequence: &Sequence) -> u64 {
    MIN_BLOCK.max(sequence.cache.unsigned_abs())
}

/// The last value of a block that begins with `first`. Blocks shrink towards the end of the range,
/// or one process would exhaust a short sequence, or make it cycle, for the others. `limit`: how
/// many values it may hold.
pub(super) fn end_of_block(sequence: &Sequence, first: i64, limit: u64) -> i64 {
    let step = i128::from(sequence.increment);
    let bound = if step > 0 { sequence.max } else { sequence.min };
    let left = (i128::from(bound) - i128::from(first)) / step;
    let size = i128::from(usual_block(sequence))
        .max(left / PARTS_IF_GROWN)
        .min(i128::from(limit));
    let further = (left / PARTS).clamp(0, (size - 1).max(0));
    i64::try_from(i128::from(first) + further * step).unwrap_or(first)
}
