//! Lists of privileges, as `pg_catalog` and `information_schema` show them.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::Record;
use super::relations::{oid, text};
use super::roles::{number, shown_owner};
use meridian_sql_ir::catalog::{self, Database, Object, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::{Acl, Class, DATABASE_OWNER, Granted, PUBLIC, Protected};
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid};

/// The entries of a list, with the name under which its owner is shown.
fn entries(acl: Acl, owner: &str, shown: &str) -> Vec<Granted> {
    let mut all = Acl::default();
    for mut entry in acl.0 {
        for name in [&mut entry.to, &mut entry.by] {
            if name == owner {
                shown.clone_into(name);
            }
        }
        all.grant(entry);
    }
    all.0
}

fn array(entries: &[Granted]) -> Datum {
    let values = entries.iter().map(|entry| text(entry.to_string())).collect();
    Datum::Array(Arc::new(Array::new(Oid::ACLITEM, values)))
}

/// The access control list of an object; NULL while it is the default.
pub(super) fn of_object(env: &Env, object: &Object) -> Datum {
    let found = Protected::object(object);
    // Dumps take NULL for what this schema has in a new database.
    if found.is_default() && object.oid() != catalog::PUBLIC {
        return Datum::Null;
    }
    array(&entries(
        found.listed(),
        found.owner,
        shown_owner(env, found.owner),
    ))
}

/// The same for a database.
pub(super) fn of_database(env: &Env, database: &Database) -> Datum {
    let found = Protected::database(database);
    let shown = match found.owner {
        DATABASE_OWNER => super::roles::bootstrap_user(env),
        owner => shown_owner(env, owner),
    };
    match found.is_default() {
        true => Datum::Null,
        false => array(&entries(found.listed(), found.owner, shown)),
    }
}

/// pg_default_acl
pub(super) fn defaults(env: &Env) -> Vec<Record> {
    let letters = [
        (Class::Table, "r"),
        (Class::Sequence, "S"),
        (Class::Type, "T"),
        (Class::Schema, "n"),
    ];
    let mut all = Vec::new();
    let mut numbers = (1 << 30..).map(Oid);
    for object in env.catalog.objects() {
        let Object::Schema(schema) = &**object else {
            continue;
        };
        for (class, letter) in letters {
            let known = schema
                .default_grants
                .iter()
                .filter(|known| known.kind == class.name());
            let owners: BTreeSet<&str> = known.map(|known| known.owner.as_str()).collect();
            for (owner, own_number) in owners.into_iter().zip(&mut numbers) {
                let listed = entries(schema.default_acl(class, owner), owner, shown_owner(env, owner));
                all.push(vec![
                    ("oid", oid(own_number)),
                    ("defaclrole", oid(number(env, owner))),
                    (
                        "defaclnamespace",
                        oid(if schema.oid == PG_CATALOG {
                            Oid(0)
                        } else {
                            schema.oid
                        }),
                    ),
                    ("defaclobjtype", text(letter)),
                    ("defaclacl", array(&listed)),
                ]);
            }
        }
    }
    all
}

/// information_schema.table_privileges: what the user's roles were granted, or have granted.
pub(super) fn table_privileges(env: &Env) -> Vec<Record> {
    let (roles, user) = (&env.context.roles, &env.context.user);
    let is_own = |role: &str| role == PUBLIC || roles.is_superuser(user) || roles.has(user, role);
    let mut all = Vec::new();
    for object in env
        .catalog
        .objects()
        .filter(|object| Class::of(object) == Class::Table)
    {
        let owner = shown_owner(env, object.owner());
        let listed = entries(Protected::object(object).listed(), object.owner(), owner);
        for entry in listed
            .iter()
            .filter(|entry| is_own(&entry.to) || is_own(&entry.by))
        {
            let grantee = if entry.to == PUBLIC { "PUBLIC" } else { &entry.to };
            for privilege in entry.privileges.iter() {
                let is_grantable = entry.grantable.has(privilege) || entry.to == owner;
                all.push(vec![
                    ("grantor", text(entry.by.as_str())),
                    ("grantee", text(grantee)),
                    ("table_catalog", text(env.context.database.as_str())),
                    ("table_schema", text(env.catalog.schema_name(object.schema()))),
                    ("table_name", text(object.name())),
                    ("privilege_type", text(privilege.name())),
                    ("is_grantable", text(if is_grantable { "YES" } else { "NO" })),
                    ("with_hierarchy", text("NO")),
                ]);
            }
        }
    }
    all
}
