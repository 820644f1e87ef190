//! Optimistic locking with `xmin`, beside other writers.

use super::script::{Sessions, by_default, read_committed};
use crate::nodes::answer;

const LOOK: &str = "c: CREATE TABLE seen AS SELECT id, xmin AS version FROM t";
const GUARDED: &str =
    "UPDATE t SET n = 0 WHERE id = 1 AND xmin = (SELECT version FROM seen WHERE id = 1) RETURNING id";

#[tokio::test]
async fn a_writer_that_has_waited_finds_another_version() {
    let script = format!(
        "{LOOK}
        a: BEGIN; UPDATE t SET n = n WHERE id = 1
        b: BEGIN; {GUARDED} => waits
        a: COMMIT
        b resumes =>
        b: COMMIT; SELECT n FROM t WHERE id = 1 => 10"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_replay_finds_another_version() {
    let script = format!(
        "{LOOK}
        a: BEGIN; {GUARDED} => 1
        b: UPDATE t SET n = n + 1 WHERE id = 1
        a: COMMIT => error 40001
        a: SELECT n FROM t WHERE id = 1 => 11"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_replay_keeps_the_version_that_its_client_has_seen() {
    let mut sessions = Sessions::by_default().await;
    let update = "BEGIN; UPDATE t SET n = n + 1 WHERE id = 1 RETURNING xmin";
    let told = answer(sessions.client("a"), update).await;
    let script = format!(
        "b: UPDATE t SET n = n + 1 WHERE id = 1
        a: COMMIT
        b: SELECT n, xmin FROM t WHERE id = 1 => 12|{told}"
    );
    sessions.run(&script).await;
}

#[tokio::test]
async fn each_of_two_concurrent_additions_changes_the_version() {
    let script = "a: BEGIN; UPDATE t SET n = n + 1 WHERE id = 1
        b: UPDATE t SET n = n + 1 WHERE id = 1
        c: CREATE TABLE seen AS SELECT id, xmin AS version FROM t
        a: COMMIT
        c: SELECT id, n FROM t JOIN seen USING (id) WHERE t.xmin <> version => 1|12";
    by_default(script).await;
}

#[tokio::test]
async fn a_partitioned_table_returns_the_version_of_a_row_that_moves() {
    let script = "a: CREATE TABLE p (k int) PARTITION BY LIST (k); CREATE TABLE seen (version xid)
        a: CREATE TABLE one PARTITION OF p FOR VALUES IN (1); CREATE TABLE rest PARTITION OF p DEFAULT
        a: WITH new AS (INSERT INTO p VALUES (1) RETURNING xmin) INSERT INTO seen TABLE new
        b: WITH new AS (UPDATE p SET k = 2 WHERE xmin = (TABLE seen) RETURNING xmin) INSERT INTO seen TABLE new
        a: SELECT count(*), count(k) FROM seen LEFT JOIN p ON p.xmin = version => 2|1";
    by_default(script).await;
}

#[tokio::test]
async fn a_cursor_that_locks_returns_the_version_of_its_row() {
    let script = format!(
        "{LOOK}
        a: BEGIN; DECLARE c CURSOR FOR SELECT n, age(xmin) IS NULL FROM t WHERE id < 3 ORDER BY id FOR UPDATE
        a: DECLARE d CURSOR FOR SELECT n, xmin IS NULL FROM t WHERE id > 2 ORDER BY id FOR UPDATE
        a: FETCH c; FETCH d => 10|f 30|f
        b: UPDATE t SET n = 0 WHERE id = 4
        a: FETCH d; COMMIT => 0|f
        c: SELECT id FROM t JOIN seen USING (id) WHERE t.xmin <> version => 4"
    );
    read_committed(&script).await;
}

/// PostgreSQL finds these calls ambiguous.
#[tokio::test]
async fn the_age_of_an_untyped_value_is_that_of_a_timestamp() {
    let script =
        "a: SELECT age('2000-01-01') > '20 years', pg_typeof(age(NULL)), age('0'::xid) => t|interval|0
        a: PREPARE p AS SELECT age($1) > '20 years'; EXECUTE p('2000-01-01') => t";
    by_default(script).await;
}
