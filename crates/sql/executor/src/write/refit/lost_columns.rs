//! Refuses rows that bring values for a column that was dropped or renamed.
//!
//! A migration may rely on such a change to stop the column's writers, and copy or convert its
//! values in another transaction. A row passes only if the writer could have omitted the column.

use std::slice::from_ref;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Catalog, Column, Table};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::store::Transaction;
use meridian_sql_types::error::Refusal;
use meridian_sql_types::{Datum, SqlResult};
use meridian_types::mutation::{Rule, is_broken};

use crate::ExecutionContext;
use crate::referential_actions::is_identical;

pub(super) struct LostColumns {
    /// The earlier descriptor, with only these columns.
    table: Table,
    /// Their defaults. NULL for one that cannot be computed again.
    defaults: Row,
    /// It has the earlier catalog, because their types may be gone too.
    env: Env,
}

/// It may fail for a writer that has not used it, as with a setting that the session lacks.
fn repeated_default(run: &ExecutionContext, table: &Table, column: &Column, env: &Env) -> SqlResult<Datum> {
    let default = run.session.definitions.default(table, column, env)?;
    match default.can_wait() || default.volatility() == Volatility::Volatile {
        true => Ok(Datum::Null),
        false => default.eval(&[], env),
    }
}

impl LostColumns {
    /// Those of `old`, a table of the catalog `earlier`, if `new` has lost any.
    pub(super) fn new(
        run: &ExecutionContext,
        old: &Table,
        new: &Table,
        earlier: &Catalog,
        env: &Env,
    ) -> Option<Self> {
        let assignable = old.lost_columns(new).filter(|column| column.generated.is_none());
        let columns: Vec<Column> = assignable.cloned().collect();
        if columns.is_empty() || is_broken(Rule::LostColumn) {
            return None;
        }
        let env = Env::new(env.context.clone(), Arc::new(earlier.clone()));
        let default = |column: &Column| {
            repeated_default(run, old, column, &env).unwrap_or_else(|error| {
                tracing::debug!(code = error.code, "the default of a lost column is unknown");
                Datum::Null
            })
        };
        let defaults = columns.iter().map(default).collect();
        let table = Table {
            columns,
            ..old.clone()
        };
        Some(Self { table, defaults, env })
    }

    /// An updated row must have kept its values, and a new one must have NULLs or the defaults.
    pub(super) async fn check(
        &self,
        run: &ExecutionContext,
        committed: &dyn Transaction,
        old: Option<Bytes>,
        new: Bytes,
    ) -> SqlResult<()> {
        let Self { table, defaults, env } = self;
        let is_inserted = old.is_none();
        let expected = match old {
            Some(old) => run.read_row(committed, table, old, &|_| true, env).await?,
            None => defaults.clone(),
        };
        let new = run.read_row(&*run.txn, table, new, &|_| true, env).await?;
        for ((column, value), expected) in table.columns.iter().zip(&new).zip(&expected) {
            let is_omitted =
                is_inserted && value.is_null() || is_identical(from_ref(expected), from_ref(value));
            if !is_omitted {
                return Err(Refusal::Outdated.error().detail(format!(
                    "Another transaction has dropped or renamed column \"{}\" of table \"{}\".",
                    column.name, table.name
                )));
            }
        }
        Ok(())
    }
}
