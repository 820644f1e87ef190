//! Rows whose large values are stored out of line, as with PostgreSQL's TOAST.
//!
//! Such a row begins with a value of the kind 27 in the column 0, and goes on like any other row,
//! without the large columns. So its first byte tells it from others, and releases that do not know
//! the kind refuse it. That value is a length, and for each large column in ascending order:
//!
//! | field | bytes |
//! |---|---|
//! | the id of the column | unsigned |
//! | the kind of its value | 1 |
//! | the id of the value | 16 |
//! | the length of what would follow the value's length in a row | unsigned |
//! | the CRC-32C of that | 4 |
//!
//! That content is cut into chunks of [`CHUNK_BYTES`]. From cluster version 14 on, a chunk may be
//! stored as a block of LZ4, which is told by being shorter than its part of the content.

use std::borrow::Cow;
use std::iter::Peekable;
use std::vec::IntoIter;

use super::integer::{append_unsigned, take_unsigned};
use super::{KINDS, Reader, after_value, append_bytes, append_part, damaged, take_fixed, take_part};
use crate::{Datum, SqlError, SqlResult};

/// Part of the stored format: the number of a value's chunks follows from its length.
pub const CHUNK_BYTES: usize = 256 << 10;
const REFERENCES: u8 = 27;
const TEXT: u8 = 10;
/// A placeholder for a value that was not read. Only errors show it.
const UNREAD: &[u8] = b"...";

/// The pointer to an out-of-line value, as a row holds it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reference {
    /// The id of its column.
    pub column: u32,
    /// Its kind, as in a row.
    pub kind: u8,
    /// Names its chunks. No other value has it.
    pub id: [u8; 16],
    /// Of all its chunks, before compression.
    pub length: usize,
    /// Their CRC-32C.
    pub checksum: u32,
}

impl Reference {
    /// The numbers of its chunks, with their lengths before compression.
    pub fn chunks(&self) -> impl Iterator<Item = (u32, usize)> + use<> {
        let length = self.length;
        let starts = (0..length).step_by(CHUNK_BYTES);
        (0..).zip(starts.map(move |start| CHUNK_BYTES.min(length - start)))
    }

    /// The content of a value, if it has the kind and the length of this one.
    pub fn similar_content<'a>(&self, value: &'a Datum) -> Option<Cow<'a, [u8]>> {
        let content = match value {
            _ if super::kind(value) != self.kind => return None,
            Datum::Text(text) | Datum::Json(text) => Cow::Borrowed(text.as_bytes()),
            Datum::Bytea(bytes) => Cow::Borrowed(&bytes[..]),
            _ => {
                let mut encoded = Vec::new();
                super::append_value(value, &mut encoded);
                let header = encoded.len() - take_part(&mut encoded.as_slice()).ok()?.len();
                encoded.drain(..header);
                Cow::Owned(encoded)
            }
        };
        (content.len() == self.length).then_some(content)
    }
}

/// The compressed form of a chunk, if it saves more than an eighth.
pub fn compressed(chunk: &[u8]) -> Option<Vec<u8>> {
    let block = lz4_flex::block::compress(chunk);
    (block.len() < chunk.len() - chunk.len() / 8).then_some(block)
}

/// Appends the content of a stored chunk, which has this length. `None`: it is damaged.
pub fn append_chunk(stored: &[u8], length: usize, out: &mut Vec<u8>) -> Option<()> {
    if stored.len() == length {
        out.extend_from_slice(stored);
        return Some(());
    }
    let start = out.len();
    out.resize(start + length, 0);
    let written = lz4_flex::block::decompress_into(stored, &mut out[start..]).ok()?;
    (written == length).then_some(())
}

/// A value within a row, not decoded.
#[derive(Clone, Copy, Debug)]
pub struct Cell<'a> {
    /// The id of its column.
    pub column: u32,
    /// Its kind.
    pub kind: u8,
    bytes: &'a [u8],
}

impl<'a> Cell<'a> {
    /// What follows its length. `None`: its kind has no length, so it stays inline.
    pub fn content(&self) -> Option<&'a [u8]> {
        let has_length = matches!(self.kind, 8 | 10 | 11 | 19 | 20 | 23..=26);
        take_part(&mut { self.bytes }).ok().filter(|_| has_length)
    }
}

/// Whether a row has large values.
#[inline]
pub fn has_references(row: &[u8]) -> bool {
    row.first() == Some(&REFERENCES)
}

