//! Commits a transaction, and decides when it runs again after a conflict.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures::future::select;
use meridian_sql_executor::SequenceState;
use meridian_sql_ir::catalog::keys;
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, SqlResult};

use super::conflict::explained;
use super::queues::Place;
use super::transaction::TransactionState;
use super::turns::{self, Turn};
use super::{Engine, lock};

/// How often a transaction is run again.
const REPLAYS: usize = 100;
/// The same for a load that lost against no other transaction, but took too long to be checked.
const LOAD_REPLAYS: usize = 4;
/// Transactions with more statements are not run again.
const MAX_STEPS: usize = 1_000;
/// After so many conflicts, the queue of one row has proved not to be enough.
const QUEUED_REPLAYS: usize = 16;
/// For how many locked rows a commit may queue.
const QUEUED_LOCKS: usize = 64;

/// How a transaction keeps others of this process out of its way.
///
/// Invariant: it has no turn while it waits in a queue, because those before it may wait for that.
struct Contender<'a> {
    engine: &'a Engine,
    /// The tables that it writes.
    tables: BTreeSet<u32>,
    /// The keys for which it may queue.
    keys: Vec<Bytes>,
    place: Option<Place<'a>>,
    turn: Option<Turn<'a>>,
}

impl Contender<'_> {
    /// Waits for those that came earlier for this key, but not for long: one of them may be slow.
    async fn queue_for(&mut self, key: &Bytes) {
        self.turn = None;
        let place = self.place.insert(self.engine.queues.join(key));
        select(pin!(place.wait()), self.engine.store.wait()).await;
        self.engine.turns.pass(&self.tables).await;
    }

    /// Waits for a good moment to run again. `lost`: the key of the last conflict.
    async fn after_conflict(&mut self, conflicts: usize, lost: Option<&Bytes>) {
        let engine = self.engine;
        if let Some(lost) = lost.filter(|lost| conflicts <= QUEUED_REPLAYS && self.keys.contains(lost)) {
            let is_best = |place: &Place<'_>| engine.queues.longest([lost, &place.key]) == Some(&place.key);
            if !self.place.as_ref().is_some_and(is_best) {
                self.queue_for(lost).await;
            }
            return;
        }
        self.place = None;
        match turns::is_due(conflicts) {
            false => self.turn = None,
            true if self.turn.is_none() => self.turn = Some(engine.turns.take(&self.tables).await),
            true => {}
        }
    }
}

impl TransactionState {
    fn can_run_again(&self) -> bool {
        self.is_replayable && self.steps.len() <= MAX_STEPS
    }
}

