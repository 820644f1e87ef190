//! The parameters and the result of a new routine.

use meridian_sql_binder::is_polymorphic;
use meridian_sql_ir::catalog::Routine;
use meridian_sql_ir::catalog::routine::{Language, Mode, Parameter};
use meridian_sql_parser::ast::{self, ParameterType};
use meridian_sql_pg_catalog::routines::signature_text;
use meridian_sql_types::error::state;
use meridian_sql_types::types::Category;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::invalid;
use crate::Ddl;

const MAX_INPUTS: usize = 100;
/// How many rows the planner expects of a set-returning function without ROWS.
const DEFAULT_ROWS: f32 = 1_000.0;

fn is_set(written: &ParameterType) -> bool {
    match written {
        ParameterType::Named(name) => name.setof,
        ParameterType::OfColumn {
            setof,
            relation: _,
            column: _,
        } => *setof,
    }
}

/// Refuses a parameter that cannot follow the earlier ones.
fn check_order(routine: &Routine, new: &Parameter) -> SqlResult<()> {
    let (earlier, is_input) = (&routine.parameters, new.mode.is_input());
    let has_argument = is_input || routine.is_procedure;
    let shares_name = |other: &Parameter| {
        other.name == new.name
            && (other.mode.is_input() && is_input || other.mode.is_output() && new.mode.is_output())
    };
    let follows_default = new.default.is_none() && earlier.iter().any(|other| other.default.is_some());
    Err(invalid(match () {
        () if has_argument && earlier.iter().any(|other| other.mode == Mode::Variadic) => match is_input {
            true => "VARIADIC parameter must be the last input parameter",
            false => "VARIADIC parameter must be the last parameter",
        },
        () if !new.name.is_empty() && earlier.iter().any(shares_name) => {
            return Err(invalid(format!(
                "parameter name \"{}\" used more than once",
                new.name
            )));
        }
        () if new.default.is_some() && !is_input => "only input parameters can have default values",
        () if follows_default && is_input => {
            "input parameters after one with a default value must also have defaults"
        }
        () if follows_default && has_argument => {
            "procedure OUT parameters cannot appear after one with a default value"
        }
        () if new.mode == Mode::Table && routine.outputs().any(|other| other.mode != Mode::Table) => {
            let what = "OUT and INOUT arguments aren't allowed in TABLE functions";
            return Err(SqlError::syntax(what));
        }
        () if is_input && routine.inputs().count() >= MAX_INPUTS => {
            let what = format!("functions cannot have more than {MAX_INPUTS} arguments");
            return Err(SqlError::new(state::TOO_MANY_ARGUMENTS, what));
        }
        () => return Ok(()),
    }))
}

/// Whether a polymorphic type is one of those that a common type of the arguments decides.
fn is_compatible(ty: Oid) -> bool {
    ty.built_in()
        .is_some_and(|found| found.name.starts_with("anycompatible"))
}

