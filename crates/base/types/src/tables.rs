//! The keys under which the SQL engine keeps its tables, as far as the store has to know them.

mod mirror;

use std::fmt;

use crate::{Key, KeyRange};

pub use mirror::{KnownKeys, Mirror};

/// All keys with this prefix belong to SQL, once it has been used.
pub const TABLES_PREFIX: &[u8] = b"\xffS";

/// The catalog version of the first database, which exists once that database has an object.
pub const TABLES_CATALOG: &[u8] = b"\xffSc";

/// One of these exists once SQL has created an object: the counter of `CREATE DATABASE`, or
/// [`TABLES_CATALOG`]. Before, programs may use the prefix like any other.
pub const TABLES_MARKERS: [&[u8]; 2] = [b"\xffSb", TABLES_CATALOG];

/// What follows the beginning of a table in its fence.
const FENCE: &[u8] = &[0, 0];
/// The same in the markers of shared row locks, before the primary key.
const MARKERS: &[u8] = b"\0\0\0\0s";
/// The same in guard keys.
const GUARDS: &[u8] = b"\0\0\0\0g";
/// The same in the keys of its first index. All control keys lie before.
pub(crate) const FIRST_INDEX: &[u8] = &[0, 0, 0, 1];
/// Numbers from here on name no database.
const NO_DATABASE: u32 = u32::MAX - 1;

/// Whether a key belongs to SQL.
#[inline]
pub fn is_table_key(key: &[u8]) -> bool {
    key.starts_with(TABLES_PREFIX)
}

/// A key, or a border between keys, within one table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TableKey<'a> {
    /// The number of the database; 0 for the first one.
    pub database: u32,
    /// The number under which the table is stored there.
    pub storage: u32,
    /// The beginning of all keys of the table, which is also its version key.
    pub table: &'a [u8],
    /// What follows that.
    pub rest: &'a [u8],
}

fn take_number(bytes: &[u8]) -> Option<(u32, &[u8])> {
    let (number, rest) = bytes.split_first_chunk()?;
    Some((u32::from_be_bytes(*number), rest))
}

impl<'a> TableKey<'a> {
    /// `None` if the key is in no table.
    #[inline]
    pub fn parse(key: &'a [u8]) -> Option<Self> {
        let rest = key.strip_prefix(TABLES_PREFIX)?;
        let (database, rest) = match rest.strip_prefix(b"d") {
            Some(rest) => take_number(rest).filter(|(number, _)| (1..NO_DATABASE).contains(number))?,
            None => (0, rest),
        };
        let (storage, rest) = take_number(rest.strip_prefix(b"t")?)?;
        Some(Self {
            database,
            storage,
            table: &key[..key.len() - rest.len()],
            rest,
        })
    }

    /// The number of the index, and the encoded columns. No real index has the number 0.
    pub fn index(&self) -> Option<(u32, &'a [u8])> {
        take_number(self.rest)
    }

    /// Whether it is a *control key*, which writers check besides their rows: the version of the
    /// table, its fence, or a marker of a shared row lock.
    pub fn is_control(&self) -> bool {
        self.rest.is_empty() || self.rest == FENCE || self.rest.starts_with(MARKERS)
    }

    /// How many bytes it shares with all keys of its index, or with all guard keys of its table.
    /// `None` if it is among neither.
    pub fn section_len(&self) -> Option<usize> {
        let shared = match self.index()? {
            (0, _) => self.rest.starts_with(GUARDS).then_some(GUARDS)?,
            _ => FIRST_INDEX,
        };
        Some(self.table.len() + shared.len())
    }

    /// The guard keys and the indexes of its table: the keys that ranges can share by stripes.
    pub fn striped_keys(&self) -> [KeyRange; 2] {
        let key = |rest: &[u8]| Key::from([self.table, rest].concat());
        let indexes = KeyRange {
            start: key(FIRST_INDEX),
            end: key(&[]).prefix_end(),
        };
        [KeyRange::prefix(key(GUARDS)), indexes]
    }
}

/// Whether these keys are outside of SQL, or some of the [`TableKey::striped_keys`] of a table.
pub(crate) fn may_be_striped(keys: &KeyRange) -> bool {
    let table = TableKey::parse(keys.start.as_ref());
    table.is_some_and(|table| table.striped_keys().iter().any(|all| all.includes(keys)))
        || !keys.overlaps(&KeyRange::prefix(TABLES_PREFIX.into()))
}

/// Displays a key where the names of tables are not known: with the numbers of its table and index
/// if it has any. The text is printable ASCII.
#[derive(Clone, Copy, Debug)]
pub struct NumberedKey<'a>(pub &'a [u8]);

impl fmt::Display for NumberedKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some(key) = TableKey::parse(self.0) else {
            return write!(f, "{}", self.0.escape_ascii());
        };
        if key.database > 0 {
            write!(f, "database {} ", key.database)?;
        }
        write!(f, "table {}", key.storage)?;
        let mut rest = key.rest;
        if let Some((index, columns)) = key.index() {
            write!(f, " index {index}")?;
            rest = columns;
        }
        match rest.is_empty() {
            true => Ok(()),
            false => write!(f, " key {}", rest.escape_ascii()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_shown_with_the_numbers_of_their_tables() {
        let shown = |key: &[u8]| NumberedKey(key).to_string();
        assert_eq!(shown(b"plain\n"), "plain\\n");
        assert_eq!(shown(b"\xffSt\0\0\x40"), "\\xffSt\\x00\\x00@");
        assert_eq!(shown(b"\xffSt\0\0\x40\0"), "table 16384");
        assert_eq!(
            shown(b"\xffSd\0\0\0\x02t\0\0\x40\0\0\0\0\x01a\x1b"),
            "database 2 table 16384 index 1 key a\\x1b"
        );
        assert_eq!(TableKey::parse(b"\xffSd\xff\xff\xff\xfftester"), None, "a role");
    }
}
