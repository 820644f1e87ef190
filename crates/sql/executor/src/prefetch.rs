//! Prefetching for correlated scans.
//!
//! A subquery or a lateral input runs for one row after another, and each run would be a round trip
//! to storage. So the entries that a batch of rows will ask for are read first, in one request.
//! They stay valid: a statement that reads after it has written reads from a snapshot.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures::TryStreamExt;
use meridian_sql_ir::expr::{Env, Expr, Kind, Row};
use meridian_sql_ir::plan::{Plan, TableScan};
use meridian_sql_ir::store::KeyValue;
use meridian_sql_types::SqlResult;
use meridian_sql_types::memory::{Held, size};
use parking_lot::Mutex;

use crate::eval::is_plain;
use crate::large::has_large_rows;
use crate::measure::key;
use crate::scan::{Span, first_page, merged, spans};
use crate::{ExecutionContext, Rows};

/// A scan that is expected to read more entries in each run gains little. With a limit it may lose.
const MAX_ENTRIES: f64 = 200.0;
const MAX_LIMITED_ENTRIES: f64 = 100.0;
/// If the entries for a batch need more memory, the scan is not prefetched any more.
const MAX_BYTES: usize = 4 << 20;

/// What was read for each scan, by its address. `None`: too much.
#[derive(Default)]
pub(crate) struct Prefetched(Mutex<BTreeMap<usize, Option<Entries>>>);

struct Entries {
    spans: Vec<Span>,
    entries: Vec<KeyValue>,
    /// The rows of those entries of a secondary index that are likely to be needed, by their keys.
    rows: Vec<KeyValue>,
    _held: Held,
}

impl Prefetched {
    /// The entries within these spans, in the order of the scan, if all were read: the first ones
    /// with their rows, and the others as the index has them.
    pub(crate) fn get(&self, scan: &TableScan, wanted: &[Span]) -> Option<[Vec<KeyValue>; 2]> {
        let all = self.0.lock();
        let Entries {
            spans, entries, rows, ..
        } = all.get(&key(scan))?.as_ref()?;
        let mut found = Vec::new();
        for span in wanted {
            let last = spans
                .partition_point(|known| known.start() <= span.start())
                .checked_sub(1)?;
            spans.get(last).filter(|known| known.contains(span))?;
            found.extend(span.scanned(entries, scan).cloned());
        }
        let row = |(key, _): &KeyValue| rows.get(rows.binary_search_by(|(known, _)| known.cmp(key)).ok()?);
        let complete: Vec<KeyValue> = found.iter().map_while(row).cloned().collect();
        found.drain(..complete.len());
        Some([complete, found])
    }
}

impl Span {
    fn start(&self) -> &Bytes {
        let (Self::Key(start) | Self::Range(start, _)) = self;
        start
    }

    fn contains(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Range(start, end), Self::Range(from, to)) => start <= from && to <= end,
            _ => self == other,
        }
    }

    /// The same as [`Self::select`], in the direction of a scan.
    fn scanned<'e>(
        &self,
        entries: &'e [KeyValue],
        scan: &TableScan,
    ) -> impl Iterator<Item = &'e KeyValue> + use<'e> {
        let (mut within, is_reverse) = (self.select(entries).iter(), scan.is_reverse);
        std::iter::from_fn(move || {
            if is_reverse {
                within.next_back()
            } else {
                within.next()
            }
        })
    }

    /// Its part of entries that are in the order of their keys.
    pub(crate) fn select<'e, T>(&self, entries: &'e [(Bytes, T)]) -> &'e [(Bytes, T)] {
        let (_, rest) = entries.split_at(entries.partition_point(|(key, _)| key < self.start()));
        let length = match self {
            Self::Key(wanted) => usize::from(rest.first().is_some_and(|(key, _)| key == wanted)),
            Self::Range(_, end) => rest.iter().take_while(|(key, _)| key < end).count(),
        };
        rest.split_at(length).0
    }
}

/// The plans of the correlated subqueries in expressions.
pub(crate) fn correlated_plans<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Vec<&'a Plan> {
    let mut plans = Vec::new();
    for expr in exprs {
        expr.walk(&mut |node| match &node.kind {
            Kind::SubPlan(subplan) if subplan.cache.is_none() => plans.push(&*subplan.plan),
            _ => {}
        });
    }
    plans
}

