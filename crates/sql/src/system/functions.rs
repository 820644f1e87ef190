//! Functions that look into the catalogue or the session.

use super::{
    RELATIONS, SystemFunction, describe, expressions, is_visible, relation_name, roles, search_path,
};
use meridian_sql_ir::catalog::{INFORMATION_SCHEMA, Object};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::Env;
use crate::syntax::quoted;
use meridian_sql_types::value::Array;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

const NAMES: Oid = Oid(1003);

const fn function(
    name: &'static str,
    args: &'static [Oid],
    result: Oid,
    call: fn(&Env, &[Datum]) -> SqlResult<Datum>,
) -> SystemFunction {
    SystemFunction {
        name,
        args,
        result,
        is_strict: true,
        call,
    }
}

/// A function that is called with NULLs, too.
const fn with_nulls(mut function: SystemFunction) -> SystemFunction {
    function.is_strict = false;
    function
}

/// All functions that look into the catalogue.
pub static FUNCTIONS: &[SystemFunction] = &[
    // The names of objects, for types that keep numbers.
    function("regclass_name", &[Oid::ANY], Oid::TEXT, |env, args| {
        Ok(named(args, |oid| relation_name(env, oid)))
    }),
    function("regtype_name", &[Oid::ANY], Oid::TEXT, |env, args| {
        Ok(named(args, |oid| {
            Some(describe::shown_type(env, oid.into())).filter(|name| name != "???")
        }))
    }),
    function("regnamespace_name", &[Oid::ANY], Oid::TEXT, |env, args| {
        Ok(named(args, |oid| {
            Some(env.catalog.schema_name(oid))
                .filter(|name| !name.is_empty())
                .map(quoted)
        }))
    }),
    function("regrole_name", &[Oid::ANY], Oid::TEXT, |env, args| {
        Ok(named(args, |oid| roles::name(env, oid).map(quoted)))
    }),
    function("regproc_name", &[Oid::ANY], Oid::TEXT, |_, args| {
        Ok(named(args, |_| None))
    }),
    // Objects as SQL.
    with_nulls(function(
        "format_type",
        &[Oid::OID, Oid::INT4],
        Oid::TEXT,
        |env, args| {
            let modifier = int(args, 1)
                .and_then(|modifier| i32::try_from(modifier).ok())
                .unwrap_or(-1);
            Ok(match args.first() {
                Some(Datum::Oid(Oid(0))) => Datum::text("-"),
                Some(Datum::Oid(oid)) => Datum::text(describe::shown_type(env, Type { oid: *oid, modifier })),
                _ => Datum::Null,
            })
        },
    )),
    function("pg_get_expr", &[Oid::ANY, Oid::OID], Oid::TEXT, first),
    function(
        "pg_get_expr",
        &[Oid::ANY, Oid::OID, Oid::BOOL],
        Oid::TEXT,
        |env, args| match args {
            // The long form is stored. Its literals have types already.
            [Datum::Text(text), Datum::Oid(table), Datum::Bool(true)] => {
                let table = env.catalog.table(*table);
                Ok(Datum::text(expressions::shown(env, table, text, None, true)))
            }
            _ => first(env, args),
        },
    ),
    function("pg_get_indexdef", &[Oid::OID], Oid::TEXT, index_definition),
    function(
        "pg_get_indexdef",
        &[Oid::OID, Oid::INT4, Oid::BOOL],
        Oid::TEXT,
        index_definition,
    ),
    function(
        "pg_get_constraintdef",
        &[Oid::OID],
        Oid::TEXT,
        constraint_definition,
    ),
    function(
        "pg_get_constraintdef",
        &[Oid::OID, Oid::BOOL],
        Oid::TEXT,
        constraint_definition,
    ),
    function("pg_get_viewdef", &[Oid::OID], Oid::TEXT, view_definition),
    function(
        "pg_get_viewdef",
        &[Oid::OID, Oid::BOOL],
        Oid::TEXT,
        view_definition,
    ),
    function(
        "pg_get_viewdef",
        &[Oid::OID, Oid::INT4],
        Oid::TEXT,
        view_definition,
    ),
    function(
        "pg_get_serial_sequence",
        &[Oid::TEXT, Oid::TEXT],
        Oid::TEXT,
        serial_sequence,
    ),
    function("pg_get_userbyid", &[Oid::OID], Oid::NAME, |env, args| {
        let number = oid(args).unwrap_or_default();
        Ok(match roles::name(env, number) {
            Some(name) => Datum::text(name),
            None => Datum::text(format!("unknown (OID={number})")),
        })
    }),
    function("pg_get_triggerdef", &[Oid::OID], Oid::TEXT, nothing),
    function("pg_get_triggerdef", &[Oid::OID, Oid::BOOL], Oid::TEXT, nothing),
    function("pg_get_ruledef", &[Oid::OID], Oid::TEXT, nothing),
    function("pg_get_ruledef", &[Oid::OID, Oid::BOOL], Oid::TEXT, nothing),
    function(
        "pg_get_function_identity_arguments",
        &[Oid::OID],
        Oid::TEXT,
        nothing,
    ),
    function("pg_get_function_result", &[Oid::OID], Oid::TEXT, nothing),
    function("pg_get_function_arguments", &[Oid::OID], Oid::TEXT, nothing),
    function("pg_get_partkeydef", &[Oid::OID], Oid::TEXT, nothing),
    function("pg_get_statisticsobjdef_columns", &[Oid::OID], Oid::TEXT, nothing),
    // Comments.
    function("obj_description", &[Oid::OID], Oid::TEXT, comment),
    function("obj_description", &[Oid::OID, Oid::NAME], Oid::TEXT, comment),
    function("shobj_description", &[Oid::OID, Oid::NAME], Oid::TEXT, nothing),
    function(
        "col_description",
        &[Oid::OID, Oid::INT4],
        Oid::TEXT,
        |env, args| {
            let table = oid(args).and_then(|oid| env.catalog.table(oid));
            let id = int(args, 1)
                .and_then(|id| u32::try_from(id).ok())
                .unwrap_or_default();
            let comment = table.and_then(|table| table.column(id)?.comment.clone());
            Ok(comment.map_or(Datum::Null, Datum::text))
        },
    ),
    // Visibility.
    function("pg_table_is_visible", &[Oid::OID], Oid::BOOL, |env, args| {
        let path = search_path(env);
        let found = oid(args).and_then(|oid| match env.catalog.object(oid) {
            Some(object) => Some((object.schema(), object.name().to_owned())),
            None => env
                .catalog
                .index(oid)
                .map(|(table, index)| (table.schema, index.name.clone())),
        });
        Ok(Datum::Bool(match found {
            Some((schema, name)) => is_visible(&env.catalog, &path, schema, &name),
            // System relations: those of pg_catalog are always found.
            None => {
                let relation = oid(args).and_then(|oid| RELATIONS.iter().find(|found| found.oid == oid.0));
                relation.is_none_or(|found| !found.is_information || path.contains(&INFORMATION_SCHEMA))
            }
        }))
    }),
    function("pg_type_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_function_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_operator_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_collation_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_opclass_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_statistics_obj_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_relation_is_publishable", &[Oid::REGCLASS], Oid::BOOL, no),
    function("pg_is_other_temp_schema", &[Oid::OID], Oid::BOOL, no),
    function(
        "pg_relation_is_updatable",
        &[Oid::REGCLASS, Oid::BOOL],
        Oid::INT4,
        |_, _| Ok(Datum::Int4(28)),
    ),
    // Sizes are not known per table.
    function("pg_table_size", &[Oid::REGCLASS], Oid::INT8, nothing),
    function("pg_total_relation_size", &[Oid::REGCLASS], Oid::INT8, nothing),
    function("pg_relation_size", &[Oid::REGCLASS], Oid::INT8, nothing),
    function("pg_indexes_size", &[Oid::REGCLASS], Oid::INT8, nothing),
    function("pg_database_size", &[Oid::NAME], Oid::INT8, nothing),
    // The session.
    function("current_user", &[], Oid::NAME, user),
    function("session_user", &[], Oid::NAME, user),
    function("user", &[], Oid::NAME, user),
    function("current_role", &[], Oid::NAME, user),
    function("current_database", &[], Oid::NAME, database),
    function("current_catalog", &[], Oid::NAME, database),
    function("current_schema", &[], Oid::NAME, |env, _| {
        let first = lasting_path(env).next();
        Ok(first.map_or(Datum::Null, |schema| Datum::text(env.catalog.schema_name(schema))))
    }),
    function("current_schemas", &[Oid::BOOL], NAMES, |env, args| {
        let with_system = args.first().and_then(Datum::as_bool) == Some(true);
        let temporary = env.context.temporary_schema.filter(|_| with_system);
        let temporary = temporary.map(|schema| env.catalog.schema_name(schema));
        let temporary = temporary.filter(|name| !name.is_empty());
        let system = temporary.into_iter().chain(with_system.then_some("pg_catalog"));
        let path = lasting_path(env).map(|schema| env.catalog.schema_name(schema));
        let names = system.chain(path).map(Datum::text).collect();
        Ok(Datum::Array(Array::new(Oid::NAME, names).into()))
    }),
    function("version", &[], Oid::TEXT, |_, _| {
        let version = env!("CARGO_PKG_VERSION");
        Ok(Datum::text(format!(
            "PostgreSQL 15.0 (Meridian {version}) on {}, 64-bit",
            std::env::consts::ARCH
        )))
    }),
    function(
        "current_setting",
        &[Oid::TEXT],
        Oid::TEXT,
        |env, args| match setting(env, args) {
            Some(value) => Ok(value),
            None => {
                let name = args.first().and_then(Datum::as_text).unwrap_or_default();
                let what = format!("unrecognized configuration parameter \"{name}\"");
                Err(SqlError::new(state::UNDEFINED_OBJECT, what))
            }
        },
    ),
    function(
        "current_setting",
        &[Oid::TEXT, Oid::BOOL],
        Oid::TEXT,
        |env, args| Ok(setting(env, args).unwrap_or_default()),
    ),
    with_nulls(function(
        "set_config",
        &[Oid::TEXT, Oid::TEXT, Oid::BOOL],
        Oid::TEXT,
        |env, args| {
            let [Datum::Text(name), value, is_local] = args else {
                return Ok(Datum::Null);
            };
            let value = value.as_text().unwrap_or_default().to_owned();
            let request = (name.to_string(), value.clone(), is_local.as_bool() == Some(true));
            env.context
                .requests
                .lock()
                .unwrap_or_else(std::sync::PoisonError::into_inner)
                .push(request);
            Ok(Datum::text(value))
        },
    )),
    function("pg_tablespace_location", &[Oid::OID], Oid::TEXT, |_, _| {
        Ok(Datum::text(""))
    }),
    function("pg_conversion_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_ts_config_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_ts_dict_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_ts_parser_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_ts_template_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_opfamily_is_visible", &[Oid::OID], Oid::BOOL, yes),
    function("pg_size_pretty", &[Oid::INT8], Oid::TEXT, |_, args| {
        Ok(Datum::text(pretty_size(int(args, 0).unwrap_or_default())))
    }),
    function("pg_is_in_recovery", &[], Oid::BOOL, no),
    function(
        "acldefault",
        &[Oid::CHAR, Oid::OID],
        Oid(1034),
        roles::default_acl,
    ),
    function("getdatabaseencoding", &[], Oid::NAME, |_, _| {
        Ok(Datum::text("UTF8"))
    }),
    function("pg_char_to_encoding", &[Oid::NAME], Oid::INT4, |_, args| {
        let name = args.first().and_then(Datum::as_text).unwrap_or_default();
        Ok(Datum::Int4(match name.to_uppercase().as_str() {
            "UTF8" | "UTF-8" | "UNICODE" => 6,
            "SQL_ASCII" => 0,
            _ => -1,
        }))
    }),
    function("pg_client_encoding", &[], Oid::NAME, |_, _| {
        Ok(Datum::text("UTF8"))
    }),
    function("pg_encoding_to_char", &[Oid::INT4], Oid::NAME, |_, args| {
        Ok(Datum::text(match int(args, 0) {
            Some(6) => "UTF8",
            Some(0) => "SQL_ASCII",
            _ => "",
        }))
    }),
    function("inet_server_addr", &[], Oid::TEXT, nothing),
    function("inet_client_addr", &[], Oid::TEXT, nothing),
    // Names of objects.
    function("to_regclass", &[Oid::TEXT], Oid::REGCLASS, |env, args| {
        let name = args.first().and_then(Datum::as_text).unwrap_or_default();
        Ok(find_relation(env, name).map_or(Datum::Null, Datum::Oid))
    }),
    function("to_regtype", &[Oid::TEXT], Oid::REGTYPE, |env, args| {
        let name = args.first().and_then(Datum::as_text).unwrap_or_default();
        Ok(find_type(env, name).map_or(Datum::Null, Datum::Oid))
    }),
    // Conversions of texts, which fail if there is no such object.
    function("regclass_in", &[Oid::TEXT], Oid::REGCLASS, |env, args| {
        let name = args.first().and_then(Datum::as_text).unwrap_or_default();
        let found = number(name).or_else(|| find_relation(env, name));
        found.map(Datum::Oid).ok_or_else(|| {
            let what = format!("relation \"{name}\" does not exist");
            SqlError::new(state::UNDEFINED_TABLE, what)
        })
    }),
    function("regtype_in", &[Oid::TEXT], Oid::REGTYPE, |env, args| {
        let name = args.first().and_then(Datum::as_text).unwrap_or_default();
        let found = number(name).or_else(|| find_type(env, name));
        found.map(Datum::Oid).ok_or_else(|| {
            let what = format!("type \"{name}\" does not exist");
            SqlError::new(state::UNDEFINED_OBJECT, what)
        })
    }),
];

