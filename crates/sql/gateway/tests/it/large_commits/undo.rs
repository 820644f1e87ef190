//! A large insert goes straight to its place, beneath an undo layer (R29b).

use futures::future::join;
use meridian_client::{Key, KeyRange, ScanOptions};
use meridian_sql::catalog::keys;
use tokio_postgres::Client;

use super::{Cluster, READ_COMMITTED, SUMS, copy};
use crate::nodes::answer;
use crate::server::rows;

/// A rollback to a savepoint rules a replay out.
const NO_REPLAY: &str = "SAVEPOINT s; ROLLBACK TO s";
const SERIALIZABLE: &str = "options='-c default_transaction_isolation=serializable'";
const INSERT: &str = "INSERT INTO t SELECT g, g, 2 FROM generate_series(201, 300) g";

impl Cluster {
    /// The rows of `t` in the store, also the hidden ones.
    async fn stored_rows(&self, client: &Client) -> usize {
        let storage = rows(client, "SELECT 't'::regclass::oid").await[0]
            .parse()
            .unwrap();
        let (start, end) = keys::entries(storage, 1);
        let (store, range) = (self.servers[0].store(), KeyRange::new(Key(start), Key(end)));
        store.scan(range, ScanOptions::default()).await.unwrap().len()
    }

    /// Commits on the first node, and runs `beside` when the rows are in place. The commit holds
    /// its fences by then, so `beside` must not wait for a writer.
    async fn commit_beside<T>(&self, a: &Client, beside: impl Future<Output = T>) -> (String, T) {
        let (gate, listed) = (self.listings.gate.lock().await, self.listings.made.notified());
        let beside = async {
            listed.await;
            let result = beside.await;
            drop(gate);
            result
        };
        join(answer(a, "COMMIT"), beside).await
    }
}

#[tokio::test]
async fn the_rows_of_an_insert_are_in_place_before_its_commit_and_no_query_sees_them() {
    for parameters in ["", READ_COMMITTED] {
        let (cluster, a, b) = Cluster::open(parameters).await;
        rows(&a, "CREATE TABLE child (id int PRIMARY KEY REFERENCES t)").await;
        rows(
            &a,
            &format!("BEGIN; {INSERT}; UPDATE t SET code = code WHERE id = 250"),
        )
        .await;
        copy(&a, "t", 301..401).await;
        copy(&a, "child", 150..350).await;
        let readers = async {
            assert_eq!(cluster.stored_rows(&b).await, 400);
            assert_eq!(rows(&b, SUMS).await, ["200|200"]);
            for condition in ["id = 250", "code = 250", "n = 2", "id BETWEEN 201 AND 210"] {
                assert_eq!(
                    rows(&b, &format!("SELECT id FROM t WHERE {condition}")).await,
                    [""; 0]
                );
            }
            assert_eq!(
                rows(&b, "SELECT max(id), (SELECT count(*) FROM child) FROM t").await,
                ["200|0"]
            );
            assert_eq!(cluster.engine.verify().await.unwrap(), [""; 0]);
        };
        cluster.commit_beside(&a, readers).await;
        assert_eq!(rows(&b, SUMS).await, ["400|400"]);
        cluster.assert_clean().await;
    }
}

#[tokio::test]
async fn a_snapshot_from_before_the_commit_does_not_overwrite_its_rows() {
    for (insert, outcome) in [("(250, -1, 1)", 300), ("(-1, 250, 1)", 300), ("(-1, -1, 2)", 301)] {
        let (cluster, a, b) = Cluster::open("").await;
        rows(&a, &format!("BEGIN; {INSERT}")).await;
        let other = format!("BEGIN; INSERT INTO t VALUES {insert}; {NO_REPLAY}");
        cluster.commit_beside(&a, rows(&b, &other)).await;
        assert_eq!(
            answer(&b, "COMMIT").await == "error 40001",
            outcome == 300,
            "{insert}"
        );
        assert_eq!(rows(&b, "SELECT count(*) FROM t").await, [outcome.to_string()]);
        cluster.assert_clean().await;
    }
}

/// Each of these is committed after the insert's statement, which cannot be replayed.
#[tokio::test]
async fn an_insert_commits_after_other_changes_of_its_table() {
    for change in [
        "ALTER TABLE t ADD more int",
        "CREATE INDEX ON t (code, n)",
        "DROP INDEX t_n_idx",
        "INSERT INTO t VALUES (250, 0, 0); DELETE FROM t WHERE id = 250",
    ] {
        let (cluster, a, b) = Cluster::open("").await;
        rows(&a, &format!("BEGIN; {INSERT}; {NO_REPLAY}")).await;
        for statement in change.split(';') {
            rows(&b, statement).await;
        }
        rows(&a, "COMMIT").await;
        assert_eq!(rows(&b, SUMS).await, ["300|400"], "{change}");
        cluster.assert_clean().await;
    }
}

#[tokio::test]
async fn no_check_of_an_insert_conflicts_with_its_own_rows() {
    for parameters in ["", READ_COMMITTED, SERIALIZABLE] {
        let (cluster, a, _) = Cluster::open(parameters).await;
        let child = "CREATE TABLE child (id int PRIMARY KEY, code int UNIQUE DEFERRABLE INITIALLY DEFERRED,
            parent int REFERENCES t DEFERRABLE INITIALLY DEFERRED)";
        rows(&a, child).await;
        for (first, last) in [(1, 50), (51, 500)] {
            for statement in [
                "BEGIN",
                "SELECT n, (SELECT count(*) FROM child) FROM t WHERE id = 1",
                &format!("INSERT INTO child SELECT g, g, 1 FROM generate_series({first}, {last}) g"),
                NO_REPLAY,
                "COMMIT",
            ] {
                rows(&a, statement).await;
            }
        }
        assert_eq!(rows(&a, "SELECT count(*) FROM child").await, ["500"]);
        cluster.assert_clean().await;
    }
}

#[tokio::test]
async fn a_refused_insert_leaves_no_row() {
    let (cluster, a, b) = Cluster::open("").await;
    rows(&a, "CREATE TABLE other (n int); INSERT INTO other VALUES (0)").await;
    rows(
        &a,
        &format!("BEGIN; {INSERT}; UPDATE other SET n = 1; {NO_REPLAY}"),
    )
    .await;
    rows(&b, "UPDATE other SET n = 2").await;
    assert_eq!(answer(&a, "COMMIT").await, "error 40001");
    assert_eq!(rows(&b, SUMS).await, ["200|200"]);
    cluster.assert_clean().await;
    assert_eq!(cluster.stored_rows(&b).await, 200);
}

#[tokio::test]
async fn of_two_inserts_of_the_same_keys_one_commits() {
    let (cluster, a, b) = Cluster::open("").await;
    for round in 1..=5 {
        let insert = format!("BEGIN; INSERT INTO t SELECT {round}000 + generate_series(1, 100); {NO_REPLAY}");
        join(rows(&a, &insert), rows(&b, &insert)).await;
        let (first, second) = join(answer(&a, "COMMIT"), answer(&b, "COMMIT")).await;
        assert_ne!(
            first == "error 40001",
            second == "error 40001",
            "{first}, {second}"
        );
    }
    assert_eq!(rows(&b, "SELECT count(*) FROM t").await, ["700"]);
    cluster.assert_clean().await;
}
