//! Online schema changes while clients write, through the protocol.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::embedded::{Embedded, Layout};
use crate::server::rows;

async fn error(client: &Client, text: &str) -> (SqlState, String, String) {
    let error = client.simple_query(text).await.unwrap_err();
    let error = error.as_db_error().unwrap();
    let detail = error.detail().unwrap_or_default().to_owned();
    (error.code().clone(), error.message().to_owned(), detail)
}

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, a int, b int);
    INSERT INTO t SELECT n, n, n % 10 FROM generate_series(1, 4000) n";
const INDEXES: &str = "SELECT relname, indisvalid FROM pg_index JOIN pg_class ON pg_class.oid = indexrelid
    WHERE indrelid = 't'::regclass AND NOT indisprimary ORDER BY 1";

#[tokio::test(flavor = "multi_thread")]
async fn clients_write_while_an_index_is_built() {
    let cluster = Embedded::start(Layout::TWO_NODES).await;
    let client = cluster.connect(0, "me").await;
    client.batch_execute(TABLE).await.unwrap();
    let stop = Arc::new(AtomicBool::new(false));
    let mut writers = Vec::new();
    for first in 0..4_i32 {
        let (writer, stop) = (cluster.connect(usize::from(first > 0), "me").await, stop.clone());
        writers.push(tokio::spawn(async move {
            let (mut id, mut count) = (first, 0);
            while !stop.load(Ordering::Relaxed) {
                id = (id * 37 + 11) % 4_000;
                let change = "UPDATE t SET a = a + 1, b = (b + 1) % 10 WHERE id = $1";
                writer.execute(change, &[&id]).await.unwrap();
                let insert = "INSERT INTO t VALUES ($1, 0, 3) ON CONFLICT (id) DO UPDATE SET b = 4";
                writer.execute(insert, &[&(id + 4_000)]).await.unwrap();
                count += 1;
            }
            count
        }));
    }
    tokio::time::sleep(Duration::from_millis(100)).await;
    client.batch_execute("CREATE INDEX t_b ON t (b)").await.unwrap();
    client
        .batch_execute("CREATE INDEX CONCURRENTLY t_ab ON t (a, b)")
        .await
        .unwrap();
    stop.store(true, Ordering::Relaxed);
    for writer in writers {
        assert!(writer.await.unwrap() > 0);
    }
    assert_eq!(rows(&client, INDEXES).await, ["t_ab|t", "t_b|t"]);
    // A tenth of the rows would be cheaper to find without the index.
    client.batch_execute("SET enable_seqscan = off").await.unwrap();
    let plan = rows(&client, "EXPLAIN SELECT * FROM t WHERE b = 3")
        .await
        .join(" ");
    assert!(plan.contains("t_b"), "{plan}");
    for value in 0..10 {
        let found = rows(&client, &format!("SELECT count(*) FROM t WHERE b = {value}")).await;
        // Without the index.
        let all = rows(&client, &format!("SELECT count(*) FROM t WHERE b + 0 = {value}")).await;
        assert_eq!(found, all);
    }
}

#[tokio::test]
async fn duplicates_and_cancelled_statements_leave_no_index() {
    let cluster = Embedded::start(Layout::TWO_NODES).await;
    let client = cluster.connect(0, "me").await;
    client.batch_execute(TABLE).await.unwrap();
    client
        .batch_execute("UPDATE t SET a = 7 WHERE id = 3999")
        .await
        .unwrap();
    let (code, message, detail) = error(&client, "CREATE UNIQUE INDEX t_a ON t (a)").await;
    assert_eq!(code, SqlState::UNIQUE_VIOLATION);
    assert_eq!(message, "could not create unique index \"t_a\"");
    assert_eq!(detail, "Key (a)=(7) is duplicated.");
    let (code, ..) = error(&client, "ALTER TABLE t ADD UNIQUE (a)").await;
    assert_eq!(code, SqlState::UNIQUE_VIOLATION);
    let timeout = "SET statement_timeout = 1";
    // In a session of its own, because even RESET can take longer.
    let hasty = cluster.connect(0, "me").await;
    hasty.batch_execute(timeout).await.unwrap();
    let (code, ..) = error(&hasty, "CREATE INDEX t_b ON t (b)").await;
    assert_eq!(code, SqlState::QUERY_CANCELED);
    assert!(rows(&client, INDEXES).await.is_empty());
    let again = "UPDATE t SET a = 3999 WHERE id = 3999; ALTER TABLE t ADD CONSTRAINT t_a UNIQUE (a)";
    for statement in again.split(';') {
        client.batch_execute(statement).await.unwrap();
    }
    assert_eq!(rows(&client, INDEXES).await, ["t_a|t"]);
}

