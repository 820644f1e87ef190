//! The roles while a statement changes them, and who may do that. Reads and writes nothing.

use meridian_sql_ir::privileges::{DATABASE_OWNER, refusal};
use meridian_sql_parser::ast;
use meridian_sql_types::error::{Refusal, state};
use meridian_sql_types::roles::{Record, Role, Roles, is_predefined};
use meridian_sql_types::session::Notice;
use meridian_sql_types::{Context, SqlError, SqlResult};

/// PostgreSQL's predefined roles for features that Meridian lacks.
const UNSUPPORTED: [&str; 4] = [
    "pg_execute_server_program",
    "pg_read_server_files",
    "pg_stat_scan_tables",
    "pg_write_server_files",
];

pub(super) struct Edit<'a> {
    pub(super) context: &'a Context,
    pub(super) record: &'a dyn Record,
    /// The roles before the statement, by which its author has rights.
    pub(super) before: &'a Roles,
    pub(super) roles: Roles,
    /// Up to when removals by kv-cli have been applied to the catalog.
    applied: u64,
    /// The role that the statement calls NOSUPERUSER.
    pub(super) demoted: Option<String>,
    pub(super) notices: Vec<Notice>,
    /// The names that the statement has looked up.
    pub(super) sought: Vec<String>,
}

impl<'a> Edit<'a> {
    pub(super) fn new(
        context: &'a Context,
        record: &'a dyn Record,
        before: &'a Roles,
        applied: u64,
    ) -> SqlResult<Self> {
        // The session will see the roles of its snapshot, which must not bring a lost right back.
        if context.roles.committed().is_none() {
            before.check_still_valid(&context.roles, context)?;
        }
        // In a replay, the roles may be newer than those with which the session became this user.
        let mut current = context.clone();
        current.roles = before.clone().into();
        current.check_identity()?;
        let user = context.login_user();
        if before.removed_after(context.roles.last_removal()).contains(user) {
            return Err(SqlError::undefined_object("role", user));
        }
        Ok(Self {
            context,
            record,
            before,
            roles: before.clone(),
            applied,
            demoted: None,
            sought: Vec::new(),
            notices: Vec::new(),
        })
    }

    pub(super) fn is_superuser(&self) -> bool {
        self.before.is_superuser(&self.context.user)
    }

    pub(super) fn can_create_roles(&self) -> bool {
        let own = self.before.get(&self.context.user);
        self.is_superuser() || own.is_some_and(|own| own.can_create_roles)
    }

    /// Refuses the statement with this message, unless it is allowed.
    pub(super) fn require(&self, is_allowed: bool, what: &str) -> SqlResult<()> {
        match is_allowed {
            true => Ok(()),
            false => Err(refusal(self.context, what.to_owned())),
        }
    }

    /// Refuses others than superusers to change a role through which permissions of the cluster can
    /// be reached. `verb`: what the statement does with it.
    pub(super) fn require_unprivileged(&self, name: &str, verb: &str) -> SqlResult<()> {
        if self.is_superuser() {
            return Ok(());
        }
        let what = format!("must be superuser to {verb} superusers");
        self.require(!self.roles.is_superuser(name), &what)?;
        let has_permissions = |role: &&str| {
            let found = self.roles.get(role);
            self.roles.is_superuser(role) || found.is_some_and(|found| found.has_permissions)
        };
        match self.roles.reachable(name).into_iter().find(has_permissions) {
            None => Ok(()),
            Some(holder) => Err(refusal(
                self.context,
                format!("must be superuser to {verb} role \"{name}\""),
            )
            .detail(format!(
                "Role \"{holder}\" has permissions on keys or on the cluster."
            ))),
        }
    }

    pub(super) fn tell(&mut self, severity: &'static str, code: &'static str, what: String) {
        self.notices.push(Notice {
            severity,
            error: SqlError::new(code, what),
        });
    }

    /// The name of an existing role.
    pub(super) fn named(&mut self, role: &ast::Role) -> SqlResult<String> {
        let name = match role {
            ast::Role::Named(name) => &name.value,
            ast::Role::CurrentUser => &self.context.user,
            ast::Role::SessionUser => self.context.session_user(),
            ast::Role::Public => return Err(SqlError::undefined_object("role", "public")),
        };
        self.find(name).map(|()| name.to_owned())
    }

    fn find(&mut self, name: &str) -> SqlResult<()> {
        self.sought.push(name.to_owned());
        if self.roles.exists(name) || name == DATABASE_OWNER {
            return Ok(());
        }
        if UNSUPPORTED.contains(&name) {
            return Err(SqlError::unsupported(format!("the role {name}")));
        }
        if !self.roles.is_open() || name != self.context.login_user() {
            return Err(SqlError::undefined_object("role", name));
        }
        // Where nobody logs in, the user of the session exists without a record.
        self.roles.insert(Role {
            name: name.to_owned(),
            is_superuser: true,
            can_login: true,
            can_create_databases: true,
            can_create_roles: true,
            ..Role::default()
        });
        Ok(())
    }

