//! Removes columns that only rename another, so that later passes see through views.

use std::collections::BTreeMap;

use meridian_sql_ir::expr::Kind;
use meridian_sql_ir::logical::{ColumnId, Plan, Relation};

pub(crate) fn remove(relation: &mut Relation) {
    let mut originals = BTreeMap::new();
    relation.plan.transform(&mut |plan| {
        let Plan::Project(input, columns) = plan else {
            return;
        };
        let mut available = None;
        columns.retain(|(id, expr)| {
            let Kind::Var(source) = expr.kind else { return true };
            let source = originals.get(&source).copied().unwrap_or(source);
            // The copy of a free column stays: an outer join may null it, and not the original.
            let is_alias = available.get_or_insert_with(|| input.columns()).contains(&source);
            if is_alias {
                originals.insert(*id, source);
            }
            !is_alias
        });
        if columns.is_empty() {
            *plan = input.take();
        }
    });
    if !originals.is_empty() {
        let mut rename = |id: &mut ColumnId| *id = *originals.get(id).unwrap_or(id);
        relation.plan.rename_columns(&mut rename);
        relation.columns.iter_mut().for_each(rename);
    }
}
