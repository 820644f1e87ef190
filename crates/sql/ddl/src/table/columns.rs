//! Definitions of columns, in CREATE TABLE and ADD COLUMN.

use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_parser::ast::{self, ColumnDefinition, ColumnProperty, Location, QualifiedName, TypeName};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::types::Category;
use meridian_sql_types::{Oid, SqlError, SqlResult, Type};

use super::constraints::Constraints;
use super::{SYSTEM_COLUMNS, replace_column};
use crate::Ddl;

pub(crate) const MAX_COLUMNS: usize = 1_600;

/// Where the values of a column come from if a statement gives none.
#[derive(Clone, Copy)]
enum ValueSource<'t> {
    Serial,
    Default(&'t ast::Expr),
    Identity(&'t ast::Identity),
    Generated(&'t ast::Expr),
}

/// The expression of a column, which is bound when the table has all of its columns.
pub(super) struct UnboundColumn<'t> {
    id: u32,
    source: Option<ValueSource<'t>>,
}

impl ValueSource<'_> {
    /// What is wrong with having both.
    fn conflict(self, other: Self) -> &'static str {
        use ValueSource::{Default, Generated, Identity, Serial};
        match (self, other) {
            (Serial | Default(_), Serial | Default(_)) => "multiple default values specified",
            (Identity(_), Identity(_)) => "multiple identity specifications",
            (Generated(_), Generated(_)) => "multiple generation clauses specified",
            (Serial | Default(_), Identity(_)) => "both default and identity specified",
            (Serial | Default(_), Generated(_)) => "both default and generation expression specified",
            (Identity(_), Generated(_)) => "both identity and generation expression specified",
            _ => other.conflict(self),
        }
    }
}

impl Ddl<'_> {
    /// Adds a column to a descriptor, and its constraints to `pending`.
    pub(super) async fn define_column<'t>(
        &mut self,
        table: &mut Table,
        definition: &'t ColumnDefinition,
        pending: &mut Constraints<'t>,
    ) -> SqlResult<UnboundColumn<'t>> {
        let ColumnDefinition {
            name,
            type_name,
            compression,
            storage,
            collation,
            properties,
            constraints,
        } = definition;
        let serial = self.serial_type(type_name)?;
        let ty = self.column_type(&name.value, serial.as_ref().unwrap_or(type_name))?;
        let mut column = self.new_column(table, &name.value, ty)?;
        column.collation = self.column_collation(collation.as_ref(), ty.oid)?;
        if let Some(mode) = storage {
            column.storage = self.storage_mode(column.ty.oid, mode)?;
        }
        // The catalog of version 15 can only show it as a stored one, which it is.
        column.is_virtual = self.catalog.postgres_version().is_18()
            && properties
                .iter()
                .any(|(it, _)| matches!(it, ColumnProperty::Virtual(_)));
        if let Some(method) = compression {
            column.compression = self.compression_method(column.ty.oid, method)?;
        }
        constraints.iter().for_each(|constraint| pending.push(constraint));
        self.add_with_properties(table, column, properties, serial.is_some())
            .await
    }

    /// Adds a column with its NOT NULL, and the source of its values.
    pub(super) async fn add_with_properties<'t>(
        &mut self,
        table: &mut Table,
        mut column: Column,
        properties: &'t [(ColumnProperty, Location)],
        is_serial: bool,
    ) -> SqlResult<UnboundColumn<'t>> {
        let (not_null, source) = combine(properties, is_serial).map_err(|(conflict, location)| {
            let what = format!(
                "{conflict} for column \"{}\" of table \"{}\"",
                column.name, table.name
            );
            self.error_at(state::SYNTAX_ERROR, what, location)
        })?;
        column.not_null |= not_null;
        match source {
            Some(ValueSource::Serial) => self.add_sequence(table, &mut column, &[]).await?,
            Some(ValueSource::Identity(identity)) => self.add_identity(table, &mut column, identity).await?,
            // Other generation expressions must not read it.
            Some(ValueSource::Generated(_)) => column.generated = Some(String::new()),
            Some(ValueSource::Default(_)) | None => {}
        }
        let id = column.id;
        table.columns.push(column);
        Ok(UnboundColumn { id, source })
    }

    pub(super) fn store_expressions(&self, table: &mut Table, unbound: UnboundColumn<'_>) -> SqlResult<()> {
        let Some(mut column) = table.column(unbound.id).cloned() else {
            return Ok(());
        };
        match unbound.source {
            Some(ValueSource::Default(value)) => column.default = self.stored_default(value, &column)?,
            Some(ValueSource::Generated(value)) => {
                column.generated = Some(self.stored_generated(value, table, &column)?)
            }
            Some(ValueSource::Serial | ValueSource::Identity(_)) | None => {}
        }
        replace_column(table, column);
        Ok(())
    }

    /// A column with the table's next id, which the caller adds.
    pub(super) fn new_column(&self, table: &mut Table, name: &str, ty: Type) -> SqlResult<Column> {
        if table.named(name).is_some() {
            return Err(SqlError::repeated_column(name));
        }
        refuse_system_name(name)?;
        if table.visible().count() >= MAX_COLUMNS {
            return Err(SqlError::new(
                state::TOO_MANY_COLUMNS,
                format!("tables can have at most {MAX_COLUMNS} columns"),
            ));
        }
        self.require_storable(name, ty.oid)?;
        table.next_column += 1;
        Ok(self
            .catalog
            .declare_column(table.next_column - 1, name.to_owned(), ty))
    }

    /// The integer type that `serial` or one of its relatives stands for.
    fn serial_type(&self, written: &TypeName) -> SqlResult<Option<TypeName>> {
        let integer = match (&written.name.schema, written.name.name.as_str()) {
            (None, "smallserial" | "serial2") => "int2",
            (None, "serial" | "serial4") => "int4",
            (None, "bigserial" | "serial8") => "int8",
            _ => return Ok(None),
        };
        if !written.array_bounds.is_empty() {
            return Err(self.error_at(
                state::FEATURE_NOT_SUPPORTED,
                "array of serial is not implemented",
                written.name.location,
            ));
        }
        Ok(Some(TypeName {
            name: QualifiedName::new(Some("pg_catalog"), integer),
            ..written.clone()
        }))
    }

    /// The type that a statement names for a column.
    pub(crate) fn column_type(&self, column: &str, written: &TypeName) -> SqlResult<Type> {
        if written.setof {
            let what = format!("column \"{column}\" cannot be declared SETOF");
            return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
        }
        let ty = self.binder().data_type(written)?;
        self.require_type_name(ty.oid)?;
        Ok(ty)
    }

    /// Refuses pseudo-types, and types that the user may not use.
    pub(crate) fn require_storable(&self, column: &str, ty: Oid) -> SqlResult<()> {
        if matches!(
            ty.element().unwrap_or(ty).category(),
            Category::Pseudo | Category::Unknown
        ) {
            let what = format!(
                "column \"{column}\" has pseudo-type {}",
                self.binder().type_name(ty)
            );
            return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
        }
        self.require_type(ty)
    }

    /// What the descriptor of a column stores for its COLLATE clause, or else for its domain.
    pub(crate) fn column_collation(
        &self,
        name: Option<&QualifiedName>,
        ty: Oid,
    ) -> SqlResult<Option<String>> {
        let collation = name
            .map(|name| self.binder().collation_for(name, ty))
            .transpose()?;
        let collation = collation.or_else(|| self.binder().domain_collation(ty));
        Ok(
            collation
                .and_then(|collation| stored_collation(collation, self.catalog.base_type(ty.into()).oid)),
        )
    }
}

