//! GRANT and REVOKE of roles.

use meridian_sql_ir::privileges::DATABASE_OWNER;
use meridian_sql_parser::ast::{MemberOptions, MembershipChange};
use meridian_sql_types::error::state;
use meridian_sql_types::roles::{Role, is_predefined};
use meridian_sql_types::{SqlError, SqlResult};

use super::edit::Edit;

/// Changes the options that a statement gives for a membership. Returns whether any was different.
fn apply(given: MemberOptions, member: &mut Role, role: &str) -> bool {
    let MemberOptions { admin, inherit, set } = given;
    let old = member.options_in(role);
    let mut new = old;
    new.inherit = inherit.or(old.inherit);
    new.refuses_set = set.map_or(old.refuses_set, |set| !set);
    member.set_options_in(role, new);
    let is_admin_changed = match admin {
        Some(true) => member.administers.insert(role.to_owned()),
        Some(false) => member.administers.remove(role),
        None => false,
    };
    is_admin_changed || new != old
}

impl Edit<'_> {
    pub(super) fn change_membership(&mut self, change: &MembershipChange) -> SqlResult<()> {
        // The tag alone tells ALTER GROUP from GRANT.
        let MembershipChange {
            is_grant,
            roles,
            members,
            options,
            granted_by,
            is_alter_group: _,
        } = change;
        let grantor = match granted_by {
            Some(grantor) if *is_grant => self.named(grantor)?,
            _ => self.context.user.clone(),
        };
        let members = members.iter().map(|member| self.named(member));
        let members: Vec<String> = members.collect::<SqlResult<_>>()?;
        for role in roles {
            let role = self.named(role)?;
            for member in &members {
                match is_grant {
                    true => self.add_member(&role, member, &grantor, *options)?,
                    false => self.remove_member(&role, member, *options)?,
                }
            }
        }
        Ok(())
    }

    /// Refuses users who may not choose the members of a role.
    fn require_admin(&self, role: &str) -> SqlResult<()> {
        self.require_unprivileged(role, "alter")?;
        // These reach the tables of superusers, too.
        let mut reachable = self.roles.reachable(role).into_iter();
        let is_admin = self.before.is_admin(&self.context.user, role)
            || self.can_create_roles() && !reachable.any(is_predefined);
        self.require(is_admin, &format!("must have admin option on role \"{role}\""))
    }

    pub(super) fn add_member(
        &mut self,
        role: &str,
        name: &str,
        grantor: &str,
        options: MemberOptions,
    ) -> SqlResult<()> {
        self.require_admin(role)?;
        if role == DATABASE_OWNER || name == DATABASE_OWNER {
            let what = match role == DATABASE_OWNER {
                true => "cannot have explicit members",
                false => "cannot be a member of any role",
            };
            let what = format!("role \"{DATABASE_OWNER}\" {what}");
            return Err(SqlError::new(state::INVALID_GRANT_OPERATION, what));
        }
        let is_own = grantor == self.context.user;
        self.require(is_own || self.is_superuser(), "must be superuser to set grantor")?;
        if self.roles.is_member(role, name) {
            let what = format!("role \"{role}\" is a member of role \"{name}\"");
            return Err(SqlError::new(state::INVALID_GRANT_OPERATION, what));
        }
        let mut member = self.changeable(name)?;
        let is_changed = apply(options, &mut member, role);
        if member.member_of.iter().all(|of| of != role) {
            member.member_of.push(role.to_owned());
        } else if !is_changed {
            let what = format!("role \"{name}\" is already a member of role \"{role}\"");
            self.tell("NOTICE", "00000", what);
            return Ok(());
        }
        member.grantors.insert(role.to_owned(), grantor.to_owned());
        self.roles.insert(member);
        Ok(())
    }

    fn remove_member(&mut self, role: &str, name: &str, options: MemberOptions) -> SqlResult<()> {
        self.require_admin(role)?;
        let member = self.roles.get(name);
        let Some(mut member) = member
            .filter(|found| found.member_of.iter().any(|of| of == role))
            .cloned()
        else {
            let what = format!("role \"{name}\" is not a member of role \"{role}\"");
            self.tell("WARNING", state::WARNING, what);
            return Ok(());
        };
        match options == MemberOptions::default() {
            true => member.leave(role),
            false => _ = apply(options, &mut member, role),
        }
        self.roles.insert(member);
        Ok(())
    }
}
