//! The logical passes, in their order. Those with a star run only while the optimizer is on.
//!
//! | module | purpose |
//! |---|---|
//! | `lateral` | keeps lateral subqueries with volatile calls lateral |
//! | `ctes` | inlines CTEs, and drops unused ones |
//! | `aliases` | removes columns that only rename another |
//! | `one_row` * | propagates the values of queries without a table into conditions |
//! | `prune` | column pruning |
//! | `fold` | constant folding |
//! | `normalize` * | moves NOT inward, and factors common predicates out of OR |
//! | `decorrelate` * | decorrelation: turns subqueries into joins |
//! | `outer_joins` * | turns outer joins into inner and left ones |
//! | `branches` | copies columns that can fail to where a condition guards them |
//! | `pullup` | projection pull-up |
//! | `pushdown` | predicate pushdown, as far as volatile `guards` allow it |
//! | `implied` * | infers predicates from equalities and from OR |
//! | `redundant` * | removes what keys and NOT NULL make unnecessary |
//! | `extremes` * | reads `min` and `max` from the end of an index |
//! | `prune` | once more; * also removes left joins and keys of GROUP BY |
//! | `limits` * | limit pushdown, below projections, left joins and UNION ALL |
//!
//! They ask `conditions`, `indexes`, `nulls` and `unique` about plans. None of them compares costs.

pub(crate) mod conditions;
mod decorrelate;
mod extremes;
mod implied;
mod indexes;
pub(crate) mod lateral;
mod limits;
mod normalize;
pub(crate) mod nulls;
pub(crate) mod one_row;
mod outer_joins;
mod redundant;
pub(crate) mod unique;

use std::cell::Cell;
use std::collections::BTreeMap;

use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, JoinKind, Plan, Query, Relation, visit_deep_mut};
use meridian_sql_types::SqlResult;

pub(crate) use self::normalize::normalize;
use crate::properties::has_subquery;
use crate::prune::Stage;
use crate::{Metadata, aliases, branches, ctes, fold, prune, pullup, pushdown};

/// Above the columns of the binder and of `ctes`.
const FIRST_NEW_COLUMN: u32 = 3 << 30;
/// The limit on rounds of predicate inference. A round can reach the joins of one more subquery.
const MAX_IMPLYING_ROUNDS: usize = 3;
/// Projection pull-up can stack all projections of a plan, which is dropped by recursion.
const MAX_LIFTED_PROJECTIONS: usize = 2_000;

/// The first passes, after which conditions name the columns behind CTEs and views.
pub(crate) fn flatten(relation: &mut Relation) -> SqlResult<()> {
    lateral::add_anchors(&mut relation.plan);
    ctes::inline(&mut relation.plan)?;
    aliases::remove(relation);
    Ok(())
}

/// The passes after [`flatten`]. `env` has no parameters.
pub(crate) fn rewrite(
    relation: &mut Relation,
    env: &Env,
    metadata: &dyn Metadata,
    is_optimizing: bool,
) -> SqlResult<()> {
    if !is_optimizing {
        return basic_passes(relation, env);
    }
    let rewriter = Rewriter {
        env,
        metadata,
        next_column: Cell::new(FIRST_NEW_COLUMN),
    };
    rewriter.all_passes(relation)
}

/// Fails if planning a query would, because of a constant expression. `env` has no parameters.
pub fn check_constants(query: Query, env: &Env) -> SqlResult<()> {
    let mut relation = Relation::from(query);
    crate::planning(|| flatten(&mut relation).and_then(|()| basic_passes(&mut relation, env)))
}

/// Rewrites an expression that belongs to no query, and its subqueries.
pub(crate) fn standalone(expr: &mut Expr, env: &Env) -> SqlResult<()> {
    let mut result = fold::expression(expr, env);
    expr.transform(&mut |node| {
        if let (Kind::Subquery(subquery), Ok(())) = (&mut node.kind, &result) {
            lateral::add_anchors(&mut subquery.query.plan);
            result =
                ctes::inline(&mut subquery.query.plan).and_then(|()| basic_passes(&mut subquery.query, env));
        }
    });
    result
}

