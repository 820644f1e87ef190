//! Shows the statistics of a database to the monitor.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::catalog::{Catalog, Database, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_monitor::database::{Commit, DatabaseStatistics, Range, RowEstimate};
use meridian_sql_types::tally::DatabaseTally;
use meridian_sql_types::{Oid, SqlResult};

use super::Statistics;
use super::sizes::{committed_size, size};

impl DatabaseStatistics for Statistics {
    fn known_catalog(&self) -> Arc<Catalog> {
        self.catalog.lock().clone()
    }

    fn tally(&self) -> &DatabaseTally {
        &self.tally
    }

    fn unreported(&self) -> Vec<(u32, Vec<Commit>)> {
        self.cache().unreported()
    }

    fn row_estimates<'a>(
        &'a self,
        run: &'a ExecutionContext,
        tables: Vec<&'a Table>,
        unreported: &'a BTreeMap<u32, Vec<Commit>>,
    ) -> BoxFuture<'a, SqlResult<BTreeMap<Oid, RowEstimate>>> {
        Box::pin(self.estimate_rows(run, tables, unreported))
    }

    fn size_of_ranges<'a>(
        &'a self,
        run: &'a ExecutionContext,
        ranges: Vec<Range>,
        is_shared: bool,
    ) -> BoxFuture<'a, SqlResult<i64>> {
        Box::pin(async move {
            Ok(size(is_shared.then_some(self), run, &*run.txn, ranges)
                .await?
                .bytes)
        })
    }

    fn size_of_database<'a>(
        &'a self,
        run: &'a ExecutionContext,
        env: &'a Env,
        database: &'a Database,
    ) -> BoxFuture<'a, SqlResult<i64>> {
        Box::pin(committed_size(self, run, env, database))
    }
}
