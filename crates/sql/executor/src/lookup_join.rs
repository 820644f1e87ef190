//! Lookup joins (batched index nested loops): find the right rows through an index, for many left
//! rows in one request.

mod partitions;

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::plan::{Join, JoinKind, Lookup, Plan, TableScan};
use meridian_sql_ir::store::STATEMENT_ROWS;
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::types::order;
use meridian_sql_types::{Datum, SqlResult};

use crate::batches::Batch;
use crate::eval::{is_plain, passes};
use crate::partitions::LeafScan;
use crate::prefetch::spans_for_each;
use crate::scan::{Span, merged};
use crate::{ExecutionContext, Output, pace};

/// The limit on the left rows that share a request.
const MAX_CHUNK: usize = 1_024;
/// If their right rows need more memory, fewer left rows share the next request.
const MAX_CHUNK_BYTES: usize = 4 << 20;
/// How many pairs of rows are compared before the results are sent.
const PAIRS: usize = 1_000;

/// A running join whose right rows are found for each left row.
pub(crate) struct NestedLoop<'a> {
    run: &'a ExecutionContext,
    join: &'a Join,
    env: &'a Arc<Env>,
    /// The columns of the result. Those of the right input are numbered after the left ones.
    columns: Vec<usize>,
    batch: Batch,
    /// Whether the condition can wait or has effects, so that no row is computed eagerly.
    is_lazy: bool,
    pairs: usize,
    /// How many left rows share the next request.
    chunk: usize,
}

/// The right rows of a chunk, in the order of the keys of their index entries.
struct Found {
    rows: Vec<(Bytes, Row)>,
    held: Held,
}

impl ExecutionContext {
    /// Looks up the right rows until the left ones are too many for that, and then builds a hash
    /// table for the rest.
    pub(crate) async fn lookup_join(
        &self,
        join: &Join,
        lookup: &Lookup,
        columns: Option<Vec<usize>>,
        env: &Arc<Env>,
        out: &mut Output,
    ) -> SqlResult<()> {
        let mut left = self.rows(&join.left, env.clone()).fuse();
        let (mut nested, mut held) = (
            NestedLoop::new(self, join, columns.clone(), env),
            self.memory.hold(),
        );
        let (mut waiting, mut seen) = (Vec::new(), 0);
        while let Some(rows) = left.try_next().await? {
            seen += rows.len();
            if !lookup.is_expected {
                held.add_rows(&rows)?;
            }
            waiting.extend(rows);
            if seen > lookup.max_rows {
                let left = stream::iter([Ok(waiting)]).chain(left).boxed();
                return self.hash_join(join, columns, left, env, out).await;
            }
            if lookup.is_expected {
                nested.look_up(lookup, &std::mem::take(&mut waiting), out).await?;
            }
        }
        nested.look_up(lookup, &waiting, out).await
    }
}

impl<'a> NestedLoop<'a> {
    pub(crate) fn new(
        run: &'a ExecutionContext,
        join: &'a Join,
        columns: Option<Vec<usize>>,
        env: &'a Arc<Env>,
    ) -> Self {
        let width = join.left_width + usize::from(join.kind.returns_right()) * join.right_width;
        Self {
            run,
            join,
            env,
            columns: columns.unwrap_or_else(|| (0..width).collect()),
            batch: run.batch(),
            is_lazy: !join.condition.iter().all(is_plain),
            pairs: 0,
            chunk: MAX_CHUNK,
        }
    }

    async fn look_up(&mut self, lookup: &Lookup, mut left: &[Row], out: &mut Output) -> SqlResult<()> {
        if !lookup.is_batched {
            self.run.prefetch(&lookup.plan, left, self.env).await?;
        }
        while let Some(first) = left.first() {
            let chunk = left.get(..self.chunk).unwrap_or(left);
            let done = match scan_of(&lookup.plan).filter(|_| lookup.is_batched && self.chunk > 1) {
                Some(of) if of.scan.table.is_partitioned() => {
                    Box::pin(self.batched_in_partitions(of, chunk, out)).await?
                }
                Some(scan) => self.batched(scan, chunk, out).await?,
                None => self.one(&lookup.plan, first, out).await.map(|()| 1)?,
            };
            left = left.get(done..).unwrap_or_default();
        }
        self.batch.send(out).await
    }

    /// Runs a plan for one left row.
    pub(crate) async fn one(&mut self, right: &Plan, left: &Row, out: &mut Output) -> SqlResult<()> {
        let mut rows = self
            .run
            .rows(right, Arc::new(self.env.inside(Arc::new(left.clone()))));
        let mut is_matched = false;
        while (!is_matched || self.join.kind.returns_right())
            && let Some(batch) = rows.try_next().await?
        {
            is_matched |= self.pair(left, batch.iter(), out).await?;
            self.batch.send(out).await?;
        }
        self.finish(left, is_matched, out).await?;
        self.batch.send(out).await?;
        pace(STATEMENT_ROWS).await;
        Ok(())
    }

