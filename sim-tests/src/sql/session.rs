//! A session with the engine, used as the server of PostgreSQL's protocol uses it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use meridian_sql::engine::{Engine, EngineSession};
use meridian_sql::error::state;
use meridian_sql::session::{Execution, Prepared, Session as _, Statement, StatementKind, TransactionStatus};
use meridian_sql::{Datum, SqlError, SqlResult};
use rand::Rng;
use rand::rngs::StdRng;

/// A row of a result.
pub(super) type Row = Vec<Datum>;

/// The share of statements that their client cancels.
const CANCELLED: f64 = 0.01;

/// The maximum think time within a transaction.
const THINK: Duration = Duration::from_millis(40);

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
    was_autocommit: bool,
    session: EngineSession,
    prepared: BTreeMap<&'static str, Arc<Prepared>>,
    rng: StdRng,
}

impl Session {
    pub(super) fn new(name: &str, engine: &Arc<Engine>, level: Level, rng: StdRng) -> SqlResult<Self> {
        // The tables are too small for the optimizer to choose pushdown.
        let mut settings = vec![("meridian.pushdown".to_owned(), "always".to_owned())];
        if level == Level::ReadCommitted {
            settings.push(("meridian.read_committed".to_owned(), "on".to_owned()));
        }
        Ok(Self {
            name: name.to_owned(),
            level,
            may_give_up: false,
            was_autocommit: false,
            session: engine.session("meridian", &settings)?,
            prepared: BTreeMap::new(),
            rng,
        })
    }

    /// Runs the statements of a text in one transaction, unless they say otherwise. Returns the
    /// rows of the last one.
    pub(super) async fn run(&mut self, text: &str) -> SqlResult<Vec<Row>> {
        self.load(text, "").await
    }

    /// The same with data for COPY.
    pub(super) async fn load(&mut self, text: &str, data: &str) -> SqlResult<Vec<Row>> {
        let result = self.statements(text, data).await;
        self.sync(text, result).await
    }

    /// Runs a statement that is prepared once, and stays so while the schema changes.
    pub(super) async fn repeat(&mut self, text: &'static str, values: Vec<Datum>) -> SqlResult<Vec<Row>> {
        self.was_autocommit = self.is_idle();
        let result = self.prepared(text, values).await;
        self.sync(text, result).await
    }

    async fn prepared(&mut self, text: &'static str, values: Vec<Datum>) -> SqlResult<Vec<Row>> {
        let prepared = match self.prepared.get(text) {
            Some(known) => known.clone(),
            None => {
                let statement = self.session.parse(text)?.into_iter().next();
                let statement = statement.ok_or_else(|| SqlError::internal("an empty statement"))?;
                let prepared = self.session.prepare(&statement, &[]).await?;
                self.prepared.insert(text, prepared.clone());
                prepared
            }
        };
        self.session.expect_sync();
        self.execute(prepared, values, "").await
    }

    /// The payloads that have arrived. Fails if some are lost.
    pub(super) fn notifications(&self) -> SqlResult<Vec<String>> {
        let inbox = &self.session.context().objects.inbox;
        if let Poll::Ready(Err(error)) = inbox.poll_arrival(Waker::noop()) {
            return Err(error);
        }
        Ok(inbox
            .take()
            .iter()
            .map(|arrived| arrived.payload.clone())
            .collect())
    }

    /// Whether the last statement was a transaction of its own.
    pub(super) fn was_autocommit(&self) -> bool {
        self.was_autocommit
    }

    fn is_idle(&self) -> bool {
        self.session.status() == TransactionStatus::Idle
    }

    /// Leaves other sessions time to meet the locks of this one.
    pub(super) async fn think(&mut self) {
        tokio::time::sleep(self.rng.random_range(Duration::ZERO..=THINK)).await;
    }

    /// Ends a transaction that has failed in the middle.
    pub(super) async fn leave(&mut self) {
        self.may_give_up = false;
        if !self.is_idle() {
            // It has no effect, whatever the answer is.
            let _ = self.run("ROLLBACK").await;
        }
    }

    async fn sync(&mut self, text: &str, result: SqlResult<Vec<Row>>) -> SqlResult<Vec<Row>> {
        let synced = self.session.sync().await;
        let result = result.and_then(|rows| synced.map(|()| rows));
        match &result {
            Ok(rows) => tracing::debug!(client = self.name, text, ?rows, "SQL"),
            Err(error) => tracing::debug!(client = self.name, text, %error, ?error.detail, "SQL"),
        }
        result
    }

    async fn statements(&mut self, text: &str, data: &str) -> SqlResult<Vec<Row>> {
        let mut rows = Vec::new();
        let statements = self.session.parse(text)?;
        let is_alone = self.is_idle() && statements.len() == 1;
        for statement in statements {
            // A commit is never interrupted, because its outcome would be unknown; nor is a
            // rollback, after which clients expect that the transaction has ended.
            let patience = match self.rng.random_bool(CANCELLED) && !ends_transaction(&statement) {
                true => Duration::from_millis(self.rng.random_range(0..50)),
                false => Duration::MAX,
            };
            // The engine commits such a statement as a part of it.
            self.was_autocommit = is_alone && patience == Duration::MAX;
            let running = async {
                let prepared = self.session.prepare(&statement, &[]).await?;
                if self.was_autocommit {
                    self.session.expect_sync();
                }
                self.execute(prepared, Vec::new(), data).await
            };
            rows = match tokio::time::timeout(patience, running).await {
                Ok(result) => result?,
                Err(_) => {
                    self.session.abort();
                    return Err(SqlError::new(state::QUERY_CANCELED, "canceled"));
                }
            };
        }
        Ok(rows)
    }

    async fn execute(
        &mut self,
        prepared: Arc<Prepared>,
        values: Vec<Datum>,
        data: &str,
    ) -> SqlResult<Vec<Row>> {
        match self.session.execute(prepared, values).await? {
            Execution::Done(_) => Ok(Vec::new()),
            Execution::Rows(portal) => {
                let mut rows = Vec::new();
                loop {
                    let batch = self.session.fetch(portal, 0).await?;
                    rows.extend(batch.rows);
                    if batch.done.is_some() {
                        self.session.close(portal);
                        return Ok(rows);
                    }
                }
            }
            Execution::CopyIn(_) => {
                self.session
                    .copy_in(Bytes::copy_from_slice(data.as_bytes()))
                    .await?;
                self.session.copy_end(None).await?;
                Ok(Vec::new())
            }
            Execution::CopyOut(..) => Err(SqlError::internal("no workload uses COPY … TO")),
        }
    }
}

fn ends_transaction(statement: &Statement) -> bool {
    matches!(
        statement.kind,
        StatementKind::Commit | StatementKind::Rollback | StatementKind::RollbackToSavepoint
    )
}

/// The integer in a column of the first row; 0 if there is none.
pub(super) fn integer(rows: &[Row], column: usize) -> i64 {
    let value = rows.first().and_then(|row| row.get(column));
    value.and_then(Datum::as_int).unwrap_or_default()
}
