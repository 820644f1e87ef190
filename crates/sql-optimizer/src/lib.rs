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

use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::logical::{self, Plan, Relation, TableRules};
use meridian_sql_ir::plan;
use meridian_sql_ir::statistics::TableStatistics;
use meridian_sql_types::{Context, SqlResult};

/// What the optimizer knows of a table beyond its descriptor.
pub trait Metadata {
    /// `None`: it has not been sampled.
    fn statistics(&self, table: &Table) -> Option<Arc<TableStatistics>>;
    /// Its bound expressions, among them the keys and predicates of its indexes. `None`: unknown.
    fn rules(&self, table: &Table) -> Option<TableRules>;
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
pub fn optimize_with(query: logical::Query, env: &Env, _metadata: &dyn Metadata) -> SqlResult<plan::Query> {
    let logical::Query { plan, columns } = query;
    let mut relation = Relation {
        plan,
        columns: columns.iter().map(|column| column.id).collect(),
    };
    rewrite(&mut relation, &constant_env(&env.context, &env.catalog))?;
    Ok(plan::Query {
        plan: lower::statement(relation)?,
        columns,
    })
}

/// Prepares an expression that belongs to no query for the executor. It may name columns by
/// position, outside of its subqueries.
pub fn optimize_expr(mut expr: Expr, context: &Arc<Context>, catalog: &Arc<Catalog>) -> SqlResult<Expr> {
    let env = constant_env(context, catalog);
    let mut result = fold::expression(&mut expr, &env);
    expr.transform(&mut |node| {
        if let (Kind::Subquery(subquery), Ok(())) = (&mut node.kind, &result) {
            ctes::inline(&mut subquery.query.plan);
            result = rewrite_operators(&mut subquery.query, &env);
        }
    });
    result.and_then(|()| lower::standalone(expr))
}

fn rewrite(relation: &mut Relation, env: &Env) -> SqlResult<()> {
    ctes::inline(&mut relation.plan);
    aliases::remove(relation);
    rewrite_operators(relation, env)
}

/// The passes that keep the ids of the result.
fn rewrite_operators(relation: &mut Relation, env: &Env) -> SqlResult<()> {
    let (mut joins, mut projections) = (0, 0);
    relation.plan.visit(&mut |plan| match plan {
        Plan::Join(_) => joins += 1,
        Plan::Project(..) => projections += 1,
        _ => {}
    });
    prune::columns(relation);
    fold::constants(&mut relation.plan, env)?;
    if joins > 0 && projections > 0 {
        pullup::projections(&mut relation.plan);
    }
    pushdown::predicates(&mut relation.plan);
    if joins > 1 {
        join_order::choose(&mut relation.plan);
    }
    if projections > 1 {
        // Filters and joins no longer stand between them.
        prune::columns(relation);
    }
    Ok(())
}

fn constant_env(context: &Arc<Context>, catalog: &Arc<Catalog>) -> Env {
    Env {
        context: context.clone(),
        catalog: catalog.clone(),
        params: Arc::default(),
        outer: Vec::new(),
    }
}
