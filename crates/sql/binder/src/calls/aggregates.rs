//! Calls of aggregates, and GROUPING.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{AggregateCall, SortKey, free_columns};
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::{Arguments, Clauses, Resolved};
use crate::Binder;
use crate::collation::{unpadded, with_sort_key, without_sort_key};
use crate::expr::let_in;
use crate::overloads::NoMatch;

/// The result of GROUPING is an integer with a bit for each argument.
const MAX_GROUPING_ARGUMENTS: usize = 31;

impl Binder<'_> {
    pub(crate) fn grouping_call(&mut self, args: &[ast::Expr], location: Location) -> SqlResult<Expr> {
        if args.len() > MAX_GROUPING_ARGUMENTS {
            return Err(SqlError::new(
                state::TOO_MANY_ARGUMENTS,
                "GROUPING must have fewer than 32 arguments",
            ));
        }
        let args = self.exprs(args)?;
        self.add_grouping(args, location)
    }

    /// With or without OVER.
    pub(super) fn aggregate_call(
        &mut self,
        mut call: Resolved,
        mut clauses: Clauses<'_>,
        location: Location,
    ) -> SqlResult<Expr> {
        let (name, ty) = (call.function.name, call.ty);
        if !self.is_lenient() {
            check_clauses(name, call.function.is_ordered_set, &clauses)?;
            if call.args.is_empty() && !clauses.star {
                return Err(SqlError::wrong_object(format!(
                    "{name}(*) must be used to call a parameterless aggregate function"
                )));
            }
        }
        let order = match clauses.within_group {
            true => self.within_group_order(&call, clauses.order_by)?,
            false => self.aggregate_order(&call, &clauses)?,
        };
        if clauses.distinct && name == "count" {
            call.args = call.args.into_iter().map(unpadded).collect();
        }
        let collation = match name {
            "min" | "max" => self.sort_collation(&call.args)?,
            _ => None,
        };
        if let Some(collation) = &collation {
            call = self.built_in(
                name,
                call.args
                    .into_iter()
                    .map(|arg| with_sort_key(arg, collation))
                    .collect(),
            )?;
        }
        let result = match clauses.over {
            Some(over) => self.window_call(call, clauses, over, location)?,
            None => self.collect_aggregate(call, order, &mut clauses, location)?,
        };
        Ok(if collation.is_some() {
            without_sort_key(result, ty)
        } else {
            result
        })
    }

    pub(super) fn collect_aggregate(
        &mut self,
        call: Resolved,
        order: Vec<SortKey>,
        clauses: &mut Clauses<'_>,
        location: Location,
    ) -> SqlResult<Expr> {
        let direct = match call.args.as_slice() {
            [direct, _] if clauses.within_group && !self.is_lenient() => Some(direct.clone()),
            _ => None,
        };
        if let Some(direct) = &direct {
            self.check_direct_argument(
                direct,
                call.args.last().into_iter().chain(&clauses.filter).collect(),
            )?;
        }
        let properties = self.common_properties(&call.args);
        self.require_agreement(properties.collation)?;
        if call.function.name == "mode" {
            self.require_deterministic(&call.args, "mode")?;
        }
        let args = match clauses.distinct {
            true => call
                .args
                .into_iter()
                .map(|arg| self.marked_key(arg))
                .collect::<SqlResult<_>>()?,
            false => call.args,
        };
        let aggregate = AggregateCall {
            function: call.function,
            args,
            is_distinct: clauses.distinct,
            order,
            filter: clauses.filter.take(),
        };
        let result = self.add_aggregate(aggregate, call.ty, location)?;
        let result = self.describe_result(result, properties);
        // A direct argument has one value per group. Outside the aggregate, GROUP BY checks that.
        Ok(
            match direct.filter(|direct| direct.any(&mut |node| matches!(node.kind, Kind::Var(_)))) {
                Some(direct) => let_in(direct, result),
                None => result,
            },
        )
    }

    /// Only the aggregated inputs decide which query an aggregate belongs to.
    pub(super) fn check_direct_argument(&self, direct: &Expr, aggregated: Vec<&Expr>) -> SqlResult<()> {
        let level = |expr: &Expr| {
            free_columns(expr)
                .into_iter()
                .map(|id| self.column_info(id).level)
                .max()
        };
        let own = aggregated.into_iter().filter_map(level).max();
        if own.is_some() && level(direct) > own {
            let message =
                "outer-level aggregate cannot contain a lower-level variable in its direct arguments";
            return Err(SqlError::new(state::GROUPING_ERROR, message));
        }
        Ok(())
    }

    /// The ordered-set aggregates sort by their last argument.
    fn within_group_order(&mut self, call: &Resolved, order_by: &[ast::OrderBy]) -> SqlResult<Vec<SortKey>> {
        let (Some(value), [key]) = (call.args.last(), order_by) else {
            let error = self.no_function(
                call.function.name,
                &Arguments::positional(call.args.clone()),
                NoMatch::Undefined,
            );
            return Err(error.hint("WITHIN GROUP takes one expression for this aggregate."));
        };
        Ok(vec![self.sort_key(value.clone(), key)?])
    }

    fn aggregate_order(&mut self, call: &Resolved, clauses: &Clauses<'_>) -> SqlResult<Vec<SortKey>> {
        let mut order = Vec::new();
        for key in clauses.order_by {
            let value = self.expr(&key.expr)?;
            let value = self.settled(value)?;
            let argument = call.args.iter().find(|arg| *before_implicit_cast(arg) == value);
            if clauses.distinct && argument.is_none() {
                let message =
                    "in an aggregate with DISTINCT, ORDER BY expressions must appear in argument list";
                return Err(self.error_at(state::INVALID_COLUMN_REFERENCE, message, key.expr.start()));
            }
            order.push(self.sort_key(argument.cloned().unwrap_or(value), key)?);
        }
        // PostgreSQL sorts to find duplicates, and applications rely on that where it shows.
        let shows_order = matches!(
            call.function.result,
            Oid::ANYARRAY | Oid::TEXT | Oid::BYTEA | Oid::JSON | Oid::JSONB
        );
        for arg in call.args.iter().filter(|_| clauses.distinct) {
            self.require_equality(arg.ty)?;
            if shows_order && !matches!(arg.kind, Kind::Const(_)) {
                order.push(SortKey {
                    expr: self.collated_key(arg.clone())?,
                    is_descending: false,
                    nulls_first: false,
                });
            }
        }
        Ok(order)
    }
}

fn before_implicit_cast(expr: &Expr) -> &Expr {
    match &expr.kind {
        Kind::Cast {
            input,
            is_explicit: false,
        } => input,
        _ => expr,
    }
}

pub(super) fn check_clauses(name: &str, is_ordered_set: bool, clauses: &Clauses<'_>) -> SqlResult<()> {
    match (is_ordered_set, clauses.within_group) {
        (true, false) => Err(SqlError::wrong_object(format!(
            "WITHIN GROUP is required for ordered-set aggregate {name}"
        ))),
        (false, true) => Err(SqlError::wrong_object(format!(
            "{name} is not an ordered-set aggregate, so it cannot have WITHIN GROUP"
        ))),
        (true, true) if clauses.over.is_some() => Err(SqlError::no_feature(format!(
            "OVER is not supported for ordered-set aggregate {name}"
        ))),
        _ => Ok(()),
    }
}