    /// Joins a chunk with one request. Returns how many left rows are done: all, or none if their
    /// right rows are too many.
    async fn batched(&mut self, scan: ScanOf<'_>, left: &[Row], out: &mut Output) -> SqlResult<usize> {
        let wanted: Vec<_> = spans_for_each(scan.scan, left, self.env).collect::<SqlResult<_>>()?;
        let inside = self.env.inside(Arc::default());
        let Some(found) = self.read(scan, merged(wanted.concat()), &inside).await? else {
            self.chunk = (left.len() / 8).max(1);
            return Ok(0);
        };
        let searches = wanted.iter().map(Vec::len).sum();
        self.run.reads(self.env).scan(scan.scan, searches, 0, 0);
        for (row, spans) in left.iter().zip(&wanted) {
            let mut is_matched = false;
            for span in spans {
                is_matched |= self
                    .pair(row, span.select(&found.rows).iter().map(|(_, row)| row), out)
                    .await?;
            }
            self.finish(row, is_matched, out).await?;
        }
        Ok(left.len())
    }

    /// `None`: the rows need too much memory.
    async fn read(&mut self, of: ScanOf<'_>, spans: Vec<Span>, env: &Env) -> SqlResult<Option<Found>> {
        let (run, scan) = (self.run, of.scan);
        let (began, decoder) = (
            run.measures.as_ref().map(|_| run.now()),
            RowDecoder::new(scan, &env.catalog),
        );
        let (mut rows, mut decoded, mut held) = (Vec::new(), Row::new(), run.memory.hold());
        let mut pages = run.read_spans(scan, spans, env);
        while let Some(page) = pages.try_next().await? {
            let mut bytes = 0;
            for (key, value) in page {
                decoder.decode(&key, &value, &mut decoded)?;
                if passes(scan.filter.as_ref(), &decoded, env)?
                    && of.leaf.map_or(Ok(true), |leaf| leaf.finish(&mut decoded, env))?
                {
                    let row = match of.columns {
                        Some(columns) => eval_all(columns, &decoded, env)?,
                        None => decoded.clone(),
                    };
                    bytes +=
                        size::slot::<(Bytes, Row)>() + size_of_val(row.as_slice()) + key.len() + value.len();
                    if decoder.may_expand(&key, &value) {
                        bytes += row.iter().map(size::heap).sum::<usize>();
                        if held.bytes() + bytes > MAX_CHUNK_BYTES {
                            return Ok(None);
                        }
                    }
                    rows.push((key, row));
                }
            }
            if held.bytes() + bytes > MAX_CHUNK_BYTES {
                return Ok(None);
            }
            held.add(bytes)?;
        }
        if let Some(began) = began {
            run.count_loop(of.operator, rows.len(), began);
        }
        Ok(Some(Found { rows, held }))
    }

    /// Sends the pairs of a left row that meet the conditions. Returns whether there was one.
    async fn pair(
        &mut self,
        left: &Row,
        right: impl Iterator<Item = &Row> + Send,
        out: &mut Output,
    ) -> SqlResult<bool> {
        let (join, mut is_matched) = (self.join, false);
        for right in right {
            self.pairs += 1;
            if self.pairs.is_multiple_of(PAIRS) {
                self.batch.send(out).await?;
            }
            pace(1).await;
            if !has_equal_keys(&join.keys, left, right, self.env)? {
                continue;
            }
            let both = || [left.as_slice(), right].concat();
            let holds = match &join.condition {
                None => true,
                Some(condition) if self.is_lazy => self.run.holds(condition, &both(), self.env).await?,
                Some(condition) => condition.holds(&both(), self.env)?,
            };
            is_matched |= holds;
            if holds && !join.kind.returns_right() {
                break;
            }
            if holds && (self.batch.push(self.joined(left, right))? || self.is_lazy) {
                self.batch.send(out).await?;
            }
        }
        Ok(is_matched)
    }

    /// Sends what a left row gives once all of its right rows are known.
    async fn finish(&mut self, left: &Row, is_matched: bool, out: &mut Output) -> SqlResult<()> {
        match (self.join.kind, is_matched) {
            (JoinKind::Semi, true) | (JoinKind::Anti | JoinKind::Left, false) => {
                self.batch.add(self.joined(left, &[]), out).await
            }
            _ => Ok(()),
        }
    }

    /// The columns that `right` lacks are NULL.
    fn joined(&self, left: &[Datum], right: &[Datum]) -> Row {
        let value = |column: &usize| left.get(*column).or_else(|| right.get(column - left.len()));
        self.columns
            .iter()
            .map(|column| value(column).cloned().unwrap_or_default())
            .collect()
    }
}

pub(crate) fn has_equal_keys(keys: &[(Expr, Expr)], left: &Row, right: &Row, env: &Env) -> SqlResult<bool> {
    for (a, b) in keys {
        let (a, b) = (a.eval(left, env)?, b.eval(right, env)?);
        if a.is_null() || order::compare(&a, &b).is_ne() {
            return Ok(false);
        }
    }
    Ok(true)
}

/// The parts of a lookup that can be batched.
#[derive(Clone, Copy)]
struct ScanOf<'p> {
    operator: &'p Plan,
    scan: &'p TableScan,
    columns: Option<&'p [Expr]>,
    /// Present if the scan is that of a partition.
    leaf: Option<&'p LeafScan>,
}

fn scan_of(plan: &Plan) -> Option<ScanOf<'_>> {
    let (operator, columns) = match plan {
        Plan::Project(input, columns) => (&**input, Some(columns.as_slice())),
        plan => (plan, None),
    };
    match operator {
        Plan::Scan(scan) => Some(ScanOf {
            operator,
            scan,
            columns,
            leaf: None,
        }),
        _ => None,
    }
}
