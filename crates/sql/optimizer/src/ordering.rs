//! Lets an index provide the order of ORDER BY, and tells scans about LIMIT.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::{Plan, SetOperation, SortKey, TableScan};
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{Datum, Oid};

use crate::estimate::{IndexInfo, IndexKey};
use crate::properties::is_volatile;
use crate::restriction::{Restriction, Test, is_same_key};
use crate::rewrite::conditions;

/// What the operators above a plan would like to get from it.
#[derive(Clone, Default)]
pub(crate) struct Wanted {
    /// An order. Without it they sort.
    pub(crate) order: Vec<SortKey>,
    /// Whether the first keys of the order help too, because only the first rows are sorted.
    pub(crate) accepts_prefix: bool,
    /// Whether an approximate order of a distance will do, because the first rows are sorted again.
    pub(crate) accepts_nearest: bool,
    /// About how many rows they read. `None`: all.
    pub(crate) rows: Option<f64>,
    /// LIMIT and OFFSET, if no rows but that many first ones in the order are ever needed.
    pub(crate) limit: Vec<Expr>,
}

impl Wanted {
    /// For a reader that stops after so many rows.
    pub(crate) fn first(rows: f64) -> Self {
        Self {
            rows: Some(rows),
            ..Self::default()
        }
    }

    /// For the input of an operator that returns this fraction of its rows, in their order.
    pub(crate) fn below(&self, selectivity: f64) -> Self {
        Self {
            order: self.order.clone(),
            accepts_prefix: self.accepts_prefix,
            accepts_nearest: self.accepts_nearest,
            rows: self.rows.map(|rows| rows / selectivity.max(f64::EPSILON)),
            limit: Vec::new(),
        }
    }
}

/// How a scan of an index provides an order.
#[derive(Clone, Copy, Default)]
pub(crate) struct Provided {
    /// How many of the first keys of the order.
    pub(crate) keys: usize,
    pub(crate) is_reverse: bool,
    pub(crate) moves_nulls: bool,
}

/// Whether a sort key has one value for all rows, and so orders nothing.
pub(crate) fn is_constant(key: &SortKey) -> bool {
    !matches!(key.expr.kind, Kind::Var(_)) && conditions::is_fixed(&key.expr)
}

/// Whether an expression is a distance that a vector index may serve. Unlike other sort keys, it
/// may wait for a stable routine or an uncorrelated subquery.
pub(crate) fn is_distance(expr: &Expr) -> bool {
    let Kind::Call { function, .. } = &expr.kind else {
        return false;
    };
    let mut is_correlated = |node: &Expr| matches!(&node.kind, Kind::Subquery(subquery) if !subquery.query.plan.free_columns().is_empty());
    function.is_operator
        && function.args.iter().all(|ty| ty.is_vector() || *ty == Oid::BIT)
        && function.result == Oid::FLOAT8
        && !is_volatile(expr)
        && !expr.any(&mut is_correlated)
}

/// Whether the order of a plan may come from a vector index.
pub(crate) fn is_approximate(plan: &Plan) -> bool {
    let mut found = matches!(plan, Plan::Scan(scan) if scan.nearest.is_some());
    plan.for_each_input(&mut |input| found = found || with_stack(|| is_approximate(input)));
    found
}

