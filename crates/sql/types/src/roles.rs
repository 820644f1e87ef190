//! The users and roles of the cluster, as SQL sees them.

mod identity;
mod role;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;

pub use self::role::{
    CHECKPOINT, MAINTAIN, MONITOR, MembershipOptions, PREDEFINED, READ_ALL_DATA, READ_ALL_SETTINGS,
    READ_ALL_STATS, Role, SIGNAL_BACKEND, Verifier, WRITE_ALL_DATA, is_predefined,
};
use crate::error::Refusal;
use crate::{Context, SqlError, SqlResult};

/// All users and roles at one moment. The default belongs to a cluster without users, where every
/// session may do everything.
#[derive(Clone, Debug, Default)]
pub struct Roles {
    /// Copies share it until they change it.
    by_name: Arc<BTreeMap<String, Role>>,
    /// Whether users log in. Otherwise every name that no role has is that of a superuser.
    has_logins: bool,
    removed: Removed,
    /// The version of their record.
    version: u64,
    /// If they include changes of an open transaction, the roles before those.
    committed: Option<Arc<Self>>,
}

/// The names of removed users and roles, by the time of their last removal.
type Removed = BTreeMap<u64, String>;

impl Roles {
    /// The roles of a cluster whose users log in.
    pub fn new(roles: impl IntoIterator<Item = Role>) -> Self {
        Self::stored(roles, false, 0)
    }

    /// The roles in a version of their record. `is_open`: nobody logs in.
    pub fn stored(roles: impl IntoIterator<Item = Role>, is_open: bool, version: u64) -> Self {
        let roles = roles.into_iter().map(|role| (role.name.clone(), role));
        Self {
            by_name: Arc::new(roles.collect()),
            has_logins: !is_open,
            version,
            ..Self::default()
        }
    }

    /// The version of their record.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Marks them as what an open transaction has made of `committed`.
    #[must_use]
    pub fn edited_from(mut self, committed: Arc<Self>) -> Self {
        self.committed = Some(committed);
        self
    }

    /// The roles before the changes of the open transaction, if it has made any.
    pub fn committed(&self) -> Option<&Arc<Self>> {
        self.committed.as_ref()
    }

    /// Refuses to go on with these roles if `latest` are newer, and give a session other rights.
    pub fn check_still_valid(&self, latest: &Self, context: &Context) -> SqlResult<()> {
        if latest.version <= self.version {
            return Ok(());
        }
        let users = [context.login_user(), context.session_user(), &context.user];
        let mut reached = users.into_iter().flat_map(|user| self.reachable(user));
        let removed = latest.removed_after(self.last_removal());
        match reached.find(|name| !self.keeps_rights(latest, name) || removed.contains(name)) {
            None => Ok(()),
            Some(name) => {
                let what = format!("role \"{name}\" was concurrently changed");
                Err(Refusal::Outdated.with_message(what))
            }
        }
    }

    /// Whether a role is the same in `latest`, but for its comment. A further membership can bring
    /// a restrictive policy, so it passes only for those who manage memberships themselves.
    fn keeps_rights(&self, latest: &Self, name: &str) -> bool {
        match (self.get(name), latest.get(name)) {
            (Some(old), Some(new)) => {
                let mut reverted = new.clone();
                reverted.comment.clone_from(&old.comment);
                if old.is_superuser || old.can_create_roles {
                    let joined = new
                        .member_of
                        .iter()
                        .filter(|group| !old.member_of.contains(group));
                    joined.for_each(|group| reverted.leave(group));
                }
                reverted == *old
            }
            // Where nobody logs in, a user gets its record with its first change.
            (None, Some(new)) => self.is_open() && new.is_superuser && new.can_login,
            (old, None) => old.is_none(),
        }
    }

    /// Adds the names of removed users and roles, with the time of their last removal. No two have
    /// the same time. A name may be in use again.
    #[must_use]
    pub fn with_removals(mut self, removals: impl IntoIterator<Item = (String, u64)>) -> Self {
        self.removed
            .extend(removals.into_iter().map(|(name, time)| (time, name)));
        self
    }

    /// The time of the last removal; 0 if there was none.
    pub fn last_removal(&self) -> u64 {
        self.removed.last_key_value().map_or(0, |(time, _)| *time)
    }

    /// The names that were removed after this time.
    pub fn removed_after(&self, time: u64) -> BTreeSet<&str> {
        let later = self.removed.range((Bound::Excluded(time), Bound::Unbounded));
        later.map(|(_, name)| name.as_str()).collect()
    }

    /// Whether a name was removed after this time. Another role may have it by now.
    pub fn was_removed(&self, name: &str, after: u64) -> bool {
        let mut later = self.removed.range((Bound::Excluded(after), Bound::Unbounded));
        later.any(|(_, removed)| removed == name)
    }

    /// The roles for a catalogue to which the removals up to this time were applied. It may name
    /// earlier holders of the other removed names, so their present holders are left out.
    pub fn as_of(self: Arc<Self>, applied: u64) -> Arc<Self> {
        if self.last_removal() <= applied {
            return self;
        }
        let (mut known, ambiguous) = ((*self).clone(), self.removed_after(applied));
        known.removed.retain(|time, _| *time <= applied);
        // Where nobody logs in, a name that is left out would be that of a superuser.
        if known.has_logins {
            ambiguous.into_iter().for_each(|name| known.remove(name));
        }
        Arc::new(known)
    }

    /// Whether nobody logs in, so that every name is accepted as that of a user.
    pub fn is_open(&self) -> bool {
        !self.has_logins
    }

    /// Whether everyone is a superuser, so that privileges mean nothing.
    pub fn is_unrestricted(&self) -> bool {
        self.is_open() && self.by_name.is_empty()
    }

