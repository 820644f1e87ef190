//! Decides whether the schema changes of two transactions commute, and combines them.
//!
//! ```text
//!        ┌─ ours     the catalog of an open transaction ─┐
//! base ──┤                                               ├── merged
//!        └─ theirs   what others have committed since ───┘
//! ```
//!
//! They commute unless
//! - both change one object, or the record of the database, except as `combine` allows;
//! - both take one name or OID;
//! - an object that one of them stores needs another, which the other has dropped or altered in a
//!   way that matters to it;
//! - one of them creates a cast that would change a definition which the other stores;
//! - ours has changed all objects of a group, to which theirs adds one;
//! - ours has created an object with outdated default privileges, as `lacks_defaults` decides;
//! - one of them changes a partition, and the other the bounds or constraints above it;
//! - one of them makes a table unlogged, which the other adds to a publication;
//! - one of them changes a row filter or a column list, and the other what it relies on.
//!
//! Only descriptors are compared. Conflicts about rows are left to the store.

mod aligned;
mod fields;
mod locks;
mod needs;
mod objects;
mod partitions;
mod records;
mod renamed_roles;
mod tables;
#[cfg(test)]
mod tests;
mod unaffected;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_sql_types::Oid;

use self::aligned::{Aligned, is_merely_dropped};
pub use self::locks::ObjectLocks;
use self::needs::{needs, passes_domain_change, still_serves};
pub use self::objects::is_defined_alike;
use self::objects::{combine, may_have_stale_default};
pub use self::records::merge_roles;
use self::unaffected::is_unaffected;
use super::conversions::needs_further_cast;
use super::owned::Owned;
use super::terms::Term;
use super::{Catalog, FIRST_AHEAD, Object, PG_CATALOG, Rewrite, Table};

/// Finds the objects and extensions that the SQL in a descriptor names, which takes a binder.
pub type Mentioned<'a> = &'a dyn Fn(&Arc<Catalog>, &Object) -> Vec<Oid>;

/// A group of objects that a statement has changed as a whole.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Survey {
    /// Those in a schema: `ON ALL TABLES IN SCHEMA`.
    Schema(Oid),
    /// Those that name a role: DROP OWNED and REASSIGN OWNED.
    Owned(String),
    /// The same for a role that is dropped, so that none may be missed.
    Role(String),
    /// The same for the old name of a role.
    RenamedRole(String),
}

impl Survey {
    fn includes(&self, object: &Object) -> bool {
        match self {
            Self::Schema(schema) => object.schema() == *schema && object.as_schema().is_none(),
            Self::Owned(role) | Self::Role(role) | Self::RenamedRole(role) => object.names(role),
        }
    }
}

