//! The expressions that a table stores as SQL: defaults, generated columns, constraints and
//! indexes.

use std::sync::Arc;

use super::from::table_scope;
use super::{Binder, Clause, Scope};
use meridian_sql_ir::catalog::{Catalog, Column, Index, Object, PUBLIC, Table};
use meridian_sql_executor::NEXT_IDENTITY;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::{SubqueryKind, TableRules};
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Context, Datum, SqlError, SqlResult};

/// The expressions that belong to a table.
pub fn rules(catalog: &Catalog, context: &Arc<Context>, table: &Table) -> SqlResult<TableRules> {
    Binder::new(catalog, context, &[PUBLIC], "", Vec::new()).rules(table)
}

/// The default of a column, which must not use a sequence.
pub fn constant_default(catalog: &Catalog, context: &Arc<Context>, column: &Column) -> SqlResult<Expr> {
    let mut binder = Binder::new(catalog, context, &[PUBLIC], "", Vec::new());
    let mut clause = Clause::plain("DEFAULT");
    let value = binder.default_value(column, &mut clause)?;
    match clause.subqueries.is_empty() {
        true => Ok(value),
        false => Err(SqlError::unsupported("a sequence as the default of this column")),
    }
}

impl Binder<'_> {
    /// The expressions that belong to a table.
    pub(crate) fn rules(&mut self, table: &Table) -> SqlResult<TableRules> {
        let scope = table_scope(table, &table.name);
        let mut rules = TableRules::default();
        for (place, column) in table.columns.iter().enumerate() {
            if let Some(text) = &column.generated {
                let value = self.stored(text, &scope, "column generation expressions")?;
                rules
                    .generated
                    .push((place, self.coerce(value, column.ty, CastContext::Assignment)?));
            }
        }
        for check in &table.checks {
            let condition = self.stored(&check.condition, &scope, "check constraints")?;
            rules
                .checks
                .push((check.name.clone(), self.condition(condition, "CHECK")?));
        }
        for index in &table.indexes {
            rules.indexes.push(self.index_rule(table, index, &scope)?);
        }
        Ok(rules)
    }

    /// The columns of an index, and its condition.
    pub(crate) fn index_rule(
        &mut self,
        table: &Table,
        index: &Index,
        scope: &Scope,
    ) -> SqlResult<(Vec<Expr>, Option<Expr>)> {
        let mut columns = Vec::new();
        for part in &index.columns {
            columns.push(match &part.expression {
                Some(text) => {
                    let value = self.stored(text, scope, "index expressions")?;
                    self.settled(value)?
                }
                None => {
                    let found = table
                        .columns
                        .iter()
                        .enumerate()
                        .find(|(_, column)| column.id == part.column);
                    let (place, column) = found.ok_or_else(|| {
                        SqlError::internal(format!("index {} has a column that does not exist", index.name))
                    })?;
                    Expr::column(place, column.ty)
                }
            });
        }
        let predicate = match &index.predicate {
            None => None,
            Some(text) => {
                let condition = self.stored(text, scope, "index predicates")?;
                Some(self.condition(condition, "WHERE")?)
            }
        };
        Ok((columns, predicate))
    }

    /// Binds a stored expression over the columns of its table.
    fn stored(&mut self, text: &str, scope: &Scope, name: &'static str) -> SqlResult<Expr> {
        let parsed = crate::syntax::expression(text)?;
        self.table_expression(&parsed, scope, name)
    }

    /// Binds an expression that belongs to a table: no subqueries and no sequences.
    pub(crate) fn table_expression(
        &mut self,
        expr: &sqlparser::ast::Expr,
        scope: &Scope,
        name: &'static str,
    ) -> SqlResult<Expr> {
        let mut clause = Clause::plain(name);
        let bound = self.expr(expr, scope, &mut clause)?;
        if !clause.subqueries.is_empty() {
            let what = format!("cannot use subquery in {name}");
            return Err(SqlError::new(meridian_sql_types::error::state::FEATURE_NOT_SUPPORTED, what));
        }
        Ok(bound)
    }

    /// The value of a column for rows that do not give one.
    pub(crate) fn default(&mut self, table: &Table, column: &Column, clause: &mut Clause) -> SqlResult<Expr> {
        if column.default.is_none() {
            return Ok(Expr::null(column.ty));
        }
        let known = clause.subqueries.len();
        // A stored default may hold a subquery. Like a view, it reads as its owner.
        let outer = self.view_owner.replace(table.owner.clone());
        let value = self.default_value(column, clause);
        self.view_owner = outer;
        for call in clause.subqueries.iter_mut().skip(known) {
            if let SubqueryKind::Sequence(name @ "nextval", args) = &mut call.kind
                && let Some(Kind::Const(Datum::Oid(oid))) = args.first().map(|arg| &arg.kind)
                && let Some(Object::Sequence(sequence)) = self.catalog.object(*oid).map(|object| &**object)
                && sequence.owned_by == Some((table.oid, column.id))
            {
                *name = NEXT_IDENTITY;
            }
        }
        value
    }

    fn default_value(&mut self, column: &Column, clause: &mut Clause) -> SqlResult<Expr> {
        let Some(text) = &column.default else {
            return Ok(Expr::null(column.ty));
        };
        let parsed = crate::syntax::expression(text)?;
        let value = self.expr(&parsed, &Scope::default(), clause)?;
        self.coerce(value, column.ty, CastContext::Assignment)
    }
}
