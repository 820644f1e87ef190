//! The sessions of the SQL box. Each keeps its transaction and its settings from run to run.
//!
//! A session that has ended is never replaced silently: statements that were meant for its
//! transaction would be committed one by one.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::pin::pin;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::answer::{Answer, Note, Row, Transaction};
use super::connection::{Connection, Request};
use super::{FIRST_DATABASE, Servers};
use crate::failure::{Failure, Kind};
use crate::logins::{Login, random_name};

/// The session limit of a login.
const SESSIONS: usize = 4;
const ROWS: usize = 1_000;
/// Frees the locks of a transaction whose tab is gone.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10 * 60);
/// How long the results wait for the hops.
const HOPS_TIMEOUT: Duration = Duration::from_secs(1);
const SETTINGS: &[(&str, &str)] = &[
    ("application_name", "meridian console sql"),
    ("meridian.trace_commits", "on"),
];
/// The comment keeps it out of the statistics.
const HOPS: &str = "/* meridian console */ \
    SELECT depth, step, node, region, start_ms, duration_ms, is_parallel, detail \
    FROM pg_meridian.last_commit ORDER BY \"position\"";

/// Where a session is to be opened.
#[derive(Deserialize)]
pub(crate) struct Wish {
    database: Option<String>,
    region: Option<String>,
}

/// A new session.
#[derive(Serialize)]
pub(crate) struct Opened {
    session: String,
    pid: i32,
    database: String,
    region: String,
}

/// Statements for a session.
#[derive(Deserialize)]
pub(crate) struct Script {
    session: String,
    sql: String,
}

/// What has become of them.
#[derive(Serialize)]
pub(crate) struct Outcome {
    #[serde(flatten)]
    answer: Answer,
    elapsed_ms: f64,
    /// Empty unless they have committed a change.
    hops: Vec<Hop>,
}

/// A row of `meridian.last_commit`.
#[derive(Serialize)]
struct Hop {
    depth: u32,
    step: String,
    node: Option<String>,
    region: Option<String>,
    start_ms: f64,
    duration_ms: f64,
    is_parallel: bool,
    detail: Option<String>,
}

impl Hop {
    fn parse(row: &[Option<String>]) -> Option<Self> {
        let [
            depth,
            step,
            node,
            region,
            start_ms,
            duration_ms,
            is_parallel,
            detail,
        ] = row
        else {
            return None;
        };
        Some(Self {
            depth: depth.as_deref()?.parse().ok()?,
            step: step.clone()?,
            node: node.clone(),
            region: region.clone(),
            start_ms: start_ms.as_deref()?.parse().ok()?,
            duration_ms: duration_ms.as_deref()?.parse().ok()?,
            is_parallel: is_parallel.as_deref() == Some("t"),
            detail: detail.clone(),
        })
    }
}

struct Session {
    connection: Connection,
    /// `meridian.last_commit` after the last run, by which a newer commit is recognised. `None`:
    /// it could not be read.
    last_commit: Option<Vec<Row>>,
}

enum State {
    /// Since this time.
    Idle(Session, Instant),
    /// The request has the session, and this cancels its statement.
    Running(CancellationToken),
}

/// The sessions of a login's SQL boxes, by their names.
#[derive(Default)]
pub(crate) struct Boxes(Mutex<BTreeMap<String, State>>);

impl Boxes {
    pub(crate) async fn open(&self, servers: &Servers, login: &Login, wish: Wish) -> Result<Opened, Failure> {
        let database = wish.database.unwrap_or_else(|| FIRST_DATABASE.to_owned());
        let server = servers.choose(wish.region.as_deref())?;
        let connection = servers.connect(&server, login, &database, SETTINGS).await?;
        let pid = connection.process;
        let session = self.add(Session {
            connection,
            last_commit: Some(Vec::new()),
        })?;
        Ok(Opened {
            session,
            pid,
            database,
            region: server.region,
        })
    }

    /// Returns the session's name. The longest idle one may be evicted for it.
    fn add(&self, session: Session) -> Result<String, Failure> {
        let name = random_name()?;
        let mut all = self.0.lock();
        if all.len() >= SESSIONS {
            let idle = all.iter().filter_map(|(name, state)| match state {
                State::Idle(_, since) => Some((*since, name.clone())),
                State::Running(_) => None,
            });
            let Some((_, oldest)) = idle.min() else {
                let what = format!("this login runs statements in {SESSIONS} sessions, the limit");
                return Err(Failure::new(Kind::Busy, what).hint("Cancel one of them."));
            };
            all.remove(&oldest);
        }
        all.insert(name.clone(), State::Idle(session, Instant::now()));
        Ok(name)
    }

