//! Users and roles.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::role_settings::ALL_ROLES;
use meridian_sql_ir::catalog::{FIRST_OID, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::{BOOTSTRAP, bootstrap_user, role_name, role_oid};
use meridian_sql_ir::privileges::{Acl, DATABASE_OWNER, Protected};
use meridian_sql_ir::system::{Needs, Relation, Scope};
use meridian_sql_types::roles::{MAINTAIN, MONITOR, PREDEFINED, Role};
use meridian_sql_types::{Datum, Oid};

use crate::arguments::oid_at;
use crate::declare::{NO_OID, relation};
use crate::dependencies::{Address, Target};
use crate::{acl, keys};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_authid = 1260, is_restricted = true, needs = Needs::Databases;
        |env| for role in all(env);
        oid: oid = role_oid(&env.context, &role.name),
        rolname: name = &role.name,
        rolsuper: bool = role.is_superuser,
        rolinherit: bool = !role.is_noinherit,
        rolcreaterole: bool = role.can_create_roles,
        rolcreatedb: bool = role.can_create_databases,
        rolcanlogin: bool = role.can_login,
        rolreplication: bool = role.can_replicate,
        rolbypassrls: bool = role.bypasses_row_security,
        rolconnlimit: int4 = role.connection_limit.map_or(-1, u32::cast_signed),
        rolpassword: text = verifier(&role),
        rolvaliduntil: timestamptz = role.valid_until.map_or(Datum::Null, Datum::TimestampTz),
    },
    relation! {
        PG_CATALOG.pg_roles = 12000, needs = Needs::Databases;
        |env| for role in all(env);
        rolname: name = &role.name,
        rolsuper: bool = role.is_superuser,
        rolinherit: bool = !role.is_noinherit,
        rolcreaterole: bool = role.can_create_roles,
        rolcreatedb: bool = role.can_create_databases,
        rolcanlogin: bool = role.can_login,
        rolreplication: bool = role.can_replicate,
        rolconnlimit: int4 = role.connection_limit.map_or(-1, u32::cast_signed),
        rolpassword: text = "********",
        rolvaliduntil: timestamptz = role.valid_until.map_or(Datum::Null, Datum::TimestampTz),
        rolbypassrls: bool = role.bypasses_row_security,
        rolconfig: text_array = settings(env, &role.name),
        oid: oid = role_oid(&env.context, &role.name),
    },
    users::<true>(),
    users::<false>().renamed("pg_user", 12014),
    relation! {
        PG_CATALOG.pg_group = 12010, needs = Needs::Databases;
        |env| for role in all(env).into_iter().filter(|role| !role.can_login);
        groname: name = &role.name,
        grosysid: oid = role_oid(&env.context, &role.name),
        grolist: oid_array = members(env, &role.name),
    },
    relation! {
        PG_CATALOG.pg_auth_members = 1261;
        |env| for (member, role) in memberships(env);
        roleid: oid = role_oid(&env.context, role),
        member: oid = role_oid(&env.context, member),
        grantor: oid = grantor(env, member, role),
        admin_option: bool = has_admin_option(env, member, role),
    },
    relation! {
        PG_CATALOG.pg_shdepend = 1214, needs = Needs::Databases,
            keys = &[keys::oid("objid"), keys::role_oid("refobjid")];
        |env, scope| for (database, (class, oid, column), role, kind) in dependents(env, scope);
        dbid: oid = database,
        classid: oid = class,
        objid: oid = oid,
        objsubid: int4 = column,
        refclassid: oid = PG_AUTHID,
        refobjid: oid = role,
        deptype: char = kind,
    },
];

const fn users<const WITH_PASSWORDS: bool>() -> Relation {
    relation! {
        PG_CATALOG.pg_shadow = 12005, is_restricted = WITH_PASSWORDS, needs = Needs::Databases;
        |env| for role in all(env).into_iter().filter(|role| role.can_login);
        usename: name = &role.name,
        usesysid: oid = role_oid(&env.context, &role.name),
        usecreatedb: bool = role.can_create_databases,
        usesuper: bool = role.is_superuser,
        userepl: bool = role.can_replicate,
        usebypassrls: bool = role.bypasses_row_security,
        passwd: text =
            if WITH_PASSWORDS { verifier(&role).map(String::as_str) } else { Some("********") },
        valuntil: timestamptz = role.valid_until.map_or(Datum::Null, Datum::TimestampTz),
        useconfig: text_array = settings(env, &role.name),
    }
}

pub(super) static FUNCTIONS: &[Descriptor] = &[Descriptor::catalog(
    "pg_get_userbyid",
    &[Oid::OID],
    Oid::NAME,
    |env, args| {
        let oid = oid_at(args, 0);
        Ok(role_name(&env.context, &env.catalog, oid)
            .map_or_else(|| Datum::text(format!("unknown (OID={oid})")), Datum::text))
    },
)];

const PG_AUTHID: Oid = Oid(1260);

/// The owner of an object as users see it. Where nobody logs in, one that is no role is shown as
/// the bootstrap superuser.
pub(super) fn shown_owner<'a>(env: &'a Env, owner: &'a str) -> &'a str {
    meridian_sql_ir::privileges::inquiry::shown_owner(&env.context, owner)
}

pub(super) fn owner_oid(env: &Env, owner: &str) -> Oid {
    role_oid(&env.context, shown_owner(env, owner))
}