/// `prefix`: how many keys of the index the scan matches with values.
pub(crate) fn provided(
    index: &IndexInfo,
    prefix: usize,
    restrictions: &[Restriction],
    order: &[SortKey],
) -> Provided {
    let restricts = |expr: &Expr, test: &dyn Fn(&Test) -> bool| {
        let mut own = restrictions.iter().filter(|found| is_same_key(&found.key, expr));
        own.any(|found| test(&found.test))
    };
    let is_fixed = |expr: &Expr| restricts(expr, &|test| matches!(test, Test::Equal(_) | Test::Null));
    let may_be_null = |expr: &Expr| !restricts(expr, &|test| !matches!(test, Test::Null));
    let own = index.keys.iter().take(index.width);
    let is_total = index.is_unique
        && own
            .clone()
            .all(|key| !key.is_nullable || key.expr.as_ref().is_some_and(|key| !may_be_null(key)));
    let mut remaining = index
        .keys
        .iter()
        .enumerate()
        .take(if is_total { index.width } else { usize::MAX });
    let (mut provided, mut direction) = (Provided::default(), None);
    for (done, wanted) in order.iter().enumerate() {
        if is_constant(wanted) {
            // As the end of a mere prefix it would save no work.
            if done + 1 == order.len() {
                provided.keys = order.len();
            }
            continue;
        }
        let is_settled =
            |expr: &Expr| is_fixed(expr) || order.iter().take(done).any(|key| is_same_key(&key.expr, expr));
        if !is_settled(&wanted.expr) {
            let has_one_value = |key: &IndexKey| {
                key.expr.as_ref().is_some_and(is_settled)
                    || key.collation.is_some()
                        && settled_keys(restrictions, &order[..done]).any(|expr| key.is(expr))
            };
            let Some((position, key)) = remaining.find(|(_, key)| !has_one_value(key)) else {
                // No two rows are equal so far, so further keys decide nothing.
                provided.keys = order.len();
                break;
            };
            let is_reverse = key.is_descending != wanted.is_descending;
            // NULL is the largest value in an index.
            let moves_nulls =
                wanted.nulls_first != wanted.is_descending && key.is_nullable && may_be_null(&wanted.expr);
            if !key.is(&wanted.expr)
                || key.is_hashed
                || direction.is_some_and(|known| known != is_reverse)
                || moves_nulls && position != prefix
            {
                break;
            }
            direction = Some(is_reverse);
            provided.is_reverse = is_reverse;
            provided.moves_nulls |= moves_nulls;
        }
        provided.keys = done + 1;
    }
    provided
}

/// The expressions that are equal among rows that pass the restrictions, and tie in these keys.
fn settled_keys<'a>(restrictions: &'a [Restriction], order: &'a [SortKey]) -> impl Iterator<Item = &'a Expr> {
    let fixed = restrictions
        .iter()
        .filter(|found| matches!(found.test, Test::Equal(_)));
    fixed
        .map(|found| &found.key)
        .chain(order.iter().map(|key| &key.expr))
}

/// Tells the scans below that probably only the sum of `counts` rows are needed.
pub(crate) fn limit_scan(mut plan: &mut Plan, counts: Vec<Expr>) {
    loop {
        plan = match plan {
            Plan::Project(input, _)
            | Plan::Filter(input, _)
            | Plan::OneTimeFilter(input, _)
            | Plan::Distinct(input, _)
            | Plan::ProjectSet(input, _)
            | Plan::With { body: input, .. } => input,
            Plan::Set {
                operation: SetOperation::Union,
                all: true,
                inputs,
                ..
            } => {
                for input in inputs {
                    with_stack(|| limit_scan(input, counts.clone()));
                }
                return;
            }
            Plan::Join(join) if join.kind.returns_left() => &mut join.left,
            Plan::HashLookup(lookup) => match &mut lookup.indexed {
                Some(indexed) => indexed,
                None => return,
            },
            Plan::Scan(scan) => return scan.limit = counts,
            _ => return,
        };
    }
}

/// Tells the scans below that their reader may stop after any row.
pub(crate) fn expect_early_stop(plan: &mut Plan) {
    limit_scan(plan, vec![Expr::constant(Datum::Int8(1), Oid::INT8)]);
}

/// The scan that can skip the rows of an OFFSET without reading them.
pub(crate) fn skipping_scan(mut plan: &mut Plan) -> Option<&mut TableScan> {
    loop {
        plan = match plan {
            Plan::Project(input, exprs) if !exprs.iter().any(is_volatile) => input,
            Plan::Scan(scan) if scan.table.is_partitioned() => return None,
            Plan::Scan(scan) if scan.fetches_rows() && scan.filter.is_none() && scan.offset.is_none() => {
                return Some(scan);
            }
            _ => return None,
        };
    }
}
