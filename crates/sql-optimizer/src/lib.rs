//! Rewrites a logical plan, and lowers it to a physical one.
//!
//! The optimizer follows rules and has no statistics. Its passes, in their order:
//!
//! | module | purpose |
//! |---|---|
//! | `ctes` | inlines WITH queries, and drops unused ones |
//! | `aliases` | removes columns that only rename another |
//! | `prune` | removes columns that nothing uses |
//! | `fold` | constant folding |
//! | `pullup` | moves projections above joins |
//! | `pushdown` | predicate pushdown |
//! | `join_order` | avoids cross products |
//! | `lower` | assigns positions, and chooses how joins and subqueries run |
//!
//! Lowering asks `access_path` for an index, and `ordering` whether a sort is needed.
//!
//! A plan depends on neither parameters nor settings, so it can be kept for further executions.
#![forbid(unsafe_code)]

mod access_path;
mod aliases;
mod ctes;
mod fold;
mod join_order;
mod leakproof;
mod lower;
mod ordering;
mod properties;
mod prune;
mod pullup;
mod pushdown;
mod rewrite;

use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::{self, Plan, Relation, TableRules};
use meridian_sql_ir::plan;
use meridian_sql_ir::statistics::TableStatistics;
use meridian_sql_types::{Context, Oid, SqlResult};

/// What the optimizer knows of a table beyond its descriptor.
pub trait Metadata {
    /// `None`: it has not been sampled.
    fn statistics(&self, table: &Table) -> Option<Arc<TableStatistics>>;
    /// Its bound expressions, among them the keys and predicates of its indexes. `None`: unknown.
    fn rules(&self, table: &Table) -> Option<TableRules>;
    /// The operator with exactly this signature, as the binder would find it. `None`: unknown.
    fn operator(&self, _symbol: &str, _args: &[Oid]) -> Option<&'static Descriptor> {
        None
    }
}

/// Knows nothing.
impl Metadata for () {
    fn statistics(&self, _: &Table) -> Option<Arc<TableStatistics>> {
        None
    }

    fn rules(&self, _: &Table) -> Option<TableRules> {
        None
    }
}

/// The physical plan of a statement, without statistics.
pub fn optimize(
    query: logical::Query,
    context: &Arc<Context>,
    catalog: &Arc<Catalog>,
) -> SqlResult<plan::Query> {
    optimize_with(query, &constant_env(context, catalog), &())
}

/// The physical plan of a statement. As in PostgreSQL, it fails if a constant expression does.
/// The parameters of `env` serve only for estimates: the plan is right for all values.
pub fn optimize_with(query: logical::Query, env: &Env, metadata: &dyn Metadata) -> SqlResult<plan::Query> {
    let logical::Query { plan, columns } = query;
    let mut relation = Relation {
        plan,
        columns: columns.iter().map(|column| column.id).collect(),
    };
    let constants = constant_env(&env.context, &env.catalog);
    rewrite::rewrite(&mut relation, &constants, metadata, true)?;
    order_joins(&mut relation.plan);
    Ok(plan::Query {
        plan: lower::statement(relation)?,
        columns,
    })
}

/// Prepares an expression that belongs to no query for the executor. It may name columns by
/// position, outside of its subqueries.
pub fn optimize_expr(mut expr: Expr, context: &Arc<Context>, catalog: &Arc<Catalog>) -> SqlResult<Expr> {
    rewrite::standalone(&mut expr, &constant_env(context, catalog))?;
    expr.transform(&mut |node| {
        if let Kind::Subquery(subquery) = &mut node.kind {
            order_joins(&mut subquery.query.plan);
        }
    });
    lower::standalone(expr)
}

fn order_joins(plan: &mut Plan) {
    if properties::contains(plan, &|plan| matches!(plan, Plan::Join(_))) {
        join_order::choose(plan);
    }
}

fn constant_env(context: &Arc<Context>, catalog: &Arc<Catalog>) -> Env {
    Env {
        context: context.clone(),
        catalog: catalog.clone(),
        params: Arc::default(),
        outer: Vec::new(),
    }
}
