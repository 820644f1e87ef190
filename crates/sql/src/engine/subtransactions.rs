//! The writes of subtransactions: any number of savepoints over a store that has few, and that
//! cannot release them.
//!
//! From the first write under a savepoint on, the writes are also kept here, by subtransaction: a
//! redo log. A savepoint of the store, a *mark*, is set only before the first write of a
//! subtransaction, so one that only reads costs nothing. The first mark is the *root*.
//!
//! ```text
//! RELEASE       merges the writes into the enclosing subtransaction; the store keeps its mark
//! ROLLBACK TO   returns to the mark, or without one to the root, and then redoes the log
//! many marks    returns to the root, which removes the others, and redoes the log
//! ```

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_sql_ir::store::{Hop, Pages, ProgramPages, ProgramScan, Scan, Transaction, Validation};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

/// With so many marks, or so many bytes written under them, the store is relieved of them. Both are
/// well below its limits.
const MAX_MARKS: usize = 500;
const MAX_MARKED_BYTES: usize = 8 << 20;
/// The innermost subtransactions get marks again then, so that rolling them back stays cheap.
const KEPT_MARKS: usize = 100;
const KEPT_BYTES: usize = 2 << 20;
/// The most memory of the log.
const MAX_LOG_BYTES: usize = 64 << 20;
/// The memory of a write in the log besides its key and value.
const ENTRY_BYTES: usize = 128;

/// A transaction with subtransactions. Clones are the same transaction.
#[derive(Clone)]
pub(super) struct Subtransactions(Arc<Shared>);

struct Shared {
    inner: Box<dyn Transaction>,
    log: Mutex<Log>,
}

/// Invariant, unless `is_torn`: the store has the writes before the root, then those of `released`,
/// then those of `open` in their order.
#[derive(Default)]
struct Log {
    root: Option<u64>,
    /// The writes since the root that no open savepoint can undo.
    released: Writes,
    open: Vec<Level>,
    /// Of `released` and `open`.
    bytes: usize,
    next_mark: u64,
    /// What the store has got since it last returned to the root.
    marks: usize,
    marked_bytes: usize,
    /// A rollback was begun and not finished: its statement was cancelled.
    is_torn: bool,
    is_read_only: bool,
}

/// An open savepoint, with the writes up to the next one.
struct Level {
    name: String,
    writes: Writes,
    /// The state of the store before these writes.
    mark: Option<u64>,
}

#[derive(Clone, Default)]
struct Writes {
    /// `None`: the key is deleted.
    values: BTreeMap<Bytes, Option<Bytes>>,
    bytes: usize,
}

fn entry_bytes(key: &Bytes, value: Option<&Bytes>) -> usize {
    ENTRY_BYTES + key.len() + value.map_or(0, Bytes::len)
}

impl Writes {
    /// Returns the bytes of the write that it replaces.
    fn insert(&mut self, key: Bytes, value: Option<Bytes>) -> usize {
        self.bytes += entry_bytes(&key, value.as_ref());
        let replaced = self.values.insert(key.clone(), value);
        let replaced = replaced.map_or(0, |old| entry_bytes(&key, old.as_ref()));
        self.bytes -= replaced;
        replaced
    }
}

impl Log {
    fn innermost(&mut self) -> &mut Writes {
        self.open
            .last_mut()
            .map_or(&mut self.released, |level| &mut level.writes)
    }

    fn position(&self, name: &str) -> SqlResult<usize> {
        let position = self.open.iter().rposition(|level| level.name == name);
        position.ok_or_else(|| SqlError::internal(format!("no subtransaction is named {name}")))
    }

    fn release(&mut self, position: usize) {
        for level in self.open.split_off(position) {
            if let Some(outer) = self
                .open
                .last_mut()
                .filter(|outer| outer.writes.values.is_empty())
            {
                (outer.writes, outer.mark) = (level.writes, level.mark.or(outer.mark));
                continue;
            }
            for (key, value) in level.writes.values {
                self.bytes -= self.innermost().insert(key, value);
            }
        }
    }

    /// Forgets the writes since a savepoint. Returns the first subtransaction that had any.
    fn roll_back(&mut self, position: usize) -> Option<Level> {
        let undone = self.open.split_off(position);
        self.bytes -= undone.iter().map(|level| level.writes.bytes).sum::<usize>();
        if let Some(level) = undone.first() {
            self.open.push(Level::new(level.name.clone()));
        }
        undone.into_iter().find(|level| !level.writes.values.is_empty())
    }

