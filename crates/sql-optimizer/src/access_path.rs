//! Chooses the cheapest way to read a table: through which index, and which part of it.

use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::expr::{Expr, Kind, implies};
use meridian_sql_ir::logical::{ColumnId, free_columns};
use meridian_sql_ir::plan::{Estimate, KeyBound, KeyMatch, KeyRange, TableScan};
use meridian_sql_types::Datum;

use crate::cost::{self, count};
use crate::estimate::{DEFAULT_ROWS, Estimator, IndexInfo, IndexKey, ScanInfo};
use crate::ordering::{self, Provided, Wanted};
use crate::properties::{conjuncts_of, is_volatile};
use crate::restriction::{self, Bound, Restriction, Test};

/// Lists for several keys multiply. They are used together up to so many combinations.
const MAX_COMBINATIONS: usize = 10_000;
/// An OR with more arms is no union of scans.
const MAX_ARMS: usize = 2_000;

/// A table to be read.
pub(crate) struct Request<'a> {
    scan: &'a ScanInfo,
    conditions: &'a [&'a Expr],
    /// Whether the operators above use a column.
    is_needed: &'a dyn Fn(ColumnId) -> bool,
    wanted: &'a Wanted,
    /// For a lookup, the position from which the conditions are those of the join.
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

/// A way to read a table.
pub(crate) struct Path {
    /// Its bounds are not lowered yet, and it has no filter.
    pub(crate) scan: TableScan,
    /// The positions of the conditions that hold for all of its rows.
    pub(crate) served: Vec<usize>,
    /// How many keys of the wanted order it provides.
    pub(crate) ordered: usize,
    /// Whether it has all rows only for the present values of the parameters.
    pub(crate) is_custom: bool,
    /// Its cost is that of the rows that are wanted.
    pub(crate) estimate: Estimate,
    /// Whether a condition of the join is among its bounds.
    is_lookup: bool,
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
    for path in planner.paths() {
        best = cheaper(best, planner.ranked(path, rows));
    }
    if best.rank > 2.5 * cost::ROUND_TRIP {
        for path in planner.unions() {
            best = cheaper(best, planner.ranked(path, rows));
        }
    }
    best
}

