//! The order in which the conjuncts of a condition are evaluated.
//!
//! PostgreSQL runs the cheap ones first, and those of equal cost as they were written. Queries rely
//! on that: in `value::int > 5 AND kind = 'size'`, the cast sees only sizes. So the costs here are
//! PostgreSQL's, in calls of a built-in operator.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_types::types::Category;
use meridian_sql_types::{Datum, Oid};

use crate::guards::take_late;
use crate::properties::is_volatile;
use crate::rewrite::conditions::can_fail;

/// A subquery that runs for each row.
const CORRELATED_COST: f32 = 1_000.0;

/// The length of an array that is not written out.
const ASSUMED_ELEMENTS: usize = 10;

/// A condition overtakes at most so many others, which bounds the work of sorting.
const MAX_MOVES: usize = 64;

/// Sorts conditions that are not lowered yet. Those that cannot fail come first whatever they cost,
/// because they can only spare the others an error. Volatile ones come last, with those that
/// they [guard](crate::guards).
pub(super) fn sort(conditions: &mut Vec<Expr>) {
    sort_preferring(conditions, |_| ());
}

/// The same, but the lower rank comes first where the costs do not decide.
pub(super) fn sort_preferring<R: Ord>(conditions: &mut Vec<Expr>, rank: impl Fn(&Expr) -> R) {
    let mut late = take_late(conditions, |_, _| true);
    conditions.sort_by_key(|condition| (can_fail(condition), rank(condition)));
    sort_by_cost(conditions);
    sort_by_cost(&mut late);
    conditions.append(&mut late);
}

fn sort_by_cost(conditions: &mut [Expr]) {
    // An insertion sort, because `overtakes` is no total order.
    for last in 1..conditions.len() {
        for at in (0..last).rev().take(MAX_MOVES) {
            match conditions.get_mut(at..) {
                Some([earlier, later, ..]) if overtakes(later, earlier) => std::mem::swap(earlier, later),
                _ => break,
            }
        }
    }
}

/// Unlike in PostgreSQL, a guard stays ahead of a cast or a division even if it costs more.
fn overtakes(later: &Expr, earlier: &Expr) -> bool {
    can_fail(later)
        && can_fail(earlier)
        && cost(later) < cost(earlier)
        && (!needs_guard(later) || needs_guard(earlier) || is_volatile(earlier))
}

/// Whether a condition parses a value of the row, or divides by one.
fn needs_guard(condition: &Expr) -> bool {
    condition.any(&mut |node| match &node.kind {
        Kind::Cast { input, .. } => {
            let is_parsed = is_string(input.ty.oid) || input.ty.oid == Oid::JSONB;
            is_parsed && !is_string(node.ty.oid) && can_fail(node)
        }
        Kind::Call { function, args } if matches!(function.name, "/" | "%") => args
            .last()
            .is_some_and(|divisor| !matches!(divisor.kind, Kind::Const(_))),
        _ => false,
    })
}

fn is_string(ty: Oid) -> bool {
    ty.category() == Category::String
}

pub(crate) fn cost(expr: &Expr) -> f32 {
    let mut total = 0.0;
    expr.walk(&mut |node| total += own_cost(node));
    total
}

fn own_cost(node: &Expr) -> f32 {
    match &node.kind {
        Kind::Call { .. } | Kind::VariadicCall { .. } | Kind::IsDistinct(..) | Kind::Extreme(..) => 1.0,
        Kind::Routine { callee, .. } => callee.routine.cost,
        Kind::Cast { input, .. } => cast_cost(input.ty.oid, node.ty.oid) + f32::from(node.ty.modifier >= 0),
        Kind::ToEnum(_) => 2.0,
        Kind::Quantified { array, .. } => search_cost(array),
        Kind::Subquery(subquery) if !subquery.query.plan.free_columns().is_empty() => CORRELATED_COST,
        _ => 0.0,
    }
}

fn cast_cost(from: Oid, to: Oid) -> f32 {
    let is_integer = |ty: Oid| matches!(ty, Oid::INT2 | Oid::INT4 | Oid::INT8);
    if is_string(from) != is_string(to) {
        // The output function of one type, and the input function of the other.
        2.0
    } else if from == to || is_string(from) || is_integer(from) && matches!(to, Oid::INT8) {
        // PostgreSQL has operators for such mixed types.
        0.0
    } else {
        1.0
    }
}

/// ANY and ALL are expected to stop halfway. From nine constants on, PostgreSQL hashes them.
fn search_cost(array: &Expr) -> f32 {
    let elements = match &array.kind {
        Kind::Const(Datum::Array(list)) if list.values.len() >= 9 => return 2.0,
        Kind::Const(Datum::Array(list)) => list.values.len(),
        Kind::Array(values) => values.len(),
        _ => ASSUMED_ELEMENTS,
    };
    elements as f32 / 2.0
}
