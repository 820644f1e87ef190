//! Locks on rows: their modes, `NOWAIT`, `SKIP LOCKED`, and the order of waiters.

use super::script::{Sessions, by_default, read_committed};

const MODES: [&str; 4] = ["KEY SHARE", "SHARE", "NO KEY UPDATE", "UPDATE"];

/// `conflicts` has an `X` for each mode that conflicts with the statement.
async fn assert_conflicts(sessions: &mut Sessions, statement: &str, conflicts: &str) {
    let mut script = format!("\na: BEGIN; {statement}\n");
    for (mode, sign) in MODES.iter().zip(conflicts.chars()) {
        let answer = if sign == 'X' { "error 55P03" } else { "1" };
        script +=
            &format!("b: BEGIN; SELECT id FROM t WHERE id = 1 FOR {mode} NOWAIT => {answer}\nb: ROLLBACK\n");
    }
    sessions.run(&(script + "a: ROLLBACK")).await;
}

#[tokio::test]
async fn modes_conflict_as_in_postgresql() {
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        for (mode, conflicts) in MODES.iter().zip(["...X", "..XX", ".XXX", "XXXX"]) {
            let lock = format!("SELECT FROM t WHERE id = 1 FOR {mode}");
            assert_conflicts(&mut sessions, &lock, conflicts).await;
        }
    }
}

