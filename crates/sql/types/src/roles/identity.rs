//! The three users of a session.
//!
//! | user | changes with | decides |
//! |---|---|---|
//! | the login user | nothing | who may SET SESSION AUTHORIZATION; the audit log |
//! | the session user | SET SESSION AUTHORIZATION | who may SET ROLE |
//! | the current user, [`Context::user`] | both, and SECURITY DEFINER | privileges and policies |
//!
//! The first two are values of the setting `session_authorization`, so they follow rollbacks, SET
//! LOCAL and replays like every setting.

use std::sync::Arc;

use crate::error::state;
use crate::{Context, SqlError, SqlResult};

const AUTHORIZATION: &str = "session_authorization";
const ROLE: &str = "role";
/// The value of [`ROLE`] that stands for the session user.
const NONE: &str = "none";

impl Context {
    /// The user who has logged in.
    pub fn login_user(&self) -> &str {
        match self.settings.reset_value(AUTHORIZATION) {
            "" => self.session_user(),
            name => name,
        }
    }

    /// `session_user`
    pub fn session_user(&self) -> &str {
        match self.settings.text(AUTHORIZATION) {
            "" => &self.user,
            name => name,
        }
    }

    /// Lets another user be the current one, for code that this user has defined. Such code cannot
    /// change its user, because the session user would decide about that.
    pub fn run_as(&mut self, owner: &str) {
        owner.clone_into(&mut self.user);
        self.is_definer = true;
    }

    /// As [`Self::run_as`], for a caller who has not chosen to trust the code. What it sets ends
    /// with it, and it cannot defer triggers.
    pub fn run_restricted(&mut self, owner: &str) {
        self.run_as(owner);
        self.is_restricted = true;
        let requests = self.requests.lock().clone();
        self.requests = Arc::default();
        *self.requests.lock() = requests;
    }

    /// The context with the user and the search path that `set_config()` has chosen earlier in the
    /// statement. `None`: they are those of this one.
    pub fn with_requested_user(&self) -> SqlResult<Option<Self>> {
        let requests = self.requests.lock();
        let mut changed: Option<Self> = None;
        for request in requests.iter() {
            let name = request.name.as_str();
            if [ROLE, AUTHORIZATION, "search_path"].contains(&name)
                && changed.as_ref().unwrap_or(self).settings.text(name) != request.value.as_str()
            {
                let context = changed.get_or_insert_with(|| self.clone());
                context.apply_request(request)?;
            }
        }
        Ok(changed)
    }

    /// Refuses a session that acts as a role which is gone, or which it may no longer become.
    pub fn check_identity(&self) -> SqlResult<()> {
        let checked = self.check_user(AUTHORIZATION, self.session_user());
        let checked = checked.and_then(|()| self.check_user(ROLE, self.settings.text(ROLE)));
        checked.map_err(|error| {
            SqlError::new(state::INSUFFICIENT_PRIVILEGE, error.into_fields().message)
                .detail("The role was dropped or revoked after the session had become it.")
                .hint("Use RESET SESSION AUTHORIZATION, or connect again.")
        })
    }

    /// Refuses a user as the value of a setting, if that is one of the two.
    pub(crate) fn check_user(&self, setting: &str, name: &str) -> SqlResult<()> {
        let (what, from) = match setting {
            ROLE if name == NONE => return Ok(()),
            ROLE => ("role", self.session_user()),
            AUTHORIZATION => ("session authorization", self.login_user()),
            _ => return Ok(()),
        };
        if name == from {
            return Ok(());
        }
        if !self.roles.exists(name) && name != self.login_user() {
            let what = format!("role \"{name}\" does not exist");
            return Err(SqlError::invalid_value(what));
        }
        if self.roles.is_superuser(from) || setting == ROLE && self.roles.may_become(from, name) {
            return Ok(());
        }
        let what = format!("permission denied to set {what} \"{name}\"");
        self.refused(&what);
        Err(SqlError::new(state::INSUFFICIENT_PRIVILEGE, what))
    }

    /// Refuses every change of the two settings in code that runs as its owner.
    pub(crate) fn check_may_change_user(&self, setting: &str) -> SqlResult<()> {
        if self.is_definer && [ROLE, AUTHORIZATION].contains(&setting) {
            let what = format!("cannot set parameter \"{setting}\" within security-definer function");
            return Err(SqlError::new(state::INSUFFICIENT_PRIVILEGE, what));
        }
        Ok(())
    }

    /// Derives the current user, after a setting has changed.
    pub(crate) fn follow_user(&mut self, setting: &str) {
        if self.is_definer || ![ROLE, AUTHORIZATION].contains(&setting) {
            return;
        }
        self.user = match self.settings.text(ROLE) {
            NONE => self.session_user().to_owned(),
            role => role.to_owned(),
        };
        self.publish_superuser();
    }

    /// Updates the setting `is_superuser`.
    pub fn publish_superuser(&mut self) {
        let is_superuser = self.roles.is_superuser(&self.user);
        self.settings
            .publish("is_superuser", if is_superuser { "on" } else { "off" });
    }
}
