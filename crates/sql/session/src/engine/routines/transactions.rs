//! COMMIT and ROLLBACK in procedures and DO blocks.
//!
//! The session polls the body, and so can serve it in between:
//!
//! ```text
//! session ──────────── ends the transaction, begins one ────────────
//!            ^ Ending                                    │ its frame
//! body    ───┘                                           └──────────
//! ```
//!
//! Until the first transaction has ended, the statement can run again after a conflict. Later, the
//! conflict is its error.

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures::StreamExt;
use futures::channel::{mpsc, oneshot};
use futures::future::{Either, select};
use meridian_sql_executor::Effects;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};
use parking_lot::Mutex;

use super::{RoutineRuntime, Spi};
use crate::engine::client::EngineSession;
use crate::engine::commit::Committed;
use crate::engine::conflict_queue::Contender;
use crate::engine::frame::Frame;
use crate::engine::plans::StatementPlan;
use crate::engine::replay::NoReplay;
use crate::engine::statement::Outcome;
use crate::engine::transaction::Concurrency;

/// Connects the procedures of one client's statement with the session.
pub(super) struct Control {
    endings: mpsc::UnboundedSender<Ending>,
    /// The present transaction, unless it is the first.
    present: Mutex<Option<(Arc<RoutineRuntime>, Frame)>>,
}

/// COMMIT or ROLLBACK.
struct Ending {
    is_commit: bool,
    is_chained: bool,
    done: oneshot::Sender<()>,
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

impl Spi {
    /// Ends the transaction, and goes on in a new one.
    pub(crate) async fn end_transaction(&self, is_commit: bool, is_chained: bool) -> SqlResult<()> {
        let refused = |what: &str| SqlError::new(state::INVALID_TRANSACTION_TERMINATION, what);
        let control = self
            .control
            .as_ref()
            .ok_or_else(|| refused("invalid transaction termination"))?;
        if self.subtransactions.load(Ordering::Relaxed) > 0 {
            let verb = if is_commit { "commit" } else { "roll back" };
            return Err(refused(&format!(
                "cannot {verb} while a subtransaction is active"
            )));
        }
        let (done, has_ended) = oneshot::channel();
        let is_sent = control
            .endings
            .unbounded_send(Ending {
                is_commit,
                is_chained,
                done,
            })
            .is_ok();
        if !is_sent || has_ended.await.is_err() {
            return Err(SqlError::internal("the session has left a procedure"));
        }
        self.follow_transaction();
        Ok(())
    }

    /// Lets the procedure of a nested CALL or DO end transactions, if this one may.
    pub(super) fn share_control(&self, frame: &Frame) {
        let control = self.control.as_ref();
        if let Some(control) = control.filter(|_| self.subtransactions.load(Ordering::Relaxed) == 0) {
            frame.run.control.get_or_init(|| control.clone());
        }
    }

    /// Moves to the present transaction, after this procedure or one that it called has ended one.
    pub(super) fn follow_transaction(&self) {
        let present = self
            .control
            .as_ref()
            .and_then(|control| control.present.lock().clone());
        if let Some((host, frame)) = present.filter(|(host, _)| !Arc::ptr_eq(host, &self.level().host)) {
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
        let (endings, mut wanted) = mpsc::unbounded();
        let control = Arc::new(Control {
            endings,
            present: Mutex::default(),
        });
        frame.run.control.get_or_init(|| control.clone());
        let (mut running, mut is_non_atomic) = (pin!(frame.start(plan)), false);
        loop {
            let Ending {
                is_commit,
                is_chained,
                done,
            } = match select(running.as_mut(), wanted.next()).await {
                Either::Left((result, _)) if is_non_atomic => return result.map(Progress::NonAtomic),
                Either::Left((result, _)) => return Ok(Progress::Atomic(result)),
                Either::Right((ending, _)) => {
                    ending.ok_or_else(|| SqlError::internal("a procedure is gone"))?
                }
            };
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
                    return Ok(Progress::Refused);
                }
                self.is_committing.store(false, Ordering::Relaxed);
            } else {
                self.apply_requested_settings()?;
                Box::pin(self.commit()).await?;
            }
            drop(cursors);
            self.cursors.forget_undo();
            is_non_atomic = true;
            if is_chained {
                self.transaction_modes(&modes)?;
            }
            self.begin_statement().await?;
            self.block.has_snapshot = true;
            let open = self.transaction().await?;
            open.log
                .forbid_replay(NoReplay::Used("a procedure's COMMIT or ROLLBACK"));
            if open.is_read_committed() {
                open.concurrency = Concurrency::ReadCommitted { locks_writes: false };
            }
            let host = open.host.clone();
            let next = self.frame_after(&frame.prepared, Vec::new(), Effects::default(), 0)?;
            *control.present.lock() = Some((host, next));
            // The body is waiting for it.
            let _ = done.send(());
        }
    }
}
