//! The rows of tables at which a cursor stands, for WHERE CURRENT OF.
//!
//! The rows of a cursor end with hidden columns, which hold the primary keys.

use std::ops::Range;
use std::sync::Arc;

use meridian_sql_binder::Binder;
use meridian_sql_ir::catalog::{Catalog, Index, Table};
use meridian_sql_ir::expr::{Expr, Row};
use meridian_sql_ir::logical::{Plan, Query, QueryColumn};
use meridian_sql_types::error::state;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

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

    /// Whether one of the tables has this storage id.
    pub(in crate::engine) fn has(&self, storage: u32) -> bool {
        self.tables.iter().any(|known| known.table.storage == storage)
    }

    /// The primary key of a table in the current row of the cursor with this name.
    pub(in crate::engine) fn current(
        &self,
        name: &str,
        row: Option<&Row>,
        table: Oid,
        catalog: &Catalog,
    ) -> SqlResult<Row> {
        let now = catalog.table(table);
        let table_name = now.map_or("", |table| &table.name);
        let invalid =
            |what: String| SqlError::new(state::INVALID_CURSOR_STATE, format!("cursor \"{name}\" {what}"));
        let is_it = |known: &&KeyedTable| now.is_some_and(|now| known.table.storage == now.storage);
        let mut found = self.tables.iter().filter(is_it);
        let problem = match (found.next(), found.next()) {
            (Some(KeyedTable { key, .. }), None) => {
                let key = row.and_then(|row| row.get(key.clone())).map(<[Datum]>::to_vec);
                return key.ok_or_else(|| invalid("is not positioned on a row".to_owned()));
            }
            (Some(_), Some(_)) => "has multiple FOR UPDATE/SHARE references to",
            (None, _) if self.is_locking => "does not have a FOR UPDATE/SHARE reference to",
            (None, _) => "is not a simply updatable scan of",
        };
        Err(invalid(format!("{problem} table \"{table_name}\""))
            .hint("Declare it with FOR UPDATE OF that table."))
    }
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
