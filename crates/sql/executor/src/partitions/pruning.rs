//! Finds the partitions that a scan has to read, with the values that its conditions have now.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_sql_ir::catalog::Table;
use meridian_sql_ir::catalog::partition::{Allowed, Bound, KeyPart, Strategy};
use meridian_sql_ir::expr::{Env, Expr, Kind};
use meridian_sql_ir::plan::{Conditions, KeyMatch, PartitionTest, TableScan};
use meridian_sql_types::{Datum, Oid, SqlResult};

use super::Router;
use crate::{Definitions, ExecutionContext};

/// Prunes the partitions of one table.
pub(crate) struct Pruner {
    router: Router,
}

/// The partitions that remain.
pub(crate) struct Remaining<'e> {
    /// The leaves below each partition of the first level, in the order of their bounds.
    pub(crate) groups: Vec<Vec<&'e Table>>,
    /// The partitioned tables that were passed on the way.
    pub(crate) inner: Vec<&'e Table>,
}

impl<'e> Remaining<'e> {
    pub(crate) fn leaves(self) -> impl Iterator<Item = &'e Table> {
        self.groups.into_iter().flatten()
    }
}

impl Pruner {
    pub(crate) fn new(table: &Arc<Table>, definitions: Option<&'static dyn Definitions>) -> Self {
        Self {
            router: Router::new(table.clone(), definitions),
        }
    }

    /// The partitions for a scan of the table.
    pub(crate) fn of_scan<'e>(&self, scan: &TableScan, env: &'e Env) -> SqlResult<Remaining<'e>> {
        let none = Conditions::default();
        let conditions = scan
            .partitions
            .as_ref()
            .map_or(&none, |planned| &planned.conditions);
        self.remaining(&scan.table, conditions, env)
    }

    /// The partitions that may have rows which meet these conditions.
    pub(crate) fn remaining<'e>(
        &self,
        root: &Table,
        conditions: &Conditions,
        env: &'e Env,
    ) -> SqlResult<Remaining<'e>> {
        let (mut groups, mut inner) = (Vec::new(), Vec::new());
        for first in self.partitions(root, conditions, env)? {
            let (mut leaves, mut pending) = (Vec::new(), vec![first]);
            while let Some(table) = pending.pop() {
                if table.is_partitioned() {
                    inner.push(table);
                    pending.extend(self.partitions(table, conditions, env)?.into_iter().rev());
                } else {
                    leaves.push(table);
                }
            }
            groups.push(leaves);
        }
        Ok(Remaining { groups, inner })
    }

    /// Whether reading the groups one after another keeps the order of a scan, and if so, whether
    /// that is from the last.
    pub(crate) fn direction(&self, scan: &TableScan, remaining: &Remaining<'_>, env: &Env) -> Option<bool> {
        let (root, order) = (&scan.table, &scan.partitions.as_ref()?.order);
        let key = root
            .partition_key
            .as_ref()
            .filter(|key| key.strategy == Strategy::Range)?;
        let (parts, is_descending) = (self.router.key_of(root, env).ok()?, order.first()?.is_descending);
        let is_ordered = parts.len() <= order.len()
            && key.parts.iter().all(|part| part.ordered_by.is_none())
            && (parts.iter().zip(order))
                .all(|(part, key)| is_same(part, &key.expr) && key.is_descending == is_descending);
        let default = env.catalog.default_partition(root.oid).map(|table| table.oid);
        let mut last = remaining
            .groups
            .last()
            .into_iter()
            .flatten()
            .chain(&remaining.inner);
        (is_ordered && last.all(|table| Some(table.oid) != default)).then_some(is_descending)
    }

    /// Those of one level, in the order of their bounds.
    fn partitions<'e>(
        &self,
        parent: &Table,
        conditions: &Conditions,
        env: &'e Env,
    ) -> SqlResult<Vec<&'e Table>> {
        let found = match prunes_partitions(env) {
            true => self.matching(parent, &self.router.key_of(parent, env)?, conditions, env)?,
            false => None,
        };
        let Some(found) = found else {
            return Ok(env.catalog.partitions(parent.oid));
        };
        let mut tables = Vec::from_iter(found.into_iter().filter_map(|oid| env.catalog.table(oid)));
        tables.sort_by_cached_key(|table| table.bound().map(Bound::slots).into_iter().flatten().min());
        Ok(tables)
    }

    /// `None`: all.
    fn matching(
        &self,
        parent: &Table,
        key: &[Expr],
        conditions: &Conditions,
        env: &Env,
    ) -> SqlResult<Option<BTreeSet<Oid>>> {
        let parts = parent.partition_key.iter().flat_map(|key| &key.parts).zip(key);
        let allowed = Vec::from_iter(parts.map(|(part, value)| allowed(part, value, conditions, env)));
        let pruned = env.catalog.prune(parent, &allowed, &env.context)?;
        let mut found: Option<BTreeSet<Oid>> =
            pruned.map(|tables| tables.iter().map(|table| table.oid).collect());
        for arms in &conditions.alternatives {
            let each = arms.iter().map(|arm| self.matching(parent, key, arm, env));
            let Some(each) = each.collect::<SqlResult<Option<Vec<_>>>>()? else {
                continue;
            };
            let any = each.into_iter().flatten();
            found = Some(
                any.filter(|oid| found.as_ref().is_none_or(|known| known.contains(oid)))
                    .collect(),
            );
        }
        Ok(found)
    }
}

