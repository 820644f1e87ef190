//! Maps bearer tokens to the logins that they belong to.
//!
//! Tokens are random, and known to this process only. They are not cookies, because browsers send
//! those to every port of a host.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_access::LoggedIn;
use meridian_types::{Key, KeyRange, TABLES_PREFIX};
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::failure::{Failure, Kind};
use crate::sql::{Boxes, Pool};

/// The limits of logins: of all users, and of one. Beyond that, the longest idle one of the user
/// with the most is evicted.
const LOGINS: usize = 256;
const LOGINS_OF_A_USER: usize = 32;
/// A login ends after so long without a request.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30 * 60);
/// It ends after so long in any case: an open tab polls, so it is never idle.
const LIFETIME: Duration = Duration::from_secs(24 * 60 * 60);
/// How often a login looks for what has been idle for too long.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

/// A user in one browser tab.
pub(crate) struct Login {
    pub(crate) user: String,
    pub(crate) address: IpAddr,
    /// `None`: the cluster has no users.
    pub(crate) proof: Option<LoggedIn>,
    /// Ends its SQL sessions, too.
    pub(crate) ended: CancellationToken,
    pub(crate) pool: Pool,
    pub(crate) boxes: Boxes,
    last_used: Mutex<Instant>,
}

/// What a user may do in the console, apart from SQL.
pub(crate) struct Permissions {
    pub(crate) has_status: bool,
    pub(crate) is_admin: bool,
    /// Whether the user may read the keys of SQL, and so the catalogs of all databases.
    pub(crate) reads_catalogs: bool,
}

impl Login {
    /// What the user may do now. Fails if the login no longer holds.
    pub(crate) fn permissions(&self) -> Result<Permissions, Failure> {
        let Some(proof) = &self.proof else {
            return Ok(Permissions {
                has_status: true,
                is_admin: true,
                reads_catalogs: true,
            });
        };
        let account = proof.account()?;
        Ok(Permissions {
            has_status: account.has_status(),
            is_admin: account.is_admin(),
            reads_catalogs: account.may_read(&KeyRange::prefix(Key::from_static(TABLES_PREFIX))),
        })
    }

    /// Ends the login if it no longer holds, so that it stays ended whatever is changed back.
    fn check(&self) -> Result<(), Failure> {
        let checked = self.permissions().map(drop);
        if checked.as_ref().is_err_and(|failure| failure.kind == Kind::Login) {
            self.ended.cancel();
        }
        checked
    }

    fn touch(&self) {
        *self.last_used.lock() = Instant::now();
    }

    fn last_used(&self) -> Instant {
        *self.last_used.lock()
    }

    /// Closes idle sessions, until the login itself has ended.
    async fn reap_idle(&self) {
        let began = Instant::now();
        while self
            .ended
            .run_until_cancelled(sleep(IDLE_CHECK_INTERVAL))
            .await
            .is_some()
        {
            self.pool.close_idle();
            self.boxes.close_idle();
            if self.boxes.is_any_running() {
                self.touch();
            }
            if self.last_used().elapsed() >= IDLE_TIMEOUT || began.elapsed() >= LIFETIME {
                self.ended.cancel();
            }
        }
    }
}

/// By the hash of the token, so that the time of a lookup says nothing about the tokens.
type Table = BTreeMap<Vec<u8>, Arc<Login>>;

/// All logins.
pub(crate) struct Logins {
    table: Arc<Mutex<Table>>,
    shutdown: CancellationToken,
}

impl Logins {
    pub(crate) fn new(shutdown: CancellationToken) -> Self {
        Self {
            table: Arc::default(),
            shutdown,
        }
    }

    /// Returns the token of a new login.
    pub(crate) fn add(
        &self,
        user: &str,
        address: IpAddr,
        proof: Option<LoggedIn>,
    ) -> Result<String, Failure> {
        let token = random_name()?;
        let login = Arc::new(Login {
            user: user.to_owned(),
            address,
            proof,
            ended: self.shutdown.child_token(),
            pool: Pool::default(),
            boxes: Boxes::default(),
            last_used: Mutex::new(Instant::now()),
        });
        let key = hash(&token);
        {
            let mut table = self.table.lock();
            table.retain(|_, login| !login.ended.is_cancelled());
            if let Some(victim) = victim(&table, user) {
                victim.ended.cancel();
            }
            table.insert(key.clone(), login.clone());
        }
        let table = self.table.clone();
        tokio::spawn(async move {
            login.reap_idle().await;
            table.lock().remove(&key);
        });
        Ok(token)
    }

