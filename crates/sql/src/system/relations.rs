//! The rows of `pg_catalog`.

use super::{ARRAY_IN, OWNER, RELATIONS, Record, acl, describe, expressions, int2_array, roles, vector};
use meridian_sql_ir::catalog::{
    Action, Column, Database, FIRST_OID, ForeignKey, INFORMATION_SCHEMA, Identity, Index, Job, JobState,
    Object, PG_CATALOG, PUBLIC, Table,
};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::types::datetime::zone;
use meridian_sql_types::types::{BUILT_IN, Category};
use meridian_sql_types::value::Interval;
use meridian_sql_types::{Datum, Oid, Type};

/// The number of pg_class, where comments on relations belong.
pub(super) const PG_CLASS: Oid = Oid(1259);
const PG_NAMESPACE: Oid = Oid(2615);
pub(super) const PG_CONSTRAINT: Oid = Oid(2606);
/// The first database.
const DATABASE: Oid = Oid(5);
const HEAP: Oid = Oid(2);
const BTREE: Oid = Oid(403);
const DEFAULT_COLLATION: Oid = Oid(100);

/// What computes the rows of a relation. Those that no feature fills are empty.
pub(super) fn records(name: &str) -> fn(&Env) -> Vec<Record> {
    match name {
        "pg_namespace" => namespaces,
        "pg_class" => classes,
        "pg_attribute" => attributes,
        "pg_type" => types,
        "pg_index" => indexes,
        "pg_constraint" => constraints,
        "pg_attrdef" => defaults,
        "pg_enum" => enums,
        "pg_depend" => super::dependencies::records,
        "pg_sequence" => sequences,
        "pg_description" => descriptions,
        "pg_database" => databases,
        "pg_default_acl" => acl::defaults,
        "pg_user" | "pg_shadow" => roles::users,
        "pg_roles" | "pg_authid" => roles::roles,
        "pg_auth_members" => roles::members,
        "pg_settings" => settings,
        "pg_timezone_names" => time_zones,
        "pg_am" => access_methods,
        "pg_collation" => collations,
        "pg_tablespace" => tablespaces,
        "pg_tables" => tables,
        "pg_views" => views,
        "pg_indexes" => index_list,
        "pg_sequences" => sequence_list,
        "pg_extension" => extensions,
        "pg_stat_progress_create_index" => building,
        "sys.jobs" => jobs,
        "pg_opclass" => |_| {
            vec![vec![
                ("oid", Datum::Oid(Oid(1978))),
                ("opcmethod", Datum::Oid(BTREE)),
                ("opcname", text("int4_ops")),
                ("opcnamespace", Datum::Oid(PG_CATALOG)),
                ("opcowner", Datum::Oid(OWNER)),
                ("opcintype", Datum::Oid(Oid::INT4)),
                ("opcdefault", Datum::Bool(true)),
            ]]
        },
        _ => |_| Vec::new(),
    }
}

pub(super) fn text(value: impl Into<std::sync::Arc<str>>) -> Datum {
    Datum::text(value)
}

pub(super) fn oid(value: Oid) -> Datum {
    Datum::Oid(value)
}

fn small(value: usize) -> Datum {
    Datum::Int2(i16::try_from(value).unwrap_or(i16::MAX))
}

fn number(id: u32) -> Datum {
    Datum::Int2(i16::try_from(id).unwrap_or(i16::MAX))
}

fn namespaces(env: &Env) -> Vec<Record> {
    let schemas = env.catalog.objects().filter_map(|object| match &**object {
        Object::Schema(schema) => Some(vec![
            ("oid", oid(schema.oid)),
            ("nspname", text(schema.name.as_str())),
            (
                "nspowner",
                oid(match schema.oid {
                    PG_CATALOG | INFORMATION_SCHEMA => OWNER,
                    _ => roles::number(env, &schema.owner),
                }),
            ),
            (
                "nspacl",
                match schema.oid {
                    // Dumps would grant what every server has.
                    PG_CATALOG | INFORMATION_SCHEMA => Datum::Null,
                    _ => acl::of_object(env, object),
                },
            ),
        ]),
        _ => None,
    });
    schemas.collect()
}