/// Whether scans leave out partitions. Each execution asks, so no plan depends on the answer.
pub fn prunes_partitions(env: &Env) -> bool {
    env.context.settings.is_on("enable_partition_pruning")
}

/// A reference to a column may have a wider type than the column.
fn is_same(a: &Expr, b: &Expr) -> bool {
    matches!((&a.kind, &b.kind), (Kind::Column(a), Kind::Column(b)) if a == b) || a == b
}

/// The value with which a test compares a part of a key. `None`: it says nothing about that part.
fn compared(part: &KeyPart, own: &Expr, (key, test): &(Expr, PartitionTest), env: &Env) -> Option<Datum> {
    // The filter raises such an error, if a row gets that far.
    let value = || {
        test.value()
            .map_or(Some(Datum::Null), |value| value.eval(&[], env).ok())
    };
    let is_limit = matches!(test, PartitionTest::From(..) | PartitionTest::To(..));
    if !part.key.form.is_deterministic() && test.value().is_some() {
        // The value is a sort key, or an array of them, which bounds take in place of texts.
        return part
            .collated_text(key)
            .filter(|text| is_same(text, own))
            .and_then(|_| value());
    }
    // A comparison of bytes, or under another collation, says nothing about such an order.
    if is_limit && part.ordered_by.is_some() {
        part.collated_text(key).filter(|text| is_same(text, own))?;
        return part.text_with_sort_key(&value()?);
    }
    is_same(key, own).then(value)?
}

/// What the tests say about one part of a key, whose value is `own`.
fn allowed(part: &KeyPart, own: &Expr, conditions: &Conditions, env: &Env) -> Allowed {
    let mut allowed = Allowed::default();
    for tested in &conditions.tests {
        let (Some(value), (_, test)) = (compared(part, own, tested, env), tested) else {
            continue;
        };
        let among = match (test, value) {
            (PartitionTest::NotNull, _) => {
                allowed.is_not_null = true;
                continue;
            }
            (PartitionTest::Match(KeyMatch::Null), _) => vec![Datum::Null],
            (_, Datum::Null) => Vec::new(),
            (PartitionTest::Match(KeyMatch::Any(_)), Datum::Array(array)) => array
                .values
                .iter()
                .filter(|value| !value.is_null())
                .cloned()
                .collect(),
            (PartitionTest::Match(KeyMatch::Any(_)), _) => continue,
            (PartitionTest::Match(KeyMatch::Equal(_)), value) => vec![value],
            (PartitionTest::From(_, is_included), value) => {
                allowed.lower.push((value, *is_included));
                continue;
            }
            (PartitionTest::To(_, is_included), value) => {
                allowed.upper.push((value, *is_included));
                continue;
            }
        };
        if allowed
            .among
            .as_ref()
            .is_none_or(|known| among.len() < known.len())
        {
            allowed.among = Some(among);
        }
    }
    allowed
}

impl ExecutionContext {
    pub(crate) fn pruner(&self, table: &Arc<Table>) -> Pruner {
        Pruner::new(table, Some(self.session.definitions))
    }

    /// The partitions that a scan reads, as far as its values are known before it runs.
    pub fn scanned_partitions<'e>(&self, scan: &TableScan, env: &'e Env) -> SqlResult<Vec<&'e Table>> {
        let mut known = scan
            .partitions
            .as_ref()
            .map(|planned| planned.conditions.clone())
            .unwrap_or_default();
        keep_known(&mut known);
        Ok(self
            .pruner(&scan.table)
            .remaining(&scan.table, &known, env)?
            .leaves()
            .collect())
    }
}

/// Removes the tests whose values come from a subquery, a routine or an enclosing row.
fn keep_known(conditions: &mut Conditions) {
    let is_known =
        |value: &Expr| !value.can_wait() && !value.any(&mut |node| matches!(node.kind, Kind::Outer(..)));
    conditions
        .tests
        .retain(|(_, test)| test.value().is_none_or(is_known));
    conditions.alternatives.iter_mut().flatten().for_each(keep_known);
}
