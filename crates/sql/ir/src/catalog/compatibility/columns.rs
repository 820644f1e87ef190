//! How the columns of a table may change under a writer.

use std::collections::BTreeSet;

use meridian_sql_types::Oid;

use super::TableWrites;
use crate::catalog::{Catalog, Column, Table};

impl Table {
    /// Its columns that a later descriptor has dropped or renamed.
    pub fn lost_columns<'a>(&'a self, later: &'a Self) -> impl Iterator<Item = &'a Column> {
        let columns = self.columns.iter();
        columns.filter(move |column| later.column(column.id).is_none_or(|now| now.name != column.name))
    }

    /// Whether a later descriptor gives one of its columns another domain or collation, with which
    /// any check may have another result.
    pub fn has_redeclared_columns(&self, later: &Self) -> bool {
        self.columns.iter().any(|old| {
            let new = later.column(old.id);
            new.is_some_and(|new| (old.domain, &old.collation) != (new.domain, &new.collation))
        })
    }

    /// Whether a comparison with `last` finds all that it has lost on its way through `between`.
    pub fn shows_losses(&self, between: &Self, last: &Self) -> bool {
        let loses = |old: &Self, new: &Self| old.lost_columns(new).next().is_some();
        match (loses(self, between), loses(between, last)) {
            (false, false) => true,
            (false, true) => self.next_column == between.next_column,
            (true, false) => between.next_column == last.next_column,
            (true, true) => false,
        }
    }
}

impl Catalog {
    /// Whether a domain constrains a column of `new`, in a later catalog, as it did not in `old`.
    pub fn has_new_domain_rules(&self, later: &Self, old: &Table, new: &Table) -> bool {
        !later.domain_rules(new).is_subset(&self.domain_rules(old))
    }

    /// The ids of columns, with the OIDs of their domains' checks. A domain's own means NOT NULL.
    fn domain_rules(&self, table: &Table) -> BTreeSet<(u32, Oid)> {
        let mut rules = BTreeSet::new();
        for column in &table.columns {
            for ty in self.nested_types([column.declared().oid]) {
                if let Some(domain) = self.domain(ty) {
                    rules.extend(domain.not_null.then_some((column.id, ty)));
                    // A NOT VALID check becomes a rule for earlier rows only with its validation.
                    let valid = domain.checks.iter().filter(|check| !check.is_unchecked);
                    rules.extend(valid.map(|check| (column.id, check.oid)));
                }
            }
        }
        rules
    }
}

/// Whether the rows that were written for `table` have the right values for a later column.
pub(super) fn fits(table: &Table, new: &Column, writes: TableWrites) -> bool {
    if table
        .columns
        .iter()
        .any(|old| old.name == new.name && old.id != new.id)
    {
        return false;
    }
    let Some(old) = table.column(new.id) else {
        // Like all older rows, the written ones have the column's missing value.
        return new.generated.is_none() || !writes.stores_rows();
    };
    let reverted = Column {
        name: old.name.clone(),
        ty: old.ty,
        domain: old.domain,
        collation: old.collation.clone(),
        not_null: old.not_null,
        not_null_constraint: old.not_null_constraint.clone(),
        default: old.default.clone(),
        identity: old.identity,
        // An expression is only dropped, or rewritten for new names.
        generated: old.generated.clone(),
        storage: old.storage,
        compression: old.compression,
        ..new.clone()
    };
    reverted == *old && old.keeps_values_as(new.ty)
}

/// Whether an INSERT that omits a later column gives it the value that it had under `table`.
pub(super) fn is_filled_alike(table: &Table, new: &Column) -> bool {
    match table.column(new.id) {
        Some(old) => {
            (&old.default, old.identity, &old.generated) == (&new.default, new.identity, &new.generated)
                && old.domain == new.domain
        }
        None => new.default.is_none() && new.missing.is_none() && new.domain.is_none(),
    }
}
