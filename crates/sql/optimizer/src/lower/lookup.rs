//! Lowers the right input of a join once more, as a lookup for one left row.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, ColumnSet, Plan as Logical};
use meridian_sql_ir::plan::{Lookup, Plan};
use meridian_sql_types::SqlResult;

use super::{Lowered, Lowering, condition_order};
use crate::access_path::{self, Request};
use crate::join_order::{Node, Tree};
use crate::leakproof::lookup_target;
use crate::ordering::Wanted;
use crate::properties::{conjuncts_of, has_effects, hash_keys, is_volatile};
use crate::{cost, pushdown};

/// A join that expects many left rows buffers at most so many, to see whether they are all.
const MAX_HELD_ROWS: f64 = 1_000.0;
/// Lowering an input twice doubles the work with each level of nested joins.
const MAX_JOIN_DEPTH: usize = 3;

/// A scan cannot run subqueries, so those of a table that is looked up become part of the join.
pub(super) fn lift_subqueries(node: &mut Node) {
    if let Tree::Input(plan, _) = &mut node.right
        && let Logical::Filter(input, condition) = plan
        && matches!(**input, Logical::Scan(..))
        && condition.can_wait()
    {
        let (waiting, plain): (Vec<_>, Vec<_>) =
            condition.take().conjuncts().into_iter().partition(Expr::can_wait);
        *plan = input.take().filter(Expr::all(plain));
        node.on.extend(waiting);
    }
}

impl Lowering<'_> {
    pub(super) fn may_look_up(&self, right: Option<&Logical>, on: &[Expr]) -> bool {
        self.estimator.is_optimizing
            && self.estimator.penalty("enable_nestloop") == 0.0
            && !on.is_empty()
            && !on.iter().any(is_volatile)
            && !right.is_some_and(has_effects)
    }

    /// `whole`: the input as a hash join reads it. `expected`: the left rows, if they are few.
    pub(super) fn lookup(
        &mut self,
        target: Logical,
        on: &[Expr],
        left: &[ColumnId],
        whole: &Lowered,
        expected: Option<f64>,
    ) -> SqlResult<Option<Lookup>> {
        let (table, joining) = lookup_target(&target, on.iter());
        let found = match self.estimator.filtered_scan(table) {
            Some(_) => self.inside(left, |this| this.table_lookup(table, &joining, &whole.columns))?,
            None if self.join_depth > MAX_JOIN_DEPTH => None,
            None => self.inside(left, |this| this.subplan_lookup(target, &joining, &whole.columns))?,
        };
        let Some((plan, is_batched, each)) = found else {
            return Ok(None);
        };
        let read = cost::estimate(&whole.plan);
        // Without an equality, each left row would be tested against all right ones.
        let has_keys = on
            .iter()
            .any(|condition| key_over(condition, &whole.columns).is_some());
        let saved = if has_keys { 0.0 } else { read.rows * cost::PROBE };
        let break_even = (read.cost + read.rows * cost::BUILD) / (each - saved).max(f64::EPSILON);
        let max_rows = match expected {
            Some(rows) if is_batched => break_even.max(2.0 * rows),
            // The search for the order has only guessed what such a plan costs.
            Some(_) => break_even,
            None => break_even.min(MAX_HELD_ROWS),
        };
        Ok((max_rows >= 2.0).then_some(Lookup {
            plan,
            is_batched,
            max_rows: max_rows.min(u32::MAX.into()) as usize,
            is_expected: expected.is_some(),
        }))
    }

    /// The plan, whether it can be batched, and its cost for each left row.
    fn table_lookup(
        &mut self,
        target: &Logical,
        joining: &[&Expr],
        columns: &[ColumnId],
    ) -> SqlResult<Option<(Plan, bool, f64)>> {
        let estimator = self.estimator;
        let Some((table, own)) = estimator
            .filtered_scan(target)
            .filter(|(_, own)| !own.iter().any(|condition| condition.can_wait()))
        else {
            return Ok(None);
        };
        let (conditions, wanted) = ([own.as_slice(), joining].concat(), Wanted::default());
        let is_needed = |id| columns.contains(&id);
        let request = Request::new(table, &conditions, &is_needed, &wanted);
        let Some(mut path) = access_path::choose_lookup(estimator, request, own.len()) else {
            return Ok(None);
        };
        self.plan_partitions(&mut path, table, &conditions)?;
        let each = path.repeated(cost::LOOKUP_BATCH) / cost::LOOKUP_BATCH;
        let (mut scan, mut remaining) =
            self.path(path, &table.columns, own.into_iter().cloned().collect(), columns)?;
        condition_order::sort(&mut remaining);
        self.exprs(&mut remaining, &table.columns)?;
        scan.filter = Expr::all(remaining);
        let is_batched = scan.union.is_empty() && !(scan.table.is_partitioned() && scan.index == 0);
        let plan = Lowered::new(Plan::Scan(scan), table.columns.clone()).arrange(columns)?;
        Ok(Some((plan, is_batched, each)))
    }

    /// The same for a join, a union or a grouped query, into which the equalities are pushed.
    fn subplan_lookup(
        &mut self,
        target: Logical,
        joining: &[&Expr],
        columns: &[ColumnId],
    ) -> SqlResult<Option<(Plan, bool, f64)>> {
        let is_indexed = |condition: &&&Expr| {
            key_over(condition, columns).is_some_and(|key| self.estimator.is_indexed(&key))
        };
        let equalities = joining
            .iter()
            .filter(is_indexed)
            .flat_map(|condition| conjuncts_of(Some(condition)));
        let Some(condition) = Expr::all(equalities.cloned().collect()) else {
            return Ok(None);
        };
        let mut target = target.filter(Some(condition));
        pushdown::predicates(&mut target, true);
        let plan = self.plan(target)?.arrange(columns)?;
        let each = cost::estimate(&plan).cost;
        Ok(Some((plan, false, each)))
    }
}

/// Of an equality between these columns and others, the operand over these.
fn key_over(condition: &Expr, columns: &[ColumnId]) -> Option<Expr> {
    let is_own = |used: &ColumnSet| !used.is_empty() && used.iter().all(|id| columns.contains(id));
    let is_other = |used: &ColumnSet| !used.is_empty() && !used.iter().any(|id| columns.contains(id));
    hash_keys(condition, &is_own, &is_other).map(|(key, _)| key)
}
