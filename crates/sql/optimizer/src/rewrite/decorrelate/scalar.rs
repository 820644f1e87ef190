//! A correlated aggregate that no index serves becomes a left join with all of its groups:
//!
//! ```text
//! SELECT (SELECT count(*) FROM t WHERE t.k = o.k) FROM o
//! SELECT coalesce(n, 0) FROM o LEFT JOIN (SELECT k, count(*) n FROM t GROUP BY k) g ON g.k = o.k
//! ```
//!
//! That computes groups which no row asks for, so nothing in them may be able to fail.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{
    Aggregate, AggregateCall, ColumnId, ColumnSet, JoinKind, Plan, Subquery, SubqueryKind, free_columns,
};
use meridian_sql_ir::plan::has_uneven_padding;
use meridian_sql_types::{Datum, Oid};

use super::{Uncorrelated, is_over};
use crate::properties::{definition, has_subquery};
use crate::rewrite::Rewriter;
use crate::rewrite::conditions::{can_fail, can_plan_fail, equalities, is_repeatable};

/// Further subqueries of one operator stay. Each join makes the plan deeper.
const MAX_JOINS: usize = 16;

/// What replaces a subquery.
struct Groups {
    plan: Plan,
    on: Vec<Expr>,
    value: Expr,
}

impl Rewriter<'_> {
    /// Replaces subqueries in the expressions of an operator by joins with its input.
    pub(super) fn add_grouped_joins<'e>(
        &self,
        input: &mut Plan,
        exprs: impl IntoIterator<Item = &'e mut Expr>,
    ) {
        let mut joins = 0;
        for expr in exprs.into_iter().filter(|expr| has_subquery(expr)) {
            expr.replace(&mut |node| {
                let Kind::Subquery(subquery) = &node.kind else {
                    return None;
                };
                if joins == MAX_JOINS || !may_be_joined(input) {
                    return None;
                }
                let mut groups = self.groups(subquery, node)?;
                // The binder may have copied the subquery with its ids.
                self.renumber(&mut groups.plan, groups.on.iter_mut().chain([&mut groups.value]));
                *input = input
                    .take()
                    .join(JoinKind::Left, groups.plan, Expr::all(groups.on));
                joins += 1;
                Some(groups.value)
            });
        }
    }

    fn groups(&self, subquery: &Subquery, node: &Expr) -> Option<Groups> {
        let (aggregate, mut value) = scalar_aggregate(subquery, node)?;
        let outer = aggregate.input.free_columns();
        if outer.is_empty() || can_plan_fail(&aggregate.input) {
            return None;
        }
        let rows = Uncorrelated::of(aggregate.input.clone(), &outer)?;
        let own = rows.plan.columns();
        let keys = rows.keys(&outer);
        let is_local = aggregate.aggregates.iter().all(|(_, call)| is_total(call, &own));
        if !is_local || keys.is_empty() || self.can_look_up(&rows.plan, &keys) {
            return None;
        }
        let Uncorrelated {
            plan,
            conditions: mut on,
        } = rows;
        let mut keys = Vec::new();
        for condition in on.iter_mut().filter(|condition| !is_over(condition, &outer)) {
            keys.push(self.take_key(condition, &own, &outer)?);
        }
        value.replace(&mut |node| Some(or_empty(node, definition(&aggregate.aggregates, node.as_var()?)?)));
        let plan = Plan::Aggregate(Box::new(Aggregate {
            input: plan,
            sets: vec![(0..keys.len()).collect()],
            keys,
            aggregates: aggregate.aggregates.clone(),
            groupings: Vec::new(),
        }));
        Some(Groups { plan, on, value })
    }

    /// Replaces the inner operand of an equality by a new key of the groups.
    fn take_key(&self, condition: &mut Expr, own: &ColumnSet, outer: &ColumnSet) -> Option<(ColumnId, Expr)> {
        let position = equalities(condition).position(|(key, value)| {
            is_over(key, own) && is_over(value, outer) && !has_uneven_padding(key.ty)
        })?;
        let key = condition.children_mut().into_iter().nth(position)?;
        let id = self.new_column();
        Some((id, std::mem::replace(key, Expr::var(id, key.ty))))
    }
}

/// A join could lose the order of sorted rows, and must not stand above locks and writes.
fn may_be_joined(mut plan: &Plan) -> bool {
    loop {
        plan = match plan {
            Plan::Sort(..) | Plan::Window(..) | Plan::Lock(..) | Plan::Modify(_) | Plan::ProjectSet(..) => {
                return false;
            }
            Plan::Project(input, _)
            | Plan::Filter(input, _)
            | Plan::Distinct(input, _)
            | Plan::Limit(input, _)
            | Plan::Barrier(input)
            | Plan::With(_, input) => input,
            _ => return true,
        };
    }
}

/// For a subquery that aggregates all of its rows: the operator, and its value over the aggregates.
fn scalar_aggregate<'a>(subquery: &'a Subquery, node: &Expr) -> Option<(&'a Aggregate, Expr)> {
    let (SubqueryKind::Scalar, [result]) = (&subquery.kind, subquery.query.columns.as_slice()) else {
        return None;
    };
    let (plan, value) = match &subquery.query.plan {
        Plan::Project(input, columns) => match columns.as_slice() {
            [(id, value)] if id == result && is_repeatable(value) => (&**input, value.clone()),
            _ => return None,
        },
        plan => (plan, Expr::var(*result, node.ty)),
    };
    let Plan::Aggregate(aggregate) = plan else {
        return None;
    };
    (aggregate.keys.is_empty() && aggregate.sets.len() == 1).then_some((aggregate, value))
}

/// Whether an aggregate uses only these columns, and cannot fail.
fn is_total(call: &AggregateCall, columns: &ColumnSet) -> bool {
    let is_safe = match call.function.name {
        "count" | "min" | "max" | "bool_and" | "bool_or" | "every" => true,
        "sum" | "avg" => matches!(
            call.function.args,
            [Oid::INT2 | Oid::INT4 | Oid::INT8 | Oid::NUMERIC]
        ),
        _ => false,
    };
    let mut exprs = call.args.iter().chain(&call.filter);
    is_safe
        && call.order.is_empty()
        && exprs.all(|expr| !can_fail(expr) && free_columns(expr).is_subset(columns))
}

/// The result of an aggregate, also for a row without a group. Even with NULL, the COALESCE keeps
/// conditions on the result above the join, away from the groups that no row asks for.
fn or_empty(result: &Expr, call: &AggregateCall) -> Expr {
    let empty = match call.function.name {
        "count" => Datum::Int8(0),
        _ => Datum::Null,
    };
    Expr::new(
        Kind::Coalesce(vec![result.clone(), Expr::constant(empty, result.ty)]),
        result.ty,
    )
}
