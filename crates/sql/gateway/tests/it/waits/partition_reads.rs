//! LOCK TABLE and cursors on a partitioned table.

use super::script::read_committed;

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

#[tokio::test]
async fn a_cursor_that_waits_loses_no_row_to_another_partition() {
    let script = format!(
        "{TABLES}
        a: BEGIN; DECLARE k CURSOR FOR SELECT id FROM p ORDER BY id FOR UPDATE
        b: UPDATE p SET id = 13 WHERE id = 2 => waits
        a: FETCH ALL k => 1 2 11 12
        a: COMMIT
        b resumes"
    );
    read_committed(&script).await;
}
