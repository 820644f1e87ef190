//! Predicate pushdown: moves each condition as close to its tables as it can get.
//!
//! Conditions keep their order, inner ones first, so that one can guard the next against an error.
//! Volatile ones stay where they were written, unless they are [`guards`].

use meridian_sql_ir::collated::is_marked;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{
    ColumnId, ColumnSet, Join, JoinKind, Plan, Set, free_columns, visit_deep_mut,
};
use meridian_sql_types::Datum;
use meridian_sql_types::stack::with_stack;

use crate::leakproof::is_leakproof;
use crate::properties::{definition, has_subquery, is_volatile};
use crate::prune::substituted_by;
use crate::rewrite::conditions::{count_nodes, is_repeatable};
use crate::rewrite::nulls::rejected;
use crate::{guards, pullup};

/// A predicate with more nodes inlines only the definitions that make it no larger.
const MAX_GROWING_NODES: usize = 256;
/// A larger definition is not inlined into predicates.
const MAX_INLINED_NODES: usize = 32;

/// `inlines`: whether predicates are also pushed below computed columns, by inlining their
/// definitions.
pub(crate) fn predicates(plan: &mut Plan, inlines: bool) {
    push(plan, Vec::new(), inlines);
}

/// Pushes predicates, none of which is volatile, down into a plan.
fn push(plan: &mut Plan, conditions: Vec<Expr>, inlines: bool) {
    plan.subqueries_mut(&mut |subquery| predicates(&mut subquery.query.plan, inlines));
    let remaining = with_stack(|| push_below(plan, conditions, inlines));
    add_filter(plan, remaining);
}

fn add_filter(plan: &mut Plan, conditions: Vec<Expr>) {
    if conditions.is_empty() {
        return;
    }
    *plan = match plan.take() {
        Plan::Project(input, columns) => {
            let needed = conditions.iter().flat_map(free_columns).collect();
            let (below, above) = pullup::split(columns, &needed);
            input.project(below).filter(Expr::all(conditions)).project(above)
        }
        other => other.filter(Expr::all(conditions)),
    };
}

/// Returns the predicates that must stay above the operator.
fn push_below(plan: &mut Plan, mut conditions: Vec<Expr>, inlines: bool) -> Vec<Expr> {
    let passing = match plan {
        Plan::Filter(input, condition) => {
            let mut all = conjuncts(Some(condition.take()));
            all.append(&mut conditions);
            let staying = guards::take_unpushable(input, &mut all);
            push(input, all, inlines);
            *plan = input.take();
            return staying;
        }
        Plan::Join(join) => return push_join(join, conditions, inlines),
        Plan::Set(set) => return push_set(set, conditions, inlines),
        Plan::With(cte, body) => {
            predicates(&mut cte.query.plan, inlines);
            push(body, conditions, inlines);
            return Vec::new();
        }
        Plan::Project(_, columns) => {
            through_definitions(&mut conditions, columns, &ColumnSet::new(), inlines)
        }
        // Other grouping sets null their keys, or have a row even for an empty input.
        Plan::Aggregate(aggregate)
            if !aggregate.keys.is_empty()
                && aggregate
                    .sets
                    .iter()
                    .all(|set| (0..aggregate.keys.len()).all(|key| set.contains(&key))) =>
        {
            let results = aggregate
                .aggregates
                .iter()
                .map(|(id, _)| *id)
                .chain(aggregate.groupings.iter().map(|(id, _)| *id))
                // Under a nondeterministic collation, a condition can tell a group's rows apart.
                .chain(
                    aggregate
                        .keys
                        .iter()
                        .filter(|(_, key)| is_marked(key))
                        .map(|(id, _)| *id),
                );
            let subqueries = extract(&mut conditions, &has_correlated_subquery);
            let passing = through_definitions(&mut conditions, &aggregate.keys, &results.collect(), inlines);
            conditions.extend(subqueries);
            passing
        }
        Plan::ProjectSet(_, calls) => {
            let results = calls.iter().flat_map(|call| &call.columns).copied().collect();
            through_definitions(&mut conditions, &[], &results, inlines)
        }
        Plan::Distinct(..) | Plan::Window(..) if !conditions.is_empty() => {
            let varying = varying_columns(plan);
            extract(&mut conditions, &|condition| {
                !has_subquery(condition) && free_columns(condition).is_disjoint(&varying)
            })
        }
        // A condition without its columns stays, to guard the values that are computed for it.
        Plan::Barrier(input) if !conditions.is_empty() => {
            let columns = input.columns();
            extract(&mut conditions, &|condition| {
                is_leakproof(condition) && !free_columns(condition).is_disjoint(&columns)
            })
        }
        // As in PostgreSQL, rows that the enclosing query leaves out are not locked, unless they
        // count against a LIMIT.
        Plan::Lock(input, _) if matches!(**input, Plan::Limit(..)) => Vec::new(),
        Plan::Lock(..) | Plan::Sort(..) => std::mem::take(&mut conditions),
        _ => Vec::new(),
    };
    // A copy of a view's own expression could fail for a row that the view hides, and show it.
    let inlines = inlines && !matches!(plan, Plan::Barrier(_));
    let mut passing = Some(passing);
    plan.for_each_input_mut(&mut |input| push(input, passing.take().unwrap_or_default(), inlines));
    conditions
}

fn conjuncts(condition: Option<Expr>) -> Vec<Expr> {
    let mut all = condition.map(Expr::conjuncts).unwrap_or_default();
    all.retain(|condition| !matches!(condition.kind, Kind::Const(Datum::Bool(true))));
    all
}

fn extract(conditions: &mut Vec<Expr>, test: &dyn Fn(&Expr) -> bool) -> Vec<Expr> {
    conditions.extract_if(.., |condition| test(condition)).collect()
}

