//! ON CONFLICT: the arbiter indexes, and DO UPDATE.

use meridian_sql_ir::catalog::operator_classes::OperatorClass;
use meridian_sql_ir::catalog::{Index, IndexColumn, Table};
use meridian_sql_ir::expr::{Expr, Kind, implies};
use meridian_sql_ir::logical::{ConflictUpdate, OnConflict};
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast;
use meridian_sql_types::collation::Collation;
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::target::Target;
use crate::scope::{Range, Scope};
use crate::{Binder, Clause};

/// An element of the list from which the arbiters are inferred.
struct Element {
    /// Over the positions of the table's columns, like the keys of indexes.
    key: Expr,
    collation: Option<Collation>,
    class: Option<&'static OperatorClass>,
}

fn uncollated(mut key: Expr) -> Expr {
    while let Kind::Collate(inner, _) = &mut key.kind {
        key = inner.take();
    }
    key
}

impl Binder<'_> {
    pub(super) fn on_conflict(&mut self, clause: &ast::OnConflict, target: &Target) -> SqlResult<OnConflict> {
        let ast::OnConflict {
            target: arbiters,
            action,
            location,
        } = clause;
        if arbiters.is_some() {
            // The outcome tells whether a row has these values.
            self.require_all(&target.accesses, Privilege::Select)?;
        }
        let indexes = match arbiters {
            None => None,
            Some(ast::ConflictTarget::Constraint(name)) => {
                let position = constraint_index(&target.table, &name.value)?;
                let ids = target
                    .table
                    .indexes
                    .get(position)
                    .map(Index::column_ids)
                    .unwrap_or_default();
                for access in &target.accesses {
                    // Which columns of a view those are is not known, so it must be readable whole.
                    let ids = if access.relation.oid() == target.table.oid {
                        &ids[..]
                    } else {
                        &[]
                    };
                    self.require_columns(&access.user, &access.relation, ids, Privilege::Select)?;
                }
                Some(vec![position])
            }
            Some(ast::ConflictTarget::Index { elements, predicate }) => {
                Some(self.inferred(elements, predicate.as_ref(), target)?)
            }
        };
        let update = match action {
            ast::ConflictAction::Nothing => None,
            ast::ConflictAction::Update { assignments, filter } => {
                if indexes.is_none() {
                    let what = "ON CONFLICT DO UPDATE requires inference specification or constraint name";
                    return Err(self
                        .error_at(state::SYNTAX_ERROR, what, *location)
                        .hint("For example, ON CONFLICT (column_name)."));
                }
                Some(Box::new(self.conflict_update(
                    assignments,
                    filter.as_ref(),
                    target,
                )?))
            }
        };
        if indexes.as_ref().is_some_and(Vec::is_empty) {
            let what = "there is no unique or exclusion constraint matching the ON CONFLICT specification";
            return Err(SqlError::new(state::INVALID_COLUMN_REFERENCE, what));
        }
        let is_arbiter = |position| indexes.as_ref().is_none_or(|indexes| indexes.contains(&position));
        if target
            .table
            .indexes
            .iter()
            .enumerate()
            .any(|(position, index)| index.is_deferrable && is_arbiter(position))
        {
            let what = "ON CONFLICT does not support deferrable unique constraints/exclusion constraints as arbiters";
            return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
        }
        let mut all = target.table.indexes.iter().enumerate();
        if update.is_some() && all.any(|(position, index)| index.is_exclusion() && is_arbiter(position)) {
            let what = "ON CONFLICT DO UPDATE not supported with exclusion constraints";
            return Err(SqlError::wrong_object(what));
        }
        Ok(OnConflict { indexes, update })
    }

    fn conflict_update(
        &mut self,
        assignments: &[ast::Assignment],
        filter: Option<&ast::Expr>,
        target: &Target,
    ) -> SqlResult<ConflictUpdate> {
        self.require_all(&target.accesses, Privilege::Update)?;
        let (existing, stored) = self.stored_row(&target.table);
        let (row, _) = self.target_row(target, stored)?;
        self.level.scope = self.introduce(row);
        let (mut excluded, mut stored) = self.table_row(&target.table);
        // A view may have `xmin` among its columns.
        stored.xmin = crate::xmin::Xmin::Written;
        let (row, _) = self.target_row(target, stored)?;
        let proposed = self.introduce(Range::new("excluded", row.columns));
        // A table may have the same name, which is an error only where the name is used.
        self.level.scope.entries.extend(proposed.entries);
        let values = self.assignments(assignments, target, &existing)?;
        let filter = self.where_clause(filter)?;
        self.level.scope = Scope::default();
        excluded.extend(self.exprs.xmins.take(&existing));
        Ok(ConflictUpdate {
            existing,
            excluded,
            filter,
            shared: values.shared,
            set: values.set,
            unread: Vec::new(),
        })
    }

    /// Arbiter inference: the unique indexes with just these keys, in any order, that have all rows
    /// of the predicate.
    fn inferred(
        &mut self,
        elements: &[ast::IndexElement],
        predicate: Option<&ast::Expr>,
        target: &Target,
    ) -> SqlResult<Vec<usize>> {
        let table = &*target.table;
        let (elements, predicate) =
            self.with_table_row(Some(table), Clause::Standalone("index expressions"), |binder| {
                let stored = binder
                    .level
                    .ranges
                    .pop()
                    .map(|range| (*range).clone())
                    .unwrap_or_default();
                let (row, _) = binder.target_row(target, stored)?;
                binder.level.scope = binder.introduce(row);
                let elements = elements
                    .iter()
                    .map(|element| binder.inference_element(element))
                    .collect::<SqlResult<Vec<_>>>()?;
                let predicate = predicate.map(|predicate| {
                    binder.predicate(predicate, Clause::Standalone("index predicates"), "WHERE")
                });
                Ok((elements, predicate.transpose()?))
            })?;
        let mut found = Vec::new();
        for (position, index) in table.indexes.iter().enumerate() {
            if index.is_declared_unique()
                && !index.is_building
                && self.is_arbiter(table, index, &elements, predicate.as_ref())?
            {
                found.push(position);
            }
        }
        Ok(found)
    }

    fn inference_element(&mut self, element: &ast::IndexElement) -> SqlResult<Element> {
        // Parameters tune an operator class, and PostgreSQL's inference passes over them, too.
        let ast::IndexElement {
            key,
            collation,
            operator_class,
            operator_class_parameters: _,
            descending,
            nulls_first,
        } = element;
        if let Some(order) = descending
            .map(|_| "ASC/DESC")
            .or(nulls_first.map(|_| "NULLS FIRST/LAST"))
        {
            return Err(SqlError::new(
                state::INVALID_COLUMN_REFERENCE,
                format!("{order} is not allowed in ON CONFLICT clause"),
            ));
        }
        let key = match key {
            ast::IndexKey::Expr(expr) => self.expr(expr)?,
            ast::IndexKey::Column(ast::Ident { value, location }) => self.expr(&ast::Expr {
                kind: ast::ExprKind::Column(vec![value.clone()]),
                location: *location,
            })?,
        };
        let class = operator_class.as_ref().map(|name| {
            let is_built_in = name.schema.as_ref().is_none_or(|schema| schema == "pg_catalog");
            OperatorClass::named("btree", &name.name)
                .filter(|_| is_built_in)
                .ok_or_else(|| {
                    let what = format!(
                        "operator class \"{}\" does not exist for access method \"btree\"",
                        name.dotted()
                    );
                    SqlError::new(state::UNDEFINED_OBJECT, what)
                })
        });
        Ok(Element {
            key: uncollated(self.settled(key)?),
            collation: collation
                .as_ref()
                .map(|name| self.collation_for(name, Oid::TEXT))
                .transpose()?,
            class: class.transpose()?,
        })
    }

    fn is_arbiter(
        &mut self,
        table: &Table,
        index: &Index,
        elements: &[Element],
        predicate: Option<&Expr>,
    ) -> SqlResult<bool> {
        let (keys, condition) = self.index_as_written(table, index)?;
        let keys: Vec<Expr> = keys.into_iter().map(uncollated).collect();
        let fits = |element: &Element, key: &Expr, part: &IndexColumn| {
            let collation = part
                .collation
                .as_deref()
                .or_else(|| table.column(part.column)?.collation.as_deref());
            let default_class = || Some(OperatorClass::default_for(self.catalog, "btree", key.ty.oid)?.name);
            element.key == *key
                && element
                    .collation
                    .is_none_or(|wanted| wanted.name() == collation.unwrap_or("default"))
                && element.class.is_none_or(|wanted| {
                    Some(wanted.name) == part.operator_class.as_deref().or(default_class())
                })
        };
        Ok(keys
            .iter()
            .all(|key| elements.iter().any(|element| element.key == *key))
            && elements.iter().all(|element| {
                keys.iter()
                    .zip(&index.columns)
                    .any(|(key, part)| fits(element, key, part))
            })
            && condition.is_none_or(|condition| {
                implies(
                    predicate.unwrap_or(&Expr::boolean(true)),
                    &condition,
                    self.context,
                )
            }))
    }
}

fn constraint_index(table: &Table, name: &str) -> SqlResult<usize> {
    let found = table
        .indexes
        .iter()
        .position(|index| index.is_constraint && !index.is_building && index.name == name);
    found.ok_or_else(|| match table.constraint_named(name) {
        Some(_) => SqlError::wrong_object("constraint in ON CONFLICT clause has no associated index"),
        None => SqlError::new(
            state::UNDEFINED_OBJECT,
            format!(
                "constraint \"{name}\" for table \"{}\" does not exist",
                table.name
            ),
        ),
    })
}
