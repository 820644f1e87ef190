//! Privileges for single columns. They add to those for the whole table or view.
//!
//! A column has no default privileges, so its stored list is the complete one.

use meridian_sql_types::SqlResult;
use meridian_sql_types::roles::Roles;

use super::{Acl, Granted, PUBLIC, Privilege, Privileges, Protected, held, may};
use crate::catalog::{Column, Object};

/// The grantor of the entries that stand for grant options for the whole relation. No role has
/// this name.
const OF_RELATION: &str = "\0";

/// What can be granted for a column.
pub fn for_columns() -> Privileges {
    use Privilege::{Insert, References, Select, Update};
    [Insert, Select, Update, References].into_iter().collect()
}

/// What a user was granted for this very column, and what it may grant to others.
pub fn granted_on(roles: &Roles, user: &str, column: &Column) -> (Privileges, Privileges) {
    let entries = column.acl.0.iter();
    let own = entries.filter(|entry| entry.to == PUBLIC || roles.has(user, &entry.to));
    own.fold(
        Default::default(),
        |(all, grantable): (Privileges, Privileges), entry| {
            (all.with(entry.privileges), grantable.with(entry.grantable))
        },
    )
}

/// What a user may do with a column of a relation, and what it may grant to others.
pub fn held_on(roles: &Roles, user: &str, relation: &Object, column: &Column) -> (Privileges, Privileges) {
    let (whole, own) = (held(roles, user, relation), granted_on(roles, user, column));
    (whole.0.with(own.0), whole.1.with(own.1))
}

/// Whether a user may do this with each of the columns with these ids.
pub fn may_on_all(roles: &Roles, user: &str, relation: &Object, ids: &[u32], privilege: Privilege) -> bool {
    let is_granted = |id: &u32| {
        let column = relation.columns().find(|column| column.id == *id);
        column.is_some_and(|column| granted_on(roles, user, column).0.has(privilege))
    };
    may(roles, user, relation, privilege) || !ids.is_empty() && ids.iter().all(is_granted)
}

/// Whether a user may do this with a relation, or with at least one of its columns.
pub fn may_on_any(roles: &Roles, user: &str, relation: &Object, privilege: Privilege) -> bool {
    let is_granted = |column| granted_on(roles, user, column).0.has(privilege);
    may(roles, user, relation, privilege) || relation.columns().any(is_granted)
}

/// The list of a column, and the grant options for its relation, on which its entries may rest.
fn with_options(relation: &Object, column: &Column) -> Acl {
    let whole = relation.acl().0.iter();
    let options = whole
        .filter(|entry| !entry.grantable.is_empty())
        .map(|entry| Granted {
            grantable: entry.grantable,
            // An entry without privileges stays in a list only with these.
            revoked: entry.grantable,
            ..Granted::new(&entry.to, OF_RELATION, Privileges::default())
        });
    Acl(column.acl.0.iter().cloned().chain(options).collect())
}

/// The role in whose name a user grants or revokes for a column, and which of these privileges it
/// may.
pub fn grantor(
    roles: &Roles,
    user: &str,
    relation: &Object,
    column: &Column,
    asked: Privileges,
) -> (String, Privileges) {
    let acl = with_options(relation, column);
    let protected = Protected {
        acl: &acl,
        ..Protected::object(relation)
    };
    protected.grantor(roles, user, asked)
}

/// The list of a column after a change, which sees the grant options for the relation, too.
pub fn changed(
    relation: &Object,
    column: &Column,
    change: impl FnOnce(&mut Acl) -> SqlResult<()>,
) -> SqlResult<Acl> {
    let mut acl = with_options(relation, column);
    change(&mut acl)?;
    acl.0.retain(|entry| entry.by != OF_RELATION);
    Ok(acl)
}

impl Object {
    /// Lets one role take the place of another in the lists of its columns.
    pub(crate) fn replace_in_columns(&mut self, old: &str, new: &str) {
        let listed = self.columns().filter(|column| !column.acl.is_empty());
        for id in listed.map(|column| column.id).collect::<Vec<_>>() {
            if let Some(column) = self.column_mut(id) {
                column.acl = std::mem::take(&mut column.acl).renamed(old, new);
            }
        }
    }

    /// Revokes all in the lists of its columns that has lost its grant option.
    pub(crate) fn revoke_dependent_in_columns(&mut self) {
        self.revoke_from_columns(PUBLIC, &|_| false);
    }

    /// Revokes what the grantors that `is_grantor` accepts have granted to a role for its columns,
    /// and all that has lost its grant option.
    pub(crate) fn revoke_from_columns(&mut self, role: &str, is_grantor: &dyn Fn(&str) -> bool) {
        let revoked = |column: &Column| {
            let mut acl = with_options(self, column);
            acl.0
                .retain(|entry| entry.to != role || entry.by == OF_RELATION || !is_grantor(&entry.by));
            acl.revoke_dependent(self.owner());
            acl.0.retain(|entry| entry.by != OF_RELATION);
            (column.id, acl)
        };
        let listed = self.columns().filter(|column| !column.acl.is_empty());
        for (id, acl) in listed.map(revoked).collect::<Vec<_>>() {
            if let Some(column) = self.column_mut(id) {
                column.acl = acl;
            }
        }
    }
}
