//! Transaction blocks: BEGIN, COMMIT, ROLLBACK and savepoints.
//!
//! Without BEGIN, a transaction lasts until Sync or the end of a simple query, or until COMMIT or
//! ROLLBACK ends it with a warning. The statements of one simple query form an implicit block.

use std::sync::{Arc, Weak};

use meridian_sql_executor::{ChangesMark, ConstraintModes, Descriptors, HeldLocks, TransactionScope};
use meridian_sql_ir::catalog::Catalog;
use meridian_sql_ir::store;
use meridian_sql_parser::ast::{Transaction, TransactionMode};
use meridian_sql_types::error::state;
use meridian_sql_types::memory::Held;
use meridian_sql_types::session::{Prepared, TransactionStatus};
use meridian_sql_types::{Context, SqlError, SqlResult};

use super::client::EngineSession;
use super::cursor::CursorMark;
use super::group::Group;
use super::hot_rows::HotLocks;
use super::limits;
use super::replay::{NoReplay, Step};
use super::routines::RoutineRuntime;
use super::transaction::TransactionState;

/// The memory of a savepoint without its settings. That of the first ones is not counted.
const SAVEPOINT_BYTES: usize = 1 << 10;
const FREE_SAVEPOINTS: usize = 16;

/// The state of a transaction block. A commit or a rollback leads back to `Idle`.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum BlockState {
    /// There was no BEGIN, so the transaction ends with Sync.
    #[default]
    Idle,
    /// There was no BEGIN, and the running statement is the only one of its transaction.
    Autocommit,
    Open,
    /// After an error. Only ROLLBACK TO leads back to `Open`.
    Failed,
    /// COMMIT is running. An error or a cancellation ends the block.
    Committing,
}

/// How the client has sent the next statement.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Arrival {
    Pipelined,
    /// As the only statement of its transaction.
    Alone,
    /// In a simple query with several statements.
    ImplicitBlock,
}

impl Arrival {
    /// Whether the next statement is alone. That holds for one statement only.
    pub(super) fn take_alone(&mut self) -> bool {
        let is_alone = *self == Self::Alone;
        if is_alone {
            *self = Self::Pipelined;
        }
        is_alone
    }
}

/// A transaction as its client sees it. Unlike a [`TransactionState`], it outlasts a replay.
#[derive(Default)]
pub(super) struct Block {
    pub(super) state: BlockState,
    /// It has run its first statement, whose time is that of `now()`.
    pub(super) has_begun: bool,
    /// It has run a statement after which PostgreSQL's snapshot is fixed.
    pub(super) has_snapshot: bool,
    /// It has run COPY FROM, which leaves no step in the log.
    pub(super) has_copied: bool,
    /// An autocommit statement has committed the one before it, and has left no portal.
    pub(super) follows_commit: bool,
    pub(super) constraints: ConstraintModes,
    /// What the limits of DSQL depend on.
    pub(super) done: limits::Done,
    /// The statement that it has described, if it has executed no other since.
    pub(super) described: Weak<Prepared>,
    /// LOCK TABLE, LISTEN and NOTIFY of a transaction that begins again with other modes.
    pub(super) pending_locks: Vec<Step>,
    /// The locks of a transaction that has yet to begin.
    pub(super) held: Option<Arc<HeldLocks>>,
    pub(super) group: Group,
    pub(super) hot: HotLocks,
}

impl Block {
    pub(super) fn status(&self) -> TransactionStatus {
        match self.state {
            BlockState::Idle | BlockState::Autocommit => TransactionStatus::Idle,
            BlockState::Open | BlockState::Committing => TransactionStatus::Open,
            BlockState::Failed => TransactionStatus::Failed,
        }
    }

    /// Whether BEGIN has opened it.
    pub(super) fn is_explicit(&self) -> bool {
        self.status() != TransactionStatus::Idle
    }

    pub(super) fn is_autocommit(&self) -> bool {
        self.state == BlockState::Autocommit
    }

