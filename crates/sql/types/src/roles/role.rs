//! One role, with its attributes and memberships.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

/// The predefined role that reads every table, view and sequence.
pub const READ_ALL_DATA: &str = "pg_read_all_data";
/// The predefined role that writes them.
pub const WRITE_ALL_DATA: &str = "pg_write_all_data";
/// The predefined role that sees what the sessions of others do.
pub const READ_ALL_STATS: &str = "pg_read_all_stats";
/// The predefined role that reads all settings. None is hidden, so it exists only for dumps.
pub const READ_ALL_SETTINGS: &str = "pg_read_all_settings";
/// The predefined role that cancels and terminates the sessions of non-superusers.
pub const SIGNAL_BACKEND: &str = "pg_signal_backend";
/// The predefined role that includes [`READ_ALL_STATS`] and [`READ_ALL_SETTINGS`].
pub const MONITOR: &str = "pg_monitor";
/// The predefined role that may run CHECKPOINT.
pub const CHECKPOINT: &str = "pg_checkpoint";
/// The predefined role that has MAINTAIN on every table.
pub const MAINTAIN: &str = "pg_maintain";
/// The predefined roles that can have members, with their OIDs.
pub const PREDEFINED: [(&str, u32); 8] = [
    (CHECKPOINT, 4544),
    (MAINTAIN, 6337),
    (MONITOR, 3373),
    (READ_ALL_DATA, 6181),
    (READ_ALL_SETTINGS, 3374),
    (READ_ALL_STATS, 3375),
    (SIGNAL_BACKEND, 4200),
    (WRITE_ALL_DATA, 6182),
];

/// Whether a name is that of one of [`PREDEFINED`].
pub fn is_predefined(name: &str) -> bool {
    PREDEFINED.iter().any(|(known, _)| *known == name)
}

/// The SCRAM-SHA-256 verifier of a password.
#[derive(Clone, PartialEq, Eq)]
pub struct Verifier(pub String);

impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Verifier")
    }
}

/// What `GRANT … WITH INHERIT` and `WITH SET` have said about a membership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MembershipOptions {
    /// Whether the member has the privileges of the role. `None`: as its attribute INHERIT says.
    pub inherit: Option<bool>,
    /// SET FALSE: the member may not become the role.
    pub refuses_set: bool,
}

/// A user or a role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// Its name.
    pub name: String,
    /// Whether it may do everything.
    pub is_superuser: bool,
    /// Whether it is a user, who can log in.
    pub can_login: bool,
    /// The roles of which it is a direct member.
    pub member_of: Vec<String>,
    /// Those of them that it may grant to others.
    pub administers: BTreeSet<String>,
    /// The grantor of each of them, if known.
    pub grantors: BTreeMap<String, String>,
    /// The options of those that have any.
    pub options: BTreeMap<String, MembershipOptions>,
    /// NOINHERIT: it has the privileges of its roles only after SET ROLE.
    pub is_noinherit: bool,
    /// CREATEDB
    pub can_create_databases: bool,
    /// CREATEROLE
    pub can_create_roles: bool,
    /// BYPASSRLS
    pub bypasses_row_security: bool,
    /// REPLICATION
    pub can_replicate: bool,
    /// CONNECTION LIMIT: how many sessions it may have in the whole cluster.
    pub connection_limit: Option<u32>,
    /// Its password.
    pub verifier: Option<Verifier>,
    /// VALID UNTIL: when the password expires, in microseconds since 2000-01-01 UTC.
    pub valid_until: Option<i64>,
    /// The text of COMMENT ON.
    pub comment: Option<String>,
    /// Whether it has permissions on keys or on the cluster, which only administrators hand on.
    pub has_permissions: bool,
    /// Whether CREATE ROLE has made it.
    pub is_from_sql: bool,
}

impl Role {
    /// The options of a direct membership.
    pub fn options_in(&self, role: &str) -> MembershipOptions {
        self.options.get(role).copied().unwrap_or_default()
    }

    /// Replaces the options of a direct membership.
    pub fn set_options_in(&mut self, role: &str, options: MembershipOptions) {
        match options == MembershipOptions::default() {
            true => self.options.remove(role),
            false => self.options.insert(role.to_owned(), options),
        };
    }

    /// Whether a direct membership gives it the privileges of the role.
    pub fn inherits_from(&self, role: &str) -> bool {
        self.options_in(role).inherit.unwrap_or(!self.is_noinherit)
    }

    /// Ends a direct membership.
    pub fn leave(&mut self, role: &str) {
        self.member_of.retain(|of| of != role);
        self.administers.remove(role);
        self.grantors.remove(role);
        self.options.remove(role);
    }

    /// Follows the new name of a role, which may be this one.
    pub fn rename(&mut self, old: &str, new: &str) {
        let names = self.member_of.iter_mut().chain(self.grantors.values_mut());
        for name in names.chain([&mut self.name]).filter(|name| *name == old) {
            new.clone_into(name);
        }
        if self.administers.remove(old) {
            self.administers.insert(new.to_owned());
        }
        if let Some(options) = self.options.remove(old) {
            self.options.insert(new.to_owned(), options);
        }
        if let Some(grantor) = self.grantors.remove(old) {
            self.grantors.insert(new.to_owned(), grantor);
        }
    }
}
