//! Composite types, domains and range types.

use meridian_sql_types::SqlResult;

use super::Parser;
use super::statement::ddl;
use crate::ast::*;

pub(super) fn type_statement(name: QualifiedName, action: TypeAction) -> Statement {
    ddl(Ddl::Type(TypeStatement { name, action }))
}

impl Parser<'_> {
    pub(super) fn create_domain(&mut self) -> SqlResult<Statement> {
        self.expect("domain")?;
        let name = self.qualified_name()?;
        self.eat("as");
        let definition = self.column_named(Ident::new(&name.name))?;
        Ok(type_statement(name, TypeAction::CreateDomain(definition)))
    }

    pub(super) fn range_option(&mut self) -> SqlResult<(Ident, TypeName)> {
        let option = self.label()?;
        self.expect("=")?;
        Ok((option, self.type_name()?))
    }

    /// `from TO to`
    pub(super) fn renaming(&mut self) -> SqlResult<(Ident, Ident)> {
        let from = self.name()?;
        self.expect("to")?;
        Ok((from, self.name()?))
    }

    pub(super) fn attribute_actions(&mut self) -> SqlResult<Vec<(AttributeAction, bool)>> {
        let Some((from, to)) = self.after("rename attribute", Self::renaming)? else {
            return self.list(|parser| Ok((parser.attribute_action()?, parser.cascade())));
        };
        Ok(vec![(AttributeAction::Rename { from, to }, self.cascade())])
    }

    fn attribute_action(&mut self) -> SqlResult<AttributeAction> {
        if self.eat_phrase("drop attribute") {
            return Ok(AttributeAction::Drop {
                if_exists: self.eat_phrase("if exists"),
                name: self.name()?,
            });
        }
        let action = if let Some(attribute) = self.after("add attribute", Self::typed_column)? {
            AttributeAction::Add(attribute)
        } else {
            self.expect("alter attribute")?;
            let name = self.name()?;
            self.eat_phrase("set data");
            self.expect("type")?;
            AttributeAction::SetType(TypedColumn {
                name,
                type_name: self.type_name()?,
                collation: self.after("collate", Self::qualified_name)?,
            })
        };
        Ok(action)
    }

    pub(super) fn alter_domain(&mut self, name: QualifiedName) -> SqlResult<Statement> {
        let action = if let Some(value) = self.after("set default", Self::expr)? {
            DomainAction::Default(Some(value))
        } else if self.eat_phrase("drop default") {
            DomainAction::Default(None)
        } else if let Some(not_null) = self.choice(&[("set not null", true), ("drop not null", false)]) {
            DomainAction::NotNull(not_null)
        } else if let Some(constraint) = self.after("add", Self::table_constraint)? {
            DomainAction::AddConstraint(constraint)
        } else if self.eat_phrase("drop constraint") {
            let (if_exists, name) = (self.eat_phrase("if exists"), self.name()?);
            self.cascade();
            DomainAction::DropConstraint { name, if_exists }
        } else if let Some((from, to)) = self.after("rename constraint", Self::renaming)? {
            DomainAction::RenameConstraint { from, to }
        } else {
            self.expect("validate constraint")?;
            DomainAction::ValidateConstraint(self.name()?)
        };
        Ok(type_statement(name, TypeAction::AlterDomain(action)))
    }
}
