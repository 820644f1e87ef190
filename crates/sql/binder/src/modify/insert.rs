//! INSERT, and the plan of COPY FROM.

use std::sync::Arc;

use meridian_sql_ir::catalog::{Column, Table};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::{ColumnId, Operation, Plan, Query, free_columns};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast::{self, Overriding};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::assignments::{Destination, Given, NewValues, generated_detail};
use super::target::{Command, Target};
use crate::query::{column_location, untyped_value, value_of};
use crate::with::with_ctes;
use crate::{Binder, Clause};

/// Values by the positions of their columns in the table.
type Assigned = Vec<(usize, Expr)>;

/// Where the values of an INSERT go.
struct Insertion<'q> {
    target: &'q Target,
    /// The list of columns. Without one, the first row decides how many there are.
    destinations: Vec<Destination<'q>>,
    overriding: Option<Overriding>,
}

/// The rows of a bare VALUES, in which each value is cast by itself and DEFAULT may stand.
fn bare_values(source: &ast::Query) -> Option<&[Vec<ast::Expr>]> {
    let ast::Query {
        with: None,
        body: ast::QueryBody::Values(rows),
        order_by,
        limit: None,
        with_ties: false,
        offset: None,
        locking,
        location: _,
    } = source
    else {
        return None;
    };
    (order_by.is_empty() && locking.is_empty()).then_some(rows)
}

