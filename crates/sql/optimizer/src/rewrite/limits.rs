//! Limit pushdown: lets ORDER BY with LIMIT discard rows early: before the select list is computed,
//! before left joins, and in each input of UNION ALL.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::{ColumnSet, JoinKind, Limit, Plan, Set, SetOperation, SortKey, free_columns};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid};

use super::conditions::{count_nodes, is_repeatable};
use crate::parameters::has_parameter;
use crate::properties::{has_effects, is_volatile};
use crate::prune::substituted_by;
use crate::pullup;

/// A sort key does not grow further by the definitions of its columns.
const MAX_KEY_NODES: usize = 64;

/// LIMIT plus OFFSET. It gives NULL, which is no limit, for values that the outer limit refuses.
static ROWS_NEEDED: Descriptor =
    Descriptor::pure("rows_needed", &[Oid::INT8, Oid::INT8], Oid::INT8, |_, args| {
        Ok(match args {
            [Datum::Int8(count), Datum::Int8(offset)] if *count >= 0 && *offset >= 0 => {
                count.checked_add(*offset).map_or(Datum::Null, Datum::Int8)
            }
            _ => Datum::Null,
        })
    });

pub(super) fn push(plan: &mut Plan) {
    plan.subqueries_mut(&mut |subquery| push(&mut subquery.query.plan));
    match plan {
        // SKIP LOCKED reads beyond the limit.
        Plan::Lock(input, _) if matches!(**input, Plan::Limit(..)) => input.for_each_input_mut(&mut push),
        Plan::Limit(input, limit) if limit.count.is_some() && limit.with_ties.is_none() => {
            let mut lifted = Vec::new();
            if is_sorted(input) {
                while let Plan::Project(below, columns) = &mut **input {
                    lifted.push(std::mem::take(columns));
                    **input = below.take();
                }
            }
            if let Plan::Sort(rows, keys) = &mut **input {
                pullup::lift(
                    rows,
                    keys.iter().flat_map(|key| free_columns(&key.expr)).collect(),
                    &mut lifted,
                );
                if let Some(count) = rows_needed(limit).filter(|_| !has_effects(rows)) {
                    limit_inputs(rows, keys.clone(), &count, false);
                }
            }
            with_stack(|| push(input));
            *plan = lifted.into_iter().rev().fold(plan.take(), Plan::project);
        }
        _ => plan.for_each_input_mut(&mut push),
    }
}

/// Whether a sort stands below projections that may be computed later. Volatile ones must also be
/// computed for the rows that OFFSET skips.
fn is_sorted(mut plan: &Plan) -> bool {
    while let Plan::Project(input, columns) = plan {
        if columns.iter().any(|(_, expr)| is_volatile(expr)) {
            return false;
        }
        plan = input;
    }
    matches!(plan, Plan::Sort(..))
}

/// The sum of OFFSET and LIMIT, if it can be told without a computation that might fail.
fn rows_needed(limit: &Limit) -> Option<Expr> {
    let number = |expr: &Expr| expr.as_constant()?.as_int().filter(|number| *number >= 0);
    let count = limit.count.as_ref()?;
    if let Some(offset) = &limit.offset
        && (has_parameter(count) || has_parameter(offset))
    {
        let sum = Expr::call(&ROWS_NEEDED, vec![count.clone(), offset.clone()], Oid::INT8);
        return is_repeatable(&sum).then_some(sum);
    }
    match limit.offset.as_ref().map_or(Some(0), number)? {
        0 => is_repeatable(count).then(|| count.clone()),
        offset => Some(Expr::constant(
            Datum::Int8(number(count)?.checked_add(offset)?),
            Oid::INT8,
        )),
    }
}

/// Limits the inputs from which the first rows of a plan come. `is_worthwhile`: whether a join or a
/// union has been passed, so that limiting the plan itself saves work.
fn limit_inputs(plan: &mut Plan, keys: Vec<SortKey>, count: &Expr, is_worthwhile: bool) {
    if !keys
        .iter()
        .all(|key| is_repeatable(&key.expr) && count_nodes(&key.expr) <= MAX_KEY_NODES)
    {
        return;
    }
    let uses_any = |columns: ColumnSet| {
        keys.iter()
            .any(|key| !free_columns(&key.expr).is_disjoint(&columns))
    };
    with_stack(|| match plan {
        Plan::Project(input, columns) => {
            let definition = |node: &Expr| substituted_by(columns, node);
            limit_inputs(input, replaced(&keys, &definition), count, is_worthwhile);
        }
        // Each left row gives at least one row.
        Plan::Join(join) if join.kind == JoinKind::Left && !uses_any(join.right.columns()) => {
            limit_inputs(&mut join.left, keys.clone(), count, true);
        }
        Plan::Set(set) if set.operation == SetOperation::Union && set.all => limit_union(set, &keys, count),
        Plan::Limit(..) | Plan::Values(..) => {}
        _ if is_worthwhile => {
            let limit = Limit {
                offset: None,
                count: Some(count.clone()),
                with_ties: None,
            };
            if !keys.is_empty() {
                *plan = Plan::Sort(Box::new(plan.take()), keys.clone());
            }
            *plan = Plan::Limit(Box::new(plan.take()), Box::new(limit));
        }
        _ => {}
    });
}

fn limit_union(set: &mut Set, keys: &[SortKey], count: &Expr) {
    for input in &mut set.inputs {
        let source = |node: &Expr| {
            let position = set.columns.iter().position(|id| node.as_var() == Some(*id))?;
            Some(Expr::var(*input.columns.get(position)?, node.ty))
        };
        let keys = replaced(keys, &source);
        limit_inputs(&mut input.plan, keys, count, true);
    }
}

/// The keys with other expressions for their columns. Those that become constant order nothing.
fn replaced(keys: &[SortKey], find: &dyn Fn(&Expr) -> Option<Expr>) -> Vec<SortKey> {
    let mut keys = keys.to_vec();
    for key in &mut keys {
        key.expr.replace(&mut |node| find(node));
    }
    keys.retain(|key| !matches!(key.expr.kind, Kind::Const(_)));
    keys
}
