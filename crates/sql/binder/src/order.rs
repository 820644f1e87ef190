//! ORDER BY and DISTINCT.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{Plan, SortKey};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult, Type};

use crate::query::Ordered;
use crate::select_list::Item;
use crate::set_functions::is_volatile;
use crate::{Binder, Clause};

/// The items of a select list that sort its rows, and that tell duplicates.
pub(crate) struct Ordering<'q> {
    keys: Vec<(usize, &'q ast::OrderBy)>,
    distinct: Option<Vec<usize>>,
}

impl Binder<'_> {
    pub(crate) fn order_by<'q>(
        &mut self,
        written: &'q [ast::OrderBy],
        items: &mut Vec<Item>,
    ) -> SqlResult<Ordering<'q>> {
        let mut keys = Vec::new();
        for key in written {
            keys.push((self.key_item(&key.expr, items, Clause::OrderBy)?, key));
        }
        Ok(Ordering { keys, distinct: None })
    }

    pub(crate) fn distinct(
        &mut self,
        written: Option<&ast::Distinct>,
        ordering: &mut Ordering<'_>,
        items: &mut Vec<Item>,
    ) -> SqlResult<()> {
        let positions = match written {
            None => return Ok(()),
            Some(ast::Distinct::On(exprs)) => self.distinct_on(exprs, ordering, items)?,
            Some(ast::Distinct::Rows) => {
                let count = items.iter().filter(|item| item.name.is_some()).count();
                if let Some((_, key)) = ordering.keys.iter().find(|(position, _)| *position >= count) {
                    let what = "for SELECT DISTINCT, ORDER BY expressions must appear in select list";
                    return Err(self.error_at(state::INVALID_COLUMN_REFERENCE, what, key.expr.start()));
                }
                if count == 0 {
                    return Err(SqlError::syntax("SELECT DISTINCT must have at least one column"));
                }
                (0..count).collect()
            }
        };
        for position in &positions {
            let item = &mut items[*position];
            item.is_key = true;
            item.expr = self.settled(item.expr.take())?;
            self.require_equality(item.expr.ty)
                .map_err(|error| self.at(error, item.location))?;
        }
        ordering.distinct = Some(positions);
        Ok(())
    }

    fn distinct_on(
        &mut self,
        exprs: &[ast::Expr],
        ordering: &Ordering<'_>,
        items: &mut Vec<Item>,
    ) -> SqlResult<Vec<usize>> {
        let mut positions = Vec::new();
        for expr in exprs {
            positions.push(self.key_item(expr, items, Clause::DistinctOn)?);
        }
        let sorted = ordering.keys.iter().map(|(position, _)| *position);
        let leading: Vec<usize> = sorted
            .take_while(|position| positions.contains(position))
            .collect();
        let missing = exprs
            .iter()
            .zip(&positions)
            .find(|(_, position)| !leading.contains(position));
        match missing {
            Some((expr, _)) if leading.len() < ordering.keys.len() && !self.is_lenient() => {
                let what = "SELECT DISTINCT ON expressions must match initial ORDER BY expressions";
                Err(self.error_at(state::INVALID_COLUMN_REFERENCE, what, expr.start()))
            }
            _ => Ok(positions),
        }
    }

    /// Computes the select list, sorts, and removes duplicates.
    ///
    /// Volatile and set-returning items that the sort does not need are computed after it: in the
    /// order of the result, and only as far as LIMIT asks. So are subqueries if there is a LIMIT.
    pub(crate) fn ordered(
        &mut self,
        mut plan: Plan,
        mut items: Vec<Item>,
        ordering: &Ordering<'_>,
        has_limit: bool,
    ) -> SqlResult<Ordered> {
        let Ordering { keys, distinct } = ordering;
        // Set-returning functions run in lockstep, so either all of them wait or none.
        let sorts_sets = items
            .iter()
            .any(|item| item.is_key && self.has_set_function(&item.expr));
        let is_postponed = |item: &Item| match self.has_set_function(&item.expr) {
            true => !sorts_sets,
            false => {
                is_volatile(&item.expr)
                    || (has_limit && item.expr.any(&mut |part| matches!(part.kind, Kind::Subquery(_))))
            }
        };
        let early = items
            .iter_mut()
            .filter(|item| keys.is_empty() || item.is_key || !is_postponed(item))
            .collect();
        plan = self.compute_items(plan, early)?;
        let mut order = Vec::new();
        for (position, key) in keys {
            order.push(self.sort_key(items[*position].expr.clone(), key)?);
        }
        let sorted = |plan| match order.is_empty() {
            true => plan,
            false => Plan::Sort(Box::new(plan), order.clone()),
        };
        plan = match distinct {
            None => sorted(plan),
            Some(positions) => {
                let exprs = positions
                    .iter()
                    .map(|position| self.equality_key(items[*position].expr.clone()))
                    .collect::<SqlResult<_>>()?;
                // The sort comes first only if it decides which of the duplicates stays.
                match keys.iter().all(|(position, _)| positions.contains(position)) {
                    true => sorted(Plan::Distinct(Box::new(plan), exprs)),
                    false => Plan::Distinct(Box::new(sorted(plan)), exprs),
                }
            }
        };
        Ok(Ordered {
            query: self.projected(plan, items)?,
            order,
            locks: Vec::new(),
        })
    }

    /// The keys of an ORDER BY within a call or a window.
    pub(crate) fn sort_keys(&mut self, written: &[ast::OrderBy]) -> SqlResult<Vec<SortKey>> {
        let mut keys = Vec::new();
        for key in written {
            let value = self.expr(&key.expr)?;
            keys.push(self.sort_key(value, key)?);
        }
        Ok(keys)
    }

    /// The key that sorts by a value as an element of ORDER BY says.
    pub(crate) fn sort_key(&mut self, value: Expr, written: &ast::OrderBy) -> SqlResult<SortKey> {
        let ast::OrderBy {
            expr,
            direction,
            nulls_first,
        } = written;
        let value = self.settled(value)?;
        let sorted = match direction {
            Some(ast::SortDirection::Using(operator)) => self.sorted_using(value, operator),
            None | Some(ast::SortDirection::Ascending) => self.sortable(value).map(|key| (key, false)),
            Some(ast::SortDirection::Descending) => self.sortable(value).map(|key| (key, true)),
        };
        let (expr, is_descending) = sorted.map_err(|error| self.at(error, expr.start()))?;
        Ok(SortKey {
            expr,
            is_descending,
            nulls_first: nulls_first.unwrap_or(is_descending),
        })
    }

    /// The key for `USING operator`, and whether it descends.
    fn sorted_using(&mut self, value: Expr, operator: &ast::Operator) -> SqlResult<(Expr, bool)> {
        let name = self.symbol(operator)?;
        self.find_operator(&name, &[value.ty.oid; 2])?;
        match &*name {
            "<" | ">" | "#<#" | "#>#" => Ok((self.sortable(value)?, name.contains('>'))),
            // These compare bytes under every collation.
            "~<~" | "~>~" => Ok((value, name == "~>~")),
            _ => Err(
                SqlError::wrong_object(format!("operator {name} is not a valid ordering operator"))
                    .hint("Ordering operators must be \"<\" or \">\" members of btree operator families."),
            ),
        }
    }

    fn sortable(&mut self, value: Expr) -> SqlResult<Expr> {
        self.require_comparable(value.ty, "an ordering")
            .map_err(|error| error.hint("Use an explicit ordering operator or modify the query."))?;
        self.collated_key(value)
    }

    /// Refuses a type whose values cannot be grouped.
    pub(crate) fn require_equality(&self, ty: Type) -> SqlResult<()> {
        self.require_comparable(ty, "an equality")
    }

    fn require_comparable(&self, ty: Type, operator: &str) -> SqlResult<()> {
        if !self.catalog.has_order(ty.oid) && !self.is_lenient() {
            let what = format!(
                "could not identify {operator} operator for type {}",
                self.type_name(ty.oid)
            );
            return Err(SqlError::new(state::UNDEFINED_FUNCTION, what));
        }
        Ok(())
    }
}