    /// From which open savepoint on they get marks when the log is redone.
    fn first_marked(&self) -> usize {
        let mut bytes = 0;
        let innermost = self.open.iter().rev().take(KEPT_MARKS);
        let marked = innermost.take_while(|level| {
            bytes += level.writes.bytes;
            bytes <= KEPT_BYTES
        });
        self.open.len() - marked.count()
    }
}

impl Level {
    fn new(name: String) -> Self {
        Self {
            name,
            writes: Writes::default(),
            mark: None,
        }
    }
}

impl Subtransactions {
    pub(super) fn new(inner: Box<dyn Transaction>) -> Self {
        let log = Mutex::default();
        Self(Arc::new(Shared { inner, log }))
    }

    fn log(&self) -> MutexGuard<'_, Log> {
        self.0.log.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Ends a savepoint and all later ones, and keeps their writes.
    pub(super) fn release(&self, name: &str) -> SqlResult<()> {
        let mut log = self.log();
        let position = log.position(name)?;
        log.release(position);
        Ok(())
    }

    /// Refuses writes from now on, or allows them again. The store knows only the access mode with
    /// which a transaction began.
    pub(super) fn set_read_only(&self, is_read_only: bool) {
        self.log().is_read_only = is_read_only;
    }

    fn send(&self, key: Bytes, value: Option<Bytes>) -> BoxFuture<'_, SqlResult<()>> {
        match value {
            Some(value) => self.0.inner.put(key, value),
            None => self.0.inner.delete(key),
        }
    }

    fn write(&self, key: Bytes, value: Option<Bytes>) -> BoxFuture<'_, SqlResult<()>> {
        let (is_read_only, is_logged) = {
            let log = self.log();
            (log.is_read_only, log.root.is_some() || !log.open.is_empty())
        };
        if is_read_only {
            let error = SqlError::new(
                state::READ_ONLY_SQL_TRANSACTION,
                "cannot write in a read-only transaction",
            );
            return async { Err(error) }.boxed();
        }
        match is_logged {
            true => self.write_logged(key, value).boxed(),
            false => self.send(key, value),
        }
    }

    async fn write_logged(&self, key: Bytes, value: Option<Bytes>) -> SqlResult<()> {
        let is_crowded = {
            let log = self.log();
            log.marks >= MAX_MARKS || log.marks > 0 && log.marked_bytes >= MAX_MARKED_BYTES
        };
        if is_crowded {
            self.redo().await?;
        }
        let unmarked = {
            let log = self.log();
            let needs_mark = |level: &Level| level.mark.is_none() && level.writes.values.is_empty();
            log.open
                .last()
                .is_some_and(needs_mark)
                .then(|| log.open.len() - 1)
        };
        if let Some(position) = unmarked {
            self.mark(position).await?;
        }
        {
            // Before it is sent: a rollback must undo it even if this future is dropped.
            let mut log = self.log();
            let bytes = entry_bytes(&key, value.as_ref());
            if log.bytes + bytes > MAX_LOG_BYTES {
                let what = format!(
                    "the writes under savepoints need more than {} MiB",
                    MAX_LOG_BYTES >> 20
                );
                return Err(SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, what)
                    .hint("Release the savepoints that are no longer needed, or write fewer rows."));
            }
            log.bytes += bytes;
            log.marked_bytes += bytes;
            log.bytes -= log.innermost().insert(key.clone(), value.clone());
        }
        self.send(key, value).await
    }

    /// Sets a mark for the open savepoint at this position.
    async fn mark(&self, position: usize) -> SqlResult<()> {
        let mark = {
            let mut log = self.log();
            log.marks += 1;
            log.next_mark += 1;
            log.next_mark
        };
        self.0.inner.savepoint(mark.to_string()).await?;
        let mut log = self.log();
        log.root = log.root.or(Some(mark));
        if let Some(level) = log.open.get_mut(position) {
            level.mark = Some(mark);
        }
        Ok(())
    }

    /// Brings the store to the state of the log, starting from the root.
    async fn redo(&self) -> SqlResult<()> {
        let (root, released, open, first_marked) = {
            let mut log = self.log();
            let Some(root) = log.root else { return Ok(()) };
            log.is_torn = true;
            (log.marks, log.marked_bytes) = (0, 0);
            log.open.iter_mut().for_each(|level| level.mark = None);
            let open: Vec<Writes> = log.open.iter().map(|level| level.writes.clone()).collect();
            (root, log.released.clone(), open, log.first_marked())
        };
        self.0.inner.rollback_to(root.to_string()).await?;
        for (key, value) in released.values {
            self.send(key, value).await?;
        }
        for (position, writes) in open.into_iter().enumerate() {
            if position >= first_marked && !writes.values.is_empty() {
                self.mark(position).await?;
            }
            for (key, value) in writes.values {
                self.send(key, value).await?;
            }
        }
        self.log().is_torn = false;
        Ok(())
    }

    async fn roll_back(&self, name: &str) -> SqlResult<()> {
        let mark = {
            let mut log = self.log();
            let position = log.position(name)?;
            let first = log.roll_back(position);
            if first.is_none() && !log.is_torn {
                return Ok(());
            }
            let was_torn = std::mem::replace(&mut log.is_torn, true);
            first.and_then(|level| level.mark).filter(|_| !was_torn)
        };
        let Some(mark) = mark else {
            return self.redo().await;
        };
        self.0.inner.rollback_to(mark.to_string()).await?;
        let mut log = self.log();
        log.is_torn = false;
        if let Some(level) = log.open.last_mut() {
            level.mark = Some(mark);
        }
        Ok(())
    }
}

