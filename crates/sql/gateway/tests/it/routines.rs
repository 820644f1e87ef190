//! Routines under conflicts, timeouts and the extended protocol.

use bytes::Bytes;
use futures::SinkExt;
use tokio_postgres::error::SqlState;

use crate::nodes::answer;
use crate::server::{Server, code, rows};

const COUNTER: &str = "CREATE TABLE counter (id int PRIMARY KEY, n int);
    CREATE TABLE log (id serial PRIMARY KEY, n int);
    INSERT INTO counter VALUES (1, 0);
    CREATE FUNCTION bump() RETURNS void LANGUAGE sql AS
        'UPDATE counter SET n = n * 2 + 1; INSERT INTO log (n) SELECT n FROM counter';
    CREATE FUNCTION next_number() RETURNS int LANGUAGE sql AS
        'UPDATE counter SET n = n + 1 RETURNING n'";

#[tokio::test]
async fn a_replay_repeats_what_functions_have_done() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    a.batch_execute(COUNTER).await.unwrap();
    let create = "CREATE FUNCTION make() RETURNS void LANGUAGE sql AS 'CREATE TABLE made (id int)'";
    a.batch_execute(create).await.unwrap();
    let block = "BEGIN; SELECT bump(), make(); INSERT INTO made VALUES (7)";
    a.batch_execute(block).await.unwrap();
    b.batch_execute("UPDATE counter SET n = 10").await.unwrap();
    a.batch_execute("COMMIT").await.unwrap();
    assert_eq!(rows(&b, "SELECT n FROM log").await, ["21"]);
    assert_eq!(rows(&b, "SELECT id FROM made").await, ["7"]);
}

#[tokio::test]
async fn concurrent_calls_lose_no_update() {
    for options in ["", "options='-c meridian.read_committed=on'"] {
        let server = Server::open().await;
        server.connect().await.batch_execute(COUNTER).await.unwrap();
        let calls = (0..4).map(|_| async {
            let (client, mut numbers) = (server.connect_with(options).await, Vec::new());
            for _ in 0..10 {
                numbers.push(
                    client
                        .query_one("SELECT next_number()", &[])
                        .await
                        .unwrap()
                        .get::<_, i32>(0),
                );
            }
            numbers
        });
        let mut numbers = futures::future::join_all(calls).await.concat();
        numbers.sort_unstable();
        assert_eq!(numbers, Vec::from_iter(1..=40));
    }
}

#[tokio::test]
async fn a_timeout_ends_recursion_that_reads_nothing() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE FUNCTION tree(n int) RETURNS int LANGUAGE sql IMMUTABLE AS
        'SELECT CASE WHEN n = 0 THEN 1 ELSE tree(n - 1) + tree(n - 1) END'";
    client.batch_execute(create).await.unwrap();
    client.batch_execute("SET statement_timeout = 200").await.unwrap();
    assert_eq!(code(&client, "SELECT tree(500)").await, SqlState::QUERY_CANCELED);
    // On a busy machine, the timeout ends this statement too.
    while let Err(error) = client.batch_execute("RESET statement_timeout").await {
        assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED));
    }
    assert_eq!(rows(&client, "SELECT tree(3)").await, ["8"]);
}

#[tokio::test]
async fn prepared_calls_follow_a_replacement() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let create = |factor: i32| {
        format!("CREATE OR REPLACE PROCEDURE multiply(INOUT n int) LANGUAGE sql AS 'SELECT n * {factor}'")
    };
    a.batch_execute(&create(2)).await.unwrap();
    let call = b.prepare("CALL multiply($1)").await.unwrap();
    assert_eq!(b.query_one(&call, &[&5]).await.unwrap().get::<_, i32>("n"), 10);
    a.batch_execute(&create(3)).await.unwrap();
    assert_eq!(b.query_one(&call, &[&5]).await.unwrap().get::<_, i32>("n"), 15);
}

