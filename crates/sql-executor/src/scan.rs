//! Reads tables through their indexes.

use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;

use super::batches::{Fetch, Made};
use super::rows::{append, as_stored, decode_into, row_keys_of};
use super::sort::count;
use super::{Output, Rows, Run, produce};
use meridian_sql_ir::catalog::keys::{self, prefix_end};
use meridian_sql_ir::expr::{Env, Row};
use meridian_sql_ir::plan::{Plan, TableScan};
use meridian_sql_ir::store::Scan;
use meridian_sql_types::{Datum, SqlError, SqlResult};

/// The first page of a scan with LIMIT is at least this long.
const FIRST_PAGE: u64 = 16;

/// What a scan reads.
pub(super) enum Part {
    /// One entry of a unique index.
    Key(Bytes),
    /// A range of an index.
    Range(Bytes, Bytes),
}

impl Run {
    /// The rows of a table that fit. With `for_update`, the commit fails if others change what was
    /// read.
    pub(crate) fn scan<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>, for_update: bool) -> Rows<'a> {
        self.map_scan(scan, env, for_update, |row, _| Ok(std::mem::take(row)))
    }

    /// The same for a schema change that runs beside writers, and must not conflict with them
    /// because it has read the table.
    pub(crate) fn scan_online<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>) -> Rows<'a> {
        self.decoded(scan, env, false, |row, _| Ok(std::mem::take(row)))
    }

    /// The scan that a step may read row by row, without a batch of decoded rows between them.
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
        self.held.note_read(scan.table.storage);
        self.decoded(scan, env, for_update, map)
    }

    fn decoded<'a, R: Made + Send + 'a>(
        &'a self,
        scan: &'a TableScan,
        env: Arc<Env>,
        for_update: bool,
        mut map: impl FnMut(&mut Row, &Env) -> SqlResult<R> + Send + 'a,
    ) -> Rows<'a, R> {
        let mut row = Row::new();
        self.mapped(self.stored(scan, env.clone(), for_update), move |stored| {
            decode_into(
                &mut row,
                &scan.table,
                &stored,
                &env.catalog,
                scan.needed.as_deref(),
            )?;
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
            while batches.try_next().await?.is_some() {}
            return Ok(());
        }
        let mut batches = self.rows(plan, env);
        while let Some(batch) = batches.try_next().await? {
            batch.iter().try_for_each(|row| visit(row))?;
        }
        Ok(())
    }

    /// The rows that the index names, as they are stored.
    fn stored<'a>(&'a self, scan: &'a TableScan, env: Arc<Env>, for_update: bool) -> Rows<'a, Bytes> {
        produce(move |mut out| async move {
            let mut keys = Vec::new();
            for part in parts(scan, &env)? {
                match part {
                    Part::Key(key) => keys.push(key),
                    Part::Range(start, end) => {
                        self.range(scan, start, end, &env, for_update, &mut out).await?
                    }
                }
            }
            let (mut fetch, mut keys) = (Fetch::new(), keys.as_slice());
            while let Some(keys) = fetch.next(&mut keys) {
                let found = self.txn.get(keys.to_vec(), for_update).await?;
                let found: Vec<Bytes> = found.into_iter().flatten().collect();
                fetch.learn(&found);
                self.emit(scan, found, for_update, &mut Fetch::new(), &mut out)
                    .await?;
            }
            Ok(())
        })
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
        let (mut most, mut fetch) = (0, Fetch::new());
        for expr in &scan.most {
            let negative = || SqlError::internal("a negative LIMIT");
            most += count(Some(expr), env, negative).ok().flatten().unwrap_or(0);
        }
        let mut limit = if scan.most.is_empty() {
            0
        } else {
            most.max(FIRST_PAGE)
        };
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
            let mut last = None;
            loop {
                let page = pages.next().await?;
                let Some((key, _)) = page.last() else { break };
                last = Some(key.clone());
                read += u64::try_from(page.len()).unwrap_or_default();
                let values = page.into_iter().map(|(_, value)| value).collect();
                self.emit(scan, values, for_update, &mut fetch, out).await?;
            }
            let (true, Some(last)) = (limit > 0 && read >= limit, last) else {
                return Ok(());
            };
            if scan.is_reverse {
                end = last;
            } else {
                start = [&last[..], &[0]].concat().into();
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
        let mut held = self.memory.hold();
        if scan.index == 0 {
            return out.send_stored(values, &mut held).await;
        }
        let keys = row_keys_of(&scan.table, &values);
        let mut keys = keys.as_slice();
        while let Some(keys) = fetch.next(&mut keys) {
            let rows = self.txn.get(keys.to_vec(), for_update).await?;
            let missing = || {
                SqlError::internal(format!(
                    "an index of {} names a row that is missing",
                    scan.table.name
                ))
            };
            let values: Vec<Bytes> = rows
                .into_iter()
                .map(|row| row.ok_or_else(missing))
                .collect::<SqlResult<_>>()?;
            fetch.learn(&values);
            out.send_stored(values, &mut held).await?;
        }
        Ok(())
    }
}