#[deny(clippy::missing_trait_methods)]
impl Transaction for Subtransactions {
    fn get(&self, keys: Vec<Bytes>, for_update: bool) -> BoxFuture<'_, SqlResult<Vec<Option<Bytes>>>> {
        self.0.inner.get(keys, for_update)
    }

    fn check_at_commit(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.0.inner.check_at_commit(key)
    }

    fn check_range(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.0.inner.check_range(start, end)
    }

    fn check_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<()>> {
        self.0.inner.check_ranges(ranges)
    }

    fn scan(&self, scan: Scan) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.0.inner.scan(scan)
    }

    fn scan_ranges(&self, ranges: Vec<(Bytes, Bytes)>) -> BoxFuture<'_, SqlResult<Box<dyn Pages>>> {
        self.0.inner.scan_ranges(ranges)
    }

    fn scan_with_program(
        &self,
        scan: ProgramScan,
    ) -> BoxFuture<'_, SqlResult<Option<Box<dyn ProgramPages>>>> {
        self.0.inner.scan_with_program(scan)
    }

    fn put(&self, key: Bytes, value: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.write(key, Some(value))
    }

    fn delete(&self, key: Bytes) -> BoxFuture<'_, SqlResult<()>> {
        self.write(key, None)
    }

    fn savepoint(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        self.log().open.push(Level::new(name));
        async { Ok(()) }.boxed()
    }

    fn rollback_to(&self, name: String) -> BoxFuture<'_, SqlResult<()>> {
        async move { self.roll_back(&name).await }.boxed()
    }

    fn count(&self, start: Bytes, end: Bytes) -> BoxFuture<'_, SqlResult<Option<u64>>> {
        self.0.inner.count(start, end)
    }

    /// The log can redo single keys only.
    fn clear(&self, _start: Bytes, _end: Bytes) -> BoxFuture<'_, SqlResult<bool>> {
        Box::pin(async { Ok(false) })
    }

    /// Bulk loads are a layer above.
    fn write_ahead(&self) -> BoxFuture<'_, SqlResult<Option<u32>>> {
        Box::pin(async { Ok(None) })
    }

    fn may_overflow(&self, _count: usize, _bytes: usize) -> bool {
        false
    }

    fn frozen(&self) -> Option<Arc<dyn Transaction>> {
        None
    }

    fn token(&self) -> Option<String> {
        self.0.inner.token()
    }

    fn hops(&self) -> Vec<Hop> {
        self.0.inner.hops()
    }

    fn validation(&self) -> Option<&dyn Validation> {
        self.0.inner.validation()
    }

    fn commit(&self) -> BoxFuture<'_, SqlResult<()>> {
        match self.log().is_torn {
            true => async { Err(SqlError::internal("a rollback to a savepoint is incomplete")) }.boxed(),
            false => self.0.inner.commit(),
        }
    }

    fn rollback(&self) -> BoxFuture<'_, ()> {
        self.0.inner.rollback()
    }
}

#[cfg(test)]
mod tests;
