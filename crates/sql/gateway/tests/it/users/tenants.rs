//! Limits of users and databases, which they cannot lift, and the counters of a node.

use tokio_postgres::Client;

use super::{expect, run};
use crate::secured::Secured;

/// Keeps 15 MB.
const KEEP: &str =
    "DECLARE c CURSOR WITH HOLD FOR SELECT repeat('x', 1000000 + g) FROM generate_series(1, 15) g";
/// Sorts 34 MB.
const SORT: &str = "SELECT count(v) FROM (SELECT v FROM
    (SELECT g, repeat('x', 10000 + g) v FROM generate_series(1, 3000) g OFFSET 0) w ORDER BY -g OFFSET 0) s";

/// With the users `ann` and `bob`, and `ann`'s database `shop`.
async fn open(setup: &str) -> (Secured, Client) {
    let cluster = Secured::open(&["ann", "bob"]).await;
    let admin = cluster.connect(0, "admin").await;
    expect(&[
        (&admin, "CREATE DATABASE shop OWNER ann", ""),
        (&admin, setup, ""),
    ])
    .await;
    (cluster, admin)
}

async fn in_shop(cluster: &Secured, user: &str) -> Client {
    cluster.connect_with(0, user, "dbname=shop").await.unwrap()
}

async fn refusal(cluster: &Secured, user: &str, parameters: &str) -> String {
    let error = cluster.connect_with(0, user, parameters).await.unwrap_err();
    error.code().unwrap().code().to_owned()
}

#[tokio::test]
async fn what_a_session_piles_up_counts() {
    let (cluster, _admin) = open("ALTER ROLE ann SET meridian.user_memory_limit = '1MB'").await;
    let mut ann = cluster.connect(0, "ann").await;
    let set = |count: usize| {
        format!(
            "SELECT count(set_config('my.v' || i, repeat('x', 20000), false)) FROM generate_series(1, {count}) i"
        )
    };
    let listen = "DO $$ BEGIN FOR i IN 1..2000 LOOP EXECUTE 'LISTEN c' || i; END LOOP; END $$";
    for text in [&set(60), listen] {
        assert_eq!(
            ann.batch_execute(text).await.unwrap_err().code().unwrap().code(),
            "53200"
        );
    }
    expect(&[
        (&ann, &set(30), "30"),
        (&ann, "RESET ALL", ""),
        (&ann, &set(30), "30"),
    ])
    .await;

    let block = ann.transaction().await.unwrap();
    let mut portals = Vec::new();
    for _ in 0..20 {
        portals.push(block.bind("SELECT $1::text", &[&"x".repeat(20_000)]).await);
    }
    let refused = portals.into_iter().find_map(Result::err).unwrap();
    assert_eq!(refused.code().unwrap().code(), "53200");
    block.rollback().await.unwrap();

    expect(&[(&ann, "BEGIN", "")]).await;
    let savepoints = (0..400).map(|_| ann.batch_execute("SAVEPOINT s"));
    let results = futures::future::join_all(savepoints).await;
    let refused = results.into_iter().find_map(Result::err).unwrap();
    assert_eq!(refused.code().unwrap().code(), "53200");
}

#[tokio::test]
async fn the_sessions_of_a_user_share_its_memory_on_a_node() {
    let (cluster, _admin) = open("ALTER ROLE ALL SET meridian.user_memory_limit = '32MB'").await;
    let (first, second) = (cluster.connect(0, "ann").await, in_shop(&cluster, "ann").await);
    expect(&[(&first, KEEP, "")]).await;
    let error = second.batch_execute(KEEP).await.unwrap_err();
    let error = error.as_db_error().unwrap();
    assert_eq!(error.code().code(), "53200");
    assert!(error.message().contains("role \"ann\""), "{error}");
    assert!(error.hint().unwrap().contains("meridian.user_memory_limit"));
    expect(&[
        (
            &second,
            "SELECT g FROM generate_series(1, 2) g ORDER BY -g",
            "2 1",
        ),
        (&cluster.connect(0, "bob").await, KEEP, ""),
        (&cluster.connect(1, "ann").await, KEEP, ""),
        (&first, "CLOSE c", ""),
        (&second, KEEP, ""),
    ])
    .await;
}

