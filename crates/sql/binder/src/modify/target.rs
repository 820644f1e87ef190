//! The relation that a statement writes: a table, or a table behind views.

use std::sync::Arc;

use meridian_sql_ir::catalog::stored_name;
use meridian_sql_ir::catalog::{Column, Event, Object, Table, View};
use meridian_sql_ir::expr::Expr;
use meridian_sql_ir::logical::CheckOption;
use meridian_sql_ir::privileges::Privilege;
use meridian_sql_parser::ast;
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::views::Layer;
use crate::access::Access;
use crate::from::circular_view;
use crate::names::system_catalog;
use crate::resolve::SYSTEM_COLUMNS;
use crate::scope::Range;
use crate::{Binder, Found, MAX_DEPTH};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    Insert,
    Update,
    Delete,
    /// The join of MERGE. Each of its actions has a target of its own.
    Merge,
}

impl Command {
    fn verb(self) -> &'static str {
        match self {
            Self::Insert => "insert into",
            Self::Update => "update",
            Self::Delete => "delete from",
            Self::Merge => "merge into",
        }
    }

    fn privilege(self) -> Option<Privilege> {
        match self {
            Self::Insert => Some(Privilege::Insert),
            Self::Update => Some(Privilege::Update),
            Self::Delete => Some(Privilege::Delete),
            Self::Merge => None,
        }
    }

    /// Whether the INSTEAD OF triggers of a view carry it out.
    fn is_taken_over_by(self, view: &View) -> bool {
        match self {
            Self::Insert => view.has_instead_of(Event::Insert),
            Self::Update => view.has_instead_of(Event::Update),
            Self::Delete => view.has_instead_of(Event::Delete),
            Self::Merge => false,
        }
    }
}

pub(super) struct Target {
    pub(super) command: Command,
    pub(super) table: Arc<Table>,
    /// From the view that the statement names to the one that names the table.
    pub(super) views: Vec<Layer>,
    /// The views and the table. What the user needs on a view, its owner needs on the next.
    pub(super) accesses: Vec<Access>,
    pub(super) alias: Option<ast::Ident>,
}

impl Target {
    /// The columns of the relation that the statement names.
    pub(super) fn columns(&self) -> &[Column] {
        self.views
            .first()
            .map_or(&self.table.columns, |layer| &layer.view.columns)
    }

    /// The position of one of those.
    pub(super) fn position(&self, name: &str) -> SqlResult<usize> {
        let name = stored_name(name, self.columns().iter().map(|column| column.name.as_str()));
        let found = self
            .columns()
            .iter()
            .position(|column| !column.is_hidden && column.name == name);
        found.ok_or_else(|| match self.views.first() {
            Some(layer) => SqlError::undefined_column(name, &layer.view.name),
            None if self.command == Command::Update && SYSTEM_COLUMNS.contains(&name) => {
                SqlError::no_feature(format!("cannot assign to system column \"{name}\""))
            }
            None => SqlError::undefined_column(name, &self.table.name),
        })
    }

    /// The position in the table for a column of the view at this depth.
    pub(super) fn stored_position(&self, depth: usize, mut position: usize) -> SqlResult<usize> {
        for Layer { view, columns } in self.views.iter().skip(depth) {
            position = columns[position].map_err(|why| {
                let (verb, column) = (self.command.verb(), &view.columns[position].name);
                let what = format!("cannot {verb} column \"{column}\" of view \"{}\"", view.name);
                SqlError::no_feature(what).detail(why)
            })?;
        }
        Ok(position)
    }

    /// The column of the first view that has a default for this column of the table.
    pub(super) fn view_default(&self, stored: usize) -> SqlResult<Option<&Column>> {
        for (depth, layer) in self.views.iter().enumerate() {
            for (position, column) in layer.view.columns.iter().enumerate() {
                if column.default.is_some() && self.stored_position(depth, position)? == stored {
                    return Ok(Some(column));
                }
            }
        }
        Ok(None)
    }

    /// Those conditions of [`Binder::target_row`] that new rows must meet.
    pub(super) fn check_options(&self, conditions: Vec<Option<Expr>>) -> Vec<CheckOption> {
        let (mut options, mut is_cascaded) = (Vec::new(), false);
        for (layer, condition) in self.views.iter().zip(conditions.into_iter().rev()) {
            let own = layer.view.check_option();
            is_cascaded |= own == Some("cascaded");
            if self.command != Command::Delete && (is_cascaded || own.is_some()) {
                options.extend(condition.map(|condition| CheckOption {
                    name: layer.view.name.clone(),
                    policy: None,
                    condition,
                }));
            }
        }
        // The standard checks the innermost view first.
        options.reverse();
        options
    }
}

