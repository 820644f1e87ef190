//! The locks on names, objects and dependencies that order the changes which do not commute.
//! They only decide who waits: if one is lost, [`merge`](super::merge) still finds the conflict.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_types::Oid;
use meridian_types::LockMode;

use super::needs::{is_type_or_routine, needs_with, type_objects};
use super::{Claim, Mentioned, Side};
use crate::catalog::owned::Owned;
use crate::catalog::{Catalog, Column, Object, PG_CATALOG, Renames, Rewrite, keys};

/// What a statement locks besides the tables and views that it changes.
#[derive(Default)]
pub struct ObjectLocks {
    /// ACCESS SHARE on what it alters, ROW SHARE on a new dependency, and ACCESS EXCLUSIVE on what
    /// it drops. EXCLUSIVE on a schema or sequence that it renames, unless merges follow renames.
    /// SHARE on a composite type whose values get other fields, and ROW EXCLUSIVE on one whose
    /// values it gives a new place.
    pub modes: BTreeMap<Oid, LockMode>,
    /// ACCESS SHARE on a relation that it needs without opening it, and ACCESS EXCLUSIVE on one
    /// that it drops.
    pub relations: BTreeMap<Oid, LockMode>,
    /// The extensions that it newly uses or drops, by name.
    pub extensions: BTreeMap<String, LockMode>,
    /// The keys of the names that it takes.
    pub names: BTreeSet<Bytes>,
}

impl ObjectLocks {
    /// Those of the statement that has turned `before` into `after`. Temporary objects need none.
    /// `rewrite`: as for [`merge_renamed`](super::merge_renamed). With it, followers need none.
    pub fn of(
        before: &Arc<Catalog>,
        after: &Arc<Catalog>,
        mentioned: Mentioned<'_>,
        rewrite: Option<Rewrite>,
    ) -> Self {
        let mut side = Side::new(before, after, Arc::ptr_eq);
        if let Some(rewrite) = rewrite
            && let Some(renamed) = Renames::between(before, &[after.as_ref()]).apply(before, rewrite)
        {
            side.changed
                .retain(|oid| renamed.in_definitions.object(*oid) != after.object(*oid));
        }
        side.changed
            .retain(|oid| !is_temporary(before, *oid) && !is_temporary(after, *oid));
        let mut locks = Self {
            names: side.new_claims().iter().filter_map(name_key).collect(),
            ..Self::default()
        };
        for new in side.redefined() {
            let (old, named) = (before.object(new.oid()), mentioned(after, new));
            let known = old.map(|old| mentioned(before, old)).unwrap_or_default();
            locks.add_used_extensions(before, &named, &known);
            let known = old.map(|old| needs_with(before, old, known)).unwrap_or_default();
            for oid in needs_with(after, new, named) {
                let is_relation = after.object(oid).is_some_and(|needed| needed.lock_id().is_some());
                // The texts that a rename rewrites in other objects are no new queries.
                let is_queried = is_relation && side.changed.len() == 1 && queries(before, new, oid);
                if is_queried
                    || oid != PG_CATALOG && !known.contains(&oid) && (!is_relation || opens(new, oid))
                {
                    locks.raise(oid, LockMode::RowShare);
                } else if is_relation && !known.contains(&oid) {
                    locks.relations.insert(oid, LockMode::AccessShare);
                }
            }
            locks.add_held_composites(before, after, new);
        }
        if side.changed.contains(&PG_CATALOG) {
            locks.add_published_schemas(before, after);
        }
        for old in side.changed.iter().filter_map(|oid| before.object(*oid)) {
            locks.add_dropped(old, after);
        }
        let changed = side.changed.iter().filter_map(|oid| before.object(*oid));
        for old in changed.filter(|old| old.lock_id().is_none()) {
            if let Some(mode) = mode_of_change(old, after, rewrite.is_some()) {
                locks.raise(old.oid(), mode);
            }
        }
        locks
    }

    fn raise(&mut self, oid: Oid, mode: LockMode) {
        let known = self.modes.entry(oid).or_insert(mode);
        *known = mode.max(*known);
    }

    /// The composite types of which the values in an object have come to consist.
    fn add_held_composites(&mut self, before: &Catalog, after: &Catalog, new: &Object) {
        let known = before
            .object(new.oid())
            .map(|old| type_objects(before, old))
            .unwrap_or_default();
        for oid in type_objects(after, new) {
            let composite = after.user_type(oid).and_then(|found| found.as_composite());
            if composite.is_some() && !known.contains(&oid) {
                self.raise(oid, LockMode::RowExclusive);
            }
        }
    }

    /// The extensions among what an object mentions now, but did not mention before.
    fn add_used_extensions(&mut self, before: &Catalog, named: &[Oid], known: &[Oid]) {
        for oid in named.iter().filter(|oid| !known.contains(oid)) {
            let installed = before.holders(*oid).flat_map(Owned::extensions);
            for extension in installed.filter(|found| found.oid == *oid) {
                self.extensions.insert(extension.name.clone(), LockMode::RowShare);
            }
        }
    }

