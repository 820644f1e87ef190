//! The rows of `information_schema`. A user sees only what it owns or has privileges for.

use super::{Record, describe, expressions};
use meridian_sql_ir::catalog::{Action, Column, Identity, Object, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::privileges::{Privilege, held, owns};
use meridian_sql_types::types::Category;
use meridian_sql_types::{Datum, Oid, Type};

/// What computes the rows of a relation. Those that no feature fills are empty.
pub(super) fn records(name: &str) -> fn(&Env) -> Vec<Record> {
    match name {
        "schemata" => schemata,
        "tables" => tables,
        "columns" => columns,
        "table_constraints" => table_constraints,
        "key_column_usage" => key_column_usage,
        "constraint_column_usage" => constraint_column_usage,
        "referential_constraints" => referential_constraints,
        "check_constraints" => check_constraints,
        "views" => views,
        "sequences" => sequences,
        "table_privileges" | "role_table_grants" => super::acl::table_privileges,
        _ => |_| Vec::new(),
    }
}

/// Which privileges let a user see an object that it does not own.
type Needed = fn(Privilege) -> bool;

const ANY: Needed = |_| true;
const NONE: Needed = |_| false;
const BEYOND_SELECT: Needed = |privilege| privilege != Privilege::Select;
const FOR_COLUMNS: Needed = |privilege| {
    use Privilege::{Insert, References, Select, Update};
    [Select, Insert, Update, References].contains(&privilege)
};

fn is_shown(env: &Env, oid: Oid, needed: Needed) -> bool {
    let (roles, user) = (&env.context.roles, &env.context.user);
    env.catalog.object(oid).is_some_and(|object| {
        (owns(roles, user, object) || held(roles, user, object).0.iter().any(needed))
            && !env.catalog.is_of_other_session(object.schema(), &env.context)
    })
}

fn shown_objects(env: &Env, needed: Needed) -> impl Iterator<Item = &std::sync::Arc<Object>> {
    env.catalog
        .objects()
        .filter(move |object| is_shown(env, object.oid(), needed))
}

fn shown_tables(env: &Env, needed: Needed) -> impl Iterator<Item = &Table> {
    shown_objects(env, needed).filter_map(|object| object.as_table())
}

fn text(value: impl Into<std::sync::Arc<str>>) -> Datum {
    Datum::text(value)
}

fn yes(value: bool) -> Datum {
    text(if value { "YES" } else { "NO" })
}

fn int(value: impl TryInto<i32>) -> Datum {
    value.try_into().map_or(Datum::Null, Datum::Int4)
}

fn database(env: &Env) -> Datum {
    text(env.context.database.as_str())
}

fn schemata(env: &Env) -> Vec<Record> {
    let schemas = shown_objects(env, ANY).filter_map(|object| match &**object {
        Object::Schema(schema) => Some(vec![
            ("catalog_name", database(env)),
            ("schema_name", text(schema.name.as_str())),
            (
                "schema_owner",
                text(super::roles::shown_owner(env, &schema.owner)),
            ),
        ]),
        _ => None,
    });
    schemas.collect()
}

fn tables(env: &Env) -> Vec<Record> {
    let tables = shown_objects(env, ANY).filter_map(|object| {
        let (kind, is_table) = match &**object {
            Object::Table(_) => ("BASE TABLE", true),
            Object::View(_) => ("VIEW", false),
            _ => return None,
        };
        Some(vec![
            ("table_catalog", database(env)),
            ("table_schema", text(env.catalog.schema_name(object.schema()))),
            ("table_name", text(object.name())),
            ("table_type", text(kind)),
            ("is_insertable_into", yes(is_table)),
            ("is_typed", yes(false)),
        ])
    });
    tables.collect()
}

fn column(env: &Env, schema: Oid, table: &str, column: &Column, place: usize, is_updatable: bool) -> Record {
    let ty = column.ty;
    let enum_array = env.catalog.enum_array(ty.oid);
    let of_user = env.catalog.enum_type(enum_array.unwrap_or(ty.oid));
    let internal = match (ty.oid.element(), of_user) {
        (Some(element), _) => element
            .built_in()
            .map_or_else(String::new, |found| format!("_{}", found.name)),
        (None, Some(found)) if enum_array.is_some() => format!("_{}", found.name),
        (None, Some(found)) => found.name.clone(),
        (None, None) => ty.oid.built_in().map_or("", |found| found.name).to_owned(),
    };
    let shown = match ty.oid.category() {
        _ if enum_array.is_some() => "ARRAY".to_owned(),
        Category::Array => "ARRAY".to_owned(),
        _ if ty.oid.built_in().is_none() => "USER-DEFINED".to_owned(),
        _ => describe::type_name(&env.catalog, Type::from(ty.oid)).replace("bpchar", "character"),
    };
    let mut record = vec![
        ("table_catalog", database(env)),
        ("table_schema", text(env.catalog.schema_name(schema))),
        ("table_name", text(table)),
        ("column_name", text(column.name.as_str())),
        ("ordinal_position", int(place)),
        ("is_nullable", yes(!column.not_null)),
        ("data_type", text(shown)),
        ("udt_catalog", database(env)),
        (
            "udt_schema",
            text(of_user.map_or("pg_catalog", |found| env.catalog.schema_name(found.schema))),
        ),
        ("udt_name", text(internal)),
        ("dtd_identifier", text(place.to_string())),
        ("is_identity", yes(column.identity.is_some())),
        (
            "is_generated",
            text(if column.generated.is_some() {
                "ALWAYS"
            } else {
                "NEVER"
            }),
        ),
        ("is_updatable", yes(is_updatable)),
        ("is_self_referencing", yes(false)),
    ];
    if let (Some(default), None) = (&column.default, column.identity) {
        let default = expressions::shown(env, None, default, Some(column.ty), false);
        record.push(("column_default", text(default)));
    }
    if let Some(generated) = &column.generated {
        let table = env
            .catalog
            .relation_in(schema, table)
            .and_then(|oid| env.catalog.table(oid));
        let generated = expressions::shown(env, table, generated, Some(column.ty), false);
        record.push(("generation_expression", text(generated)));
    }
    if let Some(identity) = column.identity {
        let generation = if identity == Identity::Always {
            "ALWAYS"
        } else {
            "BY DEFAULT"
        };
        record.push(("identity_generation", text(generation)));
    }
    match ty.oid {
        Oid::VARCHAR | Oid::BPCHAR if ty.modifier > 4 => {
            record.push(("character_maximum_length", int(ty.modifier - 4)));
        }
        Oid::INT2 | Oid::INT4 | Oid::INT8 => {
            let bits = match ty.oid {
                Oid::INT2 => 16,
                Oid::INT4 => 32,
                _ => 64,
            };
            record.push(("numeric_precision", int(bits)));
            record.push(("numeric_precision_radix", int(2)));
            record.push(("numeric_scale", int(0)));
        }
        Oid::NUMERIC => {
            record.push(("numeric_precision_radix", int(10)));
            if let Some((precision, scale)) = meridian_sql_types::types::numeric::precision_and_scale(ty.modifier) {
                record.push(("numeric_precision", int(precision)));
                record.push(("numeric_scale", int(scale)));
            }
        }
        Oid::TIME | Oid::TIMETZ | Oid::TIMESTAMP | Oid::TIMESTAMPTZ => {
            record.push((
                "datetime_precision",
                int(if ty.modifier >= 0 { ty.modifier } else { 6 }),
            ));
        }
        _ => {}
    }
    record
}

fn columns(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for object in shown_objects(env, FOR_COLUMNS) {
        match &**object {
            Object::Table(table) => {
                let columns = table.visible().zip(1..);
                all.extend(
                    columns.map(|(found, place)| column(env, table.schema, &table.name, found, place, true)),
                );
            }
            Object::View(view) => {
                let columns = view.columns.iter().zip(1..);
                all.extend(
                    columns.map(|(found, place)| column(env, view.schema, &view.name, found, place, false)),
                );
            }
            _ => {}
        }
    }
    all
}

/// The constraints of a table: their names, kinds and columns.
fn constraints(table: &Table) -> Vec<(&str, &'static str, Vec<u32>)> {
    let mut all = Vec::new();
    for (index, is_primary) in table.index_constraints() {
        let kind = if is_primary { "PRIMARY KEY" } else { "UNIQUE" };
        all.push((
            index.name.as_str(),
            kind,
            index.columns.iter().map(|column| column.column).collect(),
        ));
    }
    for key in &table.foreign_keys {
        all.push((key.name.as_str(), "FOREIGN KEY", key.columns.clone()));
    }
    for check in &table.checks {
        all.push((check.name.as_str(), "CHECK", Vec::new()));
    }
    all
}

fn named(env: &Env, table: &Table, constraint: &str) -> Record {
    let schema = || text(env.catalog.schema_name(table.schema));
    vec![
        ("constraint_catalog", database(env)),
        ("constraint_schema", schema()),
        ("constraint_name", text(constraint)),
        ("table_catalog", database(env)),
        ("table_schema", schema()),
        ("table_name", text(table.name.as_str())),
    ]
}

fn table_constraints(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for table in shown_tables(env, BEYOND_SELECT) {
        for (name, kind, _) in constraints(table) {
            let mut record = named(env, table, name);
            let key = table.foreign_keys.iter().find(|key| key.name == name);
            record.push(("constraint_type", text(kind)));
            record.push(("is_deferrable", yes(key.is_some_and(|key| key.is_deferrable))));
            record.push(("initially_deferred", yes(key.is_some_and(|key| key.is_deferred))));
            record.push(("enforced", yes(true)));
            all.push(record);
        }
    }
    all
}

fn key_column_usage(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for table in shown_tables(env, FOR_COLUMNS) {
        for (name, kind, columns) in constraints(table) {
            for (id, place) in columns.iter().zip(1..) {
                let Some(column) = table.column(*id) else { continue };
                let mut record = named(env, table, name);
                record.push(("column_name", text(column.name.as_str())));
                record.push(("ordinal_position", int(place)));
                if kind == "FOREIGN KEY" {
                    record.push(("position_in_unique_constraint", int(place)));
                }
                all.push(record);
            }
        }
    }
    all
}

fn constraint_column_usage(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for table in env.catalog.tables() {
        for (name, _, columns) in constraints(table) {
            let key = table.foreign_keys.iter().find(|key| key.name == name);
            let (owner, columns) = match key {
                Some(key) => (env.catalog.table(key.to), key.to_columns.clone()),
                None => (Some(table), columns),
            };
            let Some(owner) = owner.filter(|owner| is_shown(env, owner.oid, NONE)) else {
                continue;
            };
            for column in columns.iter().filter_map(|id| owner.column(*id)) {
                let mut record = named(env, table, name);
                record.retain(|(field, _)| !field.starts_with("table_"));
                record.push(("table_catalog", database(env)));
                record.push(("table_schema", text(env.catalog.schema_name(owner.schema))));
                record.push(("table_name", text(owner.name.as_str())));
                record.push(("column_name", text(column.name.as_str())));
                all.push(record);
            }
        }
    }
    all
}

fn referential_constraints(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for table in shown_tables(env, BEYOND_SELECT) {
        for key in &table.foreign_keys {
            let rule = |action: Action| {
                text(match action {
                    Action::NoAction => "NO ACTION",
                    Action::Restrict => "RESTRICT",
                    Action::Cascade => "CASCADE",
                    Action::SetNull => "SET NULL",
                    Action::SetDefault => "SET DEFAULT",
                })
            };
            let parent = env.catalog.table(key.to);
            let unique = parent.and_then(|parent| parent.indexes.get(parent.unique_over(&key.to_columns)?));
            let mut record = named(env, table, &key.name);
            record.extend([
                ("unique_constraint_catalog", database(env)),
                (
                    "unique_constraint_schema",
                    parent.map_or(Datum::Null, |parent| text(env.catalog.schema_name(parent.schema))),
                ),
                (
                    "unique_constraint_name",
                    unique.map_or(Datum::Null, |index| text(index.name.as_str())),
                ),
                (
                    "match_option",
                    text(if key.is_match_full { "FULL" } else { "NONE" }),
                ),
                ("update_rule", rule(key.on_update)),
                ("delete_rule", rule(key.on_delete)),
            ]);
            all.push(record);
        }
    }
    all
}

fn check_constraints(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for table in shown_tables(env, NONE) {
        for check in &table.checks {
            let mut record = named(env, table, &check.name);
            let condition = expressions::shown(env, Some(table), &check.condition, None, false);
            record.push(("check_clause", text(format!("({condition})"))));
            all.push(record);
        }
    }
    all
}

fn views(env: &Env) -> Vec<Record> {
    let views = shown_objects(env, ANY).filter_map(|object| match &**object {
        Object::View(view) => Some(vec![
            ("table_catalog", database(env)),
            ("table_schema", text(env.catalog.schema_name(view.schema))),
            ("table_name", text(view.name.as_str())),
            (
                "view_definition",
                match is_shown(env, view.oid, NONE) {
                    true => text(format!("{};", super::views::definition(env, view, false))),
                    false => Datum::Null,
                },
            ),
            (
                "check_option",
                text(view.check_option().unwrap_or("none").to_uppercase()),
            ),
            ("is_updatable", yes(false)),
            ("is_insertable_into", yes(false)),
        ]),
        _ => None,
    });
    views.collect()
}

fn sequences(env: &Env) -> Vec<Record> {
    let sequences = shown_objects(env, ANY).filter_map(|object| match &**object {
        Object::Sequence(found) => Some(vec![
            ("sequence_catalog", database(env)),
            ("sequence_schema", text(env.catalog.schema_name(found.schema))),
            ("sequence_name", text(found.name.as_str())),
            ("data_type", text(describe::type_name(&env.catalog, found.ty))),
            ("start_value", text(found.start.to_string())),
            ("minimum_value", text(found.min.to_string())),
            ("maximum_value", text(found.max.to_string())),
            ("increment", text(found.increment.to_string())),
            ("cycle_option", yes(found.cycles)),
        ]),
        _ => None,
    });
    sequences.collect()
}
