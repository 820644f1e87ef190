//! Replication connections to an embedded cluster.

use std::net::SocketAddr;
use std::time::Duration;

use meridian::embedded::{Cluster, Options};
use meridian_postgres::client::Connection;
use meridian_sql_publisher::Publisher;
use meridian_sql_publisher::conninfo::Conninfo;
use tokio::time::{sleep, timeout};

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 0);
const REPLICATION: &[(&str, &str)] = &[("replication", "database")];
/// Only keeps a failing test from hanging.
const PATIENCE: Duration = Duration::from_secs(120);
const SETUP: &str = "CREATE TABLE t (id int PRIMARY KEY, v text); CREATE PUBLICATION p FOR TABLE t";
const CREATE: &str = "CREATE_REPLICATION_SLOT s LOGICAL pgoutput (SNAPSHOT 'nothing')";
const START: &str = "START_REPLICATION SLOT s LOGICAL 0/0 (proto_version '3', publication_names 'p')";

fn target(address: SocketAddr, user: &str) -> Conninfo {
    let port = address.port();
    Conninfo::parse(&format!(
        "host=127.0.0.1 port={port} user={user} dbname=meridian sslmode=disable"
    ))
    .unwrap()
}

async fn connect(address: SocketAddr, parameters: &[(&str, &str)]) -> Connection {
    Connection::open(&target(address, "me"), parameters)
        .await
        .unwrap()
}

/// The rows, as psql shows them with `-At`.
async fn run(connection: &Connection, text: &str) -> String {
    let rows = connection.query(text).await;
    let rows = rows.unwrap_or_else(|error| panic!("{text}: {error:?}"));
    let line =
        |row: Vec<Option<String>>| Vec::from_iter(row.into_iter().map(Option::unwrap_or_default)).join("|");
    Vec::from_iter(rows.into_iter().map(line)).join("\n")
}

async fn code(connection: &Connection, text: &str) -> &'static str {
    connection.query(text).await.unwrap_err().code
}

async fn eventually(connection: &Connection, text: &str, expected: &str) {
    let waiting = async {
        while run(connection, text).await != expected {
            sleep(Duration::from_millis(50)).await;
        }
    };
    assert!(
        timeout(PATIENCE, waiting).await.is_ok(),
        "{text} is not {expected}"
    );
}

/// The kind of the next message of `pgoutput`, its position, and the rest.
async fn message(connection: &Connection) -> (char, u64, Vec<u8>) {
    let reading = async {
        loop {
            let data = connection.receive().await.unwrap().unwrap();
            if data[0] == b'w' {
                let position = u64::from_be_bytes(data[1..9].try_into().unwrap());
                break (char::from(data[25]), position, data[26..].to_vec());
            }
        }
    };
    timeout(PATIENCE, reading).await.unwrap()
}

/// The kinds of the messages of the next transaction, and its end.
async fn transaction(connection: &Connection) -> (String, u64) {
    let mut kinds = String::new();
    loop {
        let (kind, position, _) = message(connection).await;
        kinds.push(kind);
        if kind == 'C' {
            return (kinds, position);
        }
    }
}

