//! Domains and composite types with two sessions, in COPY, and in the binary protocol.

use std::pin::pin;

use bytes::Bytes;
use futures::{SinkExt, TryStreamExt};
use tokio_postgres::Client;
use tokio_postgres::types::{FromSql, Type};

use crate::nodes::Nodes;

/// Begins a transaction that the engine cannot replay.
const BEGIN: &str = "BEGIN; SAVEPOINT s; ROLLBACK TO s; RELEASE s";

async fn run(script: &str) {
    Nodes::open().await.run(&script.replace("BEGIN!", BEGIN)).await;
}

/// The number of rows, or the code of the error.
async fn copy_in(client: &Client, statement: &str, data: impl Into<Bytes>) -> String {
    let mut sink = pin!(client.copy_in::<_, Bytes>(statement).await.unwrap());
    sink.send(data.into()).await.unwrap();
    match sink.finish().await {
        Ok(count) => count.to_string(),
        Err(error) => error.code().unwrap().code().to_owned(),
    }
}

#[tokio::test]
async fn a_writer_that_commits_after_a_new_constraint_of_a_domain_meets_it() {
    run("
        a: CREATE DOMAIN d AS int; CREATE TYPE c AS (v d); CREATE TABLE t (v d); CREATE TABLE u (v c[])
        b: BEGIN; INSERT INTO t VALUES (-1)
        a: ALTER DOMAIN d ADD CHECK (VALUE > 0)
        b: COMMIT => error 40001
        b: BEGIN!; INSERT INTO u VALUES ('{(7)}')
        a: ALTER DOMAIN d ADD CHECK (VALUE <> 7) NOT VALID
        a: ALTER DOMAIN d VALIDATE CONSTRAINT d_check1
        b: COMMIT => error 40001
        b: INSERT INTO u VALUES ('{(7)}') => error 23514
        a: SELECT count(*) FROM t, u => 0
    ")
    .await;
}

#[tokio::test]
async fn a_new_constraint_of_a_domain_misses_no_row_that_commits_first() {
    run("
        a: CREATE DOMAIN d AS int; CREATE TABLE t (v d)
        a: BEGIN!; ALTER DOMAIN d SET NOT NULL
        b: INSERT INTO t VALUES (NULL)
        a: COMMIT => error 40001
        a: BEGIN!; ALTER DOMAIN d ADD CHECK (VALUE > 0)
        b: CREATE TABLE u (v d[]); INSERT INTO u VALUES ('{0}')
        a: COMMIT => error 40001
        a: ALTER DOMAIN d ADD CHECK (VALUE > 0) => error 23514
    ")
    .await;
}

#[tokio::test]
async fn a_variable_is_not_stored_with_the_former_attributes_of_its_type() {
    run("
        a: CREATE TYPE c AS (x int, y text); CREATE TABLE t (v c[])
        a: DO $$ DECLARE v c[] = '{\"(1,a)\"}'; BEGIN ALTER TYPE c DROP ATTRIBUTE x; INSERT INTO t VALUES (v); END $$ => error 0A000
        a: DO $$ DECLARE v c = '(1,a)'; BEGIN ALTER TABLE t ADD n int; INSERT INTO t VALUES (ARRAY[v]); END $$
    ")
    .await;
}

#[tokio::test]
async fn no_value_keeps_the_former_attributes_of_its_type() {
    run("
        a: CREATE TYPE c AS (x int, y int); CREATE TABLE t (v c)
        b: BEGIN!; INSERT INTO t VALUES ('(1,2)')
        a: ALTER TYPE c DROP ATTRIBUTE x
        b: COMMIT => error 40001
        a: CREATE TABLE r (x int)
        b: BEGIN!; CREATE TABLE u (v r); INSERT INTO u VALUES ('(1)')
        a: ALTER TABLE r ADD COLUMN y int
        b: COMMIT => error 40001
    ")
    .await;
}

#[tokio::test]
async fn copy_checks_domains_and_keeps_values_in_its_binary_form() {
    let nodes = Nodes::open().await;
    nodes
        .run(
            "a: CREATE DOMAIN d AS varchar(3) NOT NULL CHECK (VALUE <> 'bad')
              a: CREATE TYPE e AS ENUM ('x'); CREATE TYPE c AS (v d, list d[], e e, n int4range)
              a: CREATE TABLE t (v d, c c[], m nummultirange)",
        )
        .await;
    for (line, expected) in [
        ("bad\t{}\t{}", "23514"),
        ("\\N\t{}\t{}", "23502"),
        ("long\t{}\t{}", "22001"),
        ("a\t{\"(a,{bad},x,)\"}\t{}", "23514"),
        ("a\t{\"(b,{c},x,empty)\",\"(d,,,)\",NULL}\t{[1.0,2),(3,)}", "1"),
    ] {
        assert_eq!(
            copy_in(&nodes.a, "COPY t FROM STDIN", format!("{line}\n")).await,
            expected
        );
    }
    let parts = nodes
        .b
        .copy_out("COPY t TO STDOUT (FORMAT binary)")
        .await
        .unwrap();
    let data = parts.try_collect::<Vec<Bytes>>().await.unwrap().concat();
    assert_eq!(
        copy_in(&nodes.a, "COPY t FROM STDIN (FORMAT binary)", data).await,
        "1"
    );
    nodes
        .run("b: SELECT c[1], m, count(*) FROM t GROUP BY c, m => (b,{c},x,empty)|{[1.0,2),(3,)}|2")
        .await;
}

#[tokio::test]
async fn an_array_of_a_domain_is_sent_with_its_own_type() {
    let Nodes { a: client, .. } = &Nodes::open().await;
    client.batch_execute("CREATE DOMAIN d AS int").await.unwrap();
    let query = "SELECT '{7}'::d[], 'd'::regtype::oid";
    let statement = client.prepare(query).await.unwrap();
    assert_eq!(statement.columns()[0].type_().name(), "_d");
    let row = client.query_one(&statement, &[]).await.unwrap();
    assert_eq!(row.get::<_, Sent>(0).0[8..12], row.get::<_, u32>(1).to_be_bytes());
}

/// The binary form of a value of any type.
struct Sent(Vec<u8>);

impl FromSql<'_> for Sent {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Self, Box<dyn std::error::Error + Sync + Send>> {
        Ok(Self(raw.to_vec()))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

#[tokio::test]
async fn stored_bounds_of_ranges_keep_the_attributes_of_their_type() {
    run("
        a: CREATE TYPE c AS (x int); CREATE TYPE r AS RANGE (subtype = c); CREATE TABLE t (v r[])
        a: ALTER TYPE c ADD ATTRIBUTE y int => error 0A000
        a: DROP TABLE t; ALTER TYPE c ADD ATTRIBUTE y int")
    .await;
}