/// The search path without temporary tables.
fn lasting_path(env: &Env) -> impl Iterator<Item = Oid> {
    let temporary = env.context.temporary_schema;
    let path = search_path(env).into_iter();
    path.filter(move |schema| Some(*schema) != temporary)
}

/// The number that stands for an object instead of its name.
fn number(name: &str) -> Option<Oid> {
    match name {
        "-" => Some(Oid(0)),
        _ => name.parse().ok().map(Oid),
    }
}

fn find_type(env: &Env, name: &str) -> Option<Oid> {
    let bare = name.rsplit('.').next().unwrap_or_default().trim_matches('"');
    let built_in = meridian_sql_types::types::BUILT_IN
        .iter()
        .find(|found| found.name == bare || found.sql_name == bare);
    built_in.map(|found| found.oid).or_else(|| {
        search_path(env)
            .into_iter()
            .find_map(|schema| env.catalog.type_in(schema, bare))
    })
}

/// A size with the unit in which it has up to five digits, rounded half away from zero.
fn pretty_size(bytes: i64) -> String {
    if bytes.unsigned_abs() < 10 * 1_024 {
        return format!("{bytes} bytes");
    }
    // Half units, so that the last step can round.
    let mut halves = bytes / 512;
    for unit in ["kB", "MB", "GB", "TB"] {
        if halves.unsigned_abs() < 20 * 1_024 - 1 {
            return format!("{} {unit}", (halves + halves.signum()) / 2);
        }
        halves /= 1_024;
    }
    format!("{} PB", (halves + halves.signum()) / 2)
}

