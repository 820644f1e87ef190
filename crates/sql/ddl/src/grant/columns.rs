//! GRANT and REVOKE for the columns of a table or view.

use std::collections::BTreeMap;

use meridian_sql_ir::LockMode;
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::columns::{changed, for_columns, grantor, held_on};
use meridian_sql_ir::privileges::{Privileges, refusal};
use meridian_sql_parser::ast;
use meridian_sql_pg_catalog::names;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::{Change, invalid, named_privileges};
use crate::Ddl;

/// What a statement names for one column.
pub(crate) struct ColumnChange {
    name: String,
    /// `None`: all.
    privileges: Option<Privileges>,
}

/// The privileges that have a list of columns.
pub(super) fn column_changes(written: &[ast::Privilege]) -> SqlResult<Vec<ColumnChange>> {
    let mut all = Vec::new();
    for ast::Privilege { name, columns } in written.iter().filter(|found| !found.columns.is_empty()) {
        let alone = ast::Privilege {
            name: name.clone(),
            columns: Vec::new(),
        };
        let privileges = named_privileges(&[alone], false)?;
        if let Some(wrong) = privileges.and_then(|named| named.without(for_columns()).iter().next()) {
            return Err(invalid(format!(
                "invalid privilege type {} for column",
                wrong.name()
            )));
        }
        all.extend(columns.iter().map(|column| ColumnChange {
            name: column.value.clone(),
            privileges,
        }));
    }
    Ok(all)
}

impl Ddl<'_> {
    /// Changes the ACLs of an object's columns. REVOKE for the whole object includes them.
    pub(super) fn change_columns(&mut self, oid: Oid, change: &Change) -> SqlResult<()> {
        let Some(object) = self.catalog.object(oid).cloned() else {
            return Ok(());
        };
        // For each column the privileges, and whether it is named with a list of them.
        let mut asked: BTreeMap<u32, (Privileges, Option<bool>)> = BTreeMap::new();
        let whole = change
            .privileges
            .unwrap_or_else(for_columns)
            .common(for_columns());
        if !change.is_grant && !whole.is_empty() {
            let listed = object.columns().filter(|column| !column.acl.is_empty());
            asked.extend(listed.map(|column| (column.id, (whole, None))));
        }
        for ColumnChange { name, privileges } in &change.columns {
            if object.as_sequence().is_some() {
                return Err(SqlError::unsupported("privileges for the columns of a sequence"));
            }
            self.run
                .require_feature(Feature::ColumnPrivileges, "privileges for columns")?;
            let (all, is_listed) = asked.entry(names::column(&object, name)?.id).or_default();
            (*all, *is_listed) = (
                all.with(privileges.unwrap_or_else(for_columns)),
                Some(privileges.is_some()),
            );
        }
        for column in object.columns() {
            let Some(&(asked, is_listed)) = asked.get(&column.id) else {
                continue;
            };
            let (by, allowed) = grantor(&self.context.roles, &self.context.user, &object, column, asked);
            if let Some(is_listed) = is_listed {
                let (held, grantable) = held_on(&self.context.roles, &self.context.user, &object, column);
                let subject = format!("column \"{}\" of relation \"{}\"", column.name, object.name());
                if held.with(grantable).common(for_columns()).is_empty() {
                    return Err(refusal(self.context, format!("permission denied for {subject}")));
                }
                if allowed.is_empty() || is_listed && allowed != asked {
                    self.warn(change.shortfall(allowed, &subject));
                }
            }
            let new = changed(&object, column, |acl| {
                change.apply(acl, object.owner(), &by, allowed)
            })?;
            // On an older snapshot, only a write finds a GRANT that has committed since.
            if column.acl.is_empty() && new.is_empty() && self.run.locking.is_read_committed {
                // The audit log has the statement all the same.
                self.has_stored = true;
                continue;
            }
            if is_listed.is_some() {
                self.lock_column_privileges(oid, LockMode::ForShare);
            }
            // PostgreSQL writes any list that exists, even if it stays as it is.
            if !column.acl.is_empty() {
                self.lock_column(oid, column);
            }
            self.change(oid, |object| {
                if let Some(column) = object.column_mut(column.id) {
                    column.acl = new;
                }
            });
        }
        Ok(())
    }
}
