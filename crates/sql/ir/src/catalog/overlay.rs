//! Lays the privileges of the newest catalog over the catalog of an older snapshot.
//!
//! The definitions of tables must be those of the snapshot, whose rows they describe. Owners,
//! access control lists and policies must be the newest. So the descriptors are combined, and every
//! check finds the newest privileges without knowing of this module.
//!
//! New privileges may presume a new definition: a policy names a new column, or a view is granted
//! after it has lost one. Such an object is *outdated*, and statements that use it need a newer
//! snapshot. So is a dropped one, whose last privileges are unknown.
//!
//! Invariant: a combined descriptor is never committed. [`super::merge()`] removes the overlay, and
//! refuses a transaction that has changed an object under it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_sql_types::error::Refusal;
use meridian_sql_types::roles::{READ_ALL_DATA, Roles};
use meridian_sql_types::{Oid, SqlResult};

use super::merge::is_served_by;
use super::{Catalog, Database, Mentioned, Object, Routine, Table};
use crate::privileges::owns;

/// What the newest privileges have changed in a catalog.
#[derive(Clone, Debug, Default)]
pub(super) struct Overlay {
    /// The descriptors of the snapshot that combined ones stand in for.
    pub(super) covered: BTreeMap<Oid, Arc<Object>>,
    /// The record of the database in the snapshot, if that is covered.
    pub(super) database: Option<Box<Database>>,
    pub(super) outdated: BTreeSet<Oid>,
    /// Whether the catalog has privileges or objects of a later version than its own.
    pub(super) is_mixed: bool,
}

/// The privileges that the catalogs of a transaction lack.
pub struct NewPrivileges<'a> {
    /// The committed catalog of the snapshot, with its overlay so far.
    base: &'a Catalog,
    combined: Vec<Arc<Object>>,
    outdated: BTreeSet<Oid>,
    database: Option<&'a Database>,
}

impl<'a> NewPrivileges<'a> {
    /// Those of `newest` that `base` lacks, if there are any.
    pub fn between(base: &'a Catalog, newest: &'a Arc<Catalog>, mentioned: Mentioned<'_>) -> Option<Self> {
        let mut found = Self {
            base,
            combined: Vec::new(),
            outdated: BTreeSet::new(),
            database: Some(&newest.database).filter(|new| !protects_database_alike(&base.database, new)),
        };
        for old in base
            .differing(newest)
            .filter(|old| !base.is_temporary_schema(old.schema()))
        {
            match newest.object(old.oid()) {
                Some(new) if protects_alike(old, new) => {}
                Some(new) => {
                    found.combined.push(Arc::new(combine(old, new)));
                    if !fits(old, new, || is_served_by(base, newest, new, mentioned)) {
                        found.outdated.insert(old.oid());
                    }
                }
                None => found.outdated.extend(gives_rows(old).then(|| old.oid())),
            }
        }
        found.outdated.retain(|oid| !base.overlay.outdated.contains(oid));
        let is_empty = found.combined.is_empty() && found.outdated.is_empty() && found.database.is_none();
        (!is_empty).then_some(found)
    }

    /// Lays them over the base, or over a catalog that the transaction has derived from it.
    pub fn over(&self, catalog: &Catalog) -> Catalog {
        let mut catalog = catalog.clone();
        catalog.overlay.is_mixed = true;
        catalog.overlay.outdated.extend(&self.outdated);
        for combined in &self.combined {
            let oid = combined.oid();
            let Some(own) = catalog.object(oid).cloned() else {
                continue;
            };
            if self.base.object(oid) == Some(&own) {
                catalog.exchange(combined.clone());
            } else {
                // Only a merge or a replay puts the transaction's own change after the other one.
                catalog.exchange(Arc::new(combine(&own, combined)));
                catalog.overlay.outdated.insert(oid);
            }
            // What it has changed under an earlier overlay is combined, and must stay uncovered.
            if !self.base.overlay.covered.contains_key(&oid) {
                catalog.overlay.covered.entry(oid).or_insert(own);
            }
        }
        if let Some(new) = self.database {
            let own = &mut catalog.database;
            catalog
                .overlay
                .database
                .get_or_insert_with(|| Box::new(own.clone()));
            own.owner.clone_from(&new.owner);
            own.acl.clone_from(&new.acl);
        }
        catalog
    }
}

impl Catalog {
    /// Whether a later catalog has other privileges for the database or a permanent object of both.
    pub fn privileges_differ(&self, later: &Self) -> bool {
        let differs = |old: &Arc<Object>| {
            later
                .object(old.oid())
                .is_some_and(|new| !protects_alike(old, new))
                && !self.is_temporary_schema(old.schema())
        };
        !protects_database_alike(&self.database, &later.database) || self.differing(later).any(differs)
    }

    /// The catalog with the privileges of its snapshot. `None`: it has no others.
    pub fn without_overlay(&self) -> Option<Arc<Self>> {
        if self.overlay.covered.is_empty() && self.overlay.database.is_none() {
            return None;
        }
        let mut catalog = self.clone();
        let overlay = std::mem::take(&mut catalog.overlay);
        overlay
            .covered
            .into_values()
            .for_each(|object| catalog.exchange(object));
        if let Some(database) = overlay.database {
            catalog.database = *database;
        }
        Some(Arc::new(catalog))
    }

