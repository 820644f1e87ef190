//! COMMIT and ROLLBACK in procedures and DO blocks.
//!
//! The session polls the body, and so can serve it in between:
//!
//! ```text
//! session ──────────── ends the transaction, begins one ────────────
//!            ^ Request                                   │ its frame
//! body    ───┘                                           └──────────
//! ```
//!
//! Until the first transaction has ended, the statement can run again after a conflict. Later, the
//! conflict is its error. So under READ COMMITTED, each further statement of the body takes a
//! snapshot, locks what it writes, and restarts alone, like one of a transaction block.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::channel::{mpsc, oneshot};
use futures::future::{Either, select};
use futures::{StreamExt, TryStreamExt};
use meridian_sql_binder::Variables;
use meridian_sql_executor::{Effects, blind_insert};
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::catalog::routine::Language;
use meridian_sql_ir::expr::{Expr, Kind, Row};
use meridian_sql_ir::plan::Plan;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::session::Prepared;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

use super::at_once::HandledWaits;
use super::embedded::Planned;
use super::statements::Reading;
use super::{Embedded, Opened, RoutineRuntime, Spi};
use crate::engine::client::EngineSession;
use crate::engine::commit::Committed;
use crate::engine::conflict_queue::{Contender, has_ended_wait};
use crate::engine::frame::Frame;
use crate::engine::plans::{Plannable, StatementPlan};
use crate::engine::replay::NoReplay;
use crate::engine::statement::Outcome;
use crate::engine::tracking::NestedCall;
use crate::engine::transaction::no_transaction;

const AFTER_ENDING: NoReplay = NoReplay::Used("a procedure's COMMIT or ROLLBACK");

/// A request, and where its answer goes.
type Asked = (Request, oneshot::Sender<SqlResult<()>>);

/// Connects the procedures of one client's statement with the session, or the functions of a
/// [fetch](super::fetches).
pub(super) struct Control {
    requests: mpsc::UnboundedSender<Asked>,
    may_commit: bool,
    /// The present transaction with its newest frame, unless it is the first.
    present: Mutex<Option<(Arc<RoutineRuntime>, Frame)>>,
}

impl Control {
    pub(super) fn new(may_commit: bool) -> (Arc<Self>, mpsc::UnboundedReceiver<Asked>) {
        let (requests, wanted) = mpsc::unbounded();
        let control = Self {
            requests,
            may_commit,
            present: Mutex::default(),
        };
        (Arc::new(control), wanted)
    }
}

/// What a body asks of the session.
pub(super) enum Request {
    /// COMMIT or ROLLBACK.
    End { is_commit: bool, is_chained: bool },
    /// A frame with a new snapshot, for a run of a statement.
    Start { earlier: Effects, attempt: usize },
    /// The locks of a run that has ended, perhaps with this error.
    Lock(Frame, Option<SqlError>),
}

/// How far CALL or DO has come.
pub(in crate::engine) enum Progress {
    /// It has ended no transaction.
    Atomic(SqlResult<Outcome>),
    /// It has, and so cannot run again.
    NonAtomic(Outcome),
    /// Its first commit has had a conflict, and it must run again.
    Refused,
}

/// Whether a routine may end transactions, if its caller may.
pub(in crate::engine) fn can_commit(routine: &Routine) -> bool {
    let is_plain = routine.is_procedure && !routine.is_security_definer && routine.settings.is_empty();
    is_plain && routine.language == Language::PlPgSql
}

/// The arguments in the plan of a CALL.
fn arguments(plan: &mut Plan) -> &mut [Expr] {
    match plan {
        Plan::Project(input, _) | Plan::Snapshot(input) => arguments(input),
        Plan::Function(scan) => match scan.calls.first_mut().map(|first| &mut first.call.kind) {
            Some(Kind::Routine { args, .. }) => args,
            _ => &mut [],
        },
        _ => &mut [],
    }
}

impl Spi {
    /// Whether it may end transactions.
    pub(super) fn may_commit(&self) -> bool {
        self.control.as_ref().is_some_and(|control| control.may_commit)
    }

