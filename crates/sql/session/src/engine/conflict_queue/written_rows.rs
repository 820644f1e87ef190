//! After a conflict, a large transaction locks the rows that it has written in that table. Its next
//! run will probably write the same ones, and the writers of other rows go on. Any transaction that
//! keeps losing to the builder of an index does the same with its entries there.
//!
//! It joins no queue while it holds them: a holder that wants one would get a deadlock. If a row
//! stays busy, it releases all, waits for that one, and begins again with it.

use std::collections::BTreeSet;

use bytes::Bytes;
use meridian_sql_executor::{HeldLocks, Tenure, Waiting, lock_on, table_lock, wait_event};
use meridian_sql_ir::catalog::keys;
use meridian_sql_transaction::{Usage, logged};
use meridian_sql_types::{Context, SqlResult};
use meridian_types::{Lock, LockMode, LockWait};

use super::{Contender, has_ended_wait, is_version, watched};
use crate::engine::Engine;
use crate::engine::locks::rows_of;
use crate::engine::transaction::TransactionState;

/// The rows of one request.
const REQUEST_ROWS: usize = 1_024;
/// So many are read at a time, with their values.
const READ_ROWS: usize = 64;
/// The pauses between the tries of a busy row double from 1 ms on.
const TRIES: u32 = 8;
/// So often it waits for a busy row and begins again.
const ROUNDS: usize = 8;

type Span = (Bytes, Bytes);

/// The state of these locks.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum WrittenRows {
    #[default]
    Unlocked,
    Locked,
    /// It needs them, but cannot get them.
    Unavailable,
}

enum Outcome {
    /// With the newest write of the locked keys.
    Granted(u64),
    Busy(Lock),
    /// Memory is scarce, or the store has no locks.
    Unavailable,
}

impl Contender {
    /// Returns the newest write that the next run must see. `None`: it needs other locks.
    pub(super) async fn lock_written_rows(
        &mut self,
        engine: &Engine,
        open: &TransactionState,
        usage: Usage,
        context: &Context,
    ) -> SqlResult<Option<u64>> {
        if self.written_rows == WrittenRows::Locked {
            self.written_rows = WrittenRows::Unlocked;
            self.release_rows(open).await;
        }
        let spans = self.contended_spans(open);
        if spans.is_empty() || self.needs_tables(open) {
            return Ok(None);
        }
        // A schema change reads whole tables.
        if open.packs_beyond().is_none() || open.changes_schema() && !usage.is_written {
            self.written_rows = WrittenRows::Unavailable;
            return Ok(None);
        }
        // Its statements have locked their rows.
        if open.locks_writes() {
            return Ok(None);
        }
        let newest = match self.lock_spans(engine, open, &spans, context).await {
            Err(error) if has_ended_wait(&error) => return Err(error),
            locked => logged(locked, "lock the rows of a large transaction").flatten(),
        };
        if newest.is_some() {
            self.written_rows = WrittenRows::Locked;
        } else {
            self.written_rows = WrittenRows::Unavailable;
            self.release_rows(open).await;
        }
        Ok(newest)
    }

    /// The ranges in which it should lock what it has written.
    fn contended_spans(&self, open: &TransactionState) -> BTreeSet<Span> {
        let is_large = self.losses > 0 && open.workspace.is_large();
        let mut spans = BTreeSet::new();
        for key in self.lost.keys().filter(|_| is_large || self.excused > 1) {
            let table = keys::storage(key)
                .filter(|storage| !is_version(key) && !open.workspace.has_written_version(*storage))
                .and_then(|storage| open.shared_table(storage));
            if let Some(table) = table {
                let index = keys::index_of(key).filter(|_| open.is_in_new_index(key));
                spans.extend(index.map(|index| keys::entries(table.storage, index)));
                spans.extend(is_large.then(|| rows_of(table)));
            }
        }
        spans
    }

    /// Releases what it has locked because of conflicts.
    async fn release_rows(&mut self, open: &TransactionState) {
        let (held, locks) = (&open.scope.held, std::mem::take(&mut self.locks));
        let mark = *self.mark.get_or_insert(held.mark());
        if held.has_promised() || open.changes_schema() {
            held.release_packed_unpromised().await;
            held.release_unpromised(&locks, mark).await;
        } else {
            open.release_locks().await;
        }
    }

