//! Lets a change of publications pass the open writers, and gives these the events that they lack.
//!
//! ```text
//! change   its commit touches the fences of the tables, so their writers must follow its catalog
//! writer   labels its records with the new publications; without records, it sends its net changes
//! ```
//!
//! Invariant: no transaction commits after a change with the events of the publications before it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::{ExecutionContext, NetPass, Records, Refit, lock_on, table_lock};
use meridian_sql_ir::catalog::{Catalog, Event, Table, TableWrites, keys};
use meridian_sql_ir::events::{Labels, Rewriter};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::first_keys;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Context, Oid, SqlResult};
use meridian_types::mutation::{Rule, is_broken};
use meridian_types::{Lock, LockMode};

use super::refit::{CHUNK, as_conflict, changed_schema};
use crate::engine::Engine;
use crate::engine::client::EngineSession;
use crate::engine::locks::rows_of;
use crate::engine::transaction::TransactionState;

/// How the publications of a transaction's written tables have changed.
#[derive(Default)]
pub(super) struct OutdatedEvents {
    /// Has an entry for each such table.
    labels: BTreeMap<Oid, Labels>,
    /// Those that it has written while they had no publication.
    unrecorded: BTreeSet<Oid>,
    /// Those of them whose net changes precede `mark`.
    caught_up: BTreeSet<Oid>,
    /// A key among its events. It is gone if a rollback has undone these net changes.
    mark: Option<Bytes>,
    /// It has used one of the [`Catalog::unsendable_commands`], or has
    /// [hidden rows](TransactionState::has_hidden_rows) or a [changed tree](has_changed_tree), so
    /// it must not commit.
    is_unsendable: bool,
}

impl OutdatedEvents {
    pub(super) fn is_empty(&self) -> bool {
        self.labels.is_empty() && !self.is_unsendable
    }
}

/// Whether a transaction may have written a table while that had no publication. It has moved from
/// the committed catalog `earlier` to `latest`, and `own` is that with its changes.
fn lacks_records(table: &Table, earlier: &Catalog, latest: &Catalog, own: &Catalog) -> bool {
    let known = earlier.publications_of(table);
    let has = |catalog: &Catalog, oid: Oid| catalog.publications_of(table).iter().any(|it| it.oid == oid);
    let has_left_all = known.iter().all(|it| has(latest, it.oid) && !has(own, it.oid));
    let shared = earlier.table_stored_at(table.storage);
    let has_moved_in = shared.is_some_and(|shared| earlier.publications_of(shared).is_empty());
    known.is_empty() || (has_left_all || has_moved_in) && earlier.gains_publication(latest, table)
}

/// Whether the publications of a partition have changed in a way that new labels cannot follow: the
/// committed catalogs lack the ancestors that it has in `own`, or the record of a TRUNCATE may lack
/// one of them.
fn has_changed_tree(table: &Table, earlier: &Catalog, latest: &Catalog, own: &Catalog) -> bool {
    let place = |above: &Table| (above.oid, above.schema);
    let is_truncated = latest
        .table(table.oid)
        .is_some_and(|shared| shared.storage != table.storage);
    let is_republished = |table: &Table| !earlier.publishes_like(latest, table);
    let has_moved = || {
        own.ancestors(table)
            .map(place)
            .ne(latest.ancestors(table).map(place))
    };
    own.ancestors(table).any(is_republished) && (is_truncated || has_moved())
        || is_truncated && table.parent().is_some() && is_republished(table)
}

impl TransactionState {
    pub(in crate::engine) fn changes_publications(&self) -> bool {
        self.changes_schema() && self.catalog.publications() != self.before.publications()
    }

    /// The lock for a change of a table after which its rows could not be sent. New storage leaves
    /// no net changes for a further publication. A lost identity also keeps out further commands.
    /// A written table that is no longer published may get [hidden rows](Self::has_hidden_rows).
    pub(in crate::engine) fn publication_gate(&self, oid: Oid) -> Option<Lock> {
        let (old, new) = self.before.table(oid).zip(self.catalog.table(oid))?;
        let is_comparable = |table: &Table| table.columns.iter().all(|it| self.catalog.has_order(it.ty.oid));
        let loses_identity = !new.has_replica_identity()
            && (old.has_replica_identity() || is_comparable(old) && !is_comparable(new));
        let may_hide_rows = self.has_written(old.storage)
            && !self.before.publications_of(old).is_empty()
            && (self.catalog.publications_of(new).is_empty() || self.has_hidden_rows(&self.before, old));
        let mode = if loses_identity {
            LockMode::ForUpdate
        } else if old.storage != new.storage || may_hide_rows {
            LockMode::ForNoKeyUpdate
        } else {
            return None;
        };
        let gate = keys::publication_gate(old.storage);
        // The mode of LOCK TABLE keeps out all changes of publications.
        let is_held = self.scope.held.has(&lock_on(gate.clone(), LockMode::Share));
        (self.before.is_publishable(old) && !old.is_partitioned() && !is_held).then(|| lock_on(gate, mode))
    }

