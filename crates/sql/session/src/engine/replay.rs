//! Replays a transaction after a conflict.
//!
//! If a transaction conflicts at its commit, the engine runs its statements again on a new
//! snapshot. If every result is what the client has received already, the client cannot tell the
//! difference, and the transaction commits. Otherwise the client gets the conflict.

mod log;

use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use futures::TryStreamExt;
use meridian_sql_executor::{Checks, ConstraintModes, Effects};
use meridian_sql_ir::expr::Env;
use meridian_sql_transaction::logged;
use meridian_sql_types::encoding::row::undecoded::hash_exactly;
use meridian_sql_types::error::state;
use meridian_sql_types::random::Draws;
use meridian_sql_types::session::Prepared;
use meridian_sql_types::types::numeric::Small;
use meridian_sql_types::types::order;
use meridian_sql_types::{Context, Datum, Oid, SqlResult};
use meridian_types::mutation::{Rule, is_broken};
use parking_lot::Mutex;

pub(super) use self::log::{NoReplay, ReplayLog};
use super::client::EngineSession;
use super::conflict_queue::has_ended_wait;
use super::frame::Frame;
use super::plans::{Plannable, StatementPlan, kept_plan};
use super::statement::Outcome;
use super::transaction::{TransactionState, no_transaction};
use super::{Engine, lock_table};
use crate::syntax;

/// A statement of a transaction, with what the client has seen of its result.
#[derive(Clone)]
pub(super) struct Step {
    pub(super) prepared: Arc<Prepared>,
    /// Its plan, while the session keeps it.
    pub(super) plan: Weak<StatementPlan>,
    pub(super) params: Arc<[Datum]>,
    pub(super) context: Arc<Context>,
    pub(super) search_path: Arc<[Oid]>,
    /// What it has done with sequences and advisory locks.
    pub(super) effects: Effects,
    pub(super) draws: Option<Arc<Draws>>,
    pub(super) constraints: ConstraintModes,
    /// Of the tag and all rows.
    pub(super) checksum: u64,
    /// It was a bulk load.
    pub(super) is_load: bool,
    /// The engine has run it for itself, so it is not audited.
    pub(super) is_internal: bool,
    /// READ COMMITTED: it is a query without effects, before the transaction's first write.
    pub(super) is_leading_query: bool,
    /// The client has been told that IF EXISTS or IF NOT EXISTS left it nothing to do.
    pub(super) is_skipped: bool,
}

impl Step {
    /// The statement of a frame, still without a result.
    pub(super) fn of(frame: &Frame) -> Self {
        Self {
            prepared: frame.prepared.clone(),
            plan: Weak::new(),
            params: frame.env.params.clone(),
            context: frame.env.context.clone(),
            search_path: frame.search_path.clone(),
            effects: Effects::default(),
            draws: None,
            constraints: ConstraintModes::default(),
            checksum: 0,
            is_load: false,
            is_internal: false,
            is_leading_query: false,
            is_skipped: false,
        }
    }

    fn body(&self) -> Option<Plannable<'_>> {
        syntax::tree(&self.prepared.statement).and_then(Plannable::of)
    }
}

/// What a replay does with the statements that IF EXISTS or IF NOT EXISTS has skipped.
#[derive(Clone, Copy, PartialEq)]
enum Skipped {
    /// They stay without effect, as the client was told.
    LeaveOut,
    /// They run again, because later statements need what they ensure.
    Repeat,
}

impl EngineSession {
    /// Notes why the open transaction, if there is one, cannot be replayed.
    pub(super) fn forbid_replay(&mut self, reason: NoReplay) {
        if let Some(open) = &mut self.open {
            open.log.forbid_replay(reason);
        }
    }

    /// Runs the statements of the transaction again on a new snapshot. If all results are the same,
    /// that run replaces the open one.
    pub(super) async fn replay(&mut self) -> Result<(), NoReplay> {
        let old = self.open.as_ref().ok_or_else(no_transaction)?;
        if old.log.steps.iter().any(|step| step.is_skipped) {
            match Box::pin(self.replay_with(Skipped::LeaveOut)).await {
                Err(NoReplay::DifferentResult) => {}
                Err(NoReplay::Failed(error))
                    if !error.is_refusal()
                        && !has_ended_wait(&error)
                        && error.code != state::QUERY_CANCELED => {}
                replayed => return replayed,
            }
        }
        self.replay_with(Skipped::Repeat).await
    }

