//! What clients learn about commits: their outcome after a lost connection, and the rows of
//! conflicts.

use std::time::Duration;

use meridian_client::fake::{FakeCluster, Fault};
use meridian_client::{Builder, KvError};
use tokio_postgres::error::SqlState;

use crate::server::{Server, code, error, rows};

#[tokio::test]
async fn a_token_tells_the_outcome() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    a.batch_execute("CREATE TABLE t (id int PRIMARY KEY)")
        .await
        .unwrap();
    for (end, outcome) in [("COMMIT", "committed"), ("ROLLBACK", "aborted")] {
        let begin = format!("BEGIN; INSERT INTO t VALUES ({})", end.len());
        a.batch_execute(&begin).await.unwrap();
        let token = rows(&a, "SHOW meridian.commit_token").await.pop().unwrap();
        a.batch_execute(end).await.unwrap();
        let question = format!("SELECT meridian.outcome('{token}')");
        assert_eq!(rows(&b, &question).await, [outcome]);
        let time = format!("SELECT meridian.committed_at('{token}') IS NOT NULL");
        let is_committed = if end == "COMMIT" { "t" } else { "f" };
        assert_eq!(rows(&b, &time).await, [is_committed]);
    }
    assert_eq!(rows(&b, "SELECT id FROM t").await, ["6"]);
    let outside = code(&a, "SHOW meridian.commit_token").await;
    assert_eq!(outside, SqlState::NO_ACTIVE_SQL_TRANSACTION);
    let malformed = code(&a, "SELECT meridian.outcome('x')").await;
    assert_eq!(malformed, SqlState::INVALID_TEXT_REPRESENTATION);
    assert_eq!(rows(&a, "SELECT meridian.outcome(NULL) IS NULL").await, ["t"]);
}

/// The client sends COMMIT and disappears. Whatever the server has made of it, the answer is what
/// the table says.
#[tokio::test]
async fn the_outcome_is_true_after_a_lost_connection() {
    let server = Server::open().await;
    let observer = server.connect().await;
    let create = "CREATE TABLE t (id int PRIMARY KEY)";
    observer.batch_execute(create).await.unwrap();
    for number in 0..20 {
        let client = server.connect().await;
        let begin = format!("BEGIN; INSERT INTO t VALUES ({number})");
        client.batch_execute(&begin).await.unwrap();
        let token = rows(&client, "SHOW meridian.commit_token").await.pop().unwrap();
        let commit = client.batch_execute("COMMIT");
        if number % 2 == 0 {
            // The message may or may not have been sent.
            let _ = futures::FutureExt::now_or_never(commit);
        } else {
            drop(commit);
        }
        drop(client);
        let outcome = format!("SELECT meridian.outcome('{token}')");
        let outcome = rows(&observer, &outcome).await;
        let found = rows(&observer, &format!("SELECT id FROM t WHERE id = {number}")).await;
        assert_eq!(outcome, [if found.is_empty() { "aborted" } else { "committed" }]);
    }
}

/// With a token, the transaction is not replayed under another id.
#[tokio::test]
async fn a_conflict_ends_a_transaction_with_a_token() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let create = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)";
    a.batch_execute(create).await.unwrap();
    let update = "UPDATE t SET n = n + 1";
    a.batch_execute(&format!("BEGIN; {update}")).await.unwrap();
    let token = rows(&a, "SHOW meridian.commit_token").await.pop().unwrap();
    b.batch_execute(update).await.unwrap();
    assert_eq!(code(&a, "COMMIT").await, SqlState::T_R_SERIALIZATION_FAILURE);
    let outcome = format!("SELECT meridian.outcome('{token}')");
    assert_eq!(rows(&b, &outcome).await, ["aborted"]);
    assert_eq!(rows(&b, "SELECT n FROM t").await, ["1"]);
}

