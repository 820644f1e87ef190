//! Under READ COMMITTED, a statement waits for the remover of an obstacle, and then restarts. A
//! streamed COPY and deferred checks cannot restart as a whole, so they repeat only what failed.
//! A statement that cannot be planned waits for those who are changing its relations.

use std::sync::Arc;

use meridian_sql_binder::Found;
use meridian_sql_executor::{ConstraintModes, Effects, ExecutionContext};
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::ast::{Dml, QualifiedName};
use meridian_sql_types::{Oid, SqlError, SqlResult};
use meridian_types::LockMode;

use super::client::EngineSession;
use super::conflict_queue::has_ended_wait;
use super::frame::Frame;
use super::plans::Plannable;
use super::transaction::{TransactionState, no_transaction};

/// Updates of a duplicate's other columns could cause repetitions for ever.
pub(super) const MAX_REPETITIONS: usize = 8;

/// Whether an error may be due to a row or a definition. The others are about the session, the
/// transaction, the server or its limits.
fn may_have_removable_cause(error: &SqlError) -> bool {
    let others = ["08", "0A", "25", "40", "53", "54", "57", "58", "XX"];
    !has_ended_wait(error) && !others.iter().any(|class| error.code.starts_with(class))
}

/// The relations that a statement writes, also in its WITH clause.
fn targets(statement: &Dml) -> Vec<&QualifiedName> {
    let (with, own) = match statement {
        Dml::Query(query) => (&query.with, None),
        Dml::Insert(insert) => (&insert.with, Some(&insert.table)),
        Dml::Update(update) => (&update.with, Some(&update.table.name)),
        Dml::Delete(delete) => (&delete.with, Some(&delete.table.name)),
        Dml::Merge(merge) => (&merge.with, Some(&merge.table.name)),
    };
    let ctes = with.iter().flat_map(|with| &with.ctes);
    let writing = ctes.filter(|cte| !matches!(cte.body, Dml::Query(_)));
    writing.flat_map(|cte| targets(&cte.body)).chain(own).collect()
}

/// Notes the relations that the binder had reached when a statement failed. PostgreSQL would have
/// locked them by then.
#[cold]
pub(super) fn note_relations(run: &ExecutionContext, env: &Env, body: Plannable<'_>, uses: &[Oid]) {
    let written = match body {
        Plannable::Dml(statement) => targets(statement),
        _ => Vec::new(),
    };
    let relations = uses.iter().filter_map(|oid| env.catalog.object(*oid));
    let locks = relations.map(|it| match written.iter().any(|name| name.name == it.name()) {
        true => (it.oid(), LockMode::RowExclusive),
        false => (it.oid(), LockMode::AccessShare),
    });
    run.note_definitions(locks, env);
}

/// The same for a statement that was bound earlier, and whose constants may not fit its columns.
#[cold]
pub(super) fn note_targets(frame: &Frame, body: Plannable<'_>, error: &SqlError) {
    if let Plannable::Dml(statement) = body
        && may_have_removable_cause(error)
    {
        let binder = frame.binder("");
        let lock = |name| match binder.existing_relation(name) {
            Ok(Found::Object(target)) => Some((target.oid(), LockMode::RowExclusive)),
            Ok(Found::System(_)) | Err(_) => None,
        };
        let locks = targets(statement).into_iter().filter_map(lock);
        frame.run.note_definitions(locks, &frame.env);
    }
}

/// After a run of a statement, and before it locks its writes: waits for the removers of the
/// obstacles that it has failed on, skipped or caught.
pub(super) async fn await_causes(
    run: &ExecutionContext,
    env: &Env,
    failure: Option<&SqlError>,
    is_shared: impl Fn(u32) -> bool,
) -> SqlResult<()> {
    match failure {
        Some(error) if may_have_removable_cause(error) => Box::pin(run.await_removers(env, is_shared)).await,
        None if run.has_skipped(false) => Box::pin(run.await_skipped(env, is_shared)).await,
        _ => Ok(()),
    }
}

