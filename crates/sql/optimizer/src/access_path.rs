//! Access path selection: chooses the cheapest index for a table, and which part of it to scan.

mod index;
mod inverted;
mod nearest;
mod union;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::ColumnId;
use meridian_sql_ir::plan::{Estimate, KeyMatch, TableScan};

use crate::cost::{self, count};
use crate::estimate::{DEFAULT_ROWS, Estimator, ScanInfo};
use crate::ordering::{self, Provided, Wanted};
use crate::restriction::{self, Restriction};

/// A table to be read.
pub(crate) struct Request<'a> {
    scan: &'a ScanInfo,
    conditions: &'a [&'a Expr],
    /// Whether the operators above use a column.
    is_needed: &'a dyn Fn(ColumnId) -> bool,
    wanted: &'a Wanted,
    /// For a lookup, the position from which the conditions are join predicates.
    first_joining: Option<usize>,
}

impl<'a> Request<'a> {
    pub(crate) fn new(
        scan: &'a ScanInfo,
        conditions: &'a [&'a Expr],
        is_needed: &'a dyn Fn(ColumnId) -> bool,
        wanted: &'a Wanted,
    ) -> Self {
        Self {
            scan,
            conditions,
            is_needed,
            wanted,
            first_joining: None,
        }
    }

    fn is_joining(&self, condition: usize) -> bool {
        self.first_joining.is_some_and(|first| condition >= first)
    }
}

/// An access path.
pub(crate) struct Path {
    /// Its bounds are not lowered yet, and it has no filter.
    pub(crate) scan: TableScan,
    /// The positions of the conditions that hold for all of its rows.
    pub(crate) served: Vec<usize>,
    /// How many keys of the wanted order it provides.
    pub(crate) ordered: usize,
    /// Its cost is that of the rows that are wanted.
    pub(crate) estimate: Estimate,
    /// Whether a join predicate is among its bounds.
    is_lookup: bool,
    /// Whether its bounds guarantee all join predicates.
    is_exact_lookup: bool,
    round_trips: f64,
    /// The cost of all its rows, without the round trips.
    work: f64,
    /// The cost, with that of a sort above it.
    rank: f64,
}

impl Path {
    pub(crate) fn is_single_row(&self) -> bool {
        let is_equal = |key: &KeyMatch| matches!(key, KeyMatch::Equal(_));
        self.scan.reads_single_keys() && self.scan.prefix.iter().all(is_equal)
    }

    /// The cost of a lookup for each of so many rows.
    pub(crate) fn repeated(&self, rows: f64) -> f64 {
        let batch = if self.scan.union.is_empty() {
            cost::LOOKUP_BATCH
        } else {
            1.0
        };
        rows * self.work + (rows / batch).max(1.0) * self.round_trips * cost::ROUND_TRIP
    }
}

/// The best path.
pub(crate) fn choose(estimator: &Estimator<'_>, request: &Request<'_>) -> Path {
    let planner = Planner::new(estimator, request);
    let mut whole = Path::whole(request.scan);
    if let Some(point) = planner.point() {
        return point;
    }
    if !estimator.is_optimizing {
        return whole;
    }
    let rows = estimator.filtered_rows(request.scan, request.conditions);
    // Statistics may be outdated, and an index does little harm in a table that really is small.
    whole.scan.entries = estimator.table_rows(request.scan);
    whole.work = whole.scan.entries.max(DEFAULT_ROWS) * cost::ENTRY;
    if let Some(primary) = estimator.indexes(request.scan).first() {
        whole.set_order(ordering::provided(
            primary,
            0,
            &planner.restrictions,
            &request.wanted.order,
        ));
    }
    let mut best = planner.ranked(whole, rows);
    if best.ordered == 0 {
        best.rank += estimator.penalty("enable_seqscan");
    }
    let paths = planner.paths();
    // The rows that a partial index leaves out may all come first, as the finished jobs of a queue
    // do. So a LIMIT is no reason to prefer the table to such an index in the same order.
    let is_ordered_partial = |path: &Path| {
        let mut indexes = estimator.indexes(request.scan).iter();
        path.ordered >= best.ordered.max(1)
            && indexes.any(|index| index.position == path.scan.index && index.predicate.is_some())
    };
    if paths.iter().any(is_ordered_partial) {
        best.rank = best.rank.max(cost::ROUND_TRIP + best.work);
    }
    for path in paths {
        best = cheaper(best, planner.ranked(path, rows));
    }
    if best.rank > 2.0 * cost::ROUND_TRIP {
        for path in planner.unions() {
            best = cheaper(best, planner.ranked(path, rows));
        }
    }
    planner.or_nearest(best, rows)
}

