//! The text forms of `regclass`, `regtype` and the other object identifier types.

use meridian_sql_functions::quote::identifier_in;
use meridian_sql_ir::catalog::{Catalog, FIRST_OID, PG_CATALOG};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::privileges::inquiry::{role_name, role_oid};
use meridian_sql_ir::system::Lookup;
use meridian_sql_types::error::state;
use meridian_sql_types::limits;
use meridian_sql_types::types::array;
use meridian_sql_types::types::text_search::configurations;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Context, Datum, Oid, SqlError, SqlResult};

use crate::arguments::{oid_at, text_at};
use crate::members::Member;
use crate::names::quoted;
use crate::{names, routines, search_path};

pub(super) static FUNCTIONS: &[Descriptor] = &[
    // The binder calls these for casts. The second argument is the type.
    Descriptor::catalog("reg_in", &[Oid::TEXT, Oid::OID], Oid::OID, |env, args| {
        read_in(env, text_at(args, 0), oid_at(args, 1))
    })
    .internal(),
    Descriptor::catalog("reg_out", &[Oid::ANY, Oid::OID], Oid::TEXT, |env, args| {
        Ok(write(env, args.first().unwrap_or(&Datum::Null), oid_at(args, 1)))
    })
    .internal(),
    Descriptor::catalog("reg_send", &[Oid::ANY, Oid::OID], Oid::ANY, |env, args| {
        Ok(both_forms(
            env,
            args.first().unwrap_or(&Datum::Null),
            oid_at(args, 1),
        ))
    })
    .internal(),
    finder::<{ Oid::REGCLASS.0 }>("to_regclass"),
    finder::<{ Oid::REGTYPE.0 }>("to_regtype"),
    finder::<{ Oid::REGNAMESPACE.0 }>("to_regnamespace"),
    finder::<{ Oid::REGCOLLATION.0 }>("to_regcollation"),
    finder::<{ Oid::REGROLE.0 }>("to_regrole"),
    finder::<{ Oid::REGPROC.0 }>("to_regproc"),
    finder::<{ Oid::REGPROCEDURE.0 }>("to_regprocedure"),
    finder::<{ Oid::REGOPER.0 }>("to_regoper"),
    finder::<{ Oid::REGOPERATOR.0 }>("to_regoperator"),
];

/// Reads a value of an object identifier type, of an array of them, or of a user-defined type.
pub fn read(lookup: &Lookup<'_>, text: &str, ty: Oid) -> SqlResult<Datum> {
    if ty.0 >= FIRST_OID {
        let read_name = |text: &str, ty: Oid| read(lookup, text, ty);
        return lookup
            .catalog
            .read_text_with(text, ty.into(), lookup.context, &read_name);
    }
    if let Some(element) = ty.element() {
        return Ok(Datum::Array(
            array::parse(text, element, true, &|text| read(lookup, text, element))?.into(),
        ));
    }
    match text {
        "-" if !matches!(ty, Oid::REGOPER | Oid::REGOPERATOR) => Ok(Datum::Oid(Oid(0))),
        _ if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) => {
            lookup.catalog.read_text(text, Oid::OID.into(), lookup.context)
        }
        _ => resolve(lookup, text, ty).map(Datum::Oid),
    }
}

pub(super) fn read_in(env: &Env, text: &str, ty: Oid) -> SqlResult<Datum> {
    read(&names::lookup(env, &search_path(env)), text, ty)
}

const fn finder<const TYPE: u32>(name: &'static str) -> Descriptor {
    Descriptor::catalog(name, &[Oid::TEXT], Oid(TYPE), |env, args| {
        find(env, args, Oid(TYPE))
    })
}

