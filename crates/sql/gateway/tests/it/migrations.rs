//! Migrations and LOCK TABLE with concurrent writers: no acknowledged commit is lost.

use futures::FutureExt;
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use super::server::{Server, code, error, rows};
use crate::waits::script::until_done_or_waiting;

const TABLES: &str = "CREATE TABLE t (id int PRIMARY KEY, a int); INSERT INTO t VALUES (1, 10);
    CREATE TABLE kept (id int, a int); CREATE VIEW v AS SELECT a FROM t";

/// Each migration, and the query that finds the rows afterwards.
const MIGRATIONS: [(&str, &str); 8] = [
    (
        "DROP VIEW v; ALTER TABLE t RENAME TO o; CREATE TABLE t (id int, a int);
         INSERT INTO t SELECT * FROM o; DROP TABLE o",
        "SELECT id, a FROM t",
    ),
    (
        "DROP VIEW v; ALTER TABLE t ADD b int; UPDATE t SET b = a; ALTER TABLE t DROP a",
        "SELECT id, b FROM t",
    ),
    (
        "LOCK TABLE t; INSERT INTO kept SELECT * FROM t; TRUNCATE t",
        "SELECT * FROM kept",
    ),
    (
        "INSERT INTO kept SELECT * FROM t; TRUNCATE t",
        "SELECT * FROM kept",
    ),
    (
        "LOCK v IN SHARE MODE; INSERT INTO kept SELECT * FROM t",
        "SELECT * FROM kept",
    ),
    (
        "LOCK t; SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; INSERT INTO kept SELECT * FROM t;
         SET TRANSACTION READ ONLY",
        "SELECT * FROM kept",
    ),
    (
        "CREATE TABLE n AS SELECT * FROM t; DROP TABLE t CASCADE; ALTER TABLE n RENAME TO t",
        "SELECT * FROM t",
    ),
    (
        "CREATE SCHEMA old; CREATE TABLE n AS SELECT t.* FROM generate_series(1, 5) g JOIN t ON id = g;
         ALTER TABLE t SET SCHEMA old",
        "SELECT * FROM n",
    ),
];

async fn two_sessions() -> (Server, Client, Client) {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    rows(&a, TABLES).await;
    (server, a, b)
}

#[tokio::test]
async fn a_migration_keeps_what_others_commit_meanwhile() {
    let writes: [(&str, &[&str]); 3] = [
        ("INSERT INTO t VALUES (2, 20)", &["1|10", "2|20"]),
        ("UPDATE t SET a = 11", &["1|11"]),
        ("DELETE FROM t", &[]),
    ];
    for (migration, query) in MIGRATIONS {
        for (write, expected) in writes {
            let (_server, a, b) = two_sessions().await;
            rows(&a, &format!("BEGIN; {migration}")).await;
            let written = rows(&b, write).shared();
            until_done_or_waiting(&a, written.clone()).await;
            let has_waited = written.peek().is_none();
            if let Err(failed) = a.batch_execute("COMMIT").await {
                assert_eq!(failed.code(), Some(&SqlState::T_R_SERIALIZATION_FAILURE));
                rows(&a, &format!("BEGIN; {migration}; COMMIT")).await;
            }
            written.await;
            // A lock makes the writer come after the migration.
            let expected = if has_waited { &["1|10"] } else { expected };
            let found = rows(&b, &format!("{query} ORDER BY 1")).await;
            assert_eq!(found, expected, "{write} during {migration}");
        }
    }
}

#[tokio::test]
async fn a_writer_that_commits_after_a_lock_sees_what_its_holder_did() {
    let (_server, a, b) = two_sessions().await;
    rows(&b, "BEGIN; INSERT INTO t SELECT 2, count(*) FROM kept").await;
    rows(&a, "BEGIN; LOCK t; INSERT INTO kept SELECT * FROM t; COMMIT").await;
    rows(&b, "COMMIT").await;
    assert_eq!(rows(&b, "SELECT a FROM t WHERE id = 2").await, ["1"]);
}

#[tokio::test]
async fn a_block_does_not_discard_rows_that_were_written_meanwhile() {
    for discard in ["TRUNCATE t", "DROP TABLE t CASCADE; CREATE TABLE t (id int)"] {
        let (_server, a, b) = two_sessions().await;
        rows(&a, &format!("BEGIN; {discard}")).await;
        rows(&b, "INSERT INTO t VALUES (2, 20)").await;
        let failed = error(&a, "COMMIT").await;
        assert_eq!(failed.code(), &SqlState::T_R_SERIALIZATION_FAILURE);
        let detail = "Another transaction has changed the row with (id)=(2) of table \"t\".";
        assert_eq!(failed.detail(), Some(detail));
        assert_eq!(rows(&b, "SELECT count(*) FROM t").await, ["2"]);
        // As its hint says.
        rows(&a, &format!("BEGIN; {discard}; COMMIT")).await;
        assert_eq!(rows(&b, "SELECT count(*) FROM t").await, ["0"]);
    }
}

