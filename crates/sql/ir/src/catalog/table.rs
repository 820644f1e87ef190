//! The descriptor of a table.

use meridian_sql_types::Oid;
use meridian_sql_types::collation::Collation;
use serde::{Deserialize, Serialize};

use super::conversions::Conversions;
use super::partition::{PartitionKey, PartitionOf, PendingDetach};
use super::stored::is_false;
use super::{Check, Column, ForeignKey, Index, Materialized, RowSecurity, stored_name};
use crate::acl::Acl;

/// Names and values of tuning hints, in the order in which they were set.
pub type StorageParameters = Vec<(String, String)>;

/// A table.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Table {
    /// Its OID.
    pub oid: Oid,
    /// Its schema.
    pub schema: Oid,
    /// Its name.
    pub name: String,
    /// The user who owns it.
    pub owner: String,
    /// The storage id under which its rows are stored. TRUNCATE gives it a new one.
    pub storage: u32,
    /// Its columns, in their order.
    pub columns: Vec<Column>,
    /// The id of the next column.
    pub next_column: u32,
    /// Its indexes. The first one is the primary key, under which the rows are stored. If none was
    /// declared, its only column is a hidden one.
    pub indexes: Vec<Index>,
    /// The id of the next index.
    pub next_index: u32,
    /// Its CHECK constraints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub checks: Vec<Check>,
    /// Its foreign keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub foreign_keys: Vec<ForeignKey>,
    /// Foreign keys from and to it that do not apply to changes of its rows: DISABLE TRIGGER ALL.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub disabled_keys: Vec<Oid>,
    /// Its triggers, in the order of their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub triggers: Vec<super::Trigger>,
    /// The comments on its indexes and constraints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub part_comments: Vec<PartComment>,
    /// The query, if it is a materialized view.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub materialized: Option<Box<Materialized>>,
    /// The composite type whose attributes are its columns, if it is a typed table.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub of_type: Option<Oid>,
    /// What was granted to others.
    #[serde(default, skip_serializing_if = "Acl::is_empty")]
    pub acl: Acl,
    /// Which rows others see and write.
    #[serde(default, skip_serializing_if = "RowSecurity::is_default")]
    pub row_security: RowSecurity,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
    /// WITH (…): `reloptions`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub options: StorageParameters,
    /// UNLOGGED. Its rows are as durable as all others.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_unlogged: bool,
    /// ON COMMIT DELETE ROWS, for a temporary table.
    #[serde(default, skip_serializing_if = "is_false")]
    pub deletes_rows_on_commit: bool,
    /// REPLICA IDENTITY, as the letter of `relreplident`, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replica_identity: Option<char>,
    /// PARTITION BY.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_key: Option<Box<PartitionKey>>,
    /// PARTITION OF.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub partition_of: Option<Box<PartitionOf>>,
    /// Instead of that, while DETACH PARTITION … CONCURRENTLY is pending.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pending_detach: Option<Box<PendingDetach>>,
    /// What its definitions convert.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub conversions: Conversions,
}

/// A comment on an index or a constraint of a table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartComment {
    /// The OID of the index or constraint.
    pub oid: Oid,
    /// Whether it is on the constraint. An index may have the same OID.
    pub is_constraint: bool,
    /// The text.
    pub text: String,
}

impl Table {
    /// A table that has no columns and no index yet.
    pub fn new(oid: Oid, schema: Oid, name: String, owner: String) -> Self {
        Self {
            oid,
            schema,
            name,
            owner,
            storage: oid.0,
            next_column: 1,
            next_index: 1,
            ..Self::default()
        }
    }

    /// The names and OIDs of its constraints. PRIMARY KEY and UNIQUE have those of their index.
    pub fn constraints(&self) -> impl Iterator<Item = (&str, Oid)> {
        let indexes = self.indexes.iter().filter(|index| index.is_constraint);
        let indexes = indexes.map(|index| (index.name.as_str(), index.oid));
        let checks = self.checks.iter().map(|check| (check.name.as_str(), check.oid));
        let keys = self.foreign_keys.iter().map(|key| (key.name.as_str(), key.oid));
        let triggers = self
            .trigger_constraints()
            .map(|(oid, found)| (found.name.as_str(), oid));
        let not_nulls = self
            .not_nulls()
            .map(|(_, found)| (found.name.as_str(), found.oid));
        indexes.chain(checks).chain(keys).chain(triggers).chain(not_nulls)
    }

    /// Its NOT NULL constraints, with their columns.
    pub fn not_nulls(&self) -> impl Iterator<Item = (&Column, &super::NotNull)> {
        let columns = self.columns.iter();
        columns.filter_map(|column| Some((column, column.not_null_constraint.as_deref()?)))
    }

    /// The OID of the constraint with this name.
    pub fn constraint_named(&self, name: &str) -> Option<Oid> {
        self.constraints()
            .find_map(|(known, oid)| (known == name).then_some(oid))
    }

    /// Whether a constraint is INITIALLY DEFERRED. `None`: it is not deferrable.
    pub fn initially_deferred(&self, constraint: Oid) -> Option<bool> {
        let mut keys = self.foreign_keys.iter().filter(|key| key.is_deferrable);
        let mut indexes = self.indexes.iter().filter(|index| index.is_deferrable);
        keys.find_map(|key| (key.oid == constraint).then_some(key.is_deferred))
            .or_else(|| indexes.find_map(|index| (index.oid == constraint).then_some(index.is_deferred)))
            .or_else(|| {
                self.trigger_constraints()
                    .find(|(oid, _)| *oid == constraint)?
                    .1
                    .initially_deferred
            })
    }