/// What only one object can have.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Claim<'a> {
    Schema(&'a str),
    Extension(&'a str),
    Publication(&'a str),
    /// Of a relation or type in a schema. Tables and views are both.
    Name(Oid, &'a str),
    Collation(Oid, &'a str),
    /// With the types of the inputs.
    Routine(Oid, &'a str, Vec<Oid>),
    Number(u32),
}

impl Claim<'_> {
    fn is_taken(&self, catalog: &Catalog) -> bool {
        let term = match *self {
            Self::Name(schema, name) => {
                return catalog
                    .relation_in(schema, name)
                    .or(catalog.type_in(schema, name))
                    .is_some();
            }
            Self::Publication(_) => {
                return catalog
                    .object(PG_CATALOG)
                    .is_some_and(|holder| claims(holder).contains(self));
            }
            Self::Schema(name) => Term::Schema(name.to_owned()),
            Self::Extension(name) => Term::Extension(name.to_owned()),
            Self::Collation(schema, name) => Term::Collation(name.to_owned(), schema),
            Self::Routine(_, name, _) => Term::Routine(name.to_owned()),
            Self::Number(number) => Term::Number(number),
        };
        catalog.find(term).any(|object| claims(object).contains(self))
    }
}

fn claims(object: &Object) -> Vec<Claim<'_>> {
    let mut all: Vec<_> = object.numbers().into_iter().map(Claim::Number).collect();
    if let Object::Schema(schema) = object {
        all.push(Claim::Schema(&schema.name));
        let publications = schema.publications.iter();
        all.extend(publications.map(|found| Claim::Publication(&found.name)));
        all.extend(
            schema
                .extensions
                .iter()
                .map(|found| Claim::Extension(&found.name)),
        );
        return all;
    }
    if let Object::Routine(routine) = object {
        let mut types = routine.input_types();
        types.extend(routine.as_cast().map(|_| routine.result));
        all.push(Claim::Routine(routine.schema, &routine.name, types));
        return all;
    }
    if let Object::Collation(collation) = object {
        all.push(Claim::Collation(collation.schema, &collation.name));
        return all;
    }
    all.push(Claim::Name(object.schema(), object.name()));
    let range = object.as_type().and_then(|found| found.multirange());
    all.extend(range.map(|(schema, name)| Claim::Name(schema, name)));
    if let Object::Table(table) = object {
        let named = table.shown_indexes();
        all.extend(named.map(|index| Claim::Name(table.schema, &index.name)));
    }
    all
}

fn are_distinct<T: Ord>(mut items: impl Iterator<Item = T>) -> bool {
    let mut seen = BTreeSet::new();
    items.all(|item| seen.insert(item))
}

/// The changes that lead from `base` to `catalog`.
struct Side<'a> {
    base: &'a Catalog,
    catalog: &'a Arc<Catalog>,
    /// The objects that were created, altered or dropped.
    changed: BTreeSet<Oid>,
}

impl<'a> Side<'a> {
    fn new(
        base: &'a Catalog,
        catalog: &'a Arc<Catalog>,
        is_same: fn(&Arc<Object>, &Arc<Object>) -> bool,
    ) -> Self {
        let mut changed = catalog.differences(base);
        changed.retain(|oid| {
            let versions = base.object(*oid).zip(catalog.object(*oid));
            versions.is_none_or(|(old, new)| !is_same(old, new))
        });
        Self {
            base,
            catalog,
            changed,
        }
    }

    /// The objects that were created or altered, each with its former descriptor.
    fn stored(&self) -> impl Iterator<Item = (Option<&'a Object>, &'a Object)> {
        let (base, catalog) = (self.base, self.catalog);
        let versions = move |oid: &Oid| Some((base.object(*oid).map(Arc::as_ref), &**catalog.object(*oid)?));
        self.changed.iter().filter_map(versions)
    }

    /// Those of them that may need something else than before.
    fn redefined(&self) -> impl Iterator<Item = &'a Object> {
        let differs = |old: &Object, new: &Object| {
            !is_defined_alike(old, new) || needs_further_cast(old.conversions(), new.conversions())
        };
        self.stored()
            .filter(move |(old, new)| old.is_none_or(|old| differs(old, new)))
            .map(|(_, new)| new)
    }

    fn new_claims(&self) -> BTreeSet<Claim<'a>> {
        let mut all = BTreeSet::new();
        for (old, new) in self.stored() {
            let held = old.map(claims).unwrap_or_default();
            all.extend(claims(new).into_iter().filter(|claim| !held.contains(claim)));
        }
        all
    }

    /// Whether the objects that this side has stored still have what they need after the other.
    fn survives(&self, other: &Side<'_>, mentioned: Mentioned<'_>, combines: bool) -> bool {
        if !self.ignores_new_casts(other, mentioned) {
            return false;
        }
        // Binding definitions is the expensive part, and other new objects break nothing.
        if other.changed.iter().all(|oid| self.base.object(*oid).is_none()) {
            return true;
        }
        self.redefined().all(|object| {
            let needed = needs(self.catalog, object, mentioned);
            let mut affected = needed.intersection(&other.changed);
            affected.all(|oid| {
                still_serves(object, *oid, self.base, other.catalog)
                    || combines && is_unaffected(object, *oid, self, other.catalog, mentioned)
                    || combines && passes_domain_change(object, *oid, self.base, other.catalog)
            })
        })
    }

    /// Whether the definitions that this side has stored keep their meaning beside the other's new
    /// casts, whose statements could not check them.
    fn ignores_new_casts(&self, other: &Side<'_>, mentioned: Mentioned<'_>) -> bool {
        let created = || {
            other
                .stored()
                .filter(|(old, _)| old.is_none())
                .map(|(_, new)| new)
        };
        if !created().any(|new| new.as_routine().is_some_and(|found| found.as_cast().is_some())) {
            return true;
        }
        let mut both = Catalog::clone(self.catalog);
        // The function of a cast may be new too.
        for new in created().filter(|new| new.as_routine().is_some()) {
            both.insert(new.clone());
        }
        let both = Arc::new(both);
        self.redefined()
            .all(|object| mentioned(self.catalog, object) == mentioned(&both, object))
    }

    /// Whether the other side has added an object to a group of which this one has changed all.
    /// `combines`: as in PostgreSQL, `ON ALL` and `OWNED` mean only what their statement has seen.
    fn has_missed(&self, other: &Side<'_>, combines: bool) -> bool {
        let counts =
            |survey: &&Survey| !combines || matches!(survey, Survey::Role(_) | Survey::RenamedRole(_));
        self.catalog.surveys.iter().filter(counts).any(|survey| {
            let mut stored = other.stored();
            stored.any(|(old, new)| survey.includes(new) && old.is_none_or(|old| !survey.includes(old)))
        })
    }

    /// Whether the other side has changed the default privileges for an object of this one.
    /// With `combines`, only what may be the rename of a grantee counts, so that a replay follows
    /// it. The commit itself refuses a name whose role is gone.
    fn lacks_defaults(&self, other: &Side<'_>, combines: bool) -> bool {
        let differs = |schema: Oid, object: &Object| {
            let [old, new] = [self.base, &**other.catalog]
                .map(|catalog| Some(&catalog.object(schema)?.as_schema()?.default_grants));
            let Some((old, new)) = old.zip(new).filter(|_| combines) else {
                return old != new;
            };
            let is_known = |role: &str| old.iter().any(|default| default.granted.to == role);
            new.iter().any(|default| !is_known(&default.granted.to))
                && old
                    .iter()
                    .any(|default| object.names(&default.granted.to) && !new.contains(default))
        };
        let mut created = self.stored().filter(|(old, _)| old.is_none());
        created.any(|(_, object)| differs(PG_CATALOG, object) || differs(object.schema(), object))
    }

    /// Whether this side has changed the row filters or column lists of a publication, and the
    /// other one the members or the option that could void them.
    fn has_voided_selection(&self, other: &Side<'_>) -> bool {
        self.base.publications().iter().any(|old| {
            let mut own = self.catalog.publications().iter();
            let mut others = other.catalog.publications().iter();
            own.any(|new| new.oid == old.oid && new.selections != old.selections)
                && others.any(|new| {
                    new.oid == old.oid && (new.members != old.members || new.is_via_root != old.is_via_root)
                })
        })
    }

    /// Whether this side has made a table unlogged that the other one has added to a publication,
    /// or has changed a column that the other one has put into a row filter or a column list.
    fn has_unfit_member(&self, other: &Side<'_>) -> bool {
        let mut tables = self.stored().filter_map(|(_, new)| new.as_table());
        tables.any(|table| {
            let mut of_table = other
                .catalog
                .publications()
                .iter()
                .filter(|found| found.has(table.oid));
            of_table.any(|new| {
                let old = self.base.publications().iter().find(|old| old.oid == new.oid);
                let is_new =
                    |selection: &&_| old.and_then(|old| old.selection(table.oid)) != Some(*selection);
                table.is_unlogged && !old.is_some_and(|old| old.has(table.oid))
                    || new
                        .selection(table.oid)
                        .filter(is_new)
                        .is_some_and(|it| !it.fits(table))
            })
        })
    }
}

