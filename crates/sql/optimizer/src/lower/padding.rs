//! Keeps the trailing spaces of `character` values out of sorting and duplicate elimination. The
//! executor compares values without knowing their types.

use meridian_sql_ir::catalog::Collated;
use meridian_sql_ir::collated::{self, KeyForms};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{Plan, SortKey};
use meridian_sql_ir::plan::has_uneven_padding;
use meridian_sql_types::Type;

use crate::properties::hash_key;

/// Trims the keys that an operator only compares, and does not return.
pub(super) fn trim_keys(plan: &mut Plan) {
    let trim_order = |keys: &mut [SortKey]| keys.iter_mut().for_each(|key| trim(&mut key.expr));
    match plan {
        Plan::Sort(_, keys) => trim_order(keys),
        Plan::Distinct(_, keys) => keys.iter_mut().for_each(trim),
        Plan::Limit(_, limit) => trim_order(limit.with_ties.as_deref_mut().unwrap_or_default()),
        Plan::Aggregate(aggregate) => aggregate
            .aggregates
            .iter_mut()
            .for_each(|(_, call)| trim_order(&mut call.order)),
        Plan::Window(_, calls) => {
            for (_, call) in calls {
                call.partition.iter_mut().for_each(trim);
                trim_order(&mut call.order);
            }
        }
        _ => {}
    }
}

fn trim(key: &mut Expr) {
    if has_uneven_padding(key.ty) {
        *key = hash_key(key.take());
    }
}

/// The columns that an operator which returns its keys has to normalize itself.
pub(super) fn forms(types: &[Type], collated: Vec<Collated>) -> KeyForms {
    let collated = collated.into_iter().chain(std::iter::repeat(Vec::new()));
    collated::forms(types.iter().copied().zip(collated))
}
