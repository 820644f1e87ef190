//! Transaction control, compared with PostgreSQL 15 in the simple and the extended protocol: tags,
//! rows, errors, warnings and the status of the transaction.
//!
//! `blocks/verdicts.txt` has scripts with PostgreSQL's responses. To compare more random scripts
//! with a server that trusts the user `postgres`, which gets a schema `blocks`:
//!
//! ```text
//! POSTGRES=127.0.0.1:5432 SCRIPTS=2000 cargo test --test sql blocks::live -- --ignored
//! ```
//! With `RECORD=1` and without `SCRIPTS`, this rewrites the file.
//!
//! `blocks/utility.txt` has the same for settings, cursors and other utility statements. Add
//! messages there, and record their responses with `blocks::record_utility`.

mod scripts;
pub mod wire;

use std::net::SocketAddr;
use std::path::PathBuf;

use self::wire::Wire;
use crate::server::{Server, code, rows};

const SETUP: [&str; 2] = [
    "Q drop schema if exists blocks cascade; create schema blocks; set search_path = blocks; \
     create table t (id int primary key, v int); insert into t values (0, 0); \
     create table child (id int references t deferrable initially deferred)",
    "Q set default_transaction_isolation = 'repeatable read'; set application_name = first",
];
/// How many random scripts the file has.
const RECORDED: u64 = 60;

fn verdicts() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("tests/it/blocks/verdicts.txt")
}

fn messages(transcript: &str) -> Vec<String> {
    transcript
        .lines()
        .filter(|line| !line.starts_with(' '))
        .map(str::to_owned)
        .collect()
}

/// Each message of a script, with the responses on the next line.
async fn transcript(address: SocketAddr, script: &[String]) -> String {
    let mut wire = Wire::connect(address).await;
    for message in SETUP {
        assert!(!wire.send(message).await.contains("error"), "{message}");
    }
    let mut lines = Vec::new();
    for message in script {
        lines.push(format!("{message}\n  {}", wire.send(message).await));
    }
    lines.join("\n")
}

/// The script up to the first response that differs, if there is one.
async fn difference(script: &[String], expected: &str) -> Option<String> {
    let server = Server::open().await;
    let found = transcript(server.address, script).await;
    let same = found
        .lines()
        .zip(expected.lines())
        .take_while(|(a, b)| a == b)
        .count();
    let (ours, theirs) = found.lines().zip(expected.lines()).nth(same)?;
    let before: Vec<&str> = found.lines().take(same).collect();
    Some(format!(
        "{}\nMeridian:  {ours}\nPostgreSQL:{theirs}",
        before.join("\n")
    ))
}

#[tokio::test]
async fn scripts_get_the_responses_of_postgresql() {
    let text = std::fs::read_to_string(verdicts()).unwrap();
    assert!(text.split("\n\n").count() > usize::try_from(RECORDED).unwrap());
    assert_same_responses(&text).await;
}

#[tokio::test]
async fn utility_statements_get_the_responses_of_postgresql() {
    assert_same_responses(&std::fs::read_to_string(verdicts().with_file_name("utility.txt")).unwrap()).await;
}

async fn assert_same_responses(transcripts: &str) {
    let mut differences = Vec::new();
    for expected in transcripts.split("\n\n") {
        differences.extend(difference(&messages(expected), expected).await);
    }
    assert!(differences.is_empty(), "{}", differences.join("\n\n"));
}

#[tokio::test]
#[ignore = "needs a PostgreSQL server"]
async fn record_utility() {
    let address: SocketAddr = std::env::var("POSTGRES").unwrap().parse().unwrap();
    let (path, mut transcripts) = (verdicts().with_file_name("utility.txt"), Vec::new());
    for script in std::fs::read_to_string(&path).unwrap().split("\n\n") {
        transcripts.push(transcript(address, &messages(script)).await);
    }
    let text = transcripts.join("\n\n") + "\n";
    std::fs::write(path, &text).unwrap();
    assert_same_responses(&text).await;
}

#[tokio::test]
#[ignore = "needs a PostgreSQL server"]
async fn live() {
    let address: SocketAddr = std::env::var("POSTGRES").unwrap().parse().unwrap();
    let count = std::env::var("SCRIPTS").map_or(RECORDED, |count| count.parse().unwrap());
    let (mut transcripts, mut differences) = (Vec::new(), Vec::new());
    for script in scripts::chosen().chain((0..count).map(scripts::random)) {
        let expected = transcript(address, &script).await;
        differences.extend(difference(&script, &expected).await);
        transcripts.push(expected);
    }
    if std::env::var_os("RECORD").is_some() {
        std::fs::write(verdicts(), transcripts.join("\n\n") + "\n").unwrap();
    }
    assert!(
        differences.is_empty(),
        "{} differ:\n{}",
        differences.len(),
        differences.join("\n\n")
    );
}

#[tokio::test]
async fn a_transaction_with_released_savepoints_runs_again_after_a_conflict() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    rows(
        &a,
        "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0)",
    )
    .await;
    let change = "BEGIN; SAVEPOINT s; UPDATE t SET v = v + 1; RELEASE s; SAVEPOINT s";
    rows(&a, change).await;
    rows(&b, "UPDATE t SET v = v + 10").await;
    rows(&a, "COMMIT").await;
    assert_eq!(rows(&b, "SELECT v FROM t").await, ["11"]);
    // What was rolled back must not come back with a second run.
    rows(
        &a,
        &format!("{change}; INSERT INTO t VALUES (2, 0); ROLLBACK TO s"),
    )
    .await;
    rows(&b, "UPDATE t SET v = v + 10").await;
    assert_eq!(code(&a, "COMMIT").await.code(), "40001");
    assert_eq!(rows(&b, "SELECT v FROM t").await, ["21"]);
}

#[tokio::test]
async fn a_chain_keeps_the_modes_of_a_failed_transaction() {
    let server = Server::open().await;
    let client = server.connect().await;
    code(
        &client,
        "BEGIN ISOLATION LEVEL SERIALIZABLE, READ ONLY; SELECT 1 / 0",
    )
    .await;
    let modes = "ROLLBACK AND CHAIN; SHOW transaction_isolation; SHOW transaction_read_only";
    assert_eq!(rows(&client, modes).await, ["serializable", "on"]);
}

#[tokio::test]
async fn the_default_level_of_postgresql_can_be_named_after_a_query() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(
        &client,
        "BEGIN; SELECT 1; SET TRANSACTION ISOLATION LEVEL READ COMMITTED; COMMIT",
    )
    .await;
}

#[tokio::test]
async fn a_statement_commits_at_sync_although_its_portal_is_closed() {
    let server = Server::open().await;
    let mut wire = Wire::connect(server.address).await;
    wire.send("Q CREATE TABLE t (n int)").await;
    let inserted = wire.send("C INSERT INTO t VALUES (1) RETURNING n").await;
    assert_eq!(inserted, "(1), INSERT 0 1 [I]");
    assert_eq!(wire.send("Q TABLE t").await, "(1), SELECT 1 [I]");
}
