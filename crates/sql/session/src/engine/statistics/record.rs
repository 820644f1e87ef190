//! The stored form of statistics: two values, so that the small one can be read and changed often.
//!
//! Each is a byte with the number of the format, and a record in the encoding of rows:
//!
//! ```text
//! summary        (time, rows, bytes of a row, rows added since, rows changed since)
//! distributions  ((column…), (index…))
//! index          (id, fraction, (column…))
//! column         (id or position, null fraction, width, distinct, ((value, fraction)…), (bound…))
//! ```
//! A later version may append fields to each of them. What cannot be read counts as missing.
//! Both values lie beside the rows, so every release deletes them with the table.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_executor::add_labels;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::statistics::{Changes, ColumnStatistics, IndexStatistics, TableStatistics};
use meridian_sql_types::Datum::{self, Float8, Int8};
use meridian_sql_types::encoding::row;
use meridian_types::limits::MAX_VALUE_BYTES;

use super::distribution::evenly;

const FORMAT: u8 = 1;

/// The size of a table when it was sampled, and what has happened since.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Summary {
    /// When the sample was begun. Each sample of a table has a later time than the one before.
    pub time: i64,
    pub rows: f64,
    pub row_bytes: f64,
    /// What the processes have reported.
    pub since: Changes,
}

impl Summary {
    pub(super) fn encode(&self) -> Bytes {
        let Changes { added, changed } = self.since;
        let (rows, row_bytes) = (Float8(self.rows), Float8(self.row_bytes));
        encode(list([
            Int8(self.time),
            rows,
            row_bytes,
            Int8(added),
            Int8(changed),
        ]))
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let record = decode(bytes)?;
        let [time, rows, row_bytes, added, changed, ..] = fields(&record)? else {
            return None;
        };
        Some(Self {
            time: time.as_int()?,
            rows: amount(rows)?,
            row_bytes: amount(row_bytes)?,
            since: Changes {
                added: added.as_int()?,
                changed: changed.as_int()?,
            },
        })
    }

    /// Statistics without distributions.
    pub(super) fn statistics(&self) -> TableStatistics {
        TableStatistics {
            rows: self.rows,
            row_bytes: self.row_bytes,
            ..TableStatistics::default()
        }
    }
}

pub(super) fn encode_distributions(statistics: &TableStatistics) -> Bytes {
    let columns = statistics.columns.iter();
    let columns = columns.map(|(id, column)| encode_column((*id).into(), column));
    let indexes = statistics.indexes.iter().map(|(id, index)| {
        let keys = index.expressions.iter();
        let keys = keys.map(|(position, key)| encode_column(*position as i64, key));
        list([Int8((*id).into()), Float8(index.fraction), list(keys)])
    });
    encode(list([list(columns), list(indexes)]))
}

pub(super) fn decode_distributions(
    summary: &Summary,
    bytes: &[u8],
    catalog: &Catalog,
) -> Option<TableStatistics> {
    let record = decode(bytes)?;
    let [columns, indexes, ..] = fields(&record)? else {
        return None;
    };
    let indexes = fields(indexes)?.iter().map(|index| {
        let [id, fraction, keys, ..] = fields(index)? else {
            return None;
        };
        let index = IndexStatistics {
            fraction: amount(fraction)?.min(1.0),
            expressions: decode_columns(keys, catalog)?,
        };
        Some((id.as_int()?.try_into().ok()?, index))
    });
    Some(TableStatistics {
        columns: decode_columns(columns, catalog)?,
        indexes: indexes.collect::<Option<_>>()?,
        ..summary.statistics()
    })
}

/// Halves the longest lists of values until the distributions fit into a value of the store.
pub(super) fn make_fit(statistics: &mut TableStatistics) {
    let lengths = columns_mut(statistics).map(|column| column.common.len().max(column.histogram.len()));
    let mut limit = lengths.max().unwrap_or_default();
    while limit > 0 && encode_distributions(statistics).len() > MAX_VALUE_BYTES {
        limit /= 2;
        for column in columns_mut(statistics) {
            column.common.truncate(limit);
            let bounds = evenly(&column.histogram, limit.min(column.histogram.len()));
            column.histogram = bounds.cloned().collect();
        }
    }
}

/// The distributions of all columns and expressions.
pub(super) fn columns_mut(statistics: &mut TableStatistics) -> impl Iterator<Item = &mut ColumnStatistics> {
    let indexes = statistics.indexes.values_mut();
    let expressions = indexes.flat_map(|index| index.expressions.values_mut());
    statistics.columns.values_mut().chain(expressions)
}

