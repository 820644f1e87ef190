//! Programs for Aurora DSQL, and its limits.

use tokio_postgres::error::SqlState;

use super::server::{Server, code, error, rows};

const LIMITS: &str = "SET meridian.limits = 'dsql'";

#[tokio::test]
async fn what_dsql_refuses_is_refused() {
    let server = Server::open().await;
    let client = server.connect().await;
    client
        .batch_execute("CREATE TABLE t (id int PRIMARY KEY, a int)")
        .await
        .unwrap();
    let unsupported = [
        "TRUNCATE t",
        "CREATE TABLE whole (id int) PARTITION BY LIST (id)",
        "CREATE TABLE part PARTITION OF whole DEFAULT",
        "ALTER TABLE whole DETACH PARTITION part",
        "ALTER TABLE whole ATTACH PARTITION part DEFAULT",
        "CREATE INDEX ON t (a)",
        "CREATE TEMP TABLE s (id int)",
        "CREATE TABLE s (id int, a int[])",
        "CREATE TYPE mood AS ENUM ('ok')",
        "ALTER TABLE t ADD CHECK (a > 0)",
        "BEGIN ISOLATION LEVEL SERIALIZABLE",
        "BEGIN; SAVEPOINT a",
        "BEGIN; CREATE TABLE a (id int); CREATE TABLE b (id int)",
        "BEGIN; CREATE TABLE a (id int); INSERT INTO t VALUES (1)",
        "BEGIN; INSERT INTO t VALUES (1); CREATE TABLE a (id int)",
    ];
    for text in unsupported {
        client.batch_execute(LIMITS).await.unwrap();
        assert_eq!(
            code(&client, text).await,
            SqlState::FEATURE_NOT_SUPPORTED,
            "{text}"
        );
        client.batch_execute("ROLLBACK").await.unwrap();
        client.batch_execute("RESET meridian.limits").await.unwrap();
        client.batch_execute(text).await.unwrap();
        client.batch_execute("ROLLBACK").await.unwrap();
    }
    let wrong = code(&client, "SET meridian.limits = 'oracle'").await;
    assert_eq!(wrong, SqlState::INVALID_PARAMETER_VALUE);
}

#[tokio::test]
async fn a_transaction_changes_a_limited_number_of_rows() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TABLE t (id int PRIMARY KEY, a int, b text); CREATE INDEX ON t (a)";
    client.batch_execute(create).await.unwrap();
    client.batch_execute(LIMITS).await.unwrap();
    let insert = |count: u32| format!("INSERT INTO t SELECT n, n FROM generate_series(1, {count}) n");
    assert_eq!(
        code(&client, &insert(3_001)).await,
        SqlState::PROGRAM_LIMIT_EXCEEDED
    );
    client.batch_execute(&insert(3_000)).await.unwrap();
    assert_eq!(rows(&client, "SELECT count(*) FROM t").await, ["3000"]);
    let large = "UPDATE t SET b = repeat('x', 20000) WHERE id <= 600";
    assert_eq!(code(&client, large).await, SqlState::PROGRAM_LIMIT_EXCEEDED);
    client.batch_execute("RESET meridian.limits").await.unwrap();
    client.batch_execute(large).await.unwrap();
}

#[tokio::test]
async fn each_transaction_may_change_the_schema_or_rows_anew() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, LIMITS).await;
    for text in [
        "CREATE TABLE t (id int PRIMARY KEY, a int)",
        "INSERT INTO t VALUES (1, 1)",
        "CREATE INDEX ASYNC ON t (a)",
        "SELECT * FROM sys.jobs",
        "UPDATE t SET a = 2",
        "BEGIN; CREATE TABLE u (id int); COMMIT AND CHAIN; INSERT INTO u VALUES (1); COMMIT",
        "BEGIN; CREATE TABLE v (id int); ROLLBACK",
        "DELETE FROM u",
    ] {
        rows(&client, text).await;
    }
    // The same as drivers send it: preparing a statement already begins its transaction.
    for text in [
        "CREATE TABLE v (id int)",
        "INSERT INTO v VALUES (1)",
        "DROP TABLE u",
    ] {
        client.execute(text, &[]).await.unwrap();
    }
    assert_eq!(rows(&client, "SELECT t.a, v.id FROM t, v").await.len(), 1);
}

/// Without the limits, the server replays the transaction, and the program learns nothing.
#[tokio::test]
async fn conflicts_reach_the_program() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    a.batch_execute("CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0)")
        .await
        .unwrap();
    for limits in ["dsql", "default"] {
        a.batch_execute(&format!("SET meridian.limits = '{limits}'"))
            .await
            .unwrap();
        let change = "UPDATE t SET n = n + 1";
        a.batch_execute(&format!("BEGIN; {change}")).await.unwrap();
        b.batch_execute(change).await.unwrap();
        match limits {
            "dsql" => {
                let conflict = error(&a, "COMMIT").await;
                assert!(conflict.message().contains("OC000"), "{conflict}");
            }
            _ => a.batch_execute("COMMIT").await.unwrap(),
        }
    }
    assert_eq!(rows(&b, "SELECT n FROM t").await, ["3"]);
    a.batch_execute(LIMITS).await.unwrap();
    a.batch_execute("BEGIN; INSERT INTO t VALUES (2, 0)")
        .await
        .unwrap();
    b.batch_execute("ALTER TABLE t ADD COLUMN c int").await.unwrap();
    let conflict = error(&a, "COMMIT").await;
    assert!(conflict.message().contains("OC001"), "{conflict}");
}

#[tokio::test]
async fn a_constraint_is_validated_as_a_job() {
    let server = Server::open().await;
    let client = server.connect().await;
    // The word is no keyword.
    rows(
        &client,
        "CREATE TABLE async (n int); INSERT INTO async VALUES (0)",
    )
    .await;
    rows(
        &client,
        "ALTER TABLE async ADD CONSTRAINT c CHECK (n > 0) NOT VALID",
    )
    .await;
    let validate = "ALTER TABLE ASYNC async VALIDATE CONSTRAINT c";
    for text in [validate, "ALTER TABLE async VALIDATE CONSTRAINT c"] {
        assert_eq!(code(&client, text).await, SqlState::CHECK_VIOLATION);
    }
    rows(&client, "UPDATE async SET n = 1").await;
    let job: String = client.query_one(validate, &[]).await.unwrap().get("job_id");
    rows(&client, &format!("CALL sys.wait_for_job('{job}')")).await;
    let jobs = rows(&client, "SELECT job_id, status, job_type FROM sys.jobs").await;
    assert_eq!(jobs, [format!("{job}|completed|VALIDATE_CONSTRAINT")]);
    let is_valid = "SELECT convalidated FROM pg_constraint WHERE conname = 'c'";
    assert_eq!(rows(&client, is_valid).await, ["t"]);
    rows(&client, LIMITS).await;
    let mixed = format!("BEGIN; UPDATE async SET n = 2; {validate}");
    assert_eq!(code(&client, &mixed).await, SqlState::FEATURE_NOT_SUPPORTED);
}
