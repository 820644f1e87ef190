//! Subscriptions.

use super::*;

/// `CREATE`, `ALTER` or `DROP SUBSCRIPTION`
#[derive(Debug, Clone, PartialEq)]
pub struct SubscriptionStatement {
    pub name: Ident,
    pub action: SubscriptionAction,
}

#[derive(Debug, Clone, PartialEq)]
pub enum SubscriptionAction {
    Create {
        connection: String,
        publications: Vec<Ident>,
        options: Vec<Parameter>,
    },
    Alter(SubscriptionChange),
    Drop {
        if_exists: bool,
    },
}

/// What follows `ALTER SUBSCRIPTION name`.
#[derive(Debug, Clone, PartialEq)]
pub enum SubscriptionChange {
    /// `ENABLE` or `DISABLE`
    Enable(bool),
    Connection(String),
    Publications {
        edit: MemberChange,
        names: Vec<Ident>,
        options: Vec<Parameter>,
    },
    Refresh(Vec<Parameter>),
    Set(Vec<Parameter>),
    Skip(Vec<Parameter>),
    Owner(Role),
    Rename(Ident),
}

impl SubscriptionAction {
    /// The command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            Self::Create { .. } => "CREATE SUBSCRIPTION",
            Self::Alter(_) => "ALTER SUBSCRIPTION",
            Self::Drop { .. } => "DROP SUBSCRIPTION",
        }
    }
}
