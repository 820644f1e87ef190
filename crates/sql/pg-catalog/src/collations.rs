//! Collations.

use meridian_sql_binder::deparse::format_collation;
pub use meridian_sql_functions::collation::check;
use meridian_sql_ir::catalog::{Catalog, Column, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::inquiry::BOOTSTRAP;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::{Datum, Oid};

use crate::declare::{NO_OID, NULL, relation};
use crate::encodings::UTF8;
use crate::roles::owner_oid;
use crate::{names, search_path};

pub(super) static RELATIONS: &[Relation] = &[relation! {
    PG_CATALOG.pg_collation = 3456;
    |env| for collation in all(&env.catalog);
    oid: oid = collation.oid(),
    collname: name = env.catalog.collation_name(collation).1,
    collnamespace: oid = env.catalog.collation_name(collation).0,
    collowner: oid = owner(env, collation),
    collprovider: char = provider(collation),
    collisdeterministic: bool = collation.is_deterministic(),
    collencoding: int4 = encoding(&env.catalog, collation),
    collcollate: text = locales(&env.catalog, collation).and_then(|(locale, ctype)| ctype.and(Some(locale))),
    collctype: text = locales(&env.catalog, collation).and_then(|(_, ctype)| ctype),
    colliculocale: text = locales(&env.catalog, collation).filter(|_| collation.is_icu()).map(|(locale, _)| locale),
    collversion: text = NULL,
}];

/// The built-in collations, and those of users.
pub(super) fn all(catalog: &Catalog) -> impl Iterator<Item = Collation> {
    Collation::all().chain(catalog.user_collations().map(|found| found.rules))
}

fn owner(env: &Env, collation: Collation) -> Oid {
    let created = env.catalog.user_collation(collation.oid());
    created.map_or(BOOTSTRAP, |found| owner_oid(env, &found.owner))
}

fn encoding(catalog: &Catalog, collation: Collation) -> i32 {
    match collation {
        _ if collation.is_icu() => -1,
        _ if !collation.is_built_in() => catalog.database.encoding().number(),
        _ if collation.oid().0 < 10_000 => -1,
        _ => UTF8,
    }
}

fn provider(collation: Collation) -> &'static str {
    match collation {
        Collation::DEFAULT => "d",
        _ if collation.is_icu() => "i",
        _ => "c",
    }
}

/// The locale of a collation, and its LC_CTYPE if its provider is libc. `None` for the default.
pub fn locales(catalog: &Catalog, collation: Collation) -> Option<(&str, Option<&str>)> {
    if !collation.is_built_in() {
        let found = catalog.user_collation(collation.oid())?;
        return Some((&found.locale, found.ctype.as_deref()));
    }
    match collation.base_name() {
        "default" => None,
        "ucs_basic" => Some(("C", Some("C"))),
        _ if collation.is_icu() => Some((collation.locale()?, None)),
        name => Some((name, Some(name))),
    }
}

/// The name of a collation, with its schema if the search path does not find it.
pub(super) fn shown(env: &Env, collation: Collation) -> String {
    format_collation(&env.catalog, &search_path(env), collation, &|name| {
        names::quoted(env, name)
    })
}

/// The clause for the collation that a descriptor stores, with a space before it.
pub(super) fn clause(env: &Env, stored: Option<&String>) -> Option<String> {
    Some(format!(" COLLATE {}", shown(env, Collation::named(stored?)?)))
}

/// The names of the schema of such a collation, and of the collation.
pub(super) fn names_of<'e>(env: &'e Env, stored: Option<&String>) -> Option<(&'e str, &'e str)> {
    let (schema, name) = env.catalog.collation_name(Collation::named(stored?)?);
    Some((env.catalog.schema_name(schema), name))
}

/// Whether the name of a collation finds it; NULL if there is none with this OID.
pub(super) fn is_visible(env: &Env, oid: Oid) -> Datum {
    env.catalog.collation(oid).map_or(Datum::Null, |collation| {
        let (_, name) = env.catalog.collation_name(collation);
        Datum::Bool(env.catalog.find_collation(&search_path(env), name) == Some(collation))
    })
}

/// The collation of a type; none if it is not collatable.
pub(super) fn default_collation(ty: Oid) -> Oid {
    match ty.element().unwrap_or(ty) {
        Oid::NAME => Collation::C.oid(),
        element if element.is_collatable() => Collation::DEFAULT.oid(),
        _ => NO_OID,
    }
}

pub(super) fn collation_of(column: &Column) -> Oid {
    let named = column.collation.as_deref().and_then(Collation::named);
    named.map_or_else(|| default_collation(column.ty.oid), Collation::oid)
}
