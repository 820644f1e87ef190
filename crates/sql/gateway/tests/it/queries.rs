//! Runs the scripts in `queries/` on embedded clusters. Their results are those of PostgreSQL 15.
//!
//! To record the results of new records, name a PostgreSQL server. It gets a schema `queries` for
//! the time of the recording: `RECORD='host=/run/postgresql user=postgres' cargo test --test
//! sql queries::`. `SCRIPT=FILE` runs or records only that script.

use std::fmt;
use std::path::{Path, PathBuf};

use futures::StreamExt;
use sqllogictest::{
    AsyncDB, DBOutput, DefaultColumnType, MakeConnection, Runner, default_normalizer, default_validator,
    strict_column_validator,
};
use tokio_postgres::{Client, NoTls, SimpleQueryMessage};

use crate::embedded::{Embedded, Layout};

/// The comment in a script that an ordinary user cannot run.
const AS_SUPERUSER: &str = "# Needs a superuser.";
/// The comment in a script that runs in a database of version 18, with results of PostgreSQL 18.
const IN_VERSION_18: &str = "# Needs version 18.";
/// Each range costs processor time, so the last tables of a long script share one.
const MAX_CUT_OBJECTS: u32 = 32;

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
    async fn new(cluster: &Embedded) -> Result<Self, Failure> {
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

/// Starts a cluster with enough ranges for the tables of a script, whose keys take OIDs too.
async fn cluster_for(script: &Path) -> Embedded {
    let text = std::fs::read_to_string(script).unwrap().to_lowercase();
    let objects = ["create ", "primary key", "unique", "references"].map(|word| text.matches(word).count());
    let cut_objects = u32::try_from(objects.iter().sum::<usize>())
        .unwrap()
        .min(MAX_CUT_OBJECTS);
    Embedded::start(Layout {
        cut_objects,
        ..Layout::ONE_NODE
    })
    .await
}

async fn failures<D>(script: &Path, connect: impl MakeConnection<Conn = D>) -> Vec<String>
where
    D: AsyncDB<ColumnType = DefaultColumnType>,
{
    let mut runner = Runner::new(connect);
    let mut failures = Vec::new();
    for record in sqllogictest::parse_file(script).unwrap() {
        if let Err(error) = runner.run_async(record).await {
            failures.push(error.display(false).to_string());
        }
    }
    failures
}

async fn check_all(scripts: &[PathBuf], check: impl AsyncFn(&Path) -> Vec<String>) {
    // With all scripts in parallel, a busy machine would let a read pass its deadline.
    let checks = futures::stream::iter(scripts).map(|script| check(script));
    let failures = checks.buffer_unordered(2).concat().await;
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[tokio::test]
async fn results_are_those_of_postgresql() {
    let scripts = scripts();
    assert!(!scripts.is_empty());
    if let Ok(server) = std::env::var("RECORD") {
        for script in &scripts {
            record(script, &server).await;
        }
    }
    let check = async |script: &Path| {
        let cluster = cluster_for(script).await;
        let mut config = cluster.config(0, "me");
        if std::fs::read_to_string(script).unwrap().contains(IN_VERSION_18) {
            let create = "CREATE DATABASE newer meridian.postgres_version = 18";
            Session::new(&config).await.unwrap().run(create).await.unwrap();
            config += " dbname=newer";
        }
        failures(script, || Session::new(&config)).await
    };
    check_all(&scripts, check).await;
}

#[tokio::test]
async fn results_are_the_same_for_an_ordinary_user_at_two_nodes() {
    let mut scripts = scripts();
    scripts.retain(|script| {
        let text = std::fs::read_to_string(script).unwrap();
        !text.contains(AS_SUPERUSER) && !text.contains(IN_VERSION_18)
    });
    let check = async |script: &Path| {
        let cluster = Embedded::with_users(&["me"]).await;
        failures(script, || TwoNodes::new(&cluster)).await
    };
    check_all(&scripts, check).await;
}
