//! User-defined operators and casts.

use super::*;

/// A statement that defines, changes or drops them.
#[derive(Debug, Clone, PartialEq)]
pub enum NotationStatement {
    CreateOperator(CreateOperator),
    CreateCast(CreateCast),
    Alter {
        operator: NotationName,
        action: ObjectAction,
    },
    Drop {
        names: Vec<NotationName>,
        if_exists: bool,
        cascade: bool,
    },
    Comment {
        name: NotationName,
        text: Option<String>,
    },
}

impl NotationStatement {
    /// Its command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            Self::CreateOperator(_) => "CREATE OPERATOR",
            Self::CreateCast(_) => "CREATE CAST",
            Self::Alter { .. } => "ALTER OPERATOR",
            Self::Drop { names, .. } if matches!(names.first(), Some(NotationName::Cast(..))) => "DROP CAST",
            Self::Drop { .. } => "DROP OPERATOR",
            Self::Comment { .. } => "COMMENT",
        }
    }
}

/// A reference to an operator or a cast.
#[derive(Debug, Clone, PartialEq)]
pub enum NotationName {
    /// With the types of its operands, where `None` is `NONE`.
    Operator(Operator, Option<TypeName>, Option<TypeName>),
    /// `(source AS target)`
    Cast(TypeName, TypeName),
}

#[derive(Debug, Clone, PartialEq, Default)]
pub struct CreateOperator {
    pub name: Operator,
    pub left: Option<TypeName>,
    pub right: Option<TypeName>,
    pub function: Option<QualifiedName>,
    pub commutator: Option<Operator>,
    pub negator: Option<Operator>,
    /// The selectivity estimators of `RESTRICT` and `JOIN`.
    pub estimators: Vec<QualifiedName>,
    pub hashes: bool,
    pub merges: bool,
    /// The names of other options.
    pub unknown: Vec<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct CreateCast {
    pub source: TypeName,
    pub target: TypeName,
    /// `None`: `WITH INOUT`.
    pub function: Option<Signature>,
    pub is_assignment: bool,
    pub is_implicit: bool,
}
