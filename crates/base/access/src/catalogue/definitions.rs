//! Users and roles as SQL defines them: one kind of thing, with further attributes.
//!
//! A role that can log in is a user. Permissions on keys and on the cluster reach only the users
//! who are direct members of a role that cannot log in, and who inherit from it or may become it.
//! Other memberships count only in SQL.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::internal::{AccessRecord, StoredUser};
use meridian_rpc::v1::permission::Action;
use meridian_rpc::v1::{Permission, Role, User};
use meridian_types::Timestamp;
use prost::Message;

use super::{Catalogue, MAX_RECORD_BYTES, NewKey, add_removal, administrator, check_name, permission};
use crate::password;

/// The field of the stored record that only this crate reads.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Extension {
    #[prost(btree_map = "string, message", tag = "7")]
    pub(super) attributes: BTreeMap<String, Attributes>,
}

/// What SQL has said about a user or role.
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct Attributes {
    /// Whether CREATE ROLE has made it.
    #[prost(bool, tag = "1")]
    pub is_from_sql: bool,
    /// NOINHERIT
    #[prost(bool, tag = "2")]
    pub is_noinherit: bool,
    /// CREATEDB
    #[prost(bool, tag = "3")]
    pub can_create_databases: bool,
    /// CREATEROLE
    #[prost(bool, tag = "4")]
    pub can_create_roles: bool,
    /// BYPASSRLS
    #[prost(bool, tag = "5")]
    pub bypasses_row_security: bool,
    /// REPLICATION
    #[prost(bool, tag = "6")]
    pub can_replicate: bool,
    /// CONNECTION LIMIT
    #[prost(uint32, optional, tag = "7")]
    pub connection_limit: Option<u32>,
    /// When its password ends, in microseconds since 2000-01-01 UTC.
    #[prost(sint64, optional, tag = "8")]
    pub valid_until: Option<i64>,
    /// The text of COMMENT ON.
    #[prost(string, optional, tag = "9")]
    pub comment: Option<String>,
    /// The roles of which it is a direct member.
    #[prost(message, repeated, tag = "10")]
    pub memberships: Vec<Membership>,
    /// The verifier of its password. A user's is stored with the user instead. Empty: none.
    #[prost(string, tag = "11")]
    pub verifier: String,
    /// Whether its permission `admin` is the attribute SUPERUSER, which members do not inherit.
    /// Roles of 0.1.15 and earlier lack it, so that their members still administer the cluster.
    #[prost(bool, tag = "12")]
    pub keeps_admin: bool,
}

impl std::fmt::Debug for Attributes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Leaves out the verifier.
        f.debug_struct("Attributes").finish_non_exhaustive()
    }
}

/// A direct membership.
#[derive(Clone, PartialEq, Message)]
pub struct Membership {
    /// The role.
    #[prost(string, tag = "1")]
    pub role: String,
    /// The grantor; empty if unknown.
    #[prost(string, tag = "2")]
    pub grantor: String,
    /// Whether the member may grant it to others.
    #[prost(bool, tag = "3")]
    pub has_admin_option: bool,
    /// WITH INHERIT, if it was given.
    #[prost(bool, optional, tag = "28")]
    pub inherit: Option<bool>,
    /// WITH SET FALSE
    #[prost(bool, tag = "29")]
    pub refuses_set: bool,
}

impl Membership {
    /// Whether the member neither inherits from the role nor may become it. `is_noinherit`: the
    /// attribute of the member.
    fn gives_nothing(&self, is_noinherit: bool) -> bool {
        self.refuses_set && !self.inherit.unwrap_or(!is_noinherit)
    }
}

/// Everything about a user or role.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Definition {
    /// Whether it is a user.
    pub can_login: bool,
    /// Its own permissions.
    pub permissions: Vec<Permission>,
    /// The rest, with its verifier and all its memberships.
    pub attributes: Attributes,
}

impl Definition {
    /// Whether it has the permission `admin` itself.
    pub fn is_admin(&self) -> bool {
        self.permissions.iter().any(|held| held.action() == Action::Admin)
    }