/// Indexes that users know of.
pub(crate) fn shown_indexes(table: &Table) -> impl Iterator<Item = &Index> {
    let is_hidden = table.columns.iter().any(|column| column.is_hidden);
    table.indexes.iter().skip(usize::from(is_hidden))
}

fn class(number: Oid, name: &str, schema: Oid, kind: &str, columns: usize) -> Record {
    vec![
        ("oid", oid(number)),
        ("relname", text(name)),
        ("relnamespace", oid(schema)),
        ("relfilenode", oid(number)),
        ("reltuples", Datum::Float4(-1.0)),
        ("relkind", text(kind)),
        ("relnatts", small(columns)),
        ("relreplident", text("d")),
        ("relispopulated", Datum::Bool(true)),
    ]
}

fn classes(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for object in env.catalog.objects() {
        let class = |number: Oid, name: &str, schema: Oid, kind: &str, columns: usize| {
            let is_temporary = env.catalog.schema_name(schema).starts_with("pg_temp_");
            let mut record = class(number, name, schema, kind, columns);
            record.push(("relpersistence", text(if is_temporary { "t" } else { "p" })));
            record.push(("relowner", oid(roles::number(env, object.owner()))));
            // An index has none of its own.
            if number == object.oid() {
                record.push(("relacl", acl::of_object(env, object)));
            }
            record
        };
        match &**object {
            Object::Table(table) => {
                let mut record = class(table.oid, &table.name, table.schema, "r", table.visible().count());
                record.push(("relam", oid(HEAP)));
                record.push(("relhasindex", Datum::Bool(shown_indexes(table).next().is_some())));
                record.push(("relchecks", small(table.checks.len())));
                let is_referenced = env.catalog.references_to(table.oid).next().is_some();
                record.push((
                    "relhastriggers",
                    Datum::Bool(is_referenced || !table.foreign_keys.is_empty()),
                ));
                all.push(record);
                for index in shown_indexes(table) {
                    let mut record = class(index.oid, &index.name, table.schema, "i", index.columns.len());
                    record.push(("relam", oid(BTREE)));
                    all.push(record);
                }
            }
            Object::View(view) => {
                let mut record = class(view.oid, &view.name, view.schema, "v", view.columns.len());
                record.push(("relhasrules", Datum::Bool(true)));
                if !view.options.is_empty() {
                    let options = view
                        .options
                        .iter()
                        .map(|(name, value)| text(format!("{name}={value}")));
                    let options = meridian_sql_types::value::Array::new(Oid::TEXT, options.collect());
                    record.push(("reloptions", Datum::Array(options.into())));
                }
                all.push(record);
            }
            Object::Sequence(sequence) => {
                all.push(class(sequence.oid, &sequence.name, sequence.schema, "S", 3))
            }
            _ => {}
        }
    }
    for relation in RELATIONS.iter() {
        let schema = if relation.is_information {
            INFORMATION_SCHEMA
        } else {
            PG_CATALOG
        };
        let kind = if relation.is_information { "v" } else { "r" };
        let mut record = class(
            Oid(relation.oid),
            relation.name,
            schema,
            kind,
            relation.columns.len(),
        );
        record.push(("relpersistence", text("p")));
        record.push(("relowner", oid(OWNER)));
        all.push(record);
    }
    all
}

fn attribute(env: &Env, relation: Oid, name: &str, place: u32, ty: Type) -> Record {
    let length = ty.oid.built_in().map_or(
        if env.catalog.enum_type(ty.oid).is_some() {
            4
        } else {
            -1
        },
        |found| found.length,
    );
    let is_text = ty.oid.category() == Category::String && ty.oid != Oid::CHAR;
    vec![
        ("attrelid", oid(relation)),
        ("attname", text(name)),
        ("atttypid", oid(ty.oid)),
        ("attstattarget", Datum::Int4(-1)),
        ("attlen", Datum::Int2(length)),
        ("attnum", number(place)),
        ("attndims", Datum::Int4(i32::from(ty.oid.element().is_some()))),
        ("attcacheoff", Datum::Int4(-1)),
        ("atttypmod", Datum::Int4(ty.modifier)),
        ("attstorage", text(if length < 0 { "x" } else { "p" })),
        ("attalign", text("i")),
        ("attislocal", Datum::Bool(true)),
        (
            "attcollation",
            oid(if is_text { DEFAULT_COLLATION } else { Oid(0) }),
        ),
    ]
}

