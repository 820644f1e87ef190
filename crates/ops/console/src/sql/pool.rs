//! The sessions with which the panels of a login read their views.

use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::answer::{Answer, Column, Note, Row, Transaction};
use super::connection::{Connection, Request};
use super::{FIRST_DATABASE, Servers, silent};
use crate::failure::Failure;
use crate::logins::Login;

/// How many statements run concurrently, and how many sessions are kept.
const SESSIONS: usize = 3;
const ROWS: usize = 5_000;
/// For a statement, with the wait for its turn.
const TIMEOUT: Duration = Duration::from_secs(10);
/// An open session counts against connection limits, and keeps its database from being dropped.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// The pages read the values, and no function of a user may shadow a built-in one.
const SETTINGS: &[(&str, &str)] = &[
    // The statistics leave out what sessions with this name read from system views.
    ("application_name", "meridian console"),
    ("search_path", "pg_catalog"),
    ("TimeZone", "UTC"),
    ("DateStyle", "ISO, MDY"),
    ("IntervalStyle", "postgres"),
];

/// A statement of a panel.
#[derive(Deserialize)]
pub(crate) struct Query {
    sql: String,
    params: Option<Vec<Option<String>>>,
    database: Option<String>,
}

/// Its result.
#[derive(Serialize)]
pub(crate) struct Rows {
    columns: Vec<Column>,
    rows: Vec<Row>,
    is_cut: bool,
    /// For example that a node has not answered.
    warnings: Vec<Note>,
}

struct Idle {
    region: String,
    database: String,
    connection: Connection,
    since: Instant,
}

/// The sessions of a login's panels.
pub(crate) struct Pool {
    turns: Semaphore,
    /// The longest idle one first.
    idle: Mutex<Vec<Idle>>,
}

impl Default for Pool {
    fn default() -> Self {
        Self {
            turns: Semaphore::new(SESSIONS),
            idle: Mutex::default(),
        }
    }
}

impl Pool {
    pub(crate) async fn query(
        &self,
        servers: &Servers,
        login: &Login,
        query: Query,
    ) -> Result<Rows, Failure> {
        let request = Request::extended(&query.sql, query.params.as_deref().unwrap_or_default())?;
        let database = query.database.as_deref().unwrap_or(FIRST_DATABASE);
        let answer = timeout(TIMEOUT, self.run(servers, login, database, &request)).await;
        let mut answer = answer.map_err(|_| silent())??;
        if let Some(error) = answer.error {
            return Err(error.into());
        }
        let result = answer.results.pop().unwrap_or_default();
        Ok(Rows {
            columns: result.columns.unwrap_or_default(),
            rows: result.rows,
            is_cut: result.is_cut,
            warnings: answer.notices,
        })
    }

    async fn run(
        &self,
        servers: &Servers,
        login: &Login,
        database: &str,
        request: &Request,
    ) -> Result<Answer, Failure> {
        // The semaphore is never closed.
        let _turn = self.turns.acquire().await;
        let server = servers.choose(None)?;
        // An idle session may have been terminated.
        while let Some(mut connection) = self.take(&server.region, database) {
            if let Ok(answer) = connection.run(request, ROWS, &login.ended).await {
                self.keep(&server.region, database, connection, &answer);
                return Ok(answer);
            }
        }
        let mut connection = servers.connect(&server, login, database, SETTINGS).await?;
        let answer = connection.run(request, ROWS, &login.ended).await?;
        self.keep(&server.region, database, connection, &answer);
        Ok(answer)
    }

    /// The one that was used last, so that the others can end.
    fn take(&self, region: &str, database: &str) -> Option<Connection> {
        let mut idle = self.idle.lock();
        let fits = |idle: &Idle| idle.region == region && idle.database == database;
        let index = idle.iter().rposition(fits)?;
        Some(idle.remove(index).connection)
    }

    fn keep(&self, region: &str, database: &str, connection: Connection, last: &Answer) {
        if last.is_ended || last.transaction != Transaction::Idle || !connection.is_utf8 {
            return;
        }
        let mut idle = self.idle.lock();
        if idle.len() >= SESSIONS {
            idle.remove(0);
        }
        idle.push(Idle {
            region: region.to_owned(),
            database: database.to_owned(),
            connection,
            since: Instant::now(),
        });
    }

    pub(crate) fn close_idle(&self) {
        self.idle
            .lock()
            .retain(|idle| idle.since.elapsed() < IDLE_TIMEOUT);
    }
}
