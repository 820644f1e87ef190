//! `pg_column_compression`. Values do not know how they were stored, so it reads their row again.

use meridian_sql_ir::expr::Env;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::chunk_keys;
use crate::rows::row_key;
use crate::{ExecutionContext, WaitingFunction, declare};

/// Takes a table, the id of a column and a primary key. The binder has checked the privileges.
pub(crate) static FUNCTIONS: &[WaitingFunction] = &[WaitingFunction {
    descriptor: declare("stored compression", &[Oid::OID, Oid::INT8, Oid::ANY], Oid::TEXT)
        .variadic()
        .internal(),
    call: |run, env, args| Box::pin(compression(run, env, args)),
}];

async fn compression(run: &ExecutionContext, env: &Env, args: &[Datum]) -> SqlResult<Datum> {
    let [Datum::Oid(oid), Datum::Int8(column), primary @ ..] = args else {
        return Err(SqlError::internal("a compression without a column"));
    };
    let Some(table) = env.catalog.table(*oid) else {
        return Ok(Datum::Null);
    };
    let references = run.references_of(&[row_key(table, primary)]).await?.concat();
    let found = references.iter().find(|large| i64::from(large.column) == *column);
    let Some(large) = found else {
        return Ok(Datum::Null);
    };
    let chunks: Vec<_> = chunk_keys(table, large).zip(large.chunks()).collect();
    for (key, (_, length)) in chunks {
        let stored = run.txn.get(vec![key], false).await?;
        if stored.iter().flatten().any(|chunk| chunk.len() < length) {
            return Ok(Datum::text("lz4"));
        }
    }
    Ok(Datum::Null)
}
