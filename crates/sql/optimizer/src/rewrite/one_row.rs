//! Propagates the values of a query that has one row and reads nothing, such as
//! `WITH given AS (SELECT $1 AS pattern)`, into the conditions and sort keys that use them.
//! Constant folding, indexes and estimates then see them as if they were written there.

use std::collections::BTreeMap;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, ColumnSet, Join, JoinKind, Plan, free_columns};
use meridian_sql_types::stack::with_stack;

use super::conditions::{count_nodes, is_fixed};
use super::lateral::is_anchor;
use crate::fold::substituted;
use crate::properties::calls_volatile;
use crate::prune::substitute;

/// How many nodes the copies of values may add to a statement.
const MAX_ADDED_NODES: usize = 10_000;

pub(crate) fn propagate(plan: &mut Plan) {
    let (mut has_row, mut has_scan) = (false, false);
    plan.visit(&mut |operator| match operator {
        Plan::Values(rows, _) => has_row |= rows.len() == 1,
        Plan::Scan(..) | Plan::System(..) => has_scan = true,
        _ => {}
    });
    if has_row && has_scan {
        let mut propagator = Propagator {
            values: BTreeMap::new(),
            sorted: ColumnSet::new(),
            budget: MAX_ADDED_NODES,
        };
        propagator.plan(plan);
    }
}

struct Propagator {
    /// The columns that have the same value in all rows that reach the current operator.
    values: BTreeMap<ColumnId, Expr>,
    /// The columns by which the operators above sort.
    sorted: ColumnSet,
    /// How many more nodes may be added.
    budget: usize,
}

impl Propagator {
    /// Returns whether the plan only computes one row.
    fn plan(&mut self, plan: &mut Plan) -> bool {
        if let Plan::Join(join) = plan {
            self.join(join);
            return false;
        }
        if let Plan::Sort(_, keys) = plan {
            self.sorted
                .extend(keys.iter().flat_map(|key| free_columns(&key.expr)));
        }
        let mut is_one_row = false;
        plan.for_each_input_mut(&mut |input| is_one_row = self.plan(input));
        match plan {
            Plan::Values(rows, ids) if rows.len() == 1 => {
                let columns = ids.iter().zip(rows.iter_mut().flatten());
                columns.for_each(|(id, value)| self.define(*id, value));
                return true;
            }
            Plan::Project(_, columns) if is_one_row => {
                columns.iter_mut().for_each(|(id, value)| self.define(*id, value));
                return true;
            }
            Plan::Project(_, columns) => {
                for (id, value) in columns {
                    match self.sorted.contains(id) {
                        true => self.expr(value),
                        false => self.subqueries(value),
                    }
                }
            }
            Plan::Filter(_, condition) if !is_anchor(condition) => self.expr(condition),
            Plan::Sort(_, keys) => keys.iter_mut().for_each(|key| self.expr(&mut key.expr)),
            _ => plan.exprs_mut(&mut |expr| self.subqueries(expr)),
        }
        if !matches!(plan, Plan::Filter(..) | Plan::Project(..) | Plan::With(..)) {
            // LIMIT or a barrier may hide the row, and then its values must not raise errors.
            plan.for_each_input(&mut |input| self.forget(input));
        }
        false
    }

    fn join(&mut self, join: &mut Join) {
        for side in [&mut join.left, &mut join.right] {
            with_stack(|| self.plan(side));
        }
        if join.kind == JoinKind::Full {
            // Its condition narrows neither side, and a hash join needs a column of each.
            self.forget(&join.left);
            self.forget(&join.right);
        }
        if let Some(condition) = &mut join.condition {
            self.expr(condition);
        }
        // Above an outer join, these columns may be NULL.
        match join.kind {
            JoinKind::Right => self.forget(&join.left),
            JoinKind::Left => self.forget(&join.right),
            _ => {}
        }
    }

    fn forget(&mut self, plan: &Plan) {
        if !self.values.is_empty() {
            for id in plan.columns() {
                self.values.remove(&id);
            }
        }
    }

    fn define(&mut self, id: ColumnId, value: &mut Expr) {
        self.expr(value);
        // Values can be defined by others, and their heights must not add up.
        if is_fixed(value) && value.may_grow() {
            self.values.insert(id, value.clone());
        }
    }

    fn expr(&mut self, expr: &mut Expr) {
        expr.transform(&mut |node| match &mut node.kind {
            Kind::Var(id) => {
                if let Some(value) = self.values.get(id)
                    && let Some(left) = self.budget.checked_sub(count_nodes(value) - 1)
                {
                    self.budget = left;
                    *node = substituted(substitute(value.clone(), node));
                }
            }
            Kind::Subquery(subquery) => self.subquery(&mut subquery.query.plan),
            _ => {}
        });
    }

    /// The same for only the subqueries of an expression.
    fn subqueries(&mut self, expr: &mut Expr) {
        expr.transform(&mut |node| {
            if let Kind::Subquery(subquery) = &mut node.kind {
                self.subquery(&mut subquery.query.plan);
            }
        });
    }

    fn subquery(&mut self, plan: &mut Plan) {
        // A volatile subquery must stay correlated, or all rows would share one call.
        let is_volatile = !self.values.is_empty() && calls_volatile(plan);
        let hidden = is_volatile.then(|| std::mem::take(&mut self.values));
        with_stack(|| self.plan(plan));
        self.forget(plan);
        self.values.extend(hidden.into_iter().flatten());
    }
}