/// The error of a commit whose answer is lost for good tells how to ask later.
#[tokio::test]
async fn an_unknown_outcome_comes_with_the_question() {
    let server = Server::over(
        &FakeCluster::new(),
        Builder::default().deadline(Duration::from_millis(300)),
    );
    let client = server.connect().await;
    let create = "CREATE TABLE t (id int PRIMARY KEY)";
    client.batch_execute(create).await.unwrap();
    server.fake().inject([Fault::LoseReply]);
    server
        .fake()
        .fail_outcomes(std::iter::repeat_n(KvError::internal("down"), 40));
    let unknown = error(&client, "INSERT INTO t VALUES (1)").await;
    assert_eq!(unknown.code(), &SqlState::TRANSACTION_RESOLUTION_UNKNOWN);
    let hint = unknown.hint().unwrap();
    let question = hint.split_once("SELECT ").unwrap().1.trim_end_matches('.');
    let answer = loop {
        if let Ok(found) = client.query_one(&format!("SELECT {question}"), &[]).await {
            break found.get::<_, String>(0);
        }
    };
    assert_eq!(answer, "committed");
}

#[tokio::test]
async fn a_timeout_does_not_hide_an_unknown_outcome() {
    let builder = Builder::default().deadline(Duration::from_secs(2));
    let server = Server::over(&FakeCluster::new(), builder);
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id int PRIMARY KEY)").await;
    rows(&client, "SET statement_timeout = '1s'").await;
    server.fake().inject([Fault::LoseReply]);
    let busy = KvError::overloaded("busy", Duration::from_secs(60));
    server.fake().fail_outcomes([busy]);
    // The second transaction of a procedure commits like a block, but under the timeout.
    let procedure = "DO $$ BEGIN ROLLBACK; INSERT INTO t VALUES (1); COMMIT; END $$";
    assert_eq!(
        code(&client, procedure).await,
        SqlState::TRANSACTION_RESOLUTION_UNKNOWN
    );
    assert_eq!(rows(&client, "SELECT id FROM t").await, ["1"]);
}

#[tokio::test]
async fn a_timeout_does_not_fail_a_committed_explain_analyze() {
    let server = Server::open_fake().await;
    let client = server.connect().await;
    rows(
        &client,
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)",
    )
    .await;
    rows(&client, "SET statement_timeout = '2s'").await;
    server.fake().inject([Fault::LoseReply]);
    let busy = KvError::overloaded("busy", Duration::from_secs(2));
    server.fake().fail_outcomes([busy]);
    // Printing this filter passes an interrupt point.
    let list = "1,".repeat(10_000);
    let explain = format!("EXPLAIN ANALYZE UPDATE t SET n = 2 WHERE ARRAY[n] <> '{{{list}1}}'");
    rows(&client, &explain).await;
    assert_eq!(rows(&client, "SELECT n FROM t").await, ["2"]);
}

#[tokio::test]
async fn a_conflict_says_why_there_was_no_replay() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let create = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0);
        CREATE SEQUENCE s; PREPARE p(bigint) AS SELECT $1";
    a.batch_execute(create).await.unwrap();
    let many = "SELECT 1;".repeat(1_000);
    for (statements, reason) in [
        ("SELECT n FROM t", "would be different now"),
        ("SELECT 1 / (n - 1) FROM t", "has failed: division by zero"),
        (&many, "too many or too large statements"),
        ("DECLARE c CURSOR FOR SELECT 1", "not read a result"),
        (
            "SAVEPOINT x; ROLLBACK TO x; DISCARD SEQUENCES",
            "used ROLLBACK TO",
        ),
        ("SELECT 1; DISCARD SEQUENCES", "used DISCARD SEQUENCES"),
        ("SHOW meridian.commit_token", "used meridian.commit_token"),
        ("EXPLAIN ANALYZE SELECT 1", "used EXPLAIN ANALYZE"),
        ("CREATE TEMP TABLE u ()", "used CREATE TEMP"),
        ("SELECT 1; SET CONSTRAINTS ALL IMMEDIATE", "used SET CONSTRAINTS"),
        ("EXECUTE p(nextval('s'))", "arguments of EXECUTE"),
        ("CREATE TABLE u AS EXECUTE p(1)", "used CREATE TABLE AS EXECUTE"),
    ] {
        rows(&b, "UPDATE t SET n = 0").await;
        rows(&a, &format!("BEGIN; {statements}; UPDATE t SET n = 2")).await;
        rows(&b, "UPDATE t SET n = 1").await;
        let failed = a.batch_execute("COMMIT").await.expect_err(reason);
        let conflict = failed.as_db_error().unwrap();
        assert_eq!(conflict.code(), &SqlState::T_R_SERIALIZATION_FAILURE);
        let hint = conflict.hint().unwrap();
        assert!(hint.starts_with("Run the transaction again."), "{hint}");
        assert!(hint.contains(reason), "{reason}: {hint}");
        assert_eq!(rows(&a, "SELECT max(n) FROM t").await, ["1"]);
    }
}

