//! Tells the scan of a partitioned table what prunes its partitions, and how to merge their rows.

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::catalog::partition::KeyPart;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, SortKey, free_columns};
use meridian_sql_ir::plan::{Conditions, KeyMatch, PartitionScan, PartitionTest};
use meridian_sql_types::SqlResult;

use super::Lowering;
use crate::access_path::Path;
use crate::estimate::ScanInfo;
use crate::restriction::{self, Test};

/// Disjunctions within more levels of others prune nothing.
const MAX_DEPTH: usize = 4;

/// Chooses the tests that are of use to a scan.
struct Collector<'a> {
    columns: &'a [ColumnId],
    /// The columns that are parts of a partition key, at any level.
    keys: Vec<ColumnId>,
    has_expressions: bool,
    /// The parts that a linguistic collation orders.
    collated: Vec<KeyPart>,
}

impl Lowering<'_> {
    /// Completes the path of a partitioned table. Its conditions all stay in force.
    pub(super) fn plan_partitions(
        &mut self,
        path: &mut Path,
        scan: &ScanInfo,
        conditions: &[&Expr],
    ) -> SqlResult<()> {
        if !scan.table.is_partitioned() {
            return Ok(());
        }
        let mut planned = PartitionScan {
            conditions: self.collector(scan).conditions(conditions, 0),
            order: self.merge_order(path, scan),
        };
        let order = planned.order.iter_mut().map(|key| &mut key.expr);
        self.exprs(
            planned.conditions.keys_mut().into_iter().chain(order),
            &scan.columns,
        )?;
        path.scan.partitions = Some(Box::new(planned));
        Ok(())
    }

    fn collector<'s>(&self, scan: &'s ScanInfo) -> Collector<'s> {
        let root: &Table = &scan.table;
        let mut collector = Collector {
            columns: &scan.columns,
            keys: Vec::new(),
            has_expressions: false,
            collated: Vec::new(),
        };
        let below = self.estimator.env.catalog.partitioned_descendants(root.oid);
        for table in below.into_iter().chain([root]) {
            for part in table.partition_key.iter().flat_map(|key| &key.parts) {
                let position = root.position_like(table, part.key.column);
                collector
                    .keys
                    .extend(position.and_then(|at| scan.columns.get(at)));
                collector.has_expressions |= part.key.expression.is_some();
                collector
                    .collated
                    .extend(part.ordered_by.is_some().then(|| part.clone()));
            }
        }
        collector
    }

    /// The order of the index, if the operators above rely on it.
    fn merge_order(&self, path: &Path, scan: &ScanInfo) -> Vec<SortKey> {
        let mut indexes = self.estimator.indexes(scan).iter();
        let index = indexes.find(|index| index.position == path.scan.index);
        let Some(index) = index.filter(|index| path.ordered > 0 && index.position > 0) else {
            return Vec::new();
        };
        let is_fixed = |at: usize| {
            matches!(
                path.scan.prefix.get(at),
                Some(KeyMatch::Equal(_) | KeyMatch::Null)
            )
        };
        let varying = index
            .keys
            .iter()
            .take(index.width)
            .enumerate()
            .filter(|(at, _)| !is_fixed(*at));
        let keys = varying.map_while(|(at, key)| {
            let is_descending = key.is_descending != path.scan.is_reverse;
            Some(SortKey {
                expr: key.ordered()?,
                is_descending,
                nulls_first: is_descending != (path.scan.moves_nulls && at == path.scan.prefix.len()),
            })
        });
        keys.collect()
    }
}

impl Collector<'_> {
    fn conditions(&self, conditions: &[&Expr], depth: usize) -> Conditions {
        let mut found = Conditions::default();
        for restriction in restriction::all(conditions, &|id| self.columns.contains(&id)) {
            let test = match restriction.test {
                Test::Equal(value) => PartitionTest::Match(KeyMatch::Equal(value)),
                Test::Any(array) => PartitionTest::Match(KeyMatch::Any(array)),
                Test::Null => PartitionTest::Match(KeyMatch::Null),
                Test::NotNull => PartitionTest::NotNull,
                Test::From(bound) => PartitionTest::From(bound.value, bound.is_included),
                Test::To(bound) => PartitionTest::To(bound.value, bound.is_included),
                Test::StartsWith(_) => continue,
            };
            if self.is_useful(&restriction.key, &test, depth) {
                found.tests.push((restriction.key, test));
            }
        }
        for condition in conditions.iter().filter(|_| depth < MAX_DEPTH) {
            let Kind::Or(arms) = &condition.kind else { continue };
            let arms = arms.iter().map(|arm| {
                let parts = match &arm.kind {
                    Kind::And(parts) => parts.iter().collect(),
                    _ => vec![arm],
                };
                Some(self.conditions(&parts, depth + 1)).filter(|arm| !arm.is_empty())
            });
            found.alternatives.extend(arms.collect::<Option<Vec<_>>>());
        }
        found
    }

    /// Whether a test may prune, or may serve an index that only some partitions have. For the
    /// latter alone, no scan is made to depend on an enclosing row or a subquery.
    fn is_useful(&self, key: &Expr, test: &PartitionTest, depth: usize) -> bool {
        let is_at_hand = |value: &Expr| !value.can_wait() && free_columns(value).is_empty();
        if let Some(text) = self.collated.iter().find_map(|part| part.collated_text(key))
            && let Kind::Var(id) = text.kind
        {
            return self.keys.contains(&id);
        }
        match key.kind {
            Kind::Var(id) => self.keys.contains(&id) || depth == 0 && test.value().is_some_and(is_at_hand),
            _ => {
                let mut used = free_columns(key).into_iter();
                self.has_expressions && !key.can_wait() && used.all(|id| self.columns.contains(&id))
            }
        }
    }
}