    pub(super) fn set_autocommit(&mut self, is_alone: bool) {
        match self.state {
            BlockState::Idle if is_alone => self.state = BlockState::Autocommit,
            BlockState::Autocommit if !is_alone => self.state = BlockState::Idle,
            _ => {}
        }
    }

    /// Whether PostgreSQL would be in a transaction now.
    pub(super) fn has_transaction(&self) -> bool {
        self.has_begun || self.has_snapshot || self.is_explicit()
    }
}

/// What a savepoint remembers.
#[derive(Clone)]
pub(super) struct Savepoint {
    name: String,
    pub(super) mark: Mark,
    pub(super) catalog: Arc<Catalog>,
    /// How many statements came before it.
    pub(super) steps: usize,
    /// Portals and cursors with this number or a later one end with a rollback.
    next_portal: u64,
    /// The same for locks at the owners.
    pub(super) next_lock: usize,
    context: Arc<Context>,
    pub(super) is_read_only: bool,
    constraints: ConstraintModes,
    _held: Option<Arc<Held>>,
}

/// A point to which a transaction can return: a savepoint, or the beginning of a statement or of
/// a block of a routine.
#[derive(Clone)]
pub(super) struct Mark {
    /// Its name below the session, which no later one has while it lasts.
    pub(super) id: String,
    /// How many changes the transaction had for the audit log.
    changes: usize,
    locks: [usize; 8],
    /// How many deferred checks were pending. While a savepoint is open, none is removed.
    deferred: usize,
    rechecks: usize,
    written: [u64; 2],
    pub(super) rows: ChangesMark,
    signals: usize,
    /// `None`: the transaction has opened no large object.
    descriptors: Option<Descriptors>,
    /// How many tables were to be dropped at the commit.
    dropped_on_commit: usize,
    samples: super::statistics::OwnSamples,
    cursors: CursorMark,
}

impl Mark {
    /// Marks what running statements can change.
    pub(super) async fn new(
        id: String,
        txn: &dyn store::Transaction,
        scope: &TransactionScope,
        host: &RoutineRuntime,
    ) -> SqlResult<Self> {
        txn.savepoint(id.clone()).await?;
        Ok(Self {
            id,
            changes: 0,
            locks: scope.locks.mark(),
            deferred: scope.deferred.lock().len(),
            rechecks: scope.rechecks.lock().len(),
            written: scope.written.mark(),
            rows: scope.changes.mark(),
            signals: scope.signals.lock().mark(),
            descriptors: scope.descriptors.read(Clone::clone),
            dropped_on_commit: 0,
            samples: host.statistics.own_samples(),
            cursors: host.cursors.mark(),
        })
    }

    /// Lets [`Self::undo`] close only the large objects that were opened since. The others keep
    /// their positions, unless the statement is to run again.
    pub(super) fn keep_descriptors(&mut self, scope: &TransactionScope) {
        let earlier = self.descriptors.take().unwrap_or_default();
        self.descriptors = scope.descriptors.read(Clone::clone);
        if let Some(descriptors) = &mut self.descriptors {
            descriptors.close_since(&earlier);
        }
    }

    /// Undoes that.
    pub(super) async fn undo(
        &self,
        txn: &dyn store::Transaction,
        scope: &TransactionScope,
        host: &RoutineRuntime,
    ) -> SqlResult<()> {
        txn.rollback_to(self.id.clone()).await?;
        // The advisory locks of the session stay, and so must the checks that they have added.
        for holder in scope.outdated_holders.read(Clone::clone).unwrap_or_default() {
            let snapshot = host.workspace.snapshot().unwrap_or_default();
            host.workspace.check_key_since(holder, snapshot);
        }
        scope.locks.release_since(self.locks);
        host.statistics.restore(self.samples.clone());
        host.cursors.close_since(&self.cursors);
        scope.deferred.lock().truncate(self.deferred);
        scope.rechecks.lock().truncate(self.rechecks);
        scope.written.return_to(self.written);
        scope.changes.roll_back_to(&self.rows);
        scope.signals.lock().truncate(self.signals);
        match &self.descriptors {
            Some(descriptors) => scope.descriptors.lock().clone_from(descriptors),
            None => drop(scope.descriptors.take()),
        }
        scope.additions.lock().clear();
        Ok(())
    }
}

