//! Moves an open transaction to a newer snapshot, and restarts statements there.
//!
//! A statement is *outdated* if something that it has locked was written after its snapshot. The
//! client has seen nothing of it yet, so it runs again, and keeps its locks meanwhile:
//!
//! | isolation | how the snapshot advances |
//! |---|---|
//! | READ COMMITTED | the statement is undone, and the transaction takes a new snapshot |
//! | the others | the earlier statements are replayed. If a result differs, the snapshot stays, and the commit decides |

use std::sync::Arc;

use meridian_sql_ir::catalog::{self, Catalog, keys};
use meridian_sql_ir::store::{Begin, Transaction};
use meridian_sql_transaction::logged;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::{SqlError, SqlResult};
use meridian_types::mutation::{Rule, is_broken};

use super::Engine;
use super::block::Mark;
use super::client::EngineSession;
use super::conflict_queue::has_ended_wait;
use super::replay::NoReplay;
use super::transaction::{Concurrency, TransactionState};

/// The state of a transaction before a statement, if it can return there without a replay.
pub(super) struct StatementStart(Option<(Mark, Arc<Catalog>, usize)>);

/// Whether a statement may still look for objects that are newer than its snapshot.
pub(super) enum NewObjects {
    Unsought,
    /// It has looked already, or has taken the snapshot itself.
    Known,
    /// It has got them without a newer snapshot, because there was no replay.
    Adopted(NoReplay),
}

impl Engine {
    /// Takes a new snapshot. Returns `false` if the transaction's schema changes do not fit with
    /// those in it. The transaction can then only be replayed.
    async fn refresh(&self, open: &mut TransactionState, may_lag: bool) -> SqlResult<bool> {
        let min_start = open.scope.held.take_outdated().unwrap_or_default();
        open.follow_catch_up();
        open.host.lag.end();
        (open.locked, open.is_refreshing) = (open.locks.all(), true);
        open.workspace.refresh(min_start).await?;
        let (latest, lags) = match may_lag {
            true => self.sufficient_catalog(&open.workspace, &open.before).await?,
            false => (
                self.load_catalog(&open.workspace.committed(), &open.before)
                    .await?,
                false,
            ),
        };
        open.is_refreshing = !open.follow_catalog(&latest);
        if lags {
            open.host.lag.begin(self, &latest);
        }
        open.has_fresh_snapshot = open.begin.at.is_none();
        Ok(!open.is_refreshing)
    }

    /// After a schema change in the snapshot that a cursor has kept: its locks do not cover all
    /// that could make its commit fail, so it is also outdated if it cannot be merged.
    async fn note_outdated_change(&self, open: &TransactionState) -> SqlResult<()> {
        let (latest, snapshot) = self.latest_catalog(&open.before).await?;
        if let Some(snapshot) = snapshot.filter(|_| !open.can_follow(&latest)) {
            open.scope.held.note_outdated(snapshot);
        }
        Ok(())
    }

    /// The committed catalog of the present, and the timestamp of that snapshot.
    pub(super) async fn latest_catalog(
        &self,
        likely: &Arc<Catalog>,
    ) -> SqlResult<(Arc<Catalog>, Option<u64>)> {
        let txn = self.store.begin(Begin::only_reading()).await?;
        let catalog = self.load_catalog(&*txn, likely).await?;
        Ok((
            catalog,
            txn.validation().and_then(|validation| validation.snapshot()),
        ))
    }

    pub(super) async fn load_catalog(
        &self,
        txn: &dyn Transaction,
        likely: &Arc<Catalog>,
    ) -> SqlResult<Arc<Catalog>> {
        let known = |version| {
            self.apply_handed_until(version);
            self.known_catalog()
        };
        let catalog = catalog::load_from(txn, &known, likely).await?;
        self.learn(&catalog);
        Ok(catalog)
    }
}

impl EngineSession {
    /// READ COMMITTED: gives the next statement its snapshot.
    pub(super) async fn next_snapshot(&mut self) -> SqlResult<()> {
        let is_read_committed = self.is_read_committed();
        let locks_writes = !self.block.is_autocommit();
        let Some(open) = &mut self.open else { return Ok(()) };
        if is_read_committed && open.locking_snapshot().is_some() {
            open.concurrency = Concurrency::ReadCommitted { locks_writes };
        } else if open.is_read_committed() {
            open.concurrency = Concurrency::Optimistic;
        }
        if !open.is_refreshing && (!open.is_read_committed() || is_broken(Rule::StatementSnapshot)) {
            return Ok(());
        }
        let may_lag = self.may_lag();
        if Box::pin(self.refresh_with(may_lag)).await? && self.context.roles.committed().is_some() {
            Box::pin(self.merge_newer_roles()).await;
        }
        Ok(())
    }