fn encode_column(id: i64, column: &ColumnStatistics) -> Datum {
    let common = column.common.iter();
    list([
        Int8(id),
        Float8(column.null_fraction),
        Float8(column.width),
        Float8(column.distinct),
        list(common.map(|(value, fraction)| list([value.clone(), Float8(*fraction)]))),
        list(column.histogram.iter().cloned()),
    ])
}

fn decode_columns<Id: TryFrom<i64> + Ord>(
    columns: &Datum,
    catalog: &Catalog,
) -> Option<BTreeMap<Id, ColumnStatistics>> {
    let labelled = |value: &Datum| {
        let mut value = value.clone();
        add_labels(&mut value, catalog);
        value
    };
    let column = |column| {
        let [id, nulls, width, distinct, common, histogram, ..] = fields(column)? else {
            return None;
        };
        let common = fields(common)?.iter().map(|pair| match fields(pair)? {
            [value, fraction, ..] => Some((labelled(value), amount(fraction)?.min(1.0))),
            _ => None,
        });
        let statistics = ColumnStatistics {
            null_fraction: amount(nulls)?.min(1.0),
            width: amount(width)?,
            distinct: amount(distinct)?,
            common: common.collect::<Option<_>>()?,
            histogram: fields(histogram)?.iter().map(labelled).collect(),
        };
        Some((id.as_int()?.try_into().ok()?, statistics))
    };
    fields(columns)?.iter().map(column).collect()
}

fn list(values: impl IntoIterator<Item = Datum>) -> Datum {
    Datum::Record(values.into_iter().collect())
}

fn fields(list: &Datum) -> Option<&[Datum]> {
    match list {
        Datum::Record(fields) => Some(fields),
        _ => None,
    }
}

fn amount(value: &Datum) -> Option<f64> {
    match *value {
        Float8(amount) if amount.is_finite() && amount >= 0.0 => Some(amount),
        _ => None,
    }
}

fn encode(record: Datum) -> Bytes {
    let mut bytes = vec![FORMAT];
    row::encode(&[(0, &record)], &mut bytes);
    bytes.into()
}

fn decode(bytes: &[u8]) -> Option<Datum> {
    let (_, record) = row::decode(bytes.strip_prefix(&[FORMAT])?).ok()?.pop()?;
    Some(record)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Format 1 of [`SUMMARY`] and of [`statistics`], in hexadecimal. It must stay readable.
    const FIXTURE: &str = include_str!("../../../tests/formats/statistics-1.txt");
    const SUMMARY: Summary = Summary {
        time: 850_000_000_000_000,
        rows: 1_000.0,
        row_bytes: 24.5,
        since: Changes {
            added: -3,
            changed: 70,
        },
    };

    fn statistics(histogram: Vec<Datum>) -> TableStatistics {
        let column = ColumnStatistics {
            null_fraction: 0.25,
            width: 4.0,
            distinct: 12.0,
            common: vec![(Datum::text("often"), 0.5)],
            histogram,
        };
        let index = IndexStatistics {
            fraction: 0.125,
            expressions: [(1, column.clone())].into(),
        };
        TableStatistics {
            columns: [(2, column)].into(),
            indexes: [(3, index)].into(),
            ..SUMMARY.statistics()
        }
    }

    #[test]
    fn the_first_format_is_read_and_damaged_records_are_not() {
        let bytes = |line: &str| -> Vec<u8> {
            let starts = (0..line.len()).step_by(2);
            starts
                .map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap())
                .collect()
        };
        let stored: Vec<Vec<u8>> = FIXTURE.lines().map(bytes).collect();
        let read = |bytes: &[u8]| decode_distributions(&SUMMARY, bytes, &Catalog::default());
        let expected = statistics(vec![Datum::text("a"), Datum::text("z")]);
        assert_eq!(Summary::decode(&stored[0]), Some(SUMMARY));
        assert_eq!(
            format!("{:?}", read(&stored[1]).unwrap()),
            format!("{expected:?}")
        );
        assert_eq!(stored, [SUMMARY.encode(), encode_distributions(&expected)]);
        assert!((0..stored[1].len()).all(|length| read(&stored[1][..length]).is_none()));
        assert!(read(&[&[FORMAT + 1], &stored[1][1..]].concat()).is_none());
        assert!(read(&stored[0]).is_none() && Summary::decode(&stored[1]).is_none());
    }

    #[test]
    fn a_histogram_that_is_too_large_gets_fewer_buckets() {
        let bound = |number: usize| Datum::text(format!("{number:01000}"));
        let mut statistics = statistics((0..=2_000).map(bound).collect());
        make_fit(&mut statistics);
        assert!(encode_distributions(&statistics).len() <= MAX_VALUE_BYTES);
        let histogram = &statistics.columns[&2].histogram;
        assert_eq!(histogram.len(), 500);
        assert_eq!(histogram[499].as_text(), bound(2_000).as_text());
    }
}