impl TransactionState {
    pub(super) async fn mark(&self, id: String) -> SqlResult<Mark> {
        let mark = Mark::new(id, &*self.txn, &self.scope, &self.host).await?;
        Ok(Mark {
            changes: self.changes.len(),
            dropped_on_commit: self.dropped_on_commit.len(),
            ..mark
        })
    }

    /// Forgets a mark and all later ones.
    pub(super) fn release(&self, mark: &Mark) -> SqlResult<()> {
        self.workspace.release(&mark.id)
    }

    /// Undoes everything since a mark, at which it had this catalog. Keeps the locks at the owners.
    pub(super) async fn roll_back_to(&mut self, mark: &Mark, catalog: Arc<Catalog>) -> SqlResult<()> {
        mark.undo(&*self.txn, &self.scope, &self.host).await?;
        self.catalog = self.caught_up(catalog);
        self.forget_nested_changes();
        self.changes.truncate(mark.changes);
        self.dropped_on_commit.truncate(mark.dropped_on_commit);
        Ok(())
    }
}

impl EngineSession {
    /// Runs a statement that controls transactions, and returns its tag.
    pub(super) async fn control(&mut self, statement: &Transaction) -> SqlResult<&'static str> {
        Ok(match statement {
            Transaction::Begin { is_start, modes } => {
                self.begin_block(modes)?;
                if *is_start { "START TRANSACTION" } else { "BEGIN" }
            }
            Transaction::Commit { chain } => self.end_block("COMMIT", *chain).await?,
            Transaction::Rollback { chain } => self.end_block("ROLLBACK", *chain).await?,
            Transaction::RollbackTo(name) => {
                self.needs_explicit_block("ROLLBACK TO SAVEPOINT")?;
                self.roll_back_to(self.savepoint(&name.value)?).await?;
                "ROLLBACK"
            }
            Transaction::Savepoint(name) => {
                self.needs_explicit_block("SAVEPOINT")?;
                self.set_savepoint(name.value.clone()).await?;
                "SAVEPOINT"
            }
            Transaction::Release(name) => {
                self.needs_explicit_block("RELEASE SAVEPOINT")?;
                self.release(self.savepoint(&name.value)?)?;
                "RELEASE"
            }
        })
    }

    /// What has run since the last Sync, or in this message, becomes part of the block.
    fn begin_block(&mut self, modes: &[TransactionMode]) -> SqlResult<()> {
        if self.block.is_explicit() {
            self.warn(
                state::ACTIVE_SQL_TRANSACTION,
                "there is already a transaction in progress",
            );
        }
        self.transaction_modes(modes)?;
        self.block.state = BlockState::Open;
        Ok(())
    }

    async fn end_block(&mut self, command: &'static str, chain: bool) -> SqlResult<&'static str> {
        if chain {
            self.needs_explicit_block(&format!("{command} AND CHAIN"))?;
        }
        if !self.block.is_explicit() {
            self.warn(
                state::NO_ACTIVE_SQL_TRANSACTION,
                "there is no transaction in progress",
            );
        }
        let (modes, has_named_level) = self.chained_modes();
        let is_committed = command == "COMMIT" && self.block.state != BlockState::Failed;
        match is_committed {
            true => self.commit().await?,
            false => self.undo().await,
        }
        if chain {
            self.transaction_modes(&modes)?;
            self.modes.isolation_before = self.modes.isolation.take_if(|_| !has_named_level);
            self.block.state = BlockState::Open;
        }
        Ok(if is_committed { "COMMIT" } else { "ROLLBACK" })
    }

    async fn set_savepoint(&mut self, name: String) -> SqlResult<()> {
        self.lagging_transaction().await?;
        // Portals and savepoints are numbered together, so that their order is known.
        self.next_portal += 1;
        let (next_portal, is_read_only) = (self.next_portal, self.modes.begin.read_only);
        let (context, constraints) = (self.context.clone(), self.block.constraints.clone());
        let open = self.lagging_transaction().await?;
        let held = match open.savepoints.last() {
            Some(last) if open.savepoints.len() >= FREE_SAVEPOINTS => {
                let is_shared = context.settings.is_clone_of(&last.context.settings);
                let settings_bytes = if is_shared {
                    0
                } else {
                    context.settings.copy_bytes()
                };
                Some(Arc::new(context.memory.retain(SAVEPOINT_BYTES + settings_bytes)?))
            }
            _ => None,
        };
        let mark = open.mark(next_portal.to_string()).await?;
        open.savepoints.push(Savepoint {
            name,
            mark,
            catalog: open.catalog.clone(),
            steps: open.log.steps.len(),
            next_portal,
            next_lock: open.scope.held.mark(),
            context,
            is_read_only,
            constraints,
            _held: held,
        });
        Ok(())
    }

    fn release(&mut self, index: usize) -> SqlResult<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        let released = open.savepoints.drain(index..).next();
        if let Some(savepoint) = released {
            open.release(&savepoint.mark)?;
            // As in PostgreSQL, the access mode of a subtransaction ends with it.
            self.set_read_only(savepoint.is_read_only);
        }
        Ok(())
    }

    async fn roll_back_to(&mut self, index: usize) -> SqlResult<()> {
        let Some(open) = &mut self.open else { return Ok(()) };
        open.log.forbid_replay(NoReplay::Used("ROLLBACK TO"));
        open.savepoints.truncate(index + 1);
        let Some(mut savepoint) = open.savepoints.last().cloned() else {
            return Ok(());
        };
        // An older portal may still return rows that it has prefetched and locked since.
        let has_older = self.portals.range(..savepoint.next_portal).next().is_some()
            || self
                .cursors
                .any_portal(|number, _| number < savepoint.next_portal);
        if has_older {
            savepoint.mark.locks = open.scope.locks.mark();
        }
        savepoint.mark.keep_descriptors(&open.scope);
        open.roll_back_to(&savepoint.mark, savepoint.catalog).await?;
        if !has_older {
            open.scope.held.release_since(savepoint.next_lock).await;
        }
        open.set_constraint_modes(&savepoint.constraints);
        self.block.constraints = savepoint.constraints;
        self.restore(savepoint.context);
        self.set_read_only(savepoint.is_read_only);
        self.end_portals_since(savepoint.next_portal);
        self.block.state = BlockState::Open;
        Ok(())
    }

    /// The index of the newest savepoint with this name.
    fn savepoint(&self, name: &str) -> SqlResult<usize> {
        let open = self.open.as_ref();
        let index = open.and_then(|open| open.savepoints.iter().rposition(|known| known.name == name));
        index.ok_or_else(|| {
            let what = format!("savepoint \"{name}\" does not exist");
            SqlError::new(state::INVALID_SAVEPOINT_SPECIFICATION, what)
        })
    }

    /// Whether a block is open, also an implicit one.
    pub(super) fn is_in_block(&self) -> bool {
        self.block.is_explicit() || self.arrival == Arrival::ImplicitBlock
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

    /// Refuses a statement that must be alone in its transaction.
    pub(super) fn refuse_block(&self, what: &str) -> SqlResult<()> {
        match self.is_in_block() {
            true => Err(SqlError::new(
                state::ACTIVE_SQL_TRANSACTION,
                format!("{what} cannot run inside a transaction block"),
            )),
            false => Ok(()),
        }
    }

    pub(super) fn refuse_explicit_block(&self, what: &str) -> SqlResult<()> {
        match self.block.is_explicit() {
            true => self.refuse_block(what),
            false => Ok(()),
        }
    }

    fn needs_explicit_block(&self, what: &str) -> SqlResult<()> {
        match self.block.status() {
            TransactionStatus::Idle => Err(outside_block(what)),
            _ => Ok(()),
        }
    }
}

fn outside_block(what: &str) -> SqlError {
    let what = format!("{what} can only be used in transaction blocks");
    SqlError::new(state::NO_ACTIVE_SQL_TRANSACTION, what)
}
