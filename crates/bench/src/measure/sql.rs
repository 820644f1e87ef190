//! PostgreSQL clients that run a workload in SQL. Each has its own connection and prepared
//! statements, and waits for each answer before it sends the next statement, as pgbench does.

pub mod queries;
pub mod scripts;
pub mod tpcc;

use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use tokio::time::MissedTickBehavior;
use tokio_postgres::types::ToSql;
use tokio_postgres::{SimpleQueryMessage, Statement};

use super::{LoadOptions, Measured, run};
use crate::error::{Error, Result};
use crate::load::{Failure, Success, Worker};
use crate::system::conflicts::{ConflictRetries, is_conflict};
use crate::system::{Region, SqlSession, System};
use crate::workload::sql::{Call, Isolation, SqlGenerator, SqlSize, SqlWorkload, create_tables};

/// The writer beside readers has a fixed rate, so that a faster one does not disturb them more.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// Creates the tables of these workloads, their rows and their statistics.
///
/// # Errors
/// A statement fails.
pub async fn load_tables(system: &dyn System, workloads: &[SqlWorkload], size: SqlSize) -> Result<()> {
    let session = scripts::connect(system, "public").await?;
    for statement in create_tables(workloads, size) {
        session.query_first(&statement).await?;
    }
    session.query_first("ANALYZE").await?;
    system.maintain().await
}

/// Runs clients in all of these regions concurrently.
///
/// # Errors
/// Clients cannot connect, or prepare their statements. The writer beside readers fails.
pub async fn measure_sql(
    system: &dyn System,
    regions: &[Option<Region>],
    workload: SqlWorkload,
    size: SqlSize,
    load: LoadOptions,
) -> Result<Measured> {
    let has_writer = workload == SqlWorkload::ReadBesideWriter;
    let mut by_region = Vec::new();
    for (region, first) in regions.iter().zip((0..).step_by(load.clients)) {
        let mut addresses = system.sql_addresses(*region)?;
        if has_writer && addresses.len() > 1 {
            addresses.remove(0);
        }
        let addresses = addresses.iter().cycle().zip(first..).take(load.clients);
        let clients = addresses.map(async |(address, index)| {
            let session = connect_with(*address, workload.isolation()).await?;
            let generator = SqlGenerator::new(workload, size, load.seed, load.number, index);
            let client = SqlClient::prepare(session, workload, generator).await?;
            Ok::<_, Error>(Box::new(client) as Box<dyn Worker>)
        });
        by_region.push(try_join_all(clients).await?);
    }
    if !has_writer {
        return run(system, by_region, load).await;
    }
    let session = scripts::connect(system, "public").await?;
    let generator = SqlGenerator::new(SqlWorkload::PointUpdate, size, load.seed, load.number, u64::MAX);
    let writer = SqlClient::prepare(session, SqlWorkload::PointUpdate, generator).await?;
    tokio::select! {
        measured = run(system, by_region, load) => measured,
        failure = keep_writing(writer) => Err(Error::Failed(format!("sql: the writer failed: {failure}"))),
    }
}

async fn keep_writing(mut writer: SqlClient) -> Failure {
    let mut ticks = tokio::time::interval(WRITE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        ticks.tick().await;
        if let Err(failure) = writer.run_one().await {
            return failure;
        }
    }
}

pub(crate) async fn connect_with(address: SocketAddr, isolation: Isolation) -> Result<SqlSession> {
    let session = SqlSession::connect(address).await?;
    if isolation == Isolation::ReadCommitted {
        // PostgreSQL accepts any setting whose name has a dot.
        session.query_first("SET meridian.read_committed = on").await?;
    }
    Ok(session)
}

/// A client with its connection and the generator of its operations.
struct SqlClient {
    session: SqlSession,
    statements: Vec<Form>,
    is_transaction: bool,
    generator: SqlGenerator,
}

/// How a statement is sent.
enum Form {
    Prepared(Statement),
    /// In the simple protocol, with the values in place of its parameters.
    Text(&'static str),
}

/// Why an operation did not succeed.
enum Problem {
    /// It can be retried.
    Conflict,
    Failure(Failure),
}

impl Problem {
    fn missing_row() -> Self {
        let what = "a row that was written before is missing";
        Self::Failure(Failure::Failed(what.to_owned()))
    }
}

impl From<tokio_postgres::Error> for Problem {
    fn from(error: tokio_postgres::Error) -> Self {
        if is_conflict(&error) {
            return Self::Conflict;
        }
        Self::Failure(error.into())
    }
}

impl SqlClient {
    async fn prepare(session: SqlSession, workload: SqlWorkload, generator: SqlGenerator) -> Result<Self> {
        let mut statements = Vec::new();
        for &text in workload.statements() {
            statements.push(if workload == SqlWorkload::PointReadText {
                Form::Text(text)
            } else {
                let prepared = session.client.prepare(text).await;
                Form::Prepared(prepared.map_err(Error::system("sql", "cannot prepare a statement"))?)
            });
        }
        Ok(Self {
            session,
            statements,
            is_transaction: workload.is_transaction(),
            generator,
        })
    }

    /// Runs the statements once.
    async fn attempt(&self, calls: &[Call]) -> Result<(), Problem> {
        for call in calls {
            let Some(statement) = self.statements.get(call.statement) else {
                continue;
            };
            // All rows were written before.
            if self.send(statement, call).await? == 0 && !call.parameters.is_empty() {
                return Err(Problem::missing_row());
            }
        }
        Ok(())
    }

    /// Returns how many rows the statement has returned or changed.
    async fn send(&self, statement: &Form, call: &Call) -> Result<u64, Problem> {
        let client = &self.session.client;
        Ok(match statement {
            Form::Prepared(statement) => {
                let values = call.parameters.iter().map(|value| value as &(dyn ToSql + Sync));
                let values: Vec<_> = values.collect();
                match statement.columns() {
                    [] => client.execute(statement, &values).await?,
                    _ => client.query(statement, &values).await?.len() as u64,
                }
            }
            Form::Text(text) => match client.simple_query(&call.fill_in(text)).await?.pop() {
                Some(SimpleQueryMessage::CommandComplete(rows)) => rows,
                _ => 0,
            },
        })
    }
}

/// Makes attempts until one has no conflict.
async fn until_committed<F: Future<Output = Result<(), Problem>>>(
    session: &SqlSession,
    is_transaction: bool,
    attempt: impl Fn() -> F,
) -> Result<Success, Failure> {
    let mut retries = ConflictRetries::new();
    loop {
        let outcome = attempt().await;
        if outcome.is_err() && is_transaction {
            // The next transaction must not start inside this one.
            let _ = session.client.batch_execute("ROLLBACK").await;
        }
        match outcome {
            Ok(()) => {
                return Ok(Success {
                    aborts: retries.conflicts(),
                    is_transaction,
                });
            }
            Err(Problem::Conflict) => retries.delay().await?,
            Err(Problem::Failure(failure)) => return Err(failure),
        }
    }
}

impl Worker for SqlClient {
    fn run_one(&mut self) -> BoxFuture<'_, Result<Success, Failure>> {
        let calls = self.generator.draw();
        let this = &*self;
        async move { until_committed(&this.session, this.is_transaction, || this.attempt(&calls)).await }
            .boxed()
    }
}
