//! New values for columns, or for parts of them.

use meridian_sql_ir::catalog::{Column, Identity};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, Subquery, SubqueryKind};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::target::Target;
use crate::records::field;
use crate::{Binder, Clause, MAX_DEPTH};

/// Each assignment to a part of a column nests the earlier ones.
const MAX_PARTS: usize = MAX_DEPTH;

/// A column of the table, or a part of it, that gets a value.
pub(super) struct Destination<'q> {
    /// The column as the statement knows it, which may be that of a view.
    pub(super) named: &'q Column,
    pub(super) stored: &'q Column,
    /// Its position in the table.
    pub(super) position: usize,
    pub(super) path: &'q [ast::Indirection],
    pub(super) location: Location,
}

impl<'q> Destination<'q> {
    /// The column at a position of the relation that the statement names.
    pub(super) fn whole(target: &'q Target, named: usize) -> SqlResult<Self> {
        let position = target.stored_position(0, named)?;
        Ok(Self {
            named: &target.columns()[named],
            stored: &target.table.columns[position],
            position,
            path: &[],
            location: Location::NONE,
        })
    }
}

/// A value in the statement; `None` for DEFAULT.
pub(super) type Given = (Option<Expr>, Location);

/// The new values of one row.
#[derive(Default)]
pub(super) struct NewValues {
    /// By the positions of their columns in the table.
    pub(super) set: Vec<(usize, Expr)>,
    /// The rows of subqueries from which several columns take their values.
    pub(super) shared: Vec<(ColumnId, Expr)>,
    /// The column of each assignment to a part.
    in_parts: Vec<usize>,
}

impl NewValues {
    /// The columns that hold nothing but the user's own values. An array keeps its other elements.
    pub(super) fn whole_columns(&self) -> Vec<usize> {
        self.set
            .iter()
            .map(|(position, _)| *position)
            .filter(|position| !self.in_parts.contains(position))
            .collect()
    }
}

/// Why a column takes no value from a statement, if it computes its own.
pub(super) fn generated_detail(column: &Column) -> Option<String> {
    let kind = match column.identity {
        Some(Identity::Always) => "an identity column defined as GENERATED ALWAYS",
        Some(Identity::ByDefault) | None => column.generated.as_ref().map(|_| "a generated column")?,
    };
    Some(format!("Column \"{}\" is {kind}.", column.name))
}