fn oid(args: &[Datum]) -> Option<Oid> {
    match args.first() {
        Some(Datum::Oid(oid)) => Some(*oid),
        _ => None,
    }
}

fn int(args: &[Datum], place: usize) -> Option<i64> {
    args.get(place).and_then(Datum::as_int)
}

/// The name of an object; its number if there is none.
fn named(args: &[Datum], find: impl Fn(Oid) -> Option<String>) -> Datum {
    match oid(args) {
        None => Datum::Null,
        Some(Oid(0)) => Datum::text("-"),
        Some(oid) => Datum::text(find(oid).unwrap_or_else(|| oid.to_string())),
    }
}

fn first(_: &Env, args: &[Datum]) -> SqlResult<Datum> {
    Ok(args.first().cloned().unwrap_or_default())
}

fn nothing(_: &Env, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Null)
}

fn yes(_: &Env, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bool(true))
}

fn no(_: &Env, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::Bool(false))
}

fn user(env: &Env, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::text(env.context.user.as_str()))
}

fn database(env: &Env, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::text(env.context.database.as_str()))
}

fn setting(env: &Env, args: &[Datum]) -> Option<Datum> {
    let name = args.first().and_then(Datum::as_text).unwrap_or_default();
    let mut settings = env.context.settings.iter();
    settings
        .find(|(known, _)| known.eq_ignore_ascii_case(name))
        .map(|(_, value)| Datum::text(value.as_str()))
}

