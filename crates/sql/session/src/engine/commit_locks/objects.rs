//! READ COMMITTED: adds the [`ObjectLocks`] of a schema change to the request for its tables.
//!
//! No commit writes the key of a name or dependency, so the request watches the catalog's guard.
//! Unrelated changes write that too, and must not make a long statement run again.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_executor::{Waiting, lock_on, sequence_lock, table_lock};
use meridian_sql_ir::catalog::{Catalog, ObjectLocks, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::Begin;
use meridian_sql_pg_catalog::dependencies::mentioned;
use meridian_sql_types::SqlResult;
use meridian_sql_types::error::state;
use meridian_types::{Grant, Key, KeyRange, Lock, LockMode, LockWait};

use super::follows_table;
use super::roles::RoleLocks;
use crate::engine::Engine;
use crate::engine::catalog_merge::merge;
use crate::engine::lock_table::lock_target;
use crate::engine::transaction::TransactionState;

/// A transaction with so many locks takes none on objects. A restore would otherwise pay a round
/// trip for each object, and use up the room for the locks on its rows.
const MAX_HELD: usize = 512;

/// The schema change of one statement.
pub(super) struct Change<'a> {
    /// The catalog before it.
    pub(super) earlier: &'a Arc<Catalog>,
    pub(super) roles: RoleLocks<'a>,
}

impl TransactionState {
    /// Adds the locks for a change. As in PostgreSQL, schemas precede tables.
    fn with_object_locks(&self, of_tables: Vec<Lock>, change: &Change<'_>) -> Vec<Lock> {
        let room = MAX_HELD.saturating_sub(self.scope.held.count_claimed());
        if room == 0 {
            return of_tables;
        }
        let objects = ObjectLocks::of(change.earlier, &self.catalog, &mentioned, self.rewrite());
        let (mut last, mut tables): (Vec<Lock>, Vec<Lock>) = of_tables.into_iter().partition(follows_table);
        let mut schemas = Vec::new();
        // ACCESS SHARE does not follow a concurrent refresh to the new storage, unlike this key.
        for view in change.earlier.differing_tables(&self.catalog) {
            if let Some(view) = self
                .before
                .table(view.oid)
                .filter(|view| view.materialized.is_some())
                && objects.relations.get(&view.oid) != Some(&LockMode::AccessExclusive)
                && tables.contains(&table_lock(view.storage, LockMode::AccessExclusive))
            {
                last.push(lock_on(keys::dependency(view.oid), LockMode::Exclusive));
            }
        }
        for (oid, mode) in objects.modes.into_iter().take(room) {
            let Some(object) = self.before.object(oid) else {
                continue;
            };
            match object
                .lock_id()
                .map(|storage| table_lock(storage, LockMode::AccessShare))
            {
                Some(lock) if tables.iter().any(|known| known.key == lock.key) => {}
                Some(lock) => tables.push(lock),
                None if object.as_schema().is_some() => schemas.push(lock_on(keys::dependency(oid), mode)),
                None => last.push(lock_on(keys::dependency(oid), mode)),
            }
            if object.is_materialized() {
                last.push(lock_on(keys::dependency(oid), mode));
            }
            if mode == LockMode::AccessExclusive && object.as_sequence().is_some() {
                last.push(sequence_lock(oid, mode));
            }
        }
        for (oid, mode) in objects.relations.into_iter().take(room) {
            if lock_target(&self.before, oid).is_some() {
                last.push(lock_on(keys::dependency(oid), mode));
            }
        }
        for (name, mode) in objects.extensions {
            let committed = self.before.extension(&name);
            last.extend(committed.map(|(_, found)| lock_on(keys::dependency(found.oid), mode)));
        }
        for name in objects.names.into_iter().take(room) {
            last.push(lock_on(name, LockMode::ForUpdate));
        }
        last.extend(change.roles.locks().take(room));
        [schemas, tables, last].concat()
    }

