//! Row filters and column lists: the part of a table that a publication sends.
//!
//! They name columns by their ids, so a rename leaves the publication as it is.

use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};
use serde::{Deserialize, Serialize};

use super::{Catalog, Column, PUBLIC, Publication, Table};

/// What a publication sends of one of its tables.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Selection {
    /// The table.
    pub table: Oid,
    /// The ids in its column list, ascending. Empty without a list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub columns: Vec<u32>,
    /// Its row filter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filter: Option<RowFilter>,
}

/// A condition that can be bound without a catalog, because it uses only what is built in.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct RowFilter {
    /// A stored expression over `inputs`.
    pub condition: String,
    /// The columns that it reads, with the names that they had when it was defined.
    pub inputs: Vec<Column>,
}

impl RowFilter {
    /// A filter over the columns of a table that have these ids.
    pub fn new(condition: String, table: &Table, ids: impl IntoIterator<Item = u32>) -> Self {
        let input = |column: &Column| Column {
            collation: column.collation.clone(),
            ..Column::new(column.id, column.name.clone(), column.ty)
        };
        let inputs = ids.into_iter().filter_map(|id| table.column(id)).map(input);
        Self {
            condition,
            inputs: inputs.collect(),
        }
    }

    /// The table over which the condition is bound.
    pub fn input_table(&self, oid: Oid) -> Table {
        Table {
            columns: self.inputs.clone(),
            ..Table::new(oid, PUBLIC, "filtered".to_owned(), String::new())
        }
    }
}

/// Why a subscriber could not apply the updates and deletes that a selection leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Uncovered {
    /// The old row lacks a value that the filter reads.
    Filter,
    /// The column list lacks a part of the replica identity.
    Identity,
}

impl Uncovered {
    /// The error of a statement. `verb`: "update" or "delete from".
    pub fn error(self, verb: &str, table: &Table) -> SqlError {
        let (detail, hint) = match self {
            Self::Filter => (
                "Column used in the publication WHERE expression is not part of the replica identity.",
                "Filter by columns of the replica identity, or set REPLICA IDENTITY FULL using ALTER TABLE.",
            ),
            Self::Identity => (
                "Column list used by the publication does not cover the replica identity.",
                "List all columns of the replica identity, which must not be FULL.",
            ),
        };
        let what = format!("cannot {verb} table \"{}\"", table.name);
        SqlError::new(state::INVALID_COLUMN_REFERENCE, what)
            .detail(detail)
            .hint(hint)
    }
}

impl Selection {
    /// The ids of the columns that its filter reads.
    pub fn filtered_columns(&self) -> impl Iterator<Item = u32> {
        let inputs = self.filter.iter().flat_map(|filter| &filter.inputs);
        inputs.map(|column| column.id)
    }

    /// The ids of all columns that it depends on.
    pub fn used_columns(&self) -> impl Iterator<Item = u32> {
        self.columns.iter().copied().chain(self.filtered_columns())
    }

    /// Whether a version of its table has all its columns, with the types that the filter expects.
    pub fn fits(&self, table: &Table) -> bool {
        let mut inputs = self.filter.iter().flat_map(|filter| &filter.inputs);
        self.columns.iter().all(|id| table.column(*id).is_some())
            && inputs.all(|input| {
                let column = table.column(input.id);
                column.is_some_and(|column| column.ty == input.ty && column.collation == input.collation)
            })
    }

    /// The present names of some of its columns. A partition has the same ones.
    pub fn names(sent: &Table, ids: impl IntoIterator<Item = u32>) -> SqlResult<Vec<String>> {
        let name = |id| Some(sent.column(id)?.name.clone());
        let names: Option<Vec<String>> = ids.into_iter().map(name).collect();
        names.ok_or_else(|| SqlError::internal("a publication names a dropped column"))
    }

    /// `sent`: its table. `leaf`: that or its partition, whose replica identity counts.
    fn uncovered(&self, sent: &Table, leaf: &Table) -> Option<Uncovered> {
        if leaf.replica_identity == Some('f') {
            return (!self.columns.is_empty()).then_some(Uncovered::Identity);
        }
        let in_sent = |id: u32| Some(sent.columns[sent.named(&leaf.column(id)?.name)?].id);
        let key = leaf.identity_index().map(|index| index.column_ids());
        let key = Vec::from_iter(key.into_iter().flatten().filter_map(in_sent));
        if !self.filtered_columns().all(|id| key.contains(&id)) {
            return Some(Uncovered::Filter);
        }
        let lacks_key = !self.columns.is_empty() && !key.iter().all(|id| self.columns.contains(id));
        lacks_key.then_some(Uncovered::Identity)
    }
}

impl Publication {
    /// The row filter and the column list that a member was given.
    pub fn selection(&self, table: Oid) -> Option<&Selection> {
        self.selections.iter().find(|found| found.table == table)
    }

    /// Those that apply to the rows that it sends as this table's. A schema publishes all rows.
    pub fn selection_for(&self, sent: &Table) -> Option<&Selection> {
        self.selection(sent.oid).filter(|_| !self.has(sent.schema))
    }
}

impl Catalog {
    /// Each selection of a table, with its publication and the OID of its membership.
    pub fn selections_of(&self, table: Oid) -> impl Iterator<Item = (&Publication, Oid, &Selection)> {
        self.publications().iter().filter_map(move |publication| {
            let selection = publication.selection(table)?;
            let (_, membership) = publication.members[publication.position(table).ok()?];
            Some((publication, membership, selection))
        })
    }

    /// What keeps a publication from sending the updates and deletes of a table, if anything does.
    pub fn uncovered(&self, publication: &Publication, table: &Table) -> Option<Uncovered> {
        let sent = self.published_as(publication, table)?;
        publication.selection_for(sent)?.uncovered(sent, table)
    }
}