    /// Takes a new snapshot, unless a large result is still being read from this one.
    pub(super) async fn refresh(&mut self) -> SqlResult<bool> {
        self.refresh_with(false).await
    }

    /// `may_lag`: its catalog [need not be exact](super::lagging).
    async fn refresh_with(&mut self, may_lag: bool) -> SqlResult<bool> {
        if self.has_portals() {
            self.read_ahead().await;
        }
        if self.any_portal(|_, portal| portal.is_reading()) {
            return Ok(false);
        }
        let Some(open) = &mut self.open else {
            return Ok(false);
        };
        if self.engine.refresh(open, may_lag).await? {
            if open.needs_refit() {
                Box::pin(self.refit_entries()).await?;
                Box::pin(self.record_earlier_rows()).await?;
            }
            return Ok(true);
        }
        let Err(reason) = self.advance().await? else {
            return Ok(true);
        };
        // Its catalog no longer fits its snapshot, so not even a savepoint helps.
        if let Some(open) = self.take_ended() {
            open.txn.rollback().await;
            open.release_locks().await;
        }
        let what = "could not serialize access due to concurrent update (OC001)";
        Err(Refusal::Outdated
            .with_message(what)
            .detail("Another transaction has changed the same parts of the schema.")
            .hint(reason.hint()))
    }

    /// Replays the transaction on a newer snapshot. After the inner error it keeps its old one.
    async fn advance(&mut self) -> SqlResult<Result<(), NoReplay>> {
        let obstacle = self.open.as_ref().and_then(|open| open.log.obstacle());
        if let Some(reason) = obstacle.or(self.has_unread_result().then_some(NoReplay::UnreadResult)) {
            return Ok(Err(reason));
        }
        match Box::pin(self.replay()).await {
            Err(NoReplay::Failed(error)) if has_ended_wait(&error) => Err(*error),
            replayed => Ok(replayed),
        }
    }

    /// Comes before a statement that may lock.
    pub(super) async fn statement_start(&mut self) -> SqlResult<StatementStart> {
        self.next_portal += 1;
        if let Some(open) = &self.open {
            open.scope.named_roles.lock().clear();
        }
        let Some(open) = self.open.as_ref().filter(|open| open.is_read_committed()) else {
            return Ok(StatementStart(None));
        };
        // Without earlier statements a replay only begins the transaction again. A routine may rule
        // that out, and then only an autocommit statement can restart instead. One that locks its
        // writes also comes here for its deferred triggers, whose replay would lose these writes.
        if open.is_unused() && !self.has_portals() && self.block.is_autocommit() && !open.locks_writes() {
            return Ok(StatementStart(None));
        }
        let mark = open.mark(self.next_portal.to_string()).await?;
        Ok(StatementStart(Some((
            mark,
            open.catalog.clone(),
            self.cursors.begin_undo(),
        ))))
    }

    /// Takes the place of [`Self::restarts`] for a statement that has failed.
    pub(super) fn forget_start(&mut self, start: StatementStart) -> SqlResult<()> {
        if let (Some(open), Some((mark, ..))) = (&mut self.open, start.0) {
            open.release(&mark)?;
        }
        Ok(())
    }

    /// Comes after a statement. Returns whether it was outdated, and must run again in the snapshot
    /// that the transaction has now.
    pub(super) async fn restarts(&mut self, start: StatementStart) -> SqlResult<bool> {
        let taken = |open: &TransactionState| std::mem::take(&mut *open.scope.named_roles.lock());
        let named = self.open.as_ref().map(taken).unwrap_or_default();
        let restarts = self.undo_if_outdated(start).await?;
        if let Some(open) = self.open.as_ref().filter(|_| restarts && !named.is_empty()) {
            Box::pin(open.check_named_roles(&named, &self.context)).await?;
        }
        Ok(restarts)
    }

    async fn undo_if_outdated(&mut self, start: StatementStart) -> SqlResult<bool> {
        let is_reading = self.any_portal(|_, portal| portal.is_reading());
        let keeps_snapshot = start.0.is_none() && is_reading;
        let Some(open) = &mut self.open else {
            return Ok(false);
        };
        if is_reading
            && let Some((_, catalog, _)) = &start.0
            && open.changes_schema()
            && !Arc::ptr_eq(catalog, &open.catalog)
        {
            Box::pin(self.engine.note_outdated_change(open)).await?;
        }
        let outdated = open.scope.held.take_outdated().filter(|_| !keeps_snapshot);
        outdated.inspect(|newest| open.scope.held.note_outdated(*newest));
        let Some((mark, catalog, undo)) = start.0 else {
            let has_advanced = outdated.is_some() && Box::pin(self.advance()).await?.is_ok();
            self.open
                .iter()
                .for_each(|open| _ = open.scope.held.take_outdated());
            if has_advanced {
                self.contention.restarts();
            }
            return Ok(has_advanced);
        };
        if outdated.is_some() {
            open.roll_back_to(&mark, catalog).await?;
            open.scope.changes.restart_at(&mark.rows);
            self.cursors.undo(undo, &self.context.objects)?;
        }
        open.release(&mark)?;
        if outdated.is_some() {
            self.contention.restarts();
            if is_reading {
                Box::pin(self.spool_portals()).await;
            }
            Box::pin(self.refresh()).await?;
        }
        Ok(outdated.is_some())
    }