fn table_attribute(env: &Env, relation: Oid, column: &Column) -> Record {
    let mut record = attribute(env, relation, &column.name, column.id, column.ty);
    record.push(("attnotnull", Datum::Bool(column.not_null)));
    let has_default = column.default.is_some() && column.identity.is_none() || column.generated.is_some();
    record.push(("atthasdef", Datum::Bool(has_default)));
    let identity = match column.identity {
        Some(Identity::Always) => "a",
        Some(Identity::ByDefault) => "d",
        None => "",
    };
    record.push(("attidentity", text(identity)));
    record.push((
        "attgenerated",
        text(if column.generated.is_some() { "s" } else { "" }),
    ));
    record
}

fn attributes(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for object in env.catalog.objects() {
        match &**object {
            Object::Table(table) => {
                all.extend(
                    table
                        .visible()
                        .map(|column| table_attribute(env, table.oid, column)),
                );
                for index in shown_indexes(table) {
                    let columns = index.columns.iter().map(|part| part.column);
                    for (column, place) in columns.chain(index.included.iter().copied()).zip(1..) {
                        let column = table.column(column);
                        let name = column.map_or("expr", |column| column.name.as_str());
                        let ty = column.map_or(Oid::TEXT.into(), |column| column.ty);
                        all.push(attribute(env, index.oid, name, place, ty));
                    }
                }
            }
            Object::View(view) => {
                all.extend(
                    view.columns
                        .iter()
                        .map(|column| table_attribute(env, view.oid, column)),
                );
            }
            _ => {}
        }
    }
    for relation in RELATIONS.iter() {
        for ((name, ty), place) in relation.columns.iter().zip(1..) {
            all.push(attribute(env, Oid(relation.oid), name, place, (*ty).into()));
        }
    }
    all
}

fn type_record(number: Oid, name: &str, schema: Oid, length: i16, kind: &str, category: &str) -> Record {
    vec![
        ("oid", oid(number)),
        ("typname", text(name)),
        ("typnamespace", oid(schema)),
        ("typlen", Datum::Int2(length)),
        ("typbyval", Datum::Bool((1..=8).contains(&length))),
        ("typtype", text(kind)),
        ("typcategory", text(category)),
        ("typisdefined", Datum::Bool(true)),
        ("typdelim", text(",")),
        ("typalign", text("i")),
        ("typstorage", text(if length < 0 { "x" } else { "p" })),
        ("typtypmod", Datum::Int4(-1)),
        ("typinput", oid(if category == "A" { ARRAY_IN } else { Oid(0) })),
    ]
}

fn types(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for found in BUILT_IN {
        let (kind, category) = match found.category {
            Category::Array => ("b", "A"),
            Category::Boolean => ("b", "B"),
            Category::DateTime => ("b", "D"),
            Category::Enum => ("e", "E"),
            Category::Network => ("b", "I"),
            Category::Numeric => ("b", "N"),
            Category::Pseudo => ("p", "P"),
            Category::String => ("b", "S"),
            Category::Timespan => ("b", "T"),
            Category::User => ("b", "U"),
            Category::Unknown => ("p", "X"),
            Category::Composite => ("c", "C"),
        };
        let mut record = type_record(found.oid, found.name, PG_CATALOG, found.length, kind, category);
        record.push(("typispreferred", Datum::Bool(found.is_preferred)));
        record.push(("typarray", oid(found.array)));
        record.push((
            "typcollation",
            oid(if category == "S" {
                DEFAULT_COLLATION
            } else {
                Oid(0)
            }),
        ));
        all.push(record);
        if found.array.0 != 0 {
            let name = format!("_{}", found.name);
            let mut record = type_record(found.array, &name, PG_CATALOG, -1, "b", "A");
            record.push(("typelem", oid(found.oid)));
            all.push(record);
        }
    }
    all.iter_mut()
        .for_each(|record| record.push(("typowner", oid(OWNER))));
    for object in env.catalog.objects() {
        if let Object::Enum(found) = &**object {
            let owner = ("typowner", oid(roles::number(env, &found.owner)));
            let mut record = type_record(found.oid, &found.name, found.schema, 4, "e", "E");
            record.extend([owner.clone(), ("typacl", acl::of_object(env, object))]);
            record.push(("typarray", oid(found.array)));
            all.push(record);
            let mut record = type_record(
                found.array,
                &format!("_{}", found.name),
                found.schema,
                -1,
                "b",
                "A",
            );
            record.extend([owner, ("typelem", oid(found.oid))]);
            all.push(record);
        }
    }
    all
}

