//! Column pruning (projection pushdown): what nothing uses is not computed, and so cannot fail.
//! Volatile calls stay.

use std::collections::BTreeMap;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{
    ColumnId, ColumnSet, JoinKind, Plan, Relation, Set, SetOperation, SubqueryKind, visit_deep,
};
use meridian_sql_types::Datum;
use meridian_sql_types::stack::with_stack;

use crate::fold::substituted;
use crate::properties::{definition, has_effects, has_subquery, is_volatile};
use crate::rewrite::conditions::count_nodes;
use crate::rewrite::unique::{drop_dependent_keys, matches_once};

/// Projections are not merged into larger expressions, which bounds their depth.
pub(crate) const MAX_MERGED_NODES: usize = 64;

/// When a plan is pruned.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Constant folding follows, and has to know which expressions have moved.
    BeforeFolding,
    AfterFolding,
    /// Also removes the left joins and the keys of GROUP BY that change no row and give no used
    /// column.
    AfterRewriting,
}

pub(crate) fn columns(relation: &mut Relation, stage: Stage) {
    let mut used = relation.columns.iter().copied().collect();
    prune(&mut relation.plan, &mut used, stage);
}

/// Every use of a column is visited before its definition, so one set serves the whole statement.
fn prune(plan: &mut Plan, used: &mut ColumnSet, stage: Stage) {
    if stage == Stage::AfterRewriting {
        drop_determined(plan, used);
    }
    drop_unused(plan, used, stage);
    plan.listed_mut(&mut |id| {
        used.insert(*id);
    });
    plan.exprs_mut(&mut |expr| {
        expr.transform(&mut |node| match &mut node.kind {
            Kind::Var(id) => {
                used.insert(*id);
            }
            Kind::Subquery(subquery) => {
                if subquery.kind == SubqueryKind::Exists {
                    drop_select_list(&mut subquery.query);
                }
                used.extend(&subquery.query.columns);
                with_stack(|| prune(&mut subquery.query.plan, used, stage));
            }
            _ => {}
        });
    });
    match plan {
        // The right input may use the left one.
        Plan::Join(join) => with_stack(|| {
            prune(&mut join.right, used, stage);
            prune(&mut join.left, used, stage);
        }),
        _ => plan.for_each_input_mut(&mut |input| prune(input, used, stage)),
    }
    match plan {
        Plan::Project(input, columns) if columns.is_empty() => *plan = input.take(),
        Plan::Window(input, calls) if calls.is_empty() => *plan = input.take(),
        Plan::Join(join) if join.kind == JoinKind::Inner => {
            if is_unused_row(&join.right, used) {
                *plan = join.left.take().filter(join.condition.take());
            } else if is_unused_row(&join.left, used) {
                *plan = join.right.take().filter(join.condition.take());
            }
        }
        _ => {}
    }
}

/// Whether a plan is one row of which nothing is needed, so that a join with it changes nothing.
fn is_unused_row(plan: &Plan, used: &ColumnSet) -> bool {
    matches!(plan, Plan::Values(rows, ids) if rows.len() == 1
        && !ids.iter().any(|id| used.contains(id))
        && !rows.iter().flatten().any(is_volatile))
}

fn drop_determined(plan: &mut Plan, used: &ColumnSet) {
    while let Plan::Join(join) = plan
        && join.kind == JoinKind::Left
        && join.right.columns().is_disjoint(used)
        && matches_once(join)
        && !has_effects(&join.right)
        && !join.condition.iter().any(is_volatile)
    {
        *plan = join.left.take();
    }
    if let Plan::Aggregate(aggregate) = plan {
        drop_dependent_keys(aggregate, used);
    }
}

fn drop_unused(plan: &mut Plan, used: &ColumnSet, stage: Stage) {
    match plan {
        Plan::Project(input, columns) => {
            columns.retain(|(id, expr)| used.contains(id) || is_volatile(expr));
            if let Plan::Project(_, inner) = &mut **input {
                merge(columns, inner, used, stage);
            }
        }
        Plan::Window(_, calls) => calls
            .retain(|(id, call)| used.contains(id) || call.args.iter().chain(&call.filter).any(is_volatile)),
        Plan::Aggregate(aggregate) => {
            aggregate.aggregates.retain(|(id, call)| {
                let order = call.order.iter().map(|key| &key.expr);
                used.contains(id) || call.args.iter().chain(&call.filter).chain(order).any(is_volatile)
            });
        }
        Plan::Set(set) if set.operation == SetOperation::Union && set.all => narrow_union(set, used),
        _ => {}
    }
}

fn narrow_union(set: &mut Set, used: &ColumnSet) {
    for input in &mut set.inputs {
        let mut results = set.columns.iter();
        input
            .columns
            .retain(|_| results.next().is_some_and(|id| used.contains(id)));
    }
    (set.columns, set.types) = set
        .columns
        .iter()
        .zip(&set.types)
        .filter(|(id, _)| used.contains(id))
        .map(|(id, ty)| (*id, *ty))
        .unzip();
}

/// EXISTS only asks for a row. Like PostgreSQL, it does not even make volatile calls for it.
fn drop_select_list(query: &mut Relation) {
    query.columns.clear();
    while let Plan::Project(input, _) | Plan::Sort(input, _) | Plan::Distinct(input, _) = &mut query.plan {
        query.plan = input.take();
    }
}

/// Moves an inner expression to its only use, where a CASE may spare it.
fn merge(outer: &mut [(ColumnId, Expr)], inner: &mut Vec<(ColumnId, Expr)>, used: &ColumnSet, stage: Stage) {
    let mut uses = BTreeMap::<ColumnId, usize>::new();
    for (_, expr) in outer.iter() {
        // A subquery may read a column any number of times.
        let weight = if has_subquery(expr) || !is_small(expr) {
            2
        } else {
            1
        };
        visit_deep(expr, &mut |node| {
            if let Kind::Var(id) = node.kind {
                *uses.entry(id).or_default() += weight;
            }
        });
    }
    let can_move = |(id, expr): &mut (ColumnId, Expr)| {
        uses.get(id) == Some(&1) && !used.contains(id) && is_small(expr) && !is_volatile(expr)
    };
    let mut moved: BTreeMap<_, _> = inner.extract_if(.., can_move).collect();
    for (_, expr) in outer {
        expr.replace(&mut |node| match node.kind {
            Kind::Var(id) => moved.remove(&id).map(|value| match stage {
                Stage::BeforeFolding => substituted(substitute(value, node)),
                Stage::AfterFolding | Stage::AfterRewriting => substitute(value, node),
            }),
            _ => None,
        });
    }
}

/// The definition of a column, to stand for a reference to it. A mere renaming may lack its type,
/// and so may NULL.
pub(crate) fn substitute(definition: Expr, reference: &Expr) -> Expr {
    match definition.kind {
        Kind::Var(id) => Expr::var(id, reference.ty),
        Kind::Const(Datum::Null) => Expr::null(reference.ty),
        _ => definition,
    }
}

/// The definition of a node that is one of these columns.
pub(crate) fn substituted_by(columns: &[(ColumnId, Expr)], node: &Expr) -> Option<Expr> {
    Some(substitute(definition(columns, node.as_var()?)?.clone(), node))
}

fn is_small(expr: &Expr) -> bool {
    count_nodes(expr) <= MAX_MERGED_NODES
}