    pub(crate) async fn run(&self, login: &Login, script: Script) -> Result<Outcome, Failure> {
        let request = Request::simple(&script.sql)?;
        let cancelled = login.ended.child_token();
        let mut session = self.lend(&script.session, &cancelled)?;
        // A running session is forgotten when its request is dropped.
        let lent = DropGuard::new(script.session.as_str(), |name| self.close(name));
        let began = Instant::now();
        let mut answer = session.connection.run(&request, ROWS, &cancelled).await?;
        let elapsed_ms = began.elapsed().as_secs_f64() * 1e3;
        let mut hops = Vec::new();
        if !answer.is_ended {
            session.restore_encoding(&mut answer).await;
            hops = session.new_hops(&answer).await;
            // The session may have been closed meanwhile.
            if let Some(state) = self.0.lock().get_mut(DropGuard::dismiss(lent)) {
                *state = State::Idle(session, Instant::now());
            }
        }
        Ok(Outcome {
            answer,
            elapsed_ms,
            hops,
        })
    }

    fn lend(&self, name: &str, cancelled: &CancellationToken) -> Result<Session, Failure> {
        let mut all = self.0.lock();
        let (state, lent) = match all.remove(name) {
            Some(State::Idle(session, _)) => (State::Running(cancelled.clone()), Ok(session)),
            Some(running) => {
                let busy = Failure::new(Kind::Busy, "the session is still running a statement");
                (running, Err(busy.hint("Wait for it, or cancel it.")))
            }
            None => {
                return Err(Failure::new(
                    Kind::Ended,
                    "the session was closed, or idle for too long",
                ));
            }
        };
        all.insert(name.to_owned(), state);
        lent
    }

    /// Cancels the running statement, if there is one.
    pub(crate) fn cancel(&self, name: &str) {
        if let Some(State::Running(cancelled)) = self.0.lock().get(name) {
            cancelled.cancel();
        }
    }

    pub(crate) fn close(&self, name: &str) {
        if let Some(State::Running(cancelled)) = self.0.lock().remove(name) {
            cancelled.cancel();
        }
    }

    pub(crate) fn close_idle(&self) {
        let is_due =
            |state: &State| matches!(state, State::Idle(_, since) if since.elapsed() >= IDLE_TIMEOUT);
        self.0.lock().retain(|_, state| !is_due(state));
    }

    pub(crate) fn is_any_running(&self) -> bool {
        self.0
            .lock()
            .values()
            .any(|state| matches!(state, State::Running(_)))
    }
}

impl Session {
    /// Runs statements of the console itself. `None` if they fail or take long.
    async fn ask(&mut self, text: &str) -> Option<Vec<Row>> {
        let request = Request::simple(text).ok()?;
        let late = CancellationToken::new();
        let mut running = pin!(self.connection.run(&request, ROWS, &late));
        let answer = match timeout(HOPS_TIMEOUT, running.as_mut()).await {
            Ok(answer) => answer,
            Err(_) => {
                late.cancel();
                running.await
            }
        };
        let answer = answer.inspect_err(|failure| tracing::debug!(?failure, "a query of the console failed"));
        let mut answer = answer.ok().filter(|answer| answer.error.is_none())?;
        answer.results.pop().map(|result| result.rows)
    }

    /// In another encoding, the next statements would store wrong characters.
    async fn restore_encoding(&mut self, answer: &mut Answer) {
        if !self.connection.is_utf8 && self.ask("SET client_encoding = 'UTF8'").await.is_some() {
            let message = "client_encoding was set back to UTF8, which the console uses";
            answer.notices.push(Note::new("WARNING", message));
        }
    }

    /// The hops of the last commit, if it belongs to the run with this answer.
    async fn new_hops(&mut self, answer: &Answer) -> Vec<Hop> {
        // A query would fix the snapshot of the user's transaction.
        if answer.transaction != Transaction::Idle {
            if answer
                .results
                .iter()
                .any(|result| result.tag.as_deref() == Some("COMMIT"))
            {
                self.last_commit = None;
            }
            return Vec::new();
        }
        let now = self.ask(HOPS).await;
        let before = std::mem::replace(&mut self.last_commit, now);
        match (&before, &self.last_commit) {
            (Some(before), Some(now)) if before != now => {
                now.iter().filter_map(|row| Hop::parse(row)).collect()
            }
            _ => Vec::new(),
        }
    }
}
