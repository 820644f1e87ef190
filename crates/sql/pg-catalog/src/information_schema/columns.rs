//! Columns and their types.

use meridian_sql_ir::catalog::{Column, Domain, INFORMATION_SCHEMA, Identity, Sequence};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{CatalogCall, Descriptor};
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::types::datetime::fields;
use meridian_sql_types::{Datum, Oid, Type};

use super::{FOR_COLUMNS, NONE, Needed, is_shown_for, shown_relations};
use crate::arguments::{int_at, oid_at};
use crate::attributes::{columns_of, expression_of};
use crate::classes::Entry;
use crate::collations::names_of;
use crate::constraints::columns_read;
use crate::declare::{NO_OID, NULL, relation};
use crate::expressions;
use crate::keys;
use crate::{sequences, types};

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        INFORMATION_SCHEMA.columns = 13295, keys = &[keys::name("table_name")];
        |env, scope| for (class, column, is_updatable) in all(env, scope, FOR_COLUMNS);
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(class.schema),
        table_name: name = class.name,
        column_name: name = &column.name,
        ordinal_position: int4 = position(&class, &column),
        column_default: varchar = expression(env, &class, &column, false),
        is_nullable: yes_or_no = !column.refuses_null() && !domain(env, &column).is_some_and(|it| it.not_null),
        data_type: varchar = data_type(env, underlying(env, &column)),
        character_maximum_length: int4 = char_max_length(column.ty),
        character_octet_length: int4 = char_octet_length(column.ty),
        numeric_precision: int4 = numeric_precision(column.ty),
        numeric_precision_radix: int4 = numeric_precision_radix(column.ty),
        numeric_scale: int4 = numeric_scale(column.ty),
        datetime_precision: int4 = datetime_precision(column.ty),
        interval_type: varchar = interval_type(column.ty),
        interval_precision: int4 = NULL,
        character_set_catalog: name = NULL,
        character_set_schema: name = NULL,
        character_set_name: name = NULL,
        collation_catalog: name = column.collation.as_ref().map(|_| &env.context.database),
        collation_schema: name = names_of(env, column.collation.as_ref()).map(|(schema, _)| schema),
        collation_name: name = names_of(env, column.collation.as_ref()).map(|(_, name)| name),
        domain_catalog: name = domain(env, &column).map(|_| &env.context.database),
        domain_schema: name = domain(env, &column).and_then(|_| type_schema(env, column.declared().oid)),
        domain_name: name = domain(env, &column).and_then(|_| type_name(env, column.declared().oid)),
        udt_catalog: name = &env.context.database,
        udt_schema: name = type_schema(env, underlying(env, &column)),
        udt_name: name = type_name(env, underlying(env, &column)),
        scope_catalog: name = NULL,
        scope_schema: name = NULL,
        scope_name: name = NULL,
        maximum_cardinality: int4 = NULL,
        dtd_identifier: name = position(&class, &column).to_string(),
        is_self_referencing: yes_or_no = false,
        is_identity: yes_or_no = column.identity.is_some(),
        identity_generation: varchar =
            column.identity.map(|kind| if kind == Identity::Always { "ALWAYS" } else { "BY DEFAULT" }),
        identity_start: varchar = identity(env, &column).map(|found| found.start.to_string()),
        identity_increment: varchar = identity(env, &column).map(|found| found.increment.to_string()),
        identity_maximum: varchar = identity(env, &column).map(|found| found.max.to_string()),
        identity_minimum: varchar = identity(env, &column).map(|found| found.min.to_string()),
        identity_cycle: yes_or_no = identity(env, &column).is_some_and(|found| found.cycles),
        is_generated: varchar = if column.generated.is_some() { "ALWAYS" } else { "NEVER" },
        generation_expression: varchar = expression(env, &class, &column, true),
        is_updatable: yes_or_no = is_updatable,
    },
    relation! {
        INFORMATION_SCHEMA.element_types = 13493, keys = &[keys::name("object_name")];
        |env, scope| for (class, column, element) in arrays(env, scope);
        object_catalog: name = &env.context.database,
        object_schema: name = env.catalog.schema_name(class.schema),
        object_name: name = class.name,
        object_type: varchar = "TABLE",
        collection_type_identifier: name = position(&class, &column).to_string(),
        data_type: varchar = data_type(env, element),
        character_maximum_length: int4 = NULL,
        character_octet_length: int4 = NULL,
        character_set_catalog: name = NULL,
        character_set_schema: name = NULL,
        character_set_name: name = NULL,
        collation_catalog: name = column.collation.as_ref().map(|_| &env.context.database),
        collation_schema: name = names_of(env, column.collation.as_ref()).map(|(schema, _)| schema),
        collation_name: name = names_of(env, column.collation.as_ref()).map(|(_, name)| name),
        numeric_precision: int4 = NULL,
        numeric_precision_radix: int4 = NULL,
        numeric_scale: int4 = NULL,
        datetime_precision: int4 = NULL,
        interval_type: varchar = NULL,
        interval_precision: int4 = NULL,
        domain_default: varchar = NULL,
        udt_catalog: name = &env.context.database,
        udt_schema: name = type_schema(env, element),
        udt_name: name = type_name(env, element),
        scope_catalog: name = NULL,
        scope_schema: name = NULL,
        scope_name: name = NULL,
        maximum_cardinality: int4 = NULL,
        dtd_identifier: name = format!("a{}", position(&class, &column)),
    },
    relation! {
        INFORMATION_SCHEMA.column_udt_usage = 13290, keys = &[keys::name("table_name")];
        |env, scope| for (class, column, _) in all(env, scope, NONE);
        udt_catalog: name = &env.context.database,
        udt_schema: name = type_schema(env, underlying(env, &column)),
        udt_name: name = type_name(env, underlying(env, &column)),
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(class.schema),
        table_name: name = class.name,
        column_name: name = &column.name,
    },
    relation! {
        INFORMATION_SCHEMA.column_column_usage = 13275, keys = &[keys::name("table_name")];
        |env, scope| for (class, base, generated) in generated(env, scope);
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(class.schema),
        table_name: name = class.name,
        column_name: name = &base.name,
        dependent_column: name = &generated.name,
    },
];