fn is_worthwhile(scan: &TableScan) -> bool {
    let uses_row = |bound: &Expr| bound.any(&mut |node| matches!(node.kind, Kind::Outer(0, _)));
    let max_entries = if scan.limit.is_empty() {
        MAX_ENTRIES
    } else {
        MAX_LIMITED_ENTRIES
    };
    scan.entries <= max_entries
        && !scan.table.is_partitioned()
        && scan.union.is_empty()
        && scan.offset.is_none()
        && scan.bounds().any(uses_row)
        && scan.bounds().all(is_plain)
}

impl ExecutionContext {
    /// Reads what a plan will scan first when it runs inside each of these rows.
    pub(crate) async fn prefetch(&self, plan: &Plan, rows: &[Row], env: &Env) -> SqlResult<()> {
        if rows.len() < 2 {
            return Ok(());
        }
        let mut scans = Vec::new();
        self.first_scans(plan, env, &mut scans);
        for scan in scans.into_iter().filter(|scan| is_worthwhile(scan)) {
            if matches!(self.prefetched.0.lock().get(&key(scan)), Some(None)) {
                continue;
            }
            // A run may never get to the bound that fails.
            let wanted = spans_for_each(scan, rows, env).filter_map(Result::ok).flatten();
            let entries = self.prefetch_spans(scan, wanted.collect(), env).await?;
            self.prefetched.0.lock().insert(key(scan), entries);
        }
        Ok(())
    }

    /// The scans of a plan that have the same enclosing rows as the plan itself.
    fn first_scans<'p>(&self, plan: &'p Plan, env: &Env, scans: &mut Vec<&'p TableScan>) {
        match plan {
            Plan::Scan(scan) => scans.push(scan),
            Plan::HashLookup(lookup) if self.has_hash_table(lookup, env) => {}
            Plan::Join(join) if join.is_lateral || join.lookup.is_some() => {
                self.first_scans(&join.left, env, scans)
            }
            Plan::Recursive { first, .. } => self.first_scans(first, env, scans),
            _ => plan.for_each_input(&mut |input| self.first_scans(input, env, scans)),
        }
    }

    async fn prefetch_spans(
        &self,
        scan: &TableScan,
        wanted: Vec<Span>,
        env: &Env,
    ) -> SqlResult<Option<Entries>> {
        let (spans, mut held) = (merged(wanted.clone()), self.memory.hold());
        let Some(mut entries) = collect(self.read_entries(scan, spans.clone(), false), &mut held).await?
        else {
            return Ok(None);
        };
        let mut first = Vec::new();
        if scan.fetches_rows() {
            // A limit may use the enclosing row, which is not there.
            let limit = first_page(scan, &env.inside(Arc::default()))
                .ok()
                .filter(|limit| *limit > 0);
            let limit = limit
                .and_then(|limit| usize::try_from(limit).ok())
                .unwrap_or(usize::MAX);
            let distinct: BTreeSet<Span> = wanted.into_iter().collect();
            let needed: BTreeSet<_> = distinct
                .iter()
                .flat_map(|span| span.scanned(&entries, scan).take(limit))
                .collect();
            first.extend(needed.into_iter().cloned());
        }
        let Some(mut rows) = collect(self.read_rows(scan, first), &mut held).await? else {
            return Ok(None);
        };
        let stored = if scan.index == 0 { &mut entries } else { &mut rows };
        if has_large_rows(stored) {
            Box::pin(self.load_ahead(scan, stored, MAX_BYTES, &mut held)).await?;
        }
        Ok(Some(Entries {
            spans,
            entries,
            rows,
            _held: held,
        }))
    }
}

/// All entries of a stream. `None`: they need too much memory.
async fn collect(mut pages: Rows<'_, KeyValue>, held: &mut Held) -> SqlResult<Option<Vec<KeyValue>>> {
    let mut entries = Vec::new();
    while let Some(page) = pages.try_next().await? {
        let bytes: usize = page
            .iter()
            .map(|(key, value)| size::slot::<KeyValue>() + key.len() + value.len())
            .sum();
        if held.bytes() + bytes > MAX_BYTES || held.add(bytes).is_err() {
            return Ok(None);
        }
        entries.extend(page);
    }
    Ok(Some(entries))
}

/// The spans of a scan inside each of these rows.
pub(crate) fn spans_for_each<'a>(
    scan: &'a TableScan,
    rows: &'a [Row],
    env: &Env,
) -> impl Iterator<Item = SqlResult<Vec<Span>>> + use<'a> {
    let mut inside = env.inside(Arc::default());
    rows.iter().map(move |row| {
        if let Some(enclosing) = inside.outer.last_mut() {
            Arc::make_mut(enclosing).clone_from(row);
        }
        spans(scan, &inside)
    })
}
