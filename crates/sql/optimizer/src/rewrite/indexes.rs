//! What the indexes of a table offer, for rewrites that pay only with or without one.

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, Plan};
use meridian_sql_ir::plan::has_uneven_padding;

use super::conditions::{equalities, is_fixed};
use super::{Rewriter, normalize};
use crate::fold;
use crate::restriction::unwidened;

/// An index, written over the columns of a scan.
pub(super) struct IndexShape {
    pub(super) keys: Vec<Expr>,
    /// The conjuncts of its predicate.
    pub(super) predicate: Vec<Expr>,
}

impl Rewriter<'_> {
    /// The ordered indexes that can be read.
    pub(super) fn indexes(&self, table: &Table, ids: &[ColumnId]) -> Vec<IndexShape> {
        let has_expressions = table
            .indexes
            .iter()
            .any(|index| index.expressions().next().is_some());
        let rules = has_expressions.then(|| self.metadata.rules(table)).flatten();
        let shape = |position: usize| {
            let index = table
                .indexes
                .get(position)
                .filter(|index| index.is_readable() && !index.is_inverted())?;
            if index.expressions().next().is_some() {
                let rules = rules
                    .as_ref()
                    .filter(|rules| !rules.outdated_indexes.contains(&position))?;
                return self.bound_shape(rules.indexes.get(position)?.clone(), ids);
            }
            let var = |id| Some(Expr::var(*ids.get(table.position(id)?)?, table.column(id)?.ty));
            Some(IndexShape {
                keys: index
                    .columns
                    .iter()
                    .map(|key| var(key.column))
                    .collect::<Option<_>>()?,
                predicate: Vec::new(),
            })
        };
        (0..table.indexes.len()).filter_map(shape).collect()
    }

    fn bound_shape(&self, rule: (Vec<Expr>, Option<Expr>), ids: &[ColumnId]) -> Option<IndexShape> {
        let (mut keys, mut predicate) = rule;
        for expr in keys.iter_mut().chain(&mut predicate) {
            *expr = fold::over_columns(expr.take(), ids, self.env)?;
        }
        if let Some(predicate) = &mut predicate {
            normalize(predicate, self.env, self.metadata);
        }
        let predicate = predicate.map(Expr::conjuncts).unwrap_or_default();
        Some(IndexShape { keys, predicate })
    }

    /// Whether an index of one of the plan's tables finds the rows with a value of one of the keys.
    pub(super) fn can_look_up(&self, plan: &Plan, keys: &[&Expr]) -> bool {
        let mut fixed = Vec::new();
        plan.visit(&mut |plan| {
            if matches!(plan, Plan::Filter(..) | Plan::Join(_)) {
                plan.exprs(&mut |condition| fixed.extend(fixed_operands(condition)));
            }
        });
        let serves = |index: &IndexShape| {
            let mut after_prefix = index
                .keys
                .iter()
                .skip_while(|key| is_among(key, &fixed) && !is_among(key, keys));
            after_prefix.next().is_some_and(|key| is_among(key, keys))
        };
        let mut found = false;
        plan.visit(&mut |plan| {
            if let Plan::Scan(table, ids) = plan {
                found = found || self.indexes(table, ids).iter().any(serves);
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

/// Whether a key of an index has the values of one of these expressions.
pub(super) fn is_among(key: &Expr, exprs: &[&Expr]) -> bool {
    !has_uneven_padding(key.ty) && exprs.iter().any(|expr| unwidened(expr) == unwidened(key))
}