    /// The column with this id.
    pub fn column(&self, id: u32) -> Option<&Column> {
        self.columns.iter().find(|column| column.id == id)
    }

    /// The position of the column with this id.
    pub fn position(&self, id: u32) -> Option<usize> {
        self.columns.iter().position(|column| column.id == id)
    }

    /// The position of the visible column with this name.
    pub fn named(&self, name: &str) -> Option<usize> {
        let name = stored_name(name, self.visible().map(|column| column.name.as_str()));
        self.columns
            .iter()
            .position(|column| !column.is_hidden && column.name == name)
    }

    /// The columns that users see.
    pub fn visible(&self) -> impl Iterator<Item = &Column> {
        self.columns.iter().filter(|column| !column.is_hidden)
    }

    /// The indexes that users know of: not that of a hidden primary key.
    pub fn shown_indexes(&self) -> impl Iterator<Item = &Index> {
        let is_hidden = self.columns.iter().any(|column| column.is_hidden);
        self.indexes.iter().skip(is_hidden.into())
    }

    /// The index under which the rows are stored.
    pub fn primary(&self) -> Option<&Index> {
        self.indexes.first()
    }

    /// The index of the PRIMARY KEY constraint, if there is one.
    pub fn primary_key(&self) -> Option<&Index> {
        let mut constraints = self.index_constraints();
        constraints.find_map(|(index, is_primary)| is_primary.then_some(index))
    }

    /// The indexes that enforce a constraint for all rows, and whether it is the PRIMARY KEY. A
    /// partitioned table has its constraint also while some partitions lack the index.
    pub fn index_constraints(&self) -> impl Iterator<Item = (&Index, bool)> {
        let all = self.indexes.iter().enumerate();
        let constraints =
            all.filter(|(_, index)| index.is_constraint && (!index.is_building || self.is_partitioned()));
        constraints.map(|(position, index)| (index, position == 0 || index.is_primary))
    }

    /// Says that an index is complete. One that was built for another one gives it its entries, and
    /// is gone. Returns the index id whose entries nothing needs any more.
    pub fn complete(&mut self, index: Oid) -> Option<u32> {
        let position = self.indexes.iter().position(|known| known.oid == index)?;
        let found = self.indexes.get_mut(position)?;
        found.is_building = false;
        let replaced = found.replaces?;
        let new = self.indexes.remove(position);
        self.part_comments
            .retain(|comment| comment.is_constraint || comment.oid != index);
        match self
            .indexes
            .iter_mut()
            .find(|known| known.id == replaced && !known.is_retired())
        {
            Some(old) => {
                *old = old.with_entries_of(&new);
                Some(replaced)
            }
            // It was dropped meanwhile.
            None => Some(new.id),
        }
    }

    /// Like [`Self::complete`], but a replacement takes over the old entries, and is retired.
    /// Returns `false` if the index replaces nothing.
    pub fn swap_entries(&mut self, index: Oid) -> bool {
        let Some(new) = self.indexes.iter().find(|known| known.oid == index).cloned() else {
            return false;
        };
        let is_replaced = |known: &&mut Index| Some(known.id) == new.replaces && !known.is_retired();
        let Some(old) = self.indexes.iter_mut().find(is_replaced) else {
            return false;
        };
        let mut retired = new.with_entries_of(old);
        retired.retire();
        *old = old.with_entries_of(&new);
        if let Some(known) = self.indexes.iter_mut().find(|known| known.oid == index) {
            *known = retired;
        }
        true
    }

    /// The position of the index that finds the row with these columns, as a foreign key needs
    /// it: unique, and over all rows.
    pub fn unique_over(&self, columns: &[u32]) -> Option<usize> {
        // With COLLATE, an index may have another equality than its column.
        let has_own_equality = |key: &super::IndexColumn| {
            let own = || Collation::named(self.column(key.column)?.collation.as_ref()?);
            key.collation.is_some()
                && !(key.form.is_deterministic() && own().is_none_or(Collation::is_deterministic))
        };
        self.indexes.iter().position(|index| {
            index.is_unique && index.is_over(columns) && !index.columns.iter().any(has_own_equality)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_forms_of_announced_and_retired_indexes_are_read_and_written() {
        let common = r#""oid":16402,"name":"i","id":2,"columns":[],"is_unique":false,"is_constraint":false,"nulls_not_distinct":false,"is_building":true"#;
        let announced = format!(r#"{{{common},"is_announced":true}}"#);
        let mut index: Index = serde_json::from_str(&announced).unwrap();
        assert!(index.is_announced && !index.is_retired());
        assert_eq!(serde_json::to_string(&index).unwrap(), announced);
        index.retire();
        let retired = format!(r#"{{{common},"replaces":2}}"#);
        assert_eq!(serde_json::to_string(&index).unwrap(), retired);
        assert!(serde_json::from_str::<Index>(&retired).unwrap().is_retired());
    }

    #[test]
    fn the_stored_form_of_a_typed_table_is_read_and_written() {
        let stored = r#"{"oid":16401,"schema":2200,"name":"t","owner":"me","storage":16401,"columns":[],"next_column":1,"indexes":[],"next_index":1,"of_type":1073758224}"#;
        let expected = Table {
            of_type: Some(Oid(1_073_758_224)),
            ..Table::new(Oid(16_401), Oid(2_200), "t".to_owned(), "me".to_owned())
        };
        assert_eq!(serde_json::to_string(&expected).ok().as_deref(), Some(stored));
        assert_eq!(serde_json::from_str(stored).ok(), Some(expected));
    }
}
