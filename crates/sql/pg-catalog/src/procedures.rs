//! `pg_proc` and its relatives: the functions of the registry, and the routines of users.

mod listed;
mod unregistered;

use std::collections::HashSet;
use std::sync::LazyLock;

use meridian_sql_ir::catalog::routine::{Mode, Parallel, Support};
use meridian_sql_ir::catalog::{PG_CATALOG, Routine, operator_classes};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{Descriptor, Volatility};
use meridian_sql_ir::privileges::inquiry::BOOTSTRAP;
use meridian_sql_ir::system::{Relation, Scope};
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use self::listed::{C, INTERNAL, PLPGSQL, SQL};
pub(super) use self::listed::{Listed, Parameter};
use crate::arguments::{int_at, oid_at, text_or_null};
use crate::declare::{NO_OID, NULL, relation};
use crate::members::Member;
use crate::names::quoted;
use crate::roles::owner_oid;
use crate::{acl, builtins, keys, names, routines};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_proc = 1255, keys = &[keys::oid("oid"), keys::routine_name("proname")];
        |env, scope| for function in listed(env, scope);
        oid: oid = function.oid,
        proname: name = function.name,
        pronamespace: oid = function.schema,
        proowner: oid = function.routine.map_or(BOOTSTRAP, |found| owner_oid(env, &found.owner)),
        prolang: oid = function.language.0,
        procost: float4 = function.routine.map_or(1.0, |found| found.cost),
        prorows: float4 = function.routine.map_or(if function.returns_set { 1000.0 } else { 0.0 }, |it| it.rows),
        provariadic: oid = variadic_element(env, &function).unwrap_or(NO_OID),
        prosupport: regproc = NO_OID,
        prokind: char = function.kind,
        prosecdef: bool = function.routine.is_some_and(|found| found.is_security_definer),
        proleakproof: bool = function.routine.is_some_and(|found| found.is_leakproof),
        proisstrict: bool = function.is_strict,
        proretset: bool = function.returns_set,
        provolatile: char = volatility(function.volatility),
        proparallel: char = parallel(function.parallel),
        pronargs: int2 = function.inputs().count(),
        pronargdefaults: int2 = function.inputs().filter(|input| input.default.is_some()).count(),
        prorettype: oid = function.result,
        proargtypes: oidvector = function.inputs().map(|input| input.ty).collect::<Vec<_>>(),
        proallargtypes: oid_array = of_all(&function, |it| it.mode != Mode::In, |it| it.ty),
        proargmodes: char_array = of_all(&function, |it| it.mode != Mode::In, |it| letter(it.mode)),
        proargnames: text_array = of_all(&function, |it| !it.name.is_empty(), |it| it.name),
        proargdefaults: text = defaults(env, &function),
        protrftypes: oid_array = NULL,
        prosrc: text = function.source,
        probin: text = NULL,
        prosqlbody: text = function.routine.and_then(|found| routines::standard_body(env, found)),
        proconfig: text_array = function.routine.and_then(settings),
        proacl: aclitem_array = function.routine.and_then(|it| acl::of_object(env, env.catalog.object(it.oid)?))
            .or_else(|| super::built_in_acl::of_function(env, function.built_in)),
    },
    relation! {
        PG_CATALOG.pg_aggregate = 2600;
        |env| for function in listed(env, &Scope::ALL).filter(|function| function.kind == "a");
        aggfnoid: regproc = function.oid,
        aggkind: char = if function.built_in.is_some_and(|it| it.is_ordered_set) { "o" } else { "n" },
        aggnumdirectargs: int2 =
            function.built_in.filter(|it| it.is_ordered_set).map_or(0, |it| it.args.len().saturating_sub(1)),
        aggtransfn: regproc = support(function.aggregate().map(|found| &found.transition)),
        aggfinalfn: regproc = support(function.aggregate().and_then(|found| found.finish.as_ref())),
        aggcombinefn: regproc = support(function.aggregate().and_then(|found| found.combine.as_ref())),
        aggserialfn: regproc = NO_OID,
        aggdeserialfn: regproc = NO_OID,
        aggmtransfn: regproc = NO_OID,
        aggminvtransfn: regproc = NO_OID,
        aggmfinalfn: regproc = NO_OID,
        aggfinalextra: bool = function.aggregate().is_some_and(|found| found.finish_takes_arguments),
        aggmfinalextra: bool = false,
        aggfinalmodify: char = "r",
        aggmfinalmodify: char = "r",
        aggsortop: oid = NO_OID,
        aggtranstype: oid = function.aggregate().map_or(Oid::INTERNAL, |found| found.state_type),
        aggtransspace: int4 = 0,
        aggmtranstype: oid = NO_OID,
        aggmtransspace: int4 = 0,
        agginitval: text = function.aggregate().and_then(|found| found.initial.as_ref()),
        aggminitval: text = NULL,
    },
    relation! {
        PG_CATALOG.pg_language = 2612;
        |env| for &(oid, name) in LANGUAGES;
        oid: oid = oid,
        lanname: name = name,
        lanowner: oid = BOOTSTRAP,
        lanispl: bool = oid == PLPGSQL.0,
        lanpltrusted: bool = oid != INTERNAL.0 && oid != C.0,
        lanplcallfoid: oid = if oid == PLPGSQL.0 { PLPGSQL_HANDLER } else { NO_OID },
        laninline: oid = NO_OID,
        lanvalidator: oid = NO_OID,
        lanacl: aclitem_array = super::built_in_acl::of_language(env, name),
    },
];

