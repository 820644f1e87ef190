//! The operations that have budgets.

use bytes::Bytes;
use meridian::embedded::Cluster;
use meridian_client::Client;
use serde::{Deserialize, Serialize};
use tokio_postgres::{NoTls, SimpleQueryMessage, Statement};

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
    ANALYZE account;
    CREATE TABLE transfer (id int PRIMARY KEY, payer int, payee int);
    INSERT INTO transfer SELECT n, n, 99 - n FROM generate_series(0, 99) n;
    ANALYZE transfer;
    CREATE TABLE fee (id int PRIMARY KEY, amount int);
    CREATE TABLE audit (id int PRIMARY KEY, action text);
    CREATE FUNCTION audit_fee() RETURNS trigger LANGUAGE plpgsql AS
        'BEGIN INSERT INTO audit VALUES (NEW.id, TG_OP); RETURN NULL; END';
    CREATE TRIGGER audited AFTER INSERT ON fee FOR EACH ROW EXECUTE FUNCTION audit_fee();
    CREATE FUNCTION charge(batch int) RETURNS int LANGUAGE plpgsql AS '
        DECLARE total int := 0;
        BEGIN
            FOR i IN 1..100 LOOP
                total := total + i;
                IF i % 25 = 0 THEN INSERT INTO fee VALUES (batch * 100 + i, total); END IF;
            END LOOP;
            RETURN total;
        END'";
const UPDATE: &str = "UPDATE account SET balance = balance + 1 WHERE id = $1";
const INSERT: &str = "INSERT INTO history VALUES ($1, 1, 'deposit')";
const JOIN: &str = "SELECT a.note, b.note FROM transfer t
    JOIN account a ON a.id = t.payer JOIN account b ON b.id = t.payee WHERE t.id = $1";

/// Each operation is a transaction. The statements of SQL are prepared, except in `TextRead`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    Put,
    Get,
    /// Reads two keys, and writes both.
    Txn,
    PointRead,
    /// The point read in the simple protocol, with its key in the text.
    TextRead,
    RangeRead,
    /// Joins three rows by their keys.
    Join,
    Update,
    Insert,
    /// The update and the insert in a block under READ COMMITTED.
    ReadCommitted,
    /// A PL/pgSQL loop of 100 iterations. Four of them insert a row, which a row trigger audits.
    Routine,
}

impl Operation {
    pub const ALL: [Self; 11] = [
        Self::Put,
        Self::Get,
        Self::Txn,
        Self::PointRead,
        Self::TextRead,
        Self::RangeRead,
        Self::Join,
        Self::Update,
        Self::Insert,
        Self::ReadCommitted,
        Self::Routine,
    ];

    pub fn writes(self) -> bool {
        matches!(
            self,
            Self::Put | Self::Txn | Self::Update | Self::Insert | Self::ReadCommitted | Self::Routine
        )
    }

    /// Whether it costs as much as several of the others.
    pub fn is_long(self) -> bool {
        matches!(self, Self::ReadCommitted | Self::Routine)
    }
}

/// A key-value client and two SQL clients, with their data.
pub struct Clients {
    store: Client,
    keys: Vec<Bytes>,
    value: Bytes,
    sql: tokio_postgres::Client,
    point_read: Statement,
    range_read: Statement,
    update: Statement,
    insert: Statement,
    join: Statement,
    routine: Statement,
    read_committed: tokio_postgres::Client,
    /// The update and the insert of the client `read_committed`.
    block: [Statement; 2],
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
        let sql = connect(&config).await?;
        sql.batch_execute(TABLES).await?;
        let read_committed = connect(&config).await?;
        read_committed
            .batch_execute("SET meridian.read_committed = on")
            .await?;
        let range_read = format!("SELECT * FROM account WHERE id >= $1 AND id < $1 + {RANGE_ROWS}");
        Ok(Self {
            store,
            keys,
            value,
            point_read: sql.prepare("SELECT * FROM account WHERE id = $1").await?,
            range_read: sql.prepare(&range_read).await?,
            update: sql.prepare(UPDATE).await?,
            insert: sql.prepare(INSERT).await?,
            join: sql.prepare(JOIN).await?,
            routine: sql.prepare("SELECT charge($1)").await?,
            block: [
                read_committed.prepare(UPDATE).await?,
                read_committed.prepare(INSERT).await?,
            ],
            read_committed,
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
            Operation::PointRead => execute(&self.sql, &self.point_read, index, 1).await?,
            Operation::TextRead => {
                let text = format!("SELECT * FROM account WHERE id = {index}");
                let answer = self.sql.simple_query(&text).await?;
                if !matches!(answer.last(), Some(SimpleQueryMessage::CommandComplete(1))) {
                    return Err("a row is missing that was written".into());
                }
            }
            Operation::RangeRead => execute(&self.sql, &self.range_read, index, RANGE_ROWS).await?,
            Operation::Join => execute(&self.sql, &self.join, index, 1).await?,
            Operation::Update => execute(&self.sql, &self.update, index, 1).await?,
            Operation::Insert => {
                self.inserted += 1;
                execute(&self.sql, &self.insert, self.inserted, 1).await?;
            }
            Operation::ReadCommitted => {
                self.inserted += 1;
                let (sql, [update, insert]) = (&self.read_committed, &self.block);
                sql.batch_execute("BEGIN").await?;
                execute(sql, update, index, 1).await?;
                execute(sql, insert, self.inserted, 1).await?;
                sql.batch_execute("COMMIT").await?;
            }
            Operation::Routine => {
                self.inserted += 1;
                execute(&self.sql, &self.routine, self.inserted, 1).await?;
            }
        }
        Ok(())
    }
}

async fn connect(config: &str) -> Outcome<tokio_postgres::Client> {
    let (sql, connection) = tokio_postgres::connect(config, NoTls).await?;
    tokio::spawn(connection);
    Ok(sql)
}

async fn execute(
    sql: &tokio_postgres::Client,
    statement: &Statement,
    id: usize,
    expected_rows: u64,
) -> Outcome<()> {
    let rows = sql.execute(statement, &[&i32::try_from(id)?]).await?;
    if rows != expected_rows {
        return Err(format!("a statement had {rows} rows instead of {expected_rows}").into());
    }
    Ok(())
}
