//! Joins.

use sqlparser::ast::{JoinConstraint, JoinOperator, TableFactor, TableWithJoins};

use super::from::Source;
use super::names::object_name;
use super::{Binder, Clause, Scope, ScopeColumn};
use meridian_sql_types::error::state;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::plan::{Join, JoinKind, Plan, shift_outer};
use meridian_sql_types::{Oid, SqlError, SqlResult};

impl Binder<'_> {
    /// Binds the right side of a join. With LATERAL it sees the columns of the left side; the
    /// second value tells whether it really uses them.
    pub(super) fn beside(
        &mut self,
        left: &Scope,
        is_lateral: bool,
        bind: impl FnOnce(&mut Self) -> SqlResult<Source>,
    ) -> SqlResult<(Source, bool)> {
        if !is_lateral {
            return Ok((bind(self)?, false));
        }
        self.outer.push(left.clone());
        let right = bind(self);
        self.outer.pop();
        let mut right = right?;
        let refers = right.plan.refers_to(0);
        if !refers {
            right.plan.shift_outer(1, -1);
        }
        Ok((right, refers))
    }

    pub(super) fn joined(&mut self, item: &TableWithJoins) -> SqlResult<Source> {
        let mut left = self.nested(|binder| binder.factor(&item.relation))?;
        for part in &item.joins {
            let is_lateral = is_lateral(&part.relation);
            let (right, is_lateral) = self.beside(&left.scope, is_lateral, |binder| {
                binder.nested(|binder| binder.factor(&part.relation))
            })?;
            check_names(&left.scope, &right.scope)?;
            let (kind, constraint) = match &part.join_operator {
                JoinOperator::Join(on) | JoinOperator::Inner(on) | JoinOperator::CrossJoin(on) => {
                    (JoinKind::Inner, on)
                }
                JoinOperator::Left(on) | JoinOperator::LeftOuter(on) => (JoinKind::Left, on),
                JoinOperator::Right(on) | JoinOperator::RightOuter(on) => (JoinKind::Right, on),
                JoinOperator::FullOuter(on) => (JoinKind::Full, on),
                _ => return Err(SqlError::unsupported("this kind of join")),
            };
            if is_lateral && matches!(kind, JoinKind::Right | JoinKind::Full) {
                let what = "the combining JOIN type must be INNER or LEFT for a LATERAL reference";
                return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
            }
            left = match constraint {
                JoinConstraint::None => join(left, right, kind, None, is_lateral),
                JoinConstraint::On(condition) => {
                    let mut clause = Clause::plain("JOIN conditions");
                    let scope = left.scope.clone().join(right.scope.clone());
                    let condition = self.condition_of(condition, &scope, &mut clause, "JOIN/ON")?;
                    self.join_on(left, right, kind, condition, clause, is_lateral)?
                }
                JoinConstraint::Using(names) | JoinConstraint::UsingAlias(names, _) => {
                    let names = names.iter().map(|name| object_name(name).1).collect();
                    self.join_using(left, right, kind, names, is_lateral)?
                }
                JoinConstraint::Natural => {
                    let names = |scope: &Scope| -> Vec<String> {
                        let places = scope.star(None).into_iter();
                        places
                            .filter_map(|place| Some(scope.columns.get(place)?.name.clone()))
                            .collect()
                    };
                    let in_right = names(&right.scope);
                    let common = names(&left.scope)
                        .into_iter()
                        .filter(|name| in_right.contains(name));
                    let common = common.collect();
                    self.join_using(left, right, kind, common, is_lateral)?
                }
            };
        }
        Ok(left)
    }

    /// A join with a condition, which may have subqueries.
    fn join_on(
        &mut self,
        left: Source,
        right: Source,
        kind: JoinKind,
        mut condition: Expr,
        mut clause: Clause,
        is_lateral: bool,
    ) -> SqlResult<Source> {
        if clause.subqueries.is_empty() {
            return Ok(join(left, right, kind, Some(condition), is_lateral));
        }
        if kind == JoinKind::Left {
            return Ok(outer_join(left, right, condition, clause, is_lateral));
        }
        if kind != JoinKind::Inner {
            return Err(
                SqlError::unsupported("a subquery in the condition of a RIGHT or FULL JOIN")
                    .hint("Use LEFT JOIN, or join with a subquery in FROM instead."),
            );
        }
        let joined = join(left, right, kind, None, is_lateral);
        let width = joined.scope.width();
        let mut with_values = width;
        let plan = clause.apply(joined.plan, &mut with_values, [&mut condition]);
        let columns = joined.scope.columns.iter().enumerate();
        let columns = columns
            .map(|(place, column)| Expr::column(place, column.ty))
            .collect();
        Ok(Source {
            plan: Plan::Project(Box::new(Plan::Filter(Box::new(plan), condition)), columns),
            scope: joined.scope,
        })
    }

    fn join_using(
        &mut self,
        left: Source,
        right: Source,
        kind: JoinKind,
        names: Vec<String>,
        is_lateral: bool,
    ) -> SqlResult<Source> {
        let first = left.scope.width();
        let (mut equal, mut places) = (Vec::new(), Vec::new());
        for name in &names {
            let find = |scope: &Scope, side: &str| {
                scope.find(None, None, name)?.ok_or_else(|| {
                    let what =
                        format!("column \"{name}\" specified in USING clause does not exist in {side} table");
                    SqlError::new(state::UNDEFINED_COLUMN, what)
                })
            };
            let (a, b) = (find(&left.scope, "left")?, find(&right.scope, "right")?);
            let of = |scope: &Scope, place: usize| {
                scope
                    .columns
                    .get(place)
                    .map_or(Oid::TEXT.into(), |column| column.ty)
            };
            let a = Expr::column(a, of(&left.scope, a));
            let b = Expr::column(first + b, of(&right.scope, b));
            equal.push(self.operator("=", Some(a.clone()), b.clone())?);
            places.push((a, b));
        }
        let mut joined = join(left, right, kind, Expr::all(equal), is_lateral);
        let mut merged = Vec::new();
        let mut both = Vec::new();
        for (name, (a, b)) in names.into_iter().zip(places) {
            let (Kind::Column(in_left), Kind::Column(in_right)) = (&a.kind, &b.kind) else {
                continue;
            };
            let (shown, others) = match kind {
                JoinKind::Inner | JoinKind::Left => (*in_left, vec![*in_right]),
                JoinKind::Right => (*in_right, vec![*in_left]),
                JoinKind::Full => (joined.scope.width(), vec![*in_left, *in_right]),
            };
            for other in others {
                if let Some(column) = joined.scope.columns.get_mut(other) {
                    column.is_merged = true;
                }
            }
            if kind == JoinKind::Full {
                let (values, ty) = self.unify(vec![a, b], "JOIN/USING")?;
                both.push(Expr {
                    kind: Kind::Coalesce(values),
                    ty,
                });
                joined.scope.push(ScopeColumn {
                    table: None,
                    schema: None,
                    name,
                    ty,
                    source: (Oid(0), 0),
                    is_hidden: false,
                    is_merged: false,
                    place: None,
                });
            }
            merged.push(shown);
        }
        joined.scope.put_first(&merged);
        if !both.is_empty() {
            let old = joined
                .scope
                .columns
                .iter()
                .enumerate()
                .take(joined.scope.width() - both.len());
            let mut all: Vec<Expr> = old
                .map(|(place, column)| Expr::column(place, column.ty))
                .collect();
            all.extend(both);
            joined.plan = Plan::Project(Box::new(joined.plan), all);
        }
        Ok(joined)
    }
}