    /// The schemas that join or leave a publication.
    fn add_published_schemas(&mut self, before: &Catalog, after: &Catalog) {
        for new in after.publications() {
            let old = before.publications().iter().find(|old| old.oid == new.oid);
            for (member, _) in new
                .members
                .iter()
                .chain(old.into_iter().flat_map(|old| &old.members))
            {
                if new.has(*member) != old.is_some_and(|old| old.has(*member))
                    && after
                        .object(*member)
                        .is_some_and(|found| found.as_schema().is_some())
                {
                    self.modes.entry(*member).or_insert(LockMode::AccessShare);
                }
            }
        }
    }

    fn add_dropped(&mut self, old: &Object, after: &Catalog) {
        if old.lock_id().is_some() && after.object(old.oid()).is_none() {
            self.relations.insert(old.oid(), LockMode::AccessExclusive);
        }
        for extension in old.as_schema().into_iter().flat_map(|schema| &schema.extensions) {
            if after.extension(&extension.name).is_none() {
                self.extensions
                    .insert(extension.name.clone(), LockMode::AccessExclusive);
            }
        }
    }
}

fn is_temporary(catalog: &Catalog, oid: Oid) -> bool {
    catalog
        .object(oid)
        .is_some_and(|object| catalog.is_temporary_schema(object.schema()))
}

/// Whether PostgreSQL is sure to lock a relation to define an object. It does not for a `regclass`
/// constant, or for a row type in a signature.
pub(super) fn opens(object: &Object, relation: Oid) -> bool {
    let owner = object.as_sequence().and_then(|sequence| sequence.owned_by);
    owner.is_some_and(|(table, _)| table == relation)
        || object
            .any_view()
            .is_some_and(|view| view.uses.contains(&relation))
}

/// Whether a view, a policy or the body of a routine has got a query that names a needed relation.
pub(super) fn queries(before: &Catalog, new: &Object, relation: Oid) -> bool {
    let Some(relation) = before.object(relation) else {
        return false;
    };
    let old = before.object(new.oid());
    let is_renamed = old.is_some_and(|old| {
        (old.name(), old.schema()) != (new.name(), new.schema())
            || old
                .columns()
                .zip(new.columns())
                .any(|(old, new)| old.name != new.name)
    });
    let texts: Vec<&String> = match new {
        _ if is_renamed => return false,
        Object::Table(table) => table.row_security.conditions().collect(),
        Object::View(_) | Object::Routine(_) => new.definitions(),
        Object::Schema(_)
        | Object::Sequence(_)
        | Object::Enum(_)
        | Object::Type(_)
        | Object::Collation(_) => return false,
    };
    let known = old.map(|old| old.definitions()).unwrap_or_default();
    texts.into_iter().any(|text| {
        !known.contains(&text) && !text.contains("regclass") && before.may_be_named_in(text, relation)
    })
}

fn mode_of_change(old: &Object, after: &Catalog, follows_renames: bool) -> Option<LockMode> {
    let generation = |object: &Object| object.as_sequence().map(|sequence| sequence.generation);
    let field = |column: &Column| (column.id, column.declared());
    match after.object(old.oid()).map(Arc::as_ref) {
        None => Some(LockMode::AccessExclusive),
        // Such a change rewrites or refuses all stored values, so it must know every holder.
        Some(new) if old.columns().map(field).ne(new.columns().map(field)) => Some(LockMode::Share),
        // A new dependent that waited for a rename would no longer find the name.
        Some(new) if is_type_or_routine(new) => Some(LockMode::AccessShare),
        Some(new) if !follows_renames && (old.name(), old.schema()) != (new.name(), new.schema()) => {
            Some(LockMode::Exclusive)
        }
        // A new generation waits for the sequence's users first, who may drop it meanwhile.
        Some(new) if generation(old) != generation(new) => None,
        Some(_) => Some(LockMode::AccessShare),
    }
}

fn name_key(claim: &Claim<'_>) -> Option<Bytes> {
    Some(match claim {
        Claim::Schema(name) => keys::object_name(b's', name, &[]),
        Claim::Extension(name) => keys::object_name(b'e', name, &[]),
        Claim::Publication(name) => keys::object_name(b'p', name, &[]),
        Claim::Collation(schema, name) => keys::object_name(b'c', name, &[*schema]),
        Claim::Name(schema, name) => keys::relation_name(*schema, name),
        Claim::Routine(schema, name, inputs) => keys::object_name(
            b'r',
            name,
            &[std::slice::from_ref(schema), inputs.as_slice()].concat(),
        ),
        Claim::Number(_) => return None,
    })
}
