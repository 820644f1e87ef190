//! Access paths through inverted indexes.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::inverted::{ItemKind, ItemQuery};
use meridian_sql_ir::plan::{ItemSearch, TableScan};

use super::{Path, Planner};
use crate::cost::{self, count};
use crate::estimate::{IndexInfo, IndexKey};
use crate::ordering::{self, Provided};
use crate::properties::is_volatile;
use crate::restriction::{Test, uses};

/// How many items a search is expected to read.
const ITEMS: f64 = 3.0;

/// The commutator: the operator that gives the same result with the operands swapped.
fn commuted(operator: &str) -> Option<&str> {
    const PAIRS: [[&str; 2]; 5] = [
        ["@>", "<@"],
        ["<<", ">>"],
        ["<<=", ">>="],
        ["<%", "%>"],
        ["<<%", "%>>"],
    ];
    let swapped = PAIRS.into_iter().find_map(|pair| match pair {
        [own, other] | [other, own] if own == operator => Some(other),
        _ => None,
    });
    swapped.or(matches!(operator, "=" | "&&" | "@@" | "@@@" | "%" | "-|-" | "~=").then_some(operator))
}

impl Planner<'_> {
    /// The paths through single inverted indexes that may serve a condition.
    pub(super) fn inverted_paths(&self) -> impl Iterator<Item = Path> {
        let indexes = self.estimator.inverted_indexes(self.request.scan);
        indexes.iter().filter_map(|index| self.inverted_path(index))
    }

    /// The columns of an index with their positions.
    fn item_columns<'i>(&self, index: &'i IndexInfo) -> Vec<(usize, &'i IndexKey, ItemKind)> {
        let stored = self.request.scan.table.indexes.get(index.position);
        let columns = stored.into_iter().flat_map(|stored| &stored.columns);
        let all = index.keys.iter().zip(columns).enumerate();
        all.filter_map(|(at, (key, column))| Some((at, key, column.items?)))
            .collect()
    }

    fn inverted_path(&self, index: &IndexInfo) -> Option<Path> {
        let (estimator, request) = (self.estimator, self.request);
        let mut found: Vec<(usize, ItemSearch)> = Vec::new();
        for (column, key, kind) in self.item_columns(index) {
            if matches!(kind, ItemKind::Value | ItemKind::Unpadded) {
                found.extend(self.comparisons(column, key, kind));
                continue;
            }
            for (position, condition) in request.conditions.iter().enumerate() {
                let search = self.search(condition, column, key, kind);
                let search = search.filter(|search| !is_volatile(condition) && self.narrows(search, kind));
                found.extend(search.map(|search| (position, search)));
            }
        }
        if found.is_empty() {
            return None;
        }
        let is_used = |position| found.iter().any(|(used, _)| *used == position);
        let conditions = request.conditions.iter().enumerate();
        let used: Vec<&Expr> = conditions
            .filter_map(|(at, condition)| is_used(at).then_some(*condition))
            .collect();
        if !self.has_wanted_rows(index) {
            return None;
        }
        let mut path = Path::whole(request.scan);
        path.is_lookup = found.iter().any(|(position, _)| request.is_joining(*position));
        path.scan.entries = estimator.filtered_rows(request.scan, &used) * self.fraction(index, &[]);
        path.round_trips = 2.0;
        let items = ITEMS * count(found.len());
        path.work = items * cost::SEEK + path.scan.entries * (items * cost::ENTRY + cost::GET);
        // The scan of the table reads the rows that its one arm finds.
        path.scan.union.push(TableScan {
            index: index.position,
            searches: found.into_iter().map(|(_, search)| search).collect(),
            ..TableScan::all(request.scan.table.clone())
        });
        self.order_by_primary_key(&mut path)?;
        Some(path)
    }

    /// A union returns its rows in that order. One with an inverted index only does so forwards.
    pub(super) fn order_by_primary_key(&self, union: &mut Path) -> Option<()> {
        let primary = self.estimator.indexes(self.request.scan).first()?;
        let provided = ordering::provided(
            primary,
            usize::MAX,
            &self.restrictions,
            &self.request.wanted.order,
        );
        let is_provided = !(provided.is_reverse && union.scan.is_inverted());
        union.set_order(if is_provided {
            provided
        } else {
            Provided::default()
        });
        Some(())
    }

    /// The searches of a column whose item is its value, each with the position of its condition.
    fn comparisons(&self, column: usize, key: &IndexKey, kind: ItemKind) -> Vec<(usize, ItemSearch)> {
        let own = self.restrictions.iter().filter(|found| key.is(&found.key));
        let searches = own.filter_map(|found| {
            let (operator, value, is_any) = match &found.test {
                Test::Equal(value) => ("=", value, false),
                Test::Any(array) => ("=", array, true),
                Test::From(bound) => (">=", &bound.value, false),
                Test::To(bound) => ("<=", &bound.value, false),
                Test::Null | Test::NotNull | Test::StartsWith(_) => return None,
            };
            let search = ItemSearch {
                column,
                operator,
                value: value.clone(),
                is_any,
            };
            kind.operators()
                .contains(&operator)
                .then_some((found.condition, search))
        });
        searches.collect()
    }

    /// What a condition asks of a column, if its operator class has the operator.
    fn search(&self, condition: &Expr, column: usize, key: &IndexKey, kind: ItemKind) -> Option<ItemSearch> {
        let is_of_labels = matches!(kind, ItemKind::Labels | ItemKind::LabelArrays);
        let (operator, value, is_any) = match &condition.kind {
            Kind::Call { function, args } => match args.as_slice() {
                [left, right] if key.is(left) => (function.name, right, false),
                // The patterns of `ltree` have the same operators on either side.
                [left, right]
                    if key.is(right) && is_of_labels && matches!(function.name, "~" | "?" | "@") =>
                {
                    (function.name, left, false)
                }
                [left, right] if key.is(right) => (commuted(function.name)?, left, false),
                _ => return None,
            },
            Kind::Quantified {
                left,
                array,
                function,
                is_all: false,
            } if key.is(left) => (function.name, &**array, true),
            _ => return None,
        };
        let is_value = !uses(value, &|id| self.request.scan.columns.contains(&id));
        (is_value && kind.operators().contains(&operator)).then(|| ItemSearch {
            column,
            operator,
            value: value.clone(),
            is_any,
        })
    }

    /// False for a constant without items, such as a pattern that is too short.
    fn narrows(&self, search: &ItemSearch, kind: ItemKind) -> bool {
        let Kind::Const(value) = &search.value.kind else {
            return true;
        };
        !matches!(
            search.query(kind, value, &self.estimator.env.context),
            Ok(ItemQuery::Anything)
        )
    }

    /// The cost of testing a row for what inverted indexes can find. Their values are long, and
    /// their expressions, such as `to_tsvector`, slow.
    pub(super) fn match_cost(&self) -> f64 {
        let mut total = 0.0;
        for index in self.estimator.inverted_indexes(self.request.scan) {
            for (column, key, kind) in self.item_columns(index) {
                let mut is_search =
                    |node: &Expr| kind != ItemKind::Value && self.search(node, column, key, kind).is_some();
                if self
                    .request
                    .conditions
                    .iter()
                    .any(|condition| condition.any(&mut is_search))
                {
                    let is_column = key
                        .expr
                        .as_ref()
                        .is_some_and(|key| matches!(key.kind, Kind::Var(_)));
                    total += if is_column {
                        cost::MATCH
                    } else {
                        10.0 * cost::MATCH
                    };
                }
            }
        }
        total
    }
}
