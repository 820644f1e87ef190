//! What transactions cache, prefetch or wait for changes no result.

use futures::future::join_all;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::server::{Server, code, rows};

const INCREMENT: &str = "UPDATE t SET n = n + 1 WHERE id = $1";

async fn two_clients() -> (Server, Client, Client) {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    rows(
        &a,
        "CREATE TABLE t (id int PRIMARY KEY, n int); CREATE TABLE log (n int)",
    )
    .await;
    rows(&a, "INSERT INTO t VALUES (1, 0), (2, 0)").await;
    (server, a, b)
}

#[tokio::test]
async fn a_row_that_is_read_again_follows_writes_and_savepoints() {
    let (_server, a, b) = two_clients().await;
    let read = "SELECT n FROM t WHERE id = 1";
    assert_eq!(rows(&a, &format!("BEGIN; {read}")).await, ["0"]);
    rows(&b, "UPDATE t SET n = 9").await;
    for (change, expected) in [
        ("UPDATE t SET n = n + 1", &["1"][..]),
        ("SAVEPOINT s; DELETE FROM t", &[]),
        ("ROLLBACK TO s", &["1"]),
        ("ROLLBACK", &["9"]),
    ] {
        rows(&a, change).await;
        assert_eq!(rows(&a, read).await, expected, "{change}");
    }
}

#[tokio::test]
async fn a_prepared_change_follows_the_schema_also_when_it_runs_again() {
    let (_server, a, b) = two_clients().await;
    let increment = a.prepare(INCREMENT).await.unwrap();
    a.execute(&increment, &[&1]).await.unwrap();
    rows(&a, "BEGIN").await;
    a.execute(&increment, &[&1]).await.unwrap();
    rows(&b, "CREATE INDEX ON t (n)").await;
    rows(&a, "COMMIT").await;
    assert_eq!(rows(&b, "SELECT id FROM t WHERE n = 2").await, ["1"]);
}

#[tokio::test]
async fn the_commit_checks_the_definitions_of_all_written_tables() {
    let (_server, a, b) = two_clients().await;
    rows(&a, "BEGIN; UPDATE t SET n = 1; INSERT INTO log VALUES (-1)").await;
    rows(&b, "ALTER TABLE log ADD CHECK (n > 0)").await;
    assert_eq!(code(&a, "COMMIT").await, SqlState::T_R_SERIALIZATION_FAILURE);
}

#[tokio::test]
async fn transactions_that_contend_for_rows_all_count_once() {
    let (server, observer, _) = two_clients().await;
    let clients = [[1, 2], [2, 1]].repeat(8).into_iter().map(async |ids| {
        let client = server.connect().await;
        let increment = client.prepare(INCREMENT).await.unwrap();
        for _ in 0..10 {
            rows(&client, "BEGIN").await;
            for id in ids {
                client.execute(&increment, &[&id]).await.unwrap();
            }
            rows(&client, "INSERT INTO log VALUES (1); COMMIT").await;
        }
    });
    join_all(clients).await;
    let counts = rows(&observer, "SELECT n FROM t; SELECT count(*) FROM log").await;
    assert_eq!(counts, ["160"; 3]);
}

#[tokio::test]
async fn the_setting_serializable_prevents_write_skew() {
    let (_server, a, b) = two_clients().await;
    let level = "SELECT current_setting('transaction_isolation')";
    for (client, read, written) in [(&a, 1, 2), (&b, 2, 1)] {
        let select = client.prepare("SELECT n FROM t WHERE id = $1").await.unwrap();
        client.query(&select, &[&read]).await.unwrap();
        rows(client, "BEGIN; SET transaction_isolation = 'serializable'").await;
        client.query(&select, &[&read]).await.unwrap();
        client.execute(INCREMENT, &[&written]).await.unwrap();
        assert_eq!(rows(client, level).await, ["serializable"]);
    }
    rows(&a, "COMMIT").await;
    assert_eq!(code(&b, "COMMIT").await, SqlState::T_R_SERIALIZATION_FAILURE);
    assert_eq!(rows(&a, level).await, ["repeatable read"]);
}

#[tokio::test]
async fn a_prepared_first_statement_has_the_time_of_its_own_transaction() {
    let (_server, a, _) = two_clients().await;
    let now = a.prepare("SELECT now()::text").await.unwrap();
    rows(&a, "BEGIN").await;
    let first: String = a.query_one(&now, &[]).await.unwrap().get(0);
    assert_eq!(rows(&a, "SELECT now()::text").await, [first]);
}

#[tokio::test]
async fn another_run_neither_rewinds_a_sequence_nor_sees_its_later_values() {
    let (_server, a, b) = two_clients().await;
    rows(&a, "CREATE SEQUENCE s").await;
    rows(&a, "SELECT nextval('s')").await;
    rows(
        &a,
        "BEGIN; INSERT INTO log VALUES (currval('s')); SELECT setval('s', 100); UPDATE t SET n = n + 1",
    )
    .await;
    assert_eq!(rows(&b, "SELECT nextval('s')").await, ["101"]);
    rows(&b, "UPDATE t SET n = 9").await;
    rows(&a, "COMMIT").await;
    assert_eq!(rows(&b, "SELECT n FROM log").await, ["1"]);
    assert_eq!(rows(&b, "SELECT nextval('s')").await, ["102"]);
    assert_eq!(rows(&a, "SELECT currval('s')").await, ["100"]);
}
