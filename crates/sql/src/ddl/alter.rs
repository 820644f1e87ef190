//! ALTER TABLE.

use std::sync::Arc;

use futures::TryStreamExt;
use sqlparser::ast::{
    self, AlterColumnOperation, AlterTableOperation as Operation, DropBehavior, GeneratedAs, TableConstraint,
};

use super::validate::Place;
use super::{Ddl, shortened};
use meridian_sql_binder::{Clause, ident, table_scope};
use meridian_sql_ir::catalog::{Identity, Object, Table, View, keys};
use meridian_sql_types::error::state;
use meridian_sql_executor::{Writer, encode_value, entries, not_unique};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::TableScan;
use crate::system::views;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::types::order;
use meridian_sql_types::{Datum, SqlError, SqlResult};

impl Ddl<'_> {
    pub(super) async fn alter_table(&mut self, alter: &ast::AlterTable) -> SqlResult<&'static str> {
        let tag = "ALTER TABLE";
        if self.alter_view_as_table(alter)? {
            return Ok(tag);
        }
        let Some(table) = self.table_named(&alter.name, alter.if_exists)? else {
            return Ok(tag);
        };
        let oid = table.oid;
        for operation in &alter.operations {
            let Some(table) = self.catalog.table(oid).cloned() else {
                break;
            };
            self.alter(table, operation).await?;
        }
        Ok(tag)
    }

    pub(super) async fn alter(&mut self, mut table: Table, operation: &Operation) -> SqlResult<()> {
        match operation {
            Operation::AddColumn {
                if_not_exists,
                column_def,
                ..
            } => return self.add_column(table, column_def, *if_not_exists).await,
            Operation::DropColumn {
                column_names,
                if_exists,
                drop_behavior,
                ..
            } => {
                let cascade = matches!(drop_behavior, Some(DropBehavior::Cascade));
                for name in column_names {
                    self.drop_column(&mut table, &ident(name), *if_exists, cascade)
                        .await?;
                }
            }
            Operation::RenameColumn {
                old_column_name,
                new_column_name,
            } => {
                let place = self.binder().place(&table, &ident(old_column_name))?;
                let new = shortened(&ident(new_column_name));
                if table.named(&new).is_some() {
                    let what = format!("column \"{new}\" of relation \"{}\" already exists", table.name);
                    return Err(SqlError::new(state::DUPLICATE_COLUMN, what));
                }
                if let Some(column) = table.columns.get_mut(place) {
                    column.name = new;
                }
            }
            Operation::AddConstraint {
                constraint,
                not_valid,
            } => {
                return self.add_table_constraint(table, constraint, *not_valid).await;
            }
            Operation::ValidateConstraint { name } => {
                self.validate(&mut table, &ident(name)).await?;
            }
            Operation::DropConstraint {
                if_exists,
                name,
                drop_behavior,
            } => {
                let cascade = matches!(drop_behavior, Some(DropBehavior::Cascade));
                return self
                    .drop_constraint(table, &ident(name), *if_exists, cascade)
                    .await;
            }
            Operation::RenameConstraint { old_name, new_name } => {
                let (old, new) = (ident(old_name), shortened(&ident(new_name)));
                if table.indexes.iter().any(|index| index.name == old) {
                    self.exists(table.schema, &new, false)?;
                }
                let indexes = table.indexes.iter_mut().map(|index| &mut index.name);
                let checks = table.checks.iter_mut().map(|check| &mut check.name);
                let keys = table.foreign_keys.iter_mut().map(|key| &mut key.name);
                match indexes.chain(checks).chain(keys).find(|name| **name == old) {
                    Some(name) => *name = new,
                    None => return Err(no_constraint(&old, &table)),
                }
            }
            Operation::AlterColumn { column_name, op } => {
                let place = self.binder().place(&table, &ident(column_name))?;
                return self.alter_column(table, place, op).await;
            }
            Operation::OwnerTo { new_owner } => return self.give_to(&Object::Table(table), new_owner),
            Operation::DisableTrigger { name } => self.switch_triggers(&mut table, name, false)?,
            Operation::EnableTrigger { name } => self.switch_triggers(&mut table, name, true)?,
            Operation::SetLogged | Operation::SetUnlogged | Operation::ReplicaIdentity { .. } => {}
            Operation::SetOptionsParens { options } => super::view_options::refuse_for_table(options)?,
            Operation::ResetOptions { .. } => {}
            other => return Err(SqlError::unsupported(format!("ALTER TABLE … {other}"))),
        }
        self.put(Object::Table(table));
        Ok(())
    }

    async fn add_column(
        &mut self,
        mut table: Table,
        definition: &ast::ColumnDef,
        if_not_exists: bool,
    ) -> SqlResult<()> {
        let name = ident(&definition.name);
        if table.named(&name).is_some() {
            let what = format!("column \"{name}\" of relation \"{}\" already exists", table.name);
            if !if_not_exists {
                return Err(SqlError::new(state::DUPLICATE_COLUMN, what));
            }
            self.notice(SqlError::new(
                state::DUPLICATE_COLUMN,
                format!("{what}, skipping"),
            ));
            return Ok(());
        }
        let old = table.clone();
        let (mut column, constraints) = self.column(&mut table, definition).await?;
        // The value for existing rows: a constant is remembered, others are written to each row.
        let (value, is_constant) = {
            let mut binder = self.binder();
            let mut clause = Clause::plain("DEFAULT expressions");
            let value = binder.default(&table, &column, &mut clause)?;
            (value, clause.is_empty())
        };
        let mut is_volatile = !is_constant || column.generated.is_some();
        value
            .walk(&mut |part| is_volatile |= matches!(part.kind, Kind::Call { name, .. } if is_random(name)));
        if !is_volatile {
            let value = value.eval(&[], &self.env())?;
            if column.not_null && value.is_null() && self.has_rows(&old).await? {
                let what = format!(
                    "column \"{}\" of relation \"{}\" contains null values",
                    column.name, table.name
                );
                return Err(SqlError::new(state::NOT_NULL_VIOLATION, what));
            }
            if !value.is_null() {
                column.missing = Some(encode_value(&value));
            }
        }
        table.columns.push(column);
        if is_volatile {
            self.put(Object::Table(table.clone()));
            let place = table.columns.len() - 1;
            let table = self.rewrite(&old, table, Change::Fill(place)).await?;
            self.put(Object::Table(table));
        } else {
            self.put(Object::Table(table));
        }
        for constraint in &constraints {
            let Some(table) = self.catalog.table(old.oid).cloned() else {
                break;
            };
            self.add_table_constraint(table, constraint, false).await?;
        }
        Ok(())
    }

    /// Writes a table anew with all of its indexes. Unlike entries of a table that others see, any
    /// number of rows is possible.
    pub(super) async fn write_anew(&mut self, old: &Table, new: Table) -> SqlResult<Table> {
        self.put(Object::Table(new.clone()));
        self.rewrite(old, new, Change::Key).await
    }

    async fn has_rows(&self, table: &Table) -> SqlResult<bool> {
        let scan = TableScan::all(Arc::new(table.clone()));
        let mut rows = self.run.scan(&scan, self.env(), true);
        Ok(rows.try_next().await?.is_some_and(|batch| !batch.is_empty()))
    }

    pub(super) async fn drop_column(
        &mut self,
        table: &mut Table,
        name: &str,
        if_exists: bool,
        cascade: bool,
    ) -> SqlResult<()> {
        let Some(place) = table.named(name) else {
            let what = format!("column \"{name}\" of relation \"{}\" does not exist", table.name);
            if !if_exists {
                return Err(SqlError::new(state::UNDEFINED_COLUMN, what));
            }
            self.notice(SqlError::new(
                state::UNDEFINED_COLUMN,
                format!("{what}, skipping"),
            ));
            return Ok(());
        };
        let id = table.columns.get(place).map_or(0, |column| column.id);
        let views = self.catalog.objects().filter_map(|object| match &**object {
            Object::View(view) if view.uses.contains(&table.oid) && self.reads_column(view, table, id) => {
                Some(object.clone())
            }
            _ => None,
        });
        for view in views.collect::<Vec<_>>() {
            if !cascade {
                let what = format!(
                    "cannot drop column {name} of table {} because other objects depend on it",
                    table.name
                );
                return Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
                    .detail(format!("view {} depends on table {}", view.name(), table.name))
                    .hint("Use DROP ... CASCADE to drop the dependent objects too."));
            }
            self.drop_object(&view, true).await?;
        }
        self.drop_generated_from(table, name, cascade).await?;
        let place = table.position(id).unwrap_or(place);
        let reading = self.indexes_reading(table, place)?;
        let uses = |index: &meridian_sql_ir::catalog::Index| {
            index.columns.iter().any(|column| column.column == id)
                || index.included.contains(&id)
                || reading.contains(&index.oid)
        };
        if table.primary().is_some_and(uses) {
            if table.columns.len() == 1 {
                return Err(SqlError::unsupported("a table without columns"));
            }
            // The rows need another key.
            let primary = table
                .primary()
                .map(|index| index.name.clone())
                .unwrap_or_default();
            self.drop_constraint(table.clone(), &primary, false, cascade)
                .await?;
            if let Some(found) = self.catalog.table(table.oid) {
                *table = found.clone();
            }
        }
        let dropped: Vec<u32> = table
            .indexes
            .iter()
            .filter(|index| uses(index))
            .map(|index| index.id)
            .collect();
        for index in dropped {
            self.delete_index(table, index).await?;
        }
        table.indexes.retain(|index| !uses(index));
        table.foreign_keys.retain(|key| !key.columns.contains(&id));
        self.drop_dependent_keys(table, &format!("column {name} of table {}", table.name), cascade)?;
        let scope = table_scope(table, &table.name);
        let mut kept = Vec::new();
        for check in std::mem::take(&mut table.checks) {
            let parsed = crate::syntax::expression(&check.condition)?;
            let bound = self
                .binder()
                .table_expression(&parsed, &scope, "check constraints")?;
            if !bound.columns().contains(&place) {
                kept.push(check);
            }
        }
        table.checks = kept;
        let owned = self.catalog.objects().find_map(|object| match &**object {
            Object::Sequence(sequence) if sequence.owned_by == Some((table.oid, id)) => Some(sequence.oid),
            _ => None,
        });
        if let Some(sequence) = owned {
            self.remove(sequence);
        }
        table.columns.retain(|column| column.id != id);
        Ok(())
    }

    /// Whether a view does not work without a column.
    fn reads_column(&self, view: &View, table: &Table, id: u32) -> bool {
        let mut without = table.clone();
        without.columns.retain(|column| column.id != id);
        let mut catalog = self.catalog.clone();
        catalog.insert(Object::Table(without));
        !views::works(&catalog, self.context, view)
    }

    async fn add_table_constraint(
        &mut self,
        mut table: Table,
        constraint: &TableConstraint,
        not_valid: bool,
    ) -> SqlResult<()> {
        if let TableConstraint::PrimaryKeyUsingIndex(using) | TableConstraint::UniqueUsingIndex(using) =
            constraint
        {
            let is_primary = matches!(constraint, TableConstraint::PrimaryKeyUsingIndex(_));
            self.adopt_index(&mut table, using, is_primary).await?;
            self.put(Object::Table(table));
            return Ok(());
        }
        let old = table.clone();
        if let TableConstraint::PrimaryKey(_) = constraint {
            if old.primary_key().is_some() {
                let what = format!(
                    "multiple primary keys for table \"{}\" are not allowed",
                    table.name
                );
                return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
            }
            table.indexes.remove(0);
            table.columns.retain(|column| !column.is_hidden);
            self.add_constraint(&mut table, constraint).await?;
            self.put(Object::Table(table.clone()));
            let table = self.rewrite(&old, table, Change::Key).await?;
            self.put(Object::Table(table));
            return Ok(());
        }
        self.add_constraint(&mut table, constraint).await?;
        if let TableConstraint::Unique(_) = constraint {
            let first = table.indexes.len() - 1;
            table = self.fill_indexes(&old, table, first).await?;
        }
        let place = match constraint {
            TableConstraint::Check(_) => table.checks.len().checked_sub(1).map(Place::Check),
            TableConstraint::ForeignKey(_) => table.foreign_keys.len().checked_sub(1).map(Place::ForeignKey),
            _ => None,
        };
        if let Some(place) = place {
            place.set_unchecked(&mut table, not_valid);
        }
        self.put(Object::Table(table.clone()));
        match place {
            // Writers do not know the constraint yet, so none may come in between.
            Some(place) if !not_valid => self.check_rows(&table, place, true).await,
            _ => Ok(()),
        }
    }

    async fn drop_constraint(
        &mut self,
        mut table: Table,
        name: &str,
        if_exists: bool,
        cascade: bool,
    ) -> SqlResult<()> {
        let before = table.checks.len() + table.foreign_keys.len();
        table.checks.retain(|check| check.name != name);
        table.foreign_keys.retain(|key| key.name != name);
        if table.checks.len() + table.foreign_keys.len() < before {
            self.put(Object::Table(table));
            return Ok(());
        }
        let Some(place) = table
            .indexes
            .iter()
            .position(|index| index.is_constraint && index.name == name)
        else {
            let error = no_constraint(name, &table);
            if !if_exists {
                return Err(error);
            }
            self.notice(SqlError::new(error.code, format!("{}, skipping", error.message)));
            return Ok(());
        };
        let columns: Vec<u32> = table
            .indexes
            .get(place)
            .into_iter()
            .flat_map(|index| &index.columns)
            .map(|column| column.column)
            .collect();
        let referring: Vec<(Table, String)> = self
            .catalog
            .references_to(table.oid)
            .filter(|(_, key)| key.to_columns.iter().all(|column| columns.contains(column)))
            .map(|(table, key)| (table.clone(), key.name.clone()))
            .collect();
        for (mut other, key) in referring {
            if !cascade {
                let what = format!(
                    "cannot drop constraint {name} on table {} because other objects depend on it",
                    table.name
                );
                return Err(SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
                    .detail(format!(
                        "constraint {key} on table {} depends on index {name}",
                        other.name
                    ))
                    .hint("Use DROP ... CASCADE to drop the dependent objects too."));
            }
            other.foreign_keys.retain(|found| found.name != key);
            if other.oid == table.oid {
                table.foreign_keys.retain(|found| found.name != key);
            } else {
                self.put(Object::Table(other));
            }
        }
        if place > 0 {
            let index = table.indexes.remove(place);
            self.delete_index(&table, index.id).await?;
            self.put(Object::Table(table));
            return Ok(());
        }
        let old = table.clone();
        table.indexes.remove(0);
        self.add_hidden_key(&mut table).await?;
        self.put(Object::Table(table.clone()));
        let table = self.rewrite(&old, table, Change::Key).await?;
        self.put(Object::Table(table));
        Ok(())
    }

    async fn alter_column(
        &mut self,
        mut table: Table,
        place: usize,
        operation: &AlterColumnOperation,
    ) -> SqlResult<()> {
        let old = table.clone();
        let Some(column) = table.columns.get_mut(place) else {
            return Ok(());
        };
        match operation {
            AlterColumnOperation::SetNotNull => {
                column.not_null = true;
                self.check_not_null(&old, place).await?;
            }
            AlterColumnOperation::DropNotNull => {
                let id = column.id;
                column.not_null = false;
                let name = column.name.clone();
                let key = table.primary_key().map(|index| index.columns.as_slice());
                if key.unwrap_or_default().iter().any(|part| part.column == id) {
                    let what = format!("column \"{name}\" is in a primary key");
                    return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
                }
            }
            AlterColumnOperation::SetDefault { .. } | AlterColumnOperation::DropDefault
                if column.identity.is_some() =>
            {
                let what = format!(
                    "column \"{}\" of relation \"{}\" is an identity column",
                    column.name, old.name
                );
                return Err(SqlError::new(state::SYNTAX_ERROR, what)
                    .hint("Use ALTER TABLE ... ALTER COLUMN ... DROP IDENTITY first."));
            }
            AlterColumnOperation::SetDefault { value } => {
                let column = column.clone();
                self.check_default(value, &column)?;
                let value = self.stored_default(value, column.ty)?;
                if let Some(column) = table.columns.get_mut(place) {
                    column.default = Some(value);
                }
            }
            AlterColumnOperation::DropDefault => column.default = None,
            AlterColumnOperation::AddGenerated {
                generated_as,
                sequence_options,
            } => {
                let mut changed = column.clone();
                self.add_sequence(
                    &table,
                    &mut changed,
                    sequence_options.as_deref().unwrap_or_default(),
                )
                .await?;
                changed.identity = Some(match generated_as {
                    Some(GeneratedAs::ByDefault) => Identity::ByDefault,
                    _ => Identity::Always,
                });
                if let Some(column) = table.columns.get_mut(place) {
                    *column = changed;
                }
            }
            AlterColumnOperation::SetDataType { data_type, using, .. } => {
                let ty = self.column_type(data_type)?;
                let name = column.name.clone();
                column.ty = ty;
                let value = {
                    let mut binder = self.binder();
                    let scope = table_scope(&old, &old.name);
                    let (value, context) = match using {
                        Some(using) => (
                            binder.table_expression(using, &scope, "transform expression")?,
                            CastContext::Assignment,
                        ),
                        None => {
                            let old = old.columns.get(place).map_or(ty, |column| column.ty);
                            (Expr::column(place, old), CastContext::Assignment)
                        }
                    };
                    binder
                        .coerce(value, ty, context)
                        .map_err(|error| match error.code {
                            state::CANNOT_COERCE => {
                                let shown = binder.type_name(ty.oid);
                                let what =
                                    format!("column \"{name}\" cannot be cast automatically to type {shown}");
                                SqlError::new(state::DATATYPE_MISMATCH, what).hint(format!(
                                    "You might need to specify \"USING {name}::{data_type}\"."
                                ))
                            }
                            _ => error,
                        })?
                };
                if let Some(text) = table.columns.get(place).and_then(|column| column.default.clone()) {
                    let parsed = crate::syntax::expression(&text)?;
                    if let Some(column) = table.columns.get(place) {
                        self.check_default(&parsed, column)?;
                    }
                }
                self.put(Object::Table(table.clone()));
                let table = self.rewrite(&old, table, Change::Value(place, value)).await?;
                self.put(Object::Table(table));
                return Ok(());
            }
            AlterColumnOperation::GenericOptions { .. } => return Err(SqlError::unsupported(operation)),
        }
        self.put(Object::Table(table));
        Ok(())
    }

    /// Writes all rows of a table anew, in a place of their own, and returns its new descriptor.
    async fn rewrite(&mut self, old: &Table, mut new: Table, change: Change) -> SqlResult<Table> {
        new.storage = match self.run.txn.write_ahead().await? {
            Some(number) => number,
            None => self.oid().await?.0,
        };
        for column in &mut new.columns {
            column.missing = None;
        }
        new.set_built();
        let rules = Arc::new(self.binder().rules(&new)?);
        let env = self.env();
        let places: Vec<Option<usize>> = new
            .columns
            .iter()
            .map(|column| old.columns.iter().position(|other| other.id == column.id))
            .collect();
        let fill = match &change {
            Change::Fill(place) => {
                let mut binder = self.binder();
                let mut clause = Clause::plain("DEFAULT expressions");
                let column = new.columns.get(*place).cloned();
                match column {
                    Some(column) => {
                        let mut value = [binder.default(&new, &column, &mut clause)?];
                        let plan = clause.apply(meridian_sql_ir::plan::Plan::one_row(), &mut 0, &mut value);
                        Some(meridian_sql_ir::plan::Plan::Project(Box::new(plan), value.to_vec()))
                    }
                    None => None,
                }
            }
            _ => None,
        };
        let shared = Arc::new(new.clone());
        let writer = Writer::new(self.run, env.clone(), shared, rules.clone()).await?;
        let scan = TableScan::all(Arc::new(old.clone()));
        let mut seen = std::collections::HashSet::new();
        let mut has_new_values = false;
        let mut rows = self.run.scan(&scan, env.clone(), true);
        while let Some(batch) = rows.try_next().await? {
            for row in batch {
                let value = |place: &Option<usize>| {
                    place
                        .and_then(|place| row.get(place).cloned())
                        .unwrap_or_default()
                };
                let mut changed: Vec<Datum> = places.iter().map(value).collect();
                match &change {
                    Change::Key => {}
                    Change::Value(place, value) => {
                        let value = value.eval(&row, &env)?;
                        if let Some(slot) = changed.get_mut(*place) {
                            has_new_values |= order::compare(slot, &value).is_ne();
                            *slot = value;
                        }
                    }
                    Change::Fill(place) => {
                        if let Some(plan) = &fill {
                            let value = self
                                .run
                                .all_rows(plan, env.clone(), &mut self.run.memory.hold())
                                .await?
                                .pop()
                                .and_then(|mut row| row.pop());
                            if let Some(slot) = changed.get_mut(*place) {
                                *slot = value.unwrap_or_default();
                            }
                        }
                    }
                }
                writer.complete(&mut changed)?;
                for entry in entries(&new, &rules, &changed, &env)? {
                    if entry.is_unique && !seen.insert(entry.key.clone()) {
                        return Err(not_unique(&new, &rules, entry.index, &changed, &env));
                    }
                    self.run.txn.put(entry.key, entry.value).await?;
                }
            }
        }
        drop(rows);
        if let Change::Value(place, _) = change
            && let Some(column) = new.columns.get(place)
        {
            *self.retyped.entry((new.oid, column.id)).or_default() |= has_new_values;
        }
        self.discard(old.storage).await?;
        // Nobody knows the new place yet, but the key must exist for those who will check it.
        self.run
            .txn
            .put(keys::table_version(new.storage), bytes::Bytes::new())
            .await?;
        Ok(new)
    }
}

/// What differs in rewritten rows.
enum Change {
    /// Their key.
    Key,
    /// The value of a column, computed from the old row.
    Value(usize, Expr),
    /// A new column has its default.
    Fill(usize),
}

fn is_random(name: &str) -> bool {
    matches!(
        name,
        "random"
            | "gen_random_uuid"
            | "gen_random_bytes"
            | "clock_timestamp"
            | "timeofday"
            | "uuid_generate_v1"
            | "uuid_generate_v1mc"
            | "uuid_generate_v4"
    )
}

pub(super) fn no_constraint(name: &str, table: &Table) -> SqlError {
    let what = format!(
        "constraint \"{name}\" of relation \"{}\" does not exist",
        table.name
    );
    SqlError::new(state::UNDEFINED_OBJECT, what)
}
