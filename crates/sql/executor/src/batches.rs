//! Batches of rows that are limited in bytes too, and whose memory is accounted for in flight.

use std::sync::Arc;
use std::task::{Poll, ready};

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};

use super::spill::Spool;
use super::{BATCH, ExecutionContext, Output, Rows};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::Plan;
use meridian_sql_ir::store::ROW_STEPS;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{Datum, SqlResult, interrupt};

/// A batch ends with the row that brings it to this size.
pub const BATCH_BYTES: usize = 512 << 10;
/// How many rows one request reads by key: at first, at most, and about how many bytes.
const FIRST_KEYS: usize = 32;
const MAX_KEYS: usize = 512;
const FETCH_BYTES: usize = 4 << 20;

/// What an operator makes of a stored row.
pub(super) trait Made {
    /// The memory that it keeps of the decoded row, and in addition to it.
    fn retained_bytes(&self, decoded: &mut Row) -> usize;
}

impl Made for Row {
    fn retained_bytes(&self, decoded: &mut Row) -> usize {
        // So that this row is the only owner of the values that it shares with the other.
        for value in decoded.iter_mut().filter(|value| !value.is_null()) {
            *value = Datum::Null;
        }
        size::owned_row(self)
    }
}

impl Made for () {
    fn retained_bytes(&self, _: &mut Row) -> usize {
        0
    }
}

/// Collects the rows that an operator computes, and sends them batch by batch.
pub(super) struct Batch {
    rows: Vec<Row>,
    max_rows: usize,
    bytes: usize,
    /// These rows, or those that were sent last if they are larger: the reader may still have them.
    held: Held,
}

impl Batch {
    pub(super) fn new(held: Held, max_rows: usize) -> Self {
        Self {
            rows: Vec::new(),
            max_rows,
            bytes: 0,
            held,
        }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes the rows, for a reader that counts them itself.
    pub(super) fn take(&mut self) -> Vec<Row> {
        self.bytes = 0;
        std::mem::take(&mut self.rows)
    }

    pub(super) fn len(&self) -> usize {
        self.rows.len()
    }

    /// Adds a row. Returns whether the batch must be sent now.
    pub(super) fn push(&mut self, row: Row) -> SqlResult<bool> {
        self.bytes = self.bytes.saturating_add(size::owned_row(&row));
        self.rows.push(row);
        let is_full = self.rows.len() >= self.max_rows || self.bytes >= BATCH_BYTES;
        if is_full {
            self.held.set(self.bytes)?;
        }
        Ok(is_full)
    }

    pub(super) async fn send(&mut self, out: &mut Output) -> SqlResult<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        self.held.set(std::mem::take(&mut self.bytes))?;
        out.send(std::mem::take(&mut self.rows)).await;
        Ok(())
    }

    /// Adds a row, and sends the batch if it is full.
    pub(super) async fn add(&mut self, row: Row, out: &mut Output) -> SqlResult<()> {
        match self.push(row)? {
            true => self.send(out).await,
            false => Ok(()),
        }
    }
}

impl Output {
    /// Forwards all rows of a stream.
    pub async fn forward(&mut self, mut rows: Rows<'_>) -> SqlResult<()> {
        while let Some(batch) = rows.try_next().await? {
            self.send(batch).await;
        }
        Ok(())
    }

    /// Emits the rows that an operator has buffered, and releases their memory.
    pub async fn send_held(&mut self, rows: impl IntoIterator<Item = Row>, held: &mut Held) {
        let (mut batch, mut bytes, mut sent) = (Vec::new(), 0, 0);
        for row in rows {
            bytes += size::owned_row(&row);
            batch.push(row);
            if batch.len() >= BATCH || bytes >= BATCH_BYTES {
                self.send(std::mem::take(&mut batch)).await;
                // The reader is done with the batch before this one.
                held.release(std::mem::replace(&mut sent, std::mem::take(&mut bytes)));
            }
        }
        self.send(batch).await;
    }
}

/// How many rows to read by their keys next. Their size is known only afterwards.
pub(super) struct Fetch(usize);

impl Fetch {
    pub(super) fn new() -> Self {
        Self(FIRST_KEYS)
    }

