//! Access control lists, as `aclitem[]`.

use std::collections::BTreeSet;

use meridian_sql_functions::Rows;
use meridian_sql_ir::catalog::{Column, Database, Object, PG_CATALOG, Schema};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::unrecognized;
use meridian_sql_ir::privileges::inquiry::{role_name, role_oid};
use meridian_sql_ir::privileges::{Acl, Class, Granted, PUBLIC, Privilege, Protected};
use meridian_sql_ir::system::Relation;
use meridian_sql_types::interrupt::Pace;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::arguments::{is_true_at, oid_at, rows_of, text_at};
use crate::declare::{NO_OID, relation};
use crate::roles::{owner_oid, shown_owner};

pub(super) const PG_DEFAULT_ACL: Oid = Oid(826);

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_default_acl = 826;
    |env| for ((schema, owner, class, letter), oid) in defaults(env);
    oid: oid = oid,
    defaclrole: oid = owner_oid(env, owner),
    defaclnamespace: oid = if schema.oid == PG_CATALOG { NO_OID } else { schema.oid },
    defaclobjtype: char = letter,
    defaclacl: aclitem_array =
        items(&presented(env, schema.default_acl(class, owner), owner, shown_owner(env, owner))),
}];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("acldefault", &[Oid::CHAR, Oid::OID], Oid(1034), default_list),
    Descriptor::catalog(
        "makeaclitem",
        &[Oid::OID, Oid::OID, Oid::TEXT, Oid::BOOL],
        Oid::ACLITEM,
        make_item,
    ),
    Descriptor {
        is_operator: true,
        ..Descriptor::pure("@>", &[Oid(1034), Oid::ACLITEM], Oid::BOOL, |_, args| {
            Ok(Datum::Bool(contains(args)))
        })
    },
    Descriptor::catalog_set(
        "aclexplode",
        &[Oid(1034)],
        &[
            ("grantor", Oid::OID),
            ("grantee", Oid::OID),
            ("privilege_type", Oid::TEXT),
            ("is_grantable", Oid::BOOL),
        ],
        explode,
    ),
];

/// A complete ACL as text, with the name under which its owner is shown.
pub(super) fn shown(env: &Env, object: Protected<'_>, owner: &str) -> Vec<String> {
    items(&presented(env, object.listed(), object.owner, owner))
}

/// The entries of a list with another name for its owner, whose MAINTAIN version 15 does not show.
fn presented(env: &Env, mut acl: Acl, owner: &str, name: &str) -> Vec<Granted> {
    if !env.context.postgres_version.is_18() {
        acl.revoke(owner, None, [Privilege::Maintain].into_iter().collect(), false);
    }
    acl.renamed(owner, name).0
}

fn items(entries: &[Granted]) -> Vec<String> {
    entries.iter().map(ToString::to_string).collect()
}

/// The complete ACL of an object.
pub(super) fn entries(env: &Env, object: &Object) -> Vec<Granted> {
    let (acl, owner) = (Protected::object(object).listed(), object.owner());
    presented(env, acl, owner, shown_owner(env, owner))
}

/// The ACL of an object, unless it is the default.
pub(super) fn of_object(env: &Env, object: &Object) -> Option<Vec<String>> {
    // Dumps take NULL for what this schema has in a new database.
    let is_public = object.oid() == meridian_sql_ir::catalog::PUBLIC;
    (is_public || !Protected::object(object).is_default()).then(|| items(&entries(env, object)))
}

/// The ACL of a column of a relation.
pub(super) fn column_entries(env: &Env, relation: &Object, column: &Column) -> Vec<Granted> {
    let owner = relation.owner();
    column.acl.clone().renamed(owner, shown_owner(env, owner)).0
}

/// The same as text, unless it is empty.
pub(super) fn of_column(env: &Env, relation: Oid, column: &Column) -> Option<Vec<String>> {
    let relation = env.catalog.object(relation).filter(|_| !column.acl.is_empty())?;
    Some(items(&column_entries(env, relation, column)))
}

/// The same for a database.
pub(super) fn of_database(env: &Env, database: &Database) -> Option<Vec<String>> {
    let found = Protected::database(database);
    (!found.is_default()).then(|| shown(env, found, super::databases::owner(env, database)))
}

