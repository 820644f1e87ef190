//! A client of PostgreSQL. It uses prepared statements, and pipelines those that do not depend on
//! each other.

use bytes::Bytes;
use tokio_postgres::types::ToSql;
use tokio_postgres::{Error, Statement};

use super::super::api::{Client, ComputeValues, Row, wrong_values};
use super::super::conflicts::{ConflictRetries, is_conflict};
use super::super::sql_session::{SqlSession, message_of};
use crate::load::Failure;

const BEGIN: &str = "BEGIN ISOLATION LEVEL REPEATABLE READ";
/// Rows that are loaded by one statement.
const BATCH: usize = 1_000;

/// A client with its own connection, which runs one statement at a time.
pub struct PostgresClient {
    session: SqlSession,
    get: Statement,
    put: Statement,
    set: Statement,
    scan: Statement,
    load: Statement,
}

/// The result of one attempt to run a transaction.
enum Attempt {
    Committed,
    Conflict,
    WrongValues(Failure),
}

impl PostgresClient {
    /// Prepares the statements.
    pub(super) async fn prepare(session: SqlSession) -> Result<Self, Error> {
        let prepare = |text| session.client.prepare(text);
        let put = "INSERT INTO kv (k, v) VALUES ($1, $2) ON CONFLICT (k) DO UPDATE SET v = EXCLUDED.v";
        let load = "INSERT INTO kv (k, v) SELECT * FROM unnest($1::bytea[], $2::bytea[]) ON CONFLICT (k) DO UPDATE SET v = EXCLUDED.v";
        let scan = "SELECT k, v FROM kv WHERE k >= $1 AND k < $2 ORDER BY k LIMIT $3";
        let (get, put, set, scan, load) = futures::try_join!(
            prepare("SELECT v FROM kv WHERE k = $1"),
            prepare(put),
            prepare("UPDATE kv SET v = $2 WHERE k = $1"),
            prepare(scan),
            prepare(load),
        )?;
        Ok(Self {
            session,
            get,
            put,
            set,
            scan,
            load,
        })
    }

    async fn read(&self, key: &Bytes) -> Result<Option<Bytes>, Error> {
        let row = self.session.client.query_opt(&self.get, &[&key.as_ref()]).await?;
        row.map(|row| Ok(Bytes::copy_from_slice(row.try_get(0)?)))
            .transpose()
    }

    /// Runs the transaction once.
    async fn attempt(&self, keys: &[Bytes], compute: &ComputeValues) -> Result<Attempt, Error> {
        let client = &self.session.client;
        let mut read = Vec::with_capacity(keys.len());
        let mut begun = Some(client.batch_execute(BEGIN));
        for key in keys {
            // Send the first read together with BEGIN: a statement is sent when its future is first
            // polled.
            let value = match begun.take() {
                Some(begin) => futures::try_join!(begin, self.read(key))?.1,
                None => self.read(key).await?,
            };
            read.push(value);
        }
        let Some(values) = compute(&read) else {
            client.batch_execute("ROLLBACK").await?;
            return Ok(Attempt::WrongValues(wrong_values(&read)));
        };
        // Write in the order of the keys, which avoids deadlocks.
        let mut writes: Vec<(&Bytes, Bytes)> = keys.iter().zip(values).collect();
        writes.sort();
        let set = async |key: &Bytes, value: &Bytes| {
            let values: [&(dyn ToSql + Sync); 2] = [&key.as_ref(), &value.as_ref()];
            client.execute(&self.set, &values).await
        };
        let sets = futures::future::join_all(writes.iter().map(|(key, value)| set(key, value)));
        // After a write that failed, COMMIT rolls back.
        let (sets, committed) = futures::join!(sets, client.batch_execute("COMMIT"));
        match sets.into_iter().find_map(Result::err).or(committed.err()) {
            None => Ok(Attempt::Committed),
            Some(error) if is_conflict(&error) => Ok(Attempt::Conflict),
            Some(error) => Err(error),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::Failed(message_of(&error))
    }
}

#[tonic::async_trait]
impl Client for PostgresClient {
    async fn get(&self, key: Bytes) -> Result<Option<Bytes>, Failure> {
        self.read(&key).await.map_err(Failure::from)
    }

    async fn put(&self, key: Bytes, value: Bytes) -> Result<(), Failure> {
        let values: [&(dyn ToSql + Sync); 2] = [&key.as_ref(), &value.as_ref()];
        self.session.client.execute(&self.put, &values).await?;
        Ok(())
    }

    async fn scan(&self, from: Bytes, to: Bytes, limit: u32) -> Result<Vec<Row>, Failure> {
        let limit = i64::from(limit);
        let values: [&(dyn ToSql + Sync); 3] = [&from.as_ref(), &to.as_ref(), &limit];
        let rows = self.session.client.query(&self.scan, &values).await?;
        let bytes = |row: &tokio_postgres::Row, column: usize| -> Result<Bytes, Error> {
            Ok(Bytes::copy_from_slice(row.try_get(column)?))
        };
        let pairs = rows.iter().map(|row| Ok((bytes(row, 0)?, bytes(row, 1)?)));
        pairs.collect::<Result<_, Error>>().map_err(Failure::from)
    }

    async fn update(&self, keys: &[Bytes], compute: &ComputeValues) -> Result<u64, Failure> {
        let mut retries = ConflictRetries::new();
        loop {
            let attempt = self.attempt(keys, compute).await;
            if attempt.is_err() {
                // The next transaction must not start inside this one.
                let _ = self.session.client.batch_execute("ROLLBACK").await;
            }
            match attempt? {
                Attempt::Committed => return Ok(retries.conflicts()),
                Attempt::WrongValues(failure) => return Err(failure),
                Attempt::Conflict => retries.delay().await?,
            }
        }
    }

    async fn load(&self, rows: Vec<Row>) -> Result<(), Failure> {
        for batch in rows.chunks(BATCH) {
            let keys: Vec<&[u8]> = batch.iter().map(|(key, _)| key.as_ref()).collect();
            let values: Vec<&[u8]> = batch.iter().map(|(_, value)| value.as_ref()).collect();
            self.session.client.execute(&self.load, &[&keys, &values]).await?;
        }
        Ok(())
    }
}
