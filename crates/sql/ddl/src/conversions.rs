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
        let (examined, after) = (&self.changed | &self.affected(), Arc::new(self.catalog.clone()));
        for object in examined.into_iter().filter_map(|oid| after.object(oid)) {
            let (oid, recorded) = (object.oid(), object.conversions());
            if !records_all && recorded.is_none() {
                continue;
            }
            let found = (!object.definitions().is_empty()).then(|| conversions(&after, object));
            let is_follower = !self.changed.contains(&oid) || self.followers.contains(&oid);
            // A new record makes a follower conflict with other changes, so it must be necessary.
            if found == *recorded
                || is_follower && recorded.is_none() && !needs_further_cast(recorded, &found)
            {
                continue;
            }
            self.followers.extend(is_follower.then_some(oid));
            self.change(oid, |object| object.set_conversions(found));
        }
        // An interrupt looks like a definition that does not bind.
        interrupt::check()
    }

    /// The objects whose definitions may make other conversions although their text stays: a field
    /// that they select has another type, or another cast takes the place of a dropped one.
    fn affected(&self) -> BTreeSet<Oid> {
        let is_cause = |old: &&Arc<Object>| match self.catalog.object(old.oid()) {
            Some(new) => has_retyped_column(old, new),
            None => {
                old.as_routine().is_some_and(|found| found.as_cast().is_some())
                    && self.catalog.casts().next().is_some()
            }
        };
        let changed = self.changed.iter().filter_map(|oid| self.before.object(*oid));
        let causes = changed.filter(is_cause).map(|old| old.oid());
        let users = self.before.possible_users(causes).into_iter();
        users.map(|user| user.oid()).collect()
    }
}

fn has_retyped_column(old: &Object, new: &Object) -> bool {
    let differs = |(old, new): (&Column, &Column)| old.id != new.id || old.ty.oid != new.ty.oid;
    // A dropped column shifts the others, and may hide a new type.
    old.columns().zip(new.columns()).any(differs)
}
