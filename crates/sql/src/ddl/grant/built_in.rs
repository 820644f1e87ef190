//! GRANT and REVOKE for built-in objects, which have no stored privileges.
//!
//! PUBLIC has all that can be used of most of them. A change that leaves this so is fulfilled
//! already, and any other one is refused.

use meridian_sql_ir::privileges::{Class, PUBLIC, Privilege, Privileges};
use meridian_sql_parser::ast::{self, ObjectKind, QualifiedName, RoutineKind};
use meridian_sql_types::error::state;
use meridian_sql_types::{Oid, SqlError, SqlResult};

use super::Change;
use crate::ddl::Ddl;
use crate::system::builtins;

impl Change {
    /// Whether it changes nobody's rights while PUBLIC has the privileges.
    fn leaves_public(&self) -> bool {
        match self.is_grant {
            true => !self.is_option,
            false => self.grantees.iter().all(|grantee| grantee != PUBLIC),
        }
    }

    fn require_fulfilled(&self, class: Class, objects: &str) -> SqlResult<()> {
        self.asked(class)?;
        match self.leaves_public() {
            true => Ok(()),
            false => Err(SqlError::unsupported(format!(
                "restricting or delegating the use of {objects}"
            ))),
        }
    }
}

impl Ddl<'_> {
    pub(super) fn change_language(&self, name: &str, change: &Change) -> SqlResult<()> {
        let (code, fault) = match name {
            "sql" | "plpgsql" => return change.require_fulfilled(Class::Type, "languages"),
            "c" | "internal" => (state::WRONG_OBJECT_TYPE, "is not trusted"),
            _ => (state::UNDEFINED_OBJECT, "does not exist"),
        };
        Err(SqlError::new(code, format!("language \"{name}\" {fault}")))
    }

    /// `error`: why the signature is not that of a user's routine.
    pub(super) fn change_built_in_function(
        &self,
        (kind, signature): (RoutineKind, &ast::Signature),
        change: &Change,
        error: SqlError,
    ) -> SqlResult<()> {
        let ast::Signature { name, parameters } = signature;
        let inputs = parameters.iter().flatten();
        let inputs = inputs.filter(|found| found.mode != Some(ast::ParameterMode::Out));
        let types = inputs.map(|input| self.binder().signature_type(&input.ty));
        let types: Vec<Oid> = types.collect::<SqlResult<_>>()?;
        let mut named = builtins().functions.named(&name.name).iter();
        let exists = named.any(|found| !found.is_internal && (parameters.is_none() || found.args == types));
        let is_missing = [state::UNDEFINED_FUNCTION, state::FEATURE_NOT_SUPPORTED].contains(&error.code);
        let is_reset = name.name.starts_with("pg_stat_") && name.name.contains("reset");
        match exists && is_missing && kind.includes(false) {
            // Only superusers may call these.
            true if is_reset && change.is_grant => {
                Err(SqlError::unsupported(format!("granting {}", name.name))
                    .hint("Call it from a SECURITY DEFINER function of a superuser, and grant that."))
            }
            true if is_reset => change.asked(Class::Function).map(drop),
            true => change.require_fulfilled(Class::Function, "built-in functions"),
            false => Err(error),
        }
    }

    /// Whether the name is that of a built-in type or relation, for which the change is fulfilled.
    pub(super) fn is_fulfilled(&self, kind: ObjectKind, name: &QualifiedName, change: &Change) -> bool {
        change.leaves_public()
            && change.columns.is_empty()
            && match kind {
                ObjectKind::Type => {
                    let ty = self.type_named(name).ok().and_then(Oid::built_in);
                    ty.is_some() && change.asked(Class::Type).is_ok()
                }
                ObjectKind::Table => {
                    let found = self.relation_named(name).ok();
                    let found = found.and_then(|oid| builtins().relation_by_oid(oid));
                    let reads = |asked: Privileges| asked.iter().all(|one| one == Privilege::Select);
                    found.is_some_and(|found| !found.is_restricted) && change.privileges.is_some_and(reads)
                }
                _ => false,
            }
    }
}
