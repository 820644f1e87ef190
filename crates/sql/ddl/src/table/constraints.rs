//! What all constraints have in common, and CHECK.

use meridian_sql_ir::catalog::{Check, Table};
use meridian_sql_ir::features::Feature;
use meridian_sql_parser::ast::{self, ConstraintKind, Location};
use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::names::require_unused_constraint;
use super::{constraint_error, target_constraint};
use crate::Ddl;

/// The clauses around a constraint. The parser refuses those that do not suit its kind.
#[derive(Clone, Copy)]
pub(super) struct Attributes<'t> {
    pub(super) name: Option<&'t str>,
    pub(super) is_deferrable: bool,
    pub(super) is_deferred: bool,
    pub(super) not_valid: bool,
    pub(super) not_enforced: bool,
    pub(super) location: Location,
}

/// New constraints, by kind: each kind is added at another stage of a statement.
#[derive(Default)]
pub(super) struct Constraints<'t> {
    pub(super) keys: Vec<(Attributes<'t>, &'t ast::Key)>,
    /// USING INDEX: the index, and whether it becomes the primary key.
    pub(super) adopted: Vec<(Attributes<'t>, &'t str, bool)>,
    /// The condition, and whether it is NO INHERIT.
    pub(super) checks: Vec<(Attributes<'t>, &'t ast::Expr, bool)>,
    /// The column, and whether it is NO INHERIT.
    pub(super) not_nulls: Vec<(Attributes<'t>, Option<&'t ast::Ident>, bool)>,
    pub(super) exclusions: Vec<(Attributes<'t>, &'t ast::Exclusion)>,
    pub(super) foreign_keys: Vec<(Attributes<'t>, &'t ast::ForeignKey)>,
}

impl<'t> Constraints<'t> {
    pub(super) fn push(&mut self, constraint: &'t ast::Constraint) {
        let ast::Constraint {
            name,
            kind,
            deferrable,
            initially_deferred,
            not_valid,
            not_enforced,
            location,
        } = constraint;
        let attributes = Attributes {
            name: name.as_ref().map(|name| name.value.as_str()),
            is_deferrable: *deferrable,
            is_deferred: *initially_deferred,
            not_valid: *not_valid,
            not_enforced: *not_enforced,
            location: *location,
        };
        match kind {
            ConstraintKind::Check { expr, no_inherit } => self.checks.push((attributes, expr, *no_inherit)),
            ConstraintKind::NotNull { column, no_inherit } => {
                self.not_nulls.push((attributes, column.as_ref(), *no_inherit))
            }
            ConstraintKind::Key(key) => self.keys.push((attributes, key)),
            ConstraintKind::KeyUsingIndex { primary, index } => {
                self.adopted.push((attributes, &index.value, *primary))
            }
            ConstraintKind::ForeignKey(key) => self.foreign_keys.push((attributes, key)),
            ConstraintKind::Exclusion(exclusion) => self.exclusions.push((attributes, exclusion)),
        }
    }
}

