//! The operations that have budgets.

use bytes::Bytes;
use meridian::embedded::Cluster;
use meridian_client::Client;
use serde::{Deserialize, Serialize};
use tokio_postgres::{NoTls, Statement};

use crate::Outcome;

/// The number of keys, and of the rows at which statements begin.
pub const KEYS: usize = 64;
/// The length of a value.
const VALUE_BYTES: usize = 100;
/// The rows that a range read returns.
const RANGE_ROWS: u64 = 20;
const TABLES: &str = "CREATE TABLE account (id int PRIMARY KEY, balance int, note text);
    CREATE TABLE history (id int PRIMARY KEY, amount int, note text);
    INSERT INTO account SELECT n, 0, repeat('x', 100) FROM generate_series(0, 99) n;
    ANALYZE account";

/// Each operation is a transaction. The statements of SQL are prepared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    Put,
    Get,
    /// Reads two keys, and writes both.
    Txn,
    PointRead,
    RangeRead,
    Update,
    Insert,
}

impl Operation {
    pub const ALL: [Self; 7] = [
        Self::Put,
        Self::Get,
        Self::Txn,
        Self::PointRead,
        Self::RangeRead,
        Self::Update,
        Self::Insert,
    ];
}

/// A key-value client and a SQL client, with their data.
pub struct Clients {
    store: Client,
    keys: Vec<Bytes>,
    value: Bytes,
    sql: tokio_postgres::Client,
    point_read: Statement,
    range_read: Statement,
    update: Statement,
    insert: Statement,
    inserted: usize,
}

impl Clients {
    /// Connects, and creates the keys and tables.
    pub async fn prepare(cluster: &Cluster) -> Outcome<Self> {
        let store = cluster.client()?;
        let keys: Vec<Bytes> = (0..KEYS)
            .map(|index| format!("user{index:016x}").into())
            .collect();
        let value = Bytes::from(vec![b'x'; VALUE_BYTES]);
        for key in &keys {
            store.put(key.clone(), value.clone()).await?;
        }
        let (_, address) = cluster
            .postgres_addresses()
            .pop()
            .ok_or("the cluster serves no SQL")?;
        let config = format!("host=127.0.0.1 port={} user=me dbname=meridian", address.port());
        let (sql, connection) = tokio_postgres::connect(&config, NoTls).await?;
        tokio::spawn(connection);
        sql.batch_execute(TABLES).await?;
        let range_read = format!("SELECT * FROM account WHERE id >= $1 AND id < $1 + {RANGE_ROWS}");
        Ok(Self {
            store,
            keys,
            value,
            point_read: sql.prepare("SELECT * FROM account WHERE id = $1").await?,
            range_read: sql.prepare(&range_read).await?,
            update: sql
                .prepare("UPDATE account SET balance = balance + 1 WHERE id = $1")
                .await?,
            insert: sql
                .prepare("INSERT INTO history VALUES ($1, 1, 'deposit')")
                .await?,
            sql,
            inserted: 0,
        })
    }

    /// Runs an operation so often, one after another.
    pub async fn repeat(&mut self, operation: Operation, count: usize) -> Outcome<()> {
        for number in 0..count {
            self.run(operation, number % KEYS).await?;
        }
        Ok(())
    }

    async fn run(&mut self, operation: Operation, index: usize) -> Outcome<()> {
        let key = &self.keys[index];
        let value = &self.value;
        match operation {
            Operation::Put => {
                self.store.put(key.clone(), value.clone()).await?;
            }
            Operation::Get => {
                let read = self.store.get(key.clone()).await?;
                read.ok_or("a key is missing that was written")?;
            }
            Operation::Txn => {
                let other = &self.keys[(index + 1) % KEYS];
                let changed = self.store.transact(|txn| async move {
                    txn.get(key.clone()).await?;
                    txn.get(other.clone()).await?;
                    txn.put(key.clone(), value.clone()).await?;
                    txn.put(other.clone(), value.clone()).await
                });
                changed.await?;
            }
            Operation::PointRead => self.execute(&self.point_read, index, 1).await?,
            Operation::RangeRead => self.execute(&self.range_read, index, RANGE_ROWS).await?,
            Operation::Update => self.execute(&self.update, index, 1).await?,
            Operation::Insert => {
                self.inserted += 1;
                self.execute(&self.insert, self.inserted, 1).await?;
            }
        }
        Ok(())
    }

    async fn execute(&self, statement: &Statement, id: usize, expected_rows: u64) -> Outcome<()> {
        let rows = self.sql.execute(statement, &[&i32::try_from(id)?]).await?;
        if rows != expected_rows {
            return Err(format!("a statement had {rows} rows instead of {expected_rows}").into());
        }
        Ok(())
    }
}
