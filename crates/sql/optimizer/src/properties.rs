//! What the passes need to know about expressions and plans.

use meridian_sql_ir::expr::{ColumnId, Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::logical::{ColumnSet, Plan, free_columns};
pub(crate) use meridian_sql_ir::logical::{has_subquery, is_volatile};
use meridian_sql_types::Oid;

/// From narrow to wide.
const INTEGERS: [Oid; 3] = [Oid::INT2, Oid::INT4, Oid::INT8];

/// Whether a plan calls a volatile function.
pub(crate) fn calls_volatile(plan: &Plan) -> bool {
    let mut found = false;
    plan.visit_exprs(&mut |node| found |= node.is_volatile_node());
    found
}

/// Whether it matters how often a plan runs, and for which rows.
pub(crate) fn has_effects(plan: &Plan) -> bool {
    contains(plan, &|plan| matches!(plan, Plan::Lock(..) | Plan::Modify(_))) || calls_volatile(plan)
}

/// Whether `test` is true for an operator of the plan or of its subqueries.
pub(crate) fn contains(plan: &Plan, test: &dyn Fn(&Plan) -> bool) -> bool {
    let mut found = false;
    plan.visit(&mut |plan| found |= test(plan));
    found
}

/// Whether a lowered expression has the same value for all rows of its operator.
pub(crate) fn is_row_independent(expr: &Expr) -> bool {
    !expr.any(&mut |node| match &node.kind {
        Kind::Column(_) => true,
        // A test may refer to the row even if the plan does not.
        Kind::SubPlan(subplan) => subplan.cache.is_none() || subplan.test().is_some(),
        _ => node.is_volatile_node(),
    })
}

/// The operator and the operands of a comparison.
pub(crate) fn comparison(expr: &Expr) -> Option<(Comparison, &Expr, &Expr)> {
    let (function, a, b) = expr.as_binary()?;
    Some((function.comparison?, a, b))
}

/// The operands of `=` as hash keys: first the one for whose columns `is_first` holds,
/// then the one for whose columns `is_second` does.
pub(crate) fn hash_keys(
    condition: &Expr,
    is_first: &dyn Fn(&ColumnSet) -> bool,
    is_second: &dyn Fn(&ColumnSet) -> bool,
) -> Option<(Expr, Expr)> {
    let (Comparison::Equal, a, b) = comparison(condition)? else {
        return None;
    };
    let (of_a, of_b) = (free_columns(a), free_columns(b));
    let (first, second) = if is_first(&of_a) && is_second(&of_b) {
        (a, b)
    } else if is_first(&of_b) && is_second(&of_a) {
        (b, a)
    } else {
        return None;
    };
    Some((hash_key(first.clone()), hash_key(second.clone())))
}

/// Values of type `character` are equal whatever their padding, which the cast to `text` removes.
pub(crate) fn hash_key(expr: Expr) -> Expr {
    match expr.ty.oid {
        Oid::BPCHAR => Expr::cast(expr, Oid::TEXT, false),
        _ => expr,
    }
}

/// The input of a cast that cannot fail, and changes neither equality nor order.
pub(crate) fn widened(expr: &Expr) -> Option<&Expr> {
    let Kind::Cast { input, .. } = &expr.kind else {
        return None;
    };
    let rank = |oid| INTEGERS.iter().position(|integer| *integer == oid);
    let is_widening = match (input.ty.oid, expr.ty.oid) {
        (Oid::VARCHAR | Oid::TEXT | Oid::NAME, Oid::VARCHAR | Oid::TEXT) => true,
        (from, to) => from == to || rank(from).zip(rank(to)).is_some_and(|(from, to)| from <= to),
    };
    (is_widening && expr.ty.modifier < 0).then_some(input)
}

/// The operands of a conjunction.
pub(crate) fn conjuncts_of(condition: Option<&Expr>) -> Vec<&Expr> {
    let (mut found, mut waiting) = (Vec::new(), Vec::from_iter(condition));
    while let Some(condition) = waiting.pop() {
        match &condition.kind {
            Kind::And(operands) => waiting.extend(operands.iter().rev()),
            _ => found.push(condition),
        }
    }
    found
}

/// What an operator computes for a column, if the column is among its own.
pub(crate) fn definition<T>(columns: &[(ColumnId, T)], id: ColumnId) -> Option<&T> {
    let (_, found) = columns.iter().find(|(known, _)| *known == id)?;
    Some(found)
}
