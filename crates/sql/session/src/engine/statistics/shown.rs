//! Loads the stored statistics for a statement that reads them in `pg_class` or `pg_stats`.

use std::sync::Arc;

use meridian_sql_executor::may_read_columns;
use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_ir::expr::{Env, Kind};
use meridian_sql_ir::function::Volatility;
use meridian_sql_ir::logical::{Plan, Query};
use meridian_sql_ir::plan::{self, KeyTest};
use meridian_sql_ir::system::{SIZE_COLUMNS, Scope, Wanted};
use meridian_sql_types::SqlResult;

use super::cache::Known;
use super::stored::{distributions, summaries};
use crate::engine::Frame;

/// How many summaries are read in one batch.
const CHUNK: usize = 1_000;

/// How much of the statistics a statement shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::engine) enum Shown {
    Nothing,
    /// It names `pg_class` once.
    SizesOfOneScan,
    Sizes,
    /// It names `pg_stats` once, and no sizes.
    DistributionsOfOneScan,
    Distributions,
}

impl Shown {
    /// Most queries of `pg_class` do not ask for sizes, and must not wait for them.
    pub(in crate::engine) fn by(query: &mut Query) -> Self {
        let (mut scans_of_stats, mut sizes) = (0, Vec::new());
        query.plan.visit(&mut |operator| match operator {
            Plan::System(relation, _) if relation.name == "pg_stats" => scans_of_stats += 1,
            Plan::System(relation, ids) if relation.name == "pg_class" => {
                let columns = relation.columns.iter().zip(ids);
                let columns = columns.filter(|((name, _), _)| SIZE_COLUMNS.contains(name));
                sizes.extend(columns.map(|(_, id)| *id));
            }
            _ => {}
        });
        if sizes.is_empty() && scans_of_stats == 0 {
            return Self::Nothing;
        }
        let mut mentions = query
            .columns
            .iter()
            .filter(|column| sizes.contains(&column.id))
            .count();
        query
            .plan
            .rename_columns(&mut |id| mentions += usize::from(sizes.contains(id)));
        // Each is mentioned once where it is defined.
        match (scans_of_stats, mentions > sizes.len()) {
            (0, false) => Self::Nothing,
            (0, true) if sizes.len() == SIZE_COLUMNS.len() => Self::SizesOfOneScan,
            (0, true) => Self::Sizes,
            (1, false) => Self::DistributionsOfOneScan,
            _ => Self::Distributions,
        }
    }

    /// The environment of a frame, with these statistics in its catalog.
    pub(in crate::engine) async fn load(self, plan: &plan::Plan, frame: &Frame) -> SqlResult<Arc<Env>> {
        let (mut env, mut held) = ((*frame.env).clone(), frame.run.memory.hold());
        let shown = &mut Arc::make_mut(&mut env.catalog).statistics;
        let txn = frame.statistics.shared.snapshot().await?;
        let scope = match self {
            Self::SizesOfOneScan => known_scope(plan, "pg_class", &frame.env),
            Self::DistributionsOfOneScan => known_scope(plan, "pg_stats", &frame.env),
            _ => None,
        };
        let tables: Vec<&Table> = scope.unwrap_or(Scope::ALL).tables(&frame.env.catalog).collect();
        for tables in tables.chunks(CHUNK) {
            for (table, summary) in tables.iter().zip(summaries(&*txn, tables).await?) {
                let is_readable = |column: &Column| may_read_columns(table, &[column.id], &frame.env);
                let needs_all = matches!(self, Self::Distributions | Self::DistributionsOfOneScan)
                    && table.visible().any(is_readable)
                    || table.indexes.iter().any(|index| index.predicate.is_some());
                let found = match (frame.statistics.analyzed(table), summary) {
                    (None, Some(summary)) if needs_all => {
                        let found = distributions(&*txn, table, &summary, &frame.env.catalog).await?;
                        found.map(Arc::new)
                    }
                    (None, Some(summary)) => Some(Arc::new(summary.statistics())),
                    (own, _) => own,
                };
                if let Some(found) = found {
                    held.add(Known::new(found.clone(), 0).bytes)?;
                    shown.insert(table.oid, found);
                }
            }
        }
        Ok(Arc::new(env))
    }
}

/// The objects that the only scan of a relation will read, if that is known before it runs.
fn known_scope(plan: &plan::Plan, relation: &str, env: &Env) -> Option<Scope> {
    let (mut pending, mut scans) = (vec![plan], Vec::new());
    while let Some(next) = pending.pop() {
        if let plan::Plan::System(scan) = next
            && scan.relation.name == relation
        {
            scans.push(scan);
        }
        next.for_each_input(&mut |input| pending.push(input));
        pending.extend(next.subplans().into_iter().map(|subquery| &*subquery.plan));
    }
    let [scan] = scans[..] else { return None };
    let lookup = scan
        .lookup
        .as_ref()
        .filter(|lookup| lookup.test == KeyTest::Equal)?;
    let value = &lookup.value;
    let needs_row = value.any(&mut |node| matches!(node.kind, Kind::Column(_) | Kind::Outer(..)));
    if needs_row || value.can_wait() || value.volatility() == Volatility::Volatile {
        return None;
    }
    // The scan evaluates it again, and reports an error.
    let wanted = Wanted::values(&[value.eval(&[], env).ok()?]);
    Some((scan.relation.keys.get(lookup.key)?.scope)(&env.catalog, &wanted))
}
