//! Rows that the client reads step by step.

use std::sync::Arc;

use futures::TryStreamExt;

use super::client::EngineSession;
use super::statement::Kind;
use super::transaction::Checksum;
use meridian_sql_types::error::state;
use meridian_sql_executor::{BATCH_BYTES, Rows, Run};
use meridian_sql_types::memory::{Held, size};
use crate::session::{Batch, Portal};
use meridian_sql_types::{Datum, SqlError, SqlResult};

/// The most that a session reads ahead.
const READ_AHEAD_BYTES: usize = 256 << 20;

/// Rows that the client has not read yet.
pub(super) struct OpenPortal {
    pub(super) rows: Rows<'static>,
    pub(super) kind: Kind,
    pub(super) run: Option<Arc<Run>>,
    /// Rows that were read but not asked for yet.
    pub(super) ready: Vec<Vec<Datum>>,
    pub(super) checksum: Checksum,
    /// The place of the statement among the steps of its transaction, until the last row was read.
    pub(super) step: Option<usize>,
    /// Whether `rows` is at its end, and the error that it ended with.
    pub(super) has_ended: bool,
    pub(super) failure: Option<SqlError>,
    /// Counts rows that are kept beyond one batch: those read ahead, and those of FETCH.
    pub(super) held: Option<Held>,
}

impl OpenPortal {
    /// The next rows, to be added to those that are ready. `None`: there are no more.
    async fn next(&mut self) -> SqlResult<Option<Vec<Vec<Datum>>>> {
        if let Some(failure) = self.failure.take() {
            return Err(failure);
        }
        if self.has_ended {
            return Ok(None);
        }
        let rows = self.rows.try_next().await?;
        match &rows {
            Some(rows) => {
                // A row that repeats a large value is small, but takes long to hash.
                if let (Some(run), bytes @ 1..) = (&self.run, sending_bytes(rows)) {
                    run.memory.hold().set(bytes)?;
                }
                self.checksum.add(rows);
            }
            None => self.has_ended = true,
        }
        Ok(rows)
    }
}

/// The memory for sending the longest of these rows; 0 if that is little.
fn sending_bytes(rows: &[Vec<Datum>]) -> usize {
    let longest = rows.iter().map(|row| size::written_row(row)).max();
    longest
        .filter(|longest| *longest > BATCH_BYTES)
        .map_or(0, |longest| longest.saturating_mul(size::COPIES))
}

impl EngineSession {
    /// Keeps rows for the client.
    pub(super) fn add_portal(&mut self, portal: OpenPortal) -> Portal {
        let number = self.next_portal;
        self.next_portal += 1;
        self.portals.insert(number, portal);
        Portal(number)
    }

    /// Reads what clients have not asked for yet, because the transaction is about to change
    /// something: the rows are those before the change. The part of a result that does not fit into
    /// memory is read later.
    pub(super) async fn read_ahead(&mut self) {
        let most = READ_AHEAD_BYTES.min(self.engine.options.memory / 4 * 3);
        let held = self.portals.values().filter_map(|open| open.held.as_ref());
        let mut bytes: usize = held.map(Held::bytes).sum();
        for (number, open) in self
            .portals
            .iter_mut()
            .filter(|(_, open)| open.kind == Kind::Select)
        {
            self.reading = Some(Portal(*number));
            while !open.has_ended && open.failure.is_none() && bytes < most {
                match open.next().await {
                    Ok(Some(rows)) => {
                        let held = open.held.get_or_insert_with(|| self.engine.memory().hold());
                        let before = held.bytes();
                        open.failure = held.add_rows(&rows).err();
                        bytes += held.bytes() - before;
                        if open.failure.is_none() {
                            open.ready.extend(rows);
                        }
                    }
                    Ok(None) => {}
                    // It belongs to the rows that are asked for later.
                    Err(error) => open.failure = Some(error),
                }
            }
        }
        self.reading = None;
    }

    /// Reads rows for the client, which gets their text one at a time.
    pub(super) async fn read_to_send(&mut self, portal: Portal, most: usize) -> SqlResult<Batch> {
        self.sending.clear();
        let batch = self.read(portal, most).await?;
        self.sending.set(sending_bytes(&batch.rows))?;
        Ok(batch)
    }

    pub(super) async fn read(&mut self, portal: Portal, most: usize) -> SqlResult<Batch> {
        let Some(open) = self.portals.get_mut(&portal.0) else {
            return Err(SqlError::new(
                state::INVALID_CURSOR_NAME,
                "the portal does not exist",
            ));
        };
        self.reading = Some(portal);
        let mut has_ended = open.has_ended && open.failure.is_none();
        let mut bytes = 0;
        while !has_ended
            && (open.ready.is_empty() || most > 0 && open.ready.len() <= most && bytes < BATCH_BYTES)
        {
            match open.next().await? {
                Some(rows) => {
                    if most > 0 {
                        bytes += rows.iter().map(size::owned_row).sum::<usize>();
                    }
                    if open.ready.is_empty() {
                        open.ready = rows;
                    } else {
                        open.ready.extend(rows);
                    }
                }
                None => {
                    has_ended = true;
                    break;
                }
            }
        }
        self.reading = None;
        let rest = if most > 0 && open.ready.len() > most {
            open.ready.split_off(most)
        } else {
            Vec::new()
        };
        let rows = std::mem::replace(&mut open.ready, rest);
        if open.ready.is_empty() && open.kind == Kind::Select && rows.len() <= most {
            open.held = None;
        }
        if !has_ended || !open.ready.is_empty() {
            return Ok(Batch { rows, done: None });
        }
        let tag = match &open.run {
            Some(run) => open.kind.tag(open.checksum.rows, run),
            None => match open.kind {
                Kind::Other(tag) => tag.to_owned(),
                Kind::Fetch(count) => format!("FETCH {count}"),
                _ => format!("SELECT {}", open.checksum.rows),
            },
        };
        if let (Some(step), Some(run)) = (open.step.take(), open.run.clone()) {
            let checksum = open.checksum.end(&tag);
            self.complete(step, checksum, &run);
        }
        self.apply_requested_settings()?;
        Ok(Batch {
            rows,
            done: Some(tag),
        })
    }
}
