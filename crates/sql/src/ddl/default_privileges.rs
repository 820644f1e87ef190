//! ALTER DEFAULT PRIVILEGES, and the privileges of new objects.
//!
//! Those for all schemas are kept with `pg_catalog`, and replace the defaults of their class. Those
//! for one schema are added to them.

use sqlparser::ast::{
    self, AlterDefaultPrivilegesOperation as Operation, DefaultPrivilegesObjectType as ObjectType,
    DefaultPrivilegesOption,
};

use super::Ddl;
use super::grant::{Change, invalid, privileges};
use meridian_sql_binder::{ident, object_name};
use meridian_sql_ir::catalog::{Object, PG_CATALOG};
use meridian_sql_ir::privileges::{Class, DefaultGrant, require_member};
use meridian_sql_types::{SqlError, SqlResult};

impl Ddl<'_> {
    pub(super) fn alter_default_privileges(
        &mut self,
        alter: &ast::AlterDefaultPrivileges,
    ) -> SqlResult<&'static str> {
        let tag = "ALTER DEFAULT PRIVILEGES";
        let (mut owners, mut schemas) = (vec![self.context.user.clone()], vec![PG_CATALOG]);
        for option in &alter.options {
            match option {
                DefaultPrivilegesOption::ForRole(names) => {
                    let named = |name| self.role_named(&ident(name), name.quote_style.is_some());
                    owners = names.iter().map(named).collect::<SqlResult<_>>()?;
                }
                DefaultPrivilegesOption::InSchema(names) => {
                    let named = names.iter().map(|name| self.catalog.schema(&object_name(name).1));
                    schemas = named.collect::<SqlResult<_>>()?;
                }
            }
        }
        for owner in &owners {
            require_member(self.context, owner)?;
        }
        let (named, object_type, grantees, is_grant, is_option) = match &alter.operation {
            Operation::Grant {
                privileges,
                object_type,
                grantees,
                with_grant_option,
            } => (privileges, object_type, grantees, true, *with_grant_option),
            Operation::Revoke {
                grant_option_for,
                privileges,
                object_type,
                grantees,
                ..
            } => (privileges, object_type, grantees, false, *grant_option_for),
        };
        let change = Change {
            privileges: privileges(named)?,
            grantees: self.grantees(grantees)?,
            is_grant,
            is_option,
            is_cascade: false,
        };
        let class = match object_type {
            ObjectType::Tables => Class::Table,
            ObjectType::Sequences => Class::Sequence,
            ObjectType::Types => Class::Type,
            ObjectType::Schemas if schemas == [PG_CATALOG] => Class::Schema,
            ObjectType::Schemas => {
                return Err(invalid(
                    "cannot use IN SCHEMA clause when using GRANT/REVOKE ON SCHEMAS",
                ));
            }
            // None can be created.
            ObjectType::Functions | ObjectType::Routines => return Ok(tag),
            other => return Err(SqlError::unsupported(format!("default privileges for {other}"))),
        };
        let asked = change.asked(class)?;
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
                all.retain(|known| known.owner != *owner || known.kind != class.name());
                all.extend(acl.0.into_iter().map(|granted| DefaultGrant {
                    owner: owner.clone(),
                    kind: class.name().to_owned(),
                    granted,
                }));
            }
            self.put(Object::Schema(schema));
        }
        Ok(tag)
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
        let Some(mut listed) = of(PG_CATALOG) else { return };
        let added = of(object.schema()).unwrap_or_default();
        added.0.into_iter().for_each(|entry| listed.grant(entry));
        let stored = class.stored(owner, listed);
        if let Some(acl) = object.acl_mut() {
            *acl = stored;
        }
    }
}
