//! Admits clients and opens their sessions.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_access::Access;
use meridian_postgres::Gate;
use meridian_postgres::scheduler::Scheduler;
use meridian_sql::SqlResult;
use meridian_sql::engine::Engines;
use meridian_sql::session::{Refusal, Session};

use crate::login::{UserLogin, not_ready};

/// Lets the users of the cluster in who log in; in a cluster without users, everyone.
pub(crate) struct ClusterGate {
    pub(crate) engines: Arc<Engines>,
    pub(crate) scheduler: Arc<Scheduler>,
    /// `None`: there are no users.
    pub(crate) access: Option<Access>,
}

impl ClusterGate {
    /// The access control, if everyone has to log in.
    fn users(&self) -> Option<&Access> {
        self.access.as_ref().filter(|access| access.is_required())
    }

    async fn session(
        &self,
        user: &str,
        verifier: Option<String>,
        address: IpAddr,
        database: &str,
        settings: &[(String, String)],
    ) -> SqlResult<Box<dyn Session>> {
        let mut login = None;
        if let Some(access) = self.users() {
            let refused = |error: &meridian_sql::SqlError| {
                access.record("login refused", user, &address.to_string(), &error.message);
            };
            login = Some(UserLogin::new(access, user, verifier).inspect_err(refused)?);
            // The record of the database may still name an earlier user with this name.
            self.engines.admit(user).await?;
        }
        let engine = self.engines.find(database, user).await?;
        let mut session = engine.connect(user, &address.to_string(), settings).await?;
        session.requested(database);
        if let Some(login) = login {
            session.set_login(Arc::new(login))?;
        }
        Ok(Box::new(session))
    }
}

impl Gate for ClusterGate {
    fn verifier(&self, user: &str) -> Option<String> {
        self.users()?.verifier(user)
    }

    fn needs_login(&self) -> bool {
        self.users().is_some()
    }

    fn needs_tls(&self) -> bool {
        self.users().is_some()
    }

    fn check_login(&self, _: &str, _: IpAddr) -> SqlResult<()> {
        let access = self.users();
        access.map_or(Ok(()), |access| access.catalogue().map(drop).map_err(not_ready))
    }

    fn login_ended(&self, user: &str, address: IpAddr, is_right: bool) -> Duration {
        if !is_right {
            self.engines.monitor().count_failed_login();
        }
        self.users().map_or(Duration::ZERO, |access| {
            access.record_login(user, address, "with a password, for SQL", is_right)
        })
    }

    fn certificate_accepted(&self, user: &str, address: IpAddr) {
        if let Some(access) = self.users() {
            access.login_ended(user, address, "with a certificate, for SQL", true);
        }
    }

    fn scheduler(&self) -> Arc<Scheduler> {
        self.scheduler.clone()
    }

    fn refused(&self, why: Refusal) {
        self.engines.monitor().count_refusal(why);
    }

    fn open(
        &self,
        user: &str,
        verifier: Option<String>,
        address: IpAddr,
        database: &str,
        settings: &[(String, String)],
    ) -> BoxFuture<'_, SqlResult<Box<dyn Session>>> {
        let (user, database, settings) = (user.to_owned(), database.to_owned(), settings.to_vec());
        async move { self.session(&user, verifier, address, &database, &settings).await }.boxed()
    }
}
