//! Checks the keys that a caller's operations touch.

use std::fmt;
use std::sync::Arc;

use http::Extensions;
use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_rpc::v1::change_access_request::Change;
use meridian_types::{Key, KeyRange};

use crate::Access;
use crate::catalogue::{Account, Catalogue, RESERVED};

/// What the caller of a request may do. Follows changes of users and roles, also in open sessions.
/// Cheap to clone. The default may do everything: for nodes, and for clusters without users.
#[derive(Clone, Default)]
pub struct Rights(Option<Arc<Login>>);

/// A caller that is not a node.
struct Login {
    access: Access,
    user: Option<User>,
    address: Arc<str>,
}

/// A user who has shown a certificate or a token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct User {
    pub(crate) name: Arc<str>,
    /// The version of the password in the token; `None` with a certificate.
    pub(crate) password_version: Option<u64>,
}

/// The user's name in the audit log for callers without one.
const NO_USER: &str = "-";

impl Rights {
    /// The rights of a user, or without a user those of a caller who need not log in.
    pub(crate) fn new(access: &Access, user: Option<User>, address: Arc<str>) -> Self {
        Self(Some(Arc::new(Login {
            access: access.clone(),
            user,
            address,
        })))
    }

    /// The rights of the caller who sent this request.
    pub fn of(request: &Extensions) -> Self {
        request.get().cloned().unwrap_or_default()
    }

    /// Whether both belong to the same caller, who may use the same transactions.
    pub fn is_same_caller(&self, other: &Self) -> bool {
        let name = |rights: &Self| {
            rights
                .0
                .as_ref()
                .map(|login| login.user.as_ref().map(|user| user.name.clone()))
        };
        name(self) == name(other)
    }

    /// The name of the user, if the caller has logged in.
    pub fn user(&self) -> Option<&str> {
        Some(&self.0.as_ref()?.user.as_ref()?.name)
    }

    /// Refuses a read of a key that the user may not read.
    pub fn read(&self, key: &[u8]) -> KvResult<()> {
        self.check_key(key, "read", Account::may_read_key)
    }

    /// Refuses a write of a key that the user may not write.
    pub fn write(&self, key: &[u8]) -> KvResult<()> {
        self.check_key(key, "write", Account::may_write_key)
    }

    /// Refuses a lock on a key that the user may not write. The audit log gets no line if the user
    /// may read the key: a read for update asks for the lock, and goes on without it.
    pub fn lock(&self, key: &[u8]) -> KvResult<()> {
        let Some(login) = &self.0 else { return Ok(()) };
        match login.account()? {
            _ if key >= RESERVED => self.write(key),
            Some(account) if account.may_read_key(key) && !account.may_write_key(key) => {
                let (name, key) = (login.name(), key.escape_ascii());
                Err(KvError::denied(format!("{name} needs write on {key}")))
            }
            _ => self.still_writes(key),
        }
    }

    /// The keys of this range without those that are reserved for the system. Refused if the user
    /// may not read one of them.
    pub fn scan(&self, mut range: KeyRange) -> KvResult<KeyRange> {
        let Some(login) = &self.0 else {
            return Ok(range);
        };
        if range.end.as_ref().is_none_or(|end| end.as_ref() > RESERVED) {
            range.end = Some(Key::from_static(RESERVED));
        }
        self.still_reads(&range)?;
        if login.access.audit().watches_range(&range) {
            login.record("read", &Shown(&range).to_string());
        }
        Ok(range)
    }

    /// The keys of this range without those that are reserved for the system. Refused if the user
    /// may not write one of the others.
    pub fn clear(&self, mut range: KeyRange) -> KvResult<KeyRange> {
        if range.end.as_ref().is_none_or(|end| end.as_ref() > RESERVED) {
            range.end = Some(Key::from_static(RESERVED));
        }
        self.still_clears(&range)?;
        if let Some(login) = &self.0
            && login.access.audit().watches_range(&range)
        {
            login.record("write", &Shown(&range).to_string());
        }
        Ok(range)
    }

    /// Refuses to commit the deletion of a range if the user has lost the permission for it.
    pub fn still_clears(&self, range: &KeyRange) -> KvResult<()> {
        self.check(&format_args!("write on {}", Shown(range)), |account| {
            account.may_write(range)
        })
    }

    /// Refuses the next page of a scan if the user has lost the permission for it.
    pub fn still_reads(&self, range: &KeyRange) -> KvResult<()> {
        self.check(&format_args!("read on {}", Shown(range)), |account| {
            account.may_read(range)
        })
    }

    /// Refuses to commit a write if the user has lost the permission for it.
    pub fn still_writes(&self, key: &[u8]) -> KvResult<()> {
        self.check(&format_args!("write on {}", key.escape_ascii()), |account| {
            account.may_write_key(key)
        })
    }

    /// Refuses users who have no use for a lease, because leases take space.
    pub fn use_leases(&self) -> KvResult<()> {
        self.check(&"write on some keys", |account| {
            account.writes_any() || account.is_admin()
        })
    }

