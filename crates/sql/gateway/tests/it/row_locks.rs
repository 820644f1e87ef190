//! FOR UPDATE: of two holders of a row's lock, the second to commit sees what the first did.

use futures::FutureExt;
use futures::future::join;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::server::{Server, code, error, rows};
use crate::waits::script::until_done_or_waiting;

const TABLES: &str = "
    CREATE TABLE parent (id int PRIMARY KEY, name text); INSERT INTO parent VALUES (1, 'a'), (2, 'b');
    CREATE TABLE keyless (name text); INSERT INTO keyless VALUES ('a'), ('b');
    CREATE TABLE child (number bigint);
    CREATE VIEW names AS SELECT name FROM parent;
    CREATE VIEW pairs AS SELECT name, 1 AS one FROM names JOIN keyless USING (name)";
const NUMBER: &str = "INSERT INTO child SELECT count(*) FROM child";
const BY_KEY: &str = "SELECT * FROM parent WHERE id = 1 FOR UPDATE";

async fn two_sessions() -> (Server, Client, Client) {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    rows(&a, TABLES).await;
    (server, a, b)
}

/// Whether two overlapping transactions that begin like this take effect one after the other.
async fn exclude(a: &Client, first: &str, b: &Client, second: &str) -> bool {
    rows(a, "DELETE FROM child").await;
    rows(a, &format!("BEGIN; {first}; {NUMBER}")).await;
    let second = format!("BEGIN; {second}; {NUMBER}");
    let begun = rows(b, &second).shared();
    until_done_or_waiting(a, begun.clone()).await;
    let ends = join(
        a.batch_execute("COMMIT"),
        begun.then(|_| b.batch_execute("COMMIT")),
    )
    .await;
    assert!(ends.0.is_ok() || ends.1.is_ok(), "{ends:?}");
    match ends.0.and(ends.1) {
        Ok(()) => rows(a, "SELECT number FROM child ORDER BY 1").await == ["0", "1"],
        Err(failed) => {
            assert_eq!(failed.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
            true
        }
    }
}

#[tokio::test]
async fn every_way_to_lock_a_row_excludes_the_others() {
    let locks = [
        BY_KEY,
        "SELECT 1 FROM parent WHERE name = 'a' FOR NO KEY UPDATE",
        "SELECT 1 FROM parent WHERE id = 1 FOR SHARE",
        "SELECT * FROM names WHERE name = 'a' FOR UPDATE",
        "SELECT one FROM pairs p ORDER BY name LIMIT 1 FOR UPDATE OF p",
        "SELECT * FROM (SELECT name FROM parent) s WHERE name = 'a' FOR UPDATE",
        "SELECT * FROM (SELECT name, 'x' FROM parent ORDER BY id LIMIT 1) s FOR UPDATE OF s",
        "SELECT * FROM (WITH w AS (SELECT 1 AS id) SELECT name FROM w JOIN parent USING (id)) s FOR UPDATE",
        "SELECT k.name FROM keyless k JOIN parent p (x, y) ON y = k.name AND x = 1 FOR UPDATE OF p",
        "SELECT * FROM generate_series(1, 1) g, LATERAL (SELECT name FROM parent WHERE id = g) s FOR UPDATE",
        "WITH w AS (SELECT id FROM parent WHERE id = 1 FOR UPDATE) SELECT * FROM w",
        "(SELECT id FROM parent WHERE id = 1) FOR UPDATE",
        "SELECT * FROM (SELECT * FROM parent FOR UPDATE) s WHERE id = 1",
        "DECLARE c CURSOR FOR SELECT id FROM parent WHERE id = 1 FOR UPDATE;
         SAVEPOINT s; DELETE FROM keyless; ROLLBACK TO s; FETCH ALL c",
        "DECLARE c CURSOR FOR SELECT id FROM parent WHERE id = 1 FOR UPDATE; FETCH ALL c",
        "INSERT INTO parent VALUES (1) ON CONFLICT (id) DO UPDATE SET name = 'c' WHERE false",
        "UPDATE parent SET name = name WHERE id = 1",
        "SELECT 1 FROM parent WHERE id = 1 FOR UPDATE; SAVEPOINT s; DELETE FROM parent; ROLLBACK TO s",
    ];
    let (_server, a, b) = two_sessions().await;
    for lock in locks {
        assert!(exclude(&a, lock, &b, BY_KEY).await, "first: {lock}");
        assert!(exclude(&a, BY_KEY, &b, lock).await, "second: {lock}");
        let other = "SELECT * FROM parent WHERE id = 2 FOR UPDATE";
        assert!(!exclude(&a, lock, &b, other).await, "another row: {lock}");
        assert_eq!(rows(&a, "SELECT * FROM parent").await, ["1|a", "2|b"], "{lock}");
    }
    assert!(exclude(&a, "LOCK parent IN EXCLUSIVE MODE", &b, BY_KEY).await);
    assert!(exclude(&a, BY_KEY, &b, "LOCK parent IN EXCLUSIVE MODE").await);
    let keyless = "SELECT * FROM keyless WHERE name = 'a' FOR UPDATE";
    assert!(exclude(&a, "SELECT * FROM pairs FOR UPDATE", &b, keyless).await);
    assert_eq!(rows(&a, "SELECT * FROM parent").await, ["1|a", "2|b"]);
    assert_eq!(rows(&a, "SELECT * FROM pairs FOR UPDATE").await, ["a|1", "b|1"]);
}

#[tokio::test]
async fn rows_that_a_query_does_not_lock_stay_free() {
    let (_server, a, b) = two_sessions().await;
    for free in [
        "SELECT * FROM keyless k JOIN names USING (name) FOR UPDATE OF k",
        "SELECT * FROM keyless WHERE name IN (SELECT name FROM parent) FOR UPDATE",
        "WITH w AS (SELECT * FROM parent) SELECT * FROM w FOR UPDATE",
        "SAVEPOINT s; SELECT * FROM parent FOR UPDATE; ROLLBACK TO s",
    ] {
        assert!(!exclude(&a, free, &b, BY_KEY).await, "{free}");
    }
}

#[tokio::test]
async fn locks_on_more_rows_than_a_transaction_can_write_exclude_too() {
    let (_server, a, b) = two_sessions().await;
    let tables = "CREATE TABLE many AS SELECT generate_series(1, 12000) AS id;
        CREATE TABLE wide (id int, body text)";
    rows(&a, tables).await;
    for id in 1..=12 {
        rows(
            &a,
            &format!("INSERT INTO wide VALUES ({id}, repeat('x', 1000000))"),
        )
        .await;
    }
    for (table, last) in [("many", 12_000), ("wide", 12)] {
        let all = format!("SELECT count(*) FROM (SELECT id FROM {table} FOR UPDATE) s");
        let one = format!("SELECT id FROM {table} WHERE id = {last} FOR UPDATE");
        assert!(exclude(&a, &all, &b, &one).await, "{table}");
        assert!(exclude(&a, &one, &b, &all).await, "{table}");
    }
}

#[tokio::test]
async fn a_client_that_has_seen_the_old_count_gets_a_conflict() {
    let (_server, a, b) = two_sessions().await;
    let text = format!("{BY_KEY}; INSERT INTO child VALUES (0)");
    rows(&b, "BEGIN; SELECT count(*) FROM child").await;
    rows(&a, &format!("BEGIN; {text}; COMMIT")).await;
    rows(&b, &text).await;
    let detail = "Another transaction has locked or changed the row with (id)=(1) of table \"parent\".";
    assert_eq!(error(&b, "COMMIT").await.detail(), Some(detail));
}

#[tokio::test]
async fn results_that_are_not_rows_of_tables_cannot_be_locked() {
    let (_server, a, _) = two_sessions().await;
    rows(&a, "CREATE VIEW total AS SELECT count(*) FROM parent").await;
    for query in [
        "SELECT DISTINCT name FROM parent",
        "SELECT name, rank() OVER () FROM parent",
        "SELECT * FROM total",
        "SELECT * FROM (SELECT name FROM parent GROUP BY name) s",
        "SELECT * FROM (SELECT name FROM parent UNION SELECT name FROM keyless) s",
        "SELECT name FROM parent UNION SELECT name FROM keyless",
        "VALUES (1)",
    ] {
        let found = code(&a, &format!("{query} FOR UPDATE")).await;
        assert_eq!(found, SqlState::FEATURE_NOT_SUPPORTED, "{query}");
    }
}
