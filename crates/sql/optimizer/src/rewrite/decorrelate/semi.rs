//! EXISTS and IN become semi joins; NOT EXISTS, and NOT IN without NULLs, become anti joins.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnSet, JoinKind, Plan, Relation, Subquery, SubqueryKind, free_columns};

use super::Uncorrelated;
use crate::properties::{comparison, has_effects, has_subquery, is_volatile};
use crate::rewrite::Rewriter;
use crate::rewrite::conditions::{can_fail, can_plan_fail, column_of};
use crate::rewrite::nulls::{add_rejected, is_never_null, not_null_columns};

/// Further subqueries of one filter stay. Each join makes the plan deeper.
const MAX_JOINS: usize = 64;

/// The rows that a filter reads.
struct Outer {
    columns: ColumnSet,
    /// Among the rows that pass.
    not_null: ColumnSet,
}

pub(super) fn is_candidate(condition: &Expr) -> bool {
    candidate(condition).is_some()
}

fn candidate(condition: &Expr) -> Option<(&Subquery, JoinKind)> {
    let (tested, kind) = match &condition.kind {
        Kind::Not(input) => (&**input, JoinKind::Anti),
        _ => (condition, JoinKind::Semi),
    };
    let Kind::Subquery(subquery) = &tested.kind else {
        return None;
    };
    matches!(subquery.kind, SubqueryKind::Exists | SubqueryKind::Any(_)).then_some((subquery, kind))
}

impl Rewriter<'_> {
    /// Replaces conditions of a filter by joins with its input.
    pub(super) fn add_semi_joins(&self, input: &mut Plan, conditions: &mut Vec<Expr>) {
        if !conditions.iter().any(is_candidate) {
            return;
        }
        let mut outer = Outer {
            columns: input.columns(),
            not_null: not_null_columns(input),
        };
        for condition in conditions.iter() {
            add_rejected(condition, &mut outer.not_null);
        }
        let (mut joins, mut is_guarded) = (0, false);
        conditions.retain(|condition| {
            // A join would run before an earlier subquery that stays, and that may be its guard.
            let is_safe = |subquery: &Subquery| !(is_guarded && subquery.kind.test().is_some_and(can_fail));
            let found = candidate(condition).filter(|(subquery, _)| joins < MAX_JOINS && is_safe(subquery));
            let joined =
                found.and_then(|(subquery, kind)| Some((right_input(subquery, kind, &outer)?, kind)));
            let Some((mut right, kind)) = joined else {
                is_guarded |= has_subquery(condition);
                return true;
            };
            // The binder may have copied the subquery with its ids.
            self.renumber(&mut right.plan, &mut right.conditions);
            *input = input.take().join(kind, right.plan, Expr::all(right.conditions));
            joins += 1;
            false
        });
        conditions.iter_mut().for_each(search_for_value);
    }
}

fn right_input(subquery: &Subquery, kind: JoinKind, outer: &Outer) -> Option<Uncorrelated> {
    let test = subquery.kind.test();
    let plan = match test {
        Some(_) => values_only(subquery.query.clone()),
        None => existence_only(subquery.query.plan.clone()),
    };
    let free = plan.free_columns();
    let is_correlated = !free.is_empty();
    if test.is_some_and(is_volatile) || (is_correlated && has_effects(&plan)) {
        return None;
    }
    if kind == JoinKind::Anti && test.is_some_and(|test| !is_two_valued(test, &plan, outer)) {
        return None;
    }
    let mut right = Uncorrelated::of(plan, &free)?;
    // PostgreSQL runs a correlated IN for each row, so other rows of its tables cannot fail.
    if is_correlated && test.is_some_and(|test| can_fail_for_other_rows(&right, test)) {
        return None;
    }
    right
        .conditions
        .extend(test.into_iter().flat_map(Expr::tests).cloned());
    (!right.keys(&outer.columns).is_empty()).then_some(right)
}

fn can_fail_for_other_rows(right: &Uncorrelated, test: &Expr) -> bool {
    can_plan_fail(&right.plan) || right.conditions.iter().chain([test]).any(can_fail)
}

/// Whether the test of IN is never NULL. Only then does NOT IN mean that no row matches.
fn is_two_valued(test: &Expr, plan: &Plan, outer: &Outer) -> bool {
    let not_null = &not_null_columns(plan) | &outer.not_null;
    test.tests().iter().all(|part| {
        comparison(part).is_some_and(|(_, a, b)| is_never_null(a, &not_null) && is_never_null(b, &not_null))
    })
}

/// Removes the operators at the top that do not decide whether there is a row.
fn existence_only(mut plan: Plan) -> Plan {
    let is_positive = |count: &Expr| matches!(&count.kind, Kind::Const(count) if count.is_null() || count.as_int() > Some(0));
    loop {
        plan = match plan {
            Plan::Project(input, _) | Plan::Sort(input, _) | Plan::Distinct(input, _) => *input,
            Plan::Limit(input, limit) if limit.offset.is_none() && limit.count.iter().all(is_positive) => {
                *input
            }
            plan => return plan,
        };
    }
}

/// Removes the operators at the top that only order or deduplicate the result.
fn values_only(query: Relation) -> Plan {
    let Relation { mut plan, columns } = query;
    let keeps_values = |keys: &[Expr]| {
        columns
            .iter()
            .all(|id| keys.iter().any(|key| column_of(key) == Some(*id)))
    };
    loop {
        plan = match plan {
            Plan::Sort(input, _) => *input,
            Plan::Distinct(input, keys) if keeps_values(&keys) => *input,
            plan => return plan,
        };
    }
}

/// Turns `$1 IN (SELECT a …)` into `EXISTS (… WHERE a = $1)`, which an index can serve.
fn search_for_value(condition: &mut Expr) {
    if !free_columns(condition).is_empty() {
        return;
    }
    if let Kind::Subquery(subquery) = &mut condition.kind
        && let SubqueryKind::Any(test) = &mut subquery.kind
        && !has_subquery(test)
        && !can_fail(test)
        && !has_effects(&subquery.query.plan)
    {
        subquery.query.plan = subquery.query.plan.take().filter(Some(test.take()));
        subquery.query.columns.clear();
        subquery.kind = SubqueryKind::Exists;
    }
}
