//! SEARCH and CYCLE: columns that tell how a recursive query has reached each row.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{CteId, Plan, Query, QueryColumn};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use crate::query::value_of;
use crate::records::field;
use crate::{Binder, Clause};

/// A column that SEARCH or CYCLE adds.
pub(super) struct Added {
    name: String,
    /// The positions of the columns that identify a row.
    key: Vec<usize>,
    kind: AddedKind,
}

enum AddedKind {
    /// An array with the keys of the row's ancestors, and its own.
    Path,
    /// A record of the row's depth and key.
    Depth,
    /// Whether the key is in the path, which is the next column.
    Mark { cycle: Expr, otherwise: Expr },
}

impl Added {
    fn key_of(&self, query: &Query) -> Vec<Expr> {
        self.key
            .iter()
            .map(|position| value_of(&query.columns[*position]))
            .collect()
    }

    /// A path that has only the current row.
    fn path_of(&self, query: &Query) -> SqlResult<Expr> {
        let ty = Oid::RECORD
            .array()
            .ok_or_else(|| SqlError::internal("no arrays of records"))?;
        Ok(Expr::new(
            Kind::Array(vec![Expr::new(Kind::Row(self.key_of(query)), Oid::RECORD)]),
            ty,
        ))
    }

    fn at_depth(&self, depth: Expr, query: &Query) -> Expr {
        Expr::new(Kind::Row([vec![depth], self.key_of(query)].concat()), Oid::RECORD)
    }
}

