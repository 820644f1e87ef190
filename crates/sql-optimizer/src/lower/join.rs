//! Lowers joins: finds the keys of a hash join, and an index for lookups.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{self, ColumnId, ColumnSet, Plan as Logical, free_columns};
use meridian_sql_ir::plan::{Estimate, Join, JoinKind, Plan, TableScan};
use meridian_sql_types::SqlResult;

use super::{Lowered, Lowering};
use crate::access_path;
use crate::properties::{hash_keys, is_volatile};

impl Lowering {
    pub(super) fn join(&mut self, join: logical::Join) -> SqlResult<Lowered> {
        let logical::Join {
            kind,
            left,
            mut right,
            condition,
        } = join;
        let free = right.free_columns();
        self.live.extend(&free);
        let left = self.plan(left)?;
        let uses_left = |used: &ColumnSet| left.columns.iter().any(|id| used.contains(id));
        let is_lateral = uses_left(&free);
        let right_columns = right.columns();
        let is_left = |used: &ColumnSet| uses_left(used) && used.is_disjoint(&right_columns);
        let is_right = |used: &ColumnSet| !uses_left(used) && !used.is_disjoint(&right_columns);
        let (mut keys, mut equalities, mut residual) = (Vec::new(), Vec::new(), Vec::new());
        for condition in condition.map(Expr::conjuncts).unwrap_or_default() {
            match hash_keys(&condition, &is_left, &is_right) {
                Some(pair) if !is_lateral && !is_volatile(&condition) => {
                    keys.push(pair);
                    equalities.push(condition);
                }
                _ => residual.push(condition),
            }
        }
        let may_look_up = matches!(kind, JoinKind::Inner | JoinKind::Left)
            && !keys.is_empty()
            && !equalities.iter().any(Expr::can_wait);
        let lookup = match may_look_up {
            true => self.lookup(&left.columns, &mut right, equalities, &mut residual)?,
            false => None,
        };
        let right = match (is_lateral, &lookup) {
            (true, _) => self.inside(&left.columns, |this| this.plan(right))?,
            (false, Some(_)) => self.plan(right)?,
            (false, None) => self.plan(right)?.narrow(&self.live),
        };
        self.exprs(keys.iter_mut().map(|(key, _)| key), &left.columns)?;
        self.exprs(keys.iter_mut().map(|(_, key)| key), &right.columns)?;
        let left = left.precompute(keys.iter_mut().map(|(key, _)| key));
        let right = right.precompute(keys.iter_mut().map(|(_, key)| key));
        let (left_width, right_width) = (left.columns.len(), right.columns.len());
        let mut columns = [left.columns, right.columns].concat();
        self.exprs(&mut residual, &columns)?;
        let join = Join {
            left: left.plan,
            right: right.plan,
            left_width,
            right_width,
            kind,
            keys,
            condition: Expr::all(residual),
            is_lateral,
            lookup,
            keeps_order: false,
            estimate: Estimate::default(),
        };
        if !kind.returns_right() {
            columns.truncate(left_width);
        }
        Ok(Lowered::new(Plan::Join(Box::new(join)), columns))
    }

    /// The scan that finds the right rows for one left row. Conditions of the right input that it
    /// cannot evaluate move to `residual`.
    fn lookup(
        &mut self,
        left: &[ColumnId],
        right: &mut Logical,
        equalities: Vec<Expr>,
        residual: &mut Vec<Expr>,
    ) -> SqlResult<Option<TableScan>> {
        let (input, filter) = match &*right {
            Logical::Filter(input, condition) if !is_volatile(condition) => (&**input, Some(condition)),
            input => (input, None),
        };
        let Logical::Scan(table, columns) = input else {
            return Ok(None);
        };
        let own = filter.cloned().map(Expr::conjuncts).unwrap_or_default();
        let (waiting, plain): (Vec<_>, Vec<_>) = own.into_iter().partition(Expr::can_wait);
        let mut conditions = [plain.clone(), equalities].concat();
        self.inside(left, |this| this.exprs(&mut conditions, columns))?;
        let Some(mut scan) = access_path::choose_lookup(table, &mut conditions) else {
            return Ok(None);
        };
        self.live.extend(filter.into_iter().flat_map(free_columns));
        scan.projection = self.projection(columns);
        scan.filter = Expr::all(conditions);
        *right = input.clone().filter(Expr::all(plain));
        residual.splice(..0, waiting);
        Ok(Some(scan))
    }
}
