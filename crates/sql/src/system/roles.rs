//! Users and roles.

use std::collections::BTreeSet;

use meridian_sql_ir::catalog::role_settings::ALL_ROLES;
use meridian_sql_ir::catalog::{FIRST_OID, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::{ADMINISTRATOR, BOOTSTRAP, role_name, role_oid};
use meridian_sql_ir::privileges::{DATABASE_OWNER, Protected};
use meridian_sql_ir::system::{Needs, Relation};
use meridian_sql_types::roles::Role;
use meridian_sql_types::{Datum, Oid};

use crate::system::arguments::oid_at;
use crate::system::declare::{NO_OID, NULL, relation};
use crate::system::dependencies;

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_authid = 1260, is_restricted = true, needs = Needs::Databases;
        |env| for role in all(env);
        oid: oid = role_oid(&env.context, &role.name),
        rolname: name = &role.name,
        rolsuper: bool = role.is_superuser,
        rolinherit: bool = true,
        rolcreaterole: bool = role.is_superuser,
        rolcreatedb: bool = role.is_superuser,
        rolcanlogin: bool = role.can_login,
        rolreplication: bool = false,
        rolbypassrls: bool = false,
        rolconnlimit: int4 = -1,
        rolpassword: text = NULL,
        rolvaliduntil: timestamptz = NULL,
    },
    relation! {
        PG_CATALOG.pg_roles = 12000, needs = Needs::Databases;
        |env| for role in all(env);
        rolname: name = &role.name,
        rolsuper: bool = role.is_superuser,
        rolinherit: bool = true,
        rolcreaterole: bool = role.is_superuser,
        rolcreatedb: bool = role.is_superuser,
        rolcanlogin: bool = role.can_login,
        rolreplication: bool = false,
        rolconnlimit: int4 = -1,
        rolpassword: text = "********",
        rolvaliduntil: timestamptz = NULL,
        rolbypassrls: bool = false,
        rolconfig: text_array = settings(env, &role.name),
        oid: oid = role_oid(&env.context, &role.name),
    },
    relation! {
        PG_CATALOG.pg_shadow = 12005, is_restricted = true, needs = Needs::Databases;
        |env| for role in all(env).into_iter().filter(|role| role.can_login);
        usename: name = &role.name,
        usesysid: oid = role_oid(&env.context, &role.name),
        usecreatedb: bool = role.is_superuser,
        usesuper: bool = role.is_superuser,
        userepl: bool = false,
        usebypassrls: bool = false,
        passwd: text = NULL,
        valuntil: timestamptz = NULL,
        useconfig: text_array = settings(env, &role.name),
    },
    relation! {
        PG_CATALOG.pg_user = 12014, needs = Needs::Databases;
        |env| for role in all(env).into_iter().filter(|role| role.can_login);
        usename: name = &role.name,
        usesysid: oid = role_oid(&env.context, &role.name),
        usecreatedb: bool = role.is_superuser,
        usesuper: bool = role.is_superuser,
        userepl: bool = false,
        usebypassrls: bool = false,
        passwd: text = "********",
        valuntil: timestamptz = NULL,
        useconfig: text_array = settings(env, &role.name),
    },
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
        grantor: oid = BOOTSTRAP,
        admin_option: bool = false,
    },
    relation! {
        PG_CATALOG.pg_shdepend = 1214, needs = Needs::Databases;
        |env| for (database, class, oid, role, kind) in dependents(env);
        dbid: oid = database,
        classid: oid = class,
        objid: oid = oid,
        objsubid: int4 = 0,
        refclassid: oid = PG_AUTHID,
        refobjid: oid = role,
        deptype: char = kind,
    },
];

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

/// The owner of an object as users see it; in a cluster without users, the user of the session.
pub(super) fn shown_owner<'a>(env: &'a Env, owner: &'a str) -> &'a str {
    match env.context.roles.is_open() && owner != DATABASE_OWNER {
        true => &env.context.user,
        false => owner,
    }
}

pub(super) fn owner_oid(env: &Env, owner: &str) -> Oid {
    role_oid(&env.context, shown_owner(env, owner))
}

pub(super) fn all(env: &Env) -> Vec<Role> {
    let named = |name: &str| Role {
        name: name.to_owned(),
        ..Role::default()
    };
    let roles = &env.context.roles;
    if roles.is_open() {
        // Every name is a superuser here. Those with settings are listed, so that joins find them.
        let others = env.catalog.role_settings.iter().map(|record| &record.role);
        let others = others.filter(|name| *name != ALL_ROLES && **name != env.context.user);
        let users = std::iter::once(&env.context.user).chain(others).map(|name| Role {
            is_superuser: true,
            can_login: true,
            ..named(name)
        });
        return users.chain([named(DATABASE_OWNER)]).collect();
    }
    // pg_dump refuses an owner that is not listed.
    let owners = env.catalog.owners().chain([ADMINISTRATOR, DATABASE_OWNER]);
    let left: BTreeSet<&str> = owners.filter(|name| roles.get(name).is_none()).collect();
    roles.all().cloned().chain(left.into_iter().map(named)).collect()
}

/// The settings of a role for every database, if it has any.
fn settings(env: &Env, role: &str) -> Option<Vec<String>> {
    let mut all = env.catalog.role_settings.iter();
    let record = all.find(|record| record.role == role && !record.everywhere.is_empty())?;
    Some(super::databases::assignments(&record.everywhere))
}

/// Each member with one of its roles.
pub(super) fn memberships(env: &Env) -> impl Iterator<Item = (&str, &str)> {
    env.context
        .roles
        .all()
        .flat_map(|role| role.member_of.iter().map(|of| (role.name.as_str(), of.as_str())))
}

fn members(env: &Env, role: &str) -> Vec<Oid> {
    memberships(env)
        .filter(|(_, of)| *of == role)
        .map(|(member, _)| role_oid(&env.context, member))
        .collect()
}

/// The databases, and the objects of this one, that a role owns or has privileges for.
fn dependents(env: &Env) -> BTreeSet<(Oid, Oid, Oid, Oid, &'static str)> {
    let catalog = &env.catalog;
    let objects = catalog.objects().map(|object| {
        let (class, oid, _) = dependencies::Target::Object(object.oid()).address(catalog);
        (catalog.database.oid(), class, oid, Protected::object(object))
    });
    let databases = catalog.databases.iter().map(|found| {
        (
            NO_OID,
            super::databases::PG_DATABASE,
            found.oid(),
            Protected::database(found),
        )
    });
    let mut all = BTreeSet::new();
    for (database, class, oid, found) in objects.chain(databases) {
        all.insert((database, class, oid, owner_oid(env, found.owner), "o"));
        for entry in found.listed().0.iter().filter(|entry| entry.to != found.owner) {
            all.insert((database, class, oid, role_oid(&env.context, &entry.to), "a"));
        }
    }
    // Built-in roles cannot be removed.
    all.retain(|(.., role, _)| role.0 >= FIRST_OID);
    all
}
