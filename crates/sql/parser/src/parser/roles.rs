//! `CREATE`, `ALTER` and `DROP ROLE`, and memberships.

use std::mem::discriminant;

use meridian_sql_types::error::state;
use meridian_sql_types::{SqlError, SqlResult};

use super::Parser;
use super::statement::ddl;
use crate::ast::*;

const ATTRIBUTES: [(&str, RoleAttribute); 7] = [
    ("superuser", RoleAttribute::Superuser),
    ("createdb", RoleAttribute::CreateDb),
    ("createrole", RoleAttribute::CreateRole),
    ("inherit", RoleAttribute::Inherit),
    ("login", RoleAttribute::Login),
    ("replication", RoleAttribute::Replication),
    ("bypassrls", RoleAttribute::BypassRls),
];

fn statement(statement: RoleStatement) -> Statement {
    ddl(Ddl::Role(statement))
}

fn is_same_option(one: &RoleOption, other: &RoleOption) -> bool {
    match (one, other) {
        (RoleOption::Attribute(one, _), RoleOption::Attribute(other, _)) => one == other,
        _ => discriminant(one) == discriminant(other),
    }
}

impl Parser<'_> {
    /// Whether the word for a role follows, and not `USER MAPPING`.
    pub(super) fn at_role(&self) -> bool {
        let is_mapping = self.peek(1) == "mapping" && matches!(self.peek(2), "for" | "if");
        matches!(self.peek(0), "role" | "group") || self.at("user") && !is_mapping
    }

    /// After `CREATE`.
    pub(super) fn create_role(&mut self) -> SqlResult<Statement> {
        let is_user = self.advance() == "user";
        let name = self.role_name()?;
        let mut options = self.role_options(true)?;
        let login = RoleOption::Attribute(RoleAttribute::Login, true);
        if is_user && !options.iter().any(|option| is_same_option(option, &login)) {
            options.insert(0, login);
        }
        Ok(statement(RoleStatement::Create { name, options }))
    }

    /// After `ALTER`, unless the statement is about settings.
    pub(super) fn change_role(&mut self) -> SqlResult<Statement> {
        let is_group = self.advance() == "group";
        if self.peek(1) == "rename" {
            let name = self.role_name()?;
            self.expect("rename to")?;
            let to = self.role_name()?;
            return Ok(statement(RoleStatement::Rename { name, to }));
        }
        let role = self.role()?;
        if !is_group {
            let options = self.role_options(false)?;
            return Ok(statement(RoleStatement::Alter { role, options }));
        }
        Ok(statement(RoleStatement::Membership(MembershipChange {
            is_grant: self.expect_choice(&[("add user", true), ("drop user", false)])?,
            roles: vec![role],
            members: self.list(Self::role)?,
            options: MemberOptions::default(),
            granted_by: None,
            is_alter_group: true,
        })))
    }

    /// After `DROP`.
    pub(super) fn drop_role(&mut self) -> SqlResult<Statement> {
        self.advance();
        Ok(statement(RoleStatement::Drop {
            if_exists: self.eat_phrase("if exists"),
            roles: self.list(Self::role)?,
        }))
    }

    /// After `COMMENT ON ROLE`.
    pub(super) fn comment_on_role(&mut self) -> SqlResult<Statement> {
        Ok(statement(RoleStatement::Comment {
            name: self.untruncated().name()?,
            text: self.comment_text()?,
        }))
    }

    /// From `TO` or `FROM` on. The roles were read as privileges. `options`: what REVOKE takes
    /// instead of the membership.
    pub(super) fn membership(
        &mut self,
        is_grant: bool,
        granted: Vec<Privilege>,
        mut options: MemberOptions,
    ) -> SqlResult<Statement> {
        self.require(granted.iter().all(|role| role.name.is_some()))?;
        self.expect(if is_grant { "to" } else { "from" })?;
        let members = self.list(Self::role)?;
        let mut has_option = is_grant && self.eat("with");
        while has_option {
            let option = self.member_option(&mut options)?;
            *option = Some(self.expect_choice(&[("option", true), ("true", true), ("false", false)])?);
            has_option = self.eat(",");
        }
        let granted_by = self.after("granted by", Self::role)?;
        // No membership depends on another.
        if !is_grant {
            self.cascade();
        }
        if granted.iter().any(|role| !role.columns.is_empty()) {
            let what = "column names cannot be included in GRANT/REVOKE ROLE";
            return Err(SqlError::new(state::INVALID_GRANT_OPERATION, what));
        }
        let roles = granted.into_iter().filter_map(|role| role.name);
        Ok(statement(RoleStatement::Membership(MembershipChange {
            is_grant,
            roles: roles.map(Role::Named).collect(),
            members,
            options,
            granted_by,
            is_alter_group: false,
        })))
    }

    /// The option of a membership that the next word names.
    pub(super) fn member_option<'o>(
        &mut self,
        options: &'o mut MemberOptions,
    ) -> SqlResult<&'o mut Option<bool>> {
        let name = self.label()?;
        match name.value.as_str() {
            "admin" => Ok(&mut options.admin),
            "inherit" => Ok(&mut options.inherit),
            "set" => Ok(&mut options.set),
            other => Err(self.syntax_error(name.location, &format!("unrecognized role option \"{other}\""))),
        }
    }

    /// A name that a role has or gets, and no word that stands for one.
    fn role_name(&mut self) -> SqlResult<Ident> {
        let (location, word) = (self.location(), self.peek(0).to_ascii_uppercase());
        let what = match self.role()? {
            Role::Named(name) => return Ok(name),
            Role::Public => "role name \"public\" is reserved".to_owned(),
            Role::CurrentUser | Role::SessionUser => format!("{word} cannot be used as a role name here"),
        };
        Err(self.error(location, state::RESERVED_NAME, &what))
    }

    fn role_options(&mut self, is_new: bool) -> SqlResult<Vec<RoleOption>> {
        self.eat("with");
        let mut options: Vec<RoleOption> = Vec::new();
        loop {
            let location = self.location();
            let Some(option) = self.role_option(is_new)? else {
                return Ok(options);
            };
            let is_repeated = options.iter().any(|known| is_same_option(known, &option));
            self.refuse_repeated(is_repeated, location)?;
            options.push(option);
        }
    }

    fn role_option(&mut self, is_new: bool) -> SqlResult<Option<RoleOption>> {
        for (word, attribute) in ATTRIBUTES {
            let is_on = self.at_plain_word(word);
            if is_on || self.at_plain_word(&format!("no{word}")) {
                self.advance();
                return Ok(Some(RoleOption::Attribute(attribute, is_on)));
            }
        }
        Ok(Some(if self.eat_phrase("password null") {
            RoleOption::Password(None)
        } else if self.eat("password") || self.eat_phrase("encrypted password") {
            RoleOption::Password(Some(self.string()?))
        } else if self.at("unencrypted") {
            return Err(self.error(
                self.location(),
                state::FEATURE_NOT_SUPPORTED,
                "UNENCRYPTED PASSWORD is no longer supported",
            ));
        } else if self.eat_phrase("connection limit") {
            RoleOption::ConnectionLimit(self.signed_integer()?)
        } else if self.eat_phrase("valid until") {
            RoleOption::ValidUntil(self.string()?)
        } else if self.eat("user") || is_new && self.eat("role") {
            RoleOption::Members(self.list(Self::role)?)
        } else if is_new && self.eat("admin") {
            RoleOption::Administrators(self.list(Self::role)?)
        } else if is_new && (self.eat_phrase("in role") || self.eat_phrase("in group")) {
            RoleOption::MemberOf(self.list(Self::role)?)
        } else if is_new && self.eat("sysid") {
            self.integer().map(|_| RoleOption::SystemId)?
        } else if !self.at(";") && self.is_name(0) {
            let location = self.location();
            let what = format!("unrecognized role option \"{}\"", self.name()?.value);
            return Err(self.error(location, state::SYNTAX_ERROR, &what));
        } else {
            return Ok(None);
        }))
    }
}
