//! SELECT: its list, its clauses and the steps between them.

use sqlparser::ast::{self, Distinct, OrderByExpr, SelectItem, SelectItemQualifiedWildcardKind};

use super::from::Source;
use super::grouping::Upper;
use super::locks::{Locking, key_types, not_lockable};
use super::names::object_name;
use super::order::{output_place, sort_key};
use super::output::output_name;
use super::query::Selected;
use super::{Binder, Clause, Scope, ident, same};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind, Slot};
use meridian_sql_ir::plan::{FunctionScan, Join, JoinKind, Plan, QueryColumn, RowLock, lift};
use meridian_sql_types::{Oid, SqlError, SqlResult};

/// An expression of the select list.
pub(crate) struct Item {
    pub(crate) expr: Expr,
    name: String,
    source: (Oid, i16),
}

impl Item {
    pub(crate) fn is_named(&self, name: &str) -> bool {
        self.name == name
    }

    /// The column of the result, and its value.
    pub(crate) fn parts(self) -> (QueryColumn, Expr) {
        let column = QueryColumn {
            name: self.name,
            ty: self.expr.ty,
            source: self.source,
        };
        (column, self.expr)
    }
}

impl Binder<'_> {
    pub(super) fn select(
        &mut self,
        select: &ast::Select,
        order: &[OrderByExpr],
        locking: &Locking,
    ) -> SqlResult<Selected> {
        if select.into.is_some() {
            return Err(SqlError::unsupported("SELECT INTO").hint("Use CREATE TABLE AS."));
        }
        if select.top.is_some() || select.qualify.is_some() || !select.lateral_views.is_empty() {
            return Err(SqlError::new(
                state::SYNTAX_ERROR,
                "this form of SELECT is not part of PostgreSQL",
            ));
        }
        let around = std::mem::replace(&mut self.locking, locking.clone());
        let source = self.from(&select.from);
        self.locking = around;
        let source = source?;
        let windows = select
            .named_window
            .iter()
            .map(|ast::NamedWindowDefinition(name, window)| {
                let spec = match window {
                    ast::NamedWindowExpr::WindowSpec(spec) => spec.clone(),
                    ast::NamedWindowExpr::NamedWindow(base) => ast::WindowSpec {
                        window_name: Some(base.clone()),
                        partition_by: Vec::new(),
                        order_by: Vec::new(),
                        window_frame: None,
                    },
                };
                (ident(name), spec)
            });
        let windows = windows.collect();
        let outside = std::mem::replace(&mut self.windows, windows);
        let selected = self.select_from(select, source, order, locking);
        self.windows = outside;
        selected
    }

    fn select_from(
        &mut self,
        select: &ast::Select,
        source: Source,
        order: &[OrderByExpr],
        locking: &Locking,
    ) -> SqlResult<Selected> {
        let scope = source.scope;
        let mut plan = source.plan;
        let mut width = scope.width();
        if let Some(condition) = &select.selection {
            plan = self.filtered(plan, &mut width, condition, &scope)?;
        }
        let mut clause = Clause {
            name: "SELECT",
            aggregates: Some(Vec::new()),
            windows: Some(Vec::new()),
            sets: Some(Vec::new()),
            ..Clause::default()
        };
        let mut items = self.items(&select.projection, &scope, &mut clause)?;
        let visible = items.len();
        let mut keys = Vec::new();
        for key in order {
            let place = self.item_place(&key.expr, visible, &mut items, &scope, &mut clause);
            keys.push((place.map_err(|error| self.at(error, &key.expr))?, key));
        }
        let mut on = Vec::new();
        match &select.distinct {
            Some(Distinct::On(exprs)) => {
                for expr in exprs {
                    on.push(self.item_place(expr, visible, &mut items, &scope, &mut clause)?);
                }
                if !keys.iter().take(on.len()).all(|(place, _)| on.contains(place)) {
                    let what = "SELECT DISTINCT ON expressions must match initial ORDER BY expressions";
                    let error = SqlError::new(state::INVALID_COLUMN_REFERENCE, what);
                    let unsorted = exprs
                        .iter()
                        .zip(&on)
                        .find(|(_, place)| !keys.iter().take(on.len()).any(|(sorted, _)| sorted == *place));
                    return Err(match unsorted {
                        Some((expr, _)) => self.at(error, expr),
                        None => error,
                    });
                }
            }
            Some(Distinct::Distinct) if items.len() > visible => {
                let what = "for SELECT DISTINCT, ORDER BY expressions must appear in select list";
                let error = SqlError::new(state::INVALID_COLUMN_REFERENCE, what);
                let hidden = keys.iter().find(|(place, _)| *place >= visible);
                return Err(match hidden {
                    Some((_, key)) => self.at(error, &key.expr),
                    None => error,
                });
            }
            _ => {}
        }
        let having = match &select.having {
            None => None,
            Some(having) => {
                let outside = (clause.windows.take(), clause.sets.take());
                clause.name = "HAVING";
                let bound = self.condition_of(having, &scope, &mut clause, "HAVING");
                (clause.windows, clause.sets) = outside;
                Some(bound?)
            }
        };
        locking.check_names(&scope)?;
        let row_locks = row_locks(&scope, &mut items);
        let mut upper = Upper {
            items,
            having,
            aggregates: clause.aggregates.take().unwrap_or_default(),
            windows: clause.windows.take().unwrap_or_default(),
            sets: clause.sets.take().unwrap_or_default(),
            subqueries: std::mem::take(&mut clause.subqueries),
            mentions: std::mem::take(&mut clause.mentions),
        };
        let is_grouped = match &select.group_by {
            ast::GroupByExpr::Expressions(exprs, _) => !exprs.is_empty(),
            ast::GroupByExpr::All(_) => return Err(SqlError::unsupported("GROUP BY ALL")),
        };
        let merging = [
            (
                matches!(select.distinct, Some(Distinct::Distinct | Distinct::On(_))),
                "DISTINCT clause",
            ),
            (is_grouped, "GROUP BY clause"),
            (upper.having.is_some(), "HAVING clause"),
            (!upper.aggregates.is_empty(), "aggregate functions"),
            (!upper.windows.is_empty(), "window functions"),
        ];
        if let Some((_, with)) = merging.iter().find(|(has, _)| *has && !row_locks.is_empty()) {
            return Err(not_lockable(with));
        }
        if is_grouped || upper.having.is_some() || !upper.aggregates.is_empty() {
            let inner = std::mem::take(&mut clause.inner);
            plan = self.grouped(
                plan,
                &mut width,
                &select.group_by,
                inner,
                &scope,
                visible,
                &mut upper,
            )?;
        }
        let plan = upper.finish(plan, width);
        let plan = Plan::Project(
            Box::new(plan),
            upper.items.iter().map(|item| item.expr.clone()).collect(),
        );
        let hidden = upper.items.len() - visible;
        let column = |place: usize| {
            let ty = upper
                .items
                .get(place)
                .map_or(Oid::TEXT.into(), |item| item.expr.ty);
            Expr::column(place, ty)
        };
        let mut order = Vec::new();
        for (place, key) in keys {
            order.push(sort_key(column(place), key)?);
        }
        let sorted = |plan: Plan| match order.is_empty() {
            true => plan,
            false => Plan::Sort {
                input: Box::new(plan),
                keys: order.clone(),
            },
        };
        let plan = match &select.distinct {
            // The first row of each group counts, so they are sorted before.
            Some(Distinct::On(_)) => {
                Plan::Distinct(Box::new(sorted(plan)), Some(on.into_iter().map(column).collect()))
            }
            Some(Distinct::Distinct) => sorted(Plan::Distinct(Box::new(plan), None)),
            _ => sorted(plan),
        };
        let columns = upper.items.into_iter().take(visible).map(|item| QueryColumn {
            name: item.name,
            ty: item.expr.ty,
            source: item.source,
        });
        Ok(Selected {
            plan,
            columns: columns.collect(),
            hidden,
            order,
            locks: row_locks,
        })
    }

    /// WHERE.
    pub(crate) fn filtered(
        &mut self,
        plan: Plan,
        width: &mut usize,
        condition: &ast::Expr,
        scope: &Scope,
    ) -> SqlResult<Plan> {
        let mut clause = Clause::plain("WHERE");
        let mut condition = self.condition_of(condition, scope, &mut clause, "WHERE")?;
        let plan = clause.apply(plan, width, [&mut condition]);
        Ok(Plan::Filter(Box::new(plan), condition))
    }

    /// The select list.
    pub(crate) fn items(
        &mut self,
        projection: &[SelectItem],
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<Vec<Item>> {
        let mut items = Vec::new();
        for item in projection {
            let (expr, alias) = match item {
                SelectItem::UnnamedExpr(expr) => (expr, None),
                SelectItem::ExprWithAlias { expr, alias } => (expr, Some(ident(alias))),
                SelectItem::ExprWithAliases { .. } => return Err(SqlError::unsupported("several aliases")),
                SelectItem::Wildcard(_) => {
                    if scope.width() == 0 {
                        let what = "SELECT * with no tables specified is not valid";
                        return Err(self.at(SqlError::new(state::SYNTAX_ERROR, what), item));
                    }
                    self.mention_star(item, None, scope);
                    items.extend(star(scope, None));
                    continue;
                }
                SelectItem::QualifiedWildcard(SelectItemQualifiedWildcardKind::ObjectName(name), _) => {
                    let (_, table) = object_name(name);
                    if !scope.has_table(&table) {
                        let what = format!("missing FROM-clause entry for table \"{table}\"");
                        return Err(self.at(SqlError::new(state::UNDEFINED_TABLE, what), name));
                    }
                    self.mention_star(item, Some(&table), scope);
                    items.extend(star(scope, Some(&table)));
                    continue;
                }
                SelectItem::QualifiedWildcard(..) => {
                    return Err(SqlError::unsupported("the expansion of a row with .*"));
                }
            };
            let mut bound = self.expr(expr, scope, clause)?;
            if matches!(bound.kind, Kind::Row(_)) {
                bound = self.settled(bound)?;
            }
            let source = match bound.kind {
                Kind::Column(place) => scope.columns.get(place).map(|column| column.source),
                _ => None,
            };
            items.push(Item {
                name: alias.unwrap_or_else(|| output_name(expr).unwrap_or_else(|| "?column?".to_owned())),
                source: source.unwrap_or((Oid(0), 0)),
                expr: bound,
            });
        }
        Ok(items)
    }

    /// The item that ORDER BY or DISTINCT ON means: by its number, its name or as an expression,
    /// which is added as a hidden item if it is not one yet.
    fn item_place(
        &mut self,
        expr: &ast::Expr,
        visible: usize,
        items: &mut Vec<Item>,
        scope: &Scope,
        clause: &mut Clause,
    ) -> SqlResult<usize> {
        let columns: Vec<QueryColumn> = items
            .iter()
            .take(visible)
            .map(|item| QueryColumn {
                name: item.name.clone(),
                ty: item.expr.ty,
                source: item.source,
            })
            .collect();
        match output_place(expr, &columns) {
            Ok(Some(place)) => return Ok(place),
            Ok(None) => {}
            // Two items with one name are no problem if they are the same.
            Err(error) => {
                let ast::Expr::Identifier(name) = expr else {
                    return Err(error);
                };
                let name = ident(name);
                let mut named = items.iter().enumerate().filter(|(_, item)| item.name == name);
                if let Some((place, first)) = named.next()
                    && named.all(|(_, other)| same(&first.expr, &other.expr))
                {
                    return Ok(place);
                }
                return Err(error);
            }
        }
        let bound = self.expr(expr, scope, clause)?;
        let bound = self.settled(bound)?;
        if let Some(place) = items.iter().position(|item| same(&item.expr, &bound)) {
            return Ok(place);
        }
        items.push(Item {
            expr: bound,
            name: String::new(),
            source: (Oid(0), 0),
        });
        Ok(items.len() - 1)
    }
}