/// The best path for the rows that match one row of a join's other input. The conditions from
/// `first_joining` on are join predicates.
pub(crate) fn choose_lookup(
    estimator: &Estimator<'_>,
    request: Request<'_>,
    first_joining: usize,
) -> Option<Path> {
    let request = Request {
        first_joining: Some(first_joining),
        ..request
    };
    let planner = Planner::new(estimator, &request);
    let paths = planner.paths().into_iter().chain(planner.unions());
    let mut best = paths
        .filter(|path| path.is_lookup && estimator.is_optimizing)
        .map(|path| planner.with_calls(path))
        .min_by(|a, b| {
            a.repeated(cost::LOOKUP_BATCH)
                .total_cmp(&b.repeated(cost::LOOKUP_BATCH))
        })?;
    best.estimate = Estimate {
        rows: best.scan.entries.max(1.0),
        cost: best.repeated(1.0),
    };
    Some(best)
}

/// Of equal ones the first wins.
fn cheaper(first: Path, second: Path) -> Path {
    if second.rank < first.rank { second } else { first }
}

impl Path {
    fn whole(scan: &ScanInfo) -> Self {
        Self {
            scan: TableScan::all(scan.table.clone()),
            served: Vec::new(),
            ordered: 0,
            estimate: Estimate::default(),
            is_lookup: false,
            is_exact_lookup: false,
            round_trips: 1.0,
            work: 0.0,
            rank: 0.0,
        }
    }

    fn set_order(&mut self, provided: Provided) {
        self.ordered = provided.keys;
        self.scan.is_reverse = provided.is_reverse;
        self.scan.moves_nulls = provided.moves_nulls;
    }
}

struct Planner<'a> {
    estimator: &'a Estimator<'a>,
    request: &'a Request<'a>,
    restrictions: Vec<Restriction>,
}

impl<'a> Planner<'a> {
    fn new(estimator: &'a Estimator<'a>, request: &'a Request<'a>) -> Self {
        let restrictions = restriction::all(request.conditions, &|id| request.scan.columns.contains(&id));
        Self {
            estimator,
            request,
            restrictions,
        }
    }

    /// Adds the work of the conditions that run a routine or a subquery for each row, as many
    /// policies do. Only the rows that pass the other conditions reach them.
    fn with_calls(&self, mut path: Path) -> Path {
        let Request { scan, conditions, .. } = *self.request;
        let is_local = |id| scan.columns.contains(&id);
        let mut is_call = |node: &Expr| match &node.kind {
            Kind::Routine { .. } => restriction::uses(node, &is_local),
            Kind::Subquery(subquery) => subquery.query.plan.free_columns().into_iter().any(is_local),
            _ => false,
        };
        if conditions.iter().any(|condition| condition.any(&mut is_call)) {
            let mut others = conditions.to_vec();
            others.retain(|condition| !condition.any(&mut is_call));
            path.work += path.scan.entries.min(self.estimator.filtered_rows(scan, &others)) * cost::CALL;
        }
        path
    }

    /// Completes the estimate of a path of which so many rows pass all conditions.
    fn ranked(&self, path: Path, rows: f64) -> Path {
        let mut path = self.with_calls(path);
        let Wanted {
            order,
            accepts_prefix,
            ..
        } = self.request.wanted;
        let rows = rows.min(path.scan.entries).max(1.0);
        if path.ordered < order.len() && !accepts_prefix {
            path.set_order(Provided::default());
        }
        let wanted = self.request.wanted.rows.unwrap_or(rows);
        let (read, sorted) = match path.ordered {
            all if all == order.len() => (wanted.min(rows), 0.0),
            0 => (rows, rows),
            // The rows that are equal in the provided keys are all read, and sorted.
            some => {
                let ties = rows
                    / self
                        .estimator
                        .groups(order.iter().take(some).map(|key| &key.expr), rows);
                ((wanted + ties).min(rows), (wanted + ties).min(rows))
            }
        };
        let conditions = self.request.conditions.iter().enumerate();
        let tested = conditions.filter(|(position, _)| !path.served.contains(position));
        let arms = tested.map(|(_, condition)| match &condition.kind {
            Kind::Or(arms) => arms.len(),
            _ => 0,
        });
        path.work += path.scan.entries * count(arms.sum()) * cost::PROBE;
        path.work += path.scan.entries * self.match_cost();
        let fraction = if path.scan.union.is_empty() || path.scan.is_inverted() {
            read / rows
        } else {
            1.0
        };
        let cost = path.round_trips * cost::ROUND_TRIP + path.work * fraction;
        path.estimate = Estimate { rows, cost };
        path.rank = cost + cost::sort(sorted, Some(wanted));
        path
    }
}