/// The large values of a row, and a row with its other ones.
pub fn split(row: &[u8]) -> SqlResult<(Vec<Reference>, &[u8])> {
    let Some(mut rest) = row.strip_prefix(&[REFERENCES]) else {
        return Ok((Vec::new(), row));
    };
    let (mut part, mut references) = (take_part(&mut rest)?, Vec::new());
    while !part.is_empty() {
        references.push(Reference {
            column: take_unsigned(&mut part)?.try_into().map_err(|_| damaged())?,
            kind: u8::from_le_bytes(take_fixed(&mut part)?),
            id: take_fixed(&mut part)?,
            length: take_unsigned(&mut part)?.try_into().map_err(|_| damaged())?,
            checksum: u32::from_le_bytes(take_fixed(&mut part)?),
        });
    }
    Ok((references, rest))
}

/// A row without its large values. Fails if one of these is needed.
#[cold]
pub fn small_values(row: &[u8], is_needed: impl Fn(u32) -> bool) -> SqlResult<&[u8]> {
    let (references, rest) = split(row)?;
    match references.iter().any(|large| is_needed(large.column)) {
        true => Err(SqlError::internal("a large value is used without being read")),
        false => Ok(rest),
    }
}

/// The values of a row that has no large ones.
pub fn cells(row: &[u8]) -> SqlResult<Vec<Cell<'_>>> {
    let (mut reader, mut cells) = (Reader::new(row)?, Vec::new());
    while let Some((column, kind)) = reader.next {
        let rest = after_value(kind, reader.bytes).ok_or_else(damaged)?;
        let (bytes, _) = reader.bytes.split_at(reader.bytes.len() - rest.len());
        cells.push(Cell { column, kind, bytes });
        reader.skip()?;
    }
    Ok(cells)
}

/// Writes a row from values in ascending order of their columns.
pub struct Builder {
    row: Vec<u8>,
    previous: u32,
}

impl Builder {
    /// For a row with these large values, and with about so many bytes of others.
    pub fn new(references: &[Reference], capacity: usize) -> Self {
        let mut row = Vec::with_capacity(capacity);
        if !references.is_empty() {
            row.push(REFERENCES);
            append_part(&mut row, |out| {
                for large in references {
                    append_unsigned(large.column.into(), out);
                    out.push(large.kind);
                    out.extend(large.id);
                    append_unsigned(large.length as u64, out);
                    out.extend(large.checksum.to_le_bytes());
                }
            });
        }
        Self { row, previous: 0 }
    }

    /// For a row without large values, which it appends to a buffer.
    pub fn in_buffer(row: Vec<u8>) -> Self {
        Self { row, previous: 0 }
    }

    #[inline]
    fn header(&mut self, column: u32, kind: u8) {
        let distance = column.wrapping_sub(std::mem::replace(&mut self.previous, column));
        append_unsigned(u64::from(distance) * KINDS + u64::from(kind), &mut self.row);
    }

    /// Adds a value of another row.
    pub fn add(&mut self, cell: &Cell<'_>) {
        self.header(cell.column, cell.kind);
        self.row.extend_from_slice(cell.bytes);
    }

    /// Adds what another row has in this column, undecoded. `false`: that is NULL.
    #[inline]
    pub fn add_from(&mut self, column: u32, other: &mut Reader<'_>) -> SqlResult<bool> {
        other.skip_to(column)?;
        let Some((_, kind)) = other.next.filter(|(next, _)| *next == column) else {
            return Ok(false);
        };
        let from = other.bytes;
        other.bytes = after_value(kind, from).ok_or_else(damaged)?;
        self.header(column, kind);
        self.row
            .extend_from_slice(&from[..from.len() - other.bytes.len()]);
        other.advance(column).map(|()| true)
    }

    /// Adds a value. `false`: it is NULL.
    #[inline]
    pub fn add_value(&mut self, column: u32, value: &Datum) -> bool {
        if value.is_null() {
            return false;
        }
        self.header(column, super::kind(value));
        super::append_value(value, &mut self.row);
        true
    }

    /// Begins a large value, whose chunks must be appended to the result.
    fn add_large(&mut self, large: &Reference) -> &mut Vec<u8> {
        self.header(large.column, large.kind);
        append_unsigned(large.length as u64, &mut self.row);
        &mut self.row
    }

    /// Adds a short text for a large value of which only the presence matters.
    fn add_unread(&mut self, large: &Reference) {
        self.header(large.column, TEXT);
        append_bytes(UNREAD, &mut self.row);
    }

    /// The row.
    pub fn finish(self) -> Vec<u8> {
        self.row
    }
}