    /// Ends the transaction, and goes on in a new one.
    pub(crate) async fn end_transaction(&self, is_commit: bool, is_chained: bool) -> SqlResult<()> {
        let refused = |what: &str| SqlError::new(state::INVALID_TRANSACTION_TERMINATION, what);
        if !self.may_commit() {
            return Err(refused("invalid transaction termination"));
        }
        if self.is_in_subtransaction() {
            let verb = if is_commit { "commit" } else { "roll back" };
            return Err(refused(&format!(
                "cannot {verb} while a subtransaction is active"
            )));
        }
        Box::pin(self.settle_cursors()).await?;
        self.ask(Request::End {
            is_commit,
            is_chained,
        })
        .await
    }

    async fn ask(&self, request: Request) -> SqlResult<()> {
        let (done, answer) = oneshot::channel();
        let gone = || SqlError::internal("the session has left a procedure");
        let control = self.control.as_ref().ok_or_else(gone)?;
        control
            .requests
            .unbounded_send((request, done))
            .map_err(|_| gone())?;
        answer.await.map_err(|_| gone())??;
        self.follow_transaction();
        Ok(())
    }

    /// Whether it has ended a transaction or belongs to a fetch, and has READ COMMITTED.
    pub(in crate::engine) fn locks_by_statement(&self) -> bool {
        let control = self.control.as_ref();
        control.is_some_and(|control| control.present.lock().is_some())
            && self.level().run.locking.locks_writes
    }

    /// Whether a statement needs [`Self::restarting`]. A procedure that may commit restarts its own
    /// statements. New rows that depend on nothing leave their keys to the commit, which saves a
    /// round trip for each. Neither holds in a function, or within a block that handles errors.
    pub(super) fn restarts_alone(&self, planned: &StatementPlan) -> bool {
        let StatementPlan { plan, properties, .. } = planned;
        let is_exempt = || properties.may_commit || blind_insert(plan).is_some();
        self.locks_by_statement()
            && (properties.writes || self.level().host.cursors.may_lock(properties))
            && (self.is_in_subtransaction() || !self.may_commit() || !is_exempt())
    }

    /// Whether a statement that does not restart alone needs [`Self::take_snapshot`]. A value from
    /// an older snapshot could be written back by a statement that restarts, and undo updates.
    pub(super) fn needs_snapshot(&self, planned: &StatementPlan) -> bool {
        let properties = &planned.properties;
        properties.uses_user_objects
            && (!properties.writes || properties.may_commit)
            && self.locks_by_statement()
    }

    /// Moves to a new frame and snapshot, for a statement that runs only once.
    pub(super) async fn take_snapshot(&self) -> SqlResult<()> {
        let (earlier, attempt) = (Effects::default(), 0);
        self.ask(Request::Start { earlier, attempt }).await
    }

    /// Runs a statement to its end and takes its locks, again while it is outdated.
    pub(super) async fn restarting(
        &self,
        statement: &Embedded,
        body: Option<Plannable<'_>>,
        variables: &dyn Variables,
        reading: Reading,
    ) -> SqlResult<(Opened, Option<Arc<Planned>>)> {
        self.until_current(&statement.prepared, || {
            self.complete(statement, body, variables, reading)
        })
        .await
    }

    /// Whether a statement that does not restart alone needs [`Self::call_after_arguments`].
    pub(super) fn may_write_in_arguments(&self, planned: &StatementPlan) -> bool {
        let is_call = |arg: &Expr| arg.any(&mut |node| matches!(node.kind, Kind::Routine { .. }));
        planned.properties.may_commit
            && self.locks_by_statement()
            && arguments(&mut Plan::clone(&planned.plan)).iter().any(is_call)
    }

    /// Runs the CALL of a procedure that may commit. Its arguments restart like a statement.
    pub(super) async fn call_after_arguments(
        &self,
        statement: &Embedded,
        body: Plannable<'_>,
        variables: &dyn Variables,
    ) -> SqlResult<(Opened, Option<Arc<Planned>>)> {
        let evaluate = || self.with_arguments(statement, body, variables);
        let (plan, planned, frame) = self.until_current(&statement.prepared, evaluate).await?;
        self.share_control(&frame);
        let call = NestedCall::begin(&frame, &statement.prepared.statement);
        let rows: SqlResult<Vec<Row>> = frame.run.rows(&plan, frame.env.clone()).try_concat().await;
        self.follow_transaction();
        let mut rows = rows?;
        rows.retain(|_| planned.columns.is_some());
        let opened = Opened::listed(planned.columns.clone(), rows);
        Ok((opened.counted(call), Some(planned)))
    }

