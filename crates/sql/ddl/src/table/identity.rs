//! Identity and serial columns, and their sequences.

use meridian_sql_ir::catalog::{Column, Identity, Object, Sequence, Table};
use meridian_sql_parser::ast::{self, SequenceOption};
use meridian_sql_pg_catalog::expressions::dependencies;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::{column_error, names, replace_column};
use crate::Ddl;
use crate::drop::Target;

impl Ddl<'_> {
    /// Gives a column a sequence of its own as its default.
    pub(super) async fn add_sequence(
        &mut self,
        table: &Table,
        column: &mut Column,
        options: &[SequenceOption],
    ) -> SqlResult<()> {
        self.require_create(table.schema)?;
        let mut name = names::generate(&table.name, &column.name, "seq", &|name| {
            self.has_relation(table, name)
        });
        let (mut is_unlogged, mut ordinary) = (table.is_unlogged, Vec::new());
        for option in options {
            match option {
                SequenceOption::SequenceName(given) => {
                    if let Some(schema) = &given.schema
                        && self.catalog.schema_for(schema, self.context)? != table.schema
                    {
                        let what = "sequence must be in same schema as table it is linked to";
                        return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
                    }
                    self.require_unused_name(table, &given.name)?;
                    name.clone_from(&given.name);
                }
                SequenceOption::Logged(_) if self.catalog.is_temporary_schema(table.schema) => {
                    let what = "cannot set logged status of a temporary sequence";
                    return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
                }
                SequenceOption::Logged(is_logged) => is_unlogged = !is_logged,
                SequenceOption::As(_) => {
                    return Err(SqlError::syntax("conflicting or redundant options"));
                }
                other => ordinary.push(other.clone()),
            }
        }
        let mut sequence = self.sequence(table.schema, name, column.ty, &ordinary).await?;
        sequence.owner.clone_from(&table.owner);
        sequence.owned_by = Some((table.oid, column.id));
        sequence.is_unlogged = is_unlogged;
        column.default = Some(format!("nextval('{}'::regclass)", sequence.oid));
        self.put(Object::Sequence(sequence));
        Ok(())
    }

    pub(super) async fn add_identity(
        &mut self,
        table: &Table,
        column: &mut Column,
        identity: &ast::Identity,
    ) -> SqlResult<()> {
        let ast::Identity { always, options } = identity;
        require_integer(column.declared().oid)?;
        let obstacles = [
            (
                !column.not_null,
                "must be declared NOT NULL before identity can be added",
            ),
            (column.identity.is_some(), "is already an identity column"),
            (
                column.default.is_some() || column.generated.is_some(),
                "already has a default value",
            ),
        ];
        if let Some((_, what)) = obstacles.into_iter().find(|(applies, _)| *applies) {
            return Err(column_error(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                table,
                &column.name,
                what,
            ));
        }
        column.identity = Some(kind(*always));
        self.add_sequence(table, column, options).await
    }

    pub(super) async fn alter_identity(
        &mut self,
        table: &Table,
        column: &mut Column,
        always: Option<bool>,
        options: &[SequenceOption],
    ) -> SqlResult<()> {
        let sequence = self.identity_sequence(table, column)?;
        column.identity = always.map(kind).or(column.identity);
        if !options.is_empty() {
            self.change_sequence(sequence, options).await?;
        }
        Ok(())
    }

    pub(super) async fn drop_identity(
        &mut self,
        mut table: Table,
        mut column: Column,
        if_exists: bool,
    ) -> SqlResult<()> {
        let sequence = self.identity_sequence(&table, &column);
        // A stored identity column may have lost its sequence to DROP … CASCADE.
        if let (Err(error), None) = (&sequence, column.identity) {
            return self.fail_unless(if_exists, error.clone());
        }
        (column.identity, column.default) = (None, None);
        replace_column(&mut table, column);
        self.put_table(table);
        let target = sequence.ok().map(|sequence| Target::Object(sequence.oid));
        self.drop_all(target.as_slice(), false).await
    }

    /// The sequence of an identity column. OWNED BY may have tied others to the column, too.
    pub(super) fn identity_sequence(&self, table: &Table, column: &Column) -> SqlResult<Sequence> {
        let default = column.identity.and(column.default.as_ref());
        let used = default.map(|text| dependencies(&self.catalog, self.context, None, text, Some(column.ty)));
        let found = used
            .into_iter()
            .flat_map(|used| used.parts)
            .find_map(|(oid, _)| self.catalog.sequence(oid).cloned());
        found.ok_or_else(|| {
            column_error(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                table,
                &column.name,
                "is not an identity column",
            )
        })
    }
}

fn kind(always: bool) -> Identity {
    if always {
        Identity::Always
    } else {
        Identity::ByDefault
    }
}

pub(super) fn require_integer(ty: Oid) -> SqlResult<()> {
    match ty {
        Oid::INT2 | Oid::INT4 | Oid::INT8 => Ok(()),
        _ => Err(SqlError::invalid_value(
            "identity column type must be smallint, integer, or bigint",
        )),
    }
}
