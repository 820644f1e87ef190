//! Lets an index provide the order of ORDER BY, and tells scans about LIMIT.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::plan::{Plan, SortKey, TableScan};

use crate::access_path::key_column;

/// Whether the plan returns its rows in this order, perhaps after choosing another index.
pub(crate) fn provide(plan: &mut Plan, keys: &[SortKey]) -> bool {
    try_provide(plan, keys).is_some()
}

fn try_provide(mut plan: &mut Plan, keys: &[SortKey]) -> Option<()> {
    // NULL is the largest value in an index.
    let key = |key: &SortKey| {
        Some((
            key_column(&key.expr).filter(|_| key.nulls_first == key.is_descending)?,
            key.is_descending,
        ))
    };
    let mut keys: Vec<(usize, bool)> = keys.iter().map(key).collect::<Option<_>>()?;
    loop {
        if let Plan::HashLookup(lookup) = plan
            && let Some(Plan::Scan(scan)) = &lookup.indexed
        {
            // The hash table would not have this order.
            direction(scan, scan.index, &keys)?;
            *plan = lookup.indexed.take()?;
        }
        match plan {
            Plan::Project(input, exprs) => {
                for (position, _) in &mut keys {
                    *position = key_column(exprs.get(*position)?)?;
                }
                plan = input;
            }
            Plan::Filter(input, _) | Plan::OneTimeFilter(input, _) => plan = input,
            Plan::Scan(scan) => {
                let is_free = scan.bounds().next().is_none();
                let mut indexes = if is_free {
                    0..scan.table.indexes.len()
                } else {
                    scan.index..scan.index + 1
                };
                (scan.index, scan.is_reverse) =
                    indexes.find_map(|index| Some((index, direction(scan, index, &keys)?)))?;
                return Some(());
            }
            _ => return None,
        }
    }
}

/// Whether an index must be read backwards for the order of `keys`, which are positions of columns
/// with their directions. `None`: it does not have that order.
fn direction(scan: &TableScan, index: usize, keys: &[(usize, bool)]) -> Option<bool> {
    let table = &scan.table;
    let index = table.indexes.get(index).filter(|index| index.has_all_rows())?;
    let (fixed, free) = index.columns.split_at_checked(scan.equal.len())?;
    let mut remaining = free.iter();
    let mut is_reverse = None;
    for (position, is_descending) in keys {
        let id = table.columns.get(*position)?.id;
        if fixed.iter().any(|key| key.column == id) {
            continue;
        }
        let Some(next) = remaining.next() else {
            // Further keys decide nothing, unless rows are equal so far. NULLs may repeat.
            let is_not_null = free
                .iter()
                .all(|key| table.column(key.column).is_some_and(|column| column.not_null));
            return (index.is_unique && (index.nulls_not_distinct || is_not_null))
                .then_some(is_reverse.unwrap_or(false));
        };
        let wanted = next.is_descending != *is_descending;
        if next.column != id || *is_reverse.get_or_insert(wanted) != wanted {
            return None;
        }
    }
    Some(is_reverse.unwrap_or(false))
}

/// Tells the scan below that probably only the sum of `counts` rows are needed.
pub(crate) fn limit_scan(mut plan: &mut Plan, counts: Vec<Expr>) {
    while let Plan::Project(input, _) | Plan::Filter(input, _) | Plan::OneTimeFilter(input, _) = plan {
        plan = input;
    }
    let source = match plan {
        Plan::HashLookup(lookup) => lookup.indexed.as_mut(),
        plan => Some(plan),
    };
    if let Some(Plan::Scan(scan)) = source {
        scan.limit = counts;
    }
}