/// Makes a plain row of a stored one.
pub struct Assembly<'a> {
    row: Builder,
    large: IntoIter<Reference>,
    small: Peekable<IntoIter<Cell<'a>>>,
}

impl<'a> Assembly<'a> {
    /// For a result of about so many bytes.
    pub fn new(stored: &'a [u8], capacity: usize) -> SqlResult<Self> {
        let (large, small) = split(stored)?;
        Ok(Self {
            row: Builder::new(&[], capacity),
            large: large.into_iter(),
            small: cells(small)?.into_iter().peekable(),
        })
    }

    /// The next large value that is read, and where its chunks must be appended. The others get
    /// placeholders.
    pub fn next_value(&mut self, is_read: impl Fn(u32) -> bool) -> Option<(Reference, &mut Vec<u8>)> {
        loop {
            let large = self.large.next()?;
            while let Some(cell) = self.small.next_if(|cell| cell.column < large.column) {
                self.row.add(&cell);
            }
            if is_read(large.column) {
                return Some((large, self.row.add_large(&large)));
            }
            self.row.add_unread(&large);
        }
    }

    /// The row, once there is no next value.
    pub fn finish(self) -> Vec<u8> {
        let Self { mut row, small, .. } = self;
        small.for_each(|cell| row.add(&cell));
        row.finish()
    }
}

#[cfg(test)]
mod tests {
    use super::super::{copy_columns, decode, encode};
    use super::*;

    #[test]
    fn chunks_of_release_0_1_28_are_read() {
        let (block, mut out) = (b"\x2fab\x02\x00\x01\x60ending", Vec::new());
        append_chunk(block, 28, &mut out).unwrap();
        append_chunk(b"plain", 5, &mut out).unwrap();
        assert_eq!(out, format!("{}endingplain", "ab".repeat(11)).into_bytes());
        for length in [5, 27, 29] {
            assert_eq!(append_chunk(block, length, &mut out), None);
        }
        assert_eq!(compressed(b"nothing repeats"), None);
    }

    #[test]
    fn a_row_of_release_0_1_28_is_joined_with_its_compressed_value() {
        let stored = b"\x1b\x17\x02\x0asixteen byte id.\x1c\xb8\xde\x64\xda\x24\x0e\x42";
        let mut row = Assembly::new(stored, 0).unwrap();
        let (large, out) = row.next_value(|_| true).unwrap();
        assert_eq!((&large.id, large.checksum), (b"sixteen byte id.", 0xda64_deb8));
        assert_eq!(large.chunks().collect::<Vec<_>>(), [(0, 28)]);
        append_chunk(b"\x2fab\x02\x00\x01\x60ending", large.length, out).unwrap();
        assert!(row.next_value(|_| true).is_none());

        let (mut plain, body) = (Vec::new(), Datum::text("ab".repeat(11) + "ending"));
        encode(
            &[(1, &Datum::Int4(7)), (2, &body), (3, &Datum::Bool(true))],
            &mut plain,
        );
        assert_eq!(row.finish(), plain);
    }

    #[test]
    fn a_value_leaves_its_row_and_returns() {
        let (mut whole, body) = (Vec::new(), Datum::text("x".repeat(300)));
        encode(
            &[(1, &Datum::Int4(7)), (5, &body), (9, &Datum::Bool(true))],
            &mut whole,
        );
        let [first, moved, last] = cells(&whole).unwrap()[..] else {
            panic!("three cells");
        };
        assert_eq!(first.content(), None);
        let large = Reference {
            column: 5,
            kind: moved.kind,
            id: [3; 16],
            length: 300,
            checksum: 0xfeed,
        };
        let mut builder = Builder::new(&[large], 0);
        [first, last].iter().for_each(|cell| builder.add(cell));
        let stored = builder.finish();
        assert!(has_references(&stored) && !has_references(&whole));
        assert_eq!(split(&stored).unwrap().0, [large]);

        // No reader takes the value for NULL.
        assert!(decode(&stored).is_err());
        assert!(copy_columns(&stored, &[0, 5], &mut Vec::new()).is_err());
        let mut others = Vec::new();
        copy_columns(&stored, &[0, 1, 9], &mut others).unwrap();
        assert_eq!(others, split(&stored).unwrap().1);

        let mut builder = Builder::new(&[], 0);
        builder.add(&first);
        builder.add_large(&large).extend(moved.content().unwrap());
        builder.add(&last);
        assert_eq!(builder.finish(), whole);
    }
}
