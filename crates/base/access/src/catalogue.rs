//! Users, roles, and what each may do. Plain data and pure decisions.

mod definitions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use meridian_rpc::KvError;
use meridian_rpc::convert::range_from_bytes;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::internal::{AccessRecord, Removal, StoredUser};
use meridian_rpc::v1::change_access_request::Change;
use meridian_rpc::v1::permission::Action;
use meridian_rpc::v1::{Grant, Permission, Role, User, grant};
use meridian_types::{KeyRange, KeySet, Timestamp};
use prost::Message;

use self::definitions::Extension;
pub use self::definitions::{Attributes, Definition, Membership};
use crate::password;

/// The user who is an administrator as long as no other user is one. So a new cluster has one, and
/// nobody can lock everybody out.
pub const ADMINISTRATOR: &str = "admin";
/// Keys from here on are reserved for the system: 32 bytes 0xff.
pub const RESERVED: &[u8] = meridian_types::RESERVED_KEYS;
/// The key of the catalogue.
pub const RECORD_KEY: &[u8] = &{
    let mut key = [0xff; 38];
    let name = b"access";
    let mut at = 0;
    while at < name.len() {
        key[32 + at] = name[at];
        at += 1;
    }
    key
};
/// Most bytes of a user's or role's name.
pub(crate) const MAX_NAME_BYTES: usize = 128;
/// The whole catalogue is one value.
const MAX_RECORD_BYTES: usize = 1 << 20;
/// How many removals are remembered. SQL applies each within seconds.
const MAX_REMOVALS: usize = 2_000;
/// From 1970, where timestamps begin.
const MICROS_UNTIL_2000: i128 = 946_684_800_000_000;
/// SQL's own roles.
const PREDEFINED: [&str; 9] = [
    "pg_checkpoint",
    "pg_database_owner",
    "pg_maintain",
    "pg_monitor",
    "pg_read_all_data",
    "pg_read_all_settings",
    "pg_read_all_stats",
    "pg_signal_backend",
    "pg_write_all_data",
];
/// SQL appends this to the name of a removed owner.
const REMOVED_SUFFIX: &str = " (removed)";

/// All users and roles.
#[derive(Clone, Default)]
pub struct Catalogue {
    record: AccessRecord,
    extension: Extension,
    accounts: BTreeMap<String, Arc<Account>>,
}

impl std::fmt::Debug for Catalogue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Leaves out verifiers and the key of the tokens.
        f.debug_struct("Catalogue")
            .field("version", &self.record.version)
            .field("accounts", &self.accounts)
            .field("roles", &self.record.roles)
            .finish_non_exhaustive()
    }
}

/// A key for tokens, which a change uses if a new one is due.
#[derive(Clone)]
pub struct NewKey {
    /// Random bytes.
    pub bytes: Bytes,
    /// Whether everyone has to log in. A key from before could have been read without a login, so
    /// it is replaced then.
    pub is_private: bool,
}

/// What one user may do, with the permissions of all roles.
#[derive(Clone, Default)]
pub struct Account {
    read: KeySet,
    write: KeySet,
    has_status: bool,
    has_archive: bool,
    is_admin: bool,
    pub(crate) verifier: String,
    pub(crate) password_version: u64,
    /// When the password ends, in microseconds since 2000.
    valid_until: Option<i64>,
}

impl std::fmt::Debug for Account {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // Leaves out the verifier.
        f.debug_struct("Account")
            .field("read", &self.read)
            .field("write", &self.write)
            .field("has_status", &self.has_status)
            .field("has_archive", &self.has_archive)
            .field("is_admin", &self.is_admin)
            .finish_non_exhaustive()
    }
}

