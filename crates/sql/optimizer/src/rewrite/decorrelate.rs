//! Decorrelation: turns subqueries into joins, which can be reordered, hashed and looked up in
//! batches.
//!
//! A subquery becomes a join only if an equality connects it to the enclosing query, and nothing
//! else in it refers to that query. Within a plan that runs repeatedly, subqueries stay: their hash
//! tables last from one run to the next, and that of a join does not.

mod scalar;
mod semi;

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnSet, Join, JoinKind, Plan, free_columns};
use meridian_sql_types::stack::with_stack;

use super::Rewriter;
use super::conditions::{can_plan_fail, equalities, take_conjuncts};
use super::outer_joins::turn_left;
use crate::properties::{has_effects, has_subquery, is_volatile};

pub(super) fn subqueries(plan: &mut Plan, rewriter: &Rewriter<'_>) {
    rewriter.decorrelate(plan, true);
}

impl Rewriter<'_> {
    /// Goes from the top down, since a subquery that has become a join no longer runs repeatedly.
    fn decorrelate(&self, plan: &mut Plan, runs_once: bool) {
        if runs_once {
            self.join_subqueries(plan);
        }
        plan.subqueries_mut(&mut |subquery| {
            let is_correlated = !subquery.query.plan.free_columns().is_empty();
            self.decorrelate(&mut subquery.query.plan, !is_correlated);
        });
        let repeats_second = match plan {
            Plan::Join(join) => !join.right.free_columns().is_empty(),
            _ => matches!(plan, Plan::Recursive(_)),
        };
        let mut runs_once = runs_once;
        plan.for_each_input_mut(&mut |input| {
            self.decorrelate(input, runs_once);
            runs_once &= !repeats_second;
        });
    }

    fn join_subqueries(&self, plan: &mut Plan) {
        while flatten_join(plan) {}
        match plan {
            Plan::Filter(input, condition) if has_subquery(condition) => {
                let mut conditions = condition.take().conjuncts();
                self.add_semi_joins(input, &mut conditions);
                self.add_grouped_joins(input, &mut conditions);
                *condition = Expr::and(conditions);
            }
            Plan::Project(input, columns) => {
                self.add_grouped_joins(input, columns.iter_mut().map(|(_, expr)| expr));
            }
            _ => {}
        }
    }
}

/// Removes LATERAL from a join, and moves the subqueries of ON into filters. Returns whether
/// another operator has taken its place.
fn flatten_join(plan: &mut Plan) -> bool {
    let Plan::Join(join) = plan else { return false };
    turn_left(join);
    let outer = join.right.free_columns();
    if !outer.is_empty() && !has_effects(&join.right) && !join.condition.iter().any(is_volatile) {
        if let Some(flat) = lift_lateral_columns(join, &outer) {
            *plan = flat;
            return true;
        }
        unnest_lateral(join, &outer);
    }
    if join.kind == JoinKind::Full || !join.condition.iter().any(has_subquery) {
        return false;
    }
    let mut on = take_conjuncts(&mut join.condition);
    let mut without = |excluded: ColumnSet| {
        let can_move = |condition: &mut Expr| {
            semi::is_candidate(condition)
                && !is_volatile(condition)
                && free_columns(condition).is_disjoint(&excluded)
        };
        Expr::all(on.extract_if(.., can_move).collect())
    };
    let mut above = None;
    if join.kind == JoinKind::Inner {
        above = without(ColumnSet::new());
    } else {
        join.right = join.right.take().filter(without(join.left.columns()));
    }
    if join.kind == JoinKind::Semi {
        join.left = join.left.take().filter(without(join.right.columns()));
    }
    join.condition = Expr::all(on);
    let is_replaced = above.is_some();
    *plan = plan.take().filter(above);
    is_replaced
}

