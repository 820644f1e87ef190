//! Transaction blocks: BEGIN, COMMIT, ROLLBACK and savepoints.
//!
//! Without BEGIN, a transaction lasts until Sync or the end of a simple query, or until COMMIT or
//! ROLLBACK ends it with a warning. The statements of one simple query form an implicit block.

use std::sync::{Arc, PoisonError};

use sqlparser::ast::{Statement as Tree, TransactionMode};

use super::client::EngineSession;
use super::set::Saved;
use meridian_sql_binder::ident;
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_types::error::state;
use crate::session::TransactionStatus;
use meridian_sql_types::{SqlError, SqlResult};

/// What a savepoint remembers besides the writes.
pub(super) struct Savepoint {
    name: String,
    /// Its name below the session, which no other savepoint has.
    id: String,
    catalog: Arc<Catalog>,
    /// How many changes the transaction had for the audit log.
    changes: usize,
    /// Portals and cursors with this number or a later one end with a rollback.
    next_portal: u64,
    /// The same for row and table locks.
    next_lock: usize,
    settings: Saved,
    local: Vec<(String, Option<String>)>,
    pub(super) is_read_only: bool,
    constraints: Option<bool>,
    /// How many deferred checks there were. While a savepoint is open, none is removed.
    deferred: usize,
    /// How many tables were to be dropped at the commit.
    ending: usize,
}

