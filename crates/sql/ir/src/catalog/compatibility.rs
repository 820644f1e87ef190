//! Decides whether rows that were written for an older definition of a table fit the new one.
//!
//! New indexes and constraints can be applied to them afterwards, by a *refit*. Any difference that
//! is not named here does not fit.

mod columns;
mod policies;

use std::collections::BTreeSet;

use meridian_sql_types::{Oid, Type};

pub use self::policies::WrittenBy;
use super::{Catalog, Column, Event, ForeignKey, Index, Object, RowSecurity, Table, Trigger};
use crate::acl::Acl;

/// What a transaction has done to the rows of a table.
#[derive(Clone, Copy, Debug, Default)]
pub struct TableWrites {
    /// A bit for each command that has changed rows.
    commands: u8,
    /// The [`column_bit`] of each column that an update may have set.
    assigned: u64,
    by: WrittenBy,
    /// It has deleted rows, or changed their unique keys.
    pub removes_keys: bool,
}

impl TableWrites {
    /// Notes that a command has changed rows.
    pub fn note(&mut self, command: Event, by: WrittenBy) {
        self.by = self.by.max(by);
        self.commands |= 1 << (command as u8);
    }

    /// Notes that an update may have set the column with this id.
    pub fn note_assigned(&mut self, column: u32) {
        self.assigned |= column_bit(column);
    }

    /// Counts the writes of a partition as those of a table above it, which may have other ids for
    /// its columns, and another owner.
    pub fn include(&mut self, partition: Self, has_same_owner: bool) {
        self.commands |= partition.commands;
        self.assigned = u64::MAX;
        self.by = self.by.max(match partition.by {
            WrittenBy::Owner if !has_same_owner => WrittenBy::Other,
            by => by,
        });
        // An update may have moved the rows.
        if self.has(Event::Delete) && self.has(Event::Insert) {
            self.note(Event::Update, self.by);
        }
    }

    /// Whether a command has changed rows.
    pub fn has(self, command: Event) -> bool {
        self.commands & (1 << (command as u8)) != 0
    }

    fn stores_rows(self) -> bool {
        self.has(Event::Insert) || self.has(Event::Update)
    }

    fn may_fire(self, trigger: &Trigger) -> bool {
        let is_assigned = |column: &u32| self.assigned & column_bit(*column) != 0;
        let is_watched = trigger.columns.is_empty() || trigger.columns.iter().any(is_assigned);
        let mut events = trigger.events.iter();
        events.any(|event| self.has(*event) && (*event != Event::Update || is_watched))
    }
}

/// The columns of a wide table share bits, which can only cause a needless conflict.
fn column_bit(id: u32) -> u64 {
    1 << (id % u64::BITS)
}

