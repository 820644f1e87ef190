//! GROUP BY: expressions over the rows of the input become expressions over the rows of the groups.

use std::collections::HashSet;
use std::sync::Arc;

use sqlparser::ast::{self, GroupByExpr, GroupByWithModifier};

use super::select::Item;
use super::{Binder, Clause, Scope, fill, same};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind, Slot};
use meridian_sql_ir::plan::{AggregateCall, Bound, FunctionCall, Grouping, Plan, Subquery, WindowCall};
use crate::syntax::adapt::DISTINCT_SETS;
use meridian_sql_types::{Oid, SqlError, SqlResult};

/// The expressions of a SELECT that are computed after grouping.
pub(crate) struct Upper {
    pub(crate) items: Vec<Item>,
    pub(crate) having: Option<Expr>,
    pub(crate) aggregates: Vec<AggregateCall>,
    pub(crate) windows: Vec<WindowCall>,
    pub(crate) sets: Vec<FunctionCall>,
    pub(crate) subqueries: Vec<Subquery>,
    pub(crate) mentions: Vec<(usize, Option<u32>)>,
}

impl Upper {
    /// Calls `visit` for each expression except those of subqueries.
    pub(crate) fn each(&mut self, visit: &mut dyn FnMut(&mut Expr)) {
        self.items.iter_mut().for_each(|item| visit(&mut item.expr));
        self.having.iter_mut().for_each(&mut *visit);
        for call in &mut self.windows {
            let order = call.order.iter_mut().map(|key| &mut key.expr);
            let all = call
                .args
                .iter_mut()
                .chain(&mut call.filter)
                .chain(&mut call.partition)
                .chain(order);
            all.for_each(&mut *visit);
            for bound in [&mut call.frame.start, &mut call.frame.end] {
                if let Bound::Preceding(expr) | Bound::Following(expr) = bound {
                    visit(expr);
                }
            }
        }
        self.sets
            .iter_mut()
            .flat_map(|call| &mut call.args)
            .for_each(visit);
    }
}

/// The keys of a GROUP BY.
struct Keys<'s> {
    exprs: Vec<Expr>,
    sets: Vec<Vec<usize>>,
    scope: &'s Scope,
    /// Where the columns stand.
    mentions: &'s [(usize, Option<u32>)],
    /// For each column whether the keys determine it, because they contain the primary key of its
    /// table.
    is_determined: Vec<bool>,
}

impl Keys<'_> {
    fn add(&mut self, expr: Expr) -> usize {
        let known = self.exprs.iter().position(|known| same(known, &expr));
        known.unwrap_or_else(|| {
            self.exprs.push(expr);
            self.exprs.len() - 1
        })
    }

    /// The place of a column in the rows of the groups.
    fn column(&mut self, place: usize) -> SqlResult<usize> {
        let is_it = |key: &Expr| matches!(key.kind, Kind::Column(found) if found == place);
        if let Some(known) = self.exprs.iter().position(is_it) {
            return Ok(known);
        }
        let column = self.scope.columns.get(place);
        if self.is_determined.get(place) == Some(&true)
            && let [set] = &mut *self.sets
        {
            let ty = column.map_or(Oid::TEXT.into(), |column| column.ty);
            self.exprs.push(Expr::column(place, ty));
            set.push(self.exprs.len() - 1);
            return Ok(self.exprs.len() - 1);
        }
        let name = column.map_or_else(String::new, |column| match &column.table {
            Some(table) => format!("{table}.{}", column.name),
            None => column.name.clone(),
        });
        let what = format!(
            "column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate function"
        );
        let mention = self.mentions.iter().find(|(found, _)| *found == place);
        Err(SqlError::new(state::GROUPING_ERROR, what).at(mention.and_then(|(_, place)| *place)))
    }

    /// Makes an expression over the input one over the rows of the groups.
    fn regroup(&mut self, expr: &mut Expr) -> SqlResult<()> {
        let mut error = None;
        expr.replace(&mut |part| {
            if let Some(known) = self.exprs.iter().position(|key| same(key, part)) {
                return Some(Expr::column(known, part.ty));
            }
            let Kind::Column(place) = part.kind else {
                return None;
            };
            match self.column(place) {
                Ok(known) => Some(Expr::column(known, part.ty)),
                Err(found) => {
                    error.get_or_insert(found);
                    None
                }
            }
        });
        error.map_or(Ok(()), Err)
    }

    /// The same for a subquery, which sees the row as its nearest enclosing one.
    fn regroup_subquery(&mut self, subquery: &mut Subquery) -> SqlResult<()> {
        for input in subquery.kind.inputs() {
            self.regroup(input)?;
        }
        let mut error = None;
        subquery.plan.transform(0, &mut |expr, depth| {
            expr.transform(&mut |part| {
                if let Kind::Outer(level, place) = &mut part.kind
                    && *level == depth
                {
                    match self.column(*place) {
                        Ok(known) => *place = known,
                        Err(found) => {
                            error.get_or_insert(found);
                        }
                    }
                }
            });
        });
        error.map_or(Ok(()), Err)
    }
}