#[tokio::test]
async fn a_function_of_an_index_reads_no_table() {
    let server = Server::open().await;
    let client = server.connect().await;
    client.batch_execute(COUNTER).await.unwrap();
    let create = "CREATE FUNCTION offset_by(int) RETURNS int IMMUTABLE RETURN $1 + (SELECT n FROM counter);
        CREATE TABLE t (id int PRIMARY KEY); CREATE INDEX ON t (offset_by(id))";
    client.batch_execute(create).await.unwrap();
    assert_eq!(rows(&client, "SELECT offset_by(1)").await, ["1"]);
    assert_eq!(
        code(&client, "INSERT INTO t VALUES (1)").await,
        SqlState::FEATURE_NOT_SUPPORTED
    );
}

#[tokio::test]
async fn a_replay_keeps_the_number_of_its_transaction() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    a.batch_execute(COUNTER).await.unwrap();
    let number = rows(&a, "BEGIN; SELECT txid_current()").await;
    assert_eq!(
        rows(&a, "SELECT current_query()").await,
        ["SELECT current_query()"]
    );
    let writes = "UPDATE counter SET n = n * 2; INSERT INTO log (n) VALUES (txid_current())";
    a.batch_execute(writes).await.unwrap();
    b.batch_execute("UPDATE counter SET n = 10").await.unwrap();
    a.batch_execute("COMMIT").await.unwrap();
    assert_eq!(rows(&b, "SELECT n FROM counter").await, ["20"]);
    assert_eq!(rows(&b, "SELECT n FROM log").await, number);
    assert_ne!(rows(&a, "SELECT txid_current()").await, number);
}

#[tokio::test]
async fn what_would_give_a_value_another_meaning_is_refused() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TYPE pair AS (a int, b text);
        CREATE FUNCTION reshaped(OUT p pair) LANGUAGE plpgsql AS
            $$ BEGIN p := (1, 'x'); ALTER TYPE pair DROP ATTRIBUTE a; END $$;
        CREATE FUNCTION brief(pair) RETURNS text RETURN ($1).b;
        CREATE VIEW shown AS SELECT ROW(1, 'x')::pair::text;
        CREATE FUNCTION alike(pair, pair) RETURNS boolean RETURN ($1).b = ($2).b;
        CREATE OPERATOR = (leftarg = pair, rightarg = pair, function = alike)";
    client.batch_execute(create).await.unwrap();
    let cast = "CREATE CAST (pair AS text) WITH FUNCTION brief";
    assert_eq!(code(&client, cast).await, SqlState::DEPENDENT_OBJECTS_STILL_EXIST);
    for refused in [
        "CREATE VIEW v AS SELECT nullif(NULL::pair, NULL::pair)",
        "DROP VIEW shown; SELECT reshaped()",
    ] {
        assert_eq!(
            code(&client, refused).await,
            SqlState::FEATURE_NOT_SUPPORTED,
            "{refused}"
        );
    }
}

#[tokio::test]
async fn notations_for_built_in_functions_cannot_exhaust_the_stack() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TYPE side AS ENUM ('left');
        CREATE OPERATOR = (leftarg = side, rightarg = side, function = enum_eq);
        CREATE CAST (side AS int) WITH INOUT AS IMPLICIT";
    client.batch_execute(create).await.unwrap();
    assert_eq!(rows(&client, "SELECT 1 WHERE 'left'::side = 'left'").await, ["1"]);
    let chained = "CREATE CAST (side AS text) WITH FUNCTION chr(side)";
    assert_eq!(code(&client, chained).await, SqlState::UNDEFINED_FUNCTION);
}

#[tokio::test]
async fn a_definition_depends_on_the_cast_to_its_declared_type() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TYPE side AS ENUM ('left');
        CREATE FUNCTION arrow(side) RETURNS text IMMUTABLE RETURN '<'";
    client.batch_execute(create).await.unwrap();
    let cast = "CREATE CAST (side AS text) WITH FUNCTION arrow AS ASSIGNMENT";
    for definition in [
        "CREATE TABLE t (v text DEFAULT 'left'::side)",
        "CREATE TABLE t (s side, v text GENERATED ALWAYS AS (s) STORED)",
        "CREATE DOMAIN d AS text DEFAULT 'left'::side",
        "CREATE FUNCTION f(v text DEFAULT 'left'::side) RETURNS text RETURN v",
    ] {
        let refused = format!("{cast}; {definition}; DROP CAST (side AS text)");
        let found = code(&client, &refused).await;
        assert_eq!(found, SqlState::DEPENDENT_OBJECTS_STILL_EXIST, "{definition}");
    }
    let changing = format!("CREATE TABLE t (v text DEFAULT 'left'::side); {cast}");
    let found = code(&client, &changing).await;
    assert_eq!(found, SqlState::DEPENDENT_OBJECTS_STILL_EXIST);
}

