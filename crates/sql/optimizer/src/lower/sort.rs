//! Lowers ORDER BY and LIMIT, and tells their inputs what they want.

use meridian_sql_ir::collated::is_marked;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::function::Descriptor;
use meridian_sql_ir::logical::{Aggregate, ColumnId, Plan as Logical, free_columns};
use meridian_sql_ir::plan::{Limit, Plan, SortKey};
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::{Lowered, Lowering};
use crate::ordering::{
    Wanted, expect_early_stop, is_approximate, is_constant, is_distance, limit_scan, skipping_scan,
};
use crate::properties::definition;
use crate::prune::substituted_by;
use crate::rewrite::conditions::is_repeatable;

/// The rows that LIMIT and OFFSET take together. NULL: all.
static TAKEN: Descriptor = Descriptor::pure("limit_and_offset", &[Oid::INT8], Oid::INT8, |_, counts| {
    let limit = counts.first().and_then(Datum::as_int);
    let sum = counts
        .iter()
        .filter_map(Datum::as_int)
        .fold(0, i64::saturating_add);
    Ok(limit.map_or(Datum::Null, |_| Datum::Int8(sum.max(0))))
})
.variadic()
.with_nulls();

impl Lowering<'_> {
    pub(super) fn sort(
        &mut self,
        input: Logical,
        mut keys: Vec<SortKey>,
        wanted: &Wanted,
    ) -> SqlResult<Lowered> {
        // A limit for another order says nothing about this one.
        let unlimited = Wanted::default();
        let wanted = if wanted.order.is_empty() {
            wanted
        } else {
            &unlimited
        };
        let is_limited = !wanted.limit.is_empty();
        let is_plain = |key: &&SortKey| is_repeatable(&key.expr) || is_limited && is_distance(&key.expr);
        let below = Wanted {
            order: keys.iter().take_while(is_plain).cloned().collect(),
            accepts_prefix: is_limited,
            accepts_nearest: is_limited,
            rows: wanted.rows,
            limit: wanted.limit.clone(),
        };
        let is_useful = below.order.len() == keys.len() || below.accepts_prefix && !below.order.is_empty();
        let mut input = self.wanted(input, &if is_useful { below } else { Wanted::default() })?;
        let ordered = std::mem::take(&mut input.ordered);
        // The first rows of a vector index are sorted again, so the result always has its order.
        let is_approximate = is_limited && ordered > 0 && is_approximate(&input.plan);
        if ordered == keys.len() && !is_approximate {
            return Ok(input);
        }
        // A sort keeps its rows in memory.
        input = input.narrow(&self.live);
        self.exprs(keys.iter_mut().map(|key| &mut key.expr), &input.columns)?;
        if is_approximate {
            input = input.precompute(keys.iter_mut().map(|key| &mut key.expr));
        }
        if ordered > 0 && !wanted.limit.is_empty() {
            // No row after the last one that is wanted, and its ties, can be among the first.
            let limit = self.leading(
                &mut input,
                &wanted.limit,
                keys.iter().take(ordered).cloned().collect(),
            )?;
            input = input.wrap(|input| Plan::Limit(input, limit));
        }
        let input = input.precompute(keys.iter_mut().map(|key| &mut key.expr));
        Ok(input.wrap(|input| Plan::Sort(input, keys)))
    }

    /// A limit of the sum of `counts`, for an input that is sorted by lowered keys.
    fn leading(&mut self, input: &mut Lowered, counts: &[Expr], keys: Vec<SortKey>) -> SqlResult<Box<Limit>> {
        let mut counts = counts.to_vec();
        self.exprs(&mut counts, &[])?;
        limit_scan(&mut input.plan, counts.clone());
        Ok(Box::new(Limit {
            offset: None,
            count: Some(Expr::call(&TAKEN, counts, Oid::INT8)),
            with_ties: Some(keys),
        }))
    }

    /// The input of GROUP BY. If only the first groups in the order of some keys are wanted, and an
    /// index has that order, it ends after them.
    pub(super) fn grouped_input(&mut self, aggregate: &mut Aggregate, wanted: &Wanted) -> SqlResult<Lowered> {
        let input = aggregate.input.take();
        let is_simple = matches!(aggregate.sets.as_slice(), [set] if set.len() == aggregate.keys.len());
        let over_input = |key: &SortKey| {
            let expr = definition(&aggregate.keys, key.expr.as_var()?)?;
            let is_plain = is_repeatable(expr) && expr.ty.oid != Oid::BPCHAR && !is_marked(expr);
            is_plain.then(|| SortKey {
                expr: expr.clone(),
                ..key.clone()
            })
        };
        let varying = wanted.order.iter().filter(|key| !is_constant(key));
        let mut order: Vec<SortKey> = varying.map_while(over_input).collect();
        let Some(groups) = wanted
            .rows
            .filter(|_| is_simple && !order.is_empty() && !wanted.limit.is_empty())
        else {
            return self.plan(input);
        };
        let rows = self.estimator.estimate(&input).rows;
        let below = Wanted {
            rows: Some(groups * rows / self.estimator.groups(order.iter().map(|key| &key.expr), rows)),
            order: order.clone(),
            accepts_prefix: true,
            accepts_nearest: false,
            limit: Vec::new(),
        };
        let mut input = self.wanted(input, &below)?;
        order.truncate(std::mem::take(&mut input.ordered));
        if order.is_empty() {
            return Ok(input);
        }
        self.exprs(order.iter_mut().map(|key| &mut key.expr), &input.columns)?;
        let limit = self.leading(&mut input, &wanted.limit, order)?;
        Ok(input.wrap(|input| Plan::FirstGroups(input, limit)))
    }

    /// `is_exact`: whether no more rows are read than it returns and skips.
    pub(super) fn limit(
        &mut self,
        input: Logical,
        mut limit: Box<Limit>,
        is_exact: bool,
    ) -> SqlResult<Lowered> {
        let counts =
            |limit: &Limit| -> Vec<Expr> { limit.count.iter().chain(&limit.offset).cloned().collect() };
        // The operators below evaluate them once more.
        let is_plain = limit.count.is_some() && counts(&limit).iter().all(is_repeatable);
        let wanted = Wanted {
            rows: self.estimator.limit(&limit),
            limit: if is_plain && is_exact {
                counts(&limit)
            } else {
                Vec::new()
            },
            ..Wanted::default()
        };
        let mut input = self.wanted(input, &wanted)?;
        let Limit {
            offset,
            count,
            with_ties,
        } = &mut *limit;
        let ties = with_ties.iter_mut().flatten().map(|key| &mut key.expr);
        self.exprs(offset.iter_mut().chain(count).chain(ties), &input.columns)?;
        if is_plain {
            limit_scan(&mut input.plan, counts(&limit));
            if let Some(scan) = skipping_scan(&mut input.plan).filter(|_| is_exact && wanted.rows > Some(0.0))
            {
                scan.offset = limit.offset.take();
            }
        } else if limit.count.is_some() {
            expect_early_stop(&mut input.plan);
        }
        let input = input.precompute(limit.with_ties.iter_mut().flatten().map(|key| &mut key.expr));
        Ok(input.wrap(|input| Plan::Limit(input, limit)))
    }
}

/// What is wanted of the input of a projection that defines these columns.
pub(super) fn below_projection(wanted: &Wanted, columns: &[(ColumnId, Expr)]) -> Wanted {
    let may_copy = |value: &Expr| is_repeatable(value) || wanted.accepts_nearest && is_distance(value);
    let is_plain = |id: &ColumnId| definition(columns, *id).is_none_or(may_copy);
    let is_column =
        |id: &ColumnId| definition(columns, *id).is_none_or(|value| matches!(value.kind, Kind::Var(_)));
    let mut below = wanted.clone();
    let plain = below
        .order
        .iter()
        .take_while(|key| {
            let used = free_columns(&key.expr);
            used.iter().all(is_column) || used.iter().all(is_plain) && key.expr.may_grow()
        })
        .count();
    if plain < below.order.len() {
        if plain == 0 || !below.accepts_prefix {
            return Wanted::default();
        }
        below.order.truncate(plain);
    }
    for key in &mut below.order {
        key.expr.replace(&mut |node| substituted_by(columns, node));
    }
    below
}
