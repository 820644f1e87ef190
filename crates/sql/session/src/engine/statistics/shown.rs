//! Loads the stored statistics for a statement that reads them in `pg_class` or `pg_stats`.

use std::sync::Arc;

use meridian_sql_executor::may_read_columns;
use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_ir::expr::Env;
use meridian_sql_ir::logical::{Plan, Query};
use meridian_sql_types::SqlResult;

use super::cache::Known;
use super::stored::{distributions, summaries};
use crate::engine::Frame;

/// How many summaries are read in one batch.
const CHUNK: usize = 1_000;

/// How much of the statistics a statement shows.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::engine) enum Shown {
    Nothing,
    Sizes,
    Distributions,
}

impl Shown {
    /// Most queries of `pg_class` do not ask for sizes, and must not wait for them.
    pub(in crate::engine) fn by(query: &mut Query) -> Self {
        let (mut shown, mut sizes) = (Self::Nothing, Vec::new());
        query.plan.visit(&mut |operator| match operator {
            Plan::System(relation, _) if relation.name == "pg_stats" => shown = Self::Distributions,
            Plan::System(relation, ids) if relation.name == "pg_class" => {
                let columns = relation.columns.iter().zip(ids);
                let columns = columns.filter(|((name, _), _)| matches!(*name, "reltuples" | "relpages"));
                sizes.extend(columns.map(|(_, id)| *id));
            }
            _ => {}
        });
        if sizes.is_empty() {
            return shown;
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
        shown.max(if mentions > sizes.len() {
            Self::Sizes
        } else {
            Self::Nothing
        })
    }

    /// The environment of a frame, with these statistics in its catalog.
    pub(in crate::engine) async fn load(self, frame: &Frame) -> SqlResult<Arc<Env>> {
        let (mut env, mut held) = ((*frame.env).clone(), frame.run.memory.hold());
        let shown = &mut Arc::make_mut(&mut env.catalog).statistics;
        let txn = frame.statistics.shared.snapshot().await?;
        let tables: Vec<&Table> = frame.env.catalog.tables().collect();
        for tables in tables.chunks(CHUNK) {
            for (table, summary) in tables.iter().zip(summaries(&*txn, tables).await?) {
                let is_readable = |column: &Column| may_read_columns(table, &[column.id], &frame.env);
                let needs_all = self == Self::Distributions && table.visible().any(is_readable)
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
