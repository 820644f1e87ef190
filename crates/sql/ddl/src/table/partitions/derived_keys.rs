//! ALTER TABLE of the constraints that a foreign key shows for the partitions to which it refers.

use meridian_sql_ir::catalog::Table;
use meridian_sql_parser::ast::TableAction;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::invalid_table;
use crate::Ddl;

impl Ddl<'_> {
    /// The name of the declared foreign key from which the constraint with this name is derived.
    pub(in crate::table) fn declared_key(&self, table: &Table, name: &str) -> Option<String> {
        if table.constraint_named(name).is_some() {
            return None;
        }
        let mut all = self.catalog.derived_keys(table).into_iter();
        all.find_map(|(declared, derived)| (derived.name == name).then(|| declared.name.clone()))
    }

    /// Refuses to change a derived constraint without its declared key.
    pub(super) fn refuse_derived_key(&self, table: &Table, action: &TableAction) -> SqlResult<()> {
        let (TableAction::DropConstraint { name, .. }
        | TableAction::AlterConstraint { name, .. }
        | TableAction::RenameConstraint { from: name, .. }) = action
        else {
            return Ok(());
        };
        let Some(declared) = self.declared_key(table, &name.value) else {
            return Ok(());
        };
        let (name, table) = (&name.value, &table.name);
        let error = match action {
            TableAction::DropConstraint { .. } => invalid_table(format!(
                "cannot drop inherited constraint \"{name}\" of relation \"{table}\""
            )),
            TableAction::AlterConstraint { .. } => SqlError::new(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                format!("cannot alter constraint \"{name}\" on relation \"{table}\""),
            ),
            _ => SqlError::unsupported("renaming the constraint that a foreign key has for a partition"),
        };
        Err(error
            .detail(format!(
                "Constraint \"{name}\" is derived from constraint \"{declared}\" of relation \"{table}\"."
            ))
            .hint("Change that constraint instead."))
    }
}
