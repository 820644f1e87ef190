//! Point queries: single rows by unique keys, also joined by them. They run without a transaction.
//!
//! A plan is evaluated on the values of one snapshot. If it needs further keys, these are read in
//! that snapshot, or all in a new one, and the evaluation starts over. So no result mixes two.

mod range;

use std::ptr;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::catalog::keys::chunk;
use meridian_sql_ir::expr::{Env, Expr, Kind, Row, eval_all};
use meridian_sql_ir::plan::{Join, JoinKind, Modify, Operation, Plan, TableScan};
use meridian_sql_types::encoding::row::large::{Assembly, append_chunk, has_references};
use meridian_sql_types::{Datum, SqlResult};
use meridian_types::limits::OLD_MAX_KEY_BYTES;

pub use self::range::RangeQuery;
use crate::BATCH;
use crate::counts::Reads;
use crate::eval::{is_plain, passes};
use crate::large::{LARGE_BYTES, loaded_bytes};
use crate::lookup_join::has_equal_keys;
use crate::operators::{picks_columns, take_columns};
use crate::partitions::{LeafScan, Pruner};
use crate::rows::{has_hidden_key, row_key, row_keys_of};
use crate::scan::single_keys;

/// Each read may have to wait for its snapshot, so a transaction is faster for longer chains.
const MAX_READS: usize = 4;
/// The limit on the keys of a query that needs several reads.
pub const MAX_KEYS: usize = 32;

/// What an evaluation gives.
pub enum Evaluated {
    /// The result of the query.
    Rows(Vec<Row>),
    /// The keys that the next evaluation needs too.
    Needs(Vec<Bytes>),
}

/// The plan of a point query, with what all its executions have in common.
pub struct PointQuery {
    plan: Arc<Plan>,
    reads: usize,
}

impl PointQuery {
    /// `None`: the plan needs a transaction.
    pub fn new(plan: &Arc<Plan>) -> Option<Self> {
        // Without a table it still reads the version of the catalog.
        let reads = given_row(plan).map(|_| 1).or_else(|| table_reads(plan))?;
        Some(Self {
            plan: plan.clone(),
            reads,
        })
    }

    /// How many sequential reads it needs at most, without one for large values.
    pub fn reads(&self) -> usize {
        self.reads
    }

    /// Evaluates it on the values that these keys have in one snapshot. `first` of them are its
    /// [`first_keys`]. `None`: it needs a transaction, which also reads the largest values and
    /// reports any error.
    pub fn evaluate(
        &self,
        keys: &[Bytes],
        first: usize,
        values: &[Option<Bytes>],
        env: &Env,
    ) -> Option<Evaluated> {
        if let Some(exprs) = given_row(&self.plan) {
            return Some(Evaluated::Rows(vec![eval_all(exprs, &[], env).ok()?]));
        }
        let (first_keys, keys) = keys.split_at_checked(first)?;
        let (first_values, values) = values.split_at_checked(first)?;
        let mut evaluation = Evaluation {
            first: Some((first_keys, first_values)),
            keys,
            values,
            used: 0,
            unknown: Vec::new(),
            counted: [None; MAX_READS],
            in_partitions: Vec::new(),
        };
        let rows = evaluation.rows(&self.plan, env)?;
        if !evaluation.unknown.is_empty() {
            return Some(Evaluated::Needs(evaluation.unknown));
        }
        for (scan, searches, found) in evaluation.counted.into_iter().flatten() {
            Reads::of(env).scan(scan, searches.max(1), found, found);
        }
        for (leaf, searches, found) in &evaluation.in_partitions {
            Reads::of(env).scan(&leaf.scan, *searches.max(&1), *found, *found);
        }
        Some(Evaluated::Rows(rows))
    }
}

/// The result of a query such as `SELECT 1, $1`. One that computes needs the executor's limits.
fn given_row(plan: &Plan) -> Option<&[Expr]> {
    let exprs = match plan {
        Plan::Values(rows) if rows.len() == 1 => rows.first()?,
        Plan::Project(input, exprs) if given_row(input).is_some() => exprs,
        _ => return None,
    };
    let is_given = |expr: &Expr| matches!(expr.kind, Kind::Const(_) | Kind::Param(_));
    exprs.iter().all(is_given).then_some(exprs.as_slice())
}