/// The rows of `pg_default_acl`: a schema, an owner, a class and its letter; and their OIDs.
pub(super) fn defaults(env: &Env) -> impl Iterator<Item = ((&Schema, &str, Class, &'static str), Oid)> {
    let letters = [
        (Class::Table, "r"),
        (Class::Sequence, "S"),
        (Class::Function, "f"),
        (Class::Type, "T"),
        (Class::Schema, "n"),
    ];
    let mut all = Vec::new();
    for schema in env.catalog.schemas() {
        for (class, letter) in letters {
            let known = schema
                .default_grants
                .iter()
                .filter(|known| known.kind == class.name());
            let owners: BTreeSet<&str> = known.map(|known| known.owner.as_str()).collect();
            all.extend(owners.into_iter().map(|owner| (schema, owner, class, letter)));
        }
    }
    all.into_iter().zip((1 << 30..).map(Oid))
}

fn role_text(env: &Env, oid: Oid) -> String {
    let name = role_name(&env.context, &env.catalog, oid).or((oid == NO_OID).then_some(PUBLIC));
    name.map_or_else(|| oid.to_string(), str::to_owned)
}

/// The privileges for a kind of object if nothing was granted. Dumps hold only the difference.
fn default_list(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let owner = role_text(env, oid_at(args, 1));
    let only = |all: &[Privilege]| Acl(vec![Granted::new(&owner, &owner, all.iter().copied().collect())]);
    let list = match text_at(args, 0) {
        "c" => Acl::default(),
        "r" => Class::Table.defaults(&owner),
        "s" => Class::Sequence.defaults(&owner),
        "n" => Class::Schema.defaults(&owner),
        "d" => Class::Database.defaults(&owner),
        "f" => Class::Function.defaults(&owner),
        "l" | "T" => Class::Type.defaults(&owner),
        "L" => Class::LargeObject.defaults(&owner),
        "t" => only(&[Privilege::Create]),
        "F" | "S" => only(&[Privilege::Usage]),
        other => {
            return Err(SqlError::invalid_value(format!(
                "unrecognized object type \"{other}\""
            )));
        }
    };
    Ok(Datum::array(
        Oid::ACLITEM,
        items(&presented(env, list, &owner, &owner))
            .into_iter()
            .map(Datum::text)
            .collect(),
    ))
}

fn make_item(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let name = text_at(args, 2);
    let privileges = [Privilege::named(name).ok_or_else(|| unrecognized(name))?]
        .into_iter()
        .collect();
    let mut entry = Granted::new(
        &role_text(env, oid_at(args, 0)),
        &role_text(env, oid_at(args, 1)),
        privileges,
    );
    if is_true_at(args, 3) {
        entry.grantable = privileges;
    }
    Ok(Datum::text(entry.to_string()))
}

/// Whether a list gives the grantee of an item all of its privileges, from the same grantor.
fn contains(args: &[Datum]) -> bool {
    let ([Datum::Array(list), _], Some(wanted)) = (args, Granted::parse(text_at(args, 1))) else {
        return false;
    };
    let mut entries = list
        .values
        .iter()
        .paced()
        .filter_map(|item| Granted::parse(item.as_text()?));
    entries.any(|entry| {
        (&entry.to, &entry.by) == (&wanted.to, &wanted.by)
            && wanted.privileges.without(entry.privileges).is_empty()
            && wanted.grantable.without(entry.grantable).is_empty()
    })
}

fn explode(env: &Env, args: &[Datum]) -> SqlResult<Rows> {
    let [Datum::Array(list)] = args else {
        return Ok(rows_of(Vec::new()));
    };
    let role = |name: &str| Datum::Oid(role_oid(&env.context, name));
    let mut rows = Vec::new();
    for item in &list.values {
        let entry = item.as_text().and_then(Granted::parse);
        let entry = entry.ok_or_else(|| {
            SqlError::invalid_text("an aclitem must have the form grantee=privileges/grantor")
        })?;
        for privilege in entry.privileges.iter() {
            rows.push(vec![
                role(&entry.by),
                role(&entry.to),
                Datum::text(privilege.name()),
                Datum::Bool(entry.grantable.has(privilege)),
            ]);
        }
    }
    Ok(rows_of(rows))
}
