//! Joins.

use std::sync::Arc;

use meridian_sql_ir::catalog::stored_name;
use meridian_sql_ir::expr::{Expr, Kind};
use meridian_sql_ir::logical::JoinKind;
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::types::cast::CastContext;
use meridian_sql_types::{SqlError, SqlResult};

use crate::from::Source;
use crate::scope::{Range, Scope, ScopeColumn, Visibility};
use crate::{BOOL, Binder, Clause};

/// What USING or NATURAL makes of the columns of both sides.
struct Using {
    condition: Option<Expr>,
    merged: Vec<ScopeColumn>,
    others: Vec<ScopeColumn>,
}

impl Binder<'_> {
    pub(crate) fn join(&mut self, join: &ast::Join) -> SqlResult<Source> {
        let ast::Join {
            left,
            kind,
            right,
            condition,
            alias,
        } = join;
        let (kind, nulls_left, nulls_right) = match kind {
            ast::JoinKind::Inner => (JoinKind::Inner, false, false),
            ast::JoinKind::Left => (JoinKind::Left, false, true),
            ast::JoinKind::Right => (JoinKind::Right, true, false),
            ast::JoinKind::Full => (JoinKind::Full, true, true),
        };
        let mut left = self.source(left)?;
        let mut right = self.right_side(right, &mut left.scope, nulls_left)?;
        let mut both = left.scope.clone();
        both.append(right.scope.clone())?;
        let (on, mut using, using_alias) = match condition {
            ast::JoinCondition::Cross => (None, None, None),
            ast::JoinCondition::On(condition) => (Some(self.join_condition(condition, both)?), None, None),
            ast::JoinCondition::Natural => {
                let names = left.scope.star().map(|column| column.name.as_str());
                let common: Vec<&str> = names
                    .filter(|name| right.scope.star().any(|other| other.name == *name))
                    .collect();
                (
                    None,
                    Some(self.using(&common, kind, &left.scope, &right.scope)?),
                    None,
                )
            }
            ast::JoinCondition::Using { columns, alias } => {
                let names: Vec<&str> = columns.iter().map(|column| column.value.as_str()).collect();
                (
                    None,
                    Some(self.using(&names, kind, &left.scope, &right.scope)?),
                    alias.as_ref(),
                )
            }
        };
        let condition = on.or_else(|| using.as_mut()?.condition.take());
        for (side, is_nullable) in [(&mut left, nulls_left), (&mut right, nulls_right)] {
            side.locks.apply_condition(condition.as_ref());
            if is_nullable {
                self.make_nullable(side);
            }
        }
        let Source {
            plan,
            mut scope,
            mut locks,
        } = left;
        scope.entries.append(&mut right.scope.entries);
        scope
            .entries
            .iter_mut()
            .for_each(|entry| entry.is_joined = !self.is_lenient());
        locks.append(right.locks);
        if let Some(Using {
            condition: _,
            mut merged,
            mut others,
        }) = using
        {
            // An alias of the whole join hides that of USING. In stored queries, so does a table.
            let is_taken =
                |name: &ast::Ident| self.is_lenient() && scope.ranges().any(|range| range.name == name.value);
            if using_alias.is_some_and(|name| !is_taken(name)) && alias.is_none() {
                scope.append(self.join_alias(Range::new("", merged.clone()).named(using_alias))?)?;
            }
            scope.entries.retain(|entry| !entry.range.name.is_empty());
            scope.hide_columns();
            merged.append(&mut others);
            scope.append(Scope::of(Range {
                id: self.definitions.new_range(),
                ..Range::new("", merged)
            }))?;
        }
        if alias.is_some() {
            let range = Range::new("", scope.star().cloned().collect());
            scope = self.join_alias(range.aliased(alias.as_ref(), "join expression")?)?;
        }
        Ok(Source {
            plan: plan.join(kind, right.plan, condition),
            scope,
            locks,
        })
    }

    /// Binds the right side, whose LATERAL items see the left one.
    fn right_side(
        &mut self,
        item: &ast::FromItem,
        left: &mut Scope,
        is_left_nullable: bool,
    ) -> SqlResult<Source> {
        left.set_visibility(if is_left_nullable {
            Visibility::NullableSide
        } else {
            Visibility::Lateral
        });
        let known = self.level.scope.entries.len();
        self.level.scope.entries.append(&mut left.entries);
        let right = self.nested(|binder| binder.source(item));
        left.entries = self.level.scope.entries.split_off(known);
        left.set_visibility(Visibility::Everywhere);
        right
    }

    /// ON sees only the two sides of its join, and enclosing queries.
    fn join_condition(&mut self, condition: &ast::Expr, sides: Scope) -> SqlResult<Expr> {
        let around = std::mem::replace(&mut self.level.scope, sides);
        let condition = self.predicate(condition, Clause::Plain("JOIN conditions"), "JOIN/ON");
        self.level.scope = around;
        condition
    }

    fn join_alias(&mut self, range: Range) -> SqlResult<Scope> {
        self.refuse_lock_of(&range.name, "a join")?;
        Ok(self.introduce(Range {
            is_join: true,
            ..range
        }))
    }

    /// Gives each range a marker, which tells a missing row from one whose fields are all NULL.
    fn make_nullable(&mut self, side: &mut Source) {
        side.locks.set_nullable(&side.plan);
        let mut constant = None;
        let lacks_marker = |range: &Range| range.marker.is_none() && !range.is_join && !range.name.is_empty();
        for entry in side
            .scope
            .entries
            .iter_mut()
            .filter(|entry| lacks_marker(&entry.range))
        {
            let range = Arc::make_mut(&mut entry.range);
            range.marker = Some(match range.key.first() {
                Some(key) => key.clone(),
                None => Expr::var(*constant.get_or_insert_with(|| self.new_column()), BOOL),
            });
        }
        side.plan = side
            .plan
            .take()
            .project(constant.map(|id| (id, Expr::boolean(true))).into_iter().collect());
    }

    fn using(&mut self, names: &[&str], kind: JoinKind, left: &Scope, right: &Scope) -> SqlResult<Using> {
        let (mut conditions, mut merged) = (Vec::new(), Vec::<ScopeColumn>::new());
        for name in names {
            if merged.iter().any(|column| column.name == *name) {
                if self.is_lenient() {
                    continue;
                }
                let what = format!("column name \"{name}\" appears more than once in USING clause");
                return Err(SqlError::new(state::DUPLICATE_COLUMN, what));
            }
            let (left, right) = (
                using_column(left, name, "left")?,
                using_column(right, name, "right")?,
            );
            self.note_unreadable(&left.value);
            self.note_unreadable(&right.value);
            merged.push(self.merged(kind, left, right)?);
            conditions.push(self.implied("=", left.value.clone(), right.value.clone())?);
        }
        let others = [left, right].into_iter().flat_map(|side| {
            let used: Vec<_> = names.iter().map(|name| name_in(side, name)).collect();
            side.star()
                .filter(move |column| !used.contains(&column.name.as_str()))
        });
        Ok(Using {
            condition: Expr::all(conditions),
            merged,
            others: others.cloned().collect(),
        })
    }

    /// The one column that stands for a column of each side, in their common type.
    fn merged(&mut self, kind: JoinKind, left: &ScopeColumn, right: &ScopeColumn) -> SqlResult<ScopeColumn> {
        let ty = match kind {
            // The columns of stored views have the type of the preserved side.
            JoinKind::Inner | JoinKind::Left if self.is_lenient() => left.value.ty,
            JoinKind::Right if self.is_lenient() => right.value.ty,
            _ => self.column_type(&[left.value.ty, right.value.ty], "JOIN/USING")?,
        };
        let mut converted = |side: &ScopeColumn| match side.value.ty == ty {
            true => Ok(side.clone()),
            false => self
                .coerce(side.value.clone(), ty, CastContext::Implicit)
                .map(|value| ScopeColumn::new(side.name.clone(), value)),
        };
        match kind {
            JoinKind::Inner if left.value.ty != ty && right.value.ty == ty => converted(right),
            JoinKind::Inner | JoinKind::Left | JoinKind::Semi | JoinKind::Anti => converted(left),
            JoinKind::Right | JoinKind::RightSemi | JoinKind::RightAnti => converted(right),
            JoinKind::Full => {
                let either = Kind::Coalesce(vec![converted(left)?.value, converted(right)?.value]);
                Ok(ScopeColumn::new(left.name.clone(), Expr::new(either, ty)))
            }
        }
    }
}

fn name_in<'a>(scope: &'a Scope, name: &'a str) -> &'a str {
    stored_name(name, scope.star().map(|column| column.name.as_str()))
}

fn using_column<'s>(scope: &'s Scope, name: &str, side: &str) -> SqlResult<&'s ScopeColumn> {
    let name = name_in(scope, name);
    let mut found = scope.star().filter(|column| column.name == name);
    match (found.next(), found.next()) {
        (Some(column), None) => Ok(column),
        (Some(_), Some(_)) => {
            let what = format!("common column name \"{name}\" appears more than once in {side} table");
            Err(SqlError::new(state::AMBIGUOUS_COLUMN, what))
        }
        (None, _) => {
            let what = format!("column \"{name}\" specified in USING clause does not exist in {side} table");
            Err(SqlError::new(state::UNDEFINED_COLUMN, what))
        }
    }
}
