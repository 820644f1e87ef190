//! Functions and their parameters.

use meridian_sql_ir::catalog::INFORMATION_SCHEMA;
use meridian_sql_ir::catalog::routine::Mode;
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::privileges::{Privilege, context_may, owns};
use meridian_sql_ir::system::{Relation, Scope};

use super::columns::{data_type, type_name, type_schema};
use crate::declare::{NULL, relation};
use crate::keys;
use crate::procedures::{self, Listed, Parameter};

pub(crate) static RELATIONS: &[Relation] = &[
    relation! {
        INFORMATION_SCHEMA.routines = 13377,
            keys = &[keys::specific_name("specific_name"), keys::routine_name("routine_name")];
        |env, scope| for function in accessible(env, scope);
        specific_catalog: name = &env.context.database,
        specific_schema: name = env.catalog.schema_name(function.schema),
        specific_name: name = function.specific_name(),
        routine_catalog: name = &env.context.database,
        routine_schema: name = env.catalog.schema_name(function.schema),
        routine_name: name = function.name,
        routine_type: varchar = match function.kind {
            "f" => Some("FUNCTION"),
            "p" => Some("PROCEDURE"),
            _ => None,
        },
        module_catalog: name = NULL,
        module_schema: name = NULL,
        module_name: name = NULL,
        udt_catalog: name = NULL,
        udt_schema: name = NULL,
        udt_name: name = NULL,
        data_type: varchar = (function.kind != "p").then(|| data_type(env, function.result)),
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
        type_udt_catalog: name = (function.kind != "p").then_some(&env.context.database),
        type_udt_schema: name = (function.kind != "p").then(|| type_schema(env, function.result)),
        type_udt_name: name = (function.kind != "p").then(|| type_name(env, function.result)),
        scope_catalog: name = NULL,
        scope_schema: name = NULL,
        scope_name: name = NULL,
        maximum_cardinality: int4 = NULL,
        dtd_identifier: name = (function.kind != "p").then_some("0"),
        routine_body: varchar = if function.language.1 == "sql" { "SQL" } else { "EXTERNAL" },
        routine_definition: varchar = is_own(env, &function).then_some(function.source),
        external_name: varchar = NULL,
        external_language: varchar = function.language.1.to_uppercase(),
        parameter_style: varchar = "GENERAL",
        is_deterministic: yes_or_no = function.volatility == Volatility::Immutable,
        sql_data_access: varchar = "MODIFIES",
        is_null_call: yes_or_no = (function.kind != "p").then_some(function.is_strict),
        sql_path: varchar = NULL,
        schema_level_routine: yes_or_no = true,
        max_dynamic_result_sets: int4 = 0,
        is_user_defined_cast: yes_or_no = NULL,
        is_implicitly_invocable: yes_or_no = NULL,
        security_type: varchar =
            if function.routine.is_some_and(|it| it.is_security_definer) { "DEFINER" } else { "INVOKER" },
        to_sql_specific_catalog: name = NULL,
        to_sql_specific_schema: name = NULL,
        to_sql_specific_name: name = NULL,
        as_locator: yes_or_no = false,
        created: timestamptz = NULL,
        last_altered: timestamptz = NULL,
        new_savepoint_level: yes_or_no = NULL,
        is_udt_dependent: yes_or_no = false,
        result_cast_from_data_type: varchar = NULL,
        result_cast_as_locator: yes_or_no = NULL,
        result_cast_char_max_length: int4 = NULL,
        result_cast_char_octet_length: int4 = NULL,
        result_cast_char_set_catalog: name = NULL,
        result_cast_char_set_schema: name = NULL,
        result_cast_char_set_name: name = NULL,
        result_cast_collation_catalog: name = NULL,
        result_cast_collation_schema: name = NULL,
        result_cast_collation_name: name = NULL,
        result_cast_numeric_precision: int4 = NULL,
        result_cast_numeric_precision_radix: int4 = NULL,
        result_cast_numeric_scale: int4 = NULL,
        result_cast_datetime_precision: int4 = NULL,
        result_cast_interval_type: varchar = NULL,
        result_cast_interval_precision: int4 = NULL,
        result_cast_type_udt_catalog: name = NULL,
        result_cast_type_udt_schema: name = NULL,
        result_cast_type_udt_name: name = NULL,
        result_cast_scope_catalog: name = NULL,
        result_cast_scope_schema: name = NULL,
        result_cast_scope_name: name = NULL,
        result_cast_maximum_cardinality: int4 = NULL,
        result_cast_dtd_identifier: name = NULL,
    },
    relation! {
        INFORMATION_SCHEMA.parameters = 13334, keys = &[keys::specific_name("specific_name")];
        |env, scope| for (function, parameter, position) in parameters(env, scope);
        specific_catalog: name = &env.context.database,
        specific_schema: name = env.catalog.schema_name(function.schema),
        specific_name: name = function.specific_name(),
        ordinal_position: int4 = position,
        parameter_mode: varchar = match parameter.mode {
            Mode::In | Mode::Variadic => "IN",
            Mode::Out | Mode::Table => "OUT",
            Mode::InOut => "INOUT",
        },
        is_result: yes_or_no = false,
        as_locator: yes_or_no = false,
        parameter_name: name = Some(parameter.name).filter(|name| !name.is_empty()),
        data_type: varchar = data_type(env, parameter.ty),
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
        udt_catalog: name = &env.context.database,
        udt_schema: name = type_schema(env, parameter.ty),
        udt_name: name = type_name(env, parameter.ty),
        scope_catalog: name = NULL,
        scope_schema: name = NULL,
        scope_name: name = NULL,
        maximum_cardinality: int4 = NULL,
        dtd_identifier: name = position.to_string(),
        parameter_default: varchar = parameter.default_text(env).filter(|_| is_own(env, &function)),
    },
];

/// Those that the user owns or may call.
fn accessible<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = Listed<'a>> + use<'a> {
    procedures::listed(env, scope).filter(|found| {
        is_own(env, found) || context_may(&env.context, &env.catalog, found.oid, Privilege::Execute)
    })
}

/// Whether the user may see its definition. Those of built-in functions are no secret.
fn is_own(env: &Env, function: &Listed<'_>) -> bool {
    let object = env.catalog.object(function.oid);
    object.is_none_or(|object| owns(&env.context.roles, &env.context.user, object))
}

fn parameters<'a>(
    env: &'a Env,
    scope: &Scope,
) -> impl Iterator<Item = (Listed<'a>, Parameter<'a>, i32)> + use<'a> {
    accessible(env, scope).flat_map(|function| {
        let numbered = function.parameters().zip(1..);
        numbered.map(move |(parameter, position)| (function, parameter, position))
    })
}
