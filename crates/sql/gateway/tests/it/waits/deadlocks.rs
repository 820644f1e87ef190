//! Deadlocks: cycles of waiting sessions. The last one to wait gets the error.

use super::script::Sessions;

/// PostgreSQL looks for a deadlock once, after this time. So it too finds it in the last session.
async fn run(script: &str) {
    let mut sessions = Sessions::read_committed().await;
    if std::env::var("POSTGRES").is_ok() {
        sessions
            .run("a: SET deadlock_timeout = '1h'\nc: SET deadlock_timeout = '1h'")
            .await;
    }
    sessions.run(script).await;
}

#[tokio::test]
async fn two_writers_in_opposite_orders() {
    let script = "
        a: BEGIN; UPDATE t SET n = 1 WHERE id = 1
        b: BEGIN; UPDATE t SET n = 2 WHERE id = 2
        a: UPDATE t SET n = n + 1 WHERE id = 2 => waits
        b: UPDATE t SET n = 2 WHERE id = 1 => error 40P01
        a resumes
        b: SELECT 1 => error 25P02
        a: COMMIT; SELECT n FROM t WHERE id < 3 ORDER BY id => 1 21";
    run(script).await;
}

#[tokio::test]
async fn two_holders_of_a_shared_lock_both_write() {
    let script = "
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR SHARE
        b: BEGIN; SELECT FROM t WHERE id = 1 FOR SHARE
        a: UPDATE t SET n = 1 WHERE id = 1 => waits
        b: UPDATE t SET n = 2 WHERE id = 1 => error 40P01
        a resumes
        a: COMMIT; SELECT n FROM t WHERE id = 1 => 1";
    run(script).await;
}

#[tokio::test]
async fn three_sessions_with_a_row_a_table_and_an_advisory_lock() {
    let script = "
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
        b: BEGIN; LOCK child
        c: BEGIN; SELECT pg_advisory_xact_lock(1)
        a: SELECT pg_advisory_xact_lock(1) => waits
        c: LOCK child => waits
        b: SELECT FROM t WHERE id = 1 FOR UPDATE => error 40P01
        c resumes
        a waits for c
        c: COMMIT
        a resumes";
    run(script).await;
}

#[tokio::test]
async fn the_victim_keeps_its_session_locks() {
    let script = "
        a: SELECT pg_advisory_lock(1)
        b: SELECT pg_advisory_lock(2)
        a: SELECT pg_advisory_lock(2) => waits
        b: SELECT pg_advisory_lock(1) => error 40P01
        a waits for b
        b: SELECT pg_advisory_unlock(2) => t
        a resumes";
    run(script).await;
}

#[tokio::test]
async fn inserts_of_the_same_keys_in_opposite_orders() {
    let script = "
        a: BEGIN; INSERT INTO t VALUES (5)
        b: BEGIN; INSERT INTO t VALUES (6)
        a: INSERT INTO t VALUES (6) => waits
        b: INSERT INTO t VALUES (5) => error 40P01
        a resumes
        a: COMMIT; SELECT count(*) FROM t => 6";
    run(script).await;
}

#[tokio::test]
async fn the_victim_goes_on_from_a_savepoint() {
    let script = "
        a: BEGIN; UPDATE t SET n = 1 WHERE id = 1
        b: BEGIN; UPDATE t SET n = 2 WHERE id = 2; SAVEPOINT s
        a: UPDATE t SET n = n + 1 WHERE id = 2 RETURNING n => waits
        b: UPDATE t SET n = 2 WHERE id = 1 => error 40P01
        a waits for b
        b: ROLLBACK TO s; COMMIT
        a resumes => 3";
    run(script).await;
}

#[tokio::test]
async fn a_restarted_statement_waits_without_the_locks_of_its_first_attempt() {
    let script = "
        a: CREATE FUNCTION tally() RETURNS trigger LANGUAGE plpgsql AS \
            'BEGIN UPDATE child SET parent = NULL WHERE id = 1; RETURN NULL; END'
        a: CREATE TRIGGER tally AFTER INSERT OR UPDATE ON t FOR EACH ROW EXECUTE FUNCTION tally()
        a: INSERT INTO child VALUES (1)
        a: BEGIN; INSERT INTO t VALUES (5, 1, 5)
        c: BEGIN; SELECT FROM child WHERE id = 1 FOR UPDATE => waits
        b: BEGIN; INSERT INTO t VALUES (6, 1, 5) ON CONFLICT (u) DO UPDATE SET n = t.n + 1; COMMIT => waits
        a: COMMIT
        c resumes
        b waits for c
        a: BEGIN; UPDATE t SET n = n + 1 WHERE id = 5; COMMIT => waits
        c: COMMIT
        a resumes
        b resumes
        c: SELECT n FROM t WHERE u = 5 => 3";
    run(script).await;
}

#[tokio::test]
async fn a_routine_locks_what_it_writes_before_what_it_asks_for_later() {
    let script = "
        a: BEGIN; UPDATE t SET n = 1 WHERE id = 1
        b: BEGIN; DO 'BEGIN UPDATE t SET n = n + 1 WHERE id = 1; PERFORM pg_advisory_xact_lock(1); END' => waits
        a: SELECT pg_advisory_xact_lock(1); COMMIT
        b resumes
        b: COMMIT; SELECT n FROM t WHERE id = 1 => 2";
    run(script).await;
}

#[tokio::test]
async fn a_cycle_that_another_order_of_a_queue_resolves_is_no_deadlock() {
    let script = "
        a: BEGIN; LOCK child IN ACCESS SHARE MODE
        b: BEGIN; UPDATE t SET n = 1 WHERE id = 1
        c: VACUUM FULL child => waits
        a: UPDATE t SET n = 2 WHERE id = 1 => waits
        b: LOCK child IN ACCESS SHARE MODE; COMMIT
        a resumes
        a: COMMIT
        c resumes";
    run(script).await;
}

#[tokio::test]
async fn a_schema_change_locks_tables_in_the_order_of_its_text() {
    let changes = [
        "ALTER TABLE child ADD FOREIGN KEY (id) REFERENCES t NOT VALID",
        "ALTER TABLE child DROP CONSTRAINT child_parent_fkey",
        "CREATE TABLE link (x int REFERENCES child, y int REFERENCES t)",
        "DROP TABLE child",
        "DROP TABLE child, t",
        "TRUNCATE child, t",
        "DO 'BEGIN CREATE INDEX ON child (parent); ALTER TABLE t ADD more int; END'",
    ];
    let scripts = changes.map(|change| {
        format!(
            "
            a: BEGIN; LOCK child IN ROW EXCLUSIVE MODE
            b: BEGIN; {change} => waits
            a: INSERT INTO t VALUES (5); ROLLBACK
            b resumes
            b: ROLLBACK"
        )
    });
    run(&scripts.concat()).await;
}

#[tokio::test]
async fn an_autocommit_statement_cannot_give_up_the_lock_of_its_session() {
    let script = "
        b: SELECT pg_advisory_lock(1)
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 1
        a: SELECT pg_advisory_xact_lock(1) => waits
        b: UPDATE t SET n = 1 WHERE id = 1 => error 40P01
        b: SELECT pg_advisory_unlock(1) => t
        a resumes";
    run(script).await;
}
