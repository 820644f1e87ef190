//! What clients learn about commits: their outcome after a lost connection, and the rows of
//! conflicts.

use std::time::Duration;

use meridian_client::KvError;
use meridian_sql::engine::Options;
use tokio::time::sleep;
use tokio_postgres::error::SqlState;

use crate::embedded::DEADLINE;
use crate::embedded::relay::Fault;
use crate::nodes::answer;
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

/// Runs a statement whose commit succeeds and loses its answer. The node learns no outcome until
/// `meanwhile` has ended. A statement that times out before its commit is run again.
async fn in_doubt<T>(server: &Server, statement: impl AsyncFn() -> T, meanwhile: impl Future) -> T {
    let relay = server.relay();
    let before = relay.requests();
    relay.inject(Fault::LoseReply);
    relay.hide_outcomes(true);
    let committing = async {
        loop {
            let result = statement().await;
            if relay.requests().commits > before.commits {
                return result;
            }
        }
    };
    let doubting = async {
        while relay.requests().outcomes == before.outcomes {
            sleep(Duration::from_millis(5)).await;
        }
        meanwhile.await;
        relay.hide_outcomes(false);
    };
    let both = async { tokio::join!(committing, doubting).0 };
    tokio::time::timeout(3 * DEADLINE, both).await.unwrap()
}

/// Moves the clock of the test's runtime, on which the node runs, past the deadline of its client.
async fn pass_deadline() {
    tokio::time::pause();
    tokio::time::advance(DEADLINE).await;
    tokio::time::resume();
}

/// The error of a commit whose answer is lost for good tells how to ask later.
#[tokio::test]
async fn an_unknown_outcome_comes_with_the_question() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id int PRIMARY KEY)").await;
    let insert = async || error(&client, "INSERT INTO t VALUES (1)").await;
    let unknown = in_doubt(&server, insert, pass_deadline()).await;
    assert_eq!(unknown.code(), &SqlState::TRANSACTION_RESOLUTION_UNKNOWN);
    let hint = unknown.hint().unwrap();
    let question = hint.split_once("SELECT ").unwrap().1.trim_end_matches('.');
    assert_eq!(rows(&client, &format!("SELECT {question}")).await, ["committed"]);
}

#[tokio::test]
async fn a_timeout_does_not_hide_an_unknown_outcome() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id int PRIMARY KEY)").await;
    rows(&client, "SET statement_timeout = '1s'").await;
    // The second transaction of a procedure commits like a block, but under the timeout.
    let procedure = async || {
        code(
            &client,
            "DO $$ BEGIN ROLLBACK; INSERT INTO t VALUES (1); COMMIT; END $$",
        )
        .await
    };
    let meanwhile = async {
        sleep(Duration::from_secs(1)).await;
        pass_deadline().await;
    };
    assert_eq!(
        in_doubt(&server, procedure, meanwhile).await,
        SqlState::TRANSACTION_RESOLUTION_UNKNOWN
    );
    assert_eq!(rows(&server.connect().await, "SELECT id FROM t").await, ["1"]);
}

#[tokio::test]
async fn a_timeout_does_not_fail_a_committed_explain_analyze() {
    let (server, _) = Server::with_engine(Options::default()).await;
    let client = server.connect().await;
    rows(
        &client,
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)",
    )
    .await;
    rows(&client, "SET statement_timeout = '2s'").await;
    // Printing this filter passes an interrupt point.
    let list = "1,".repeat(10_000);
    let explain = format!("EXPLAIN ANALYZE UPDATE t SET n = 2 WHERE ARRAY[n] <> '{{{list}1}}'");
    let meanwhile = async { sleep(Duration::from_secs(2)).await };
    let plan = in_doubt(&server, async || answer(&client, &explain).await, meanwhile).await;
    assert!(plan.starts_with("Update on t"), "{plan}");
    assert_eq!(rows(&server.connect().await, "SELECT n FROM t").await, ["2"]);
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
    let (server, _) = Server::with_engine(Options::default()).await;
    let (client, store) = (server.connect().await, server.store());
    let create = "CREATE TABLE t (id int PRIMARY KEY); CREATE SEQUENCE s";
    client.batch_execute(create).await.unwrap();
    let now = async || store.put("clock", "").await.unwrap().timestamp;
    for statement in ["INSERT INTO t VALUES (1)", "SELECT nextval('s')"] {
        let min_start = now().await.saturating_add(Duration::from_millis(100));
        let refusal = KvError::SnapshotTooOld { min_start };
        server.relay().inject(Fault::Refuse(refusal));
        client.batch_execute(statement).await.unwrap();
        assert!(server.relay().requests().min_start >= min_start.0, "{statement}");
        assert!(now().await >= min_start, "{statement}");
    }
}