    /// Takes over the version and the temporary objects of `exact`, which has the same permanent
    /// ones, and keeps its overlay.
    pub fn with_temporary_objects_of(&self, exact: Arc<Self>) -> Arc<Self> {
        if !self.overlay.is_mixed {
            return exact;
        }
        let mut catalog = self.clone();
        for oid in self.differences(&exact) {
            if self.permanent_object(oid).is_none() && exact.permanent_object(oid).is_none() {
                catalog.contents.set(oid, exact.object(oid).cloned());
            }
        }
        catalog.version = exact.version;
        Arc::new(catalog)
    }

    /// Refuses an outdated object, unless the user reads all of it whatever was granted.
    pub fn require_current(&self, object: &Object, roles: &Roles, user: &str) -> SqlResult<()> {
        let reads_all = || {
            let has_policies = object
                .as_table()
                .is_some_and(|table| table.has_policies_for(roles, user));
            let is_reader = object.as_routine().is_none() && roles.has(user, READ_ALL_DATA);
            (owns(roles, user, object) || is_reader) && !has_policies
        };
        if !self.overlay.outdated.contains(&object.oid()) || reads_all() {
            return Ok(());
        }
        let what = "could not serialize access due to concurrent update (OC001)";
        Err(Refusal::Outdated.with_message(what).detail(format!(
            "Another transaction has dropped {} {}, or changed both its definition and its privileges.",
            object.kind(),
            object.name()
        )))
    }

    /// Replaces a descriptor, and leaves the overlay as it is.
    fn exchange(&mut self, object: Arc<Object>) {
        self.contents.set(object.oid(), Some(object));
    }
}

/// Whether a user can get at rows through the privileges for an object.
fn gives_rows(object: &Object) -> bool {
    match object {
        Object::Table(_) | Object::View(_) => true,
        Object::Routine(routine) => routine.is_security_definer,
        Object::Schema(_)
        | Object::Sequence(_)
        | Object::Enum(_)
        | Object::Type(_)
        | Object::Collation(_) => false,
    }
}

fn protects_database_alike(old: &Database, new: &Database) -> bool {
    old.owner == new.owner && old.acl == new.acl
}

/// Whether two versions of an object allow the same to everyone.
fn protects_alike(old: &Object, new: &Object) -> bool {
    if std::ptr::eq(old, new) {
        return true;
    }
    let [old_columns, new_columns] = [old, new].map(|object| {
        let granted = object.columns().filter(|column| !column.acl.is_empty());
        granted.map(|column| (column.id, &column.acl))
    });
    old.owner() == new.owner()
        && old.acl() == new.acl()
        && old_columns.eq(new_columns)
        && match (old, new) {
            (Object::Table(old), Object::Table(new)) => old.row_security == new.row_security,
            (Object::View(old), Object::View(new)) => old.options == new.options,
            (Object::Routine(old), Object::Routine(new)) => {
                old.is_security_definer == new.is_security_definer && old.is_leakproof == new.is_leakproof
            }
            (Object::Schema(old), Object::Schema(new)) => {
                old.database_owner == new.database_owner && old.built_in_grants == new.built_in_grants
            }
            _ => true,
        }
}

/// The definition of `old` with the privileges of `new`.
fn combine(old: &Object, new: &Object) -> Object {
    let mut combined = old.clone();
    combined.set_owner(new.owner().to_owned());
    combined.acl_mut().clone_from(new.acl());
    for id in old.columns().map(|column| column.id) {
        if let Some(own) = combined.column_mut(id) {
            let column = new.columns().find(|column| column.id == id);
            own.acl = column.map(|column| column.acl.clone()).unwrap_or_default();
        }
    }
    match (&mut combined, new) {
        (Object::Table(own), Object::Table(new)) => own.row_security.clone_from(&new.row_security),
        (Object::View(own), Object::View(new)) => own.options.clone_from(&new.options),
        // An old body must not run with the privileges of a new owner.
        (Object::Routine(own), Object::Routine(new)) => {
            *own = Arc::new(Routine {
                schema: own.schema,
                name: own.name.clone(),
                ..(**new).clone()
            });
        }
        (Object::Schema(own), Object::Schema(new)) => {
            own.database_owner.clone_from(&new.database_owner);
            own.built_in_grants.clone_from(&new.built_in_grants);
        }
        _ => {}
    }
    combined
}

/// Whether the privileges of `new` mean the same for the definition of `old`. `is_served`: whether
/// the snapshot has the other objects that `new` names.
fn fits(old: &Object, new: &Object, is_served: impl Fn() -> bool) -> bool {
    match (old, new) {
        (Object::Table(old), Object::Table(new)) => {
            let is_known = |text: &String| old.row_security.conditions().any(|known| known == text);
            old.visible().all(|column| new.column(column.id).is_some())
                && (new.row_security.conditions().all(is_known) || binds_alike(old, new) && is_served())
        }
        (Object::View(old), Object::View(new)) => old.query == new.query,
        _ => true,
    }
}

/// Whether the names in a policy mean the same for two versions of its table.
fn binds_alike(old: &Table, new: &Table) -> bool {
    let [old_columns, new_columns] =
        [old, new].map(|table| table.visible().map(|column| (column.id, &column.name, column.ty)));
    old.name == new.name && old.schema == new.schema && old_columns.eq(new_columns)
}
