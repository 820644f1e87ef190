//! From the names of relations and types to their OIDs, and back.

use meridian_sql_binder::Binder;
use meridian_sql_binder::Checks;
use meridian_sql_binder::deparse::format_type;
use meridian_sql_ir::catalog::stored_name;
use meridian_sql_ir::catalog::{Catalog, Column, FIRST_OID, Object, PG_CATALOG, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_ir::privileges::context_may;
use meridian_sql_ir::system::{Lookup, unlisted_schema_name};
use meridian_sql_parser::ast::QualifiedName;
use meridian_sql_types::error::state;
use meridian_sql_types::limits;
use meridian_sql_types::types::text::truncate_name;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::{builtins, search_path};

/// The usable schemas that the setting `search_path` names.
pub(super) fn explicit_path(env: &Env) -> Vec<Oid> {
    let mut path = Vec::new();
    for name in env.context.settings.search_path() {
        let name = if name == "$user" { &env.context.user } else { name };
        if let Ok(schema) = env.catalog.schema_for(name, &env.context)
            && !path.contains(&schema)
            && context_may(&env.context, &env.catalog, schema, Privilege::Usage)
        {
            path.push(schema);
        }
    }
    path
}

/// Looks names up as the session does.
pub(super) fn lookup<'a>(env: &'a Env, search_path: &'a [Oid]) -> Lookup<'a> {
    Lookup {
        catalog: &env.catalog,
        context: &env.context,
        search_path,
        checks_usage: true,
    }
}

pub(super) fn binder<'a>(lookup: &Lookup<'a>) -> Binder<'a> {
    let checks = if lookup.checks_usage {
        Checks::Names
    } else {
        Checks::None
    };
    crate::binder(lookup.catalog, lookup.context, lookup.search_path, "", Vec::new()).checking(checks)
}

/// A binder for stored definitions, which are only inspected.
pub(super) fn inspector(env: &Env) -> Binder<'_> {
    crate::views::inspector(&env.catalog, &env.context, &[])
}

/// The parts of a dotted name in a string. Unlike in a statement, keywords need no quotes.
pub(super) fn split(text: &str) -> SqlResult<Vec<String>> {
    limits::NAME.check(text)?;
    let invalid = || SqlError::new(state::INVALID_NAME, "invalid name syntax");
    let (mut parts, mut rest) = (Vec::new(), text.trim_ascii());
    loop {
        let mut part = String::new();
        if rest.starts_with('"') {
            while let Some(inner) = rest.strip_prefix('"') {
                let (piece, after) = inner.split_once('"').ok_or_else(invalid)?;
                part.push_str(piece);
                part.extend(after.starts_with('"').then_some('"'));
                rest = after;
            }
        } else {
            let end = rest.find(|next: char| next == '.' || next.is_ascii_whitespace());
            let (bare, after) = rest.split_at(end.unwrap_or(rest.len()));
            if bare.is_empty() {
                return Err(invalid());
            }
            (part, rest) = (bare.to_ascii_lowercase(), after);
        }
        parts.push(truncate_name(&part).to_owned());
        if rest.is_empty() {
            return Ok(parts);
        }
        rest = rest
            .trim_ascii()
            .strip_prefix('.')
            .ok_or_else(invalid)?
            .trim_ascii();
    }
}

pub(super) fn parse(text: &str) -> SqlResult<QualifiedName> {
    QualifiedName::of_parts(split(text)?)
}

/// Refuses a name that is qualified with another database.
pub fn require_current_database(name: &QualifiedName, context: &Context) -> SqlResult<()> {
    if name
        .database
        .as_ref()
        .is_some_and(|database| *database != context.database)
    {
        let what = format!("cross-database references are not implemented: {}", name.dotted());
        return Err(SqlError::no_feature(what));
    }
    Ok(())
}

/// A search path with `pg_catalog`, which comes before all permanent schemas unless it is named.
pub(super) fn with_catalog(mut path: Vec<Oid>, context: &Context) -> Vec<Oid> {
    if !path.contains(&PG_CATALOG) {
        let after_temporary = path
            .first()
            .is_some_and(|first| context.temporary_schema == Some(*first));
        path.insert(usize::from(after_temporary), PG_CATALOG);
    }
    path
}

/// The schemas in which a name is looked for, in order.
pub(super) fn schemas(lookup: &Lookup<'_>, name: &QualifiedName) -> SqlResult<Vec<Oid>> {
    require_current_database(name, lookup.context)?;
    let binder = binder(lookup);
    let Some(schema) = &name.schema else {
        let usable = lookup
            .search_path
            .iter()
            .copied()
            .filter(|schema| binder.is_usable(*schema));
        return Ok(with_catalog(usable.collect(), lookup.context));
    };
    let schema = lookup.catalog.schema_for(schema, lookup.context)?;
    binder.require_schema(schema)?;
    Ok(vec![schema])
}

pub(super) fn relation_in(catalog: &Catalog, schema: Oid, name: &str) -> Option<Oid> {
    let system = builtins()
        .relation_in(catalog, schema, name)
        .map(|found| Oid(found.oid));
    system.or_else(|| catalog.relation_in(schema, name))
}