fn indexes(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for table in env.catalog.tables() {
        let primary = table.primary_key().map(|index| index.oid);
        for index in shown_indexes(table) {
            let place = |column: u32| i16::try_from(column).unwrap_or_default();
            let places = || index.columns.iter().map(|column| place(column.column));
            let included = index.included.iter().map(|column| place(*column));
            let expressions: Vec<&str> = index
                .columns
                .iter()
                .filter_map(|column| column.expression.as_deref())
                .collect();
            all.push(vec![
                ("indexrelid", oid(index.oid)),
                ("indrelid", oid(table.oid)),
                ("indnatts", small(index.columns.len() + index.included.len())),
                ("indnkeyatts", small(index.columns.len())),
                ("indisunique", Datum::Bool(index.is_unique)),
                ("indnullsnotdistinct", Datum::Bool(index.nulls_not_distinct)),
                ("indisprimary", Datum::Bool(primary == Some(index.oid))),
                ("indimmediate", Datum::Bool(true)),
                ("indisvalid", Datum::Bool(!index.is_building)),
                ("indisready", Datum::Bool(true)),
                ("indislive", Datum::Bool(true)),
                ("indkey", vector(places().chain(included))),
                ("indcollation", vector(places().map(|_| 0))),
                ("indclass", vector(places().map(|_| 1978))),
                (
                    "indoption",
                    vector(
                        index
                            .columns
                            .iter()
                            .map(|column| if column.is_descending { 3 } else { 0 }),
                    ),
                ),
                (
                    "indexprs",
                    if expressions.is_empty() {
                        Datum::Null
                    } else {
                        text(expressions.join(", "))
                    },
                ),
                (
                    "indpred",
                    index.predicate.as_deref().map_or(Datum::Null, |predicate| {
                        text(expressions::shown(env, Some(table), predicate, None, false))
                    }),
                ),
            ]);
        }
    }
    all
}

fn constraints(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for table in env.catalog.tables() {
        let common = |number: Oid, name: &str, kind: &str| {
            vec![
                ("oid", oid(number)),
                ("conname", text(name)),
                ("connamespace", oid(table.schema)),
                ("contype", text(kind)),
                ("conrelid", oid(table.oid)),
                ("conislocal", Datum::Bool(true)),
                ("connoinherit", Datum::Bool(true)),
            ]
        };
        for (index, is_primary) in table.index_constraints() {
            let mut record = common(index.oid, &index.name, if is_primary { "p" } else { "u" });
            record.push(("convalidated", Datum::Bool(true)));
            record.push(("conindid", oid(index.oid)));
            record.push((
                "conkey",
                int2_array(index.columns.iter().map(|column| column.column)),
            ));
            all.push(record);
        }
        for check in &table.checks {
            let mut record = common(check.oid, &check.name, "c");
            let condition = expressions::shown(env, Some(table), &check.condition, None, false);
            record.push(("conbin", text(condition)));
            record.push(("conkey", int2_array([])));
            record.push(("convalidated", Datum::Bool(!check.is_unchecked)));
            all.push(record);
        }
        for key in &table.foreign_keys {
            let action = |action: Action| {
                text(match action {
                    Action::NoAction => "a",
                    Action::Restrict => "r",
                    Action::Cascade => "c",
                    Action::SetNull => "n",
                    Action::SetDefault => "d",
                })
            };
            let mut record = common(key.oid, &key.name, "f");
            record.extend([
                ("convalidated", Datum::Bool(!key.is_unchecked)),
                ("condeferrable", Datum::Bool(key.is_deferrable)),
                ("condeferred", Datum::Bool(key.is_deferred)),
                ("confrelid", oid(key.to)),
                ("confupdtype", action(key.on_update)),
                ("confdeltype", action(key.on_delete)),
                ("confmatchtype", text(if key.is_match_full { "f" } else { "s" })),
                ("conkey", int2_array(key.columns.iter().copied())),
                ("confkey", int2_array(key.to_columns.iter().copied())),
            ]);
            record.push(("conindid", oid(referenced_index(env, key).unwrap_or(Oid(0)))));
            all.push(record);
        }
    }
    all
}