impl Binder<'_> {
    pub(crate) fn insert(&mut self, insert: &ast::Insert) -> SqlResult<Query> {
        let ast::Insert {
            with,
            table,
            alias,
            columns,
            overriding,
            source,
            on_conflict,
            returning,
        } = insert;
        self.in_level(|binder| {
            let ctes = binder.with_clause(with.as_ref())?;
            let target = binder.target(table, alias.as_ref(), Command::Insert)?;
            let destinations = binder.column_list(columns, &target)?;
            let mut insertion = Insertion {
                target: &target,
                destinations,
                overriding: *overriding,
            };
            let (input, given) = match source.as_deref().map(|source| (source, bare_values(source))) {
                None => (Plan::one_row(), Vec::new()),
                Some((_, Some([row]))) => binder.inserted_row(row, &mut insertion)?,
                Some((_, Some(rows))) => binder.inserted_rows(rows, &mut insertion)?,
                Some((query, None)) => binder.inserted_query(query, &mut insertion)?,
            };
            let assigned = given.iter().map(|(position, _)| *position).collect();
            let values = binder.with_defaults(given, &insertion)?;
            let conflict = on_conflict
                .as_ref()
                .map(|clause| binder.on_conflict(clause, &target))
                .transpose()?;
            let query = binder.modification(
                &target,
                input,
                Operation::Insert { values, conflict },
                assigned,
                returning,
            )?;
            Ok(with_ctes(ctes, query))
        })
    }

    /// The plan of COPY FROM, whose input has the columns at these positions of the table. The
    /// caller checks the privilege.
    pub fn copy_into(
        &mut self,
        table: &Arc<Table>,
        given: &[usize],
        filter: Option<&ast::Expr>,
    ) -> SqlResult<Query> {
        let target = Target {
            command: Command::Insert,
            table: table.clone(),
            views: Vec::new(),
            accesses: Vec::new(),
            alias: None,
        };
        self.in_level(|binder| {
            let (ids, row) = binder.table_row(table);
            let mut defaults = Vec::new();
            for (position, column) in table
                .columns
                .iter()
                .enumerate()
                .filter(|(position, _)| !given.contains(position))
            {
                defaults.push((ids[position], binder.default(table, column)?));
            }
            binder.level.scope = binder.introduce(row);
            let clause = Clause::Standalone("COPY FROM WHERE conditions");
            let filter = filter
                .map(|filter| binder.predicate(filter, clause, "WHERE"))
                .transpose()?;
            let used = filter.as_ref().map(free_columns).unwrap_or_default();
            if table
                .columns
                .iter()
                .zip(&ids)
                .any(|(column, id)| column.generated.is_some() && used.contains(id))
            {
                let what = "generated columns are not supported in COPY FROM WHERE conditions";
                return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
            }
            let input = Plan::Input(
                given
                    .iter()
                    .filter_map(|position| ids.get(*position).copied())
                    .collect(),
            );
            let values = ids
                .iter()
                .zip(&table.columns)
                .map(|(id, column)| Expr::var(*id, column.ty))
                .collect();
            let operation = Operation::Insert {
                values,
                conflict: None,
            };
            binder.modification(
                &target,
                input.project(defaults).filter(filter),
                operation,
                given.to_vec(),
                &[],
            )
        })
    }

    /// A value for each column of the table, from the INSERT of a MERGE.
    pub(super) fn merged_row(
        &mut self,
        target: &Target,
        columns: &[ast::Target],
        overriding: Option<Overriding>,
        written: &[ast::Expr],
    ) -> SqlResult<Vec<Expr>> {
        let mut insertion = Insertion {
            target,
            destinations: self.column_list(columns, target)?,
            overriding,
        };
        let row = self.in_clause(Clause::Plain("VALUES"), |binder| binder.given_row(written))?;
        let given = self.assign_row(row, &mut insertion)?;
        self.with_defaults(given, &insertion)
    }

    fn column_list<'q>(
        &self,
        columns: &'q [ast::Target],
        target: &'q Target,
    ) -> SqlResult<Vec<Destination<'q>>> {
        let mut list: Vec<Destination<'_>> = Vec::with_capacity(columns.len());
        for column in columns {
            let new = self.destination(column, target)?;
            if list
                .iter()
                .any(|known| known.named.id == new.named.id && (known.path.is_empty() || new.path.is_empty()))
            {
                let what = format!("column \"{}\" specified more than once", new.named.name);
                return Err(self.error_at(state::DUPLICATE_COLUMN, what, new.location));
            }
            list.push(new);
        }
        Ok(list)
    }

    /// VALUES with one row, which is like a select list without FROM.
    fn inserted_row(
        &mut self,
        written: &[ast::Expr],
        insertion: &mut Insertion<'_>,
    ) -> SqlResult<(Plan, Assigned)> {
        let row = self.in_clause(Clause::SingleValues, |binder| binder.given_row(written))?;
        let row = self.assign_row(row, insertion)?;
        Ok((
            self.expand_sets(Plan::one_row(), &mut row.iter().map(|(_, value)| value)),
            row,
        ))
    }

    fn inserted_rows(
        &mut self,
        written: &[Vec<ast::Expr>],
        insertion: &mut Insertion<'_>,
    ) -> SqlResult<(Plan, Assigned)> {
        let (mut rows, mut ids, mut columns) = (
            Vec::with_capacity(written.len()),
            Vec::<ColumnId>::new(),
            Vec::new(),
        );
        for exprs in written {
            let row = self.in_clause(Clause::Plain("VALUES"), |binder| binder.given_row(exprs))?;
            if !rows.is_empty() && row.len() != insertion.destinations.len() {
                return Err(self.uneven_rows(exprs));
            }
            let row = self.assign_row(row, insertion)?;
            for (position, value) in row.iter().skip(ids.len()) {
                let id = self.new_column();
                ids.push(id);
                columns.push((*position, Expr::var(id, value.ty)));
            }
            rows.push(row.into_iter().map(|(_, value)| value).collect());
        }
        Ok((Plan::Values(rows, ids), columns))
    }

    fn inserted_query(
        &mut self,
        written: &ast::Query,
        insertion: &mut Insertion<'_>,
    ) -> SqlResult<(Plan, Assigned)> {
        let Query { mut plan, columns } = self.untyped_query(written)?;
        let mut row = Vec::new();
        for (position, column) in columns.iter().enumerate() {
            // A literal or parameter gets its type from the table's column.
            let literal = untyped_value(&mut plan, column)
                .map(|literal| std::mem::replace(literal, Expr::null(Oid::TEXT)));
            row.push((
                literal.or_else(|| Some(value_of(column))),
                column_location(written, position),
            ));
        }
        Ok((plan, self.assign_row(row, insertion)?))
    }

    fn assign_row(&mut self, row: Vec<Given>, insertion: &mut Insertion<'_>) -> SqlResult<Assigned> {
        let target = insertion.target;
        if insertion.destinations.is_empty() {
            let visible = target
                .columns()
                .iter()
                .enumerate()
                .filter(|(_, column)| !column.is_hidden);
            for (position, _) in visible.take(row.len()) {
                insertion.destinations.push(Destination::whole(target, position)?);
            }
        }
        if let Some((_, location)) = row.get(insertion.destinations.len()) {
            return Err(self.error_at(
                state::SYNTAX_ERROR,
                "INSERT has more expressions than target columns",
                *location,
            ));
        }
        if let Some(unused) = insertion.destinations.get(row.len()) {
            return Err(self.error_at(
                state::SYNTAX_ERROR,
                "INSERT has more target columns than expressions",
                unused.location,
            ));
        }
        self.level.clause = Clause::Plain("INSERT");
        let mut new = NewValues::default();
        for (destination, (value, location)) in insertion.destinations.iter().zip(row) {
            self.require_written(target, destination.named, Privilege::Insert)?;
            let stored = destination.stored;
            let value = match value {
                Some(value) => insertion.check_writable(stored).map(|()| value)?,
                None => self.default_for(
                    destination,
                    target,
                    insertion.default_column(destination.position)?,
                )?,
            };
            self.assign(destination, Expr::null(stored.ty), (value, location), &mut new)?;
        }
        new.set
            .retain(|(position, _)| !insertion.ignores(&target.table.columns[*position]));
        Ok(new.set)
    }

    /// A value for each column of the table.
    fn with_defaults(&mut self, given: Assigned, insertion: &Insertion<'_>) -> SqlResult<Vec<Expr>> {
        let table = &insertion.target.table;
        let mut values = vec![None; table.columns.len()];
        for (position, value) in given {
            values[position] = Some(value);
        }
        let complete = |(position, value)| match value {
            Some(value) => Ok(value),
            None => self.target_default(insertion.target, insertion.default_column(position)?),
        };
        values.into_iter().enumerate().map(complete).collect()
    }
}

impl Insertion<'_> {
    /// Whether OVERRIDING USER VALUE discards what the statement gives to a column.
    fn ignores(&self, column: &Column) -> bool {
        column.identity.is_some() && self.overriding == Some(Overriding::UserValue)
    }

    /// The column, of a view or of the table, whose default this position gets.
    fn default_column(&self, position: usize) -> SqlResult<&Column> {
        let stored = &self.target.table.columns[position];
        match self
            .target
            .view_default(position)?
            .filter(|_| !self.ignores(stored))
        {
            Some(column) => self.check_writable(stored).map(|()| column),
            None => Ok(stored),
        }
    }

    /// Refuses a value for a column that computes its own.
    fn check_writable(&self, column: &Column) -> SqlResult<()> {
        let is_identity = column.identity.is_some();
        let Some(detail) = generated_detail(column).filter(|_| !is_identity || self.overriding.is_none())
        else {
            return Ok(());
        };
        let what = format!(
            "cannot insert a non-DEFAULT value into column \"{}\"",
            column.name
        );
        let error = SqlError::new(state::GENERATED_ALWAYS, what).detail(detail);
        Err(if is_identity {
            error.hint("Use OVERRIDING SYSTEM VALUE to override.")
        } else {
            error
        })
    }
}
