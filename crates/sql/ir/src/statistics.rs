//! What a sample says about a table. The optimizer estimates cardinalities from it.

use std::collections::BTreeMap;
use std::ops::{Add, Sub};

use meridian_sql_types::Datum;

/// The statistics of a table. Columns and indexes that are newer than the sample have none.
#[derive(Clone, Debug, Default)]
pub struct TableStatistics {
    /// How many rows it has.
    pub rows: f64,
    /// The average size of a stored row.
    pub row_bytes: f64,
    /// By the id of the column.
    pub columns: BTreeMap<u32, ColumnStatistics>,
    /// By the id of the index.
    pub indexes: BTreeMap<u32, IndexStatistics>,
}

/// The distribution of the values of a column or an expression.
#[derive(Clone, Debug, Default)]
pub struct ColumnStatistics {
    /// The fraction of the rows in which it is NULL.
    pub null_fraction: f64,
    /// The average size of the other values, in bytes.
    pub width: f64,
    /// How many distinct values the whole table has, without NULL.
    pub distinct: f64,
    /// The most common values, each with its fraction of all rows, the most common first.
    pub common: Vec<(Datum, f64)>,
    /// An equi-depth histogram: ascending bounds that divide the other values into buckets of equal
    /// size. The first is the least value, and the last the greatest. Empty if there are too few,
    /// or they have no order.
    pub histogram: Vec<Datum>,
}

impl ColumnStatistics {
    /// Whether further rows probably bring further values, if these are those of so many rows.
    pub fn grows_with(&self, rows: f64) -> bool {
        rows > 0.0 && self.distinct > 0.1 * rows
    }
}

/// What the columns of a table do not say about an index.
#[derive(Clone, Debug, Default)]
pub struct IndexStatistics {
    /// The fraction of the table's rows that it has: 1 unless it is partial.
    pub fraction: f64,
    /// By the position of an expression among its keys.
    pub expressions: BTreeMap<usize, ColumnStatistics>,
}

/// How the rows of a table have changed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Changes {
    /// Inserted rows minus deleted ones.
    pub added: i64,
    /// Inserted, updated and deleted rows.
    pub changed: i64,
}

impl Add for Changes {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            added: self.added.saturating_add(other.added),
            changed: self.changed.saturating_add(other.changed),
        }
    }
}

impl Sub for Changes {
    type Output = Self;

    fn sub(self, other: Self) -> Self {
        Self {
            added: self.added.saturating_sub(other.added),
            changed: self.changed.saturating_sub(other.changed),
        }
    }
}
