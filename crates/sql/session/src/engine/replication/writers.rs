//! What a writer does about changes of publications, and about new slots: see [`Coverage`].

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_executor::lock_on;
use meridian_sql_executor::slots::Counted;
use meridian_sql_ir::catalog::{Catalog, Survey, Table, keys};
use meridian_sql_ir::events::Coverage;
use meridian_sql_ir::features::Feature;
use meridian_sql_transaction::RecordedEvents;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::LockMode;

use crate::engine::Engine;
use crate::engine::locks::UNTIMED;
use crate::engine::transaction::TransactionState;

/// How a commit avoids the fences that a new slot writes.
pub(in crate::engine) enum Fences {
    /// It uses no published table, or can be sent again.
    Harmless,
    /// Slots wait for it, which saves a writer without locks the round trips for its gates.
    HeldBack { _commit: Counted },
    /// It needs [`TransactionState::wait_for_fences`], and then a new snapshot.
    Expected,
}

impl TransactionState {
    /// Lets its next statements record events for the publications of the newest catalog.
    pub(in crate::engine) fn follow_publications(&mut self, newest: &Arc<Catalog>) {
        let known = self.before.publisher();
        if newest.version <= known.version || newest.publications() == known.publications() {
            return;
        }
        let before = self.before.clone();
        self.replace_catalogs(|own| {
            let mut own = (**own).clone();
            // Only a merge or a replay puts its own change after the other one.
            if own.publications() == before.publications() {
                own.set_publisher(Some(newest.clone()));
            }
            Some(Arc::new(own))
        });
        self.show_catalogs();
    }

    /// Notes whether its events are outdated, now that these two catalogs have been replaced.
    pub(in crate::engine) fn compare_publications(&mut self, before: &Catalog, own: &Catalog) {
        let pairs = [(own, &*self.catalog), (before, &*self.before)];
        let is_outdated = pairs.into_iter().any(|(old, new)| {
            old.publisher().publications() != new.publisher().publications()
                && self
                    .changed_rows(before, own)
                    .into_iter()
                    .any(|table| !old.publishes_like(new, table))
        });
        if is_outdated {
            self.followed
                .outdated_after
                .get_or_insert(own.publisher_version(before));
        }
    }

    /// The tables that it has written, created or truncated, also those that it has dropped since.
    fn changed_rows<'c>(&self, before: &'c Catalog, own: &'c Catalog) -> Vec<&'c Table> {
        let mut tables = Vec::from_iter(own.differing_tables(before));
        tables.retain(|table| before.table_stored_at(table.storage).is_none());
        for storage in self.scope.written_tables.lock().iter() {
            tables.extend(own.table_stored_at(*storage));
            tables.extend(before.table_stored_at(*storage));
        }
        tables
    }

    pub(in crate::engine) fn recorded_events(&self) -> RecordedEvents {
        RecordedEvents {
            outdated_after: self.followed.outdated_after,
            // Below version 13, a change waits for the locks on the tables that it knows.
            may_be_outdated: self.workspace.has_online_changes()
                || self.locks_writes() && !self.changes_schema(),
        }
    }

    pub(in crate::engine) fn changes_publications(&self) -> bool {
        self.changes_schema() && self.catalog.publications() != self.before.publications()
    }

    /// In its commit: tells later slots that a change of publications has passed their writers.
    pub(in crate::engine) async fn unsettle_publications(&self) -> SqlResult<()> {
        let has_stopped_writers = self.catalog.surveys.contains(&Survey::Published)
            && !Feature::OnlineChanges.is_enabled(&*self.txn);
        if has_stopped_writers || !self.changes_publications() {
            return Ok(());
        }
        let version = Coverage::encode(self.catalog.version);
        self.txn.put(keys::changed_publications(), version).await
    }

    pub(in crate::engine) fn avoid_fences(&self, engine: &Engine, context: &Context) -> Fences {
        if self.is_redoable() || self.locking_snapshot().is_none() || self.published_tables().is_empty() {
            return Fences::Harmless;
        }
        let (writers, database) = (&engine.monitor.writers, self.before.database.number);
        match writers.hold_back_fences(database, context.transaction_time) {
            Some(commit) => Fences::HeldBack { _commit: commit },
            None => Fences::Expected,
        }
    }

    /// The storage of the published tables whose fences its commit checks.
    fn published_tables(&self) -> BTreeSet<u32> {
        if self.before.publisher().publications().is_empty() {
            return BTreeSet::new();
        }
        let mut used = BTreeSet::from_iter(self.scope.locks.uses().iter().map(|used| used.lock.storage));
        if self.begin.serializable {
            used.extend(self.scope.locks.read_objects());
        }
        let is_published = |table: &Table| !self.before.publications_of(table).is_empty();
        used.retain(|storage| self.shared_table(*storage).is_some_and(is_published));
        used
    }

    /// Takes the commit gates, which a slot holds while it writes fences. Its other locks come
    /// first, because their holders may need the gates to commit.
    pub(in crate::engine) async fn wait_for_fences(&self, context: &Context) -> SqlResult<()> {
        self.take_write_locks(context).await?;
        let gate = |storage: u32| lock_on(keys::commit_gate(storage), LockMode::ForKeyShare);
        let gates = Vec::from_iter(self.published_tables().into_iter().map(gate));
        self.scope.held.take(gates, Vec::new(), UNTIMED).await.map(drop)
    }
}