    async fn replay_with(&mut self, skipped: Skipped) -> Result<(), NoReplay> {
        let old = self.open.as_ref().ok_or_else(no_transaction)?;
        assert!(old.log.is_complete(), "a replay would lose what the log lacks");
        self.cursors.lock().no_replay.clone().map_or(Ok(()), Err)?;
        let cursors = self.cursors.set_aside();
        let mut open = self.engine.reopen(old).await?;
        // The session keeps its own values unless this run replaces the old one.
        if let Some(before) = old.log.sequences_before.get() {
            open.sequences = Arc::new(Mutex::new(before.clone()));
        }
        let mut repeated = self.engine.repeat_steps(old, &mut open, skipped).await;
        // Without BEGIN, the statements count as having run just before their commit.
        if matches!(repeated, Ok(true)) && !open.changes.is_empty() && self.block.is_explicit() {
            repeated = Box::pin(open.check_drops(old, &self.context))
                .await
                .map(|()| true);
        }
        // The commit finds out whether a row has changed that this run has locked.
        open.scope.held.take_outdated();
        if !matches!(repeated, Ok(true)) {
            open.txn.rollback().await;
            return Err(repeated.err().map_or(NoReplay::DifferentResult, NoReplay::from));
        }
        if is_broken(Rule::ReplayTriggers) {
            *open.scope.deferred.lock() = Checks::default();
        }
        cursors.follow_replay();
        open.statistics.restore(old.statistics.own_samples());
        open.discardable.clone_from(&old.discardable);
        open.log.loaded.clone_from(&old.log.loaded);
        let reached = std::mem::replace(&mut open.sequences, self.sequences.clone())
            .lock()
            .clone();
        *self.sequences.lock() = reached;
        open.set_constraint_modes(&self.block.constraints);
        open.workspace.set_read_only(self.refuses_all_writes());
        self.context.backend.follow_replay(open.as_table_user());
        if let Some(old) = self.open.replace(open) {
            // Deletes the rows of bulk loads, unless the new run has them now.
            old.txn.rollback().await;
        }
        Ok(())
    }
}

impl Engine {
    /// Returns whether all results are the same.
    async fn repeat_steps(
        &self,
        old: &TransactionState,
        open: &mut TransactionState,
        skipped: Skipped,
    ) -> SqlResult<bool> {
        let (mut loaded, mut savepoints) =
            (old.log.loaded.iter().peekable(), old.savepoints.iter().peekable());
        let has_skipped_grants = !old.scope.premises.lock().keys.is_empty();
        for index in 0..=old.log.steps.len() {
            while let Some(load) = loaded.next_if(|load| load.position == index) {
                if logged(load.publish(old, open).await, "take a load into a replay") != Some(true) {
                    return Ok(false);
                }
            }
            while let Some(savepoint) = savepoints.next_if(|savepoint| savepoint.steps == index) {
                let mut savepoint = savepoint.clone();
                savepoint.mark = open.mark(savepoint.mark.id).await?;
                savepoint.catalog = open.catalog.clone();
                open.savepoints.push(savepoint);
            }
            let Some(step) = old.log.steps.get(index) else {
                break;
            };
            // Had the later writes or schema changes waited, this result would have stood too.
            let stands = step.is_leading_query && (has_skipped_grants || !old.changes.is_empty());
            if stands || step.is_skipped && skipped == Skipped::LeaveOut {
                open.log.steps.push(step.clone());
                continue;
            }
            if step.is_load
                && let Some(table) = step.body().and_then(Plannable::inserted_table)
                && !open
                    .begin_bulk_insert(table, &step.context, &step.search_path)
                    .await?
            {
                return Ok(false);
            }
            let checksum = self.repeat(step, open).await;
            // The session has applied the calls of `set_config()` in the first run.
            step.context.take_requests();
            open.take_nested_changes();
            // The contexts of the later steps have them.
            open.take_nested_roles();
            let differs = checksum? != step.checksum || open.scope.has_diverged.load(Ordering::Relaxed);
            if differs && !is_broken(Rule::SameResults) {
                return Ok(false);
            }
            open.log.steps.push(step.clone());
        }
        // Another statement has now skipped its work, or no longer does. The reason for leaving one
        // out may have been that work, as with an index that CREATE TABLE IF NOT EXISTS has made.
        if skipped == Skipped::LeaveOut && open.changes.len() != old.changes.len() {
            return Ok(false);
        }
        let named = std::mem::take(&mut *open.scope.named_roles.lock());
        if let Some(step) = old.log.steps.first().filter(|_| !named.is_empty()) {
            Box::pin(open.check_named_roles(&named, &step.context)).await?;
        }
        if let Some(discardable) = &old.discardable {
            discardable.check(open).await?;
        }
        Ok(true)
    }

