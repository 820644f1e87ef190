//! Lets a transaction commit in spite of writes that its locks and its own writes allow.
//!
//! Some checks of a commit are coarse, so that they are cheap. If one of them fails, a redo looks
//! closer, and replaces it by an exact one. Nothing here relies on the locks at the owners.

mod backfill;
mod lost_searches;
mod publications;
mod refit;
mod republish;
mod unlocked;

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_executor::{LockedRow, TableUse};
use meridian_sql_ir::catalog::{Catalog, Compatibility, Table, TableWrites, keys};
use meridian_sql_ir::store::Transaction;
use meridian_sql_transaction::{key_values, logged};
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Context, SqlResult};
use meridian_types::LockMode;
use meridian_types::mutation::{PATHS, Rule, is_broken};

use self::publications::OutdatedEvents;
use super::Engine;
use super::catalog_merge::with_names_of;
use super::conflict_queue::index_with;
use super::locks::{CHUNK, conflicting_markers};
use super::transaction::TransactionState;

/// A check that a compatible transaction can make fail.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CoarseCheck {
    /// The version of a table, which every strong lock and most schema changes write.
    Version,
    /// The fence of a table whose publications have changed.
    Publications,
    /// A row under FOR KEY SHARE, of which only the keys must stay.
    KeyShare,
    /// The markers of all rows of a table, of which it has changed many.
    Markers,
    /// The gate of a table whose locked rows it would write back.
    Gate,
    /// An entry of a unique index, which may have been dropped or backfilled.
    Entry,
    /// READ COMMITTED: any other unique key, of which only the absence matters if it is new.
    Row,
    /// READ COMMITTED: the guard of a row, of which only the referenced keys must exist.
    Guard,
}

impl TransactionState {
    /// The coarse check that has caused a refusal, if it is one.
    pub(super) fn coarse_check(&self, refusal: &Refusal) -> Option<CoarseCheck> {
        let key = refusal.key()?;
        let storage = keys::storage(key)?;
        let locks = &self.scope.locks;
        if refusal.written_at().is_none() {
            let is_gate = *key == keys::share_gate(storage) && !self.has_written(storage);
            return is_gate.then_some(CoarseCheck::Gate);
        }
        if keys::is_fence(key) {
            return Some(CoarseCheck::Publications);
        }
        if *key == keys::table_version(storage) {
            // Below cluster version 13, a change of publications writes it, which any redo repeats.
            if self.changes_publications() && locks.uses().iter().all(|used| used.lock.storage != storage) {
                return None;
            }
            return self.workspace.has_weak_locks().then_some(CoarseCheck::Version);
        }
        if locks.mode_of_row(key) == Some(LockMode::ForKeyShare) {
            return Some(CoarseCheck::KeyShare);
        }
        let found = index_with(&self.before, key);
        if found.is_some_and(|(table, index)| index.is_unique && index.id != table.indexes[0].id)
            && self.workspace.has_weak_locks()
        {
            return Some(CoarseCheck::Entry);
        }
        if self.is_read_committed() && self.is_unique_key(key) {
            return Some(CoarseCheck::Row);
        }
        if self.is_read_committed() && keys::is_guard(key) {
            return Some(CoarseCheck::Guard);
        }
        let all = keys::all_share_markers(storage);
        let is_coarse = key.starts_with(&all.0)
            && !self.refined.checks_markers_by_row
            && locks.markers().iter().any(|(span, _)| *span == all);
        is_coarse.then_some(CoarseCheck::Markers)
    }

    /// Before it moves to the committed catalog `latest`: notes how that differs for its tables.
    pub(super) fn compare_definitions(&mut self, latest: &Catalog) {
        let before = self
            .before
            .without_overlay()
            .unwrap_or_else(|| self.before.clone());
        let before = self.forget_lost_searches(before, latest);
        self.refined.has_met_changes = true;
        let orphaning = self.orphaning_uses(latest);
        let renamed = LazyCell::new(|| with_names_of(&before, latest));
        self.scope.locks.compare_uses(|used| {
            let storage = used.lock.storage;
            let Some(table) = before.table_stored_at(storage) else {
                return Compatibility::Unchanged;
            };
            if orphaning.contains(&storage) && !is_broken(Rule::PendingDetach) {
                return Compatibility::Incompatible;
            }
            let writes = (used.lock.mode == LockMode::RowExclusive).then(|| match table.is_partitioned() {
                true => writes_below(&self.scope.locks.uses(), &before, table),
                false => used.writes,
            });
            let is_checked = |index| self.workspace.checks_within(&keys::entries(storage, index));
            let is_named = used.lock.mode != LockMode::RowShare || self.scope.locks.has_read(storage);
            let mut found = before.compatibility(latest, table, writes, is_checked, is_named);
            let mut has_other_inserts = writes.is_some() && !before.inserts_like(latest, table);
            if (found > Compatibility::Compatible || has_other_inserts)
                && let Some(renamed) = &*renamed
                && let Some(table) = renamed.in_definitions.table(table.oid)
            {
                let apart_from_names = renamed
                    .whole
                    .compatibility(latest, table, writes, is_checked, is_named);
                // Below cluster version 13, the rename has written the table's version.
                found = found.min(apart_from_names.max(Compatibility::Compatible));
                has_other_inserts &= !renamed.whole.inserts_like(latest, table);
            }
            let new = latest.table(table.oid).unwrap_or(table);
            if writes.is_some() && found != Compatibility::Unchanged {
                let earlier = self.refined.changed_tables.entry(storage).or_default();
                if used.compatibility == Compatibility::NeedsRefit {
                    let first = earlier.as_ref().and_then(|earlier| earlier.table(table.oid));
                    if first.is_some_and(|first| !first.shows_losses(table, new)) {
                        return Compatibility::Incompatible;
                    }
                } else if found == Compatibility::NeedsRefit && found > used.compatibility {
                    *earlier = Some(before.clone());
                }
            }
            if has_other_inserts {
                self.refined.with_other_inserts.insert(storage);
            }
            if writes.is_some()
                && found.max(used.compatibility) != Compatibility::Incompatible
                && before.has_outdated_events(latest, table)
            {
                self.refined.republished.insert(storage);
            }
            found
        });
    }

