//! `pg_stat_statements` and `meridian.statement_plans`.

use std::pin::pin;

use bytes::Bytes;
use futures::{SinkExt, TryStreamExt};
use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::peers::{Pair, connect_with_notices};
use crate::server::{Server, code, error, rows};

const RESET: &str = "SELECT pg_stat_statements_reset()";

/// The entries, without those of the statements that look at them.
async fn entries(client: &Client, columns: &str) -> Vec<String> {
    let from = "FROM pg_stat_statements WHERE query NOT LIKE '%pg_stat_statements%'";
    rows(client, &format!("SELECT {columns} {from} ORDER BY query")).await
}

async fn run(client: &Client, texts: &[&str]) {
    for text in texts {
        rows(client, text).await;
    }
}

#[tokio::test]
async fn statements_that_succeed_count_by_their_structure() {
    let server = Server::open().await;
    let client = server.connect().await;
    let texts = [
        "CREATE TABLE t (a int PRIMARY KEY, b text)",
        RESET,
        "INSERT INTO t VALUES (1, 'x'), (2, 'y')",
        "insert /* again */ into T\nvalues (3,null),(-4,'z');",
        "SELECT b FROM t WHERE a = 1; select b from t where a=9",
        "PREPARE p AS UPDATE t SET b = 'n' WHERE a > $1",
        "EXECUTE p(1); EXECUTE p(2); DEALLOCATE p",
        "CREATE ROLE ann PASSWORD 'secret'",
        "SHOW work_mem",
    ];
    run(&client, &texts).await;
    let duplicate = "INSERT INTO t VALUES (1, 'x'), (5, 'y')";
    assert_eq!(code(&client, duplicate).await, SqlState::UNIQUE_VIOLATION);
    assert_eq!(
        code(&client, "SELECT 1 / (a - 1) FROM t").await,
        SqlState::DIVISION_BY_ZERO
    );
    let prepared = client.prepare("SELECT a FROM t WHERE a < $1").await.unwrap();
    for _ in 0..3 {
        client.query(&prepared, &[&2_i32]).await.unwrap();
    }
    let expected = [
        "CREATE ROLE ann PASSWORD ?|1|0",
        "INSERT INTO t VALUES ($1, $2), ($3, $4)|2|4",
        "PREPARE p AS UPDATE t SET b = $2 WHERE a > $1|2|3",
        "SELECT a FROM t WHERE a < $1|3|6",
        "SELECT b FROM t WHERE a = $1|2|1",
        "SHOW work_mem|1|0",
    ];
    assert_eq!(entries(&client, "query, calls, rows").await, expected);
}

#[tokio::test]
async fn portals_and_copy_count_when_they_end() {
    let server = Server::open().await;
    let mut client = server.connect().await;
    run(&client, &["CREATE TABLE t (a int)", RESET]).await;
    let mut sink = pin!(client.copy_in("COPY t FROM STDIN").await.unwrap());
    sink.send(Bytes::from_static(b"1\n2\n")).await.unwrap();
    sink.finish().await.unwrap();
    let out = client.copy_out("COPY t TO STDOUT").await.unwrap();
    assert_eq!(out.try_collect::<Vec<Bytes>>().await.unwrap().concat(), b"1\n2\n");
    assert_eq!(
        entries(&client, "query, calls, rows").await,
        ["COPY t FROM STDIN|1|2", "COPY t TO STDOUT|1|2"]
    );

    run(&client, &["SET pg_stat_statements.track_utility = off", RESET]).await;
    let txn = client.transaction().await.unwrap();
    let series = txn.prepare("SELECT generate_series(1, 10)").await.unwrap();
    let whole = txn.bind(&series, &[]).await.unwrap();
    let part = txn.bind(&series, &[]).await.unwrap();
    for portal in [&whole, &part, &whole] {
        assert_eq!(txn.query_portal(portal, 4).await.unwrap().len(), 4);
    }
    assert_eq!(entries(txn.client(), "calls, rows").await, [""; 0]);
    assert_eq!(txn.query_portal(&whole, 4).await.unwrap().len(), 2);
    assert_eq!(entries(txn.client(), "calls, rows").await, ["1|10"]);
    txn.commit().await.unwrap();
    assert_eq!(entries(&client, "calls, rows").await, ["2|14"]);
}