/// `to_regclass` and its relatives: NULL if there is no such object.
fn find(env: &Env, args: &[Datum], ty: Oid) -> SqlResult<Datum> {
    let missing = [
        state::UNDEFINED_TABLE,
        state::UNDEFINED_OBJECT,
        state::UNDEFINED_FUNCTION,
        state::AMBIGUOUS_FUNCTION,
        state::INVALID_SCHEMA_NAME,
    ];
    match resolve(&names::lookup(env, &search_path(env)), text_at(args, 0), ty) {
        Err(error) if missing.contains(&error.code) => Ok(Datum::Null),
        // Drivers probe for types in this way.
        Err(error) if ty == Oid::REGTYPE && error.code == state::FEATURE_NOT_SUPPORTED => Ok(Datum::Null),
        found => found.map(Datum::Oid),
    }
}

fn resolve(lookup: &Lookup<'_>, text: &str, ty: Oid) -> SqlResult<Oid> {
    limits::NAME.check(text)?;
    let plain_name = || match names::split(text)?.as_slice() {
        [name] => Ok(name.clone()),
        _ => Err(SqlError::new(state::INVALID_NAME, "invalid name syntax")),
    };
    match ty {
        Oid::REGCLASS => names::relation(lookup, &names::parse(text)?),
        Oid::REGTYPE => Ok(names::binder(lookup)
            .data_type(&meridian_sql_parser::parse_type_name(text)?)?
            .oid),
        Oid::REGCOLLATION => {
            let name = names::parse(text)?;
            Ok(names::binder(lookup).collation_named(&name)?.oid())
        }
        Oid::REGCONFIG | Oid::REGDICTIONARY => configurations::find(text, ty),
        Oid::REGNAMESPACE => lookup.catalog.schema(&plain_name()?),
        Oid::REGROLE => {
            let name = plain_name()?;
            let oid = role_oid(lookup.context, &name);
            let found = role_name(lookup.context, lookup.catalog, oid).map(|_| oid);
            found.ok_or_else(|| SqlError::undefined_object("role", name))
        }
        _ => resolve_callable(lookup, text, ty),
    }
}

/// The built-in objects that a value of this type can name.
fn callables(catalog: &Catalog, ty: Oid) -> impl Iterator<Item = &'static Member> {
    let all = match ty {
        Oid::REGOPER | Oid::REGOPERATOR => super::operators::members(),
        _ => super::procedures::members(),
    };
    all.iter()
        .filter(move |member| member.function.is_listed_in(catalog))
}

/// Whether one of these schemas has a built-in function or operator.
fn is_found(member: &Member, catalog: &Catalog, schemas: &[Oid]) -> bool {
    member.is_always_there && schemas.contains(&PG_CATALOG)
        || member
            .schema(catalog)
            .is_some_and(|schema| schemas.contains(&schema))
}

fn resolve_callable(lookup: &Lookup<'_>, text: &str, ty: Oid) -> SqlResult<Oid> {
    let (name, wanted) = match ty {
        Oid::REGPROC | Oid::REGOPER => (text, None),
        _ => signature(lookup, text, ty).map(|(name, types)| (name, Some(types)))?,
    };
    let name = names::parse(name)?;
    let schemas = names::schemas(lookup, &name)?;
    let is_wanted = |args: &[Oid]| wanted.as_ref().is_none_or(|wanted| wanted == args);
    let built_in = callables(lookup.catalog, ty).filter(|it| {
        it.function.name == name.name && is_wanted(it.function.args) && is_found(it, lookup.catalog, &schemas)
    });
    let mut routines = match ty {
        Oid::REGPROC | Oid::REGPROCEDURE => names::binder(lookup).visible_routines(&name)?,
        _ => {
            let all = lookup.catalog.operators_named(&name.name);
            all.filter(|found| schemas.contains(&found.schema))
                .cloned()
                .collect()
        }
    };
    routines.retain(|found| is_wanted(&found.input_types()));
    // As in a call, a routine hides the function of an extension that has its arguments.
    let is_hidden = |member: &Member| {
        let has_twin = routines
            .iter()
            .any(|found| found.input_types() == member.function.args);
        member.extension.is_some() && !member.function.is_operator && has_twin
    };
    let mut found = built_in
        .filter(|member| !is_hidden(member))
        .map(|member| Oid(member.function.id.0))
        .chain(routines.iter().map(|found| found.oid));
    let kind = if matches!(ty, Oid::REGOPER | Oid::REGOPERATOR) {
        "operator"
    } else {
        "function"
    };
    match (found.next(), found.next()) {
        (None, _) => Err(SqlError::new(
            state::UNDEFINED_FUNCTION,
            format!("{kind} \"{text}\" does not exist"),
        )),
        (Some(_), Some(_)) if wanted.is_none() => Err(SqlError::new(
            state::AMBIGUOUS_FUNCTION,
            format!("more than one {kind} named \"{text}\""),
        )),
        (Some(oid), _) => Ok(oid),
    }
}

