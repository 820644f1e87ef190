//! WITH: common table expressions.

mod recursive;
mod references;
mod traversal;

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{Cte, CteId, Plan, Query, QueryColumn};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use crate::Binder;
use crate::from::Leaf;
use crate::query::value_of;
use crate::scope::{Range, ScopeColumn};

/// Each WITH query makes the plan one level deeper.
const MAX_CTES: usize = 2_000;

/// A WITH query, as those see it that may name it.
pub(crate) struct CommonTable {
    name: String,
    /// `None` until it may be named.
    rows: Option<Rows>,
}

#[derive(Clone)]
struct Rows {
    id: CteId,
    /// `None` for a write without RETURNING.
    columns: Option<Vec<QueryColumn>>,
    /// How many of the last columns SEARCH and CYCLE have added.
    added: usize,
    is_working_table: bool,
}

/// Defines WITH queries for a query. Each may use the earlier ones.
pub(crate) fn with_ctes(ctes: Vec<Cte>, mut query: Query) -> Query {
    for cte in ctes.into_iter().rev() {
        query.plan = Plan::With(Box::new(cte), Box::new(query.plan));
    }
    query
}

/// Whether a subquery in an expression reads this WITH query.
fn reads(expr: &Expr, cte: CteId) -> bool {
    let mut found = false;
    expr.walk(&mut |part| {
        if let Kind::Subquery(subquery) = &part.kind {
            subquery
                .query
                .plan
                .visit(&mut |plan| found |= matches!(plan, Plan::Cte(id, _) if *id == cte));
        }
    });
    found
}

