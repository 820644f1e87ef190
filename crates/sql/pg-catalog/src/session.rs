//! The views of a session's own state.

use meridian_sql_ir::catalog::PG_CATALOG;
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::settings::{Access, SETTINGS, Setting, Source, ValueType};
use meridian_sql_types::{Datum, Oid};

use super::arguments::rows_of;
use super::declare::{NULL, relation};

/// The position of `pg_settings` among the relations.
const PG_SETTINGS: usize = 0;
/// That of `pg_cursors`.
const PG_CURSORS: usize = 1;
/// That of `pg_prepared_statements`.
const PG_PREPARED_STATEMENTS: usize = 2;

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog_set(
        "pg_show_all_settings",
        &[],
        RELATIONS[PG_SETTINGS].columns,
        |env, _| (RELATIONS[PG_SETTINGS].rows)(env, &Scope::ALL).map(rows_of),
    ),
    Descriptor::catalog_set("pg_cursor", &[], RELATIONS[PG_CURSORS].columns, |env, _| {
        (RELATIONS[PG_CURSORS].rows)(env, &Scope::ALL).map(rows_of)
    }),
    Descriptor::catalog_set(
        "pg_prepared_statement",
        &[],
        RELATIONS[PG_PREPARED_STATEMENTS].columns,
        |env, _| (RELATIONS[PG_PREPARED_STATEMENTS].rows)(env, &Scope::ALL).map(rows_of),
    ),
    Descriptor::catalog_set(
        "pg_listening_channels",
        &[],
        &[("pg_listening_channels", Oid::TEXT)],
        |env, _| {
            let channels = env.context.objects.inbox.channels().into_iter();
            Ok(Box::new(channels.map(|channel| Ok(vec![Datum::text(channel)]))))
        },
    ),
    Descriptor::catalog("pg_notification_queue_usage", &[], Oid::FLOAT8, |env, _| {
        Ok(Datum::Float8(env.context.objects.inbox.usage()))
    })
    .volatile(),
];

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_settings = 12104;
        |env| for (setting, key) in visible_settings();
        name: text = setting.name,
        setting: text = env.context.settings.text(&key),
        unit: text = setting.unit.map(|unit| unit.name()),
        category: text = NULL,
        short_desc: text = setting.description(),
        extra_desc: text = NULL,
        context: text = match setting.access {
            Access::User => "user",
            Access::Superuser => "superuser",
            Access::Internal => "internal",
        },
        vartype: text = match setting.ty {
            ValueType::Bool => "bool",
            ValueType::Integer(..) => "integer",
            ValueType::Real(..) => "real",
            ValueType::Enum(_) => "enum",
            ValueType::Text(_) => "string",
        },
        source: text = match env.context.settings.text(&key) {
            _ if setting.is_transaction_mode() => "override",
            value if value != env.context.settings.reset_value(&key) => "session",
            _ => env.context.settings.source(&key).map_or("default", Source::name),
        },
        min_val: text = setting.bounds().map(|(min, _)| min),
        max_val: text = setting.bounds().map(|(_, max)| max),
        enumvals: text_array = match setting.ty {
            ValueType::Enum(words) => Some(words.to_vec()),
            _ => None,
        },
        boot_val: text = setting.default,
        reset_val: text = env.context.settings.reset_value(&key),
        sourcefile: text = NULL,
        sourceline: int4 = NULL,
        pending_restart: bool = false,
    },
    relation! {
        PG_CATALOG.pg_cursors = 12077;
        |env| for (name, cursor) in env.context.objects.cursors().iter();
        name: text = name,
        statement: text = Datum::Text(cursor.statement.text.clone()),
        is_holdable: bool = cursor.is_holdable,
        is_binary: bool = cursor.is_binary,
        is_scrollable: bool = cursor.is_scrollable,
        creation_time: timestamptz = Datum::TimestampTz(cursor.created_at),
    },
    relation! {
        PG_CATALOG.pg_prepared_statements = 12095;
        |env| for (name, named) in env.context.objects.statements().iter();
        name: text = name,
        statement: text = Datum::Text(named.text.clone()),
        prepare_time: timestamptz = Datum::TimestampTz(named.prepared_at),
        parameter_types: regtype_array = named.parameters.clone(),
        from_sql: bool = named.is_from_sql,
        generic_plans: int8 = named.executions - named.custom_plans(),
        custom_plans: int8 = named.custom_plans(),
    },
];

/// The settings with their names in lower case.
fn visible_settings() -> impl Iterator<Item = (&'static Setting, String)> {
    let visible = SETTINGS.iter().filter(|setting| !setting.is_hidden);
    visible.map(|setting| (setting, setting.name.to_ascii_lowercase()))
}
