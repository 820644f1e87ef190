//! Lets indexes below a security barrier serve conditions such as `id = current_id()`.
//!
//! Such a condition cannot be tested on hidden rows: whether its value is computed would tell
//! something about them. So the value is computed before any row is read:
//!
//! - Over one table, the condition is *offered* to the scan, which may only make a bound of it.
//! - Over more, even the start of a scan can depend on hidden rows. The value becomes a column of
//!   an enclosing row, which makes the condition leakproof.

use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, Plan as Logical};
use meridian_sql_ir::plan::{Join, JoinKind, Plan};
use meridian_sql_types::SqlResult;

use super::{Lowered, Lowering};
use crate::leakproof::{is_leakproof, is_leakproof_with, is_value, may_bound};
use crate::ordering::Wanted;
use crate::properties::comparison;
use crate::restriction::uses;
use crate::{cost, pushdown};

/// A condition above a barrier, of which a scan below it may make a bound.
pub(super) struct Offer {
    /// The first column of the scan.
    pub(super) scan: Option<ColumnId>,
    pub(super) condition: Expr,
    /// Whether all rows of the scan meet it.
    pub(super) is_served: bool,
}

impl Lowering<'_> {
    /// Lowers the input of a filter. Takes the conditions that are applied below a barrier.
    pub(super) fn filter_input(
        &mut self,
        input: Logical,
        conditions: &mut Vec<Expr>,
        wanted: &Wanted,
    ) -> SqlResult<Lowered> {
        if !matches!(input, Logical::Barrier(_)) || !self.estimator.is_optimizing {
            let wanted = self.wanted_below(&input, conditions.iter(), wanted);
            return self.wanted(input, &wanted);
        }
        match only_scan(&input) {
            Some((table, scan)) => self.with_offers(input, &table, &scan, conditions, wanted),
            None => self.with_values(input, conditions, wanted),
        }
    }

    /// What is wanted of the input of a filter with these conditions.
    fn wanted_below<'e>(
        &self,
        input: &Logical,
        conditions: impl Iterator<Item = &'e Expr>,
        wanted: &Wanted,
    ) -> Wanted {
        let passing = conditions.map(|condition| self.estimator.passing(input, condition));
        wanted.below(wanted.rows.map_or(1.0, |_| passing.product()))
    }

    fn with_offers(
        &mut self,
        barrier: Logical,
        table: &Table,
        scan: &[ColumnId],
        conditions: &mut Vec<Expr>,
        wanted: &Wanted,
    ) -> SqlResult<Lowered> {
        let (columns, earlier) = (barrier.columns(), self.offers.len());
        let is_computed = |id: ColumnId| columns.contains(&id) && !scan.contains(&id);
        let (mut positions, mut others) = (Vec::new(), Vec::new());
        for (position, condition) in conditions.iter().enumerate() {
            if may_bound(condition, table, scan) && !uses(condition, &is_computed) {
                positions.push(position);
                self.offers.push(Offer {
                    scan: scan.first().copied(),
                    condition: condition.clone(),
                    is_served: false,
                });
            } else {
                others.push(condition);
            }
        }
        let wanted = self.wanted_below(&barrier, others.into_iter(), wanted);
        let lowered = self.wanted(barrier, &wanted)?;
        for (position, offer) in positions.into_iter().zip(self.offers.drain(earlier..)).rev() {
            if offer.is_served {
                conditions.remove(position);
            }
        }
        Ok(lowered)
    }

    fn with_values(
        &mut self,
        barrier: Logical,
        conditions: &mut Vec<Expr>,
        wanted: &Wanted,
    ) -> SqlResult<Lowered> {
        let (columns, estimator) = (barrier.columns(), self.estimator);
        let is_given = |expr: &Expr| is_value(expr, &|id| columns.contains(&id));
        let is_key = |expr: &Expr| !is_given(expr) && estimator.is_indexed(expr);
        let can_pass = |condition: &mut Expr| {
            (comparison(condition).is_some() || matches!(condition.kind, Kind::Quantified { .. }))
                && matches!(condition.children()[..], [a, b] if is_key(a) && is_given(b) || is_key(b) && is_given(a))
                && is_leakproof_with(condition, &is_given)
        };
        let mut passing: Vec<Expr> = conditions.extract_if(.., can_pass).collect();
        let wanted = self.wanted_below(&barrier, conditions.iter(), wanted);
        if passing.is_empty() {
            return self.wanted(barrier, &wanted);
        }
        let (mut ids, mut values) = (Vec::new(), Vec::new());
        for operand in passing.iter_mut().flat_map(Expr::children_mut) {
            if !is_leakproof(operand) {
                self.last_column.0 -= 1;
                let column = Expr::var(self.last_column, operand.ty);
                ids.push(self.last_column);
                values.push(std::mem::replace(operand, column));
            }
        }
        self.exprs(&mut values, &[])?;
        let mut filtered = barrier.filter(Expr::all(passing));
        pushdown::predicates(&mut filtered, true);
        let rows = self.inside(&ids, |this| this.wanted(filtered, &wanted))?;
        let join = Join {
            estimate: cost::estimate(&rows.plan),
            left: Plan::Values(vec![values]),
            right: rows.plan,
            left_width: ids.len(),
            right_width: rows.columns.len(),
            kind: JoinKind::Inner,
            keys: Vec::new(),
            condition: None,
            is_lateral: true,
            lookup: None,
            keeps_order: rows.ordered > 0,
        };
        Ok(Lowered {
            plan: Plan::Join(Box::new(join)),
            columns: [ids, rows.columns].concat(),
            ordered: rows.ordered,
        })
    }
}

/// The table whose rows a plan merely filters and extends, with its columns.
fn only_scan(mut plan: &Logical) -> Option<(Arc<Table>, Vec<ColumnId>)> {
    loop {
        plan = match plan {
            Logical::Barrier(input) | Logical::Filter(input, _) | Logical::Project(input, _) => input,
            Logical::Scan(table, columns) => return Some((table.clone(), columns.clone())),
            _ => return None,
        };
    }
}