impl Binder<'_> {
    /// Adds the step that groups the rows. `inner`: the subqueries in the arguments of aggregates.
    #[allow(clippy::too_many_arguments)] // the parts of a SELECT
    pub(crate) fn grouped(
        &mut self,
        mut plan: Plan,
        width: &mut usize,
        group_by: &GroupByExpr,
        inner: Vec<Subquery>,
        scope: &Scope,
        visible: usize,
        upper: &mut Upper,
    ) -> SqlResult<Plan> {
        let mut clause = Clause::plain("GROUP BY");
        let mentions = std::mem::take(&mut upper.mentions);
        let mut keys = Keys {
            exprs: Vec::new(),
            sets: vec![Vec::new()],
            scope,
            mentions: &mentions,
            is_determined: Vec::new(),
        };
        if let GroupByExpr::Expressions(exprs, modifiers) = group_by {
            let (is_distinct, exprs) = match exprs.as_slice() {
                [ast::Expr::Identifier(mark), exprs @ ..] if mark.value == DISTINCT_SETS => (true, exprs),
                exprs => (false, exprs),
            };
            for expr in exprs {
                let sets = self.grouping_sets(expr, scope, visible, upper, &mut keys, &mut clause)?;
                cross(&mut keys.sets, &sets);
            }
            for modifier in modifiers {
                let GroupByWithModifier::GroupingSets(expr) = modifier else {
                    return Err(SqlError::unsupported("GROUP BY … WITH"));
                };
                let sets = self.grouping_sets(expr, scope, visible, upper, &mut keys, &mut clause)?;
                cross(&mut keys.sets, &sets);
            }
            if is_distinct {
                let mut known = HashSet::new();
                keys.sets.retain(|set| {
                    let mut set = set.clone();
                    set.sort_unstable();
                    known.insert(set)
                });
            }
        }
        keys.is_determined = self.determined(&keys.exprs, scope);
        plan = clause.apply(plan, width, &mut keys.exprs);
        let mut aggregates = std::mem::take(&mut upper.aggregates);
        let inputs = aggregates.iter_mut().flat_map(|call| {
            let order = call.order.iter_mut().map(|key| &mut key.expr);
            call.args.iter_mut().chain(&mut call.filter).chain(order)
        });
        plan = super::apply(Slot::Inner, inner, plan, width, inputs);
        for call in &mut aggregates {
            if let Some(places) = &mut call.grouping {
                for arg in std::mem::take(&mut call.args) {
                    let place = keys.exprs.iter().position(|key| same(key, &arg)).ok_or_else(|| {
                        let what = "arguments to GROUPING must be grouping expressions of the associated query level";
                        SqlError::new(state::GROUPING_ERROR, what)
                    })?;
                    places.push(place);
                }
            }
        }
        let mut result = Ok(());
        upper.each(&mut |expr| {
            if result.is_ok() {
                result = keys.regroup(expr);
            }
        });
        result?;
        for subquery in &mut upper.subqueries {
            keys.regroup_subquery(subquery)?;
        }
        let first = keys.exprs.len();
        upper.each(&mut |expr| fill(Slot::Aggregate, first, [expr]));
        for subquery in &mut upper.subqueries {
            fill(Slot::Aggregate, first, subquery.kind.inputs());
        }
        *width = first + aggregates.len();
        Ok(Plan::Aggregate(Box::new(Grouping {
            input: plan,
            keys: keys.exprs,
            sets: keys.sets,
            aggregates,
        })))
    }

    /// The sets of keys that one element of GROUP BY stands for.
    fn grouping_sets(
        &mut self,
        expr: &ast::Expr,
        scope: &Scope,
        visible: usize,
        upper: &Upper,
        keys: &mut Keys<'_>,
        clause: &mut Clause,
    ) -> SqlResult<Vec<Vec<usize>>> {
        let mut places = |binder: &mut Self, exprs: &[ast::Expr]| -> SqlResult<Vec<usize>> {
            let mut places = Vec::new();
            for expr in exprs {
                let bound = binder.group_key(expr, scope, visible, upper, clause)?;
                places.push(keys.add(bound));
            }
            Ok(places)
        };
        Ok(match expr {
            ast::Expr::Rollup(parts) => {
                let parts = parts
                    .iter()
                    .map(|part| places(self, part))
                    .collect::<SqlResult<Vec<_>>>()?;
                (0..=parts.len())
                    .rev()
                    .map(|count| parts.iter().take(count).flatten().copied().collect())
                    .collect()
            }
            ast::Expr::Cube(parts) => {
                if parts.len() > 12 {
                    return Err(SqlError::new(
                        state::TOO_MANY_COLUMNS,
                        "CUBE is limited to 12 elements",
                    ));
                }
                let parts = parts
                    .iter()
                    .map(|part| places(self, part))
                    .collect::<SqlResult<Vec<_>>>()?;
                let set = |mask: usize| {
                    let chosen = parts
                        .iter()
                        .enumerate()
                        .filter(|(place, _)| mask & (1 << place) != 0);
                    chosen.flat_map(|(_, part)| part.iter().copied()).collect()
                };
                (0..1 << parts.len()).rev().map(set).collect()
            }
            ast::Expr::GroupingSets(sets) => sets
                .iter()
                .map(|set| places(self, set))
                .collect::<SqlResult<Vec<_>>>()?,
            ast::Expr::Tuple(exprs) => vec![places(self, exprs)?],
            other => vec![places(self, std::slice::from_ref(other))?],
        })
    }

    /// A key: an expression over the input, or an item of the select list by its number or name.
    fn group_key(
        &mut self,
        expr: &ast::Expr,
        scope: &Scope,
        visible: usize,
        upper: &Upper,
        clause: &mut Clause,
    ) -> SqlResult<Expr> {
        let item = match expr {
            ast::Expr::Value(value) => match &value.value {
                ast::Value::Number(number, _) => {
                    let place = number
                        .parse::<usize>()
                        .ok()
                        .and_then(|number| number.checked_sub(1));
                    let item = place
                        .filter(|place| *place < visible)
                        .and_then(|place| upper.items.get(place));
                    Some(item.ok_or_else(|| {
                        let what = format!("GROUP BY position {number} is not in select list");
                        self.at(SqlError::new(state::INVALID_COLUMN_REFERENCE, what), expr)
                    })?)
                }
                _ => None,
            },
            ast::Expr::Identifier(name) => {
                let name = super::ident(name);
                let item = || upper.items.iter().take(visible).find(|item| item.is_named(&name));
                match scope.find(None, None, &name)? {
                    Some(_) => None,
                    None => item(),
                }
            }
            _ => None,
        };
        let bound = match item {
            None => {
                let bound = self.expr(expr, scope, clause)?;
                self.settled(bound)?
            }
            Some(item) => item.expr.clone(),
        };
        let mut has_aggregate = false;
        bound.walk(&mut |part| {
            has_aggregate |= matches!(part.kind, Kind::Slot(Slot::Aggregate | Slot::Window, _))
        });
        if has_aggregate {
            return Err(SqlError::new(
                state::GROUPING_ERROR,
                "aggregate functions are not allowed in GROUP BY",
            ));
        }
        Ok(bound)
    }

    fn determined(&self, keys: &[Expr], scope: &Scope) -> Vec<bool> {
        let is_key = |table: &Option<String>, source: (Oid, i16)| {
            keys.iter().any(|key| match key.kind {
                Kind::Column(place) => scope
                    .columns
                    .get(place)
                    .is_some_and(|column| column.table == *table && column.source == source),
                _ => false,
            })
        };
        let determined = |column: &super::ScopeColumn| {
            let primary = self
                .catalog
                .table(column.source.0)
                .and_then(|table| table.primary_key());
            primary.is_some_and(|primary| {
                let mut columns = primary.columns.iter();
                columns.all(|part| {
                    let id = i16::try_from(part.column).unwrap_or_default();
                    is_key(&column.table, (column.source.0, id))
                })
            })
        };
        scope.columns.iter().map(determined).collect()
    }
}

/// Combines each set with each of the others.
fn cross(sets: &mut Vec<Vec<usize>>, others: &[Vec<usize>]) {
    let combine = |set: &Vec<usize>| {
        let set = Arc::new(set.clone());
        others.iter().map(move |other| {
            let mut both = (*set).clone();
            both.extend(other.iter().filter(|place| !set.contains(place)));
            both
        })
    };
    *sets = sets.iter().flat_map(combine).collect();
}