pub(super) fn is_lateral(factor: &TableFactor) -> bool {
    match factor {
        // Functions see the tables before them without LATERAL.
        TableFactor::Table { args, .. } => args.is_some(),
        TableFactor::Function { .. } | TableFactor::UNNEST { .. } => true,
        TableFactor::Derived { lateral, .. } => *lateral,
        TableFactor::NestedJoin { table_with_joins, .. } => {
            is_lateral(&table_with_joins.relation)
                || table_with_joins
                    .joins
                    .iter()
                    .any(|join| is_lateral(&join.relation))
        }
        _ => false,
    }
}

pub(super) fn join(
    left: Source,
    right: Source,
    kind: JoinKind,
    condition: Option<Expr>,
    is_lateral: bool,
) -> Source {
    let plan = Plan::Join(Box::new(Join {
        left_width: left.scope.width(),
        right_width: right.scope.width(),
        left: left.plan,
        right: right.plan,
        kind,
        keys: Vec::new(),
        condition,
        is_lateral,
        lookup: None,
    }));
    Source {
        plan,
        scope: left.scope.join(right.scope),
    }
}

/// A LEFT JOIN whose condition has subqueries: a lateral join with the rows for which it is true.
fn outer_join(
    left: Source,
    right: Source,
    mut condition: Expr,
    mut clause: Clause,
    is_lateral: bool,
) -> Source {
    let Source { mut plan, scope } = right;
    if !is_lateral {
        plan.shift_outer(0, 1);
    }
    // The rows have the columns of both sides, as the condition expects. The queries around see one
    // row more.
    shift_outer(&mut condition, 0, 1);
    for subquery in &mut clause.subqueries {
        subquery.plan.shift_outer(1, 1);
        subquery
            .kind
            .inputs()
            .iter_mut()
            .for_each(|input| shift_outer(input, 0, 1));
    }
    let outer = left.scope.columns.iter().enumerate().map(|(place, column)| Expr {
        kind: Kind::Outer(0, place),
        ty: column.ty,
    });
    let first = left.scope.width();
    let inner = |first: usize| {
        let columns = scope.columns.iter().enumerate();
        columns.map(move |(place, column)| Expr::column(first + place, column.ty))
    };
    let both = Plan::Project(Box::new(plan), outer.chain(inner(0)).collect());
    let mut width = first + scope.width();
    let both = clause.apply(both, &mut width, [&mut condition]);
    let found = Plan::Filter(Box::new(both), condition);
    let plan = Plan::Project(Box::new(found), inner(first).collect());
    join(left, Source { plan, scope }, JoinKind::Left, None, true)
}

/// Two tables of one query must have different names.
pub(super) fn check_names(left: &Scope, right: &Scope) -> SqlResult<()> {
    let names = right.columns.iter().filter_map(|column| column.table.as_deref());
    for name in names {
        let is_same = |column: &&ScopeColumn| column.table.as_deref() == Some(name);
        let Some(found) = left.columns.iter().find(is_same) else {
            continue;
        };
        let schemas = right
            .columns
            .iter()
            .find(is_same)
            .and_then(|column| column.schema.as_deref());
        if found.schema.as_deref() == schemas {
            let what = format!("table name \"{name}\" specified more than once");
            return Err(SqlError::new(state::DUPLICATE_ALIAS, what));
        }
    }
    Ok(())
}
