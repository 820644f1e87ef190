//! Access paths through a single index.

use meridian_sql_ir::RowDecoder;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, free_columns};
use meridian_sql_ir::plan::{Estimate, KeyBound, KeyMatch, KeyRange};
use meridian_sql_types::Datum;

use super::{Path, Planner};
use crate::estimate::{Estimator, IndexInfo, IndexKey, Question, ScanInfo};
use crate::properties::{conjuncts_of, is_volatile};
use crate::restriction::{Bound, Restriction, Test};
use crate::{cost, ordering};

/// Lists for several keys multiply. They are used together up to so many combinations.
const MAX_COMBINATIONS: usize = 10_000;

impl Planner<'_> {
    /// The last restriction of a key that passes a test. Those of a join come last.
    fn find(&self, key: &IndexKey, test: impl Fn(&Test) -> bool) -> Option<&Restriction> {
        let is_own = |found: &&Restriction| match found.test {
            Test::Null => key.is_value(&found.key),
            _ => key.finds(&found.key),
        };
        self.restrictions
            .iter()
            .filter(is_own)
            .rfind(|found| test(&found.test))
    }

    /// One row by its primary key. No statistics could suggest anything better.
    pub(super) fn point(&self) -> Option<Path> {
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

    /// The paths through single indexes that may serve a condition or the order.
    pub(super) fn paths(&self) -> Vec<Path> {
        let mut paths = Vec::new();
        for index in self.estimator.indexes(self.request.scan) {
            if !self.has_wanted_rows(index) {
                continue;
            }
            for (prefix, range) in self.bounds(index) {
                let path = self.path(index, &prefix, &range);
                let wanted = self.request.wanted;
                let is_ordered =
                    path.ordered > 0 && (wanted.accepts_prefix || path.ordered == wanted.order.len());
                if path.scan.is_bounded() || index.predicate.is_some() || index.position > 0 && is_ordered {
                    paths.push(path);
                }
            }
        }
        paths.extend(self.inverted_paths());
        paths
    }

    /// Whether an index has all rows that pass the conditions.
    pub(super) fn has_wanted_rows(&self, index: &IndexInfo) -> bool {
        let Some(predicate) = &index.predicate else {
            return true;
        };
        let conditions = self
            .request
            .conditions
            .iter()
            .filter(|condition| !is_volatile(condition));
        Expr::all(conditions.copied().cloned().collect())
            .is_some_and(|given| self.estimator.implies(&given, predicate))
    }

    /// The restrictions for the prefix and for the range. A list makes many short ranges, which may
    /// cost more than one long range, so each adds another candidate.
    fn bounds(&self, index: &IndexInfo) -> Vec<(Vec<&Restriction>, Vec<&Restriction>)> {
        let (mut candidates, mut prefix, mut lists) = (Vec::new(), Vec::new(), Vec::new());
        for key in index.searchable() {
            if let Some(single) = self.find(key, |test| matches!(test, Test::Equal(_) | Test::Null)) {
                prefix.push(single);
                continue;
            }
            candidates.push((prefix.clone(), self.range(key)));
            let Some(list) = self.find(key, |test| matches!(test, Test::Any(_))) else {
                return candidates;
            };
            lists.push(&list.test);
            let length = |test: &&Test| {
                list_length(test, self.estimator)
                    .unwrap_or(MAX_COMBINATIONS)
                    .max(1)
            };
            if lists.len() > 1 && lists.iter().map(length).fold(1, usize::saturating_mul) > MAX_COMBINATIONS {
                return candidates;
            }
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
        let is_own = |found: &Restriction| {
            key.is(&found.key) || matches!(found.test, Test::NotNull) && key.is_value(&found.key)
        };
        let tightest = |is_kind: &dyn Fn(&Test) -> bool| {
            let own = self
                .restrictions
                .iter()
                .filter(|found| !key.is_hashed && is_own(found) && is_kind(&found.test));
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
        let mut served = self.served(index, &used);
        let joining = served
            .extract_if(.., |position| request.is_joining(*position))
            .count();
        path.is_exact_lookup = request
            .first_joining
            .is_some_and(|first| first + joining == request.conditions.len());
        path.served = served;
        path.set_order(ordering::provided(
            index,
            prefix.len(),
            &self.restrictions,
            &request.wanted.order,
        ));
        // The partitions of a table store their rows under its primary key.
        let table = &request.scan.table;
        let holds_rows =
            table.is_partitioned() && table.indexes.get(index.position).is_some_and(|it| it.is_primary);
        path.scan.is_index_only = index.position > 0 && (holds_rows || self.is_covered(index, &path.served));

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

    /// The conditions that the bounds or the predicate of an index guarantee.
    fn served(&self, index: &IndexInfo, used: &[&Restriction]) -> Vec<usize> {
        let conditions = self.request.conditions.iter().enumerate();
        let is_served = |(position, condition): &(usize, &&Expr)| {
            let is_implied = |predicate: &Expr| self.estimator.implies(predicate, condition);
            used.iter()
                .any(|found| found.is_exact && found.condition == *position)
                || index.predicate.iter().any(is_implied)
        };
        conditions
            .filter(is_served)
            .map(|(position, _)| position)
            .collect()
    }

    /// The fraction of the table's rows that have an entry within the bounds.
    pub(super) fn fraction(&self, index: &IndexInfo, used: &[&Restriction]) -> f64 {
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
            !condition.is_some_and(|condition| estimator.implies(predicate, condition))
        };
        partial * estimator.restricted(&used.iter().copied().filter(is_new).collect::<Vec<_>>())
    }

    /// Whether an index covers all columns that are still needed, for an index-only scan.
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
}

fn key_match(test: &Test) -> Option<KeyMatch> {
    match test {
        Test::Equal(value) => Some(KeyMatch::Equal(value.clone())),
        Test::Any(array) => Some(KeyMatch::Any(array.clone())),
        Test::Null => Some(KeyMatch::Null),
        _ => None,
    }
}

/// The most values that a list has in any execution of the plan.
fn list_length(test: &Test, estimator: &Estimator<'_>) -> Option<usize> {
    let Test::Any(array) = test else { return None };
    match &array.kind {
        Kind::Const(Datum::Array(array)) => Some(array.values.len()),
        Kind::Array(elements) if elements.iter().all(|element| element.ty.oid != array.ty.oid) => {
            Some(elements.len())
        }
        _ => estimator.ask(Question::Length, array),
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
