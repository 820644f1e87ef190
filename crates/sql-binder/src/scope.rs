//! The columns that names can refer to.

use sqlparser::tokenizer::Location;

use meridian_sql_types::error::state;
use meridian_sql_ir::plan::{QueryColumn, RowLock};
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

/// The columns of a row, with their names.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    pub(crate) columns: Vec<ScopeColumn>,
    /// The order in which `*` shows them. USING puts its columns first.
    order: Vec<usize>,
    /// The rows that FOR UPDATE locks, by the places of their keys.
    pub(crate) locks: Vec<RowLock>,
}

/// A column in a scope. Its place is that in the row.
#[derive(Clone, Debug)]
pub(crate) struct ScopeColumn {
    /// The name or alias of its table.
    pub(crate) table: Option<String>,
    /// The schema of the table, unless it has an alias.
    pub(crate) schema: Option<String>,
    pub(crate) name: String,
    pub(crate) ty: Type,
    pub(crate) source: (Oid, i16),
    /// Whether `*` leaves it out.
    pub(crate) is_hidden: bool,
    /// Whether it can only be found with its table, because USING has merged it into another one.
    pub(crate) is_merged: bool,
    /// Where FROM names the table or view that it belongs to.
    pub(crate) place: Option<Location>,
}

impl Scope {
    /// The columns of a query in FROM.
    pub(crate) fn of(table: Option<&str>, columns: &[QueryColumn]) -> Self {
        let column = |column: &QueryColumn| ScopeColumn {
            table: table.map(str::to_owned),
            schema: None,
            name: column.name.clone(),
            ty: column.ty,
            source: column.source,
            is_hidden: false,
            is_merged: false,
            place: None,
        };
        Self::new(columns.iter().map(column).collect())
    }

    /// A scope with these columns.
    pub(crate) fn new(columns: Vec<ScopeColumn>) -> Self {
        Self {
            order: (0..columns.len()).collect(),
            columns,
            locks: Vec::new(),
        }
    }

    /// This scope followed by another one.
    pub(crate) fn join(mut self, other: Self) -> Self {
        let first = self.columns.len();
        self.order.extend(other.order.iter().map(|place| first + place));
        self.columns.extend(other.columns);
        for mut lock in other.locks {
            lock.key.iter_mut().for_each(|place| *place += first);
            self.locks.push(lock);
        }
        self
    }

    /// Lets `*` show these columns first.
    pub(crate) fn put_first(&mut self, first: &[usize]) {
        self.order.retain(|place| !first.contains(place));
        self.order.splice(0..0, first.iter().copied());
    }

    /// Adds a column at the end of the row.
    pub(crate) fn push(&mut self, column: ScopeColumn) {
        self.order.push(self.columns.len());
        self.columns.push(column);
    }

    /// The number of columns.
    pub(crate) fn width(&self) -> usize {
        self.columns.len()
    }

    /// The place of the column with this name.
    pub(crate) fn find(
        &self,
        schema: Option<&str>,
        table: Option<&str>,
        name: &str,
    ) -> SqlResult<Option<usize>> {
        let is_it = |column: &ScopeColumn| {
            column.name == name
                && table.is_none_or(|table| column.table.as_deref() == Some(table))
                && schema.is_none_or(|schema| column.schema.as_deref().is_none_or(|found| found == schema))
                && (table.is_some() || !column.is_merged)
        };
        let mut found = self
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| is_it(column));
        let first = found.next().map(|(place, _)| place);
        if found.next().is_some() {
            let what = format!("column reference \"{name}\" is ambiguous");
            return Err(SqlError::new(state::AMBIGUOUS_COLUMN, what));
        }
        Ok(first)
    }

    /// Whether a table has this name or alias.
    pub(crate) fn has_table(&self, table: &str) -> bool {
        self.columns
            .iter()
            .any(|column| column.table.as_deref() == Some(table))
    }

    /// The places of the columns of a table that `*` shows; without a name those of all tables.
    pub(crate) fn star(&self, table: Option<&str>) -> Vec<usize> {
        let is_shown = |column: &ScopeColumn| {
            !column.is_hidden
                && match table {
                    Some(table) => column.table.as_deref() == Some(table),
                    None => !column.is_merged,
                }
        };
        let order = self.order.iter().copied();
        order
            .filter(|place| self.columns.get(*place).is_some_and(is_shown))
            .collect()
    }
}