#[tokio::test]
async fn explain_analyze_restarts_after_a_conflict_and_writes_once() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    rows(
        &a,
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)",
    )
    .await;
    rows(&b, "BEGIN; SELECT FROM t FOR UPDATE; UPDATE t SET n = 5").await;
    let winner = async {
        let observer = server.connect().await;
        while rows(&observer, "SELECT 1 FROM pg_locks WHERE NOT granted")
            .await
            .is_empty()
        {}
        rows(&b, "COMMIT").await;
    };
    let (plan, ()) = tokio::join!(rows(&a, "EXPLAIN ANALYZE UPDATE t SET n = n * 2"), winner);
    assert!(plan[0].starts_with("Update on t"), "{plan:?}");
    assert_eq!(rows(&b, "SELECT n FROM t").await, ["10"]);
}

#[tokio::test]
async fn conflicts_name_the_row() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let create = "CREATE SCHEMA s; CREATE TYPE mood AS ENUM ('sad', 'ok');
        CREATE TABLE s.account (owner text, m mood, n int, PRIMARY KEY (owner, m));
        INSERT INTO s.account VALUES ('ann', 'ok', 0), ('bob', 'sad', 0)";
    a.batch_execute(create).await.unwrap();
    rows(&a, "BEGIN; SELECT n FROM s.account").await;
    b.batch_execute("UPDATE s.account SET n = 5 WHERE owner = 'ann'")
        .await
        .unwrap();
    a.batch_execute("UPDATE s.account SET n = n + 1").await.unwrap();
    let conflict = error(&a, "COMMIT").await;
    assert_eq!(conflict.code(), &SqlState::T_R_SERIALIZATION_FAILURE);
    assert_eq!(
        conflict.detail(),
        Some("Another transaction has changed the row with (owner, m)=(ann, ok) of table \"account\".")
    );
    assert_eq!(
        (conflict.schema(), conflict.table()),
        (Some("s"), Some("account"))
    );
    assert!(conflict.hint().unwrap().starts_with("Run the transaction again."));
    // The definition of a table counts as a part of it.
    a.batch_execute("BEGIN; SAVEPOINT x; INSERT INTO s.account VALUES ('eve', 'ok', 0); ROLLBACK TO x")
        .await
        .unwrap();
    a.batch_execute("INSERT INTO s.account VALUES ('eve', 'ok', 1)")
        .await
        .unwrap();
    b.batch_execute("ALTER TABLE s.account DROP n, ADD n int")
        .await
        .unwrap();
    let conflict = error(&a, "COMMIT").await;
    assert_eq!(
        conflict.detail(),
        Some("Another transaction has changed the definition of table \"account\".")
    );
}

/// After a handover, the new owner refuses all snapshots before a time that can lie in the future.
#[tokio::test]
async fn a_retry_begins_at_the_floor_of_a_new_owner() {
    let server = Server::open_fake().await;
    let (client, store) = (server.connect().await, server.store());
    let create = "CREATE TABLE t (id int PRIMARY KEY); CREATE SEQUENCE s";
    client.batch_execute(create).await.unwrap();
    // The fake's clock is a counter, which jumps only if a transaction asks for a later start.
    let now = async || store.put("clock", "").await.unwrap().timestamp;
    for statement in ["INSERT INTO t VALUES (1)", "SELECT nextval('s')"] {
        let min_start = now().await.saturating_add(Duration::from_secs(10));
        let refusal = KvError::SnapshotTooOld { min_start };
        server.fake().inject([Fault::Refuse(refusal)]);
        client.batch_execute(statement).await.unwrap();
        assert!(now().await >= min_start, "{statement}");
    }
}
