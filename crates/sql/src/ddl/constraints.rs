//! PRIMARY KEY, UNIQUE, CHECK and FOREIGN KEY.

use std::sync::Arc;

use sqlparser::ast::{
    self, ConstraintCharacteristics, DeferrableInitial, ReferentialAction, TableConstraint,
};

use super::{Ddl, shortened};
use meridian_sql_binder::{ident, object_name, table_scope};
use meridian_sql_ir::catalog::{Action, Check, ForeignKey, Index, IndexColumn, Table};
use meridian_sql_types::error::state;
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_types::{SqlError, SqlResult};

impl Ddl<'_> {
    /// Adds a constraint to the descriptor of a table. Existing rows are not checked here.
    pub(super) async fn add_constraint(
        &mut self,
        table: &mut Table,
        constraint: &TableConstraint,
    ) -> SqlResult<()> {
        match constraint {
            TableConstraint::PrimaryKey(primary) => {
                let mut index = self
                    .unique_index(table, primary.name.as_ref(), &primary.columns, "pkey")
                    .await?;
                for part in &index.columns {
                    if let Some(column) = table.columns.iter_mut().find(|column| column.id == part.column) {
                        column.not_null = true;
                    }
                }
                index.is_constraint = true;
                table.indexes.insert(0, index);
            }
            TableConstraint::Unique(unique) => {
                refuse_deferred(unique.characteristics.as_ref())?;
                let mut index = self
                    .unique_index(table, unique.name.as_ref(), &unique.columns, "key")
                    .await?;
                index.is_constraint = true;
                index.nulls_not_distinct = unique.nulls_distinct == ast::NullsDistinctOption::NotDistinct;
                table.indexes.push(index);
            }
            TableConstraint::Check(check) => {
                let columns = {
                    let mut binder = self.binder();
                    let scope = table_scope(table, &table.name);
                    let condition = binder.table_expression(&check.expr, &scope, "check constraints")?;
                    let condition = binder.condition(condition, "CHECK")?;
                    let mut places = condition.columns();
                    places.dedup();
                    let names = places
                        .into_iter()
                        .filter_map(|place| Some(table.columns.get(place)?.name.clone()));
                    names.collect::<Vec<_>>()
                };
                let name = match &check.name {
                    Some(name) => self.constraint_name(table, name)?,
                    // Named after its column, if it has one.
                    None if columns.len() == 1 => self.free_name(table, &columns, "check"),
                    None => self.free_name(table, &[], "check"),
                };
                table.checks.push(Check {
                    oid: self.oid().await?,
                    name,
                    condition: self.stored(&check.expr, table)?,
                    is_unchecked: false,
                });
            }
            TableConstraint::ForeignKey(foreign) => {
                let key = self.foreign_key(table, foreign).await?;
                table.foreign_keys.push(key);
            }
            other => return Err(SqlError::unsupported(format!("the constraint {other}"))),
        }
        Ok(())
    }

    fn constraint_name(&self, table: &Table, name: &ast::Ident) -> SqlResult<String> {
        let name = shortened(&ident(name));
        let is_taken = table.checks.iter().any(|check| check.name == name)
            || table.foreign_keys.iter().any(|key| key.name == name)
            || table
                .indexes
                .iter()
                .any(|index| index.is_constraint && index.name == name);
        if is_taken {
            let what = format!(
                "constraint \"{name}\" for relation \"{}\" already exists",
                table.name
            );
            return Err(SqlError::new(state::DUPLICATE_OBJECT, what));
        }
        Ok(name)
    }

    async fn unique_index(
        &mut self,
        table: &mut Table,
        name: Option<&ast::Ident>,
        columns: &[ast::IndexColumn],
        ending: &str,
    ) -> SqlResult<Index> {
        self.require_create(table.schema)?;
        let (mut parts, mut names) = (Vec::new(), Vec::new());
        for column in columns {
            let ast::Expr::Identifier(name) = &column.column.expr else {
                return Err(SqlError::new(state::SYNTAX_ERROR, "a constraint names columns"));
            };
            let name = ident(name);
            let place = table.named(&name).ok_or_else(|| {
                let what = format!("column \"{name}\" named in key does not exist");
                SqlError::new(state::UNDEFINED_COLUMN, what)
            })?;
            let id = table.columns.get(place).map_or(0, |column| column.id);
            if parts.iter().any(|part: &IndexColumn| part.column == id) {
                let what = format!("column \"{name}\" appears twice in unique constraint");
                return Err(SqlError::new(state::DUPLICATE_COLUMN, what));
            }
            self.check_indexable(table, place)?;
            parts.push(IndexColumn {
                column: id,
                expression: None,
                is_descending: false,
            });
            names.push(name);
        }
        let name = match name {
            Some(name) => {
                let name = self.constraint_name(table, name)?;
                self.exists(table.schema, &name, false)?;
                name
            }
            // A primary key is named after its table only.
            None if ending == "pkey" => self.free_name(table, &[], ending),
            None => self.free_name(table, &names, ending),
        };
        let id = table.next_index;
        table.next_index += 1;
        Ok(Index {
            oid: self.oid().await?,
            name,
            id,
            columns: parts,
            is_unique: true,
            is_constraint: false,
            nulls_not_distinct: false,
            predicate: None,
            is_primary: false,
            is_building: false,
            replaces: None,
            included: Vec::new(),
        })
    }

    /// Refuses columns whose values have no order.
    pub(super) fn check_indexable(&self, table: &Table, place: usize) -> SqlResult<()> {
        let Some(column) = table.columns.get(place) else {
            return Ok(());
        };
        if meridian_sql_types::encoding::key::is_indexable(column.ty.oid) {
            return Ok(());
        }
        let ty = self.binder().type_name(column.ty.oid);
        let what = format!("data type {ty} has no default operator class for access method \"btree\"");
        Err(SqlError::new(state::UNDEFINED_OBJECT, what)
            .hint("You must specify an operator class for the index or define a default operator class for the data type."))
    }

    /// The table that a foreign key of `table` names. The user needs the privilege REFERENCES.
    fn referenced(&self, table: &Table, name: &ast::ObjectName) -> SqlResult<Arc<Table>> {
        let (schema, bare) = object_name(name);
        // The search path lacks a temporary schema that this statement has created.
        let is_own_temporary = bare == table.name
            && schema.is_none_or(|schema| schema == "pg_temp")
            && self.catalog.is_temporary_schema(table.schema);
        let parent = match is_own_temporary {
            true => table.oid,
            false => self.binder().table(name)?.oid,
        };
        self.require(parent, Privilege::References)?;
        // A table that refers to itself may have columns that are new.
        let other = self.catalog.table(parent).filter(|other| other.oid != table.oid);
        Ok(Arc::new(other.unwrap_or(table).clone()))
    }

    async fn foreign_key(
        &mut self,
        table: &Table,
        foreign: &ast::ForeignKeyConstraint,
    ) -> SqlResult<ForeignKey> {
        let parent = self.referenced(table, &foreign.foreign_table)?;
        let ids = |table: &Table, names: &[ast::Ident]| {
            let id = |name: &ast::Ident| {
                let name = ident(name);
                let place = table.named(&name).ok_or_else(|| {
                    let what =
                        format!("column \"{name}\" referenced in foreign key constraint does not exist");
                    SqlError::new(state::UNDEFINED_COLUMN, what)
                })?;
                Ok(table.columns.get(place).map_or(0, |column| column.id))
            };
            names.iter().map(id).collect::<SqlResult<Vec<u32>>>()
        };
        if foreign.match_kind == Some(ast::ConstraintReferenceMatchKind::Partial) {
            return Err(SqlError::new(
                state::FEATURE_NOT_SUPPORTED,
                "MATCH PARTIAL not yet implemented",
            ));
        }
        let columns = ids(table, &foreign.columns)?;
        let to_columns = match foreign.referred_columns.is_empty() {
            false => ids(&parent, &foreign.referred_columns)?,
            true => match parent.primary_key() {
                Some(primary) => primary.columns.iter().map(|column| column.column).collect(),
                None => {
                    let what = format!("there is no primary key for referenced table \"{}\"", parent.name);
                    return Err(SqlError::new(state::UNDEFINED_OBJECT, what));
                }
            },
        };
        if columns.len() != to_columns.len() {
            let what = "number of referencing and referenced columns for foreign key disagree";
            return Err(SqlError::new(state::INVALID_FOREIGN_KEY, what));
        }
        if parent.unique_over(&to_columns).is_none() {
            let what = format!(
                "there is no unique constraint matching given keys for referenced table \"{}\"",
                parent.name
            );
            return Err(SqlError::new(state::INVALID_FOREIGN_KEY, what));
        }
        let name = match &foreign.name {
            Some(name) => self.constraint_name(table, name)?,
            None => {
                let names = foreign.columns.iter().map(ident).collect::<Vec<_>>();
                self.free_name(table, &names, "fkey")
            }
        };
        let action = |action: Option<ReferentialAction>| match action {
            None | Some(ReferentialAction::NoAction) => Action::NoAction,
            Some(ReferentialAction::Restrict) => Action::Restrict,
            Some(ReferentialAction::Cascade) => Action::Cascade,
            Some(ReferentialAction::SetNull) => Action::SetNull,
            Some(ReferentialAction::SetDefault) => Action::SetDefault,
        };
        let characteristics = foreign.characteristics.as_ref();
        let is_deferred =
            characteristics.is_some_and(|found| found.initially == Some(DeferrableInitial::Deferred));
        let key = ForeignKey {
            oid: self.oid().await?,
            name,
            columns,
            to: parent.oid,
            to_columns,
            is_match_full: foreign.match_kind == Some(ast::ConstraintReferenceMatchKind::Full),
            on_delete: action(foreign.on_delete),
            on_update: action(foreign.on_update),
            is_deferrable: is_deferred || characteristics.is_some_and(|found| found.deferrable == Some(true)),
            is_deferred,
            is_unchecked: false,
        };
        self.check_comparable(table, &parent, &key)?;
        Ok(key)
    }
}

pub(super) fn refuse_deferred(characteristics: Option<&ConstraintCharacteristics>) -> SqlResult<()> {
    let is_deferrable = characteristics.is_some_and(|found| {
        found.deferrable == Some(true) || found.initially == Some(DeferrableInitial::Deferred)
    });
    match is_deferrable {
        true => Err(SqlError::unsupported("a deferrable unique constraint")
            .hint("Statements check unique constraints at their end, which often makes this unnecessary.")),
        false => Ok(()),
    }
}