/// Takes the conditions that can be written over the input of an operator that computes `columns`
/// and `opaque`.
fn through_definitions(
    conditions: &mut Vec<Expr>,
    columns: &[(ColumnId, Expr)],
    opaque: &ColumnSet,
    inlines: bool,
) -> Vec<Expr> {
    let is_small = |value: &Expr| is_repeatable(value) && count_nodes(value) <= MAX_INLINED_NODES;
    let mut passing = extract(conditions, &|condition| {
        let may_grow = || inlines && !has_subquery(condition) && count_nodes(condition) <= MAX_GROWING_NODES;
        let can_copy = |value: &Expr| is_trivial(value) || (is_small(value) && may_grow());
        let can_pass = |id: &ColumnId| !opaque.contains(id) && definition(columns, *id).is_none_or(can_copy);
        free_columns(condition).iter().all(can_pass)
    });
    for condition in &mut passing {
        visit_deep_mut(condition, &mut |node| {
            if let Some(value) = substituted_by(columns, node) {
                *node = value;
            }
        });
    }
    passing
}

/// Whether an expression costs nothing to repeat, and cannot fail.
fn is_trivial(expr: &Expr) -> bool {
    let expr = crate::properties::widened(expr).unwrap_or(expr);
    matches!(expr.kind, Kind::Var(_) | Kind::Const(_) | Kind::Param(_))
}

/// The columns that can differ within a group of DISTINCT or a partition of a window.
fn varying_columns(plan: &Plan) -> ColumnSet {
    let is_key = |keys: &[Expr], id: ColumnId| keys.iter().any(|key| key.as_var() == Some(id));
    let mut columns = plan.columns();
    columns.retain(|id| match plan {
        Plan::Distinct(_, keys) => !is_key(keys, *id),
        Plan::Window(_, calls) => !calls.iter().all(|(_, call)| is_key(&call.partition, *id)),
        _ => true,
    });
    columns
}

fn push_set(set: &mut Set, mut conditions: Vec<Expr>, inlines: bool) -> Vec<Expr> {
    // A copy of a subquery would run once more.
    let mut remaining = extract(&mut conditions, &has_subquery);
    // Under a nondeterministic collation, a condition can tell equal rows apart.
    if set.collated.iter().any(|parts| !parts.is_empty()) {
        remaining.append(&mut conditions);
    }
    for input in &mut set.inputs {
        let mut copies = conditions.clone();
        for copy in &mut copies {
            copy.transform(&mut |node| {
                if let Kind::Var(id) = &mut node.kind
                    && let Some((_, source)) = set
                        .columns
                        .iter()
                        .zip(&input.columns)
                        .find(|(result, _)| *result == id)
                {
                    *id = *source;
                }
            });
        }
        push(&mut input.plan, copies, inlines);
    }
    remaining
}

fn push_join(join: &mut Join, conditions: Vec<Expr>, inlines: bool) -> Vec<Expr> {
    use JoinKind::{Anti, Full, Inner, Left, Right};
    let (left, right) = (join.left.columns(), join.right.columns());
    // An outer join need not add null-extended rows that a predicate above it rejects.
    let is_rejected = |side: &ColumnSet| conditions.iter().any(|condition| rejects_nulls(condition, side));
    let keeps_left = join.kind == Anti || (matches!(join.kind, Left | Full) && !is_rejected(&right));
    let keeps_right = matches!(join.kind, Right | Full) && !is_rejected(&left);
    join.kind = match (keeps_left, keeps_right) {
        _ if !join.kind.returns_right() => join.kind,
        (false, false) => Inner,
        (true, false) => Left,
        (false, true) => Right,
        (true, true) => Full,
    };
    let mut own = conjuncts(join.condition.take());
    guards::move_to_tables(join, [!keeps_left, !keeps_right], &mut own, &conditions);
    let own = own.into_iter().map(|condition| (condition, true));
    let (mut to_left, mut to_right, mut on, mut above) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    for (condition, is_own) in own.chain(conditions.into_iter().map(|condition| (condition, false))) {
        // ON must not remove rows that the join keeps, and WHERE must see the NULLs that it adds.
        let (may_left, may_right) = if is_own {
            (!keeps_left, !keeps_right)
        } else {
            (!keeps_right, !keeps_left)
        };
        let columns = free_columns(&condition);
        let is_cheap = !has_correlated_subquery(&condition);
        let target = match (!columns.is_disjoint(&left), !columns.is_disjoint(&right)) {
            _ if is_volatile(&condition) => &mut on,
            (_, false) if may_left && is_cheap => &mut to_left,
            (false, _) if may_right && is_cheap => &mut to_right,
            (true, true) if join.kind == Inner => &mut on,
            _ if is_own && join.kind != Inner => &mut on,
            _ => &mut above,
        };
        target.push(condition);
    }
    join.condition = Expr::all(on);
    push(&mut join.left, to_left, inlines);
    push(&mut join.right, to_right, inlines);
    above
}

/// Such a condition runs a plan for each row, so it waits until the joins have removed theirs.
fn has_correlated_subquery(condition: &Expr) -> bool {
    condition.any(&mut |node| matches!(&node.kind, Kind::Subquery(subquery) if !subquery.query.plan.free_columns().is_empty()))
}

/// Whether a predicate is null-rejecting: it cannot be true if all of these columns are NULL.
fn rejects_nulls(condition: &Expr, columns: &ColumnSet) -> bool {
    with_stack(|| match &condition.kind {
        Kind::And(operands) => operands.iter().any(|operand| rejects_nulls(operand, columns)),
        Kind::Or(operands) => operands.iter().all(|operand| rejects_nulls(operand, columns)),
        _ => !rejected(condition).is_disjoint(columns),
    })
}