/// Counts the sequential reads of a point query.
fn table_reads(plan: &Plan) -> Option<usize> {
    let count = match plan {
        Plan::Scan(scan) => {
            let is_simple = scan.offset.is_none() && scan.pushdown.is_none() && scan.union.is_empty();
            (is_simple && is_point(scan) && scan.filter.iter().all(is_plain))
                .then(|| 1 + usize::from(scan.fetches_rows()))?
        }
        Plan::Filter(input, condition) | Plan::OneTimeFilter(input, condition) if is_plain(condition) => {
            table_reads(input)?
        }
        Plan::Project(input, exprs) if exprs.iter().all(is_plain) => table_reads(input)?,
        Plan::Join(join) => {
            let right = table_reads(right_of(join)?)?;
            let keys = join.keys.iter().flat_map(|(left, right)| [left, right]);
            keys.chain(&join.condition).all(is_plain).then_some(right)? + table_reads(&join.left)?
        }
        _ => return None,
    };
    (count <= MAX_READS).then_some(count)
}

/// The plan for the right rows of one left row.
fn right_of(join: &Join) -> Option<&Plan> {
    match join.kind {
        JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti => match join.is_lateral {
            true => Some(&join.right),
            false => join.lookup.as_ref().map(|lookup| &lookup.plan),
        },
        _ => None,
    }
}

/// The keys that any plan reads before all others, if it begins with single rows.
pub fn first_keys(plan: &Plan, env: &Env) -> Option<Vec<Bytes>> {
    match plan {
        Plan::Scan(scan) if is_point(scan) => Some(keys(scan, env)?.into_iter().map(Bytes::from).collect()),
        Plan::Values(_) => Some(Vec::new()),
        Plan::Filter(input, _)
        | Plan::OneTimeFilter(input, _)
        | Plan::Project(input, _)
        | Plan::Sort(input, _)
        | Plan::Distinct(input, _)
        | Plan::Limit(input, _)
        | Plan::Lock(input, _) => first_keys(input, env),
        Plan::Join(join) => first_keys(&join.left, env),
        Plan::Modify(modify) if !matches!(modify.operation, Operation::Insert(_)) => {
            first_keys(&modify.input, env)
        }
        Plan::Modify(insert) => inserted_key(insert, env).map(|key| vec![key]),
        _ => None,
    }
}

/// The key that an INSERT of one row must find free, if it is the only one and known beforehand.
fn inserted_key(insert: &Modify, env: &Env) -> Option<Bytes> {
    let table = &insert.table;
    if has_hidden_key(table) || table.indexes.iter().skip(1).any(|index| index.is_unique) {
        return None;
    }
    let (columns, _) = insert.rules.indexes.first()?;
    let values = columns
        .iter()
        .map(|column| known_value(column, Some(&insert.input), env));
    let key = row_key(table, &values.collect::<Option<Row>>()?);
    // A key that may be too long is left to the statement, which has the right error for it.
    (key.len() <= OLD_MAX_KEY_BYTES / 2).then_some(key)
}

/// The value of an expression over the only row of an input, if it needs no executor.
fn known_value(expr: &Expr, input: Option<&Plan>, env: &Env) -> Option<Datum> {
    let Kind::Column(position) = expr.kind else {
        if !is_plain(expr) || expr.any(&mut |node| matches!(node.kind, Kind::Column(_))) {
            return None;
        }
        return expr.eval(&[], env).ok();
    };
    match input? {
        Plan::Values(rows) if rows.len() == 1 => known_value(rows.first()?.get(position)?, None, env),
        Plan::Project(input, exprs) => known_value(exprs.get(position)?, Some(&**input), env),
        _ => None,
    }
}

/// Whether a scan reads single keys, which are known without the executor.
pub(crate) fn is_point(scan: &TableScan) -> bool {
    scan.reads_single_keys() && scan.bounds().all(is_plain)
}

/// The scan of the only partition that can have the rows, unless that needs the binder.
fn only_leaf(scan: &TableScan, env: &Env) -> Option<LeafScan> {
    let remaining = Pruner::new(&scan.table, None)
        .of_scan(scan, env)
        .ok()
        .filter(|_| scan.index > 0)?;
    let mut leaves = remaining.leaves();
    let leaf = leaves.next().filter(|_| leaves.next().is_none())?;
    LeafScan::new(scan, leaf, &env.catalog).ok()
}