impl Account {
    fn new<'a>(permissions: impl Iterator<Item = &'a Permission>) -> Self {
        let (mut account, mut read, mut write) = (Self::default(), Vec::new(), Vec::new());
        for permission in permissions {
            match permission.action() {
                Action::Read => read.push(keys(permission)),
                Action::Write => write.push(keys(permission)),
                Action::Status => account.has_status = true,
                Action::Admin => account.is_admin = true,
                Action::Archive => {
                    account.has_archive = true;
                    read.push(KeyRange::all());
                }
                // Granted by a newer version.
                Action::Unspecified => {}
            }
        }
        account.read = read.into_iter().collect();
        account.write = write.into_iter().collect();
        account
    }

    /// Whether the user may read all of these keys.
    pub fn may_read(&self, range: &KeyRange) -> bool {
        self.read.includes(range)
    }

    /// Whether the user may write all of these keys.
    pub fn may_write(&self, range: &KeyRange) -> bool {
        self.write.includes(range)
    }

    /// Whether the user may read this key.
    pub fn may_read_key(&self, key: &[u8]) -> bool {
        self.read.contains(key)
    }

    /// Whether the user may write this key.
    pub fn may_write_key(&self, key: &[u8]) -> bool {
        self.write.contains(key)
    }

    /// Whether the user may write any key.
    pub fn writes_any(&self) -> bool {
        !self.write.is_empty()
    }

    /// Whether the user may read status and metrics.
    pub fn has_status(&self) -> bool {
        self.has_status || self.has_archive()
    }

    /// Whether the user may start and stop the archive.
    pub fn has_archive(&self) -> bool {
        self.has_archive || self.is_admin
    }

    /// The SCRAM-SHA-256 verifier of the password. `None` if there is no password.
    pub fn verifier(&self) -> Option<&str> {
        Some(self.verifier.as_str()).filter(|verifier| !verifier.is_empty())
    }

    /// The verifier, unless the password has ended by this time.
    pub fn verifier_at(&self, now: Timestamp) -> Option<&str> {
        let since_2000 = i128::from(now.0 / 1_000) - MICROS_UNTIL_2000;
        let is_valid = self.valid_until.is_none_or(|end| since_2000 <= end.into());
        self.verifier().filter(|_| is_valid)
    }

    /// Whether the user is an administrator.
    pub fn is_admin(&self) -> bool {
        self.is_admin
    }
}

/// The keys of a permission.
fn keys(permission: &Permission) -> KeyRange {
    range_from_bytes(permission.start.clone(), permission.end.clone())
}

fn permission(action: Action) -> Permission {
    Permission {
        action: action.into(),
        ..Permission::default()
    }
}

impl Catalogue {
    /// Reads the stored catalogue. Without one, there is only [`ADMINISTRATOR`].
    pub fn decode(record: Option<Bytes>) -> KvResult<Self> {
        let bytes = record.unwrap_or_default();
        let damaged = |error| KvError::internal(format!("the users cannot be read: {error}"));
        let record = AccessRecord::decode(bytes.clone()).map_err(damaged)?;
        Ok(Self::new(record, Extension::decode(bytes).map_err(damaged)?))
    }

    fn new(record: AccessRecord, extension: Extension) -> Self {
        let roles: BTreeMap<&str, &Role> = record
            .roles
            .iter()
            .map(|role| (role.name.as_str(), role))
            .collect();
        let mut accounts = BTreeMap::new();
        for stored in &record.users {
            let Some(user) = &stored.user else { continue };
            let inherited = user.roles.iter().filter_map(|role| roles.get(role.as_str()));
            let inherited = inherited.flat_map(|role| extension.passed_on(role));
            let account = Account {
                verifier: stored.verifier.clone(),
                password_version: stored.password_version,
                valid_until: (extension.attributes.get(&user.name)).and_then(|found| found.valid_until),
                ..Account::new(user.permissions.iter().chain(inherited))
            };
            accounts.insert(user.name.clone(), account);
        }
        if !accounts.values().any(Account::is_admin) {
            let all = [Action::Read, Action::Write, Action::Admin].map(permission);
            let stored = accounts.remove(ADMINISTRATOR).unwrap_or_default();
            let account = Account {
                verifier: stored.verifier,
                password_version: stored.password_version,
                valid_until: stored.valid_until,
                ..Account::new(all.iter())
            };
            accounts.insert(ADMINISTRATOR.to_owned(), account);
        }
        let accounts = accounts
            .into_iter()
            .map(|(name, account)| (name, Arc::new(account)))
            .collect();
        Self {
            record,
            extension,
            accounts,
        }
    }

    /// The number of the last change.
    pub fn version(&self) -> u64 {
        self.record.version
    }

    /// The account of a user.
    pub fn account(&self, user: &str) -> Option<&Arc<Account>> {
        self.accounts.get(user)
    }

    /// The account of a user who showed a certificate, or logged in with the password of this
    /// version.
    pub(crate) fn current_account(
        &self,
        user: &str,
        password_version: Option<u64>,
    ) -> KvResult<&Arc<Account>> {
        let account = self.account(user);
        let account = account.ok_or_else(|| KvError::unauthenticated(format!("there is no user {user}")))?;
        match password_version {
            Some(version) if version != account.password_version => Err(KvError::unauthenticated(format!(
                "the password of {user} was changed: log in again"
            ))),
            _ => Ok(account),
        }
    }

    /// The accounts of all users, with their names.
    pub fn accounts(&self) -> impl Iterator<Item = (&str, &Account)> {
        self.accounts
            .iter()
            .map(|(name, account)| (name.as_str(), &**account))
    }

    /// The stored users.
    pub fn users(&self) -> impl Iterator<Item = &User> {
        self.record.users.iter().filter_map(|stored| stored.user.as_ref())
    }

