//! Divides the input of a statement into chunks that are checked and written together.

use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Held, size};

use crate::stream::Cursor;
use crate::{Rows, Run};

/// A chunk ends with so many rows, or with the row that brings it to so many bytes.
pub(crate) const CHUNK_ROWS: usize = 1_000;
pub(crate) const CHUNK_BYTES: usize = 2 << 20;

/// Reads rows chunk by chunk.
pub struct Chunks<'a> {
    rows: Cursor<'a>,
    max_rows: usize,
    /// Accounts for the memory of the last chunk.
    held: Held,
}

impl Run {
    /// So many rows, or as few as the setting `meridian.spill_rows` says.
    pub(crate) fn chunk_rows(&self, usual: usize, env: &Env) -> usize {
        match usize::try_from(env.context.settings.integer("meridian.spill_rows")) {
            Ok(rows @ 1..) => rows.min(usual),
            _ => usual,
        }
    }

    /// Divides rows into chunks.
    pub fn chunks<'a>(&self, rows: Rows<'a>, env: &Env) -> Chunks<'a> {
        self.chunks_of(CHUNK_ROWS, rows, env)
    }

    pub(crate) fn chunks_of<'a>(&self, max_rows: usize, rows: Rows<'a>, env: &Env) -> Chunks<'a> {
        Chunks {
            rows: Cursor::new(rows),
            max_rows: self.chunk_rows(max_rows, env),
            held: self.memory.hold(),
        }
    }
}

impl Chunks<'_> {
    /// The next rows, and whether they are the last. Only the first chunk can be empty.
    pub async fn next(&mut self) -> SqlResult<(Vec<Row>, bool)> {
        self.next_until(|| false).await
    }

    /// The same, but once `is_due` holds, no further row is computed. An empty chunk may follow.
    pub(crate) async fn next_until(&mut self, is_due: impl Fn() -> bool) -> SqlResult<(Vec<Row>, bool)> {
        self.held.clear();
        let (mut chunk, mut bytes) = (Vec::new(), 0_usize);
        while chunk.len() < self.max_rows && bytes < CHUNK_BYTES {
            let Some(row) = self.rows.next().await? else {
                return Ok((chunk, true));
            };
            // Rows can share a value, which each of them stores.
            bytes = bytes.saturating_add(size::stored_row(&row));
            self.held.add(size::owned_row(&row))?;
            chunk.push(row);
            if self.rows.is_between_batches() && is_due() {
                return Ok((chunk, false));
            }
        }
        Ok((chunk, self.rows.is_at_end().await?))
    }
}