pub(crate) static FUNCTIONS: &[Descriptor] = &[
    of_type("_pg_char_max_length", |_, args| Ok(figure(args, char_max_length))),
    of_type("_pg_char_octet_length", |_, args| {
        Ok(figure(args, char_octet_length))
    }),
    of_type("_pg_numeric_precision", |_, args| {
        Ok(figure(args, numeric_precision))
    }),
    of_type("_pg_numeric_precision_radix", |_, args| {
        Ok(figure(args, numeric_precision_radix))
    }),
    of_type("_pg_numeric_scale", |_, args| Ok(figure(args, numeric_scale))),
    of_type("_pg_datetime_precision", |_, args| {
        Ok(figure(args, datetime_precision))
    }),
];

/// A function of a type and its typmod.
const fn of_type(name: &'static str, call: CatalogCall) -> Descriptor {
    Descriptor::catalog(name, &[Oid::OID, Oid::INT4], Oid::INT4, call).in_schema("information_schema")
}

fn domain<'a>(env: &'a Env, column: &Column) -> Option<&'a Domain> {
    env.catalog.domain(column.domain?)
}

/// The type of a column, or that over which its domain was declared.
fn underlying(env: &Env, column: &Column) -> Oid {
    domain(env, column).map_or(column.declared().oid, |found| found.over.oid)
}

/// Each column with its relation, and whether it can be assigned.
pub(super) fn all<'a>(env: &'a Env, scope: &Scope, needed: Needed) -> Vec<(Entry<'a>, Column, bool)> {
    let mut all = Vec::new();
    for class in shown_relations(env, scope, needed) {
        let updatable = class
            .updatable_columns(env)
            .into_iter()
            .flatten()
            .chain(std::iter::repeat(false));
        let columns = columns_of(env, &class)
            .into_iter()
            .zip(updatable)
            .filter(|(column, _)| column.ty.oid != NO_OID);
        let is_whole = is_shown_for(env, class.oid, needed, |_| false);
        let columns = columns.filter(|(column, _)| {
            is_whole || is_shown_for(env, class.oid, needed, |own| own.id == column.id)
        });
        all.extend(columns.map(|(column, is_updatable)| (class, column, is_updatable)));
    }
    all
}

fn arrays<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = (Entry<'a>, Column, Oid)> {
    all(env, scope, FOR_COLUMNS)
        .into_iter()
        .filter_map(|(class, column, _)| {
            let element = types::Entry::of(&env.catalog, column.ty.oid)
                .filter(|_| domain(env, &column).is_none())?
                .element?;
            Some((class, column, element))
        })
}

