//! WHERE CURRENT OF: a join with the primary key of the cursor's row.

use meridian_sql_ir::catalog::Index;
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, JoinKind, Plan};
use meridian_sql_parser::ast;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::target::Target;
use crate::Binder;
use crate::expr::{oid_constant, text_constant};

impl Binder<'_> {
    /// That one of the target's rows at which a cursor stands. `ids`: the columns of its table.
    pub(super) fn current_of(
        &mut self,
        cursor: &ast::Ident,
        target: &Target,
        rows: Plan,
        ids: &[ColumnId],
    ) -> SqlResult<Plan> {
        let table = &target.table;
        if !target.views.is_empty() || table.stands_for_view() {
            return Err(SqlError::unsupported("WHERE CURRENT OF on a view").hint("Change its table."));
        }
        let name = self.cursor_name(cursor)?;
        let (mut values, mut columns, mut conditions) = (Vec::new(), Vec::new(), Vec::new());
        let key = table.primary().map(Index::column_ids).unwrap_or_default();
        for (part, id) in (0..).zip(key) {
            let found = table
                .position(id)
                .and_then(|position| Some((*ids.get(position)?, table.columns.get(position)?.ty)));
            let (stored, ty) = found.ok_or_else(|| SqlError::internal("a key lacks a column"))?;
            let part = Expr::constant(Datum::Int4(part), Oid::INT4);
            let args = vec![name.clone(), oid_constant(table.oid), part];
            values.push(self.internal_call("current of", args, ty)?);
            let column = self.new_column();
            columns.push(column);
            conditions.push(self.operator("=", Some(Expr::var(stored, ty)), Expr::var(column, ty))?);
        }
        Ok(Plan::Values(vec![values], columns).join(JoinKind::Inner, rows, Expr::all(conditions)))
    }

    /// In a routine, a variable of the type `refcursor` holds the name.
    fn cursor_name(&mut self, cursor: &ast::Ident) -> SqlResult<Expr> {
        let parts = std::slice::from_ref(&cursor.value);
        let is_variable = self.variables.is_some_and(|all| {
            all.find(parts)
                .is_some_and(|(slot, _)| all.shape(slot).ty.oid == Oid::REFCURSOR)
        });
        let variable = match is_variable {
            true => self.named_variable(parts, false, cursor.location)?,
            false => None,
        };
        Ok(variable.unwrap_or_else(|| text_constant(&cursor.value)))
    }
}
