//! The roles of the user, and what they have granted or were granted.

use meridian_sql_ir::catalog::{Column, INFORMATION_SCHEMA, Object};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::{Class, DATABASE_OWNER, Granted, PUBLIC, Privilege};
use meridian_sql_ir::system::{Relation, Scope};

use crate::acl;
use crate::declare::relation;
use crate::keys;
use crate::roles::shown_owner;
use crate::{databases, roles};

pub(crate) static RELATIONS: &[Relation] = &[
    table_privileges::<true>(),
    table_privileges::<false>().renamed("role_table_grants", 13421),
    column_privileges::<true>(),
    column_privileges::<false>().renamed("role_column_grants", 13344),
    usage_privileges::<true>(),
    usage_privileges::<false>().renamed("role_usage_grants", 13459),
    udt_privileges::<true>(),
    udt_privileges::<false>().renamed("role_udt_grants", 13450),
    routine_privileges::<true>(),
    routine_privileges::<false>().renamed("role_routine_grants", 13358),
    relation! {
        INFORMATION_SCHEMA.enabled_roles = 13325;
        |env| for role in roles::all(env).into_iter().filter(|role| is_enabled(env, &role.name));
        role_name: name = role.name,
    },
    relation! {
        INFORMATION_SCHEMA.applicable_roles = 13236;
        |env| for (member, role) in applicable(env);
        grantee: name = member,
        role_name: name = role,
        is_grantable: yes_or_no = roles::has_admin_option(env, member, role),
    },
    relation! {
        INFORMATION_SCHEMA.administrable_role_authorizations = 13241;
        |env| for (member, role) in applicable(env).filter(|it| roles::has_admin_option(env, it.0, it.1));
        grantee: name = member,
        role_name: name = role,
        is_grantable: yes_or_no = true,
    },
];

const fn table_privileges<const WITH_PUBLIC: bool>() -> Relation {
    relation! {
        INFORMATION_SCHEMA.table_privileges = 13416, keys = const { &[keys::name("table_name")] };
        |env, scope| for grant in grants(env, scope, Class::Table, WITH_PUBLIC);
        grantor: name = &grant.by,
        grantee: name = if grant.to == PUBLIC { "PUBLIC" } else { &grant.to },
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(grant.object.schema()),
        table_name: name = grant.object.name(),
        privilege_type: varchar = grant.privilege.name(),
        is_grantable: yes_or_no = grant.is_grantable,
        with_hierarchy: yes_or_no = grant.privilege == Privilege::Select,
    }
}

const fn column_privileges<const WITH_PUBLIC: bool>() -> Relation {
    relation! {
        INFORMATION_SCHEMA.column_privileges = 13285, keys = const { &[keys::name("table_name")] };
        |env, scope| for (grant, column) in of_columns(env, scope, WITH_PUBLIC);
        grantor: name = &grant.by,
        grantee: name = if grant.to == PUBLIC { "PUBLIC" } else { &grant.to },
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(grant.object.schema()),
        table_name: name = grant.object.name(),
        column_name: name = &column.name,
        privilege_type: varchar = grant.privilege.name(),
        is_grantable: yes_or_no = grant.is_grantable,
    }
}

const fn usage_privileges<const WITH_PUBLIC: bool>() -> Relation {
    relation! {
        INFORMATION_SCHEMA.usage_privileges = 13454;
        |env, scope| for grant in grants(env, scope, Class::Sequence, WITH_PUBLIC)
            .chain(grants(env, scope, Class::Type, WITH_PUBLIC).filter(|it| is_domain(it.object)))
            .filter(|it| it.privilege == Privilege::Usage);
        grantor: name = &grant.by,
        grantee: name = if grant.to == PUBLIC { "PUBLIC" } else { &grant.to },
        object_catalog: name = &env.context.database,
        object_schema: name = env.catalog.schema_name(grant.object.schema()),
        object_name: name = grant.object.name(),
        object_type: varchar = if is_domain(grant.object) { "DOMAIN" } else { "SEQUENCE" },
        privilege_type: varchar = grant.privilege.name(),
        is_grantable: yes_or_no = grant.is_grantable,
    }
}

const fn udt_privileges<const WITH_PUBLIC: bool>() -> Relation {
    relation! {
        INFORMATION_SCHEMA.udt_privileges = 13445, keys = const { &[keys::type_name("udt_name")] };
        |env, scope| for grant in of_composites(env, scope, WITH_PUBLIC);
        grantor: name = &grant.by,
        grantee: name = if grant.to == PUBLIC { "PUBLIC" } else { &grant.to },
        udt_catalog: name = &env.context.database,
        udt_schema: name = env.catalog.schema_name(grant.object.schema()),
        udt_name: name = grant.object.name(),
        privilege_type: varchar = "TYPE USAGE",
        is_grantable: yes_or_no = grant.is_grantable,
    }
}