impl Ddl<'_> {
    pub(super) fn set_signature(
        &self,
        routine: &mut Routine,
        parameters: &[ast::RoutineParameter],
        returns: Option<&ParameterType>,
    ) -> SqlResult<()> {
        for written in parameters {
            let parameter = self.parameter(written)?;
            check_order(routine, &parameter)?;
            routine.parameters.push(parameter);
        }
        let of_outputs = match routine.returns_outputs() {
            true => Some(Oid::RECORD),
            false => routine.outputs().next().map(|output| output.ty),
        };
        let declared = returns.map(|written| self.usable_type(written)).transpose()?;
        routine.result = match (declared, of_outputs) {
            (Some(declared), Some(needed)) if declared != needed => {
                let needed = self.binder().type_name(needed);
                return Err(invalid(format!(
                    "function result type must be {needed} because of OUT parameters"
                )));
            }
            (Some(ty), _) | (None, Some(ty)) => ty,
            (None, None) if routine.is_procedure => Oid::VOID,
            (None, None) => return Err(invalid("function result type must be specified")),
        };
        routine.returns_set =
            returns.is_some_and(is_set) || routine.outputs().any(|output| output.mode == Mode::Table);
        routine.rows = if routine.returns_set { DEFAULT_ROWS } else { 0.0 };
        self.check_pseudo_types(routine)
    }

    fn usable_type(&self, written: &ParameterType) -> SqlResult<Oid> {
        let ty = self.binder().signature_type(written)?;
        self.require_type(ty).map(|()| ty)
    }

    fn parameter(&self, written: &ast::RoutineParameter) -> SqlResult<Parameter> {
        let ast::RoutineParameter {
            mode,
            name,
            ty,
            default,
        } = written;
        if is_set(ty) {
            return Err(invalid("functions cannot accept set arguments"));
        }
        let ty = self.usable_type(ty)?;
        let is_array = self.binder().element_of(ty).is_some()
            || [Oid::ANY, Oid::ANYARRAY, Oid::ANYCOMPATIBLEARRAY].contains(&ty);
        Ok(Parameter {
            name: name.as_ref().map(|name| name.value.clone()).unwrap_or_default(),
            ty,
            mode: match mode.unwrap_or(Mode::In) {
                Mode::Variadic if !is_array => return Err(invalid("VARIADIC parameter must be an array")),
                mode => mode,
            },
            default: default
                .as_ref()
                .map(|value| self.parameter_default(value, ty))
                .transpose()?,
        })
    }

    fn parameter_default(&self, expr: &ast::Expr, ty: Oid) -> SqlResult<String> {
        let mut binder = self.definer();
        let to = (!is_polymorphic(ty)).then_some(ty.into());
        let (definition, value) = binder.define_expression(expr, None, to, "DEFAULT expressions")?;
        let given = binder.type_name(value.ty.oid);
        if to.is_some_and(|to| binder.coerce(value, to, CastContext::Assignment).is_err()) {
            let what = format!(
                "argument of DEFAULT must be type {}, not type {given}",
                binder.type_name(ty)
            );
            return Err(binder.error_at(state::DATATYPE_MISMATCH, what, expr.start()));
        }
        Ok(definition.stored())
    }

    fn check_pseudo_types(&self, routine: &Routine) -> SqlResult<()> {
        // A subtype may have several range types.
        let is_range = |ty: Oid| {
            matches!(
                ty,
                Oid::ANYRANGE | Oid::ANYMULTIRANGE | Oid::ANYCOMPATIBLERANGE | Oid::ANYCOMPATIBLEMULTIRANGE
            )
        };
        for ty in routine.types().filter(|ty| is_polymorphic(*ty)) {
            if !routine.inputs().any(|input| {
                is_polymorphic(input.ty)
                    && is_compatible(input.ty) == is_compatible(ty)
                    && (is_range(input.ty) || !is_range(ty))
            }) {
                let name = self.binder().type_name(ty);
                let needed = match is_range(ty) {
                    true => "type anyrange or anymultirange",
                    false => "that family of types",
                };
                return Err(invalid("cannot determine result data type").detail(format!(
                    "A result of type {name} requires at least one input of {needed}."
                )));
            }
        }
        let is_sql = routine.language == Language::Sql;
        let is_pseudo =
            |ty: Oid| matches!(ty.category(), Category::Pseudo | Category::Unknown) && !is_polymorphic(ty);
        let is_allowed_result = matches!(routine.result, Oid::VOID | Oid::RECORD)
            || !is_sql && matches!(routine.result, Oid::TRIGGER | Oid::EVENT_TRIGGER);
        let wrong = routine
            .inputs()
            .find(|input| is_pseudo(input.ty) && (is_sql || input.ty != Oid::RECORD));
        let (fault, ty) = match wrong {
            _ if is_pseudo(routine.result) && !is_allowed_result => ("return", routine.result),
            Some(input) if is_sql => ("have arguments of", input.ty),
            Some(input) => ("accept", input.ty),
            None => return Ok(()),
        };
        let (code, language) = match is_sql {
            true => (state::INVALID_FUNCTION_DEFINITION, "SQL"),
            false => (state::FEATURE_NOT_SUPPORTED, "PL/pgSQL"),
        };
        let ty = self.binder().type_name(ty);
        Err(SqlError::new(
            code,
            format!("{language} functions cannot {fault} type {ty}"),
        ))
    }

    /// Refuses a replacement that would break the calls of the old routine.
    pub(super) fn check_replacement(&self, old: &Routine, new: &Routine) -> SqlResult<()> {
        if (old.is_procedure, old.aggregate.is_some()) != (new.is_procedure, new.aggregate.is_some()) {
            return Err(
                SqlError::wrong_object("cannot change routine kind").detail(format!(
                    "\"{}\" is a {}.",
                    old.name,
                    old.kind()
                )),
            );
        }
        let fields = |routine: &Routine| -> Vec<(String, Oid)> {
            let outputs = routine.outputs().filter(|_| routine.returns_outputs());
            outputs.map(|output| (output.name.clone(), output.ty)).collect()
        };
        let mut inputs = old.inputs().zip(new.inputs());
        let renamed = inputs.find(|(old, new)| !old.name.is_empty() && old.name != new.name);
        let defaults = |routine: &Routine| routine.inputs().filter(|input| input.default.is_some()).count();
        let error = if old.is_procedure && old.result != new.result {
            invalid("cannot change whether a procedure has output parameters")
        } else if (old.result, old.returns_set) != (new.result, new.returns_set) {
            invalid("cannot change return type of existing function")
        } else if fields(old) != fields(new) {
            invalid("cannot change return type of existing function")
                .detail("Row type defined by OUT parameters is different.")
        } else if let Some((input, _)) = renamed {
            invalid(format!(
                "cannot change name of input parameter \"{}\"",
                input.name
            ))
        } else if defaults(new) < defaults(old) {
            invalid("cannot remove parameter defaults from existing function")
        } else {
            return Ok(());
        };
        let name = signature_text(&self.env(), old);
        Err(error.hint(format!("Use DROP {} {name} first.", old.kind().to_uppercase())))
    }
}