    /// What a statement that begins now knows of newer objects.
    pub(super) fn new_objects(&self) -> NewObjects {
        match self.open {
            Some(_) => NewObjects::Unsought,
            None => NewObjects::Known,
        }
    }

    /// After an error of the binder: as in PostgreSQL, a transaction finds the objects that were
    /// created since its snapshot. Returns whether it knows more now.
    pub(super) async fn finds_new_objects(
        &mut self,
        objects: &mut NewObjects,
        error: &SqlError,
    ) -> SqlResult<bool> {
        match std::mem::replace(objects, NewObjects::Known) {
            NewObjects::Unsought => {}
            NewObjects::Known => return Ok(false),
            NewObjects::Adopted(reason) => return fail_if_refused(error, &reason),
        }
        let missing = [
            state::UNDEFINED_TABLE,
            state::UNDEFINED_COLUMN,
            state::UNDEFINED_OBJECT,
            state::UNDEFINED_FUNCTION,
            state::INVALID_SCHEMA_NAME,
        ];
        // A refusal says that the newest privileges of an object need its newest definition.
        let is_missing = missing.contains(&error.code) || error.is_refusal();
        // The snapshot that a cursor has kept may also have objects that are gone.
        let is_about_schema =
            is_missing || error.code.starts_with("42") || error.code == state::DEPENDENT_OBJECTS_STILL_EXIST;
        let is_reading = is_about_schema && self.any_portal(|_, portal| portal.is_reading());
        let may_be_old = |open: &&TransactionState| {
            is_missing && open.concurrency == Concurrency::Optimistic
                || is_reading && open.is_read_committed()
        };
        let Some(open) = self.open.as_ref().filter(may_be_old) else {
            return Ok(false);
        };
        let (latest, snapshot) = self.engine.latest_catalog(&open.before).await?;
        if latest.version <= open.before.version {
            return Ok(false);
        }
        if open.is_read_committed() {
            Box::pin(self.spool_portals()).await;
            return Box::pin(self.refresh()).await;
        }
        let Err(reason) = self.advance().await? else {
            return Ok(true);
        };
        // Their rows stay invisible. Only a redone commit can pass their creation.
        let Some(open) = &mut self.open else {
            return Ok(false);
        };
        Box::pin(open.hide_incomplete_tables(&latest)).await?;
        let added = open.adopt_new_objects(&latest);
        for storage in &added {
            open.workspace
                .set_floor(keys::table_version(*storage), snapshot.unwrap_or_default());
        }
        if added.is_empty() {
            return fail_if_refused(error, &reason);
        }
        *objects = NewObjects::Adopted(reason);
        Ok(true)
    }

    /// A row that fits no partition of the snapshot may fit a newer one. Clients retry after a
    /// conflict, but not after a violation.
    pub(super) async fn blame_old_partitions(&mut self, error: SqlError) -> SqlError {
        let names = error.names.as_ref().filter(|names| names.constraint.is_none());
        let may_be_old = |open: &&TransactionState| {
            open.concurrency == Concurrency::Optimistic && !self.block.is_autocommit()
        };
        if let Some((schema, name)) = names.and_then(|names| names.schema.as_ref().zip(names.table.as_ref()))
            && let Some(open) = self.open.as_ref().filter(may_be_old)
            && let Some((latest, _)) = logged(
                self.engine.latest_catalog(&open.before).await,
                "look for newer partitions",
            )
            && (open.before.differing_tables(&latest))
                .filter(|old| old.name == *name && open.before.schema_name(old.schema) == schema)
                .any(|old| old.has_other_partitions_in(&latest))
        {
            return Refusal::Outdated.error().detail(format!(
                "Another transaction has changed the partitions of \"{name}\"."
            ));
        }
        error
    }
}

/// Ends a statement that has found no new objects, if its error must say why there was no replay.
fn fail_if_refused(error: &SqlError, reason: &NoReplay) -> SqlResult<bool> {
    if !error.is_refusal() {
        return Ok(false);
    }
    let mut error = error.clone();
    reason.explain(&mut error);
    Err(error)
}

impl TransactionState {
    /// Whether no statement has run in it.
    pub(super) fn is_unused(&self) -> bool {
        let log = &self.log;
        log.is_complete() && log.steps.is_empty() && log.loaded.is_empty() && self.savepoints.is_empty()
    }
}