/// `theirs` with the changes from `base` to `ours`, if they commute. Its version is the next one,
/// and the objects that `ours` has not touched are shared with `theirs`.
/// `combines`: both may have changed one object, which the caller stores again.
pub fn merge(
    base: &Catalog,
    ours: &Arc<Catalog>,
    theirs: &Arc<Catalog>,
    mentioned: Mentioned<'_>,
    combines: bool,
) -> Option<Catalog> {
    merge_renamed(base, ours, theirs, mentioned, combines, None)
}

/// [`merge`]. With `rewrite`, the definitions of each side follow the renames of the other, and
/// the caller stores those again too.
pub fn merge_renamed(
    base: &Catalog,
    ours: &Arc<Catalog>,
    theirs: &Arc<Catalog>,
    mentioned: Mentioned<'_>,
    combines: bool,
    rewrite: Option<Rewrite>,
) -> Option<Catalog> {
    let (covered, still_covered) = (&base.overlay.covered, &ours.overlay.covered);
    // A change from before the overlay has none of its privileges, so it can be combined.
    let is_mixed = |oid: &Oid| covered.contains_key(oid) && !(combines && still_covered.contains_key(oid));
    let stored = [base, ours].map(Catalog::without_overlay);
    let base = stored[0].as_deref().unwrap_or(base);
    let ours = stored[1].as_ref().unwrap_or(ours);
    let written = ours.differences(base);
    let with_roles = renamed_roles::align(base, ours, theirs, combines);
    let (base, ours, theirs) = match &with_roles {
        Some([base, ours, theirs]) => (&**base, ours, theirs),
        None => (base, ours, theirs),
    };
    let aligned = rewrite.and_then(|rewrite| Aligned::of(base, ours, theirs, rewrite));
    let (base, ours, theirs) = aligned.as_ref().map_or((base, ours, theirs), Aligned::catalogs);
    // What ours has changed and changed back is written all the same. Theirs may be reloaded.
    let own = Side::new(base, ours, Arc::ptr_eq);
    let other = Side::new(base, theirs, |old, new| Arc::ptr_eq(old, new) || old == new);
    let renamed = aligned
        .as_ref()
        .map(|aligned| aligned.renamed_sides(&own, &other));
    let [own_renamed, other_renamed] = renamed.as_ref().map_or([&own, &other], |sides| sides.each_ref());
    let database = match theirs.database == base.database {
        _ if ours.database == base.database => None,
        true => Some(ours.database.clone()),
        false => Some(
            base.database
                .merged(&ours.database, &theirs.database)
                .filter(|_| combines)?,
        ),
    };
    let commutes = (combines || own.changed.is_disjoint(&other.changed))
        && !own.changed.iter().any(is_mixed)
        && own.new_claims().is_disjoint(&other.new_claims())
        && !own.has_missed(&other, combines)
        && !own.lacks_defaults(&other, combines)
        && !own.has_unfit_member(&other)
        && !other.has_unfit_member(&own)
        && !own.has_voided_selection(&other)
        && !other.has_voided_selection(&own)
        && !own.misses_ancestors(&other)
        && !other.misses_ancestors(&own)
        && (aligned.is_none()
            || own.survives_renames(own_renamed, &other, mentioned)
                && other.survives_renames(other_renamed, &own, mentioned))
        && own_renamed.survives(other_renamed, mentioned, combines)
        && other_renamed.survives(own_renamed, mentioned, combines);
    if !commutes {
        return None;
    }
    let mut merged = (**theirs).clone();
    merged.version += 1;
    merged.surveys.clone_from(&ours.surveys);
    if let Some(database) = database {
        merged.set_database(database);
    }
    for oid in &own.changed {
        match ours.object(*oid) {
            _ if rewrite.is_some() && is_merely_dropped(*oid, [base, ours, theirs]) => {
                drop(merged.remove(*oid))
            }
            _ if other.changed.contains(oid) => {
                let (old, altered, committed) =
                    (base.object(*oid)?, ours.object(*oid)?, theirs.object(*oid)?);
                if aligned.is_none() && may_have_stale_default(old, altered, committed) {
                    return None;
                }
                let combined = combine(old, altered, committed)?;
                // Theirs may have granted to a role that ours has removed from the object.
                if ours
                    .surveys
                    .iter()
                    .filter(|survey| !matches!(survey, Survey::Owned(_)))
                    .any(|survey| survey.includes(&combined) && !survey.includes(altered))
                {
                    return None;
                }
                merged.insert(combined);
            }
            // A schema is told the owner of the database, which may have changed.
            Some(object) => merged.insert((**object).clone()),
            None => drop(merged.remove(*oid)),
        }
    }
    // A follower remains a difference, by which the commit finds what ALTER DOMAIN has validated.
    for follower in written
        .difference(&own.changed)
        .filter_map(|oid| theirs.object(*oid))
    {
        merged.insert((**follower).clone());
    }
    Some(merged)
}

