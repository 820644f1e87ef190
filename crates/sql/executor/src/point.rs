//! Point queries: single rows by their primary key. One read of the store is all that they need, so
//! they run without a transaction of their own.

pub mod lookups;

use bytes::Bytes;

use super::BATCH;
use super::counts::Reads;
use super::eval::is_plain;
use super::rows::decode_some;
use super::scan::{Span, spans};
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::plan::{Operation, Plan, TableScan};
use meridian_sql_types::SqlResult;
use meridian_sql_types::encoding::row::large;

/// The only table that a plan reads, if all of its other operators take one row after another.
fn table(plan: &Plan) -> Option<&TableScan> {
    match plan {
        Plan::Scan(scan) if scan.bounds().all(is_plain) => Some(scan),
        Plan::Filter(input, condition) | Plan::OneTimeFilter(input, condition) if is_plain(condition) => {
            table(input)
        }
        Plan::Project(input, exprs) if exprs.iter().all(is_plain) => table(input),
        _ => None,
    }
}

/// Whether a query may read single rows only.
pub fn is_possible(plan: &Plan) -> bool {
    // The rows are in the first index. In others there are only their keys.
    table(plan).is_some_and(is_point)
}

fn is_point(scan: &TableScan) -> bool {
    scan.index == 0 && scan.reads_single_keys()
}

/// The keys of all rows that a query reads. `None`: it needs more than single rows.
pub fn keys(plan: &Plan, env: &Env) -> SqlResult<Option<Vec<Bytes>>> {
    let Some(scan) = table(plan).filter(|scan| scan.reads_single_keys()) else {
        return Ok(None);
    };
    let key = |span| match span {
        Span::Key(key) => Some(key),
        Span::Range(..) => None,
    };
    let spans = spans(scan, env)?;
    Ok(match spans.len() <= BATCH {
        true => spans.into_iter().map(key).collect(),
        false => None,
    })
}

/// The keys that any plan reads before all others, if it begins with single rows.
pub fn first_keys(plan: &Plan, env: &Env) -> Option<Vec<Bytes>> {
    match plan {
        Plan::Scan(_) => keys(plan, env).ok()?,
        Plan::Filter(input, _) | Plan::Project(input, _) | Plan::Lock(input, _) => first_keys(input, env),
        Plan::Join(join) => first_keys(&join.left, env),
        Plan::Modify(modify) if !matches!(modify.operation, Operation::Insert(_)) => {
            first_keys(&modify.input, env)
        }
        _ => None,
    }
}

/// Whether a query needs large values of these rows, which only a transaction can read.
pub fn needs_large(plan: &Plan, found: &[Option<Bytes>]) -> bool {
    let is_needed =
        |id| table(plan).is_some_and(|scan| scan.table.position(id).is_some_and(|at| scan.reads_large(at)));
    let mut rows = found.iter().flatten();
    rows.any(|row| large::has_references(row) && large::small_values(row, is_needed).is_err())
}

/// The result of a query from the rows with these keys.
pub fn rows(plan: &Plan, found: Vec<Option<Bytes>>, env: &Env) -> SqlResult<Vec<Row>> {
    match plan {
        Plan::Scan(scan) => {
            let count = found.iter().flatten().count();
            Reads::of(env).scan(scan, found.len().max(1), count, count);
            let rows = found.into_iter().flatten();
            let rows =
                rows.map(|row| decode_some(&scan.table, &row, &env.catalog, scan.projection.as_deref()));
            let rows = rows.collect::<SqlResult<Vec<Row>>>()?;
            match &scan.filter {
                Some(filter) => keep(rows, filter, env),
                None => Ok(rows),
            }
        }
        Plan::OneTimeFilter(input, condition) if condition.holds(&[], env)? => rows(input, found, env),
        Plan::Filter(input, condition) => keep(rows(input, found, env)?, condition, env),
        Plan::Project(input, exprs) => {
            let rows = rows(input, found, env)?;
            rows.iter().map(|row| eval_all(exprs, row, env)).collect()
        }
        _ => Ok(Vec::new()),
    }
}

/// The rows for which a condition is true.
fn keep(rows: Vec<Row>, condition: &Expr, env: &Env) -> SqlResult<Vec<Row>> {
    let mut kept = Vec::with_capacity(rows.len());
    for row in rows {
        if condition.holds(&row, env)? {
            kept.push(row);
        }
    }
    Ok(kept)
}
