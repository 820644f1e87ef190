//! The statements of a body that lock their writes at once.
//!
//! Under READ COMMITTED, the client's statement locks the writes of its routines at its end, in one
//! request. By then their settings and handlers are gone. So a statement of a body makes a request
//! of its own if the body has changed `lock_timeout`, or would handle the error that ends a wait.
//! That request also serves the routines which the statement calls.
//!
//! If these locks show that it is outdated, the client's statement restarts when it ends.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_sql_binder::Variables;
use meridian_sql_ir::expr::Env;
use meridian_sql_parser::plpgsql::Handlers;
use meridian_sql_plpgsql::names_code;
use meridian_sql_types::error::state;
use meridian_sql_types::{Context, SqlResult};

use super::embedded::Planned;
use super::statements::Reading;
use super::{Embedded, Opened, Spi};
use crate::engine::lock_table::is_open_to_others;
use crate::engine::plans::{Plannable, StatementPlan};
use crate::engine::removers::await_causes;
use crate::engine::transaction::TransactionState;

/// The waits for locks whose errors a block handles.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum HandledWaits {
    None,
    /// Those with a `lock_timeout`. OTHERS is too common to pay a request for a rare deadlock.
    Timed,
    /// It names `deadlock_detected`.
    All,
}

impl HandledWaits {
    pub(super) fn by(handlers: &Handlers) -> Self {
        let each = handlers.conditions.iter().map(|(condition, _)| match condition {
            Some(condition) if names_code(condition, state::DEADLOCK_DETECTED) => Self::All,
            Some(condition) if !names_code(condition, state::LOCK_NOT_AVAILABLE) => Self::None,
            _ => Self::Timed,
        });
        each.max().unwrap_or(Self::None)
    }
}

fn timeout_ms(context: &Context) -> i64 {
    context.settings.integer("lock_timeout")
}

impl Spi {
    /// Whether a write with this context must not leave its locks to the statement of the call.
    pub(super) fn has_own_waits(&self, context: &Arc<Context>) -> bool {
        let (caller, handled) = (self.caller_context(), *self.handled_waits.lock());
        let is_handled = match handled {
            HandledWaits::None => false,
            HandledWaits::Timed => timeout_ms(context) > 0,
            HandledWaits::All => true,
        };
        (is_handled || !Arc::ptr_eq(caller, context) && timeout_ms(caller) != timeout_ms(context))
            && self.level().run.locking.is_read_committed
            && !self.locks_by_statement()
    }

    /// Whether a statement needs [`Self::locking_at_once`]. That computes all its rows, which a
    /// loop may not want, and it cannot outlast a transaction.
    pub(super) fn locks_at_once(&self, planned: &StatementPlan, env: &Env, reading: Reading) -> bool {
        let StatementPlan { plan, properties, .. } = planned;
        properties.writes
            && self.has_own_waits(&env.context)
            && (reading != Reading::UntilExit || plan.writes())
            && !(properties.may_commit && self.may_commit() && !self.is_in_subtransaction())
    }

    /// Runs a statement to its end, and takes its locks. A utility has no `body`.
    pub(super) async fn locking_at_once(
        &self,
        statement: &Embedded,
        body: Option<Plannable<'_>>,
        variables: &dyn Variables,
        reading: Reading,
    ) -> SqlResult<(Opened, Option<Arc<Planned>>)> {
        let (level, env) = (self.level(), self.present()?.env);
        let of_caller = Env::new(self.caller_context().clone(), env.catalog.clone());
        let committed = level.host.pending.lock().committed.clone();
        let is_shared = |storage| is_open_to_others(&committed, storage);
        let earlier = async {
            await_causes(&level.run, &of_caller, None, is_shared).await?;
            level.run.lock_earlier_writes(&of_caller, is_shared).await
        };
        if let Err(error) = earlier.await {
            self.has_failed.store(true, Ordering::Relaxed);
            return Err(error);
        }
        level.host.has_locked_at_once.store(true, Ordering::Relaxed);
        let _earlier = level.run.set_writes_aside();
        level.locks_writes.store(true, Ordering::Relaxed);
        let run = level.statement_run(self.is_volatile);
        let opened = self.complete(statement, body, variables, reading).await;
        level.locks_writes.store(false, Ordering::Relaxed);
        let failure = opened.as_ref().err().cloned();
        await_causes(&run, &env, failure.as_ref(), is_shared).await?;
        let opened = opened?;
        run.lock_writes(&env, None, is_shared).await?;
        Ok(opened)
    }
}

impl TransactionState {
    /// Comes before an autocommit statement may wait for its other writes, which it has not locked.
    /// They may be the earlier ones, so it must not keep the locks of its routines meanwhile.
    pub(in crate::engine) fn give_way(&self) {
        let has_locked = self.host.has_locked_at_once.load(Ordering::Relaxed);
        if has_locked && !self.locks_writes() && !self.changes_schema() {
            self.scope.held.give_way();
        }
    }
}