/// The locks of a SELECT. The keys of their rows become hidden items.
fn row_locks(scope: &Scope, items: &mut Vec<Item>) -> Vec<RowLock> {
    let mut locks = scope.locks.clone();
    for lock in &mut locks {
        let types = key_types(lock);
        for (place, ty) in lock.key.iter_mut().zip(types) {
            items.push(Item {
                expr: Expr::column(*place, ty),
                name: String::new(),
                source: (Oid(0), 0),
            });
            *place = items.len() - 1;
        }
    }
    locks
}

impl Upper {
    /// The steps between grouping and the select list.
    fn finish(&mut self, mut plan: Plan, mut width: usize) -> Plan {
        let subqueries = std::mem::take(&mut self.subqueries);
        let mut exprs = Vec::new();
        self.each(&mut |expr| exprs.push(std::mem::replace(expr, Expr::null(Oid::BOOL))));
        plan = super::apply(Slot::Subquery, subqueries, plan, &mut width, &mut exprs);
        let mut exprs = exprs.into_iter();
        self.each(&mut |expr| {
            if let Some(changed) = exprs.next() {
                *expr = changed;
            }
        });
        if let Some(having) = self.having.take() {
            plan = Plan::Filter(Box::new(plan), having);
        }
        let windows = std::mem::take(&mut self.windows);
        if !windows.is_empty() {
            let count = windows.len();
            plan = Plan::Window(Box::new(plan), windows);
            self.each(&mut |expr| super::fill(Slot::Window, width, [expr]));
            width += count;
        }
        let mut calls = std::mem::take(&mut self.sets);
        if !calls.is_empty() {
            // The functions run beside each row, like a lateral join.
            calls.iter_mut().flat_map(|call| &mut call.args).for_each(lift);
            let scan = FunctionScan {
                calls,
                with_ordinality: false,
            };
            plan = Plan::Join(Box::new(Join {
                left: plan,
                left_width: width,
                right_width: scan.width(),
                right: Plan::Function(scan),
                kind: JoinKind::Inner,
                keys: Vec::new(),
                condition: None,
                is_lateral: true,
                lookup: None,
            }));
            self.each(&mut |expr| super::fill(Slot::Set, width, [expr]));
        }
        plan
    }
}

fn star(scope: &Scope, table: Option<&str>) -> Vec<Item> {
    let item = |place: usize| {
        let column = scope.columns.get(place)?;
        Some(Item {
            expr: Expr::column(place, column.ty),
            name: column.name.clone(),
            source: column.source,
        })
    };
    scope.star(table).into_iter().filter_map(item).collect()
}
