//! The sequence of the logical passes.

use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::logical::{Plan, Relation};
use meridian_sql_types::SqlResult;

use crate::{Metadata, aliases, ctes, fold, prune, pullup, pushdown};

/// Rewrites a statement. `env` has no parameters.
pub(crate) fn rewrite(
    relation: &mut Relation,
    env: &Env,
    _metadata: &dyn Metadata,
    _is_optimizing: bool,
) -> SqlResult<()> {
    ctes::inline(&mut relation.plan);
    aliases::remove(relation);
    operators(relation, env)
}

/// Rewrites an expression that belongs to no query, and its subqueries.
pub(crate) fn standalone(expr: &mut Expr, env: &Env) -> SqlResult<()> {
    let mut result = fold::expression(expr, env);
    expr.transform(&mut |node| {
        if let (Kind::Subquery(subquery), Ok(())) = (&mut node.kind, &result) {
            ctes::inline(&mut subquery.query.plan);
            result = operators(&mut subquery.query, env);
        }
    });
    result
}

/// The passes that keep the ids of the result.
fn operators(relation: &mut Relation, env: &Env) -> SqlResult<()> {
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
    if projections > 1 {
        // Filters and joins no longer stand between them.
        prune::columns(relation);
    }
    Ok(())
}