impl Binder<'_> {
    /// The columns that the clauses of a recursive query add to its own.
    pub(super) fn traversal(
        &mut self,
        cte: &ast::Cte,
        columns: &[QueryColumn],
        initial: &[ast::Query],
        step: &ast::Query,
    ) -> SqlResult<Vec<Added>> {
        let (mut added, mut names) = (Vec::new(), Vec::new());
        if let Some(ast::Search {
            breadth_first,
            columns: key,
            sequence_column,
        }) = &cte.search
        {
            let kind = if *breadth_first {
                AddedKind::Depth
            } else {
                AddedKind::Path
            };
            added.push((self.traversal_key(key, columns, "search")?, kind));
            names.push((sequence_column, "search sequence"));
        }
        if let Some(ast::Cycle {
            columns: key,
            mark_column,
            mark_values,
            path_column,
        }) = cte.cycle.as_deref()
        {
            let key = self.traversal_key(key, columns, "cycle")?;
            added.extend([
                (key.clone(), self.cycle_mark(mark_values.as_ref())?),
                (key, AddedKind::Path),
            ]);
            names.extend([(mark_column, "cycle mark"), (path_column, "cycle path")]);
        }
        for (position, (name, role)) in names.iter().enumerate() {
            let what = match names[..position].iter().find(|(other, _)| other == name) {
                Some((_, other)) => format!("{other} column name and {role} column name are the same"),
                None if columns.iter().any(|column| column.name == name.value) => {
                    format!(
                        "{role} column name \"{}\" already used in WITH query column list",
                        name.value
                    )
                }
                None => continue,
            };
            return Err(self.error_at(state::SYNTAX_ERROR, what, name.location));
        }
        if !added.is_empty() {
            check_terms(&cte.name.value, initial, step)?;
        }
        let named = added.into_iter().zip(names);
        Ok(named
            .map(|((key, kind), (name, _))| Added {
                name: name.value.clone(),
                key,
                kind,
            })
            .collect())
    }

    fn traversal_key(
        &self,
        names: &[ast::Ident],
        columns: &[QueryColumn],
        clause: &str,
    ) -> SqlResult<Vec<usize>> {
        let mut key = Vec::new();
        for ast::Ident {
            value: name,
            location,
        } in names
        {
            let invalid =
                |code, why| Err(self.error_at(code, format!("{clause} column \"{name}\" {why}"), *location));
            match columns.iter().position(|column| column.name == *name) {
                None => return invalid(state::SYNTAX_ERROR, "not in WITH query column list"),
                Some(position) if key.contains(&position) => {
                    return invalid(state::DUPLICATE_COLUMN, "specified more than once");
                }
                Some(position) => key.push(position),
            }
        }
        Ok(key)
    }

    fn cycle_mark(&mut self, values: Option<&(ast::Expr, ast::Expr)>) -> SqlResult<AddedKind> {
        let Some((cycle, otherwise)) = values else {
            return Ok(AddedKind::Mark {
                cycle: Expr::boolean(true),
                otherwise: Expr::boolean(false),
            });
        };
        let location = otherwise.start();
        let cycle = self.in_clause(Clause::Standalone("CYCLE"), |binder| binder.expr(cycle))?;
        let otherwise = self.in_clause(Clause::Standalone("CYCLE"), |binder| binder.expr(otherwise))?;
        let ty = self
            .column_type(&[cycle.ty, otherwise.ty], "CYCLE")
            .map_err(|error| self.at(error, location))?;
        self.require_equality(ty)?;
        Ok(AddedKind::Mark {
            cycle: self.coerce(cycle, ty, CastContext::Implicit)?,
            otherwise: self.coerce(otherwise, ty, CastContext::Implicit)?,
        })
    }

    /// Computes the added columns for the non-recursive term, and returns them.
    pub(super) fn start_traversal(
        &mut self,
        added: &[Added],
        first: &mut Query,
    ) -> SqlResult<Vec<QueryColumn>> {
        let mut columns = Vec::new();
        for column in added {
            let value = match &column.kind {
                AddedKind::Path => column.path_of(first)?,
                AddedKind::Depth => column.at_depth(Expr::constant(Datum::Int8(0), Oid::INT8), first),
                AddedKind::Mark { cycle: _, otherwise } => otherwise.clone(),
            };
            columns.push(self.add_column(&mut first.plan, &column.name, value));
        }
        Ok(columns)
    }

    /// Appends the added columns to the recursive term, which goes no further from a cycle.
    pub(super) fn continue_traversal(
        &mut self,
        added: &[Added],
        working_table: CteId,
        columns: &[QueryColumn],
        step: &mut Query,
    ) -> SqlResult<()> {
        if added.is_empty() {
            return Ok(());
        }
        let (available, mut parent) = (step.plan.columns(), Vec::new());
        step.plan.visit(&mut |plan| {
            if let Plan::Cte(id, ids) = plan
                && *id == working_table
            {
                let last = ids
                    .iter()
                    .skip(step.columns.len())
                    .filter(|id| available.contains(id));
                parent = last
                    .zip(columns)
                    .map(|(id, column)| Expr::var(*id, column.ty))
                    .collect();
            }
        });
        if parent.len() != added.len() {
            return Err(SqlError::unsupported(
                "SEARCH or CYCLE with a recursive term that groups its rows",
            ));
        }
        for (position, column) in added.iter().enumerate() {
            let previous = parent[position].clone();
            let value = match &column.kind {
                AddedKind::Path => self.function("array_cat", vec![previous, column.path_of(step)?])?,
                AddedKind::Depth => {
                    let depth = field(previous, 0, Oid::INT8.into());
                    column.at_depth(
                        self.operator("+", Some(depth), Expr::constant(Datum::Int8(1), Oid::INT8))?,
                        step,
                    )
                }
                AddedKind::Mark { cycle, otherwise } => {
                    step.plan =
                        step.plan
                            .take()
                            .filter(Some(self.operator("<>", Some(previous), cycle.clone())?));
                    let is_known = self.operator("@>", parent.last().cloned(), column.path_of(step)?)?;
                    Expr::new(
                        Kind::Case(vec![(is_known, cycle.clone())], Box::new(otherwise.clone())),
                        cycle.ty,
                    )
                }
            };
            step.columns
                .push(self.add_column(&mut step.plan, &column.name, value));
        }
        Ok(())
    }

    fn add_column(&mut self, plan: &mut Plan, name: &str, value: Expr) -> QueryColumn {
        let column = QueryColumn::new(self.new_column(), name.to_owned(), value.ty);
        self.describe_column(column.id, &value);
        *plan = plan.take().project(vec![(column.id, value)]);
        column
    }
}

/// The added columns need one row of the working table for each new row.
fn check_terms(name: &str, initial: &[ast::Query], step: &ast::Query) -> SqlResult<()> {
    let invalid = |code, why: &str| {
        Err(SqlError::new(
            code,
            format!("with a SEARCH or CYCLE clause, the {why}"),
        ))
    };
    if !matches!(initial, [first] if matches!(first.body, ast::QueryBody::Select(_) | ast::QueryBody::Values(_)))
    {
        return invalid(
            state::FEATURE_NOT_SUPPORTED,
            "left side of the UNION must be a SELECT",
        );
    }
    let ast::QueryBody::Select(select) = &step.body else {
        return invalid(state::SYNTAX_ERROR, "right side of the UNION must be a SELECT");
    };
    let mut items: Vec<&ast::FromItem> = select.from.iter().collect();
    while let Some(item) = items.pop() {
        match item {
            ast::FromItem::Table {
                relation,
                alias: _,
                sample: _,
            } if relation.name.name == name => return Ok(()),
            ast::FromItem::Join(join) => items.extend([&join.left, &join.right]),
            _ => {}
        }
    }
    let why = format!(
        "recursive reference to WITH query \"{name}\" must be at the top level of its right-hand SELECT"
    );
    invalid(state::FEATURE_NOT_SUPPORTED, &why)
}
