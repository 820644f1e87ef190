//! LOCK TABLE and cursors on a partitioned table.

use super::script::{Sessions, connect, read_committed};

const TABLES: &str = "
    a: CREATE TABLE p (id int PRIMARY KEY, n int) PARTITION BY RANGE (id)
    a: CREATE TABLE low PARTITION OF p FOR VALUES FROM (1) TO (10)
    a: CREATE TABLE high PARTITION OF p DEFAULT
    a: INSERT INTO p VALUES (1, 10), (2, 20), (11, 30), (12, 40)";
const FREE: &str = "SELECT id FROM p ORDER BY id FOR UPDATE SKIP LOCKED";

#[tokio::test]
async fn lock_table_reaches_partitions_unless_it_says_only() {
    let script = format!(
        "{TABLES}
        a: CREATE VIEW v AS TABLE p
        a: BEGIN; LOCK ONLY p IN SHARE MODE
        b: INSERT INTO low VALUES (3, 0)
        a: LOCK p IN SHARE MODE
        b: INSERT INTO low VALUES (4, 0) => waits
        a: COMMIT
        b resumes
        a: BEGIN; LOCK v
        b: BEGIN; LOCK high NOWAIT => error 55P03"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_cursor_that_skips_locks_only_the_rows_that_it_passes() {
    let script = format!(
        "{TABLES}
        a: BEGIN; DECLARE k CURSOR FOR SELECT n FROM p ORDER BY id FOR UPDATE SKIP LOCKED
        a: FETCH k => 10
        c: {FREE} => 2 11 12
        b: DELETE FROM p WHERE id = 2; UPDATE p SET n = 300 WHERE id = 11
        a: FETCH k => 300
        a: DELETE FROM high WHERE CURRENT OF k RETURNING id => 11
        c: {FREE} => 12"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_cursor_that_skips_rechecks_a_join_and_fills_its_limit() {
    let script = format!(
        "{TABLES}
        a: BEGIN; DECLARE k CURSOR FOR SELECT id, n FROM p JOIN generate_series(1, 20) id USING (id) \
            WHERE n > 0 ORDER BY id LIMIT 2 FOR UPDATE OF p SKIP LOCKED
        a: FETCH k => 1|10
        c: {FREE} => 2 11 12
        b: DELETE FROM p WHERE id = 2; UPDATE p SET n = 300 WHERE id = 11
        a: FETCH ALL k => 11|300
        c: {FREE} => 12"
    );
    read_committed(&script).await;
}

const ALL: &str = "DECLARE k CURSOR FOR SELECT id, n FROM p WHERE n > 0 ORDER BY id FOR UPDATE";

#[tokio::test]
async fn a_cursor_locks_and_awaits_only_the_rows_that_it_passes() {
    for before in ["", "CREATE TABLE other (); "] {
        let script = format!(
            "{TABLES}
            a: INSERT INTO p VALUES (3, 50), (4, 60)
            b: BEGIN; UPDATE p SET n = 400 WHERE id = 12
            a: BEGIN; {before}{ALL}; FETCH k => 1|10
            c: {FREE} => 2 3 4 11
            c: DELETE FROM p WHERE id = 2; UPDATE p SET n = 0 WHERE id = 3; UPDATE p SET id = 5 WHERE id = 4
            a: FETCH k => 5|60
            a: UPDATE p SET n = 61 WHERE CURRENT OF k RETURNING id => 5
            a: FETCH k => 11|30
            a: FETCH k => waits
            b: COMMIT
            a resumes => 12|400
            a: COMMIT"
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn a_fetch_fails_at_a_row_that_another_has_moved_to_another_partition() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(TABLES).await;
    let leave = "UPDATE p SET id = 13 WHERE id = 2";
    for (history, expected) in [
        (leave.to_owned(), "error 40001"),
        (format!("{leave}; INSERT INTO p VALUES (2, 1)"), "error 40001"),
        (
            format!("{leave}; UPDATE p SET id = 2 WHERE id = 13"),
            "error 40001",
        ),
        (
            "UPDATE p SET id = 3 WHERE id = 2; UPDATE p SET id = 13 WHERE id = 3".into(),
            "error 40001",
        ),
        (
            format!("SAVEPOINT s; {leave}; ROLLBACK TO s; DELETE FROM p WHERE id = 2"),
            "11|30",
        ),
        (
            format!("UPDATE p SET id = 3 WHERE id = 2; INSERT INTO p VALUES (2, 1); {leave}"),
            "3|20",
        ),
    ] {
        for table in ["p", "low"] {
            let cursor = ALL.replace("FROM p", &format!("FROM {table}"));
            let expected = if (table, expected) == ("low", "11|30") {
                ""
            } else {
                expected
            };
            let script = format!(
                "
                a: BEGIN; {cursor}
                b: BEGIN; {history}
                a: FETCH k => 1|10
                a: FETCH k => waits
                b: COMMIT
                a resumes => {expected}
                a: ROLLBACK; DELETE FROM p; INSERT INTO p VALUES (1, 10), (2, 20), (11, 30)"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_cursor_keeps_the_partitions_of_its_later_rows() {
    let open = "DO $$ DECLARE k CURSOR FOR SELECT id, n FROM p ORDER BY id FOR UPDATE; BEGIN OPEN k; END $$";
    for open in [ALL, open] {
        let script = format!(
            "{TABLES}
            a: BEGIN; {open}; FETCH k => 1|10
            c: UPDATE p SET n = 41 WHERE id = 12
            b: TRUNCATE high => waits
            a: FETCH ALL k => 2|20 11|30 12|41
            a: COMMIT
            b resumes"
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn a_limit_keeps_the_partitions_of_the_rows_beyond_it() {
    for limit in ["LIMIT 2", "FETCH FIRST 2 ROWS WITH TIES"] {
        let script = format!(
            "{TABLES}
            a: CREATE TABLE pruned PARTITION OF p FOR VALUES FROM (-9) TO (0)
            a: BEGIN; DECLARE k CURSOR FOR SELECT id FROM p WHERE id > 0 ORDER BY id {limit} FOR UPDATE
            c: TRUNCATE pruned
            b: TRUNCATE high => waits
            a: DELETE FROM low WHERE id = 1; FETCH ALL k => 2 11
            a: COMMIT
            b resumes"
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn a_portal_locks_the_rows_of_each_part_and_all_their_partitions() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(TABLES).await;
    let mut client = connect(sessions.config()).await;
    let transaction = client.transaction().await.unwrap();
    let query = "SELECT n FROM p ORDER BY id LIMIT 3 FOR UPDATE";
    let portal = transaction.bind(query, &[]).await.unwrap();
    let fetch = async |limit| {
        let rows = transaction.query_portal(&portal, limit).await.unwrap();
        Vec::<i32>::from_iter(rows.iter().map(|row| row.get(0)))
    };
    assert_eq!(fetch(1).await, [10]);
    let script = format!(
        "
        b: {FREE} => 2 11 12
        b: DELETE FROM p WHERE id = 2
        b: BEGIN; LOCK high NOWAIT => error 55P03"
    );
    sessions.run(&script).await;
    assert_eq!(fetch(0).await, [30, 40]);
}

#[tokio::test]
async fn a_cursor_returns_the_rows_of_a_partition_that_its_transaction_has_loaded() {
    let script = format!(
        "{TABLES}
        a: BEGIN; CREATE TABLE last AS SELECT 20 AS id, 50 AS n; ALTER TABLE last ALTER id SET NOT NULL
        a: ALTER TABLE p ATTACH PARTITION last FOR VALUES FROM (20) TO (30); {ALL}
        b: INSERT INTO child VALUES (1)
        a: DELETE FROM p WHERE id = 11; FETCH ALL k => 1|10 2|20 12|40 20|50
        a: COMMIT"
    );
    read_committed(&script).await;
}

/// An older node would move the row without a trace.
#[tokio::test]
async fn a_cursor_locks_all_rows_first_below_cluster_version_23() {
    let mut sessions = Sessions::relayed().await;
    sessions.cluster().relay.set_version(22);
    let script = format!(
        "{TABLES}
        a: SET meridian.read_committed = on
        a: BEGIN; {ALL}
        b: BEGIN; UPDATE p SET id = 13 WHERE id = 2; COMMIT => waits
        a: FETCH ALL k => 1|10 2|20 11|30 12|40
        a: COMMIT
        b resumes
        b: BEGIN; UPDATE p SET id = 14 WHERE id = 1"
    );
    sessions.run(&script).await;
    sessions.cluster().relay.set_version(23);
    let script = format!(
        "
        a: BEGIN; {ALL}
        b: COMMIT
        a: FETCH k => error 40001"
    );
    sessions.run(&script).await;
}
