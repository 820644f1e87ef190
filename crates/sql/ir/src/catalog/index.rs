//! The descriptor of an index.

use meridian_sql_types::encoding::row;
use meridian_sql_types::nearest::Codebook;
use meridian_sql_types::{Datum, Oid};
use serde::{Deserialize, Serialize};

use super::stored::is_false;
use super::{KeyForm, StorageParameters, is_legacy_definition};
use crate::inverted::ItemKind;

/// An index.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Index {
    /// Its OID as a relation.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// Its id in keys.
    pub id: u32,
    /// Its columns.
    pub columns: Vec<IndexColumn>,
    /// Whether two rows never have the same values. False for a deferrable constraint.
    pub is_unique: bool,
    /// Whether it belongs to a PRIMARY KEY, UNIQUE or EXCLUDE constraint of the same name.
    #[serde(default)]
    pub is_constraint: bool,
    /// Whether NULLs count as equal.
    #[serde(default)]
    pub nulls_not_distinct: bool,
    /// The predicate of a partial index, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub predicate: Option<String>,
    /// Whether it belongs to the PRIMARY KEY without holding the rows: USING INDEX.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_primary: bool,
    /// Whether its backfill is incomplete. Writers maintain the index, and nobody reads it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_building: bool,
    /// Whether its backfill still waits for older writers. These may leave their rows to it.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_announced: bool,
    /// The id in keys of an index that gets its entries when it is complete: REINDEX. A
    /// [retired](Self::is_retired) index has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub replaces: Option<u32>,
    /// INCLUDE: columns that are no part of its key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub included: Vec<u32>,
    /// Whether its entries hold these columns. Not so if they were written before the cluster had
    /// the version for that, or if they are the rows.
    #[serde(default, skip_serializing_if = "is_false")]
    pub stores_included: bool,
    /// Whether its expressions pass collations to routines, and use the pattern comparisons of
    /// `citext`. Not so if its entries were built before cluster version 9.
    #[serde(default, skip_serializing_if = "is_false")]
    pub passes_collations: bool,
    /// Whether it belongs to a DEFERRABLE constraint. Duplicates may exist until that is checked,
    /// so its entries are those of a non-unique index.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_deferrable: bool,
    /// INITIALLY DEFERRED.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_deferred: bool,
    /// USING hash. The [`KeyForm`] of its column says whether its entries are hashed.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_hash: bool,
    /// The access method, if it has an entry for each [item](crate::inverted) of a row.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inverted: Option<InvertedMethod>,
    /// For a vector index, the centroids by which its entries were made. `None`: it has one list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub codebook: Option<Codebook>,
    /// EXCLUDE: the operator of each column. No two rows satisfy all of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub exclusion: Vec<String>,
    /// WITHOUT OVERLAPS: that exclusion was declared as a PRIMARY KEY or UNIQUE.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_temporal: bool,
    /// WITH (…): `reloptions`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub options: StorageParameters,
    /// CLUSTER ON.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_clustered: bool,
    /// REPLICA IDENTITY USING INDEX.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_replica_identity: bool,
    /// In a partition, the parent's index to which it is attached.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub inherited_from: Option<Oid>,
}

/// The access methods whose indexes are inverted ones. They differ only in their operator classes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum InvertedMethod {
    /// GIN
    Gin,
    /// GiST
    Gist,
    /// SP-GiST
    Spgist,
    /// BRIN
    Brin,
    /// `hnsw`: the item of a row is the list of its vector.
    Hnsw,
    /// `ivfflat`, which has the same entries.
    Ivfflat,
}

/// A column of an index. Of its options, only `is_descending` and `form` change the entries:
/// NULL is the largest value.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct IndexColumn {
    /// The id of the table's column; 0 for an expression.
    pub column: u32,
    /// The expression, as SQL.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expression: Option<String>,
    /// Whether the order is descending.
    #[serde(default)]
    pub is_descending: bool,
    /// NULLS FIRST or LAST, if that is not the default of its direction.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub nulls_first: Option<bool>,
    /// The name after COLLATE, unless the column has that collation anyway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub collation: Option<String>,
    /// The name of its operator class, unless that is the default of its type.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operator_class: Option<String>,
    /// The parameters of its operator class, which are only hints.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub class_options: StorageParameters,
    /// In an inverted index, what the items of its values are.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<ItemKind>,
    /// SET STATISTICS, for an expression.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub statistics_target: Option<i32>,
    /// How its values are encoded, unless the index is inverted.
    #[serde(default, skip_serializing_if = "KeyForm::is_plain")]
    pub form: KeyForm,
}

impl Index {
    /// A non-unique index over all rows.
    pub fn new(oid: Oid, name: String, id: u32, columns: Vec<IndexColumn>) -> Self {
        Self {
            oid,
            name,
            id,
            columns,
            ..Self::default()
        }
    }