    /// Whether the user may read a key. The audit log gets no line.
    pub fn may_read(&self, key: &[u8]) -> bool {
        self.allows(|account| account.may_read_key(key))
    }

    /// Whether the user may write a key. The audit log gets no line.
    pub fn may_write(&self, key: &[u8]) -> bool {
        self.allows(|account| account.may_write_key(key))
    }

    /// Whether the caller is an administrator, or need not log in. The audit log gets no line.
    pub fn is_admin(&self) -> bool {
        self.allows(Account::is_admin)
    }

    fn allows(&self, is_allowed: impl Fn(&Account) -> bool) -> bool {
        match self.0.as_ref().map(|login| login.account()) {
            None | Some(Ok(None)) => true,
            Some(Ok(Some(account))) => is_allowed(&account),
            Some(Err(_)) => false,
        }
    }

    /// Refuses callers who may not run an SQL engine. It changes tables of all users, so it has to
    /// be trusted with their privileges.
    pub fn change_tables(&self) -> KvResult<()> {
        self.admin()
    }

    /// Refuses callers without the permission STATUS.
    pub(crate) fn status(&self) -> KvResult<()> {
        self.check(&"status", Account::has_status)
    }

    /// Refuses callers who may not start and stop the archive.
    pub(crate) fn archive(&self) -> KvResult<()> {
        self.check(&"archive", Account::has_archive)
    }

    /// Refuses callers who are not administrators.
    pub fn admin(&self) -> KvResult<()> {
        self.check(&"admin", Account::is_admin)
    }

    /// Refuses a change of this catalogue, unless the user changes the own password or is an
    /// administrator. Decides by this catalogue and not by the node's copy, which may be older.
    pub(crate) fn may_change(&self, catalogue: &Catalogue, change: &Change) -> KvResult<()> {
        let Some(login) = &self.0 else { return Ok(()) };
        let Some(User {
            name,
            password_version,
        }) = &login.user
        else {
            return Ok(());
        };
        let account = catalogue.current_account(name, *password_version)?;
        match change {
            Change::SetPassword(new) if new.user == **name => Ok(()),
            _ if account.is_admin() => Ok(()),
            _ => Err(login.refuse("admin")),
        }
    }

    /// Refuses users who do not exist any more, or whose password has changed.
    pub(crate) fn exists(&self) -> KvResult<()> {
        self.0
            .as_ref()
            .map_or(Ok(()), |login| login.account().map(|_| ()))
    }

    /// Writes a line into the audit log.
    pub(crate) fn audit(&self, event: &'static str, what: &str) {
        if let Some(login) = &self.0 {
            login.record(event, what);
        }
    }

    fn check(&self, permission: &dyn fmt::Display, is_allowed: impl Fn(&Account) -> bool) -> KvResult<()> {
        let Some(login) = &self.0 else { return Ok(()) };
        match login.account()? {
            Some(account) if !is_allowed(&account) => Err(login.refuse(&permission.to_string())),
            _ => Ok(()),
        }
    }

    fn check_key(
        &self,
        key: &[u8],
        action: &'static str,
        is_allowed: impl Fn(&Account, &[u8]) -> bool,
    ) -> KvResult<()> {
        let Some(login) = &self.0 else { return Ok(()) };
        if key >= RESERVED {
            return Err(KvError::denied(
                "keys that begin with 32 bytes 0xff are reserved for the system",
            ));
        }
        if let Some(account) = login.account()?
            && !is_allowed(&account, key)
        {
            return Err(login.refuse(&format!("{action} on {}", key.escape_ascii())));
        }
        if login.access.audit().watches(key) {
            login.record(action, &key.escape_ascii().to_string());
        }
        Ok(())
    }
}

impl Login {
    /// The user's account as it is now; `None` if callers need not log in.
    fn account(&self) -> KvResult<Option<Arc<Account>>> {
        let Some(User {
            name,
            password_version,
        }) = &self.user
        else {
            return Ok(None);
        };
        self.access.account(name, *password_version).map(Some)
    }

    fn name(&self) -> &str {
        self.user.as_ref().map_or(NO_USER, |user| &user.name)
    }

    fn refuse(&self, permission: &str) -> KvError {
        self.record("refused", permission);
        KvError::denied(format!("{} needs {permission}", self.name()))
    }

    fn record(&self, event: &'static str, what: &str) {
        self.access.record(event, self.name(), &self.address, what);
    }
}

/// A range as errors and the audit log name it.
struct Shown<'a>(&'a KeyRange);

impl fmt::Display for Shown<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let KeyRange { start, end } = self.0;
        match end.as_ref().filter(|end| end.as_ref() != RESERVED) {
            None if start.0.is_empty() => f.write_str("all keys"),
            None => write!(f, "keys from {start} on"),
            Some(end) if start.prefix_end().as_ref() == Some(end) => {
                write!(f, "keys with the prefix {start}")
            }
            Some(end) => write!(f, "keys from {start} up to {end}"),
        }
    }
}