/// The name of a collation, unless it is the default of the type.
pub(crate) fn stored_collation(collation: Collation, ty: Oid) -> Option<String> {
    let default = if ty.element().unwrap_or(ty) == Oid::NAME {
        "C"
    } else {
        "default"
    };
    (ty.is_collatable() && collation.name() != default).then(|| collation.name().into_owned())
}

pub(super) fn refuse_system_name(name: &str) -> SqlResult<()> {
    if !SYSTEM_COLUMNS.contains(&name) {
        return Ok(());
    }
    let what = format!("column name \"{name}\" conflicts with a system column name");
    Err(SqlError::new(state::DUPLICATE_COLUMN, what))
}

/// Whether a column is NOT NULL, and the source of its values; or the first contradiction.
fn combine(
    properties: &[(ColumnProperty, Location)],
    is_serial: bool,
) -> Result<(bool, Option<ValueSource<'_>>), (&'static str, Location)> {
    let (mut not_null, mut source) = is_serial.then_some((true, ValueSource::Serial)).unzip();
    for (property, location) in properties {
        let (new_not_null, new_source) = match property {
            ColumnProperty::Null => (Some(false), None),
            ColumnProperty::NotNull => (Some(true), None),
            ColumnProperty::Default(value) => (None, Some(ValueSource::Default(value))),
            ColumnProperty::Generated(value) | ColumnProperty::Virtual(value) => {
                (None, Some(ValueSource::Generated(value)))
            }
            ColumnProperty::Identity(identity) => (Some(true), Some(ValueSource::Identity(identity))),
        };
        if let Some((old, new)) = source.zip(new_source) {
            return Err((old.conflict(new), *location));
        }
        if not_null.zip(new_not_null).is_some_and(|(old, new)| old != new) {
            return Err(("conflicting NULL/NOT NULL declarations", *location));
        }
        (not_null, source) = (not_null.or(new_not_null), source.or(new_source));
    }
    Ok((not_null == Some(true), source))
}
