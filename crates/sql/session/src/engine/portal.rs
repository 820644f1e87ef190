//! Portals: results that the client fetches incrementally.

use std::collections::VecDeque;
use std::sync::Arc;

use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_executor::{BATCH_BYTES, ExecutionContext, Rows, Spool, produce};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::error::state;
use meridian_sql_types::memory::{Held, Memory, size};
use meridian_sql_types::session::{Batch, Execution, Portal};
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

use super::client::EngineSession;
use super::frame::Frame;
use super::locked_rows::{Changes, LockedRows};
use super::plans::Properties;
use super::replay::Checksum;
use super::routines::Fetches;
use super::statement::Command;

/// The prefetch limit of a session.
const READ_AHEAD_BYTES: usize = 256 << 20;

/// For the replay log: the index of a step, the checksum of its whole result, and its run.
pub(super) type Ending = (usize, u64, Arc<ExecutionContext>);

/// Rows that the client has not read yet.
pub(super) struct OpenPortal {
    pub(super) rows: Rows<'static>,
    pub(super) command: Command,
    pub(super) run: Option<Arc<ExecutionContext>>,
    /// Rows that were read but not asked for yet.
    pub(super) ready: VecDeque<Vec<Datum>>,
    pub(super) checksum: Checksum,
    /// Whether the checksum covers the rows. If not, it only counts them, and no replay matches it.
    pub(super) hashes_rows: bool,
    /// The index of the statement among the steps of its transaction, until the last row was read.
    pub(super) step: Option<usize>,
    /// Whether `rows` is at its end, and the error that it ended with.
    pub(super) has_ended: bool,
    pub(super) failure: Option<SqlError>,
    /// Counts rows that are kept beyond one batch: prefetched ones, and those of FETCH.
    pub(super) held: Option<Held>,
    /// Whether a read computes one more row than it returns, to find the end early.
    pub(super) looks_ahead: bool,
    /// Whether `rows` come from a temporary file, and so need no snapshot.
    pub(super) is_spooled: bool,
    /// For a query that locks.
    pub(super) parts: Option<Box<Parts>>,
}

/// How far the client has read a query that locks, counted in its candidates.
pub(super) struct Parts {
    pub(super) locked: Arc<LockedRows>,
    passed: usize,
    claimed: usize,
    /// Of those that are claimed and not passed.
    changes: Changes,
}

impl Parts {
    pub(super) fn new(locked: Arc<LockedRows>) -> Self {
        Self {
            locked,
            passed: 0,
            claimed: 0,
            changes: Changes::default(),
        }
    }

    /// Adds a claim of so many rows.
    pub(super) fn add(&mut self, wanted: usize, changes: Changes) {
        self.claimed = wanted.saturating_add(self.passed + changes.skipped());
        self.changes = changes;
    }

    /// The limit of a read that passes only claimed candidates.
    fn bound(&self, limit: usize) -> usize {
        match self.claimed - self.passed {
            _ if self.claimed == usize::MAX => limit,
            left if limit == 0 => left,
            left => left.min(limit),
        }
    }
}

