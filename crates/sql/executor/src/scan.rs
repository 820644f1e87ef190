//! Reads tables through their indexes.

mod entries;
mod inverted;
mod nearest;
mod row;
mod spans;

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;

use self::entries::Reader;
pub(crate) use self::row::reads_one_row;
pub(crate) use self::spans::{Span, merged, single_keys, spans, under};
use super::batches::Made;
use super::eval::passes;
use super::{ExecutionContext, Output, Rows, produce};

use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::{Plan, TableScan};
use meridian_sql_ir::store::KeyValue;
use meridian_sql_types::{Datum, SqlResult};

/// The first page of a scan with LIMIT and a filter is at least this long.
const FIRST_PAGE: u64 = 16;

impl ExecutionContext {
    /// The rows of a table that pass the filter. With `for_update`, the commit fails if others
    /// change what was read.
    pub fn scan<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>, for_update: bool) -> Rows<'a> {
        self.map_scan(scan, env, for_update, |row, _| Ok(std::mem::take(row)))
    }

    /// The same for an online schema change that runs concurrently with writers, and must not
    /// conflict with them because it has read the table.
    pub fn scan_online<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>) -> Rows<'a> {
        self.decoded(scan, env, false, |row, _| Ok(std::mem::take(row)))
    }

    /// The rows of a scan without a filter, undecoded but with their large values. The commit fails
    /// if others change them.
    pub fn scan_to_rewrite<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>) -> Rows<'a, Bytes> {
        self.transaction.locks.note_read(scan.table.storage);
        // The reader still counts the memory of these rows.
        self.mapped(self.stored(scan, env, true), |(_, row)| Ok(Some((row, 0))))
    }

    /// The scan that an operator may read row by row, without a batch of decoded rows between them.
    /// EXPLAIN ANALYZE needs these batches to count them.
    pub(super) fn fusible<'a>(&self, input: &'a Plan) -> Option<&'a TableScan> {
        match input {
            Plan::Scan(scan) if self.measures.is_none() => Some(scan),
            _ => None,
        }
    }

    /// What `map` makes of each row that passes the filter. All rows are decoded into the same
    /// memory, unless `map` takes it.
    pub(super) fn map_scan<'a, R: Made + Send + 'a>(
        &'a self,
        scan: &'a TableScan,
        env: Arc<Env>,
        for_update: bool,
        map: impl FnMut(&mut Row, &Env) -> SqlResult<R> + Send + 'a,
    ) -> Rows<'a, R> {
        if scan.table.is_partitioned() {
            return self.mapped_partitions(scan, env, for_update, map);
        }
        self.transaction.locks.note_read(scan.table.storage);
        match &scan.pushdown {
            Some(pushdown) => self.pushed_scan((scan, pushdown), env, for_update, map),
            None => self.decoded(scan, env, for_update, map),
        }
    }

    #[cold]
    fn mapped_partitions<'a, R: Made + Send + 'a>(
        &'a self,
        scan: &'a TableScan,
        env: Arc<Env>,
        for_update: bool,
        mut map: impl FnMut(&mut Row, &Env) -> SqlResult<R> + Send + 'a,
    ) -> Rows<'a, R> {
        self.mapped(
            self.scan_partitions(scan, env.clone(), for_update),
            move |mut row: Row| {
                let made = map(&mut row, &env)?;
                let bytes = made.retained_bytes(&mut row);
                Ok(Some((made, bytes)))
            },
        )
    }

    pub(super) fn decoded<'a, R: Made + Send + 'a>(
        &'a self,
        scan: &'a TableScan,
        env: Arc<Env>,
        for_update: bool,
        mut map: impl FnMut(&mut Row, &Env) -> SqlResult<R> + Send + 'a,
    ) -> Rows<'a, R> {
        if scan.nearest.is_some() {
            let rows = self.nearest_rows(scan, env.clone(), for_update);
            return self.mapped(rows, move |mut row: Row| {
                let made = map(&mut row, &env)?;
                let bytes = made.retained_bytes(&mut row);
                Ok(Some((made, bytes)))
            });
        }
        if reads_one_row(scan, &env) {
            return produce(move |mut out: Output<R>| async move {
                let mut held = self.memory.hold().transient();
                let found = self.only_row(scan, &env, for_update, &mut held).await?;
                if let Some(mut row) = found {
                    let made = map(&mut row, &env)?;
                    held.set(made.retained_bytes(&mut row))?;
                    out.send(vec![made]).await;
                }
                Ok(())
            });
        }
        let (decoder, mut row) = (RowDecoder::cached(scan, &env.catalog), Row::new());
        self.mapped(self.stored(scan, env.clone(), for_update), move |(key, value)| {
            decoder.decode(&key, &value, &mut row)?;
            if !passes(scan.filter.as_ref(), &row, &env)? {
                return Ok(None);
            }
            let made = map(&mut row, &env)?;
            let bytes = made.retained_bytes(&mut row);
            Ok(Some((made, bytes)))
        })
    }

    /// Calls `visit` for each row of a plan.
    pub(super) async fn for_each_row(
        &self,
        plan: &Plan,
        env: Arc<Env>,
        mut visit: impl FnMut(&[Datum]) -> SqlResult<()> + Send,
    ) -> SqlResult<()> {
        if let Some(scan) = self.fusible(plan) {
            let mut batches = self.map_scan(scan, env, false, |row, _| visit(row));
            while batches.try_next().await?.is_some() {
                self.flush_spilled().await?;
            }
            return Ok(());
        }
        let mut batches = self.rows(plan, env);
        while let Some(batch) = batches.try_next().await? {
            batch.iter().try_for_each(|row| visit(row))?;
            self.flush_spilled().await?;
        }
        Ok(())
    }

    /// The entries that a scan finds, with their rows as they are stored.
    fn stored<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>, for_update: bool) -> Rows<'a, KeyValue> {
        produce(move |out| async move {
            let evaluated = match scan.bounds().any(Expr::can_wait) {
                true => Some(Box::new(Box::pin(self.with_constant_bounds(scan, &env)).await?)),
                false => None,
            };
            let bounded = evaluated.as_deref().unwrap_or(scan);
            let mut reader = Reader::new(self, scan, for_update, first_page(scan, &env)?, out);
            let reads = self.reads(&env);
            (reader.env, reader.reads) = (Some(&*env), reads);
            if let Some(offset) = &scan.offset {
                reader.skipped = self.offset(Some(offset), &env).await?;
            }
            if bounded.is_inverted() {
                return Box::pin(self.search_items(bounded, &mut reader, &env)).await;
            }
            let spans = match bounded.union.as_slice() {
                [] => spans(bounded, &env)?,
                parts => Box::pin(reader.united(parts, &env)).await?,
            };
            reads.begin(scan, spans.len());
            match self.prefetched.get(scan, &spans) {
                Some([complete, others]) => {
                    reads.entries(scan, complete.len(), complete.len());
                    reader.send(complete).await?;
                    reader.emit(others).await
                }
                None => reader.read(spans).await,
            }
        })
    }

    /// The same for ascending spans of its index, in the order of the keys.
    pub(crate) fn read_spans<'a>(
        &'a self,
        scan: &'a TableScan,
        spans: Vec<Span>,
        env: &'a Env,
    ) -> Rows<'a, KeyValue> {
        self.transaction.locks.note_read(scan.table.storage);
        produce(move |out| async move {
            let mut reader = Reader::new(self, scan, false, 0, out);
            (reader.is_reverse, reader.needs_keys) = (false, true);
            (reader.env, reader.reads) = (Some(env), self.reads(env));
            reader.read(spans).await
        })
    }

    /// The same without the rows of a secondary index.
    pub(crate) fn read_entries<'a>(
        &'a self,
        scan: &'a TableScan,
        spans: Vec<Span>,
        for_update: bool,
    ) -> Rows<'a, KeyValue> {
        produce(move |out| async move {
            let mut reader = Reader::new(self, scan, for_update, 0, out);
            (reader.is_reverse, reader.fetches_rows) = (false, false);
            reader.read(spans).await
        })
    }

    /// The rows of entries.
    pub(crate) fn read_rows<'a>(&'a self, scan: &'a TableScan, entries: Vec<KeyValue>) -> Rows<'a, KeyValue> {
        produce(move |out| async move { Reader::new(self, scan, false, 0, out).emit(entries).await })
    }

    pub(crate) async fn with_constant_bounds(
        &self,
        scan: &TableScan,
        env: &Arc<Env>,
    ) -> SqlResult<TableScan> {
        let mut scan = scan.clone();
        for bound in scan.bounds_mut() {
            *bound = Expr::constant(self.eval(bound, &[], env).await?, bound.ty);
        }
        Ok(scan)
    }
}

