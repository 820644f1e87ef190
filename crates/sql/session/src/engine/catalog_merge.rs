//! Lets an open transaction follow the schema changes that others have committed.
//!
//! [`catalog::merge`] decides whether they commute with its own. The conflicts about rows, also
//! those with a changed table that it has written, remain for its commit to find.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{self, Catalog, Object, Renamed, Renames, Rewrite, keys};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::store::Transaction;
use meridian_sql_pg_catalog::dependencies::mentioned;
use meridian_sql_transaction::logged;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::locks::CHUNK;
use super::transaction::TransactionState;

impl TransactionState {
    /// Moves to `latest`, the committed catalog of a newer snapshot, and keeps the transaction's
    /// own changes. If they do not commute with the others, changes nothing and returns false.
    pub(super) fn follow_catalog(&mut self, latest: &Arc<Catalog>) -> bool {
        let before = self.before.clone();
        if latest.version <= before.version {
            return latest.version == before.version;
        }
        self.compare_definitions(latest);
        self.scope.locks.require_refit();
        let (combines, rewrite) = (self.is_read_committed(), self.rewrite());
        let mut outdated = BTreeSet::new();
        let fits = self.replace_catalogs(|own| {
            if own.version == before.version {
                return Some(latest.clone());
            }
            let merged = merge(&before, own, latest, combines, rewrite)?;
            let is_outdated =
                |oid: &Oid| latest.object(*oid).is_some() || own.object(*oid) != merged.object(*oid);
            let written = own.differences(&before).into_iter();
            outdated.extend(written.chain(merged.differences(latest)).filter(is_outdated));
            Some(Arc::new(merged))
        });
        if let Some(now) = self
            .workspace
            .snapshot()
            .filter(|_| fits && self.merges_descriptors())
        {
            for oid in outdated {
                self.workspace.set_floor(keys::descriptor(oid), now);
                self.merged_objects.insert(oid);
            }
        }
        if fits {
            self.compare_publications(&before);
        }
        fits
    }

    /// Whether its schema changes commute with those that have led to `latest`.
    pub(super) fn can_follow(&self, latest: &Arc<Catalog>) -> bool {
        latest.version <= self.before.version
            || merge(
                &self.before,
                &self.catalog,
                latest,
                self.is_read_committed(),
                self.rewrite(),
            )
            .is_some()
    }

    /// How its merges follow renames, if they do. The writers on older nodes compare the text of
    /// definitions, so a table whose text changes needs a lock and a new version.
    pub(super) fn rewrite(&self) -> Option<Rewrite> {
        Feature::OnlineChanges
            .is_enabled(&*self.txn)
            .then_some(rewrite_definitions as Rewrite)
    }

    /// Whether a merge can succeed although others have written a descriptor that it writes.
    fn merges_descriptors(&self) -> bool {
        self.is_read_committed() || self.rewrite().is_some()
    }

    /// Whether this is the key of a descriptor that [`Self::follow_catalog`] would try to combine.
    pub(super) fn may_merge_descriptor(&self, key: &Bytes) -> bool {
        self.changes_schema()
            && self.merges_descriptors()
            && self
                .changed_objects()
                .into_iter()
                .any(|oid| *key == keys::descriptor(oid))
    }

    /// The committed objects that it has altered or dropped.
    fn changed_objects(&self) -> Vec<Oid> {
        let changed = self.before.differing(&self.catalog);
        changed.map(|old| old.oid()).collect()
    }