#[tokio::test]
async fn constraints_are_validated_later() {
    let cluster = Embedded::start(Layout::TWO_NODES).await;
    let (client, writer) = (cluster.connect(0, "me").await, cluster.connect(1, "me").await);
    client.batch_execute(TABLE).await.unwrap();
    let add = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p SELECT generate_series(1, 9);
        ALTER TABLE t ADD CONSTRAINT t_b CHECK (b > 0) NOT VALID;
        ALTER TABLE t ADD CONSTRAINT t_p FOREIGN KEY (b) REFERENCES p NOT VALID";
    client.batch_execute(add).await.unwrap();
    let state = "SELECT conname, convalidated, pg_get_constraintdef(oid) FROM pg_constraint
        WHERE conrelid = 't'::regclass AND contype <> 'p' ORDER BY 1";
    let not_valid = [
        "t_b|f|CHECK ((b > 0)) NOT VALID",
        "t_p|f|FOREIGN KEY (b) REFERENCES p(id) NOT VALID",
    ];
    assert_eq!(rows(&client, state).await, not_valid);
    let new = "INSERT INTO t VALUES (5000, 1, 0)";
    assert_eq!(error(&client, new).await.0, SqlState::CHECK_VIOLATION);
    let (code, ..) = error(&client, "ALTER TABLE t VALIDATE CONSTRAINT t_b").await;
    assert_eq!(code, SqlState::CHECK_VIOLATION);
    let (code, _, detail) = error(&client, "ALTER TABLE t VALIDATE CONSTRAINT t_p").await;
    assert_eq!(code, SqlState::FOREIGN_KEY_VIOLATION);
    assert_eq!(detail, "Key (b)=(0) is not present in table \"p\".");
    client
        .batch_execute("UPDATE t SET b = 1 WHERE b = 0")
        .await
        .unwrap();
    // It does not conflict with others who write the table meanwhile.
    client
        .batch_execute("BEGIN; ALTER TABLE t VALIDATE CONSTRAINT t_b")
        .await
        .unwrap();
    writer
        .batch_execute("UPDATE t SET b = 2 WHERE id = 10")
        .await
        .unwrap();
    client
        .batch_execute("ALTER TABLE t VALIDATE CONSTRAINT t_p; COMMIT")
        .await
        .unwrap();
    let valid = ["t_b|t|CHECK ((b > 0))", "t_p|t|FOREIGN KEY (b) REFERENCES p(id)"];
    assert_eq!(rows(&client, state).await, valid);
}

