//! The tables and sequences of both databases.

use std::collections::BTreeMap;

use super::server::{Row, Server, identifier};
use crate::failure::Failure;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Table,
    Unlogged,
    /// It has no rows of its own. Its partitions are published and compared like other tables.
    Partitioned,
    Foreign,
    Sequence,
}

/// A table or sequence of the source.
#[derive(Debug)]
pub struct Relation {
    /// With its schema, and always in quotes: the servers differ in their reserved words.
    pub name: String,
    /// The name for people, and for statements that they run in the source.
    pub shown: String,
    pub kind: Kind,
    pub estimated_rows: u64,
    pub is_owned: bool,
    pub is_readable: bool,
    pub hides_rows: bool,
    pub has_replica_identity: bool,
    /// A list for SQL, without generated columns, which are not replicated.
    pub columns: String,
    pub column_count: usize,
    /// The same for the columns that identify a row.
    pub key: Option<String>,
    /// Whether its replica identity includes a generated column.
    pub has_generated_identity: bool,
}

impl Relation {
    pub(super) async fn of_source(source: &Server) -> Result<Vec<Self>, Failure> {
        let rows = source.query(include_str!("relations.sql")).await?;
        Ok(rows.iter().map(Self::of).collect())
    }

    fn of(row: &Row) -> Self {
        Self {
            name: name(row),
            shown: row.text(2).to_owned(),
            kind: match row.text(3) {
                "S" => Kind::Sequence,
                "p" => Kind::Partitioned,
                "f" => Kind::Foreign,
                _ if row.is_true(4) => Kind::Unlogged,
                _ => Kind::Table,
            },
            estimated_rows: row.number(5),
            is_owned: row.is_true(6),
            is_readable: row.is_true(7),
            hides_rows: row.is_true(8),
            has_replica_identity: row.is_true(9),
            columns: row.text(10).to_owned(),
            column_count: row.number(11),
            key: row.value(12).map(str::to_owned),
            has_generated_identity: row.is_true(13),
        }
    }

    pub(super) fn is_table(&self) -> bool {
        self.kind == Kind::Table
    }

    pub(super) fn can_move(&self) -> bool {
        matches!(self.kind, Kind::Table | Kind::Partitioned | Kind::Sequence)
    }
}

/// The name of a relation whose schema and own name are the first columns.
pub(super) fn name(row: &Row) -> String {
    format!("{}.{}", identifier(row.text(0)), identifier(row.text(1)))
}

/// The tables and sequences of the target, and whether each is a table.
pub(super) async fn of_target(target: &Server) -> Result<BTreeMap<String, bool>, Failure> {
    let query = "SELECT n.nspname, c.relname, c.relkind <> 'S'
        FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
        WHERE c.relkind IN ('r', 'p', 'S') AND c.relpersistence <> 't'
            AND n.nspname NOT IN ('pg_catalog', 'information_schema')";
    let rows = target.query(query).await?;
    Ok(rows.iter().map(|row| (name(row), row.is_true(2))).collect())
}

/// The tables for `LOCK` or a publication, without those that inherit from them. `None` if there is
/// no table.
pub(super) fn table_list(relations: &[Relation]) -> Option<String> {
    let tables = relations.iter().filter(|relation| relation.is_table());
    let tables: Vec<_> = tables.map(|table| format!("ONLY {}", table.name)).collect();
    (!tables.is_empty()).then(|| tables.join(", "))
}
