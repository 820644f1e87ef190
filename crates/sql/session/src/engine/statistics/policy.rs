//! The parameters that concern a table's statistics, and when they are stale.

use meridian_sql_ir::catalog::{Index, StorageParameters, Table};
use meridian_sql_ir::statistics::TableStatistics;
use meridian_sql_types::settings::boolean;

/// PostgreSQL's defaults: a sample is stale after so many changed rows, plus this fraction of all.
const THRESHOLD: f64 = 50.0;
const SCALE_FACTOR: f64 = 0.1;
/// So few rows make no difference to a plan.
const FEW_ROWS: f64 = 10.0;

fn parameter<'a>(parameters: &'a StorageParameters, name: &str) -> Option<&'a str> {
    let found = parameters.iter().find(|(known, _)| known == name);
    found.map(|(_, value)| value.trim())
}

/// The value of a numeric parameter.
pub(super) fn number(parameters: &StorageParameters, name: &str) -> Option<f64> {
    parameter(parameters, name)?.parse().ok()
}

/// Whether the statistics of a table are replaced without ANALYZE.
pub(super) fn is_automatic(table: &Table) -> bool {
    let enabled = parameter(&table.options, "autovacuum_enabled");
    enabled.and_then(boolean).unwrap_or(true)
}

/// After how many changed rows a sample of a table with so many rows is stale.
pub(super) fn threshold(table: &Table, rows: f64) -> f64 {
    let base = number(&table.options, "autovacuum_analyze_threshold").unwrap_or(THRESHOLD);
    base + rows * number(&table.options, "autovacuum_analyze_scale_factor").unwrap_or(SCALE_FACTOR)
}

/// Whether a table has grown so much that what was right for it before says little.
pub(super) fn has_outgrown(before: f64, now: f64) -> bool {
    now > 2.0 * before + FEW_ROWS
}

/// Whether the statistics of the table's columns do not describe an index.
pub(super) fn has_expressions(index: &Index) -> bool {
    index.expressions().next().is_some()
}

/// Whether such an index is newer than a sample.
pub(super) fn lacks_index(table: &Table, sample: &TableStatistics) -> bool {
    let mut usable = table.indexes.iter().filter(|index| !index.is_building);
    usable.any(|index| has_expressions(index) && !sample.indexes.contains_key(&index.id))
}
