//! Checks what the user may do with the relations that a statement names.

mod built_in;
mod columns;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_sql_ir::catalog::{Object, View};
use meridian_sql_ir::privileges::{Privilege, denied, may, require};
use meridian_sql_types::{Oid, SqlError, SqlResult};

use crate::Binder;

/// A relation, and the user whose privileges on it count.
#[derive(Clone, Debug)]
pub(crate) struct Access {
    pub(crate) relation: Arc<Object>,
    pub(crate) user: String,
    /// Only if policies apply to that user: whether the statement reads the relation.
    pub(crate) is_read: Option<Arc<AtomicBool>>,
}

/// Which privileges a binder asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Checks {
    /// All that the statement needs. Only such plans may run.
    All,
    /// Only USAGE on schemas: the statement is described or stored.
    Names,
    /// None: the text is one that the catalog has stored, and is only inspected.
    None,
}

impl Binder<'_> {
    /// The same binder with other checks.
    pub fn checking(mut self, checks: Checks) -> Self {
        self.checks = checks;
        self
    }

    /// The user whose privileges count: within a view its owner, unless the view says otherwise.
    pub(crate) fn acting_user(&self) -> &str {
        self.view_owner.as_deref().unwrap_or(&self.context.user)
    }

    pub(crate) fn checks_privileges(&self) -> bool {
        self.checks_privileges_of(&self.context.user) || self.checks_privileges_of(self.acting_user())
    }

    /// A predefined role is no superuser, even where all other names are.
    pub(crate) fn checks_privileges_of(&self, user: &str) -> bool {
        let roles = &self.context.roles;
        self.checks == Checks::All && (!roles.is_unrestricted() || roles.exists(user))
    }

    /// Names in a view were resolved for the user who has created it.
    pub(crate) fn checks_names(&self) -> bool {
        self.checks != Checks::None && self.view_owner.is_none()
    }

    /// Refuses what the user may not do with an object.
    pub fn require(&self, oid: Oid, privilege: Privilege) -> SqlResult<()> {
        if !self.checks_privileges() {
            return Ok(());
        }
        let object = self.catalog.object(oid);
        object.map_or(Ok(()), |object| {
            require(self.context, self.acting_user(), object, privilege)?;
            self.catalog
                .require_current(object, &self.context.roles, self.acting_user())
        })
    }

    /// Refuses unless each of the users has the privilege on its relation, or on a column of it.
    pub(crate) fn require_all(&self, accesses: &[Access], privilege: Privilege) -> SqlResult<()> {
        for Access {
            relation,
            user,
            is_read,
        } in accesses
        {
            self.require_any_column(user, relation, privilege)?;
            if let Some(is_read) = is_read.as_ref().filter(|_| privilege == Privilege::Select) {
                is_read.store(true, Ordering::Relaxed);
            }
        }
        Ok(())
    }

    /// The user whose privileges count for the relations that a view names.
    pub(crate) fn user_within(&self, view: &View) -> String {
        match view.is_security_invoker() {
            true => self.context.user.clone(),
            false => view.owner.clone(),
        }
    }

    /// Whether names are looked up in this schema. Without the privilege USAGE its objects do not
    /// exist for the user.
    pub fn is_usable(&self, schema: Oid) -> bool {
        let Some(object) = self.catalog.object(schema) else {
            return true;
        };
        let (roles, user) = (&self.context.roles, &self.context.user);
        // The temporary schema is the session's, whichever role has created it.
        if !self.checks_names() || roles.is_superuser(user) || self.context.temporary_schema == Some(schema) {
            return true;
        }
        may(roles, user, object, Privilege::Usage) && !self.catalog.is_of_other_session(schema, self.context)
    }

    /// Refuses a schema that a statement names, and that the user may not use.
    pub fn require_schema(&self, schema: Oid) -> SqlResult<()> {
        match self.catalog.object(schema).filter(|_| !self.is_usable(schema)) {
            Some(object) => Err(denied(self.context, object, Privilege::Usage)),
            None => Ok(()),
        }
    }

    /// Refuses a temporary relation of another session, also to superusers.
    pub(crate) fn require_own_session(&self, object: &Object) -> SqlResult<()> {
        if self.checks == Checks::All && self.catalog.is_of_other_session(object.schema(), self.context) {
            let what = "cannot access temporary tables of other sessions";
            return Err(SqlError::no_feature(what));
        }
        Ok(())
    }
}