fn comment(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some(oid) = oid(args) else {
        return Ok(Datum::Null);
    };
    let is_constraint = args.get(1).and_then(Datum::as_text) == Some("pg_constraint");
    let comment = match env.catalog.object(oid).map(|object| &**object) {
        Some(Object::Table(found)) => found.comment.clone(),
        Some(Object::View(found)) => found.comment.clone(),
        Some(Object::Sequence(found)) => found.comment.clone(),
        Some(Object::Schema(found)) => found.comment.clone(),
        Some(Object::Enum(_)) => None,
        None => {
            let mut parts = env.catalog.tables().flat_map(|table| &table.part_comments);
            let found = parts.find(|part| part.oid == oid && part.is_constraint == is_constraint);
            found.map(|part| part.text.clone())
        }
    };
    Ok(comment.map_or(Datum::Null, Datum::text))
}

fn index_definition(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some((table, index)) = oid(args).and_then(|oid| env.catalog.index(oid)) else {
        return Ok(Datum::Null);
    };
    let column = int(args, 1)
        .and_then(|column| usize::try_from(column).ok())
        .unwrap_or(0);
    Ok(match column.checked_sub(1) {
        Some(column) => {
            let columns = describe::index_columns(env, table, index, is_short(args));
            let shown = columns.get(column).map(|column| column.trim_end_matches(" DESC"));
            shown.map_or_else(|| Datum::text(""), Datum::text)
        }
        None => Datum::text(describe::index(env, table, index, is_short(args))),
    })
}

