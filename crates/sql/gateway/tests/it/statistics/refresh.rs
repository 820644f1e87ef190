//! Statistics follow the tables without ANALYZE.

use meridian_sql::session::Session;

use super::{Cluster, execute, rows};

/// A table `t` with these parameters and 1,000 rows.
async fn with_table(parameters: &str) -> Cluster {
    let mut cluster = Cluster::start().await;
    let script = format!(
        "a: CREATE TABLE t (id int PRIMARY KEY, n int) {parameters}; CREATE INDEX ON t (n)
         a: INSERT INTO t SELECT i, 0 FROM generate_series(1, 1000) i
         a: CREATE VIEW size AS SELECT reltuples FROM pg_class WHERE relname = 't'"
    );
    cluster.run(&script).await;
    cluster
}

#[tokio::test]
async fn the_changes_of_all_nodes_add_up_to_a_new_sample() {
    let mut cluster = with_table("").await;
    cluster
        .run(
            "refresh
             b: TABLE size => 1000
             wait
             a: DELETE FROM t WHERE id <= 100
             b: BEGIN; DELETE FROM t; ROLLBACK
             refresh
             b: TABLE size => 1000
             b: UPDATE t SET n = 1 WHERE id > 900
             refresh
             a: TABLE size; SELECT most_common_vals FROM pg_stats WHERE attname = 'n' => 900 {0,1}
             a: DELETE FROM t WHERE id <= 500
             refresh
             a: TABLE size => 900
             wait
             refresh
             a: TABLE size => 500
             b: INSERT INTO t SELECT generate_series(2001, 3000)
             refresh
             a: TABLE size => 1500",
        )
        .await;
}

#[tokio::test]
async fn the_number_of_rows_outlives_the_nodes() {
    let mut cluster = with_table("").await;
    let figures = "SELECT n_live_tup, n_mod_since_analyze, autoanalyze_count, last_autoanalyze IS NULL \
        FROM pg_stat_user_tables ORDER BY relname";
    let script = format!(
        "a: CREATE TABLE unsampled AS SELECT generate_series(1, 3)
         refresh
         a: DELETE FROM t WHERE id <= 100
         a: {figures} => 900|100|1|f 3|3|0|t
         refresh
         a: {figures} => 900|100|1|f 3|3|0|t"
    );
    cluster.run(&script).await;
    cluster.restart();
    cluster.run(&format!("b: {figures} => 900|100|0|f 3|0|0|t")).await;
}

#[tokio::test]
async fn the_parameters_of_a_table_decide() {
    let mut cluster = with_table("WITH (autovacuum_enabled = off)").await;
    cluster
        .run(
            "a: SELECT count(*) FROM t WHERE n = 1 => 0
             refresh
             a: TABLE size => -1
             a: ANALYZE t; DELETE FROM t WHERE id <= 3
             a: ALTER TABLE t SET (autovacuum_enabled, autovacuum_analyze_threshold = 2)
             wait
             refresh
             a: TABLE size => 1000
             a: ALTER TABLE t SET (autovacuum_analyze_scale_factor = 0)
             refresh
             a: TABLE size => 997",
        )
        .await;
}

#[tokio::test]
async fn only_a_plan_with_a_choice_asks_for_a_sample() {
    let mut cluster = with_table("").await;
    cluster.restart();
    cluster
        .run(
            "a: SELECT n FROM t WHERE id = 1; UPDATE t SET n = 1 WHERE id = 2 AND n = 0; INSERT INTO t VALUES (0) => 0
             refresh
             a: TABLE size => -1
             a: SELECT id FROM t WHERE n = 1 => 2
             refresh
             a: TABLE size => 1001
             a: CREATE INDEX part ON t (id) WHERE n = 1; SELECT id FROM t WHERE n = 1 => 2
             refresh
             a: SELECT reltuples FROM pg_class WHERE relname = 'part' => 1",
        )
        .await;
}

#[tokio::test]
async fn a_cached_plan_ends_when_another_node_has_filled_its_table() {
    // So only the planning of a statement leads to a sample.
    let mut cluster = with_table("WITH (autovacuum_analyze_threshold = 8000)").await;
    cluster.run("a: ANALYZE t").await;
    let session = cluster.session("b");
    let statement = session
        .parse("SELECT count(*) FROM t WHERE n = 1")
        .unwrap()
        .remove(0);
    let prepared = session.prepare(&statement, &[]).await.unwrap();
    assert_eq!(execute(session, &prepared).await.unwrap(), ["0"]);
    cluster
        .run(
            "a: INSERT INTO t SELECT generate_series(1001, 3000), 1
             refresh
             a: TABLE size => 1000",
        )
        .await;
    assert_eq!(execute(cluster.session("b"), &prepared).await.unwrap(), ["2000"]);
    cluster.run("refresh\na: TABLE size => 3000").await;
}

/// How many rows the plan of a query expects.
async fn estimate(cluster: &mut Cluster, session: &str, query: &str) -> u32 {
    let plan = rows(cluster.session(session), &format!("EXPLAIN {query}"))
        .await
        .unwrap();
    let (_, rest) = plan.split_once("rows=").unwrap();
    rest.split(')').next().unwrap().parse().unwrap()
}

#[tokio::test]
async fn the_next_plan_knows_what_was_loaded() {
    let mut cluster = with_table("").await;
    let zeros = "SELECT * FROM t WHERE n = 0";
    assert_eq!(estimate(&mut cluster, "b", zeros).await, 1_000);
    cluster.run("b: DELETE FROM t WHERE id > 600").await;
    assert_eq!(estimate(&mut cluster, "b", zeros).await, 600);
    cluster
        .run("a: ANALYZE t; BEGIN; INSERT INTO t SELECT generate_series(1001, 3000), 1")
        .await;
    assert_eq!(
        estimate(&mut cluster, "a", "SELECT * FROM t WHERE n = 1").await,
        2_000
    );
    assert_eq!(estimate(&mut cluster, "c", "TABLE t").await, 600);
    cluster.run("a: ROLLBACK").await;
    assert_eq!(estimate(&mut cluster, "a", "TABLE t").await, 600);
}

#[tokio::test]
async fn a_cached_plan_follows_a_sample_of_another_node() {
    let mut cluster = with_table("").await;
    // The order of the rows shows whether the index on `n` was used.
    cluster
        .run("a: ALTER TABLE t ADD other int; UPDATE t SET n = -id WHERE id <= 2; ANALYZE t")
        .await;
    let session = cluster.session("b");
    let statement = session
        .parse("SELECT id, other FROM t WHERE n < 0")
        .unwrap()
        .remove(0);
    let prepared = session.prepare(&statement, &[]).await.unwrap();
    assert_eq!(execute(session, &prepared).await.unwrap(), ["2|", "1|"]);
    cluster.run("a: UPDATE t SET n = -id; ANALYZE t").await;
    assert_eq!(
        execute(cluster.session("b"), &prepared).await.unwrap()[0],
        "1000|"
    );
    cluster.run("refresh").await;
    assert_eq!(execute(cluster.session("b"), &prepared).await.unwrap()[0], "1|");
}