    /// Whether it has written a table of the committed catalog `earlier` outside its publications,
    /// which must get its other rows. Net changes cannot tell the two kinds apart.
    fn has_hidden_rows(&self, earlier: &Catalog, shared: &Table) -> bool {
        if !self.changes_schema() || self.refined.events.unrecorded.contains(&shared.oid) {
            return false;
        }
        let receivers = match (
            self.scope.recorded_tables.of(shared.storage),
            self.catalog.table(shared.oid),
        ) {
            (Records::Interrupted, _) => Vec::from_iter(self.catalog.publications()),
            (Records::Missing, Some(own)) => self.catalog.publications_of(own),
            _ => return false,
        };
        let mut known = earlier.publications_of(shared).into_iter();
        known.any(|old| receivers.iter().any(|it| it.oid == old.oid))
    }

    /// Waits for the transactions that could not follow: the writers on older nodes or without a
    /// replica identity, and the holders of a [`Self::publication_gate`]. Its other locks come
    /// first, because they may be stronger ones on the same keys.
    pub(in crate::engine) async fn lock_published_tables(&self, context: &Context) -> SqlResult<()> {
        let tables = self.before.republished_tables(&self.catalog);
        if tables.is_empty() || self.locking_snapshot().is_none() {
            return Ok(());
        }
        if self.needs_commit_locks() {
            self.take_commit_locks(context).await?;
        }
        let is_unsendable = |table: &Table| !self.before.unsendable_commands(&self.catalog, table).is_empty();
        let mut locks = BTreeSet::new();
        for table in tables {
            let mut without_identity = table.clone();
            without_identity.replica_identity = Some('n');
            if !Feature::OnlineChanges.is_enabled(&*self.txn) || is_unsendable(table) {
                locks.insert(table_lock(
                    table.storage,
                    self.mode_for_cluster(LockMode::ShareRowExclusive),
                ));
            } else if self.before.gains_publication(&self.catalog, table) {
                locks.insert(lock_on(keys::publication_gate(table.storage), LockMode::ForShare));
            } else if is_unsendable(&without_identity) {
                locks.insert(lock_on(
                    keys::publication_gate(table.storage),
                    LockMode::ForKeyShare,
                ));
            }
        }
        self.queue_for(locks, context).await
    }

    /// Belongs to one attempt to commit, because a merge may bring further tables.
    pub(in crate::engine) async fn fence_published_tables(&self) -> SqlResult<()> {
        for table in self.before.republished_tables(&self.catalog) {
            if Feature::OnlineChanges.is_enabled(&*self.txn) {
                self.txn.put(keys::fence(table.storage), Bytes::new()).await?;
            } else if !self.workspace.has_written_version(table.storage) {
                // The writers on older nodes pass a fence that has no layer.
                self.txn
                    .put(keys::table_version(table.storage), Bytes::new())
                    .await?;
            }
        }
        Ok(())
    }

    /// After it has moved on from the committed catalog `earlier`: notes what its events lack.
    pub(in crate::engine) fn compare_publications(&mut self, earlier: &Catalog) {
        let latest = self.before.clone();
        if earlier.publications() == latest.publications() {
            return;
        }
        // A rollback can bring back a table that it has created and dropped.
        let mut catalogs = Vec::from_iter(self.savepoints.iter().map(|saved| saved.catalog.clone()));
        catalogs.extend(self.host.blocks.lock().iter().map(|block| block.catalog.clone()));
        catalogs.push(self.catalog.clone());
        catalogs.dedup_by(|one, other| Arc::ptr_eq(one, other));
        for own in &catalogs {
            let mut tables = Vec::from_iter(own.differing_tables(&latest));
            tables.retain(|table| latest.table_stored_at(table.storage).is_none());
            for storage in self.scope.written_tables.lock().iter() {
                tables.extend(own.table_stored_at(*storage));
            }
            tables.retain(|table| !table.is_partitioned());
            self.refined.events.is_unsendable |= tables
                .iter()
                .any(|table| has_changed_tree(table, earlier, &latest, own));
            tables.retain(|table| !earlier.publishes_like(&latest, table));
            for table in tables {
                let was_published = !earlier.publications_of(table).is_empty();
                // The net changes of a table that it has created are all inserts.
                let has_old_rows = was_published || latest.table(table.oid).is_some();
                let unsendable = earlier.unsendable_commands(&latest, table);
                let is_unsendable = unsendable
                    .iter()
                    .any(|command| self.writes_to(table).has(*command));
                let shared = earlier.table_stored_at(table.storage);
                let has_hidden_rows = earlier.gains_publication(&latest, table)
                    && self.has_written(table.storage)
                    && shared.is_some_and(|shared| self.has_hidden_rows(earlier, shared));
                // Without an identity, updates and deletes have no records.
                let is_recorded = shared.is_some()
                    && self.scope.recorded_tables.of(table.storage) == Records::Whole
                    && (was_published || table.has_replica_identity());
                let events = &mut self.refined.events;
                events.is_unsendable |= has_old_rows && is_unsendable || has_hidden_rows;
                let labels = events.labels.entry(table.oid).or_default();
                labels.follow(&earlier.publications_of(table), &latest.publications_of(table));
                if !is_recorded && lacks_records(table, earlier, &latest, own) {
                    events.unrecorded.insert(table.oid);
                    events.caught_up.remove(&table.oid);
                }
            }
        }
    }

