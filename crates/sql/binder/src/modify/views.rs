//! Automatically updatable views: those whose rows are each one row of a single relation.

use meridian_sql_ir::catalog::{Object, View};
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::{ColumnId, Plan, visit_deep};
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::stack::with_stack;
use meridian_sql_types::{SqlError, SqlResult};

use crate::scope::{Range, is_column};
use crate::{Binder, Clause, Found};

/// A value, or the reason why a view or its column cannot be written.
type Updatable<T> = Result<T, &'static str>;

/// Columns are substituted for their names, so views over views can grow exponentially.
const MAX_COLUMN_NODES: usize = 10_000;
/// A higher column becomes a segment: the expression that names it adds its own height, and trees
/// are dropped by recursion.
const MAX_COLUMN_HEIGHT: usize = 1_200;
/// How many levels of rows and COLLATE stay above a segment, because casts look into them.
const VISIBLE_LEVELS: usize = 200;

const NOT_SINGLE: &str =
    "Views that do not select from a single table or view are not automatically updatable.";

/// A view through which a statement writes.
pub(super) struct Layer {
    pub(super) view: View,
    /// For each column its position in the view's base relation.
    pub(super) columns: Vec<Updatable<usize>>,
}

/// `SELECT items FROM base AS alias WHERE filter`
struct Simple<'q> {
    items: &'q [ast::SelectItem],
    base: &'q ast::QualifiedName,
    alias: Option<&'q ast::Alias>,
    filter: Option<&'q ast::Expr>,
    windows: &'q [ast::NamedWindow],
    order_by: &'q [ast::OrderBy],
}

impl<'q> Simple<'q> {
    fn of(query: &'q ast::Query) -> Updatable<Self> {
        // A write locks its rows anyway, and WITH TIES needs a limit.
        let ast::Query {
            with,
            body,
            order_by,
            limit,
            with_ties: _,
            offset,
            locking: _,
            location: _,
        } = query;
        let select = match body {
            ast::QueryBody::Select(select) => select,
            ast::QueryBody::Values(_) => return Err(NOT_SINGLE),
            ast::QueryBody::SetOperation {
                operator: _,
                all: _,
                operands: _,
            } => {
                return Err("Views containing UNION, INTERSECT, or EXCEPT are not automatically updatable.");
            }
        };
        // No view has INTO, and GROUP BY DISTINCT needs a GROUP BY.
        let ast::Select {
            distinct,
            items,
            into: _,
            from,
            filter,
            group_by,
            group_distinct: _,
            having,
            windows,
        } = &**select;
        first_obstacle(&[
            (
                distinct.is_some(),
                "Views containing DISTINCT are not automatically updatable.",
            ),
            (
                !group_by.is_empty(),
                "Views containing GROUP BY are not automatically updatable.",
            ),
            (
                having.is_some(),
                "Views containing HAVING are not automatically updatable.",
            ),
            (
                with.is_some(),
                "Views containing WITH are not automatically updatable.",
            ),
            (
                limit.is_some() || offset.is_some(),
                "Views containing LIMIT or OFFSET are not automatically updatable.",
            ),
        ])?;
        let [
            ast::FromItem::Table {
                relation,
                alias,
                sample: None,
            },
        ] = from.as_slice()
        else {
            return Err(NOT_SINGLE);
        };
        Ok(Self {
            items,
            base: &relation.name,
            alias: alias.as_ref(),
            filter: filter.as_ref(),
            windows,
            order_by,
        })
    }
}

/// The levels of an expression above its segments, with those of the expressions in its subqueries.
fn height(expr: &Expr) -> usize {
    with_stack(|| {
        let mut below = match &expr.kind {
            Kind::Subquery(subquery) => highest_expr(&subquery.query.plan),
            Kind::Segment(_) => return 1,
            _ => 0,
        };
        expr.for_each_child(&mut |child| below = below.max(height(child)));
        below + 1
    })
}

fn highest_expr(plan: &Plan) -> usize {
    let mut highest: usize = 0;
    plan.for_each_input(&mut |input| highest = highest.max(highest_expr(input)));
    plan.exprs(&mut |expr| highest = highest.max(height(expr)));
    highest
}

/// Keeps the part of a column that lies below so many levels within [`MAX_COLUMN_HEIGHT`].
fn limit_height(part: &mut Expr, levels: usize) {
    if levels + height(part) <= MAX_COLUMN_HEIGHT {
        return;
    }
    if levels < VISIBLE_LEVELS && matches!(part.kind, Kind::Row(_) | Kind::NamedRow(..) | Kind::Collate(..)) {
        part.for_each_child_mut(&mut |child| with_stack(|| limit_height(child, levels + 1)));
    } else {
        *part = part.take().into_segment();
    }
}

fn limit_size(view: &View, column: &mut Expr) -> SqlResult<()> {
    let mut nodes = 0;
    visit_deep(column, &mut |node| {
        nodes += usize::from(!matches!(node.kind, Kind::Segment(_)));
    });
    if nodes > MAX_COLUMN_NODES {
        let what = format!(
            "the columns of view \"{}\" are too complex to write through it",
            view.name
        );
        return Err(
            SqlError::new(state::STATEMENT_TOO_COMPLEX, what).hint("Change the table of the view instead.")
        );
    }
    if nodes > MAX_COLUMN_HEIGHT {
        limit_height(column, 0);
    }
    Ok(())
}

