//! Finds the rows that conflict with some others, in batches.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_sql_ir::catalog::{Index, Table};
use meridian_sql_ir::expr::{Expr, Row};
use meridian_sql_ir::plan::TableRules;
use meridian_sql_ir::store::KeyValue;
use meridian_sql_types::{Datum, SqlError, SqlResult};
use meridian_types::LockMode;
use meridian_types::mutation::{Rule, is_broken};

use super::{entry_start, equal_prefix, overlap, overlapping};
use crate::batches::Fetch;
use crate::items::indexed_values;
use crate::locks::lock_on;
use crate::rows::{index_key, row_key_of};
use crate::scan::{Span, merged, under};
use crate::{Acting, ExecutionContext, pace};

/// So many rows share their requests. Each has up to 17 ranges.
const ROWS: usize = 60;

/// Two rows that must not both exist.
pub(super) struct Conflict {
    pub(super) own: Row,
    pub(super) other: Row,
}

/// Whether a conflict between the rows with these keys counts for the first.
type Counts<'a> = &'a (dyn Fn(&Bytes, &Bytes) -> bool + Sync);

/// An exclusion constraint.
pub(super) struct Constraint<'a> {
    run: &'a ExecutionContext,
    table: &'a Table,
    rules: &'a TableRules,
    position: usize,
    pub(super) index: &'a Index,
    /// Over the indexed values of two rows.
    conflicts: &'a Expr,
    /// The positions of the table's columns that it uses.
    pub(super) used: Vec<usize>,
    /// Whether others may write the table meanwhile.
    has_writers: bool,
    env: &'a Acting,
}

/// A row whose conflicts are searched for.
struct Probe<'r> {
    key: &'r Bytes,
    row: &'r Row,
    values: Row,
}

/// A sweep line that tells which probes want each of some ascending keys.
struct Sweep {
    /// The ranges that have not begun, the next one last. Each has the position of its probe.
    ahead: Vec<(Bytes, Bytes, usize)>,
    open: Vec<(Bytes, Bytes, usize)>,
}

impl Sweep {
    fn at(&mut self, key: &Bytes) -> impl Iterator<Item = usize> {
        while let Some(range) = self.ahead.pop_if(|(start, ..)| *start <= *key) {
            self.open.push(range);
        }
        self.open.retain(|(_, end, _)| key < end);
        self.open.iter().map(|(.., probe)| *probe)
    }
}

impl<'a> Constraint<'a> {
    /// That of the index at this position.
    pub(super) fn new(
        run: &'a ExecutionContext,
        table: &'a Table,
        rules: &'a TableRules,
        position: usize,
        env: &'a Acting,
    ) -> SqlResult<Self> {
        let rule = rules.exclusions.iter().find(|(at, _)| *at == position);
        let Some((index, (_, conflicts))) = table.indexes.get(position).zip(rule) else {
            return Err(SqlError::internal("an exclusion constraint has no operators"));
        };
        Ok(Self {
            run,
            table,
            rules,
            position,
            index,
            conflicts,
            used: rules.entry_columns(table, position),
            has_writers: true,
            env,
        })
    }

    /// The same for a statement that already conflicts with all writers.
    pub(super) fn without_writers(self) -> Self {
        Self {
            has_writers: false,
            ..self
        }
    }

    /// The rows with these keys, as far as they exist.
    pub(super) async fn read(&self, keys: &[Bytes], fetch: &mut Fetch) -> SqlResult<Vec<(Bytes, Row)>> {
        let (txn, is_needed) = (&*self.run.txn, |position| self.used.contains(&position));
        let found = txn.get(keys.to_vec(), false).await?;
        fetch.learn(found.iter().flatten());
        let mut rows = Vec::with_capacity(keys.len());
        for (key, stored) in keys.iter().zip(found) {
            if let Some(stored) = stored {
                let row = self.run.read_row(txn, self.table, stored, &is_needed, self.env);
                rows.push((key.clone(), row.await?));
            }
        }
        Ok(rows)
    }

    /// The conflict of the first of these rows that has one.
    pub(super) async fn first_conflict(
        &self,
        rows: &[(Bytes, Row)],
        counts: Counts<'_>,
    ) -> SqlResult<Option<Conflict>> {
        for rows in rows.chunks(ROWS) {
            let mut probes = Vec::with_capacity(rows.len());
            for (key, row) in rows {
                let values = indexed_values(self.rules, self.position, row, self.env)?;
                let values = values.filter(|values| !values.iter().any(Datum::is_null));
                probes.extend(values.map(|values| Probe { key, row, values }));
            }
            if let Some(conflict) = self.search(&probes, counts).await? {
                return Ok(Some(conflict));
            }
        }
        Ok(None)
    }