/// The unique index in which a foreign key finds its rows.
pub(super) fn referenced_index(env: &Env, key: &ForeignKey) -> Option<Oid> {
    let parent = env.catalog.table(key.to)?;
    Some(parent.indexes.get(parent.unique_over(&key.to_columns)?)?.oid)
}

fn defaults(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for table in env.catalog.tables() {
        for column in table.visible() {
            let expression = match (&column.generated, &column.default, column.identity) {
                (Some(text), ..) | (None, Some(text), None) => text,
                _ => continue,
            };
            all.push(vec![
                ("oid", oid(default_number(table, column))),
                ("adrelid", oid(table.oid)),
                ("adnum", number(column.id)),
                (
                    "adbin",
                    text(expressions::shown(
                        env,
                        Some(table),
                        expression,
                        Some(column.ty),
                        false,
                    )),
                ),
            ]);
        }
    }
    all
}

/// The number of a column's default.
pub(super) fn default_number(table: &Table, column: &Column) -> Oid {
    Oid(table.oid.0.wrapping_mul(2_048).wrapping_add(column.id))
}

fn enums(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for object in env.catalog.objects() {
        let Object::Enum(found) = &**object else { continue };
        for ((_, label), place) in found.labels.iter().zip(1_u16..) {
            all.push(vec![
                (
                    "oid",
                    oid(Oid(found.oid.0.wrapping_mul(2_048).wrapping_add(place.into()))),
                ),
                ("enumtypid", oid(found.oid)),
                ("enumsortorder", Datum::Float4(place.into())),
                ("enumlabel", text(label.as_str())),
            ]);
        }
    }
    all
}

fn sequences(env: &Env) -> Vec<Record> {
    let sequences = env.catalog.objects().filter_map(|object| match &**object {
        Object::Sequence(found) => Some(vec![
            ("seqrelid", oid(found.oid)),
            ("seqtypid", oid(found.ty.oid)),
            ("seqstart", Datum::Int8(found.start)),
            ("seqincrement", Datum::Int8(found.increment)),
            ("seqmax", Datum::Int8(found.max)),
            ("seqmin", Datum::Int8(found.min)),
            ("seqcache", Datum::Int8(found.cache)),
            ("seqcycle", Datum::Bool(found.cycles)),
        ]),
        _ => None,
    });
    sequences.collect()
}

fn descriptions(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    let mut add = |number: Oid, class: Oid, column: i32, comment: &Option<String>| {
        if let Some(comment) = comment {
            all.push(vec![
                ("objoid", oid(number)),
                ("classoid", oid(class)),
                ("objsubid", Datum::Int4(column)),
                ("description", text(comment.as_str())),
            ]);
        }
    };
    for object in env.catalog.objects() {
        match &**object {
            Object::Table(table) => {
                add(table.oid, PG_CLASS, 0, &table.comment);
                for part in &table.part_comments {
                    let class = if part.is_constraint {
                        PG_CONSTRAINT
                    } else {
                        PG_CLASS
                    };
                    add(part.oid, class, 0, &Some(part.text.clone()));
                }
                for column in &table.columns {
                    add(
                        table.oid,
                        PG_CLASS,
                        i32::try_from(column.id).unwrap_or_default(),
                        &column.comment,
                    );
                }
            }
            Object::View(view) => add(view.oid, PG_CLASS, 0, &view.comment),
            Object::Sequence(sequence) => add(sequence.oid, PG_CLASS, 0, &sequence.comment),
            Object::Schema(schema) => add(schema.oid, PG_NAMESPACE, 0, &schema.comment),
            Object::Enum(_) => {}
        }
    }
    all
}

/// The number of a database in `pg_database`.
pub(super) fn database_number(database: &Database) -> Oid {
    match database.number {
        0 => DATABASE,
        number => Oid(FIRST_OID + number),
    }
}