    /// The roles.
    pub fn roles(&self) -> &[Role] {
        &self.record.roles
    }

    /// The names of removed users and roles, with the time of their last removal, oldest first.
    pub fn removals(&self) -> impl Iterator<Item = (&str, Timestamp)> {
        let all = self.record.removals.iter();
        all.map(|removal| (removal.name.as_str(), Timestamp(removal.time)))
    }

    /// When a user of this name was last removed.
    pub fn last_removal(&self, user: &str) -> Option<Timestamp> {
        self.removals()
            .find_map(|(name, time)| (name == user).then_some(time))
    }

    /// The names of all users and roles.
    fn names(&self) -> BTreeSet<&str> {
        let roles = self.record.roles.iter().map(|role| &role.name);
        self.accounts.keys().chain(roles).map(String::as_str).collect()
    }

    pub(crate) fn token_key(&self) -> &[u8] {
        &self.record.token_key
    }

    pub(crate) fn has_private_key(&self) -> bool {
        self.record.token_key_is_private
    }

    /// The catalogue after a change, and its stored form. Without a change, only the key of the
    /// tokens is replaced.
    pub fn changed(&self, change: Option<Change>, key: NewKey) -> KvResult<(Self, Bytes)> {
        self.changed_at(change, key, Timestamp(0))
    }

    /// Like [`Self::changed`], with the time. It orders removals also across a restore that brings
    /// tables without their users.
    pub fn changed_at(&self, change: Option<Change>, key: NewKey, now: Timestamp) -> KvResult<(Self, Bytes)> {
        let mut record = self.record.clone();
        record.version += 1;
        let is_due = key.is_private && !record.token_key_is_private;
        if record.token_key.is_empty() || is_due || change.is_none() {
            record.token_key = key.bytes;
            record.token_key_is_private = key.is_private;
        }
        // The built-in administrator stays when others become administrators.
        if record.users.is_empty() {
            record.users.push(administrator());
        }
        if let Some(change) = change {
            apply(&mut record, change)?;
        }
        let mut changed = Self::new(record, self.extension.clone());
        // Older programs let a user and a role have one name. The last of both takes it along.
        let removed: Vec<String> = {
            let (before, after) = (self.names(), changed.names());
            before.difference(&after).map(|name| (*name).to_owned()).collect()
        };
        changed.extension.follow(&changed.record, &removed);
        for name in removed {
            add_removal(&mut changed.record, &changed.extension, name, now);
        }
        changed.stored()
    }
}

fn add_removal(record: &mut AccessRecord, extension: &Extension, name: String, now: Timestamp) {
    let last = record.removals.last().map_or(0, |last| last.time);
    let time = now.0.max(last.saturating_add(1));
    record.removals.retain(|removal| removal.name != name);
    record.removals.push(Removal { name, time });
    // A removal must be possible also when the record is full.
    while record.removals.len() > MAX_REMOVALS
        || record.removals.len() > 1 && record.encoded_len() + extension.encoded_len() > MAX_RECORD_BYTES
    {
        record.removals.remove(0);
    }
}

/// Users and roles share one namespace, because SQL grants to a name.
fn check_free(record: &AccessRecord, name: &str) -> KvResult<()> {
    let holder = if position(record, name).is_ok() {
        "user"
    } else if record.roles.iter().any(|role| role.name == name) {
        "role"
    } else {
        return Ok(());
    };
    Err(KvError::invalid(format!(
        "{holder} {name} exists already, and users and roles share their names: choose another one"
    )))
}

fn apply(record: &mut AccessRecord, change: Change) -> KvResult<()> {
    let version = record.version;
    match change {
        Change::AddUser(new) => {
            check_name("user", &new.name)?;
            check_free(record, &new.name)?;
            let mut stored = StoredUser {
                user: Some(User {
                    name: new.name,
                    ..User::default()
                }),
                ..StoredUser::default()
            };
            if !new.verifier.is_empty() {
                set_password(&mut stored, new.verifier, version)?;
            }
            record.users.push(stored);
        }
        Change::RemoveUser(name) => {
            let at = position(record, &name)?;
            record.users.remove(at);
        }
        Change::SetPassword(new) => {
            let at = position(record, &new.user)?;
            if let Some(stored) = record.users.get_mut(at) {
                set_password(stored, new.verifier, version)?;
            }
        }
        Change::AddRole(name) => {
            check_name("role", &name)?;
            check_free(record, &name)?;
            record.roles.push(Role {
                name,
                ..Role::default()
            });
        }
        Change::RemoveRole(name) => {
            role(record, &name)?;
            record.roles.retain(|role| role.name != name);
            for user in record.users.iter_mut().filter_map(|stored| stored.user.as_mut()) {
                user.roles.retain(|role| *role != name);
            }
        }
        Change::Grant(grant) => change_grant(record, grant, true)?,
        Change::Revoke(grant) => change_grant(record, grant, false)?,
    }
    Ok(())
}

