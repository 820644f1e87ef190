//! COPY into a partitioned table as a bulk load of its partitions.

use crate::copy::copy_in;
use crate::nodes::{Nodes, answer, code};

const CREATE: &str = "CREATE TABLE t (n int PRIMARY KEY, v int) PARTITION BY RANGE (n); \
    CREATE TABLE low PARTITION OF t FOR VALUES FROM (0) TO (500); \
    CREATE TABLE high PARTITION OF t DEFAULT; CREATE INDEX ON t (v)";
/// A bulk load gives a table new storage.
const STORAGE: &str = "SELECT relfilenode FROM pg_class WHERE relname = 'high'";

#[tokio::test]
async fn partitions_are_loaded_if_the_transaction_has_created_or_emptied_them_all() {
    let nodes = Nodes::open().await;
    let data: String = (0..2_500).rev().map(|n| format!("{n}\t{}\n", n % 10)).collect();
    for (start, is_loaded) in [
        (CREATE, true),
        ("TRUNCATE t", true),
        (
            "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; DELETE FROM low; TRUNCATE high",
            false,
        ),
        ("TRUNCATE t; SAVEPOINT s", false),
    ] {
        nodes.run(&format!("a: BEGIN; {start}")).await;
        let before = answer(&nodes.a, STORAGE).await;
        let count = copy_in(&nodes.a, "COPY t FROM STDIN", data.as_bytes(), 4_096).await;
        assert_eq!(count.unwrap(), 2_500);
        assert_eq!(answer(&nodes.a, STORAGE).await != before, is_loaded, "{start}");
        let check = "a: DELETE FROM t WHERE n IN (3, 503); SELECT count(*) FROM t WHERE v = 3 => 248
            a: COMMIT
            b: SELECT count(*) FROM t GROUP BY tableoid ORDER BY 1 => 499 1999";
        nodes.run(check).await;
    }
    nodes.run("a: BEGIN; TRUNCATE t").await;
    let repeated = format!("{data}2499\t0\n");
    let error = copy_in(&nodes.a, "COPY t FROM STDIN", repeated.as_bytes(), 4_096).await;
    assert_eq!(code(&error.unwrap_err()), "error 23505");
    nodes.run("a: ROLLBACK; SELECT count(*) FROM t => 2498").await;
}
