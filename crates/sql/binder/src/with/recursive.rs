//! WITH RECURSIVE: which queries are recursive, the rules for them, and their plans.

use meridian_sql_ir::logical::{Plan, Query, Recursive};
use meridian_sql_parser::ast::{self, Location, SetOperation};
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::references::{Reference, References};
use super::{Rows, with_ctes};
use crate::Binder;
use crate::deparse::format_type;
use crate::query::{column_location, value_of};
use crate::scope::COMPUTED;

/// `initial UNION [ALL] step`
struct Terms<'q> {
    initial: &'q [ast::Query],
    all: bool,
    step: &'q ast::Query,
}

impl Binder<'_> {
    /// The positions of WITH queries in topological order, each with whether it names itself.
    pub(super) fn dependency_order(&self, ctes: &[ast::Cte]) -> SqlResult<Vec<(usize, bool)>> {
        let mut pending = Vec::new();
        for (position, cte) in ctes.iter().enumerate() {
            let references = References::of_statement(&cte.body);
            let named = references
                .iter()
                .filter_map(|found| ctes.iter().position(|cte| cte.name.value == found.name));
            // In stored queries, the name of a later WITH query means a table.
            let named: Vec<usize> = named
                .filter(|other| *other <= position || !self.is_lenient())
                .collect();
            pending.push((position, named));
        }
        let (mut order, mut is_bound) = (Vec::new(), vec![false; ctes.len()]);
        while let Some((first, _)) = pending.first() {
            let ready = pending
                .iter()
                .position(|(own, named)| named.iter().all(|other| other == own || is_bound[*other]));
            let Some(ready) = ready else {
                let what = "mutual recursion between WITH items is not implemented";
                return Err(self.error_at(state::FEATURE_NOT_SUPPORTED, what, ctes[*first].name.location));
            };
            let (position, named) = pending.remove(ready);
            let is_recursive = match named.contains(&position) {
                true if self.is_lenient() => self.terms(&ctes[position]).is_ok(),
                true => self.check_recursion(&ctes[position]).map(|()| true)?,
                false => false,
            };
            is_bound[position] = true;
            order.push((position, is_recursive));
        }
        Ok(order)
    }

    fn terms<'q>(&self, cte: &'q ast::Cte) -> SqlResult<Terms<'q>> {
        let invalid = |why: &str| {
            self.error_at(
                state::INVALID_RECURSION,
                format!("recursive query \"{}\" {why}", cte.name.value),
                cte.name.location,
            )
        };
        let ast::Dml::Query(query) = &cte.body else {
            return Err(invalid("must not contain data-modifying statements"));
        };
        if let ast::QueryBody::SetOperation {
            operator: SetOperation::Union,
            all,
            operands,
        } = &query.body
            && let Some((step, initial)) = operands.split_last()
        {
            return Ok(Terms {
                initial,
                all: *all,
                step,
            });
        }
        Err(invalid(
            "does not have the form non-recursive-term UNION [ALL] recursive-term",
        ))
    }

    /// Recursion must be linear and monotonic: one reference, where more rows give no fewer.
    fn check_recursion(&self, cte: &ast::Cte) -> SqlResult<()> {
        let Terms {
            initial,
            all: _,
            step,
        } = self.terms(cte)?;
        let name = &cte.name.value;
        let own = |references: Vec<Reference<'_>>| -> Vec<(Location, Option<&'static str>)> {
            references
                .iter()
                .filter(|found| found.name == name)
                .map(|found| (found.location, found.within))
                .collect()
        };
        let invalid = |why: &str, location| {
            let what = format!("recursive reference to query \"{name}\" must not appear {why}");
            Err(self.error_at(state::INVALID_RECURSION, what, location))
        };
        if let ast::Dml::Query(query) = &cte.body {
            if let Some((location, _)) = own(References::of_with(query.with.as_ref())).first() {
                return invalid("within a subquery", *location);
            }
            self.refuse_outer_clauses(query)?;
        }
        if let Some((location, _)) = own(initial.iter().flat_map(References::of_query).collect()).first() {
            return invalid("within its non-recursive term", *location);
        }
        for (count, (location, within)) in own(References::of_query(step)).into_iter().enumerate() {
            match within {
                Some(construct) => return invalid(&format!("within {construct}"), location),
                None if count > 0 => return invalid("more than once", location),
                None => {}
            }
        }
        Ok(())
    }

    fn refuse_outer_clauses(&self, query: &ast::Query) -> SqlResult<()> {
        // WITH and the body are bound later, and WITH TIES needs a limit.
        let ast::Query {
            with: _,
            body: _,
            order_by,
            limit,
            with_ties: _,
            offset,
            locking,
            location: _,
        } = query;
        let clauses = [
            ("ORDER BY", order_by.first().map(|key| key.expr.start())),
            ("OFFSET", offset.as_deref().map(ast::Expr::start)),
            ("LIMIT", limit.as_deref().map(ast::Expr::start)),
            ("FOR UPDATE/SHARE", locking.first().map(|_| Location::NONE)),
        ];
        match clauses
            .into_iter()
            .find_map(|(clause, location)| Some((clause, location?)))
        {
            Some((clause, location)) => Err(self.error_at(
                state::FEATURE_NOT_SUPPORTED,
                format!("{clause} in a recursive query is not implemented"),
                location,
            )),
            None => Ok(()),
        }
    }

    /// Binds the recursive WITH query at this position of the enclosing level.
    pub(super) fn recursive_cte(
        &mut self,
        cte: &ast::Cte,
        query: &ast::Query,
        position: usize,
    ) -> SqlResult<Query> {
        let terms = self.terms(cte)?;
        let ctes = self.with_clause(query.with.as_ref())?;
        let mut first = self.set_operation(SetOperation::Union, terms.all, terms.initial)?;
        self.settle_columns(&mut first)?;
        self.name_cte_columns(&cte.name, &cte.columns, &mut first)?;
        let width = first.columns.len();
        let traversal = self.traversal(cte, &first.columns, terms.initial, terms.step)?;
        let added = self.start_traversal(&traversal, &mut first)?;
        let mut columns = [first.columns.as_slice(), &added].concat();
        for column in &mut columns {
            column.id = self.column_for(&value_of(column))?;
            column.source = COMPUTED;
        }
        let working_table = self.new_cte_id();
        if let Some(defined) = self
            .outer
            .last_mut()
            .and_then(|level| level.ctes.get_mut(position))
        {
            let (columns, added) = (Some(columns.clone()), added.len());
            defined.rows = Some(Rows {
                id: working_table,
                columns,
                added,
                is_working_table: true,
            });
        }
        let mut step = self.set_operand(terms.step)?;
        self.match_terms(cte, &terms, &first, &mut step)?;
        self.continue_traversal(&traversal, working_table, &columns[width..], &mut step)?;
        first.columns.extend(added);
        let recursive = Recursive {
            working_table,
            first: first.into(),
            step: step.into(),
            all: terms.all,
            collated: self.collated_columns(&columns, !terms.all)?,
            columns: columns.iter().map(|column| column.id).collect(),
            types: columns.iter().map(|column| column.ty).collect(),
        };
        Ok(with_ctes(
            ctes,
            Query {
                plan: Plan::Recursive(Box::new(recursive)),
                columns,
            },
        ))
    }

    /// The recursive term was bound with the types of the first, so the union must keep them.
    fn match_terms(
        &mut self,
        cte: &ast::Cte,
        terms: &Terms<'_>,
        first: &Query,
        step: &mut Query,
    ) -> SqlResult<()> {
        let types = self.set_types(SetOperation::Union, terms.all, first, step, terms.step)?;
        for (position, (column, ty)) in first.columns.iter().zip(&types).enumerate() {
            let mismatch = |code, property: &str, initial: &str, overall: &str| {
                let what = format!(
                    "recursive query \"{}\" column {} has {property} {initial} in non-recursive term but {property} {overall} overall",
                    cte.name.value,
                    position + 1
                );
                self.at(
                    SqlError::new(code, what),
                    column_location(&terms.initial[0], position),
                )
            };
            if column.ty.oid != ty.oid || (column.ty != *ty && !self.is_lenient()) {
                return Err(mismatch(
                    state::DATATYPE_MISMATCH,
                    "type",
                    &format_type(self.catalog, &self.search_path, column.ty),
                    &format_type(self.catalog, &self.search_path, *ty),
                )
                .hint("Cast the output of the non-recursive term to the correct type."));
            }
            let initial = self
                .collation_of(&value_of(column))?
                .unwrap_or(Collation::DEFAULT);
            let overall = self
                .collation_of(&value_of(&step.columns[position]))?
                .unwrap_or(initial);
            if initial != overall && !self.is_lenient() {
                let [initial, overall] = [initial, overall].map(|collation| self.collation_label(collation));
                return Err(mismatch(
                    state::COLLATION_MISMATCH,
                    "collation",
                    &format!("\"{initial}\""),
                    &format!("\"{overall}\""),
                )
                .hint("Use the COLLATE clause to set the collation of the non-recursive term."));
            }
        }
        self.convert_all(step, &types, terms.step)
    }
}
