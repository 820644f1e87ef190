//! Reads the partitions of a table, one after another or merged.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use futures::future::try_join_all;
use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::expr::Row;
use meridian_sql_ir::expr::{Env, Expr};
use meridian_sql_ir::plan::{KeyMatch, PartialAggregate, SortKey, TableScan};
use meridian_sql_types::{Datum, SqlResult};

use super::pruning::Remaining;
use super::{Layout, LeafScan, Pruner};
use crate::eval::passes;
use crate::sort::Order;
use crate::stream::Cursor;
use crate::{ExecutionContext, Output, Rows, produce};

/// At most so many partitions are asked for their first rows at once. A scan begins with one, in
/// case its reader wants few.
const MAX_WINDOW: usize = 16;

impl ExecutionContext {
    /// [`Self::scan`] for a partitioned table.
    pub(crate) fn scan_partitions<'a>(
        &'a self,
        scan: &'a TableScan,
        env: Arc<Env>,
        for_update: bool,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let evaluated = match scan.bounds().any(Expr::can_wait) {
                true => Some(Box::pin(self.with_constant_bounds(scan, &env)).await?),
                false => None,
            };
            let scan = evaluated.as_ref().unwrap_or(scan);
            if let (0, [locators]) = (scan.index, scan.prefix.as_slice()) {
                return Box::pin(self.read_located(scan, locators, &env, for_update, &mut out)).await;
            }
            let pruner = self.pruner(&scan.table);
            let mut remaining = self.remaining(&pruner, scan, &env)?;
            let rows = |leaf: &Table| self.leaf_rows(scan, leaf, &env, for_update);
            let order = scan.partitions.as_ref().map_or(&[][..], |planned| &planned.order);
            if order.is_empty() {
                return concatenate(remaining.leaves().map(rows), &mut out).await;
            }
            match pruner.direction(scan, &remaining, &env) {
                Some(true) => remaining.groups.reverse(),
                Some(false) => {}
                None => remaining.groups = vec![remaining.groups.concat()],
            }
            for group in remaining.groups {
                let mut inputs = group.into_iter().map(rows).collect::<SqlResult<Vec<_>>>()?;
                match inputs.len() {
                    1 => out.forward(inputs.swap_remove(0)).await?,
                    _ => self.merge_sorted(inputs, order, &env, &mut out).await?,
                }
            }
            Ok(())
        })
    }

    /// [`Self::partial_aggregate`] for a partitioned table.
    pub(crate) fn aggregate_partitions<'a>(
        &'a self,
        partial: &'a PartialAggregate,
        env: Arc<Env>,
    ) -> Rows<'a> {
        produce(move |mut out| async move {
            let scan = &partial.scan;
            let remaining = self.remaining(&self.pruner(&scan.table), scan, &env)?;
            let groups = |leaf: &Table| {
                let (own, env) = (LeafScan::new(scan, leaf, &env.catalog)?, env.clone());
                Ok(produce(move |mut out: Output| async move {
                    if own.has_locator() || own.scan.pushdown.is_none() {
                        return self
                            .aggregate_here(partial, self.finished(own, env.clone(), false), &env, &mut out)
                            .await;
                    }
                    let partial = PartialAggregate {
                        scan: own.scan,
                        ..partial.clone()
                    };
                    out.forward(self.partial_aggregate(&partial, env)).await
                }))
            };
            concatenate(remaining.leaves().map(groups), &mut out).await
        })
    }

    /// Prunes, and notes that the result depends on the partitioned tables that it has passed.
    pub(crate) fn remaining<'e>(
        &self,
        pruner: &Pruner,
        scan: &TableScan,
        env: &'e Env,
    ) -> SqlResult<Remaining<'e>> {
        let remaining = pruner.of_scan(scan, env)?;
        for table in remaining.inner.iter().copied().chain([&*scan.table]) {
            self.transaction.locks.note_read(table.storage);
        }
        Ok(remaining)
    }

    fn leaf_rows(
        &self,
        scan: &TableScan,
        leaf: &Table,
        env: &Arc<Env>,
        for_update: bool,
    ) -> SqlResult<Rows<'_>> {
        Ok(self.finished(LeafScan::new(scan, leaf, &env.catalog)?, env.clone(), for_update))
    }

    fn finished(&self, own: LeafScan, env: Arc<Env>, for_update: bool) -> Rows<'_> {
        produce(move |mut out| async move {
            let rows = self.scan(&own.scan, env.clone(), for_update);
            if !own.has_locator() {
                return out.forward(rows).await;
            }
            // The scan still counts the memory of these rows.
            let finish = |mut row: Row| Ok(own.finish(&mut row, &env)?.then_some((row, 0)));
            out.forward(self.mapped(rows, finish)).await
        })
    }

    /// Reads rows by their locators, as WHERE CURRENT OF does.
    async fn read_located(
        &self,
        scan: &TableScan,
        locators: &KeyMatch,
        env: &Env,
        for_update: bool,
        out: &mut Output,
    ) -> SqlResult<()> {
        let values = match locators {
            KeyMatch::Equal(value) | KeyMatch::Any(value) => match value.eval(&[], env)? {
                Datum::Array(array) => array.values.clone(),
                single => vec![single],
            },
            KeyMatch::Null => Vec::new(),
        };
        for value in values {
            let Datum::Bytea(key) = value else { continue };
            let Some(leaf) = env.catalog.located(&key) else {
                continue;
            };
            self.transaction.locks.note_read(leaf.storage);
            let found: Option<Bytes> = self.reader().get(vec![key], for_update).await?.pop().flatten();
            let Some(stored) = found else { continue };
            let row = self.read_row(self.reader(), leaf, stored, &|_| true, env).await?;
            let row = Layout::new(&scan.table, leaf).to_root(leaf, &row);
            if passes(scan.filter.as_ref(), &row, env)? {
                out.send(vec![row]).await;
            }
        }
        Ok(())
    }

    /// Merges inputs that each have this order. Equal rows come in the order of the inputs.
    async fn merge_sorted(
        &self,
        inputs: Vec<Rows<'_>>,
        keys: &[SortKey],
        env: &Env,
        out: &mut Output,
    ) -> SqlResult<()> {
        let (order, mut batch) = (Order::of(keys, 0..), self.batch());
        let mut cursors = Vec::from_iter(inputs.into_iter().map(Cursor::new));
        for window in cursors.chunks_mut(MAX_WINDOW) {
            try_join_all(window.iter_mut().map(Cursor::is_at_end)).await?;
        }
        // The next row of each input with the values of its keys, the first one last.
        let mut heads: Vec<(Row, usize, Row)> = Vec::new();
        let mut pending = Vec::from_iter(0..cursors.len());
        loop {
            for input in pending.drain(..) {
                // The reader may want no more than it has, so it gets that before another request.
                if cursors[input].is_between_batches() {
                    batch.send(out).await?;
                }
                if let Some(row) = cursors[input].next().await? {
                    let values = keys
                        .iter()
                        .map(|key| key.expr.eval(&row, env))
                        .collect::<SqlResult<Row>>()?;
                    let is_later = |(known, other, _): &(Row, usize, Row)| {
                        order.compare_rows(known, &values).then(other.cmp(&input)).is_gt()
                    };
                    heads.insert(heads.partition_point(is_later), (values, input, row));
                }
            }
            let Some((_, input, row)) = heads.pop() else {
                return batch.send(out).await;
            };
            batch.add(row, out).await?;
            pending.push(input);
        }
    }
}

/// Sends the rows of one input after another. The first reads of several share a round trip.
async fn concatenate<'a>(
    mut inputs: impl Iterator<Item = SqlResult<Rows<'a>>> + Send,
    out: &mut Output,
) -> SqlResult<()> {
    let mut width = 1;
    loop {
        let mut window = inputs.by_ref().take(width).collect::<SqlResult<Vec<_>>>()?;
        if window.is_empty() {
            return Ok(());
        }
        let firsts = try_join_all(window.iter_mut().map(TryStreamExt::try_next)).await?;
        for (first, rest) in firsts.into_iter().zip(window) {
            if let Some(first) = first {
                out.send(first).await;
                out.forward(rest).await?;
            }
        }
        width = MAX_WINDOW.min(4 * width);
    }
}