#[tokio::test]
async fn a_lock_advances_all_of_a_snapshot_or_nothing() {
    let script = "
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM child WHERE id = 77 => 0
        b: UPDATE t SET n = 5 WHERE id < 3
        a: SELECT n FROM t WHERE id = 1 FOR KEY SHARE => 5
        a: SELECT n FROM t WHERE id = 2 => 5
        a: COMMIT
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM child WHERE id = 77 => 0
        b: UPDATE t SET n = 6 WHERE id < 3; INSERT INTO child VALUES (77, 3)
        a: SELECT n FROM t WHERE id = 1 FOR KEY SHARE => 5
        a: SELECT n FROM t WHERE id = 2 => 5
        a: COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn writes_lock_their_rows() {
    let mut sessions = Sessions::read_committed().await;
    for (statement, conflicts) in [
        ("UPDATE t SET n = 0 WHERE id = 1", ".XXX"),
        ("UPDATE t SET n = n + 1 WHERE id = 1", ".XXX"),
        (
            "INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 0",
            ".XXX",
        ),
        ("UPDATE t SET id = 9 WHERE id = 1", "XXXX"),
        ("DELETE FROM t WHERE id = 1", "XXXX"),
        ("INSERT INTO child VALUES (1, 1)", "...X"),
        ("INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING", "...."),
        ("UPDATE t SET n = 0 WHERE n = 20", "...."),
    ] {
        assert_conflicts(&mut sessions, statement, conflicts).await;
    }
}

#[tokio::test]
async fn skip_locked_comes_before_offset_and_limit() {
    let script = "
        a: BEGIN; SELECT id FROM t ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED => 1
        b: BEGIN; SELECT id FROM t ORDER BY id LIMIT 1 OFFSET 1 FOR UPDATE SKIP LOCKED => 3
        c: BEGIN; SELECT id FROM t ORDER BY id LIMIT 3 FOR UPDATE SKIP LOCKED => 4
        a: SELECT id FROM t ORDER BY n DESC FOR UPDATE SKIP LOCKED => 1
        b: ROLLBACK
        a: SELECT id FROM t ORDER BY n DESC FOR UPDATE SKIP LOCKED => 3 2 1
        b: SELECT id FROM t FOR KEY SHARE SKIP LOCKED
        b: SELECT count(*) FROM t => 4";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn skip_locked_in_joins_subqueries_and_views() {
    let script = "
        a: INSERT INTO child VALUES (1, 1), (2, 1), (3, 2), (4, 3); CREATE VIEW v AS TABLE t
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
        c: BEGIN; SELECT FROM child WHERE id = 3 FOR SHARE
        b: SELECT c.id FROM child c JOIN t ON t.id = parent ORDER BY 1 FOR UPDATE SKIP LOCKED => 4
        b: SELECT c.id FROM child c JOIN t ON t.id = parent ORDER BY 1 FOR UPDATE OF t SKIP LOCKED => 3 4
        b: SELECT c.id FROM child c JOIN t ON t.id = parent ORDER BY 1 FOR UPDATE OF c SKIP LOCKED => 1 2 4
        b: SELECT c.id FROM child c JOIN t ON t.id = parent ORDER BY 1 LIMIT 1 FOR SHARE SKIP LOCKED => 3
        b: SELECT id FROM v ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED => 2
        b: SELECT count(*) FROM (SELECT FROM t FOR UPDATE SKIP LOCKED) s => 3
        b: UPDATE t SET n = 0 WHERE id = (SELECT id FROM t \
            ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED) RETURNING id => 2
        b: WITH w AS (SELECT id FROM child WHERE id > 2 FOR UPDATE SKIP LOCKED) DELETE \
            FROM child USING w WHERE child.id = w.id RETURNING w.id => 4";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn limit_locks_no_further_rows() {
    let script = "
        a: BEGIN; SELECT id FROM t ORDER BY n LIMIT 2 FOR UPDATE => 1 2
        b: SELECT id FROM t WHERE id > 2 ORDER BY id FOR UPDATE NOWAIT => 3 4
        b: SELECT id FROM t ORDER BY id DESC LIMIT 2 FOR UPDATE NOWAIT => 4 3
        b: SELECT id FROM t ORDER BY id DESC LIMIT 3 FOR UPDATE NOWAIT => error 55P03";
    read_committed(script).await;
}

#[tokio::test]
async fn a_cursor_locks_the_rows_that_it_has_returned() {
    let script = "
        a: BEGIN; DECLARE k CURSOR FOR SELECT id FROM t ORDER BY id FOR UPDATE; FETCH 2 k => 1 2
        b: SELECT id FROM t WHERE id = 2 FOR UPDATE NOWAIT => error 55P03
        a: COMMIT
        b: SELECT id FROM t WHERE id = 2 FOR UPDATE NOWAIT => 2";
    read_committed(script).await;
}

#[tokio::test]
async fn waiters_get_a_row_in_the_order_of_their_arrival() {
    let script = "
        a: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => 10
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => waits
        c: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => waits
        a: COMMIT
        b resumes => 10
        c waits for b
        b: UPDATE t SET n = 11 WHERE id = 1; COMMIT
        c resumes => 11";
    read_committed(script).await;
}

#[tokio::test]
async fn a_writer_waits_for_all_holders_of_a_shared_lock() {
    let script = "
        a: BEGIN; SELECT n FROM t WHERE id = 1 FOR SHARE => 10
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR SHARE => 10
        c: BEGIN; UPDATE t SET n = 0 WHERE id = 1 => waits
        a: COMMIT
        c waits for b
        b: SELECT n FROM t WHERE id = 1 FOR SHARE => 10
        b: COMMIT
        c resumes
        c: COMMIT; SELECT n FROM t WHERE id = 1 => 0";
    read_committed(script).await;
}

#[tokio::test]
async fn a_holder_strengthens_its_lock_ahead_of_waiters() {
    let script = "
        a: BEGIN; SELECT n FROM t WHERE id = 1 FOR SHARE => 10
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => waits
        a: UPDATE t SET n = 11 WHERE id = 1; COMMIT
        b resumes => 11";
    read_committed(script).await;
}

#[tokio::test]
async fn a_transaction_locks_the_rows_that_it_has_bulk_loaded() {
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        let script = "
            a: BEGIN; ALTER TABLE t ALTER n TYPE numeric
            a: SELECT id FROM t WHERE id = 1 FOR UPDATE => 1
            a: SELECT id FROM t ORDER BY id LIMIT 1 FOR SHARE SKIP LOCKED => 1
            a: UPDATE t SET n = 0.5 WHERE id = 1
            a: COMMIT
            b: SELECT n FROM t WHERE id = 1 FOR UPDATE => 0.5";
        sessions.run(script).await;
    }
}