    /// After its commit has taken a newer snapshot: checks the versions that no statement has. A
    /// refused attempt may have been the first to use a table, and the checks for LOCK TABLE leave
    /// out a table that the newer catalog lacks.
    pub(super) fn check_versions(&self) {
        for used in self.scope.locks.uses() {
            let is_needed =
                !used.lock.mode.excludes_checks() || used.compatibility == Compatibility::Incompatible;
            if is_needed && !is_broken(Rule::TableVersion) {
                let version = keys::table_version(used.lock.storage);
                self.workspace.check_key_since(version, used.lock.since);
            }
        }
    }

    /// Lets the commit pass the writes of its tables' versions up to the snapshot, whose catalog it
    /// has followed. The markers of table locks then show whether a conflicting lock has made one.
    /// Returns the new floors, or `None` after an incompatible schema change.
    pub(super) fn pass_versions(&self) -> Option<BTreeMap<u32, u64>> {
        // The strong locks and migrations of an older node leave no markers.
        let now = self
            .workspace
            .snapshot()
            .filter(|_| self.workspace.has_weak_locks())?;
        let (mut uses, late_grants) = (self.scope.locks.uses(), &self.refined.late_grants);
        for used in &mut uses {
            if let Some(Some(granted)) = late_grants.get(&used.lock.storage)
                && !self.refined.with_other_inserts.contains(&used.lock.storage)
            {
                used.lock.since = now.min(*granted).max(used.lock.since);
            }
        }
        let mut floors = BTreeMap::new();
        for used in &uses {
            let floor = match (used.compatibility, used.lock.mode) {
                (Compatibility::Incompatible, _) => return None,
                (_, LockMode::RowShare | LockMode::Share) => now,
                (Compatibility::Compatible | Compatibility::NeedsRefit, LockMode::RowExclusive) => now,
                // Even a change that leaves the descriptor as it was may write the version.
                (Compatibility::Unchanged, LockMode::RowExclusive) if self.refined.has_met_changes => now,
                // Every lock that writes the version conflicts with this one.
                _ => used.lock.since,
            };
            let known = floors.entry(used.lock.storage).or_insert(floor);
            *known = floor.min(*known);
        }
        floors.retain(|storage, _| {
            // The refusal of such a table will show from when its markers count.
            let is_undecided =
                self.has_skipped_grant(&keys::table_version(*storage)) && !late_grants.contains_key(storage);
            self.is_open_to_others(*storage) && !is_undecided
        });
        for (storage, floor) in &floors {
            self.workspace.set_floor(keys::table_version(*storage), *floor);
        }
        for lock in uses.iter().map(|used| used.lock) {
            if floors.get(&lock.storage).is_some_and(|floor| *floor > lock.since) {
                tracing::trace!(target: PATHS, path = "version-passed");
                for span in conflicting_markers(lock.storage, lock.mode) {
                    self.workspace.check_span_since(span, lock.since);
                }
            }
        }
        Some(floors)
    }
}

