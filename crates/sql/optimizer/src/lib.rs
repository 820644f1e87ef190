//! Rewrites a logical plan, and lowers it to a physical one.
//!
//! | module | purpose |
//! |---|---|
//! | `parameters` | folds the parameters that choose among conditions |
//! | `rewrite` | the passes that improve a plan whatever the sizes of its tables |
//! | `estimate` | cardinalities, from statistics |
//! | `cost` | the cost model |
//! | `restriction`, `access_path`, `ordering` | the cheapest index for conditions, order and limit |
//! | `join_order` | the order and the methods of joins |
//! | `system_keys` | lookups in system relations |
//! | `lower` | asks these for their choices, and assigns positions to columns |
//! | `storage` | pushdown to storage nodes |
//!
//! A plan can be cached for further executions as long as its [`Assumptions`] hold.
#![forbid(unsafe_code)]

mod access_path;
mod aliases;
mod branches;
mod cost;
mod ctes;
mod estimate;
mod fold;
mod guards;
mod join_order;
mod leakproof;
mod lower;
mod ordering;
mod parameters;
mod properties;
mod prune;
mod pullup;
mod pushdown;
mod restriction;
mod rewrite;
mod storage;
mod system_keys;

use std::sync::Arc;

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::{self, Relation, TableRules};
use meridian_sql_ir::plan;
use meridian_sql_ir::statistics::TableStatistics;
use meridian_sql_types::interrupt::{self, spend};
use meridian_sql_types::{Context, Oid, SqlResult};

pub use self::cost::estimate_operator;
pub use self::estimate::{Assumptions, Distribution};
use self::estimate::{Estimator, Facts};
pub use self::parameters::{hoist_parameters, is_instance};
pub use self::restriction::{like_prefix, regex_prefix, unwidened};
pub use self::rewrite::check_constants;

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

/// What a plan may know of its parameters: the setting `plan_cache_mode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlanCacheMode {
    /// What can change the choice of a plan.
    Auto,
    /// Nothing, so it serves all values.
    ForceGeneric,
    /// They are constants, so it serves one execution.
    ForceCustom,
}

impl PlanCacheMode {
    /// The mode of a session.
    pub fn of(context: &Context) -> Self {
        match context.settings.text("plan_cache_mode") {
            "force_generic_plan" => Self::ForceGeneric,
            "force_custom_plan" => Self::ForceCustom,
            _ => Self::Auto,
        }
    }
}

/// Like [`optimize`], in any mode.
pub fn optimize_in(
    mode: PlanCacheMode,
    mut query: logical::Query,
    env: &Env,
    metadata: &dyn Metadata,
) -> SqlResult<(plan::Plan, Assumptions)> {
    if mode == PlanCacheMode::Auto || env.params.is_empty() {
        return optimize(query, env, metadata);
    }
    let mut assumptions = Assumptions::default();
    if mode == PlanCacheMode::ForceCustom {
        query
            .plan
            .visit_exprs_mut(&mut |node| parameters::substitute(node, &env.params));
        assumptions = Assumptions::custom();
    }
    let (plan, _) = optimize(
        query,
        &Env::new(env.context.clone(), env.catalog.clone()),
        metadata,
    )?;
    Ok((plan, assumptions))
}

/// The physical plan of a statement, with the test for whether it can serve other parameters than
/// those of `env`. As in PostgreSQL, it fails if a constant expression does.
pub fn optimize(
    query: logical::Query,
    env: &Env,
    metadata: &dyn Metadata,
) -> SqlResult<(plan::Plan, Assumptions)> {
    planning(|| {
        let mut relation = Relation::from(query);
        let is_optimizing = env.context.settings.is_on("meridian.optimizer");
        rewrite::flatten(&mut relation)?;
        let facts = match is_optimizing {
            true => {
                rewrite::one_row::propagate(&mut relation.plan);
                parameters::decide(&mut relation.plan, env, metadata)
            }
            false => Facts::default(),
        };
        let constants = Env::new(env.context.clone(), env.catalog.clone());
        rewrite::rewrite(&mut relation, &constants, metadata, is_optimizing)?;
        if is_optimizing {
            system_keys::pass_on(&mut relation.plan);
        }
        let estimator = Estimator::new(&[&relation.plan], env, metadata, is_optimizing);
        estimator.start_from(facts);
        let mut plan = lower::statement(relation, &estimator)?;
        storage::push_down(&mut plan, &env.context);
        Ok((plan, estimator.into_assumptions()))
    })
}

/// Prepares an expression that belongs to no query for the executor. It may name columns by
/// position, outside of its subqueries.
pub fn optimize_expr(mut expr: Expr, context: &Arc<Context>, catalog: &Arc<Catalog>) -> SqlResult<Expr> {
    planning(|| {
        let env = Env::new(context.clone(), catalog.clone());
        rewrite::standalone(&mut expr, &env)?;
        let mut subqueries = Vec::new();
        expr.walk(&mut |node| {
            if let Kind::Subquery(subquery) = &node.kind {
                subqueries.push(&subquery.query.plan);
            }
        });
        let estimator = Estimator::new(&subqueries, &env, &(), true);
        lower::standalone(expr, &estimator)
    })
}

/// Runs the passes so that they can be interrupted.
fn planning<T>(passes: impl FnOnce() -> SqlResult<T>) -> SqlResult<T> {
    let planned = interrupt::catch(passes)?;
    // An estimate takes any error for a lack of knowledge. Such a plan must not be kept.
    spend(0)?;
    Ok(planned)
}
