//! Function calls: their clauses, and what each kind of function allows.

mod aggregates;
mod built_in_routines;
mod hypothetical;
mod intrinsics;
mod lookup;
mod ranges;
mod routines;
pub(crate) mod sql_json;
mod user_aggregates;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Descriptor, Implementation};
use meridian_sql_parser::ast::{self, ExprKind, Location, QualifiedName};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use crate::collation::{RECORDS, sort_key, with_sort_key, without_sort_key};
use crate::{Binder, Clause};
use lookup::Arguments;
pub(crate) use lookup::{Resolved, is_relocatable};

const MAX_ARGUMENTS: usize = 100;

/// The parts of a call that only aggregates and window functions can have.
#[derive(Default)]
pub(crate) struct Clauses<'e> {
    pub(crate) star: bool,
    pub(crate) distinct: bool,
    pub(crate) order_by: &'e [ast::OrderBy],
    pub(crate) within_group: bool,
    pub(crate) filter: Option<Expr>,
    pub(crate) over: Option<&'e ast::Over>,
}

impl Clauses<'_> {
    /// Refuses them for a function that is no aggregate.
    fn require_none(&self, name: &str) -> SqlResult<()> {
        let Self {
            star,
            distinct,
            order_by,
            within_group,
            filter,
            over,
        } = self;
        let clause = match () {
            () if *star => &format!("{name}(*)"),
            () if *distinct => "DISTINCT",
            () if *within_group => "WITHIN GROUP",
            () if !order_by.is_empty() => "ORDER BY",
            () if filter.is_some() => "FILTER",
            () if over.is_some() => {
                return Err(SqlError::wrong_object(format!(
                    "OVER specified, but {name} is not a window function nor an aggregate function"
                )));
            }
            () => return Ok(()),
        };
        Err(SqlError::wrong_object(format!(
            "{clause} specified, but {name} is not an aggregate function"
        )))
    }
}

/// The functions that compare the elements of arrays.
const COMPARE_ELEMENTS: [&str; 8] = [
    "array_larger",
    "array_position",
    "array_positions",
    "array_remove",
    "array_replace",
    "array_smaller",
    "btarraycmp",
    "width_bucket",
];

