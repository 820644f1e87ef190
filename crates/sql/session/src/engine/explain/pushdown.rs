//! What EXPLAIN says about pushdown to storage nodes.

use meridian_sql_executor::{Measures, measure_key};
use meridian_sql_ir::plan::Plan;

/// The labels and texts for an operator.
pub(super) fn notes(plan: &Plan, measures: Option<&Measures>) -> Vec<(&'static str, String)> {
    let (scan, step) = match plan {
        Plan::Scan(scan) => (scan, "projection"),
        Plan::PartialAggregate(partial) => (&partial.scan, "aggregation"),
        _ => return Vec::new(),
    };
    let Some(pushdown) = &scan.pushdown else {
        return Vec::new();
    };
    let filter = pushdown.filter.as_ref().map(|_| match pushdown.residual {
        Some(_) => "part of the filter",
        None => "filter",
    });
    let top = pushdown.top.as_ref().map(|_| "top-N");
    let steps: Vec<&str> = filter.into_iter().chain([step]).chain(top).collect();
    let mut notes = vec![("Pushdown", steps.join(", "))];
    let declined = measures.and_then(|measures| measures.of(measure_key(&**pushdown)));
    notes.extend(declined.map(|declined| ("Entries Not Pushed Down", declined.rows.to_string())));
    notes
}
