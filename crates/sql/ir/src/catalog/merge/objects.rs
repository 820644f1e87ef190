//! Combines two changes of one object.
//!
//! Privileges and comments commute with any change that keeps what they belong to. The fields of a
//! schema, an enum or a domain do not depend on each other, so any of them may change side by side.

use meridian_types::mutation::{Rule, is_broken};

use super::{are_distinct, claims, fields, tables};
use crate::acl::Acl;
use crate::catalog::{Domain, Object, Schema, TypeDefinition, UserType};

/// Whether two versions of an object differ at most in privileges and comments, or those of a table
/// in its labels.
pub fn is_defined_alike(old: &Object, new: &Object) -> bool {
    match old.as_table().zip(new.as_table()) {
        Some((old, new)) => old.is_relabelled_as(new),
        None => unlabelled(old) == unlabelled(new),
    }
}

fn unlabelled(object: &Object) -> Object {
    let mut object = object.clone();
    *object.acl_mut() = Acl::default();
    object.set_comment(None);
    object.set_conversions(None);
    for column in object.columns_mut().into_iter().flatten() {
        column.acl = Acl::default();
        column.comment = None;
    }
    object.change_triggers(|triggers| triggers.iter_mut().for_each(|trigger| trigger.comment = None));
    if let Some(domain) = domain_mut(&mut object) {
        domain.checks.iter_mut().for_each(|check| check.comment = None);
    }
    object
}

fn domain_mut(object: &mut Object) -> Option<&mut Domain> {
    match object {
        Object::Type(UserType {
            definition: TypeDefinition::Domain(domain),
            ..
        }) => Some(domain),
        _ => None,
    }
}

/// The object with both changes, if they commute.
pub(super) fn combine(base: &Object, ours: &Object, theirs: &Object) -> Option<Object> {
    let (given, other) = if ours.owner() == base.owner() {
        (theirs, ours)
    } else {
        (ours, theirs)
    };
    if given.owner() != base.owner() && other.acl() != base.acl() {
        return None;
    }
    // A new owner also takes over what the old one has granted for columns meanwhile.
    let versions = [base, ours, theirs].map(|version| {
        let mut object = version.clone();
        if version.owner() != given.owner() {
            object.replace_in_columns(version.owner(), given.owner());
        }
        object
    });
    let mut combined = match &versions {
        [Object::Table(base), Object::Table(ours), Object::Table(theirs)] => {
            Object::Table(tables::combine(base, ours, theirs)?)
        }
        // Two changes of the options do not merge, because each has its own generation.
        [
            Object::Sequence(base),
            Object::Sequence(ours),
            Object::Sequence(theirs),
        ] => {
            let commutes = base.is_attached_like(ours) || base.is_attached_like(theirs);
            Object::Sequence(fields::merge(base, ours, theirs).filter(|_| commutes)?)
        }
        [base, ours, theirs] => {
            let commutes = has_independent_fields(base)
                || is_defined_alike(base, ours)
                || is_defined_alike(base, theirs);
            fields::merge(base, ours, theirs).filter(|_| commutes)?
        }
    };
    let loses_theirs = match ours {
        Object::View(_) => is_broken(Rule::MergedView),
        Object::Sequence(_) => is_broken(Rule::MergedSequence),
        Object::Table(_) => is_broken(Rule::MergedColumn) && !theirs.columns().eq(base.columns()),
        _ => false,
    };
    if loses_theirs {
        return Some(ours.clone());
    }
    // One side may have granted for a column with a grant option that the other has revoked.
    if combined.acl() != base.acl() {
        combined.revoke_dependent_in_columns();
    }
    if let (Object::Enum(combined), Object::Enum(ours)) = (&mut combined, ours) {
        combined.uncommitted.clone_from(&ours.uncommitted);
    }
    if let Some(domain) = domain_mut(&mut combined) {
        domain.checks.sort_by(|a, b| a.name.cmp(&b.name));
        if !are_distinct(domain.checks.iter().map(|check| &check.name)) {
            return None;
        }
    }
    if let Object::Schema(Schema { publications, .. }) = &mut combined {
        publications.sort_by_key(|found| found.oid);
    }
    // Nobody has found the new name of one side free in the new schema of the other.
    let is_checked = {
        let [all, own, other] = [&combined, ours, theirs].map(claims);
        all.iter()
            .all(|claim| own.contains(claim) || other.contains(claim))
    };
    is_checked.then_some(combined)
}

fn has_independent_fields(object: &Object) -> bool {
    match object {
        Object::Schema(_) | Object::Enum(_) | Object::Collation(_) => true,
        Object::Type(found) => found.as_domain().is_some(),
        Object::Table(_) | Object::View(_) | Object::Sequence(_) | Object::Routine(_) => false,
    }
}

/// Whether the new default of a domain may name that domain, which the other side has renamed.
pub(super) fn may_have_stale_default(base: &Object, ours: &Object, theirs: &Object) -> bool {
    let [own, other] = [ours, theirs].map(|object| object.as_type()?.as_domain()?.default.as_ref());
    own != other
        && (ours.schema(), ours.name()) != (theirs.schema(), theirs.name())
        && !is_defined_alike(base, ours)
        && !is_defined_alike(base, theirs)
}