    /// The plan of a CALL with the values of its arguments, and what it runs with.
    async fn with_arguments(
        &self,
        statement: &Embedded,
        body: Plannable<'_>,
        variables: &dyn Variables,
    ) -> SqlResult<(Plan, Arc<Planned>, Frame)> {
        let (planned, mut frame) = self.planned(statement, body, variables).await?;
        let mut plan = Plan::clone(&planned.statement.plan);
        frame.env = frame.env_for(&plan, &planned.statement.properties).await?;
        for argument in arguments(&mut plan) {
            let value = frame.run.eval(argument, &[], &frame.env).await?;
            *argument = Expr::constant(value, argument.ty);
        }
        Ok((plan, planned, frame))
    }

    /// Does the work of a statement in a new snapshot and takes its locks, again while it is
    /// outdated.
    pub(in crate::engine) async fn until_current<T, F: Future<Output = SqlResult<T>>>(
        &self,
        prepared: &Arc<Prepared>,
        work: impl Fn() -> F,
    ) -> SqlResult<T> {
        let level = self.level();
        let held = &level.run.transaction.held;
        let (first_lock, mut earlier, mut attempt) = (held.mark(), Effects::default(), 0);
        loop {
            self.ask(Request::Start { earlier, attempt }).await?;
            let frame = self.frame_for(prepared, self.present()?);
            let start = self.begin_subtransaction(HandledWaits::None).await?;
            let result = work().await;
            let failure = result.as_ref().err().cloned();
            let locked = self.ask(Request::Lock(frame.clone(), failure)).await;
            frame.run.release_unreported().await?;
            if !held.is_outdated() || locked.as_ref().is_err_and(has_ended_wait) {
                self.release(&start)?;
                held.release_spare().await;
                return locked.and(result);
            }
            self.undo(start).await?;
            held.restart_statement(first_lock);
            (earlier, attempt) = (frame.run.take_effects(), attempt + 1);
        }
    }

    /// Lets the procedure of a nested CALL or DO end transactions, if this one may.
    pub(super) fn share_control(&self, frame: &Frame) {
        let control = self.control.as_ref();
        if let Some(control) = control.filter(|control| control.may_commit && !self.is_in_subtransaction()) {
            frame.run.control.get_or_init(|| control.clone());
        }
    }

    /// Moves to the newest frame, after this procedure or one that it called has asked for one.
    pub(super) fn follow_transaction(&self) {
        let present = self
            .control
            .as_ref()
            .and_then(|control| control.present.lock().clone());
        // A run shares its memory only with those inside it.
        let is_new = |frame: &Frame| !Arc::ptr_eq(&frame.run.memory, &self.level().run.memory);
        if let Some((host, frame)) = present.filter(|(_, frame)| is_new(frame)) {
            self.move_to(host, &frame);
        }
    }
}

impl EngineSession {
    /// Runs CALL or DO that is the only statement of its transaction.
    pub(in crate::engine) async fn run_procedure(
        &mut self,
        frame: &Frame,
        plan: &StatementPlan,
        contender: &mut Contender,
    ) -> SqlResult<Progress> {
        let (control, mut wanted) = Control::new(true);
        frame.run.control.get_or_init(|| control.clone());
        let mut running = pin!(frame.start(plan));
        loop {
            let (request, done) = match select(running.as_mut(), wanted.next()).await {
                Either::Left((result, _)) if control.present.lock().is_some() => {
                    return result.map(Progress::NonAtomic);
                }
                Either::Left((result, _)) => return Ok(Progress::Atomic(result)),
                Either::Right((asked, _)) => {
                    asked.ok_or_else(|| SqlError::internal("a procedure is gone"))?
                }
            };
            if let Request::End {
                is_commit,
                is_chained,
            } = request
                && !self.next_transaction(is_commit, is_chained, contender).await?
            {
                return Ok(Progress::Refused);
            }
            // The body is waiting for it.
            _ = done.send(self.serve(&control, &frame.prepared, request).await?);
        }
    }

