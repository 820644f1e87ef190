//! The order of rows by some of their columns.

use std::cmp::Ordering;

use meridian_sql_ir::expr::Row;
use meridian_sql_ir::plan::SortKey;
use meridian_sql_types::Datum;
use meridian_sql_types::memory::size;
use meridian_sql_types::types::{numeric, order};

/// A column to sort by.
#[derive(Clone, Copy)]
pub(super) struct SortColumn {
    position: usize,
    is_descending: bool,
    nulls_first: bool,
}

impl SortColumn {
    pub(super) fn new(key: &SortKey, position: usize) -> Self {
        Self {
            position,
            is_descending: key.is_descending,
            nulls_first: key.nulls_first,
        }
    }

    #[inline]
    pub(super) fn compare(self, a: &Datum, b: &Datum) -> Ordering {
        let found = match (a, b) {
            (Datum::Int4(a), Datum::Int4(b)) => a.cmp(b),
            (Datum::Null, _) | (_, Datum::Null) if self.nulls_first => return b.is_null().cmp(&a.is_null()),
            (Datum::Null, _) | (_, Datum::Null) => return a.is_null().cmp(&b.is_null()),
            (a, b) => order::compare(a, b),
        };
        if self.is_descending {
            found.reverse()
        } else {
            found
        }
    }
}

const SHORT_KEY_BYTES: usize = 256;

/// A row with an abbreviated first key, which decides most comparisons.
pub(super) struct Entry {
    /// 0 if there is none. Otherwise, different abbreviations are in the order of their rows.
    abbreviation: u64,
    pub(super) row: Row,
}

/// The columns to sort by.
pub(crate) struct Order(Vec<SortColumn>);

impl Order {
    /// The order of some keys, whose values rows have at these positions.
    pub(crate) fn of(keys: &[SortKey], positions: impl IntoIterator<Item = usize>) -> Self {
        Self(
            keys.iter()
                .zip(positions)
                .map(|(key, at)| SortColumn::new(key, at))
                .collect(),
        )
    }

    pub(crate) fn ascending(positions: impl IntoIterator<Item = usize>) -> Self {
        let column = |position| SortColumn {
            position,
            is_descending: false,
            nulls_first: false,
        };
        Self(positions.into_iter().map(column).collect())
    }

    /// This order, and another among its equal rows.
    pub(crate) fn then(mut self, other: Self) -> Self {
        self.0.extend(other.0);
        self
    }

    #[inline]
    pub(super) fn entry(&self, row: Row) -> Entry {
        let abbreviation = self.0.first().and_then(|first| {
            let bits = abbreviated(row.get(first.position)?)?;
            Some(if first.is_descending { !bits } else { bits })
        });
        Entry {
            abbreviation: abbreviation.unwrap_or(0),
            row,
        }
    }

    #[inline]
    pub(super) fn compare(&self, a: &Entry, b: &Entry) -> Ordering {
        match a.abbreviation != b.abbreviation && a.abbreviation != 0 && b.abbreviation != 0 {
            true => a.abbreviation.cmp(&b.abbreviation),
            false => self.compare_rows(&a.row, &b.row),
        }
    }

    /// The work of comparing a row, in rows with short keys.
    #[inline]
    pub(super) fn weight(&self, row: &[Datum]) -> usize {
        let keys = self.0.iter().filter_map(|column| row.get(column.position));
        1 + keys.map(size::heap).sum::<usize>() / SHORT_KEY_BYTES
    }

    pub(crate) fn compare_rows(&self, a: &[Datum], b: &[Datum]) -> Ordering {
        for column in &self.0 {
            if let (Some(a), Some(b)) = (a.get(column.position), b.get(column.position)) {
                let found = column.compare(a, b);
                if found.is_ne() {
                    return found;
                }
            }
        }
        Ordering::Equal
    }
}

/// A number that does not decrease as values of one type increase, and is the same for equal ones.
#[inline]
fn abbreviated(value: &Datum) -> Option<u64> {
    let integer = |number: i64| number.cast_unsigned() ^ (1 << 63);
    let float = |number: f64| {
        // The sum turns -0 into 0.
        let bits = (number + 0.0).to_bits();
        (!number.is_nan()).then_some(if number < 0.0 { !bits } else { bits | (1 << 63) })
    };
    let start = |bytes: &[u8]| {
        let mut first = [0; 8];
        first.iter_mut().zip(bytes).for_each(|(to, from)| *to = *from);
        u64::from_be_bytes(first)
    };
    Some(match value {
        Datum::Date(days) => integer((*days).into()),
        Datum::Time(micros) | Datum::Timestamp(micros) | Datum::TimestampTz(micros) => integer(*micros),
        Datum::Float4(number) => float((*number).into())?,
        Datum::Float8(number) => float(*number)?,
        Datum::Numeric(number) => float(numeric::Small::of(number)?.to_f64()?)?,
        Datum::Text(text) => start(text.as_bytes()),
        Datum::Bytea(bytes) => start(bytes),
        Datum::Uuid(bytes) => start(bytes),
        value => integer(value.as_int()?),
    })
}
