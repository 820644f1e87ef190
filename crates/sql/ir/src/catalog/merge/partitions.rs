//! Keeps concurrent changes of a partition tree apart (R36a).
//!
//! Two changes of one partitioned table both write its descriptor. Those at different levels of a
//! tree need not, although the rows of a partition depend on all its ancestors.

use meridian_sql_types::Oid;

use super::Side;
use crate::catalog::partition::Bound;
use crate::catalog::{Catalog, Check, Table};

impl Side<'_> {
    /// Whether a partition of this side may not fit the tables above it after the other side.
    pub(super) fn misses_ancestors(&self, other: &Side<'_>) -> bool {
        self.has_unvalidated_partition(other) || self.has_loosened_partition(other)
    }

    /// Whether this side has dropped a constraint of a partition, and the other has added one above
    /// it. That leaves a partition as it is if it has such a constraint already.
    fn has_loosened_partition(&self, other: &Side<'_>) -> bool {
        let is_stricter = |old: &Table| {
            other
                .catalog
                .table(old.oid)
                .is_some_and(|new| has_further_rule(new, old))
        };
        let mut tables = self
            .stored()
            .filter_map(|(old, new)| old?.as_table().zip(new.as_table()));
        tables.any(|(old, new)| self.base.ancestors(new).any(is_stricter) && has_further_rule(old, new))
    }

    /// Whether this side has added a partition below a table to which other rows belong after the
    /// other side. Neither has then validated that partition.
    fn has_unvalidated_partition(&self, other: &Side<'_>) -> bool {
        let has_other_rows = |old: &Table| {
            let default_of = old.parent().filter(|_| old.bound() == Some(&Bound::Default));
            (other.catalog.table(old.oid)).is_none_or(|new| new.partition_of != old.partition_of)
                || default_of
                    .and_then(|parent| self.base.table(parent))
                    .is_some_and(|parent| parent.has_other_partitions_in(other.catalog))
        };
        let tables = self.stored().filter_map(|(_, new)| new.as_table());
        let mut added = tables.filter(|new| self.base.table(new.oid).and_then(Table::parent) != new.parent());
        added.any(|new| {
            let above = self.catalog.ancestors(new);
            above
                .filter_map(|table| self.base.table(table.oid))
                .any(has_other_rows)
        })
    }
}

/// Whether one version of a table has a CHECK or NOT NULL constraint that another lacks.
fn has_further_rule(table: &Table, other: &Table) -> bool {
    let implies = |known: &Check, check: &Check| {
        (&known.name, &known.condition) == (&check.name, &check.condition)
            && (!known.is_unchecked || check.is_unchecked)
    };
    let mut required = table.columns.iter().filter(|column| column.not_null);
    required.any(|column| other.column(column.id).is_some_and(|known| !known.not_null))
        || (table.checks.iter()).any(|check| !other.checks.iter().any(|known| implies(known, check)))
}

/// The parent and the partitions of a table. A catalog that has only some tables of a tree would
/// route and prune by bounds that do not fit their rows.
pub(super) fn relatives(catalog: &Catalog, oid: Oid) -> Vec<Oid> {
    let Some(table) = catalog.table(oid) else {
        return Vec::new();
    };
    let below = table.is_partitioned().then(|| catalog.partitions(oid));
    let below = below.into_iter().flatten().map(|partition| partition.oid);
    below.chain(table.parent()).collect()
}
