//! ALTER DEFAULT PRIVILEGES, and the privileges of new objects.
//!
//! Those for all schemas are kept with `pg_catalog`, and replace the defaults of their class. Those
//! for one schema are added to them.

use meridian_sql_ir::catalog::{Object, PG_CATALOG};
use meridian_sql_ir::privileges::{Class, DefaultGrant, require_member};
use meridian_sql_parser::ast;
use meridian_sql_types::{Oid, SqlResult};

use super::Ddl;
use super::grant::{class_of, invalid};

impl Ddl<'_> {
    pub(super) fn alter_default_privileges(&mut self, alter: &ast::AlterDefaultPrivileges) -> SqlResult<()> {
        let ast::AlterDefaultPrivileges {
            roles,
            schemas,
            class,
            change,
        } = alter;
        let (class, change) = (class_of(*class), self.privilege_change(change, false)?);
        let asked = change.asked(class)?;
        let owners = match roles.is_empty() {
            true => vec![self.context.user.clone()],
            false => roles
                .iter()
                .map(|role| self.role_named(role))
                .collect::<SqlResult<_>>()?,
        };
        for owner in &owners {
            if !self.has_privileges_of(owner) {
                require_member(self.context, owner)?;
            }
        }
        let mut schemas: Vec<Oid> = schemas
            .iter()
            .map(|name| self.catalog.schema(&name.value))
            .collect::<SqlResult<_>>()?;
        if schemas.is_empty() {
            schemas.push(PG_CATALOG);
        } else if class == Class::Schema {
            return Err(invalid(
                "cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS",
            ));
        } else {
            // Nothing can be created there, and its ACL stands for all schemas.
            schemas.retain(|schema| *schema != PG_CATALOG);
        }
        for oid in schemas {
            let Some(Object::Schema(mut schema)) = self.catalog.object(oid).map(|found| (**found).clone())
            else {
                continue;
            };
            for owner in &owners {
                let mut acl = schema.default_acl(class, owner);
                change.apply(&mut acl, owner, owner, asked)?;
                if oid == PG_CATALOG {
                    acl = class.stored(owner, acl);
                }
                let all = &mut schema.default_grants;
                let is_meant = |known: &DefaultGrant| known.owner == *owner && known.kind == class.name();
                // PostgreSQL has no row for the initial privileges.
                if !acl.is_empty() || all.iter().any(is_meant) {
                    self.lock_row(oid, format!("default {} {owner}", class.name()));
                }
                all.retain(|known| !is_meant(known));
                all.extend(acl.0.into_iter().map(|granted| DefaultGrant {
                    owner: owner.clone(),
                    kind: class.name().to_owned(),
                    granted,
                }));
            }
            self.put(Object::Schema(schema));
        }
        Ok(())
    }

    /// Gives a new object the privileges that its owner grants by default.
    pub(super) fn add_default_grants(&self, object: &mut Object) {
        let (class, owner) = (Class::of(object), object.owner());
        let of = |schema| match self.before.object(schema).map(|found| &**found) {
            Some(Object::Schema(schema)) => Some(schema.default_acl(class, owner)),
            _ => None,
        };
        // Nobody else may find the temporary relations of a session.
        if class == Class::Schema && self.catalog.is_temporary_schema(object.oid()) {
            return;
        }
        if object.as_routine().is_some_and(|found| found.notation.is_some())
            || object.as_collation().is_some()
        {
            return;
        }
        let Some(mut listed) = of(PG_CATALOG) else { return };
        let added = of(object.schema()).unwrap_or_default();
        added.0.into_iter().for_each(|entry| listed.grant(entry));
        *object.acl_mut() = class.stored(owner, listed);
    }
}
