//! What a session can ask about itself and the server.

use meridian_sql_functions::Rows;
use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::context::backend_pid;
use meridian_sql_types::keywords;
use meridian_sql_types::types::datetime::abbreviations;
use meridian_sql_types::types::datetime::zone::{self, Zone};
use meridian_sql_types::types::text;
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::arguments::{is_true_at, oid_at, rows_of, text_at, text_or_null};
use crate::declare::relation;
use crate::{names, search_path};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_timezone_names = 12126;
        |env| for ((name, rules), now) in zone::all().zip(std::iter::repeat(env.context.transaction_time));
        name: text = name,
        abbrev: text = zone::abbreviation_at(&rules, now).as_str(),
        utc_offset: interval = seconds(zone::offset_at(&rules, now).into()),
        is_dst: bool = zone::is_summer_at(&rules, now),
    },
    relation! {
        PG_CATALOG.pg_timezone_abbrevs = 12122;
        |env| for (name, found) in abbreviations::all().filter_map(|name| Some((name, Zone::abbreviated(name)?)));
        abbrev: text = name.to_ascii_uppercase(),
        utc_offset: interval = seconds(found.offset_at(env.context.transaction_time).into()),
        is_dst: bool = match &found {
            Zone::Fixed(_) => abbreviations::is_summer(name),
            Zone::Rules(rules) | Zone::Abbreviation(_, rules) => zone::is_summer_at(rules, env.context.transaction_time),
        },
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog("current_user", &[], Oid::NAME, user),
    Descriptor::catalog("session_user", &[], Oid::NAME, |env, _| {
        Ok(Datum::text(env.context.session_user()))
    }),
    Descriptor::catalog("getpgusername", &[], Oid::NAME, user),
    Descriptor::catalog("current_database", &[], Oid::NAME, |env, _| {
        Ok(Datum::text(env.context.database.as_str()))
    }),
    Descriptor::catalog("pg_backend_pid", &[], Oid::INT4, |env, _| {
        Ok(Datum::Int4(backend_pid(env.context.session_id)))
    }),
    Descriptor::catalog("current_schema", &[], Oid::NAME, current_schema),
    Descriptor::catalog("current_schemas", &[Oid::BOOL], Oid(1003), current_schemas),
    Descriptor::catalog("pg_my_temp_schema", &[], Oid::OID, |env, _| {
        Ok(Datum::Oid(env.context.temporary_schema.unwrap_or_default()))
    }),
    Descriptor::catalog("pg_is_other_temp_schema", &[Oid::OID], Oid::BOOL, |env, args| {
        Ok(Datum::Bool(
            env.catalog.is_of_other_session(oid_at(args, 0), &env.context),
        ))
    }),
    Descriptor::catalog("current_setting", &[Oid::TEXT], Oid::TEXT, current_setting),
    Descriptor::catalog(
        "current_setting",
        &[Oid::TEXT, Oid::BOOL],
        Oid::TEXT,
        current_setting,
    ),
    Descriptor::catalog(
        "set_config",
        &[Oid::TEXT, Oid::TEXT, Oid::BOOL],
        Oid::TEXT,
        set_config,
    )
    .with_nulls()
    .volatile(),
    Descriptor::catalog("inet_client_addr", &[], Oid::INET, |env, _| {
        Ok(text::parse(&env.context.client_address, Oid::INET.into(), &env.context).unwrap_or_default())
    }),
    Descriptor::catalog("inet_client_port", &[], Oid::INT4, |env, _| {
        let port = env.context.backend.state().port;
        Ok(port.map_or(Datum::Null, |port| Datum::Int4(port.into())))
    }),
    Descriptor::catalog("current_query", &[], Oid::TEXT, |env, _| {
        Ok(env.context.query.clone().map_or(Datum::Null, Datum::Text))
    })
    .volatile(),
    // The engine does not know the network. NULL is also the answer over a Unix socket.
    Descriptor::catalog("inet_server_addr", &[], Oid::INET, |_, _| Ok(Datum::Null)),
    Descriptor::catalog("version", &[], Oid::TEXT, |env, _| {
        let major = env.context.postgres_version.major();
        let (version, machine) = (env!("CARGO_PKG_VERSION"), std::env::consts::ARCH);
        Ok(Datum::text(format!(
            "PostgreSQL {major}.0 (Meridian {version}) on {machine}, 64-bit"
        )))
    }),
    // Every node accepts writes.
    Descriptor::catalog("pg_is_in_recovery", &[], Oid::BOOL, |_, _| Ok(Datum::Bool(false))),
    // The default tablespace has no location of its own.
    Descriptor::catalog("pg_tablespace_location", &[Oid::OID], Oid::TEXT, |_, _| {
        Ok(Datum::text(""))
    }),
    Descriptor::catalog_set("pg_timezone_names", &[], RELATIONS[0].columns, |env, _| {
        (RELATIONS[0].rows)(env, &Scope::ALL).map(rows_of)
    }),
    Descriptor::catalog_set("pg_timezone_abbrevs", &[], RELATIONS[1].columns, |env, _| {
        (RELATIONS[1].rows)(env, &Scope::ALL).map(rows_of)
    }),
    Descriptor::catalog_set(
        "pg_get_keywords",
        &[],
        &[
            ("word", Oid::TEXT),
            ("catcode", Oid::CHAR),
            ("barelabel", Oid::BOOL),
            ("catdesc", Oid::TEXT),
            ("baredesc", Oid::TEXT),
        ],
        list_keywords,
    ),
];

