//! The parts of a plan that are pushed down to storage nodes.

use super::{AggregateCall, Estimate, SortKey, TableScan};
use crate::expr::Expr;

/// What storage nodes do with the entries of a scan, besides leaving out the columns that are not
/// decoded. For the entries that they decline, the executor evaluates the scan's whole filter.
#[derive(Clone, Debug, Default)]
pub struct Pushdown {
    /// The part of the scan's filter that they evaluate.
    pub filter: Option<Expr>,
    /// The residual predicate.
    pub residual: Option<Expr>,
    /// Set if a sort with a limit follows.
    pub top: Option<TopRows>,
}

/// Top-N: of each page, only the first rows in an order are needed.
#[derive(Clone, Debug)]
pub struct TopRows {
    /// The order.
    pub keys: Vec<SortKey>,
    /// How many: the sum of LIMIT and OFFSET.
    pub counts: Vec<Expr>,
}

/// Partial aggregation of a scan, page by page. Its row has the keys and the aggregates. A group
/// can occur many times, so an aggregate above combines the results.
#[derive(Clone, Debug)]
pub struct PartialAggregate {
    /// The scan. Storage nodes can evaluate all of its filter.
    pub scan: TableScan,
    /// The expressions of GROUP BY.
    pub keys: Vec<Expr>,
    /// The aggregates, without DISTINCT and ORDER BY.
    pub aggregates: Vec<AggregateCall>,
    /// What the optimizer expects.
    pub estimate: Estimate,
}
