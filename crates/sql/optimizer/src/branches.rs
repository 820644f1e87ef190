//! Copies a computed column that can fail into the branches that use it, so that their conditions
//! guard it. PostgreSQL substitutes the columns of views and simple subqueries, so this succeeds:
//!
//! ```sql
//! SELECT sum(CASE WHEN x <> 0 THEN q END) FROM (SELECT x, 1 / x AS q FROM t) s
//! ```
//!
//! Pruning then removes the column, or pull-up defers it to the rows that need it anyway.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{
    ColumnId, Join, JoinKind, Operation, Plan, SortKey, visit_deep, visit_deep_mut,
};
use meridian_sql_types::stack::with_stack;

use crate::properties::{contains, definition, has_effects};
use crate::prune::{MAX_MERGED_NODES, substituted_by};
use crate::rewrite::conditions::can_fail;
use crate::rewrite::nulls::is_null_with;

/// Returns whether it has copied anything.
pub(crate) fn copy_columns(plan: &mut Plan) -> bool {
    let mut copier = Copier::default();
    copier.enclosed(plan);
    copier.has_copied
}

#[derive(Default)]
struct Copier {
    /// The columns for which their definitions can stand here. None of these uses another.
    known: Vec<(ColumnId, Expr)>,
    has_copied: bool,
}

impl Copier {
    /// For a plan whose consumer gets no copies of its columns.
    fn enclosed(&mut self, plan: &mut Plan) {
        let outer = self.known.len();
        self.operator(plan, false);
        self.known.truncate(outer);
    }

    /// `is_open`: the operator above can get copies of its columns.
    fn operator(&mut self, plan: &mut Plan, is_open: bool) {
        let outer = self.known.len();
        let passes_columns = matches!(
            plan,
            Plan::Filter(..) | Plan::Join(_) | Plan::Project(..) | Plan::ProjectSet(..) | Plan::Window(..)
        );
        let gets_copies =
            passes_columns || matches!(plan, Plan::Aggregate(_) | Plan::Sort(..) | Plan::Modify(_));
        let mut of_last_input = outer;
        plan.for_each_input_mut(&mut |input| {
            of_last_input = self.known.len();
            match gets_copies {
                true => self.operator(input, true),
                false => self.enclosed(input),
            }
        });
        plan.subqueries_mut(&mut |subquery| self.enclosed(&mut subquery.query.plan));
        if !self.known.is_empty() {
            self.clauses(plan);
            plan.exprs_mut(&mut |expr| self.branches(expr, &mut Vec::new()));
        }
        match plan {
            Plan::Project(_, columns) if is_open => columns.iter().for_each(|(id, it)| self.learn(*id, it)),
            Plan::Join(join) => self.forget_nullable(join, outer, of_last_input),
            _ if passes_columns => {}
            _ => self.known.truncate(outer),
        }
    }

    /// Forgets the columns that an outer join nulls, unless their definitions are then NULL too.
    /// Those of its inputs begin at these positions.
    fn forget_nullable(&mut self, join: &Join, of_left: usize, of_right: usize) {
        for (side, kind, range) in [
            (&join.right, JoinKind::Left, of_right..self.known.len()),
            (&join.left, JoinKind::Right, of_left..of_right),
        ] {
            if !range.is_empty() && [kind, JoinKind::Full].contains(&join.kind) {
                let nulled = side.columns();
                let others = self
                    .known
                    .extract_if(range, |(_, expr)| !is_null_with(expr, &nulled));
                others.for_each(drop);
            }
        }
    }

    fn learn(&mut self, id: ColumnId, expr: &Expr) {
        if !is_copyable(expr) || self.known.is_empty() && !can_fail(expr) {
            return;
        }
        let mut whole = expr.clone();
        self.expand(&mut whole, &[]);
        if can_fail(&whole) && is_copyable(&whole) {
            self.known.push((id, whole));
        }
    }

    /// Copies into the expressions that `FILTER`, a `WHEN` of `MERGE`, or a join's key guards.
    fn clauses(&mut self, plan: &mut Plan) {
        let mut filtered = |filter: &Option<Expr>, args: &mut [Expr], order: &mut [SortKey]| {
            let all = args.iter_mut().chain(order.iter_mut().map(|key| &mut key.expr));
            all.filter(|_| filter.is_some())
                .for_each(|expr| self.guarded(expr, &[]));
        };
        match plan {
            Plan::Aggregate(aggregate) => {
                for (_, call) in &mut aggregate.aggregates {
                    filtered(&call.filter, &mut call.args, &mut call.order);
                }
            }
            Plan::Window(_, calls) => {
                for (_, call) in calls {
                    filtered(&call.filter, &mut call.args, &mut []);
                }
            }
            Plan::Join(join) => {
                // Any part of a conjunction can become the key.
                let conjunction = join
                    .condition
                    .iter_mut()
                    .filter(|it| matches!(it.kind, Kind::And(_)));
                conjunction.for_each(|condition| self.guarded(condition, &[]));
            }
            Plan::Modify(modify) if matches!(modify.operation, Operation::Merge { .. }) => {
                plan.exprs_mut(&mut |expr| self.guarded(expr, &[]));
            }
            _ => {}
        }
    }

    /// Finds the parts of an expression that not every row reaches. `needed`: the known columns
    /// that every row has used by then, so that a copy would only repeat their work.
    fn branches(&mut self, expr: &mut Expr, needed: &mut Vec<ColumnId>) {
        needed.extend(expr.as_var().filter(|id| definition(&self.known, *id).is_some()));
        let is_lazy = matches!(
            expr.kind,
            Kind::Case(..) | Kind::Coalesce(_) | Kind::And(_) | Kind::Or(_)
        );
        let mut is_guarded = false;
        expr.for_each_child_mut(&mut |child| {
            match is_guarded {
                true => self.guarded(child, needed),
                false => with_stack(|| self.branches(child, needed)),
            }
            is_guarded = is_lazy;
        });
    }

    fn guarded(&mut self, expr: &mut Expr, needed: &[ColumnId]) {
        self.has_copied |= self.expand(expr, needed);
    }

    /// Replaces the known columns, except the `needed` ones. Returns whether there were any.
    fn expand(&self, expr: &mut Expr, needed: &[ColumnId]) -> bool {
        let mut is_changed = false;
        if !self.known.is_empty() {
            visit_deep_mut(expr, &mut |node| {
                if node.as_var().is_some_and(|id| !needed.contains(&id))
                    && let Some(value) = substituted_by(&self.known, node)
                {
                    (*node, is_changed) = (value, true);
                }
            });
        }
        is_changed
    }
}

/// Whether an expression is small, and a copy of it has the same value and no effect.
fn is_copyable(expr: &Expr) -> bool {
    let (mut nodes, mut is_unique) = (0, false);
    visit_deep(expr, &mut |node| {
        nodes += 1;
        is_unique |= node.is_volatile_node();
        if let Kind::Subquery(subquery) = &node.kind
            && nodes <= MAX_MERGED_NODES
        {
            let plan = &subquery.query.plan;
            is_unique |= has_effects(plan) || contains(plan, &|plan| matches!(plan, Plan::With(..)));
        }
    });
    nodes <= MAX_MERGED_NODES && !is_unique
}
