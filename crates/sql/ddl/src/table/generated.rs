//! Virtual generated columns, and SET EXPRESSION.
//!
//! The values of a virtual column are stored like those of any generated one. It has PostgreSQL's
//! restrictions all the same, so that a dump of its table loads there.

use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_ir::expr::Kind;
use meridian_sql_optimizer::optimize_expr;
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{SqlError, SqlResult};

use super::alter::Alteration;
use super::column_error;
use crate::Ddl;

const USE_STORED: &str = "Declare the column as STORED.";

impl Ddl<'_> {
    /// ALTER COLUMN … SET EXPRESSION. The table is rewritten with the new values.
    pub(super) fn set_expression(
        &self,
        table: &Table,
        alteration: &mut Alteration<'_>,
        column: &mut Column,
        written: &ast::Expr,
    ) -> SqlResult<()> {
        if column.generated.is_none() {
            let code = state::OBJECT_NOT_IN_PREREQUISITE_STATE;
            return Err(column_error(
                code,
                table,
                &column.name,
                "is not a generated column",
            ));
        }
        let text = self.stored_generated(written, table, column)?;
        let old = &alteration.old;
        let is_changed = |id: &u32| old.column(*id).is_none() || alteration.retyped.contains(id);
        if is_changed(&column.id) || self.columns_read(table, &text).iter().any(is_changed) {
            return Err(SqlError::unsupported(
                "SET EXPRESSION with a column that the statement adds or retypes",
            )
            .hint("Use two statements."));
        }
        let mut binder = self.binder();
        let value = binder.stored_expression(&text, old)?;
        let value = binder.coerce(value, column.ty, CastContext::Assignment)?;
        let value = optimize_expr(value, self.context, &self.env().catalog)?;
        alteration.values.insert(column.id, value);
        // So the checks, domains and foreign keys of the column are validated again.
        alteration.retyped.insert(column.id);
        column.generated = Some(text);
        Ok(())
    }

    /// Refuses what the statement has done with virtual columns that PostgreSQL does not allow.
    pub(crate) fn check_virtual_columns(&self) -> SqlResult<()> {
        for table in self.changed.iter().filter_map(|oid| self.catalog.table(*oid)) {
            for column in table.columns.iter().filter(|column| column.is_virtual) {
                if let Some(what) = self.misuse(table, column)? {
                    let what = format!("virtual generated column \"{}\" cannot {what}", column.name);
                    return Err(SqlError::no_feature(what).hint(USE_STORED));
                }
            }
        }
        Ok(())
    }

    fn misuse(&self, table: &Table, column: &Column) -> SqlResult<Option<&'static str>> {
        let is_indexed = table
            .indexes
            .iter()
            .any(|index| index.column_ids().contains(&column.id) || index.included.contains(&column.id))
            || self.is_in_index_expression(table, column.id);
        let mut calls_routine = false;
        let is_new = self.before.table(table.oid).and_then(|old| old.column(column.id)) != Some(column);
        if let Some(text) = column.generated.as_ref().filter(|_| is_new) {
            let value = self.definer().stored_expression(text, table)?;
            value.walk(&mut |part| calls_routine |= matches!(part.kind, Kind::Routine { .. }));
        }
        let all = [
            (is_indexed, "be in an index"),
            (
                table
                    .foreign_keys
                    .iter()
                    .any(|key| key.columns.contains(&column.id)),
                "be in a foreign key",
            ),
            (
                self.catalog.type_holder(column.declared().oid).is_some(),
                "have a user-defined type",
            ),
            (calls_routine, "use a user-defined function"),
        ];
        Ok(all.into_iter().find_map(|(is_so, what)| is_so.then_some(what)))
    }
}
