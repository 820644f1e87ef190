//! When deferrable constraints are checked.

use std::collections::BTreeMap;

use meridian_sql_ir::catalog::{Catalog, Table};
use meridian_sql_types::Oid;

use super::{CheckKind, PendingCheck};

/// What SET CONSTRAINTS has said in a transaction.
#[derive(Clone, Debug, Default)]
pub struct ConstraintModes {
    all: Option<bool>,
    named: BTreeMap<Oid, bool>,
}

impl ConstraintModes {
    /// SET CONSTRAINTS ALL.
    pub fn set_all(&mut self, is_deferred: bool) {
        self.all = Some(is_deferred);
        self.named.clear();
    }

    /// SET CONSTRAINTS for one constraint.
    pub fn set(&mut self, constraint: Oid, is_deferred: bool) {
        self.named.insert(constraint, is_deferred);
    }

    /// Whether a check is deferred to the end of the transaction.
    pub fn defers(&self, check: &PendingCheck, catalog: &Catalog) -> bool {
        if check.kind == CheckKind::Restrict {
            return false;
        }
        let (mut table, mut constraint) = (catalog.table(check.id.0), check.id.1);
        // The mode of a partitioned table's constraint also holds for its partitions.
        while let Some(partition) =
            table.filter(|_| !self.named.is_empty() && !self.named.contains_key(&constraint))
            && let Some(inherited) = partition.inherited_from(constraint)
        {
            (table, constraint) = (catalog.parent_of(partition), inherited);
        }
        table.is_some_and(|table| self.is_deferred(table, constraint))
    }

    /// Whether a constraint is deferred at present.
    pub(crate) fn is_deferred(&self, table: &Table, constraint: Oid) -> bool {
        table.initially_deferred(constraint).is_some_and(|initially| {
            self.named
                .get(&constraint)
                .copied()
                .or(self.all)
                .unwrap_or(initially)
        })
    }
}
