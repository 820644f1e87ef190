//! The dependencies of a descriptor, and which changes of those it tolerates.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_types::Oid;

use super::{Mentioned, is_defined_alike};
use crate::catalog::{Catalog, Column, DomainCheck, Index, Object, Table};

/// The other objects of its catalog that an object needs, and their schemas, because stored
/// definitions have qualified names.
pub(super) fn needs(catalog: &Arc<Catalog>, object: &Object, mentioned: Mentioned<'_>) -> BTreeSet<Oid> {
    needs_with(catalog, object, mentioned(catalog, object))
}

/// [`needs`] for a caller that has `all` that the object mentions.
pub(super) fn needs_with(catalog: &Catalog, object: &Object, mut all: Vec<Oid>) -> BTreeSet<Oid> {
    all.push(object.schema());
    all.extend(type_objects(catalog, object));
    all.extend(object.used_collations());
    match object {
        Object::Table(table) => {
            all.extend(table.foreign_keys.iter().map(|key| key.to));
            all.extend(table.materialized.iter().flat_map(|view| &view.uses));
            all.extend(catalog.sequences_of(table.oid).map(|sequence| sequence.oid));
        }
        Object::Routine(routine) => all.extend(routine.types().filter_map(|ty| catalog.type_holder(ty))),
        Object::View(view) => all.extend(&view.uses),
        Object::Sequence(sequence) => all.extend(sequence.owned_by.map(|(table, _)| table)),
        Object::Schema(_) | Object::Enum(_) | Object::Type(_) | Object::Collation(_) => {}
    }
    let found = all.into_iter().filter_map(|oid| catalog.object(oid));
    let with_schemas = found.flat_map(|needed| [needed.oid(), needed.schema()]);
    with_schemas.filter(|oid| *oid != object.oid()).collect()
}

/// The objects that define the types of which the values in an object consist.
pub(super) fn type_objects(catalog: &Catalog, object: &Object) -> Vec<Oid> {
    let nested = catalog.nested_types(object.used_types()).into_iter();
    nested.filter_map(|ty| catalog.type_holder(ty)).collect()
}

/// Columns, signatures and triggers hold these by OID, so only SQL text depends on their names.
pub(super) fn is_type_or_routine(object: &Object) -> bool {
    matches!(
        object,
        Object::Enum(_) | Object::Type(_) | Object::Routine(_) | Object::Collation(_)
    )
}

/// Whether `dependent`, which was defined with the object `needed` of the catalog `assumed`, is
/// just as valid with that of `actual`.
pub(super) fn still_serves(dependent: &Object, needed: Oid, assumed: &Catalog, actual: &Catalog) -> bool {
    let Some((old, new)) = assumed.object(needed).zip(actual.object(needed)) else {
        return false;
    };
    // The sequence of a column has the owner of its table.
    let follows_owner = dependent.as_sequence().is_some() && old.as_table().is_some();
    let has_stale_name = (old.name(), old.schema()) != (new.name(), new.schema())
        && (!is_type_or_routine(old) || assumed.may_name(dependent, old));
    if has_stale_name || follows_owner && old.owner() != new.owner() {
        return false;
    }
    // Values hold their fields by position, so even a further one matters.
    if !old.columns().map(shape).eq(new.columns().map(shape))
        && type_objects(assumed, dependent).contains(&needed)
    {
        return false;
    }
    match (&**old, &**new) {
        (Object::Schema(old), Object::Schema(new)) => old.extensions.iter().all(|old| {
            let mut kept = new.extensions.iter();
            kept.any(|new| new.oid == old.oid && new.version == old.version)
        }),
        // Replacing a routine does not look at its dependents, so only their arguments must stay.
        (Object::Routine(old), Object::Routine(new)) => {
            old.parameters.len() == new.parameters.len()
                && old.parameters.iter().zip(&new.parameters).all(|(old, new)| {
                    old.ty == new.ty
                        && old.mode == new.mode
                        && (old.name.is_empty() || old.name == new.name)
                        && (old.default.is_none() || new.default.is_some())
                })
        }
        (Object::Table(old), Object::Table(new)) => table_serves(dependent, old, new),
        (Object::View(old), Object::View(new)) => {
            old.query == new.query && old.columns.iter().map(shape).eq(new.columns.iter().map(shape))
        }
        (Object::Sequence(old), Object::Sequence(new)) => old.owned_by == new.owned_by,
        (Object::Collation(_), Object::Collation(_)) => true,
        (Object::Enum(old), Object::Enum(new)) => old.labels.iter().all(|label| new.labels.contains(label)),
        (Object::Type(one), Object::Type(other)) => {
            one.definition == other.definition || is_defined_alike(old, new)
        }
        _ => false,
    }
}

/// Whether `needed` is a domain whose change from `base` to `altered` has missed no value of
/// `dependent`. ALTER DOMAIN validates only the columns that it knows.
pub(super) fn passes_domain_change(
    dependent: &Object,
    needed: Oid,
    base: &Catalog,
    altered: &Catalog,
) -> bool {
    let [Some((old_name, old)), Some((new_name, new))] = [base, altered].map(|catalog| {
        let found = catalog.object(needed)?.as_type()?;
        Some(((found.schema, &found.name), found.as_domain()?))
    }) else {
        return false;
    };
    let is_known = |check: &DomainCheck| {
        old.checks
            .iter()
            .any(|known| known.oid == check.oid && known.is_unchecked == check.is_unchecked)
    };
    let is_as_lenient = (old.not_null || !new.not_null)
        && new
            .checks
            .iter()
            .all(|check| check.is_unchecked || is_known(check));
    let has_known_values = match base.object(dependent.oid()) {
        Some(known) => {
            known.lock_id() == dependent.lock_id()
                && known.columns().map(shape).eq(dependent.columns().map(shape))
        }
        None => dependent.as_table().is_none(),
    };
    old_name == new_name && (is_as_lenient || has_known_values)
}

fn table_serves(dependent: &Object, old: &Table, new: &Table) -> bool {
    let has_column = |old: &Column| new.column(old.id).is_some_and(|new| shape(new) == shape(old));
    let has_index = |old: &Index| new.indexes.iter().any(|new| index_serves(old, new));
    let suits_dependent = match dependent {
        // A further column can change the meaning of USING and of whole rows.
        Object::View(_) => old.columns.len() == new.columns.len(),
        _ if dependent.is_materialized() => old.columns.len() == new.columns.len(),
        // It only has the row type, or names the table in a definition.
        Object::Table(table) if table.foreign_keys.iter().all(|key| key.to != old.oid) => true,
        // TRUNCATE, SET UNLOGGED and DISABLE TRIGGER look at foreign keys and sequences.
        _ => {
            (old.storage == new.storage || old.materialized.is_some())
                && old.is_unlogged == new.is_unlogged
                && old.disabled_keys == new.disabled_keys
        }
    };
    suits_dependent && old.columns.iter().all(has_column) && old.indexes.iter().all(has_index)
}

/// What definitions see of a column.
pub(super) fn shape(column: &Column) -> impl PartialEq {
    let Column {
        id,
        name,
        ty,
        domain,
        collation,
        ..
    } = column;
    (id, name, ty, domain, collation)
}

/// Foreign keys need unique indexes, and GROUP BY needs primary keys.
fn index_serves(old: &Index, new: &Index) -> bool {
    let kind = |index: &Index| (index.oid, index.is_unique, index.is_constraint, index.is_primary);
    kind(old) == kind(new) && old.columns == new.columns && (old.is_building || !new.is_building)
}