impl OpenPortal {
    pub(super) fn new(rows: Rows<'static>, command: Command) -> Self {
        Self {
            rows,
            command,
            run: None,
            ready: VecDeque::new(),
            checksum: Checksum::default(),
            hashes_rows: true,
            step: None,
            has_ended: false,
            failure: None,
            held: None,
            looks_ahead: true,
            is_spooled: false,
            parts: None,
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

    /// Its run, if that reads its snapshot in a transaction of its own.
    pub(super) fn run_apart(&self) -> Option<&Arc<ExecutionContext>> {
        self.run.as_ref().filter(|run| Fetches::of(run).is_some())
    }

    /// Whether it may still read from the snapshot of the session's transaction.
    pub(super) fn is_reading(&self) -> bool {
        self.command == Command::Select
            && self.run.is_some()
            && self.run_apart().is_none()
            && !self.has_ended
            && !self.is_spooled
            && self.failure.is_none()
    }

    /// Computes its remaining rows into a temporary file. An error follows the rows before it.
    pub(super) async fn spool(&mut self, env: &Env) {
        let Some(run) = self.run.clone().filter(|_| self.is_reading()) else {
            return;
        };
        let mut source = std::mem::replace(&mut self.rows, stream::empty().boxed());
        let spooled = async move {
            let (mut spool, mut failure) = (Spool::new(&run), None);
            while failure.is_none()
                && let Some(batch) = source.next().await
            {
                match batch {
                    Ok(rows) => spool.append(rows, &run, env).await?,
                    Err(error) => failure = Some(Err(error)),
                }
            }
            let rows = spool.share().await?.rows();
            SqlResult::Ok(rows.chain(stream::iter(failure)).boxed())
        };
        match spooled.await {
            Ok(rows) => (self.rows, self.is_spooled) = (rows, true),
            Err(error) => self.failure = Some(error),
        }
    }

    /// Takes at most `limit` rows; with 0, any number.
    pub(super) async fn read(&mut self, limit: usize) -> SqlResult<Batch> {
        let limit = self.parts.as_ref().map_or(limit, |parts| parts.bound(limit));
        let mut has_ended = self.has_ended && self.failure.is_none();
        let mut bytes = 0;
        let wanted = limit.saturating_add(self.looks_ahead.into());
        while !has_ended
            && (self.ready.is_empty() || limit > 0 && self.ready.len() < wanted && bytes < BATCH_BYTES)
        {
            match self.next().await? {
                Some(rows) => {
                    if limit > 0 {
                        bytes += rows.iter().map(size::owned_row).sum::<usize>();
                    }
                    if self.ready.is_empty() {
                        self.ready = rows.into();
                    } else {
                        self.ready.extend(rows);
                    }
                }
                None => {
                    has_ended = true;
                    break;
                }
            }
        }
        let mut rows: Vec<_> = match limit > 0 && self.ready.len() > limit {
            true => self.ready.drain(..limit).collect(),
            false => std::mem::take(&mut self.ready).into(),
        };
        if self.ready.is_empty() && self.command == Command::Select && rows.len() <= limit {
            self.held = None;
        }
        if let Some(parts) = &mut self.parts {
            let first = parts.passed;
            if has_ended && self.ready.is_empty() {
                let further = parts.changes.end().saturating_sub(first);
                let count = if limit > 0 { further.min(limit) } else { further };
                rows.resize(count.max(rows.len()), Vec::new());
                has_ended = count == further && !parts.changes.may_go_on;
            }
            parts.passed += rows.len();
            parts.changes.apply(&mut rows, first);
        }
        if self.hashes_rows {
            self.checksum.add(&rows);
        } else {
            self.checksum.rows += rows.len() as u64;
        }
        let done = (has_ended && self.ready.is_empty())
            .then(|| self.command.tag(self.checksum.rows, self.run.as_deref()));
        Ok(Batch { rows, done })
    }

    /// What the log must learn after the last row.
    pub(super) fn ending(&mut self, tag: &str) -> Option<Ending> {
        Some((self.step.take()?, self.checksum.end(tag), self.run.clone()?))
    }

    /// Prefetches rows while there is room, in bytes, and hides later writes from the rest.
    pub(super) async fn read_ahead(&mut self, room: &mut usize, memory: Memory) {
        while !self.has_ended && self.failure.is_none() && *room > 0 && self.run_apart().is_none() {
            match self.next().await {
                Ok(Some(rows)) => {
                    let held = self.held.get_or_insert_with(|| memory.hold());
                    let before = held.bytes();
                    self.failure = held.add_rows(&rows).err();
                    *room = room.saturating_sub(held.bytes() - before);
                    if self.failure.is_none() {
                        self.ready.extend(rows);
                    }
                }
                Ok(None) => {}
                // The error belongs to the rows that are asked for later.
                Err(error) => self.failure = Some(error),
            }
        }
        if let Some(run) = self.run.as_ref().filter(|_| self.is_reading()) {
            self.failure = run.freeze().err();
        }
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
                if let (Some(run), bytes @ 1..) = (&self.run, sending_bytes(rows, None)) {
                    run.memory.hold().set(bytes)?;
                }
            }
            None => self.has_ended = true,
        }
        Ok(rows)
    }
}

/// The memory for sending the longest of these rows; 0 if that is little.
fn sending_bytes(rows: &[Vec<Datum>], context: Option<&Context>) -> usize {
    let long = rows.iter().filter(|row| size::written_row(row) > BATCH_BYTES);
    long.map(|row| size::sent_row(row, context)).max().unwrap_or(0)
}

