//! PostgreSQL clients that run a workload in SQL. Each has its own connection and prepared
//! statements, and waits for each answer before it sends the next statement, as pgbench does.

pub mod queries;
pub mod scripts;
pub mod tpcc;

use futures::FutureExt;
use futures::future::{BoxFuture, try_join_all};
use tokio_postgres::Statement;
use tokio_postgres::types::ToSql;

use super::{LoadOptions, Measured, run};
use crate::error::{Error, Result};
use crate::load::{Failure, Success, Worker};
use crate::system::conflicts::{ConflictRetries, is_conflict};
use crate::system::{Region, SqlSession, System};
use crate::workload::sql::{Call, SqlGenerator, SqlSize, SqlWorkload, create_tables};

/// Creates the tables and their rows.
///
/// # Errors
/// A statement fails.
pub async fn load_tables(system: &dyn System, size: SqlSize) -> Result<()> {
    let session = scripts::connect(system, "public").await?;
    for statement in create_tables(size) {
        session.query_first(&statement).await?;
    }
    system.maintain().await
}

/// Runs clients in all of these regions concurrently.
///
/// # Errors
/// Clients cannot connect, or prepare their statements.
pub async fn measure_sql(
    system: &dyn System,
    regions: &[Option<Region>],
    workload: SqlWorkload,
    size: SqlSize,
    load: LoadOptions,
) -> Result<Measured> {
    let mut by_region = Vec::new();
    for (region, first) in regions.iter().zip((0..).step_by(load.clients)) {
        let addresses = system.sql_addresses(*region)?;
        let addresses = addresses.iter().cycle().zip(first..).take(load.clients);
        let clients = addresses.map(async |(address, index)| {
            let session = SqlSession::connect(*address).await?;
            let generator = SqlGenerator::new(workload, size, load.seed, load.number, index);
            let client = SqlClient::prepare(session, workload, generator).await?;
            Ok::<_, Error>(Box::new(client) as Box<dyn Worker>)
        });
        by_region.push(try_join_all(clients).await?);
    }
    run(system, by_region, load).await
}

/// A client with its connection and the generator of its operations.
struct SqlClient {
    session: SqlSession,
    statements: Vec<Statement>,
    is_transaction: bool,
    generator: SqlGenerator,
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
        for text in workload.statements() {
            let prepared = session.client.prepare(text).await;
            statements.push(prepared.map_err(Error::system("sql", "cannot prepare a statement"))?);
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
            let values = call.parameters.iter().map(|value| value as &(dyn ToSql + Sync));
            let values: Vec<_> = values.collect();
            let rows = match statement.columns() {
                [] => self.session.client.execute(statement, &values).await?,
                _ => self.session.client.query(statement, &values).await?.len() as u64,
            };
            // All rows were written before.
            if rows == 0 && !values.is_empty() {
                return Err(Problem::missing_row());
            }
        }
        Ok(())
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