#[tokio::test]
async fn no_replay_discards_rows_that_were_written_meanwhile() {
    let load = "INSERT INTO kept SELECT generate_series(1, 11000)";
    let (_server, a, b) = two_sessions().await;
    // Another conflict hides that of the row.
    for (meanwhile, next, count) in [
        (load, "COMMIT", "11000"),
        (
            "INSERT INTO kept VALUES (1); CREATE TABLE other (n int)",
            "COMMIT",
            "1",
        ),
        ("INSERT INTO kept VALUES (1)", &format!("{load}; COMMIT"), "1"),
    ] {
        rows(&a, "TRUNCATE kept").await;
        rows(&a, "BEGIN; TRUNCATE kept").await;
        rows(&b, meanwhile).await;
        assert_eq!(code(&a, next).await, SqlState::T_R_SERIALIZATION_FAILURE);
        rows(&a, "ROLLBACK").await;
        assert_eq!(rows(&b, "SELECT count(*) FROM kept").await, [count]);
    }
    // Rows from before the statement may go, also in a replay.
    rows(&a, "BEGIN; SELECT 1").await;
    rows(&b, "INSERT INTO kept VALUES (2)").await;
    rows(&a, "TRUNCATE kept").await;
    rows(&b, "DROP TABLE other").await;
    rows(&a, "COMMIT").await;
    assert_eq!(rows(&b, "SELECT count(*) FROM kept").await, ["0"]);
}

/// With its token asked for, a transaction is not replayed, so every conflict shows.
#[tokio::test]
async fn writers_do_not_disturb_what_does_not_exclude_them() {
    let (_server, a, b) = two_sessions().await;
    for harmless in [
        "ALTER TABLE t ADD b int DEFAULT 1; INSERT INTO kept SELECT 1, count(*) FROM kept",
        "LOCK t IN ACCESS SHARE MODE; INSERT INTO kept SELECT * FROM t",
        "LOCK t IN ROW EXCLUSIVE MODE; INSERT INTO kept SELECT * FROM t",
        "SAVEPOINT s; LOCK t; ROLLBACK TO s; INSERT INTO kept SELECT * FROM t",
        "SAVEPOINT s; TRUNCATE t; ROLLBACK TO s; INSERT INTO kept SELECT * FROM t",
        "SET TRANSACTION READ ONLY; LOCK t IN ROW SHARE MODE; SELECT * FROM t",
    ] {
        rows(&a, &format!("BEGIN; {harmless}; SHOW meridian.commit_token")).await;
        rows(&b, "INSERT INTO t VALUES (2, 20)").await;
        rows(&a, "COMMIT").await;
        assert_eq!(rows(&b, "SELECT count(*) FROM t").await, ["2"], "{harmless}");
        rows(
            &b,
            "DELETE FROM t WHERE id = 2; ALTER TABLE t DROP IF EXISTS b; DELETE FROM kept",
        )
        .await;
    }
}

/// Holders number their rows by counting. They get the same number only if their modes are
/// compatible.
#[tokio::test]
async fn holders_of_table_locks_conflict_by_their_modes() {
    let (_server, a, b) = two_sessions().await;
    for (first, second, are_compatible) in [
        ("ACCESS EXCLUSIVE", "ACCESS EXCLUSIVE", false),
        ("SHARE ROW EXCLUSIVE", "EXCLUSIVE", false),
        ("ROW EXCLUSIVE", "SHARE", false),
        ("SHARE", "ROW EXCLUSIVE", false),
        ("ROW SHARE", "EXCLUSIVE", false),
        ("SHARE UPDATE EXCLUSIVE", "SHARE UPDATE EXCLUSIVE", false),
        ("ROW EXCLUSIVE", "ROW EXCLUSIVE", true),
        ("ROW EXCLUSIVE", "SHARE UPDATE EXCLUSIVE", true),
    ] {
        let texts = [first, second]
            .map(|mode| format!("BEGIN; LOCK t IN {mode} MODE; INSERT INTO kept SELECT count(*) FROM kept"));
        rows(&a, &texts[0]).await;
        let begun = rows(&b, &texts[1]).shared();
        until_done_or_waiting(&a, begun.clone()).await;
        rows(&a, "COMMIT").await;
        begun.await;
        rows(&b, "COMMIT").await;
        let expected = if are_compatible { ["0", "0"] } else { ["0", "1"] };
        let found = rows(&a, "SELECT id FROM kept ORDER BY 1").await;
        assert_eq!(found, expected, "{first}, {second}");
        rows(&a, "DELETE FROM kept").await;
    }
}

#[tokio::test]
async fn lock_table_checks_its_names() {
    let (_server, a, _) = two_sessions().await;
    rows(&a, "CREATE SEQUENCE s").await;
    for (text, expected) in [
        ("LOCK nothing", SqlState::UNDEFINED_TABLE),
        ("LOCK t, s", SqlState::WRONG_OBJECT_TYPE),
    ] {
        rows(&a, "BEGIN").await;
        assert_eq!(code(&a, text).await, expected);
        rows(&a, "ROLLBACK").await;
    }
    assert_eq!(code(&a, "LOCK t").await, SqlState::NO_ACTIVE_SQL_TRANSACTION);
}

#[tokio::test]
async fn two_transactions_do_not_both_commit_one_deferrable_key() {
    // The second statement has too many rows to check each value at the commit.
    for values in ["VALUES (1)", "SELECT generate_series(2600, 1, -1)"] {
        let server = Server::open().await;
        let (a, b) = (server.connect().await, server.connect().await);
        let table = "CREATE TABLE t (k int UNIQUE DEFERRABLE, other serial UNIQUE DEFERRABLE);
            INSERT INTO t VALUES (0)";
        rows(&a, table).await;
        rows(&b, &format!("BEGIN; INSERT INTO t {values}")).await;
        rows(&a, "INSERT INTO t VALUES (1)").await;
        let expected = [SqlState::T_R_SERIALIZATION_FAILURE, SqlState::UNIQUE_VIOLATION];
        assert!(expected.contains(&code(&b, "COMMIT").await), "{values}");
        assert_eq!(rows(&a, "SELECT k FROM t ORDER BY k").await, ["0", "1"]);
    }
}
