//! Definitions of composite types, domains and range types.

use super::*;

#[derive(Debug, Clone, PartialEq)]
pub struct TypeStatement {
    pub name: QualifiedName,
    pub action: TypeAction,
}

#[derive(Debug, Clone, PartialEq)]
pub enum TypeAction {
    CreateComposite(Vec<TypedColumn>),
    /// The grammar is that of a column, and allows more than a domain can have.
    CreateDomain(ColumnDefinition),
    /// The value of each option is parsed like the name of a type.
    CreateRange(Vec<(Ident, TypeName)>),
    /// Each action with its `CASCADE`.
    AlterComposite(Vec<(AttributeAction, bool)>),
    AlterDomain(DomainAction),
}

impl TypeStatement {
    /// The command tag.
    pub fn command(&self) -> &'static str {
        match self.action {
            TypeAction::CreateComposite(_) | TypeAction::CreateRange(_) => "CREATE TYPE",
            TypeAction::CreateDomain(_) => "CREATE DOMAIN",
            TypeAction::AlterComposite(_) => "ALTER TYPE",
            TypeAction::AlterDomain(_) => "ALTER DOMAIN",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub enum AttributeAction {
    Add(TypedColumn),
    Drop {
        name: Ident,
        if_exists: bool,
    },
    SetType(TypedColumn),
    /// Always the only action.
    Rename {
        from: Ident,
        to: Ident,
    },
}

#[derive(Debug, Clone, PartialEq)]
pub enum DomainAction {
    /// `SET DEFAULT`, or `DROP DEFAULT` without one.
    Default(Option<Expr>),
    /// `SET NOT NULL` or `DROP NOT NULL`
    NotNull(bool),
    AddConstraint(Constraint),
    /// Nothing can depend on it, so `CASCADE` changes nothing.
    DropConstraint {
        name: Ident,
        if_exists: bool,
    },
    RenameConstraint {
        from: Ident,
        to: Ident,
    },
    ValidateConstraint(Ident),
}
