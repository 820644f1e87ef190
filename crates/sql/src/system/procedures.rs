//! The functions and aggregates of the registry.

use meridian_sql_ir::catalog::{PG_CATALOG, operator_classes};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{Descriptor, Implementation, Volatility};
use meridian_sql_ir::privileges::inquiry::BOOTSTRAP;
use meridian_sql_ir::system::Relation;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::system::arguments::{oid_at, text_or_null};
use crate::system::declare::{NO_OID, NULL, relation};
use crate::system::names::quoted;
use crate::system::{builtins, names};

pub(super) static RELATIONS: &[Relation] = &[
    relation! {
        PG_CATALOG.pg_proc = 1255;
        |_| for function in all();
        oid: oid = Oid(function.id.0),
        proname: name = function.name,
        pronamespace: oid = PG_CATALOG,
        proowner: oid = BOOTSTRAP,
        prolang: oid = INTERNAL,
        procost: float4 = 1.0,
        prorows: float4 = if function.returns_set() { 1000.0 } else { 0.0 },
        provariadic: oid = function.args.last().copied().filter(|_| function.is_variadic).unwrap_or(NO_OID),
        prosupport: regproc = NO_OID,
        prokind: char = kind(function),
        prosecdef: bool = false,
        proleakproof: bool = false,
        proisstrict: bool = function.is_strict && kind(function) != "a",
        proretset: bool = function.returns_set(),
        provolatile: char = volatility(function),
        proparallel: char = if function.volatility == Volatility::Volatile { "u" } else { "s" },
        pronargs: int2 = function.args.len(),
        pronargdefaults: int2 = function.defaults.len(),
        prorettype: oid = function.result,
        proargtypes: oidvector = function.args.to_vec(),
        proallargtypes: oid_array = listed(function, |it| it.mode != "i", |it| it.ty),
        proargmodes: char_array = listed(function, |it| it.mode != "i", |it| it.mode),
        proargnames: text_array = listed(function, |it| !it.name.is_empty(), |it| it.name),
        proargdefaults: text = NULL,
        protrftypes: oid_array = NULL,
        prosrc: text = function.name,
        probin: text = NULL,
        prosqlbody: text = NULL,
        proconfig: text_array = NULL,
        proacl: aclitem_array = NULL,
    },
    relation! {
        PG_CATALOG.pg_aggregate = 2600;
        |_| for function in all().filter(|function| kind(function) == "a");
        aggfnoid: regproc = Oid(function.id.0),
        aggkind: char = if function.is_ordered_set { "o" } else { "n" },
        aggnumdirectargs: int2 =
            if function.is_ordered_set { function.args.len().saturating_sub(1) } else { 0 },
        aggtransfn: regproc = NO_OID,
        aggfinalfn: regproc = NO_OID,
        aggcombinefn: regproc = NO_OID,
        aggserialfn: regproc = NO_OID,
        aggdeserialfn: regproc = NO_OID,
        aggmtransfn: regproc = NO_OID,
        aggminvtransfn: regproc = NO_OID,
        aggmfinalfn: regproc = NO_OID,
        aggfinalextra: bool = false,
        aggmfinalextra: bool = false,
        aggfinalmodify: char = "r",
        aggmfinalmodify: char = "r",
        aggsortop: oid = NO_OID,
        aggtranstype: oid = Oid::INTERNAL,
        aggtransspace: int4 = 0,
        aggmtranstype: oid = NO_OID,
        aggmtransspace: int4 = 0,
        agginitval: text = NULL,
        aggminitval: text = NULL,
    },
    relation! {
        PG_CATALOG.pg_language = 2612;
        |_| for &(oid, name) in LANGUAGES;
        oid: oid = oid,
        lanname: name = name,
        lanowner: oid = BOOTSTRAP,
        lanispl: bool = false,
        lanpltrusted: bool = false,
        lanplcallfoid: oid = NO_OID,
        laninline: oid = NO_OID,
        lanvalidator: oid = NO_OID,
        lanacl: aclitem_array = NULL,
    },
];

pub(super) static FUNCTIONS: &[Descriptor] = &[
    Descriptor::catalog(
        "pg_get_function_arguments",
        &[Oid::OID],
        Oid::TEXT,
        |env, args| {
            Ok(text_or_null(
                find(args).map(|found| parameter_list(env, found, true)),
            ))
        },
    ),
    Descriptor::catalog(
        "pg_get_function_identity_arguments",
        &[Oid::OID],
        Oid::TEXT,
        |env, args| {
            Ok(text_or_null(
                find(args).map(|found| parameter_list(env, found, false)),
            ))
        },
    ),
    Descriptor::catalog("pg_get_function_result", &[Oid::OID], Oid::TEXT, |env, args| {
        Ok(text_or_null(find(args).map(|found| result(env, found))))
    }),
    Descriptor::catalog("pg_get_functiondef", &[Oid::OID], Oid::TEXT, |env, args| {
        Ok(text_or_null(
            find(args).map(|found| definition(env, found)).transpose()?,
        ))
    }),
    Descriptor::catalog("pg_function_is_visible", &[Oid::OID], Oid::BOOL, |_, args| {
        Ok(visibility(find(args).is_some()))
    }),
    Descriptor::catalog("pg_operator_is_visible", &[Oid::OID], Oid::BOOL, |_, args| {
        Ok(visibility(
            super::operators::all().any(|found| found.id.0 == oid_at(args, 0).0),
        ))
    }),
    Descriptor::catalog("pg_collation_is_visible", &[Oid::OID], Oid::BOOL, |_, args| {
        Ok(visibility(Collation::from_oid(oid_at(args, 0)).is_some()))
    }),
    Descriptor::catalog("pg_opclass_is_visible", &[Oid::OID], Oid::BOOL, |_, args| {
        Ok(visibility(
            operator_classes::ALL
                .iter()
                .any(|class| class.oid == oid_at(args, 0)),
        ))
    }),
    Descriptor::catalog("pg_opfamily_is_visible", &[Oid::OID], Oid::BOOL, |_, args| {
        Ok(visibility(
            operator_classes::ALL
                .iter()
                .any(|class| class.family == oid_at(args, 0)),
        ))
    }),
];