impl Engine {
    /// Commits a transaction. After a conflict it is run again, if the client cannot notice.
    ///
    /// `is_retry`: the last commit of the session has failed. This one then goes ahead of the
    /// queues, behind which a transaction that returns a contended value could never win.
    /// `is_block`: the client has sent COMMIT.
    pub(super) async fn commit(
        self: &Arc<Self>,
        mut open: TransactionState,
        context: &Arc<Context>,
        sequences: &Arc<Mutex<SequenceState>>,
        is_retry: bool,
        is_block: bool,
    ) -> SqlResult<()> {
        let mut contender = self.contender(&open);
        let has_written = contender.tables.iter().any(|table| *table != turns::SCHEMA);
        match self
            .queues
            .longest(&contender.keys)
            .filter(|_| !is_retry)
            .cloned()
        {
            None => self.turns.pass(&contender.tables).await,
            // Those in the queue change the row first, so this run would lose.
            Some(key) => {
                contender.queue_for(&key).await;
                match Box::pin(self.replay(&open, sequences)).await {
                    // Dropping the first run rolls it back.
                    Ok(Some(again)) => open = again,
                    // Only the store knows whether the first run has a conflict.
                    Ok(None) | Err(_) => {
                        contender.place = None;
                        contender.keys.clear();
                    }
                }
            }
        }
        let mut late_loads = 0;
        let mut replays = 0;
        loop {
            if let Err(error) = self
                .prepare_commit(&open, context, sequences, has_written, is_block)
                .await
            {
                open.txn.rollback().await;
                return Err(error);
            }
            let conflict = match super::audit::recorded(context, &open.changes, open.txn.commit()).await {
                Ok(()) => {
                    if !Arc::ptr_eq(&open.before, &open.catalog) {
                        Box::pin(self.adopt_catalog(open)).await;
                    }
                    return Ok(());
                }
                Err(error) if error.code == state::SERIALIZATION_FAILURE => error,
                Err(error) => return Err(error),
            };
            let lost = conflict.names.as_ref().and_then(|names| names.key.clone());
            // The winner may have a timestamp in the future. Until then every run would lose.
            open.begin.min_start = conflict.names.as_ref().and_then(|names| names.written_at);
            late_loads += usize::from(lost.is_none() && open.steps.iter().any(|step| step.is_load));
            let again = loop {
                replays += 1;
                if replays > REPLAYS || late_loads > LOAD_REPLAYS || !open.can_run_again() {
                    break Err(conflict);
                }
                contender.after_conflict(replays, lost.as_ref()).await;
                match Box::pin(self.replay(&open, sequences)).await {
                    Ok(Some(again)) => break Ok(again),
                    Ok(None) => {
                        break Err(conflict.hint(
                            "Run the transaction again. The server could not do so, because a \
                             result that it has sent would be different now.",
                        ));
                    }
                    Err(error) if error.code == state::SERIALIZATION_FAILURE => {}
                    Err(error) => {
                        break Err(conflict.hint(format!(
                            "Run the transaction again. The server has tried to, and could not \
                             finish: {error}"
                        )));
                    }
                }
            };
            // Deletes rows that were committed ahead, unless the next run has taken them over.
            open.txn.rollback().await;
            open = again.map_err(|conflict| explained(conflict, &open, context))?;
        }
    }

    /// The checks and writes that come last in a transaction.
    async fn prepare_commit(
        &self,
        open: &TransactionState,
        context: &Arc<Context>,
        sequences: &Arc<Mutex<SequenceState>>,
        has_written: bool,
        is_block: bool,
    ) -> SqlResult<()> {
        self.check_deferred(open, None, context, sequences).await?;
        if context.temporary_schema.is_some() {
            Box::pin(open.delete_rows_on_commit()).await?;
        }
        if has_written {
            open.locks.check(&*open.txn, &open.locked).await?;
        }
        open.enforce_locks(is_block).await?;
        if !open.changes.is_empty() {
            Box::pin(open.check_removals(context)).await?;
        }
        open.scope
            .pending_sequences
            .publish(&*open.txn, &open.before, &open.catalog)
            .await
    }

    /// Lets the whole process use the catalog that a transaction has committed.
    async fn adopt_catalog(&self, mut open: TransactionState) {
        Arc::make_mut(&mut open.catalog).commit_labels();
        self.learn(&open.catalog);
        let pending = &open.scope.pending_sequences;
        pending
            .settle(&self.sequences, &*self.store, &open.before, &open.catalog)
            .await;
    }

    fn contender(&self, open: &TransactionState) -> Contender<'_> {
        let mut tables = lock(&open.scope.written_tables).clone();
        let mut locked_rows = open.scope.locks.unwritten_rows();
        tables.extend(locked_rows.iter().filter_map(|key| keys::storage(key)));
        tables.extend(open.scope.locks.tables().into_iter().map(|(storage, _)| storage));
        locked_rows.truncate(QUEUED_LOCKS);
        let changes_schema = !Arc::ptr_eq(&open.catalog, &open.before);
        if changes_schema {
            tables.insert(turns::SCHEMA);
        }
        // Advisory locks must be checked for the run whose results the client has seen.
        let may_queue = open.can_run_again() && !changes_schema && open.locked.is_empty();
        Contender {
            engine: self,
            tables,
            keys: if may_queue {
                [open.cached.written(), locked_rows].concat()
            } else {
                Vec::new()
            },
            place: None,
            turn: None,
        }
    }
}