/// The name and the argument types in a text like `round(numeric(5, 2), int)`.
fn signature<'a>(lookup: &Lookup<'_>, text: &'a str, ty: Oid) -> SqlResult<(&'a str, Vec<Oid>)> {
    let expected = |side| SqlError::invalid_text(format!("expected a {side} parenthesis"));
    let (name, list) = text.split_once('(').ok_or_else(|| expected("left"))?;
    let list = list
        .trim_end()
        .strip_suffix(')')
        .ok_or_else(|| expected("right"))?
        .trim();
    let (mut depth, mut is_quoted) = (0_usize, false);
    let types = list.split_terminator(|next| {
        match next {
            '"' => is_quoted = !is_quoted,
            '(' if !is_quoted => depth += 1,
            ')' if !is_quoted => depth = depth.saturating_sub(1),
            _ => {}
        }
        next == ',' && depth == 0 && !is_quoted
    });
    let types = types.filter(|name| ty != Oid::REGOPERATOR || !name.trim().eq_ignore_ascii_case("none"));
    Ok((
        name,
        types
            .map(|name| resolve(lookup, name, Oid::REGTYPE))
            .collect::<SqlResult<_>>()?,
    ))
}

/// Pairs each OID with its name, because a plan does not know in which format a client wants it.
fn both_forms(env: &Env, value: &Datum, ty: Oid) -> Datum {
    match value {
        Datum::Array(all) => {
            let element = ty.element().unwrap_or(ty);
            let values = all.values.iter().map(|value| both_forms(env, value, element));
            all.with_values(element, values.collect::<Vec<_>>())
        }
        Datum::Oid(_) => Datum::Record(vec![value.clone(), write(env, value, ty)].into()),
        _ => Datum::Null,
    }
}

/// The name of an object; its OID if there is none.
fn write(env: &Env, value: &Datum, ty: Oid) -> Datum {
    match value {
        Datum::Array(all) => {
            let values = all
                .values
                .iter()
                .map(|value| write(env, value, ty.element().unwrap_or(ty)))
                .collect();
            let mut text = String::new();
            array::write(
                &Array {
                    element: Oid::TEXT,
                    dimensions: all.dimensions.clone(),
                    values,
                },
                &env.context,
                &mut text,
            );
            Datum::text(text)
        }
        Datum::Oid(Oid(0)) if !matches!(ty, Oid::REGOPER | Oid::REGOPERATOR) => Datum::text("-"),
        Datum::Oid(oid) => Datum::text(name_of(env, *oid, ty).unwrap_or_else(|| oid.to_string())),
        _ => Datum::Null,
    }
}