    /// The frame in which a statement runs again.
    pub(super) fn frame_of(&self, step: &Step, open: &TransactionState) -> Frame {
        open.note_origin(&step.prepared.statement, &step.context.user);
        open.workspace
            .set_deleting(syntax::is_delete(&step.prepared.statement));
        let mut run = self.new_run(open, &open.sequences, step.effects.clone());
        run.is_repeated = true;
        Frame {
            run: Arc::new(run),
            env: Arc::new(Env {
                context: step.context.clone(),
                catalog: open.catalog.clone(),
                params: step.params.clone(),
                outer: Vec::new(),
            }),
            statistics: open.statistics.clone(),
            search_path: step.search_path.clone(),
            prepared: step.prepared.clone(),
            variables: None,
            depth: 0,
        }
    }

    /// Runs one statement again, and returns the checksum of its result.
    async fn repeat(&self, step: &Step, open: &mut TransactionState) -> SqlResult<u64> {
        open.set_constraint_modes(&step.constraints);
        let _replaying = step.context.random.replay(step.draws.clone().unwrap_or_default());
        let frame = self.frame_of(step, open);
        if lock_table::lock_of(step).is_some() {
            return open.lock_tables(&frame).await.map(|()| step.checksum);
        }
        if super::notifications::is_signal(step) {
            return frame.signal().map(|_| step.checksum);
        }
        let Some(body) = step.body() else {
            let recorded = open.changes.len();
            let done = open.change_catalog(&frame, false).await?;
            if step.is_internal {
                open.changes.truncate(recorded);
            }
            return Ok(checksum_of(&done.tag));
        };
        let plan = match kept_plan(&step.plan, &open.catalog) {
            Some(plan) => plan,
            None => Arc::new(Box::pin(frame.plan_repeated(body)).await?),
        };
        match frame.start(&plan).await? {
            Outcome::Done(tag) => Ok(checksum_of(&tag)),
            Outcome::Rows(mut rows, command) => {
                let mut checksum = Checksum::default();
                while let Some(batch) = rows.try_next().await? {
                    checksum.add(&batch);
                }
                Ok(checksum.end(&command.tag(checksum.rows, Some(&frame.run))))
            }
        }
    }
}

/// The checksum of a result without rows.
pub(super) fn checksum_of(tag: &str) -> u64 {
    Checksum::default().end(tag)
}

/// The checksum of a result while it is read.
#[derive(Clone, Default)]
pub struct Checksum {
    hasher: DefaultHasher,
    pub(super) rows: u64,
}

impl Checksum {
    pub fn add(&mut self, rows: &[Vec<Datum>]) {
        for row in rows {
            self.rows += 1;
            for value in row {
                // The checksum must be complete. The next interrupt point repeats a failure.
                let _ = meridian_sql_types::interrupt::spend(value.steps());
                if let Datum::Numeric(number) = value
                    && let Some(Small { digits, scale }) = Small::of(number)
                {
                    // The first byte tells it from NULL, and from the text of another number.
                    (1_u8, digits, scale).hash(&mut self.hasher);
                    continue;
                }
                match value {
                    Datum::Null => self.hasher.write_u8(0),
                    // Equal values of these types can look different, like 1.0 and 1.00. Whether a
                    // long one is decoded depends on the plan, which a replay may change.
                    Datum::Numeric(_)
                    | Datum::Interval(_)
                    | Datum::Float4(_)
                    | Datum::Float8(_)
                    | Datum::TimeTz(..)
                    | Datum::Jsonb(_)
                    | Datum::Array(_)
                    | Datum::Range(_)
                    | Datum::Record(_)
                    | Datum::Opaque(..) => hash_exactly(value, &mut self.hasher),
                    value => order::hash(value, &mut self.hasher),
                }
            }
        }
    }

    pub fn end(&self, tag: &str) -> u64 {
        let mut hasher = self.hasher.clone();
        tag.hash(&mut hasher);
        hasher.finish()
    }
}