/// How the schema changes of others concern a transaction's use of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Compatibility {
    /// The table is written as it was before.
    Unchanged,
    /// The transaction can commit as if it had come before the changes.
    Compatible,
    /// Its commit must apply new indexes or constraints to its rows, or look at their lost columns.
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

    /// Whether one of its foreign keys may have rows in `new` that its old bound has ruled out. A
    /// search through the partitioned table may have skipped it, so the key counts as new (R36a).
    pub fn frees_key(&self, new: &Self, key: Oid) -> bool {
        let mut keys = self.foreign_keys.iter();
        (self.parent(), self.bound()) != (new.parent(), new.bound())
            && keys.any(|known| known.oid == key && known.inherited_from.is_some())
    }

    /// Whether one of its indexes may have been searched for duplicates or overlaps. The retired
    /// entries of a rebuilt constraint look like a plain index, so only their columns tell.
    pub fn may_serve_constraint(&self, index: &Index) -> bool {
        let mut searched = self
            .indexes
            .iter()
            .filter(|it| it.is_deferrable || it.is_exclusion());
        index.is_unique || searched.any(|it| it.column_ids() == index.column_ids())
    }

    /// The descriptor without privileges, comments, hints, and the validity of constraints.
    fn for_writers(&self) -> Self {
        let mut table = self.clone();
        table.acl = Acl::default();
        table.comment = None;
        table.part_comments.clear();
        table.options.clear();
        table.conversions = None;
        // A writer checks the versions of the partitions that it uses.
        if let Some(key) = &mut table.partition_key {
            key.revision = 0;
        }
        for column in &mut table.columns {
            column.acl = Acl::default();
            column.comment = None;
            column.statistics_target = None;
            column.not_null_constraint.take_if(|it| !it.is_unchecked);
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
    /// the index with this id. `is_named`: it has not only reached the table by foreign keys.
    pub fn compatibility(
        &self,
        later: &Self,
        old: &Table,
        writes: Option<TableWrites>,
        is_checked: impl Fn(u32) -> bool,
        is_named: bool,
    ) -> Compatibility {
        let Some(new) = later.table(old.oid) else {
            return Compatibility::Incompatible;
        };
        let is_dropped = |index: &Index| new.indexes.iter().all(|kept| kept.id != index.id);
        // A partition keeps the rows of its bound until its detach is complete (R36a).
        let keeps_rows = old.listed_place() == new.listed_place();
        // A migration may rename a table to stop its writers, and copy it in a later transaction.
        if is_named && (old.schema, &old.name) != (new.schema, &new.name)
            || old.storage != new.storage
            || !keeps_rows
            || old
                .indexes
                .iter()
                .any(|index| is_dropped(index) && is_checked(index.id))
        {
            return Compatibility::Incompatible;
        }
        let has_new_children = || {
            let known = BTreeSet::from_iter(self.references_to(old.oid).map(|(_, key)| key.oid));
            later
                .references_to(old.oid)
                .any(|(_, key)| !known.contains(&key.oid))
        };
        let is_alike = std::ptr::eq(old, new) || old.is_written_like(new);
        let is_freed = |(child, key): (&Table, &ForeignKey)| {
            (self.table(child.oid)).is_some_and(|known| known.frees_key(child, key.oid))
        };
        let fits = |writes: TableWrites| {
            self.events_fit(later, old, new, writes)
                && !(writes.removes_keys && later.references_to(old.oid).any(is_freed))
                && self.values_fit(later, old)
                && (is_alike || can_refit(old.for_writers(), new.for_writers(), writes))
        };
        let needs_refit = |writes: TableWrites| {
            let has_rows = writes.stores_rows() || writes.removes_keys;
            writes.removes_keys && has_new_children()
                || !is_alike && old.lost_columns(new).next().is_some()
                || writes.stores_rows()
                    && (self.has_new_domain_rules(later, old, new) || old.has_redeclared_columns(new))
                || has_rows && !is_alike && has_new_rules(&old.for_writers(), &new.for_writers())
        };
        // The end of an online build writes the table's version too.
        let builds = |table: &Table| table.indexes.iter().filter(|index| index.is_building).count();
        if !writes.is_none_or(fits) {
            Compatibility::Incompatible
        } else if writes.is_some_and(needs_refit) {
            Compatibility::NeedsRefit
        } else if is_alike && builds(old) == builds(new) && !has_new_children() {
            Compatibility::Unchanged
        } else {
            Compatibility::Compatible
        }
    }

    /// A refit can add and remove the columns of row events, but it knows neither old keys nor the
    /// values of generated columns. Changed publications are followed separately.
    fn events_fit(&self, later: &Self, old: &Table, new: &Table, writes: TableWrites) -> bool {
        if self.publications_of(old).is_empty() {
            return later.is_publishable(old) || later.publications_of(new).is_empty();
        }
        let has_old_keys = writes.has(Event::Update) || writes.has(Event::Delete);
        let mut generated = old.columns.iter().filter(|column| column.generated.is_some());
        later.is_publishable(new)
            && (!has_old_keys || identity(old) == identity(new))
            && generated.all(|column| new.column(column.id).is_none_or(|now| now.generated.is_some()))
    }

    /// Whether an INSERT that fits the table in a later catalog would store the same rows there.
    pub fn inserts_like(&self, later: &Self, old: &Table) -> bool {
        let is_alike = |old: &Table, new: &Table| {
            (&old.owner, &old.row_security, &old.triggers) == (&new.owner, &new.row_security, &new.triggers)
                && new
                    .columns
                    .iter()
                    .all(|column| columns::is_filled_alike(old, column))
        };
        let new = later.table(old.oid);
        new.is_some_and(|new| std::ptr::eq(old, new) || is_alike(&old.for_writers(), &new.for_writers()))
            && self.has_same_types(later, old)
    }

    /// Whether the row events of one of its tables describe it otherwise than a later catalog does.
    pub fn has_outdated_events(&self, later: &Self, old: &Table) -> bool {
        let ty = |column: &Column| (column.ty, column.domain);
        let differs = |new: &Table| {
            old.columns.iter().map(ty).ne(new.columns.iter().map(ty))
                || old.lost_columns(new).next().is_some()
                || (old.replica_identity, identity(old)) != (new.replica_identity, identity(new))
        };
        !self.publications_of(old).is_empty() && later.table(old.oid).is_some_and(differs)
    }

    /// Whether the types and domains within the columns of a table are defined alike.
    pub fn has_same_types(&self, later: &Self, table: &Table) -> bool {
        self.compare_types(later, table, |old, new| old == new)
    }

    /// Whether its stored values mean the same. They hold fields by position, and a type is dropped
    /// only with its columns.
    fn values_fit(&self, later: &Self, table: &Table) -> bool {
        let shape = |column: &Column| (column.id, column.declared());
        self.compare_types(later, table, |old, new| {
            old.zip(new)
                .is_none_or(|(old, new)| old.columns().map(shape).eq(new.columns().map(shape)))
        })
    }

    fn compare_types(
        &self,
        later: &Self,
        table: &Table,
        is_alike: impl Fn(Option<&Object>, Option<&Object>) -> bool,
    ) -> bool {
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
                    [old, new] => is_alike(old, new),
                },
            )
        })
    }
}

/// What row events hold of an old row: whether it is all of it, or else the ids of the columns.
fn identity(table: &Table) -> (bool, Option<Vec<u32>>) {
    let is_full = table.replica_identity == Some('f');
    (is_full, table.identity_index().map(Index::column_ids))
}

