//! Lowers expressions and their subqueries.

use std::sync::Arc;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::logical::{ColumnId, ColumnSet, Subquery, SubqueryKind};
use meridian_sql_ir::plan::{CacheKey, Plan, SubPlan, SubPlanKind};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::Lowering;
use super::layout::{projection, undefined};
use crate::estimate::{Estimator, MIN_HASHED_LIST};
use crate::ordering::{Wanted, expect_early_stop};
use crate::properties::{calls_volatile, hash_key, hash_keys, is_volatile};
use crate::rewrite::conditions::is_repeatable;

impl Lowering<'_> {
    /// Lowers an expression over a row with these columns.
    pub(super) fn expr(&mut self, expr: &mut Expr, row: &[ColumnId]) -> SqlResult<()> {
        let mut result = Ok(());
        match &mut expr.kind {
            Kind::Var(id) => expr.kind = self.column(*id, row)?,
            Kind::Subquery(_) => {
                if let Kind::Subquery(subquery) = expr.take().kind {
                    expr.kind = Kind::SubPlan(Box::new(self.subquery(*subquery, row)?));
                }
            }
            _ => expr.for_each_child_mut(&mut |child| {
                if result.is_ok() {
                    result = with_stack(|| self.expr(child, row));
                }
            }),
        }
        result
    }

    pub(super) fn exprs<'a>(
        &mut self,
        exprs: impl IntoIterator<Item = &'a mut Expr>,
        row: &[ColumnId],
    ) -> SqlResult<()> {
        exprs.into_iter().try_for_each(|expr| self.expr(expr, row))
    }

    fn column(&mut self, id: ColumnId, row: &[ColumnId]) -> SqlResult<Kind> {
        let find = |columns: &[ColumnId]| columns.iter().position(|known| *known == id);
        if let Some(position) = find(row) {
            return Ok(Kind::Column(position));
        }
        for (level, outer) in self.outer.iter_mut().rev().enumerate() {
            if let Some(position) = find(&outer.columns) {
                outer.references += 1;
                return Ok(Kind::Outer(level, position));
            }
        }
        Err(undefined(id))
    }

    fn subquery(&mut self, subquery: Subquery, row: &[ColumnId]) -> SqlResult<SubPlan> {
        let Subquery { query, mut kind } = subquery;
        let is_volatile = calls_volatile(&query.plan) || kind.test().is_some_and(is_volatile);
        let columns = query.columns.clone();
        let wanted = match kind {
            SubqueryKind::Exists => Wanted::first(1.0),
            _ => Wanted::default(),
        };
        let (mut plan, depends_on) =
            self.inside(row, |this| this.tracked(|this| this.first_rows(query, &wanted)))?;
        let cache = (depends_on != Some(self.outer.len())).then(|| cache_key(depends_on));
        if let (SubqueryKind::Any(test), Some(_)) = (&kind, &cache)
            && let Some((mut values, mut keys)) = equated(test, &columns)
        {
            self.exprs(&mut values, row)?;
            self.inside(row, |this| this.exprs(&mut keys, &columns))?;
            let plan = Arc::new(projection(plan, columns.len(), keys));
            return Ok(SubPlan {
                plan,
                kind: SubPlanKind::Hashed(values),
                cache,
                is_volatile,
            });
        }
        self.inside(row, |this| this.exprs(kind.test_mut(), &columns))?;
        if matches!(kind, SubqueryKind::Exists) {
            expect_early_stop(&mut plan);
        }
        Ok(SubPlan {
            plan: Arc::new(plan),
            kind: SubPlanKind::Plain(kind),
            cache,
            is_volatile,
        })
    }
}

pub(super) fn cache_key(depends_on: Option<usize>) -> CacheKey {
    CacheKey {
        identity: Arc::new(()),
        depends_on,
    }
}

/// If a test only equates values of the enclosing query with values of the subquery: both.
fn equated(test: &Expr, columns: &[ColumnId]) -> Option<(Vec<Expr>, Vec<Expr>)> {
    let is_outer = |used: &ColumnSet| !used.iter().any(|id| columns.contains(id));
    let is_inner = |used: &ColumnSet| !used.is_empty() && used.iter().all(|id| columns.contains(id));
    test.clone()
        .conjuncts()
        .iter()
        .map(|equality| hash_keys(equality, &is_outer, &is_inner))
        .collect()
}

/// Turns each long list of IN or NOT IN in a lowered condition into a hashed subquery.
pub(super) fn hash_long_lists(condition: &mut Expr, estimator: &Estimator<'_>) {
    condition.transform(&mut |node| {
        let Kind::Quantified {
            left,
            array,
            function,
            is_all,
        } = &mut node.kind
        else {
            return;
        };
        let operator = if *is_all {
            Comparison::NotEqual
        } else {
            Comparison::Equal
        };
        if function.comparison != Some(operator) {
            return;
        }
        let is_fixed = |value: &Expr| {
            value.ty.oid == left.ty.oid
                && is_repeatable(value)
                && !value
                    .any(&mut |node| matches!(node.kind, Kind::Column(_) | Kind::Outer(..) | Kind::Operand))
        };
        estimator.fold_long_array(array);
        let values = match &mut array.kind {
            Kind::Const(Datum::Array(list)) if list.values.len() >= MIN_HASHED_LIST => list
                .values
                .iter()
                .map(|value| Expr::constant(value.clone(), left.ty.oid))
                .collect(),
            Kind::Array(values) if values.len() >= MIN_HASHED_LIST && values.iter().all(is_fixed) => {
                std::mem::take(values)
            }
            _ => return,
        };
        let found = Kind::SubPlan(Box::new(SubPlan {
            plan: Arc::new(Plan::Values(
                values.into_iter().map(|value| vec![hash_key(value)]).collect(),
            )),
            kind: SubPlanKind::Hashed(vec![hash_key(left.take())]),
            cache: Some(cache_key(None)),
            is_volatile: false,
        }));
        node.kind = if *is_all {
            Kind::Not(Box::new(Expr::new(found, Oid::BOOL)))
        } else {
            found
        };
    });
}