impl Ddl<'_> {
    pub(super) async fn add_check(
        &mut self,
        table: &mut Table,
        attributes: Attributes<'_>,
        condition: &ast::Expr,
        is_no_inherit: bool,
    ) -> SqlResult<()> {
        check_inheritance(table, is_no_inherit)?;
        let condition = self.stored_check(condition, table)?;
        let parent = self.catalog.parent_of(table);
        let is_inherited =
            |check: &Check| Some(check.name.as_str()) == attributes.name && check.condition == condition;
        if parent.is_some_and(|parent| parent.checks.iter().any(is_inherited)) && !is_no_inherit {
            let name = attributes.name.unwrap_or_default();
            self.notice(format!("merging constraint \"{name}\" with inherited definition"));
            return Ok(());
        }
        let mut columns = self.columns_read(table, &condition);
        columns.dedup();
        // It is named after its column only if it has just one.
        if columns.len() > 1 {
            columns.clear();
        }
        let name = self.name_constraint(table, attributes.name, &columns, "check")?;
        table.checks.push(Check {
            oid: self.oid().await?,
            name,
            condition,
            is_unchecked: attributes.not_valid || attributes.not_enforced,
            is_no_inherit,
            is_not_enforced: self.permit_not_enforced(attributes)?,
        });
        Ok(())
    }

    /// Whether a constraint is NOT ENFORCED, which older nodes would not heed.
    pub(super) fn permit_not_enforced(&self, attributes: Attributes<'_>) -> SqlResult<bool> {
        if attributes.not_enforced {
            self.run.require_feature(Feature::NewerSql, "NOT ENFORCED")?;
        }
        Ok(attributes.not_enforced)
    }

    pub(super) fn rename_constraint(&self, table: &mut Table, from: &str, to: &str) -> SqlResult<()> {
        let oid = target_constraint(table, from)?;
        if table.indexes.iter().any(|index| index.oid == oid) {
            self.require_unused_name(table, to)?;
        }
        require_unused_constraint(table, to)?;
        let indexes = table.indexes.iter_mut().map(|index| (index.oid, &mut index.name));
        let checks = table.checks.iter_mut().map(|check| (check.oid, &mut check.name));
        let keys = table.foreign_keys.iter_mut().map(|key| (key.oid, &mut key.name));
        let triggers = table.triggers.iter_mut();
        let triggers =
            triggers.filter_map(|trigger| Some((trigger.oid, &mut trigger.constraint.as_mut()?.name)));
        let not_nulls = table
            .columns
            .iter_mut()
            .filter_map(|column| column.not_null_constraint.as_mut());
        if let Some((_, name)) = indexes
            .chain(checks)
            .chain(keys)
            .chain(triggers)
            .chain(not_nulls.map(|found| (found.oid, &mut found.name)))
            .find(|(known, _)| *known == oid)
        {
            to.clone_into(name);
        }
        Ok(())
    }
}

/// VALIDATE CONSTRAINT. The rows are checked at the end of the statement.
pub(super) fn mark_valid(table: &mut Table, name: &str) -> SqlResult<()> {
    let oid = target_constraint(table, name)?;
    if table
        .checks
        .iter()
        .any(|check| check.oid == oid && check.is_not_enforced)
        || table
            .foreign_keys
            .iter()
            .any(|key| key.oid == oid && key.is_not_enforced)
    {
        let what = "cannot validate NOT ENFORCED constraint";
        return Err(SqlError::new(state::OBJECT_NOT_IN_PREREQUISITE_STATE, what));
    }
    if let Some(check) = table.checks.iter_mut().find(|check| check.oid == oid) {
        check.is_unchecked = false;
    } else if let Some(key) = table.foreign_keys.iter_mut().find(|key| key.oid == oid) {
        key.is_unchecked = false;
    } else {
        return Err(constraint_error(
            state::WRONG_OBJECT_TYPE,
            table,
            name,
            "is not a foreign key or check constraint",
        ));
    }
    Ok(())
}

/// ALTER CONSTRAINT.
pub(super) fn set_deferrable(
    table: &mut Table,
    name: &str,
    is_deferrable: bool,
    is_deferred: bool,
) -> SqlResult<()> {
    let oid = target_constraint(table, name)?;
    let Some(key) = table.foreign_keys.iter_mut().find(|key| key.oid == oid) else {
        return Err(constraint_error(
            state::WRONG_OBJECT_TYPE,
            table,
            name,
            "is not a foreign key constraint",
        ));
    };
    (key.is_deferrable, key.is_deferred) = (is_deferrable, is_deferred);
    Ok(())
}

/// A check of a partitioned table can hold only through its partitions.
pub(super) fn check_inheritance(table: &Table, is_no_inherit: bool) -> SqlResult<()> {
    if is_no_inherit && table.is_partitioned() {
        let what = format!(
            "cannot add NO INHERIT constraint to partitioned table \"{}\"",
            table.name
        );
        return Err(SqlError::new(state::INVALID_TABLE_DEFINITION, what));
    }
    Ok(())
}
