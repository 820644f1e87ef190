//! Databases of the versions 15 and 18 in one cluster. `queries/newer_*.slt` have their SQL.

use std::pin::pin;

use bytes::Bytes;
use futures::SinkExt;
use tokio_postgres::error::SqlState;

use crate::server::{Server, code, rows};

const CREATE: &str = "CREATE DATABASE shop meridian.postgres_version = 18";

#[tokio::test]
async fn each_database_has_its_own_version() {
    let server = Server::open().await;
    let old = server.connect().await;
    rows(&old, CREATE).await;
    let new = server.try_connect("shop").await.unwrap();
    // The same texts in both, because a node shares the plans of its sessions.
    let text = "CREATE TABLE t (a int CONSTRAINT given NOT NULL);
        SELECT current_setting('server_version_num')::int / 10000, left(version(), 13);
        SELECT to_tsvector('english', 'added');
        SELECT count(*) FROM pg_constraint WHERE conrelid = 't'::regclass;
        SELECT count(*) FROM pg_proc WHERE proname = 'array_reverse'";
    assert_eq!(rows(&old, text).await, ["15|PostgreSQL 15", "'ad':1", "0", "0"]);
    assert_eq!(rows(&new, text).await, ["18|PostgreSQL 18", "'add':1", "1", "1"]);
    let column = "SELECT conenforced FROM pg_constraint WHERE conname = 'given'";
    assert_eq!(rows(&new, column).await, ["t"]);
    assert_eq!(code(&old, column).await, SqlState::UNDEFINED_COLUMN);
}

#[tokio::test]
async fn the_version_is_fixed_at_the_creation() {
    let server = Server::open().await;
    let first = server.connect().await;
    rows(&first, "SET meridian.default_postgres_version = 18").await;
    rows(&first, "CREATE DATABASE shop").await;
    for refused in [
        "ALTER DATABASE shop SET meridian.postgres_version = 15",
        "CREATE DATABASE other meridian.postgres_version = 17",
    ] {
        assert!(first.batch_execute(refused).await.is_err(), "{refused}");
    }
    let shop = server.try_connect("shop").await.unwrap();
    assert_eq!(rows(&shop, "SHOW server_version_num").await, ["180000"]);
}

#[tokio::test]
async fn an_index_that_is_built_later_has_the_stems_of_its_database() {
    let server = Server::open().await;
    rows(&server.connect().await, CREATE).await;
    let shop = server.try_connect("shop").await.unwrap();
    rows(
        &shop,
        "CREATE TABLE post (body text); INSERT INTO post VALUES ('added')",
    )
    .await;
    rows(
        &shop,
        "CREATE INDEX words ON post USING gin (to_tsvector('english', body))",
    )
    .await;
    let query = "SET enable_seqscan = off;
        SELECT body FROM post WHERE to_tsvector('english', body) @@ 'add'";
    assert_eq!(rows(&shop, query).await, ["added"]);
    server.verify().await;
}

#[tokio::test]
async fn routines_of_users_precede_newer_built_in_ones() {
    let server = Server::open().await;
    let client = server.connect().await;
    let text = "CREATE FUNCTION uuidv7() RETURNS text RETURN 'own';
        CREATE FUNCTION array_sort(int[]) RETURNS text RETURN 'own';
        CREATE FUNCTION json_value(text, text) RETURNS text RETURN 'own';
        SELECT uuidv7(), array_sort(ARRAY[1]), json_value('1', '$')";
    assert_eq!(rows(&client, text).await, ["own|own|own"]);
}

#[tokio::test]
async fn what_is_missing_is_refused_by_its_name() {
    let server = Server::open().await;
    let client = server.connect().await;
    for text in [
        "SELECT system_user",
        "SELECT min(ROW(1, 2))",
        "TABLE pg_wait_events",
    ] {
        assert_eq!(
            code(&client, text).await,
            SqlState::FEATURE_NOT_SUPPORTED,
            "{text}"
        );
    }
}

#[tokio::test]
async fn copy_skips_rows_with_unreadable_values() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (n int, s varchar(2))").await;
    for (options, expected) in [
        ("ON_ERROR stop", Err("22P02")),
        ("ON_ERROR ignore, REJECT_LIMIT 1", Err("22P02")),
        ("ON_ERROR ignore, REJECT_LIMIT 2", Ok(2)),
    ] {
        let statement = format!("COPY t FROM STDIN (FORMAT csv, {options})");
        let mut sink = pin!(client.copy_in::<_, Bytes>(&statement).await.unwrap());
        sink.send(Bytes::from_static(b"1,a\nx,b\n3,long\n4,d\n"))
            .await
            .unwrap();
        let copied = sink.finish().await;
        let copied = copied.map_err(|error| error.code().unwrap().code().to_owned());
        assert_eq!(copied, expected.map_err(str::to_owned), "{options}");
    }
    assert_eq!(rows(&client, "TABLE t ORDER BY n").await, ["1|a", "4|d"]);
}

#[tokio::test]
async fn a_subscriber_of_version_18_finds_its_tables_and_columns() {
    let server = Server::open().await;
    rows(&server.connect().await, CREATE).await;
    let shop = server.try_connect("shop").await.unwrap();
    let setup = "CREATE TABLE t (id int PRIMARY KEY, g int GENERATED ALWAYS AS (id * 2) STORED, a text);
        CREATE TABLE p (id int PRIMARY KEY) PARTITION BY LIST (id);
        CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1);
        CREATE PUBLICATION plain FOR TABLE t, p1;
        CREATE PUBLICATION root FOR TABLE t (id, a), p WITH (publish_via_partition_root)";
    rows(&shop, setup).await;
    let tables = "SELECT DISTINCT c.relname, gpt.attrs FROM pg_class c JOIN (
            SELECT (pg_get_publication_tables(VARIADIC array_agg(pubname::text))).* FROM pg_publication
        ) gpt ON gpt.relid = c.oid ORDER BY 1";
    assert_eq!(rows(&shop, tables).await, ["p|1", "t|1 3"]);
    let columns = "SELECT attrs FROM pg_get_publication_tables('plain') WHERE relid = 't'::regclass;
        SELECT attnames FROM pg_publication_tables WHERE pubname = 'plain' AND tablename = 't'";
    assert_eq!(rows(&shop, columns).await, ["1 3", "{id,a}"]);
}

#[tokio::test]
async fn the_line_of_a_refused_row_counts_the_skipped_ones() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (n int CHECK (n < 100))").await;
    let statement = "COPY t FROM STDIN (ON_ERROR ignore)";
    let mut sink = pin!(client.copy_in::<_, Bytes>(statement).await.unwrap());
    sink.send(Bytes::from_static(b"1\nx\ny\n200\nz\n")).await.unwrap();
    let error = sink.finish().await.unwrap_err();
    let context = error.as_db_error().unwrap().where_().unwrap();
    assert!(context.starts_with("COPY t, line 4"), "{context}");
}

#[tokio::test]
async fn on_error_handles_a_text_that_is_no_ltree() {
    let server = Server::open().await;
    let text = r#"CREATE EXTENSION ltree; SELECT JSON_VALUE('"a..b"', '$' RETURNING ltree) IS NULL"#;
    assert_eq!(rows(&server.connect().await, text).await, ["t"]);
}
