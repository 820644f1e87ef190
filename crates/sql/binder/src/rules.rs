//! The expressions that a table stores: defaults, generated columns, checks and those of indexes.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Column, Index, Object, Table, is_legacy_definition, old_indexes};
use meridian_sql_ir::events::Published;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::TableRules;
use meridian_sql_parser::ast;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult, Type};

use crate::definitions::styles;
use crate::domains::Constraints;
use crate::names_objects;
use crate::{BOOL, Binder, Clause};

impl Binder<'_> {
    /// What a statement that writes rows of a table has to compute and check.
    pub fn rules(&mut self, table: &Table) -> SqlResult<TableRules> {
        let mut rules = TableRules::default();
        for (position, column) in table.columns.iter().enumerate() {
            if let Some(text) = &column.generated {
                rules
                    .generated
                    .push((position, self.repeatable(text, table, Some(column.ty))?));
            }
        }
        let of_domains = self.domain_checks(table, Constraints::All)?.into_iter();
        rules
            .checks
            .extend(of_domains.map(|(_, condition)| (String::new(), condition)));
        for check in table.checks.iter().filter(|check| !check.is_not_enforced) {
            let condition = self.row_expression(&check.condition, table, Some(BOOL))?;
            rules.checks.push((check.name.clone(), condition));
        }
        // A row that violates several is reported for the first by name.
        rules.checks.sort_by(|a, b| a.0.cmp(&b.0));
        for index in &table.indexes {
            let (mut keys, mut predicate) = self.index_rule(table, index)?;
            keys.iter_mut().chain(&mut predicate).for_each(styles::pin);
            if old_indexes::is_outdated(self.catalog, table, index, keys.iter().chain(&predicate)) {
                rules.outdated_indexes.push(rules.indexes.len());
            }
            if let Some(range) = keys.last().filter(|_| index.is_temporal) {
                let is_empty = self.function("isempty", vec![range.clone()])?;
                let condition = Expr::new(Kind::Not(Box::new(is_empty)), BOOL);
                rules.checks.push((index.name.clone(), condition));
            }
            if index.is_exclusion() {
                rules
                    .exclusions
                    .push((rules.indexes.len(), self.conflict_rule(index, &keys)?));
            }
            rules.indexes.push((keys, predicate));
        }
        if let Some(mut published) = Published::of(self.catalog, table)? {
            for column in &mut published.columns {
                if names_objects(column.ty.oid) {
                    column.shown = Some(self.shown(Expr::column(column.position, column.ty))?);
                }
            }
            rules.published = Some(Arc::new(published));
        }
        Ok(rules)
    }

    /// When two rows conflict, as a condition over the keys of both.
    fn conflict_rule(&mut self, index: &Index, keys: &[Expr]) -> SqlResult<Expr> {
        let mut conditions = Vec::with_capacity(keys.len());
        for (at, (key, operator)) in keys.iter().zip(&index.exclusion).enumerate() {
            let [own, other] = [at, keys.len() + at].map(|at| Expr::column(at, key.ty));
            conditions.push(self.operator(operator, Some(own), other)?);
        }
        Ok(Expr::and(conditions))
    }

    /// The keys of an index and its predicate, with the meaning by which its entries were built.
    /// Where the same text means something else in a query, the planner finds no match.
    pub fn index_rule(&mut self, table: &Table, index: &Index) -> SqlResult<(Vec<Expr>, Option<Expr>)> {
        let outer = std::mem::replace(&mut self.exprs.is_in_old_index, !index.passes_collations);
        let rule = self.index_as_written(table, index);
        self.exprs.is_in_old_index = outer;
        rule
    }

    /// The keys of an index and its predicate, as a statement with the same text binds them.
    pub(crate) fn index_as_written(
        &mut self,
        table: &Table,
        index: &Index,
    ) -> SqlResult<(Vec<Expr>, Option<Expr>)> {
        let mut keys = Vec::with_capacity(index.columns.len());
        for part in &index.columns {
            keys.push(match &part.expression {
                Some(text) => self.stored_expression(text, table)?,
                None => {
                    let found = table.position(part.column).zip(table.column(part.column));
                    let (position, column) = found.ok_or_else(|| {
                        SqlError::internal(format!("index {} has a column that does not exist", index.name))
                    })?;
                    Expr::column(position, column.ty)
                }
            });
        }
        let predicate = index
            .predicate
            .as_ref()
            .map(|text| self.row_expression(text, table, Some(BOOL)));
        Ok((keys, predicate.transpose()?))
    }

    /// Binds a stored expression over the row of its table.
    pub fn stored_expression(&mut self, text: &str, table: &Table) -> SqlResult<Expr> {
        self.row_expression(text, table, None)
    }

    /// Binds an expression of the statement that sees only the row of a table.
    pub fn table_expression(
        &mut self,
        expr: &ast::Expr,
        table: &Table,
        clause: &'static str,
    ) -> SqlResult<Expr> {
        self.with_table_row(Some(table), Clause::Standalone(clause), |binder| {
            binder.expr(expr)
        })
    }

    fn row_expression(&mut self, text: &str, table: &Table, ty: Option<Type>) -> SqlResult<Expr> {
        self.with_stored_expression(text, Some(table), |binder, expr| {
            let value = binder.table_expression(expr, table, "stored expressions")?;
            match ty {
                Some(ty) => binder.coerce(value, ty, CastContext::Assignment),
                None => binder.settled(value),
            }
        })
    }

    /// Binds an expression whose results are stored, and so must not vary with the session.
    fn repeatable(&mut self, text: &str, table: &Table, ty: Option<Type>) -> SqlResult<Expr> {
        let mut value = self.row_expression(text, table, ty)?;
        if is_legacy_definition(text) {
            styles::pin(&mut value);
        }
        Ok(value)
    }

    /// The value of a column for rows that do not give one.
    pub fn default(&mut self, table: &Table, column: &Column) -> SqlResult<Expr> {
        let mut value = self.default_of(&table.owner, column)?;
        value.transform(&mut |part| {
            // A column draws from its own sequence under other rules for privileges.
            if let Kind::Call { function, args } = &mut part.kind
                && function.name == "nextval"
                && let Some(Kind::Const(Datum::Oid(oid))) = args.first().map(|arg| &arg.kind)
                && let Some(Object::Sequence(sequence)) = self.catalog.object(*oid).map(|object| &**object)
                && sequence.owned_by == Some((table.oid, column.id))
                && let Some(next) = self.builtins.functions.exact("next identity", &[Oid::REGCLASS])
            {
                *function = next;
            }
        });
        Ok(value)
    }

    /// The default of a column of a table or view with this owner, or else that of its domain.
    pub fn default_of(&mut self, owner: &str, column: &Column) -> SqlResult<Expr> {
        let domain = column.domain.filter(|_| column.generated.is_none());
        let of_domain = domain.and_then(|ty| self.catalog.domain(ty)?.default.as_ref());
        let Some(text) = column.default.as_ref().or(of_domain) else {
            return Ok(Expr::null(column.ty));
        };
        self.isolated(Some(owner.to_owned()), |binder| {
            binder.with_stored_expression(text, None, |binder, expr| {
                let clause = Clause::Standalone("DEFAULT expressions");
                let value = binder.with_table_row(None, clause, |binder| binder.unsettled(expr))?;
                binder.coerce(value, column.ty, CastContext::Assignment)
            })
        })
    }
}
