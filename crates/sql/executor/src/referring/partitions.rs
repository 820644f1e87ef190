//! Finds the referencing rows of a foreign key in the partitions of its table.

use std::sync::Arc;

use futures::TryStreamExt;
use meridian_sql_ir::catalog::{ForeignKey, KeyForm};
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::{Conditions, KeyMatch, PartitionTest};
use meridian_sql_types::Datum;

use super::{Search, Source};
use crate::partitions::Layout;
use crate::{ExecutionContext, Rows, produce};

impl Search<'_> {
    /// What all the rows have in common that it can find.
    fn conditions(&self) -> Conditions {
        let searchable = self.searchable();
        let tests = self.key.columns.iter().enumerate().filter_map(|(at, id)| {
            // Under a nondeterministic collation, a referring value may have other bytes.
            let form = self.types.and_then(|types| types.form(at));
            let is_known = searchable.contains(id) && form.is_none_or(KeyForm::is_deterministic);
            let position = self.child.position(*id).filter(|_| is_known)?;
            let ty = self.child.columns.get(position)?.ty;
            let values = self.wanted.iter().filter_map(|values| values.get(at).cloned());
            let array = Expr::constant(Datum::array(ty.oid, values.collect()), ty.oid.array()?);
            Some((
                Expr::column(position, ty),
                PartitionTest::Match(KeyMatch::Any(array)),
            ))
        });
        Conditions {
            tests: tests.collect(),
            alternatives: Vec::new(),
        }
    }
}

impl ExecutionContext {
    /// [`Self::referring`] for a partitioned table.
    pub(super) fn referring_in_partitions<'a>(
        &'a self,
        search: &'a Search<'a>,
        source: Source<'a>,
        env: &'a Env,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let root = search.child;
            self.keep_definition(root).await?;
            let pruner = self.pruner(&Arc::new(root.clone()));
            for leaf in pruner.remaining(root, &search.conditions(), env)?.leaves() {
                let layout = Layout::new(root, leaf);
                let key = ForeignKey {
                    columns: leaf.ids_like(root, &search.key.columns),
                    ..search.key.clone()
                };
                let own = Search {
                    child: leaf,
                    key: &key,
                    ..*search
                };
                // Whole rows need the values from which their locators are made.
                let large = source
                    .large
                    .map(|large| [layout.positions(large), layout.key.clone()].concat());
                let source = Source {
                    view: source.view,
                    large: large.as_deref(),
                };
                let mut rows = self.referring(&own, source, env);
                while let Some(batch) = rows.try_next().await? {
                    let named = batch.iter().map(|row| layout.to_root(leaf, row));
                    out.send(named.collect::<Vec<Row>>()).await;
                }
            }
            Ok(())
        })
    }
}
