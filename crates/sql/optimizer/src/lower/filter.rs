//! Lowers predicates: into the bounds of a scan, the keys of a hash table, or a filter.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Comparison;
use meridian_sql_ir::logical::{ColumnId, Plan as Logical, free_columns};
use meridian_sql_ir::plan::{Estimate, HashLookup, KeyMatch, Plan, TableScan};
use meridian_sql_types::{SqlError, SqlResult};

use super::barrier::Offer;
use super::expr::{cache_key, hash_long_lists};
use super::{Lowered, Lowering, condition_order};
use crate::access_path::{self, Path, Request};
use crate::cost;
use crate::leakproof::is_leakproof;
use crate::ordering::Wanted;
use crate::properties::{comparison, has_effects, hash_key, is_row_independent, is_volatile};
use crate::restriction::uses;
use crate::rewrite::conditions::is_repeatable;
use crate::rewrite::lateral::is_anchor;

impl Lowering<'_> {
    /// `above`: how many of the live columns are used above the filter.
    pub(super) fn filter(
        &mut self,
        input: Logical,
        mut conditions: Vec<Expr>,
        above: usize,
        wanted: &Wanted,
    ) -> SqlResult<Lowered> {
        let mut may_hash = !self.outer.is_empty() && !has_effects(&input);
        let mut input = match input {
            Logical::Scan(_, columns) => {
                let scan;
                (scan, conditions) = self.scan(columns, conditions, above, wanted)?;
                // A hash table keeps no order, and a scan with correlated bounds may have its own.
                may_hash &= scan.ordered == 0
                    && matches!(&scan.plan, Plan::Scan(scan) if !scan.bounds().any(|bound| is_correlated(bound) || bound.can_wait()));
                scan
            }
            Logical::System(relation, columns) => {
                let (scan, is_correlated) = self.system(relation, columns, &mut conditions)?;
                may_hash &= !is_correlated;
                scan
            }
            input => {
                let (input, depends_on) =
                    self.tracked(|this| this.filter_input(input, &mut conditions, wanted))?;
                may_hash &= depends_on.is_none() && input.ordered == 0;
                input
            }
        };
        let one_time = self.conditions(&mut conditions, &input.columns)?;
        conditions
            .iter_mut()
            .for_each(|condition| hash_long_lists(condition, self.estimator));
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
        conditions.retain(|condition| !is_anchor(condition));
        // A scan can evaluate only the conditions before the first one that waits.
        condition_order::sort_preferring(conditions, Expr::can_wait);
        self.exprs(conditions.iter_mut(), row)?;
        Ok(conditions
            .extract_if(.., |condition| {
                is_row_independent(condition) && !is_volatile(condition)
            })
            .collect())
    }

    /// The best scan of a table, and the residual predicates.
    fn scan(
        &mut self,
        columns: Vec<ColumnId>,
        conditions: Vec<Expr>,
        above: usize,
        wanted: &Wanted,
    ) -> SqlResult<(Lowered, Vec<Expr>)> {
        let estimator = self.estimator;
        let table = estimator
            .scan(&columns)
            .ok_or_else(|| SqlError::internal("a scan of an unknown table"))?;
        let needed: Vec<ColumnId> = columns
            .iter()
            .copied()
            .filter(|id| self.live_above(above).contains(id))
            .collect();
        let is_own = |offer: &Offer| offer.scan == columns.first().copied();
        let offered = self.offers.iter().filter(|offer| is_own(offer));
        let borrowed: Vec<&Expr> = conditions
            .iter()
            .chain(offered.map(|offer| &offer.condition))
            .collect();
        let is_needed = |id| needed.contains(&id);
        // Without an index, an equality with an enclosing row hashes the whole table, however few
        // rows are wanted.
        let is_hashed = |condition: &&Expr| {
            matches!(comparison(condition), Some((Comparison::Equal, ..)))
                && uses(condition, &|id| !columns.contains(&id))
        };
        let wanted = match wanted.rows.is_some() && wanted.order.is_empty() && borrowed.iter().any(is_hashed)
        {
            true => &Wanted::default(),
            false => wanted,
        };
        let mut path = access_path::choose(estimator, &Request::new(table, &borrowed, &is_needed, wanted));
        let has_alternative = table.table.indexes.len() > 1 || self.join_depth > 0;
        if has_alternative && !path.is_single_row() {
            estimator.assume_rows(table, &borrowed);
        }
        let offered = self.offers.iter_mut().filter(|offer| is_own(offer));
        for (offer, position) in offered.zip(conditions.len()..) {
            offer.is_served = path.served.contains(&position);
        }
        self.plan_partitions(&mut path, table, &Vec::from_iter(&conditions))?;
        if let Some(indexed) = &mut path.scan.nearest {
            self.expr(indexed, &columns)?;
            if let Some(planned) = &mut path.scan.partitions {
                planned.order = wanted.order.iter().take(1).cloned().collect();
                self.exprs(planned.order.iter_mut().map(|key| &mut key.expr), &columns)?;
            }
        }
        let ordered = path.ordered;
        let (scan, conditions) = self.path(path, &columns, conditions, &needed)?;
        let plan = match ordered {
            0 => index_or_hash(scan, || estimator.table_rows(table)),
            _ => Plan::Scan(scan),
        };
        Ok((
            Lowered {
                plan,
                columns,
                ordered,
            },
            conditions,
        ))
    }

    /// The scan of a path with lowered bounds, and the conditions that it does not serve.
    pub(super) fn path(
        &mut self,
        path: Path,
        columns: &[ColumnId],
        mut conditions: Vec<Expr>,
        needed: &[ColumnId],
    ) -> SqlResult<(TableScan, Vec<Expr>)> {
        let mut scan = path.scan;
        scan.estimate = path.estimate;
        self.exprs(scan.bounds_mut(), &[])?;
        let mut positions = 0..;
        conditions.retain(|_| {
            positions
                .next()
                .is_some_and(|position| !path.served.contains(&position))
        });
        let tested: Vec<ColumnId> = conditions.iter().flat_map(free_columns).collect();
        let is_read = |id| needed.contains(id) || tested.contains(id);
        scan.projection = (!columns.iter().all(is_read)).then(|| columns.iter().map(is_read).collect());
        let unread = (0..).zip(columns).filter(|(_, id)| self.unread.contains(id));
        scan.unread = unread.map(|(position, _)| position).collect();
        Ok((scan, conditions))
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
            .take_while(|condition| is_repeatable(condition))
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
    let is_local = |expr: &Expr| is_repeatable(expr) && !is_correlated(expr);
    let (mut below, mut above, mut pairs) = (Vec::new(), Vec::new(), Vec::new());
    for condition in conditions.iter() {
        // The table is built from rows that the earlier conditions might have kept from failing.
        let is_first = above.is_empty() && pairs.is_empty();
        let is_safe = |expr: &Expr| is_local(expr) && (is_first || is_leakproof(expr));
        let is_pair = |(key, value): &(&Expr, &Expr)| {
            is_safe(key) && is_repeatable(value) && is_correlated(value) && is_row_independent(value)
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
fn index_or_hash(scan: TableScan, table_rows: impl FnOnce() -> f64) -> Plan {
    if !scan.bounds().any(is_correlated) {
        return Plan::Scan(scan);
    }
    let Some((positions, values)) = equalities(&scan) else {
        return Plan::Scan(scan);
    };
    let mut whole = TableScan::all(scan.table.clone());
    whole.entries = table_rows();
    whole.unread.clone_from(&scan.unread);
    whole.estimate = Estimate {
        rows: whole.entries,
        cost: cost::ROUND_TRIP + whole.entries * cost::ENTRY,
    };
    whole.projection = scan.projection.clone().map(|read| {
        let columns = read.iter().enumerate();
        columns
            .map(|(position, is_read)| *is_read || positions.contains(&position))
            .collect()
    });
    let key = |position: &usize| Some(Expr::column(*position, scan.table.columns.get(*position)?.ty));
    Plan::HashLookup(Box::new(HashLookup {
        input: Plan::Scan(whole),
        keys: positions.iter().filter_map(key).map(hash_key).collect(),
        values: values.into_iter().map(hash_key).collect(),
        indexed: Some(Plan::Scan(scan)),
        cache: cache_key(None),
    }))
}

/// If a scan only equates columns with plain values: the positions of the columns, and the values.
fn equalities(scan: &TableScan) -> Option<(Vec<usize>, Vec<Expr>)> {
    let index = scan.table.indexes.get(scan.index)?;
    if !index.has_all_rows() || scan.prefix.is_empty() || scan.range.is_some() || !scan.union.is_empty() {
        return None;
    }
    let pair = |(at, key): (usize, &KeyMatch)| match key {
        KeyMatch::Equal(value) if !value.can_wait() => {
            Some((scan.table.position(index.columns.get(at)?.column)?, value.clone()))
        }
        _ => None,
    };
    scan.prefix.iter().enumerate().map(pair).collect()
}
