//! Point queries whose lookups depend on each other: through a unique index, or joined by their
//! keys.
//!
//! A plan is evaluated on the values of one snapshot. If it needs further keys, all are read again
//! in a new snapshot, and the evaluation starts over. So no result mixes two snapshots.

use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::expr::{Env, Row, eval_all};
use meridian_sql_ir::plan::{Join, JoinKind, Plan, TableScan};
use meridian_sql_types::Datum;

use super::keep;
use crate::counts::Reads;
use crate::eval::is_plain;
use crate::lookup_join::has_equal_keys;
use crate::rows::row_keys_of;
use crate::scan::{Span, spans};

/// Each read may have to wait for its snapshot, so a transaction is faster for longer chains.
const MAX_READS: usize = 4;
const MAX_KEYS: usize = 32;

/// What an evaluation gives.
pub enum Evaluated {
    /// The result of the query.
    Rows(Vec<Row>),
    /// The keys to read for the next one.
    Needs(Vec<Bytes>),
}

/// How many sequential reads a plan needs at most, if it is such a query.
pub fn reads(plan: &Plan) -> Option<usize> {
    let count = match plan {
        Plan::Scan(scan) => {
            let is_simple = scan.offset.is_none() && scan.pushdown.is_none() && scan.union.is_empty();
            (is_simple && scan.reads_single_keys() && scan.bounds().chain(&scan.filter).all(is_plain))
                .then(|| 1 + usize::from(scan.fetches_rows()))?
        }
        Plan::Filter(input, condition) if is_plain(condition) => reads(input)?,
        Plan::Project(input, exprs) if exprs.iter().all(is_plain) => reads(input)?,
        Plan::Join(join) => {
            let right = reads(right_of(join)?)?;
            let keys = join.keys.iter().flat_map(|(left, right)| [left, right]);
            keys.chain(&join.condition).all(is_plain).then_some(right)? + reads(&join.left)?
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

/// Evaluates a plan for which [`reads`] is known, on the values that these keys have in one
/// snapshot. `None`: it needs a transaction, which also reports any error.
pub fn evaluate(plan: &Plan, keys: &[Bytes], values: &[Option<Bytes>], env: &Env) -> Option<Evaluated> {
    let mut evaluation = Evaluation {
        keys,
        values,
        used: Vec::new(),
        unknown: 0,
        counted: [None; MAX_READS],
    };
    let rows = evaluation.rows(plan, env)?;
    // Only the last evaluation counts. One without keys is never the last.
    if evaluation.unknown == 0 && !keys.is_empty() {
        for (scan, searches, found) in evaluation.counted.into_iter().flatten() {
            Reads::of(env).scan(scan, searches, found, found);
        }
    }
    Some(match evaluation.unknown {
        0 => Evaluated::Rows(rows),
        _ => Evaluated::Needs(evaluation.used),
    })
}

struct Evaluation<'a> {
    keys: &'a [Bytes],
    values: &'a [Option<Bytes>],
    used: Vec<Bytes>,
    /// How many of the used keys were not read. Unless it is 0, rows only lead to further keys.
    unknown: usize,
    /// Each scan, with how many keys it has looked for, and how many it has found.
    counted: [Option<(&'a TableScan, usize, usize)>; MAX_READS],
}

impl<'a> Evaluation<'a> {
    fn rows(&mut self, plan: &'a Plan, env: &Env) -> Option<Vec<Row>> {
        match plan {
            Plan::Scan(scan) => self.scan(scan, env),
            Plan::Filter(input, condition) => keep(self.rows(input, env)?, condition, env).ok(),
            Plan::Project(input, exprs) => {
                let rows = self.rows(input, env)?;
                rows.iter().map(|row| eval_all(exprs, row, env).ok()).collect()
            }
            Plan::Join(join) => self.join(join, env),
            _ => None,
        }
    }

    fn get(&mut self, key: &Bytes) -> Option<&'a Bytes> {
        self.used.push(key.clone());
        let position = self.keys.iter().position(|known| known == key);
        self.unknown += usize::from(position.is_none());
        self.values.get(position?)?.as_ref()
    }

    fn count(&mut self, scan: &'a TableScan, searches: usize, found: usize) {
        let mut slots = self.counted.iter_mut();
        if let Some(slot) = slots.find(|slot| slot.is_none_or(|(known, ..)| std::ptr::eq(known, scan))) {
            let (_, all_searches, all_found) = slot.get_or_insert((scan, 0, 0));
            *all_searches += searches;
            *all_found += found;
        }
    }

    fn scan(&mut self, scan: &'a TableScan, env: &Env) -> Option<Vec<Row>> {
        let (mut rows, mut decoder) = (Vec::new(), None);
        let wanted = spans(scan, env).ok()?;
        let searches = wanted.len();
        for span in wanted {
            let Span::Key(key) = span else { return None };
            if self.used.len() >= MAX_KEYS {
                return None;
            }
            let Some(mut value) = self.get(&key) else { continue };
            if scan.fetches_rows() {
                let row_key = row_keys_of(&scan.table, scan.index, std::slice::from_ref(value)).pop()?;
                match self.get(&row_key) {
                    Some(row) => value = row,
                    None if self.unknown > 0 => continue,
                    None => return None,
                }
            }
            let decoder = decoder.get_or_insert_with(|| RowDecoder::new(scan, &env.catalog));
            let mut row = Row::new();
            decoder.decode(&key, value, &mut row).ok()?;
            rows.push(row);
        }
        self.count(scan, searches, rows.len());
        match &scan.filter {
            Some(filter) => keep(rows, filter, env).ok(),
            None => Some(rows),
        }
    }

    fn join(&mut self, join: &'a Join, env: &Env) -> Option<Vec<Row>> {
        let mut joined = Vec::new();
        for left in self.rows(&join.left, env)? {
            let (left, unknown) = (Arc::new(left), self.unknown);
            let mut is_matched = false;
            for right in self.rows(right_of(join)?, &env.inside(left.clone()))? {
                let both = [left.as_slice(), &right].concat();
                let holds = has_equal_keys(&join.keys, &left, &right, env).ok()?
                    && join
                        .condition
                        .as_ref()
                        .map_or(Ok(true), |condition| condition.holds(&both, env))
                        .ok()?;
                is_matched |= holds;
                joined.extend((holds && join.kind.returns_right()).then_some(both));
            }
            let is_alone = matches!(
                (join.kind, is_matched),
                (JoinKind::Semi, true) | (JoinKind::Anti | JoinKind::Left, false)
            );
            // With the left row alone, later joins can name their keys for the same read.
            if is_alone || !is_matched && self.unknown > unknown {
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