fn administrator() -> StoredUser {
    StoredUser {
        user: Some(User {
            name: ADMINISTRATOR.to_owned(),
            permissions: [Action::Read, Action::Write, Action::Admin]
                .map(permission)
                .to_vec(),
            ..User::default()
        }),
        ..StoredUser::default()
    }
}

fn set_password(stored: &mut StoredUser, verifier: String, version: u64) -> KvResult<()> {
    password::check_verifier(&verifier)?;
    stored.verifier = verifier;
    stored.password_version = version;
    if let Some(user) = &mut stored.user {
        user.has_password = true;
    }
    Ok(())
}

fn position(record: &AccessRecord, name: &str) -> KvResult<usize> {
    let is_it = |stored: &StoredUser| stored.user.as_ref().is_some_and(|user| user.name == name);
    let found = record.users.iter().position(is_it);
    found.ok_or_else(|| KvError::invalid(format!("there is no user {name}")))
}

fn user<'a>(record: &'a mut AccessRecord, name: &str) -> KvResult<&'a mut User> {
    let at = position(record, name)?;
    Ok(record.users[at].user.get_or_insert_default())
}

fn role<'a>(record: &'a mut AccessRecord, name: &str) -> KvResult<&'a mut Role> {
    let found = record.roles.iter_mut().find(|role| role.name == name);
    found.ok_or_else(|| KvError::invalid(format!("there is no role {name}")))
}

fn change_grant(record: &mut AccessRecord, grant: Grant, is_granted: bool) -> KvResult<()> {
    let incomplete = || KvError::invalid("a grant needs a user or role, and a permission or role");
    let Grant { to, what } = grant;
    match (to.ok_or_else(incomplete)?, what.ok_or_else(incomplete)?) {
        (grant::To::User(name), grant::What::MemberOf(of)) => {
            role(record, &of)?;
            change_list(&mut user(record, &name)?.roles, of, is_granted, &name)
        }
        (grant::To::Role(_), grant::What::MemberOf(_)) => {
            Err(KvError::invalid("a role cannot be a member of another one"))
        }
        (to, grant::What::Permission(permission)) => {
            check_permission(&permission)?;
            let (held, name) = match &to {
                grant::To::User(name) => (&mut user(record, name)?.permissions, name),
                grant::To::Role(name) => (&mut role(record, name)?.permissions, name),
            };
            change_list(held, permission, is_granted, name)
        }
    }
}

/// Granting is idempotent. Revoking something that was not granted is an error,
/// because a wider grant may still include it.
fn change_list<T: PartialEq>(list: &mut Vec<T>, item: T, is_granted: bool, name: &str) -> KvResult<()> {
    let found = list.iter().position(|held| *held == item);
    match (is_granted, found) {
        (true, None) => list.push(item),
        (true, Some(_)) => {}
        (false, Some(at)) => {
            list.remove(at);
        }
        (false, None) => {
            return Err(KvError::invalid(format!(
                "{name} was not granted exactly this: revoke a permission as it is listed"
            )));
        }
    }
    Ok(())
}

fn check_permission(permission: &Permission) -> KvResult<()> {
    let has_keys = !permission.start.is_empty() || !permission.end.is_empty();
    match permission.action() {
        Action::Unspecified => Err(KvError::invalid("the permission is not known to this version")),
        Action::Status | Action::Admin | Action::Archive if has_keys => Err(KvError::invalid(
            "only the permissions to read and write have keys",
        )),
        _ if keys(permission).is_empty() => Err(KvError::invalid("the range of the permission is empty")),
        _ => Ok(()),
    }
}

fn check_name(what: &str, name: &str) -> KvResult<()> {
    check_limit(
        &format!("length of the {what}'s name in bytes"),
        name.len(),
        MAX_NAME_BYTES,
    )?;
    if name.is_empty() || name.trim() != name || name.chars().any(char::is_control) {
        return Err(KvError::invalid(format!(
            "{name:?} is not a valid name for a {what}: it must not be empty, begin or end with a space, or contain control characters"
        )));
    }
    // The built-in administrator returns whenever there is no other one.
    let is_administrator = what == "role" && name == ADMINISTRATOR;
    if is_administrator || PREDEFINED.contains(&name) || name.ends_with(REMOVED_SUFFIX) {
        return Err(KvError::invalid(format!(
            "the name {name:?} is reserved: choose another one for the {what}"
        )));
    }
    Ok(())
}