impl Binder<'_> {
    /// Follows a name through views to a table, and checks the privileges on each.
    pub(super) fn target(
        &mut self,
        name: &ast::QualifiedName,
        alias: Option<&ast::Ident>,
        command: Command,
    ) -> SqlResult<Target> {
        if self.transition_table(name).is_some() {
            let what = format!(
                "relation \"{}\" cannot be the target of a modifying statement",
                name.name
            );
            return Err(SqlError::no_feature(what));
        }
        let (mut found, mut user) = (self.existing_relation(name)?, self.acting_user().to_owned());
        let (mut views, mut accesses) = (Vec::<Layer>::new(), Vec::new());
        loop {
            let object = match found {
                Found::Object(object) => object,
                Found::System(relation) => return Err(system_catalog(relation.name)),
            };
            self.uses.push(object.oid());
            let has_policies = object.as_table().map(|table| self.applies_policies(table, &user));
            accesses.push(Access {
                relation: object.clone(),
                is_read: (has_policies.transpose()? == Some(true)).then(Arc::default),
                user,
            });
            let view = match &*object {
                Object::View(view) if !command.is_taken_over_by(view) => view,
                Object::Table(_) | Object::View(_) if !object.is_materialized() => {
                    if let Some(privilege) = command.privilege() {
                        self.require_all(&accesses, privilege)?;
                    }
                    let table = object
                        .written_table()
                        .ok_or_else(|| SqlError::undefined_table(&name.name))?;
                    return Ok(Target {
                        command,
                        table: Arc::new(table),
                        views,
                        accesses,
                        alias: alias.cloned(),
                    });
                }
                other => {
                    let what = format!("cannot change {} \"{}\"", other.kind(), other.name());
                    return Err(SqlError::wrong_object(what));
                }
            };
            if views.len() > MAX_DEPTH || views.iter().any(|layer| layer.view.oid == view.oid) {
                return Err(circular_view(view));
            }
            let (layer, base) = self
                .view_layer(view, command != Command::Delete)?
                .map_err(|why| {
                    let what = format!("cannot {} view \"{}\"", command.verb(), view.name);
                    SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what)
                        .detail(why)
                        .hint("Change the tables of the view, or give it an INSTEAD OF trigger.")
                })?;
            views.push(layer);
            (found, user) = (base, self.user_within(view));
        }
    }

    /// Whether INSERT, UPDATE and DELETE can name a relation, counting INSTEAD OF triggers.
    pub fn possible_commands(&mut self, name: &ast::QualifiedName) -> [bool; 3] {
        [Command::Insert, Command::Update, Command::Delete]
            .map(|command| self.target(name, None, command).is_ok())
    }

    /// The table of COPY FROM, or a view with an INSTEAD OF INSERT trigger in its place.
    pub fn copied_table(&mut self, name: &ast::QualifiedName) -> SqlResult<Arc<Table>> {
        if let Found::Object(object) = self.existing_relation(name)?
            && let Some(view) = object.as_view()
        {
            let what = format!("cannot copy to view \"{}\"", view.name);
            return match view.has_instead_of(Event::Insert) {
                true => Ok(Arc::new(view.as_table())),
                false => Err(SqlError::wrong_object(what)
                    .hint("Copy to its table, or give it an INSTEAD OF INSERT trigger.")),
            };
        }
        self.table(name)
    }

    /// Refuses to write a column of the relation that the statement names, unless each user may
    /// write what it is in that user's view or table.
    pub(super) fn require_written(
        &self,
        target: &Target,
        named: &Column,
        privilege: Privilege,
    ) -> SqlResult<()> {
        let mut accesses = target.accesses.iter();
        if !accesses.any(|access| self.checks_privileges_of(&access.user)) {
            return Ok(());
        }
        let mut position = target.columns().iter().position(|column| column.id == named.id);
        for (depth, access) in target.accesses.iter().enumerate() {
            let layer = target.views.get(depth);
            let columns = layer.map_or(&target.table.columns, |layer| &layer.view.columns);
            let id = position.and_then(|position| Some(columns.get(position)?.id));
            self.require_columns(&access.user, &access.relation, id.as_slice(), privilege)?;
            position = position.and_then(|position| layer?.columns.get(position)?.ok());
        }
        Ok(())
    }

    /// The default of a column of the target's table, or of one of its views.
    pub(super) fn target_default(&mut self, target: &Target, column: &Column) -> SqlResult<Expr> {
        let mut views = target.views.iter().map(|layer| &layer.view);
        match views.find(|view| view.columns.iter().any(|own| std::ptr::eq(own, column))) {
            Some(view) => self.default_of(&view.owner, column),
            None => self.default(&target.table, column),
        }
    }

    /// A row of the table as the statement sees it, and WHERE of each view, the innermost first.
    pub(super) fn target_row(
        &mut self,
        target: &Target,
        mut row: Range,
    ) -> SqlResult<(Range, Vec<Option<Expr>>)> {
        let mut conditions = Vec::new();
        let mut accesses = target.accesses.iter().rev();
        let mut hide = |binder: &Self, row: &mut Range| {
            if let Some(access) = accesses.next() {
                binder.hide_unreadable(row, &access.relation, &access.user);
            }
        };
        hide(self, &mut row);
        for layer in target.views.iter().rev() {
            let (above, condition) = self.view_row(&layer.view, row)?;
            row = above;
            hide(self, &mut row);
            conditions.push(condition);
        }
        row.read_checks.clone_from(&target.accesses);
        Ok((row.named(target.alias.as_ref()), conditions))
    }
}