pub(super) fn all(env: &Env) -> Vec<Role> {
    let named = |name: &str| Role {
        name: name.to_owned(),
        ..Role::default()
    };
    let (roles, bootstrap) = (&env.context.roles, bootstrap_user(&env.context));
    let (mut first, mut others) = (None, BTreeSet::from([DATABASE_OWNER]));
    others.extend(PREDEFINED.map(|(name, _)| name));
    // Version 15 lacks this role, but its members must find it.
    if !env.context.postgres_version.is_18() && memberships(env).all(|(_, role)| role != MAINTAIN) {
        others.remove(MAINTAIN);
    }
    if roles.is_open() {
        // Every other name is a superuser here. Those with settings are listed, so that joins find
        // them.
        others.extend(
            env.catalog
                .role_settings
                .iter()
                .map(|record| record.role.as_str()),
        );
        others.retain(|name| ![ALL_ROLES, bootstrap].contains(name));
        first = Some(bootstrap);
    } else {
        // pg_dump refuses an owner that is not listed.
        others.extend(env.catalog.owners().chain([bootstrap]));
    }
    let unstored = first
        .into_iter()
        .chain(others)
        .filter(|name| roles.get(name).is_none());
    let unstored = unstored.map(|name| {
        let is_user = name != DATABASE_OWNER && roles.is_superuser(name);
        Role {
            is_superuser: is_user,
            can_login: is_user,
            ..named(name)
        }
    });
    // Only CREATE ROLE makes superusers without these attributes.
    let completed = |mut role: Role| {
        let has_all = role.is_superuser && !role.is_from_sql;
        role.can_create_databases |= has_all;
        role.can_create_roles |= has_all;
        role
    };
    roles.all().cloned().chain(unstored).map(completed).collect()
}

fn verifier(role: &Role) -> Option<&String> {
    role.verifier.as_ref().map(|verifier| &verifier.0)
}

fn grantor(env: &Env, member: &str, role: &str) -> Oid {
    let known = env
        .context
        .roles
        .get(member)
        .and_then(|found| found.grantors.get(role));
    known.map_or(BOOTSTRAP, |grantor| owner_oid(env, grantor))
}

pub(super) fn has_admin_option(env: &Env, member: &str, role: &str) -> bool {
    let found = env.context.roles.get(member);
    found.is_some_and(|found| found.administers.contains(role))
}

/// The settings of a role for every database, if it has any.
fn settings(env: &Env, role: &str) -> Option<Vec<String>> {
    let mut all = env.catalog.role_settings.iter();
    let record = all.find(|record| record.role == role && !record.everywhere.is_empty())?;
    Some(super::databases::assignments(&record.everywhere))
}

/// Each member with one of its roles.
pub(super) fn memberships(env: &Env) -> impl Iterator<Item = (&str, &str)> {
    let roles = &env.context.roles;
    let members = roles.all().map(|role| role.name.as_str()).chain([MONITOR]);
    members.flat_map(|member| roles.direct(member).map(move |of| (member, of)))
}

fn members(env: &Env, role: &str) -> Vec<Oid> {
    memberships(env)
        .filter(|(_, of)| *of == role)
        .map(|(member, _)| role_oid(&env.context, member))
        .collect()
}

/// The comments on shared objects: for each its OID, its catalog, and the text.
pub(super) fn shared_comments(env: &Env) -> impl Iterator<Item = (Oid, Oid, &String)> {
    let databases = env.catalog.databases.iter().filter_map(|database| {
        let text = database.properties.comment.as_ref()?;
        Some((database.oid(), super::databases::PG_DATABASE, text))
    });
    let roles = env.context.roles.all();
    databases.chain(roles.filter_map(|role| {
        Some((
            role_oid(&env.context, &role.name),
            PG_AUTHID,
            role.comment.as_ref()?,
        ))
    }))
}

/// The databases, and the objects of this one, that a role owns (`o`), that have privileges of or
/// from it (`a`), or that are policies for it (`r`).
fn dependents(env: &Env, scope: &Scope) -> BTreeSet<(Oid, Address, Oid, &'static str)> {
    let (catalog, here) = (&env.catalog, env.catalog.database.oid());
    let mut all = BTreeSet::new();
    let mut add = |database: Oid, address: Address, owner: &str, acl: &Acl| {
        let named = acl.0.iter().flat_map(|entry| [&entry.to, &entry.by]);
        for role in named.filter(|role| *role != owner) {
            all.insert((database, address, role_oid(&env.context, role), "a"));
        }
        // A column has no owner of its own.
        if address.2 == 0 {
            all.insert((database, address, owner_oid(env, owner), "o"));
        }
    };
    for database in &catalog.databases {
        let found = Protected::database(database);
        let address = (super::databases::PG_DATABASE, database.oid(), 0);
        add(NO_OID, address, found.owner, &found.listed());
    }
    for object in scope.objects(catalog) {
        let (oid, found) = (object.oid(), Protected::object(object));
        add(
            here,
            Target::Object(oid).address(catalog),
            found.owner,
            &found.listed(),
        );
        for column in object.columns() {
            add(
                here,
                Target::Column(oid, column.id).address(catalog),
                found.owner,
                &column.acl,
            );
        }
    }
    for (_, extension) in super::extensions::installed(catalog) {
        let address = Target::Extension(extension.oid).address(catalog);
        add(here, address, &extension.owner, &Acl::default());
    }
    for ((schema, owner, class, _), oid) in acl::defaults(env) {
        let address = (acl::PG_DEFAULT_ACL, oid, 0);
        add(here, address, owner, &schema.default_acl(class, owner));
    }
    for table in scope.tables(catalog) {
        for policy in &table.row_security.policies {
            let address = Target::Policy(table.oid, policy.oid).address(catalog);
            let roles = policy.roles.iter().map(|role| role_oid(&env.context, role));
            all.extend(roles.map(|role| (here, address, role, "r")));
        }
    }
    // Built-in roles cannot be removed.
    all.retain(|(.., role, _)| role.0 >= FIRST_OID);
    all
}