#[tokio::test]
async fn idle_prepared_statements_give_way_and_keep_their_meaning() {
    let (cluster, _admin) = open("ALTER ROLE ann SET meridian.user_memory_limit = '4MB'").await;
    let idle = in_shop(&cluster, "ann").await;
    expect(&[
        (&idle, "CREATE TEMP TABLE t (a int)", ""),
        (&idle, "SET standard_conforming_strings = off", ""),
        (
            &idle,
            r"PREPARE every AS TABLE t; PREPARE tab (int) AS SELECT length('\t') + $1",
            "",
        ),
        (&idle, "RESET standard_conforming_strings", ""),
    ])
    .await;
    let empty = idle.prepare("").await.unwrap();
    let preparing = idle.prepare("PREPARE late AS SELECT 7").await.unwrap();
    // The trees of these count as 10 MB.
    let mut lists = Vec::new();
    for length in 1_000..1_020 {
        let text = format!("SELECT cardinality(ARRAY[$1::int{}])", ", 0".repeat(length - 1));
        lists.push((length, idle.prepare(&text).await.unwrap()));
    }
    let other = cluster.connect(0, "ann").await;
    let keep = "DECLARE c CURSOR WITH HOLD FOR SELECT repeat('x', 10000 + g) FROM generate_series(1, 100) g";
    expect(&[(&other, keep, "")]).await;
    for (length, statement) in &lists {
        let row = idle.query_one(statement, &[&1]).await.unwrap();
        assert_eq!(usize::try_from(row.get::<_, i32>(0)), Ok(*length));
    }
    idle.execute(&empty, &[]).await.unwrap();
    idle.execute(&preparing, &[]).await.unwrap();
    expect(&[
        (&idle, "EXECUTE tab (10)", "11"),
        (&idle, "EXECUTE late", "7"),
        (&idle, "ALTER TABLE t ADD b int", ""),
        (&idle, "EXECUTE every", "0A000"),
        (&idle, "SELECT count(*) FROM pg_prepared_statements", "25"),
    ])
    .await;
}

#[tokio::test]
async fn the_users_of_a_database_share_its_memory() {
    let (cluster, _admin) = open("ALTER DATABASE shop SET meridian.database_memory_limit = '32MB'").await;
    let ann = in_shop(&cluster, "ann").await;
    expect(&[
        (&ann, KEEP, ""),
        (&in_shop(&cluster, "bob").await, KEEP, "53200"),
        (&cluster.connect(0, "ann").await, KEEP, ""),
    ])
    .await;
}

#[tokio::test]
async fn the_signals_that_a_statement_remembers_count_as_its_memory() {
    let (cluster, _admin) = open("ALTER ROLE ann SET meridian.user_memory_limit = '1MB'").await;
    let ann = cluster.connect(0, "ann").await;
    let calls =
        |count: u32| format!("SELECT count(pg_cancel_backend(-g)) FROM generate_series(1, {count}) g");
    expect(&[(&ann, &calls(10_000), "53200"), (&ann, &calls(1_000), "1000")]).await;
}

