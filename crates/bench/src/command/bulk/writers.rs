//! Writers of single rows beside a statement that changes many other rows of their table.
//!
//! The large statement has the odd ids, and the writers have even ones between them.

use std::net::SocketAddr;
use std::time::Duration;

use futures::future::try_join_all;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use crate::error::{Error, Result};
use crate::measure::sql::connect_with;
use crate::system::conflicts::{ConflictRetries, is_conflict};
use crate::system::{SqlSession, message_of};
use crate::workload::sql::Isolation;

const WRITERS: i32 = 4;
/// The rows of all writers together. No two share one.
const WRITTEN_ROWS: i32 = 100;
/// Each writer has a fixed rate, so that a stall counts for every write that was due meanwhile.
const INTERVAL: Duration = Duration::from_millis(25);

/// What the writers have noticed of one statement.
#[derive(Debug)]
pub struct Beside {
    /// How long the large statement took.
    pub statement: Duration,
    /// Of the time from when a write was due until its commit.
    pub p99: Duration,
    /// The longest such time.
    pub longest: Duration,
    /// How often a write was retried.
    pub conflicts: u64,
}

/// A table with three indexes, and the sessions that write it.
pub struct SharedTable {
    rows: i32,
    large: SqlSession,
    writers: Vec<SqlSession>,
}

impl SharedTable {
    /// Creates the table for statements that change `rows` rows, which are at least 100.
    ///
    /// # Errors
    /// A statement fails.
    pub async fn create(address: SocketAddr, isolation: Isolation, rows: i32) -> Result<Self> {
        let large = connect_with(address, isolation).await?;
        let step = id_step(rows);
        let fill = format!(
            "INSERT INTO events SELECT i * {step}, i, 0, '' FROM generate_series(1, {WRITTEN_ROWS}) i"
        );
        for statement in [
            "DROP TABLE IF EXISTS events",
            "CREATE TABLE events (id int PRIMARY KEY, kind int, amount int, note text)",
            "CREATE INDEX ON events (kind)",
            "CREATE INDEX ON events (amount)",
            fill.as_str(),
        ] {
            large.query_first(statement).await?;
        }
        let writers = try_join_all((0..WRITERS).map(|_| connect_with(address, isolation))).await?;
        Ok(Self { rows, large, writers })
    }

    /// The large statements with their names, in the order in which they must run.
    pub fn statements(&self) -> [(&'static str, String); 3] {
        let rows = self.rows;
        let values = "2 * i - 1, i % 1000, i, md5(i::text)";
        let insert = format!("INSERT INTO events SELECT {values} FROM generate_series(1, {rows}) i");
        let update = "UPDATE events SET amount = amount + 1 WHERE id % 2 = 1".to_owned();
        let delete = "DELETE FROM events WHERE id % 2 = 1".to_owned();
        [("insert", insert), ("update", update), ("delete", delete)]
    }

    /// Runs a large statement. The writers go on for `rest`, beside the work that it has left.
    ///
    /// # Errors
    /// The statement or a writer fails.
    pub async fn measure(&self, statement: &str, rest: Duration) -> Result<Beside> {
        let done = CancellationToken::new();
        let large = async {
            let began = Instant::now();
            let changed = self.large.client.execute(statement, &[]).await;
            let took = began.elapsed();
            let changed = changed.map_err(|error| failed(statement, &message_of(&error)))?;
            if i32::try_from(changed) != Ok(self.rows) {
                return Err(failed(statement, &format!("it changed {changed} rows")));
            }
            sleep(rest).await;
            done.cancel();
            Ok(took)
        };
        let writers = self.writers.iter().zip(1..);
        let writers = try_join_all(writers.map(|(session, first)| self.write(session, first, &done)));
        let (written, statement) = tokio::try_join!(writers, large)?;
        let conflicts = written.iter().map(|(_, conflicts)| conflicts).sum();
        let mut waits: Vec<Duration> = written.into_iter().flat_map(|(waits, _)| waits).collect();
        waits.sort_unstable();
        Ok(Beside {
            statement,
            p99: waits.get(waits.len() * 99 / 100).copied().unwrap_or_default(),
            longest: waits.last().copied().unwrap_or_default(),
            conflicts,
        })
    }

    /// Returns the time of each write, and the number of conflicts.
    async fn write(
        &self,
        session: &SqlSession,
        first: i32,
        done: &CancellationToken,
    ) -> Result<(Vec<Duration>, u64)> {
        let (mut waits, mut conflicts) = (Vec::new(), 0);
        let (mut due, mut end) = (Instant::now(), None);
        for row in (first..=WRITTEN_ROWS).step_by(self.writers.len()).cycle() {
            sleep_until(due).await;
            let id = row * id_step(self.rows);
            let update = format!("UPDATE events SET amount = amount + 1 WHERE id = {id}");
            let mut retries = ConflictRetries::new();
            while let Err(error) = session.client.batch_execute(&update).await {
                if !is_conflict(&error) || retries.delay().await.is_err() {
                    return Err(failed(&update, &message_of(&error)));
                }
            }
            conflicts += retries.conflicts();
            waits.push(due.elapsed());
            due += INTERVAL;
            // The writes that a stall has delayed still count.
            if done.is_cancelled() && due > *end.get_or_insert_with(Instant::now) {
                break;
            }
        }
        Ok((waits, conflicts))
    }
}

/// The distance between the ids of the writers.
fn id_step(rows: i32) -> i32 {
    rows / WRITTEN_ROWS * 2
}

fn failed(statement: &str, why: &str) -> Error {
    Error::Failed(format!("sql: {statement}: {why}"))
}