/// Whether a table has got an index or a constraint.
fn has_new_rules(old: &Table, new: &Table) -> bool {
    let may_be_null = |column: &Column| {
        old.column(column.id)
            .map_or(column.missing.is_none(), |old| !old.refuses_null())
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
            .any(|column| column.refuses_null() && may_be_null(column))
}

/// Whether the entries that were written for an index suit its later descriptor. If a builder has
/// written one of their unique keys meanwhile, that is a conflict of its own.
fn has_same_entries(old: &Index, new: &Index) -> bool {
    // Under one id, the text of an expression changes only with the names in it.
    let mut reverted = Index {
        predicate: old.predicate.clone(),
        oid: old.oid,
        is_building: old.is_building,
        is_announced: old.is_announced,
        replaces: old.replaces,
        is_constraint: old.is_constraint,
        is_primary: old.is_primary,
        ..new.clone()
    };
    if old.replaces != new.replaces {
        // The constraint has moved between two sets of entries, which writers both maintain.
        reverted.is_deferrable = old.is_deferrable;
    }
    for (key, known) in reverted.columns.iter_mut().zip(&old.columns) {
        key.expression.clone_from(&known.expression);
    }
    reverted == *old && old.is_exclusion() == new.is_exclusion()
}

/// Whether no trigger has missed the rows. They may have fired one that is gone by now.
fn triggers_fit(old: &Table, new: &Table, writes: TableWrites) -> bool {
    let has_fired = |trigger: &Trigger, is_replica| {
        old.triggers.iter().any(|known| {
            let reverted = Trigger {
                oid: known.oid,
                name: known.name.clone(),
                enabled: known.enabled,
                constraint: known.constraint.clone(),
                inherited_from: known.inherited_from,
                ..trigger.clone()
            };
            // Migrations drop and create a trigger to be repeatable.
            (known.oid == trigger.oid || known.name == trigger.name)
                && reverted == *known
                && known.is_enabled(is_replica)
        })
    };
    let is_concerned = |trigger: &&Trigger| writes.may_fire(trigger);
    new.triggers.iter().filter(is_concerned).all(|trigger| {
        [false, true]
            .into_iter()
            .all(|is_replica| !trigger.is_enabled(is_replica) || has_fired(trigger, is_replica))
    }) && old
        .disabled_keys
        .iter()
        .all(|key| new.disabled_keys.contains(key))
}

fn can_refit(mut old: Table, mut new: Table, writes: TableWrites) -> bool {
    for index in old.indexes.iter_mut().chain(&mut new.indexes) {
        index.is_replica_identity = false;
        index.inherited_from = None;
    }
    let entries_fit = old.indexes.first() == new.indexes.first()
        && new.indexes.iter().all(|index| {
            let known = old.indexes.iter().find(|known| known.id == index.id);
            known.is_none_or(|known| has_same_entries(known, index))
        });
    let columns_fit = new
        .columns
        .iter()
        .all(|column| columns::fits(&old, column, writes));
    let rest = |table: Table| Table {
        columns: Vec::new(),
        next_column: 0,
        indexes: Vec::new(),
        next_index: 0,
        checks: Vec::new(),
        foreign_keys: Vec::new(),
        disabled_keys: Vec::new(),
        triggers: Vec::new(),
        of_type: None,
        partition_of: None,
        pending_detach: None,
        is_unlogged: false,
        replica_identity: None,
        owner: String::new(),
        row_security: RowSecurity::default(),
        ..table
    };
    entries_fit
        && columns_fit
        && triggers_fit(&old, &new, writes)
        && policies::fit(&old, &new, writes.by)
        && rest(old) == rest(new)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalog::{IndexColumn, PUBLIC};

    #[test]
    fn an_insert_passes_the_end_of_a_build() {
        let oid = Oid(20_000);
        let mut writes = TableWrites::default();
        writes.note(Event::Insert, WrittenBy::Owner);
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
            during.compatibility(&after, during.table(oid).unwrap(), Some(writes), |_| false, true)
        });
        assert_eq!(found, [Compatibility::Compatible; 2]);
    }

    #[test]
    fn the_retired_entries_of_a_deferrable_key_are_no_plain_index() {
        let index = |id, column| {
            Index::new(
                Oid(20_000 + id),
                String::new(),
                id,
                vec![IndexColumn::new(column)],
            )
        };
        let (plain, mut key, mut replacement) = (index(1, 1), index(2, 2), index(3, 2));
        (key.is_deferrable, replacement.replaces) = (true, Some(2));
        let mut table = Table::new(Oid(20_000), PUBLIC, "t".to_owned(), "me".to_owned());
        table.indexes = vec![plain, key, replacement];
        assert!(table.swap_entries(Oid(20_003)));
        let found = table
            .indexes
            .iter()
            .map(|it| (it.id, table.may_serve_constraint(it)));
        assert_eq!(Vec::from_iter(found), [(1, false), (3, true), (2, true)]);
    }
}