/// The best path for the rows that match one row of a join's other input. The conditions from
/// `first_joining` on are those of the join.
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
            is_custom: false,
            estimate: Estimate::default(),
            is_lookup: false,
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

    /// The last restriction of a key that passes a test. Those of a join come last.
    fn find(&self, key: &IndexKey, test: impl Fn(&Test) -> bool) -> Option<&Restriction> {
        let mut own = self.restrictions.iter().filter(|found| key.is(&found.key));
        own.rfind(|found| test(&found.test))
    }

    /// One row by its primary key. No statistics could suggest anything better.
    fn point(&self) -> Option<Path> {
        let ScanInfo { table, columns, .. } = self.request.scan;
        let mut path = Path::whole(self.request.scan);
        for part in &table.primary().filter(|index| index.is_unique)?.columns {
            let position = table.position(part.column)?;
            let key = IndexKey::of_column(*columns.get(position)?, table.columns.get(position)?, part);
            let found = self.find(&key, |test| matches!(test, Test::Equal(_)))?;
            path.scan.prefix.extend(key_match(&found.test));
            path.served.extend(found.is_exact.then_some(found.condition));
        }
        path.scan.entries = 1.0;
        path.ordered = self.request.wanted.order.len();
        path.estimate = Estimate {
            rows: 1.0,
            cost: cost::ROUND_TRIP + cost::GET,
        };
        Some(path)
    }

    /// The paths through single indexes that a condition or the order speaks for.
    fn paths(&self) -> Vec<Path> {
        let mut paths = Vec::new();
        for index in self.estimator.indexes(self.request.scan) {
            let Some(is_custom) = self.has_wanted_rows(index) else {
                continue;
            };
            for (prefix, range) in self.bounds(index) {
                let path = self.path(index, &prefix, &range);
                let wanted = self.request.wanted;
                let is_ordered =
                    path.ordered > 0 && (wanted.accepts_prefix || path.ordered == wanted.order.len());
                if path.scan.is_bounded() || index.predicate.is_some() || index.position > 0 && is_ordered {
                    paths.push(Path { is_custom, ..path });
                }
            }
        }
        paths
    }

    /// Whether an index has all rows that pass the conditions. `Some(true)`: only thanks to the
    /// values of the parameters.
    fn has_wanted_rows(&self, index: &IndexInfo) -> Option<bool> {
        let Some(predicate) = &index.predicate else {
            return Some(false);
        };
        let env = self.estimator.env;
        let conditions = self
            .request
            .conditions
            .iter()
            .filter(|condition| !is_volatile(condition));
        let mut given = Expr::all(conditions.copied().cloned().collect())?;
        if implies(&given, predicate, &env.context) {
            return Some(false);
        }
        given.replace(&mut |node| match node.kind {
            Kind::Param(number) => Some(Expr::constant(env.params.get(number)?.clone(), node.ty)),
            _ => None,
        });
        implies(&given, predicate, &env.context).then_some(true)
    }

    /// The restrictions for the prefix and for the range. A list makes many short ranges, which may
    /// cost more than one long range, so each adds another candidate.
    fn bounds(&self, index: &IndexInfo) -> Vec<(Vec<&Restriction>, Vec<&Restriction>)> {
        let (mut candidates, mut prefix, mut combinations) = (Vec::new(), Vec::new(), None::<usize>);
        for key in index.searchable() {
            if let Some(single) = self.find(key, |test| matches!(test, Test::Equal(_) | Test::Null)) {
                prefix.push(single);
                continue;
            }
            candidates.push((prefix.clone(), self.range(key)));
            let Some(list) = self.find(key, |test| matches!(test, Test::Any(_))) else {
                return candidates;
            };
            let length = list_length(&list.test).unwrap_or(MAX_COMBINATIONS).max(1);
            let product = combinations.map(|earlier| earlier.saturating_mul(length));
            if product.is_some_and(|product| product > MAX_COMBINATIONS) {
                return candidates;
            }
            combinations = product.or(Some(length));
            prefix.push(list);
        }
        if index.is_unique {
            // Whole keys are read without a scan, and conflict with the fewest writers.
            candidates.clear();
        }
        candidates.push((prefix, Vec::new()));
        candidates
    }

    /// The most selective restriction of each kind that narrows a key to a range.
    fn range(&self, key: &IndexKey) -> Vec<&Restriction> {
        let tightest = |is_kind: &dyn Fn(&Test) -> bool| {
            let own = self
                .restrictions
                .iter()
                .filter(|found| key.is(&found.key) && is_kind(&found.test));
            let selectivity = |found: &Restriction| self.estimator.restricted(&[found]);
            // Of a row comparison and its first key, the former comes later.
            own.rev().min_by(|a, b| selectivity(a).total_cmp(&selectivity(b)))
        };
        let kinds: [&dyn Fn(&Test) -> bool; 4] = [
            &|test| matches!(test, Test::From(_)),
            &|test| matches!(test, Test::To(_)),
            &|test| matches!(test, Test::StartsWith(_)),
            &|test| matches!(test, Test::NotNull),
        ];
        kinds.into_iter().filter_map(tightest).collect()
    }

    fn path(&self, index: &IndexInfo, prefix: &[&Restriction], range: &[&Restriction]) -> Path {
        let (estimator, request) = (self.estimator, self.request);
        let used = [prefix, range].concat();
        let mut path = Path::whole(request.scan);
        path.scan.index = index.position;
        path.scan.prefix = prefix.iter().filter_map(|found| key_match(&found.test)).collect();
        path.scan.range = key_range(range, index.searchable().get(prefix.len()..).unwrap_or_default());
        path.is_lookup = used.iter().any(|found| request.is_joining(found.condition));
        path.served = self.served(index, &used);
        path.set_order(ordering::provided(
            index,
            prefix.len(),
            &self.restrictions,
            &request.wanted.order,
        ));
        path.scan.is_index_only = index.position > 0 && self.is_covered(index, &path.served);

        let lists = prefix.iter().map(|found| match &found.test {
            Test::Any(array) => estimator.elements(array),
            _ => 1.0,
        });
        let spans: f64 = lists.product();
        let entries = estimator.table_rows(request.scan) * self.fraction(index, &used);
        let (entries, per_span) = match path.scan.reads_single_keys() {
            true => (spans, cost::GET),
            // A lookup is made because a match is likely.
            false => (entries.max(if path.is_lookup { 1.0 } else { 0.0 }), cost::SEEK),
        };
        let fetches = f64::from(index.position > 0 && !path.scan.is_index_only);
        path.scan.entries = entries;
        path.round_trips = 1.0 + fetches;
        path.work = spans * per_span + entries * (cost::ENTRY + fetches * cost::GET);
        path
    }

    /// The conditions that the bounds or the predicate of an index guarantee. Those of a join stay.
    fn served(&self, index: &IndexInfo, used: &[&Restriction]) -> Vec<usize> {
        let conditions = self.request.conditions.iter().enumerate();
        let is_served = |(position, condition): &(usize, &&Expr)| {
            let is_implied = |predicate| implies(predicate, condition, &self.estimator.env.context);
            used.iter()
                .any(|found| found.is_exact && found.condition == *position)
                || index.predicate.iter().any(is_implied)
        };
        conditions
            .filter(is_served)
            .map(|(position, _)| position)
            .filter(|position| !self.request.is_joining(*position))
            .collect()
    }

    /// The fraction of the table's rows that have an entry within the bounds.
    fn fraction(&self, index: &IndexInfo, used: &[&Restriction]) -> f64 {
        let (estimator, scan) = (self.estimator, self.request.scan);
        let Some(predicate) = &index.predicate else {
            return estimator.restricted(used);
        };
        let sampled = estimator
            .statistics(scan)
            .and_then(|known| known.indexes.get(&index.id));
        let partial = sampled.map_or_else(
            || estimator.selectivity(&conjuncts_of(Some(predicate)), &|_| true),
            |known| known.fraction,
        );
        let is_new = |found: &&Restriction| {
            let condition = self.request.conditions.get(found.condition);
            !condition.is_some_and(|condition| implies(predicate, condition, &estimator.env.context))
        };
        partial * estimator.restricted(&used.iter().copied().filter(is_new).collect::<Vec<_>>())
    }

    /// Whether the entries of an index have all columns that are still needed.
    fn is_covered(&self, index: &IndexInfo, served: &[usize]) -> bool {
        let request = self.request;
        let remaining = request
            .conditions
            .iter()
            .enumerate()
            .filter(|(position, _)| !served.contains(position));
        let tested: Vec<ColumnId> = remaining
            .flat_map(|(_, condition)| free_columns(condition))
            .collect();
        let is_read = |id: &ColumnId| (request.is_needed)(*id) || tested.contains(id);
        let read: Vec<bool> = request.scan.columns.iter().map(is_read).collect();
        RowDecoder::covers(&request.scan.table, index.position, Some(&read))
    }

    /// For each OR whose arms all have an index, the union of their scans.
    fn unions(&self) -> Vec<Path> {
        let conditions = self.request.conditions.iter().enumerate();
        conditions
            .filter_map(|(position, condition)| match &condition.kind {
                Kind::Or(arms) if arms.len() <= MAX_ARMS && !is_volatile(condition) => {
                    self.union(position, arms)
                }
                _ => None,
            })
            .collect()
    }

    fn union(&self, position: usize, arms: &[Expr]) -> Option<Path> {
        let request = self.request;
        let mut union = Path::whole(request.scan);
        for arm in arms {
            // The other conditions may complete a key.
            let mut conditions = request.conditions.to_vec();
            conditions.retain(|condition| !matches!(condition.kind, Kind::Or(_)));
            let first_own = conditions.len();
            conditions.extend(conjuncts_of(Some(arm)));
            let unordered = Wanted::default();
            let request = Request {
                first_joining: Some(first_own),
                ..Request::new(request.scan, &conditions, &|_| true, &unordered)
            };
            let paths = Planner::new(self.estimator, &request).paths();
            let part = paths
                .into_iter()
                .filter(|path| path.is_lookup)
                .min_by(|a, b| a.work.total_cmp(&b.work))?;
            union.scan.entries += part.scan.entries;
            union.work += part.work + part.scan.entries * f64::from(part.round_trips < 2.0) * cost::GET;
            union.is_custom |= part.is_custom;
            union.scan.union.push(part.scan);
        }
        union.work += union.scan.entries * count(arms.len()) * cost::PROBE;
        union.round_trips = 2.0;
        union.is_lookup = request.is_joining(position);
        let primary = self.estimator.indexes(request.scan).first()?;
        union.set_order(ordering::provided(
            primary,
            usize::MAX,
            &self.restrictions,
            &request.wanted.order,
        ));
        Some(union)
    }

    /// Completes the estimate of a path of which so many rows pass all conditions.
    fn ranked(&self, mut path: Path, rows: f64) -> Path {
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
        let fraction = if path.scan.union.is_empty() {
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

fn key_match(test: &Test) -> Option<KeyMatch> {
    match test {
        Test::Equal(value) => Some(KeyMatch::Equal(value.clone())),
        Test::Any(array) => Some(KeyMatch::Any(array.clone())),
        Test::Null => Some(KeyMatch::Null),
        _ => None,
    }
}

/// The length of a list, if it is the same in all executions.
fn list_length(test: &Test) -> Option<usize> {
    let Test::Any(array) = test else { return None };
    match &array.kind {
        Kind::Const(Datum::Array(array)) => Some(array.values.len()),
        Kind::Array(elements) if elements.iter().all(|element| element.ty.oid != array.ty.oid) => {
            Some(elements.len())
        }
        _ => None,
    }
}

/// `keys`: the key that is restricted, and those after it.
fn key_range(restrictions: &[&Restriction], keys: &[IndexKey]) -> Option<KeyRange> {
    let (first, following) = keys.split_first().filter(|_| !restrictions.is_empty())?;
    let end = |bound: &Bound| {
        let pairs = bound.more.iter().zip(following);
        let more =
            pairs.take_while(|((expr, _), key)| key.is(expr) && key.is_descending == first.is_descending);
        let values = std::iter::once(&bound.value).chain(more.map(|((_, value), _)| value));
        Some(KeyBound {
            values: values.cloned().collect(),
            is_included: bound.is_included,
        })
    };
    let mut range = KeyRange::default();
    for found in restrictions {
        match &found.test {
            Test::From(bound) => range.from = end(bound),
            Test::To(bound) => range.to = end(bound),
            Test::StartsWith(prefix) => range.starts_with = Some(prefix.clone()),
            _ => {}
        }
    }
    Some(range)
}