/// The same rows, once it is known that there is memory to send each. A statement that is committed
/// must not fail afterwards.
pub(super) async fn sendable(rows: Rows<'static>, frame: &Frame) -> SqlResult<Rows<'static>> {
    let checked = rows.map(|batch| {
        let batch = batch?;
        let bytes = sending_bytes(&batch, Some(&*frame.env.context));
        frame.run.memory.hold().set(bytes).map(|()| batch)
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

    /// Whether the running statement can be replayed. One that is alone and only reads leaves its
    /// commit nothing to conflict on. EXECUTE has arguments too, and temporary tables ON COMMIT.
    pub(super) fn may_be_replayed(&self, properties: &Properties) -> bool {
        !self.block.is_autocommit()
            || properties.writes
            || properties.locks
            || properties.may_have_effects
            || self.depth > 0
            || self.modes.begin.serializable
            || self.context.temporary_schema.is_some()
    }

    /// Whether a logged result is not read to its end, so that a replay could not compare it.
    pub(super) fn has_unread_result(&self) -> bool {
        self.any_portal(|_, portal| portal.step.is_some())
    }

    /// Whether a portal, which may be a cursor's, passes a test with its number.
    pub(super) fn any_portal(&self, mut test: impl FnMut(u64, &OpenPortal) -> bool) -> bool {
        self.portals.iter().any(|(number, portal)| test(*number, portal)) || self.cursors.any_portal(test)
    }

    pub(super) fn has_portals(&self) -> bool {
        self.any_portal(|_, _| true)
    }

    /// The result of a utility statement.
    pub(super) fn rows(&mut self, rows: Vec<Vec<Datum>>, tag: &'static str) -> Execution {
        self.add_portal(OpenPortal::of_rows(rows, Command::Utility(tag)))
    }

    /// The result of a point query, which is never replayed and so needs no checksum.
    pub(super) fn ready_rows(&mut self, rows: Vec<Vec<Datum>>, held: Option<Held>) -> Execution {
        let mut portal = OpenPortal::new(stream::empty().boxed(), Command::Select);
        portal.hashes_rows = false;
        (portal.ready, portal.has_ended, portal.held) = (rows.into(), true, held);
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
        let mut room = READ_AHEAD_BYTES.min(memory / 4 * 3);
        self.any_portal(|_, open| {
            room = room.saturating_sub(open.held.as_ref().map_or(0, Held::bytes));
            false
        });
        for (number, open) in self
            .portals
            .iter_mut()
            .filter(|(_, open)| open.command == Command::Select)
        {
            self.reading = Some(Portal(*number));
            open.read_ahead(&mut room, self.engine.memory_in(&self.context.memory))
                .await;
        }
        self.reading = None;
        Box::pin(self.read_cursors_ahead(room, is_write)).await;
    }

    /// Frees the snapshot from the results that are too large to prefetch.
    pub(super) async fn spool_portals(&mut self) {
        let Some(open) = &self.open else { return };
        let env = Env::new(self.context.clone(), open.catalog.clone());
        for (number, portal) in &mut self.portals {
            self.reading = Some(Portal(*number));
            portal.spool(&env).await;
        }
        self.reading = None;
        self.spool_cursors(&env).await;
    }

    /// Reads rows for the client, which gets their text one at a time.
    pub(super) async fn read_to_send(&mut self, portal: Portal, limit: usize) -> SqlResult<Batch> {
        self.sending.clear();
        let parts = self.portals.get(&portal.0).and_then(|open| open.parts.as_ref());
        if let Some(parts) = parts.filter(|parts| parts.passed == parts.claimed) {
            let wanted = if limit == 0 { usize::MAX } else { limit };
            let (locked, part) = (parts.locked.clone(), (parts.passed, wanted));
            let changes = Box::pin(self.claim_rows(&locked, part)).await?;
            if let Some(parts) = self
                .portals
                .get_mut(&portal.0)
                .and_then(|open| open.parts.as_mut())
            {
                parts.add(wanted, changes);
            }
        }
        let Some(open) = self.portals.get_mut(&portal.0) else {
            return Err(SqlError::new(
                state::INVALID_CURSOR_NAME,
                "the portal does not exist",
            ));
        };
        self.reading = Some(portal);
        let batch = open.read(limit).await?;
        let ending = batch.done.as_ref().and_then(|tag| open.ending(tag));
        self.reading = None;
        self.after_reading(batch.done.is_some(), ending)?;
        self.sending
            .set(sending_bytes(&batch.rows, Some(&self.context)))?;
        Ok(batch)
    }

    /// Takes over what computing some rows of a portal has done.
    pub(super) fn after_reading(&mut self, has_ended: bool, ending: Option<Ending>) -> SqlResult<()> {
        if let Some((step, checksum, run)) = ending {
            self.complete(step, checksum, &run);
        }
        if has_ended {
            self.apply_requested_settings()
        } else {
            self.apply_requested_settings_so_far()
        }
    }
}
