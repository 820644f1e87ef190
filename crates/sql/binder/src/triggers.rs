//! What triggers add to binding: the rows OLD and NEW of WHEN, and transition tables.

use meridian_sql_ir::catalog::{Object, Table};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::Plan;
use meridian_sql_parser::ast;
use meridian_sql_types::{Oid, SqlResult};

use crate::from::Leaf;
use crate::scope::{Range, ScopeColumn};
use crate::{Binder, Clause};

impl Binder<'_> {
    /// WHEN of each trigger that has one, over the old row followed by the new one.
    pub fn trigger_conditions(&mut self, table: &Table) -> SqlResult<Vec<(Oid, Expr)>> {
        let mut all = Vec::new();
        for trigger in &table.triggers {
            if let Some(text) = &trigger.condition {
                let condition = self.with_stored_expression(text, Some(table), |binder, expr| {
                    binder.trigger_condition(expr, table)
                })?;
                all.push((trigger.oid, condition));
            }
        }
        Ok(all)
    }

    pub(crate) fn trigger_condition(&mut self, expr: &ast::Expr, table: &Table) -> SqlResult<Expr> {
        self.with_table_row(None, Clause::Standalone("trigger WHEN conditions"), |binder| {
            binder.describe_table_row(table);
            binder.exprs.row_collations.extend_from_within(..);
            for (name, first) in [("old", 0), ("new", table.columns.len())] {
                let columns = table.columns.iter().zip(first..);
                let values = columns.map(|(column, position)| Expr::column(position, column.ty));
                let range = Range::of_table(table, values.collect()).named(Some(&ast::Ident::new(name)));
                let scope = binder.introduce(range);
                binder.level.scope.append(scope)?;
            }
            if binder.is_stored() {
                // A whole row is stored as its bare name, which a column may have too.
                binder.level.scope.hide_columns();
            }
            binder.mention_table_row();
            binder.condition_of(expr, "WHEN")
        })
    }

    /// The transition table that a name in FROM means, if it means one.
    pub(crate) fn transition_table(&mut self, name: &ast::QualifiedName) -> Option<Leaf> {
        let tables = self
            .transition_tables
            .filter(|_| name.schema.is_none() && !self.is_stored())?;
        let id = tables.id_of(&name.name)?;
        let columns: Vec<_> = Object::columns(&tables.relation).cloned().collect();
        let (ids, values) = self.stored_columns(&columns);
        let columns = columns.into_iter().zip(values);
        let columns = columns.map(|(column, value)| ScopeColumn::new(column.name, value));
        Some(Leaf::new(
            Plan::Cte(id, ids),
            Range::new(&name.name, columns.collect()),
        ))
    }
}
