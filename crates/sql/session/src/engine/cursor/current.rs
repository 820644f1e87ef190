//! The rows of tables at which a cursor stands, for WHERE CURRENT OF.
//!
//! The rows of a cursor end with hidden columns, which hold the primary keys. For a partitioned
//! table that is the locator, so the statement may also name one of its partitions.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use meridian_sql_binder::Binder;
use meridian_sql_executor::{add_labels, row_key};
use meridian_sql_ir::catalog::{Catalog, Index, IndexColumn, Table, keys};
use meridian_sql_ir::expr::{Expr, Row};
use meridian_sql_ir::logical::{Plan, Query, QueryColumn};
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::moves::Moves;

/// A table from which each row of a cursor has one row.
#[derive(Clone)]
pub(in crate::engine) struct KeyedTable {
    pub(super) table: Arc<Table>,
    /// The hidden columns of the cursor that hold its primary key.
    pub(super) key: Range<usize>,
}

/// The tables that a cursor locks, or else the one that it scans.
#[derive(Clone, Default)]
pub(in crate::engine) struct RowKeys {
    pub(super) tables: Vec<KeyedTable>,
    pub(super) is_locking: bool,
}

impl RowKeys {
    /// Appends the keys to the columns of a query.
    pub(in crate::engine) fn add_to(query: &mut Query, binder: &mut Binder<'_>) -> Self {
        let (mut tables, mut projected) = (Vec::new(), Vec::new());
        let (sources, is_locking) = sources(&query.plan);
        for (table, key) in sources {
            let start = query.columns.len();
            for value in key {
                let id = binder.new_column();
                query.columns.push(QueryColumn {
                    id,
                    name: String::new(),
                    ty: value.ty,
                    source: (Oid(0), 0),
                    domain: None,
                    collation: None,
                });
                projected.push((id, value));
            }
            let key = start..query.columns.len();
            tables.push(KeyedTable { table, key });
        }
        query.plan = query.plan.take().project(projected);
        Self { tables, is_locking }
    }

    /// Whether one of the tables may have rows under this storage id.
    pub(in crate::engine) fn has(&self, storage: u32) -> bool {
        self.tables
            .iter()
            .any(|known| known.table.storage == storage || known.table.is_partitioned())
    }

    /// What the cursor with this name has read for a table in its current row.
    pub(super) fn current<'c>(
        &self,
        name: &str,
        row: Option<&Row>,
        table: Oid,
        catalog: &'c Catalog,
    ) -> SqlResult<Current<'c>> {
        let now = catalog.table(table);
        let table_name = now.map_or("", |table| &table.name);
        let invalid =
            |what: String| SqlError::new(state::INVALID_CURSOR_STATE, format!("cursor \"{name}\" {what}"));
        let mut found = self.tables.iter().filter_map(|known| {
            let read = lineage(now?, catalog).find(|table| table.storage == known.table.storage)?;
            Some((now?, read, known.key.clone()))
        });
        let problem = match (found.next(), found.next()) {
            (Some((named, read, key)), None) => {
                let key = row.and_then(|row| row.get(key)).map(<[Datum]>::to_vec);
                let key = key.ok_or_else(|| invalid("is not positioned on a row".to_owned()))?;
                return Ok(Current { named, read, key });
            }
            (Some(_), Some(_)) => "has multiple FOR UPDATE/SHARE references to",
            (None, _) if self.is_locking => "does not have a FOR UPDATE/SHARE reference to",
            (None, _) => "is not a simply updatable scan of",
        };
        Err(invalid(format!("{problem} table \"{table_name}\""))
            .hint("Declare it with FOR UPDATE OF that table."))
    }
}

/// The row at which a cursor stands.
pub(super) struct Current<'c> {
    /// The table that the statement changes.
    named: &'c Table,
    /// The one that the cursor reads: the same, or a partitioned table above it.
    read: &'c Table,
    /// The primary key in that one.
    key: Row,
}

impl Current<'_> {
    /// Its primary key in the named table, after the moves since a mark. Empty: it is not there.
    pub(super) fn followed(self, moves: &Moves, mark: usize, catalog: &Catalog) -> SqlResult<Row> {
        let Self { named, read, key } = self;
        let stored = row_key(read, &key);
        if !read.is_partitioned() {
            return Ok(moves.follow(read, stored, mark)?.unwrap_or(key));
        }
        let is_within = |leaf: &&Table| lineage(leaf, catalog).any(|table| table.oid == named.oid);
        let Some(leaf) = catalog.located(&stored).filter(is_within) else {
            return Ok(Row::new());
        };
        match (moves.follow(leaf, stored.clone(), mark)?, named.is_partitioned()) {
            (Some(new), true) if !new.is_empty() => Ok(vec![Datum::Bytea(row_key(leaf, &new))]),
            (Some(new), _) => Ok(new),
            (None, true) => Ok(key),
            (None, false) => key_within(&stored, leaf, catalog).ok_or_else(|| {
                SqlError::unsupported("WHERE CURRENT OF on a partition with such a primary key")
                    .hint(format!("Name table \"{}\", as the cursor does.", read.name))
            }),
        }
    }
}

/// A table and those of which it is a partition.
fn lineage<'c>(table: &'c Table, catalog: &'c Catalog) -> impl Iterator<Item = &'c Table> {
    [table].into_iter().chain(catalog.ancestors(table))
}

/// The primary key of a leaf's row. `None`: its locator does not have the values.
fn key_within(locator: &Bytes, leaf: &Table, catalog: &Catalog) -> Option<Row> {
    let mut rest = keys::after_index(locator);
    let value = |part: &IndexColumn| {
        let mut value = part.take(&mut rest, leaf.column(part.column)?.ty.oid)?;
        add_labels(&mut value, catalog);
        Some(value)
    };
    let values: Row = leaf.primary()?.columns.iter().map(value).collect::<Option<_>>()?;
    (row_key(leaf, &values) == locator).then_some(values)
}

/// A table with the values of its key.
type Source = (Arc<Table>, Vec<Expr>);

/// The tables that a cursor reads, and whether their rows are locked.
fn sources(mut plan: &Plan) -> (Vec<Source>, bool) {
    loop {
        plan = match plan {
            Plan::Project(input, _)
            | Plan::Filter(input, _)
            | Plan::Sort(input, _)
            | Plan::Limit(input, _)
            | Plan::Barrier(input)
            | Plan::With(_, input) => input,
            Plan::Lock(_, locks) => {
                let locked = locks.iter().map(|lock| (lock.table.clone(), lock.key.clone()));
                return (locked.collect(), true);
            }
            Plan::Scan(table, ids) => {
                let key = table.primary().map(Index::column_ids).unwrap_or_default();
                let key = key
                    .into_iter()
                    .filter_map(|id| Some(Expr::var(*ids.get(table.position(id)?)?, table.column(id)?.ty)));
                return (vec![(table.clone(), key.collect())], false);
            }
            _ => return (Vec::new(), false),
        };
    }
}