#[tokio::test]
async fn a_lock_that_suits_all_holders_passes_a_waiter() {
    let script = "
        a: BEGIN; SELECT n FROM t WHERE id = 1 FOR KEY SHARE => 10
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => waits
        c: SELECT n FROM t WHERE id = 1 FOR KEY SHARE => 10
        c: SELECT n FROM t WHERE id = 1 FOR SHARE NOWAIT => 10
        c: BEGIN; UPDATE t SET n = 11 WHERE id = 1; COMMIT
        a: COMMIT
        b resumes => 11
        b: COMMIT
        a: BEGIN; INSERT INTO child VALUES (1, 2)
        b: BEGIN; DELETE FROM t WHERE id = 2 => waits
        c: BEGIN; INSERT INTO child VALUES (2, 2)
        a: ROLLBACK
        c: COMMIT
        b resumes => error 23503";
    read_committed(script).await;
}

#[tokio::test]
async fn a_retried_deletion_queues_behind_key_share() {
    let script = "
        a: BEGIN; DELETE FROM t WHERE id = 1 RETURNING n => 10
        b: UPDATE t SET n = 11 WHERE id = 1
        a: COMMIT => error 40001
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR KEY SHARE => 11
        a: BEGIN; DELETE FROM t WHERE id = 1 RETURNING n => waits
        b: UPDATE t SET n = 12 WHERE id = 1; COMMIT
        a resumes => 12
        a: COMMIT";
    by_default(script).await;
}

#[tokio::test]
async fn a_waiter_holds_neither_a_row_nor_its_guard() {
    let mut sessions = Sessions::read_committed().await;
    // The guards have the owner of only one of these rows.
    sessions
        .run("a: INSERT INTO t VALUES (-1000000), (1000000)")
        .await;
    for id in [-1_000_000, 1_000_000] {
        let insert = format!("INSERT INTO child VALUES (1, {id})");
        let update = format!("UPDATE t SET n = 7 WHERE id = {id}");
        let script = format!(
            "a: BEGIN; {insert}
             b: BEGIN; DELETE FROM t WHERE id = {id} => waits
             a: {update}; COMMIT
             b resumes => error 23503
             b: ROLLBACK; DELETE FROM child
             a: BEGIN; {update}
             b: BEGIN; SELECT n FROM t WHERE id = {id} FOR UPDATE => waits
             c: BEGIN; {insert}
             a: COMMIT
             b waits for c
             c: {update}; ROLLBACK
             b resumes => 7
             b: COMMIT"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn an_autocommit_deletion_waits_without_its_row_and_its_guard() {
    let mut sessions = Sessions::read_committed().await;
    // The guards have the owner of only one row. With a timeout, a commit locks keys one by one.
    for (id, timeout) in [(-1_000_000, "0"), (1_000_000, "0"), (-2_000_000, "1h")] {
        let script = format!(
            "b: INSERT INTO t VALUES ({id}); SET lock_timeout = '{timeout}'
             c: BEGIN; INSERT INTO child VALUES (1, {id})
             b: DELETE FROM t WHERE id = {id} => waits
             a: BEGIN; UPDATE t SET n = 7 WHERE id = {id}
             c: ROLLBACK
             b waits for a
             a: INSERT INTO child VALUES ({id}, {id}); COMMIT
             b resumes => error 23503"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_restarted_statement_waits_for_a_guard_without_its_row() {
    // The first attempt locks row 7 as a new key, which needs no guard.
    let script = "
        a: BEGIN; INSERT INTO t VALUES (7)
        c: BEGIN; INSERT INTO t VALUES (6)
        b: BEGIN; INSERT INTO t VALUES (6), (7) ON CONFLICT (id) DO UPDATE SET u = 7 => waits
        a: COMMIT
        a: BEGIN; INSERT INTO child VALUES (1, 7)
        c: ROLLBACK
        b waits for a
        a: UPDATE t SET n = 70 WHERE id = 7; COMMIT
        b resumes
        b: COMMIT; SELECT n + u FROM t WHERE id = 7 => 77";
    read_committed(script).await;
}
