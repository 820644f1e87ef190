//! What the indexes of a table offer, for rewrites that pay only with or without one.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::Plan;

use super::Rewriter;
use super::conditions::{equalities, is_fixed};
use crate::estimate::{Estimator, IndexInfo, IndexKey};

impl Rewriter<'_> {
    /// Describes the indexes of a plan's tables, as the choice of access paths will see them.
    pub(super) fn estimator(&self, plan: &Plan) -> Estimator<'_> {
        Estimator::new(&[plan], self.env, self.metadata, true)
    }

    /// Whether an index of one of the plan's tables finds the rows with a value of one of the keys.
    pub(super) fn can_look_up(&self, plan: &Plan, keys: &[&Expr]) -> bool {
        let mut fixed = Vec::new();
        plan.visit(&mut |plan| {
            if matches!(plan, Plan::Filter(..) | Plan::Join(_)) {
                plan.exprs(&mut |condition| fixed.extend(fixed_operands(condition)));
            }
        });
        let estimator = self.estimator(plan);
        let serves = |index: &IndexInfo| continues_with(index, &fixed, keys);
        let mut found = false;
        plan.visit(&mut |plan| {
            if let Plan::Scan(_, ids) = plan
                && let Some(scan) = estimator.scan(ids)
            {
                found = found || estimator.indexes(scan).iter().any(serves);
            }
        });
        found
    }
}

/// What a conjunction equates with constants and parameters.
fn fixed_operands(condition: &Expr) -> impl Iterator<Item = &Expr> {
    equalities(condition)
        .filter(|(_, value)| is_fixed(value))
        .map(|(operand, _)| operand)
}

/// Whether one of `wanted` is a key of an index, with only `fixed` ones before it.
pub(super) fn continues_with(index: &IndexInfo, fixed: &[&Expr], wanted: &[&Expr]) -> bool {
    let is_among = |key: &IndexKey, exprs: &[&Expr]| exprs.iter().any(|expr| key.finds(expr));
    let mut own = index.keys.iter().take(index.width);
    own.find(|key| is_among(key, wanted) || !is_among(key, fixed))
        .is_some_and(|key| is_among(key, wanted))
}