fn generated<'a>(env: &'a Env, scope: &Scope) -> Vec<(Entry<'a>, &'a Column, &'a Column)> {
    let mut all = Vec::new();
    for (class, table) in shown_relations(env, scope, NONE).filter_map(|class| Some((class, class.table()?)))
    {
        for column in table.visible() {
            let read = column
                .generated
                .iter()
                .flat_map(|text| columns_read(env, table, text));
            all.extend(read.filter_map(|id| Some((class, table.column(id)?, column))));
        }
    }
    all
}

/// Dropped columns leave gaps, and a hidden key does not.
fn position(class: &Entry<'_>, column: &Column) -> u32 {
    let mut others = class.table().into_iter().flat_map(|table| &table.columns);
    column.id - u32::from(others.any(|other| other.is_hidden && other.id < column.id))
}

fn expression(env: &Env, class: &Entry<'_>, column: &Column, is_generated: bool) -> Option<String> {
    let text = expression_of(column).filter(|_| column.generated.is_some() == is_generated)?;
    Some(expressions::shown(
        env,
        class.table(),
        text,
        Some(column.ty),
        false,
    ))
}

fn identity<'a>(env: &'a Env, column: &Column) -> Option<&'a Sequence> {
    let named = sequences::named_relations(column.default.as_ref().filter(|_| column.identity.is_some())?);
    named
        .filter_map(|oid| env.catalog.sequence(oid))
        .min_by_key(|found| found.oid)
}

pub(super) fn data_type(env: &Env, ty: Oid) -> &'static str {
    match env.catalog.element_type(ty) {
        Some(_) => "ARRAY",
        None => ty
            .built_in()
            .filter(|_| ty.extension().is_none())
            .map_or("USER-DEFINED", |found| found.sql_name),
    }
}

pub(super) fn type_schema(env: &Env, ty: Oid) -> Option<&str> {
    types::Entry::of(&env.catalog, ty).map(|found| env.catalog.schema_name(found.schema))
}

pub(super) fn type_name(env: &Env, ty: Oid) -> Option<String> {
    types::Entry::of(&env.catalog, ty).map(|found| found.name)
}

fn figure(args: &[Datum], of: fn(Type) -> Option<i32>) -> Datum {
    int_at(args, 1)
        .and_then(|modifier| {
            of(Type {
                oid: oid_at(args, 0),
                modifier,
            })
        })
        .map_or(Datum::Null, Datum::Int4)
}

pub(super) fn char_max_length(ty: Type) -> Option<i32> {
    match ty.oid {
        Oid::VARCHAR | Oid::BPCHAR if ty.modifier > 4 => Some(ty.modifier - 4),
        Oid::BIT | Oid::VARBIT if ty.modifier > 0 => Some(ty.modifier),
        _ => None,
    }
}

pub(super) fn char_octet_length(ty: Type) -> Option<i32> {
    matches!(ty.oid, Oid::TEXT | Oid::VARCHAR | Oid::BPCHAR)
        .then(|| char_max_length(ty).map_or(1 << 30, |length| length.saturating_mul(4)))
}

pub(super) fn numeric_precision(ty: Type) -> Option<i32> {
    match ty.oid {
        Oid::INT2 => Some(16),
        Oid::INT4 => Some(32),
        Oid::INT8 => Some(64),
        Oid::FLOAT4 => Some(24),
        Oid::FLOAT8 => Some(53),
        Oid::NUMERIC if ty.modifier >= 4 => Some((ty.modifier - 4) >> 16),
        _ => None,
    }
}

pub(super) fn numeric_precision_radix(ty: Type) -> Option<i32> {
    if ty.oid == Oid::NUMERIC {
        Some(10)
    } else {
        numeric_precision(ty).map(|_| 2)
    }
}

pub(super) fn numeric_scale(ty: Type) -> Option<i32> {
    match ty.oid {
        Oid::INT2 | Oid::INT4 | Oid::INT8 => Some(0),
        Oid::NUMERIC if ty.modifier >= 4 => Some((ty.modifier - 4) & 0xffff),
        _ => None,
    }
}

pub(super) fn datetime_precision(ty: Type) -> Option<i32> {
    match ty.oid {
        Oid::DATE => Some(0),
        Oid::TIME | Oid::TIMETZ | Oid::TIMESTAMP | Oid::TIMESTAMPTZ | Oid::INTERVAL => {
            Some((ty.modifier & 0xffff).min(6))
        }
        _ => None,
    }
}

pub(super) fn interval_type(ty: Type) -> Option<String> {
    let name = (ty.oid == Oid::INTERVAL).then(|| fields::type_name(ty.modifier))?;
    name.strip_prefix("interval ").map(str::to_uppercase)
}