/// psql lists only languages that have a handler.
const PLPGSQL_HANDLER: Oid = Oid(13560);

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog(
        "pg_get_function_arguments",
        &[Oid::OID],
        Oid::TEXT,
        |env, args| {
            Ok(text_or_null(
                find(env, args).map(|found| parameter_list(env, &found, true)),
            ))
        },
    ),
    Descriptor::catalog(
        "pg_get_function_identity_arguments",
        &[Oid::OID],
        Oid::TEXT,
        |env, args| {
            Ok(text_or_null(
                find(env, args).map(|found| parameter_list(env, &found, false)),
            ))
        },
    ),
    Descriptor::catalog("pg_get_function_result", &[Oid::OID], Oid::TEXT, |env, args| {
        Ok(text_or_null(
            find(env, args).and_then(|found| result(env, &found)),
        ))
    }),
    Descriptor::catalog("pg_get_functiondef", &[Oid::OID], Oid::TEXT, |env, args| {
        Ok(text_or_null(
            find(env, args).map(|found| definition(env, &found)).transpose()?,
        ))
    }),
    Descriptor::catalog("pg_function_is_visible", &[Oid::OID], Oid::BOOL, |env, args| {
        let is_visible = |found: Listed<'_>| match found.routine {
            Some(routine) => routines::is_visible(env, routine),
            None => is_searched(env, found.schema),
        };
        Ok(find(env, args).map(is_visible).map_or(Datum::Null, Datum::Bool))
    }),
    Descriptor::catalog("pg_get_function_sqlbody", &[Oid::OID], Oid::TEXT, |env, args| {
        let found = env.catalog.routine(oid_at(args, 0));
        Ok(text_or_null(
            found.and_then(|found| routines::standard_body(env, found)),
        ))
    }),
    Descriptor::catalog(
        "pg_get_function_arg_default",
        &[Oid::OID, Oid::INT4],
        Oid::TEXT,
        |env, args| {
            let position = int_at(args, 1).and_then(|number: usize| number.checked_sub(1));
            let found = find(env, args).and_then(|found| found.parameters().nth(position?));
            Ok(text_or_null(found.and_then(|found| found.default_text(env))))
        },
    ),
    Descriptor::catalog("pg_operator_is_visible", &[Oid::OID], Oid::BOOL, |env, args| {
        let oid = oid_at(args, 0);
        Ok(match env.catalog.routine(oid) {
            Some(found) => Datum::Bool(super::operators::is_visible(env, found)),
            None => {
                let found = super::operators::members()
                    .iter()
                    .find(|it| it.function.id.0 == oid.0);
                visibility_in(env, found.and_then(|member| member.schema(&env.catalog)))
            }
        })
    }),
    Descriptor::catalog("pg_collation_is_visible", &[Oid::OID], Oid::BOOL, |env, args| {
        Ok(super::collations::is_visible(env, oid_at(args, 0)))
    }),
    Descriptor::catalog("pg_opclass_is_visible", &[Oid::OID], Oid::BOOL, |env, args| {
        let found = operator_classes::all().find(|class| class.oid == oid_at(args, 0));
        Ok(visibility_in(
            env,
            found.and_then(|class| Some(class.home(&env.catalog)?.0)),
        ))
    }),
    Descriptor::catalog("pg_opfamily_is_visible", &[Oid::OID], Oid::BOOL, |env, args| {
        let found = operator_classes::all().find(|class| class.family == oid_at(args, 0));
        Ok(visibility_in(
            env,
            found.and_then(|class| Some(class.home(&env.catalog)?.0)),
        ))
    }),
];

