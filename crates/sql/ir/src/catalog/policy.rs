//! Row-level security: the policies of a table, and for whom they count.

use meridian_sql_types::Oid;
pub use meridian_sql_types::clauses::PolicyCommand;
use meridian_sql_types::roles::Roles;
use serde::{Deserialize, Serialize};

use super::stored::is_false;
use super::{Catalog, Table};
use crate::acl::{DATABASE_OWNER, PUBLIC};

/// The row-level security of a table.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowSecurity {
    /// ENABLE ROW LEVEL SECURITY. Without it, the policies have no effect.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_enabled: bool,
    /// FORCE ROW LEVEL SECURITY: also for the owner.
    #[serde(default, skip_serializing_if = "is_false")]
    pub is_forced: bool,
    /// The policies, in the order of their names.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub policies: Vec<Policy>,
}

/// A policy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Policy {
    /// Its OID.
    pub oid: Oid,
    /// Its name.
    pub name: String,
    /// The command that it is for; `None`: all.
    pub command: Option<PolicyCommand>,
    /// AS RESTRICTIVE: whether rows must pass it as well as one of the permissive ones.
    pub is_restrictive: bool,
    /// The roles that it is for. [`PUBLIC`] stands alone.
    pub roles: Vec<String>,
    /// The condition for existing rows, as SQL.
    pub using: Option<String>,
    /// The condition for new rows, as SQL. Without one, `using` is.
    pub check: Option<String>,
    /// The text of COMMENT ON.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub comment: Option<String>,
}

impl RowSecurity {
    /// Whether it is that of a new table.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// The conditions of all policies.
    pub fn conditions(&self) -> impl Iterator<Item = &String> {
        self.policies.iter().flat_map(Policy::conditions)
    }

    /// Takes a role out of the policies. Those that were only for it end.
    pub(super) fn forget(&mut self, role: &str) {
        self.policies.retain_mut(|policy| {
            policy.roles.retain(|known| known != role);
            !policy.roles.is_empty()
        });
    }
}

impl Policy {
    /// USING and WITH CHECK.
    pub fn conditions(&self) -> impl Iterator<Item = &String> {
        self.using.iter().chain(&self.check)
    }

    /// Whether it is for this command of this user.
    pub fn applies(&self, command: PolicyCommand, catalog: &Catalog, roles: &Roles, user: &str) -> bool {
        let is_member = |role: &String| match role.as_str() {
            PUBLIC => true,
            DATABASE_OWNER => roles.has(user, &catalog.database.owner),
            role => roles.has(user, role),
        };
        self.command.is_none_or(|own| own == command) && self.roles.iter().any(is_member)
    }
}

impl Table {
    /// Whether policies decide which of its rows this user sees and writes.
    pub fn has_policies_for(&self, roles: &Roles, user: &str) -> bool {
        let security = &self.row_security;
        security.is_enabled
            && !roles.is_superuser(user)
            && !roles.get(user).is_some_and(|role| role.bypasses_row_security)
            && (security.is_forced || !roles.has(user, &self.owner))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_is_read_and_written() {
        let stored = r#"{"is_enabled":true,"policies":[{"oid":16400,"name":"p","command":"update","is_restrictive":true,"roles":[""],"using":"/*2*/t.a > 0","check":null}]}"#;
        let expected = RowSecurity {
            is_enabled: true,
            is_forced: false,
            policies: vec![Policy {
                oid: Oid(16_400),
                name: "p".to_owned(),
                command: Some(PolicyCommand::Update),
                is_restrictive: true,
                roles: vec![PUBLIC.to_owned()],
                using: Some("/*2*/t.a > 0".to_owned()),
                check: None,
                comment: None,
            }],
        };
        assert_eq!(serde_json::to_string(&expected).ok().as_deref(), Some(stored));
        assert_eq!(serde_json::from_str(stored).ok(), Some(expected));
    }
}
