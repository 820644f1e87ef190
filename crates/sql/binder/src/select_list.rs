//! The select list, and how other clauses refer to its items.

use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{Plan, Query, QueryColumn};
use meridian_sql_parser::ast::{self, Location};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::level::Origin;
use crate::resolve::Resolved;
use crate::scope::{COMPUTED, ScopeColumn};
use crate::{Binder, Clause};

/// PostgreSQL's limit, which keeps the count within what the wire protocol can send.
const MAX_ITEMS: usize = 1_664;

/// An item of a select list.
pub(crate) struct Item {
    pub(crate) expr: Expr,
    /// An item without one is not a part of the result: it exists for ORDER BY or the like.
    pub(crate) name: Option<String>,
    pub(crate) source: (Oid, i16),
    pub(crate) location: Location,
    /// Whether ORDER BY, GROUP BY or DISTINCT uses it.
    pub(crate) is_key: bool,
}

impl Item {
    pub(crate) fn unnamed(expr: Expr, location: Location) -> Self {
        Self {
            expr,
            name: None,
            source: COMPUTED,
            location,
            is_key: true,
        }
    }

    pub(crate) fn new(column: ScopeColumn, location: Location) -> Self {
        Self {
            expr: column.value,
            name: Some(column.name),
            source: column.source,
            location,
            is_key: false,
        }
    }
}

