//! Users, roles and their permissions, logins and the audit log.
//!
//! | module | purpose |
//! |---|---|
//! | [`catalogue`] | users, roles, and what each may do: pure decisions |
//! | [`requirement`] | what each RPC requires of its caller |
//! | `protect` | finds out who calls, and refuses calls without the required permission |
//! | `rights` | checks the keys of a caller's operations, at the query processor |
//! | `password`, `token`, `throttle`, `logged_in` | logins |
//! | `follow`, `store` | keep each node's copy of the catalogue current, and change it |
//! | `service` | the RPCs for logins and changes |
//! | [`audit`] | the audit log |
//!
//! ```text
//! client ──certificate or token──> router: who is it? ──name or token──> query processor: may it touch these keys?
//! ```
//!
//! A router says whose certificate it has seen, and passes tokens on unread. The query processor
//! decides. Nodes trust each other, because each can read the storage anyway.
#![forbid(unsafe_code)]

pub mod audit;
pub mod catalogue;
mod follow;
mod logged_in;
pub mod password;
mod protect;
pub mod requirement;
mod rights;
mod service;
mod store;
mod throttle;
mod token;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use meridian_clock::SharedClock;
use meridian_rpc::KvError;
use meridian_rpc::error::{KvResult, check_limit};
use meridian_rpc::v1::LoginResponse;
use meridian_tls::Peer;
use meridian_types::{NodeName, Timestamp, millis};
use parking_lot::RwLock;
use tokio::sync::{Semaphore, watch};

pub use audit::Audit;
pub use catalogue::{ADMINISTRATOR, Catalogue};
pub use follow::follow;
pub use logged_in::LoggedIn;
pub use protect::{as_open_client, protect};
pub use rights::Rights;
pub use service::AccessService;

use catalogue::Account;
use follow::Reads;
use throttle::Throttle;
use token::Token;

/// How long a token is valid. Clients get a new one before that.
const TOKEN_LIFETIME: Duration = Duration::from_secs(15 * 60);
/// How many passwords are checked concurrently. Each takes a millisecond or two of processor time.
const PASSWORD_CHECKS: usize = 2;
/// How many logins may wait for that. Further ones are refused.
const MAX_WAITING_LOGINS: usize = 512;
const MAX_PASSWORD_BYTES: usize = 1_024;

/// Who may do what at this node. Cheap to clone.
#[derive(Clone)]
pub struct Access(Arc<Inner>);

struct Inner {
    node: NodeName,
    is_required: bool,
    clock: SharedClock,
    /// `None` until the catalogue was read for the first time.
    catalogue: RwLock<Option<Arc<Catalogue>>>,
    /// Wakes those who wait for another catalogue.
    changes: watch::Sender<()>,
    reads: Reads,
    throttle: Throttle,
    password_checks: Arc<Semaphore>,
    waiting_logins: Semaphore,
    audit: Audit,
}

impl Access {
    /// The access control of a node. Without `is_required`, callers who do not log in may do
    /// everything, as in a cluster without users.
    pub fn new(node: NodeName, is_required: bool, clock: SharedClock, audit: Audit) -> Self {
        Self(Arc::new(Inner {
            node,
            is_required,
            clock,
            catalogue: RwLock::default(),
            changes: watch::Sender::default(),
            reads: Reads::default(),
            throttle: Throttle::default(),
            password_checks: Arc::new(Semaphore::new(PASSWORD_CHECKS)),
            waiting_logins: Semaphore::new(MAX_WAITING_LOGINS),
            audit,
        }))
    }

    /// Whether callers must log in.
    pub fn is_required(&self) -> bool {
        self.0.is_required
    }

    /// The audit log.
    pub fn audit(&self) -> &Audit {
        &self.0.audit
    }

    /// Uses this catalogue if it is newer than the current one.
    pub fn learn(&self, catalogue: Catalogue) {
        let mut current = self.0.catalogue.write();
        if current
            .as_ref()
            .is_none_or(|current| current.version() < catalogue.version())
        {
            tracing::info!(
                version = catalogue.version(),
                users = catalogue.users().count(),
                "users and roles"
            );
            *current = Some(Arc::new(catalogue));
            self.0.changes.send_replace(());
        }
    }