impl TransactionState {
    pub(super) fn has_deferred_checks(&self) -> bool {
        self.scope.deferred.is_used_and(|checks| !checks.is_empty())
    }

    /// READ COMMITTED: waits for the changes of the definitions that a failed statement has noted.
    /// Returns whether it is outdated.
    pub(super) async fn await_definitions(
        &self,
        run: &ExecutionContext,
        env: &Env,
        error: &SqlError,
    ) -> SqlResult<bool> {
        if !self.is_read_committed() || !may_have_removable_cause(error) {
            return Ok(false);
        }
        run.await_obstacles(env, |storage| self.is_open_to_others(storage))
            .await?;
        Ok(self.scope.held.is_outdated())
    }

    /// READ COMMITTED: [`await_causes`] for a statement that can restart.
    pub(super) async fn await_removers(&self, frame: &Frame, failure: Option<&SqlError>) -> SqlResult<()> {
        if !self.is_read_committed() {
            return Ok(());
        }
        let (run, env) = (&frame.run, &frame.env);
        let is_shared = |storage| self.is_open_to_others(storage);
        self.give_way();
        await_causes(run, env, failure, is_shared).await?;
        // An autocommit statement has noted only upgrades of the locks that it holds.
        if failure.is_none() && !self.locks_writes() && self.scope.held.count() > 0 {
            Box::pin(run.lock_writes(env, None, is_shared)).await?;
        }
        // An autocommit statement can restart here, but not for a violation in its commit.
        if failure.is_none() && !self.locks_writes() && self.has_deferred_checks() {
            Box::pin(run.await_deferred_duplicate(None, env, is_shared)).await?;
        }
        Ok(())
    }
}

impl EngineSession {
    /// [`TransactionState::await_definitions`] for a statement that has not begun to run. Returns
    /// whether the transaction has a newer snapshot, in which it must be bound again.
    pub(super) async fn finds_new_definitions(
        &mut self,
        run: &ExecutionContext,
        env: &Env,
        error: &SqlError,
    ) -> SqlResult<bool> {
        let open = self.open.as_ref().ok_or_else(no_transaction)?;
        if run.attempt >= MAX_REPETITIONS || !open.await_definitions(run, env, error).await? {
            return Ok(false);
        }
        let start = self.statement_start().await?;
        self.restarts(start).await
    }

    /// Ends a run of COPY or of deferred triggers: awaits the removers, and locks its writes.
    pub(super) async fn lock_after(&mut self, frame: &Frame, result: SqlResult<()>) -> SqlResult<()> {
        if let Some(open) = &self.open {
            open.await_removers(frame, result.as_ref().err()).await?;
        }
        result?;
        self.lock_writes(frame).await
    }

    /// Comes before the deferred checks that these modes no longer defer, or at the commit all.
    pub(super) async fn await_deferred_duplicates(
        &mut self,
        modes: Option<&ConstraintModes>,
    ) -> SqlResult<()> {
        for _ in 0..MAX_REPETITIONS {
            let open = self.open.as_ref().ok_or_else(no_transaction)?;
            let env = Arc::new(Env::new(self.context.clone(), open.catalog.clone()));
            let run = self.engine.new_run(open, &self.sequences, Effects::default());
            let is_shared = |storage| open.is_open_to_others(storage);
            run.await_deferred_duplicate(modes, &env, is_shared).await?;
            let Some(newest) = open.scope.held.take_outdated() else {
                break;
            };
            open.scope.held.note_outdated(newest);
            if !self.refresh().await? {
                break;
            }
        }
        Ok(())
    }

    /// Whether [`Self::await_deferred_duplicates`] applies.
    pub(super) fn may_have_deferred_duplicates(&self) -> bool {
        let open = self.open.as_ref();
        open.is_some_and(|open| open.locks_writes() && open.has_deferred_checks())
    }
}