    /// Takes the next keys from the front.
    pub(super) fn next<'a>(&self, keys: &mut &'a [Bytes]) -> Option<&'a [Bytes]> {
        keys.split_off(..self.0.min(keys.len()))
            .filter(|keys| !keys.is_empty())
    }

    pub(super) fn learn<'a>(&mut self, rows: impl IntoIterator<Item = &'a Bytes>) {
        let largest = rows.into_iter().map(Bytes::len).max().unwrap_or(0);
        self.0 = (FETCH_BYTES / largest.max(1)).clamp(1, MAX_KEYS);
    }
}

impl ExecutionContext {
    pub(super) fn batch(&self) -> Batch {
        Batch::new(self.memory.hold(), self.batch_rows())
    }

    /// The setting `meridian.batch_rows`.
    pub(super) fn batch_rows(&self) -> usize {
        self.batch_rows.get().copied().unwrap_or(BATCH)
    }

    /// The same rows, in smaller batches if the session asks for those.
    pub(super) fn rebatched<'a>(&self, rows: Rows<'a>) -> Rows<'a> {
        match self.batch_rows() < BATCH {
            true => self.mapped(rows, |row| Ok(Some((row, 0)))),
            false => rows,
        }
    }

    /// What `map` makes of each row, with its size. An error follows the rows before it, so a
    /// reader that is content with these never sees it.
    pub(super) fn mapped<'a, I: Send + 'a, R: Send + 'a>(
        &self,
        mut input: Rows<'a, I>,
        mut map: impl FnMut(I) -> SqlResult<Option<(R, usize)>> + Send + 'a,
    ) -> Rows<'a, R> {
        let mut held = self.memory.hold();
        let mut rest = Vec::new().into_iter();
        let (mut failure, max_rows) = (None, self.batch_rows());
        let batches = stream::poll_fn(move |context| {
            loop {
                let (mut results, mut bytes) = (Vec::with_capacity(rest.len().min(max_rows)), 0_usize);
                while bytes < BATCH_BYTES
                    && results.len() < max_rows
                    && failure.is_none()
                    && let Some(row) = rest.next()
                {
                    // A page of a scan can be long, and a filter may pass none of its rows.
                    interrupt::spend(ROW_STEPS)?;
                    match map(row) {
                        Ok(Some((result, size))) => {
                            bytes = bytes.saturating_add(size);
                            results.push(result);
                        }
                        Ok(None) => {}
                        Err(error) => failure = Some(error),
                    }
                }
                if !results.is_empty() {
                    held.set(bytes)?;
                    return Poll::Ready(Some(Ok(results)));
                }
                if let Some(error) = failure.take() {
                    return Poll::Ready(Some(Err(error)));
                }
                match ready!(input.poll_next_unpin(context)) {
                    Some(batch) => rest = batch?.into_iter(),
                    None => return Poll::Ready(None),
                }
            }
        });
        batches.boxed()
    }

    /// The rows of a plan, in batches that stay small when they are written as text.
    pub fn rows_to_write<'a>(&'a self, plan: &'a Plan, env: Arc<Env>) -> Rows<'a> {
        self.mapped(self.rows(plan, env.clone()), move |row| {
            let bytes = size::copied_row(&row, &env.context);
            Ok(Some((row, bytes)))
        })
    }

    /// Materializes a plan. Its rows are charged to `held`.
    pub async fn all_rows(&self, plan: &Plan, env: Arc<Env>, held: &mut Held) -> SqlResult<Vec<Row>> {
        collect(self.rows(plan, env), held).await
    }

    /// Materializes the rows of a statement, to be read later.
    pub async fn buffered(&self, rows: Rows<'_>, env: &Env) -> SqlResult<Rows<'static>> {
        Ok(self.spooled(rows, env).await?.rows())
    }

    pub(crate) async fn spooled(&self, mut rows: Rows<'_>, env: &Env) -> SqlResult<Spool> {
        let mut all = Spool::new(self);
        while let Some(batch) = rows.try_next().await? {
            all.append(batch, self, env).await?;
        }
        Ok(all)
    }
}

/// Materializes a stream. Its rows are charged to `held`.
pub(super) async fn collect(mut rows: Rows<'_>, held: &mut Held) -> SqlResult<Vec<Row>> {
    let mut all = Vec::new();
    while let Some(batch) = rows.try_next().await? {
        held.add_rows(&batch)?;
        all.extend(batch);
    }
    Ok(all)
}