    /// Grants or revokes the permission `admin`.
    pub fn set_admin(&mut self, is_admin: bool) {
        self.permissions.retain(|held| held.action() != Action::Admin);
        self.permissions
            .extend(is_admin.then(|| permission(Action::Admin)));
    }
}

impl Extension {
    /// The permissions of a role that its members get.
    pub(super) fn passed_on<'a>(&self, role: &'a Role) -> impl Iterator<Item = &'a Permission> + use<'a> {
        let keeps_admin = self
            .attributes
            .get(&role.name)
            .is_some_and(|found| found.keeps_admin);
        let all = role.permissions.iter();
        all.filter(move |held| !keeps_admin || held.action() != Action::Admin)
    }

    /// Forgets what a change of the users has made void. `removed`: the names that are gone.
    pub(super) fn follow(&mut self, record: &AccessRecord, removed: &[String]) {
        self.attributes.retain(|name, _| !removed.contains(name));
        let roles: BTreeSet<&String> = record.roles.iter().map(|role| &role.name).collect();
        for user in record.users.iter().filter_map(|stored| stored.user.as_ref()) {
            if let Some(attributes) = self.attributes.get_mut(&user.name) {
                let is_kept = |role: &String| user.roles.contains(role) || !roles.contains(role);
                let is_noinherit = attributes.is_noinherit;
                attributes.memberships.retain_mut(|of| {
                    // Only kv-cli lists such a role, and its grant is a full one.
                    if of.gives_nothing(is_noinherit) && user.roles.contains(&of.role) {
                        (of.inherit, of.refuses_set) = (None, false);
                    }
                    of.gives_nothing(is_noinherit) || is_kept(&of.role)
                });
            }
        }
        for role in &record.roles {
            if let Some(attributes) = self.attributes.get_mut(&role.name) {
                attributes.keeps_admin &= role.permissions.contains(&permission(Action::Admin));
            }
        }
        for attributes in self.attributes.values_mut() {
            attributes.memberships.retain(|of| !removed.contains(&of.role));
            for of in &mut attributes.memberships {
                if removed.contains(&of.grantor) {
                    of.grantor.clear();
                }
            }
        }
    }
}

impl Catalogue {
    /// All users and roles. Older programs let a user have the name of a role, and hide it.
    pub fn definitions(&self) -> BTreeMap<String, Definition> {
        let attributes = |name: &str| self.extension.attributes.get(name).cloned().unwrap_or_default();
        let mut all = BTreeMap::new();
        for role in &self.record.roles {
            let definition = Definition {
                can_login: false,
                permissions: role.permissions.clone(),
                attributes: attributes(&role.name),
            };
            all.insert(role.name.clone(), definition);
        }
        let first = self.record.users.is_empty().then(administrator);
        for stored in self.record.users.iter().chain(&first) {
            let Some(user) = &stored.user else { continue };
            let mut attributes = attributes(&user.name);
            attributes.verifier.clone_from(&stored.verifier);
            for role in &user.roles {
                if attributes.memberships.iter().all(|of| of.role != *role) {
                    attributes.memberships.push(Membership {
                        role: role.clone(),
                        ..Membership::default()
                    });
                }
            }
            let definition = Definition {
                can_login: true,
                permissions: user.permissions.clone(),
                attributes,
            };
            all.insert(user.name.clone(), definition);
        }
        all
    }