    /// The index after a rebuild: with the id and the entry format of `built`.
    #[must_use]
    pub fn with_entries_of(&self, built: &Self) -> Self {
        let mut index = Self {
            id: built.id,
            is_announced: built.is_announced,
            stores_included: built.stores_included,
            passes_collations: built.passes_collations,
            codebook: built.codebook.clone(),
            ..self.clone()
        };
        for (column, built) in index.columns.iter_mut().zip(&built.columns) {
            column.form.clone_from(&built.form);
        }
        index
    }

    /// The ids of the columns that the values of its entries hold.
    pub fn stored_columns(&self) -> &[u32] {
        if self.stores_included { &self.included } else { &[] }
    }

    /// The parts of an entry's value: the end of the row's key, and the stored columns as a row or
    /// the code of a vector. Not for the index that holds the rows.
    pub fn split_entry<'v>(&self, value: &'v [u8]) -> (&'v [u8], &'v [u8]) {
        match self.stores_included || self.is_for_vectors() {
            true => split_covering(value),
            false => (value, &[]),
        }
    }

    /// Whether every row of the table can be found through it.
    pub fn has_all_rows(&self) -> bool {
        self.predicate.is_none() && !self.is_building
    }

    /// Whether queries may read it. Expressions of version 1 may have given other values than they
    /// do today, and their entries would hide rows.
    pub fn is_readable(&self) -> bool {
        !self.is_building && !self.expressions().any(|text| is_legacy_definition(text))
    }

    /// Whether committed rows have distinct values: `indisunique`.
    pub fn is_declared_unique(&self) -> bool {
        self.is_unique || self.is_deferrable && self.exclusion.is_empty()
    }

    /// Whether it has an entry for each item of a row.
    pub fn is_inverted(&self) -> bool {
        self.inverted.is_some()
    }

    /// Whether it finds the [nearest](meridian_sql_types::nearest) vectors.
    pub fn is_for_vectors(&self) -> bool {
        matches!(
            self.inverted,
            Some(InvertedMethod::Hnsw | InvertedMethod::Ivfflat)
        )
    }

    /// The value of a numeric storage parameter, if it is set.
    pub fn option(&self, name: &str) -> Option<f64> {
        let (_, value) = self.options.iter().find(|(known, _)| known == name)?;
        value.trim().parse().ok()
    }

    /// Whether it enforces an exclusion constraint.
    pub fn is_exclusion(&self) -> bool {
        self.is_constraint && !self.exclusion.is_empty()
    }

    /// Whether it is maintained only until the transactions that have searched it have ended.
    pub fn is_retired(&self) -> bool {
        self.replaces == Some(self.id)
    }

    /// Takes it from its readers. Completing it then removes it.
    pub fn retire(&mut self) {
        (self.is_building, self.is_announced) = (true, false);
        self.replaces = Some(self.id);
    }

    /// The name of its access method.
    pub fn method(&self) -> &'static str {
        match self.inverted {
            Some(InvertedMethod::Gin) => "gin",
            Some(InvertedMethod::Gist) => "gist",
            Some(InvertedMethod::Spgist) => "spgist",
            Some(InvertedMethod::Brin) => "brin",
            Some(InvertedMethod::Hnsw) => "hnsw",
            Some(InvertedMethod::Ivfflat) => "ivfflat",
            None if self.is_hash => "hash",
            None => "btree",
        }
    }

    /// The ids of its key columns; 0 for an expression.
    pub fn column_ids(&self) -> Vec<u32> {
        self.columns.iter().map(|key| key.column).collect()
    }

    /// The expressions among its keys, and its predicate.
    pub fn expressions(&self) -> impl Iterator<Item = &String> {
        self.columns
            .iter()
            .filter_map(|key| key.expression.as_ref())
            .chain(&self.predicate)
    }

    /// Whether its keys are exactly these columns, in any order, and it has all rows.
    pub fn is_over(&self, columns: &[u32]) -> bool {
        self.has_all_rows()
            && self.columns.len() == columns.len()
            && self.columns.iter().all(|key| columns.contains(&key.column))
            && columns
                .iter()
                .all(|id| self.columns.iter().any(|key| key.column == *id))
    }
}

/// The value of an entry with included columns: the length of `rest` in two bytes, `rest`, which is
/// the end of the row's key, and the columns as a row.
pub fn covering_value(rest: &[u8], columns: &[(u32, &Datum)]) -> Vec<u8> {
    // The store refuses the row of a longer key.
    let length = u16::try_from(rest.len()).unwrap_or(u16::MAX);
    let mut value = [&length.to_be_bytes(), rest].concat();
    row::encode(columns, &mut value);
    value
}

/// The reverse of [`covering_value`]. A damaged value names no row.
pub(crate) fn split_covering(value: &[u8]) -> (&[u8], &[u8]) {
    let parts = value.split_first_chunk();
    let parts = parts.and_then(|(length, rest)| rest.split_at_checked(u16::from_be_bytes(*length).into()));
    parts.unwrap_or_default()
}

impl IndexColumn {
    /// The table's column with this id, in ascending order.
    pub fn new(column: u32) -> Self {
        Self {
            column,
            ..Self::default()
        }
    }
}
