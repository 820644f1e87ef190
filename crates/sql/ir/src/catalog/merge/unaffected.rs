//! READ COMMITTED: the changes of a needed object that cannot concern its dependent, whatever they
//! are. No lock orders these, and none does in PostgreSQL.

use meridian_sql_types::Oid;

use super::needs::{needs, shape, type_objects};
use super::{Mentioned, Side};
use crate::catalog::{Catalog, Object, Table};

/// Whether `dependent`, which `side` has stored, is valid with what `altered` has made of `needed`.
pub(super) fn is_unaffected(
    dependent: &Object,
    needed: Oid,
    side: &Side<'_>,
    altered: &Catalog,
    mentioned: Mentioned<'_>,
) -> bool {
    let Some((old, new)) = side.base.object(needed).zip(altered.object(needed)) else {
        return false;
    };
    if let (Object::Schema(old), Object::Schema(new)) = (&**old, &**new) {
        let mut lost = old
            .extensions
            .iter()
            .filter(|found| !new.extensions.contains(found));
        return old.name == new.name
            && !lost.any(|found| mentioned(side.catalog, dependent).contains(&found.oid));
    }
    if has_only_signature(dependent) && old.as_routine().is_none() {
        return true;
    }
    if old.as_table().is_some()
        && needs_only_columns(dependent, needed)
        && (old.name(), old.schema()) == (new.name(), new.schema())
        && old.columns().map(shape).eq(new.columns().map(shape))
    {
        return true;
    }
    // The author of `altered` knew the uses in the base, and has refused, adapted or dropped them.
    let Some(known) = side.base.object(dependent.oid()) else {
        return false;
    };
    let are_both_rewritten = old.lock_id() != new.lock_id() && known.lock_id() != dependent.lock_id();
    if old.lock_id().is_none()
        || are_both_rewritten
        || type_objects(side.catalog, dependent).contains(&needed)
    {
        return false;
    }
    match (&**known, dependent) {
        (Object::Table(known), Object::Table(table)) => new_parts(known, table)
            .is_some_and(|parts| !needs(side.catalog, &Object::Table(parts), mentioned).contains(&needed)),
        (Object::Sequence(known), Object::Sequence(sequence)) => known.is_attached_like(sequence),
        _ => known.definitions() == dependent.definitions() && known.triggers() == dependent.triggers(),
    }
}

/// Whether an object has no query or foreign key that could rely on the indexes of a table.
fn needs_only_columns(object: &Object, needed: Oid) -> bool {
    object.as_type().is_some()
        || object.as_table().is_some_and(|table| {
            table.materialized.is_none()
                && table.row_security.policies.is_empty()
                && table.foreign_keys.iter().all(|key| key.to != needed)
        })
}

/// Whether it is a routine that holds types only by their OIDs, and binds its body when it runs.
fn has_only_signature(object: &Object) -> bool {
    object.definitions().is_empty()
        && object
            .as_routine()
            .is_some_and(|routine| routine.aggregate.is_none() && routine.notation.is_none())
}

/// `new` without the definitions that `old` has too. `None`: they may mean something else now.
fn new_parts(old: &Table, new: &Table) -> Option<Table> {
    let mut parts = new.clone();
    parts.foreign_keys.retain(|key| !old.foreign_keys.contains(key));
    parts.checks.retain(|check| !old.checks.contains(check));
    parts.triggers.retain(|trigger| !old.triggers.contains(trigger));
    let policies = &mut parts.row_security.policies;
    policies.retain(|policy| !old.row_security.policies.contains(policy));
    parts
        .materialized
        .take_if(|_| old.materialized == new.materialized);
    for column in &mut parts.columns {
        if old
            .column(column.id)
            .is_some_and(|known| known.default == column.default)
        {
            column.default = None;
        }
    }
    let mut keys = old.foreign_keys.iter().flat_map(|key| &key.columns);
    let is_alike = (old.is_unlogged, &old.disabled_keys) == (new.is_unlogged, &new.disabled_keys)
        && keys.all(|id| old.column(*id).map(shape) == new.column(*id).map(shape));
    is_alike.then_some(parts)
}
