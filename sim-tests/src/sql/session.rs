//! A client of the SQL nodes. It connects when it needs to, and now and then loses its patience.

use std::pin::pin;
use std::rc::Rc;
use std::time::Duration;

use meridian_sql::error::state;
use meridian_sql::{Datum, SqlError, SqlResult};
use rand::RngExt;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};

use super::Process;
use super::connection::{Connection, Request};
use crate::cluster::Shared;
use crate::workload::{Control, Phase};

/// A row of a result. Its values are NULL, `bigint` or text.
pub(super) type Row = Vec<Datum>;

/// The share of statements that their client interrupts.
const INTERRUPTED: f64 = 0.01;

/// The pause after no node has accepted a connection.
const BACKOFF: Duration = Duration::from_millis(100);

/// The maximum think time within a transaction.
const THINK: Duration = Duration::from_millis(40);

/// Rules out a replay of the transaction, which would hide what its commit decides.
pub(super) const NO_REPLAY: &str = "SAVEPOINT s; ROLLBACK TO s";

/// The default isolation level of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Level {
    /// One snapshot for each transaction.
    Snapshot,
    /// `meridian.read_committed = on`
    ReadCommitted,
}

/// A client with its session.
pub(super) struct Session {
    /// The name of the client.
    pub(super) name: String,
    pub(super) level: Level,
    /// The present transaction uses NOWAIT or `lock_timeout`.
    pub(super) may_give_up: bool,
    /// Whether it may leave during a statement, which can then take effect after later ones.
    pub(super) may_hang_up: bool,
    /// The user of its next connection.
    pub(super) user: String,
    /// The database of its next connection.
    pub(super) database: String,
    /// The index of the SQL node that it tries first, modulo their number.
    pub(super) node: usize,
    was_autocommit: bool,
    connection: Option<Connection>,
    /// How many connections it has had.
    connections: u64,
    shared: Rc<Shared>,
    control: Rc<Control>,
    rng: StdRng,
}

impl Session {
    pub(super) fn new(name: &str, process: &Process, level: Level) -> Self {
        Self {
            name: name.to_owned(),
            level,
            may_give_up: false,
            may_hang_up: !process.shared.plan.is_quiet,
            user: "meridian".to_owned(),
            database: "meridian".to_owned(),
            node: process.number - 1,
            was_autocommit: false,
            connection: None,
            connections: 0,
            shared: process.shared.clone(),
            control: process.control.clone(),
            rng: process.rng(&format!("{name} session")),
        }
    }

    /// Runs the statements of a text in one transaction, unless they say otherwise. Returns the
    /// rows of the last one.
    pub(super) async fn run(&mut self, text: &str) -> SqlResult<Vec<Row>> {
        if text.contains(';') || self.rng.random() {
            return self.load(text, "").await;
        }
        self.request(text, Request::Unnamed).await
    }

    /// The same with data for COPY.
    pub(super) async fn load(&mut self, text: &str, data: &str) -> SqlResult<Vec<Row>> {
        self.request(text, Request::Simple { data }).await
    }

    /// Runs a statement that is prepared once, and stays so while the schema changes.
    pub(super) async fn repeat(&mut self, text: &'static str, values: Vec<Datum>) -> SqlResult<Vec<Row>> {
        self.request(text, Request::Prepared(&values)).await
    }

    /// Runs a statement, sometimes in a transaction block that stays open for a while.
    pub(super) async fn write(&mut self, statement: &str) -> SqlResult<()> {
        if self.rng.random_bool(0.6) {
            return self.run(statement).await.map(drop);
        }
        self.write_slowly(statement).await
    }

    /// Runs statements in such a block.
    pub(super) async fn write_slowly(&mut self, text: &str) -> SqlResult<()> {
        self.run(&format!("BEGIN; {text}")).await?;
        self.think().await;
        self.commit().await
    }

    /// Commits the transaction block, often without the chance of a replay.
    pub(super) async fn commit(&mut self) -> SqlResult<()> {
        if self.rng.random_bool(0.5) {
            self.run(NO_REPLAY).await?;
        }
        self.run("COMMIT").await.map(drop)
    }

    /// The payloads that have arrived. Fails if the connection has ended.
    pub(super) fn notifications(&mut self) -> SqlResult<Vec<String>> {
        let mut connection = self.connection.take().ok_or_else(not_connected)?;
        let payloads = connection.notifications()?;
        self.connection = Some(connection);
        Ok(payloads)
    }