    /// The catalogue with exactly these users and roles, and its stored form. The caller has
    /// decided that this is allowed. Those that are gone count as removed at `now`, or later.
    pub fn redefined(
        &self,
        all: BTreeMap<String, Definition>,
        key: NewKey,
        now: Timestamp,
    ) -> KvResult<(Self, Bytes)> {
        let stored: BTreeMap<&str, &StoredUser> = (self.record.users.iter())
            .filter_map(|stored| Some((stored.user.as_ref()?.name.as_str(), stored)))
            .collect();
        let mut roles = self.record.roles.iter();
        if let Some(role) = roles.find(|role| stored.contains_key(role.name.as_str())) {
            return Err(KvError::invalid(format!(
                "{} is both a user and a role: remove one of them with kv-cli first",
                role.name
            )));
        }
        let mut record = AccessRecord {
            users: Vec::new(),
            roles: Vec::new(),
            version: self.record.version + 1,
            ..self.record.clone()
        };
        if record.token_key.is_empty() {
            (record.token_key, record.token_key_is_private) = (key.bytes, key.is_private);
        }
        let groups = all.iter().filter(|(_, definition)| !definition.can_login);
        let groups: BTreeSet<String> = groups.map(|(name, _)| name.clone()).collect();
        let (before, mut extension) = (self.names(), Extension::default());
        for (name, definition) in all {
            let Definition {
                can_login,
                permissions,
                mut attributes,
            } = definition;
            let old = stored.get(name.as_str());
            if !before.contains(name.as_str()) || old.is_some() != can_login {
                check_name(if can_login { "user" } else { "role" }, &name)?;
            }
            let unchanged = old.filter(|old| old.verifier == attributes.verifier);
            if unchanged.is_none() && !attributes.verifier.is_empty() {
                password::check_verifier(&attributes.verifier)?;
            }
            if can_login {
                let memberships = attributes.memberships.iter();
                let roles = memberships
                    .filter(|of| !of.gives_nothing(attributes.is_noinherit))
                    .map(|of| &of.role);
                let user = User {
                    name: name.clone(),
                    permissions,
                    roles: roles.filter(|role| groups.contains(*role)).cloned().collect(),
                    has_password: !attributes.verifier.is_empty(),
                };
                record.users.push(StoredUser {
                    user: Some(user),
                    verifier: std::mem::take(&mut attributes.verifier),
                    password_version: unchanged.map_or(record.version, |old| old.password_version),
                });
            } else {
                let name = name.clone();
                record.roles.push(Role { name, permissions });
            }
            if attributes != Attributes::default() {
                extension.attributes.insert(name, attributes);
            }
        }
        let mut changed = Self::new(record, extension);
        let removed: Vec<String> = {
            let after = changed.names();
            before.difference(&after).map(|name| (*name).to_owned()).collect()
        };
        for name in removed {
            add_removal(&mut changed.record, &changed.extension, name, now);
        }
        changed.stored()
    }

    /// The catalogue with its stored form.
    pub(super) fn stored(self) -> KvResult<(Self, Bytes)> {
        // Two messages in a row are one with the fields of both.
        let bytes = [self.record.encode_to_vec(), self.extension.encode_to_vec()].concat();
        check_limit("bytes of all users and roles", bytes.len(), MAX_RECORD_BYTES)?;
        Ok((self, bytes.into()))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    /// A user `a` with CREATEDB, whose password ended a microsecond before 2000.
    const STORED: &[u8] = b"\x0a\x05\x0a\x03\x0a\x01a\x20\x01\x3a\x09\x0a\x01a\x12\x04\x18\x01\x40\x01";

    #[test]
    fn attributes_are_a_field_that_older_programs_skip() {
        let catalogue = Catalogue::decode(Some(Bytes::from_static(STORED))).unwrap();
        let attributes = Attributes {
            can_create_databases: true,
            valid_until: Some(-1),
            ..Attributes::default()
        };
        assert_eq!(catalogue.definitions()["a"].attributes, attributes);
        assert_eq!(catalogue.stored().unwrap().1, STORED);
        assert_eq!(AccessRecord::decode(STORED).unwrap().users.len(), 1);
    }

    #[test]
    fn the_options_of_a_membership_keep_their_stored_form() {
        let stored: &[u8] = b"\x0a\x01r\xe0\x01\x00\xe8\x01\x01";
        let membership = Membership {
            role: "r".to_owned(),
            inherit: Some(false),
            refuses_set: true,
            ..Membership::default()
        };
        assert_eq!(Membership::decode(stored).unwrap(), membership);
    }
}