#[tokio::test]
async fn constraints_take_over_indexes() {
    let cluster = Embedded::start(Layout::TWO_NODES).await;
    let client = cluster.connect(0, "me").await;
    let table = "CREATE TABLE t (a int, b int); INSERT INTO t VALUES (2, 1), (1, 2);
        CREATE UNIQUE INDEX t_a ON t (a); CREATE UNIQUE INDEX t_b ON t (b); CREATE INDEX t_ab ON t (a, b)";
    client.batch_execute(table).await.unwrap();
    let (code, message, _) = error(&client, "ALTER TABLE t ADD UNIQUE USING INDEX t_ab").await;
    assert_eq!(code, SqlState::WRONG_OBJECT_TYPE);
    assert_eq!(message, "\"t_ab\" is not a unique index");
    let adopt = "ALTER TABLE t ADD CONSTRAINT t_pkey PRIMARY KEY USING INDEX t_a;
        ALTER TABLE t ADD UNIQUE USING INDEX t_b; CREATE TABLE c (a int REFERENCES t); INSERT INTO c VALUES (1)";
    client.batch_execute(adopt).await.unwrap();
    let constraints = "SELECT conname, contype, pg_get_constraintdef(oid) FROM pg_constraint
        WHERE conrelid = 't'::regclass ORDER BY 1";
    let expected = ["t_b|u|UNIQUE (b)", "t_pkey|p|PRIMARY KEY (a)"];
    assert_eq!(rows(&client, constraints).await, expected);
    let null = error(&client, "INSERT INTO t VALUES (NULL, 3)").await;
    assert_eq!(null.0, SqlState::NOT_NULL_VIOLATION);
    let twice = error(&client, "INSERT INTO t VALUES (1, 3)").await;
    assert_eq!(twice.0, SqlState::UNIQUE_VIOLATION);
    let referenced = error(&client, "DELETE FROM t WHERE a = 1").await;
    assert_eq!(referenced.0, SqlState::FOREIGN_KEY_VIOLATION);
}

#[tokio::test(flavor = "multi_thread")]
async fn indexes_are_rebuilt_while_clients_write() {
    let cluster = Embedded::start(Layout::TWO_NODES).await;
    let client = cluster.connect(0, "me").await;
    client.batch_execute(TABLE).await.unwrap();
    client
        .batch_execute("ALTER TABLE t ADD CONSTRAINT t_a UNIQUE (a)")
        .await
        .unwrap();
    client.batch_execute("CREATE INDEX t_b ON t (b)").await.unwrap();
    let numbers = "SELECT 't_a'::regclass::oid, 't_b'::regclass::oid";
    let before = rows(&client, numbers).await;
    let stop = Arc::new(AtomicBool::new(false));
    let (writer, stopped) = (cluster.connect(1, "me").await, stop.clone());
    let writes = tokio::spawn(async move {
        let (mut id, mut count) = (1, 0);
        while !stopped.load(Ordering::Relaxed) {
            id = (id * 37 + 11) % 4_000;
            let change = "INSERT INTO t VALUES ($1, $1, 3) ON CONFLICT (a) DO UPDATE SET b = (t.b + 1) % 10";
            writer.execute(change, &[&id]).await.unwrap();
            count += 1;
        }
        count
    });
    for text in [
        "REINDEX INDEX t_b",
        "REINDEX TABLE CONCURRENTLY t",
        "REINDEX (VERBOSE) SCHEMA public",
        "REINDEX DATABASE meridian",
    ] {
        client.batch_execute(text).await.unwrap();
    }
    stop.store(true, Ordering::Relaxed);
    assert!(writes.await.unwrap() > 0);
    assert_eq!(rows(&client, INDEXES).await, ["t_a|t", "t_b|t"]);
    assert_eq!(rows(&client, numbers).await, before);
    for value in 0..10 {
        let found = rows(&client, &format!("SELECT count(*) FROM t WHERE b = {value}")).await;
        let all = rows(&client, &format!("SELECT count(*) FROM t WHERE b + 0 = {value}")).await;
        assert_eq!(found, all);
    }
    let (code, message, _) = error(&client, "INSERT INTO t VALUES (9000, 7, 7)").await;
    assert_eq!(code, SqlState::UNIQUE_VIOLATION);
    assert!(message.contains("\"t_a\""), "{message}");
    // Within a transaction, they are built with it.
    client
        .batch_execute("BEGIN; REINDEX TABLE t; COMMIT")
        .await
        .unwrap();
    assert_eq!(rows(&client, INDEXES).await, ["t_a|t", "t_b|t"]);
    let refused = "BEGIN; REINDEX SCHEMA public";
    assert_eq!(error(&client, refused).await.0, SqlState::ACTIVE_SQL_TRANSACTION);
    client.batch_execute("ROLLBACK").await.unwrap();
    let wrong = error(&client, "REINDEX INDEX t").await;
    assert_eq!(wrong.1, "\"t\" is not an index");
}