    /// Replaces the descriptors that its statements have written before a merge.
    async fn store_merged_objects(&self) -> SqlResult<()> {
        for oid in &self.merged_objects {
            // Another transaction may have dropped a follower of its renames.
            let key = keys::descriptor(*oid);
            let is_dropped = self.catalog.object(*oid).is_none() && self.before.object(*oid).is_none();
            if is_dropped && self.workspace.usage(&key).await?.is_written {
                self.txn.delete(key).await?;
            }
        }
        let mut changed = self.catalog.differences(&self.before);
        changed.retain(|oid| self.merged_objects.contains(oid));
        for oid in changed {
            let Some(object) = self.catalog.object(oid) else {
                continue;
            };
            if let Some((old, new)) = self.before.table(oid).zip(object.as_table()) {
                // If a reservation was lost, another index may have come and gone under that id.
                for index in old.added_indexes(new).filter(|index| index.id < old.next_index) {
                    let mark = keys::dropped_index(new.storage, index.id);
                    self.workspace
                        .check_key_since(mark, self.workspace.first_snapshot());
                }
                // Or that index has an id that this transaction has used and given up.
                for index in &new.indexes {
                    let mark = keys::dropped_index(new.storage, index.id);
                    if self.workspace.usage(&mark).await?.is_written {
                        let what = "Another transaction has changed the indexes of the table.";
                        return Err(Refusal::Outdated.error().detail(what));
                    }
                }
            }
            let descriptor = catalog::encode_descriptor(object)?;
            self.txn.put(keys::descriptor(oid), descriptor).await?;
        }
        Ok(())
    }

    /// Whether it changes roles or the database, which needs a version even without a descriptor.
    async fn changes_shared_records(&self) -> SqlResult<bool> {
        let has_stored_version = self.workspace.usage(&keys::catalog_version()).await?.is_written;
        Ok(has_stored_version || !self.catalog.surveys.is_empty())
    }

    /// Before the commit: a transaction that has only created objects and dropped them again, as
    /// with ON COMMIT DROP, returns to the committed catalog. No other session learns of them.
    /// Any other takes the next version, because each version uses a slot of the change log.
    pub(super) async fn choose_catalog_version(&mut self) -> SqlResult<()> {
        let needs_version = self.changes_shared_records().await? || !self.merged_objects.is_empty();
        if !needs_version && self.catalog.differences(&self.before).is_empty() {
            self.catalog = self.before.clone();
        } else if self.catalog.version > self.before.version + 1 {
            Arc::make_mut(&mut self.catalog).version = self.before.version + 1;
        }
        Ok(())
    }

    /// Whether other nodes may take its new version for one with other temporary objects only.
    pub(super) async fn is_temporary_change(&self) -> SqlResult<bool> {
        Ok(self.catalog.version == self.before.version + 1
            && self.catalog.has_permanent_objects_of(&self.before)
            && Feature::TemporaryVersions.is_enabled(&*self.txn)
            && !self.changes_shared_records().await?)
    }

    /// Tells other nodes what the transaction has changed. These writes belong to one attempt to
    /// commit, so a redo undoes them before it moves to another version.
    pub(super) async fn publish_catalog(&self, is_temporary: bool) -> SqlResult<()> {
        // Its version would be one that others have taken.
        if self.lags() {
            return Err(SqlError::internal("a schema change has missed temporary objects"));
        }
        self.store_merged_objects().await?;
        self.workspace.declare_catalog(&self.before, &self.catalog);
        let (version, committed) = (self.catalog.version, self.workspace.committed());
        let record = match is_temporary {
            true => catalog::temporary_version_record(&committed, &self.before, version).await?,
            false => catalog::version_record(version),
        };
        self.txn.put(keys::catalog_version(), record).await?;
        // At every cluster version, because that may rise before the commit.
        if !self.catalog.has_permanent_objects_of(&self.before) {
            self.txn.delete(keys::catalog_guard()).await?;
        }
        let versions = self.before.version..self.catalog.version;
        catalog::log_changes(&*self.txn, versions, &self.catalog.differences(&self.before)).await
    }