const fn routine_privileges<const WITH_PUBLIC: bool>() -> Relation {
    relation! {
        INFORMATION_SCHEMA.routine_privileges = 13353,
            keys = const { &[keys::specific_name("specific_name"), keys::routine_name("routine_name")] };
        |env, scope| for grant in grants(env, scope, Class::Function, WITH_PUBLIC);
        grantor: name = &grant.by,
        grantee: name = if grant.to == PUBLIC { "PUBLIC" } else { &grant.to },
        specific_catalog: name = &env.context.database,
        specific_schema: name = env.catalog.schema_name(grant.object.schema()),
        specific_name: name = format!("{}_{}", grant.object.name(), grant.object.oid()),
        routine_catalog: name = &env.context.database,
        routine_schema: name = env.catalog.schema_name(grant.object.schema()),
        routine_name: name = grant.object.name(),
        privilege_type: varchar = grant.privilege.name(),
        is_grantable: yes_or_no = grant.is_grantable,
    }
}

#[derive(Clone, PartialEq)]
struct Grant<'a> {
    object: &'a Object,
    to: String,
    by: String,
    privilege: Privilege,
    is_grantable: bool,
}

fn is_enabled(env: &Env, role: &str) -> bool {
    let role = if role == DATABASE_OWNER {
        &env.catalog.database.owner
    } else {
        role
    };
    env.context.roles.is_superuser(&env.context.user) || env.context.roles.has(&env.context.user, role)
}

fn applicable(env: &Env) -> impl Iterator<Item = (&str, &str)> {
    let implicit = (databases::owner(env, &env.catalog.database), DATABASE_OWNER);
    roles::memberships(env)
        .chain([implicit])
        .filter(|(member, _)| is_enabled(env, member))
}

/// `with_public`: also what others have granted to everyone.
fn grants<'a>(
    env: &'a Env,
    scope: &Scope,
    class: Class,
    with_public: bool,
) -> impl Iterator<Item = Grant<'a>> {
    let mut all = Vec::new();
    for object in scope
        .objects(&env.catalog)
        .filter(|object| Class::of(object) == class && is_standard(env, object))
    {
        all.extend(listed(env, object, acl::entries(env, object), with_public));
    }
    all.into_iter()
}

/// The standard has no materialized views, operators or casts, and no sequences of identities.
fn is_standard(env: &Env, object: &Object) -> bool {
    match object {
        Object::Table(table) => table.materialized.is_none(),
        Object::Routine(routine) => routine.notation.is_none(),
        Object::Sequence(sequence) => !super::relations::is_identity(env, sequence),
        _ => true,
    }
}

fn is_domain(object: &Object) -> bool {
    object.as_type().is_some_and(|found| found.as_domain().is_some())
}

/// The privileges for composite types. The row type of a relation has the default ones.
fn of_composites<'a>(env: &'a Env, scope: &Scope, with_public: bool) -> Vec<Grant<'a>> {
    let mut all = Vec::new();
    for object in scope
        .objects(&env.catalog)
        .filter(|it| it.ty().is_some_and(|ty| ty.is_composite()))
    {
        let entries = match Class::of(object) {
            Class::Type => acl::entries(env, object),
            _ => Class::Type.defaults(shown_owner(env, object.owner())).0,
        };
        all.extend(listed(env, object, entries, with_public));
    }
    all
}

/// The single privileges in the entries of an ACL that concern the user.
fn listed<'a>(env: &Env, object: &'a Object, entries: Vec<Granted>, with_public: bool) -> Vec<Grant<'a>> {
    let mut all = Vec::new();
    for entry in entries {
        if is_enabled(env, &entry.to) || is_enabled(env, &entry.by) || with_public && entry.to == PUBLIC {
            let is_owner = env.context.roles.has(&entry.to, shown_owner(env, object.owner()));
            // The standard has no MAINTAIN.
            let standard = entry.privileges.iter().filter(|it| *it != Privilege::Maintain);
            all.extend(standard.map(|privilege| Grant {
                object,
                to: entry.to.clone(),
                by: entry.by.clone(),
                privilege,
                is_grantable: is_owner || entry.grantable.has(privilege),
            }));
        }
    }
    all
}

fn of_columns<'a>(
    env: &'a Env,
    scope: &Scope,
    with_public: bool,
) -> impl Iterator<Item = (Grant<'a>, &'a Column)> {
    let mut all = Vec::new();
    for object in scope
        .objects(&env.catalog)
        .filter(|object| Class::of(object) == Class::Table && is_standard(env, object))
    {
        let mut whole = listed(env, object, acl::entries(env, object), with_public);
        whole.retain(|grant| super::FOR_COLUMNS(grant.privilege));
        for grant in &whole {
            all.extend(object.columns().map(|column| (grant.clone(), column)));
        }
        for column in object.columns() {
            let own = listed(env, object, acl::column_entries(env, object, column), with_public);
            all.extend(
                own.into_iter()
                    .filter(|grant| !whole.contains(grant))
                    .map(|grant| (grant, column)),
            );
        }
    }
    all.into_iter()
}
