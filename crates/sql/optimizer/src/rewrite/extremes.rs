//! Reads `min` and `max` from the end of an index: `max(x)` needs only the row of
//! `… WHERE x IS NOT NULL ORDER BY x DESC LIMIT 1`.
//!
//! Several calls become one subquery each, so an index must have the order of every one.

use meridian_sql_ir::collated::{sort_key, text_with_key};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{
    Aggregate, AggregateCall, Limit, Plan, Relation, SortKey, Subquery, SubqueryKind, free_columns,
};
use meridian_sql_types::{Datum, Oid};

use super::Rewriter;
use super::conditions::{equalities, not};
use super::indexes::continues_with;
use super::nulls::{is_never_null, not_null_columns};
use crate::estimate::IndexInfo;
use crate::leakproof::may_bound;
use crate::properties::{conjuncts_of, has_effects, has_subquery, hash_key};
use crate::pushdown;

pub(super) fn use_indexes(plan: &mut Plan, rewriter: &Rewriter<'_>) {
    plan.transform(&mut |plan| {
        if let Plan::Aggregate(aggregate) = plan
            && let Some(calls) = ordered_calls(aggregate, rewriter)
        {
            if let [(arg, is_max)] = calls.as_slice() {
                aggregate.input = first_row(&aggregate.input, arg, *is_max);
                return;
            }
            let values = calls
                .into_iter()
                .map(|(arg, is_max)| first_value(&aggregate.input, arg, is_max, rewriter));
            let ids = aggregate.aggregates.iter().map(|(id, _)| *id);
            *plan = Plan::one_row().project(ids.zip(values).collect());
        }
    });
}

/// The argument of `min` or `max`, and whether it is the latter.
fn extreme(call: &AggregateCall) -> Option<(&Expr, bool)> {
    match (call.function.name, call.args.as_slice()) {
        (name @ ("min" | "max"), [arg]) if call.filter.is_none() && call.order.is_empty() => {
            Some((arg, name == "max"))
        }
        _ => None,
    }
}

/// All aggregates, if they are extremes that indexes can find.
fn ordered_calls<'a>(aggregate: &'a Aggregate, rewriter: &Rewriter<'_>) -> Option<Vec<(&'a Expr, bool)>> {
    let calls: Vec<_> = aggregate
        .aggregates
        .iter()
        .map(|(_, call)| extreme(call))
        .collect::<Option<_>>()?;
    let (scan, outer, conditions) = below_filters(&aggregate.input);
    let Plan::Scan(table, ids) = scan else { return None };
    if calls.is_empty()
        || !aggregate.keys.is_empty()
        || aggregate.sets.len() != 1
        || has_effects(&aggregate.input)
        // Copies of nested subqueries would multiply.
        || calls.len() > 1 && outer.iter().copied().chain(conditions).any(has_subquery)
    {
        return None;
    }
    let bounds = outer
        .into_iter()
        .filter(|condition| may_bound(condition, table, ids));
    let pairs = bounds.chain(conditions).flat_map(equalities);
    let fixed = pairs.filter(|(_, value)| !free_columns(value).iter().any(|id| ids.contains(id)));
    let fixed: Vec<&Expr> = fixed.map(|(operand, _)| operand).collect();
    let estimator = rewriter.estimator(scan);
    let indexes = estimator.indexes(estimator.scan(ids)?);
    let orders = |index: &IndexInfo, arg: &Expr| {
        let mut predicate = conjuncts_of(index.predicate.as_ref()).into_iter();
        let (value, order) = value_and_order(arg);
        continues_with(index, &fixed, &[&order])
            && predicate.all(|part| conditions.contains(part) || *part == is_not_null(value))
    };
    calls
        .iter()
        .all(|(arg, _)| indexes.iter().any(|index| orders(index, arg)))
        .then_some(calls)
}

/// What stands below filters and security barriers, the conditions above the innermost barrier, and
/// the other conditions.
fn below_filters(mut plan: &Plan) -> (&Plan, Vec<&Expr>, &[Expr]) {
    let mut outer = Vec::new();
    loop {
        let (rows, conditions) = match plan {
            Plan::Filter(input, condition) => (&**input, condition.tests()),
            input => (input, &[][..]),
        };
        let Plan::Barrier(secured) = rows else {
            return (rows, outer, conditions);
        };
        outer.extend(conditions);
        plan = secured;
    }
}

/// The value whose extreme an argument asks for, and what orders that.
fn value_and_order(arg: &Expr) -> (&Expr, Expr) {
    match text_with_key(arg) {
        Some((text, collation)) => (text, sort_key(hash_key(text.clone()), collation)),
        None => (arg, arg.clone()),
    }
}

fn is_not_null(value: &Expr) -> Expr {
    not(Expr::new(Kind::IsNull(Box::new(value.clone())), Oid::BOOL))
}

/// The row of the input that has the extreme.
fn first_row(input: &Plan, arg: &Expr, is_descending: bool) -> Plan {
    let (scan, mut conditions) = match input.clone() {
        Plan::Filter(scan, condition) => (*scan, condition.conjuncts()),
        scan => (scan, Vec::new()),
    };
    let (value, order) = value_and_order(arg);
    if !is_never_null(value, &not_null_columns(input)) {
        conditions.push(is_not_null(value));
    }
    let is_secured = matches!(scan, Plan::Barrier(_));
    let mut rows = scan.filter(Expr::all(conditions));
    if is_secured {
        // IS NOT NULL may reach the scan only if it is leakproof.
        pushdown::predicates(&mut rows, true);
    }
    let key = SortKey {
        expr: order,
        is_descending,
        nulls_first: is_descending,
    };
    let limit = Limit {
        offset: None,
        count: Some(Expr::constant(Datum::Int8(1), Oid::INT8)),
        with_ties: None,
    };
    Plan::Limit(Box::new(Plan::Sort(Box::new(rows), vec![key])), Box::new(limit))
}

fn first_value(input: &Plan, arg: &Expr, is_descending: bool, rewriter: &Rewriter<'_>) -> Expr {
    let (mut first, mut value) = (first_row(input, arg, is_descending), arg.clone());
    rewriter.renumber(&mut first, [&mut value]);
    let (plan, id) = match value.kind {
        Kind::Var(id) => (first, id),
        _ => {
            let id = rewriter.new_column();
            (first.project(vec![(id, value)]), id)
        }
    };
    let subquery = Subquery {
        query: Relation {
            plan,
            columns: vec![id],
        },
        kind: SubqueryKind::Scalar,
    };
    Expr::new(Kind::Subquery(Box::new(subquery)), arg.ty)
}
