//! Runs the scripts in `queries/` against the engine. Their results are those of PostgreSQL 15.
//!
//! To record the results of new records, name a PostgreSQL server. It gets a schema `queries` for
//! the time of the recording: `RECORD='host=/run/postgresql user=postgres' cargo test --test
//! it queries::`. `SCRIPT=FILE` runs or records only that script.

use std::fmt;
use std::path::{Path, PathBuf};

use futures::StreamExt;
use meridian_client::Builder;
use meridian_client::fake::FakeCluster;
use sqllogictest::{
    AsyncDB, DBOutput, DefaultColumnType, Runner, default_normalizer, default_validator,
    strict_column_validator,
};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};
use tokio_util::sync::CancellationToken;

/// The comment in a script that an ordinary user cannot run.
const AS_SUPERUSER: &str = "# Needs a superuser.";

/// An error with everything that PostgreSQL says about it, except hints.
#[derive(Debug)]
struct Failure(String);

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failure {}

impl From<tokio_postgres::Error> for Failure {
    fn from(error: tokio_postgres::Error) -> Self {
        let Some(found) = error.as_db_error() else {
            return Self(format!("{error:?}"));
        };
        let mut text = format!("{}: {}", found.code().code(), found.message());
        if let Some(tokio_postgres::error::ErrorPosition::Original(position)) = found.position() {
            text += &format!(" (at {position})");
        }
        if let Some(detail) = found.detail() {
            text += &format!("\n{detail}");
        }
        Self(text)
    }
}

struct Session(Client);

impl Session {
    async fn new(config: &str) -> Result<Self, Failure> {
        let (client, connection) = tokio_postgres::connect(config, NoTls).await?;
        tokio::spawn(connection);
        Ok(Self(client))
    }
}

#[async_trait::async_trait]
impl AsyncDB for Session {
    type Error = Failure;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<DBOutput<DefaultColumnType>, Failure> {
        let mut rows = Vec::new();
        let mut types = None;
        let mut count = 0;
        for message in self.0.simple_query(sql).await? {
            match message {
                SimpleQueryMessage::RowDescription(columns) => {
                    types = Some(vec![DefaultColumnType::Text; columns.len()]);
                }
                SimpleQueryMessage::Row(row) => {
                    let shown = |value: Option<&str>| match value {
                        None => "NULL".to_owned(),
                        Some("") => "(empty)".to_owned(),
                        Some(text) => text.replace('\n', "\\n"),
                    };
                    rows.push((0..row.len()).map(|index| shown(row.get(index))).collect());
                }
                SimpleQueryMessage::CommandComplete(rows) => count = rows,
                _ => {}
            }
        }
        Ok(match types {
            Some(types) => DBOutput::Rows { types, rows },
            None => DBOutput::StatementComplete(count),
        })
    }

    async fn shutdown(&mut self) {}
}

/// An ordinary user with a session at each of two nodes. Statements go to them in turn, unless they
/// need what only the first session or its node has.
struct TwoNodes {
    sessions: [Session; 2],
    statements: usize,
    is_in_transaction: bool,
    /// Whether the first session has settings or temporary objects.
    has_state: bool,
}

impl TwoNodes {
    async fn new(cluster: &crate::secured::Secured) -> Result<Self, Failure> {
        let (first, second) = (cluster.config(0, "me"), cluster.config(1, "me"));
        Ok(Self {
            sessions: [Session::new(&first).await?, Session::new(&second).await?],
            statements: 0,
            is_in_transaction: false,
            has_state: false,
        })
    }

    fn node_for(&mut self, sql: &str) -> usize {
        let sql = sql.to_lowercase();
        let words: Vec<&str> = sql.split(|c: char| !c.is_alphanumeric() && c != '_').collect();
        let has = |any: &[&str]| words.iter().any(|word| any.contains(word));
        let first = words.first().copied().unwrap_or_default();
        self.is_in_transaction |= has(&["begin"]) || first == "start";
        self.has_state |=
            has(&["temp", "temporary", "set_config", "listen"]) || first == "set" && !self.is_in_transaction;
        // Each node takes its own values of a sequence.
        let takes_values = has(&["insert", "default", "nextval", "currval", "lastval", "setval"]);
        let is_free = [
            "select", "with", "values", "update", "delete", "create", "alter", "drop", "truncate",
        ]
        .contains(&first);
        let stays = self.is_in_transaction || self.has_state || takes_values || !is_free;
        self.is_in_transaction &= !has(&["commit", "rollback"]) || has(&["to", "chain"]);
        self.statements += usize::from(!stays);
        if stays { 0 } else { self.statements % 2 }
    }
}