fn unnest_lateral(join: &mut Join, outer: &ColumnSet) {
    let Some(mut right) = Uncorrelated::of(join.right.clone(), outer) else {
        return;
    };
    // Below an outer join, the select list would be computed for rows that match nothing.
    if right.keys(outer).is_empty() || join.kind != JoinKind::Inner && can_plan_fail(&right.plan) {
        return;
    }
    right.conditions.extend(take_conjuncts(&mut join.condition));
    (join.right, join.condition) = (right.plan, Expr::all(right.conditions));
}

/// Computes the select list of a lateral subquery above the join, if it uses the left input.
fn lift_lateral_columns(join: &mut Join, outer: &ColumnSet) -> Option<Plan> {
    let Plan::Project(input, columns) = &mut join.right else {
        return None;
    };
    let is_one_row = **input == Plan::one_row();
    let always_matches = is_one_row && join.condition.iter().all(|on| *on == Expr::boolean(true));
    let uses_left = columns
        .iter()
        .any(|(_, expr)| !free_columns(expr).is_disjoint(outer));
    if !uses_left || !(join.kind == JoinKind::Inner || (join.kind == JoinKind::Left && always_matches)) {
        return None;
    }
    let rows = match is_one_row {
        true => join.left.take(),
        false => join.left.take().join(JoinKind::Inner, input.take(), None),
    };
    Some(
        rows.project(std::mem::take(columns))
            .filter(join.condition.take()),
    )
}

/// The plan of a subquery without its correlated predicates.
struct Uncorrelated {
    plan: Plan,
    conditions: Vec<Expr>,
}

impl Uncorrelated {
    /// `outer`: the free columns of the plan. `None`: it needs them for more than filters.
    fn of(mut plan: Plan, outer: &ColumnSet) -> Option<Self> {
        let mut conditions = Vec::new();
        if !outer.is_empty() {
            pull_up(&mut plan, outer, &mut conditions);
            if !plan.free_columns().is_empty() || hides_tables(&plan) {
                return None;
            }
        }
        Some(Self { plan, conditions })
    }

    /// The expressions over its rows that the conditions equate with these outer columns.
    fn keys(&self, outer: &ColumnSet) -> Vec<&Expr> {
        let own = self.plan.columns();
        let pairs = self.conditions.iter().flat_map(equalities);
        let keys = pairs.filter(|(key, value)| is_over(key, &own) && is_over(value, outer));
        keys.map(|(key, _)| key).collect()
    }
}

/// Whether an expression uses some of these columns, and no others.
fn is_over(expr: &Expr, columns: &ColumnSet) -> bool {
    let used = free_columns(expr);
    !used.is_empty() && used.is_subset(columns)
}

/// Pulls up the predicates on outer columns that could as well be applied to the plan's result.
fn pull_up(plan: &mut Plan, outer: &ColumnSet, pulled: &mut Vec<Expr>) {
    let split = |mut conditions: Vec<Expr>, pulled: &mut Vec<Expr>| {
        pulled.extend(conditions.extract_if(.., |condition| !free_columns(condition).is_disjoint(outer)));
        Expr::all(conditions)
    };
    with_stack(|| match plan {
        Plan::Filter(input, condition) => {
            pull_up(input, outer, pulled);
            *plan = input.take().filter(split(condition.take().conjuncts(), pulled));
        }
        Plan::Project(input, _) => pull_up(input, outer, pulled),
        Plan::Join(join) if join.kind == JoinKind::Inner => {
            pull_up(&mut join.left, outer, pulled);
            pull_up(&mut join.right, outer, pulled);
            join.condition = split(take_conjuncts(&mut join.condition), pulled);
        }
        Plan::Join(join) if join.kind == JoinKind::Left => pull_up(&mut join.left, outer, pulled),
        _ => {}
    });
}

/// Whether a plan has operators that a correlated condition passes more surely than a join.
fn hides_tables(plan: &Plan) -> bool {
    let mut found = matches!(
        plan,
        Plan::Set(_)
            | Plan::Aggregate(_)
            | Plan::Distinct(..)
            | Plan::Window(..)
            | Plan::Barrier(_)
            | Plan::Sort(..)
    );
    plan.for_each_input(&mut |input| found = found || hides_tables(input));
    found
}
