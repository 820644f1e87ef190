//! Savepoints for rows that are committed ahead, which the store cannot roll back.
//!
//! A load that began after a savepoint is simply abandoned. Writes to older ones have an undo log.
//!
//! Invariant: all writes before a savepoint are committed. So those that a cancelled statement
//! loses are undone anyway.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::BulkLoad;

/// The most memory of the log.
const MAX_BYTES: usize = 64 << 20;
/// The memory of an entry besides its key and value.
const ENTRY_BYTES: usize = 128;

#[derive(Default)]
pub(super) struct UndoLog {
    savepoints: Vec<Savepoint>,
    /// Keys with the values that they had.
    entries: Vec<(Bytes, Option<Bytes>)>,
    /// Beyond the limit, entries are missing.
    bytes: usize,
}

struct Savepoint {
    name: String,
    /// The loads that the transaction wanted to publish.
    wanted: BTreeSet<u32>,
    /// The size of the log.
    entries: usize,
    bytes: usize,
}

impl UndoLog {
    /// Comes before each write. Returns whether [`Self::note`] must follow.
    pub(super) fn admits(&mut self, storage: u32, key: &Bytes) -> bool {
        let is_needed = self
            .savepoints
            .last()
            .is_some_and(|last| last.wanted.contains(&storage));
        if is_needed {
            self.bytes += ENTRY_BYTES + key.len();
        }
        is_needed && self.bytes <= MAX_BYTES
    }

    /// Keeps the value that a key has before its write.
    pub(super) fn note(&mut self, key: Bytes, old: Option<Bytes>) {
        self.bytes += old.as_ref().map_or(0, Bytes::len);
        self.entries.push((key, old));
    }

    fn index(&self, name: &str) -> SqlResult<usize> {
        let index = self
            .savepoints
            .iter()
            .rposition(|savepoint| savepoint.name == name);
        index.ok_or_else(|| SqlError::internal(format!("no savepoint is named {name}")))
    }
}

impl BulkLoad {
    pub(super) async fn mark(&self, name: String) -> SqlResult<()> {
        let mut state = self.state.lock().await;
        state.chunks.flush(&self.store).await?;
        let savepoint = Savepoint {
            name,
            wanted: state.wanted(),
            entries: state.undo.entries.len(),
            bytes: state.undo.bytes,
        };
        state.undo.savepoints.push(savepoint);
        Ok(())
    }

    /// Forgets a savepoint and all later ones.
    pub(in crate::engine) async fn release(&self, name: &str) -> SqlResult<()> {
        let undo = &mut self.state.lock().await.undo;
        match undo.index(name)? {
            0 => *undo = UndoLog::default(),
            index => undo.savepoints.truncate(index),
        }
        Ok(())
    }

    pub(super) async fn undo(&self, name: &str) -> SqlResult<()> {
        let state = &mut *self.state.lock().await;
        state.undo.savepoints.truncate(state.undo.index(name)? + 1);
        let Some(savepoint) = state.undo.savepoints.last() else {
            return Ok(());
        };
        let (entries, bytes) = (savepoint.entries, savepoint.bytes);
        // A failure matters only if there is something to undo.
        let _ = state.chunks.settle().await;
        // A commit whose outcome is unknown might still arrive after the old values.
        if state.undo.bytes > bytes && (state.undo.bytes > MAX_BYTES || state.chunks.is_incomplete()) {
            let what =
                "cannot roll back large or interrupted changes of a table that this transaction has loaded";
            return Err(SqlError::new(state::PROGRAM_LIMIT_EXCEEDED, what)
                .hint("Commit between the load and the savepoint."));
        }
        for (storage, rows) in &mut state.storages {
            rows.is_dropped = !savepoint.wanted.contains(storage);
        }
        // The log stays whole until the end, so that a cancelled rollback can be repeated.
        for index in (entries..state.undo.entries.len()).rev() {
            if let Some((key, old)) = state.undo.entries.get(index).cloned() {
                state.chunks.write(&self.store, key, old).await?;
            }
        }
        state.chunks.flush(&self.store).await?;
        state.undo.entries.truncate(entries);
        state.undo.bytes = bytes;
        Ok(())
    }
}
