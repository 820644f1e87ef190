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

use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, select};
use meridian_sql_binder::Variables;
use meridian_sql_executor::{Effects, blind_insert};
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::catalog::routine::Language;
use meridian_sql_transaction::Workspace;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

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

const AFTER_ENDING: NoReplay = NoReplay::Used("a procedure's COMMIT or ROLLBACK");

/// Connects the procedures of one client's statement with the session.
pub(super) struct Control {
    requests: mpsc::UnboundedSender<(Request, oneshot::Sender<SqlResult<()>>)>,
    /// The present transaction with its newest frame, unless it is the first.
    present: Mutex<Option<(Arc<RoutineRuntime>, Frame)>>,
}

/// What a body asks of the session.
enum Request {
    /// COMMIT or ROLLBACK.
    End { is_commit: bool, is_chained: bool },
    /// A frame with a new snapshot, for a run of a statement.
    Start {
        earlier: Effects,
        attempt: usize,
        /// The body has changed the catalog, or may roll back to it, so it cannot follow another.
        keeps_catalog: bool,
        /// The body learns values from the statement.
        has_result: bool,
    },
    /// The locks of a run that has ended, perhaps with this error.
    Lock(Frame, Option<SqlError>),
}

/// The snapshots from which a body has learned values in its present transaction.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Results {
    /// Each was taken for its statement.
    Fresh,
    /// The last statement has run in an older one, which a restart would make up for.
    LastIsOld,
    /// An earlier statement has. The snapshot stays, so that writing its value back is a conflict.
    Old,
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

