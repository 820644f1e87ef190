//! Portals: results that the client fetches incrementally.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_executor::{BATCH_BYTES, Rows, Run, produce};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::session::{Batch, Execution, Portal};
use meridian_sql_types::{Datum, SqlError, SqlResult};

use super::client::EngineSession;
use super::frame::Frame;
use super::replay::{Checksum, NoReplay};
use super::statement::Command;

/// The prefetch limit of a session.
const READ_AHEAD_BYTES: usize = 256 << 20;

/// Rows that the client has not read yet.
pub(super) struct OpenPortal {
    pub(super) rows: Rows<'static>,
    pub(super) command: Command,
    pub(super) run: Option<Arc<Run>>,
    /// Rows that were read but not asked for yet.
    pub(super) ready: VecDeque<Vec<Datum>>,
    pub(super) checksum: Checksum,
    /// The index of the statement among the steps of its transaction, until the last row was read.
    pub(super) step: Option<usize>,
    /// Whether `rows` is at its end, and the error that it ended with.
    pub(super) has_ended: bool,
    pub(super) failure: Option<SqlError>,
    /// Counts rows that are kept beyond one batch: prefetched ones, and those of FETCH.
    pub(super) held: Option<Held>,
    /// It is a cursor's, and calls a volatile routine, which sees what is written until FETCH.
    pub(super) is_volatile: bool,
}

impl OpenPortal {
    pub(super) fn new(rows: Rows<'static>, command: Command) -> Self {
        Self {
            rows,
            command,
            run: None,
            ready: VecDeque::new(),
            checksum: Checksum::default(),
            step: None,
            has_ended: false,
            failure: None,
            held: None,
            is_volatile: false,
        }
    }

    /// For rows that are computed already. They are returned in batches.
    pub(super) fn of_rows(rows: Vec<Vec<Datum>>, command: Command) -> Self {
        let rows = produce(move |mut out| async move {
            out.send_all(rows).await;
            Ok(())
        });
        Self::new(rows, command)
    }

    /// Whether it may still read from the snapshot of its statement.
    pub(super) fn is_reading(&self) -> bool {
        self.command == Command::Select && self.run.is_some() && !self.has_ended && self.failure.is_none()
    }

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

/// The same rows, once it is known that there is memory to send each. A statement that is committed
/// must not fail afterwards.
pub(super) async fn sendable(rows: Rows<'static>, frame: &Frame) -> SqlResult<Rows<'static>> {
    let checked = rows.map(|batch| {
        let batch = batch?;
        frame.run.memory.hold().set(sending_bytes(&batch)).map(|()| batch)
    });
    frame.run.buffered(checked.boxed(), &frame.env).await
}

impl EngineSession {
    /// Keeps rows for the client.
    pub(super) fn add_portal(&mut self, portal: OpenPortal) -> Execution {
        let number = self.next_portal;
        self.next_portal += 1;
        self.portals.insert(number, portal);
        Execution::Rows(Portal(number))
    }

    /// Whether a logged result is not read to its end, so that a replay could not compare it.
    pub(super) fn has_unread_result(&self) -> bool {
        self.portals.values().any(|portal| portal.step.is_some())
    }

    /// The result of a utility statement.
    pub(super) fn rows(&mut self, rows: Vec<Vec<Datum>>, tag: &'static str) -> Execution {
        self.add_portal(OpenPortal::of_rows(rows, Command::Utility(tag)))
    }

    /// The result of a point query, which is never replayed and so needs no checksum.
    pub(super) fn ready_rows(&mut self, rows: Vec<Vec<Datum>>) -> Execution {
        let mut portal = OpenPortal::new(stream::empty().boxed(), Command::Select);
        portal.checksum.rows = rows.len() as u64;
        (portal.ready, portal.has_ended) = (rows.into(), true);
        self.add_portal(portal)
    }

    /// Prefetches what clients have not asked for yet, because the transaction is about to change
    /// something: the rows are those before the change. The part of a result that does not fit into
    /// memory is read later, from a frozen view.
    pub(super) async fn read_ahead(&mut self) {
        self.read_ahead_of(false).await;
    }

    /// The same before a change of rows, which the volatile routines of cursors are to see.
    pub(super) async fn read_ahead_of_write(&mut self) {
        self.read_ahead_of(true).await;
    }

    async fn read_ahead_of(&mut self, is_write: bool) {
        let memory = self.context.memory.within_shares(self.engine.options.memory);
        let limit = READ_AHEAD_BYTES.min(memory / 4 * 3);
        let held = self.portals.values().filter_map(|open| open.held.as_ref());
        let mut bytes: usize = held.map(Held::bytes).sum();
        for (number, open) in self
            .portals
            .iter_mut()
            .filter(|(_, open)| open.command == Command::Select)
        {
            self.reading = Some(Portal(*number));
            let is_left = is_write && open.is_volatile && open.is_reading();
            if let Some(transaction) = self.open.as_mut().filter(|_| is_left) {
                // A replay reads the whole cursor where it was declared.
                let reason = NoReplay::Used("a volatile cursor across a write");
                transaction.log.forbid_replay(reason);
            }
            while !is_left && !open.has_ended && open.failure.is_none() && bytes < limit {
                match open.next().await {
                    Ok(Some(rows)) => {
                        let held = open
                            .held
                            .get_or_insert_with(|| self.engine.memory_in(&self.context.memory).hold());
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
            if let Some(run) = open.run.as_ref().filter(|_| open.is_reading()) {
                open.failure = run.freeze().err();
            }
        }
        self.reading = None;
        self.note_locked_rows().await;
    }

    /// Reads rows for the client, which gets their text one at a time.
    pub(super) async fn read_to_send(&mut self, portal: Portal, limit: usize) -> SqlResult<Batch> {
        self.sending.clear();
        let batch = self.read(portal, limit).await?;
        self.sending.set(sending_bytes(&batch.rows))?;
        Ok(batch)
    }

    pub(super) async fn read(&mut self, portal: Portal, limit: usize) -> SqlResult<Batch> {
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
            && (open.ready.is_empty() || limit > 0 && open.ready.len() <= limit && bytes < BATCH_BYTES)
        {
            match open.next().await? {
                Some(rows) => {
                    if limit > 0 {
                        bytes += rows.iter().map(size::owned_row).sum::<usize>();
                    }
                    if open.ready.is_empty() {
                        open.ready = rows.into();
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
        let rows: Vec<_> = match limit > 0 && open.ready.len() > limit {
            true => open.ready.drain(..limit).collect(),
            false => std::mem::take(&mut open.ready).into(),
        };
        if open.ready.is_empty() && open.command == Command::Select && rows.len() <= limit {
            open.held = None;
        }
        if !has_ended || !open.ready.is_empty() {
            self.apply_requested_settings_so_far()?;
            return Ok(Batch { rows, done: None });
        }
        let tag = open.command.tag(open.checksum.rows, open.run.as_deref());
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
