//! Typed tables, whose columns follow the attributes of a composite type.

use meridian_sql_ir::catalog::{Column, Table, UserType};
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::{
    AttributeAction, ColumnAction, ColumnDefinition, ColumnProperty, QualifiedName, TableAction,
    TableElement, TypeName,
};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::columns::UnboundColumn;
use super::constraints::Constraints;
use crate::Ddl;

impl Ddl<'_> {
    /// The type after OF.
    pub(super) fn table_type(&self, name: &QualifiedName) -> SqlResult<Oid> {
        self.run.require_feature(Feature::TypedTables, "a typed table")?;
        let ty = self.column_type("", &TypeName::new(name.clone()))?.oid;
        let found = self.catalog.type_object(ty).and_then(|object| object.as_type());
        if !ty.is_composite() || found.is_none() {
            let what = format!("type {} is not a composite type", self.binder().type_name(ty));
            return Err(SqlError::wrong_object(what));
        }
        self.require_type(ty).map(|()| ty)
    }

    fn attributes_of(&self, ty: Option<Oid>) -> Vec<Column> {
        let attributes = ty.and_then(|ty| self.catalog.attributes(ty));
        attributes.into_iter().flatten().cloned().collect()
    }

    /// Gives a new table the attributes of its type or the columns of its parent, with the options
    /// that the statement has.
    pub(super) async fn define_given_columns<'t>(
        &mut self,
        table: &mut Table,
        parent: Option<&Table>,
        elements: &'t [TableElement],
        pending: &mut Constraints<'t>,
    ) -> SqlResult<Vec<UnboundColumn<'t>>> {
        let (attributes, what) = match parent {
            Some(parent) => (parent.visible().cloned().collect(), "a partition"),
            None => (self.attributes_of(table.of_type), "a typed table"),
        };
        let mut options = Vec::<&ColumnDefinition>::new();
        for element in elements {
            let TableElement::Column(written) = element else {
                continue;
            };
            let name = &written.name.value;
            if options.iter().any(|known| known.name.value == *name) {
                return Err(SqlError::repeated_column(name));
            }
            for (property, _) in &written.properties {
                let kind = match property {
                    ColumnProperty::Identity(_) => "an identity",
                    ColumnProperty::Generated(_) | ColumnProperty::Virtual(_) => "a generated",
                    _ => continue,
                };
                return Err(SqlError::unsupported(format!("{kind} column in {what}")));
            }
            if attributes.iter().all(|attribute| attribute.name != *name) {
                let what = format!("column \"{name}\" does not exist");
                return Err(SqlError::new(state::UNDEFINED_COLUMN, what));
            }
            written
                .constraints
                .iter()
                .for_each(|constraint| pending.push(constraint));
            options.push(written);
        }
        let mut unbound = Vec::new();
        for attribute in attributes {
            let column = self.inherit_column(table, &attribute)?;
            let written = options
                .iter()
                .copied()
                .find(|known| known.name.value == attribute.name);
            let properties = written
                .map(|written| written.properties.as_slice())
                .unwrap_or_default();
            unbound.push(self.add_with_properties(table, column, properties, false).await?);
        }
        Ok(unbound)
    }

    /// ALTER TABLE … OF, and NOT OF.
    pub(super) fn set_table_type(&self, table: &mut Table, name: Option<&QualifiedName>) -> SqlResult<()> {
        let Some(name) = name else {
            let what = format!("\"{}\" is not a typed table", table.name);
            let old = table.of_type.take().map(drop);
            return old.ok_or_else(|| SqlError::wrong_object(what));
        };
        table.of_type = Some(self.table_type(name)?);
        let (attributes, mut columns) = (self.attributes_of(table.of_type), table.visible());
        let mismatch = |what: String| Err(SqlError::type_mismatch(what));
        for attribute in &attributes {
            let (wanted, Some(column)) = (&attribute.name, columns.next()) else {
                return mismatch(format!("table is missing column \"{}\"", attribute.name));
            };
            if column.name != *wanted {
                return mismatch(format!(
                    "table has column \"{}\" where type requires \"{wanted}\"",
                    column.name
                ));
            }
            if column.declared() != attribute.declared() || column.collation != attribute.collation {
                return mismatch(format!(
                    "table \"{}\" has different type for column \"{wanted}\"",
                    table.name
                ));
            }
        }
        match columns.next() {
            Some(extra) => mismatch(format!("table has extra column \"{}\"", extra.name)),
            None => Ok(()),
        }
    }

    /// The tables that must follow a change of a type, which needs CASCADE for that.
    pub(crate) fn typed_tables(&self, of: &UserType, cascade: bool) -> SqlResult<Vec<Oid>> {
        let tables = self
            .catalog
            .possibly_dependent_tables(of.oid)
            .filter(|table| table.of_type == Some(of.oid.row_type()));
        let tables: Vec<Oid> = tables.map(|table| table.oid).collect();
        if !tables.is_empty() && !cascade {
            let what = format!(
                "cannot alter type \"{}\" because it is the type of a typed table",
                of.name
            );
            return Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
                .hint("Use ALTER ... CASCADE to alter the typed tables too."));
        }
        tables.iter().try_for_each(|oid| self.require_owner(*oid))?;
        Ok(tables)
    }

    /// Does to a typed table what was done to its type.
    pub(crate) async fn follow_attribute(&mut self, table: Oid, action: &AttributeAction) -> SqlResult<()> {
        let table = self.current_table(table)?;
        let action = match action.clone() {
            AttributeAction::Add(attribute) => TableAction::AddColumn {
                if_not_exists: false,
                column: ColumnDefinition {
                    name: attribute.name,
                    type_name: attribute.type_name,
                    compression: None,
                    storage: None,
                    collation: attribute.collation,
                    properties: Vec::new(),
                    constraints: Vec::new(),
                },
            },
            AttributeAction::Drop { name, .. } if table.named(&name.value).is_none() => return Ok(()),
            AttributeAction::Drop { name, if_exists } => TableAction::DropColumn {
                name,
                if_exists,
                cascade: true,
            },
            AttributeAction::SetType(attribute) => TableAction::AlterColumn {
                name: attribute.name,
                action: ColumnAction::SetType {
                    type_name: attribute.type_name,
                    collation: attribute.collation,
                    using: None,
                },
            },
            AttributeAction::Rename { from, to } => TableAction::RenameColumn { from, to },
        };
        self.run_passes(table, &[action], false).await
    }
}

/// Refuses what would make a table differ from its type.
pub(super) fn check_actions(table: &Table, actions: &[TableAction]) -> SqlResult<()> {
    for action in actions.iter().filter(|_| table.of_type.is_some()) {
        let what = match action {
            TableAction::AddColumn { .. } => "add column to",
            TableAction::DropColumn { .. } => "drop column from",
            TableAction::RenameColumn { .. } => "rename column of",
            TableAction::AlterColumn {
                action: ColumnAction::SetType { .. },
                ..
            } => "alter column type of",
            _ => continue,
        };
        return Err(
            SqlError::wrong_object(format!("cannot {what} typed table")).hint("Use ALTER TYPE ... CASCADE.")
        );
    }
    Ok(())
}
