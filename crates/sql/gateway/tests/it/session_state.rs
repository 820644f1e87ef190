//! Settings, prepared statements and cursors together with the protocol, cached plans and replays.

use std::sync::Arc;

use futures::{SinkExt, TryStreamExt};
use meridian_sql::engine::{Engine, Options};
use meridian_sql_gateway::ClientStore;
use tokio_postgres::NoTls;

use crate::server::{Server, code, rows};

#[tokio::test]
async fn a_cached_plan_follows_the_settings_that_its_constants_depend_on() {
    let server = Server::open().await;
    let client = server.connect().await;
    let query = "SELECT extract(month FROM date '03/04/2024')::int, (1 = NULL) IS NULL";
    let query = client.prepare(query).await.unwrap();
    for (change, expected) in [
        ("BEGIN", (3, true)),
        ("SET datestyle = dmy", (4, true)),
        ("SET LOCAL transform_null_equals = on", (4, false)),
        ("ROLLBACK", (3, true)),
    ] {
        rows(&client, change).await;
        let row = client.query_one(&query, &[]).await.unwrap();
        assert_eq!(
            (row.get::<_, i32>(0), row.get::<_, bool>(1)),
            expected,
            "{change}"
        );
    }
}

#[tokio::test]
async fn a_replay_uses_the_state_of_the_first_run_and_leaves_none() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let setup = "CREATE TABLE t (id int PRIMARY KEY, v int); INSERT INTO t VALUES (1, 0);
        CREATE TABLE child (id int REFERENCES t DEFERRABLE)";
    rows(&a, setup).await;
    let change = "BEGIN; SELECT set_config('app.step', '5', true);
        PREPARE add AS UPDATE t SET v = v + $1 * current_setting('app.step')::int;
        EXECUTE add (2); DEALLOCATE add;
        SET CONSTRAINTS ALL DEFERRED; INSERT INTO child VALUES (2); INSERT INTO t VALUES (2, 0)";
    rows(&a, change).await;
    rows(&b, "UPDATE t SET v = 100").await;
    rows(&a, "COMMIT").await;
    assert_eq!(rows(&a, "SELECT max(v) FROM t; SHOW app.step").await, ["110", ""]);
}

#[tokio::test]
async fn nested_statements_get_the_parameters_of_the_protocol() {
    let server = Server::open().await;
    let client = server.connect().await;
    for statement in [
        "CREATE TABLE t AS SELECT $1::int AS n",
        "EXPLAIN ANALYZE INSERT INTO t VALUES ($1 + 1)",
        "DECLARE c CURSOR WITH HOLD FOR SELECT n * $1 FROM t ORDER BY n",
    ] {
        client.execute(statement, &[&10_i32]).await.unwrap();
    }
    assert_eq!(rows(&client, "FETCH ALL c").await, ["100", "110"]);
}

#[tokio::test]
async fn sql_and_the_protocol_share_their_names() {
    let server = Server::open().await;
    let mut client = server.connect().await;
    let block = client.transaction().await.unwrap();
    let statement = block.prepare("SELECT 7").await.unwrap();
    let _portal = block.bind(&statement, &[]).await.unwrap();
    let client = block.client();
    let cursor = rows(client, "SELECT name FROM pg_cursors").await.remove(0);
    assert_eq!(
        rows(
            client,
            &format!("CLOSE {cursor}; SELECT count(*) FROM pg_cursors")
        )
        .await,
        ["0"]
    );
    let name = rows(
        client,
        "SELECT name FROM pg_prepared_statements WHERE NOT from_sql",
    )
    .await
    .remove(0);
    assert_eq!(rows(client, &format!("EXECUTE {name}")).await, ["7"]);
    assert_eq!(
        code(client, &format!("PREPARE {name} AS SELECT 8")).await.code(),
        "42P05"
    );
}

#[tokio::test]
async fn statements_nest_to_a_limited_depth() {
    let server = Server::open().await;
    let client = server.connect().await;
    let (mut text, mut chain) = ("SELECT 7".to_owned(), Vec::new());
    for depth in 1..=65 {
        chain.push(client.prepare(&text).await.unwrap());
        let name = format!("SELECT name FROM pg_prepared_statements WHERE statement = '{text}'");
        text = format!("EXECUTE {}", rows(&client, &name).await.remove(0));
        if depth == 64 {
            assert_eq!(rows(&client, &text).await, ["7"]);
        }
    }
    assert_eq!(code(&client, &text).await.code(), "54001");
}

#[tokio::test]
async fn only_a_scroll_cursor_keeps_a_large_result() {
    let server = Server::open().await;
    let client = server.connect().await;
    let query = "SELECT n, repeat('x', 100000 + n) FROM generate_series(1, 60) n";
    let declare = format!("BEGIN; DECLARE plain CURSOR FOR {query}; DECLARE s SCROLL CURSOR FOR {query}");
    rows(&client, &declare).await;
    assert!(rows(&client, "MOVE ALL s; FETCH FIRST s").await[0].starts_with("1|x"));
    assert!(rows(&client, "MOVE 58 plain; FETCH plain").await[0].starts_with("59|x"));
    assert_eq!(code(&client, "FETCH PRIOR plain").await.code(), "55000");
}

#[tokio::test]
async fn settings_can_end_the_connection() {
    let server = Server::open().await;
    for (setting, statement, expected) in [
        ("idle_session_timeout=1", "", "57P05"),
        ("transaction_timeout=1", "BEGIN", "25P04"),
        ("exit_on_error=on", "SELECT 1 / 0", "22012"),
    ] {
        let config = format!("host=127.0.0.1 port={} user=me", server.address.port());
        let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
        let connection = tokio::spawn(connection);
        rows(&client, &format!("SET {setting}")).await;
        let answer = match statement {
            "" => Ok(()),
            _ => client.batch_execute(statement).await,
        };
        let error = answer.and(connection.await.unwrap()).unwrap_err();
        let error = error.as_db_error().unwrap();
        assert_eq!((error.severity(), error.code().code()), ("FATAL", expected));
    }
}

#[tokio::test]
async fn copy_writes_and_reads_the_names_of_objects() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (c regclass); INSERT INTO t VALUES ('t')").await;
    let lines: Vec<_> = client
        .copy_out("COPY t TO STDOUT")
        .await
        .unwrap()
        .try_collect()
        .await
        .unwrap();
    assert_eq!(lines, ["t\n"]);
    let mut sink = Box::pin(client.copy_in("COPY t FROM STDIN").await.unwrap());
    sink.send(lines[0].clone()).await.unwrap();
    sink.as_mut().finish().await.unwrap();
    assert_eq!(rows(&client, "SELECT c FROM t").await, ["t", "t"]);
}

#[tokio::test]
async fn a_loaded_table_is_no_garbage_after_its_drop_is_rolled_back() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(
        &client,
        "BEGIN; CREATE TABLE t AS SELECT 7; SAVEPOINT s; DROP TABLE t; ROLLBACK TO s; COMMIT",
    )
    .await;
    let store = Arc::new(ClientStore::new(server.store()));
    let engine = Engine::new(store, Arc::new(|| i64::MAX / 2), Options::default());
    engine.collect_garbage().await.unwrap();
    assert_eq!(rows(&client, "TABLE t").await, ["7"]);
}
