//! Runs statements as the user of a login, through the gate that PostgreSQL clients pass.
//!
//! | module | purpose |
//! |---|---|
//! | `pool` | the sessions with which the panels read their views |
//! | `boxes` | the sessions of the SQL box, which keep their state from run to run |
//! | `connection` | the client's side of PostgreSQL's protocol |
//! | `answer` | what is kept of the server's messages |

mod answer;
mod boxes;
mod connection;
mod pool;

use std::sync::Arc;
use std::time::Duration;

use meridian_sql_types::session::Refusal;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

pub(crate) use self::answer::Note;
pub(crate) use self::boxes::Boxes;
use self::connection::Connection;
pub(crate) use self::pool::Pool;
use crate::failure::{Failure, Kind};
use crate::logins::Login;
use crate::{Cluster, SqlServer};

/// The database that every cluster has.
const FIRST_DATABASE: &str = "meridian";
/// Users and databases have no longer names.
const NAME_BYTES: usize = 128;
const OPEN_TIMEOUT: Duration = Duration::from_secs(10);

/// The SQL servers of the process.
pub(crate) struct Servers {
    cluster: Arc<dyn Cluster>,
    tasks: TaskTracker,
}

impl Servers {
    pub(crate) fn new(cluster: Arc<dyn Cluster>, tasks: TaskTracker) -> Self {
        Self { cluster, tasks }
    }

    /// The regions of those that can be used.
    pub(crate) fn regions(&self) -> Vec<String> {
        let servers = self.cluster.sql_servers().into_iter();
        servers.map(|server| server.region).collect()
    }

    /// The server of this region, or else the preferred one.
    fn choose(&self, region: Option<&str>) -> Result<SqlServer, Failure> {
        let mut servers = self.cluster.sql_servers().into_iter();
        let found = servers.find(|server| region.is_none_or(|region| region == server.region));
        found.ok_or_else(|| {
            let place = region.map(|region| format!(" in region {region}"));
            let what = format!("no SQL server is running{}", place.unwrap_or_default());
            Failure::new(Kind::Unavailable, what)
        })
    }

    /// Opens a session, which ends with the login at the latest.
    async fn connect(
        &self,
        server: &SqlServer,
        login: &Login,
        database: &str,
        settings: &[(&str, &str)],
    ) -> Result<Connection, Failure> {
        check_name("database", database)?;
        let mut all = vec![("client_encoding".to_owned(), "UTF8".to_owned())];
        for &(name, value) in settings {
            all.push((name.to_owned(), value.to_owned()));
        }
        match timeout(OPEN_TIMEOUT, self.open(server, login, database, &all)).await {
            Ok(opened) => opened,
            Err(_) => Err(silent()),
        }
    }

    async fn open(
        &self,
        server: &SqlServer,
        login: &Login,
        database: &str,
        settings: &[(String, String)],
    ) -> Result<Connection, Failure> {
        let verifier = match &login.proof {
            Some(proof) => proof.verifier()?,
            None => None,
        };
        let (user, address) = (login.user.as_str(), login.address);
        let gate = server.entrance.gate().await;
        let opening = gate.open(user, verifier, address, database, settings);
        let session = opening
            .await
            .inspect_err(|error| gate.refused(Refusal::of(error)))?;
        let client = meridian_postgres::local::connect(session, &gate.scheduler(), &login.ended, &self.tasks)
            .map_err(|error| Failure::new(Kind::Unavailable, error.to_string()))?;
        Connection::open(client).await
    }
}

fn silent() -> Failure {
    Failure::new(Kind::Unavailable, "the cluster has not answered in time")
}

/// Refuses a name that PostgreSQL's protocol could not carry.
pub(crate) fn check_name(what: &str, name: &str) -> Result<(), Failure> {
    if name.len() <= NAME_BYTES && !name.contains('\0') {
        return Ok(());
    }
    let what = format!("the name of a {what} has at most {NAME_BYTES} bytes, none of them zero");
    Err(Failure::new(Kind::Request, what))
}
