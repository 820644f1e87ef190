//! Index lookup pushdown: a scan of a secondary index asks storage for the rows of its entries.
//!
//! The request travels as the scan's [program](crate::Program), so it is only an offer too. Nodes
//! before 0.1.23 take it for a program that they do not know, and return the entries alone.

use bytes::Bytes;

use crate::TableKey;

/// No other program begins with this byte.
const TAG: u8 = 1;

/// How the value of an index entry names its row, which is in the same table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowLookup {
    /// The number of the index that holds the rows.
    pub index: u32,
    /// Whether the primary key follows its length, in two bytes. Otherwise it is the whole value.
    pub has_included: bool,
}

impl RowLookup {
    /// The program of the scan.
    pub fn to_program(self) -> Bytes {
        let [a, b, c, d] = self.index.to_be_bytes();
        Bytes::copy_from_slice(&[TAG, u8::from(self.has_included), a, b, c, d])
    }

    /// `None`: it is another program.
    pub fn from_program(program: &[u8]) -> Option<Self> {
        match *program {
            [TAG, included @ (0 | 1), a, b, c, d] => Some(Self {
                index: u32::from_be_bytes([a, b, c, d]),
                has_included: included == 1,
            }),
            _ => None,
        }
    }

    /// Where the rows are for a scan that begins at this key. `None`: the key is in no table.
    pub fn row_keys(self, start: &[u8]) -> Option<RowKeys> {
        let table = TableKey::parse(start)?.table;
        Some(RowKeys {
            prefix: [table, &self.index.to_be_bytes()[..]].concat().into(),
            has_included: self.has_included,
        })
    }
}

/// Makes the keys of rows from the values of index entries.
#[derive(Clone, Debug, Default)]
pub struct RowKeys {
    /// The beginning of all these keys.
    pub prefix: Bytes,
    /// As in [`RowLookup`].
    pub has_included: bool,
}

impl RowKeys {
    /// What follows the prefix in the key of the row. `None`: the value is malformed.
    #[inline]
    pub fn primary_key<'v>(&self, value: &'v [u8]) -> Option<&'v [u8]> {
        if !self.has_included {
            return Some(value);
        }
        let (length, rest) = value.split_first_chunk()?;
        rest.get(..usize::from(u16::from_be_bytes(*length)))
    }
}

/// An item in the output of a lookup. Each field follows its length, in four bytes, little-endian.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoundRow<'a> {
    /// The key of the index entry.
    pub entry_key: &'a [u8],
    /// What follows the prefix in the key of the row.
    pub primary_key: &'a [u8],
    /// The row.
    pub row: &'a [u8],
}

impl<'a> FoundRow<'a> {
    /// Appends it to an output.
    #[inline]
    pub fn append(self, output: &mut Vec<u8>) {
        for field in [self.entry_key, self.primary_key, self.row] {
            output.extend_from_slice(&(field.len() as u32).to_le_bytes());
            output.extend_from_slice(field);
        }
    }

    /// Takes the first item of an output. `None`: it is empty or malformed.
    #[inline]
    pub fn take(output: &mut &'a [u8]) -> Option<Self> {
        Some(Self {
            entry_key: take_field(output)?,
            primary_key: take_field(output)?,
            row: take_field(output)?,
        })
    }
}

#[inline]
fn take_field<'a>(output: &mut &'a [u8]) -> Option<&'a [u8]> {
    let all: &'a [u8] = output;
    let (length, rest) = all.split_first_chunk()?;
    let (field, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
    *output = rest;
    Some(field)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_formats_of_a_lookup_stay_as_released() {
        let program = [1, 1, 0, 0, 0, 2];
        let lookup = RowLookup::from_program(&program).unwrap();
        assert_eq!(lookup.to_program()[..], program);
        let keys = lookup.row_keys(b"\xffSt\0\0\0\x07\0\0\0\x03k").unwrap();
        assert_eq!(&keys.prefix[..], b"\xffSt\0\0\0\x07\0\0\0\x02");
        assert_eq!(keys.primary_key(b"\0\x01pi"), Some(&b"p"[..]));
        assert_eq!(keys.primary_key(b"\0\x03pi"), None);

        let output = b"\x01\0\0\0e\x01\0\0\0p\x01\0\0\0r";
        let found = FoundRow::take(&mut &output[..]).unwrap();
        assert_eq!([found.entry_key, found.primary_key, found.row].concat(), b"epr");
        assert_eq!(FoundRow::take(&mut &output[..14]), None);
    }
}
