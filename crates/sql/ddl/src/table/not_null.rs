//! NOT NULL as a constraint with a name.
//!
//! Invariant: after a statement in a database of version 18, a column or a domain has such a
//! constraint exactly if it refuses NULL. Statements only set `not_null` and store the names that
//! they give, and [`Ddl::complete_not_nulls`] adds the rest. Version 15 keeps no names.

use std::borrow::Cow;

use meridian_sql_ir::catalog::{Column, NotNull, Object, Table, TypeDefinition, UserType};
use meridian_sql_parser::ast::{ColumnAction, Ident, TableAction};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::constraints::{Attributes, check_inheritance};
use super::{constraint_error, find_column, generate_name, replace_column, target_column};
use crate::Ddl;

impl Ddl<'_> {
    /// `[CONSTRAINT name] NOT NULL column`
    pub(super) async fn add_not_null(
        &mut self,
        table: &mut Table,
        attributes: Attributes<'_>,
        column: Option<&Ident>,
        is_no_inherit: bool,
    ) -> SqlResult<()> {
        let column = column.ok_or_else(|| SqlError::syntax("a NOT NULL constraint needs a column"))?;
        let mut column = target_column(table, &column.value, "add not-null constraint on")?.clone();
        check_inheritance(table, is_no_inherit)?;
        if let Some(known) = &column.not_null_constraint {
            return require_same(table, (&column, known), attributes, is_no_inherit);
        }
        let (version, is_unchecked) = (
            self.catalog.postgres_version(),
            attributes.not_valid && !column.not_null,
        );
        if is_unchecked {
            version.require_18("a NOT NULL constraint that is NOT VALID")?;
            if table.is_partitioned() {
                return Err(SqlError::unsupported(
                    "NOT VALID for a NOT NULL constraint of a partitioned table",
                )
                .hint("Add it to each partition first."));
            }
        }
        column.not_null = !is_unchecked;
        if version.is_18() {
            column.not_null_constraint = Some(Box::new(NotNull {
                name: self.name_constraint(table, attributes.name, &[column.id], "not_null")?,
                oid: self.oid().await?,
                is_unchecked,
                is_no_inherit,
            }));
        }
        replace_column(table, column);
        Ok(())
    }

    /// Restores the invariant for the tables and domains that the statement has changed.
    pub(crate) async fn complete_not_nulls(&mut self) -> SqlResult<()> {
        if !self.catalog.postgres_version().is_18() {
            return Ok(());
        }
        let mut changed = Vec::from_iter(
            self.changed
                .iter()
                .filter_map(|oid| self.catalog.object(*oid).cloned()),
        );
        // A partition takes its names from its parent.
        changed.sort_by_key(|object| {
            object
                .as_table()
                .map(|table| self.catalog.ancestors(table).count())
        });
        for object in changed {
            match &*object {
                Object::Table(table) => self.complete_table(table).await?,
                Object::Type(found) => self.complete_domain(found).await?,
                _ => {}
            }
        }
        Ok(())
    }

    async fn complete_table(&mut self, old: &Table) -> SqlResult<()> {
        let mut table = old.clone();
        for mut column in old.visible().cloned() {
            match (column.not_null, &mut column.not_null_constraint) {
                (true, Some(known)) => known.is_unchecked = false,
                (true, None) => {
                    let parent = self.catalog.parent_of(&table);
                    let inherited = parent
                        .and_then(|parent| find_column(parent, &column.name)?.not_null_constraint.as_ref());
                    let name = inherited
                        .map(|it| it.name.as_str())
                        .filter(|name| table.constraint_named(name).is_none());
                    let name = self.name_constraint(&table, name, &[column.id], "not_null")?;
                    column.not_null_constraint = Some(self.new_not_null(name).await?);
                }
                (false, known) => drop(known.take_if(|it| !it.is_unchecked)),
            }
            replace_column(&mut table, column);
        }
        let constraints = Vec::from_iter(table.constraints().map(|(_, oid)| oid));
        table
            .part_comments
            .retain(|comment| !comment.is_constraint || constraints.contains(&comment.oid));
        if table != *old {
            self.put_table(table);
        }
        Ok(())
    }

    async fn complete_domain(&mut self, old: &UserType) -> SqlResult<()> {
        let is_complete =
            |it: &&meridian_sql_ir::catalog::Domain| it.not_null == it.not_null_constraint.is_some();
        let Some(mut domain) = old.as_domain().filter(|it| !is_complete(it)).cloned() else {
            return Ok(());
        };
        let is_taken = |name: &str| old.checks().iter().any(|check| check.name == name);
        let name = generate_name(&old.name, "", "not_null", &is_taken);
        domain.not_null_constraint = match domain.not_null {
            true => Some(self.new_not_null(name).await?),
            false => None,
        };
        let definition = TypeDefinition::Domain(domain);
        self.put(Object::Type(UserType {
            definition,
            ..old.clone()
        }));
        Ok(())
    }

    /// A valid constraint with this name.
    pub(crate) async fn new_not_null(&mut self, name: String) -> SqlResult<Box<NotNull>> {
        Ok(Box::new(NotNull {
            oid: self.oid().await?,
            name,
            is_unchecked: false,
            is_no_inherit: false,
        }))
    }
}

/// A column has one such constraint at most, so a further one must agree with it.
fn require_same(
    table: &Table,
    (column, known): (&Column, &NotNull),
    attributes: Attributes<'_>,
    is_no_inherit: bool,
) -> SqlResult<()> {
    let refusal =
        |what: &str| constraint_error(state::OBJECT_NOT_IN_PREREQUISITE_STATE, table, &known.name, what);
    if known.is_no_inherit != is_no_inherit {
        return Err(refusal("differs in NO INHERIT").hint("Drop it first."));
    }
    if !column.not_null && !attributes.not_valid {
        return Err(refusal("is NOT VALID").hint("Use ALTER TABLE ... VALIDATE CONSTRAINT."));
    }
    match attributes.name.is_none_or(|name| name == known.name) {
        true => Ok(()),
        false => Err(
            refusal(&format!("already makes column \"{}\" NOT NULL", column.name))
                .hint("Use ALTER TABLE ... RENAME CONSTRAINT."),
        ),
    }
}

/// The actions, with DROP NOT NULL and SET NOT NULL in place of those that drop or validate such a
/// constraint. So both spellings have the same checks, and reach the partitions alike.
pub(super) fn as_column_actions<'a>(table: &Table, written: &'a [TableAction]) -> Cow<'a, [TableAction]> {
    let mut actions = Cow::Borrowed(written);
    for (at, action) in written.iter().enumerate() {
        let (name, action) = match action {
            TableAction::DropConstraint { name, .. } => (name, ColumnAction::DropNotNull),
            TableAction::ValidateConstraint(name) => (name, ColumnAction::SetNotNull),
            _ => continue,
        };
        if let Some((column, _)) = table.not_nulls().find(|(_, known)| known.name == name.value) {
            let name = Ident::new(&column.name);
            actions.to_mut()[at] = TableAction::AlterColumn { name, action };
        }
    }
    actions
}
