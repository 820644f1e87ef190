//! When deferrable constraints are checked.

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_types::Oid;

use super::{CheckKind, PendingCheck};

/// What SET CONSTRAINTS has said in a transaction.
#[derive(Clone, Debug, Default)]
pub struct ConstraintModes {
    all: Option<bool>,
    /// With the number of each setting.
    named: BTreeMap<Oid, (u64, bool)>,
    settings: u64,
}

impl ConstraintModes {
    /// SET CONSTRAINTS ALL.
    pub fn set_all(&mut self, is_deferred: bool) {
        self.all = Some(is_deferred);
        self.named.clear();
    }

    /// SET CONSTRAINTS for one constraint.
    pub fn set(&mut self, constraint: Oid, is_deferred: bool) {
        self.settings += 1;
        self.named.insert(constraint, (self.settings, is_deferred));
    }

    /// Whether a check is deferred to the end of the transaction.
    pub fn defers(&self, check: &PendingCheck, catalog: &Catalog) -> bool {
        if check.kind == CheckKind::Restrict {
            return false;
        }
        let own = catalog.table(check.id.0).map(|table| (table, check.id.1));
        // The mode of a partitioned table's constraint also holds for its partitions.
        let lineage = std::iter::successors(own, |(table, constraint)| {
            Some((catalog.parent_of(table)?, table.inherited_from(*constraint)?))
        });
        let named = lineage.filter(|(_, constraint)| self.named.contains_key(constraint));
        let latest = named.max_by_key(|(_, constraint)| self.named.get(constraint));
        latest
            .or(own)
            .is_some_and(|(table, constraint)| self.is_deferred(table, constraint))
    }

    /// Whether a constraint is deferred at present.
    pub(crate) fn is_deferred(&self, table: &Table, constraint: Oid) -> bool {
        table.initially_deferred(constraint).is_some_and(|initially| {
            self.named
                .get(&constraint)
                .map(|(_, is_deferred)| *is_deferred)
                .or(self.all)
                .unwrap_or(initially)
        })
    }
}