#[tokio::test]
async fn a_replay_counts_neither_a_statement_nor_those_of_its_routines() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let texts = [
        "CREATE TABLE t (k int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)",
        "CREATE FUNCTION twice() RETURNS void LANGUAGE plpgsql AS 'BEGIN UPDATE t SET n = n * 2; END'",
        "SET pg_stat_statements.track = 'all'; SET pg_stat_statements.track_utility = off",
    ];
    run(&a, &texts).await;
    run(&b, &["SET pg_stat_statements.track = none", RESET]).await;
    run(&a, &["BEGIN", "SELECT twice()"]).await;
    run(&b, &["UPDATE t SET n = 5"]).await;
    run(&a, &["COMMIT"]).await;
    assert_eq!(rows(&b, "SELECT n FROM t").await, ["10"]);
    let columns = "query, toplevel, calls, rows";
    assert_eq!(
        entries(&b, columns).await,
        ["SELECT twice()|t|1|1", "UPDATE t SET n = n * $1|f|1|1"]
    );
    run(&a, &["RESET pg_stat_statements.track", "SELECT twice()"]).await;
    run(&a, &["SET compute_query_id = off", "SELECT twice()"]).await;
    assert_eq!(entries(&b, "calls").await, ["2", "1"]);
}

#[tokio::test]
async fn a_statement_of_a_routine_counts_at_every_call_and_a_simple_expression_never() {
    let server = Server::open().await;
    let client = server.connect().await;
    let texts = [
        "CREATE TABLE t (a int)",
        "CREATE FUNCTION h(i int) RETURNS int LANGUAGE plpgsql AS 'BEGIN RETURN i + 5; END'",
        "CREATE FUNCTION f(i int) RETURNS int LANGUAGE plpgsql AS \
         'BEGIN IF i > 1 THEN i := h(i); END IF; RETURN (SELECT count(*) FROM t); END'",
        // A STRICT function whose body is not strict is not inlined.
        "CREATE FUNCTION g(i int) RETURNS int STRICT LANGUAGE sql AS 'SELECT coalesce(i, i)'",
        "SET pg_stat_statements.track = 'all'",
        "SELECT f(n), g(n) FROM generate_series(1, 4) n",
    ];
    run(&client, &texts).await;
    let nested = "SELECT calls, query LIKE '%FROM t%' FROM pg_stat_statements WHERE NOT toplevel ORDER BY 2";
    assert_eq!(rows(&client, nested).await, ["4|f", "4|t"]);
}

#[tokio::test]
async fn alter_system_names_a_statement_that_works() {
    let server = Server::open().await;
    let client = server.connect().await;
    let refusal = error(&client, "ALTER SYSTEM SET log_min_duration_statement = 900").await;
    assert!(
        refusal.hint().unwrap().contains("ALTER ROLE ALL SET"),
        "{refusal}"
    );
    run(&client, &["ALTER ROLE ALL SET log_min_duration_statement = 900"]).await;
    let later = server.connect().await;
    assert_eq!(rows(&later, "SHOW log_min_duration_statement").await, ["900ms"]);
}