/// The parts of the index that can have fitting rows, in the order of the index.
pub(super) fn parts(scan: &TableScan, env: &Env) -> SqlResult<Vec<Part>> {
    let table = &scan.table;
    let Some(index) = table.indexes.get(scan.index) else {
        return Err(SqlError::internal("a scan of an index that does not exist"));
    };
    let column_type = |place: usize| {
        let id = index.columns.get(place).map(|column| column.column);
        table
            .columns
            .iter()
            .find(|column| Some(column.id) == id)
            .map(|column| column.ty)
    };
    // Each element: the values of the first columns.
    let mut prefixes: Vec<Vec<Datum>> = vec![Vec::new()];
    for (place, expr) in scan.equal.iter().enumerate() {
        let value = expr.eval(&[], env)?;
        let value = match column_type(place) {
            Some(ty) => as_stored(value, ty)?,
            None => Some(value),
        };
        match value {
            // Nothing equals NULL.
            None | Some(Datum::Null) => return Ok(Vec::new()),
            Some(value) => prefixes.iter_mut().for_each(|prefix| prefix.push(value.clone())),
        }
    }
    if let Some(any) = &scan.any {
        let Datum::Array(array) = any.eval(&[], env)? else {
            return Ok(Vec::new());
        };
        let mut values = Vec::new();
        for value in &array.values {
            let value = match column_type(0) {
                Some(ty) => as_stored(value.clone(), ty)?,
                None => Some(value.clone()),
            };
            values.extend(value.filter(|value| !value.is_null()));
        }
        values.sort_by(meridian_sql_types::types::order::compare);
        values.dedup_by(|a, b| meridian_sql_types::types::order::compare(a, b).is_eq());
        prefixes = values.into_iter().map(|value| vec![value]).collect();
    }
    let bound = |bound: &Option<(meridian_sql_ir::expr::Expr, bool)>| match bound {
        None => Ok(None),
        Some((expr, is_included)) => {
            let value = expr.eval(&[], env)?;
            let ty = column_type(scan.equal.len());
            let stored = match ty {
                Some(ty) => as_stored(value.clone(), ty)?,
                None => Some(value.clone()),
            };
            // Beyond the values of the column, the filter decides.
            Ok::<_, SqlError>(stored.map(|stored| (stored, *is_included)))
        }
    };
    let (from, to) = (bound(&scan.from)?, bound(&scan.to)?);
    let is_null = |bound: &Option<(Datum, bool)>| matches!(bound, Some((Datum::Null, _)));
    if is_null(&from) || is_null(&to) {
        return Ok(Vec::new());
    }
    let parts = prefixes.into_iter().map(|values| {
        let mut prefix = keys::index(table.storage, index.id);
        append(&mut prefix, table, scan.index, &values);
        let prefix = Bytes::from(prefix);
        if index.is_unique && values.len() == index.columns.len() {
            return Part::Key(prefix);
        }
        let is_descending = index
            .columns
            .get(values.len())
            .is_some_and(|column| column.is_descending);
        let with = |value: &Datum| {
            let mut key = prefix.to_vec();
            meridian_sql_types::encoding::key::append(value, is_descending, &mut key);
            Bytes::from(key)
        };
        // In the order of the index, which is the reverse one for a descending column.
        let (first, last) = if is_descending { (&to, &from) } else { (&from, &to) };
        let start = match first {
            Some((value, true)) => with(value),
            Some((value, false)) => prefix_end(&with(value)),
            None => prefix.clone(),
        };
        let end = match last {
            Some((value, true)) => prefix_end(&with(value)),
            Some((value, false)) => with(value),
            None => prefix_end(&prefix),
        };
        Part::Range(start, end)
    });
    let mut parts: Vec<Part> = parts.collect();
    if scan.is_reverse {
        parts.reverse();
    }
    Ok(parts)
}