/// The passes without a star that keep the ids of the result.
fn basic_passes(relation: &mut Relation, env: &Env) -> SqlResult<()> {
    let found = Census::of(&relation.plan);
    prune::columns(relation, Stage::BeforeFolding);
    fold::constants(&mut relation.plan, env)?;
    defer_columns(relation, &found);
    pushdown::predicates(&mut relation.plan, false);
    if found.projections > 1 {
        // Filters and joins no longer stand between them.
        prune::columns(relation, Stage::AfterFolding);
    }
    Ok(())
}

/// Has computed columns evaluated only for the rows and branches that need them.
fn defer_columns(relation: &mut Relation, found: &Census) {
    if !(1..=MAX_LIFTED_PROJECTIONS).contains(&found.projections) {
        return;
    }
    if branches::copy_columns(&mut relation.plan) {
        prune::columns(relation, Stage::AfterFolding);
    }
    if found.joins > 0 {
        pullup::projections(&mut relation.plan);
    }
}

/// What the passes share.
struct Rewriter<'a> {
    env: &'a Env,
    metadata: &'a dyn Metadata,
    next_column: Cell<u32>,
}

impl Rewriter<'_> {
    fn all_passes(&self, relation: &mut Relation) -> SqlResult<()> {
        prune::columns(relation, Stage::BeforeFolding);
        let plan = &mut relation.plan;
        fold::constants(plan, self.env)?;
        normalize::conditions(plan, self);
        let mut found = Census::of(plan);
        if found.has_subqueries || found.joins > 0 {
            decorrelate::subqueries(plan, self);
            found = Census::of(plan);
        }
        if found.has_outer_joins {
            outer_joins::simplify(plan);
        }
        defer_columns(relation, &found);
        let plan = &mut relation.plan;
        pushdown::predicates(plan, true);
        for round in 0..found.joins.min(MAX_IMPLYING_ROUNDS) {
            if !implied::add(plan, self, round == 0) {
                break;
            }
            pushdown::predicates(plan, true);
        }
        redundant::remove(plan);
        if found.has_aggregates {
            extremes::use_indexes(plan, self);
        }
        if found.projections > 1 || found.has_outer_joins || found.has_aggregates {
            prune::columns(relation, Stage::AfterRewriting);
        }
        if found.has_limits {
            limits::push(&mut relation.plan);
        }
        Ok(())
    }

    fn new_column(&self) -> ColumnId {
        ColumnId(self.next_column.replace(self.next_column.get() + 1))
    }

    /// Gives the columns that a plan defines new ids, also in expressions over it.
    fn renumber<'e>(&self, plan: &mut Plan, exprs: impl IntoIterator<Item = &'e mut Expr>) {
        let mut new = BTreeMap::new();
        plan.visit(&mut |plan| {
            plan.defined(&mut |id| {
                new.insert(*id, self.new_column());
            });
        });
        let mut rename = |id: &mut ColumnId| *id = *new.get(id).unwrap_or(id);
        plan.rename_columns(&mut rename);
        for expr in exprs {
            visit_deep_mut(expr, &mut |node| {
                if let Kind::Var(id) = &mut node.kind {
                    rename(id);
                }
            });
        }
    }
}

/// What a plan contains, so that passes without work are skipped.
#[derive(Default)]
struct Census {
    joins: usize,
    projections: usize,
    has_outer_joins: bool,
    has_subqueries: bool,
    has_aggregates: bool,
    has_limits: bool,
}

impl Census {
    fn of(plan: &Plan) -> Self {
        let mut found = Self::default();
        plan.visit(&mut |plan| {
            plan.exprs(&mut |expr| found.has_subqueries = found.has_subqueries || has_subquery(expr));
            match plan {
                Plan::Join(join) => {
                    found.joins += 1;
                    found.has_outer_joins |=
                        matches!(join.kind, JoinKind::Left | JoinKind::Right | JoinKind::Full);
                }
                Plan::Project(..) => found.projections += 1,
                Plan::Aggregate(_) => found.has_aggregates = true,
                Plan::Limit(..) => found.has_limits = true,
                _ => {}
            }
        });
        found
    }
}
