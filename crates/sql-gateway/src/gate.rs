//! Lets clients in and opens their sessions.

use std::net::IpAddr;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use meridian_access::Access;
use meridian_postgres::Gate;
use meridian_sql::engine::Engines;
use meridian_sql::error::state;
use meridian_sql::session::Session;
use meridian_sql::{SqlError, SqlResult};

/// Lets the users of the cluster in who log in; in a cluster without users, everyone.
pub(crate) struct ClusterGate {
    pub(crate) engines: Arc<Engines>,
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
        address: IpAddr,
        database: &str,
        settings: &[(String, String)],
    ) -> SqlResult<Box<dyn Session>> {
        if let Some(access) = self.users() {
            let catalogue = access.catalogue().map_err(not_ready)?;
            if catalogue.account(user).is_none() {
                let what = format!("role \"{user}\" does not exist");
                return Err(SqlError::new(state::INVALID_AUTHORIZATION_SPECIFICATION, what));
            }
        }
        let engine = self.engines.find(database, user).await?;
        let session = engine.connect(user, &address.to_string(), settings).await?;
        Ok(Box::new(session))
    }
}

fn not_ready(error: impl std::fmt::Display) -> SqlError {
    SqlError::new(state::CANNOT_CONNECT_NOW, error.to_string())
}

impl Gate for ClusterGate {
    fn verifier(&self, user: &str) -> Option<String> {
        let catalogue = self.users()?.catalogue().ok()?;
        catalogue.account(user)?.verifier().map(str::to_owned)
    }

    fn needs_login(&self) -> bool {
        self.users().is_some()
    }

    fn needs_tls(&self) -> bool {
        self.users().is_some()
    }

    fn check_login(&self, user: &str, address: IpAddr) -> SqlResult<()> {
        let access = self.users();
        access.map_or(Ok(()), |access| {
            access.check_login(user, address).map_err(not_ready)
        })
    }

    fn login_ended(&self, user: &str, address: IpAddr, is_right: bool) {
        if let Some(access) = self.users() {
            access.login_ended(user, address, "with a password, for SQL", is_right);
        }
    }

    fn certificate_accepted(&self, user: &str, address: IpAddr) {
        if let Some(access) = self.users() {
            access.login_ended(user, address, "with a certificate, for SQL", true);
        }
    }

    fn open(
        &self,
        user: &str,
        address: IpAddr,
        database: &str,
        settings: &[(String, String)],
    ) -> BoxFuture<'_, SqlResult<Box<dyn Session>>> {
        let (user, database, settings) = (user.to_owned(), database.to_owned(), settings.to_vec());
        async move { self.session(&user, address, &database, &settings).await }.boxed()
    }
}
