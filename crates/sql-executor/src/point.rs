//! Queries for single rows by their primary key. One read of the store is all that they need, so
//! they run without a transaction of their own.

use bytes::Bytes;

use super::rows::decode_some;
use super::scan::{Part, parts};
use super::{BATCH, eval_all, keep};
use meridian_sql_types::SqlResult;
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{Operation, Plan, TableScan};

/// The only table that a plan reads, if all of its other steps take one row after another.
fn table(plan: &Plan) -> Option<&TableScan> {
    match plan {
        Plan::Scan(scan) => Some(scan),
        Plan::Filter(input, _) | Plan::Project(input, _) => table(input),
        _ => None,
    }
}

/// Whether a query may read single rows only.
pub(crate) fn is_possible(plan: &Plan) -> bool {
    table(plan).is_some_and(|scan| {
        let index = scan.table.indexes.first();
        let width = index.map(|index| index.columns.len());
        // The rows are in the first index. In others there are only their keys.
        scan.index == 0 && (Some(scan.equal.len()) == width || scan.any.is_some() && width == Some(1))
    })
}

/// The keys of all rows that a query reads. `None`: it needs more than single rows.
pub(crate) fn keys(plan: &Plan, env: &Env) -> SqlResult<Option<Vec<Bytes>>> {
    let Some(scan) = table(plan) else {
        return Ok(None);
    };
    let key = |part| match part {
        Part::Key(key) => Some(key),
        Part::Range(..) => None,
    };
    let parts = parts(scan, env)?;
    Ok(match parts.len() <= BATCH {
        true => parts.into_iter().map(key).collect(),
        false => None,
    })
}

/// The keys that any plan reads before all others, if it begins with single rows.
pub(crate) fn first_keys(plan: &Plan, env: &Env) -> Option<Vec<Bytes>> {
    match plan {
        Plan::Scan(_) => keys(plan, env).ok()?,
        Plan::Filter(input, _) | Plan::Project(input, _) | Plan::Lock(input, _) => first_keys(input, env),
        Plan::Join(join) => first_keys(&join.left, env),
        Plan::Modify(modify) => match &modify.operation {
            Operation::Update { input, .. } | Operation::Delete { input } => first_keys(input, env),
            Operation::Insert { .. } => None,
        },
        _ => None,
    }
}

/// The result of a query from the rows with these keys.
pub(crate) fn rows(plan: &Plan, found: Vec<Option<Bytes>>, env: &Env) -> SqlResult<Vec<Row>> {
    match plan {
        Plan::Scan(scan) => {
            let rows = found.into_iter().flatten();
            let rows = rows.map(|row| decode_some(&scan.table, &row, &env.catalog, scan.needed.as_deref()));
            let rows = rows.collect::<SqlResult<Vec<Row>>>()?;
            match &scan.filter {
                Some(filter) => keep(rows, filter, env),
                None => Ok(rows),
            }
        }
        Plan::Filter(input, condition) => keep(rows(input, found, env)?, condition, env),
        Plan::Project(input, exprs) => {
            let rows = rows(input, found, env)?;
            rows.iter().map(|row| eval_all(exprs, row, env)).collect()
        }
        _ => Ok(Vec::new()),
    }
}
