//! Reads large values, many with one request.

use std::collections::VecDeque;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Table, keys};
use meridian_sql_ir::store::{Transaction, pause};
use meridian_sql_types::encoding::row::large::{Assembly, Reference, append_chunk, has_references, split};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Held;
use meridian_sql_types::{SqlError, SqlResult};

/// A request ends with the chunk that brings it to this size, before compression.
const REQUEST_BYTES: usize = 2 << 20;

/// Whether the large value of the column at a position is read.
pub type IsNeeded<'a> = &'a (dyn Fn(usize) -> bool + Sync);

/// Reads ahead among the values that were announced. They may be skipped, but one that is asked for
/// out of order ends the reading ahead.
pub struct LargeReader<'a> {
    txn: &'a dyn Transaction,
    pub(super) table: &'a Table,
    /// The keys and lengths of the chunks that follow those in `found`.
    announced: VecDeque<(Bytes, usize)>,
    found: VecDeque<(Bytes, Option<Bytes>)>,
}

/// The large values of a row that are read. A damaged row fails when it is assembled.
fn needed(table: &Table, stored: &[u8], is_needed: IsNeeded<'_>) -> Vec<Reference> {
    let (mut references, _) = split(stored).unwrap_or_default();
    references.retain(|large| table.position(large.column).is_some_and(is_needed));
    references
}

/// An upper bound on the plain row: references are longer than the headers that replace them.
pub fn loaded_bytes(table: &Table, stored: &[u8], is_needed: IsNeeded<'_>) -> usize {
    let lengths = needed(table, stored, is_needed)
        .into_iter()
        .map(|large| large.length);
    lengths.fold(stored.len(), usize::saturating_add)
}

impl<'a> LargeReader<'a> {
    /// For rows that this transaction has read.
    pub fn new(txn: &'a dyn Transaction, table: &'a Table) -> Self {
        Self {
            txn,
            table,
            announced: VecDeque::new(),
            found: VecDeque::new(),
        }
    }

    /// Announces a call of [`Self::load`].
    pub fn announce_row(&mut self, stored: &[u8], is_needed: IsNeeded<'_>) {
        for large in needed(self.table, stored, is_needed) {
            self.announce(&large);
        }
    }

    pub(crate) fn announce(&mut self, large: &Reference) {
        // The length in a damaged row may be anything.
        for (number, length) in large.chunks().take(usize::from(u16::MAX)) {
            self.announced
                .push_back((keys::chunk(self.table.storage, &large.id, number), length));
        }
    }

    /// A stored row as a plain one, which is charged to `held`.
    pub async fn load(
        &mut self,
        stored: Bytes,
        is_needed: IsNeeded<'_>,
        held: &mut Held,
    ) -> SqlResult<Bytes> {
        if !has_references(&stored) {
            return Ok(stored);
        }
        let table = self.table;
        let bytes = loaded_bytes(table, &stored, is_needed);
        held.add(bytes)?;
        let is_read = |id: u32| table.position(id).is_some_and(is_needed);
        let mut row = Assembly::new(&stored, bytes)?;
        while let Some((large, out)) = row.next_value(is_read) {
            let mut checksum = 0;
            for (number, length) in large.chunks() {
                let (start, chunk) = (out.len(), self.chunk(&large, number).await?);
                append_chunk(&chunk, length, out).ok_or_else(|| damaged(table, &large))?;
                checksum = crc32c::crc32c_append(checksum, &out[start..]);
            }
            if checksum != large.checksum {
                return Err(damaged(table, &large));
            }
        }
        let mut plain = row.finish();
        meridian_sql_ir::xmin::keep(table, &stored, &mut plain)?;
        Ok(plain.into())
    }

    /// Whether a value is intact, and has this content.
    pub(super) async fn has_content(&mut self, large: &Reference, mut content: &[u8]) -> SqlResult<bool> {
        let mut plain = Vec::new();
        for (number, length) in large.chunks() {
            let chunk = self.chunk(large, number).await?;
            plain.clear();
            match append_chunk(&chunk, length, &mut plain).and(content.strip_prefix(plain.as_slice())) {
                Some(rest) => content = rest,
                None => return Ok(false),
            }
        }
        Ok(content.is_empty())
    }

    /// A chunk as it is stored. A missing one is empty.
    async fn chunk(&mut self, large: &Reference, number: u32) -> SqlResult<Bytes> {
        let wanted = keys::chunk(self.table.storage, &large.id, number);
        while let Some((key, chunk)) = self.found.pop_front() {
            if key == wanted {
                return Ok(chunk.unwrap_or_default());
            }
        }
        while self.announced.pop_front().is_some_and(|(key, _)| key != wanted) {}
        let (mut keys, mut bytes) = (vec![wanted], 0);
        while bytes < REQUEST_BYTES
            && let Some((key, length)) = self.announced.pop_front()
        {
            keys.push(key);
            bytes += length;
        }
        let chunks = self.txn.get(keys.clone(), false).await?;
        self.found.extend(keys.into_iter().zip(chunks));
        pause().await;
        Ok(self
            .found
            .pop_front()
            .and_then(|(_, chunk)| chunk)
            .unwrap_or_default())
    }
}

/// [`LargeReader::load`] for a single row.
pub async fn load_row(
    txn: &dyn Transaction,
    table: &Table,
    stored: Bytes,
    is_needed: IsNeeded<'_>,
    held: &mut Held,
) -> SqlResult<Bytes> {
    let mut reader = LargeReader::new(txn, table);
    reader.announce_row(&stored, is_needed);
    reader.load(stored, is_needed, held).await
}

fn damaged(table: &Table, large: &Reference) -> SqlError {
    let column = table.column(large.column).map_or("", |column| &column.name);
    let what = format!(
        "a value in column \"{column}\" of table \"{}\" is damaged",
        table.name
    );
    SqlError::new(state::DATA_CORRUPTED, what)
        .hint("Give the column a new value in that row, or restore the table from the archive.")
}
