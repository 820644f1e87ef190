//! Statements about the policies of row-level security.

use super::*;

#[derive(Debug, Clone, PartialEq)]
pub struct PolicyStatement {
    pub name: Ident,
    pub table: QualifiedName,
    pub action: PolicyAction,
}

#[derive(Debug, Clone, PartialEq)]
pub enum PolicyAction {
    Create {
        is_restrictive: bool,
        /// `None`: `ALL`.
        command: Option<PolicyCommand>,
        clauses: Box<PolicyClauses>,
    },
    Alter(Box<PolicyClauses>),
    Rename(Ident),
    /// Nothing depends on a policy, so `CASCADE` changes nothing.
    Drop {
        if_exists: bool,
    },
    Comment(Option<String>),
}

#[derive(Debug, Clone, PartialEq)]
pub struct PolicyClauses {
    /// `TO`
    pub roles: Vec<Role>,
    pub using: Option<Expr>,
    pub check: Option<Expr>,
}

impl PolicyStatement {
    /// The command tag.
    pub fn tag(&self) -> &'static str {
        match self.action {
            PolicyAction::Create { .. } => "CREATE POLICY",
            PolicyAction::Alter(_) | PolicyAction::Rename(_) => "ALTER POLICY",
            PolicyAction::Drop { .. } => "DROP POLICY",
            PolicyAction::Comment(_) => "COMMENT",
        }
    }
}
