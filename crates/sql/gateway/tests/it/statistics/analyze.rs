//! ANALYZE, and what the catalog shows of it.

use super::Cluster;
use crate::embedded::overwrite;

/// A table `t` with 100 rows.
async fn with_table() -> Cluster {
    let mut cluster = Cluster::start().await;
    cluster
        .run(
            "a: CREATE TABLE t (id int PRIMARY KEY, kind text, n int)
             a: INSERT INTO t SELECT i, CASE WHEN i <= 75 THEN 'big' ELSE 'a b' END, nullif(i % 4, 0) FROM generate_series(1, 100) i
             a: CREATE VIEW size AS SELECT reltuples FROM pg_class WHERE relname = 't'
             a: CREATE VIEW columns AS SELECT attname FROM pg_stats WHERE tablename = 't' ORDER BY 1",
        )
        .await;
    cluster
}

#[tokio::test]
async fn other_nodes_and_restarts_have_the_distributions() {
    let mut cluster = with_table().await;
    cluster
        .run(
            "a: CREATE INDEX part ON t (id) WHERE kind = 'a b'; CREATE INDEX computed ON t (n, (id % 2))
             a: TABLE size; TABLE columns => -1
             a: SET default_statistics_target = 4; ANALYZE",
        )
        .await;
    cluster.restart();
    cluster
        .run(
            r#"b: SELECT relname, reltuples, relpages FROM pg_class WHERE reltuples >= 0 ORDER BY 1 => computed|100|0 part|25|0 t|100|1 t_pkey|100|0
               b: SELECT n_distinct, avg_width, most_common_vals, histogram_bounds FROM pg_stats WHERE attname = 'id' => -1|4||{1,25,50,75,100}
               b: SELECT n_distinct, most_common_vals, most_common_freqs FROM pg_stats WHERE attname = 'kind' => 2|{big,"a b"}|{0.75,0.25}
               b: SELECT null_frac, n_distinct FROM pg_stats WHERE tablename = 't' AND attname = 'n' => 0.25|3
               b: SELECT attname, most_common_vals FROM pg_stats WHERE tablename = 'computed' => expr|{0,1}
               b: CREATE TABLE copy AS TABLE size; TABLE copy => 100
               b: SELECT reltuples FROM (SELECT * FROM pg_class UNION ALL SELECT * FROM pg_class) c WHERE relname = 't' => 100 100"#,
        )
        .await;
}

#[tokio::test]
async fn columns_targets_and_options_take_effect() {
    let mut cluster = with_table().await;
    cluster
        .run(
            "a: VACUUM t; TABLE size => -1
             a: ANALYZE t (kind); TABLE columns => kind
             b: VACUUM ANALYZE t (n); TABLE columns => kind n
             a: ALTER TABLE t ALTER id SET STATISTICS 2, ALTER kind SET STATISTICS 0, ALTER n SET (n_distinct = 7)
             a: ANALYZE t; SELECT attname, n_distinct, histogram_bounds FROM pg_stats => id|-1|{1,50,100} n|7|",
        )
        .await;
}

#[tokio::test]
async fn a_sample_of_a_larger_table_estimates_it() {
    Cluster::start().await
        .run(
            "a: CREATE TABLE t AS SELECT i, i % 500 AS n, i % 10 = 0 AS b FROM generate_series(1, 8000) i
             a: SET default_statistics_target = 5; ANALYZE t
             a: SELECT reltuples FROM pg_class WHERE relname = 't' => 8000
             a: SELECT n_distinct FROM pg_stats WHERE attname = 'i' => -1
             a: SELECT n_distinct BETWEEN 450 AND 600 FROM pg_stats WHERE attname = 'n' => t
             a: SELECT most_common_vals, most_common_freqs[2] BETWEEN 0.07 AND 0.13 FROM pg_stats WHERE attname = 'b' => {f,t}|t",
        )
        .await;
}

#[tokio::test]
async fn all_kinds_of_values_are_kept_but_wide_and_unordered_ones() {
    Cluster::start().await
        .run(
            r#"a: CREATE TYPE mood AS ENUM ('sad', 'ok')
               a: CREATE TABLE t (m mood, ms mood[], j json, jb jsonb, wide text, d numeric, day date, nothing int)
               a: INSERT INTO t SELECT 'ok', '{sad,ok}', '1', '[1]', repeat('x', 2000), 1.50, '2024-02-29' FROM generate_series(1, 3)
               a: ANALYZE t; ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'
               b: SELECT attname, most_common_vals FROM pg_stats => m|{fine} ms|{"{sad,fine}"} j| jb|{[1]} wide| d|{1.50} day|{2024-02-29} nothing|"#,
        )
        .await;
}