    /// Hides the rows of the new tables of `latest` that were being filled in its snapshot (R29a).
    pub(super) async fn hide_incomplete_tables(&self, latest: &Catalog) -> SqlResult<()> {
        let mut new: Vec<u32> = latest
            .differing_tables(&self.before)
            .map(|table| table.storage)
            .collect();
        new.retain(|storage| self.shared_table(*storage).is_none());
        let committed = self.workspace.committed();
        for batch in new.chunks(CHUNK) {
            let marks: Vec<Bytes> = batch.iter().copied().map(keys::garbage).collect();
            let found = committed.get(marks, false).await?;
            for (storage, mark) in batch.iter().zip(found) {
                if mark.is_some() {
                    self.workspace.hide_table(*storage);
                }
            }
        }
        Ok(())
    }

    /// For a transaction that keeps its snapshot: adds the objects of `latest` that were created
    /// since and fit with its own. Returns the storage of each table among them, and the OID of
    /// each other object.
    ///
    /// The versions stay, so the process never takes the result for a newer catalog, and the commit
    /// of own changes still has a conflict that leads to [`Self::follow_catalog`].
    pub(super) fn adopt_new_objects(&mut self, latest: &Catalog) -> Vec<u32> {
        if latest.version <= self.before.version {
            return Vec::new();
        }
        let saved = self.savepoints.iter().map(|savepoint| &*savepoint.catalog);
        let mut derived: Vec<&Catalog> = saved.chain([&*self.catalog]).collect();
        derived.dedup_by(|one, other| std::ptr::eq(*one, *other));
        let latest = Arc::new(latest.clone());
        let created = catalog::created_since(&self.before, &derived, &latest, &mentioned);
        if !created.is_empty() {
            // Afterwards, their foreign keys would seem to have been known to its earlier writes.
            self.compare_definitions(&latest);
            self.replace_catalogs(|own| {
                let mut extended = (**own).clone();
                created.iter().for_each(|object| extended.share(object.clone()));
                Some(Arc::new(extended))
            });
        }
        let number = |object: &Arc<Object>| object.as_table().map_or(object.oid().0, |table| table.storage);
        created.iter().map(number).collect()
    }

    /// Replaces all catalogs of the transaction, or none. Those that were the same remain so.
    pub(super) fn replace_catalogs(
        &mut self,
        mut replace: impl FnMut(&Arc<Catalog>) -> Option<Arc<Catalog>>,
    ) -> bool {
        // In the order of time, in which equal ones are adjacent.
        let saved = self.savepoints.iter_mut().map(|savepoint| &mut savepoint.catalog);
        let mut blocks = self.host.blocks.lock();
        let saved = saved.chain(blocks.iter_mut().map(|block| &mut block.catalog));
        let mut all = vec![&mut self.before];
        all.extend(saved.chain([&mut self.catalog]));
        let mut replaced = Vec::with_capacity(all.len());
        for same in all.chunk_by(|one, other| Arc::ptr_eq(one, other)) {
            let Some(new) = same.first().and_then(|old| replace(old)) else {
                return false;
            };
            replaced.extend(std::iter::repeat_n(new, same.len()));
        }
        for (old, new) in all.into_iter().zip(replaced) {
            *old = new;
        }
        self.followed.version = 0;
        true
    }
}

/// [`catalog::merge_renamed`] with a binder.
pub(super) fn merge(
    base: &Catalog,
    ours: &Arc<Catalog>,
    theirs: &Arc<Catalog>,
    combines: bool,
    rewrite: Option<Rewrite>,
) -> Option<Catalog> {
    // Printing the text of an earlier release again can make it differ where no name does.
    catalog::merge_renamed(base, ours, theirs, &mentioned, combines, rewrite)
        .or_else(|| rewrite.and_then(|_| catalog::merge(base, ours, theirs, &mentioned, combines)))
}

/// A catalog with the names that its objects have in another, if any of them differ.
pub(super) fn with_names_of(catalog: &Catalog, other: &Catalog) -> Option<Renamed> {
    Renames::between(catalog, &[other]).apply(catalog, rewrite_definitions)
}

fn rewrite_definitions(before: &Catalog, renamed: Catalog) -> Option<Catalog> {
    let rewritten = meridian_sql_ddl::follow_renames(before, renamed);
    logged(rewritten, "apply concurrent renames to stored definitions")
}