#[tokio::test]
async fn a_tenant_cannot_lift_its_limits() {
    let (cluster, admin) = open(
        "ALTER ROLE ann SET meridian.user_memory_limit = '8MB';
        ALTER DATABASE shop SET meridian.database_memory_limit = '9MB'",
    )
    .await;
    cluster.store_users().await;
    expect(&[(&admin, "CREATE ROLE staff ROLE ann", "")]).await;
    cluster.load_users().await;
    let ann = in_shop(&cluster, "ann").await;
    for name in ["meridian.user_memory_limit", "meridian.database_memory_limit"] {
        for text in [
            "SET NAME = -1",
            "RESET NAME",
            "SELECT set_config('NAME', '-1', false)",
            "CREATE FUNCTION f() RETURNS int LANGUAGE sql SET NAME = -1 AS 'SELECT 1'",
            "ALTER ROLE ann RESET NAME",
            "ALTER ROLE ann IN DATABASE shop SET NAME = -1",
            "ALTER DATABASE shop SET NAME = -1",
            "ALTER DATABASE shop RESET NAME",
        ] {
            expect(&[(&ann, &text.replace("NAME", name), "42501")]).await;
        }
        let options = format!("options='-c {name}=-1'");
        assert_eq!(refusal(&cluster, "ann", &options).await, "42501");
        expect(&[(&admin, &format!("SET {name} = '1GB'"), "55P02")]).await;
    }
    let show = "SHOW meridian.user_memory_limit; SHOW meridian.database_memory_limit";
    for text in [
        "RESET ALL",
        "DISCARD ALL",
        "SET ROLE staff",
        "RESET ROLE; ALTER ROLE ann RESET ALL; ALTER DATABASE shop RESET ALL",
        "ALTER ROLE ann SET role = staff",
    ] {
        expect(&[(&ann, text, ""), (&ann, show, "8MB 9MB"), (&ann, KEEP, "53200")]).await;
    }
    expect(&[
        (&in_shop(&cluster, "ann").await, show, "8MB 9MB"),
        (&cluster.connect(0, "ann").await, KEEP, "53200"),
    ])
    .await;
    // A superuser gets past a limit that keeps it from working.
    let lifted = "dbname=shop options='-c meridian.database_memory_limit=-1'";
    expect(&[(&cluster.connect_with(0, "admin", lifted).await.unwrap(), KEEP, "")]).await;
}

#[tokio::test]
async fn sorts_and_writes_spill_near_the_limit_within_that_for_files() {
    let (cluster, _admin) = open(
        "ALTER ROLE ALL SET meridian.user_memory_limit = '16MB';
        ALTER ROLE bob SET meridian.user_temp_file_limit = '1MB';
        CREATE TABLE t (id int PRIMARY KEY, v bytea); GRANT ALL ON t TO PUBLIC",
    )
    .await;
    let (ann, bob) = (cluster.connect(0, "ann").await, cluster.connect(0, "bob").await);
    // Rows that compress well would stay in memory. With OFFSET, the noise is cast only once.
    let write = "BEGIN; INSERT INTO t SELECT g, substr(noise, g % 64 * 2000 + 1, 2000)
        FROM generate_series(1, 6000) g,
        (SELECT string_agg(md5(n::text), '')::bytea FROM generate_series(1, 4000) n OFFSET 0) AS one (noise)";
    expect(&[
        (&bob, SORT, "53400"),
        (&bob, write, "53400"),
        (&ann, SORT, "3000"),
        (&ann, write, ""),
    ])
    .await;
}

#[tokio::test]
async fn a_user_at_its_limit_takes_no_connection_of_the_database() {
    let (cluster, admin) = open("ALTER DATABASE shop CONNECTION LIMIT 2").await;
    cluster.store_users().await;
    expect(&[(&admin, "ALTER ROLE ann CONNECTION LIMIT 1", "")]).await;
    cluster.load_users().await;
    let _ann = in_shop(&cluster, "ann").await;
    for parameters in ["dbname=meridian", "dbname=shop"] {
        assert_eq!(refusal(&cluster, "ann", parameters).await, "53300");
    }
    let _bob = cluster.connect_with(1, "bob", "dbname=shop").await.unwrap();
    assert_eq!(refusal(&cluster, "bob", "dbname=shop").await, "53300");
}

#[tokio::test]
async fn a_node_counts_its_statements_but_not_those_of_the_console() {
    let cluster = Secured::open(&[]).await;
    let client = cluster.connect(1, "admin").await;
    expect(&[
        (&client, "SELECT 1", "1"),
        (&client, "SELECT 1 / g FROM generate_series(0, 0) g", "22012"),
        (&client, "SELEC", "42601"),
        (&client, "BEGIN; SELECT 2; COMMIT", "2"),
    ])
    .await;
    let console = cluster.connect_with(1, "admin", "application_name='meridian console'");
    let console = console.await.unwrap();
    let counts = "SELECT statements, errors, commits, rollbacks, memory_limit_bytes,
        cardinality(latency_counts) - cardinality(latency_bounds_ms) FROM meridian.sql_nodes";
    for _ in 0..2 {
        assert_eq!(run(&console, counts).await, "5|2|2|1|1073741824|1");
    }
}
