//! Definitions of foreign keys.

use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{Action, ForeignKey, Table};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_ir::privileges::columns::{may_on_all, may_on_any};
use meridian_sql_parser::ast::{self, Ident, QualifiedName};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::{self, CastContext};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::constraints::Attributes;
use super::keys::MAX_INDEX_COLUMNS;
use super::{SYSTEM_COLUMNS, find_column};
use crate::Ddl;

impl Ddl<'_> {
    pub(super) async fn add_foreign_key(
        &mut self,
        table: &mut Table,
        attributes: Attributes<'_>,
        written: &ast::ForeignKey,
    ) -> SqlResult<()> {
        let ast::ForeignKey {
            columns,
            table: parent,
            referenced_columns,
            match_full,
            on_update,
            on_delete,
            on_delete_columns,
        } = written;
        let parent = self.referenced_table(table, parent)?;
        if self.catalog.is_below(&parent, table.oid) {
            let what = format!(
                "table \"{}\" cannot refer to its own partition \"{}\"",
                table.name, parent.name
            );
            return Err(SqlError::new(state::OBJECT_IN_USE, what).hint("Refer to the partitioned table."));
        }
        self.check_persistence(table, &parent)?;
        let columns = column_ids(table, columns)?;
        let key = ForeignKey {
            oid: self.oid().await?,
            name: self.name_constraint(table, attributes.name, &columns, "fkey")?,
            on_delete_columns: assigned_columns(table, on_delete_columns, &columns)?,
            columns,
            to: parent.oid,
            to_columns: referenced_key(&parent, referenced_columns)?,
            is_match_full: *match_full,
            on_delete: *on_delete,
            on_update: *on_update,
            is_deferrable: attributes.is_deferrable,
            is_deferred: attributes.is_deferred,
            is_unchecked: attributes.not_valid || attributes.not_enforced,
            is_not_enforced: self.permit_not_enforced(attributes)?,
            inherited_from: None,
        };
        self.require_references(parent.oid, Some(&key.to_columns))?;
        check_generated(table, &key)?;
        if key.columns.len() != key.to_columns.len() {
            let what = "number of referencing and referenced columns for foreign key disagree";
            return Err(SqlError::new(state::INVALID_FOREIGN_KEY, what));
        }
        self.check_comparable(table, &parent, &key)?;
        table.foreign_keys.push(key);
        Ok(())
    }

    /// Refuses users who lack REFERENCES on these columns of a table. `None`: any column will do.
    fn require_references(&self, table: Oid, ids: Option<&[u32]>) -> SqlResult<()> {
        let (roles, user) = (&self.context.roles, &self.context.user);
        let is_granted = self.catalog.object(table).is_some_and(|table| match ids {
            Some(ids) => may_on_all(roles, user, table, ids, Privilege::References),
            None => may_on_any(roles, user, table, Privilege::References),
        });
        match is_granted {
            true => Ok(()),
            false => self.require(table, Privilege::References),
        }
    }

    /// The table that a foreign key of `table` names.
    fn referenced_table(&self, table: &Table, name: &QualifiedName) -> SqlResult<Table> {
        // The search path lacks a temporary schema that this statement has created.
        let is_own_temporary = name.name == table.name
            && name.schema.as_ref().is_none_or(|schema| schema == "pg_temp")
            && self.catalog.is_temporary_schema(table.schema);
        let parent = match is_own_temporary {
            true => table.oid,
            false => self.binder().table(name)?.oid,
        };
        if self
            .catalog
            .object(parent)
            .is_some_and(|object| object.is_materialized())
        {
            let what = format!("referenced relation \"{}\" is not a table", name.name);
            return Err(SqlError::wrong_object(what));
        }
        self.require_references(parent, None)?;
        // An open CREATE UNIQUE INDEX may be adding the referenced key.
        self.reach(parent, LockMode::RowExclusive);
        // A table that refers to itself may have keys that are not in the catalog yet.
        match parent == table.oid {
            true => Ok(table.clone()),
            false => self.current_table(parent),
        }
    }

    fn check_persistence(&self, child: &Table, parent: &Table) -> SqlResult<()> {
        let is_temporary = |table: &Table| self.catalog.is_temporary_schema(table.schema);
        let (kind, allowed, fits) = match (is_temporary(child), child.is_unlogged) {
            (true, _) => ("temporary", "temporary", parent.schema == child.schema),
            (_, true) => ("unlogged", "permanent or unlogged", !is_temporary(parent)),
            _ => (
                "permanent",
                "permanent",
                !is_temporary(parent) && !parent.is_unlogged,
            ),
        };
        if fits && parent.deletes_rows_on_commit && !child.deletes_rows_on_commit {
            let what = "unsupported ON COMMIT and foreign key combination";
            return Err(SqlError::no_feature(what).hint("Create both tables with ON COMMIT DELETE ROWS."));
        }
        if fits {
            return Ok(());
        }
        let what = format!("constraints on {kind} tables may reference only {allowed} tables");
        Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what))
    }

    /// Refuses a foreign key whose values cannot be looked up in the referenced index.
    pub(super) fn check_comparable(&self, child: &Table, parent: &Table, key: &ForeignKey) -> SqlResult<()> {
        let pairs = key.columns.iter().zip(&key.to_columns);
        let mut pairs = pairs.filter_map(|(from, to)| child.column(*from).zip(parent.column(*to)));
        let Some((from, to)) = pairs.find(|(from, to)| !self.can_reference(from.ty.oid, to.ty.oid)) else {
            return Ok(());
        };
        let binder = self.binder();
        let what = format!("foreign key constraint \"{}\" cannot be implemented", key.name);
        Err(SqlError::type_mismatch(what).detail(format!(
            "Key columns \"{}\" and \"{}\" are of incompatible types: {} and {}.",
            from.name,
            to.name,
            binder.type_name(from.ty.oid),
            binder.type_name(to.ty.oid)
        )))
    }

    fn can_reference(&self, from: Oid, to: Oid) -> bool {
        let class_of = |ty| OperatorClass::default_for(&self.catalog, "btree", ty);
        match class_of(to).filter(|class| {
            !matches!(
                class.input,
                Oid::ANYARRAY | Oid::ANYENUM | Oid::ANYRANGE | Oid::ANYMULTIRANGE | Oid::RECORD
            )
        }) {
            Some(class) => {
                class_of(from).is_some_and(|other| other.family == class.family)
                    || cast::context(from, class.input) == Some(CastContext::Implicit)
            }
            None => from == to,
        }
    }
}