    /// A copy of an existing role that is to be changed.
    pub(super) fn changeable(&self, name: &str) -> SqlResult<Role> {
        let found = self.roles.get(name).cloned();
        found.ok_or_else(|| reserved(name).detail("Cannot alter reserved roles."))
    }

    /// Refuses a name for a new or renamed role.
    pub(super) fn check_new_name(&self, name: &str) -> SqlResult<()> {
        if name.starts_with("pg_") {
            return Err(reserved(name).detail("Role names starting with \"pg_\" are reserved."));
        }
        if self.roles.exists(name) || name == self.context.login_user() {
            let what = format!("role \"{name}\" already exists");
            return Err(SqlError::new(state::DUPLICATE_OBJECT, what));
        }
        match self.before.removed_after(self.applied).contains(name) {
            true => Err(pending_removal()),
            false => Ok(()),
        }
    }

    /// The removal of a name is applied in the transaction itself, which presumes all earlier ones.
    fn check_removable(&self) -> SqlResult<()> {
        match self.before.last_removal() > self.applied {
            true => Err(pending_removal()),
            false => Ok(()),
        }
    }

    fn is_session_user(&self, name: &str) -> bool {
        [self.context.session_user(), self.context.login_user()].contains(&name)
    }

    pub(super) fn comment(&mut self, name: &str, text: Option<&str>) -> SqlResult<()> {
        self.find(name)?;
        let mut role = self.changeable(name)?;
        self.require(self.is_superuser() || !role.is_superuser, "must be superuser")?;
        self.require(self.can_create_roles(), "must have CREATEROLE privilege")?;
        role.comment = text.filter(|text| !text.is_empty()).map(str::to_owned);
        self.roles.insert(role);
        Ok(())
    }

    pub(super) fn rename(&mut self, old: &str, new: &str) -> SqlResult<()> {
        self.find(old)?;
        if self.is_session_user(old) || old == self.context.user {
            let which = if self.is_session_user(old) {
                "session"
            } else {
                "current"
            };
            let what = format!("{which} user cannot be renamed");
            return Err(SqlError::no_feature(what));
        }
        if self.roles.get(old).is_none() {
            return Err(reserved(old).detail("Role names starting with \"pg_\" are reserved."));
        }
        self.check_new_name(new)?;
        self.require_unprivileged(old, "rename")?;
        self.require(self.can_create_roles(), "permission denied to rename role")?;
        self.check_removable()?;
        self.roles.rename(old, new);
        Ok(())
    }

    /// DROP ROLE. Returns the name of the role, unless IF EXISTS has skipped it.
    pub(super) fn remove(&mut self, role: &ast::Role, if_exists: bool) -> SqlResult<Option<String>> {
        self.require(self.can_create_roles(), "permission denied to drop role")?;
        let ast::Role::Named(name) = role else {
            return Err(SqlError::invalid_value(
                "cannot use special role specifier in DROP ROLE",
            ));
        };
        let name = name.value.as_str();
        match self.find(name) {
            Err(error) if if_exists => {
                self.tell("NOTICE", "00000", format!("{}, skipping", error.message));
                return Ok(None);
            }
            found => found?,
        }
        if name == self.context.user || self.is_session_user(name) {
            let which = if name == self.context.user {
                "current"
            } else {
                "session"
            };
            let what = format!("{which} user cannot be dropped");
            return Err(SqlError::new(state::OBJECT_IN_USE, what));
        }
        if is_predefined(name) || name == DATABASE_OWNER {
            return Err(required(name));
        }
        self.require_unprivileged(name, "drop")?;
        self.check_removable()?;
        self.roles.remove(name);
        Ok(Some(name.to_owned()))
    }

    /// Refuses a statement whose effect the cluster would undo. `after`: the roles that it has.
    pub(super) fn check_outcome(&self, after: &Roles) -> SqlResult<()> {
        let mut gone = self.before.all().filter(|role| !self.roles.exists(&role.name));
        if let Some(role) = gone.find(|role| after.exists(&role.name)) {
            return Err(required(&role.name).hint("Make another user a superuser first."));
        }
        match self.demoted.as_ref().filter(|name| after.is_superuser(name)) {
            None => Ok(()),
            Some(name) => Err(SqlError::new(
                state::OBJECT_NOT_IN_PREREQUISITE_STATE,
                format!("role \"{name}\" would remain a superuser"),
            )
            .detail("It has the permission admin through a role of kv-cli, or is the last administrator.")),
        }
    }
}

fn reserved(name: &str) -> SqlError {
    SqlError::new(state::RESERVED_NAME, format!("role name \"{name}\" is reserved"))
}

fn required(name: &str) -> SqlError {
    let what = format!("cannot drop role {name} because it is required by the database system");
    SqlError::new(state::DEPENDENT_OBJECTS_STILL_EXIST, what)
}

fn pending_removal() -> SqlError {
    let what = "the privileges of a removed role have not been taken away yet";
    Refusal::Outdated.with_message(what)
}