    /// Before a change of attributes takes its `locks`, waits for those who give the type's values
    /// a new place. They may go on to write its tables, or to change it too. The new holder of a
    /// row type likewise waits for a change of that table.
    async fn await_users_of_types(
        &self,
        change: &Change<'_>,
        locks: &[Lock],
        waiting: Waiting,
    ) -> SqlResult<()> {
        let changed = change.earlier.differing(&self.catalog);
        let types: Vec<Lock> = changed
            .filter(|old| old.as_type().is_some())
            .map(|old| lock_on(keys::dependency(old.oid()), LockMode::Share))
            .filter(|lock| locks.contains(lock) && !self.scope.held.has(lock))
            .collect();
        let held = &self.scope.held;
        let mut own = Vec::from_iter(
            types
                .iter()
                .map(|lock| lock_on(lock.key.0.clone(), LockMode::RowExclusive)),
        );
        own.retain(|lock| held.has(lock));
        let awaited = [types, self.new_row_types(change)].concat();
        if awaited.is_empty() || !Feature::OnlineChanges.is_enabled(&*self.txn) {
            return Ok(());
        }
        match Box::pin(held.wait_for_holders(awaited.clone(), waiting)).await {
            // Two holders both change the type. This one lets the other go first, and a replay then
            // gives its own values the new fields.
            Err(error)
                if error.code == state::DEADLOCK_DETECTED
                    && !own.is_empty()
                    && self.log.obstacle().is_none() =>
            {
                held.release(&own, 0).await;
                Box::pin(held.wait_for_holders(awaited, waiting)).await
            }
            waited => waited,
        }
    }

    /// The locks on the tables and views whose row types a change has given a new place. As in
    /// PostgreSQL, it waits for them but does not keep them.
    fn new_row_types(&self, change: &Change<'_>) -> Vec<Lock> {
        let mut relations = BTreeSet::new();
        for new in self.catalog.differing(change.earlier) {
            let old = change.earlier.object(new.oid());
            let known = change
                .earlier
                .nested_types(old.into_iter().flat_map(|old| old.used_types()));
            let types = self.catalog.nested_types(new.used_types());
            relations.extend(
                types
                    .difference(&known)
                    .filter_map(|ty| self.catalog.type_holder(*ty)),
            );
        }
        let shared = relations
            .into_iter()
            .filter_map(|oid| lock_target(&self.before, oid));
        shared
            .map(|(storage, _)| table_lock(storage, LockMode::AccessShare))
            .collect()
    }

    /// [`Self::take_with_index_ids`] with those locks. They make the grant newer than the snapshot
    /// only if the schema changes of others do not commute with its own.
    pub(super) async fn take_with_objects(
        &self,
        engine: &Engine,
        change: &Change<'_>,
        mut locks: Vec<Lock>,
        watched: Vec<KeyRange>,
        waiting: Waiting,
        is_concurrent: bool,
    ) -> SqlResult<Option<Grant>> {
        let all = self.with_object_locks(locks.clone(), change);
        self.await_users_of_types(change, &all, waiting).await?;
        locks.retain(|lock| !self.scope.held.has(lock));
        let mut with_guard = watched.clone();
        with_guard.push(KeyRange::point(Key(keys::catalog_guard())));
        with_guard.extend(change.roles.watched());
        with_guard.extend(change.roles.watched_elsewhere(&self.workspace));
        let grant = self
            .take_with_index_ids(all, with_guard, waiting, is_concurrent)
            .await?;
        let newest = grant.as_ref().map(|grant| grant.newest.0);
        if newest <= self.locking_snapshot() {
            return Ok(grant);
        }
        let begin = Begin {
            min_start: newest,
            ..Begin::only_reading()
        };
        let now = engine.store.begin(begin).await?;
        let latest = engine.load_catalog(&*now, &self.before).await;
        let seen = self.workspace.committed();
        let has_outdated_role = change.roles.are_outdated(&engine.monitor, &seen, &*now).await;
        now.rollback().await;
        let latest = latest?;
        let is_outdated = match latest.version == self.before.version {
            // An owner that has forgotten the snapshot reports a write even for a name.
            true => !locks.is_empty(),
            false => merge(&self.before, &self.catalog, &latest, true, self.rewrite()).is_none(),
        };
        if has_outdated_role? || is_outdated {
            return Ok(grant);
        }
        // The guard may hide a write of the other keys, so the owners are asked without it.
        locks.sort();
        locks.dedup();
        let wanted = locks.len();
        let wait = LockWait::Never {
            wanted,
            unchanged_since: None,
        };
        let exact = self
            .scope
            .held
            .take(locks, watched, Waiting { wait, ..waiting })
            .await?;
        Ok(exact.filter(|exact| exact.taken.len() == wanted).or(grant))
    }
}