fn keys(scan: &TableScan, env: &Env) -> Option<Vec<Vec<u8>>> {
    if scan.table.is_partitioned() {
        return keys(&only_leaf(scan, env)?.scan, env);
    }
    let keys = single_keys(scan, env).ok()?;
    (scan.range.is_none() && keys.len() <= BATCH).then_some(keys)
}

struct Evaluation<'a> {
    /// The first keys and their values, until the first scan takes them.
    first: Option<(&'a [Bytes], &'a [Option<Bytes>])>,
    keys: &'a [Bytes],
    values: &'a [Option<Bytes>],
    /// How many keys it has looked for after the first ones.
    used: usize,
    /// Those that were not read. If there are any, rows only lead to further keys.
    unknown: Vec<Bytes>,
    /// Each scan, with how many keys it has looked for, and how many it has found.
    counted: [Option<(&'a TableScan, usize, usize)>; MAX_READS],
    /// The same for each run of the scan of a partition.
    in_partitions: Vec<(LeafScan, usize, usize)>,
}

impl<'a> Evaluation<'a> {
    fn rows(&mut self, plan: &'a Plan, env: &Env) -> Option<Vec<Row>> {
        match plan {
            Plan::Scan(scan) if scan.table.is_partitioned() => self.scan_partition(scan, env),
            Plan::Scan(scan) => {
                let (rows, searches, found) = self.scan(scan, env)?;
                self.count(scan, searches, found);
                Some(rows)
            }
            Plan::Filter(input, condition) => keep(self.rows(input, env)?, condition, env).ok(),
            Plan::Project(input, exprs) => {
                let (mut rows, can_move) = (self.rows(input, env)?, picks_columns(exprs));
                for row in &mut rows {
                    *row = match can_move {
                        true => take_columns(exprs, row).ok()?,
                        false => eval_all(exprs, row, env).ok()?,
                    };
                }
                Some(rows)
            }
            Plan::OneTimeFilter(input, condition) if condition.holds(&[], env).ok()? => self.rows(input, env),
            Plan::OneTimeFilter(..) => Some(Vec::new()),
            Plan::Join(join) => self.join(join, env),
            _ => None,
        }
    }

    /// A key with its value, if it was read and has one.
    fn get(&mut self, key: impl AsRef<[u8]> + Into<Bytes>) -> Option<(&'a Bytes, &'a Bytes)> {
        self.used += 1;
        let wanted: &[u8] = key.as_ref();
        let mut entries = self.keys.iter().zip(self.values);
        let Some((known, value)) = entries.find(|(known, _)| known[..] == *wanted) else {
            self.unknown.push(key.into());
            return None;
        };
        Some((known, value.as_ref()?))
    }

    fn count(&mut self, scan: &'a TableScan, searches: usize, found: usize) {
        let mut slots = self.counted.iter_mut();
        if let Some(slot) = slots.find(|slot| slot.is_none_or(|(known, ..)| ptr::eq(known, scan))) {
            let (_, all_searches, all_found) = slot.get_or_insert((scan, 0, 0));
            *all_searches += searches;
            *all_found += found;
        }
    }

    #[cold]
    fn scan_partition(&mut self, scan: &TableScan, env: &Env) -> Option<Vec<Row>> {
        let leaf = only_leaf(scan, env).filter(|leaf| !leaf.has_locator())?;
        let (rows, searches, found) = self.scan(&leaf.scan, env)?;
        self.in_partitions.push((leaf, searches, found));
        Some(rows)
    }

    /// The rows, how many keys it has looked for, and how many it has found.
    fn scan(&mut self, scan: &TableScan, env: &Env) -> Option<(Vec<Row>, usize, usize)> {
        let (mut rows, mut decoder) = (Vec::new(), None);
        let first = self.first.take();
        let mut wanted = match first {
            Some(_) => Vec::new().into_iter(),
            None => keys(scan, env)?.into_iter(),
        };
        let searches = first.map_or(wanted.len(), |(keys, _)| keys.len());
        for position in 0..searches {
            if self.used >= MAX_KEYS {
                return None;
            }
            let entry = match first {
                Some((keys, values)) => keys.get(position).zip(values.get(position)?.as_ref()),
                None => self.get(wanted.next()?),
            };
            let Some((key, mut value)) = entry else { continue };
            if scan.fetches_rows() {
                let row_key = row_keys_of(&scan.table, scan.index, std::slice::from_ref(value)).pop()?;
                match self.get(row_key) {
                    Some((_, row)) => value = row,
                    None if !self.unknown.is_empty() => continue,
                    None => return None,
                }
            }
            let decoder = decoder.get_or_insert_with(|| RowDecoder::cached(scan, &env.catalog));
            // Only the executor counts the memory of expanded values.
            if scan.is_index_only && decoder.may_expand(key, value) {
                return None;
            }
            let mut row = Row::new();
            if decoder.decode(key, value, &mut row).is_err() {
                let plain = self.with_large(scan, value)?;
                if !self.unknown.is_empty() {
                    continue;
                }
                decoder.decode(key, &plain, &mut row).ok()?;
            }
            rows.push(row);
        }
        let found = rows.len();
        if let Some(filter) = &scan.filter {
            rows = keep(rows, filter, env).ok()?;
        }
        Some((rows, searches, found))
    }

    /// A stored row as a plain one, which is complete unless keys are unknown.
    #[cold]
    fn with_large(&mut self, scan: &TableScan, stored: &[u8]) -> Option<Vec<u8>> {
        let is_needed = |position: usize| scan.reads_large(position);
        let bytes = loaded_bytes(&scan.table, stored, &is_needed);
        let is_row = scan.index == 0 || scan.fetches_rows();
        // Nothing counts the memory of a point query.
        if !is_row || !has_references(stored) || bytes > 2 * LARGE_BYTES {
            return None;
        }
        let is_read = |id: u32| scan.table.position(id).is_some_and(is_needed);
        let mut row = Assembly::new(stored, bytes).ok()?;
        while let Some((large, out)) = row.next_value(is_read) {
            let start = out.len();
            match self.get(chunk(scan.table.storage, &large.id, 0)) {
                Some((_, found)) => append_chunk(found, large.length, out)?,
                None if !self.unknown.is_empty() => continue,
                None => return None,
            }
            if crc32c::crc32c(&out[start..]) != large.checksum {
                return None;
            }
        }
        let mut plain = row.finish();
        meridian_sql_ir::xmin::keep(&scan.table, stored, &mut plain).ok()?;
        Some(plain)
    }

    fn join(&mut self, join: &'a Join, env: &Env) -> Option<Vec<Row>> {
        let mut joined = Vec::new();
        for left in self.rows(&join.left, env)? {
            let (left, unknown) = (Arc::new(left), self.unknown.len());
            let mut is_matched = false;
            for right in self.rows(right_of(join)?, &env.inside(left.clone()))? {
                if !has_equal_keys(&join.keys, &left, &right, env).ok()? {
                    continue;
                }
                let mut both = Row::with_capacity(left.len() + right.len());
                both.extend_from_slice(&left);
                both.extend(right);
                let holds = passes(join.condition.as_ref(), &both, env).ok()?;
                is_matched |= holds;
                if holds && join.kind.returns_right() {
                    joined.push(both);
                }
            }
            let is_alone = matches!(
                (join.kind, is_matched),
                (JoinKind::Semi, true) | (JoinKind::Anti | JoinKind::Left, false)
            );
            // With the left row alone, later joins can name their keys for the same read.
            if is_alone || !is_matched && self.unknown.len() > unknown {
                let mut row = Arc::unwrap_or_clone(left);
                if join.kind.returns_right() {
                    row.resize(join.left_width + join.right_width, Datum::Null);
                }
                joined.push(row);
            }
        }
        Some(joined)
    }
}

/// The rows for which a condition is true.
fn keep(rows: Vec<Row>, condition: &Expr, env: &Env) -> SqlResult<Vec<Row>> {
    let mut kept = Vec::with_capacity(rows.len());
    for row in rows {
        if condition.holds(&row, env)? {
            kept.push(row);
        }
    }
    Ok(kept)
}