impl Spi {
    /// Ends the transaction, and goes on in a new one.
    pub(crate) async fn end_transaction(&self, is_commit: bool, is_chained: bool) -> SqlResult<()> {
        let refused = |what: &str| SqlError::new(state::INVALID_TRANSACTION_TERMINATION, what);
        if self.control.is_none() {
            return Err(refused("invalid transaction termination"));
        }
        if self.subtransactions.load(Ordering::Relaxed) > 0 {
            let verb = if is_commit { "commit" } else { "roll back" };
            return Err(refused(&format!(
                "cannot {verb} while a subtransaction is active"
            )));
        }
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

    /// A test of whether a transaction of this call has yet to end.
    pub(super) fn is_open(&self) -> impl Fn(&Arc<Workspace>) -> bool + Send + use<> {
        let control = self.control.clone();
        move |workspace: &Arc<Workspace>| {
            let Some(control) = &control else { return true };
            let present = control.present.lock();
            present
                .as_ref()
                .is_none_or(|(host, _)| Arc::ptr_eq(&host.workspace, workspace))
        }
    }

    /// Whether it has ended a transaction, and is in one with READ COMMITTED.
    pub(super) fn locks_by_statement(&self) -> bool {
        let control = self.control.as_ref();
        control.is_some_and(|control| control.present.lock().is_some())
            && self.level().run.locking.locks_writes
    }

    /// Whether a statement needs [`Self::restarting`]. A procedure that may commit restarts its own
    /// statements. New rows that depend on nothing leave their keys to the commit, which saves a
    /// round trip for each. Neither holds within a block that handles errors.
    pub(super) fn restarts_alone(&self, planned: &StatementPlan) -> bool {
        let StatementPlan { plan, properties, .. } = planned;
        let is_exempt = || properties.may_commit || blind_insert(plan).is_some();
        self.locks_by_statement()
            && (properties.writes || properties.locks)
            && (self.subtransactions.load(Ordering::Relaxed) > 0 || !is_exempt())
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
        self.begin_attempt(Effects::default(), 0, true).await
    }

    async fn begin_attempt(&self, earlier: Effects, attempt: usize, has_result: bool) -> SqlResult<()> {
        let keeps_catalog =
            self.subtransactions.load(Ordering::Relaxed) > 0 || self.level().host.pending.lock().has_changed;
        self.ask(Request::Start {
            earlier,
            attempt,
            keeps_catalog,
            has_result,
        })
        .await
    }

    /// Runs a statement to its end and takes its locks, again while it is outdated.
    pub(super) async fn restarting(
        &self,
        statement: &Embedded,
        body: Option<Plannable<'_>>,
        variables: &dyn Variables,
        reading: Reading,
        has_result: bool,
    ) -> SqlResult<(Opened, Option<Arc<Planned>>)> {
        let level = self.level();
        let held = &level.run.transaction.held;
        let (first_lock, mut earlier, mut attempt) = (held.mark(), Effects::default(), 0);
        loop {
            self.begin_attempt(earlier, attempt, has_result).await?;
            let frame = self.frame_for(&statement.prepared, self.present()?);
            let start = self.begin_subtransaction().await?;
            let opened = self.complete(statement, body, variables, reading).await;
            let failure = opened.as_ref().err().cloned();
            let locked = self.ask(Request::Lock(frame.clone(), failure)).await;
            frame.run.release_unreported().await?;
            let outdated = held.take_outdated().inspect(|newest| held.note_outdated(*newest));
            if outdated.is_none() || locked.as_ref().is_err_and(has_ended_wait) {
                self.release(&start)?;
                held.release_spare().await;
                return locked.and(opened);
            }
            self.roll_back(start).await?;
            held.restart_statement(first_lock);
            (earlier, attempt) = (frame.run.take_effects(), attempt + 1);
        }
    }

    /// Lets the procedure of a nested CALL or DO end transactions, if this one may.
    pub(super) fn share_control(&self, frame: &Frame) {
        let control = self.control.as_ref();
        if let Some(control) = control.filter(|_| self.subtransactions.load(Ordering::Relaxed) == 0) {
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
        let (requests, mut wanted) = mpsc::unbounded();
        let control = Arc::new(Control {
            requests,
            present: Mutex::default(),
        });
        frame.run.control.get_or_init(|| control.clone());
        let mut running = pin!(frame.start(plan));
        let mut results = Results::Fresh;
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
            let (earlier, attempt) = match request {
                Request::End {
                    is_commit,
                    is_chained,
                } => {
                    if !self.next_transaction(is_commit, is_chained, contender).await? {
                        return Ok(Progress::Refused);
                    }
                    results = Results::Fresh;
                    (Effects::default(), 0)
                }
                Request::Start {
                    earlier,
                    attempt,
                    keeps_catalog,
                    has_result,
                } => {
                    results = if attempt > 0 {
                        self.restart_in_body(results, keeps_catalog).await?;
                        Results::Fresh
                    } else if results != Results::Fresh {
                        Results::Old
                    } else {
                        // A new snapshot could have another catalog.
                        let is_fresh = !keeps_catalog && Box::pin(self.refresh()).await?;
                        if has_result && !is_fresh {
                            Results::LastIsOld
                        } else {
                            Results::Fresh
                        }
                    };
                    (earlier, attempt)
                }
                Request::Lock(own, failure) => {
                    _ = done.send(self.lock_after(&own, failure.map_or(Ok(()), Err)).await);
                    continue;
                }
            };
            self.cursors.forget_undo();
            let host = self.transaction().await?.host.clone();
            let next = self.frame_after(&frame.prepared, Vec::new(), earlier, attempt)?;
            *control.present.lock() = Some((host, next));
            // The body is waiting for it.
            _ = done.send(Ok(()));
        }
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

    /// Takes the snapshot in which an outdated statement of a body runs again.
    async fn restart_in_body(&mut self, results: Results, keeps_catalog: bool) -> SqlResult<()> {
        self.cursors.undo(0, &self.context.objects)?;
        self.contention.restarts();
        let version = self.transaction().await?.before.version;
        let is_fresh = results != Results::Old && Box::pin(self.refresh()).await?;
        if is_fresh && (!keeps_catalog || self.transaction().await?.before.version == version) {
            return Ok(());
        }
        Err(Refusal::Outdated.error().hint(AFTER_ENDING.hint()))
    }
}