fn seconds(seconds: i64) -> Interval {
    Interval {
        months: 0,
        days: 0,
        micros: seconds * 1_000_000,
    }
}

fn user(env: &Env, _: &[Datum]) -> SqlResult<Datum> {
    Ok(Datum::text(env.context.user.as_str()))
}

fn current_schema(env: &Env, _: &[Datum]) -> SqlResult<Datum> {
    // The temporary schema has no other name until something is created in it.
    let is_pending = env.context.temporary_schema.is_none()
        && env
            .context
            .settings
            .search_path()
            .first()
            .is_some_and(|name| name == "pg_temp");
    let first = names::explicit_path(env)
        .first()
        .map(|schema| env.catalog.schema_name(*schema));
    Ok(text_or_null(is_pending.then_some("pg_temp").or(first)))
}

fn current_schemas(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let path = match is_true_at(args, 0) {
        true => names::with_catalog(search_path(env), &env.context),
        false => names::explicit_path(env),
    };
    let all = path
        .into_iter()
        .map(|schema| Datum::text(env.catalog.schema_name(schema)));
    Ok(Datum::array(Oid::NAME, all.collect()))
}

fn current_setting(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    match env.context.current_setting(text_at(args, 0)) {
        Err(_) if is_true_at(args, 1) => Ok(Datum::Null),
        found => found.map(Datum::text),
    }
}

fn set_config(env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [Datum::Text(name), value, _] = args else {
        return Err(SqlError::null_value("SET requires parameter name"));
    };
    env.context
        .set_config(name, value.as_text(), is_true_at(args, 2))
        .map(Datum::text)
}

fn list_keywords(_: &Env, _: &[Datum]) -> SqlResult<Rows> {
    let mut rows = Vec::new();
    for keyword in keywords::all() {
        let (code, category) = match keyword.category {
            keywords::Category::Unreserved => ("U", "unreserved"),
            keywords::Category::ColumnName => ("C", "unreserved (cannot be function or type name)"),
            keywords::Category::TypeFunctionName => ("T", "reserved (can be function or type name)"),
            keywords::Category::Reserved => ("R", "reserved"),
        };
        let label = if keyword.is_bare_label {
            "can be bare label"
        } else {
            "requires AS"
        };
        rows.push(vec![
            Datum::text(keyword.word),
            Datum::text(code),
            Datum::Bool(keyword.is_bare_label),
            Datum::text(category),
            Datum::text(label),
        ]);
    }
    Ok(rows_of(rows))
}
