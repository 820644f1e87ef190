//! Scripts for three sessions: `a` and `c` on one node, `b` on another.
//!
//! | line | meaning |
//! |---|---|
//! | `a: statements => answer` | they return these rows, or this error |
//! | `a: statements` | they return no row, or one empty value |
//! | `a: statements => waits` | they wait for a lock, as `pg_blocking_pids` tells |
//! | `a waits for b c` | it comes to wait for exactly these sessions |
//! | `a resumes => answer` | the statements that have waited end |
//!
//! In statements, `$a` is the pid of that session. With `POSTGRES='host=… user=…'`, the scripts for
//! READ COMMITTED run in new databases of that PostgreSQL server, which checks them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::{sleep, timeout};
use tokio_postgres::{Client, NoTls};

use crate::embedded::{Embedded, Layout};
use crate::nodes::answer;
use crate::server::Server;

/// Only a test that would never end takes so long.
const PATIENCE: Duration = Duration::from_secs(60);
/// The later wait is the victim of a deadlock. Across ranges, only waits that are well apart
/// have an order.
pub const WAITS_APART: Duration = Duration::from_millis(300);
const TABLES: &str = "CREATE TABLE t (id int PRIMARY KEY, n int, u int UNIQUE);
    INSERT INTO t VALUES (1, 10, 1), (2, 20, 2), (3, 30, 3), (4, 40, 4);
    CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES t)";

struct Session {
    client: Arc<Client>,
    pid: String,
    connection: JoinHandle<Result<(), tokio_postgres::Error>>,
    waiting: Option<JoinHandle<String>>,
}

impl Session {
    async fn connect(config: &str) -> Self {
        let (client, connection) = tokio_postgres::connect(config, NoTls).await.unwrap();
        let connection = tokio::spawn(connection);
        Self {
            pid: answer(&client, "SELECT pg_backend_pid()").await,
            client: Arc::new(client),
            connection,
            waiting: None,
        }
    }
}

pub struct Sessions {
    sessions: BTreeMap<&'static str, Session>,
    observer: Client,
    configs: [String; 2],
    servers: [Server; 2],
}

/// Runs a script with `meridian.read_committed = on`.
pub async fn read_committed(script: &str) {
    Sessions::read_committed().await.run(script).await;
}

/// Runs a script without that setting.
pub async fn by_default(script: &str) {
    Sessions::by_default().await.run(script).await;
}

