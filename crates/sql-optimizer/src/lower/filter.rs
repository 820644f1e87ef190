//! Lowers conditions: into the bounds of a scan, the keys of a hash table, or a filter.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::logical::{ColumnId, Plan as Logical};
use meridian_sql_ir::plan::{HashLookup, Plan, TableScan};
use meridian_sql_types::SqlResult;

use super::expr::{cache_key, hash_long_lists};
use super::{Lowered, Lowering};
use crate::access_path;
use crate::leakproof::is_leakproof;
use crate::properties::{comparison, has_effects, hash_key, is_row_independent, is_volatile};

impl Lowering {
    pub(super) fn filter(&mut self, input: Logical, mut conditions: Vec<Expr>) -> SqlResult<Lowered> {
        let mut may_hash = !self.outer.is_empty() && !has_effects(&input);
        let one_time: Vec<Expr>;
        let mut input = match input {
            Logical::Scan(table, columns) => {
                one_time = self.conditions(&mut conditions, &columns)?;
                let mut scan = access_path::choose(&table, &mut conditions);
                scan.projection = self.projection(&columns);
                may_hash &= !scan
                    .bounds()
                    .any(|bound| is_correlated(bound) || bound.can_wait());
                Lowered::new(index_or_hash(scan), columns)
            }
            input => {
                let (input, depends_on) = self.tracked(|this| this.plan(input))?;
                one_time = self.conditions(&mut conditions, &input.columns)?;
                may_hash &= depends_on.is_none();
                input
            }
        };
        conditions.iter_mut().for_each(hash_long_lists);
        if may_hash {
            input.plan = hash_lookup(input.plan, &mut conditions);
        }
        input.plan = filtered(input.plan, conditions);
        Ok(match Expr::all(one_time) {
            Some(condition) => input.wrap(|input| Plan::OneTimeFilter(input, condition)),
            None => input,
        })
    }

    /// Lowers conditions, and takes out those that are the same for all rows.
    fn conditions(&mut self, conditions: &mut Vec<Expr>, row: &[ColumnId]) -> SqlResult<Vec<Expr>> {
        self.exprs(conditions.iter_mut(), row)?;
        // As in PostgreSQL, the expensive ones come last.
        conditions.sort_by_key(Expr::can_wait);
        Ok(conditions
            .extract_if(.., |condition| {
                is_row_independent(condition) && !is_volatile(condition)
            })
            .collect())
    }

    /// Which columns of a scan are decoded.
    pub(super) fn projection(&self, columns: &[ColumnId]) -> Option<Box<[bool]>> {
        let is_live = |id| self.live.contains(id);
        (!columns.iter().all(is_live)).then(|| columns.iter().map(is_live).collect())
    }
}

/// A scan evaluates the first conditions itself, as far as it can do so for a whole page at once.
fn filtered(mut plan: Plan, mut conditions: Vec<Expr>) -> Plan {
    if let Plan::Scan(scan) = &mut plan
        && scan.filter.is_none()
        && !conditions.is_empty()
    {
        let plain = conditions
            .iter()
            .take_while(|condition| !condition.can_wait() && !is_volatile(condition))
            .count();
        scan.filter = Expr::all(conditions.drain(..plain).collect());
    }
    match Expr::all(conditions) {
        Some(condition) => Plan::Filter(Box::new(plan), condition),
        None => plan,
    }
}

fn is_correlated(expr: &Expr) -> bool {
    expr.any(&mut |node| matches!(node.kind, Kind::Outer(..)))
}

/// Takes the conditions that equate an uncorrelated input with enclosing rows, if there are any.
fn hash_lookup(input: Plan, conditions: &mut Vec<Expr>) -> Plan {
    let is_plain = |expr: &Expr| !expr.can_wait() && !is_volatile(expr);
    let is_local = |expr: &Expr| is_plain(expr) && !is_correlated(expr);
    let (mut below, mut above, mut pairs) = (Vec::new(), Vec::new(), Vec::new());
    for condition in conditions.iter() {
        // The table is built from rows that the earlier conditions might have kept from failing.
        let is_first = above.is_empty() && pairs.is_empty();
        let is_safe = |expr: &Expr| is_local(expr) && (is_first || is_leakproof(expr));
        let is_pair = |(key, value): &(&Expr, &Expr)| {
            is_safe(key) && is_plain(value) && is_correlated(value) && is_row_independent(value)
        };
        let pair = match comparison(condition) {
            Some((Comparison::Equal, a, b)) => [(a, b), (b, a)].into_iter().find(is_pair),
            _ => None,
        };
        match pair {
            Some((key, value)) => pairs.push((hash_key(key.clone()), hash_key(value.clone()))),
            None if is_safe(condition) => below.push(condition.clone()),
            None => above.push(condition.clone()),
        }
    }
    if pairs.is_empty() {
        return input;
    }
    *conditions = above;
    let (keys, values) = pairs.into_iter().unzip();
    Plan::HashLookup(Box::new(HashLookup {
        input: filtered(input, below),
        keys,
        values,
        indexed: None,
        cache: cache_key(None),
    }))
}

/// Each run of a correlated index scan is a round trip to the store. If there are many, reading the
/// table once is cheaper.
fn index_or_hash(scan: TableScan) -> Plan {
    let has_only_equalities = scan.bounds().count() == scan.equal.len();
    if !has_only_equalities || !scan.equal.iter().any(is_correlated) || scan.equal.iter().any(Expr::can_wait)
    {
        return Plan::Scan(scan);
    }
    let table = &scan.table;
    let columns = table
        .indexes
        .get(scan.index)
        .into_iter()
        .flat_map(|index| &index.columns)
        .take(scan.equal.len());
    let keys = columns.filter_map(|key| {
        Some(Expr::column(
            table.position(key.column)?,
            table.column(key.column)?.ty,
        ))
    });
    Plan::HashLookup(Box::new(HashLookup {
        input: Plan::Scan(TableScan {
            projection: scan.projection.clone(),
            ..TableScan::all(table.clone())
        }),
        keys: keys.map(hash_key).collect(),
        values: scan.equal.iter().cloned().map(hash_key).collect(),
        indexed: Some(Plan::Scan(scan)),
        cache: cache_key(None),
    }))
}