fn first_obstacle(obstacles: &[(bool, &'static str)]) -> Updatable<()> {
    obstacles
        .iter()
        .find(|(is_present, _)| *is_present)
        .map_or(Ok(()), |(_, why)| Err(*why))
}

impl Binder<'_> {
    /// For each column of a view whether it can be written; or why not even rows can be deleted.
    pub fn view_updatability(&mut self, view: &View) -> SqlResult<Result<Vec<bool>, &'static str>> {
        let (layer, base) = match self.view_layer(view, false)? {
            Ok((_, Found::System(_))) => {
                return Ok(Err("Views of system catalogs are not automatically updatable."));
            }
            Ok((_, Found::Object(base))) if base.is_materialized() => {
                return Ok(Err(
                    "Views of materialized views are not automatically updatable.",
                ));
            }
            Ok((layer, Found::Object(base))) => (layer, base),
            Err(why) => return Ok(Err(why)),
        };
        let Object::View(base) = &*base else {
            return Ok(Ok(layer.columns.iter().map(Result::is_ok).collect()));
        };
        self.open_views.push(view.oid);
        let below = match self.open_views.contains(&base.oid) {
            true => Ok(Err(
                "Views that select from themselves are not automatically updatable.",
            )),
            false => self.nested(|binder| binder.view_updatability(base)),
        };
        self.open_views.pop();
        Ok(below?.map(|below| {
            layer
                .columns
                .iter()
                .map(|column| column.is_ok_and(|position| below[position]))
                .collect()
        }))
    }

    /// Why a view cannot have WITH CHECK OPTION. The views that it selects from do not matter.
    pub fn check_option_obstacle(&mut self, view: &View) -> SqlResult<Option<&'static str>> {
        Ok(self.view_layer(view, true)?.err())
    }

    /// How a view maps to its base relation, and that relation.
    pub(super) fn view_layer(
        &mut self,
        view: &View,
        needs_column: bool,
    ) -> SqlResult<Updatable<(Layer, Found)>> {
        self.in_view(view, |binder, query| match Simple::of(query) {
            Ok(simple) => binder.in_level(|binder| binder.simple_layer(view, &simple, needs_column)),
            Err(why) => Ok(Err(why)),
        })
    }

    fn simple_layer(
        &mut self,
        view: &View,
        simple: &Simple<'_>,
        needs_column: bool,
    ) -> SqlResult<Updatable<(Layer, Found)>> {
        let base = self.existing_relation(simple.base)?;
        let Some((ids, row)) = self.base_row(&base) else {
            return Ok(Err(NOT_SINGLE));
        };
        let values = self.view_values(view, simple, row)?;
        let position = |value: &Expr| {
            let found = ids.iter().position(|id| is_column(value, *id));
            found.ok_or("View columns that are not columns of their base relation are not updatable.")
        };
        let columns: Vec<_> = values.iter().map(position).collect();
        let checked = first_obstacle(&[
            (
                self.has_aggregates(),
                "Views that return aggregate functions are not automatically updatable.",
            ),
            (
                !self.level.windows.is_empty(),
                "Views that return window functions are not automatically updatable.",
            ),
            (
                !self.level.set_functions.is_empty(),
                "Views that return set-returning functions are not automatically updatable.",
            ),
            (
                needs_column && columns.iter().all(Result::is_err),
                "Views that have no updatable columns are not automatically updatable.",
            ),
        ]);
        Ok(checked.map(|()| {
            (
                Layer {
                    view: view.clone(),
                    columns,
                },
                base,
            )
        }))
    }

    /// New columns for a row of a table or view.
    fn base_row(&mut self, base: &Found) -> Option<(Vec<ColumnId>, Range)> {
        match base {
            Found::System(relation) => Some(self.system_row(relation)),
            Found::Object(object) => match &**object {
                Object::Table(table) => Some(self.stored_row(table)),
                Object::View(view) => {
                    let (ids, values) = self.stored_columns(&view.columns);
                    Some((ids, Range::of_view(view, values)))
                }
                _ => None,
            },
        }
    }

    /// The values of a view's columns for a row of its base relation.
    fn view_values(&mut self, view: &View, simple: &Simple<'_>, base: Range) -> SqlResult<Vec<Expr>> {
        self.level.scope = self.introduce(base.aliased(simple.alias, "table")?);
        self.level.named_windows = simple.windows.to_vec();
        let mut items = self.in_clause(Clause::Select, |binder| binder.select_list(simple.items))?;
        if items.len() < view.columns.len() {
            return Err(SqlError::internal(format!(
                "the query of view \"{}\" lacks columns",
                view.name
            )));
        }
        // The order does not matter to a write, but a call in it can change which rows there are.
        self.order_by(simple.order_by, &mut items)?;
        items
            .into_iter()
            .take(view.columns.len())
            .map(|item| self.settled(item.expr))
            .collect()
    }

    /// The row of an updatable view for one of its base relation, and whether the view has it.
    pub(super) fn view_row(&mut self, view: &View, base: Range) -> SqlResult<(Range, Option<Expr>)> {
        self.in_view(view, |binder, query| {
            let simple = Simple::of(query).map_err(SqlError::internal)?;
            binder.in_level(|binder| {
                let mut values = binder.view_values(view, &simple, base)?;
                values.iter_mut().try_for_each(|value| limit_size(view, value))?;
                Ok((Range::of_view(view, values), binder.where_clause(simple.filter)?))
            })
        })
    }
}
