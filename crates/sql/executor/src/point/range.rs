//! Queries of one short range of an index. They need a snapshot of the store, but no executor.

use std::borrow::Cow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use bytes::Bytes;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::keys;
use meridian_sql_ir::expr::{Env, Expr, Row, eval_all};
use meridian_sql_ir::plan::{Plan, TableScan};
use meridian_sql_ir::pushdown::found_rows;
use meridian_sql_ir::store::{Begin, KeyValue, ProgramScan, ROW_STEPS, Scan, Store, Transaction};
use meridian_sql_types::memory::{Held, size};
use meridian_sql_types::{SqlError, SqlResult, interrupt};

use crate::batches::{BATCH_BYTES, Fetch};
use crate::counts::Reads;
use crate::eval::{is_plain, passes};
use crate::operators::{picks_columns, take_columns};
use crate::rows::{row_keys_of, row_lookup};
use crate::scan::spans;

/// How many entries the optimizer may expect, and how many an execution may find.
const MAX_EXPECTED: f64 = 500.0;
const MAX_ENTRIES: usize = 2_000;

/// The plan of such a query.
pub struct RangeQuery {
    plan: Arc<Plan>,
    /// Set once an execution has needed the executor, so that no later one reads its range twice.
    has_declined: AtomicBool,
}

enum Stop {
    /// The executor must stream the result, read its large values, or report its error.
    Declined,
    Failed(SqlError),
}

impl From<SqlError> for Stop {
    fn from(error: SqlError) -> Self {
        Self::Failed(error)
    }
}

/// The scan of a plan, and the projection above it.
fn parts(plan: &Plan) -> Option<(&TableScan, Option<&[Expr]>)> {
    let (input, exprs) = match plan {
        Plan::Project(input, exprs) => (&**input, Some(exprs.as_slice())),
        _ => (plan, None),
    };
    match input {
        Plan::Scan(scan) => Some((scan, exprs)),
        _ => None,
    }
}

impl RangeQuery {
    /// `None`: the plan is of another kind.
    pub fn new(plan: &Arc<Plan>) -> Option<Self> {
        let (scan, exprs) = parts(plan)?;
        let is_short = scan.is_bounded() && !scan.reads_single_keys() && scan.entries <= MAX_EXPECTED;
        let is_simple = scan.limit.is_empty()
            && !scan.table.is_partitioned()
            && scan.offset.is_none()
            && scan.pushdown.is_none()
            && scan.union.is_empty();
        let mut computed = scan.bounds().chain(&scan.filter).chain(exprs.unwrap_or_default());
        (is_short && is_simple && computed.all(is_plain)).then(|| Self {
            plan: plan.clone(),
            has_declined: AtomicBool::new(false),
        })
    }

    /// Whether no execution has needed the executor yet.
    pub fn is_worthwhile(&self) -> bool {
        !self.has_declined.load(Relaxed)
    }

    /// Its result in a new snapshot, charged to `held`. `None`: it needs a transaction.
    /// `is_valid` tells from the record of the catalog's version whether the plan serves.
    /// `is_layered` tells from the record of the layers whether one covers the table of a key.
    pub async fn run(
        &self,
        store: &dyn Store,
        env: &Env,
        held: &mut Held,
        is_valid: &(dyn Fn(Option<&Bytes>) -> bool + Sync),
        is_layered: fn(Option<&Bytes>, &Bytes) -> bool,
    ) -> SqlResult<Option<Vec<Row>>> {
        let Some((scan, exprs)) = parts(&self.plan) else {
            return Ok(None);
        };
        let Some((start, end)) = only_range(scan, env) else {
            return Ok(None);
        };
        let txn = store.begin(Begin::only_reading()).await?;
        let mut found = txn
            .get(vec![keys::catalog_version(), keys::layers()], false)
            .await?;
        let (layers, version) = (found.pop().flatten(), found.pop().flatten());
        if !is_valid(version.as_ref()) || is_layered(layers.as_ref(), &start) {
            return Ok(None);
        }
        let mut reader = Reader {
            txn: &*txn,
            scan,
            exprs,
            can_move: exprs.is_some_and(picks_columns),
            env,
            decoder: RowDecoder::cached(scan, &env.catalog),
            fetch: Fetch::new(),
            decoded: Row::new(),
            rows: Vec::new(),
            entries: 0,
            bytes: 0,
        };
        let outcome = reader.read(start, end).await;
        match outcome {
            Ok(()) => {
                held.set(reader.bytes)?;
                Reads::of(env).scan(scan, 1, reader.entries, reader.entries);
                Ok(Some(reader.rows))
            }
            Err(Stop::Declined) => {
                // A cancellation says nothing about the plan, and must not start the query again.
                interrupt::repeat_failure()?;
                self.has_declined.store(true, Relaxed);
                Ok(None)
            }
            Err(Stop::Failed(error)) => Err(error),
        }
    }
}

