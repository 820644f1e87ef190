//! Scans the rows of a table with their keys, for a reader that needs only some columns.

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use meridian_sql_types::SqlResult;

use super::{Entries, Output, Program, Projection, column_ids};
use crate::RowDecoder;
use crate::catalog::{Table, keys};
use crate::store::{KeyValue, Pages, ProgramPage, ProgramPages, ProgramScan, Scan, Transaction};

/// The rows in a range, with at least the `needed` columns. Those that storage declines are whole.
pub async fn scan_columns(
    txn: &dyn Transaction,
    table: &Table,
    needed: &[bool],
    (start, end): (Bytes, Bytes),
) -> SqlResult<Box<dyn Pages>> {
    if needed.contains(&false)
        && let Some(program) = program(column_ids(table, needed))
    {
        let scan = ProgramScan {
            ranges: vec![(start.clone(), end.clone())],
            program,
            ..ProgramScan::default()
        };
        if let Some(pages) = txn.scan_with_program(scan).await? {
            let prefix = start.slice(..start.len() - keys::after_index(&start).len());
            return Ok(Box::new(Projected { prefix, pages }));
        }
    }
    let scan = Scan {
        start,
        end,
        ..Scan::default()
    };
    txn.scan(scan).await
}

fn program(ids: Vec<u32>) -> Option<Bytes> {
    let program = Program {
        decoder: RowDecoder::default(),
        filter: None,
        output: Output::Entries {
            projection: Projection::KeyedColumns(ids),
            top: None,
        },
    };
    program.encode()
}

struct Projected {
    /// Of the keys of all rows. Storage leaves it out, because its own also names the database.
    prefix: Bytes,
    pages: Box<dyn ProgramPages>,
}

fn rows_of(page: ProgramPage, prefix: &[u8]) -> SqlResult<Vec<KeyValue>> {
    let mut rows = Vec::new();
    for output in &page.outputs {
        let entries = Entries(output).collect::<SqlResult<Vec<_>>>()?;
        let bytes = entries.iter().map(|(rest, _)| prefix.len() + rest.len()).sum();
        let mut keys = BytesMut::with_capacity(bytes);
        rows.extend(entries.into_iter().map(|(rest, row)| {
            keys.extend_from_slice(prefix);
            keys.extend_from_slice(rest);
            (keys.split().freeze(), output.slice_ref(row))
        }));
    }
    rows.extend(page.entries);
    Ok(rows)
}

impl Pages for Projected {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        Box::pin(async move {
            while let Some(page) = self.pages.next().await? {
                let rows = rows_of(page, &self.prefix)?;
                if !rows.is_empty() {
                    return Ok(rows);
                }
            }
            Ok(Vec::new())
        })
    }
}

#[cfg(test)]
mod tests {
    use meridian_sql_types::Datum;
    use meridian_sql_types::encoding::row;

    use super::*;

    #[test]
    fn projected_rows_keep_their_keys_and_precede_declined_ones() {
        let (prefix, value) = (keys::index(7, 1), Datum::Int4(5));
        let entry = |rest: u8, ids: &[u32]| -> KeyValue {
            let mut stored = Vec::new();
            row::encode(
                &ids.iter().map(|id| (*id, &value)).collect::<Vec<_>>(),
                &mut stored,
            );
            ([&prefix[..], &[rest]].concat().into(), stored.into())
        };
        let mut running = crate::pushdown::start(&program(vec![0, 2]).unwrap()).unwrap();
        for (key, stored) in [entry(1, &[0, 1, 2, 3]), entry(2, &[1])] {
            running.add(&key, &stored).unwrap();
        }
        let page = ProgramPage {
            outputs: vec![running.finish().unwrap().into()],
            entries: vec![entry(3, &[1, 2])],
            ..ProgramPage::default()
        };
        let expected = [entry(1, &[0, 2]), entry(2, &[]), entry(3, &[1, 2])];
        assert_eq!(rows_of(page, &prefix).unwrap(), expected);
    }
}