const INTERNAL: Oid = Oid(12);
pub(super) const LANGUAGES: &[(Oid, &str)] = &[(INTERNAL, "internal")];

/// The functions in `pg_catalog`. Dumps would try to create those of other schemas.
pub(super) fn all() -> impl Iterator<Item = &'static Descriptor> {
    let registered = builtins().functions.all().iter();
    let listed =
        registered.filter(|found| !found.is_operator && !found.is_internal && found.schema == "pg_catalog");
    // Those for the types of extensions are not in `pg_catalog`.
    let listed = listed.filter(|found| found.args.iter().all(|ty| ty.extension().is_none()));
    super::types::IO_FUNCTIONS.iter().chain(listed)
}

fn find(args: &[Datum]) -> Option<&'static Descriptor> {
    all().find(|found| found.id.0 == oid_at(args, 0).0)
}

/// For kinds of objects that exist only in `pg_catalog`, so that nothing can hide them.
fn visibility(exists: bool) -> Datum {
    if exists { Datum::Bool(true) } else { Datum::Null }
}

pub(super) fn kind(function: &Descriptor) -> &'static str {
    match function.implementation {
        Implementation::Aggregate(_) => "a",
        Implementation::Window(_) => "w",
        _ => "f",
    }
}

fn volatility(function: &Descriptor) -> &'static str {
    match function.volatility {
        Volatility::Immutable => "i",
        Volatility::Stable => "s",
        Volatility::Volatile => "v",
    }
}

pub(super) struct Parameter {
    /// The letter of `proargmodes`.
    pub(super) mode: &'static str,
    pub(super) name: &'static str,
    pub(super) ty: Oid,
    default: Option<&'static str>,
}

impl Parameter {
    pub(super) fn default_text(&self, env: &Env) -> Option<String> {
        self.default.map(|text| match self.ty {
            Oid::BOOL | Oid::INT4 | Oid::FLOAT8 => text.to_owned(),
            ty => format!("'{text}'::{}", names::type_name(env, ty)),
        })
    }
}

pub(super) fn parameters(function: &Descriptor) -> impl Iterator<Item = Parameter> {
    let inputs = function.args.iter().enumerate().map(|(index, ty)| {
        let following = function.args.len() - index - 1;
        let is_variadic = function.is_variadic && following == 0;
        Parameter {
            mode: if is_variadic { "v" } else { "i" },
            name: function.arg_names.get(index).copied().unwrap_or_default(),
            ty: ty.array().filter(|_| is_variadic).unwrap_or(*ty),
            default: function.defaults.iter().copied().nth_back(following),
        }
    });
    let outputs = function.columns.iter().filter(|_| function.columns.len() > 1);
    inputs.chain(outputs.map(|&(name, ty)| Parameter {
        mode: "o",
        name,
        ty,
        default: None,
    }))
}

/// A field of all parameters, if one of them makes the list necessary.
fn listed<T>(
    function: &Descriptor,
    needs_it: fn(Parameter) -> bool,
    field: fn(Parameter) -> T,
) -> Option<Vec<T>> {
    parameters(function)
        .any(needs_it)
        .then(|| parameters(function).map(field).collect())
}

fn parameter_list(env: &Env, function: &Descriptor, with_defaults: bool) -> String {
    let mut text = String::new();
    for (index, parameter) in parameters(function).enumerate() {
        let is_ordered = function.is_ordered_set && index + 1 == function.args.len();
        text += match (index, is_ordered) {
            (0, false) => "",
            (0, true) => "ORDER BY ",
            (_, false) => ", ",
            (_, true) => " ORDER BY ",
        };
        text += match parameter.mode {
            "o" => "OUT ",
            "v" => "VARIADIC ",
            _ => "",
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

fn result(env: &Env, function: &Descriptor) -> String {
    format!(
        "{}{}",
        if function.returns_set() { "SETOF " } else { "" },
        names::type_name(env, function.result)
    )
}

fn definition(env: &Env, function: &Descriptor) -> SqlResult<String> {
    let name = function.name;
    if kind(function) == "a" {
        return Err(SqlError::new(
            state::WRONG_OBJECT_TYPE,
            format!("\"{name}\" is an aggregate function"),
        ));
    }
    let volatility = match function.volatility {
        Volatility::Immutable => "IMMUTABLE PARALLEL SAFE",
        Volatility::Stable => "STABLE PARALLEL SAFE",
        Volatility::Volatile => "VOLATILE",
    };
    let strict = if function.is_strict { " STRICT" } else { "" };
    Ok(format!(
        "CREATE OR REPLACE FUNCTION {}({})\n RETURNS {}\n LANGUAGE internal\n {volatility}{strict}\n\
         AS $function${name}$function$\n",
        names::qualified(env, PG_CATALOG, name),
        parameter_list(env, function, true),
        result(env, function)
    ))
}
