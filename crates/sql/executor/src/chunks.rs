//! Divides the input of a statement into chunks that are checked and written together.

use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Held, size};

use crate::stream::Cursor;
use crate::{ExecutionContext, Rows, Writer};

/// A chunk ends with so many rows, or with the row that brings it to so many bytes.
pub(crate) const CHUNK_ROWS: usize = 1_000;
pub(crate) const CHUNK_BYTES: usize = 2 << 20;

/// Reads rows chunk by chunk.
pub struct Chunks<'a> {
    rows: Cursor<'a>,
    max_rows: usize,
    /// Whether it computes a further row, to tell if a chunk is the last.
    looks_ahead: bool,
    /// Accounts for the memory of the last chunk.
    held: Held,
}

impl ExecutionContext {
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
            looks_ahead: true,
            held: self.memory.hold().transient(),
        }
    }
}

impl Writer<'_> {
    /// Divides its input into chunks. Row by row, none is computed before the last one is written.
    pub(crate) fn chunks<'a>(&self, rows: Rows<'a>) -> Chunks<'a> {
        let mut chunks = self.run.chunks(rows, &self.env);
        if self.is_row_by_row {
            chunks.max_rows = 1;
            chunks.looks_ahead = false;
        }
        chunks
    }
}

impl Chunks<'_> {
    /// The next rows, and whether they are the last. Only the last chunk can be empty.
    pub async fn next(&mut self) -> SqlResult<(Vec<Row>, bool)> {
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
        }
        Ok((chunk, self.looks_ahead && self.rows.is_at_end().await?))
    }
}
