//! How the row-level security of a table may change under a writer.
//!
//! PostgreSQL makes such a change wait for the writers, so no row commits after a policy that
//! forbids it. Only a replay can apply a policy to written rows, so a stricter one does not fit.

use meridian_sql_types::roles::Roles;

use crate::catalog::{Policy, RowSecurity, Table};

/// Who has written a table, from the least to the most exposed to policies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum WrittenBy {
    /// Only superusers and roles with BYPASSRLS, or nobody.
    #[default]
    Exempt,
    /// Its owner, or a direct member that inherits from it.
    Owner,
    /// Any other role.
    Other,
}

impl WrittenBy {
    /// What a write by this user counts as.
    pub fn user(user: &str, table: &Table, roles: &Roles) -> Self {
        let role = roles.get(user);
        // Every write asks, and `Roles::has` would allocate to find the indirect members.
        let inherits = role.is_some_and(|role| role.inherits_from(&table.owner));
        if roles.is_superuser(user) || role.is_some_and(|role| role.bypasses_row_security) {
            Self::Exempt
        } else if table.owner == user || inherits && roles.direct(user).any(|group| group == table.owner) {
            Self::Owner
        } else {
            Self::Other
        }
    }
}

/// Whether `new` certainly allows the writes that `old` has allowed.
pub(super) fn fit(old: &Table, new: &Table, by: WrittenBy) -> bool {
    let security = &new.row_security;
    if !security.is_enabled || by == WrittenBy::Exempt {
        return true;
    }
    let is_exempt = by == WrittenBy::Owner && !security.is_forced;
    old.owner == new.owner && (is_exempt || is_no_stricter(&old.row_security, security))
}

fn is_no_stricter(old: &RowSecurity, new: &RowSecurity) -> bool {
    old.is_enabled
        && (old.is_forced || !new.is_forced)
        && old
            .policies
            .iter()
            .all(|policy| policy.is_restrictive || has_equal(new, policy))
        && new
            .policies
            .iter()
            .all(|policy| !policy.is_restrictive || has_equal(old, policy))
}

/// Migrations drop and create a policy to be repeatable, so its OID and name do not count.
fn has_equal(security: &RowSecurity, policy: &Policy) -> bool {
    security.policies.iter().any(|known| {
        let renamed = Policy {
            oid: known.oid,
            name: known.name.clone(),
            ..policy.clone()
        };
        renamed == *known
    })
}
