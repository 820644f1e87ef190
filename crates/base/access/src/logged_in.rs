//! Logins for a server that remembers its users itself, such as the web console.

use std::net::IpAddr;
use std::sync::Arc;

use meridian_rpc::KvError;
use meridian_rpc::error::KvResult;
use meridian_types::Timestamp;

use crate::Access;
use crate::catalogue::{Account, Catalogue};
use crate::rights::{Rights, User};

/// The proof that a user has logged in. It follows changes of users and roles, and keeps no
/// password.
pub struct LoggedIn {
    access: Access,
    user: User,
    rights: Rights,
    /// When a user with this name was last removed before the login.
    removed: Option<Timestamp>,
}

impl LoggedIn {
    /// Checks a password, after the delay that wrong ones cause. `purpose`, such as `for the
    /// console`, goes into the audit log.
    pub async fn with_password(
        access: &Access,
        name: &str,
        password: String,
        address: IpAddr,
        purpose: &str,
    ) -> KvResult<Self> {
        let checked = access.check_password(name, password, Some(address)).await;
        let shown: String = name.chars().take(64).collect();
        let (event, what) = match &checked {
            Ok(_) => ("login", format!("{shown} with a password, {purpose}")),
            Err(error) => ("login refused", format!("{shown}: {error}")),
        };
        access.record(event, &shown, &address.to_string(), &what);
        let (catalogue, account) = checked?;
        let version = Some(account.password_version);
        Ok(Self::new(access, &catalogue, name, version, address))
    }

    /// For a user whose certificate the caller has verified.
    pub fn with_certificate(access: &Access, name: &str, address: IpAddr, purpose: &str) -> KvResult<Self> {
        let catalogue = access.catalogue()?;
        if let Err(error) = catalogue.current_account(name, None) {
            access.record("login refused", name, &address.to_string(), &error.to_string());
            return Err(error);
        }
        access.login_ended(name, address, &format!("with a certificate, {purpose}"), true);
        Ok(Self::new(access, &catalogue, name, None, address))
    }

    fn new(
        access: &Access,
        catalogue: &Catalogue,
        name: &str,
        password_version: Option<u64>,
        address: IpAddr,
    ) -> Self {
        let user = User {
            name: name.into(),
            password_version,
        };
        Self {
            access: access.clone(),
            rights: Rights::new(access, Some(user.clone()), address.to_string().into()),
            user,
            removed: catalogue.last_removal(name),
        }
    }

    /// The user's account as it is now. Fails if the user was removed, or if the password of the
    /// login was changed or has expired.
    pub fn account(&self) -> KvResult<Arc<Account>> {
        let (catalogue, name) = (self.access.catalogue()?, &*self.user.name);
        let account = catalogue.current_account(name, self.user.password_version)?;
        if catalogue.last_removal(name) > self.removed {
            return Err(KvError::unauthenticated(format!("the user {name} was removed")));
        }
        if self.user.password_version.is_some() && account.verifier_at(self.access.now()).is_none() {
            return Err(KvError::unauthenticated(format!(
                "the password of {name} has expired"
            )));
        }
        Ok(account.clone())
    }

    /// The verifier that the password was checked against; `None` after a login with a certificate.
    /// Fails like [`Self::account`].
    pub fn verifier(&self) -> KvResult<Option<String>> {
        let account = self.account()?;
        Ok(self.user.password_version.map(|_| account.verifier.clone()))
    }

    /// Whether the user has shown a certificate instead of a password.
    pub fn is_by_certificate(&self) -> bool {
        self.user.password_version.is_none()
    }

    /// Refuses a user without the permission STATUS.
    pub fn require_status(&self) -> KvResult<()> {
        self.rights.status()
    }

    /// Refuses a user who is no administrator.
    pub fn require_admin(&self) -> KvResult<()> {
        self.rights.admin()
    }

    /// Writes an administrative action into the audit log.
    pub fn record(&self, action: &str) {
        self.rights.audit("admin", action);
    }
}