/// The table, view, sequence, index or system relation with this name.
pub fn relation(lookup: &Lookup<'_>, name: &QualifiedName) -> SqlResult<Oid> {
    // To DDL and `to_regclass`, a user's schema `meridian` has only what the user has created.
    if let Some(schema) = name.schema.as_deref()
        && !(schema == "meridian" && lookup.catalog.schema(schema).is_ok())
        && let Some(found) = builtins().unlisted_relation(lookup.catalog, schema, &name.name)
    {
        return Ok(Oid(found.oid));
    }
    let found = schemas(lookup, name)?
        .into_iter()
        .find_map(|schema| relation_in(lookup.catalog, schema, &name.name));
    found.ok_or_else(|| SqlError::undefined_table(name.dotted()))
}

/// The relation that an argument gives by its name or its OID.
pub(super) fn relation_of(env: &Env, argument: Option<&Datum>) -> SqlResult<Oid> {
    match argument {
        Some(Datum::Oid(oid)) => Ok(*oid),
        other => relation(
            &lookup(env, &search_path(env)),
            &parse(other.and_then(Datum::as_text).unwrap_or_default())?,
        ),
    }
}

/// The type with this name.
pub fn named_type(lookup: &Lookup<'_>, name: &QualifiedName) -> SqlResult<Oid> {
    let found = schemas(lookup, name)?
        .into_iter()
        .find_map(|schema| lookup.catalog.find_type(schema, &name.name));
    found.ok_or_else(|| SqlError::undefined_object("type", name.dotted()))
}

/// The column of a table or view with this name.
pub fn column<'a>(object: &'a Object, name: &str) -> SqlResult<&'a Column> {
    let name = stored_name(name, object.columns().map(|column| column.name.as_str()));
    object
        .columns()
        .find(|column| column.name == name)
        .ok_or_else(|| SqlError::undefined_column(name, object.name()))
}

/// The schema and the name of a relation of any kind.
pub(super) fn locate(catalog: &Catalog, oid: Oid) -> Option<(Oid, &str)> {
    match catalog.object(oid).map(|object| &**object) {
        Some(Object::Schema(_) | Object::Routine(_) | Object::Enum(_) | Object::Collation(_)) => None,
        Some(Object::Type(found)) if found.as_composite().is_none() => None,
        Some(object) => Some((object.schema(), object.name())),
        None if oid.0 < FIRST_OID => builtins()
            .relation_by_oid(oid)
            .map(|found| (found.schema, found.name)),
        None => catalog
            .index(oid)
            .map(|(table, index)| (table.schema, index.name.as_str())),
    }
}

/// Whether the search path finds an object by its name alone.
pub(super) fn is_visible(
    env: &Env,
    schema: Oid,
    name: &str,
    find: fn(&Catalog, Oid, &str) -> Option<Oid>,
) -> bool {
    let mut path = with_catalog(search_path(env), &env.context).into_iter();
    path.find(|other| *other == schema || find(&env.catalog, *other, name).is_some()) == Some(schema)
}

pub(super) fn quoted(env: &Env, name: &str) -> String {
    meridian_sql_functions::quote::identifier_in(name, &env.context)
}

pub(super) fn qualified(env: &Env, schema: Oid, name: &str) -> String {
    let schema = match unlisted_schema_name(&env.catalog, schema, name) {
        Some(unlisted) => unlisted,
        None if env.context.temporary_schema == Some(schema) => "pg_temp",
        None => env.catalog.schema_name(schema),
    };
    format!("{}.{}", quoted(env, schema), quoted(env, name))
}

/// The name of a relation, schema-qualified if the search path does not find it.
pub(super) fn relation_name(env: &Env, oid: Oid) -> Option<String> {
    let (schema, name) = locate(&env.catalog, oid)?;
    Some(match is_visible(env, schema, name, relation_in) {
        true => quoted(env, name),
        false => qualified(env, schema, name),
    })
}

/// The same for a type without a typmod.
pub(super) fn type_name(env: &Env, oid: Oid) -> String {
    type_name_in(&env.catalog, &search_path(env), oid)
}

/// The same for any search path.
pub(super) fn type_name_in(catalog: &Catalog, search_path: &[Oid], oid: Oid) -> String {
    match oid {
        Oid::BPCHAR => "character".to_owned(),
        Oid::BIT => "bit".to_owned(),
        _ if Oid::BIT.array() == Some(oid) => "bit[]".to_owned(),
        _ if Oid::BPCHAR.array() == Some(oid) => "character[]".to_owned(),
        _ => format_type(catalog, search_path, oid.into()),
    }
}

/// The names of columns, separated by commas.
pub(super) fn column_list(env: &Env, table: &Table, ids: &[u32]) -> String {
    let columns = ids.iter().filter_map(|id| table.column(*id));
    columns
        .map(|column| quoted(env, &column.name))
        .collect::<Vec<_>>()
        .join(", ")
}
