//! Finds the columns that a query uses. Scans do not decode the others.

use super::inputs;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::plan::{Plan, TableScan};

/// Tells the scans of a plan which columns they need. Where it is not clear, they need all.
pub(super) fn choose(plan: &mut Plan) {
    let columns = match plan {
        Plan::Project(_, exprs) => exprs.iter().flat_map(Expr::columns).collect(),
        Plan::Aggregate(grouping) => {
            let mut columns: Vec<usize> = grouping.keys.iter().flat_map(Expr::columns).collect();
            for call in &grouping.aggregates {
                let exprs = call.args.iter().chain(&call.filter);
                let exprs = exprs.chain(call.order.iter().map(|key| &key.expr));
                columns.extend(exprs.flat_map(Expr::columns));
            }
            columns
        }
        _ => {
            inputs(plan).into_iter().for_each(|(input, _)| choose(input));
            return;
        }
    };
    inputs(plan)
        .into_iter()
        .for_each(|(input, _)| narrow(input, columns.clone()));
}

/// Only these columns of the plan's rows are needed.
fn narrow(plan: &mut Plan, mut columns: Vec<usize>) {
    match plan {
        Plan::Scan(scan) => narrow_scan(scan, &columns),
        Plan::Filter(input, condition) => {
            columns.extend(condition.columns());
            narrow(input, columns);
        }
        Plan::Sort { input, keys } => {
            columns.extend(keys.iter().flat_map(|key| key.expr.columns()));
            narrow(input, columns);
        }
        Plan::Limit {
            input,
            with_ties: None,
            ..
        } => narrow(input, columns),
        // The right input of a lateral join sees the whole left row.
        Plan::Join(join) if !join.is_lateral => {
            let width = join.left_width;
            columns.extend(join.condition.iter().flat_map(Expr::columns));
            let (mut left, right): (Vec<_>, Vec<_>) = columns.into_iter().partition(|place| *place < width);
            let mut right: Vec<_> = right.into_iter().map(|place| place - width).collect();
            for (of_left, of_right) in &join.keys {
                left.extend(of_left.columns());
                right.extend(of_right.columns());
            }
            if let Some(lookup) = &mut join.lookup {
                narrow_scan(lookup, &right);
            }
            narrow(&mut join.left, left);
            narrow(&mut join.right, right);
        }
        _ => choose(plan),
    }
}

fn narrow_scan(scan: &mut TableScan, columns: &[usize]) {
    let mut needed = vec![false; scan.table.columns.len()];
    let of_filter = scan.filter.iter().flat_map(Expr::columns);
    for place in columns.iter().copied().chain(of_filter) {
        if let Some(slot) = needed.get_mut(place) {
            *slot = true;
        }
    }
    scan.needed = needed.contains(&false).then(|| needed.into());
}
