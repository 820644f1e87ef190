//! Hypothetical-set aggregates: `rank(…) WITHIN GROUP (ORDER BY …)` and the like.
//!
//! `array_agg` collects the sort keys of a group, and a scalar function finds the position of the
//! hypothetical row among them. So the direct arguments are evaluated once per group.

use std::cmp::Ordering;

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::function::{Descriptor, Implementation, WindowFunction};
use meridian_sql_parser::ast::Location;
use meridian_sql_types::error::state;
use meridian_sql_types::types::order;
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::aggregates::check_clauses;
use super::{Arguments, Clauses};
use crate::Binder;
use crate::collation::{sort_key, unpadded};
use crate::expr::row;
use crate::level::Origin;
use crate::overloads::NoMatch;

const fn finisher(name: &'static str, result: Oid, call: meridian_sql_functions::Call) -> Descriptor {
    Descriptor::pure(name, &[Oid::ANYARRAY, Oid::ANY], result, call)
        .variadic()
        .with_nulls()
}

static RANK: Descriptor = finisher("rank", Oid::INT8, |_, args| {
    Ok(rank(preceding(args, false).len()))
});
static DENSE_RANK: Descriptor = finisher("dense_rank", Oid::INT8, |_, args| {
    let mut rows = preceding(args, false);
    rows.sort_by(|a, b| order::compare(a, b));
    rows.dedup_by(|a, b| order::compare(a, b).is_eq());
    Ok(rank(rows.len()))
});
static PERCENT_RANK: Descriptor = finisher("percent_rank", Oid::FLOAT8, |_, args| {
    Ok(ratio(preceding(args, false).len(), group(args).len().max(1)))
});
static CUME_DIST: Descriptor = finisher("cume_dist", Oid::FLOAT8, |_, args| {
    Ok(ratio(preceding(args, true).len() + 1, group(args).len() + 1))
});

/// The hypothetical-set aggregate that has the name of a window function.
pub(super) fn counterpart(window: &Descriptor) -> Option<&'static Descriptor> {
    match window.implementation {
        Implementation::Window(WindowFunction::Rank) => Some(&RANK),
        Implementation::Window(WindowFunction::DenseRank) => Some(&DENSE_RANK),
        Implementation::Window(WindowFunction::PercentRank) => Some(&PERCENT_RANK),
        Implementation::Window(WindowFunction::CumeDist) => Some(&CUME_DIST),
        _ => None,
    }
}

impl Binder<'_> {
    /// `values` has the direct arguments, then the aggregated ones.
    pub(super) fn hypothetical_call(
        &mut self,
        function: &'static Descriptor,
        mut values: Vec<Expr>,
        mut clauses: Clauses<'_>,
        location: Location,
    ) -> SqlResult<Expr> {
        check_clauses(function.name, true, &clauses)?;
        if values.len() != 2 * clauses.order_by.len() {
            let error = self.no_function(function.name, &Arguments::positional(values), NoMatch::Undefined);
            return Err(error.hint("Give one direct argument for each expression in WITHIN GROUP."));
        }
        let aggregated = values.split_off(clauses.order_by.len());
        for direct in &values {
            self.check_direct_argument(direct, aggregated.iter().chain(&clauses.filter).collect())?;
        }
        let (mut keys, mut args) = (Vec::new(), Vec::new());
        for ((direct, value), written) in values.into_iter().zip(aggregated).zip(clauses.order_by) {
            if let Some(inner) = self.call_in(&direct, Origin::Aggregate) {
                return Err(self.error_at(
                    state::GROUPING_ERROR,
                    "aggregate function calls cannot be nested",
                    inner,
                ));
            }
            let order = self.sort_key(value.clone(), written)?;
            let (pair, _) = self.unify(
                vec![(value, written.expr.start()), (direct, location)],
                "WITHIN GROUP",
            )?;
            let collation = self.sort_collation(&pair)?;
            let mut pair = pair.into_iter().map(|value| match &collation {
                Some(collation) => sort_key(value, collation),
                None => unpadded(value),
            });
            keys.extend(pair.next());
            args.extend(pair.chain([order.is_descending, order.nulls_first].map(Expr::boolean)));
        }
        let collect = self.built_in("array_agg", vec![row(keys)])?;
        args.insert(
            0,
            self.collect_aggregate(collect, Vec::new(), &mut clauses, location)?,
        );
        Ok(Expr::call(function, args, function.result))
    }
}

fn group(args: &[Datum]) -> &[Datum] {
    match args.first() {
        Some(Datum::Array(rows)) => &rows.values,
        _ => &[],
    }
}

/// The rows that sort before the hypothetical one. After the group, `args` has three values for
/// each key: the hypothetical value, DESC, and NULLS FIRST.
fn preceding(args: &[Datum], with_peers: bool) -> Vec<&Datum> {
    let (keys, _) = args.get(1..).unwrap_or_default().as_chunks::<3>();
    let precedes = |row: &&Datum| {
        let Datum::Record(fields) = row else { return false };
        let difference = fields.iter().zip(keys).map(compare).find(|order| order.is_ne());
        difference.map_or(with_peers, Ordering::is_lt)
    };
    group(args).iter().filter(precedes).collect()
}

fn compare((value, [hypothetical, is_descending, nulls_first]): (&Datum, &[Datum; 3])) -> Ordering {
    let (order, is_reversed) = match (value.is_null(), hypothetical.is_null()) {
        (false, false) => (order::compare(value, hypothetical), is_descending),
        (a, b) => (a.cmp(&b), nulls_first),
    };
    if is_reversed.as_bool() == Some(true) {
        order.reverse()
    } else {
        order
    }
}

fn rank(preceding: usize) -> Datum {
    Datum::Int8(i64::try_from(preceding + 1).unwrap_or(i64::MAX))
}

fn ratio(part: usize, whole: usize) -> Datum {
    Datum::Float8(part as f64 / whole as f64)
}
