//! Triggers.

use super::{Expr, Ident, QualifiedName, TriggerEvent, TriggerTiming};

#[derive(Debug, Clone, PartialEq)]
pub struct CreateTrigger {
    pub or_replace: bool,
    pub name: Ident,
    pub timing: TriggerTiming,
    pub events: Vec<TriggerEvent>,
    /// `UPDATE OF columns`
    pub columns: Vec<Ident>,
    pub table: QualifiedName,
    /// `CREATE CONSTRAINT TRIGGER`
    pub constraint: Option<TriggerConstraint>,
    pub referencing: Vec<TransitionName>,
    pub for_each_row: bool,
    pub when: Option<Expr>,
    pub function: QualifiedName,
    pub arguments: Vec<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct TriggerConstraint {
    pub from: Option<QualifiedName>,
    pub deferrable: bool,
    pub initially_deferred: bool,
}

/// `{OLD | NEW} TABLE AS name`
#[derive(Debug, Clone, PartialEq)]
pub struct TransitionName {
    pub is_new: bool,
    pub name: Ident,
}

/// `name ON table`
#[derive(Debug, Clone, PartialEq)]
pub struct TriggerName {
    pub name: Ident,
    pub table: QualifiedName,
}
