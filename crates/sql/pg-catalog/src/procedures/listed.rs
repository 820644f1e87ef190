//! One view of built-in functions and the routines of users.

use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::catalog::routine::{Aggregate, Language, Mode, Parallel};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::function::{Descriptor, Implementation, Volatility};
use meridian_sql_types::Oid;

use crate::{expressions, names};

/// A row of `pg_proc`.
#[derive(Clone, Copy)]
pub(crate) struct Listed<'a> {
    pub(crate) oid: Oid,
    pub(crate) schema: Oid,
    pub(crate) name: &'a str,
    /// The letter of `prokind`.
    pub(crate) kind: &'static str,
    pub(crate) language: (Oid, &'static str),
    pub(crate) result: Oid,
    pub(crate) returns_set: bool,
    pub(crate) is_strict: bool,
    pub(crate) volatility: Volatility,
    pub(crate) parallel: Parallel,
    pub(crate) source: &'a str,
    pub(crate) built_in: Option<&'static Descriptor>,
    pub(crate) routine: Option<&'a Routine>,
}

pub(crate) struct Parameter<'a> {
    pub(crate) mode: Mode,
    pub(crate) name: &'a str,
    pub(crate) ty: Oid,
    /// A stored definition, or for a built-in function a literal.
    pub(super) default: Option<&'a str>,
    is_built_in: bool,
}

pub(super) const INTERNAL: (Oid, &str) = (Oid(12), "internal");
pub(super) const C: (Oid, &str) = (Oid(13), "c");
pub(super) const SQL: (Oid, &str) = (Oid(14), "sql");
pub(super) const PLPGSQL: (Oid, &str) = (Oid(13_563), "plpgsql");

/// Older tools recognise aggregates by this.
const AGGREGATE_SOURCE: &str = "aggregate_dummy";

impl<'a> Listed<'a> {
    pub(crate) fn of_built_in(function: &'static Descriptor, schema: Oid) -> Self {
        let kind = match function.implementation {
            Implementation::Aggregate(_) => "a",
            Implementation::Window(_) => "w",
            _ => "f",
        };
        Self {
            oid: Oid(function.id.0),
            schema,
            name: function.name,
            kind,
            language: INTERNAL,
            result: function.result,
            returns_set: function.returns_set(),
            // The engine passes NULLs to all window functions, and none to most aggregates.
            is_strict: match kind {
                "a" => false,
                "w" => !function.args.is_empty(),
                _ => function.is_strict,
            },
            volatility: function.volatility,
            parallel: match function.volatility {
                Volatility::Volatile => Parallel::Unsafe,
                Volatility::Stable | Volatility::Immutable => Parallel::Safe,
            },
            source: if kind == "a" {
                AGGREGATE_SOURCE
            } else {
                function.name
            },
            built_in: Some(function),
            routine: None,
        }
    }

    pub(crate) fn of_routine(routine: &'a Routine) -> Self {
        Self {
            oid: routine.oid,
            schema: routine.schema,
            name: &routine.name,
            kind: match routine.aggregate {
                Some(_) => "a",
                None if routine.is_procedure => "p",
                None => "f",
            },
            language: match routine.language {
                _ if routine.aggregate.is_some() => INTERNAL,
                Language::Sql => SQL,
                Language::PlPgSql => PLPGSQL,
            },
            result: routine.result,
            returns_set: routine.returns_set,
            is_strict: routine.is_strict,
            volatility: routine.volatility,
            parallel: routine.parallel,
            source: routine
                .aggregate
                .as_ref()
                .map_or(routine.body.as_str(), |_| AGGREGATE_SOURCE),
            built_in: None,
            routine: Some(routine),
        }
    }

    /// How it computes its result, if it is an aggregate of a user.
    pub(super) fn aggregate(&self) -> Option<&'a Aggregate> {
        self.routine?.aggregate.as_ref()
    }

    /// Its name in `information_schema`.
    pub(crate) fn specific_name(&self) -> String {
        format!("{}_{}", self.name, self.oid)
    }

    pub(crate) fn parameters(&self) -> impl Iterator<Item = Parameter<'a>> + use<'a> {
        let own = self.routine.into_iter().flat_map(|routine| &routine.parameters);
        let own = own.map(|found| Parameter {
            mode: found.mode,
            name: &found.name,
            ty: found.ty,
            default: found.default.as_deref(),
            is_built_in: false,
        });
        own.chain(self.built_in.into_iter().flat_map(built_in_parameters))
    }

    pub(super) fn inputs(&self) -> impl Iterator<Item = Parameter<'a>> + use<'a> {
        self.parameters().filter(|found| found.mode.is_input())
    }
}

fn built_in_parameters<'a>(function: &'static Descriptor) -> impl Iterator<Item = Parameter<'a>> {
    let inputs = function.args.iter().enumerate().map(|(index, ty)| {
        let following = function.args.len() - index - 1;
        let is_variadic = function.is_variadic && following == 0;
        Parameter {
            mode: if is_variadic { Mode::Variadic } else { Mode::In },
            name: function.arg_names.get(index).copied().unwrap_or_default(),
            ty: ty.array().filter(|_| is_variadic).unwrap_or(*ty),
            default: function.defaults.iter().copied().nth_back(following),
            is_built_in: true,
        }
    });
    let outputs = function.columns.iter().filter(|_| function.columns.len() > 1);
    inputs.chain(outputs.map(|&(name, ty)| Parameter {
        mode: Mode::Out,
        name,
        ty,
        default: None,
        is_built_in: true,
    }))
}

impl Parameter<'_> {
    pub(crate) fn default_text(&self, env: &Env) -> Option<String> {
        self.default.map(|text| match self.ty {
            ty if !self.is_built_in => {
                let ty = (!meridian_sql_binder::is_polymorphic(ty)).then_some(ty.into());
                expressions::shown(env, None, text, ty, false)
            }
            Oid::BOOL | Oid::INT4 | Oid::FLOAT8 => text.to_owned(),
            ty => format!("'{text}'::{}", names::type_name(env, ty)),
        })
    }
}
