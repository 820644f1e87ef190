//! WITH.

use sqlparser::ast::{self, SetExpr, SetOperator, SetQuantifier};

use super::locks::Locking;
use super::query::finish;
use super::sets::unequal;
use super::{Binder, Cte, ident};
use meridian_sql_types::error::state;
use meridian_sql_ir::plan::{Plan, Query};
use crate::syntax::dialect::is_self_referencing;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{SqlError, SqlResult};

impl Binder<'_> {
    pub(super) fn with(&mut self, query: &ast::Query) -> SqlResult<Query> {
        if query.for_clause.is_some() || !query.pipe_operators.is_empty() {
            return Err(SqlError::unsupported("this form of a query"));
        }
        let inherits_lock = std::mem::take(&mut self.inherits_lock);
        let mut with = Vec::new();
        if let Some(clause) = &query.with {
            for (count, cte) in clause.cte_tables.iter().enumerate() {
                let name = ident(&cte.alias.name);
                let mut before = clause.cte_tables.iter().take(count);
                if before.any(|other| ident(&other.alias.name) == name) {
                    let what = format!("WITH query name \"{name}\" specified more than once");
                    let place = self.position(cte.alias.name.span);
                    return Err(SqlError::new(state::DUPLICATE_ALIAS, what).at(place));
                }
                with.push(self.cte(cte, clause.recursive)?);
            }
        }
        let mut bound = self.limited(query, inherits_lock)?;
        for (id, query) in with.into_iter().rev() {
            bound.plan = Plan::With {
                id,
                query: Box::new(query),
                body: Box::new(bound.plan),
            };
        }
        Ok(bound)
    }

    /// A WITH query: its number and its plan.
    fn cte(&mut self, cte: &ast::Cte, is_recursive: bool) -> SqlResult<(usize, Plan)> {
        let name = ident(&cte.alias.name);
        let id = self.next_cte;
        self.next_cte += 1;
        let place = self.position(cte.alias.name.span);
        let rename = |query: &mut Query| -> SqlResult<()> {
            if cte.alias.columns.len() > query.columns.len() {
                let what = format!(
                    "WITH query \"{name}\" has {} columns available but {} columns specified",
                    query.columns.len(),
                    cte.alias.columns.len()
                );
                return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what).at(place));
            }
            for (column, alias) in query.columns.iter_mut().zip(&cte.alias.columns) {
                column.name = ident(&alias.name);
            }
            Ok(())
        };
        let parts = match &*cte.query.body {
            SetExpr::SetOperation {
                left,
                op: SetOperator::Union,
                set_quantifier,
                right,
            } if is_recursive && cte.query.with.is_none() && is_self_referencing(cte) => {
                Some((left, set_quantifier, right))
            }
            _ => None,
        };
        if let Some((left, quantifier, right)) = parts {
            let first = self.set_expr(left, &[], &Locking::default())?;
            let mut first = finish(first);
            for place in 0..first.columns.len() {
                self.convert(&mut first, place, None, CastContext::Implicit)?;
            }
            rename(&mut first)?;
            self.ctes.push(Cte {
                name: name.clone(),
                id,
                columns: first.columns.clone(),
            });
            let step = self.set_expr(right, &[], &Locking::default())?;
            let mut step = finish(step);
            if step.columns.len() != first.columns.len() {
                return Err(unequal("UNION"));
            }
            for (place, (column, next)) in first.columns.iter().zip(&step.columns).enumerate() {
                let common = self.common_type([column.ty, next.ty], "UNION")?;
                if common.oid != column.ty.oid {
                    let what = format!(
                        "recursive query \"{name}\" column {} has type {} in non-recursive term but type {} overall",
                        place + 1,
                        self.type_name(column.ty.oid),
                        self.type_name(common.oid)
                    );
                    let error = SqlError::new(state::DATATYPE_MISMATCH, what)
                        .hint("Cast the output of the non-recursive term to the correct type.");
                    return Err(self.at_column(error, left, place));
                }
            }
            for (place, column) in first.columns.iter().enumerate() {
                self.convert(&mut step, place, Some(column.ty), CastContext::Assignment)?;
            }
            let plan = Plan::Recursive {
                id,
                first: Box::new(first.plan),
                step: Box::new(step.plan),
                all: matches!(quantifier, SetQuantifier::All),
            };
            return Ok((id, plan));
        }
        let mut query = self.query(&cte.query)?;
        rename(&mut query)?;
        self.ctes.push(Cte {
            name,
            id,
            columns: query.columns,
        });
        Ok((id, query.plan))
    }
}