pub(super) const LANGUAGES: &[(Oid, &str)] = &[INTERNAL, C, SQL, PLPGSQL];

/// The built-in functions that `pg_proc` may have. Dumps would try to create those of `meridian`.
pub(super) fn members() -> &'static [Member] {
    static ALL: LazyLock<Vec<Member>> = LazyLock::new(|| {
        let (registry, io) = (&builtins().functions, &*super::types::IO_FUNCTIONS);
        let of_types: HashSet<&str> = io.iter().map(|found| found.name).collect();
        let registered = registry.all().iter().filter(|found| {
            !(found.is_operator || found.is_internal || of_types.contains(found.name))
                && found.schema == "pg_catalog"
                && registry.variadic_form(found).is_none()
        });
        let others = unregistered::FUNCTIONS.iter();
        let others = others.filter(|found| registry.exact(found.name, found.args).is_none());
        io.iter()
            .chain(registered)
            .chain(others)
            .map(Member::new)
            .collect()
    });
    &ALL
}

fn descriptors() -> impl Iterator<Item = &'static Descriptor> {
    members().iter().map(|member| member.function)
}

/// Those that need no extension.
pub fn all() -> impl Iterator<Item = &'static Descriptor> {
    let always = members().iter().filter(|member| member.is_always_there);
    always.map(|member| member.function)
}

/// Those that a database has within a scope.
pub(super) fn built_in<'a>(env: &'a Env, scope: &Scope) -> Vec<Listed<'a>> {
    let all = members()
        .iter()
        .filter(|member| scope.has(Oid(member.function.id.0)) && member.function.is_listed_in(&env.catalog));
    all.filter_map(|member| Some(Listed::of_built_in(member.function, member.schema(&env.catalog)?)))
        .collect()
}

/// Those and the routines of users.
pub(super) fn listed<'a>(env: &'a Env, scope: &Scope) -> impl Iterator<Item = Listed<'a>> + use<'a> {
    let routines = scope.routines(&env.catalog);
    let routines = routines.filter(|found| found.notation.is_none());
    let built_in = built_in(env, scope).into_iter();
    built_in.chain(routines.map(|found| Listed::of_routine(found)))
}

fn find<'a>(env: &'a Env, args: &[Datum]) -> Option<Listed<'a>> {
    let oid = oid_at(args, 0);
    let routine = env.catalog.routine(oid).map(|found| Listed::of_routine(found));
    routine.or_else(|| {
        let member = members().iter().find(|member| member.function.id.0 == oid.0)?;
        Some(Listed::of_built_in(member.function, member.schema(&env.catalog)?))
    })
}

/// The OID of the function with this name that only `pg_proc` describes.
pub(super) fn oid_of(name: Option<&str>) -> Oid {
    let found = name.and_then(|name| unregistered::FUNCTIONS.iter().rfind(|found| found.name == name));
    found.map_or(NO_OID, |found| Oid(found.id.0))
}

/// The OID of the function that has the name of one type and takes another.
pub(super) fn conversion(from: Oid, to: Oid) -> Option<Oid> {
    let name = to.built_in()?.name;
    let found = builtins().functions.exact(name, &[from]).or_else(|| {
        let mut others = unregistered::FUNCTIONS.iter();
        others.find(|found| found.name == name && found.args == [from])
    });
    found.map(|found| Oid(found.id.0))
}

/// Whether the search path has a schema. Nothing hides a built-in object there.
pub(super) fn is_searched(env: &Env, schema: Oid) -> bool {
    schema == PG_CATALOG || crate::search_path(env).contains(&schema)
}

/// The visibility of a built-in object in this schema, if there is one.
fn visibility_in(env: &Env, schema: Option<Oid>) -> Datum {
    schema.map_or(Datum::Null, |schema| Datum::Bool(is_searched(env, schema)))
}

fn volatility(volatility: Volatility) -> &'static str {
    match volatility {
        Volatility::Immutable => "i",
        Volatility::Stable => "s",
        Volatility::Volatile => "v",
    }
}

fn parallel(parallel: Parallel) -> &'static str {
    match parallel {
        Parallel::Unsafe => "u",
        Parallel::Restricted => "r",
        Parallel::Safe => "s",
    }
}

fn letter(mode: Mode) -> &'static str {
    match mode {
        Mode::In => "i",
        Mode::Out => "o",
        Mode::InOut => "b",
        Mode::Variadic => "v",
        Mode::Table => "t",
    }
}