impl Binder<'_> {
    /// SET. `old`: the columns of the row that it changes.
    pub(super) fn assignments(
        &mut self,
        written: &[ast::Assignment],
        target: &Target,
        old: &[ColumnId],
    ) -> SqlResult<NewValues> {
        self.level.clause = Clause::Plain("UPDATE");
        let mut new = NewValues::default();
        for assignment in written {
            let (columns, values) = match assignment {
                ast::Assignment::Single { target, value } => {
                    (std::slice::from_ref(target), vec![self.given(value)?])
                }
                ast::Assignment::Multiple { targets, source } => (
                    targets.as_slice(),
                    self.given_columns(source, targets.len(), &mut new)?,
                ),
            };
            for (column, (value, location)) in columns.iter().zip(values) {
                let destination = self.destination(column, target)?;
                self.require_written(target, destination.named, Privilege::Update)?;
                let stored = destination.stored;
                // DEFAULT for a view's column is the view's default or NULL, and never the table's.
                if let Some(detail) =
                    generated_detail(stored).filter(|_| value.is_some() || !target.views.is_empty())
                {
                    let what = format!("column \"{}\" can only be updated to DEFAULT", stored.name);
                    return Err(SqlError::new(state::GENERATED_ALWAYS, what).detail(detail));
                }
                let value = match value {
                    Some(value) => value,
                    None => self.default_for(&destination, target, destination.named)?,
                };
                let old = Expr::var(old[destination.position], stored.ty);
                self.assign(&destination, old, (value, location), &mut new)?;
            }
        }
        // Volatile values are computed in the order of the columns.
        new.set.sort_by_key(|(position, _)| *position);
        Ok(new)
    }

    pub(super) fn destination<'q>(
        &self,
        written: &'q ast::Target,
        target: &'q Target,
    ) -> SqlResult<Destination<'q>> {
        let ast::Target {
            column: ast::Ident {
                value: name,
                location,
            },
            path,
        } = written;
        let position = target.position(name).map_err(|error| self.at(error, *location))?;
        Ok(Destination {
            path,
            location: *location,
            ..Destination::whole(target, position)?
        })
    }

    fn given(&mut self, written: &ast::Expr) -> SqlResult<Given> {
        let is_default = matches!(written.kind, ast::ExprKind::Default);
        Ok((
            (!is_default).then(|| self.unsettled(written)).transpose()?,
            written.start(),
        ))
    }

    /// A row of values, with its stars expanded.
    pub(super) fn given_row(&mut self, written: &[ast::Expr]) -> SqlResult<Vec<Given>> {
        let mut row = Vec::with_capacity(written.len());
        for expr in written {
            match self.expand_star(expr)? {
                Some(columns) => row.extend(
                    columns
                        .into_iter()
                        .map(|column| (Some(column.value), expr.location)),
                ),
                None => row.push(self.given(expr)?),
            }
        }
        Ok(row)
    }

    /// The right side of `(a, b) = source`.
    fn given_columns(
        &mut self,
        source: &ast::Expr,
        count: usize,
        new: &mut NewValues,
    ) -> SqlResult<Vec<Given>> {
        let location = source.start();
        let values = match &source.kind {
            // The keyword ROW changes nothing.
            ast::ExprKind::Row { fields, explicit: _ } => self.given_row(fields)?,
            ast::ExprKind::Subquery(query) => {
                let (query, row) = (self.query(query)?, self.new_column());
                let fields = query.columns.iter().enumerate();
                let fields =
                    fields.map(|(position, column)| field(Expr::var(row, Oid::RECORD), position, column.ty));
                let values = fields.map(|field| (Some(field), location)).collect();
                let subquery = Subquery {
                    query: query.into(),
                    kind: SubqueryKind::Row,
                };
                new.shared
                    .push((row, Expr::new(Kind::Subquery(Box::new(subquery)), Oid::RECORD)));
                values
            }
            _ => {
                let what =
                    "source for a multiple-column UPDATE item must be a sub-SELECT or ROW() expression";
                return Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, location));
            }
        };
        match values.len() == count {
            true => Ok(values),
            false => Err(self.error_at(
                state::SYNTAX_ERROR,
                "number of columns does not match number of values",
                location,
            )),
        }
    }

    /// The value of DEFAULT, as this column of the table or of a view defines it.
    pub(super) fn default_for(
        &mut self,
        destination: &Destination<'_>,
        target: &Target,
        column: &Column,
    ) -> SqlResult<Expr> {
        let what = match destination.path.first() {
            None => return self.target_default(target, column),
            Some(ast::Indirection::Field(_) | ast::Indirection::Star) => "cannot set a subfield to DEFAULT",
            Some(_) => "cannot set an array element to DEFAULT",
        };
        Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, destination.location))
    }

    /// Gives a value to a column or to a part of it. `old`: what the column holds before.
    pub(super) fn assign(
        &mut self,
        destination: &Destination<'_>,
        old: Expr,
        (value, location): (Expr, Location),
        new: &mut NewValues,
    ) -> SqlResult<()> {
        let (name, position) = (&destination.named.name, destination.position);
        let earlier = new.set.iter().position(|(known, _)| *known == position);
        if earlier.is_some() && (destination.path.is_empty() || !new.in_parts.contains(&position)) {
            return Err(SqlError::syntax(format!(
                "multiple assignments to same column \"{}\"",
                destination.stored.name
            )));
        }
        let value = if destination.path.is_empty() {
            let from = value.ty.oid;
            self.coerce(value, old.ty, CastContext::Assignment)
                .map_err(|error| match error.code {
                    state::CANNOT_COERCE if error.detail.is_none() => self.at(
                        self.wrong_type(name, destination.stored.declared().oid, from),
                        location,
                    ),
                    _ => self.at(error, location),
                })?
        } else {
            new.in_parts.push(position);
            if new.in_parts.len() > MAX_PARTS {
                let what = format!("a statement can have at most {MAX_PARTS} assignments with subscripts");
                return Err(SqlError::new(state::STATEMENT_TOO_COMPLEX, what)
                    .hint("Assign a slice or a whole value."));
            }
            let old = earlier.map_or(old, |earlier| new.set.remove(earlier).1);
            self.assign_subscripts(name, old, destination.path, value)
                .map_err(|error| self.at(error, destination.location))?
        };
        new.set.push((position, value));
        Ok(())
    }

    fn wrong_type(&self, column: &str, to: Oid, from: Oid) -> SqlError {
        let (to, from) = (self.type_name(to), self.type_name(from));
        let what = format!("column \"{column}\" is of type {to} but expression is of type {from}");
        SqlError::type_mismatch(what).hint("You will need to rewrite or cast the expression.")
    }
}
