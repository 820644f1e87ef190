//! The clients of a trial: at each healthy node one for keys and one for SQL. Each repeats a round
//! of a read, a commit and a think time on data of its own, and retries what fails.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::cases::Part;
use super::cluster::{Cluster, Log};
use super::history::{History, Round};
use crate::error::{Error, Result};
use crate::system::{Client, SqlSession};

/// Begins a transaction that takes locks as in PostgreSQL.
pub(super) const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED";
pub(super) const READ_COMMITTED: &str = "SET meridian.read_committed = on";
/// etcd lets a request that went to a lost leader wait for 7 s, long after the election.
const ETCD_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// Longer rounds are logged.
const REMARKABLE: Duration = Duration::from_millis(400);

#[derive(Clone, Copy)]
enum Step {
    Read,
    Commit,
}

enum Connection {
    Keys {
        client: Arc<dyn Client>,
        key: Bytes,
        limit: Duration,
    },
    Sql(SqlClient),
}

struct SqlClient {
    address: SocketAddr,
    /// `None` after an error, which may have left a failed transaction or a closed connection.
    session: Option<Box<SqlSession>>,
    row: usize,
    locks: bool,
}

impl SqlClient {
    async fn attempt(&mut self, step: Step) -> Result<()> {
        let session = match self.session.take() {
            Some(session) => session,
            None => Box::new(self.connect().await?),
        };
        let select = format!("SELECT n FROM item WHERE id = {}", self.row);
        let update = format!("UPDATE item SET n = n + 1 WHERE id = {}", self.row);
        let statements = match step {
            Step::Read => vec![select],
            Step::Commit if self.locks => vec![
                format!("{BEGIN}; {select} FOR UPDATE"),
                update,
                "COMMIT".to_owned(),
            ],
            Step::Commit => vec![update],
        };
        for statement in statements {
            session.query_first(&statement).await?;
        }
        self.session = Some(session);
        Ok(())
    }

    async fn connect(&self) -> Result<SqlSession> {
        let session = SqlSession::connect(self.address).await?;
        if self.locks {
            session.query_first(READ_COMMITTED).await?;
        }
        Ok(session)
    }
}

impl Connection {
    async fn attempt(&mut self, step: Step) -> Result<()> {
        match self {
            Self::Sql(client) => client.attempt(step).await,
            Self::Keys { client, key, limit } => {
                let call = async {
                    match step {
                        Step::Read => client.get(key.clone()).await.map(drop),
                        Step::Commit => client.put(key.clone(), key.clone()).await,
                    }
                };
                let answer = timeout(*limit, call)
                    .await
                    .map_err(Error::system("keys", "no answer"))?;
                answer.map_err(Error::system("keys", "a call failed"))
            }
        }
    }
}

struct Worker {
    name: String,
    connection: Connection,
    log: Log,
    rounds: Vec<Round>,
    errors: usize,
}

impl Worker {
    async fn complete(&mut self, step: Step) {
        while let Err(error) = self.connection.attempt(step).await {
            self.errors += 1;
            self.log.write(&format!("{}: {error}", self.name));
            sleep(RETRY_DELAY).await;
        }
    }

    /// The last round is cut short, but recorded: a client that is stuck has a pause.
    async fn run(mut self, think_time: Duration, mut stop: watch::Receiver<()>) -> Self {
        loop {
            let began = Instant::now();
            let mut read = None;
            let round = async {
                self.complete(Step::Read).await;
                read = Some(began.elapsed());
                self.complete(Step::Commit).await;
            };
            let is_last = tokio::select! {
                biased;
                _ = stop.changed() => true,
                () = round => false,
            };
            let took = began.elapsed();
            let read = read.unwrap_or(took);
            let commit = took - read;
            self.rounds.push(Round { began, read, commit });
            if took > REMARKABLE {
                self.log
                    .write(&format!("{}: read {read:.2?}, commit {commit:.2?}", self.name));
            }
            if is_last {
                return self;
            }
            sleep(think_time).await;
        }
    }
}

/// Running clients. Dropping them stops them.
pub(super) struct Clients {
    workers: JoinSet<Worker>,
    stop: watch::Sender<()>,
}

impl Clients {
    /// Returns when each client has connected and committed once.
    pub(super) async fn start(cluster: &Cluster, think_time: Duration) -> Result<Self> {
        let mut connections = Vec::new();
        for (index, node) in cluster.trial.healthy().into_iter().enumerate() {
            let keys = Connection::Keys {
                client: cluster.client(node)?,
                key: node.node().into(),
                limit: if cluster.is_meridian() {
                    Duration::MAX
                } else {
                    ETCD_TIMEOUT
                },
            };
            connections.push((format!("keys at {}", node.node()), keys));
            if cluster.is_meridian() {
                let sql = SqlClient {
                    address: cluster.sql_address(node)?,
                    session: None,
                    // Both halves of the table have clients.
                    row: index + index % 2 * 50,
                    locks: cluster.trial.case.part() == Part::Changes,
                };
                connections.push((format!("SQL at {}", node.node()), Connection::Sql(sql)));
            }
        }
        let stop = watch::Sender::new(());
        let mut workers = JoinSet::new();
        for (name, connection) in connections {
            let mut worker = Worker {
                name,
                connection,
                log: cluster.log.clone(),
                rounds: Vec::new(),
                errors: 0,
            };
            worker.complete(Step::Commit).await;
            workers.spawn(worker.run(think_time, stop.subscribe()));
        }
        Ok(Self { workers, stop })
    }

    pub(super) async fn stop(self) -> History {
        drop(self.stop);
        let workers = self.workers.join_all().await;
        History {
            errors: workers.iter().map(|worker| worker.errors).sum(),
            clients: workers.into_iter().map(|worker| worker.rounds).collect(),
        }
    }
}
