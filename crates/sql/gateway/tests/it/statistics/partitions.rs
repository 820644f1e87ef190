//! The statistics of a partitioned table follow its partitions.

use super::{Cluster, rows};

/// A table `t` with 1,000 rows in two leaves, of which one has its columns in another order.
async fn with_table() -> Cluster {
    let mut cluster = Cluster::start().await;
    cluster
        .run(
            "a: CREATE TABLE t (id int, kind text) PARTITION BY RANGE (id); CREATE INDEX ON t (upper(kind))
             a: CREATE TABLE low PARTITION OF t FOR VALUES FROM (1) TO (751)
             a: CREATE TABLE rest PARTITION OF t DEFAULT PARTITION BY HASH (id)
             a: CREATE TABLE high (kind text, id int)
             a: ALTER TABLE rest ATTACH PARTITION high FOR VALUES WITH (MODULUS 1, REMAINDER 0)
             a: INSERT INTO t SELECT i, CASE WHEN i <= 750 THEN 'x' ELSE 'y' END FROM generate_series(1, 1000) i
             a: CREATE VIEW size AS SELECT reltuples FROM pg_class WHERE relname = 't'",
        )
        .await;
    cluster
}

/// How many rows the optimizer expects of a query.
async fn estimate(cluster: &mut Cluster, session: &str, query: &str) -> u32 {
    let plan = rows(cluster.session(session), &format!("EXPLAIN {query}"))
        .await
        .unwrap();
    let (_, rest) = plan.split_once("rows=").unwrap();
    rest.split_once(')').unwrap().0.parse().unwrap()
}

#[tokio::test]
async fn plans_know_the_rows_of_all_partitions() {
    let mut cluster = with_table().await;
    for (condition, expected) in [("true", 1_000), ("kind = 'y'", 250), ("upper(kind) = 'X'", 750)] {
        let query = format!("SELECT * FROM t WHERE {condition}");
        assert_eq!(estimate(&mut cluster, "b", &query).await, expected, "{query}");
    }
    for (statements, expected) in [
        (
            "BEGIN; INSERT INTO high SELECT 'z', generate_series(1001, 1500)",
            1_500,
        ),
        ("COMMIT", 1_500),
        ("ALTER TABLE t DETACH PARTITION low", 750),
        ("TRUNCATE high", 1),
        (
            "ALTER TABLE t ATTACH PARTITION low FOR VALUES FROM (1) TO (751)",
            750,
        ),
    ] {
        cluster.run(&format!("b: {statements}")).await;
        assert_eq!(
            estimate(&mut cluster, "b", "TABLE t").await,
            expected,
            "{statements}"
        );
    }
}

#[tokio::test]
async fn stored_samples_follow_rows_and_partitions() {
    let mut cluster = with_table().await;
    cluster
        .run(
            "refresh
             b: TABLE size => 1000
             b: SELECT most_common_freqs FROM pg_stats WHERE (tablename, attname) = ('t', 'kind') => {0.75,0.25}
             b: SELECT sum(n_live_tup) FROM pg_stat_user_tables => 1000
             wait
             b: DELETE FROM low WHERE id <= 200
             refresh
             a: TABLE size => 800
             a: BEGIN; TRUNCATE t; ANALYZE t; TABLE size => 0
             b: TABLE size => 800
             a: ROLLBACK; DROP TABLE rest
             refresh
             b: TABLE size => 550",
        )
        .await;
}

#[tokio::test]
async fn a_sample_reaches_the_partitions_that_it_cannot_read_whole() {
    let mut cluster = Cluster::start().await;
    cluster
        .run(
            "a: CREATE TABLE t (id int, filler text) PARTITION BY RANGE (id)
             a: DO $$ BEGIN FOR i IN 0..39 LOOP EXECUTE format('CREATE TABLE t%s PARTITION OF t FOR VALUES FROM (%s) TO (%s)', i, 400 * i, 400 * i + 400); END LOOP; END $$
             a: INSERT INTO t SELECT i, repeat('.', 1500) FROM generate_series(0, 15999) i",
        )
        .await;
    let all = estimate(&mut cluster, "b", "TABLE t").await;
    let late = estimate(&mut cluster, "b", "SELECT * FROM t WHERE id >= 12000").await;
    assert!(
        (14_000..18_000).contains(&all) && (2_500..5_500).contains(&late),
        "{all} {late}"
    );
}
