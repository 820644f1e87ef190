//! What a schema change needs of the session that runs it.

use std::sync::Arc;

use futures::future::BoxFuture;
use meridian_sql_binder::Binder;
use meridian_sql_executor::ExecutionContext;
use meridian_sql_ir::catalog::{Catalog, Routine, View};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::plan::{Plan, QueryColumn};
use meridian_sql_parser::ast;
use meridian_sql_types::{Oid, SqlResult};

/// The environment of the running statement.
pub trait Frame: Sync {
    /// The transaction and the memory of the statement.
    fn run(&self) -> &ExecutionContext;

    /// The user, the settings and the parameters, with the catalog before the statement.
    fn env(&self) -> &Arc<Env>;

    /// The schemas for unqualified names.
    fn search_path(&self) -> &[Oid];

    /// The latest committed catalog that this node has read of the database with this number.
    fn known_catalog(&self, database: u32) -> Option<Arc<Catalog>>;

    /// A binder that knows the parameters and variables of the statement.
    fn binder<'a>(&'a self, text: &'a str) -> Binder<'a>;

    /// Plans the query of CREATE TABLE AS.
    fn plan_source<'a>(
        &'a self,
        text: &'a str,
        source: &'a ast::TableSource,
    ) -> BoxFuture<'a, SqlResult<NestedQuery>>;

    /// Plans the query of a materialized view, which runs as the user of `env`.
    fn plan_view<'a>(&'a self, view: &'a View, env: Arc<Env>) -> BoxFuture<'a, SqlResult<NestedQuery>>;

    /// Checks the body of a new routine whose language is SQL.
    fn check_sql_body(&self, routine: &Arc<Routine>, catalog: &Catalog) -> SqlResult<()>;
}

/// A query inside a schema change, ready to run.
pub struct NestedQuery {
    /// A run that shares the transaction and the memory of the schema change.
    pub run: Arc<ExecutionContext>,
    /// The user and the parameters of the query.
    pub env: Arc<Env>,
    /// The physical plan.
    pub plan: Arc<Plan>,
    /// The columns of the result.
    pub columns: Vec<QueryColumn>,
}
