//! The output of a program: entries, each with the lengths of its key and its value before them, in
//! four bytes each, little-endian.

use meridian_sql_types::encoding::row;
use meridian_sql_types::{Datum, SqlError, SqlResult};
use meridian_types::FoundRow;

use crate::expr::Row;

/// Appends an entry whose value `write` appends. If that fails, `out` stays as it was.
#[inline]
pub(super) fn append_entry(
    out: &mut Vec<u8>,
    key: &[u8],
    write: impl FnOnce(&mut Vec<u8>) -> SqlResult<()>,
) -> SqlResult<()> {
    let start = out.len();
    out.extend_from_slice(&[0; 8]);
    out.extend_from_slice(key);
    write(out).inspect_err(|_| out.truncate(start))?;
    let value = out.len() - start - 8 - key.len();
    let lengths = key.len() as u64 | (value as u64) << 32;
    out[start..start + 8].copy_from_slice(&lengths.to_le_bytes());
    Ok(())
}

/// Appends the keys and the aggregates of a group, as a row whose ids are their positions.
pub(super) fn append_group(out: &mut Vec<u8>, group: &[Datum]) -> SqlResult<()> {
    append_entry(out, &[], |out| {
        row::encode(&(0..).zip(group).collect::<Vec<_>>(), out);
        Ok(())
    })
}

/// The keys and the aggregates of a group, from the value of its entry. Enums have no labels.
pub fn decode_group(value: &[u8], width: usize) -> SqlResult<Row> {
    let mut group = vec![Datum::Null; width];
    let mut reader = row::Reader::new(value)?;
    while let Some(position) = reader.column() {
        reader.take_into(group.get_mut(position as usize).ok_or_else(malformed)?)?;
    }
    Ok(group)
}

/// The keys and values of an output.
pub struct Entries<'a>(pub &'a [u8]);

impl<'a> Entries<'a> {
    #[inline]
    fn take_entry(&mut self) -> Option<(&'a [u8], &'a [u8])> {
        let (key, rest) = std::mem::take(&mut self.0).split_first_chunk()?;
        let (value, rest) = rest.split_first_chunk()?;
        let (key, rest) = rest.split_at_checked(u32::from_le_bytes(*key) as usize)?;
        let (value, rest) = rest.split_at_checked(u32::from_le_bytes(*value) as usize)?;
        self.0 = rest;
        Some((key, value))
    }
}

impl<'a> Iterator for Entries<'a> {
    type Item = SqlResult<(&'a [u8], &'a [u8])>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        (!self.0.is_empty()).then(|| self.take_entry().ok_or_else(malformed))
    }
}

/// The items in the output of a [`meridian_types::RowLookup`], which has a format of its own.
#[inline]
pub fn found_rows(mut output: &[u8]) -> impl Iterator<Item = SqlResult<FoundRow<'_>>> {
    std::iter::from_fn(move || {
        (!output.is_empty()).then(|| FoundRow::take(&mut output).ok_or_else(malformed))
    })
}

fn malformed() -> SqlError {
    SqlError::internal("a storage node has returned a malformed output")
}