fn databases(env: &Env) -> Vec<Record> {
    let record = |database: &Database| {
        let owner = match database.owner.as_str() {
            meridian_sql_ir::privileges::DATABASE_OWNER => OWNER,
            owner => roles::number(env, owner),
        };
        let limit = database.connection_limit.and_then(|limit| limit.try_into().ok());
        vec![
            ("oid", oid(database_number(database))),
            ("datname", text(database.name.as_str())),
            ("datdba", oid(owner)),
            ("encoding", Datum::Int4(6)),
            ("datlocprovider", text("c")),
            ("datallowconn", Datum::Bool(database.allows_connections)),
            ("datconnlimit", Datum::Int4(limit.unwrap_or(-1))),
            ("dattablespace", oid(Oid(1663))),
            ("datcollate", text("C")),
            ("datctype", text("C.UTF-8")),
            ("datacl", acl::of_database(env, database)),
        ]
    };
    env.catalog.databases.iter().map(record).collect()
}

fn settings(env: &Env) -> Vec<Record> {
    let setting = |(name, value): (&String, &String)| {
        vec![
            ("name", text(name.as_str())),
            ("setting", text(value.as_str())),
            ("vartype", text("string")),
            ("context", text("user")),
            ("boot_val", text(value.as_str())),
            ("reset_val", text(value.as_str())),
            ("source", text("default")),
        ]
    };
    env.context.settings.iter().map(setting).collect()
}

fn time_zones(env: &Env) -> Vec<Record> {
    let now = env.context.transaction_time;
    let record = |(name, rules): (String, _)| {
        let offset = Interval {
            months: 0,
            days: 0,
            micros: i64::from(zone::offset_at(&rules, now)) * 1_000_000,
        };
        vec![
            ("name", text(name.as_str())),
            ("abbrev", text(zone::abbreviation_at(&rules, now).as_str())),
            ("utc_offset", Datum::Interval(offset)),
            ("is_dst", Datum::Bool(zone::is_summer_at(&rules, now))),
        ]
    };
    zone::all().map(record).collect()
}

fn access_methods(_: &Env) -> Vec<Record> {
    let method = |(number, name, kind): (Oid, &'static str, &'static str)| {
        vec![
            ("oid", oid(number)),
            ("amname", text(name)),
            ("amtype", text(kind)),
        ]
    };
    [(HEAP, "heap", "t"), (BTREE, "btree", "i")].map(method).to_vec()
}

fn collations(_: &Env) -> Vec<Record> {
    let collation = |(number, name): (u32, &'static str)| {
        vec![
            ("oid", oid(Oid(number))),
            ("collname", text(name)),
            ("collnamespace", oid(PG_CATALOG)),
            ("collowner", oid(OWNER)),
            ("collprovider", text("c")),
            ("collisdeterministic", Datum::Bool(true)),
            ("collencoding", Datum::Int4(-1)),
        ]
    };
    [(100, "default"), (950, "C"), (951, "POSIX")]
        .map(collation)
        .to_vec()
}

fn tablespaces(_: &Env) -> Vec<Record> {
    vec![vec![
        ("oid", oid(Oid(1663))),
        ("spcname", text("pg_default")),
        ("spcowner", oid(OWNER)),
    ]]
}

/// The functions of these extensions are always there. Dumps create them again, so that PostgreSQL
/// has what defaults of columns call.
fn extensions(_: &Env) -> Vec<Record> {
    let extension = |((name, version, schema), number): ((&'static str, &'static str, Oid), u32)| {
        vec![
            ("oid", oid(Oid(number))),
            ("extname", text(name)),
            ("extowner", oid(OWNER)),
            ("extnamespace", oid(schema)),
            ("extversion", text(version)),
        ]
    };
    let all = [
        ("plpgsql", "1.0", PG_CATALOG),
        ("pgcrypto", "1.3", PUBLIC),
        ("uuid-ossp", "1.1", PUBLIC),
    ];
    all.into_iter().zip(13_500..).map(extension).collect()
}

fn tables(env: &Env) -> Vec<Record> {
    let table = |table: &Table| {
        vec![
            ("schemaname", text(env.catalog.schema_name(table.schema))),
            ("tablename", text(table.name.as_str())),
            ("tableowner", text(roles::shown_owner(env, &table.owner))),
            ("hasindexes", Datum::Bool(shown_indexes(table).next().is_some())),
        ]
    };
    env.catalog.tables().map(table).collect()
}