/// How many entries to ask for at first; 0: all.
pub(super) fn first_page(scan: &TableScan, env: &Env) -> SqlResult<u64> {
    let rows = limited_rows(scan, env)?;
    Ok(match (scan.limit.is_empty(), &scan.filter) {
        (true, _) => 0,
        // One more shows a reader where the ties of its last row end.
        (false, None) => rows.saturating_add(1),
        (false, Some(_)) => rows.max(FIRST_PAGE),
    })
}

/// The same for a scan with a program, whose pages count only the rows that pass its filter. To
/// find one more than needed, storage might read thousands of entries.
pub(super) fn first_pushed_page(scan: &TableScan, env: &Env) -> SqlResult<u64> {
    let pushed = scan
        .pushdown
        .as_ref()
        .and_then(|pushdown| pushdown.filter.as_ref());
    match pushed.is_some() && !scan.limit.is_empty() {
        true => Ok(limited_rows(scan, env)?.max(1)),
        false => first_page(scan, env),
    }
}

/// How many rows the reader of a scan with LIMIT probably needs.
fn limited_rows(scan: &TableScan, env: &Env) -> SqlResult<u64> {
    let mut rows = 0_u64;
    for count in &scan.limit {
        rows = rows.saturating_add(count.eval(&[], env)?.as_int().map_or(0, i64::unsigned_abs));
    }
    Ok(rows)
}