#[async_trait::async_trait]
impl AsyncDB for TwoNodes {
    type Error = Failure;
    type ColumnType = DefaultColumnType;

    async fn run(&mut self, sql: &str) -> Result<DBOutput<DefaultColumnType>, Failure> {
        let node = self.node_for(sql);
        self.sessions[node].run(sql).await
    }

    async fn shutdown(&mut self) {}
}

fn scripts() -> Vec<PathBuf> {
    if let Some(script) = std::env::var_os("SCRIPT") {
        return vec![script.into()];
    }
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/queries");
    let entries = std::fs::read_dir(folder).unwrap();
    let mut scripts: Vec<PathBuf> = entries.map(|entry| entry.unwrap().path()).collect();
    scripts.retain(|path| path.extension().is_some_and(|extension| extension == "slt"));
    scripts.sort();
    scripts
}

async fn record(script: &Path, server: &str) {
    let admin = Session::new(server).await.unwrap();
    admin.0.simple_query("CREATE SCHEMA queries").await.unwrap();
    let config = format!("{server} options='-c search_path=queries -c TimeZone=UTC'");
    let mut runner = Runner::new(|| Session::new(&config));
    let updated = runner
        .update_test_file(
            script,
            " ",
            default_validator,
            default_normalizer,
            strict_column_validator,
        )
        .await;
    drop(runner);
    admin.0.simple_query("DROP SCHEMA queries CASCADE").await.unwrap();
    updated.unwrap();
}

async fn check(script: PathBuf) -> Result<(), String> {
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = socket.local_addr().unwrap().port();
    let stop = CancellationToken::new();
    let cluster = FakeCluster::new();
    let server = meridian_sql_gateway::serve(
        socket,
        cluster.client_with(Builder::default().changes_tables()),
        None,
        None,
        stop.clone(),
    );
    let server = tokio::spawn(server);
    let config = format!("host=127.0.0.1 port={port} user=me dbname=meridian");
    let mut runner = Runner::new(|| Session::new(&config));
    let mut failures = Vec::new();
    for record in sqllogictest::parse_file::<DefaultColumnType>(&script).unwrap() {
        if let Err(error) = runner.run_async(record).await {
            failures.push(error.display(false).to_string());
        }
    }
    drop(runner);
    stop.cancel();
    server.await.unwrap().unwrap();
    match failures.is_empty() {
        true => Ok(()),
        false => Err(failures.join("\n\n")),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_are_those_of_postgresql() {
    let scripts = scripts();
    assert!(!scripts.is_empty());
    if let Ok(server) = std::env::var("RECORD") {
        for script in &scripts {
            record(script, &server).await;
        }
    }
    let checks: Vec<_> = scripts
        .into_iter()
        .map(|script| tokio::spawn(check(script)))
        .collect();
    let mut failures = Vec::new();
    for check in checks {
        failures.extend(check.await.unwrap().err());
    }
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

async fn check_secured(script: PathBuf) -> Vec<String> {
    let cluster = crate::secured::Secured::open(&["me"]).await;
    let mut runner = Runner::new(|| TwoNodes::new(&cluster));
    let mut failures = Vec::new();
    for record in sqllogictest::parse_file::<DefaultColumnType>(&script).unwrap() {
        if let Err(error) = runner.run_async(record).await {
            failures.push(error.display(false).to_string());
        }
    }
    failures
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn results_are_the_same_for_an_ordinary_user_at_two_nodes() {
    // With all scripts in parallel, two workers of a busy machine let a read pass its deadline.
    let mut scripts = scripts();
    scripts.retain(|script| !std::fs::read_to_string(script).unwrap().contains(AS_SUPERUSER));
    let checks = futures::stream::iter(scripts).map(|script| tokio::spawn(check_secured(script)));
    let failures = checks.buffered(4).map(Result::unwrap).concat().await;
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}
