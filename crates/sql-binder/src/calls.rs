//! Calls of functions.

use std::cmp::Ordering;

use sqlparser::ast::{
    self, DuplicateTreatment, FunctionArg, FunctionArgExpr, FunctionArgumentClause, FunctionArguments,
};

use super::expr::row;
use super::names::object_name;
use super::registry::{self, NotChosen, REGISTRY, Signature};
use super::store_calls::SEQUENCE_FUNCTIONS;
use super::whole_rows::naming;
use super::{Binder, Clause, Scope};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{CallPointer, Expr, Kind, Slot};
use meridian_sql_functions::Aggregate;
use meridian_sql_ir::plan::{AggregateCall, FunctionCall, FunctionPointer, SortKey};
use crate::system::{self, SystemFunction};
use meridian_sql_types::types::BUILT_IN;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

/// Aggregates whose result shows the order of the values. With DISTINCT, PostgreSQL sorts them.
const LISTS: [&str; 4] = ["array_agg", "string_agg", "json_agg", "jsonb_agg"];
/// The names of the arguments of `make_interval`, the only function that is usually called with
/// them.
const INTERVAL_PARTS: [&str; 7] = ["years", "months", "weeks", "days", "hours", "mins", "secs"];
/// Functions that need OVER.
const WINDOW_FUNCTIONS: [&str; 11] = [
    "row_number",
    "rank",
    "dense_rank",
    "percent_rank",
    "cume_dist",
    "ntile",
    "lag",
    "lead",
    "first_value",
    "last_value",
    "nth_value",
];

/// A written call, with its arguments bound.
pub(crate) struct Call {
    pub(crate) name: String,
    pub(crate) args: Vec<Expr>,
    pub(crate) is_distinct: bool,
    pub(crate) order: Vec<SortKey>,
    pub(crate) filter: Option<Expr>,
}

