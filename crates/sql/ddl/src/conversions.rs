//! Keeps the [conversions](meridian_sql_ir::catalog::conversions) in descriptors up to date.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_ir::catalog::conversions::needs_further_cast;
use meridian_sql_ir::catalog::{Column, Object};
use meridian_sql_ir::features::Feature;
use meridian_sql_pg_catalog::dependencies::conversions;
use meridian_sql_types::{Oid, SqlResult, interrupt};

use super::Ddl;

impl Ddl<'_> {
    /// Gives each object that the statement has changed or affected the record of its definitions.
    pub(super) fn record_conversions(&mut self) -> SqlResult<()> {
        // The transaction may not have learned of a cluster version that others have used already.
        let records_all = Feature::TrackedCasts.is_enabled(&*self.run.txn)
            || self.catalog.casts().any(|(_, _, cast)| cast.is_tracked);
        let (affected, after) = (self.affected(), Arc::new(self.catalog.clone()));
        for object in (&self.changed | &affected)
            .into_iter()
            .filter_map(|oid| after.object(oid))
        {
            let (oid, recorded) = (object.oid(), object.conversions());
            let is_current = match (recorded, self.before.object(oid)) {
                (None, _) => !records_all,
                (Some(_), old) => {
                    !affected.contains(&oid) && old.is_some_and(|old| converts_alike(old, object))
                }
            };
            if is_current {
                continue;
            }
            let found = (!object.definitions().is_empty()).then(|| conversions(&after, object));
            let is_follower = !self.changed.contains(&oid) || self.followers.contains(&oid);
            // A new record makes a follower conflict with other changes, so it must be necessary.
            let is_sufficient = match recorded {
                Some(recorded) => found.iter().all(|found| found.is_subset(recorded)),
                None => !needs_further_cast(recorded, &found),
            };
            if found == *recorded || is_follower && is_sufficient {
                continue;
            }
            self.followers.extend(is_follower.then_some(oid));
            self.change(oid, |object| object.set_conversions(found));
        }
        // An interrupt looks like a definition that does not bind.
        interrupt::check()
    }

    /// The objects whose definitions may make other conversions although their text stays, because
    /// a field that they select has another type.
    fn affected(&self) -> BTreeSet<Oid> {
        let changed = self.changed.iter().filter_map(|oid| self.before.object(*oid));
        let retyped = changed.filter(|old| {
            let new = self.catalog.object(old.oid());
            new.is_some_and(|new| has_retyped_column(old, new))
        });
        let users = self.before.possible_users(retyped.map(|old| old.oid()));
        users.into_iter().map(|user| user.oid()).collect()
    }
}

/// Whether a change has left the definitions, their columns and the record as they were.
fn converts_alike(old: &Object, new: &Object) -> bool {
    fn typed(column: &Column) -> (Oid, &Option<String>, &Option<String>) {
        (column.ty.oid, &column.default, &column.generated)
    }
    old.conversions() == new.conversions()
        && old.definitions() == new.definitions()
        && old.columns().map(typed).eq(new.columns().map(typed))
}

fn has_retyped_column(old: &Object, new: &Object) -> bool {
    let differs = |(old, new): (&Column, &Column)| old.id != new.id || old.ty.oid != new.ty.oid;
    // A dropped column shifts the others, and may hide a new type.
    old.columns().zip(new.columns()).any(differs)
}