impl Binder<'_> {
    pub(crate) fn call(&mut self, call: &ast::Call, location: Location) -> SqlResult<Expr> {
        let bound = self.written_call(call, location)?;
        self.collect_set_function(bound, location)
    }

    /// A function in FROM, and the name that it gives to its last column.
    pub(crate) fn table_call(&mut self, expr: &ast::Expr) -> SqlResult<(Expr, Option<String>)> {
        let bound = match &expr.kind {
            ExprKind::Call(call) => {
                self.node(expr, &mut |binder| binder.written_call(call, expr.location))?
            }
            _ => self.expr(expr)?,
        };
        let bound = self.settled(bound)?;
        let name = match (&bound.kind, self.fields_of(&bound)) {
            (_, Some(fields)) => fields.last().map(|field| field.name.clone()),
            (Kind::Call { function, .. }, None) => {
                function.columns.last().map(|(name, _)| (*name).to_owned())
            }
            (Kind::Routine { callee, .. }, None) => callee.routine.outputs().next().map(|it| it.name.clone()),
            _ => None,
        };
        Ok((bound, name.filter(|name| !name.is_empty())))
    }

    /// Calls a scalar or set-returning function by its name, which may be an internal one.
    pub fn function(&mut self, name: &str, args: Vec<Expr>) -> SqlResult<Expr> {
        let resolved = self.built_in(name, args)?;
        self.plain_call(resolved)
    }

    fn built_in(&mut self, name: &str, args: Vec<Expr>) -> SqlResult<Resolved> {
        let overloads: Vec<_> = self.builtins.functions.named(name).iter().collect();
        self.resolve_call(name, &overloads, Arguments::positional(args))
    }

    /// Calls a function that has no overloads, with arguments that need no conversion.
    pub(crate) fn internal_call(&self, name: &str, args: Vec<Expr>, ty: Type) -> SqlResult<Expr> {
        let function = self.builtins.functions.named(name).first();
        let function =
            function.ok_or_else(|| SqlError::internal(format!("the function {name} is missing")))?;
        Ok(Expr::call(function, args, ty))
    }

    /// `value.name` as another notation for `name(value)`; `None` if there is no such function.
    pub(crate) fn attribute_call(
        &mut self,
        name: &str,
        value: Expr,
        location: Location,
    ) -> SqlResult<Option<Expr>> {
        let name = QualifiedName::new(None, name);
        match self.apply(
            &name,
            Arguments::positional(vec![value]),
            Clauses::default(),
            location,
        ) {
            Ok(call) => self.collect_set_function(call, location).map(Some),
            Err(error) if [state::GROUPING_ERROR, state::INSUFFICIENT_PRIVILEGE].contains(&error.code) => {
                Err(error)
            }
            Err(_) => Ok(None),
        }
    }

    fn collect_set_function(&mut self, call: Expr, location: Location) -> SqlResult<Expr> {
        if !call.returns_set() {
            return Ok(call);
        }
        let properties = self.properties(&call);
        let result = self.add_set_function(call, location)?;
        Ok(self.describe_result(result, properties))
    }

    fn written_call(&mut self, call: &ast::Call, location: Location) -> SqlResult<Expr> {
        if call.sql_syntax
            && let Some(bound) = self.xml_construct(&call.name.name, &call.arguments)?
        {
            return Ok(bound);
        }
        let (mut args, mut clauses) = self.call_parts(call)?;
        if clauses.within_group {
            for key in clauses.order_by {
                args.values.push(self.expr(&key.expr)?);
            }
        }
        let filter = call.filter.as_ref().map(|filter| {
            self.in_clause(Clause::Plain("FILTER"), |binder| {
                binder.condition_of(filter, "FILTER")
            })
        });
        clauses.filter = filter.transpose()?;
        if let Some(form) = self.json_form(call) {
            return self.sql_json(form, call, args.values, clauses, location);
        }
        self.apply(&call.name, args, clauses, location)
    }

    /// The arguments and the clauses of a call. Its name, FILTER and JSON are left to the caller.
    fn call_parts<'e>(&mut self, call: &'e ast::Call) -> SqlResult<(Arguments<'e>, Clauses<'e>)> {
        // Whether it was written with keywords matters only for printing.
        let ast::Call {
            name: _,
            arguments,
            star,
            distinct,
            variadic,
            order_by,
            within_group,
            filter: _,
            over,
            sql_syntax: _,
            json: _,
        } = call;
        let clauses = Clauses {
            star: *star,
            distinct: *distinct,
            order_by,
            within_group: *within_group,
            filter: None,
            over: over.as_ref(),
        };
        Ok((self.arguments(arguments, *variadic)?, clauses))
    }

    fn arguments<'e>(&mut self, written: &'e [ast::Argument], is_variadic: bool) -> SqlResult<Arguments<'e>> {
        if written.len() > MAX_ARGUMENTS && !self.is_lenient() {
            return Err(SqlError::new(
                state::TOO_MANY_ARGUMENTS,
                format!("cannot pass more than {MAX_ARGUMENTS} arguments to a function"),
            ));
        }
        let (mut values, mut names) = (Vec::new(), Vec::new());
        for ast::Argument { name, value } in written {
            values.push(self.unsettled(value)?);
            match name {
                Some(name) if names.contains(&name.value.as_str()) => {
                    let message = format!("argument name \"{}\" used more than once", name.value);
                    return Err(self.error_at(state::SYNTAX_ERROR, message, name.location));
                }
                Some(name) => names.push(name.value.as_str()),
                None if names.is_empty() => {}
                None => {
                    return Err(self.error_at(
                        state::SYNTAX_ERROR,
                        "positional argument cannot follow named argument",
                        value.start(),
                    ));
                }
            }
        }
        Ok(Arguments {
            values,
            names,
            is_variadic,
        })
    }

    fn apply(
        &mut self,
        name: &QualifiedName,
        mut args: Arguments<'_>,
        clauses: Clauses<'_>,
        location: Location,
    ) -> SqlResult<Expr> {
        let overloads = self.overloads(name)?;
        if let Some(call) = self.routine_call(name, &overloads, &mut args)? {
            if matches!(&call.kind, Kind::Routine { callee, args: _ } if callee.routine.aggregate.is_some()) {
                return self.user_aggregate(call, clauses, location);
            }
            return clauses.require_none(&name.name).map(|()| call);
        }
        if let Some(function) = overloads
            .first()
            .and_then(|window| hypothetical::counterpart(window))
            && !args.values.is_empty()
        {
            return self.hypothetical_call(function, args.values, clauses, location);
        }
        if args.names.is_empty()
            && let Some(value) = self.special_call(name, &overloads, &mut args.values)?
        {
            clauses.require_none(&name.name)?;
            return Ok(value);
        }
        let resolved = self.resolve_call(&name.dotted(), &overloads, args)?;
        if resolved.function.is_newer {
            self.require_newer_sql(&format!("the function {} in a definition", name.name))?;
        }
        let function = resolved.function;
        if matches!(
            function.implementation,
            Implementation::Aggregate(_) | Implementation::Window(_)
        ) {
            self.require_function(function)?;
        }
        self.require_known_function(function)?;
        match (function.implementation, clauses.over) {
            (Implementation::Aggregate(_), _) => self.aggregate_call(resolved, clauses, location),
            (Implementation::Window(_), Some(over)) => self.window_call(resolved, clauses, over, location),
            (Implementation::Window(_), None) => Err(SqlError::wrong_object(format!(
                "window function {} requires an OVER clause",
                name.name
            ))),
            _ => {
                if !self.is_lenient() {
                    clauses.require_none(&name.name)?;
                }
                let call = self.plain_call(resolved)?;
                self.permitted(function, call)
            }
        }
    }

    /// What looks like a call, and is an intrinsic, a cast, or the selection of a field.
    fn special_call(
        &mut self,
        name: &QualifiedName,
        overloads: &[&'static Descriptor],
        args: &mut [Expr],
    ) -> SqlResult<Option<Expr>> {
        if name.schema.is_none() && name.name == "merge_action" && args.is_empty() {
            let what = "MERGE_ACTION() can only be used in the RETURNING list of a MERGE command";
            return self
                .exprs
                .merge_action
                .clone()
                .map(Some)
                .ok_or_else(|| SqlError::syntax(what));
        }
        if name.schema.as_ref().is_none_or(|schema| schema == "pg_catalog")
            && let Some(value) = self.intrinsic(&name.name, args)?
        {
            return Ok(Some(value));
        }
        if let ("populate_record", [base, fields]) = (name.name.as_str(), &mut *args)
            && let Some(value) = self.with_hstore(base, fields)?
        {
            return Ok(Some(value));
        }
        if overloads.is_empty()
            && let Some(value) = self.range_constructor(name, args)?
        {
            return Ok(Some(value));
        }
        let [arg] = args else { return Ok(None) };
        let given = arg.ty.oid;
        // `name(t)` looks too much like a field to be a cast.
        if given.is_row() && !self.is_lenient() {
            let has_function = overloads
                .iter()
                .any(|found| found.args.len() == 1 && self.instance(found.args, &[given]).is_some());
            return Ok(self
                .named_field(arg, &name.name)
                .filter(|_| !has_function && name.schema.is_none()));
        }
        if !overloads.iter().any(|function| function.args == [given])
            && let Ok(Some(ty)) = self.find_type(name)
            && !ty.is_composite()
            // As for functions, the temporary schema is searched only by its name.
            && (name.schema.is_some()
                || self.catalog.type_object(ty).is_none_or(|found| Some(found.schema()) != self.context.temporary_schema))
            && self.cast_context(given, ty).is_some()
        {
            self.mention_type(&ast::TypeName::new(name.clone()), ty.into());
            return self
                .coerce(arg.take(), ty.into(), CastContext::Explicit)
                .map(Some);
        }
        Ok(None)
    }

    fn plain_call(&mut self, call: Resolved) -> SqlResult<Expr> {
        let Resolved {
            function,
            mut args,
            ty,
            is_variadic,
        } = call;
        if COMPARE_ELEMENTS.contains(&function.name) {
            args.iter().try_for_each(|arg| self.refuse_shapes(arg.ty.oid))?;
        }
        if function.is_newer
            && let Some(call) = self.collated_newer_call(function, &mut args, ty)?
        {
            return Ok(call);
        }
        // The input function of a type is its cast from text.
        if function.args == [Oid::CSTRING]
            && let Some(text) = args.pop()
        {
            return self.coerce(Expr::cast(text, Oid::TEXT, true), ty, CastContext::Explicit);
        }
        // As an operator, it follows collations and can use indexes.
        if let Some(symbol) = self.builtins.functions.symbol_of(function)
            && let Some(right) = args.pop()
        {
            return self.operator(symbol, args.pop(), right);
        }
        if ["cmp", "larger", "smaller"]
            .iter()
            .any(|end| function.name.ends_with(end))
            && let Some(collation) = self.sort_collation(&args)?
        {
            // These functions compare whatever they get, so they can take sort keys.
            let keyed = if function.name.ends_with("cmp") && !self.nondeterministic(&args)?.is_empty() {
                sort_key
            } else {
                with_sort_key
            };
            let keyed = args.into_iter().map(|arg| keyed(arg, &collation)).collect();
            return Ok(if function.name.ends_with("cmp") {
                Expr::call(function, keyed, ty)
            } else {
                without_sort_key(Expr::call(function, keyed, RECORDS), ty)
            });
        }
        // These hash the bytes, so equal texts would get different keys of locks.
        if function.name.starts_with("hashtext") || function.name.starts_with("hashbpchar") {
            self.require_deterministic(args.get(..1).unwrap_or_default(), "hash functions")?;
        }
        self.adapt_search(function, &mut args)?;
        let function = self.collated_variant(self.encoding_variant(function)?, &args)?;
        Ok(match is_variadic {
            true => Expr::new(Kind::VariadicCall { function, args }, ty),
            false => self.with_large_object_comment(Expr::call(function, args, ty))?,
        })
    }
}
