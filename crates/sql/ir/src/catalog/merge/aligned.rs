//! Gives the definitions in the three catalogs of a merge the names that its result will have.
//!
//! Afterwards no side has changed its followers, and what one side has stored follows the renames
//! of the other. The renames themselves remain changes, which merge like any other.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_types::Oid;
use meridian_types::mutation::{Rule, is_broken};

use super::locks::{opens, queries};
use super::needs::needs;
use super::{Mentioned, Side};
use crate::catalog::{Catalog, Object, Renamed, Renames, Rewrite};

pub(super) struct Aligned {
    base: Renamed,
    ours: Renamed,
    theirs: Renamed,
}

impl Aligned {
    /// `None`: nothing was renamed, or a definition cannot follow.
    pub(super) fn of(base: &Catalog, ours: &Catalog, theirs: &Catalog, rewrite: Rewrite) -> Option<Self> {
        let renames = Renames::between(base, &[ours, theirs]);
        let mut aligned = Self {
            base: renames.apply(base, rewrite)?,
            ours: renames.apply(ours, rewrite)?,
            theirs: renames.apply(theirs, rewrite)?,
        };
        if is_broken(Rule::MergedNames) {
            aligned.theirs.in_definitions = Arc::new(theirs.clone());
        }
        // Ours counts as changed unless it shares the descriptor.
        let own = Arc::make_mut(&mut aligned.ours.in_definitions);
        for follower in aligned.base.in_definitions.differing(base) {
            if own.object(follower.oid()) == Some(follower) {
                own.share(follower.clone());
            }
        }
        Some(aligned)
    }

    /// The base, ours and theirs to merge.
    pub(super) fn catalogs(&self) -> (&Catalog, &Arc<Catalog>, &Arc<Catalog>) {
        (
            &self.base.in_definitions,
            &self.ours.in_definitions,
            &self.theirs.in_definitions,
        )
    }

    /// The sides as if all renames had come first. Their definitions bind, and no name is stale.
    pub(super) fn renamed_sides(&self, own: &Side<'_>, other: &Side<'_>) -> [Side<'_>; 2] {
        let sides = [
            (&self.ours, own.changed.clone()),
            (&self.theirs, other.changed.clone()),
        ];
        sides.map(|(renamed, changed)| Side {
            base: &self.base.whole,
            catalog: &renamed.whole,
            changed,
        })
    }
}

impl Side<'_> {
    /// Whether its objects tolerate what [`Aligned::renamed_sides`] hides. `whole`: its side there.
    pub(super) fn survives_renames(
        &self,
        whole: &Side<'_>,
        other: &Side<'_>,
        mentioned: Mentioned<'_>,
    ) -> bool {
        let mut renamed = Renames::between(self.base, &[other.catalog.as_ref()]).renamed_objects();
        renamed.retain(|oid| {
            self.base
                .object(*oid)
                .is_some_and(|found| found.lock_id().is_some())
        });
        if whole.has_opened(&renamed, mentioned) {
            return false;
        }
        let is_dropped = |oid: Oid| self.base.object(oid).is_some() && other.catalog.object(oid).is_none();
        self.stored().all(|(old, new)| {
            let is_placed = old.is_none_or(|old| old.schema() != new.schema());
            let is_stale =
                is_placed && is_dropped(new.schema()) || self.has_stale_columns(old, new, other.catalog);
            !is_stale
        })
    }

    /// Whether a statement has locked one of these relations to define an object. After waiting
    /// for a rename, it must look the name up again.
    fn has_opened(&self, relations: &BTreeSet<Oid>, mentioned: Mentioned<'_>) -> bool {
        self.stored().any(|(old, new)| {
            relations.iter().any(|&oid| {
                let query = |object: &Object| object.any_view().map(|view| view.query.clone());
                opens(new, oid) && old.is_none_or(|old| !opens(old, oid) || query(old) != query(new))
                    || queries(self.base, new, oid) && needs(self.catalog, new, mentioned).contains(&oid)
            })
        })
    }

    /// Whether a table has taken the attributes of a type, which `altered` names in another way.
    fn has_stale_columns(&self, old: Option<&Object>, new: &Object, altered: &Catalog) -> bool {
        let type_of = |object: &Object| object.as_table()?.of_type?.defining_object();
        let taken = type_of(new).filter(|ty| old.and_then(type_of) != Some(*ty));
        let versions = taken.and_then(|ty| self.base.object(ty).zip(altered.object(ty)));
        versions.is_some_and(|(old, new)| {
            old.columns()
                .zip(new.columns())
                .any(|(old, new)| old.name != new.name)
        })
    }
}

/// Whether one side has dropped a relation whose change by the other is of no consequence. DROP
/// does not lock the descriptor against the renames of objects and roles, which write it.
pub(super) fn is_merely_dropped(oid: Oid, catalogs: [&Catalog; 3]) -> bool {
    match catalogs.map(|catalog| catalog.object(oid)) {
        // Ours has renamed something and renamed it back.
        [Some(base), Some(ours), None] => base.lock_id().is_some() && ours == base,
        // Any change that matters has also written the table's version, which is a conflict.
        [Some(base), None, Some(theirs)] => base.as_table().is_some() && theirs.lock_id() == base.lock_id(),
        _ => false,
    }
}