#[tokio::test]
async fn a_transaction_sees_its_own_rows_and_only_its_commit_shows_them() {
    let mut cluster = with_table().await;
    cluster
        .run(
            "a: ANALYZE t
             a: BEGIN; DELETE FROM t WHERE id > 10; ANALYZE t; TABLE size => 10
             c: TABLE size => 100
             a: SAVEPOINT s; TRUNCATE t; ANALYZE t; TABLE size => 0
             a: ROLLBACK TO s; DELETE FROM t WHERE id > 5; ANALYZE t; TABLE size => 5
             a: ROLLBACK TO s; TABLE size => 10
             a: ROLLBACK; TABLE size => 100
             a: BEGIN ISOLATION LEVEL SERIALIZABLE; CREATE TABLE new AS SELECT generate_series(1, 30) AS i; ANALYZE new; COMMIT
             b: SELECT reltuples FROM pg_class WHERE relname = 'new' => 30
             a: BEGIN; DELETE FROM t WHERE id > 20; ANALYZE t
             b: UPDATE t SET n = 0 WHERE id = 50
             a: COMMIT
             b: TABLE size => 20
             a: DELETE FROM t WHERE id > 7; BEGIN READ ONLY; ANALYZE t; COMMIT; TABLE size => 7
             a: DELETE FROM t WHERE id > 6; BEGIN; LOCK TABLE t; ANALYZE t; COMMIT; TABLE size => 6",
        )
        .await;
}

#[tokio::test]
async fn it_conflicts_with_neither_writers_nor_itself() {
    let mut cluster = with_table().await;
    for level in ["SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED"] {
        let begin = format!("SET meridian.read_committed = on; BEGIN ISOLATION LEVEL {level}");
        let script = format!(
            "a: {begin}; UPDATE t SET n = 1 WHERE id = 1; ANALYZE t
             b: {begin}; UPDATE t SET n = 2 WHERE id = 2; ANALYZE t
             c: INSERT INTO t SELECT max(id) + 1 FROM t; ANALYZE t
             c: SELECT reltuples = (SELECT count(*) FROM t) FROM size => t"
        );
        cluster.run(&script).await;
        for name in ["a", "b"] {
            // After this, the transaction is not replayed, so a conflict would show.
            super::rows(cluster.session(name), "EXPLAIN ANALYZE SELECT 1")
                .await
                .unwrap();
            cluster.run(&format!("{name}: COMMIT")).await;
        }
    }
}

#[tokio::test]
async fn owners_analyze_and_readers_see_values() {
    let mut cluster = with_table().await;
    cluster
        .run(
            "guest: ANALYZE t; ANALYZE
             a: TABLE size => -1
             a: CREATE INDEX ON t (upper(kind)); ANALYZE t; GRANT SELECT ON columns TO guest
             guest: SELECT count(*) FROM pg_stats; TABLE columns => 0
             guest: SELECT reltuples FROM pg_class WHERE relname = 't' => 100
             a: GRANT SELECT ON t TO guest
             guest: SELECT count(*) FROM pg_stats => 4
             a: ALTER DATABASE meridian OWNER TO guest; DELETE FROM t WHERE id > 9
             guest: ANALYZE t
             a: TABLE size => 9",
        )
        .await;
}

#[tokio::test]
async fn statistics_end_with_the_rows_that_they_describe() {
    let mut cluster = with_table().await;
    cluster
        .run(
            "a: ANALYZE t; ALTER TABLE t DROP kind; TABLE columns => id n
             a: ALTER TABLE t ALTER n TYPE text; TABLE size; TABLE columns => -1
             a: ANALYZE t; TRUNCATE t; TABLE size => -1
             a: ANALYZE t; TABLE size => 0",
        )
        .await;
    assert_eq!(cluster.records().await.len(), 6);
    cluster.run("b: DROP TABLE t").await;
    cluster.nodes[1].collect_garbage().await.unwrap();
    cluster.run("refresh").await;
    assert_eq!(cluster.records().await, []);
}

#[tokio::test]
async fn an_unreadable_record_is_ignored_and_replaced() {
    for damaged in 0..2 {
        let mut cluster = with_table().await;
        cluster.run("a: ANALYZE t").await;
        let key = cluster.records().await.remove(damaged);
        overwrite(&cluster.embedded.store(), &key, b"damaged").await;
        cluster.restart();
        cluster
            .run(
                "a: TABLE columns; SELECT count(*) FROM t JOIN t u USING (id) => 100
                 refresh
                 b: TABLE columns => id kind n",
            )
            .await;
    }
}

#[tokio::test]
async fn a_new_primary_key_keeps_statistics_unless_they_are_stale() {
    let mut cluster = with_table().await;
    cluster
        .run(
            "a: ANALYZE t
             b: INSERT INTO t VALUES (101)
             a: ALTER TABLE t DROP CONSTRAINT t_pkey
             b: TABLE size; TABLE columns => 101 id kind n
             b: INSERT INTO t SELECT generate_series(201, 400)
             a: ALTER TABLE t ADD PRIMARY KEY (id)
             a: TABLE size; TABLE columns => -1
             a: ANALYZE t
             a: BEGIN; DELETE FROM t WHERE id = 1; ALTER TABLE t DROP CONSTRAINT t_pkey; TABLE size => 300
             a: ROLLBACK; TABLE size => 301
             b: DELETE FROM t WHERE id > 75
             a: ALTER TABLE t DROP CONSTRAINT t_pkey
             a: TABLE size; TABLE columns => -1",
        )
        .await;
}
