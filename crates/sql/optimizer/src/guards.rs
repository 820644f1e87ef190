//! Volatile conditions that guard others against errors.
//!
//! A volatile condition runs last and above all joins, so that it has effects only for the rows
//! that pass the others. But in `is_valid(v) AND parse(v) > 5`, PostgreSQL runs it first, at the
//! scan of its table. Where a condition could fail otherwise, that order is kept.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::logical::{ColumnSet, Join, JoinKind, Plan, free_columns};
use meridian_sql_types::stack::with_stack;

use crate::lower::condition_order::cost;
use crate::properties::{comparison, conjuncts_of, contains, is_volatile};
use crate::rewrite::conditions::can_fail;
use crate::rewrite::lateral::is_anchor;

/// Only so many volatile conditions of a conjunction guard others, which bounds the work.
const MAX_GUARDS: usize = 64;

/// A condition with its position in the conjunction.
type Conjunct<'a> = (usize, &'a Expr);

fn candidates(conditions: &[Expr]) -> impl Iterator<Item = Conjunct<'_>> {
    let all = conditions.iter().enumerate();
    all.filter(|(_, condition)| is_volatile(condition) && !is_anchor(condition))
        .take(MAX_GUARDS)
}

/// Whether a condition can fail for the values of its row, unlike `id = current_id()`.
fn can_fail_for_row(condition: &Expr) -> bool {
    let fails = |expr: &Expr| can_fail(expr) && !free_columns(expr).is_empty();
    match comparison(condition) {
        Some((_, left, right)) => fails(left) || fails(right),
        None => fails(condition),
    }
}

/// Whether a volatile condition has to precede another one of the same filter. A built-in function
/// such as `pg_try_advisory_lock` is no guard for what was written before it.
fn guards((guard_at, guard): Conjunct<'_>, (at, condition): Conjunct<'_>) -> bool {
    let is_first = if guard_at < at {
        cost(guard) <= cost(condition)
    } else {
        guard.any(&mut |node| matches!(node.kind, Kind::Routine { .. })) && cost(guard) < cost(condition)
    };
    is_first && !is_volatile(condition) && can_fail_for_row(condition)
}

/// Takes the volatile conditions, and those that they guard as far as `may_wait` allows it for a
/// guard and a condition.
pub(crate) fn take_late(conditions: &mut Vec<Expr>, may_wait: impl Fn(&Expr, &Expr) -> bool) -> Vec<Expr> {
    if !conditions.iter().any(is_volatile) {
        return Vec::new();
    }
    let volatile: Vec<_> = candidates(conditions).collect();
    let is_late = |own: Conjunct<'_>| {
        is_volatile(own.1)
            || volatile
                .iter()
                .any(|guard| guards(*guard, own) && may_wait(guard.1, own.1))
    };
    let late: Vec<bool> = conditions.iter().enumerate().map(is_late).collect();
    let mut late = late.into_iter();
    conditions.extract_if(.., |_| late.next() == Some(true)).collect()
}

/// Takes the conditions of a filter that must not be pushed into its input.
pub(crate) fn take_unpushable(input: &mut Plan, conditions: &mut Vec<Expr>) -> Vec<Expr> {
    if let Plan::Join(join) = input {
        let sides = filtered_sides(join.kind);
        move_to_tables(join, sides, conditions, &[]);
    }
    let late = take_late(conditions, |guard, condition| {
        // Without its keys, a join would pair all rows.
        let may_be_key = matches!(comparison(condition), Some((Comparison::Equal, left, right))
            if !free_columns(left).is_empty() && !free_columns(right).is_empty());
        let is_unrelated = free_columns(guard).is_disjoint(&free_columns(condition));
        !(may_be_key && contains(input, &|plan| matches!(plan, Plan::Join(_)))
            || is_unrelated && matches!(input, Plan::Join(_)))
    });
    if matches!(input, Plan::Scan(..)) && !late.iter().all(is_volatile) {
        // Only the filter next to a scan can use its indexes.
        return conditions.drain(..).chain(late).collect();
    }
    late
}

/// Whether a condition above a join can filter its left input instead, and its right one.
fn filtered_sides(kind: JoinKind) -> [bool; 2] {
    [
        !matches!(kind, JoinKind::Right | JoinKind::Full),
        matches!(kind, JoinKind::Inner | JoinKind::Right),
    ]
}

/// Moves each volatile condition on one table of a join to that table, if it guards anything.
/// `sides`: whether the conditions can filter the left input, and the right one. `later`: those
/// that come from above the join.
pub(crate) fn move_to_tables(join: &mut Join, sides: [bool; 2], conditions: &mut Vec<Expr>, later: &[Expr]) {
    let mut moved = Vec::new();
    for (at, guard) in candidates(conditions) {
        let own = free_columns(guard);
        let is_related = |condition: &Expr| {
            !is_volatile(condition)
                && can_fail_for_row(condition)
                && !free_columns(condition).is_disjoint(&own)
        };
        let mut guards_join = false;
        let mut on_join =
            |join: &Join| guards_join |= conjuncts_of(join.condition.as_ref()).into_iter().any(is_related);
        let Some(table) = source_of(join, sides, &own, &mut on_join) else {
            continue;
        };
        let columns = table.columns();
        let is_guarded = |other: Conjunct<'_>| {
            if free_columns(other.1).is_subset(&columns) {
                guards((at, guard), other)
            } else {
                is_related(other.1)
            }
        };
        if guards_join || conditions.iter().chain(later).enumerate().any(is_guarded) {
            *table = table.take().filter(Some(guard.clone()));
            moved.push(at);
        }
    }
    for at in moved.into_iter().rev() {
        conditions.remove(at);
    }
}

/// The one input of a tree of joins that has any of these columns, if it may be filtered. Visits
/// the joins on the way there.
fn source_of<'p>(
    join: &'p mut Join,
    sides: [bool; 2],
    columns: &ColumnSet,
    visit: &mut dyn FnMut(&Join),
) -> Option<&'p mut Plan> {
    visit(join);
    let is_used = [&join.left, &join.right].map(|side| !side.columns().is_disjoint(columns));
    let input = match (is_used, sides) {
        ([true, false], [true, _]) => &mut join.left,
        ([false, true], [_, true]) => &mut join.right,
        _ => return None,
    };
    match input {
        Plan::Join(inner) => {
            let sides = filtered_sides(inner.kind);
            with_stack(move || source_of(inner, sides, columns, visit))
        }
        _ => Some(input),
    }
}
