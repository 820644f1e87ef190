//! `GRANT`, `REVOKE`, default privileges and `REASSIGN OWNED`.

use meridian_sql_types::SqlResult;

use super::Parser;
use super::statement::ddl;
use super::unsupported::feature;
use crate::ast::*;

/// The kinds of objects for which Meridian has no privileges.
const UNSUPPORTED: &[&str] = &[
    "parameter",
    "tablespace",
    "foreign data wrapper",
    "foreign server",
];

impl Parser<'_> {
    pub(super) fn grant(&mut self) -> SqlResult<Statement> {
        let verb = self.peek(0).to_ascii_uppercase();
        if self.at("revoke") && self.peek(1) != "grant" && self.peek(2) == "option" {
            self.advance();
            let mut options = MemberOptions::default();
            *self.member_option(&mut options)? = Some(false);
            self.expect("option for")?;
            let roles = self.list(Self::privilege)?;
            return self.membership(false, roles, options);
        }
        let mut change = self.privileges()?;
        if !self.eat("on") {
            self.require(!change.grant_option)?;
            return self.membership(change.is_grant, change.privileges, MemberOptions::default());
        }
        // A table may be called `type` or `schema`.
        let has_kind = !self.is_name(0) || !matches!(self.peek(1), "to" | "from" | "," | ".");
        if has_kind && let Some(kind) = UNSUPPORTED.iter().find(|kind| self.eat_phrase(kind)) {
            self.skip_statement()?;
            return Ok(feature(&format!("{verb} ON {}", kind.to_ascii_uppercase())));
        }
        let target = self.grant_target(has_kind)?;
        self.grantees(&mut change)?;
        let granted_by = self.after("granted by", Self::role)?;
        change.cascade = !change.is_grant && self.cascade();
        Ok(ddl(Ddl::Grant(Grant {
            change,
            target,
            granted_by,
        })))
    }

    fn grant_target(&mut self, has_kind: bool) -> SqlResult<GrantTarget> {
        use ObjectKind::*;
        if has_kind && let Some(target) = self.routines_target()? {
            return Ok(target);
        }
        if has_kind && self.eat_phrase("large object") {
            return self.list(Self::signed_number).map(GrantTarget::LargeObjects);
        }
        if has_kind && self.eat("language") {
            return self.list(Self::name).map(GrantTarget::Languages);
        }
        if self.eat("all") {
            self.require(!self.at("types") && !self.at("schemas"))?;
            let class = self.object_class()?;
            self.expect("in schema")?;
            return Ok(GrantTarget::AllInSchemas {
                class,
                schemas: self.list(Self::name)?,
            });
        }
        let mut kinds = [Table, Sequence, Type, Domain, Schema, Database].into_iter();
        let kind = kinds
            .find(|kind| has_kind && self.eat(kind.name()))
            .unwrap_or(Table);
        Ok(GrantTarget::Objects {
            kind,
            names: self.list(Self::name_rule(kind))?,
        })
    }

    fn object_class(&mut self) -> SqlResult<ObjectClass> {
        self.expect_choice(&[
            ("tables", ObjectClass::Tables),
            ("sequences", ObjectClass::Sequences),
            ("functions", ObjectClass::Functions),
            ("routines", ObjectClass::Functions),
            ("types", ObjectClass::Types),
            ("schemas", ObjectClass::Schemas),
        ])
    }

    /// The statement up to `ON`.
    fn privileges(&mut self) -> SqlResult<PrivilegeChange> {
        let is_grant = self.expect_choice(&[("grant", true), ("revoke", false)])?;
        let grant_option = !is_grant && self.eat_phrase("grant option for");
        let privileges = if self.eat("all") {
            self.eat("privileges");
            vec![Privilege {
                name: None,
                columns: self.optional_tuple(Self::name)?,
            }]
        } else {
            self.list(Self::privilege)?
        };
        Ok(PrivilegeChange {
            is_grant,
            privileges,
            grantees: Vec::new(),
            grant_option,
            cascade: false,
        })
    }

    fn privilege(&mut self) -> SqlResult<Privilege> {
        let name = if self.eat_phrase("alter system") {
            Ident::new("alter system")
        } else {
            self.word(self.is_name(0) || matches!(self.peek(0), "select" | "references" | "create"))?
        };
        Ok(Privilege {
            name: Some(name),
            columns: self.optional_tuple(Self::name)?,
        })
    }

    fn grantees(&mut self, change: &mut PrivilegeChange) -> SqlResult<()> {
        self.expect(if change.is_grant { "to" } else { "from" })?;
        change.grantees = self.list(|parser| {
            parser.eat("group");
            parser.role()
        })?;
        change.grant_option |= change.is_grant && self.eat_phrase("with grant option");
        Ok(())
    }

    pub(super) fn default_privileges(&mut self) -> SqlResult<Ddl> {
        let (mut roles, mut schemas) = (Vec::new(), Vec::new());
        loop {
            let location = self.location();
            if self.eat_phrase("in schema") {
                self.refuse_repeated(!schemas.is_empty(), location)?;
                schemas = self.list(Self::name)?;
            } else if self.eat_phrase("for role") || self.eat_phrase("for user") {
                self.refuse_repeated(!roles.is_empty(), location)?;
                roles = self.list(Self::role)?;
            } else {
                break;
            }
        }
        let mut change = self.privileges()?;
        self.expect("on")?;
        let class = self.object_class()?;
        self.grantees(&mut change)?;
        change.cascade = !change.is_grant && self.cascade();
        Ok(Ddl::AlterDefaultPrivileges(AlterDefaultPrivileges {
            roles,
            schemas,
            class,
            change,
        }))
    }

    pub(super) fn reassign_owned(&mut self) -> SqlResult<Ddl> {
        self.expect("reassign owned by")?;
        let roles = self.list(Self::role)?;
        self.expect("to")?;
        Ok(Ddl::ReassignOwned {
            roles,
            to: self.role()?,
        })
    }
}