    async fn search(&self, probes: &[Probe<'_>], counts: Counts<'_>) -> SqlResult<Option<Conflict>> {
        let mut ahead = Vec::new();
        for (at, probe) in probes.iter().enumerate() {
            self.queue_behind_equals(&probe.values)?;
            self.queue_behind_overlapping(&probe.values);
            ahead.extend(
                self.ranges(&probe.values)?
                    .into_iter()
                    .map(|(start, end)| (start, end, at)),
            );
        }
        ahead.sort_unstable_by(|a, b| b.cmp(a));
        let spans = ahead
            .iter()
            .map(|(start, end, _)| Span::Range(start.clone(), end.clone()));
        let ranges: Vec<_> = merged(spans.collect())
            .into_iter()
            .map(Span::into_range)
            .collect();
        let is_checked = self.has_writers && !is_broken(Rule::ExclusionCheck);
        let pages = match is_checked || ranges.is_empty() {
            true => self.run.checked_pages(ranges, None, None).await?,
            false => Some(self.run.txn.scan_ranges(ranges).await?),
        };
        let Some(mut pages) = pages else {
            return Ok(None);
        };
        let (open, mut fetch) = (Vec::new(), Fetch::new());
        let (mut sweep, mut first) = (Sweep { ahead, open }, None);
        // Only the probes before it can still have the first conflict.
        let mut end = probes.len();
        while end > 0
            && let Some(page) = pages.try_next().await?
        {
            let wanted = self.candidates(page, &mut sweep, probes, counts);
            let keys: Vec<Bytes> = wanted.keys().cloned().collect();
            let mut rest = keys.as_slice();
            while let Some(keys) = fetch.next(&mut rest) {
                for (key, other) in self.read(keys, &mut fetch).await? {
                    let wanting = wanted.get(&key).map(Vec::as_slice).unwrap_or_default();
                    if let Some((at, own)) =
                        self.conflicting(&other, wanting, probes.get(..end).unwrap_or_default())?
                    {
                        (end, first) = (at, Some(Conflict { own, other }));
                    }
                    pace(wanting.len()).await;
                }
            }
        }
        Ok(first)
    }

    /// The keys of the rows of these entries, each with the probes that may conflict with it.
    fn candidates(
        &self,
        entries: Vec<KeyValue>,
        sweep: &mut Sweep,
        probes: &[Probe<'_>],
        counts: Counts<'_>,
    ) -> BTreeMap<Bytes, Vec<usize>> {
        let mut wanted = BTreeMap::new();
        for (key, value) in entries {
            let other = row_key_of(self.table, self.position, &value);
            let is_other = |probe: &Probe<'_>| *probe.key != other && counts(probe.key, &other);
            let mut wanting: Vec<usize> = sweep
                .at(&key)
                .filter(|at| probes.get(*at).is_some_and(is_other))
                .collect();
            if !wanting.is_empty() {
                wanting.sort_unstable();
                wanted.insert(other, wanting);
            }
        }
        wanted
    }

    /// The first probe at one of these positions that conflicts with a row, and its own row.
    fn conflicting(
        &self,
        other: &Row,
        positions: &[usize],
        probes: &[Probe<'_>],
    ) -> SqlResult<Option<(usize, Row)>> {
        let Some(values) = indexed_values(self.rules, self.position, other, self.env)? else {
            return Ok(None);
        };
        for (at, probe) in positions.iter().filter_map(|at| Some((*at, probes.get(*at)?))) {
            let both = [probe.values.as_slice(), &values].concat();
            if self.conflicts.holds(&both, self.env)? {
                return Ok(Some((at, probe.row.clone())));
            }
        }
        Ok(None)
    }

    /// Where the entries of the rows are that may conflict with these values.
    fn ranges(&self, values: &[Datum]) -> SqlResult<Vec<(Bytes, Bytes)>> {
        if !self.index.is_inverted() {
            return Ok(vec![under(index_key(self.table, self.position, values))]);
        }
        let prefix = equal_prefix(self.table, self.index, values);
        let narrowed = match overlapping(self.index, values) {
            Some((kind, operator, value)) => kind.query(operator, value, &self.env.context)?.ranges(&prefix),
            None => None,
        };
        Ok(narrowed.unwrap_or_else(|| vec![under(prefix)]))
    }

    /// Lets READ COMMITTED wait for an open transaction that has written an overlapping range, if
    /// all other values must be equal.
    fn queue_behind_overlapping(&self, values: &[Datum]) {
        let others = self.index.exclusion.iter().filter(|operator| *operator != "=");
        if self.run.locking.locks_writes
            && self.has_writers
            && !self.index.is_deferrable
            && others.count() == 1
            && let Some((_, "&&", value)) = overlapping(self.index, values)
            && let Some(nodes) = overlap::locks(value)
        {
            let prefix = equal_prefix(self.table, self.index, values);
            let locks = nodes.into_iter().map(|((depth, start), mode)| {
                // No entry has this byte after the prefix.
                let key = [&prefix[..], &[0xff, depth][..], &start.to_be_bytes()[..]].concat();
                lock_on(key.into(), mode)
            });
            self.run.want_optional_locks(locks.collect());
        }
    }

    /// Lets READ COMMITTED wait for an open transaction that has written the same values, as it
    /// does for a unique key.
    fn queue_behind_equals(&self, values: &[Datum]) -> SqlResult<()> {
        if self.run.locking.locks_writes
            && self.has_writers
            && !self.index.is_deferrable
            && self.conflicts.holds(&[values, values].concat(), self.env)?
        {
            let key = match self.index.is_inverted() {
                true => Bytes::from(entry_start(self.table, self.index, values)?.unwrap_or_default()),
                false => index_key(self.table, self.position, values),
            };
            self.run.want_lock(&key, LockMode::ForUpdate);
        }
        Ok(())
    }
}