    /// The login of a token, if it still holds.
    pub(crate) fn find(&self, token: Option<&str>) -> Result<Arc<Login>, Failure> {
        let token =
            token.ok_or_else(|| Failure::new(Kind::Login, "the request has no bearer token: log in"))?;
        let login = self.table.lock().get(&hash(token)).cloned();
        let login = login.filter(|login| !login.ended.is_cancelled());
        let login = login.ok_or_else(|| Failure::new(Kind::Login, "the login has ended: log in again"))?;
        login.check()?;
        login.touch();
        Ok(login)
    }
}

/// The login that is evicted before `user` gets another one.
fn victim<'a>(table: &'a Table, user: &str) -> Option<&'a Login> {
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for login in table.values() {
        *counts.entry(login.user.as_str()).or_default() += 1;
    }
    let count = |name: &str| counts.get(name).copied().unwrap_or_default();
    let all = table.values().map(|login| &**login);
    if count(user) >= LOGINS_OF_A_USER {
        let own = all.filter(|login| login.user == user);
        own.min_by_key(|login| login.last_used())
    } else if table.len() >= LOGINS {
        all.min_by_key(|login| (Reverse(count(&login.user)), login.last_used()))
    } else {
        None
    }
}

fn hash(token: &str) -> Vec<u8> {
    digest(&SHA256, token.as_bytes()).as_ref().to_vec()
}

/// A name that nobody can guess.
pub(crate) fn random_name() -> Result<String, Failure> {
    let mut bytes = [0; 24];
    getrandom::fill(&mut bytes)
        .map_err(|error| Failure::new(Kind::Unavailable, format!("there are no random numbers: {error}")))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn add(logins: &Logins, user: &str) -> String {
        logins.add(user, IpAddr::from([127, 0, 0, 1]), None).unwrap()
    }

    fn holds(logins: &Logins, token: &str) -> bool {
        logins.find(Some(token)).is_ok()
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_ends_when_it_is_not_used() {
        let logins = Logins::new(CancellationToken::new());
        let (used, unused) = (add(&logins, "alice"), add(&logins, "alice"));
        for _ in 0..2 {
            sleep(IDLE_TIMEOUT * 2 / 3).await;
            assert!(holds(&logins, &used));
        }
        assert!(!holds(&logins, &unused) && !holds(&logins, ""));
        assert_eq!(logins.table.lock().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_login_that_is_used_ends_after_its_lifetime() {
        let logins = Logins::new(CancellationToken::new());
        let (token, began) = (add(&logins, "alice"), Instant::now());
        while began.elapsed() < LIFETIME {
            assert!(holds(&logins, &token));
            sleep(IDLE_TIMEOUT / 2).await;
        }
        sleep(IDLE_CHECK_INTERVAL).await;
        assert!(!holds(&logins, &token));
    }

    #[tokio::test(start_paused = true)]
    async fn many_logins_of_a_user_end_only_the_longest_idle_of_these() {
        let logins = Logins::new(CancellationToken::new());
        let (other, oldest) = (add(&logins, "bob"), add(&logins, "alice"));
        sleep(Duration::from_secs(1)).await;
        let newer = Vec::from_iter((0..LOGINS_OF_A_USER).map(|_| add(&logins, "alice")));
        assert!(!holds(&logins, &oldest) && holds(&logins, &other));
        assert!(newer.iter().all(|token| holds(&logins, token)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_table_takes_from_the_users_with_the_most() {
        let logins = Logins::new(CancellationToken::new());
        let single = add(&logins, "bob");
        sleep(Duration::from_secs(1)).await;
        let many = Vec::from_iter((0..2 * LOGINS).map(|number| add(&logins, &(number % 20).to_string())));
        assert!(holds(&logins, &single));
        assert_eq!(
            many.iter().filter(|token| holds(&logins, token)).count(),
            LOGINS - 1
        );
    }
}
