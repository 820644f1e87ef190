//! Removes what unique keys and NOT NULL make unnecessary, after predicate pushdown.
//!
//! - `IS NOT NULL` on a column that cannot be NULL, and repeated conditions.
//! - DISTINCT, and GROUP BY without aggregates, over rows that are distinct anyway.
//! - A semi join with a unique key becomes an inner join, which can run in either direction.
//! - A left join whose matches are all filtered out becomes an anti join.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, Join, JoinKind, Plan};
use meridian_sql_types::Oid;

use super::conditions::is_repeatable;
use super::nulls::{add_rejected, not_null_columns};
use super::outer_joins::turn_left;
use super::unique::{is_plain_grouping, is_unique_on, matches_once};
use crate::properties::has_effects;

/// Duplicates are sought among so many conditions of a filter.
const MAX_COMPARED: usize = 32;

pub(super) fn remove(plan: &mut Plan) {
    plan.transform(&mut |plan| match plan {
        Plan::Filter(input, condition) if condition.tests().len() > 1 || null_test(condition).is_some() => {
            let mut conditions = without_repetitions(condition.take().conjuncts());
            match &mut **input {
                Plan::Scan(..) => decide_null_tests(input, &mut conditions),
                Plan::Join(join) if join.kind == JoinKind::Left => {
                    let nulls = make_anti_join(join, &mut conditions);
                    **input = input.take().project(nulls);
                }
                _ => {}
            }
            *plan = input.take().filter(Expr::all(conditions));
        }
        Plan::Distinct(input, keys) if keys.iter().all(is_repeatable) && is_unique_on(input, &*keys) => {
            *plan = input.take();
        }
        Plan::Aggregate(aggregate)
            if aggregate.aggregates.is_empty()
                && aggregate.groupings.is_empty()
                && !aggregate.keys.is_empty()
                && is_plain_grouping(aggregate)
                && is_unique_on(&aggregate.input, aggregate.keys.iter().map(|(_, key)| key)) =>
        {
            *plan = aggregate
                .input
                .take()
                .project(std::mem::take(&mut aggregate.keys));
        }
        Plan::Join(join) if join.kind == JoinKind::Semi && matches_once(join) => join.kind = JoinKind::Inner,
        // Pushdown may have made one of a full join.
        Plan::Join(join) => turn_left(join),
        _ => {}
    });
}

fn without_repetitions(conditions: Vec<Expr>) -> Vec<Expr> {
    let mut kept = Vec::with_capacity(conditions.len());
    for condition in conditions {
        if !is_repeatable(&condition) || !kept.iter().take(MAX_COMPARED).any(|known| *known == condition) {
            kept.push(condition);
        }
    }
    kept
}

/// The column of IS NULL or IS NOT NULL, and whether it is the former. A record also passes IS NULL
/// if only its fields are NULL.
fn null_test(condition: &Expr) -> Option<(ColumnId, bool)> {
    let (test, wants_null) = match &condition.kind {
        Kind::Not(test) => (&**test, false),
        _ => (condition, true),
    };
    let Kind::IsNull(value) = &test.kind else {
        return None;
    };
    Some((
        value.as_var().filter(|_| value.ty.oid != Oid::RECORD)?,
        wants_null,
    ))
}

fn decide_null_tests(scan: &Plan, conditions: &mut Vec<Expr>) {
    if !conditions.iter().any(|condition| null_test(condition).is_some()) {
        return;
    }
    let not_null = not_null_columns(scan);
    conditions.retain_mut(|condition| {
        let Some((_, wants_null)) = null_test(condition).filter(|(id, _)| not_null.contains(id)) else {
            return true;
        };
        *condition = Expr::boolean(false);
        wants_null
    });
}

/// Takes the condition that no match passes, if there is one. Then returns the right columns.
fn make_anti_join(join: &mut Join, conditions: &mut Vec<Expr>) -> Vec<(ColumnId, Expr)> {
    let right = join.right.columns();
    let mut not_null = not_null_columns(&join.right);
    if let Some(on) = &join.condition {
        add_rejected(on, &mut not_null);
    }
    let rejects_matches = |condition: &Expr| {
        null_test(condition)
            .is_some_and(|(id, wants_null)| wants_null && right.contains(&id) && not_null.contains(&id))
    };
    if !conditions.iter().any(rejects_matches) || has_effects(&join.right) {
        return Vec::new();
    }
    conditions.retain(|condition| !rejects_matches(condition));
    join.kind = JoinKind::Anti;
    right
        .into_iter()
        .map(|id| (id, Expr::null(Oid::UNKNOWN)))
        .collect()
}
