//! Splits predicates into conjuncts, and tells which expressions may be copied or evaluated for
//! more rows.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::{Comparison, Descriptor, Volatility};
use meridian_sql_ir::logical::{ColumnId, Plan};
use meridian_sql_ir::plan::has_uneven_padding;
use meridian_sql_types::Oid;
use meridian_sql_types::stack::with_stack;

use crate::properties::{comparison, widened};
use crate::restriction::unwidened;

/// Takes the conjuncts out of ON.
pub(super) fn take_conjuncts(condition: &mut Option<Expr>) -> Vec<Expr> {
    condition.take().map(Expr::conjuncts).unwrap_or_default()
}

/// The operands of each `=` in a conjunction, in both orders.
pub(super) fn equalities(condition: &Expr) -> impl Iterator<Item = (&Expr, &Expr)> {
    let operands = condition
        .tests()
        .iter()
        .filter_map(|part| match comparison(part)? {
            (Comparison::Equal, a, b) => Some([(a, b), (b, a)]),
            _ => None,
        });
    operands.flatten()
}

pub(super) fn not(input: Expr) -> Expr {
    Expr::new(Kind::Not(Box::new(input)), Oid::BOOL)
}

/// The column whose stored values are equal and ordered like the expression.
pub(super) fn column_of(expr: &Expr) -> Option<ColumnId> {
    let expr = unwidened(expr);
    expr.as_var().filter(|_| !has_uneven_padding(expr.ty))
}

/// Whether a copy of an expression has the same value, and runs no plan.
pub(crate) fn is_repeatable(expr: &Expr) -> bool {
    !expr.can_wait() && expr.volatility() != Volatility::Volatile
}

/// Whether an expression has one value throughout a statement.
pub(crate) fn is_fixed(expr: &Expr) -> bool {
    is_repeatable(expr) && !expr.any(&mut |node| matches!(node.kind, Kind::Var(_) | Kind::Operand))
}

pub(crate) fn count_nodes(expr: &Expr) -> usize {
    let mut nodes = 0;
    expr.walk(&mut |_| nodes += 1);
    nodes
}

/// Whether an expression may succeed for some rows and fail for others. If not, it can be evaluated
/// for rows that the query never asks about.
pub(crate) fn can_fail(expr: &Expr) -> bool {
    let is_total = match &expr.kind {
        Kind::Var(_) | Kind::And(_) | Kind::Or(_) | Kind::Not(_) | Kind::IsNull(_) | Kind::Is(..) => true,
        Kind::Case(..) | Kind::Coalesce(_) => true,
        Kind::Cast { input, .. } => {
            let is_integer = matches!(input.ty.oid, Oid::INT2 | Oid::INT4 | Oid::INT8);
            let is_wider = matches!(expr.ty.oid, Oid::NUMERIC | Oid::FLOAT8) && expr.ty.modifier < 0;
            widened(expr).is_some() || (is_integer && is_wider)
        }
        Kind::Call { function, args } => is_total_call(function, args),
        Kind::Quantified { function, .. } => is_total_comparison(function),
        _ => false,
    };
    if !is_total {
        return !is_fixed(expr);
    }
    let mut found = false;
    expr.for_each_child(&mut |child| found = found || with_stack(|| can_fail(child)));
    found
}

/// Records and arrays may hold values that cannot be compared.
pub(crate) fn is_total_comparison(function: &Descriptor) -> bool {
    function.comparison.is_some() && !matches!(function.args, [Oid::RECORD | Oid::ANYARRAY, _])
}

fn is_total_call(function: &Descriptor, args: &[Expr]) -> bool {
    match (function.name, function.args, args) {
        // The limit of 131,072 digits is out of reach for sums and products of real data.
        ("+" | "-" | "*", [Oid::NUMERIC, Oid::NUMERIC], _) | ("lower" | "upper", [Oid::TEXT], _) => true,
        ("~~" | "!~~" | "~~*" | "!~~*", _, [_, pattern]) => {
            matches!(&pattern.kind, Kind::Const(text) if text.as_text().is_some_and(|text| !text.ends_with('\\')))
        }
        _ => is_total_comparison(function),
    }
}

/// Whether one of the expressions of a plan [`can_fail`].
pub(super) fn can_plan_fail(plan: &Plan) -> bool {
    let mut found = false;
    plan.visit(&mut |plan| plan.exprs(&mut |expr| found = found || can_fail(expr)));
    found
}