impl Binder<'_> {
    pub(crate) fn call(
        &mut self,
        function: &ast::Function,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let (schema, name) = object_name(&function.name);
        if let Some(schema) = &schema {
            if schema == super::store_calls::SCHEMA {
                return self.own_call(function, scope, clause);
            }
            self.catalog.schema(schema)?;
        }
        if let FunctionArguments::Subquery(query) = &function.args {
            return match name.as_str() {
                "array" => self.array_subquery(query, scope, clause),
                _ => Err(SqlError::new(
                    state::SYNTAX_ERROR,
                    "a subquery as an argument needs parentheses",
                )),
            };
        }
        if let Some(over) = &function.over {
            return self.window_call(function, over, scope, clause);
        }
        if name == "grouping" && clause.aggregates.is_some() {
            return self.grouping(function, scope, clause);
        }
        if REGISTRY.aggregates.contains_key(name.as_str()) {
            return self.aggregate_call(function, scope, clause);
        }
        let call = self.bound_call(function, scope, clause)?;
        let aggregate_only = [
            (call.is_distinct, "DISTINCT"),
            (!call.order.is_empty(), "ORDER BY"),
            (call.filter.is_some(), "FILTER"),
        ];
        if let Some((_, part)) = aggregate_only.iter().find(|(is_given, _)| *is_given) {
            let what = format!("{part} specified, but {name} is not an aggregate function");
            return Err(SqlError::new(state::WRONG_OBJECT_TYPE, what));
        }
        let types: Vec<meridian_sql_types::Type> = call.args.iter().map(|arg| arg.ty).collect();
        self.plain_call(&name, call.args, clause).map_err(|error| {
            let FunctionArguments::List(list) = &function.args else {
                return error;
            };
            if error.code != state::DATATYPE_MISMATCH {
                return error;
            }
            let args = list.args.iter().filter_map(|arg| match arg {
                FunctionArg::Unnamed(FunctionArgExpr::Expr(arg)) => Some(arg),
                _ => None,
            });
            self.at_mismatch(error, &types, &args.collect::<Vec<_>>())
        })
    }

    /// Binds the arguments of a call.
    pub(crate) fn bound_call(
        &mut self,
        function: &ast::Function,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Call> {
        let (_, name) = object_name(&function.name);
        let mut call = Call {
            args: Vec::new(),
            is_distinct: false,
            order: Vec::new(),
            filter: None,
            name,
        };
        if let FunctionArguments::List(list) = &function.args {
            call.is_distinct = list.duplicate_treatment == Some(DuplicateTreatment::Distinct);
            for arg in &list.args {
                let (name, arg) = match arg {
                    FunctionArg::Unnamed(arg) => (None, arg),
                    FunctionArg::Named { name, arg, .. } => (Some(super::ident(name)), arg),
                    FunctionArg::ExprNamed { name, arg, .. } => (Some(name.to_string().to_lowercase()), arg),
                };
                if let Some(name) = name {
                    // The ones before it are left out.
                    let place = INTERVAL_PARTS.iter().position(|part| *part == name);
                    let place =
                        place.filter(|place| call.name == "make_interval" && call.args.len() <= *place);
                    let place = place.ok_or_else(|| {
                        SqlError::unsupported(format!("the argument {name} of {} by its name", call.name))
                            .hint("Give the arguments in their order.")
                    })?;
                    call.args.resize(place, Expr::constant(Datum::Int4(0), Oid::INT4));
                }
                match arg {
                    FunctionArgExpr::Expr(arg) => {
                        let arg = self.argument(&call.name, arg, scope, clause)?;
                        call.args.push(arg);
                    }
                    // count(*) has no arguments.
                    FunctionArgExpr::Wildcard | FunctionArgExpr::WildcardWithOptions(_) => {}
                    FunctionArgExpr::QualifiedWildcard(table) => {
                        if let Some(name) = table.0.last().and_then(ast::ObjectNamePart::as_ident) {
                            self.mention_table(name, scope);
                        }
                        let (_, table) = object_name(table);
                        call.args.push(self.whole_row(&table, scope, naming(&call.name))?);
                    }
                }
            }
            for part in &list.clauses {
                match part {
                    FunctionArgumentClause::OrderBy(order) => {
                        call.order = self.sort_keys(order, scope, clause)?;
                    }
                    other => return Err(SqlError::unsupported(format!("{other} in a call"))),
                }
            }
        }
        if let Some(filter) = &function.filter {
            call.filter = Some(self.condition_of(filter, scope, clause, "FILTER")?);
        }
        Ok(call)
    }

    /// A call that is no aggregate and no window function.
    pub(crate) fn plain_call(
        &mut self,
        name: &str,
        mut args: Vec<Expr>,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        match (name, args.len()) {
            ("coalesce", 1..) => {
                let (args, ty) = self.unify(args, "COALESCE")?;
                return Ok(Expr {
                    kind: Kind::Coalesce(args),
                    ty,
                });
            }
            ("greatest", 1..) => return self.extreme(args, Ordering::Greater),
            ("least", 1..) => return self.extreme(args, Ordering::Less),
            ("row", _) => {
                return Ok(row(args
                    .into_iter()
                    .map(|arg| self.settled(arg))
                    .collect::<SqlResult<_>>()?));
            }
            ("nullif", 2) => {
                let (Some(b), Some(a)) = (args.pop(), args.pop()) else {
                    return Err(SqlError::internal("NULLIF has two arguments"));
                };
                let a = self.settled(a)?;
                let ty = a.ty;
                let equal = self.operator("=", Some(a.clone()), b)?;
                return Ok(Expr {
                    kind: Kind::Case(vec![(equal, Expr::null(ty))], Box::new(a)),
                    ty,
                });
            }
            ("enum_first" | "enum_last" | "enum_range", 1) => {
                let ty = args.first().map_or(Oid::UNKNOWN, |arg| arg.ty.oid);
                if let Some(found) = self.catalog.enum_type(ty) {
                    let labels = found.labels.iter().map(|(_, label)| label);
                    let values = labels.map(|label| meridian_sql_ir::expr::enum_value(self.catalog, ty, label));
                    let mut values = values.collect::<SqlResult<Vec<_>>>()?;
                    values.sort_by(meridian_sql_types::types::order::compare);
                    return Ok(match name {
                        "enum_first" => Expr::constant(values.first().cloned().unwrap_or_default(), ty),
                        "enum_last" => Expr::constant(values.pop().unwrap_or_default(), ty),
                        _ => {
                            let array = self.array_of(ty).unwrap_or(ty);
                            let values = meridian_sql_types::value::Array::new(ty, values);
                            Expr::constant(Datum::Array(values.into()), array)
                        }
                    });
                }
            }
            ("pg_typeof", 1) => {
                let ty = args.pop().map_or(Oid::UNKNOWN, |arg| arg.ty.oid);
                return Ok(Expr::constant(Datum::Oid(ty), Oid::REGTYPE));
            }
            (
                "current_date" | "current_time" | "current_timestamp" | "localtime" | "localtimestamp",
                0 | 1,
            ) => {
                return self.clock(name, args.pop());
            }
            _ => {}
        }
        if SEQUENCE_FUNCTIONS.contains(&name) {
            return self.sequence_call(name, args, clause);
        }
        if name == "has_database_privilege" && (2..=3).contains(&args.len()) {
            return self.database_privilege_call(args, clause);
        }
        if name == "pg_sleep" && args.len() == 1 {
            return self.sleep_call(args, clause);
        }
        if name.starts_with("pg_advisory_") || name.starts_with("pg_try_advisory_") {
            return self.advisory_call(name, args, clause);
        }
        if let Some(sets) = REGISTRY.sets.get(name)
            && !REGISTRY.functions.contains_key(name)
        {
            let call = self.set_call(name, sets, args)?;
            let columns = set_columns(&call, self);
            let Some(known) = &mut clause.sets else {
                let what = match clause.is_in_aggregate {
                    true => "aggregate function calls cannot contain set-returning function calls".to_owned(),
                    false => format!("set-returning functions are not allowed in {}", clause.name),
                };
                return Err(SqlError::new(state::FEATURE_NOT_SUPPORTED, what));
            };
            // Slots count columns, because a function may have several.
            let first: usize = known.iter().map(|call| call.width).sum();
            known.push(call);
            let slot = |(place, (_, ty)): (usize, &(Option<&str>, Oid))| Expr {
                kind: Kind::Slot(Slot::Set, first + place),
                ty: (*ty).into(),
            };
            let mut slots: Vec<Expr> = columns.iter().enumerate().map(slot).collect();
            return match slots.len() {
                1 => slots
                    .pop()
                    .ok_or_else(|| SqlError::internal("a function without columns")),
                _ => Ok(row(slots)),
            };
        }
        self.function(name, args)
    }

    /// CURRENT_TIMESTAMP and the like, with the number of digits after the seconds.
    fn clock(&mut self, name: &str, digits: Option<Expr>) -> SqlResult<Expr> {
        let oid = match name {
            "current_date" => Oid::DATE,
            "current_time" => Oid::TIMETZ,
            "localtime" => Oid::TIME,
            "localtimestamp" => Oid::TIMESTAMP,
            _ => Oid::TIMESTAMPTZ,
        };
        let modifier = match digits.map(|digits| digits.kind) {
            Some(Kind::Const(Datum::Int4(digits))) => digits.clamp(0, 6),
            _ => -1,
        };
        let now = self.function("now", Vec::new())?;
        self.coerce(now, meridian_sql_types::Type { oid, modifier }, CastContext::Explicit)
    }

    /// Calls a function by its name.
    pub(crate) fn function(&mut self, name: &str, args: Vec<Expr>) -> SqlResult<Expr> {
        let given: Vec<Oid> = args.iter().map(|arg| arg.ty.oid).collect();
        if let Some(function) = self.system_function(name, &given) {
            let args = args.into_iter().zip(function.args);
            let args = args.map(|(arg, ty)| match *ty {
                Oid::ANY => self.settled(arg),
                ty => self.coerce(arg, ty.into(), CastContext::Assignment),
            });
            return Ok(Expr {
                kind: Kind::Lookup {
                    function,
                    args: args.collect::<SqlResult<_>>()?,
                },
                ty: function.result.into(),
            });
        }
        let all = REGISTRY
            .functions
            .get(name)
            .map(Vec::as_slice)
            .unwrap_or_default();
        let signature = |(index, function): (usize, &&'static meridian_sql_functions::Function)| {
            let args = registry::expand(function.args, function.is_variadic, given.len())?;
            Some(Signature { args, index })
        };
        let candidates: Vec<Signature> = all.iter().enumerate().filter_map(signature).collect();
        let chosen = registry::choose(candidates, &given, self);
        let function = match chosen.as_ref().map(|chosen| all.get(chosen.index)) {
            Ok(Some(function)) => *function,
            Err(NotChosen::Ambiguous) => return Err(self.no_function(name, &given, NotChosen::Ambiguous)),
            _ => return self.cast_call(name, args, &given),
        };
        self.calls_mutable |= function.volatility != meridian_sql_functions::Volatility::Immutable;
        let resolved = chosen.map(|chosen| chosen.args).unwrap_or_default();
        let wanted = registry::expand(function.args, function.is_variadic, given.len()).unwrap_or_default();
        let result = registry::result_type(function.result, &wanted, &resolved, self);
        let args = args.into_iter().zip(&resolved);
        let args = args.map(|(arg, ty)| {
            let arg = self.coerce(arg, (*ty).into(), CastContext::Implicit)?;
            self.settled(arg)
        });
        Ok(Expr {
            kind: Kind::Call {
                name: function.name,
                call: CallPointer(function.call),
                is_strict: function.is_strict,
                args: args.collect::<SqlResult<_>>()?,
            },
            ty: result.into(),
        })
    }

    /// `date(x)` is a conversion, if there is no such function.
    fn cast_call(&mut self, name: &str, mut args: Vec<Expr>, given: &[Oid]) -> SqlResult<Expr> {
        let ty = BUILT_IN
            .iter()
            .find(|found| found.name == name)
            .map(|found| found.oid);
        if let (Some(ty), 1) = (ty, args.len())
            && let Some(arg) = args.pop()
        {
            return self.coerce(arg, ty.into(), CastContext::Explicit);
        }
        if WINDOW_FUNCTIONS.contains(&name) {
            let what = format!("window function {name} requires an OVER clause");
            return Err(SqlError::new(state::WRONG_OBJECT_TYPE, what));
        }
        Err(self.no_function(name, given, NotChosen::None))
    }

    pub(super) fn no_function(&self, name: &str, given: &[Oid], why: NotChosen) -> SqlError {
        let call = self.shown_call(name, given);
        match why {
            NotChosen::None => SqlError::new(
                state::UNDEFINED_FUNCTION,
                format!("function {call} does not exist"),
            )
            .hint("No function matches the given name and argument types. You might need to add explicit type casts."),
            NotChosen::Ambiguous => SqlError::new(
                state::AMBIGUOUS_FUNCTION,
                format!("function {call} is not unique"),
            )
            .hint("Could not choose a best candidate function. You might need to add explicit type casts."),
        }
    }

    fn shown_call(&self, name: &str, given: &[Oid]) -> String {
        let types: Vec<String> = given.iter().map(|oid| self.type_name(*oid)).collect();
        format!("{name}({})", types.join(", "))
    }

    fn system_function(&self, name: &str, given: &[Oid]) -> Option<&'static SystemFunction> {
        let fits = |function: &&SystemFunction| {
            let accepts = |(wanted, given): (&Oid, &Oid)| {
                wanted == given
                    || *wanted == Oid::ANY
                    || *given == Oid::UNKNOWN
                    || meridian_sql_types::types::cast::context(*given, *wanted) == Some(CastContext::Implicit)
            };
            function.name == name
                && function.args.len() == given.len()
                && function.args.iter().zip(given).all(accepts)
        };
        system::functions().find(fits)
    }

    /// Chooses a set-returning function.
    pub(crate) fn set_call(
        &mut self,
        name: &str,
        all: &[&'static meridian_sql_functions::SetFunction],
        args: Vec<Expr>,
    ) -> SqlResult<FunctionCall> {
        let given: Vec<Oid> = args.iter().map(|arg| arg.ty.oid).collect();
        let signature = |(index, function): (usize, &&'static meridian_sql_functions::SetFunction)| {
            (function.args.len() == given.len()).then(|| Signature {
                args: function.args.to_vec(),
                index,
            })
        };
        let candidates = all.iter().enumerate().filter_map(signature).collect();
        let chosen = registry::choose(candidates, &given, self).ok();
        let function = chosen.as_ref().and_then(|chosen| all.get(chosen.index)).copied();
        let (Some(function), Some(chosen)) = (function, chosen) else {
            let what = format!("function {} does not exist", self.shown_call(name, &given));
            return Err(SqlError::new(state::UNDEFINED_FUNCTION, what));
        };
        let args = args.into_iter().zip(chosen.args);
        let args = args.map(|(arg, ty)| self.coerce(arg, ty.into(), CastContext::Implicit));
        Ok(FunctionCall {
            function: FunctionPointer::Set(function),
            args: args.collect::<SqlResult<_>>()?,
            width: function.columns.len().max(1),
        })
    }

    fn aggregate_call(
        &mut self,
        function: &ast::Function,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let (_, name) = object_name(&function.name);
        if clause.is_in_aggregate {
            return Err(SqlError::new(
                state::GROUPING_ERROR,
                "aggregate function calls cannot be nested",
            ));
        }
        if clause.aggregates.is_none() {
            let what = format!("aggregate functions are not allowed in {}", clause.name);
            return Err(SqlError::new(state::GROUPING_ERROR, what));
        }
        clause.is_in_aggregate = true;
        let sets = clause.sets.take();
        let call = self.bound_call(function, scope, clause).and_then(|mut call| {
            if !function.within_group.is_empty() {
                // The values that are sorted follow the direct arguments.
                call.order = self.sort_keys(&function.within_group, scope, clause)?;
                call.args.extend(call.order.iter().map(|key| key.expr.clone()));
            }
            Ok(call)
        });
        clause.is_in_aggregate = false;
        clause.sets = sets;
        let call = call?;
        let mut is_outer = false;
        let mut is_inner = call.args.is_empty();
        for part in &call.args {
            part.walk(&mut |part| {
                is_outer |= matches!(part.kind, Kind::Outer(..));
                is_inner |= matches!(part.kind, Kind::Column(_));
            });
        }
        if is_outer && !is_inner {
            return Err(SqlError::unsupported("an aggregate of an enclosing query"));
        }
        let (aggregate, args, result) = self.find_aggregate(&name, call.args)?;
        let is_argument = |key: &SortKey| args.iter().any(|arg| super::same(arg, &key.expr));
        if let (true, Some(other)) = (
            call.is_distinct,
            call.order.iter().position(|key| !is_argument(key)),
        ) {
            let what = "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list";
            let error = SqlError::new(state::INVALID_COLUMN_REFERENCE, what);
            let written = match &function.args {
                FunctionArguments::List(list) => list.clauses.iter().find_map(|part| match part {
                    FunctionArgumentClause::OrderBy(order) => order.get(other),
                    _ => None,
                }),
                _ => None,
            };
            return Err(match written {
                Some(key) => self.at(error, &key.expr),
                None => error,
            });
        }
        let order = if call.is_distinct && call.order.is_empty() && LISTS.contains(&name.as_str()) {
            let key = |arg: &Expr| SortKey {
                expr: arg.clone(),
                is_descending: false,
                nulls_first: false,
            };
            args.iter().map(key).collect()
        } else {
            call.order
        };
        let bound = AggregateCall {
            function: aggregate,
            args,
            is_distinct: call.is_distinct,
            order,
            filter: call.filter,
            grouping: None,
        };
        let known = clause.aggregates.get_or_insert_default();
        let text = format!("{bound:?}");
        let place = known.iter().position(|other| format!("{other:?}") == text);
        let place = place.unwrap_or_else(|| {
            known.push(bound);
            known.len() - 1
        });
        Ok(Expr {
            kind: Kind::Slot(Slot::Aggregate, place),
            ty: result.into(),
        })
    }

    /// The aggregate for these arguments, the converted arguments, and the type of the result.
    pub(crate) fn find_aggregate(
        &mut self,
        name: &str,
        args: Vec<Expr>,
    ) -> SqlResult<(&'static Aggregate, Vec<Expr>, Oid)> {
        let given: Vec<Oid> = args.iter().map(|arg| arg.ty.oid).collect();
        let all = REGISTRY
            .aggregates
            .get(name)
            .map(Vec::as_slice)
            .unwrap_or_default();
        let signature = |(index, aggregate): (usize, &&'static Aggregate)| {
            (aggregate.args.len() == given.len()).then(|| Signature {
                args: aggregate.args.to_vec(),
                index,
            })
        };
        let candidates = all.iter().enumerate().filter_map(signature).collect();
        let chosen =
            registry::choose(candidates, &given, self).map_err(|why| self.no_function(name, &given, why))?;
        let aggregate = all
            .get(chosen.index)
            .copied()
            .ok_or_else(|| SqlError::internal("no aggregate"))?;
        let result = registry::result_type(aggregate.result, aggregate.args, &chosen.args, self);
        let args = args.into_iter().zip(chosen.args);
        let args = args.map(|(arg, ty)| self.coerce(arg, ty.into(), CastContext::Implicit));
        Ok((aggregate, args.collect::<SqlResult<_>>()?, result))
    }

    /// GROUPING(…): which of the expressions are left out of the row's grouping set.
    fn grouping(&mut self, function: &ast::Function, scope: &Scope, clause: &mut Clause) -> SqlResult<Expr> {
        let call = self.bound_call(function, scope, clause)?;
        let aggregate = REGISTRY
            .aggregates
            .get("count")
            .and_then(|all| all.first())
            .copied();
        let function = aggregate.ok_or_else(|| SqlError::internal("there is no count"))?;
        let known = clause.aggregates.get_or_insert_default();
        known.push(AggregateCall {
            function,
            args: call.args,
            is_distinct: false,
            order: Vec::new(),
            filter: None,
            // The places of the keys are known when GROUP BY is bound.
            grouping: Some(Vec::new()),
        });
        Ok(Expr {
            kind: Kind::Slot(Slot::Aggregate, known.len() - 1),
            ty: Oid::INT4.into(),
        })
    }
}

/// The names and types of the columns of a set-returning function.
pub(crate) fn set_columns(call: &FunctionCall, binder: &Binder<'_>) -> Vec<(Option<&'static str>, Oid)> {
    let FunctionPointer::Set(function) = call.function else {
        let ty = call.args.first().map_or(Oid::TEXT, |arg| arg.ty.oid);
        return vec![(None, ty)];
    };
    let given: Vec<Oid> = call.args.iter().map(|arg| arg.ty.oid).collect();
    let column = |(name, ty): &(&'static str, Oid)| {
        let ty = registry::result_type(*ty, function.args, &given, binder);
        ((!name.is_empty()).then_some(*name), ty)
    };
    function.columns.iter().map(column).collect()
}