    /// Gives up its earlier locks, and waits for these. Returns their newest write.
    async fn queue(
        &mut self,
        open: &TransactionState,
        locks: Vec<Lock>,
        context: &Context,
    ) -> SqlResult<Option<u64>> {
        self.release_rows(open).await;
        self.locks.clone_from(&locks);
        let _shown = context.backend.show_wait(wait_event(&locks));
        let (watched, waiting) = (watched(&locks), Waiting::for_commit(context, Tenure::Firm));
        let grant = open.take_for_commit(locks, watched, waiting, context).await?;
        Ok(grant.map(|grant| grant.newest.0))
    }

    /// Locks the keys of its conflicts, even if it only reads them, and its writes in these ranges.
    async fn lock_spans(
        &mut self,
        engine: &Engine,
        open: &TransactionState,
        spans: &BTreeSet<Span>,
        context: &Context,
    ) -> SqlResult<Option<u64>> {
        let mut first = BTreeSet::from_iter(self.wanted(open));
        for (start, _) in spans {
            let written = keys::storage(start).filter(|storage| open.has_written(*storage));
            first.extend(written.map(|storage| table_lock(storage, LockMode::RowExclusive)));
        }
        'round: for _ in 0..ROUNDS {
            let awaited = Vec::from_iter(first.clone());
            let Some(mut newest) = self.queue(open, awaited, context).await? else {
                break;
            };
            for span in spans {
                match lock_span(engine, open, span.clone(), context).await? {
                    Outcome::Granted(written_at) => newest = newest.max(written_at),
                    Outcome::Busy(row) => {
                        self.queue(open, vec![row.clone()], context).await?;
                        // A try never gets a row for which others keep queueing.
                        first.insert(row);
                        continue 'round;
                    }
                    Outcome::Unavailable => return Ok(None),
                }
            }
            return Ok(Some(newest));
        }
        Ok(None)
    }
}

async fn lock_span(
    engine: &Engine,
    open: &TransactionState,
    mut rest: Span,
    context: &Context,
) -> SqlResult<Outcome> {
    let (held, mut newest) = (&open.scope.held, 0);
    let mode = match keys::storage(&rest.0).is_some_and(|storage| open.scope.locks.removes_keys(storage)) {
        true => LockMode::ForUpdate,
        false => LockMode::ForNoKeyUpdate,
    };
    while held.reserve_packed(&context.memory, 0, 0) && !held.is_crowded() {
        let mut locks = Vec::new();
        while locks.len() < REQUEST_ROWS
            && let Some(written) = open.workspace.next_writes(&mut rest, READ_ROWS).await?
        {
            // A slice would keep its whole block in memory.
            locks.extend(written.iter().map(|(key, _)| lock_on(key.to_vec().into(), mode)));
        }
        if locks.is_empty() {
            return Ok(Outcome::Granted(newest));
        }
        match try_all(engine, held, locks).await? {
            Outcome::Granted(written_at) => newest = newest.max(written_at),
            refused => return Ok(refused),
        }
    }
    Ok(Outcome::Unavailable)
}

async fn try_all(engine: &Engine, held: &HeldLocks, mut locks: Vec<Lock>) -> SqlResult<Outcome> {
    let mut newest = 0;
    for attempt in 0..TRIES {
        let waiting = Waiting {
            wait: LockWait::Never {
                wanted: locks.len(),
                unchanged_since: None,
            },
            tenure: Tenure::Firm,
            timeout_ms: 0,
        };
        let Some(grant) = held.take_packed(locks.clone(), watched(&locks), waiting).await? else {
            return Ok(Outcome::Unavailable);
        };
        newest = grant.newest.0.max(newest);
        locks.retain(|lock| !held.has(lock));
        if locks.is_empty() {
            break;
        }
        engine.store.sleep(1 << attempt).await;
    }
    Ok(locks.pop().map_or(Outcome::Granted(newest), Outcome::Busy))
}
