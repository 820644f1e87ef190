//! The users and roles of the cluster, as SQL sees them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use futures::future::BoxFuture;

use crate::{SqlError, SqlResult};

/// A user or a role.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Role {
    /// Its name.
    pub name: String,
    /// Whether it may do everything.
    pub is_superuser: bool,
    /// Whether it is a user, who can log in.
    pub can_login: bool,
    /// The roles whose privileges it has, too.
    pub member_of: Vec<String>,
}

/// All users and roles at one moment. The default belongs to a cluster without users, where every
/// session may do everything.
#[derive(Clone, Debug, Default)]
pub struct Roles(Option<BTreeMap<String, Role>>, Removed);

/// The names of removed users and roles, by the time of their last removal.
type Removed = BTreeMap<u64, String>;

impl Roles {
    /// The roles of a cluster whose users log in.
    pub fn new(roles: impl IntoIterator<Item = Role>) -> Self {
        let roles = roles.into_iter().map(|role| (role.name.clone(), role));
        Self(Some(roles.collect()), Removed::new())
    }

    /// Adds the names of removed users and roles, with the time of their last removal. No two have
    /// the same time. A name may be in use again.
    #[must_use]
    pub fn with_removals(mut self, removals: impl IntoIterator<Item = (String, u64)>) -> Self {
        self.1
            .extend(removals.into_iter().map(|(name, time)| (time, name)));
        self
    }

    /// The time of the last removal; 0 if there was none.
    pub fn last_removal(&self) -> u64 {
        self.1.last_key_value().map_or(0, |(time, _)| *time)
    }

    /// The names that were removed after this time.
    pub fn removed_after(&self, time: u64) -> BTreeSet<&str> {
        let later = self.1.range((Bound::Excluded(time), Bound::Unbounded));
        later.map(|(_, name)| name.as_str()).collect()
    }

    /// The roles for a catalogue to which the removals up to this time were applied. It may name
    /// earlier holders of the other removed names, so their present holders are left out.
    pub fn as_of(self: Arc<Self>, applied: u64) -> Arc<Self> {
        if self.last_removal() <= applied {
            return self;
        }
        let (mut known, ambiguous) = ((*self).clone(), self.removed_after(applied));
        known.1.retain(|time, _| *time <= applied);
        if let Some(roles) = &mut known.0 {
            roles.retain(|name, role| {
                role.member_of.retain(|of| !ambiguous.contains(of.as_str()));
                !ambiguous.contains(name.as_str())
            });
        }
        Arc::new(known)
    }

    /// Whether the cluster has no users, so that privileges mean nothing.
    pub fn is_open(&self) -> bool {
        self.0.is_none()
    }

    /// The users and roles, by their names.
    pub fn all(&self) -> impl Iterator<Item = &Role> {
        self.0.iter().flat_map(BTreeMap::values)
    }

    /// The user or role with this name.
    pub fn get(&self, name: &str) -> Option<&Role> {
        self.0.as_ref()?.get(name)
    }

    /// Whether this user may do everything.
    pub fn is_superuser(&self, user: &str) -> bool {
        self.is_open() || self.get(user).is_some_and(|role| role.is_superuser)
    }

    /// Whether this user has the privileges of `role`, because it is the same or a member.
    pub fn has(&self, user: &str, role: &str) -> bool {
        let is_member = |found: &Role| found.member_of.iter().any(|of| of == role);
        user == role || self.get(user).is_some_and(is_member)
    }
}

/// Knows the users and roles of the cluster, and records what users do with privileges.
pub trait Directory: Send + Sync {
    /// The users and roles as they are now. The same ones are the same `Arc`.
    fn roles(&self) -> Arc<Roles>;

    /// A user was refused something, for lack of a privilege.
    fn refused(&self, user: &str, address: &str, what: &str);

    /// A user has changed the schema or privileges.
    fn changed(&self, user: &str, address: &str, what: &str);

    /// Like [`Self::changed`], with the database of the session.
    fn changed_in(&self, database: &str, user: &str, address: &str, what: &str) {
        let _ = database;
        self.changed(user, address, what);
    }

    /// Waits until [`Self::roles`] has every change that was acknowledged before this call.
    fn refresh(&self) -> BoxFuture<'_, SqlResult<()>> {
        Box::pin(async { Ok(()) })
    }
}

/// The login with which a session was opened.
pub trait Login: Send + Sync {
    /// Fails if it no longer holds. That changes only together with [`Directory::roles`].
    fn check(&self) -> SqlResult<()>;

    /// Resolves when the connection is to be closed for that reason.
    fn revoked(self: Arc<Self>) -> BoxFuture<'static, SqlError>;
}

/// The directory of a cluster without users.
#[derive(Debug, Default)]
pub struct NoUsers(Arc<Roles>);

impl Directory for NoUsers {
    fn roles(&self) -> Arc<Roles> {
        self.0.clone()
    }

    fn refused(&self, _: &str, _: &str, _: &str) {}

    fn changed(&self, _: &str, _: &str, _: &str) {}
}

/// A directory that sessions share.
#[derive(Clone)]
pub struct SharedDirectory(pub Arc<dyn Directory>);

impl Default for SharedDirectory {
    fn default() -> Self {
        Self(Arc::new(NoUsers::default()))
    }
}

impl std::fmt::Debug for SharedDirectory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SharedDirectory")
    }
}
