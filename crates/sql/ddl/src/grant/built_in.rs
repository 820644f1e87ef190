//! GRANT and REVOKE for built-in objects.

use meridian_sql_binder::Binder;
use meridian_sql_ir::catalog::{Object, PG_CATALOG};
use meridian_sql_ir::features::Feature;
use meridian_sql_ir::privileges::built_in::{BuiltIn, declared_types};
use meridian_sql_ir::privileges::{Class, PUBLIC, Privileges};
use meridian_sql_parser::ast::{self, ObjectKind, QualifiedName, RoutineKind};
use meridian_sql_pg_catalog::{builtins, listed_functions};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Change;
use crate::Ddl;

impl Change {
    /// Whether it changes nobody's rights while PUBLIC has the privileges.
    fn leaves_public(&self) -> bool {
        if self.is_grant {
            !self.is_option
        } else {
            self.grantees.iter().all(|grantee| grantee != PUBLIC)
        }
    }

    /// Whether it changes nobody's rights for an object that has its initial privileges.
    fn is_fulfilled(&self, object: BuiltIn<'_>, asked: Privileges) -> bool {
        if object.is_initially_public() {
            self.leaves_public() || !asked.has(object.privilege())
        } else {
            !self.is_grant
        }
    }
}

impl Ddl<'_> {
    pub(super) fn change_built_in(&mut self, objects: &[BuiltIn<'_>], change: &Change) -> SqlResult<()> {
        if objects.is_empty() {
            return Ok(());
        }
        if !change.columns.is_empty() {
            return Err(
                SqlError::unsupported("privileges for the columns of a system relation")
                    .hint("Create a view of these columns, and grant that."),
            );
        }
        // Older nodes would ignore the lists, and drop them.
        let is_storable = self.run.require_feature(
            Feature::BuiltInPrivileges,
            "changing who may use built-in objects",
        );
        let before = self.catalog.built_in_grants().cloned().unwrap_or_default();
        let mut grants = before.clone();
        for &object in objects {
            let acl = object.acl(&self.catalog).into_owned();
            let protected = object.protected(&acl);
            let asked = change.asked(protected.class)?;
            if is_storable.is_ok() {
                grants.set(object, self.changed_acl(protected, change, asked)?);
            } else if !change.is_fulfilled(object, asked) {
                return is_storable;
            }
        }
        if grants != before {
            self.change(PG_CATALOG, |object| {
                if let Object::Schema(schema) = object {
                    schema.built_in_grants = grants;
                }
            });
        }
        Ok(())
    }

    /// The built-in part of `ALL TABLES IN SCHEMA` or `ALL FUNCTIONS IN SCHEMA`.
    pub(super) fn change_all_built_in(
        &mut self,
        class: Class,
        schemas: &[ast::Ident],
        change: &Change,
    ) -> SqlResult<()> {
        let mut objects = Vec::new();
        for schema in schemas {
            let schema = self.catalog.schema_for(&schema.value, self.context)?;
            if class == Class::Table {
                let within = builtins()
                    .relations()
                    .filter(|relation| relation.schema == schema);
                objects.extend(within.map(BuiltIn::Relation));
            } else if class == Class::Function && schema == PG_CATALOG {
                objects
                    .extend(listed_functions().map(|found| BuiltIn::function(&builtins().functions, found)));
            }
        }
        self.change_built_in(&objects, change)
    }

    pub(super) fn change_language(&mut self, name: &str, change: &Change) -> SqlResult<()> {
        let (code, fault) = match name {
            "sql" | "plpgsql" => return self.change_built_in(&[BuiltIn::Language(name)], change),
            "c" | "internal" => (state::WRONG_OBJECT_TYPE, "is not trusted"),
            _ => (state::UNDEFINED_OBJECT, "does not exist"),
        };
        Err(SqlError::new(code, format!("language \"{name}\" {fault}")))
    }

    /// `error`: why the signature is not that of a user's routine.
    pub(super) fn change_built_in_function(
        &mut self,
        (kind, signature): (RoutineKind, &ast::Signature),
        change: &Change,
        error: SqlError,
    ) -> SqlResult<()> {
        if !kind.includes(false)
            || ![state::UNDEFINED_FUNCTION, state::FEATURE_NOT_SUPPORTED].contains(&error.code)
        {
            return Err(error);
        }
        let ast::Signature { name, parameters } = signature;
        let inputs = parameters.iter().flatten();
        let inputs = inputs.filter(|found| found.mode != Some(ast::ParameterMode::Out));
        let types = inputs.map(|input| self.binder().signature_type(&input.ty));
        let types: Vec<Oid> = types.collect::<SqlResult<_>>()?;
        let mut overloads = self.binder().overloads(name)?;
        if overloads.is_empty() && name.schema.as_ref().is_none_or(|schema| schema == "pg_catalog") {
            // The input and output functions of types are only listed, and dumps name them.
            overloads.extend(listed_functions().filter(|found| found.name == name.name));
            // Scripts for hardening revoke functions that nobody can call here, like `lo_import`.
            if overloads.is_empty() && !change.is_grant && Binder::is_missing_function(&name.name) {
                return change.asked(Class::Function).map(drop);
            }
        }
        overloads.retain(|found| parameters.is_none() || declared_types(found) == types);
        let mut meant = Vec::from_iter(
            overloads
                .into_iter()
                .map(|found| BuiltIn::function(&builtins().functions, found)),
        );
        meant.dedup_by_key(|function| function.key());
        match meant.len() {
            0 => Err(error),
            1 => self.change_built_in(&meant, change),
            _ => {
                let what = format!("function name \"{}\" is not unique", name.dotted());
                Err(SqlError::new(state::AMBIGUOUS_FUNCTION, what).hint("Give the types of its arguments."))
            }
        }
    }

    /// Whether the name is that of a built-in type, and the change leaves it open to everyone.
    pub(super) fn is_fulfilled(&self, kind: ObjectKind, name: &QualifiedName, change: &Change) -> bool {
        kind == ObjectKind::Type
            && change.leaves_public()
            && self.type_named(name).ok().and_then(Oid::built_in).is_some()
            && change.asked(Class::Type).is_ok()
    }
}