pub async fn connect(config: &str) -> Client {
    let (client, connection) = tokio_postgres::connect(config, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

/// Runs work until it ends, or until the observer sees that a session waits for a lock.
pub async fn until_done_or_waiting(observer: &Client, work: impl Future) {
    let mut work = std::pin::pin!(work);
    while timeout(Duration::from_millis(50), &mut work).await.is_err()
        && answer(observer, "SELECT count(*) FROM pg_locks WHERE NOT granted").await == "0"
    {}
}

/// Repeats a query until it has this answer.
pub async fn eventually(client: &Client, query: &str, expected: &str) {
    let mut found = String::new();
    let repeat = async {
        while {
            found = answer(client, query).await;
            found != expected && !found.starts_with("error")
        } {
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(PATIENCE, repeat).await.ok();
    assert_eq!(found, expected, "{query}");
}

impl Sessions {
    pub async fn by_default() -> Self {
        Self::open(Server::open_two().await, None, "").await
    }

    /// Like [`Self::by_default`], on nodes that use the relay of the cluster.
    pub async fn relayed() -> Self {
        Self::open(Server::relayed().await, None, "").await
    }

    pub fn cluster(&self) -> Arc<Embedded> {
        self.servers[0].cluster.clone()
    }

    pub async fn read_committed() -> Self {
        let Ok(server) = std::env::var("POSTGRES") else {
            return Self::open(
                Server::open_two().await,
                None,
                "ALTER DATABASE meridian SET meridian.read_committed = on",
            )
            .await;
        };
        let admin = connect(&server).await;
        let name = answer(&admin, "SELECT 'waits_' || md5(random()::text)").await;
        assert_eq!(answer(&admin, &format!("CREATE DATABASE {name}")).await, "");
        Self::open(
            Server::open_two().await,
            Some(format!("{server} dbname={name}")),
            "",
        )
        .await
    }

    /// READ COMMITTED with one range, whose owner is in another region than `b`.
    pub async fn with_far_owner() -> Self {
        let layout = Layout {
            delay_ms: 1,
            cut_objects: 0,
            ..Layout::TWO_NODES
        };
        let setting = "ALTER DATABASE meridian SET meridian.read_committed = on";
        Self::open(Server::nodes(layout).await, None, setting).await
    }

    async fn open(servers: [Server; 2], postgres: Option<String>, setting: &str) -> Self {
        let configs = servers
            .each_ref()
            .map(|server| postgres.clone().unwrap_or_else(|| server.config()));
        let observer = connect(&configs[1]).await;
        observer.batch_execute(TABLES).await.unwrap();
        observer.batch_execute(setting).await.unwrap();
        let mut sessions = Self {
            sessions: BTreeMap::new(),
            observer,
            configs,
            servers,
        };
        sessions.reconnect().await;
        sessions
    }

    /// Replaces all sessions with new ones.
    pub async fn reconnect(&mut self) {
        for (name, node) in [("a", 0), ("b", 1), ("c", 0)] {
            self.sessions
                .insert(name, Session::connect(&self.configs[node]).await);
        }
    }

    /// Replaces `b` with a session in another database.
    pub async fn move_b_to(&mut self, database: &str) {
        let config = format!("{} dbname={database}", self.configs[1]);
        self.sessions.insert("b", Session::connect(&config).await);
    }

    /// Fails unless all indexes match their rows.
    pub async fn verify(&self) {
        self.servers[0].verify().await;
    }

    /// How to connect to the node of `a`.
    pub fn config(&self) -> &str {
        &self.configs[0]
    }

    pub fn client(&self, name: &str) -> &Client {
        &self.sessions[name].client
    }

    /// Closes the session's socket without a word.
    pub fn disconnect(&self, name: &str) {
        self.sessions[name].connection.abort();
    }

    pub async fn cancel(&self, name: &str) {
        self.client(name)
            .cancel_token()
            .cancel_query(NoTls)
            .await
            .unwrap();
    }

    pub async fn run(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (action, expected) = line.split_once(" =>").unwrap_or((line, ""));
            let expected = expected.trim_start();
            let found = timeout(2 * PATIENCE, self.act(action, expected == "waits")).await;
            assert_eq!(
                found.as_deref().unwrap_or("no end"),
                expected,
                "{line}\nin{script}"
            );
            let has_begun_wait = expected == "waits" || action[1..].starts_with(" waits for ");
            if has_begun_wait && script.contains("error 40") {
                sleep(WAITS_APART).await;
            }
        }
    }

    async fn act(&mut self, action: &str, may_wait: bool) -> String {
        let (name, rest) = action.split_at(1);
        if let Some(others) = rest.strip_prefix(" waits for ") {
            let query = format!(
                "SELECT p @> ARRAY[${0}] AND p <@ ARRAY[${0}] FROM pg_blocking_pids(${name}) p",
                others.replace(' ', ", $")
            );
            eventually(&self.observer, &self.with_pids(&query), "t").await;
            return String::new();
        }
        if rest == " resumes" {
            return self.resume(name).await;
        }
        let text = self.with_pids(rest.strip_prefix(": ").unwrap());
        let session = self.sessions.get_mut(name).unwrap();
        assert!(session.waiting.is_none(), "{name} has not resumed");
        if !may_wait {
            return answer(&session.client, &text).await;
        }
        let client = session.client.clone();
        let mut running = tokio::spawn(async move { answer(&client, &text).await });
        let is_blocked = format!("SELECT cardinality(pg_blocking_pids({})) > 0", session.pid);
        tokio::select! {
            ended = &mut running => return ended.unwrap(),
            () = eventually(&self.observer, &is_blocked, "t") => session.waiting = Some(running),
        }
        "waits".to_owned()
    }

    /// The answer to the statements that have waited.
    pub async fn resume(&mut self, name: &str) -> String {
        let waiting = self.sessions.get_mut(name).unwrap().waiting.take();
        let ended = timeout(PATIENCE, waiting.unwrap()).await;
        ended.map_or_else(|_| "no end".to_owned(), Result::unwrap)
    }

    fn with_pids(&self, text: &str) -> String {
        let replace = |text: String, (name, session): (&&str, &Session)| {
            text.replace(&format!("${name}"), &session.pid)
        };
        self.sessions.iter().fold(text.to_owned(), replace)
    }
}