    /// Tells its present connection from earlier ones.
    pub(super) fn connection_number(&self) -> Option<u64> {
        self.connection.as_ref().map(|_| self.connections)
    }

    /// Closes the connection without a word, as the death of a client does.
    pub(super) fn hang_up(&mut self) {
        self.connection = None;
    }

    /// Whether the last statement was a transaction of its own.
    pub(super) fn was_autocommit(&self) -> bool {
        self.was_autocommit
    }

    fn is_idle(&self) -> bool {
        self.connection.as_ref().is_none_or(Connection::is_idle)
    }

    /// Leaves other sessions time to meet the locks of this one.
    pub(super) async fn think(&mut self) {
        sleep(self.rng.random_range(Duration::ZERO..=THINK)).await;
    }

    /// Ends a transaction that has failed in the middle.
    pub(super) async fn leave(&mut self) {
        self.may_give_up = false;
        if !self.is_idle() {
            // It has no effect, whatever the answer is.
            let _ = self.run("ROLLBACK").await;
        }
    }

    /// Tries one node after the other, as libpq does with several hosts.
    async fn connect(&mut self) -> SqlResult<Connection> {
        // The tables are too small for the optimizer to choose pushdown.
        let mut settings = vec![
            ("meridian.pushdown", "always"),
            ("user", &self.user),
            ("database", &self.database),
        ];
        if self.level == Level::ReadCommitted {
            settings.push(("meridian.read_committed", "on"));
        }
        let mut refusal = not_connected();
        for port in self.shared.postgres.beginning_with(self.node, &self.shared.plan) {
            match Connection::open(port, &settings).await {
                Ok(connection) => {
                    self.connections += 1;
                    return Ok(connection);
                }
                Err(error) => refusal = error,
            }
            if ![state::CONNECTION_FAILURE, state::CANNOT_CONNECT_NOW].contains(&refusal.code) {
                break;
            }
        }
        sleep(BACKOFF).await;
        Err(refusal)
    }

    async fn request(&mut self, text: &str, request: Request<'_>) -> SqlResult<Vec<Row>> {
        let result = self.connect_and_request(text, request).await;
        match &result {
            Ok(rows) => tracing::debug!(client = self.name, text, ?rows, "SQL"),
            Err(error) => tracing::debug!(client = self.name, text, %error, ?error.detail, "SQL"),
        }
        result
    }

    async fn connect_and_request(&mut self, text: &str, request: Request<'_>) -> SqlResult<Vec<Row>> {
        self.was_autocommit = self.is_idle() && !text.contains(';');
        let may_commit = (self.is_idle() && !text.starts_with("BEGIN")) || text.ends_with("COMMIT");
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        match self.exchange(&mut connection, text, request).await {
            Ok(answer) => {
                self.connection = Some(connection);
                answer
            }
            Err(end) if may_commit && end.code == state::CONNECTION_FAILURE => Err(SqlError::new(
                state::TRANSACTION_RESOLUTION_UNKNOWN,
                end.into_fields().message,
            )),
            Err(end) => Err(end),
        }
    }

    /// [`Connection::exchange`], which the client may cancel or leave.
    async fn exchange(
        &mut self,
        connection: &mut Connection,
        text: &str,
        request: Request<'_>,
    ) -> SqlResult<SqlResult<Vec<Row>>> {
        // Clients expect that a rollback ends the transaction, and in a quiet run that they finish
        // the jobs that they have taken.
        let finishes_job = text == "COMMIT" || matches!(request, Request::Prepared(_));
        let must_finish = text == "ROLLBACK" || (self.shared.plan.is_quiet && finishes_job);
        if must_finish || !self.rng.random_bool(INTERRUPTED) {
            return connection.exchange(text, request).await;
        }
        let cancel = connection.cancel();
        let mut answer = pin!(connection.exchange(text, request));
        let patience = Duration::from_millis(self.rng.random_range(0..50));
        if let Ok(answer) = timeout(patience, &mut answer).await {
            return answer;
        }
        if self.may_hang_up && self.control.phase.get() == Phase::Chaos && self.rng.random_bool(0.3) {
            return Err(not_connected());
        }
        cancel.await;
        answer.await
    }
}

fn not_connected() -> SqlError {
    SqlError::new(state::CONNECTION_FAILURE, "the client has no connection")
}

/// The integer in a column of the first row; 0 if there is none.
pub(super) fn integer(rows: &[Row], column: usize) -> i64 {
    let value = rows.first().and_then(|row| row.get(column));
    value.and_then(Datum::as_int).unwrap_or_default()
}
