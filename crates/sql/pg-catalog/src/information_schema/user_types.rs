//! Domains and composite types.

use meridian_sql_ir::catalog::{Domain, INFORMATION_SCHEMA, UserType};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::system::{Relation, Scope};

use super::columns::{self, data_type, type_name, type_schema};
use super::{ANY, FOR_COLUMNS, NONE, Needed, is_shown};
use crate::collations::names_of;
use crate::declare::{NULL, relation};
use crate::domains::shown_default;
use crate::keys;

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        INFORMATION_SCHEMA.domains = 13320, keys = &[keys::type_name("domain_name")];
        |env, scope| for (found, domain) in domains(env, scope, ANY);
        domain_catalog: name = &env.context.database,
        domain_schema: name = env.catalog.schema_name(found.schema),
        domain_name: name = &found.name,
        data_type: varchar = data_type(env, domain.over.oid),
        character_maximum_length: int4 = columns::char_max_length(domain.over),
        character_octet_length: int4 = columns::char_octet_length(domain.over),
        character_set_catalog: name = NULL,
        character_set_schema: name = NULL,
        character_set_name: name = NULL,
        collation_catalog: name = domain.collation.as_ref().map(|_| &env.context.database),
        collation_schema: name = names_of(env, domain.collation.as_ref()).map(|(schema, _)| schema),
        collation_name: name = names_of(env, domain.collation.as_ref()).map(|(_, name)| name),
        numeric_precision: int4 = columns::numeric_precision(domain.over),
        numeric_precision_radix: int4 = columns::numeric_precision_radix(domain.over),
        numeric_scale: int4 = columns::numeric_scale(domain.over),
        datetime_precision: int4 = columns::datetime_precision(domain.over),
        interval_type: varchar = columns::interval_type(domain.over),
        interval_precision: int4 = NULL,
        domain_default: varchar = shown_default(env, found, false),
        udt_catalog: name = &env.context.database,
        udt_schema: name = type_schema(env, domain.over.oid),
        udt_name: name = type_name(env, domain.over.oid),
        scope_catalog: name = NULL,
        scope_schema: name = NULL,
        scope_name: name = NULL,
        maximum_cardinality: int4 = NULL,
        dtd_identifier: name = "1",
    },
    relation! {
        INFORMATION_SCHEMA.domain_constraints = 13310, keys = &[keys::type_name("domain_name")];
        |env, scope| for (found, check) in
            shown(env, scope, ANY).flat_map(|found| found.checks().iter().map(move |check| (found, check)));
        constraint_catalog: name = &env.context.database,
        constraint_schema: name = env.catalog.schema_name(found.schema),
        constraint_name: name = &check.name,
        domain_catalog: name = &env.context.database,
        domain_schema: name = env.catalog.schema_name(found.schema),
        domain_name: name = &found.name,
        is_deferrable: yes_or_no = false,
        initially_deferred: yes_or_no = false,
    },
    relation! {
        INFORMATION_SCHEMA.domain_udt_usage = 13315, keys = &[keys::type_name("domain_name")];
        |env, scope| for (found, domain) in domains(env, scope, NONE);
        udt_catalog: name = &env.context.database,
        udt_schema: name = type_schema(env, domain.over.oid),
        udt_name: name = type_name(env, domain.over.oid),
        domain_catalog: name = &env.context.database,
        domain_schema: name = env.catalog.schema_name(found.schema),
        domain_name: name = &found.name,
    },
    relation! {
        INFORMATION_SCHEMA.column_domain_usage = 13280, keys = &[keys::name("table_name")];
        |env, scope| for (found, class, column) in
            columns::all(env, scope, FOR_COLUMNS).into_iter().filter_map(|(class, column, _)| {
                let found = env.catalog.object(column.domain?)?.as_type()?;
                is_shown(env, found.oid, NONE).then_some((found, class, column))
            });
        domain_catalog: name = &env.context.database,
        domain_schema: name = env.catalog.schema_name(found.schema),
        domain_name: name = &found.name,
        table_catalog: name = &env.context.database,
        table_schema: name = env.catalog.schema_name(class.schema),
        table_name: name = class.name,
        column_name: name = &column.name,
    },
    relation! {
        INFORMATION_SCHEMA.attributes = 13245, keys = &[keys::type_name("udt_name")];
        |env, scope| for (found, column) in shown(env, scope, ANY)
            .flat_map(|found| found.attributes().iter().map(move |column| (found, column)));
        udt_catalog: name = &env.context.database,
        udt_schema: name = env.catalog.schema_name(found.schema),
        udt_name: name = &found.name,
        attribute_name: name = &column.name,
        ordinal_position: int4 = column.id,
        attribute_default: varchar = NULL,
        is_nullable: yes_or_no = env.catalog.domain(column.declared().oid).is_none_or(|it| !it.not_null),
        data_type: varchar = data_type(env, column.declared().oid),
        character_maximum_length: int4 = columns::char_max_length(column.ty),
        character_octet_length: int4 = columns::char_octet_length(column.ty),
        character_set_catalog: name = NULL,
        character_set_schema: name = NULL,
        character_set_name: name = NULL,
        collation_catalog: name = column.collation.as_ref().map(|_| &env.context.database),
        collation_schema: name = names_of(env, column.collation.as_ref()).map(|(schema, _)| schema),
        collation_name: name = names_of(env, column.collation.as_ref()).map(|(_, name)| name),
        numeric_precision: int4 = columns::numeric_precision(column.ty),
        numeric_precision_radix: int4 = columns::numeric_precision_radix(column.ty),
        numeric_scale: int4 = columns::numeric_scale(column.ty),
        datetime_precision: int4 = columns::datetime_precision(column.ty),
        interval_type: varchar = columns::interval_type(column.ty),
        interval_precision: int4 = NULL,
        attribute_udt_catalog: name = &env.context.database,
        attribute_udt_schema: name = type_schema(env, column.declared().oid),
        attribute_udt_name: name = type_name(env, column.declared().oid),
        scope_catalog: name = NULL,
        scope_schema: name = NULL,
        scope_name: name = NULL,
        maximum_cardinality: int4 = NULL,
        dtd_identifier: name = column.id.to_string(),
        is_derived_reference_attribute: yes_or_no = false,
    },
    relation! {
        INFORMATION_SCHEMA.user_defined_types = 13463, keys = &[keys::type_name("user_defined_type_name")];
        |env, scope| for found in shown(env, scope, ANY).filter(|found| found.as_composite().is_some());
        user_defined_type_catalog: name = &env.context.database,
        user_defined_type_schema: name = env.catalog.schema_name(found.schema),
        user_defined_type_name: name = &found.name,
        user_defined_type_category: varchar = "STRUCTURED",
        is_instantiable: yes_or_no = true,
        is_final: yes_or_no = NULL,
        ordering_form: varchar = NULL,
        ordering_category: varchar = NULL,
        ordering_routine_catalog: name = NULL,
        ordering_routine_schema: name = NULL,
        ordering_routine_name: name = NULL,
        reference_type: varchar = NULL,
        data_type: varchar = NULL,
        character_maximum_length: int4 = NULL,
        character_octet_length: int4 = NULL,
        character_set_catalog: name = NULL,
        character_set_schema: name = NULL,
        character_set_name: name = NULL,
        collation_catalog: name = NULL,
        collation_schema: name = NULL,
        collation_name: name = NULL,
        numeric_precision: int4 = NULL,
        numeric_precision_radix: int4 = NULL,
        numeric_scale: int4 = NULL,
        datetime_precision: int4 = NULL,
        interval_type: varchar = NULL,
        interval_precision: int4 = NULL,
        source_dtd_identifier: name = NULL,
        ref_dtd_identifier: name = NULL,
    },
];

fn shown<'a>(env: &'a Env, scope: &Scope, needed: Needed) -> impl Iterator<Item = &'a UserType> {
    let types = scope.user_types(&env.catalog);
    types.filter(move |found| is_shown(env, found.oid, needed))
}

fn domains<'a>(
    env: &'a Env,
    scope: &Scope,
    needed: Needed,
) -> impl Iterator<Item = (&'a UserType, &'a Domain)> {
    shown(env, scope, needed).filter_map(|found| Some((found, found.as_domain()?)))
}
