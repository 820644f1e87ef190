//! Statements about roles.

use super::*;

/// `USER` and `GROUP` are other words for `ROLE`.
#[derive(Debug, Clone, PartialEq)]
pub enum RoleStatement {
    /// `CREATE USER` has `LOGIN` as its first option, unless it says otherwise.
    Create {
        name: Ident,
        options: Vec<RoleOption>,
    },
    Alter {
        role: Role,
        options: Vec<RoleOption>,
    },
    Rename {
        name: Ident,
        to: Ident,
    },
    Drop {
        roles: Vec<Role>,
        if_exists: bool,
    },
    Comment {
        name: Ident,
        text: Option<String>,
    },
    Membership(MembershipChange),
}

/// `GRANT role TO role`, `REVOKE role FROM role`, or `ALTER GROUP … {ADD | DROP} USER`
#[derive(Debug, Clone, PartialEq)]
pub struct MembershipChange {
    pub is_grant: bool,
    pub roles: Vec<Role>,
    pub members: Vec<Role>,
    pub options: MemberOptions,
    pub granted_by: Option<Role>,
    pub is_alter_group: bool,
}

/// `WITH {ADMIN | INHERIT | SET} …`. `REVOKE … OPTION FOR` makes one of them false.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct MemberOptions {
    pub admin: Option<bool>,
    pub inherit: Option<bool>,
    pub set: Option<bool>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum RoleOption {
    /// The attribute, or its form with `NO`.
    Attribute(RoleAttribute, bool),
    ConnectionLimit(i32),
    /// There is no text for `NULL`.
    Password(Option<String>),
    ValidUntil(String),
    /// `IN ROLE`
    MemberOf(Vec<Role>),
    /// `ROLE` or `USER`
    Members(Vec<Role>),
    /// `ADMIN`
    Administrators(Vec<Role>),
    /// `SYSID`, which has no meaning any more.
    SystemId,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RoleAttribute {
    Superuser,
    CreateDb,
    CreateRole,
    Inherit,
    Login,
    Replication,
    BypassRls,
}

impl RoleStatement {
    /// The command tag.
    pub fn tag(&self) -> &'static str {
        match self {
            Self::Create { .. } => "CREATE ROLE",
            Self::Alter { .. } | Self::Rename { .. } => "ALTER ROLE",
            Self::Drop { .. } => "DROP ROLE",
            Self::Comment { .. } => "COMMENT",
            Self::Membership(change) if change.is_alter_group => "ALTER ROLE",
            Self::Membership(change) if change.is_grant => "GRANT ROLE",
            Self::Membership(_) => "REVOKE ROLE",
        }
    }
}