fn views(env: &Env) -> Vec<Record> {
    let views = env.catalog.objects().filter_map(|object| match &**object {
        Object::View(view) => Some(vec![
            ("schemaname", text(env.catalog.schema_name(view.schema))),
            ("viewname", text(view.name.as_str())),
            ("viewowner", text(roles::shown_owner(env, &view.owner))),
            (
                "definition",
                text(format!("{};", super::views::definition(env, view, false))),
            ),
        ]),
        _ => None,
    });
    views.collect()
}

fn index_list(env: &Env) -> Vec<Record> {
    let mut all = Vec::new();
    for table in env.catalog.tables() {
        for index in shown_indexes(table) {
            all.push(vec![
                ("schemaname", text(env.catalog.schema_name(table.schema))),
                ("tablename", text(table.name.as_str())),
                ("indexname", text(index.name.as_str())),
                ("indexdef", text(describe::index(env, table, index, false))),
            ]);
        }
    }
    all
}

/// The indexes that are being built. No session has them: each process can continue any of them.
fn building(env: &Env) -> Vec<Record> {
    let running = env
        .catalog
        .jobs
        .iter()
        .filter(|job| job.state == JobState::Running);
    let count = |rows: u64| Datum::Int8(i64::try_from(rows).unwrap_or(i64::MAX));
    let record = |job: &Job| {
        let phase = match job.position.is_empty() {
            true => "initializing",
            false => "building index",
        };
        vec![
            ("datid", oid(DATABASE)),
            ("datname", text(env.context.database.as_str())),
            ("relid", oid(job.table)),
            ("index_relid", oid(job.index)),
            ("command", text("CREATE INDEX CONCURRENTLY")),
            ("phase", text(phase)),
            // Rows may be added while they are read.
            ("tuples_total", count(job.rows_total.max(job.rows_done))),
            ("tuples_done", count(job.rows_done)),
        ]
    };
    running.map(record).collect()
}

/// The relation of Aurora DSQL.
fn jobs(env: &Env) -> Vec<Record> {
    let record = |job: &Job| {
        let (status, details) = match &job.state {
            JobState::Running if job.builder == 0 => ("submitted", None),
            JobState::Running => ("processing", None),
            JobState::Done => ("completed", None),
            JobState::Dropped => ("cancelled", None),
            JobState::Failed { message, detail, .. } => {
                let parts = std::iter::once(message.as_str()).chain(detail.as_deref());
                ("failed", Some(parts.collect::<Vec<_>>().join(" ")))
            }
        };
        let (kind, object) = match job.is_validation {
            true => ("VALIDATE_CONSTRAINT", job.table),
            false => ("INDEX_BUILD", job.index),
        };
        vec![
            ("job_id", text(job.index.to_string())),
            ("status", text(status)),
            ("details", details.map_or(Datum::Null, text)),
            ("job_type", text(kind)),
            ("class_id", oid(PG_CLASS)),
            ("object_id", oid(object)),
            ("object_name", text(job.name.as_str())),
            ("start_time", Datum::TimestampTz(job.began)),
            ("update_time", Datum::TimestampTz(job.changed)),
        ]
    };
    env.catalog.jobs.iter().map(record).collect()
}

fn sequence_list(env: &Env) -> Vec<Record> {
    let sequences = env.catalog.objects().filter_map(|object| match &**object {
        Object::Sequence(found) => Some(vec![
            ("schemaname", text(env.catalog.schema_name(found.schema))),
            ("sequencename", text(found.name.as_str())),
            ("sequenceowner", text(roles::shown_owner(env, &found.owner))),
            (
                "data_type",
                text(match found.ty.oid {
                    Oid::INT2 => "smallint",
                    Oid::INT4 => "integer",
                    _ => "bigint",
                }),
            ),
            ("start_value", Datum::Int8(found.start)),
            ("min_value", Datum::Int8(found.min)),
            ("max_value", Datum::Int8(found.max)),
            ("increment_by", Datum::Int8(found.increment)),
            ("cycle", Datum::Bool(found.cycles)),
            ("cache_size", Datum::Int8(found.cache)),
            // The binder asks the store for the value of the sequence with this number.
            ("last_value", Datum::Oid(found.oid)),
        ]),
        _ => None,
    });
    sequences.collect()
}
