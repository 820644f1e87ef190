//! Calls of user-defined functions and procedures, which compete with the built-in functions.

use std::sync::Arc;

use meridian_sql_functions::extensions;
use meridian_sql_ir::catalog::routine::{Mode, Parameter};
use meridian_sql_ir::catalog::{PG_CATALOG, Routine};
use meridian_sql_ir::expr::{Callee, Expr, Fields, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::{FunctionCall, Plan, Query, QueryColumn};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast::{self, QualifiedName};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use super::built_in_routines;
use super::lookup::{Arguments, is_relocatable};
use crate::overloads::{Candidate, NoMatch};
use crate::{Binder, Clause, is_polymorphic};

/// What a call may mean.
#[derive(Clone)]
enum Meaning {
    BuiltIn,
    Routine(Match),
    /// Routines that differ only in parameters which the call leaves out.
    Several,
}

/// How a routine takes the arguments of a call.
#[derive(Clone)]
struct Match {
    routine: Arc<Routine>,
    /// For each argument, the position of its parameter.
    positions: Vec<usize>,
    /// Whether the last arguments become the elements of an array.
    is_expanded: bool,
}

impl Match {
    /// `with_outputs`: there are arguments for outputs as well, as in CALL.
    fn of(routine: &Arc<Routine>, args: &Arguments<'_>, with_outputs: bool) -> Option<Self> {
        let is_passed = |found: &Parameter| found.mode.is_input() || with_outputs && routine.is_procedure;
        let all = routine.parameters.iter().enumerate();
        let passed: Vec<_> = all.filter(|(_, found)| is_passed(found)).collect();
        let (count, variadic) = (
            args.values.len(),
            passed.last().filter(|(_, last)| last.mode == Mode::Variadic),
        );
        let is_expanded = variadic.is_some() && !args.is_variadic && count >= passed.len();
        if is_expanded && !args.names.is_empty() {
            return None;
        }
        let positional = count - args.names.len();
        let mut positions = Vec::with_capacity(count);
        for index in 0..positional {
            positions.push(passed.get(index).or(variadic.filter(|_| is_expanded))?.0);
        }
        for name in &args.names {
            positions.push(
                passed
                    .iter()
                    .skip(positional)
                    .find(|(_, found)| found.name == *name)?
                    .0,
            );
        }
        let has_value =
            |(position, found): &(usize, &Parameter)| found.default.is_some() || positions.contains(position);
        passed.iter().all(has_value).then(|| Self {
            routine: routine.clone(),
            positions,
            is_expanded,
        })
    }
}

impl Binder<'_> {
    /// The call of a user-defined function. `None`: the name means none with these arguments.
    pub(super) fn routine_call(
        &mut self,
        name: &QualifiedName,
        built_in: &[&'static Descriptor],
        args: &mut Arguments<'_>,
    ) -> SqlResult<Option<Expr>> {
        // Stored definitions qualify routines, so a new one cannot take over a built-in call.
        if self.is_stored() && name.schema.is_none()
            || self.catalog.routines_named(&name.name).next().is_none()
                && built_in_routines::named(&name.name).is_empty()
        {
            return Ok(None);
        }
        let found = match self.choose_routine(name, built_in, args, false)? {
            Ok(Some(found)) => found,
            Ok(None) | Err(NoMatch::Undefined) => return Ok(None),
            Err(why) => return Err(self.no_function(&name.dotted(), args, why)),
        };
        if found.routine.is_procedure {
            let what = format!("{} is a procedure", self.shown_call(&name.dotted(), args));
            return Err(SqlError::wrong_object(what).hint("To call a procedure, use CALL."));
        }
        self.mention_object(name.location, found.routine.oid);
        self.arranged(&found, std::mem::take(&mut args.values)).map(Some)
    }

    /// The call of a function that is known to take these arguments.
    pub(super) fn positional_call(&mut self, routine: &Arc<Routine>, values: Vec<Expr>) -> SqlResult<Expr> {
        let args = Arguments::positional(values);
        let found = Match::of(routine, &args, false);
        let found = found.ok_or_else(|| self.no_function(&routine.name, &args, NoMatch::Undefined))?;
        self.arranged(&found, args.values)
    }

    /// Binds CALL. The outputs of the procedure are the columns of its one row.
    pub fn procedure_call(&mut self, call: &ast::Call) -> SqlResult<Query> {
        self.with_table_row(None, Clause::Standalone("CALL arguments"), |binder| {
            let (found, values) = binder.procedure(call)?;
            let bound = binder.arranged(&found, values)?;
            Ok(binder.call_query(bound))
        })
    }

    /// The name of each output of the procedure that CALL means, and the position of its argument.
    pub fn output_arguments(&mut self, call: &ast::Call) -> SqlResult<Vec<(String, Option<usize>)>> {
        let clause = Clause::Standalone("CALL arguments");
        let (found, _) = self.with_table_row(None, clause, |binder| binder.procedure(call))?;
        let all = found.routine.parameters.iter().enumerate();
        let argument = |position| found.positions.iter().position(|given| *given == position);
        let outputs = all.filter(|(_, parameter)| parameter.mode.is_output());
        Ok(outputs
            .map(|(position, output)| (output.name.clone(), argument(position)))
            .collect())
    }

    /// The call of a procedure without parameters that is not in the catalog.
    pub fn anonymous_call(&mut self, routine: Routine) -> Query {
        let callee = Arc::new(self.callee(Arc::new(routine), Vec::new(), Oid::VOID));
        self.call_query(Expr::new(
            Kind::Routine {
                callee,
                args: Vec::new(),
            },
            Oid::VOID,
        ))
    }

    fn procedure(&mut self, call: &ast::Call) -> SqlResult<(Match, Vec<Expr>)> {
        let name = &call.name;
        let (args, mut clauses) = self.call_parts(call)?;
        let error = match self.choose_routine(name, &self.overloads(name)?, &args, true)? {
            Ok(Some(found)) if found.routine.is_procedure => {
                clauses.filter = call.filter.as_ref().map(|_| Expr::boolean(true));
                return clauses.require_none(&name.name).map(|()| (found, args.values));
            }
            Ok(_) => SqlError::wrong_object(format!(
                "{} is not a procedure",
                self.shown_call(&name.dotted(), &args)
            ))
            .hint("To call a function, use SELECT."),
            Err(why) => {
                let (code, fault) = match why {
                    NoMatch::Undefined => (state::UNDEFINED_FUNCTION, "does not exist"),
                    NoMatch::Ambiguous => (state::AMBIGUOUS_FUNCTION, "is not unique"),
                };
                SqlError::new(
                    code,
                    format!("procedure {} {fault}", self.shown_call(&name.dotted(), &args)),
                )
                .hint("Check its name, and cast the arguments to the types of its parameters.")
            }
        };
        Err(self.at(error, name.location))
    }

    fn call_query(&mut self, call: Expr) -> Query {
        let outputs = self.fields_of(&call).unwrap_or_default();
        let columns: Vec<QueryColumn> = outputs
            .iter()
            .map(|output| QueryColumn::new(self.new_column(), output.name.clone(), output.ty))
            .collect();
        let is_expanded = !columns.is_empty();
        let mut ids: Vec<_> = columns.iter().map(|column| column.id).collect();
        ids.extend((!is_expanded).then(|| self.new_column()));
        let call = FunctionCall {
            call,
            columns: ids,
            is_expanded,
        };
        Query {
            plan: Plan::Functions(vec![call], None),
            columns,
        }
    }

    pub(super) fn shown_call(&self, name: &str, args: &Arguments<'_>) -> String {
        let mut shown: Vec<String> = args
            .values
            .iter()
            .map(|value| self.type_name(value.ty.oid))
            .collect();
        for (ty, name) in shown.iter_mut().rev().zip(args.names.iter().rev()) {
            *ty = format!("{name} => {ty}");
        }
        format!("{name}({})", shown.join(", "))
    }

    /// Overload resolution among all that a name can mean. `None`: a built-in function.
    fn choose_routine(
        &self,
        name: &QualifiedName,
        built_in: &[&'static Descriptor],
        args: &Arguments<'_>,
        with_outputs: bool,
    ) -> SqlResult<Result<Option<Match>, NoMatch>> {
        let schemas = self.routine_schemas(name)?;
        let path_position = |schema: Oid| schemas.iter().position(|known| *known == schema);
        // The functions of an extension are found in any schema, but outside their own they must
        // not compete with routines that can take the call.
        let extension = extensions::of_function(&name.name);
        let home = extension.and_then(|(extension, _)| self.catalog.extension_schema(extension));
        if !built_in.is_empty() && home.is_some_and(|home| path_position(home).is_none()) {
            match self.choose_routine(name, &[], args, with_outputs)? {
                Err(NoMatch::Undefined) => {}
                found => return Ok(found),
            }
        }
        // Of those with the same types, the one with the lowest rank hides the others.
        let mut ranked = Vec::new();
        let is_everywhere = is_relocatable(&name.name) && name.name != "gen_random_uuid";
        let built_in_rank = path_position(PG_CATALOG)
            .filter(|_| !is_everywhere)
            .unwrap_or(usize::MAX);
        for found in self.candidates(built_in, args) {
            ranked.push((
                (built_in_rank, false),
                Candidate {
                    function: Meaning::BuiltIn,
                    args: found.args,
                },
            ));
        }
        for routine in self
            .catalog
            .routines_named(&name.name)
            .chain(built_in_routines::named(&name.name))
        {
            let (Some(rank), Some(found)) = (
                path_position(routine.schema),
                Match::of(routine, args, with_outputs),
            ) else {
                continue;
            };
            let types = found
                .positions
                .iter()
                .map(|position| self.argument_type(&found, *position));
            let types: Vec<Oid> = types.collect();
            ranked.push((
                (rank, found.is_expanded),
                Candidate {
                    function: Meaning::Routine(found),
                    args: types.into(),
                },
            ));
        }
        ranked.sort_by_key(|(rank, _)| *rank);
        let mut visible: Vec<(_, Candidate<Meaning>)> = Vec::new();
        for (rank, next) in ranked {
            match visible.iter_mut().find(|(_, known)| known.args == next.args) {
                Some((best, known)) if *best == rank => known.function = Meaning::Several,
                Some(_) => {}
                None => visible.push((rank, next)),
            }
        }
        // A domain counts as its base type, unless a routine takes just these types.
        let mut given: Vec<Oid> = args
            .values
            .iter()
            .map(|value| self.declared_type(value))
            .collect();
        if visible.iter().all(|(_, found)| *found.args != *given) {
            given = args.values.iter().map(|value| value.ty.oid).collect();
        }
        let chosen = self.choose(visible.into_iter().map(|(_, found)| found).collect(), &given);
        Ok(chosen.and_then(|chosen| match chosen.function {
            Meaning::BuiltIn => Ok(None),
            Meaning::Routine(found) => Ok(Some(found)),
            Meaning::Several => Err(NoMatch::Ambiguous),
        }))
    }

    /// The declared type of an argument for the parameter at this position.
    fn argument_type(&self, found: &Match, position: usize) -> Oid {
        match found.routine.parameters.get(position) {
            Some(parameter) if parameter.mode == Mode::Variadic && found.is_expanded => match parameter.ty {
                Oid::ANYARRAY => Oid::ANYELEMENT,
                Oid::ANYCOMPATIBLEARRAY => Oid::ANYCOMPATIBLE,
                array => self.element_of(array).unwrap_or(array),
            },
            parameter => parameter.map_or(Oid::UNKNOWN, |parameter| parameter.ty),
        }
    }

    /// The call, with a converted argument for each input.
    fn arranged(&mut self, found: &Match, values: Vec<Expr>) -> SqlResult<Expr> {
        let routine = &found.routine;
        self.calls_routines = true;
        // The call checks it in any case. Stored expressions are also bound where they do not run.
        if !self.is_stored() {
            self.require(routine.oid, Privilege::Execute)?;
        }
        let mut given: Vec<(usize, Expr)> = found.positions.iter().copied().zip(values).collect();
        for (position, parameter) in routine.parameters.iter().enumerate() {
            if let Some(text) = parameter
                .default
                .as_ref()
                .filter(|_| !found.positions.contains(&position))
            {
                given.push((position, self.parameter_default(routine, text)?));
            }
        }
        let declared: Vec<Oid> = given
            .iter()
            .map(|(position, _)| self.argument_type(found, *position))
            .collect();
        let pairs = declared.iter().zip(&given).filter(|(ty, _)| is_polymorphic(**ty));
        let (polymorphic, actual): (Vec<Oid>, Vec<Oid>) =
            pairs.map(|(ty, (_, value))| (*ty, value.ty.oid)).unzip();
        let instance = self
            .instance(&polymorphic, &actual)
            .ok_or_else(|| SqlError::type_mismatch("arguments declared \"anyelement\" are not all alike"))?;
        let types = routine
            .parameters
            .iter()
            .map(|parameter| self.instantiate(parameter.ty, instance));
        let types: Vec<Oid> = types.collect::<SqlResult<_>>()?;
        let mut converted = vec![Vec::new(); types.len()];
        for ((position, value), declared) in given.into_iter().zip(declared) {
            // A default may need an assignment cast. Resolution has allowed only implicit ones.
            let to = self.instantiate(declared, instance)?.into();
            let value = self.coerce(value, to, CastContext::Assignment)?;
            if let Some(values) = converted.get_mut(position) {
                values.push(self.settled(value)?);
            }
        }
        let mut args = Vec::new();
        for ((parameter, ty), values) in routine.parameters.iter().zip(&types).zip(converted) {
            match parameter.mode {
                Mode::Variadic if found.is_expanded => {
                    args.push(Expr::new(Kind::Array(values), self.base_of(*ty)))
                }
                Mode::In | Mode::InOut | Mode::Variadic => args.extend(values),
                Mode::Out | Mode::Table => {}
            }
        }
        let result = self.instantiate(routine.result, instance)?;
        let default = args
            .iter()
            .any(|arg| arg.ty.oid.is_collatable())
            .then_some(Collation::DEFAULT);
        let given = self.common_properties(&args).collation.determined();
        let callee = Arc::new(Callee {
            collation: given.filter(|_| !self.exprs.is_in_old_index).or(default),
            ..self.callee(routine.clone(), types, result)
        });
        Ok(Expr::new(
            Kind::Routine { callee, args },
            self.catalog.base_type(result.into()),
        ))
    }

    fn parameter_default(&mut self, routine: &Routine, text: &str) -> SqlResult<Expr> {
        self.isolated(Some(routine.owner.clone()), |binder| {
            binder.with_stored_expression(text, None, |binder, expr| {
                let clause = Clause::Standalone("DEFAULT expressions");
                binder.with_table_row(None, clause, |binder| binder.expr(expr))
            })
        })
    }

    /// A routine whose parameters and result have these types.
    pub fn callee(&self, routine: Arc<Routine>, parameters: Vec<Oid>, result: Oid) -> Callee {
        let columns: Option<Fields> = if routine.returns_outputs() {
            let all = routine.parameters.iter().zip(&parameters);
            let outputs = all.filter(|(parameter, _)| parameter.mode.is_output()).zip(1..);
            let column = |((output, ty), number): ((&Parameter, &Oid), usize)| match output.name.as_str() {
                "" => (format!("column{number}"), Type::from(*ty)),
                name => (name.to_owned(), Type::from(*ty)),
            };
            Some(outputs.map(column).collect())
        } else {
            let fields = self.catalog.attributes(self.base_of(result));
            fields.map(|fields| {
                fields
                    .map(|field| (field.name.clone(), field.declared()))
                    .collect()
            })
        };
        Callee {
            routine,
            parameters,
            result,
            columns,
            collation: None,
            fold: None,
            detached: self.builtins.call_detached,
        }
    }
}
