//! ADD, ALTER and RENAME COLUMN.

use meridian_sql_executor::{Acting, encode_value};
use meridian_sql_functions::Volatility;
use meridian_sql_ir::catalog::{Column, Index, Table};
use meridian_sql_optimizer::optimize_expr;
use meridian_sql_parser::ast::{ColumnAction, ColumnDefinition};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::alter::Alteration;
use super::columns::refuse_system_name;
use super::constraints::Constraints;
use super::parameters::{self, Subject};
use super::{column_error, replace_column, target_column};
use crate::Ddl;

impl Ddl<'_> {
    pub(super) async fn add_column<'t>(
        &mut self,
        table: &mut Table,
        alteration: &mut Alteration<'t>,
        definition: &'t ColumnDefinition,
        if_not_exists: bool,
    ) -> SqlResult<()> {
        let name = &definition.name.value;
        if table.named(name).is_some() {
            let error = column_error(state::DUPLICATE_COLUMN, table, name, "already exists");
            return self.skip_duplicate(error, if_not_exists);
        }
        let mut constraints = Constraints::default();
        let unbound = self.define_column(table, definition, &mut constraints).await?;
        alteration.constraints.push(constraints);
        self.store_expressions(table, unbound)?;
        self.put_table(table.clone());
        let mut column = target_column(table, name, "add")?.clone();
        let default = self.binder().default(table, &column)?;
        let differs_by_row = column.generated.is_some() || default.volatility() == Volatility::Volatile;
        let env = self.env();
        let default = optimize_expr(default, self.context, &env.catalog)?;
        if differs_by_row {
            alteration.values.insert(column.id, default);
        } else {
            // One value for all existing rows needs no rewrite.
            let value = self.run.eval_stored(&default, &[], &Acting::caller(env)).await?;
            column.missing = (!value.is_null()).then(|| encode_value(&value));
            replace_column(table, column);
        }
        Ok(())
    }

    pub(super) async fn alter_column(
        &mut self,
        mut table: Table,
        alteration: &mut Alteration<'_>,
        name: &str,
        action: &ColumnAction,
    ) -> SqlResult<()> {
        let mut column = target_column(&table, name, "alter")?.clone();
        match action {
            ColumnAction::SetType {
                type_name,
                collation,
                using,
            } => {
                self.retype(
                    alteration,
                    &mut column,
                    type_name,
                    collation.as_ref(),
                    using.as_ref(),
                )
                .await?;
            }
            ColumnAction::SetDefault(value) => {
                require_plain(&table, &column)?;
                column.default = self.stored_default(value, &column)?;
            }
            ColumnAction::DropDefault => {
                require_plain(&table, &column)?;
                column.default = None;
            }
            ColumnAction::SetNotNull => column.not_null = true,
            ColumnAction::DropNotNull => {
                require_optional(&table, &column)?;
                (column.not_null, column.not_null_constraint) = (false, None);
            }
            ColumnAction::SetExpression(value) => {
                self.set_expression(&table, alteration, &mut column, value)?
            }
            ColumnAction::DropExpression { .. } if column.is_virtual => {
                let what = "ALTER TABLE / DROP EXPRESSION is not supported for virtual generated columns";
                return Err(SqlError::no_feature(what));
            }
            ColumnAction::DropExpression { if_exists } => {
                if column.generated.take().is_none() {
                    let what = "is not a stored generated column";
                    let error = column_error(state::OBJECT_NOT_IN_PREREQUISITE_STATE, &table, name, what);
                    return self.fail_unless(*if_exists, error);
                }
            }
            ColumnAction::AddIdentity(identity) => self.add_identity(&table, &mut column, identity).await?,
            ColumnAction::AlterIdentity { always, options } => {
                self.alter_identity(&table, &mut column, *always, options).await?
            }
            ColumnAction::DropIdentity { if_exists } => {
                return self.drop_identity(table, column, *if_exists).await;
            }
            ColumnAction::SetStatistics(target) => {
                column.statistics_target = self.statistics_target(*target)?
            }
            ColumnAction::SetParameters(given) => {
                parameters::set(&mut column.options, Subject::Column, given)?
            }
            ColumnAction::ResetParameters(given) => parameters::reset(&mut column.options, given)?,
            ColumnAction::SetStorage(mode) => column.storage = self.storage_mode(column.ty.oid, mode)?,
            ColumnAction::SetCompression(method) => {
                column.compression = self.compression_method(column.ty.oid, method)?
            }
        }
        replace_column(&mut table, column);
        self.put_table(table);
        Ok(())
    }
}

pub(super) fn rename_column(table: &mut Table, from: &str, to: &str) -> SqlResult<()> {
    let column = target_column(table, from, "rename")?.clone();
    refuse_system_name(to)?;
    if table.named(to).is_some() {
        return Err(column_error(state::DUPLICATE_COLUMN, table, to, "already exists"));
    }
    replace_column(
        table,
        Column {
            name: to.to_owned(),
            ..column
        },
    );
    Ok(())
}

/// Refuses a column that cannot have an ordinary default.
fn require_plain(table: &Table, column: &Column) -> SqlResult<()> {
    let (what, property) = match (column.identity, &column.generated) {
        (Some(_), _) => ("is an identity column", "IDENTITY"),
        (_, Some(_)) => ("is a generated column", "EXPRESSION"),
        (None, None) => return Ok(()),
    };
    Err(
        column_error(state::SYNTAX_ERROR, table, &column.name, what).hint(format!(
            "Use ALTER TABLE ... ALTER COLUMN ... DROP {property} first."
        )),
    )
}

/// Refuses a column that must stay NOT NULL.
pub(super) fn require_optional(table: &Table, column: &Column) -> SqlResult<()> {
    if column.identity.is_some() {
        return require_plain(table, column);
    }
    let has_it = |index: &Index| index.column_ids().contains(&column.id);
    let key = if table.primary_key().is_some_and(has_it) {
        "a primary key"
    } else if table
        .indexes
        .iter()
        .any(|index| index.is_replica_identity && has_it(index))
    {
        "index used as replica identity"
    } else {
        return Ok(());
    };
    Err(SqlError::new(
        state::INVALID_TABLE_DEFINITION,
        format!("column \"{}\" is in {key}", column.name),
    ))
}
