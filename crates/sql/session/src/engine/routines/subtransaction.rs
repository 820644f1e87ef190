//! The subtransactions of blocks that handle errors.
//!
//! They begin and end within one statement of the client, so a restart or a replay repeats them
//! like everything else that the statement does.

use std::sync::atomic::Ordering;

use meridian_sql_executor::{ConstraintModes, Handling};
use meridian_sql_types::error::state;
use meridian_sql_types::settings::SettingRequest;
use meridian_sql_types::{SqlError, SqlResult};

use super::at_once::HandledWaits;
use super::{Pending, Spi};
use crate::engine::block::Mark;
use crate::engine::conflict_queue::has_ended_wait;

/// So many attempts of a statement release the locks of a block that has failed to get another one.
/// Its holder may be waiting for them, while the body tries again.
const RELEASING_ATTEMPTS: usize = 2;

/// The state before a block.
pub(crate) struct Subtransaction {
    mark: Mark,
    /// Its position in [`RoutineRuntime::blocks`](super::RoutineRuntime::blocks).
    depth: usize,
    requests: Vec<SettingRequest>,
    constraints: ConstraintModes,
    next_lock: usize,
    handled_waits: HandledWaits,
    handling: Option<Handling>,
}

impl Spi {
    /// Whether one of its own blocks with handlers is running.
    pub(super) fn is_in_subtransaction(&self) -> bool {
        self.subtransactions.load(Ordering::Relaxed) > 0
    }

    pub(super) async fn begin_subtransaction(&self, waits: HandledWaits) -> SqlResult<Subtransaction> {
        let level = self.level();
        let scope = &level.run.transaction;
        // The newest savepoint with a name is the one that counts, and these end innermost first.
        let mark = Mark::new("block".to_owned(), &*level.run.txn, scope, &level.host).await?;
        self.subtransactions.fetch_add(1, Ordering::Relaxed);
        let handled_waits = *self.handled_waits.lock();
        *self.handled_waits.lock() = handled_waits.max(waits);
        let pending = level.host.pending.lock().clone();
        let depth = level.host.blocks.lock().len();
        level.host.blocks.lock().push(pending);
        Ok(Subtransaction {
            mark,
            depth,
            requests: self.base.requests.lock().clone(),
            constraints: scope.constraints.lock().clone(),
            next_lock: scope.held.mark(),
            handled_waits,
            handling: level.run.handle_duplicates(),
        })
    }

    /// Releases a subtransaction, which keeps its effects.
    pub(crate) fn release(&self, subtransaction: &Subtransaction) -> SqlResult<()> {
        let level = self.level();
        self.subtransactions.fetch_sub(1, Ordering::Relaxed);
        *self.handled_waits.lock() = subtransaction.handled_waits;
        level.host.blocks.lock().truncate(subtransaction.depth);
        level.host.workspace.release(&subtransaction.mark.id)
    }

    /// Rolls a subtransaction back, but keeps its locks at the owners.
    pub(super) async fn undo(&self, subtransaction: Subtransaction) -> SqlResult<()> {
        let level = self.level();
        let scope = &level.run.transaction;
        let saved = level.host.blocks.lock().get(subtransaction.depth).cloned();
        let undone = subtransaction
            .mark
            .undo(&*level.run.txn, scope, &level.host)
            .await;
        undone.and(self.release(&subtransaction))?;
        let saved = saved.ok_or_else(|| SqlError::internal("a block has outlasted an outer one"))?;
        let pending = &mut *level.host.pending.lock();
        // A procedure may have taken a newer snapshot.
        *pending = Pending {
            committed: pending.committed.clone(),
            ..saved
        };
        *self.base.requests.lock() = subtransaction.requests;
        *scope.constraints.lock() = subtransaction.constraints;
        Ok(())
    }

    /// Rolls a subtransaction back, in order to handle an error.
    pub(crate) async fn roll_back(
        &self,
        mut subtransaction: Subtransaction,
        error: &SqlError,
    ) -> SqlResult<()> {
        let (level, next_lock) = (self.level(), subtransaction.next_lock);
        let handling = subtransaction.handling.take();
        subtransaction.mark.keep_descriptors(&level.run.transaction);
        self.undo(subtransaction).await?;
        let kept = handling.map(|handling| handling.undo(has_ended_wait(error)));
        let kept = kept.unwrap_or_default();
        let (run, held) = (&level.run, &level.run.transaction.held);
        run.note_caught(&self.base);
        // A statement that runs again needs its locks, or it could be outdated for ever. But the
        // other party of a deadlock needs them now.
        let is_restarting = (run.attempt > 0 || held.is_outdated()) && !self.locks_by_statement();
        let is_in_the_way = error.code == state::DEADLOCK_DETECTED
            || has_ended_wait(error) && run.attempt < RELEASING_ATTEMPTS;
        if run.is_repeated || is_restarting && !is_in_the_way {
            held.make_spare(next_lock, &kept);
        } else {
            held.release_undone(next_lock, &kept).await;
        }
        Ok(())
    }
}