fn constraint_definition(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let Some(oid) = oid(args) else {
        return Ok(Datum::Null);
    };
    for table in env.catalog.tables() {
        let mut constraints = table.index_constraints();
        if let Some((index, is_primary)) = constraints.find(|(index, _)| index.oid == oid) {
            return Ok(Datum::text(describe::unique(env, table, index, is_primary)));
        }
        if let Some(check) = table.checks.iter().find(|check| check.oid == oid) {
            let ending = not_valid(check.is_unchecked);
            let condition = expressions::shown(env, Some(table), &check.condition, None, is_short(args));
            return Ok(Datum::text(format!("CHECK ({condition}){ending}")));
        }
        if let Some(key) = table.foreign_keys.iter().find(|key| key.oid == oid) {
            let ending = not_valid(key.is_unchecked);
            return Ok(Datum::text(describe::foreign_key(env, table, key) + ending));
        }
    }
    Ok(Datum::Null)
}

/// Whether the last argument asks for the form that is easy to read.
fn is_short(args: &[Datum]) -> bool {
    matches!(args.last(), Some(Datum::Bool(true)))
}

fn not_valid(is_unchecked: bool) -> &'static str {
    if is_unchecked { " NOT VALID" } else { "" }
}

fn view_definition(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    Ok(
        match oid(args)
            .and_then(|oid| env.catalog.object(oid))
            .map(|object| &**object)
        {
            Some(Object::View(view)) => {
                // Instead of true, there may be the width of a line.
                let is_short = is_short(args) || matches!(args.get(1), Some(Datum::Int4(_)));
                let query = super::views::definition(env, view, is_short);
                Datum::text(format!("{query};"))
            }
            _ => Datum::Null,
        },
    )
}

pub(super) fn find_relation(env: &Env, name: &str) -> Option<Oid> {
    let (schema, bare) = match name.rsplit_once('.') {
        Some((schema, bare)) => (Some(schema.trim_matches('"')), bare),
        None => (None, name),
    };
    let bare = if bare.starts_with('"') {
        bare.trim_matches('"').to_owned()
    } else {
        bare.to_lowercase()
    };
    let schemas = match schema {
        Some(schema) => vec![env.catalog.schema_for(schema, &env.context).ok()?],
        None => search_path(env),
    };
    schemas
        .into_iter()
        .find_map(|schema| env.catalog.relation_in(schema, &bare))
        .or_else(|| {
            super::named(schema == Some("information_schema"), &bare).map(|relation| Oid(relation.oid))
        })
}

fn serial_sequence(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [Datum::Text(table), Datum::Text(column)] = args else {
        return Ok(Datum::Null);
    };
    let found = find_relation(env, table).and_then(|oid| env.catalog.table(oid));
    let table = found.ok_or_else(|| {
        SqlError::new(
            state::UNDEFINED_TABLE,
            format!("relation \"{table}\" does not exist"),
        )
    })?;
    let place = table.named(column).ok_or_else(|| {
        let what = format!(
            "column \"{column}\" of relation \"{}\" does not exist",
            table.name
        );
        SqlError::new(state::UNDEFINED_COLUMN, what)
    })?;
    let id = table.columns.get(place).map(|column| column.id);
    let sequence = env.catalog.objects().find_map(|object| match &**object {
        Object::Sequence(found) if found.owned_by == id.map(|id| (table.oid, id)) => Some(found),
        _ => None,
    });
    Ok(sequence.map_or(Datum::Null, |found| {
        Datum::text(format!(
            "{}.{}",
            quoted(env.catalog.schema_name(found.schema)),
            quoted(&found.name)
        ))
    }))
}
