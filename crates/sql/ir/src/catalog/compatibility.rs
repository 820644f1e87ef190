//! Decides whether rows that were written for an older definition of a table fit the new one.
//!
//! New indexes and constraints can be applied to them afterwards, by a *refit*. Any difference that
//! is not named here does not fit.

use meridian_sql_types::{Oid, Type};

use super::{Catalog, Column, ForeignKey, Index, Object, Table};
use crate::acl::Acl;

/// What a transaction has done to the rows of a table.
#[derive(Clone, Copy, Debug, Default)]
pub struct TableWrites {
    /// It has inserted or updated rows.
    pub stores_rows: bool,
    /// It has deleted rows, or changed their unique keys.
    pub removes_keys: bool,
}

/// How the schema changes of others concern a transaction's use of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Compatibility {
    /// The table is written as it was before.
    Unchanged,
    /// The transaction can commit as if it had come before the changes.
    Compatible,
    /// Its commit must apply new indexes or constraints to its rows.
    NeedsRefit,
    /// Its statements have to run again.
    Incompatible,
}

impl Column {
    /// Whether the cast is binary-coercible: every stored value is the same value of that type.
    pub fn keeps_values_as(&self, to: Type) -> bool {
        let from = self.ty;
        let is_wider = to.modifier < 0 || (0..=to.modifier).contains(&from.modifier);
        // The typmod of a numeric has the precision above the 16 bits of the scale.
        let has_same_scale = (from.modifier ^ to.modifier) & 0xffff == 0;
        match (from.oid, to.oid) {
            (Oid::VARCHAR | Oid::TEXT, Oid::VARCHAR | Oid::TEXT) => is_wider,
            (Oid::NUMERIC, Oid::NUMERIC) => to.modifier < 0 || is_wider && has_same_scale,
            _ => from == to,
        }
    }
}

impl Table {
    /// Whether the writers of a table do the same with both descriptors.
    pub fn is_written_like(&self, other: &Self) -> bool {
        self.for_writers() == other.for_writers()
    }

    /// The same, apart from the defaults of columns.
    pub fn is_written_like_but_for_defaults(&self, other: &Self) -> bool {
        let [mut ours, mut theirs] = [self, other].map(Self::for_writers);
        for column in ours.columns.iter_mut().chain(&mut theirs.columns) {
            column.default = None;
        }
        ours == theirs
    }

    /// The descriptor without privileges, comments, hints, and the validity of constraints.
    fn for_writers(&self) -> Self {
        let mut table = self.clone();
        table.acl = Acl::default();
        table.comment = None;
        table.part_comments.clear();
        table.options.clear();
        for column in &mut table.columns {
            column.acl = Acl::default();
            column.comment = None;
            column.statistics_target = None;
            column.options.clear();
        }
        for index in &mut table.indexes {
            index.name.clear();
            index.options.clear();
            index.is_clustered = false;
            // Only a unique index is maintained in another way while it is built.
            index.is_building &= index.is_unique;
            for key in &mut index.columns {
                key.statistics_target = None;
            }
        }
        for check in &mut table.checks {
            check.is_unchecked = false;
        }
        for key in &mut table.foreign_keys {
            key.is_unchecked = false;
        }
        for trigger in &mut table.triggers {
            trigger.comment = None;
        }
        for policy in &mut table.row_security.policies {
            policy.comment = None;
        }
        table
    }
}

impl Catalog {
    /// Compares one of its tables with that of a later catalog. `writes`: `None` for a transaction
    /// that has only locked or referenced rows. `is_checked`: whether its commit checks entries of
    /// the index with this id.
    pub fn compatibility(
        &self,
        later: &Self,
        old: &Table,
        writes: Option<TableWrites>,
        is_checked: impl Fn(u32) -> bool,
    ) -> Compatibility {
        let Some(new) = later.table(old.oid) else {
            return Compatibility::Incompatible;
        };
        let is_dropped = |index: &Index| new.indexes.iter().all(|kept| kept.id != index.id);
        // A migration may rename a table to stop its writers, and copy it in a later transaction.
        if (old.storage, old.schema, &old.name) != (new.storage, new.schema, &new.name)
            || old
                .indexes
                .iter()
                .any(|index| is_dropped(index) && is_checked(index.id))
        {
            return Compatibility::Incompatible;
        }
        let is_new = |key: &ForeignKey| self.references_to(old.oid).all(|(_, known)| known.oid != key.oid);
        let has_new_children = later.references_to(old.oid).any(|(_, key)| is_new(key));
        let is_alike = std::ptr::eq(old, new) || old.is_written_like(new);
        let fits = |writes: TableWrites| {
            // A refit can add columns to row events, but neither commands nor old keys.
            let identity = |table: &Table| table.identity_index().map(Index::column_ids);
            self.publishes_like(later, old)
                && (self.publications_of(old).is_empty() || identity(old) == identity(new))
                && self.has_same_types(later, old)
                && (is_alike || can_refit(old.for_writers(), new.for_writers(), writes))
        };
        let needs_refit = |writes: TableWrites| {
            let has_rows = writes.stores_rows || writes.removes_keys;
            has_new_children && writes.removes_keys
                || has_rows && !is_alike && has_new_rules(&old.for_writers(), &new.for_writers())
        };
        // The end of an online build writes the table's version too.
        let builds = |table: &Table| table.indexes.iter().filter(|index| index.is_building).count();
        if !writes.is_none_or(fits) {
            Compatibility::Incompatible
        } else if writes.is_some_and(needs_refit) {
            Compatibility::NeedsRefit
        } else if is_alike && !has_new_children && builds(old) == builds(new) {
            Compatibility::Unchanged
        } else {
            Compatibility::Compatible
        }
    }