/// The function of an operator or a cast.
pub(super) fn implementation(routine: &Routine) -> Oid {
    let (function, types) = (
        routine.notation.as_ref().and_then(|it| it.function()),
        routine.input_types(),
    );
    let exact = match function {
        Some(Support::BuiltIn(name)) => descriptors().find(|found| found.name == name && found.args == types),
        _ => None,
    };
    exact.map_or_else(|| support(function), |found| Oid(found.id.0))
}

pub(super) fn support(function: Option<&Support>) -> Oid {
    match function {
        Some(Support::BuiltIn(name)) => descriptors()
            .find(|found| found.name == name)
            .map_or(NO_OID, |found| Oid(found.id.0)),
        Some(Support::Routine(oid)) => *oid,
        None => NO_OID,
    }
}

fn variadic_element(env: &Env, function: &Listed<'_>) -> Option<Oid> {
    Some(
        match function.inputs().find(|input| input.mode == Mode::Variadic)?.ty {
            Oid::ANYARRAY => Oid::ANYELEMENT,
            Oid::ANYCOMPATIBLEARRAY => Oid::ANYCOMPATIBLE,
            ty => names::inspector(env).element_of(ty).unwrap_or(ty),
        },
    )
}

/// What `pg_get_expr` passes through as the list of a routine's defaults.
fn defaults(env: &Env, function: &Listed<'_>) -> Option<String> {
    function.routine?;
    let all: Vec<String> = function
        .inputs()
        .filter_map(|input| input.default_text(env))
        .collect();
    (!all.is_empty()).then(|| all.join(", "))
}

fn settings(routine: &Routine) -> Option<Vec<String>> {
    (!routine.settings.is_empty()).then(|| super::databases::assignments(&routine.settings))
}

/// A field of all parameters, if one of them makes the list necessary.
fn of_all<'a, T>(
    function: &Listed<'a>,
    needs_it: fn(Parameter<'a>) -> bool,
    field: fn(Parameter<'a>) -> T,
) -> Option<Vec<T>> {
    function
        .parameters()
        .any(needs_it)
        .then(|| function.parameters().map(field).collect())
}

fn parameter_list(env: &Env, function: &Listed<'_>, with_defaults: bool) -> String {
    let mut text = String::new();
    for (index, parameter) in function
        .parameters()
        .filter(|found| found.mode != Mode::Table)
        .enumerate()
    {
        let is_ordered = function
            .built_in
            .is_some_and(|it| it.is_ordered_set && index + 1 == it.args.len());
        text += match (index, is_ordered) {
            (0, false) => "",
            (0, true) => "ORDER BY ",
            (_, false) => ", ",
            (_, true) => " ORDER BY ",
        };
        text += match parameter.mode {
            Mode::In if function.kind == "p" => "IN ",
            Mode::In | Mode::Table => "",
            Mode::Out => "OUT ",
            Mode::InOut => "INOUT ",
            Mode::Variadic => "VARIADIC ",
        };
        text.extend((!parameter.name.is_empty()).then(|| quoted(env, parameter.name) + " "));
        text += &names::type_name(env, parameter.ty);
        text.extend(
            parameter
                .default_text(env)
                .filter(|_| with_defaults)
                .map(|value| format!(" DEFAULT {value}")),
        );
    }
    text
}

fn result(env: &Env, function: &Listed<'_>) -> Option<String> {
    if let Some(routine) = function.routine {
        return routines::result(env, routine);
    }
    let set = if function.returns_set { "SETOF " } else { "" };
    Some(format!("{set}{}", names::type_name(env, function.result)))
}

fn definition(env: &Env, function: &Listed<'_>) -> SqlResult<String> {
    let (name, parameters) = (function.name, parameter_list(env, function, true));
    if function.kind == "a" {
        return Err(SqlError::wrong_object(format!(
            "\"{name}\" is an aggregate function"
        )));
    }
    if let Some(routine) = function.routine {
        return Ok(routines::definition(env, routine, &parameters));
    }
    let volatility = match function.volatility {
        Volatility::Immutable => "IMMUTABLE PARALLEL SAFE",
        Volatility::Stable => "STABLE PARALLEL SAFE",
        Volatility::Volatile => "VOLATILE",
    };
    let strict = if function.is_strict { " STRICT" } else { "" };
    Ok(format!(
        "CREATE OR REPLACE FUNCTION {}({parameters})\n RETURNS {}\n LANGUAGE internal\n {volatility}{strict}\n\
         AS $function${name}$function$\n",
        names::qualified(env, function.schema, name),
        result(env, function).unwrap_or_default()
    ))
}