    /// Gives a body the locks or the frame that it needs. Only the inner error is the body's.
    pub(super) async fn serve(
        &mut self,
        control: &Control,
        prepared: &Arc<Prepared>,
        request: Request,
    ) -> SqlResult<SqlResult<()>> {
        let (earlier, attempt) = match request {
            Request::End { .. } => (Effects::default(), 0),
            Request::Start { earlier, attempt } => {
                if attempt > 0 {
                    self.cursors.undo(0, &self.context.objects)?;
                    self.contention.restarts();
                }
                Box::pin(self.refresh_in_body(attempt > 0)).await?;
                (earlier, attempt)
            }
            Request::Lock(own, failure) => {
                let result = match failure {
                    Some(error) => Err(error),
                    None => self.lock_schema_in_body(&own).await,
                };
                return Ok(self.lock_after(&own, result).await);
            }
        };
        self.cursors.forget_undo();
        let host = self.transaction().await?.host.clone();
        let next = self.frame_after(prepared, Vec::new(), earlier, attempt)?;
        *control.present.lock() = Some((host, next));
        Ok(Ok(()))
    }

    /// Ends a transaction of a procedure, and begins the next. Returns `false` if the client's
    /// statement must run again instead.
    async fn next_transaction(
        &mut self,
        is_commit: bool,
        is_chained: bool,
        contender: &mut Contender,
    ) -> SqlResult<bool> {
        let ((modes, _), open) = (self.chained_modes(), self.transaction().await?);
        let may_run_again = open.log.is_complete();
        // FOR loops go on with their cursors.
        let cursors = self.cursors.keep_open();
        if !is_commit {
            self.undo().await;
        } else if may_run_again {
            if Box::pin(self.commit_statement(contender)).await? == Committed::MustRestart {
                drop(cursors);
                self.cursors.undo(0, &self.context.objects)?;
                return Ok(false);
            }
            self.is_committing.store(false, Ordering::Relaxed);
        } else {
            self.apply_requested_settings()?;
            Box::pin(self.commit()).await?;
        }
        drop(cursors);
        if is_chained {
            self.transaction_modes(&modes)?;
        }
        self.begin_statement().await?;
        self.block.has_snapshot = true;
        let open = self.transaction().await?;
        open.log.forbid_replay(AFTER_ENDING);
        Ok(true)
    }

    /// Takes the snapshot for a statement of a body. The schema changes of the body follow the new
    /// catalog, but stay pending, because a handler may yet undo them.
    async fn refresh_in_body(&mut self, is_restart: bool) -> SqlResult<()> {
        let open = self.transaction().await?;
        let named = std::mem::take(&mut *open.scope.named_roles.lock());
        open.catalog = open.host.pending.lock().catalog.clone();
        // A value from an old snapshot could be written back by a statement that restarts.
        if !self.refresh().await? {
            return Err(Refusal::Outdated.error().hint(AFTER_ENDING.hint()));
        }
        if let Some(open) = self.open.as_ref().filter(|_| is_restart && !named.is_empty()) {
            Box::pin(open.check_named_roles(&named, &self.context)).await?;
        }
        let open = self.transaction().await?;
        let mut pending = open.host.pending.lock();
        pending.catalog = std::mem::replace(&mut open.catalog, open.before.clone());
        pending.committed = open.before.clone();
        Ok(())
    }

    /// Waits for the locks of the schema changes that a statement of a body has made in this frame.
    async fn lock_schema_in_body(&mut self, frame: &Frame) -> SqlResult<()> {
        let open = self.open.as_mut().ok_or_else(no_transaction)?;
        let changed = open.host.pending.lock().catalog.clone();
        if Arc::ptr_eq(&changed, &frame.env.catalog) {
            return Ok(());
        }
        let own = std::mem::replace(&mut open.catalog, changed);
        let locked = Box::pin(open.lock_changed_tables(&self.engine, &frame.env, false)).await;
        open.catalog = own;
        locked
    }
}