    /// Whether the row events of one of its tables describe other columns than a later catalog has.
    pub fn has_outdated_events(&self, later: &Self, old: &Table) -> bool {
        let ty = |column: &Column| column.ty;
        let differs = |new: &Table| old.columns.iter().map(ty).ne(new.columns.iter().map(ty));
        !self.publications_of(old).is_empty() && later.table(old.oid).is_some_and(differs)
    }

    /// Whether the types and domains within the columns of a table are defined alike.
    pub fn has_same_types(&self, later: &Self, table: &Table) -> bool {
        self.object(table.oid).is_some_and(|object| {
            let nested = self.nested_types(object.used_types()).into_iter();
            let mut holders = nested.filter_map(|ty| self.type_holder(ty));
            holders.all(
                |oid| match [self, later].map(|catalog| catalog.object(oid).map(|found| &**found)) {
                    // Rows hold only ordinals, and none is ever removed. Row events hold labels.
                    [Some(Object::Enum(old)), Some(Object::Enum(new))] => {
                        let mut labels = new.labels.iter();
                        self.publications_of(table).is_empty()
                            || old.labels.iter().all(|label| labels.any(|kept| kept == label))
                    }
                    [old, new] => old == new,
                },
            )
        })
    }
}

/// Whether a table has got an index or a constraint.
fn has_new_rules(old: &Table, new: &Table) -> bool {
    let may_be_null = |column: &Column| {
        old.column(column.id)
            .map_or(column.missing.is_none(), |old| !old.not_null)
    };
    new.indexes
        .iter()
        .any(|index| old.indexes.iter().all(|known| known.id != index.id))
        || new
            .checks
            .iter()
            .any(|check| old.checks.iter().all(|known| known.oid != check.oid))
        || new.foreign_keys.iter().any(|key| !old.foreign_keys.contains(key))
        || new
            .columns
            .iter()
            .any(|column| column.not_null && may_be_null(column))
}

/// Whether the entries that were written for an index suit its later descriptor. If a builder has
/// written one of their unique keys meanwhile, that is a conflict of its own.
fn has_same_entries(old: &Index, new: &Index) -> bool {
    // Under one id, the text of an expression changes only with the names in it.
    let mut reverted = Index {
        predicate: old.predicate.clone(),
        oid: old.oid,
        is_building: old.is_building,
        replaces: old.replaces,
        is_constraint: old.is_constraint,
        is_primary: old.is_primary,
        ..new.clone()
    };
    for (key, known) in reverted.columns.iter_mut().zip(&old.columns) {
        key.expression.clone_from(&known.expression);
    }
    reverted == *old && old.is_exclusion() == new.is_exclusion()
}

fn can_refit(old: Table, new: Table, writes: TableWrites) -> bool {
    let entries_fit = old.indexes.first() == new.indexes.first()
        && new.indexes.iter().all(|index| {
            let known = old.indexes.iter().find(|known| known.id == index.id);
            known.is_none_or(|known| has_same_entries(known, index))
        });
    // A migration may have copied the values of a column elsewhere before it has dropped it.
    let columns_fit = old.columns.iter().all(|column| new.column(column.id).is_some())
        && new.columns.iter().all(|column| column_fits(&old, column, writes));
    let rest = |table: Table| Table {
        columns: Vec::new(),
        next_column: 0,
        indexes: Vec::new(),
        next_index: 0,
        checks: Vec::new(),
        foreign_keys: Vec::new(),
        ..table
    };
    entries_fit && columns_fit && rest(old) == rest(new)
}

fn column_fits(table: &Table, new: &Column, writes: TableWrites) -> bool {
    let Some(old) = table.column(new.id) else {
        // Like all older rows, the written ones have the column's missing value.
        let needs_value = new.generated.is_some() || new.domain.is_some();
        return !(needs_value && writes.stores_rows);
    };
    let reverted = Column {
        ty: old.ty,
        not_null: old.not_null,
        default: old.default.clone(),
        storage: old.storage,
        compression: old.compression,
        ..new.clone()
    };
    reverted == *old && old.keeps_values_as(new.ty)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{IndexColumn, PUBLIC};

    #[test]
    fn an_insert_passes_the_end_of_a_build() {
        let oid = Oid(20_000);
        let writes = TableWrites {
            stores_rows: true,
            ..TableWrites::default()
        };
        let found = [false, true].map(|is_unique| {
            let [during, after] = [true, false].map(|is_building| {
                let mut table = Table::new(oid, PUBLIC, "t".to_owned(), "me".to_owned());
                table.indexes.push(Index::default());
                table.indexes.push(Index {
                    is_unique,
                    is_building,
                    ..Index::new(Oid(20_001), "i".to_owned(), 2, vec![IndexColumn::new(1)])
                });
                let mut catalog = Catalog::default();
                catalog.insert(Object::Table(table));
                catalog
            });
            during.compatibility(&after, during.table(oid).unwrap(), Some(writes), |_| false)
        });
        assert_eq!(found, [Compatibility::Compatible; 2]);
    }
}