#[tokio::test]
async fn a_sample_does_not_tell_keys_that_the_user_may_not_read() {
    let server = Server::open().await;
    let client = server.connect().await;
    let create = "CREATE TABLE t (secret int PRIMARY KEY, n int);
        INSERT INTO t SELECT n, n FROM generate_series(1, 200) n;
        CREATE ROLE pollster; GRANT SELECT (n) ON t TO pollster";
    client.batch_execute(create).await.unwrap();
    client.batch_execute("SET ROLE pollster").await.unwrap();
    let sample = "SELECT count(n) BETWEEN 40 AND 160 FROM t TABLESAMPLE BERNOULLI (50)";
    assert_eq!(rows(&client, sample).await, ["t"]);
    let refused = code(&client, &format!("{sample} REPEATABLE (1)")).await;
    assert_eq!(refused, SqlState::INSUFFICIENT_PRIVILEGE);
}

#[tokio::test]
async fn a_predefined_role_is_restricted_in_a_cluster_without_roles() {
    let server = Server::open().await;
    let client = server.connect().await;
    let setup = "CREATE TABLE t (n int); INSERT INTO t VALUES (1), (2); GRANT SELECT ON t TO PUBLIC;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (n = 1);
        CREATE VIEW v AS TABLE t; ALTER VIEW v OWNER TO pg_monitor";
    rows(&client, setup).await;
    for (role, relation) in [("NONE", "v"), ("pg_monitor", "t")] {
        rows(&client, &format!("SET ROLE {role}")).await;
        assert_eq!(rows(&client, &format!("TABLE {relation}")).await, ["1"]);
        let refused = code(&client, &format!("DELETE FROM {relation}")).await;
        assert_eq!(refused, SqlState::INSUFFICIENT_PRIVILEGE);
    }
}

#[tokio::test]
async fn a_default_sees_the_rows_that_copy_has_put_into_a_new_table() {
    let server = Server::open().await;
    let client = server.connect().await;
    let setup = "BEGIN; CREATE TABLE line (word text, no int);
        CREATE FUNCTION next_no() RETURNS int LANGUAGE sql AS 'SELECT count(*) + 1 FROM line';
        ALTER TABLE line ALTER no SET DEFAULT next_no()";
    rows(&client, setup).await;
    let mut sink = std::pin::pin!(client.copy_in("COPY line (word) FROM STDIN").await.unwrap());
    sink.send(Bytes::from_static(b"a\nb\nc\n")).await.unwrap();
    sink.finish().await.unwrap();
    assert_eq!(
        answer(&client, "COMMIT; TABLE line ORDER BY word").await,
        "a|1 b|2 c|3"
    );
}

#[tokio::test]
async fn a_costly_guard_stays_ahead_of_a_cast_or_a_division() {
    let server = Server::open().await;
    let client = server.connect().await;
    let setup = "CREATE TABLE p (kind text, v text, n int);
        INSERT INTO p VALUES ('size', '7', 1), ('colour', 'red', 0);
        CREATE FUNCTION is_number(text) RETURNS bool IMMUTABLE RETURN $1 ~ '^[0-9]+$'";
    rows(&client, setup).await;
    for condition in [
        "lower(trim(left(kind, 4))) = 'size' AND v::int > 5",
        "n::numeric(5, 2) * 1 <> 0 AND 1 / n > 0",
        "is_number(v) AND v::int > (SELECT 5)",
    ] {
        let query = format!("SELECT v FROM p WHERE {condition}");
        assert_eq!(rows(&client, &query).await, ["7"]);
    }
}
