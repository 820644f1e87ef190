//! How long the login of a session holds: until its user is removed, or the password is changed
//! with which it was opened.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_access::Access;
use meridian_sql::error::state;
use meridian_sql::roles::{Login, Verifier};
use meridian_sql::{SqlError, SqlResult};
use meridian_types::Timestamp;
use parking_lot::Mutex;

/// Statements are refused immediately. The connection stays for so long, because many drivers show
/// an error only if it answers a statement.
const CLOSE_DELAY: Duration = Duration::from_millis(750);

/// The login of a user of the cluster.
pub(crate) struct UserLogin {
    access: Access,
    user: String,
    /// `None`: the client has shown a certificate.
    verifier: Mutex<Option<String>>,
    /// When a user with this name was last removed before the login.
    removed: Option<Timestamp>,
}

impl UserLogin {
    /// Fails if the login does not hold now.
    pub(crate) fn new(access: &Access, user: &str, verifier: Option<String>) -> SqlResult<Self> {
        let catalogue = access.catalogue().map_err(not_ready)?;
        if catalogue.account(user).is_none() {
            return Err(refusal(format!("role \"{user}\" does not exist")));
        }
        let login = Self {
            access: access.clone(),
            user: user.to_owned(),
            verifier: Mutex::new(verifier),
            removed: catalogue.last_removal(user),
        };
        login.check().map(|()| login)
    }
}

impl Login for UserLogin {
    fn check(&self) -> SqlResult<()> {
        let (catalogue, user) = (self.access.catalogue().map_err(not_ready)?, &self.user);
        let account = catalogue.account(user);
        let Some(account) = account.filter(|_| catalogue.last_removal(user) <= self.removed) else {
            return Err(refusal(format!("role \"{user}\" does not exist any more")));
        };
        let verifier = self.verifier.lock();
        if verifier.is_some() && verifier.as_deref() != account.verifier() {
            let what = format!("the password of user \"{user}\" was changed");
            return Err(refusal(what).hint("Connect again with the new one."));
        }
        Ok(())
    }

    fn renew(&self, new: Option<&Verifier>) {
        let mut verifier = self.verifier.lock();
        if verifier.is_some() {
            *verifier = new.map(|new| new.0.clone());
        }
    }

    fn revoked(self: Arc<Self>) -> BoxFuture<'static, SqlError> {
        Box::pin(async move {
            let mut changes = self.access.changes();
            loop {
                if self.check().is_err() {
                    tokio::time::sleep(CLOSE_DELAY).await;
                    // It may have been the session itself that has changed the password.
                    if let Err(error) = self.check() {
                        return error;
                    }
                }
                // The sender lives as long as `self.access`.
                let _ = changes.changed().await;
            }
        })
    }
}

fn refusal(what: String) -> SqlError {
    SqlError::new(state::INVALID_AUTHORIZATION_SPECIFICATION, what)
}

pub(crate) fn not_ready(error: impl std::fmt::Display) -> SqlError {
    SqlError::new(state::CANNOT_CONNECT_NOW, error.to_string())
}