impl Binder<'_> {
    /// Binds the WITH queries of this level, each after those that it uses.
    pub(crate) fn with_clause(&mut self, with: Option<&ast::With>) -> SqlResult<Vec<Cte>> {
        let Some(ast::With {
            recursive,
            ctes,
            location,
        }) = with
        else {
            return Ok(Vec::new());
        };
        if ctes.len() > MAX_CTES {
            let what = format!("WITH can have at most {MAX_CTES} queries");
            return Err(self
                .error_at(state::STATEMENT_TOO_COMPLEX, what, *location)
                .hint("Split the statement."));
        }
        for ast::Ident {
            value: name,
            location,
        } in ctes.iter().map(|cte| &cte.name)
        {
            if self.level.ctes.iter().any(|known| known.name == *name) {
                let what = format!("WITH query name \"{name}\" specified more than once");
                return Err(self.error_at(state::DUPLICATE_ALIAS, what, *location));
            }
            self.level.ctes.push(CommonTable {
                name: name.clone(),
                rows: None,
            });
        }
        let order = match recursive {
            true => self.dependency_order(ctes)?,
            false => (0..ctes.len()).map(|position| (position, false)).collect(),
        };
        order
            .into_iter()
            .map(|(position, is_recursive)| self.cte(&ctes[position], position, is_recursive))
            .collect()
    }

    fn cte(&mut self, cte: &ast::Cte, position: usize, is_recursive: bool) -> SqlResult<Cte> {
        let ast::Cte {
            name,
            columns,
            materialized,
            body,
            source: _,
            search,
            cycle,
        } = cte;
        let added = usize::from(search.is_some()) + 2 * usize::from(cycle.is_some());
        let query = match body {
            ast::Dml::Query(query) if is_recursive => {
                self.in_level(|binder| binder.recursive_cte(cte, query, position))?
            }
            ast::Dml::Merge(_) => {
                let what = "MERGE not supported in WITH query";
                return Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, name.location));
            }
            _ if added > 0 => {
                return Err(self.error_at(state::SYNTAX_ERROR, "WITH query is not recursive", name.location));
            }
            _ => {
                let mut query = self.statement(body)?;
                self.name_cte_columns(name, columns, &mut query)?;
                query
            }
        };
        let writes = !matches!(body, ast::Dml::Query(_));
        if writes && self.outer.len() > 1 && !self.is_lenient() {
            let what = "WITH clause containing a data-modifying statement must be at the top level";
            return Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, name.location));
        }
        let id = self.new_cte_id();
        let columns = Some(query.columns.clone()).filter(|columns| !writes || !columns.is_empty());
        self.level.ctes[position].rows = Some(Rows {
            id,
            columns,
            added,
            is_working_table: false,
        });
        Ok(Cte {
            id,
            query: query.into(),
            materialized: *materialized,
        })
    }

    fn new_cte_id(&mut self) -> CteId {
        self.next_cte += 1;
        self.next_cte
    }

    fn name_cte_columns(&self, cte: &ast::Ident, names: &[ast::Ident], query: &mut Query) -> SqlResult<()> {
        let (available, specified) = (query.columns.len(), names.len());
        if specified > available {
            let what = format!(
                "WITH query \"{}\" has {available} columns available but {specified} columns specified",
                cte.value
            );
            return Err(self.error_at(state::INVALID_COLUMN_REFERENCE, what, cte.location));
        }
        for (column, name) in query.columns.iter_mut().zip(names) {
            column.name.clone_from(&name.value);
        }
        Ok(())
    }

    /// The WITH query that a name in FROM means, if it means one.
    pub(crate) fn cte_reference(&mut self, name: &ast::QualifiedName) -> SqlResult<Option<Leaf>> {
        let found = self.visible_levels().enumerate().find_map(|(distance, level)| {
            let cte = level
                .ctes
                .iter()
                .find(|cte| name.schema.is_none() && cte.name == name.name)?;
            Some((distance, cte.rows.clone()?))
        });
        let Some((
            distance,
            Rows {
                id,
                columns,
                added,
                is_working_table,
            },
        )) = found
        else {
            return Ok(None);
        };
        let Some(defined) = columns else {
            let what = format!("WITH query \"{}\" does not have a RETURNING clause", name.name);
            return Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, name.location));
        };
        self.level.reads_working_table |= is_working_table;
        // As in PostgreSQL, `*` has the columns of SEARCH and CYCLE only at the level of the WITH.
        let shown = defined.len() - if distance > 0 { added } else { 0 };
        let (mut ids, mut columns) = (Vec::new(), Vec::new());
        for (position, column) in defined.into_iter().enumerate() {
            let id = self.column_for(&value_of(&column))?;
            self.adopt_column(id);
            ids.push(id);
            let value = Expr::var(id, column.ty);
            columns.push(ScopeColumn {
                name: column.name,
                value,
                source: column.source,
                is_hidden: position >= shown,
            });
        }
        Ok(Some(Leaf::new(
            Plan::Cte(id, ids),
            Range::new(&name.name, columns),
        )))
    }

    /// A WITH query that the expressions read, and that a level within this one defines.
    pub(crate) fn nested_cte_in(&self, exprs: &[&Expr], level: usize) -> Option<&str> {
        let mut nested = self
            .outer
            .iter()
            .chain([&self.level])
            .skip(level + 1)
            .flat_map(|level| &level.ctes);
        let is_read = |rows: &Rows| exprs.iter().any(|expr| reads(expr, rows.id));
        nested
            .find(|cte| cte.rows.as_ref().is_some_and(is_read))
            .map(|cte| cte.name.as_str())
    }

    /// Explains an unknown relation whose name is that of a later WITH query.
    pub(crate) fn with_cte_hint(&self, error: SqlError, name: &ast::QualifiedName) -> SqlError {
        let mut ctes = self.visible_levels().flat_map(|level| &level.ctes);
        if error.code != state::UNDEFINED_TABLE
            || name.schema.is_some()
            || !ctes.any(|cte| cte.name == name.name)
        {
            return error;
        }
        error
            .detail(format!(
                "There is a WITH item named \"{}\", but it cannot be referenced from this part of the query.",
                name.name
            ))
            .hint("Use WITH RECURSIVE, or re-order the WITH items to remove forward references.")
    }
}