impl Binder<'_> {
    /// A select list or RETURNING, with its stars expanded.
    pub(crate) fn select_list(&mut self, written: &[ast::SelectItem]) -> SqlResult<Vec<Item>> {
        let mut items = Vec::with_capacity(written.len());
        for ast::SelectItem { expr, alias } in written {
            let location = expr.start();
            match self.expand_star(expr)? {
                Some(columns) => items.extend(columns.into_iter().map(|column| Item::new(column, location))),
                None => {
                    let value = self.expr(expr)?;
                    let name = alias
                        .as_ref()
                        .map(|alias| alias.value.clone())
                        .or_else(|| self.bound_output_name(expr));
                    let mut column = ScopeColumn::new(name.unwrap_or_else(|| "?column?".to_owned()), value);
                    if let ast::ExprKind::Column(parts) = &expr.kind
                        && let Ok(Resolved::Column(named)) = self.resolve_column(parts)
                    {
                        column.source = named.source;
                    }
                    if column.value.ty.oid == Oid::RECORD {
                        column.value = self.settled(column.value)?;
                    }
                    items.push(Item::new(column, location));
                }
            }
            if items.len() > MAX_ITEMS && !self.is_lenient() {
                let what = format!("target lists can have at most {MAX_ITEMS} entries");
                return Err(SqlError::new(state::TOO_MANY_COLUMNS, what));
            }
        }
        Ok(items)
    }

    /// The columns for which `*`, `t.*` or `(row).*` stands; `None` for other expressions.
    pub(crate) fn expand_star(&mut self, expr: &ast::Expr) -> SqlResult<Option<Vec<ScopeColumn>>> {
        let columns = match &expr.kind {
            ast::ExprKind::Star(parts) => match self.named_variable(parts, true, expr.location)? {
                Some(_) => self.all_fields(expr, &[])?,
                None => self.range_columns(parts, expr)?,
            },
            ast::ExprKind::Indirection { base, path } => match path.split_last() {
                Some((ast::Indirection::Star, path)) => self.all_fields(base, path)?,
                _ => return Ok(None),
            },
            _ => return Ok(None),
        };
        self.mention_star(expr, || {
            columns.iter().map(|column| column.name.clone()).collect()
        });
        Ok(Some(columns))
    }

    /// The columns of the range that qualifies a star, or of all ranges.
    fn range_columns(&mut self, qualifier: &[String], expr: &ast::Expr) -> SqlResult<Vec<ScopeColumn>> {
        let columns: Vec<ScopeColumn> = if qualifier.is_empty() {
            if self.level.scope.entries.is_empty() {
                return Err(self.error_at(
                    state::SYNTAX_ERROR,
                    "SELECT * with no tables specified is not valid",
                    expr.location,
                ));
            }
            self.level
                .scope
                .entries
                .iter()
                .try_for_each(|entry| self.check_reference(entry))?;
            self.level.scope.star().cloned().collect()
        } else {
            let range = self
                .resolve_range(qualifier)
                .map_err(|error| self.at(error, expr.location))?;
            range.star().cloned().collect()
        };
        for column in &columns {
            self.note_reference(&column.value, expr.location);
        }
        Ok(columns)
    }

    /// The position of the item that ORDER BY, GROUP BY or DISTINCT ON means: by its name, by its
    /// number, or by an equal expression. Another expression becomes an item without a name.
    pub(crate) fn key_item(
        &mut self,
        written: &ast::Expr,
        items: &mut Vec<Item>,
        clause: Clause,
    ) -> SqlResult<usize> {
        let named = self
            .named_item(written, items, clause)
            .map_err(|error| self.at(error, written.start()))?;
        let position = match named {
            Some(position) => position,
            None => {
                let expr = self.in_clause(clause, |binder| binder.expr(written))?;
                let expr = self.settled(expr)?;
                items
                    .iter()
                    .position(|item| item.expr == expr)
                    .unwrap_or_else(|| {
                        items.push(Item::unnamed(expr, written.start()));
                        items.len() - 1
                    })
            }
        };
        let item = &mut items[position];
        item.is_key = true;
        item.expr = self.settled(item.expr.take())?;
        if clause == Clause::GroupBy {
            for (origin, code, kind) in [
                (Origin::Aggregate, state::GROUPING_ERROR, "aggregate"),
                (Origin::Window, state::WINDOWING_ERROR, "window"),
            ] {
                if let Some(call) = self.call_in(&item.expr, origin) {
                    return Err(self.error_at(
                        code,
                        format!("{kind} functions are not allowed in GROUP BY"),
                        call,
                    ));
                }
            }
        }
        Ok(position)
    }

    fn named_item(&self, written: &ast::Expr, items: &[Item], clause: Clause) -> SqlResult<Option<usize>> {
        match &written.kind {
            ast::ExprKind::Column(parts) => {
                let [name] = parts.as_slice() else { return Ok(None) };
                // GROUP BY prefers the columns of the input, and the others those of the result.
                if clause == Clause::GroupBy && self.column_in(&self.level, name)?.is_some() {
                    return Ok(None);
                }
                let mut found = items
                    .iter()
                    .enumerate()
                    .filter(|(_, item)| item.name.as_ref() == Some(name));
                let Some((position, first)) = found.next() else {
                    return Ok(None);
                };
                if found.any(|(_, other)| other.expr != first.expr) && !self.is_lenient() {
                    let what = format!("{} \"{name}\" is ambiguous", clause.name());
                    return Err(SqlError::new(state::AMBIGUOUS_COLUMN, what));
                }
                Ok(Some(position))
            }
            ast::ExprKind::Literal(ast::Literal::Integer(number)) if i32::try_from(*number).is_ok() => {
                let position = usize::try_from(number - 1).ok();
                if position
                    .and_then(|position| items.get(position))
                    .is_none_or(|item| item.name.is_none())
                {
                    let what = format!("{} position {number} is not in select list", clause.name());
                    return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
                }
                Ok(position)
            }
            ast::ExprKind::Literal(_) if !self.is_lenient() => Err(SqlError::syntax(format!(
                "non-integer constant in {}",
                clause.name()
            ))),
            _ => Ok(None),
        }
    }

    /// Adds the operators that compute items, which then are references to their columns.
    pub(crate) fn compute_items(&mut self, plan: Plan, items: Vec<&mut Item>) -> SqlResult<Plan> {
        let plan = self.expand_sets(plan, &mut items.iter().map(|item| &item.expr));
        let mut columns = Vec::new();
        for item in items {
            if !matches!(item.expr.kind, Kind::Var(id) if self.is_local(id)) {
                let (id, ty) = (self.column_for(&item.expr)?, item.expr.ty);
                columns.push((id, std::mem::replace(&mut item.expr, Expr::var(id, ty))));
            }
        }
        Ok(plan.project(columns))
    }

    /// The query whose result is the named items.
    pub(crate) fn projected(&mut self, plan: Plan, mut items: Vec<Item>) -> SqlResult<Query> {
        let plan = self.compute_items(plan, items.iter_mut().collect())?;
        let column = |item: Item| match item.expr.kind {
            Kind::Var(id) => Some(QueryColumn {
                source: item.source,
                ..QueryColumn::new(id, item.name?, item.expr.ty)
            }),
            _ => None,
        };
        Ok(Query {
            plan,
            columns: items.into_iter().filter_map(column).collect(),
        })
    }
}
