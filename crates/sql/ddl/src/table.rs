//! Tables, with their columns, constraints and indexes.
//!
//! A statement first changes descriptors. Then `backfill` compares the old descriptor of the table
//! with the new one, and rewrites, indexes or validates the rows as far as the difference needs.

mod alter;
mod alter_column;
mod alter_index;
mod backfill;
mod columns;
mod concurrent;
mod constraints;
mod create;
mod create_as;
mod entry_format;
mod exclusion;
mod foreign_keys;
mod generated;
mod hints;
mod identity;
mod index;
mod keys;
mod like;
mod materialized;
mod names;
mod not_null;
mod parameters;
mod partitions;
mod reindex;
mod remove;
mod retype;
mod row_copier;
mod temporal;
mod triggers;
mod typed;
mod typed_values;
mod validate;
mod vectors;

use meridian_sql_ir::catalog::{Column, Object, Table};
use meridian_sql_parser::ast::Location;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

pub(super) use self::columns::{MAX_COLUMNS, stored_collation};
pub(super) use self::names::generate as generate_name;
pub(super) use self::names::require_unused_constraint;
pub(super) use self::parameters::reset as reset_parameters;
pub use self::vectors::announced_replacement;
use super::Ddl;

/// PostgreSQL has them in every table, so a dump with such a column would not load there.
pub(super) const SYSTEM_COLUMNS: [&str; 6] = ["tableoid", "ctid", "xmin", "cmin", "xmax", "cmax"];

impl Ddl<'_> {
    /// A copy of a table's descriptor, with the changes so far.
    fn current_table(&self, oid: Oid) -> SqlResult<Table> {
        let table = self.catalog.table(oid).cloned();
        table.ok_or_else(|| SqlError::internal("the table of a statement does not exist"))
    }

    fn put_table(&mut self, table: Table) {
        self.put(Object::Table(table));
    }

    fn error_at(&self, code: &'static str, what: impl Into<String>, location: Location) -> SqlError {
        SqlError::new(code, what).at(location.position(self.text))
    }

    /// Fails, or only tells the client if the statement says IF EXISTS.
    pub(super) fn fail_unless(&mut self, if_exists: bool, error: SqlError) -> SqlResult<()> {
        if !if_exists {
            return Err(error);
        }
        self.has_skipped = true;
        self.notice(format!("{}, skipping", error.message));
        Ok(())
    }
}

fn find_column<'t>(table: &'t Table, name: &str) -> Option<&'t Column> {
    table.columns.get(table.named(name)?)
}

/// The column that a statement wants to `verb`.
fn target_column<'t>(table: &'t Table, name: &str, verb: &str) -> SqlResult<&'t Column> {
    find_column(table, name).ok_or_else(|| match SYSTEM_COLUMNS.contains(&name) {
        true => SqlError::no_feature(format!("cannot {verb} system column \"{name}\"")),
        false => column_error(state::UNDEFINED_COLUMN, table, name, "does not exist"),
    })
}

/// Replaces the column with the same id.
fn replace_column(table: &mut Table, column: Column) {
    if let Some(slot) = table.columns.iter_mut().find(|known| known.id == column.id) {
        *slot = column;
    }
}

fn column_error(code: &'static str, table: &Table, column: &str, predicate: &str) -> SqlError {
    SqlError::new(
        code,
        format!("column \"{column}\" of relation \"{}\" {predicate}", table.name),
    )
}

fn constraint_error(code: &'static str, table: &Table, name: &str, predicate: &str) -> SqlError {
    SqlError::new(
        code,
        format!("constraint \"{name}\" of relation \"{}\" {predicate}", table.name),
    )
}

/// The OID of the constraint that a statement names.
fn target_constraint(table: &Table, name: &str) -> SqlResult<Oid> {
    let found = table.constraint_named(name);
    found.ok_or_else(|| constraint_error(state::UNDEFINED_OBJECT, table, name, "does not exist"))
}