impl Engine {
    /// In a redo: replaces a coarse check. Returns whether the refusal will not come again.
    pub(super) async fn refine(
        &self,
        open: &mut TransactionState,
        check: CoarseCheck,
        refusal: &Refusal,
        context: &Arc<Context>,
    ) -> SqlResult<bool> {
        let Some(key) = refusal.key() else {
            return Ok(false);
        };
        let written_at = refusal.written_at().unwrap_or_default();
        Ok(match check {
            CoarseCheck::Version => {
                let floors = open.pass_versions().unwrap_or_default();
                let floor = keys::storage(key).and_then(|storage| floors.get(&storage));
                floor.is_some_and(|floor| written_at <= *floor)
            }
            // The redo has followed the catalog.
            CoarseCheck::Publications => true,
            CoarseCheck::Entry if open.is_derived_key(key) => true,
            CoarseCheck::Entry => {
                let passed = Box::pin(self.pass_backfill(open, key)).await;
                let is_passed = logged(passed, "compare the entries of a unique index") == Some(true);
                if is_passed || !open.is_read_committed() {
                    return Ok(is_passed);
                }
                Box::pin(self.recheck_new_key(open, key, context)).await?;
                open.workspace.usage(key).await?.since >= Some(written_at)
            }
            CoarseCheck::Row => {
                Box::pin(self.recheck_new_key(open, key, context)).await?;
                open.workspace.usage(key).await?.since >= Some(written_at)
            }
            CoarseCheck::Guard => {
                Box::pin(self.recheck_references(open, key, context)).await?;
                let since = open.workspace.usage(key).await?.since;
                since.is_none_or(|since| written_at <= since)
            }
            CoarseCheck::KeyShare => {
                // Its statements may also have written the row, or read it under SERIALIZABLE.
                let since = open.workspace.usage(key).await?.since;
                since.is_none_or(|since| written_at <= since) && self.renew_key_shares(open).await
            }
            CoarseCheck::Markers => {
                open.refined.checks_markers_by_row = true;
                true
            }
            CoarseCheck::Gate => {
                open.refined.marks_locked_rows = true;
                true
            }
        })
    }

    /// Has the rows under FOR KEY SHARE checked from the present snapshot, if they have their keys.
    async fn renew_key_shares(&self, open: &TransactionState) -> bool {
        let mut rows = open.scope.locks.rows();
        rows.retain(|row| row.mode == LockMode::ForKeyShare && !row.is_written);
        let mut by_snapshot = BTreeMap::<u64, Vec<Bytes>>::new();
        for LockedRow { key, since, .. } in rows {
            by_snapshot.entry(since).or_default().push(key);
        }
        for (since, rows) in by_snapshot {
            tracing::trace!(target: PATHS, path = "keys-compared");
            let compared = Box::pin(self.have_same_keys(open, &rows, since)).await;
            if logged(compared, "compare the keys of locked rows") != Some(true) && !is_broken(Rule::KeyShare)
            {
                return false;
            }
        }
        open.scope
            .locks
            .renew_key_shares(open.workspace.snapshot().unwrap_or_default());
        true
    }

    /// Whether committed rows have the unique keys that they had in an earlier snapshot.
    async fn have_same_keys(&self, open: &TransactionState, rows: &[Bytes], since: u64) -> SqlResult<bool> {
        let earlier = open.workspace.begin_reader(since).await?;
        let present = open.workspace.committed();
        let mut are_same = true;
        for chunk in rows.chunks(CHUNK) {
            let old = earlier.get(chunk.to_vec(), false).await?;
            let new = present.get(chunk.to_vec(), false).await?;
            for ((key, old), new) in chunk.iter().zip(old).zip(new) {
                if let Some(table) = keys::storage(key).and_then(|storage| open.shared_table(storage)) {
                    are_same &= old == new || key_values(table, old)? == key_values(table, new)?;
                }
            }
        }
        earlier.rollback().await;
        Ok(are_same)
    }
}

/// What a transaction has done to the rows of a partitioned table, whose policies and statement
/// triggers its partitions lack.
fn writes_below(uses: &[TableUse], catalog: &Catalog, table: &Table) -> TableWrites {
    let mut writes = TableWrites::default();
    for used in uses {
        if let Some(leaf) = catalog.table_stored_at(used.lock.storage)
            && catalog.is_below(leaf, table.oid)
        {
            writes.include(used.writes, leaf.owner == table.owner);
        }
    }
    writes
}

/// The exact ways to enforce its locks that a transaction has turned to.
#[derive(Default)]
pub(super) struct Refined {
    /// After [`CoarseCheck::Markers`].
    pub(super) checks_markers_by_row: bool,
    /// After [`CoarseCheck::Gate`]: exclusive locks leave markers, and no rows are written back.
    pub(super) marks_locked_rows: bool,
    /// The tables whose locks only its commit has waited for. With a snapshot: its statements would
    /// have done the same there, unless the table is among `with_other_inserts`.
    pub(super) late_grants: BTreeMap<u32, Option<u64>>,
    /// Others have committed a newer catalog than its first one.
    has_met_changes: bool,
    /// The written tables in which an INSERT would store other rows by now.
    with_other_inserts: BTreeSet<u32>,
    /// The written tables that others have changed. For one that needs a refit: the last catalog
    /// that its rows fit.
    changed_tables: BTreeMap<u32, Option<Arc<Catalog>>>,
    /// Those of them whose events are outdated.
    republished: BTreeSet<u32>,
    events: OutdatedEvents,
}
