//! The actions of ALTER TABLE that apply to indexes and sequences.

use meridian_sql_ir::catalog::{Index, Object, Sequence};
use meridian_sql_parser::ast::{ColumnAction, TableAction};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::hints::check_tablespace;
use super::parameters::{self, Subject};
use crate::Ddl;

impl Ddl<'_> {
    pub(super) fn alter_index(&mut self, oid: Oid, action: &TableAction) -> SqlResult<()> {
        let Some((table, index)) = self.catalog.index(oid) else {
            return Err(SqlError::internal("the index of a statement does not exist"));
        };
        let (names, subject) = (self.index_column_names(table, index), Subject::of(index));
        let (mut table, mut index) = (table.clone(), index.clone());
        match action {
            TableAction::SetParameters(given) => parameters::set(&mut index.options, subject, given)?,
            TableAction::ResetParameters(given) => parameters::reset(&mut index.options, given)?,
            TableAction::SetTablespace(name) => check_tablespace(Some(name))?,
            TableAction::SetStatisticsByNumber { number, target } => {
                let position = (1..).zip(&names).position(|(known, _)| known == *number);
                self.set_key_statistics(&mut index, position, &format!("number {number}"), *target)?;
            }
            TableAction::AlterColumn {
                name,
                action: ColumnAction::SetStatistics(target),
            } => {
                let position = names.iter().position(|known| *known == name.value);
                self.set_key_statistics(&mut index, position, &format!("\"{}\"", name.value), *target)?;
            }
            TableAction::Owner(role) => {
                if self.role_named(role)? != table.owner {
                    let what = format!("cannot change owner of index \"{}\"", index.name);
                    self.warn(SqlError::wrong_object(what).hint("Change the owner of its table."));
                }
            }
            TableAction::RenameColumn { .. } => {
                return Err(SqlError::unsupported("renaming a column of an index"));
            }
            TableAction::Unsupported(feature) => {
                return Err(SqlError::unsupported(format!("ALTER INDEX … {feature}")));
            }
            _ => return Err(wrong_kind(action, &index.name, "indexes")),
        }
        if let Some(slot) = table.indexes.iter_mut().find(|known| known.oid == oid) {
            *slot = index;
        }
        self.lock_part(table.oid, oid);
        self.put_table(table);
        Ok(())
    }

    fn set_key_statistics(
        &mut self,
        index: &mut Index,
        position: Option<usize>,
        column: &str,
        target: i32,
    ) -> SqlResult<()> {
        let target = self.statistics_target(target)?;
        let name = &index.name;
        let Some(position) = position else {
            let what = format!("column {column} of relation \"{name}\" does not exist");
            return Err(SqlError::new(state::UNDEFINED_COLUMN, what));
        };
        let Some(key) = index
            .columns
            .get_mut(position)
            .filter(|key| key.expression.is_some())
        else {
            let what =
                format!("cannot alter statistics on non-expression column {column} of index \"{name}\"");
            return Err(SqlError::no_feature(what).hint("Alter the column of the table instead."));
        };
        key.statistics_target = target;
        Ok(())
    }

    pub(super) fn alter_sequence_relation(&mut self, oid: Oid, action: &TableAction) -> SqlResult<()> {
        let Some(Object::Sequence(sequence)) = self.catalog.object(oid).map(|object| (**object).clone())
        else {
            return Err(SqlError::internal("the sequence of a statement does not exist"));
        };
        match action {
            TableAction::Owner(owner) => self.give_to(&Object::Sequence(sequence), owner),
            TableAction::SetLogged(_) if self.catalog.is_temporary_schema(sequence.schema) => {
                let what = format!(
                    "cannot change logged status of \"{}\" because it is temporary",
                    sequence.name
                );
                Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what))
            }
            TableAction::SetLogged(is_logged) => {
                self.put(Object::Sequence(Sequence {
                    is_unlogged: !is_logged,
                    ..sequence
                }));
                Ok(())
            }
            _ => Err(wrong_kind(action, &sequence.name, "sequences")),
        }
    }
}

fn wrong_kind(action: &TableAction, name: &str, kinds: &str) -> SqlError {
    let action = match action {
        TableAction::AddColumn { .. } => "ALTER action ADD COLUMN",
        TableAction::DropColumn { .. } => "ALTER action DROP COLUMN",
        TableAction::AddConstraint(_) => "ALTER action ADD CONSTRAINT",
        TableAction::DropConstraint { .. } => "ALTER action DROP CONSTRAINT",
        _ => "this ALTER action",
    };
    SqlError::wrong_object(format!("{action} cannot be performed on relation \"{name}\""))
        .detail(format!("This operation is not supported for {kinds}."))
}