    /// What it has done to the rows of a table.
    fn writes_to(&self, table: &Table) -> TableWrites {
        let mut uses = self.scope.locks.uses().into_iter();
        let used =
            uses.find(|used| (used.lock.storage, used.lock.mode) == (table.storage, LockMode::RowExclusive));
        used.map(|used| used.writes).unwrap_or_default()
    }

    /// The published tables whose written rows lack their events.
    pub(super) async fn unrecorded_tables(&self) -> SqlResult<Vec<&Table>> {
        let events = &self.refined.events;
        let mut is_marked = false;
        if let Some(mark) = &events.mark {
            let mut span = (mark.clone(), keys::prefix_end(mark));
            let found = self.workspace.next_writes(&mut span, 1).await?;
            is_marked = found.iter().flatten().any(|(_, piece)| piece.is_some());
        }
        let mut tables = Vec::from_iter(
            events
                .unrecorded
                .iter()
                .filter_map(|oid| self.catalog.table(*oid)),
        );
        tables.retain(|table| !(is_marked && events.caught_up.contains(&table.oid)));
        tables.retain(|table| !self.catalog.publications_of(table).is_empty());
        Ok(tables)
    }

    /// Records the changes from the committed rows of a table to its written ones.
    async fn record_net_changes(&self, run: &ExecutionContext, table: &Table, env: &Env) -> SqlResult<()> {
        let Some(shared) = self.before.table(table.oid) else {
            return self.record_all_rows(run, table, env).await;
        };
        if shared.storage != table.storage {
            return Err(changed_schema());
        }
        let (mut sent, writes) = (table.clone(), self.writes_to(table));
        // It is too late to refuse these statements, so subscribers get the whole old rows.
        if table.identity_index().is_none() && (writes.has(Event::Update) || writes.has(Event::Delete)) {
            sent.replica_identity = Some('f');
        }
        let mut refit = Refit::new(run, &sent, &self.catalog, env)?;
        let committed = self.workspace.committed();
        for pass in [NetPass::Free, NetPass::Take] {
            let mut rest = rows_of(table);
            while let Some(written) = self.workspace.next_writes(&mut rest, CHUNK).await? {
                refit.record_changes(pass, writes, written, &committed).await?;
            }
        }
        Ok(())
    }

    /// The same for a table that it has created. A bulk load leaves no rows in the write buffer.
    async fn record_all_rows(&self, run: &ExecutionContext, table: &Table, env: &Env) -> SqlResult<()> {
        let mut refit = Refit::new(run, table, &self.catalog, env)?;
        let (mut start, end) = rows_of(table);
        loop {
            let page = first_keys(&*self.txn, start, end.clone(), CHUNK as u64).await?;
            let Some((last, _)) = page.last() else {
                return Ok(());
            };
            start = Bytes::from([&last[..], &[0]].concat());
            for (_, row) in page {
                refit.record_insert(row).await?;
            }
        }
    }
}

impl Engine {
    /// Brings a writer's events up to the publications that it has followed. Returns a new mark.
    pub(super) async fn follow_publications(
        &self,
        open: &TransactionState,
        unrecorded: &[&Table],
        context: &Arc<Context>,
    ) -> SqlResult<Bytes> {
        if open.refined.events.is_unsendable {
            return Err(changed_schema());
        }
        let env = Env::new(context.clone(), open.catalog.clone());
        let run = self.own_run(open);
        let omitted = BTreeSet::from_iter(unrecorded.iter().map(|table| table.oid));
        let rewriter = Rewriter::relabelling(&open.refined.events.labels, &open.catalog, omitted)?;
        open.rewrite_events(&run, rewriter).await?;
        if !is_broken(Rule::OutdatedEvents) {
            for table in unrecorded {
                open.record_net_changes(&run, table, &env).await?;
            }
        }
        run.mark_events().await
    }
}

impl EngineSession {
    /// Between statements: records the net changes so far, so that later statements keep their own
    /// events.
    pub(in crate::engine) async fn record_earlier_rows(&mut self) -> SqlResult<()> {
        let is_read_only = self.refuses_all_writes();
        let Some(open) = &mut self.open else { return Ok(()) };
        let unrecorded = open.unrecorded_tables().await?;
        if unrecorded.is_empty() {
            return Ok(());
        }
        // The rows may precede SET TRANSACTION READ ONLY.
        open.workspace.set_read_only(false);
        let followed = self
            .engine
            .follow_publications(open, &unrecorded, &self.context)
            .await;
        open.workspace.set_read_only(is_read_only);
        let events = &mut open.refined.events;
        match followed.map_err(as_conflict) {
            Ok(mark) => {
                events.caught_up.clone_from(&events.unrecorded);
                events.mark = Some(mark);
                Ok(())
            }
            // The commit meets this again, and may be replayed.
            Err(error) if error.refusal() == Some(&Refusal::Outdated) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