    /// Is notified of each later catalogue.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.0.changes.subscribe()
    }

    /// Waits until [`Self::catalogue`] has every change that was acknowledged before this call.
    pub async fn refresh(&self) -> KvResult<()> {
        self.0.reads.next().await
    }

    pub(crate) fn now(&self) -> Timestamp {
        self.0.clock.now().latest
    }

    /// The current users and roles.
    pub fn catalogue(&self) -> KvResult<Arc<Catalogue>> {
        let current = self.0.catalogue.read();
        current.clone().ok_or_else(|| {
            KvError::unavailable(format!(
                "node {} has not read the users of the cluster yet; it needs a query processor and a readable range",
                self.0.node
            ))
        })
    }

    /// The verifier of the password with which a user can log in now.
    pub fn verifier(&self, user: &str) -> Option<String> {
        let catalogue = self.catalogue().ok()?;
        catalogue
            .account(user)?
            .verifier_at(self.now())
            .map(str::to_owned)
    }

    /// Refuses a login during the backoff after wrong passwords. For programs that do not delay
    /// their answers; they call [`Self::login_ended`] after the password was checked.
    pub fn check_login(&self, user: &str, address: IpAddr) -> KvResult<()> {
        self.catalogue()?;
        let backoff = self.0.throttle.delay(user, Some(address), true, self.now());
        if backoff.is_zero() {
            return Ok(());
        }
        let what = "too many wrong passwords for this user from this address";
        Err(KvError::overloaded(what, backoff))
    }

    /// Like [`Self::record_login`], for a login whose answer is not held back.
    pub fn login_ended(&self, user: &str, address: IpAddr, how: &str, is_right: bool) {
        self.record_login(user, address, how, is_right);
    }

    /// Remembers wrong passwords, and writes the login into the audit log. `how`: `with a
    /// password`, for example. Returns for how long to hold back the answer to a password.
    pub fn record_login(&self, user: &str, address: IpAddr, how: &str, is_right: bool) -> Duration {
        let shown: String = user.chars().take(64).collect();
        let (event, what) = if is_right {
            ("login", format!("{shown} {how}"))
        } else {
            ("login refused", format!("{shown}: wrong user or password"))
        };
        self.record(event, &shown, &address.to_string(), &what);
        self.0.throttle.delay(user, Some(address), is_right, self.now())
    }

    /// Writes a line into the audit log. `what` must contain no passwords or values.
    pub fn record(&self, event: &'static str, user: &str, address: &str, what: &str) {
        self.0.audit.record(None, event, user, address, what);
    }

    /// Like [`Self::record`], for a statement of a session in this database.
    pub fn record_in(&self, database: &str, event: &'static str, user: &str, address: &str, what: &str) {
        self.0.audit.record(Some(database), event, user, address, what);
    }

    /// The account of a user who showed a certificate, or logged in with the password of this
    /// version.
    pub(crate) fn account(&self, user: &str, password_version: Option<u64>) -> KvResult<Arc<Account>> {
        self.catalogue()?.current_account(user, password_version).cloned()
    }

    /// Checks a password, and returns a token.
    pub(crate) async fn login(
        &self,
        user: &str,
        password: String,
        address: Option<IpAddr>,
    ) -> KvResult<LoginResponse> {
        let (catalogue, account) = self.check_password(user, password, address).await?;
        let token = Token {
            user: user.to_owned(),
            password_version: account.password_version,
            expires: self.now().saturating_add(TOKEN_LIFETIME),
        };
        Ok(LoginResponse {
            token: token.sign(catalogue.token_key()),
            valid_ms: millis(TOKEN_LIFETIME),
        })
    }

    /// Checks a password. Returns the account that it belongs to, and the catalogue of that.
    async fn check_password(
        &self,
        user: &str,
        password: String,
        address: Option<IpAddr>,
    ) -> KvResult<(Arc<Catalogue>, Arc<Account>)> {
        check_limit(
            "length of the user's name in bytes",
            user.len(),
            catalogue::MAX_NAME_BYTES,
        )?;
        check_limit(
            "length of the password in bytes",
            password.len(),
            MAX_PASSWORD_BYTES,
        )?;
        let Ok(waiting) = self.0.waiting_logins.try_acquire() else {
            let what = format!("{MAX_WAITING_LOGINS} logins are in progress, the limit of this node");
            return Err(KvError::overloaded(what, Duration::from_millis(500)));
        };
        self.check_flood(user, address)?;
        // The semaphore is never closed.
        let permit = self.0.password_checks.clone().acquire_owned().await.ok();
        // Others may have tried wrong passwords in the meantime.
        self.check_flood(user, address)?;
        let catalogue = self.catalogue()?;
        let account = catalogue.account(user).cloned();
        let verifier = account
            .as_ref()
            .and_then(|account| account.verifier_at(self.now()))
            .unwrap_or_default()
            .to_owned();
        let checked = tokio::task::spawn_blocking(move || {
            // Held until the check has ended, even if the caller does not wait for it.
            let _permit = permit;
            // An unknown user takes as long as a wrong password, which prevents user enumeration.
            password::is_right(&password, &verifier)
        });
        let is_right = checked.await.unwrap_or(false);
        // The delays of one user must not take the places of others.
        drop(waiting);
        let delay = self.0.throttle.delay(user, address, is_right, self.now());
        if !delay.is_zero() {
            tokio::time::sleep(delay).await;
        }
        let Some(account) = account.filter(|_| is_right) else {
            return Err(KvError::unauthenticated(format!(
                "wrong user or password for {user}"
            )));
        };
        Ok((catalogue, account))
    }

    fn check_flood(&self, user: &str, address: Option<IpAddr>) -> KvResult<()> {
        let what = "too many wrong passwords for this user from this address";
        let flood = self.0.throttle.flood(user, address, self.now());
        flood.map_or(Ok(()), |wait| Err(KvError::overloaded(what, wait)))
    }

    /// Whether tokens can be signed with a key that nobody has seen who did not need to log in.
    pub(crate) fn has_private_key(&self) -> KvResult<bool> {
        Ok(!self.0.is_required || self.catalogue()?.has_private_key())
    }

    /// Whether the caller may read metrics over HTTP: a node, or a user with the permission STATUS
    /// who shows a certificate or sends a password (`Authorization: Basic`).
    pub async fn may_scrape(
        &self,
        peer: Option<&Peer>,
        authorization: Option<&str>,
        address: IpAddr,
    ) -> KvResult<()> {
        let basic = authorization.and_then(|text| text.strip_prefix("Basic "));
        let (user, password_version) = match (peer, basic) {
            (Some(Peer::Node), _) => return Ok(()),
            (None, _) if !self.is_required() => return Ok(()),
            (None, _) => {
                return Err(KvError::unauthenticated(
                    "metrics are served only over TLS: use https",
                ));
            }
            (Some(_), Some(basic)) => {
                let wrong = || KvError::unauthenticated("the header Authorization is malformed");
                let text = STANDARD
                    .decode(basic.trim())
                    .ok()
                    .and_then(|text| String::from_utf8(text).ok());
                let text = text.ok_or_else(wrong)?;
                let (user, password) = text.split_once(':').ok_or_else(wrong)?;
                let login = self.login(user, password.to_owned(), Some(address)).await?;
                (user.to_owned(), Some(self.token(&login.token)?.password_version))
            }
            (Some(Peer::User(name)), None) => (name.to_string(), None),
            (Some(Peer::Anonymous), None) if !self.is_required() => return Ok(()),
            (Some(Peer::Anonymous), None) => {
                return Err(KvError::unauthenticated(
                    "show a user's certificate, or send a password",
                ));
            }
        };
        if self.account(&user, password_version)?.has_status() {
            return Ok(());
        }
        Err(KvError::denied(format!("{user} needs status")))
    }

    /// The user and password version of a token.
    pub(crate) fn token(&self, text: &str) -> KvResult<Token> {
        let catalogue = self.catalogue()?;
        let now = self.0.clock.now().latest;
        Token::verify(text, catalogue.token_key(), now)
            .ok_or_else(|| KvError::unauthenticated("the token is not valid any more: log in again"))
    }
}
