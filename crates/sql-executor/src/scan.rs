//! Reads tables through their indexes.

mod spans;

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;

pub(crate) use self::spans::{Span, spans};
use super::batches::{Fetch, Made};
use super::rows::{missing_row, row_keys_of};
use super::{Output, Rows, Run, produce};

use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::expr::{Env, Expr, Row};
use meridian_sql_ir::plan::{Plan, TableScan};
use meridian_sql_ir::store::Scan;
use meridian_sql_types::{Datum, SqlResult};

/// The first page of a scan with LIMIT is at least this long.
const FIRST_PAGE: u64 = 16;

impl Run {
    /// The rows of a table that fit. With `for_update`, the commit fails if others change what was
    /// read.
    pub fn scan<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>, for_update: bool) -> Rows<'a> {
        self.map_scan(scan, env, for_update, |row, _| Ok(std::mem::take(row)))
    }

    /// The same for a schema change that runs beside writers, and must not conflict with them
    /// because it has read the table.
    pub fn scan_online<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>) -> Rows<'a> {
        self.decoded(scan, env, false, |row, _| Ok(std::mem::take(row)))
    }

    /// The scan that an operator may read row by row, without a batch of decoded rows between them.
    /// EXPLAIN ANALYZE needs these batches to count them.
    pub(super) fn fusible<'a>(&self, input: &'a Plan) -> Option<&'a TableScan> {
        match input {
            Plan::Scan(scan) if self.measures.is_none() => Some(scan),
            _ => None,
        }
    }

    /// What `map` makes of each row that fits. All rows are decoded into the same memory, unless
    /// `map` takes it.
    pub(super) fn map_scan<'a, R: Made + Send + 'a>(
        &'a self,
        scan: &'a TableScan,
        env: Arc<Env>,
        for_update: bool,
        map: impl FnMut(&mut Row, &Env) -> SqlResult<R> + Send + 'a,
    ) -> Rows<'a, R> {
        self.transaction.locks.note_read(scan.table.storage);
        self.decoded(scan, env, for_update, map)
    }

    fn decoded<'a, R: Made + Send + 'a>(
        &'a self,
        scan: &'a TableScan,
        env: Arc<Env>,
        for_update: bool,
        mut map: impl FnMut(&mut Row, &Env) -> SqlResult<R> + Send + 'a,
    ) -> Rows<'a, R> {
        let (decoder, mut row) = (RowDecoder::new(scan, &env.catalog), Row::new());
        self.mapped(self.stored(scan, env.clone(), for_update), move |stored| {
            decoder.decode(&[], &stored, &mut row)?;
            if let Some(filter) = &scan.filter
                && !filter.holds(&row, &env)?
            {
                return Ok(None);
            }
            let made = map(&mut row, &env)?;
            let bytes = made.bytes_beside(&mut row);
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

    /// The rows that the index names, as they are stored.
    fn stored<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>, for_update: bool) -> Rows<'a, Bytes> {
        produce(move |mut out| async move {
            let mut keys = Vec::new();
            let spans = match scan.bounds().any(Expr::can_wait) {
                true => spans(&Box::pin(self.with_constant_bounds(scan, &env)).await?, &env)?,
                false => spans(scan, &env)?,
            };
            for span in spans {
                match span {
                    Span::Key(key) => keys.push(key),
                    Span::Range(start, end) => {
                        self.range(scan, start, end, &env, for_update, &mut out).await?
                    }
                }
            }
            let (mut fetch, mut keys) = (Fetch::new(), keys.as_slice());
            while let Some(keys) = fetch.next(&mut keys) {
                let found = self.get(keys, for_update).await?;
                let found: Vec<Bytes> = found.into_iter().flatten().collect();
                fetch.learn(&found);
                self.emit(scan, found, for_update, &mut Fetch::new(), &mut out)
                    .await?;
            }
            Ok(())
        })
    }

    async fn with_constant_bounds(&self, scan: &TableScan, env: &Arc<Env>) -> SqlResult<TableScan> {
        let mut scan = scan.clone();
        for bound in scan.bounds_mut() {
            *bound = Expr::constant(self.eval(bound, &[], env).await?, bound.ty);
        }
        Ok(scan)
    }

    async fn get(&self, keys: &[Bytes], for_update: bool) -> SqlResult<Vec<Option<Bytes>>> {
        let mut values = self.txn.get(keys.to_vec(), for_update).await?;
        self.snapshot.restore_values(keys, &mut values);
        Ok(values)
    }

    /// Reads a range of an index. With LIMIT the first pages are short.
    async fn range(
        &self,
        scan: &TableScan,
        mut start: Bytes,
        mut end: Bytes,
        env: &Env,
        for_update: bool,
        out: &mut Output<Bytes>,
    ) -> SqlResult<()> {
        let (mut limit, mut fetch) = (first_page(scan, env)?, Fetch::new());
        loop {
            let request = Scan {
                start: start.clone(),
                end: end.clone(),
                limit,
                reverse: scan.is_reverse,
                for_update,
            };
            let mut pages = self.txn.scan(request).await?;
            let mut read = 0;
            loop {
                let mut page = pages.next().await?;
                let is_last = page.is_empty();
                if is_last && limit > 0 && read >= limit {
                    break;
                }
                read += u64::try_from(page.len()).unwrap_or_default();
                // The page covers `from..to`, and `start..end` is left.
                let (from, to) = match page.last() {
                    None => (start.clone(), end.clone()),
                    Some((last, _)) if scan.is_reverse => {
                        (last.clone(), std::mem::replace(&mut end, last.clone()))
                    }
                    Some((last, _)) => (
                        std::mem::replace(&mut start, [&last[..], &[0]].concat().into()),
                        start.clone(),
                    ),
                };
                self.snapshot.restore_page(&mut page, &from, &to, scan.is_reverse);
                let values = page.into_iter().map(|(_, value)| value).collect();
                self.emit(scan, values, for_update, &mut fetch, out).await?;
                if is_last {
                    return Ok(());
                }
            }
            limit = limit.saturating_mul(4);
        }
    }

    /// Hands on the rows of these entries.
    async fn emit(
        &self,
        scan: &TableScan,
        values: Vec<Bytes>,
        for_update: bool,
        fetch: &mut Fetch,
        out: &mut Output<Bytes>,
    ) -> SqlResult<()> {
        if values.is_empty() {
            return Ok(());
        }
        let mut held = self.memory.hold();
        if scan.index == 0 {
            return out.send_stored(values, &mut held).await;
        }
        let keys = row_keys_of(&scan.table, scan.index, &values);
        let mut keys = keys.as_slice();
        while let Some(keys) = fetch.next(&mut keys) {
            let rows = self.get(keys, for_update).await?;
            let values: Vec<Bytes> = rows
                .into_iter()
                .map(|row| row.ok_or_else(|| missing_row(&scan.table)))
                .collect::<SqlResult<_>>()?;
            fetch.learn(&values);
            out.send_stored(values, &mut held).await?;
        }
        Ok(())
    }
}

/// How many entries to ask for at first; 0: all.
fn first_page(scan: &TableScan, env: &Env) -> SqlResult<u64> {
    let mut rows = 0_u64;
    for count in &scan.limit {
        rows = rows.saturating_add(count.eval(&[], env)?.as_int().map_or(0, i64::unsigned_abs));
    }
    Ok(if scan.limit.is_empty() {
        0
    } else {
        rows.max(FIRST_PAGE)
    })
}