fn only_range(scan: &TableScan, env: &Env) -> Option<(Bytes, Bytes)> {
    let mut all = spans(scan, env).ok()?;
    let last = all.pop()?;
    all.is_empty().then(|| last.into_range())
}

/// Collects the result of one execution.
struct Reader<'a> {
    txn: &'a dyn Transaction,
    scan: &'a TableScan,
    exprs: Option<&'a [Expr]>,
    can_move: bool,
    env: &'a Env,
    decoder: Cow<'a, RowDecoder>,
    fetch: Fetch,
    decoded: Row,
    rows: Vec<Row>,
    entries: usize,
    bytes: usize,
}

impl Reader<'_> {
    async fn read(&mut self, start: Bytes, end: Bytes) -> Result<(), Stop> {
        let (txn, reverse) = (self.txn, self.scan.is_reverse);
        if self.scan.fetches_rows()
            && let Some(program) = row_lookup(&self.scan.table, self.scan.index)
        {
            let ranges = vec![(start.clone(), end.clone())];
            let request = ProgramScan {
                ranges,
                program,
                reverse,
                ..ProgramScan::default()
            };
            if let Some(mut pages) = txn.scan_with_program(request).await? {
                while let Some(page) = pages.next().await? {
                    self.rows.reserve(MAX_ENTRIES.min(page.evaluated as usize));
                    for output in &page.outputs {
                        for found in found_rows(output) {
                            self.add(&[], found?.row).ok_or(Stop::Declined)?;
                        }
                    }
                    self.add_entries(page.entries).await?;
                }
                return Ok(());
            }
        }
        let request = Scan {
            reverse,
            ..Scan::of((start, end))
        };
        let mut pages = txn.scan(request).await?;
        while let Some(page) = pages.try_next().await? {
            self.add_entries(page).await?;
        }
        Ok(())
    }

    async fn add_entries(&mut self, entries: Vec<KeyValue>) -> Result<(), Stop> {
        if !self.scan.fetches_rows() || entries.is_empty() {
            for (key, value) in &entries {
                self.add(key, value).ok_or(Stop::Declined)?;
            }
            return Ok(());
        }
        let values: Vec<Bytes> = entries.into_iter().map(|(_, value)| value).collect();
        let row_keys = row_keys_of(&self.scan.table, self.scan.index, &values);
        let mut rest = row_keys.as_slice();
        while let Some(wanted) = self.fetch.next(&mut rest) {
            let rows = self.txn.get(wanted.to_vec(), false).await?;
            self.fetch.learn(rows.iter().flatten());
            for row in rows {
                row.and_then(|row| self.add(&[], &row)).ok_or(Stop::Declined)?;
            }
        }
        Ok(())
    }

    /// Takes a stored row or a covering entry. `None`: the query needs the executor.
    fn add(&mut self, key: &[u8], value: &[u8]) -> Option<()> {
        interrupt::spend(ROW_STEPS).ok()?;
        self.entries += 1;
        self.decoder.decode(key, value, &mut self.decoded).ok()?;
        if passes(self.scan.filter.as_ref(), &self.decoded, self.env).ok()? {
            let row = match self.exprs {
                None => std::mem::take(&mut self.decoded),
                Some(exprs) if self.can_move => take_columns(exprs, &mut self.decoded).ok()?,
                Some(exprs) => {
                    let row = eval_all(exprs, &self.decoded, self.env).ok()?;
                    // A value is counted only for its sole owner.
                    self.decoded.clear();
                    row
                }
            };
            // A column that is selected twice has no sole owner.
            self.bytes = self.bytes.saturating_add(size::owned_row(&row).max(value.len()));
            self.rows.push(row);
        }
        (self.entries <= MAX_ENTRIES && self.bytes <= BATCH_BYTES).then_some(())
    }
}