/// Whether `base` has all that an object of `latest` needs, with the same meaning. A new policy
/// may rely on the new body of a routine, so the same parameters are not enough.
pub(super) fn is_served_by(
    base: &Catalog,
    latest: &Arc<Catalog>,
    object: &Object,
    mentioned: Mentioned<'_>,
) -> bool {
    let mut needed = needs(latest, object, mentioned).into_iter();
    needed.all(|oid| {
        let versions = base.object(oid).zip(latest.object(oid));
        still_serves(object, oid, latest, base)
            && versions.is_some_and(|(old, new)| old.as_routine().is_none() || is_defined_alike(old, new))
    })
}

/// The objects of `latest` that `base` lacks, as far as they fit into it and into all of `derived`:
/// their names are free, what they need is there or among them, and tables have their publications.
/// A partition tree fits only as a whole.
pub fn created_since(
    base: &Catalog,
    derived: &[&Catalog],
    latest: &Arc<Catalog>,
    mentioned: Mentioned<'_>,
) -> Vec<Arc<Object>> {
    let is_new = |oid: Oid| base.object(oid).is_none();
    let mut fitting: BTreeMap<Oid, (&Arc<Object>, BTreeSet<Oid>)> = latest
        .differing(base)
        .filter(|object| is_new(object.oid()))
        // An old snapshot could see some batches of a bulk load, which were committed early.
        .filter(|object| object.as_table().is_none_or(|table| table.storage < FIRST_AHEAD))
        .map(|object| (object.oid(), (object, needs(latest, object, mentioned))))
        .collect();
    for catalog in std::iter::once(base).chain(derived.iter().copied()) {
        fitting.retain(|_, (object, needed)| {
            let is_served = |oid: &Oid| is_new(*oid) || still_serves(object, *oid, latest, catalog);
            let is_published_alike = |table: &Table| latest.publishes_like(catalog, table);
            object.as_table().is_none_or(is_published_alike)
                && needed.iter().all(is_served)
                && claims(object).iter().all(|claim| !claim.is_taken(catalog))
        });
    }
    loop {
        let present: BTreeSet<Oid> = fitting.keys().copied().collect();
        fitting.retain(|own, (_, needed)| {
            needed.iter().all(|oid| !is_new(*oid) || present.contains(oid))
                && (partitions::relatives(latest, *own).iter()).all(|oid| present.contains(oid))
        });
        if fitting.len() == present.len() {
            return fitting.into_values().map(|(object, _)| object.clone()).collect();
        }
    }
}
