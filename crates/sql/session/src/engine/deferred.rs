//! Runs deferred triggers and checks as statements of their own.

use meridian_sql_executor::{ConstraintModes, Effects};
use meridian_sql_types::SqlResult;

use super::client::EngineSession;
use super::conflict_queue::{Contender, has_ended_wait};
use super::removers::MAX_REPETITIONS;
use super::transaction::{TransactionState, no_transaction};
use crate::syntax;

impl EngineSession {
    pub(super) fn has_deferred_triggers(&self) -> bool {
        let open = self.open.as_ref();
        open.is_some_and(|open| {
            open.scope
                .deferred
                .is_used_and(|checks| checks.triggered_tables().next().is_some())
        })
    }

    /// Fires those that these modes no longer defer, or before the commit all. Under READ COMMITTED
    /// they wait for the rows that they change, and restart if one is outdated.
    pub(super) async fn fire_deferred_triggers(&mut self, modes: Option<&ConstraintModes>) -> SqlResult<()> {
        let Some(statement) = syntax::parse("SET CONSTRAINTS ALL IMMEDIATE")?.pop() else {
            return Ok(());
        };
        let prepared = syntax::undescribed(statement);
        self.follow_privileges().await?;
        let kept = self
            .open
            .as_mut()
            .and_then(|open| open.trigger_effects.take_if(|_| modes.is_none()));
        let mut earlier = kept.map_or_else(Effects::default, |effects| *effects);
        // Otherwise the commit finds the conflict. A restart could replay the transaction, whose
        // log does not have an autocommit statement yet.
        let may_restart = self.open.as_ref().is_some_and(|open| open.locks_writes());
        let open = self.open.as_ref().filter(|_| may_restart);
        let held = open.map(|open| (open.scope.held.clone(), open.scope.held.mark()));
        let mut result = Ok(());
        for attempt in 0.. {
            let start = match may_restart {
                true => Some(self.statement_start().await?),
                false => None,
            };
            let frame = self.frame_after(&prepared, Vec::new(), earlier, attempt)?;
            result = frame.run.fire_deferred(modes, &frame.env).await;
            let mut restarts = false;
            if let Some(start) = start {
                result = self.lock_after(&frame, result).await;
                // PostgreSQL may run a deferred check before these triggers. So the check waits
                // now, while the triggers can still give up their locks and run again.
                let is_current = |open: &&TransactionState| result.is_ok() && !open.scope.held.is_outdated();
                if let Some(open) = self.open.as_ref().filter(is_current) {
                    let is_shared = |storage| open.is_open_to_others(storage);
                    result = Box::pin(frame.run.await_deferred_duplicate(modes, &frame.env, is_shared)).await;
                }
                restarts = !result.as_ref().is_err_and(has_ended_wait) && self.restarts(start).await?;
            }
            frame.run.release_unreported().await?;
            earlier = frame.run.take_effects();
            // After the wait the whole statement restarts. It may then fire no trigger, and a
            // lasting effect would stay without its cause.
            if let Some(open) = &mut self.open
                && !may_restart
                && earlier.are_harmless()
                && (result.is_err() || frame.run.has_skipped(false))
            {
                open.await_removers(&frame, result.as_ref().err()).await?;
                open.has_awaited_in_triggers = true;
            }
            if !restarts {
                break;
            }
            if let Some((held, mark)) = &held {
                held.restart_statement(*mark);
            }
            self.context.take_requests();
        }
        if let Some(open) = self.open.as_mut().filter(|_| modes.is_none()) {
            open.trigger_effects = Some(Box::new(earlier.only_unrepeatable()));
        }
        result?;
        if let Some((held, _)) = held {
            held.release_spare().await;
        }
        self.apply_requested_settings()
    }

    /// READ COMMITTED: runs the checks that these modes no longer defer, and again if a row that
    /// they lock is outdated. After too many repetitions, the commit finds the violation.
    pub(super) async fn check_deferred_with_locks(&mut self, modes: &ConstraintModes) -> SqlResult<()> {
        let mut repetitions = 0;
        loop {
            let start = self.statement_start().await?;
            let open = self.open.as_ref().ok_or_else(no_transaction)?;
            let checks = open.scope.deferred.lock().clone();
            let result = self.engine.check_deferred(open, Some(modes), &self.context).await;
            if !open.scope.held.is_outdated()
                || repetitions == MAX_REPETITIONS
                || result.as_ref().is_err_and(has_ended_wait)
            {
                return self.forget_start(start).and(result);
            }
            // A restart only shortens the queue, which has lost the checks that have passed.
            *open.scope.deferred.lock() = checks;
            self.restarts(start).await?;
            repetitions += 1;
        }
    }

    /// [`Self::before_commit`] for an autocommit statement with deferred triggers. Returns whether
    /// the whole statement must run again, because one of their obstacles has changed.
    pub(super) async fn restarts_before_commit(&mut self, contender: &mut Contender) -> SqlResult<bool> {
        let result = self.before_commit().await;
        if let Some(open) = &self.open
            && open.is_read_committed()
            && open.has_awaited_in_triggers
            && open.log.is_complete()
            && contender.refusals.total < MAX_REPETITIONS
            && !result.as_ref().is_err_and(has_ended_wait)
            && let Some(newest) = open.scope.held.take_outdated()
        {
            open.scope.held.note_outdated(newest);
            contender.refusals.total += 1;
            return self.reopen_statement().await.map(|()| true);
        }
        result.map(|()| false)
    }
}
