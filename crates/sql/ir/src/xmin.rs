//! The system column `xmin`, which tells the versions of a row apart.
//!
//! The timestamp of a commit cannot serve: its writer does not know it yet, and locks and folds
//! write rows again. So `xmin` follows from the stored bytes alone:
//!
//! | the row | its `xmin` |
//! |---|---|
//! | has a [`stamp`] | that stamp |
//! | has none: it is older than cluster version 21, or comes from a rewrite or an addition | a digest of its bytes and its table's storage id |
//!
//! So whoever changes a value changes `xmin`, even if it knows nothing of stamps.
//!
//! A scan that needs it reads a copy of the descriptor with one more column.

use meridian_sql_functions::index_terms::digest;
use meridian_sql_types::encoding::row::stamp;
use meridian_sql_types::{Oid, SqlResult};

use crate::catalog::{Column, Table};
use crate::plan::TableScan;

/// The id of that column. No table has so many.
pub const COLUMN: u32 = u32::MAX - 1;
/// The least value. PostgreSQL reserves the lower ones.
pub const FIRST: u32 = 3;
/// How many values there are. They fit `integer`, the only number that `xid` can be compared with.
pub const VALUES: u32 = (1 << 31) - FIRST;

/// The value for any number. Consecutive numbers have consecutive values, until these wrap around.
pub fn of_number(number: u64) -> u32 {
    FIRST + (number % u64::from(VALUES)) as u32
}

/// The value for some bytes. Clients keep it, so it must not change between releases.
pub fn of_bytes(bytes: &[u8], salt: u32) -> u32 {
    let first = digest(bytes).first_chunk().copied().unwrap_or_default();
    of_number(u64::from_le_bytes(first) ^ u64::from(salt))
}

/// The value for a stored row of the table with this storage id.
pub fn of_row(stored: &[u8], storage: u32) -> SqlResult<u32> {
    Ok(stamp::read(stored)?.unwrap_or_else(|| of_bytes(stored, storage)))
}

/// Lets a row whose large values were loaded keep the `xmin` of its stored form.
pub fn keep(table: &Table, stored: &[u8], loaded: &mut Vec<u8>) -> SqlResult<()> {
    if table.xmin_position().is_some() && stamp::read(stored)?.is_none() {
        stamp::insert(loaded, of_bytes(stored, table.storage));
    }
    Ok(())
}

impl Table {
    /// The descriptor for a scan that also returns `xmin`.
    #[must_use]
    pub fn with_xmin(&self) -> Self {
        let mut table = self.clone();
        table
            .columns
            .push(Column::new(COLUMN, "xmin".to_owned(), Oid::XID.into()));
        table
    }

    /// The descriptor of the table itself.
    #[must_use]
    pub fn without_xmin(&self) -> Self {
        let mut table = self.clone();
        table.columns.pop_if(|column| column.id == COLUMN);
        table
    }

    /// The position of `xmin`, if this is such a descriptor.
    pub fn xmin_position(&self) -> Option<usize> {
        let last = self.columns.last().filter(|column| column.id == COLUMN);
        last.map(|_| self.columns.len() - 1)
    }
}

impl TableScan {
    /// Whether it decodes `xmin`, and so needs whole rows as they are stored.
    pub fn reads_xmin(&self) -> bool {
        let is_decoded = |at: usize| {
            self.projection
                .as_deref()
                .is_none_or(|all| all.get(at) == Some(&true))
        };
        self.table.xmin_position().is_some_and(is_decoded)
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::Datum;
    use meridian_sql_types::encoding::row;

    use super::*;

    #[test]
    fn rows_of_release_0_1_44_have_their_xmin() {
        let (plain, stamped) = (b"\x24\x0e", b"\x06\x39\x30\x00\x00\x24\x0e");
        assert_eq!(of_row(stamped, 16_384).unwrap(), 12_345);
        assert_eq!(of_row(plain, 16_384).unwrap(), 1_337_588_525);
        assert_ne!(of_row(plain, 16_385).unwrap(), 1_337_588_525);

        let mut columns = Vec::new();
        row::copy_columns(stamped, &[0, 1], &mut columns).unwrap();
        assert_eq!(columns, plain);
    }

    #[test]
    fn a_stamp_follows_the_number_of_known_columns() {
        let (known, value) = (Datum::Int8(2), Datum::Int4(7));
        let (mut inserted, mut encoded) = (Vec::new(), Vec::new());
        row::encode(&[(0, &known), (1, &value)], &mut inserted);
        stamp::insert(&mut inserted, 0x7f80_0001);
        row::encode(
            &[(0, &known), (0, &stamp::value(0x7f80_0001)), (1, &value)],
            &mut encoded,
        );
        assert_eq!(inserted, encoded);
        assert_eq!(stamp::read(&encoded).unwrap(), Some(0x7f80_0001));
    }
}