#[tokio::test]
async fn the_entries_of_two_nodes_add_up_and_are_reset_together() {
    let pair = Pair::silenceable().await;
    let (a, b) = (pair.a.connect().await, pair.b.connect().await);
    run(&a, &["SELECT pg_sleep(0)", "SELECT 1 AS one"]).await;
    run(
        &b,
        &["select PG_SLEEP(0.01)", "SELECT 1 AS one", "SELECT 1 AS two"],
    )
    .await;
    let all = [
        "SELECT $1 AS one|2",
        "SELECT $1 AS two|1",
        "SELECT pg_sleep($1)|2",
    ];
    assert_eq!(entries(&a, "query, calls").await, all);
    assert_eq!(entries(&b, "query, calls").await, all);
    let of_two_calls = "SELECT abs(total_exec_time - min_exec_time - max_exec_time) < 1e-6, \
        abs(mean_exec_time - stddev_exec_time - min_exec_time) < 1e-6, max_exec_time > 0 \
        FROM pg_stat_statements WHERE query LIKE '%sleep%'";
    assert_eq!(rows(&a, of_two_calls).await, ["t|t|t"]);

    let reset_one = |arguments: &str| {
        format!(
            "SELECT pg_stat_statements_reset({arguments}) FROM pg_stat_statements WHERE query LIKE '%one'"
        )
    };
    run(
        &a,
        &[
            reset_one("1, dbid, queryid").as_str(),
            reset_one("userid, 1").as_str(),
        ],
    )
    .await;
    assert_eq!(entries(&b, "query, calls").await, all);
    run(&a, &[reset_one("userid, dbid, queryid").as_str()]).await;
    assert_eq!(entries(&b, "query, calls").await, all[1..]);
    pair.silence("b", true);
    assert_eq!(entries(&a, "query, calls").await, ["SELECT pg_sleep($1)|1"]);
    pair.silence("b", false);
    run(&a, &[RESET]).await;
    assert_eq!(entries(&b, "query").await, [""; 0]);
    let info = "SELECT dealloc, stats_reset IS NOT NULL FROM pg_stat_statements_info";
    assert_eq!(rows(&b, info).await, ["0|t"]);
    assert_eq!(rows(&b, &format!("{info}()")).await, ["0|t"]);
}

#[tokio::test]
async fn users_see_only_their_own_texts_and_plans() {
    let server = Server::open().await;
    let client = server.connect().await;
    let texts = [
        "CREATE ROLE ann; CREATE ROLE bob; CREATE ROLE eye IN ROLE pg_monitor",
        "SET pg_stat_statements.track_utility = off",
        "SET ROLE ann",
        "SELECT 1 AS private",
        "RESET ROLE",
        "SET pg_stat_statements.track = none",
    ];
    run(&client, &texts).await;
    let of_ann = "WHERE userid = (SELECT oid FROM pg_roles WHERE rolname = 'ann')";
    let look = format!(
        "SELECT query, queryid IS NULL, calls FROM pg_stat_statements {of_ann}; \
         SELECT query IS NULL, queryid IS NULL FROM pg_stat_statements(showtext => false) {of_ann}; \
         SELECT count(*) FROM meridian.statement_plans {of_ann}"
    );
    for (role, expected) in [
        ("ann", ["SELECT $1 AS private|f|1", "t|f", "1"]),
        ("eye", ["SELECT $1 AS private|f|1", "t|f", "1"]),
        ("bob", ["<insufficient privilege>|t|1", "t|t", "0"]),
    ] {
        rows(&client, &format!("SET ROLE {role}")).await;
        assert_eq!(rows(&client, &look).await, expected, "{role}");
        for text in [
            RESET,
            "SET pg_stat_statements.track = 'all'",
            "SET log_min_duration_statement = 0",
            "SET log_statement = 'all'",
        ] {
            assert_eq!(
                code(&client, text).await,
                SqlState::INSUFFICIENT_PRIVILEGE,
                "{text}"
            );
        }
    }
    run(&client, &["RESET ROLE"]).await;
    let grant = "GRANT EXECUTE ON FUNCTION pg_stat_statements_reset TO bob";
    run(&client, &[grant, "SET ROLE bob", RESET]).await;
}

#[tokio::test]
async fn every_user_may_set_what_earlier_releases_accepted() {
    let server = Server::open().await;
    let (client, notices) = connect_with_notices(&server).await;
    let texts = [
        "CREATE ROLE ann; SET ROLE ann; SET lc_messages = 'en_US.UTF-8'",
        "SET pg_stat_statements.max = 10000; SET pg_stat_statements.save = on",
        "SET meridian.region = 'a'; RESET meridian.region",
        "SELECT 1 AS one",
        "SET pg_stat_statements.track_planning = on",
        "SELECT 1 AS one",
    ];
    run(&client, &texts).await;
    assert_eq!(
        notices
            .take()
            .iter()
            .filter(|text| text.contains("has no effect"))
            .count(),
        3
    );
    let counts = "SELECT calls, plans FROM pg_stat_statements WHERE query = 'SELECT $1 AS one'";
    assert_eq!(rows(&client, counts).await, ["2|1"]);
}