fn column_ids(table: &Table, names: &[Ident]) -> SqlResult<Vec<u32>> {
    if names.len() > MAX_INDEX_COLUMNS {
        let what = format!("cannot have more than {MAX_INDEX_COLUMNS} keys in a foreign key");
        return Err(SqlError::new(state::TOO_MANY_COLUMNS, what));
    }
    let id = |name: &str| match find_column(table, name) {
        Some(column) => Ok(column.id),
        None if SYSTEM_COLUMNS.contains(&name) => Err(SqlError::no_feature(
            "system columns cannot be used in foreign keys",
        )),
        None => {
            let what = format!("column \"{name}\" referenced in foreign key constraint does not exist");
            Err(SqlError::new(state::UNDEFINED_COLUMN, what))
        }
    };
    names.iter().map(|name| id(&name.value)).collect()
}

/// The columns after ON DELETE SET NULL or SET DEFAULT.
fn assigned_columns(table: &Table, names: &[Ident], key: &[u32]) -> SqlResult<Vec<u32>> {
    let mut ids = Vec::new();
    for (id, name) in column_ids(table, names)?.into_iter().zip(names) {
        if !key.contains(&id) {
            let what = format!(
                "column \"{}\" referenced in ON DELETE SET action must be part of foreign key",
                name.value
            );
            return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
        }
        if !ids.contains(&id) {
            ids.push(id);
        }
    }
    Ok(ids)
}

/// The referenced columns, which must be unique at all times.
fn referenced_key(parent: &Table, names: &[Ident]) -> SqlResult<Vec<u32>> {
    let refuse = |code, what: &str| {
        Err(SqlError::new(
            code,
            format!("{what} for referenced table \"{}\"", parent.name),
        ))
    };
    if names.is_empty() {
        return match parent.primary_key().filter(|key| key.has_all_rows()) {
            None => refuse(state::UNDEFINED_OBJECT, "there is no primary key"),
            Some(key) if key.is_temporal => refuse(
                state::INVALID_FOREIGN_KEY,
                "cannot use a primary key with WITHOUT OVERLAPS",
            ),
            Some(key) if key.is_deferrable => refuse(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                "cannot use a deferrable primary key",
            ),
            Some(key) => Ok(key.column_ids()),
        };
    }
    let ids = column_ids(parent, names)?;
    if ids
        .iter()
        .any(|id| ids.iter().filter(|other| *other == id).count() > 1)
    {
        let what = "foreign key referenced-columns list must not contain duplicates";
        Err(SqlError::new(state::INVALID_FOREIGN_KEY, what))
    } else if parent.unique_over(&ids).is_some() {
        Ok(ids)
    } else if parent
        .indexes
        .iter()
        .any(|index| index.is_declared_unique() && index.is_deferrable && index.is_over(&ids))
    {
        refuse(
            state::OBJECT_NOT_IN_PREREQUISITE_STATE,
            "cannot use a deferrable unique constraint",
        )
    } else {
        refuse(
            state::INVALID_FOREIGN_KEY,
            "there is no unique constraint matching given keys",
        )
    }
}

/// Refuses actions that would assign to a generated column.
fn check_generated(table: &Table, key: &ForeignKey) -> SqlResult<()> {
    let mut columns = key.columns.iter().filter_map(|id| table.column(*id));
    let event = match (key.on_update, key.on_delete) {
        _ if columns.all(|column| column.generated.is_none()) => return Ok(()),
        (Action::Cascade | Action::SetNull | Action::SetDefault, _) => "UPDATE",
        (_, Action::SetNull | Action::SetDefault) => "DELETE",
        _ => return Ok(()),
    };
    let what = format!("invalid ON {event} action for foreign key constraint containing generated column");
    Err(SqlError::syntax(what))
}
