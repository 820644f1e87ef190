//! Scans the rows of a table with their keys, for a reader that needs only some columns.

use bytes::{Bytes, BytesMut};
use futures::future::BoxFuture;
use meridian_sql_types::SqlResult;

use super::{Entries, Output, Program, Projection, column_ids};
use crate::RowDecoder;
use crate::catalog::{Table, keys};
use crate::store::{KeyValue, Pages, ProgramPage, ProgramPages, ProgramScan, Scan, Transaction};

/// So many rows are unpacked at once. Those of a whole page would not fit a processor's cache.
const BATCH_ROWS: usize = 512;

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
            return Ok(Box::new(Projected {
                prefix,
                pages,
                page: ProgramPage::default(),
            }));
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
    /// What is left of the last page.
    page: ProgramPage,
}

/// Takes the next rows out of a page. There are none only at its end.
fn take_rows(page: &mut ProgramPage, prefix: &[u8]) -> SqlResult<Vec<KeyValue>> {
    let Some(output) = page.outputs.iter_mut().find(|output| !output.is_empty()) else {
        return Ok(std::mem::take(&mut page.entries));
    };
    let (mut unread, mut entries) = (Entries(&output[..]), Vec::with_capacity(BATCH_ROWS));
    for entry in unread.by_ref().take(BATCH_ROWS) {
        entries.push(entry?);
    }
    let bytes = entries.iter().map(|(rest, _)| prefix.len() + rest.len()).sum();
    let mut keys = BytesMut::with_capacity(bytes);
    let rows = entries.into_iter().map(|(rest, row)| {
        keys.extend_from_slice(prefix);
        keys.extend_from_slice(rest);
        (keys.split().freeze(), output.slice_ref(row))
    });
    let rows: Vec<KeyValue> = rows.collect();
    *output = output.slice_ref(unread.0);
    Ok(rows)
}

impl Pages for Projected {
    fn next(&mut self) -> BoxFuture<'_, SqlResult<Vec<KeyValue>>> {
        Box::pin(async move {
            loop {
                let rows = take_rows(&mut self.page, &self.prefix)?;
                if !rows.is_empty() {
                    return Ok(rows);
                }
                match self.pages.next().await? {
                    Some(page) => self.page = page,
                    None => return Ok(rows),
                }
            }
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
        assert!(running.reads_once());
        for (key, stored) in std::iter::repeat_n(entry(1, &[0, 1, 2, 3]), BATCH_ROWS).chain([entry(2, &[1])])
        {
            running.add(&key, &stored).unwrap();
        }
        let mut page = ProgramPage {
            outputs: vec![running.finish().unwrap().into()],
            entries: vec![entry(3, &[1, 2])],
            ..ProgramPage::default()
        };
        for expected in [
            vec![entry(1, &[0, 2]); BATCH_ROWS],
            vec![entry(2, &[])],
            vec![entry(3, &[1, 2])],
            Vec::new(),
        ] {
            assert_eq!(take_rows(&mut page, &prefix).unwrap(), expected);
        }
    }
}
