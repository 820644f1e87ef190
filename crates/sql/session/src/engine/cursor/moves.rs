//! What has become of the rows that cursors have read, so that CURRENT OF follows a row to its new
//! primary key, and does not take another row that has its old one.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_executor::row_key;
use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::Row;
use meridian_sql_types::{SqlError, SqlResult};

/// Bounds the memory of a transaction.
const MAX_BYTES: usize = 16 << 20;
/// The memory of an entry besides its key.
const ENTRY_BYTES: usize = 128;

/// The rows of a transaction that have left their keys.
#[derive(Default)]
pub(in crate::engine) struct Moves {
    /// By the old key and the number of the move: the writer, and the new key unless it is deleted.
    all: BTreeMap<(Bytes, usize), (usize, Option<Row>)>,
    count: usize,
    writers: usize,
    bytes: usize,
    /// The number of the first change of a key that was not kept.
    lost: Option<usize>,
}

impl Moves {
    /// The number of the next move.
    pub(in crate::engine) fn mark(&self) -> usize {
        self.count
    }

    pub(in crate::engine) fn undo(&mut self, mark: usize) {
        if mark < self.count {
            self.all.retain(|(_, number), _| *number < mark);
            self.bytes = self.all.keys().map(|(key, _)| size(key)).sum();
            (self.count, self.lost) = (mark, self.lost.filter(|lost| *lost < mark));
        }
    }

    /// `writer` gets a number at its first move.
    pub(in crate::engine) fn add(&mut self, writer: &mut Option<usize>, old: Bytes, new: Option<Row>) {
        let writer = *writer.get_or_insert_with(|| {
            self.writers += 1;
            self.writers
        });
        // Deletions leave half of the room, since their keys are seldom used again.
        if self.bytes < if new.is_some() { MAX_BYTES } else { MAX_BYTES / 2 } {
            self.bytes += size(&old);
            self.all.insert((old, self.count), (writer, new));
        } else if new.is_some() {
            self.lost.get_or_insert(self.count);
        }
        self.count += 1;
    }

    /// The present primary key of the row that was stored under `old` at a mark. `None`: it is
    /// still there. Empty: it is deleted.
    pub(in crate::engine) fn follow(
        &self,
        table: &Table,
        mut old: Bytes,
        mut mark: usize,
    ) -> SqlResult<Option<Row>> {
        if self.lost.is_some() {
            let what = "too many primary keys have changed while a cursor was open";
            return Err(SqlError::over_limit(what).hint("Use the primary key instead of CURRENT OF."));
        }
        let (mut key, mut last) = (None, None);
        loop {
            let mut later = self.all.range((old.clone(), mark)..=(old, usize::MAX));
            // A statement moves a row once. What else it moves from there is another row.
            match later.find(|(_, (writer, _))| last != Some(*writer)) {
                Some(((_, number), (writer, Some(new)))) => {
                    (old, key) = (row_key(table, new), Some(new.clone()));
                    (mark, last) = (number + 1, Some(*writer));
                }
                Some(_) => return Ok(Some(Row::new())),
                None => return Ok(key),
            }
        }
    }
}

fn size(key: &Bytes) -> usize {
    2 * key.len() + ENTRY_BYTES
}
