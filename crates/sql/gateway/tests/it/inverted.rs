//! Inverted indexes: their plans, and that they find what a scan finds however they were built.

use tokio_postgres::Client;

use super::server::{Server, rows};

const TABLE: &str = "CREATE EXTENSION btree_gin;
    CREATE TABLE t (id int PRIMARY KEY, n int, tags int[], doc jsonb);
    CREATE INDEX t_tags ON t USING gin (tags, n)";
const ROWS: &str = "INSERT INTO t
    SELECT i, i % 50, ARRAY[0, 10 + i % 2, 20 + i % 7, 100 + i % 97, 1000 + i],
        jsonb_build_object('all', 1, 'k' || i % 5, jsonb_build_array(i % 11, 'x'))
    FROM generate_series(1, 1500) i";
const CONDITIONS: [&str; 9] = [
    "tags @> '{0,1700}'",
    "tags @> '{0,10,23,105}'",
    "tags && '{101,102,1003}'",
    "tags && ARRAY(SELECT generate_series(1100, 1300))",
    "tags <@ '{0,11,21,101,1001}'",
    "tags @> '{105}' AND n BETWEEN 3 AND 30",
    "tags @> '{105}' OR doc @> '{\"k1\": [3]}' OR id < 9",
    "doc @> '{\"all\": 1, \"k2\": [4, \"x\"]}'",
    "doc ?& '{k1,k2}'",
];

async fn compare_with_scans(client: &Client) {
    for condition in CONDITIONS {
        let query = format!("SELECT id FROM t WHERE {condition} ORDER BY id");
        let with = |setting: &str| format!("BEGIN; SET LOCAL {setting}; {query}; COMMIT");
        let expected = rows(client, &with("meridian.optimizer = off")).await;
        for setting in ["enable_seqscan = off", "meridian.spill_rows = 3"] {
            assert_eq!(
                rows(client, &with(setting)).await,
                expected,
                "{condition} with {setting}"
            );
        }
    }
}

#[tokio::test]
async fn every_way_to_write_keeps_the_entries() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, &format!("{TABLE}; {ROWS}")).await;
    rows(&client, "CREATE INDEX t_doc ON t USING gin (doc)").await;
    compare_with_scans(&client).await;
    for change in [
        "SET meridian.spill_rows = 40; UPDATE t SET id = id + 1 WHERE id > 1300; RESET ALL",
        "UPDATE t SET tags[4] = 105, doc = doc - 'all' WHERE tags @> '{106}'",
        "DELETE FROM t WHERE doc @> '{\"k2\": [4]}' AND n > 25",
        "REINDEX INDEX t_tags",
        "ALTER TABLE t ALTER n TYPE bigint USING n + 1",
    ] {
        rows(&client, change).await;
        server.verify().await;
    }
    compare_with_scans(&client).await;
}

#[tokio::test]
async fn the_planner_uses_it_for_rare_items() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, &format!("{TABLE}; {ROWS}")).await;
    rows(&client, "ANALYZE t").await;
    rows(&client, "PREPARE find(int[]) AS SELECT * FROM t WHERE tags @> $1").await;
    for (statement, scan) in [
        ("EXECUTE find('{105}')", "Inverted Index Scan using t_tags on t"),
        ("EXECUTE find('{0}')", "Seq Scan on t"),
        (
            "DELETE FROM t WHERE tags && '{1001}'",
            "Inverted Index Scan using t_tags on t",
        ),
        (
            "SELECT * FROM t WHERE tags @> '{1001}' OR id = 7",
            "Index Union Scan using t_pkey, t_tags on t",
        ),
    ] {
        let plan = rows(&client, &format!("EXPLAIN (COSTS OFF) {statement}")).await;
        assert!(
            plan.iter().any(|line| line.ends_with(scan)),
            "{statement}: {plan:?}"
        );
    }
}

/// PostgreSQL finds only the last point through an index, and also the third without one.
#[tokio::test]
async fn it_finds_the_points_with_nan_that_a_scan_finds() {
    let server = Server::open().await;
    let client = server.connect().await;
    let table = "CREATE TABLE t (id int, at point); CREATE INDEX ON t USING gist (at);
        INSERT INTO t VALUES (1, 'NaN,NaN'), (2, '0,NaN'), (3, '-99,NaN'), (4, '99,NaN'), (5, '2,2')";
    rows(&client, table).await;
    let query = "SELECT id FROM t WHERE at <@ polygon '-1,2,4,4,4,1' ORDER BY id";
    for setting in ["meridian.optimizer = off", "enable_seqscan = off"] {
        let text = format!("BEGIN; SET LOCAL {setting}; {query}; COMMIT");
        assert_eq!(rows(&client, &text).await, ["1", "2", "5"], "{setting}");
    }
}
