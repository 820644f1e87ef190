//! What a user may do with the objects of the catalog.

pub mod built_in;
pub mod columns;
pub mod inquiry;

use meridian_sql_types::roles::Roles;
use meridian_sql_types::{Context, Oid, SqlError, SqlResult};

pub use crate::acl::{
    Acl, Class, DATABASE_OWNER, DefaultGrant, Granted, PUBLIC, Privilege, Privileges, Protected, refusal,
    require_member,
};
use crate::catalog::{Catalog, Object};

/// Whether a user owns an object, itself or as a member of a role.
pub fn owns(roles: &Roles, user: &str, object: &Object) -> bool {
    Protected::object(object).is_owned_by(roles, user)
}

/// What a user may do with an object, and what it may grant to others.
pub fn held(roles: &Roles, user: &str, object: &Object) -> (Privileges, Privileges) {
    Protected::object(object).held(roles, user)
}

/// Whether a user may do this with an object.
pub fn may(roles: &Roles, user: &str, object: &Object, privilege: Privilege) -> bool {
    roles.is_superuser(user) || held(roles, user, object).0.has(privilege)
}

/// Whether the current user may do this with the object with this OID.
pub fn context_may(context: &Context, catalog: &Catalog, oid: Oid, privilege: Privilege) -> bool {
    let object = catalog.object(oid);
    context.roles.is_superuser(&context.user)
        || context.temporary_schema == Some(oid)
        || object.is_some_and(|object| may(&context.roles, &context.user, object, privilege))
}

/// Refuses what the user may not do with an object.
pub fn require(context: &Context, user: &str, object: &Object, privilege: Privilege) -> SqlResult<()> {
    if may(&context.roles, user, object, privilege) {
        return Ok(());
    }
    Err(denied(context, object, privilege))
}

/// Refuses users who do not own an object.
pub fn require_owner(context: &Context, object: &Object) -> SqlResult<()> {
    Protected::object(object).require_owner(context)
}

/// Refuses users without MAINTAIN on a relation. Its owner has that unless it was revoked.
pub fn require_maintain(context: &Context, object: &Object) -> SqlResult<()> {
    if may(&context.roles, &context.user, object, Privilege::Maintain) {
        return Ok(());
    }
    if !context.postgres_version.is_18() {
        return require_owner(context, object);
    }
    Err(denied(context, object, Privilege::Maintain))
}

/// The error for a missing privilege.
pub fn denied(context: &Context, object: &Object, privilege: Privilege) -> SqlError {
    Protected::object(object).denied(context, privilege)
}