impl EngineSession {
    /// Runs a statement that controls transactions, and returns its tag. `None`: it is another one.
    pub(super) async fn control(&mut self, tree: &Tree) -> SqlResult<Option<&'static str>> {
        Ok(Some(match tree {
            Tree::StartTransaction { modes, begin, .. } => {
                self.begin_block(modes)?;
                if *begin { "BEGIN" } else { "START TRANSACTION" }
            }
            Tree::Commit { chain, .. } => self.end_block("COMMIT", *chain).await?,
            Tree::Rollback {
                chain,
                savepoint: None,
            } => self.end_block("ROLLBACK", *chain).await?,
            Tree::Rollback {
                savepoint: Some(name),
                ..
            } => {
                self.needs_explicit_block("ROLLBACK TO SAVEPOINT")?;
                self.roll_back_to(self.savepoint(&ident(name))?).await?;
                "ROLLBACK"
            }
            Tree::Savepoint { name } => {
                self.needs_explicit_block("SAVEPOINT")?;
                self.set_savepoint(ident(name)).await?;
                "SAVEPOINT"
            }
            Tree::ReleaseSavepoint { name } => {
                self.needs_explicit_block("RELEASE SAVEPOINT")?;
                self.release(self.savepoint(&ident(name))?)?;
                "RELEASE"
            }
            _ => return Ok(None),
        }))
    }

    /// What has run since the last Sync, or in this message, becomes part of the block.
    fn begin_block(&mut self, modes: &[TransactionMode]) -> SqlResult<()> {
        if self.status == TransactionStatus::Open {
            self.warn(
                state::ACTIVE_SQL_TRANSACTION,
                "there is already a transaction in progress",
            );
        }
        self.transaction_modes(modes)?;
        self.status = TransactionStatus::Open;
        Ok(())
    }

    async fn end_block(&mut self, command: &'static str, chain: bool) -> SqlResult<&'static str> {
        if chain {
            self.needs_explicit_block(&format!("{command} AND CHAIN"))?;
        }
        if self.status == TransactionStatus::Idle {
            self.warn(
                state::NO_ACTIVE_SQL_TRANSACTION,
                "there is no transaction in progress",
            );
        }
        let modes = self.chained_modes();
        let is_committed = command == "COMMIT" && self.status != TransactionStatus::Failed;
        match is_committed {
            true => self.commit().await?,
            false => self.undo().await,
        }
        if chain {
            (self.begin, self.isolation) = modes;
            self.status = TransactionStatus::Open;
        }
        Ok(if is_committed { "COMMIT" } else { "ROLLBACK" })
    }

    async fn set_savepoint(&mut self, name: String) -> SqlResult<()> {
        self.transaction().await?;
        // Portals and savepoints are numbered together, so that their order is known.
        self.next_portal += 1;
        let (next_portal, is_read_only) = (self.next_portal, self.begin.read_only);
        let (settings, local, constraints) = (self.saved(), self.local.clone(), self.constraints);
        let open = self.transaction().await?;
        let id = next_portal.to_string();
        open.txn.savepoint(id.clone()).await?;
        let deferred = open.deferred.lock().unwrap_or_else(PoisonError::into_inner).len();
        open.savepoints.push(Savepoint {
            name,
            id,
            catalog: open.catalog.clone(),
            changes: open.changes.len(),
            next_portal,
            next_lock: open.held.mark(),
            settings,
            local,
            is_read_only,
            constraints,
            deferred,
            ending: open.ending.len(),
        });
        Ok(())
    }

    fn release(&mut self, place: usize) -> SqlResult<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        if let Some(savepoint) = open.savepoints.drain(place..).next() {
            open.subtransactions.release(&savepoint.id)?;
            // As in PostgreSQL, the access mode of a subtransaction ends with it.
            open.subtransactions.set_read_only(savepoint.is_read_only);
            self.begin.read_only = savepoint.is_read_only;
        }
        Ok(())
    }

    async fn roll_back_to(&mut self, place: usize) -> SqlResult<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        open.is_replayable = false;
        open.savepoints.truncate(place + 1);
        let Some(savepoint) = open.savepoints.last() else {
            return Ok(());
        };
        open.txn.rollback_to(savepoint.id.clone()).await?;
        open.catalog = savepoint.catalog.clone();
        // An older portal may still return rows that it has read ahead and locked since.
        let has_older = self.portals.range(..savepoint.next_portal).next().is_some();
        open.held.release_since(match has_older {
            true => open.held.mark(),
            false => savepoint.next_lock,
        });
        open.changes.truncate(savepoint.changes);
        open.ending.truncate(savepoint.ending);
        open.deferred
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .truncate(savepoint.deferred);
        *open.constraints.lock().unwrap_or_else(PoisonError::into_inner) = savepoint.constraints;
        open.subtransactions.set_read_only(savepoint.is_read_only);
        self.constraints = savepoint.constraints;
        self.begin.read_only = savepoint.is_read_only;
        self.local.clone_from(&savepoint.local);
        let (settings, next_portal) = (savepoint.settings.clone(), savepoint.next_portal);
        self.restore(settings);
        self.end_portals_since(next_portal);
        self.status = TransactionStatus::Open;
        Ok(())
    }

    /// The place of the newest savepoint with this name.
    fn savepoint(&self, name: &str) -> SqlResult<usize> {
        let open = self.open.as_ref();
        let place = open.and_then(|open| open.savepoints.iter().rposition(|known| known.name == name));
        place.ok_or_else(|| {
            let what = format!("savepoint \"{name}\" does not exist");
            SqlError::new(state::INVALID_SAVEPOINT_SPECIFICATION, what)
        })
    }

    /// Whether a block is open, also an implicit one.
    pub(super) fn is_in_block(&self) -> bool {
        self.status != TransactionStatus::Idle || self.is_implicit_block
    }

    /// Refuses a statement whose effect would end with it.
    pub(super) fn needs_block(&self, what: &str) -> SqlResult<()> {
        match self.is_in_block() {
            true => Ok(()),
            false => Err(outside_block(what)),
        }
    }

    /// Warns of such a statement.
    pub(super) fn wants_block(&mut self, what: &str) {
        if let Err(error) = self.needs_block(what) {
            self.warn(error.code, &error.message);
        }
    }

    fn needs_explicit_block(&self, what: &str) -> SqlResult<()> {
        match self.status {
            TransactionStatus::Idle => Err(outside_block(what)),
            _ => Ok(()),
        }
    }
}

fn outside_block(what: &str) -> SqlError {
    let what = format!("{what} can only be used in transaction blocks");
    SqlError::new(state::NO_ACTIVE_SQL_TRANSACTION, what)
}
