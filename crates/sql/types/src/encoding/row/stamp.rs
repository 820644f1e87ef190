//! The stamp of a row: the number of the transaction that has written it.
//!
//! It is a value of four bytes in the column 0, before all columns of the table. If that column
//! also says which columns the row knows, the stamp comes second. Readers of columns skip both.

use super::{Reader, large, take_fixed};
use crate::{Datum, SqlResult};

/// The kind of `real`, the only one with exactly four bytes. It is also the whole header.
pub(super) const KIND: u8 = 6;
/// What a stamp adds to its row.
pub const BYTES: usize = 5;

/// The value that the column 0 gets.
pub fn value(stamp: u32) -> Datum {
    Datum::Float4(f32::from_bits(stamp))
}

/// The stamp of a stored row, if it has one.
pub fn read(mut row: &[u8]) -> SqlResult<Option<u32>> {
    if large::has_references(row) {
        row = large::split(row)?.1;
    }
    let mut reader = Reader::new(row)?;
    while let Some((0, kind)) = reader.next {
        if kind == KIND {
            return take_fixed(&mut reader.bytes).map(u32::from_le_bytes).map(Some);
        }
        reader.skip()?;
    }
    Ok(None)
}

/// Gives a stamp to a row that has neither one nor large values.
pub fn insert(row: &mut Vec<u8>, stamp: u32) {
    let start = super::bytes_around(row, 0).map_or(0, |(_, after)| row.len() - after);
    row.splice(start..start, [KIND].into_iter().chain(stamp.to_le_bytes()));
}