    /// The users and roles, by their names. The predefined ones are not among them.
    pub fn all(&self) -> impl Iterator<Item = &Role> {
        self.by_name.values()
    }

    /// The user or role with this name.
    pub fn get(&self, name: &str) -> Option<&Role> {
        self.by_name.get(name)
    }

    /// Whether there is a role with this name, which may be a predefined one.
    pub fn exists(&self, name: &str) -> bool {
        self.by_name.contains_key(name) || is_predefined(name)
    }

    /// Adds a role, or replaces the one with its name.
    pub fn insert(&mut self, role: Role) {
        Arc::make_mut(&mut self.by_name).insert(role.name.clone(), role);
    }

    /// Removes a role with its memberships.
    pub fn remove(&mut self, name: &str) {
        let by_name = Arc::make_mut(&mut self.by_name);
        by_name.remove(name);
        for role in by_name.values_mut() {
            role.leave(name);
            role.grantors.retain(|_, grantor| grantor != name);
        }
    }

    /// Gives a role another name.
    pub fn rename(&mut self, old: &str, new: &str) {
        for mut role in std::mem::take(Arc::make_mut(&mut self.by_name)).into_values() {
            role.rename(old, new);
            self.insert(role);
        }
    }

    /// Whether this user may do everything.
    pub fn is_superuser(&self, user: &str) -> bool {
        match self.get(user) {
            Some(role) => role.is_superuser,
            // The empty name stands for everyone.
            None => self.is_open() && !user.is_empty() && !is_predefined(user),
        }
    }

    /// Whether this user has the privileges of `role`, because it is the same or inherits them.
    pub fn has(&self, user: &str, role: &str) -> bool {
        user == role || self.direct(user).next().is_some() && self.inherited(user).contains(&role)
    }

    /// Whether this user is `role` or a member of it.
    pub fn is_member(&self, user: &str, role: &str) -> bool {
        self.reachable(user).contains(&role)
    }

    /// Whether this user may become `role`, or give objects to it.
    pub fn may_become(&self, user: &str, role: &str) -> bool {
        let allows = |member: &Role, of: &str| !member.options_in(of).refuses_set;
        self.transitive_closure(user, allows).contains(&role)
    }

    /// Whether this user may choose the members of `role`, without CREATEROLE.
    pub fn is_admin(&self, user: &str, role: &str) -> bool {
        let mut reached = self.reachable(user).into_iter().filter_map(|name| self.get(name));
        self.is_superuser(user) || reached.any(|member| member.administers.contains(role))
    }

    /// The transitive closure: a user and the roles whose privileges it has, the nearest first.
    pub fn inherited<'a>(&'a self, user: &'a str) -> Vec<&'a str> {
        self.transitive_closure(user, Role::inherits_from)
    }

    /// A user and the roles of which it is a member, the nearest first.
    pub fn reachable<'a>(&'a self, user: &'a str) -> Vec<&'a str> {
        self.transitive_closure(user, |_, _| true)
    }

    fn transitive_closure<'a>(
        &'a self,
        user: &'a str,
        follows: impl Fn(&Role, &str) -> bool,
    ) -> Vec<&'a str> {
        let (mut all, mut seen, mut next) = (vec![user], BTreeSet::from([user]), 0);
        while let Some(member) = all.get(next).copied() {
            next += 1;
            let stored = self.get(member);
            let is_followed = |role: &&str| stored.is_none_or(|stored| follows(stored, role));
            all.extend(
                self.direct(member)
                    .filter(is_followed)
                    .filter(|role| seen.insert(*role)),
            );
        }
        all
    }

    /// The roles of which one is a direct member.
    pub fn direct<'a>(&'a self, member: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let stored = self.get(member).into_iter().flat_map(|role| &role.member_of);
        let predefined = (member == MONITOR).then_some([READ_ALL_SETTINGS, READ_ALL_STATS]);
        stored.map(String::as_str).chain(predefined.into_iter().flatten())
    }
}

/// The one record in the store that holds all users and roles.
pub trait Record: Send + Sync {
    /// Its key, which belongs to no database.
    fn key(&self) -> Bytes;

    /// Whether the directory reads it by itself. Otherwise the engine must call [`Self::learn`].
    fn is_followed(&self) -> bool;

    /// The roles in a value of it.
    fn decode(&self, stored: Option<Bytes>) -> SqlResult<Roles>;

    /// Its value after its roles have become these. `renamed`: the old and the new name of one.
    /// `removal`: the earliest time for the removal of those that are gone.
    fn encode(
        &self,
        stored: Option<Bytes>,
        roles: &Roles,
        renamed: Option<(&str, &str)>,
        removal: u64,
    ) -> SqlResult<Bytes>;

    /// Whether two values have the same roles with the same permissions, which [`Roles`] lack.
    fn are_equivalent(&self, one: Option<Bytes>, other: Option<Bytes>) -> SqlResult<bool>;

    /// Lets the directory use a committed value, if it is newer than its own.
    fn learn(&self, stored: Option<Bytes>) -> SqlResult<()>;

    /// The verifier of a password, which may be given as one. `None`: the password is empty.
    fn verifier(&self, password: &str) -> SqlResult<Option<Verifier>>;
}

/// Knows the users and roles of the cluster, and records what users do with privileges.
pub trait Directory: Send + Sync {
    /// The users and roles as they are now. The same ones are the same `Arc`.
    fn roles(&self) -> Arc<Roles>;

    /// Where they are stored, if statements can change them.
    fn record(&self) -> Option<&dyn Record> {
        None
    }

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

    /// The session has changed the password of its own user, and stays open.
    fn renew(&self, verifier: Option<&Verifier>);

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
