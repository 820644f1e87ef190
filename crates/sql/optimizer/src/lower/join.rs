//! Lowers joins in the order that `join_order` chooses, and finds the keys of their hash tables.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnSet, Plan as Logical, free_columns};
use meridian_sql_ir::plan::{Join, JoinKind, Plan};
use meridian_sql_types::SqlResult;
use meridian_sql_types::stack::with_stack;

use super::expr::hash_long_lists;
use super::{Lowered, Lowering, condition_order};
use crate::join_order::{self, Node, Tree};
use crate::ordering::{Wanted, expect_early_stop};
use crate::properties::{hash_keys, is_volatile};

impl Lowering<'_> {
    pub(super) fn join(&mut self, join: Logical, wanted: &Wanted) -> SqlResult<Lowered> {
        let live: ColumnSet = self.live.iter().copied().collect();
        let tree = join_order::choose(self.estimator, &join, &|id| live.contains(&id), wanted);
        drop(join);
        self.join_depth += 1;
        let lowered = self.tree(tree);
        self.join_depth -= 1;
        lowered
    }

    /// A plan with only the live columns.
    fn tree(&mut self, tree: Tree) -> SqlResult<Lowered> {
        let above = self.live.len();
        let lowered = match tree {
            Tree::Input(plan, wanted) => self.wanted(plan, &wanted),
            Tree::Join(node) => with_stack(|| self.node(*node)),
        };
        self.live.truncate(above);
        Ok(lowered?.narrow(&self.live))
    }

    fn node(&mut self, mut node: Node) -> SqlResult<Lowered> {
        if node.lookups.is_some() {
            super::lookup::lift_subqueries(&mut node);
        }
        let Node {
            kind,
            left,
            right,
            on,
            mut after,
            lookups,
            estimate,
        } = node;
        self.live.extend(on.iter().chain(&after).flat_map(free_columns));
        let (input, free) = match &right {
            Tree::Input(plan, _) => (Some(plan), plan.free_columns()),
            Tree::Join(_) => (None, ColumnSet::new()),
        };
        self.live.extend(&free);
        let left = self.tree(left)?;
        let is_lateral = left.columns.iter().any(|id| free.contains(id));
        let streams_left = kind.streams_left();
        let target = input
            .filter(|_| streams_left && !is_lateral && self.may_look_up(input, &on))
            .cloned();
        let right = match is_lateral {
            true => self.inside(&left.columns, |this| this.lateral(right, kind, on.is_empty()))?,
            false => self.tree(right)?,
        };
        let (mut keys, mut residual) = split(&on, &left, &right, is_lateral);
        let lookup = match target.filter(|_| !keys.iter().any(|(a, b)| a.can_wait() || b.can_wait())) {
            Some(target) => self.lookup(target, &on, &left.columns, &right, lookups)?,
            None => None,
        };
        self.exprs(keys.iter_mut().map(|(key, _)| key), &left.columns)?;
        self.exprs(keys.iter_mut().map(|(_, key)| key), &right.columns)?;
        let left = left.precompute(keys.iter_mut().map(|(key, _)| key));
        let right = right.precompute(keys.iter_mut().map(|(_, key)| key));
        let both = [left.columns.as_slice(), &right.columns].concat();
        condition_order::sort(&mut residual);
        self.exprs(&mut residual, &both)?;
        let ordered = if streams_left { left.ordered } else { 0 };
        let join = Join {
            left: left.plan,
            right: right.plan,
            left_width: left.columns.len(),
            right_width: right.columns.len(),
            kind,
            keys,
            condition: Expr::all(residual),
            is_lateral,
            lookup,
            keeps_order: ordered > 0,
            estimate,
        };
        let columns = match (kind.returns_left(), kind.returns_right()) {
            (true, true) => both,
            (true, false) => left.columns,
            (false, _) => right.columns,
        };
        condition_order::sort(&mut after);
        self.exprs(&mut after, &columns)?;
        after
            .iter_mut()
            .for_each(|condition| hash_long_lists(condition, self.estimator));
        let plan = Plan::Join(Box::new(join));
        let plan = match Expr::all(after) {
            Some(condition) => Plan::Filter(Box::new(plan), condition),
            None => plan,
        };
        Ok(Lowered {
            plan,
            columns,
            ordered,
        })
    }

    fn lateral(&mut self, right: Tree, kind: JoinKind, is_unconditional: bool) -> SqlResult<Lowered> {
        match right {
            Tree::Input(plan, _) if !kind.returns_right() && is_unconditional => {
                let mut lowered = self.tree(Tree::Input(plan, Wanted::first(1.0)))?;
                expect_early_stop(&mut lowered.plan);
                Ok(lowered)
            }
            right => self.tree(right),
        }
    }
}

/// The hash keys, and the residual predicates.
fn split(on: &[Expr], left: &Lowered, right: &Lowered, is_lateral: bool) -> (Vec<(Expr, Expr)>, Vec<Expr>) {
    let uses = |side: &Lowered, used: &ColumnSet| side.columns.iter().any(|id| used.contains(id));
    let is_left = |used: &ColumnSet| uses(left, used) && !uses(right, used);
    let is_right = |used: &ColumnSet| uses(right, used) && !uses(left, used);
    let (mut keys, mut residual) = (Vec::new(), Vec::new());
    for condition in on {
        match hash_keys(condition, &is_left, &is_right) {
            Some(pair) if !is_lateral && !is_volatile(condition) => keys.push(pair),
            _ => residual.push(condition.clone()),
        }
    }
    (keys, residual)
}
