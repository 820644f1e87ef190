//! The options of CREATE ROLE and ALTER ROLE.

use meridian_sql_parser::ast::{self, RoleAttribute, RoleOption};
use meridian_sql_types::roles::{Role, Verifier, is_predefined};
use meridian_sql_types::types::text;
use meridian_sql_types::{Datum, Oid, SqlError, SqlResult};

use super::edit::Edit;

/// The longest password with which one can log in.
const MAX_PASSWORD_BYTES: usize = 1_024;

impl Edit<'_> {
    pub(super) fn create(&mut self, name: &str, options: &[RoleOption]) -> SqlResult<()> {
        let mut role = Role {
            name: name.to_owned(),
            is_from_sql: true,
            ..Role::default()
        };
        self.set_options(&mut role, options)?;
        for (has_it, kind) in [
            (role.is_superuser, "superusers"),
            (role.can_replicate, "replication users"),
            (role.bypasses_row_security, "bypassrls users"),
        ] {
            let what = format!("must be superuser to create {kind}");
            self.require(!has_it || self.is_superuser(), &what)?;
        }
        self.require(self.can_create_roles(), "permission denied to create role")?;
        self.check_new_name(name)?;
        self.put(role, options)
    }

    pub(super) fn alter(&mut self, named: &ast::Role, options: &[RoleOption]) -> SqlResult<()> {
        let name = self.named(named)?;
        let mut role = self.changeable(&name)?;
        let mentions = |attribute| {
            let mut all = options.iter();
            all.any(|option| matches!(option, RoleOption::Attribute(named, _) if *named == attribute))
        };
        if !self.is_superuser() {
            self.require(
                !role.is_superuser && !mentions(RoleAttribute::Superuser),
                "must be superuser to alter superuser roles or change superuser attribute",
            )?;
            self.require(
                !role.can_replicate && !mentions(RoleAttribute::Replication),
                "must be superuser to alter replication roles or change replication attribute",
            )?;
            self.require(
                !mentions(RoleAttribute::BypassRls),
                "must be superuser to change bypassrls attribute",
            )?;
            if name != self.context.user || !matches!(options, [RoleOption::Password(_)]) {
                self.require(self.can_create_roles(), "permission denied")?;
                self.require_unprivileged(&name, "alter")?;
                // It cannot grant these, so it must not log in as one of their members either.
                let has_predefined = self.roles.reachable(&name).into_iter().any(is_predefined);
                let sets_password = |option| matches!(option, &RoleOption::Password(_));
                self.require(
                    !has_predefined || !options.iter().any(sets_password),
                    "must be superuser to set the password of a member of a predefined role",
                )?;
            } else if name != self.context.login_user() {
                // A member would otherwise get the password of a user, and so its permissions.
                self.require_unprivileged(&name, "alter")?;
            }
        }
        self.set_options(&mut role, options)?;
        if mentions(RoleAttribute::Superuser) && !role.is_superuser {
            self.demoted = Some(name);
        }
        self.put(role, options)
    }

    /// Stores a role, with the memberships that its options name.
    fn put(&mut self, role: Role, options: &[RoleOption]) -> SqlResult<()> {
        let (name, grantor) = (role.name.clone(), self.context.user.clone());
        self.roles.insert(role);
        for option in options {
            match option {
                RoleOption::MemberOf(roles) => {
                    for role in roles {
                        let role = self.named(role)?;
                        self.add_member(&role, &name, &grantor, ast::MemberOptions::default())?;
                    }
                }
                RoleOption::Members(members) | RoleOption::Administrators(members) => {
                    let options = ast::MemberOptions {
                        admin: matches!(option, RoleOption::Administrators(_)).then_some(true),
                        ..ast::MemberOptions::default()
                    };
                    for member in members {
                        let member = self.named(member)?;
                        self.add_member(&name, &member, &grantor, options)?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    fn set_options(&mut self, role: &mut Role, options: &[RoleOption]) -> SqlResult<()> {
        for option in options {
            match option {
                RoleOption::Attribute(attribute, is_on) => set_attribute(role, *attribute, *is_on),
                RoleOption::ConnectionLimit(limit @ ..-1) => {
                    let what = format!("invalid connection limit: {limit}");
                    return Err(SqlError::invalid_value(what));
                }
                RoleOption::ConnectionLimit(limit) => role.connection_limit = u32::try_from(*limit).ok(),
                RoleOption::Password(None) => role.verifier = None,
                RoleOption::Password(Some(password)) => role.verifier = self.verifier(password)?,
                RoleOption::ValidUntil(time) => {
                    if let Datum::TimestampTz(time) =
                        text::parse(time, Oid::TIMESTAMPTZ.into(), self.context)?
                    {
                        role.valid_until = Some(time);
                    }
                }
                RoleOption::SystemId => {
                    self.tell("NOTICE", "00000", "SYSID can no longer be specified".into())
                }
                RoleOption::MemberOf(_) | RoleOption::Members(_) | RoleOption::Administrators(_) => {}
            }
        }
        Ok(())
    }

    fn verifier(&mut self, password: &str) -> SqlResult<Option<Verifier>> {
        let digest = password.strip_prefix("md5").filter(|digest| digest.len() == 32);
        if digest.is_some_and(|digest| digest.bytes().all(|byte| b"0123456789abcdef".contains(&byte))) {
            return Err(SqlError::unsupported("a password that is hashed with MD5")
                .hint("Give the password itself, or its SCRAM-SHA-256 verifier."));
        }
        if password.len() > MAX_PASSWORD_BYTES {
            let what = format!("a password can have at most {MAX_PASSWORD_BYTES} bytes");
            return Err(SqlError::over_limit(what));
        }
        let verifier = self.record.verifier(password)?;
        if verifier.is_none() {
            let what = "empty string is not a valid password, clearing password";
            self.tell("NOTICE", "00000", what.to_owned());
        }
        Ok(verifier)
    }
}

fn set_attribute(role: &mut Role, attribute: RoleAttribute, is_on: bool) {
    match attribute {
        RoleAttribute::Superuser => role.is_superuser = is_on,
        RoleAttribute::CreateDb => role.can_create_databases = is_on,
        RoleAttribute::CreateRole => role.can_create_roles = is_on,
        RoleAttribute::Inherit => role.is_noinherit = !is_on,
        RoleAttribute::Login => role.can_login = is_on,
        RoleAttribute::Replication => role.can_replicate = is_on,
        RoleAttribute::BypassRls => role.bypasses_row_security = is_on,
    }
}
