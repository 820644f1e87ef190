//! Rows that the client reads step by step.

use std::sync::Arc;

use futures::TryStreamExt;

use super::client::EngineSession;
use super::statement::Kind;
use super::transaction::Checksum;
use crate::error::state;
use crate::execute::{Rows, Run, size};
use crate::session::{Batch, Portal};
use crate::{Datum, SqlError, SqlResult};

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
            Some(rows) => self.checksum.add(rows),
            None => self.has_ended = true,
        }
        Ok(rows)
    }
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
        let mut bytes = 0;
        for (number, open) in self
            .portals
            .iter_mut()
            .filter(|(_, open)| open.kind == Kind::Select)
        {
            self.reading = Some(Portal(*number));
            while !open.has_ended && open.failure.is_none() && bytes < self.engine.options.memory {
                match open.next().await {
                    Ok(Some(rows)) => {
                        bytes += rows.iter().map(|row| size(row)).sum::<usize>();
                        open.ready.extend(rows);
                    }
                    Ok(None) => {}
                    // It belongs to the rows that are asked for later.
                    Err(error) => open.failure = Some(error),
                }
            }
        }
        self.reading = None;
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
        while !has_ended && (open.ready.is_empty() || most > 0 && open.ready.len() <= most) {
            match open.next().await? {
                Some(rows) => {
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
