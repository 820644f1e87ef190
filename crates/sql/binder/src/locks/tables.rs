//! Which tables LOCK TABLE locks.

use meridian_sql_ir::LockMode;
use meridian_sql_ir::catalog::Object;
use meridian_sql_ir::privileges::{Privilege, may, owns, refusal, require};
use meridian_sql_parser::ast::{self, LockMode as Mode};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::{Binder, Found};

/// What LOCK TABLE locks.
pub struct TableLocks {
    /// The tables and views, also those behind views.
    pub relations: Vec<Oid>,
    /// The mode.
    pub mode: LockMode,
    /// NOWAIT
    pub is_nowait: bool,
}

impl Binder<'_> {
    /// Binds LOCK TABLE.
    pub fn table_locks(&self, lock: &ast::Lock) -> SqlResult<TableLocks> {
        use Privilege::{Delete, Insert, Maintain, Select, Truncate, Update};
        let ast::Lock { tables, mode, nowait } = lock;
        let changes: &[Privilege] = &[Update, Delete, Truncate, Maintain];
        let (mode, any_of): (_, &[Privilege]) = match mode {
            Mode::AccessShare => (LockMode::AccessShare, &[Select, Maintain]),
            Mode::RowShare => (LockMode::RowShare, changes),
            Mode::RowExclusive => (
                LockMode::RowExclusive,
                &[Insert, Update, Delete, Truncate, Maintain],
            ),
            Mode::ShareUpdateExclusive => (LockMode::ShareUpdateExclusive, changes),
            Mode::Share => (LockMode::Share, changes),
            Mode::ShareRowExclusive => (LockMode::ShareRowExclusive, changes),
            Mode::Exclusive => (LockMode::Exclusive, changes),
            Mode::AccessExclusive => (LockMode::AccessExclusive, changes),
        };
        let mut found = Vec::new();
        // No table inherits from another.
        for ast::Relation {
            name: written,
            only: _,
        } in tables
        {
            let name = &written.name;
            if let Some(schema) = &written.schema
                && self
                    .builtins
                    .unlisted_relation(self.catalog, schema, name)
                    .is_none()
            {
                self.catalog.schema_for(schema, self.context)?;
            }
            match self
                .existing_relation(written)
                .map_err(SqlError::without_position)?
            {
                // Only schema changes write these, and they conflict with each other anyway.
                Found::System(relation) if mode == LockMode::AccessShare => {
                    self.require_readable(relation)?
                }
                Found::System(_) if self.context.roles.is_superuser(&self.context.user) => {}
                Found::System(_) => {
                    return Err(refusal(
                        self.context,
                        format!("permission denied for table {name}"),
                    ));
                }
                Found::Object(object) if object.is_materialized() => {
                    let what = format!("cannot lock relation \"{name}\"");
                    return Err(SqlError::wrong_object(what)
                        .detail("This operation is not supported for materialized views."));
                }
                Found::Object(object) if matches!(*object, Object::Table(_) | Object::View(_)) => {
                    self.tables_behind(&object, &self.context.user, any_of, &mut found)?;
                }
                Found::Object(_) => {
                    let what = format!("cannot lock relation \"{name}\"");
                    return Err(
                        SqlError::wrong_object(what).detail("This operation is not supported for sequences.")
                    );
                }
            }
        }
        Ok(TableLocks {
            relations: found,
            mode,
            is_nowait: *nowait,
        })
    }

    /// Adds a table, or a view and all relations that it reads. The user needs one of the
    /// privileges.
    fn tables_behind(
        &self,
        object: &Object,
        user: &str,
        any_of: &[Privilege],
        found: &mut Vec<Oid>,
    ) -> SqlResult<()> {
        let roles = &self.context.roles;
        // In version 15 an owner cannot give up MAINTAIN, so that must not stand in for the others.
        let is_implied = |privilege: Privilege| {
            privilege == Privilege::Maintain
                && !self.catalog.postgres_version().is_18()
                && owns(roles, user, object)
        };
        let is_held = |privilege: &Privilege| may(roles, user, object, *privilege) && !is_implied(*privilege);
        if let Some(first) = any_of.first().filter(|_| !any_of.iter().any(is_held)) {
            require(self.context, user, object, *first)?;
        }
        if found.contains(&object.oid()) {
            return Ok(());
        }
        found.push(object.oid());
        if let Object::View(view) = object {
            let reader = self.user_within(view);
            for used in view.uses.iter().filter_map(|oid| self.catalog.object(*oid)) {
                if matches!(**used, Object::Table(_) | Object::View(_)) && !used.is_materialized() {
                    self.tables_behind(used, &reader, any_of, found)?;
                }
            }
        }
        Ok(())
    }
}
