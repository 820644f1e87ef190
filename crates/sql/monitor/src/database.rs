//! What the monitor needs of the engine of a database.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::catalog::{Catalog, Database, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_types::tally::DatabaseTally;
use meridian_sql_types::{Oid, SqlResult};

/// The first key of a range, and the key after it.
pub type Range = (Bytes, Bytes);

/// The time of a commit, and how many rows of a table it has added and changed.
pub type Commit = (i64, i64, i64);

/// The rows of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowEstimate {
    /// How many rows the table has.
    pub live: i64,
    /// How many were inserted, updated or deleted since its last sample.
    pub modified: i64,
    /// When the last sample was begun.
    pub sampled: Option<i64>,
}

/// The statistics of one database on this node.
pub trait DatabaseStatistics: Send + Sync {
    /// The latest committed catalog that this node has read.
    fn known_catalog(&self) -> Arc<Catalog>;

    /// What the sessions of this node have done with the database.
    fn tally(&self) -> &DatabaseTally;

    /// What this node has committed and the store does not account for, by storage ids.
    fn unreported(&self) -> Vec<(u32, Vec<Commit>)>;

    /// The rows of these tables. `unreported`: the commits of all nodes, by storage ids.
    fn row_estimates<'a>(
        &'a self,
        run: &'a ExecutionContext,
        tables: Vec<&'a Table>,
        unreported: &'a BTreeMap<u32, Vec<Commit>>,
    ) -> BoxFuture<'a, SqlResult<BTreeMap<Oid, RowEstimate>>>;

    /// The bytes that a statement sees in ranges. `is_shared`: other transactions see the same.
    fn size_of_ranges<'a>(
        &'a self,
        run: &'a ExecutionContext,
        ranges: Vec<Range>,
        is_shared: bool,
    ) -> BoxFuture<'a, SqlResult<i64>>;

    /// The bytes of the committed definitions and tables of any database.
    fn size_of_database<'a>(
        &'a self,
        run: &'a ExecutionContext,
        env: &'a Env,
        database: &'a Database,
    ) -> BoxFuture<'a, SqlResult<i64>>;
}
