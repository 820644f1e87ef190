//! What EXPLAIN says about the partitions that a scan reads.

use meridian_sql_executor::{ExecutionContext, prunes_partitions};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::plan::{Conditions, Plan, TableScan};

use crate::syntax::quoted;

/// Of more partitions, only the first ones and the last one are named.
const MAX_NAMES: usize = 8;

/// Whether a scan finds a row of a partitioned table by its place, as WHERE CURRENT OF does.
pub(super) fn is_located(scan: &TableScan) -> bool {
    scan.table.is_partitioned() && scan.index == 0 && !scan.prefix.is_empty()
}

/// The labels and texts for an operator.
pub(super) fn notes(plan: &Plan, run: &ExecutionContext, env: &Env) -> Vec<(&'static str, String)> {
    let scan = match plan {
        Plan::Scan(scan) => scan,
        Plan::PartialAggregate(partial) => &partial.scan,
        _ => return Vec::new(),
    };
    if !scan.table.is_partitioned() || is_located(scan) {
        return Vec::new();
    }
    // The scan reports such an error when it runs.
    let Ok(remaining) = run.scanned_partitions(scan, env) else {
        return Vec::new();
    };
    let mut names = Vec::from_iter(remaining.iter().map(|leaf| quoted(&leaf.name)));
    if names.len() > MAX_NAMES {
        names.splice(MAX_NAMES - 1..remaining.len() - 1, ["…".to_owned()]);
    }
    let mut text = format!("{} of {}", remaining.len(), env.catalog.leaves(&scan.table).len());
    if !names.is_empty() {
        text += &format!(" ({})", names.join(", "));
    }
    let mut notes = vec![("Partitions", text)];
    if scan
        .partitions
        .as_ref()
        .is_some_and(|planned| prunes_partitions(env) && prunes_later(&planned.conditions))
    {
        notes.push(("Further Pruning", "while it runs".to_owned()));
    }
    notes
}

/// Whether a value comes from a subquery, a routine or an enclosing row.
fn prunes_later(conditions: &Conditions) -> bool {
    let is_late =
        |value: &Expr| value.can_wait() || value.any(&mut |node| matches!(node.kind, Kind::Outer(..)));
    conditions
        .tests
        .iter()
        .filter_map(|(_, test)| test.value())
        .any(is_late)
        || conditions.alternatives.iter().flatten().any(prunes_later)
}