#[tokio::test]
async fn the_configuration_limits_the_entries() {
    let server = Server::with_settings(&[("pg_stat_statements.max", "3")]).await;
    let client = server.connect().await;
    run(
        &client,
        &["SELECT 1 a; SELECT 1 b; SELECT 1 c; SELECT 1 d; SELECT 1 e"],
    )
    .await;
    assert_eq!(entries(&client, "calls").await.len(), 3);
}

#[tokio::test]
async fn the_plan_follows_a_new_index_and_has_no_constants() {
    let server = Server::open().await;
    let client = server.connect().await;
    let query = "SELECT a FROM t WHERE b = 'secret'";
    let plan = "SELECT plan FROM pg_stat_statements JOIN meridian.statement_plans USING (userid, dbid, queryid) \
        WHERE query = 'SELECT a FROM t WHERE b = $1'";
    let create = "CREATE TABLE t (a int PRIMARY KEY, b text); SET enable_seqscan = off";
    run(&client, &[create, query]).await;
    let before = rows(&client, plan).await.concat();
    assert!(before.contains("Seq Scan on t  (cost="), "{before}");
    run(&client, &["CREATE INDEX by_b ON t (b)", query]).await;
    let after = rows(&client, plan).await.concat();
    assert!(after.contains("using by_b on t"), "{after}");
    assert!(!(before + &after).contains("secret"));
}

#[tokio::test]
async fn the_console_hides_its_polling_but_nothing_that_uses_tables() {
    let server = Server::open().await;
    let client = server.connect().await;
    let console = server.connect_with("application_name='meridian console'").await;
    run(&client, &["CREATE TABLE t (a int)", RESET]).await;
    let polls = [
        "SET timezone = 'UTC'",
        "SELECT count(*) FROM pg_class",
        "SELECT (SELECT count(*) FROM t)",
    ];
    run(&console, &polls).await;
    run(
        &client,
        &[
            "/* meridian console */ SELECT 1",
            "/* meridian console */ DELETE FROM t",
        ],
    )
    .await;
    assert_eq!(
        entries(&client, "query").await,
        [
            "/* meridian console */ DELETE FROM t",
            "SELECT (SELECT count(*) FROM t)"
        ]
    );
}

#[tokio::test]
async fn the_views_are_found_and_dumped_in_the_schema_of_their_extension() {
    let server = Server::open().await;
    let client = server.connect().await;
    let count = |name: &str| format!("SELECT count(*) > 0 FROM {name}");
    let texts = [
        "CREATE EXTENSION pg_stat_statements",
        "CREATE VIEW slow AS SELECT query FROM public.pg_stat_statements",
    ];
    run(&client, &texts).await;
    for name in [
        "slow",
        "public.pg_stat_statements(true)",
        "public.pg_stat_statements_info",
    ] {
        assert_eq!(rows(&client, &count(name)).await, ["t"], "{name}");
    }
    let drop = "DROP EXTENSION pg_stat_statements";
    assert_eq!(code(&client, drop).await, SqlState::DEPENDENT_OBJECTS_STILL_EXIST);
    run(
        &client,
        &["CREATE SCHEMA tools; ALTER EXTENSION pg_stat_statements SET SCHEMA tools"],
    )
    .await;
    assert_eq!(rows(&client, &count("tools.pg_stat_statements")).await, ["t"]);
    assert_eq!(
        code(&client, &count("public.pg_stat_statements")).await,
        SqlState::UNDEFINED_TABLE
    );
    run(&client, &["SET search_path = ''"]).await;
    let definition = rows(&client, "SELECT pg_get_viewdef('public.slow'::regclass)")
        .await
        .concat();
    assert!(
        definition.ends_with("FROM tools.pg_stat_statements;"),
        "{definition}"
    );
}