async fn confirm(connection: &Connection, position: u64) {
    let numbers = [position, position, position, 0].map(u64::to_be_bytes).concat();
    let update = [&b"r"[..], &numbers[..], &b"\0"[..]].concat();
    connection.send(update.into()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slot_begins_after_its_snapshot_and_resumes_in_the_other_region() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).regions(3).postgres(ANY_PORT);
    let cluster = Cluster::start(options).await.unwrap();
    let addresses = cluster.postgres_addresses();
    let (a, b) = (addresses[0].1, addresses[1].1);
    let (sql, first) = (connect(a, &[]).await, connect(a, REPLICATION).await);
    let second = connect(b, REPLICATION).await;
    run(&sql, SETUP).await;
    run(&sql, "INSERT INTO t VALUES (1, 'copied')").await;
    let system = run(&first, "IDENTIFY_SYSTEM").await;
    let other = run(&second, "IDENTIFY_SYSTEM").await;
    assert_eq!(system.split('|').next(), other.split('|').next());
    assert_eq!(run(&first, "SHOW data_directory_mode").await, "0700");

    run(&first, "BEGIN READ ONLY ISOLATION LEVEL REPEATABLE READ").await;
    run(
        &first,
        "CREATE_REPLICATION_SLOT \"s\" LOGICAL pgoutput (SNAPSHOT 'use')",
    )
    .await;
    run(&sql, "INSERT INTO t VALUES (2, 'sent')").await;
    assert_eq!(run(&first, "SELECT v FROM t").await, "copied");
    run(&first, "COMMIT").await;
    first.begin_copy(START).await.unwrap();
    assert_eq!(message(&first).await.0, 'B');
    assert_eq!(message(&first).await.0, 'R');
    let (kind, _, row) = message(&first).await;
    assert!(kind == 'I' && row.ends_with(b"sent"), "{kind} {row:?}");
    let (rest, end) = transaction(&first).await;
    assert_eq!(rest, "C");
    assert_eq!(code(&second, START).await, "55006");

    run(&sql, "BEGIN; INSERT INTO t VALUES (3, 'undone'); ROLLBACK").await;
    run(
        &sql,
        "UPDATE t SET v = 'new' WHERE id = 1; DELETE FROM t WHERE id = 2",
    )
    .await;
    let (kinds, second_end) = transaction(&first).await;
    assert_eq!(kinds, "BUDC");
    confirm(&first, end).await;
    let position = "SELECT active, confirmed_flush_lsn - '0/0'::pg_lsn FROM pg_replication_slots";
    eventually(&sql, position, &format!("t|{end}")).await;
    drop(first);
    eventually(&sql, position, &format!("f|{end}")).await;

    second.begin_copy(START).await.unwrap();
    assert_eq!(transaction(&second).await, ("BRUDC".to_owned(), second_end));
    // What it has not been sent, it cannot confirm.
    confirm(&second, u64::MAX).await;
    eventually(
        &sql,
        &format!("SELECT confirmed_flush_lsn - '0/0'::pg_lsn >= {second_end} FROM pg_replication_slots"),
        "t",
    )
    .await;
    let is_sane = "SELECT confirmed_flush_lsn < pg_current_wal_lsn() + 1e10 FROM pg_replication_slots";
    assert_eq!(run(&sql, is_sane).await, "t");
    drop(second);
    run(&connect(a, REPLICATION).await, "DROP_REPLICATION_SLOT s WAIT").await;
    assert_eq!(run(&sql, position).await, "");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn slots_need_the_right_and_end_with_their_session_or_database() {
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).postgres(ANY_PORT);
    let cluster = Cluster::start(options).await.unwrap();
    let address = cluster.postgres_addresses()[0].1;
    let (sql, sender) = (connect(address, &[]).await, connect(address, REPLICATION).await);
    run(&sql, SETUP).await;
    assert_eq!(code(&sql, "IDENTIFY_SYSTEM").await, "42601");

    let created = run(&sender, "CREATE_REPLICATION_SLOT s TEMPORARY LOGICAL pgoutput").await;
    let snapshot = created.split('|').nth(2).unwrap();
    run(&sql, "INSERT INTO t VALUES (1, 'later')").await;
    run(&sql, "BEGIN ISOLATION LEVEL REPEATABLE READ").await;
    run(&sql, &format!("SET TRANSACTION SNAPSHOT '{snapshot}'")).await;
    assert_eq!(run(&sql, "SELECT count(*) FROM t").await, "0");
    run(&sql, "COMMIT").await;
    let listed = "SELECT slot_name, temporary, wal_status FROM pg_replication_slots";
    assert_eq!(run(&sql, listed).await, "s|t|reserved");
    let create = "SELECT slot_name FROM pg_create_logical_replication_slot('s', 'pgoutput')";
    assert_eq!(code(&sql, create).await, "42710");
    drop(sender);
    eventually(&sql, listed, "").await;
    assert_eq!(run(&sql, create).await, "s");
    let advance = "SELECT end_lsn - '0/0'::pg_lsn < 1e19 FROM pg_replication_slot_advance('s', 'FFFFFFFF/0')";
    assert_eq!(run(&sql, advance).await, "t");

    run(&sql, "CREATE DATABASE other").await;
    let mut other = target(address, "me");
    other.set("dbname", "other").unwrap();
    let other = Connection::open(&other, REPLICATION).await.unwrap();
    assert_eq!(code(&other, START).await, "55000");
    run(
        &other,
        "CREATE_REPLICATION_SLOT o LOGICAL pgoutput NOEXPORT_SNAPSHOT",
    )
    .await;
    run(&sql, "DROP DATABASE other").await;
    assert_eq!(run(&sql, listed).await, "s|f|reserved");

    run(
        &sql,
        "CREATE ROLE plain LOGIN; CREATE ROLE reader LOGIN REPLICATION",
    )
    .await;
    let refused = Connection::open(&target(address, "plain"), REPLICATION).await;
    assert_eq!(refused.err().map(|error| error.code), Some("42501"));
    let plain = Connection::open(&target(address, "plain"), &[]).await.unwrap();
    assert_eq!(
        code(&plain, "SELECT pg_drop_replication_slot('s')").await,
        "42501"
    );
    let reader = Connection::open(&target(address, "reader"), REPLICATION)
        .await
        .unwrap();
    run(&reader, "SELECT pg_drop_replication_slot('s')").await;
    assert_eq!(code(&reader, "DROP_REPLICATION_SLOT s").await, "42704");
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_of_several_parts_arrives_whole_after_a_restart() {
    const ROWS: usize = 600;
    let dir = tempfile::tempdir().unwrap();
    let options = Options::new(dir.path()).postgres(ANY_PORT);
    let cluster = Cluster::start(options.clone()).await.unwrap();
    let sender = connect(cluster.postgres_addresses()[0].1, REPLICATION).await;
    run(&sender, SETUP).await;
    run(&sender, CREATE).await;
    let insert = format!("INSERT INTO t SELECT n, repeat('x', 3000) FROM generate_series(1, {ROWS}) n");
    run(&sender, &insert).await;
    cluster.shutdown().await;

    let cluster = Cluster::start(options).await.unwrap();
    let address = cluster.postgres_addresses()[0].1;
    let sender = connect(address, REPLICATION).await;
    eventually(&sender, "SELECT active FROM pg_replication_slots", "f").await;
    sender.begin_copy(START).await.unwrap();
    assert_eq!(transaction(&sender).await.0, format!("BR{}C", "I".repeat(ROWS)));
    run(&connect(address, &[]).await, "TRUNCATE t").await;
    assert_eq!(transaction(&sender).await.0, "BTC");
    cluster.shutdown().await;
}
