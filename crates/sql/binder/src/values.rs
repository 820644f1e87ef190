//! VALUES as a query.

use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::Plan;
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{SqlError, SqlResult};

use crate::query::Ordered;
use crate::scope::{Range, ScopeColumn};
use crate::select_list::Item;
use crate::{Binder, Clause};

impl Binder<'_> {
    pub(crate) fn values(
        &mut self,
        written: &[Vec<ast::Expr>],
        order_by: &[ast::OrderBy],
    ) -> SqlResult<Ordered> {
        self.level.locking.refuse_values()?;
        let mut rows: Vec<Vec<Expr>> = Vec::with_capacity(written.len());
        for exprs in written {
            let row = self.in_clause(Clause::Plain("VALUES"), |binder| binder.values_row(exprs))?;
            if rows.first().is_some_and(|first| first.len() != row.len()) {
                return Err(self.uneven_rows(exprs));
            }
            rows.push(row);
        }
        let (mut ids, mut columns) = (Vec::new(), Vec::new());
        for position in 0..rows.first().map_or(0, Vec::len) {
            let location = |row: usize| {
                written[row]
                    .get(position)
                    .map(ast::Expr::start)
                    .unwrap_or_default()
            };
            let types: Vec<_> = rows.iter().map(|row| row[position].ty).collect();
            let ty = self.column_type(&types, "VALUES").map_err(|error| {
                let rows: Vec<usize> = (0..types.len()).collect();
                let culprit = rows.partition_point(|row| self.column_type(&types[..=*row], "VALUES").is_ok());
                self.at(error, location(culprit))
            })?;
            for (number, row) in rows.iter_mut().enumerate() {
                let value = self.coerce(row[position].take(), ty, CastContext::Implicit);
                let value = value.map_err(|error| self.at(error, location(number)))?;
                row[position] = self.settled(value)?;
            }
            let values: Vec<Expr> = rows.iter_mut().map(|row| row[position].take()).collect();
            let id = self.merged_column(&values, false)?;
            rows.iter_mut()
                .zip(values)
                .for_each(|(row, value)| row[position] = value);
            ids.push(id);
            columns.push(ScopeColumn::new(
                format!("column{}", position + 1),
                Expr::var(id, ty),
            ));
        }
        let mut items = columns
            .iter()
            .map(|column| Item::new(column.clone(), Location::NONE))
            .collect();
        self.level.scope = self.introduce(Range::new("*VALUES*", columns));
        let ordering = self.order_by(order_by, &mut items)?;
        if self.has_aggregates() || !self.level.windows.is_empty() {
            return Err(SqlError::unsupported(
                "an aggregate or window function in ORDER BY of VALUES",
            ));
        }
        self.ordered(Plan::Values(rows, ids), items, &ordering, false)
    }

    fn values_row(&mut self, exprs: &[ast::Expr]) -> SqlResult<Vec<Expr>> {
        let mut row = Vec::with_capacity(exprs.len());
        for expr in exprs {
            match self.expand_star(expr)? {
                Some(columns) => row.extend(columns.into_iter().map(|column| column.value)),
                None => row.push(self.expr(expr)?),
            }
        }
        Ok(row)
    }

    pub(crate) fn uneven_rows(&self, row: &[ast::Expr]) -> SqlError {
        let location = row.first().map(ast::Expr::start).unwrap_or_default();
        self.error_at(
            state::SYNTAX_ERROR,
            "VALUES lists must all be the same length",
            location,
        )
    }
}
