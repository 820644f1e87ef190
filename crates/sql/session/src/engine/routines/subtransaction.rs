//! The subtransactions of blocks that handle errors.
//!
//! They begin and end within one statement of the client, so a restart or a replay repeats them
//! like everything else that the statement does.

use std::sync::atomic::Ordering;

use meridian_sql_executor::{ConstraintModes, Handling};
use meridian_sql_types::SqlResult;
use meridian_sql_types::settings::SettingRequest;

use super::{Pending, Spi};
use crate::engine::block::Mark;

/// The state before a block.
pub(crate) struct Subtransaction {
    mark: Mark,
    pending: Pending,
    requests: Vec<SettingRequest>,
    constraints: ConstraintModes,
    next_lock: usize,
    _handling: Option<Handling>,
}

impl Spi {
    pub(crate) async fn begin_subtransaction(&self) -> SqlResult<Subtransaction> {
        let level = self.level();
        let scope = &level.run.transaction;
        // The newest savepoint with a name is the one that counts, and these end innermost first.
        let mark = Mark::new("block".to_owned(), &*level.run.txn, scope, &level.host).await?;
        self.subtransactions.fetch_add(1, Ordering::Relaxed);
        Ok(Subtransaction {
            mark,
            pending: level.host.pending.lock().clone(),
            requests: self.base.requests.lock().clone(),
            constraints: scope.constraints.lock().clone(),
            next_lock: scope.held.mark(),
            _handling: level.run.handle_duplicates(),
        })
    }

    /// Releases a subtransaction, which keeps its effects.
    pub(crate) fn release(&self, subtransaction: &Subtransaction) -> SqlResult<()> {
        let level = self.level();
        self.subtransactions.fetch_sub(1, Ordering::Relaxed);
        level.host.workspace.release(&subtransaction.mark.id)
    }

    /// Rolls a subtransaction back.
    pub(crate) async fn roll_back(&self, subtransaction: Subtransaction) -> SqlResult<()> {
        let level = self.level();
        let Subtransaction {
            mark,
            pending,
            requests,
            constraints,
            next_lock,
            ..
        } = subtransaction;
        self.subtransactions.fetch_sub(1, Ordering::Relaxed);
        let scope = &level.run.transaction;
        mark.undo(&*level.run.txn, scope, &level.host).await?;
        level.host.workspace.release(&mark.id)?;
        *level.host.pending.lock() = pending;
        *self.base.requests.lock() = requests;
        *scope.constraints.lock() = constraints;
        level.run.note_caught(&self.base);
        // A statement that runs again needs its locks, or it could be outdated for ever.
        match scope.held.take_outdated() {
            Some(newest) => scope.held.note_outdated(newest),
            None if level.run.attempt == 0 && !level.run.is_repeated => {
                scope.held.release_since(next_lock).await
            }
            None => {}
        }
        Ok(())
    }
}