pub(super) fn name_of(env: &Env, oid: Oid, ty: Oid) -> Option<String> {
    match ty {
        Oid::REGCLASS => names::relation_name(env, oid),
        Oid::REGTYPE => env
            .catalog
            .type_descriptor(oid)
            .map(|_| names::type_name(env, oid)),
        Oid::REGCOLLATION => Some(crate::collations::shown(env, env.catalog.collation(oid)?)),
        Oid::REGCONFIG | Oid::REGDICTIONARY => configurations::name_of(oid, ty),
        Oid::REGNAMESPACE => Some(quoted(env, &env.catalog.object(oid)?.as_schema()?.name)),
        Oid::REGROLE => role_name(&env.context, &env.catalog, oid).map(|name| quoted(env, name)),
        Oid::REGPROCEDURE if oid.0 >= FIRST_OID => {
            Some(routines::signature_text(env, env.catalog.routine(oid)?))
        }
        Oid::REGOPER | Oid::REGOPERATOR if oid.0 >= FIRST_OID => {
            let operator = env
                .catalog
                .routine(oid)
                .filter(|found| found.as_operator().is_some())?;
            Some(super::operators::text(env, operator, ty == Oid::REGOPERATOR))
        }
        Oid::REGPROC if oid.0 >= FIRST_OID => {
            let routine = env.catalog.routine(oid)?;
            let name = quoted(env, &routine.name);
            Some(match read_in(env, &name, ty) {
                Ok(Datum::Oid(found)) if found == oid => name,
                _ => names::qualified(env, routine.schema, &routine.name),
            })
        }
        _ => {
            let member = callables(&env.catalog, ty).find(|member| member.function.id.0 == oid.0)?;
            let path = names::with_catalog(search_path(env), &env.context);
            member_name(&env.catalog, &env.context, &path, member, ty)
        }
    }
}

/// See [`NameBuiltIn`](meridian_sql_ir::system::NameBuiltIn).
pub fn name_built_in(
    catalog: &Catalog,
    context: &Context,
    path: &[Oid],
    oid: Oid,
    ty: Oid,
) -> Option<String> {
    let member = callables(catalog, ty).find(|member| member.function.id.0 == oid.0)?;
    let home = qualifier(member, catalog, path)?;
    let is_ambiguous = has_rival(member, catalog, &[home], ty);
    member_name(catalog, context, path, member, ty).filter(|_| !is_ambiguous)
}

/// The schema with which a name finds a built-in function or operator. `pg_catalog` stays right
/// when an extension goes, so texts that rely on no search path prefer it.
fn qualifier(member: &Member, catalog: &Catalog, path: &[Oid]) -> Option<Oid> {
    match member.is_always_there && path.is_empty() {
        true => Some(PG_CATALOG),
        false => member.schema(catalog),
    }
}

/// Whether its name, as a value of this type, also means another built-in one in these schemas.
fn has_rival(member: &Member, catalog: &Catalog, schemas: &[Oid], ty: Oid) -> bool {
    let is_rival = |other: &Member| {
        other.function.name == member.function.name
            && other.function.id.0 != member.function.id.0
            && is_found(other, catalog, schemas)
    };
    matches!(ty, Oid::REGPROC | Oid::REGOPER) && callables(catalog, ty).any(is_rival)
}

fn member_name(
    catalog: &Catalog,
    context: &Context,
    path: &[Oid],
    member: &Member,
    ty: Oid,
) -> Option<String> {
    let (name, args) = (member.function.name, member.function.args);
    let schema = identifier_in(catalog.schema_name(qualifier(member, catalog, path)?), context);
    let is_operator = matches!(ty, Oid::REGOPER | Oid::REGOPERATOR);
    let shown = if is_operator {
        name.to_owned()
    } else {
        identifier_in(name, context)
    };
    let shown = match is_found(member, catalog, path) && !has_rival(member, catalog, path, ty) {
        true => shown,
        false => format!("{schema}.{shown}"),
    };
    if matches!(ty, Oid::REGPROC | Oid::REGOPER) {
        return Some(shown);
    }
    let types = Vec::from_iter(args.iter().map(|ty| names::type_name_in(catalog, path, *ty)));
    let left = if is_operator && args.len() == 1 {
        "NONE,"
    } else {
        ""
    };
    Some(format!("{shown}({left}{})", types.join(",")))
}
