//! `LOCK TABLE`, and the locks on tables that other statements take.

use super::script::{Sessions, read_committed};

/// Each mode, with an `X` for the modes that it conflicts with.
const MODES: [(&str, &str); 8] = [
    ("ACCESS SHARE", ".......X"),
    ("ROW SHARE", "......XX"),
    ("ROW EXCLUSIVE", "....XXXX"),
    ("SHARE UPDATE EXCLUSIVE", "...XXXXX"),
    ("SHARE", "..XX.XXX"),
    ("SHARE ROW EXCLUSIVE", "..XXXXXX"),
    ("EXCLUSIVE", ".XXXXXXX"),
    ("ACCESS EXCLUSIVE", "XXXXXXXX"),
];

async fn assert_conflicts(sessions: &mut Sessions, statement: &str, conflicts: &str) {
    let mut script = format!("\na: BEGIN; {statement}\n");
    for ((mode, _), sign) in MODES.iter().zip(conflicts.chars()) {
        let answer = if sign == 'X' { " => error 55P03" } else { "" };
        script += &format!("b: BEGIN; LOCK t IN {mode} MODE NOWAIT{answer}\nb: ROLLBACK\n");
    }
    sessions.run(&(script + "a: ROLLBACK")).await;
}

#[tokio::test]
async fn modes_conflict_as_in_postgresql() {
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        for (mode, conflicts) in MODES {
            assert_conflicts(&mut sessions, &format!("LOCK t IN {mode} MODE"), conflicts).await;
        }
    }
}

#[tokio::test]
async fn statements_lock_their_tables() {
    let mut sessions = Sessions::read_committed().await;
    for (statement, conflicts) in [
        ("SELECT FROM t WHERE id = 1 FOR UPDATE", "......XX"),
        ("INSERT INTO t VALUES (5)", "....XXXX"),
        ("UPDATE t SET n = 0 WHERE id = 1", "....XXXX"),
        ("DELETE FROM t WHERE id = 1", "....XXXX"),
        ("ALTER TABLE t ADD more int", "XXXXXXXX"),
        ("TRUNCATE t CASCADE", "XXXXXXXX"),
        ("DROP TABLE t CASCADE", "XXXXXXXX"),
    ] {
        assert_conflicts(&mut sessions, statement, conflicts).await;
    }
}

#[tokio::test]
async fn a_lock_waits_for_writers_and_then_sees_their_rows() {
    let script = "
        a: BEGIN; INSERT INTO t VALUES (5)
        b: BEGIN; LOCK t IN SHARE MODE => waits
        a: COMMIT
        b resumes
        b: SELECT count(*) FROM t => 5
        c: BEGIN; INSERT INTO t VALUES (6) => waits
        b: SELECT count(*) FROM t; COMMIT => 5
        c resumes
        c: COMMIT; SELECT count(*) FROM t => 6";
    read_committed(script).await;
}

#[tokio::test]
async fn an_autocommit_statement_waits_for_a_lock_on_its_table() {
    let script = "
        a: BEGIN; LOCK t IN EXCLUSIVE MODE
        b: SELECT count(*) FROM t => 4
        b: UPDATE t SET n = n * 2 WHERE id = 1 RETURNING n => waits
        a: UPDATE t SET n = 11 WHERE id = 1; COMMIT
        b resumes => 22";
    read_committed(script).await;
}

#[tokio::test]
async fn later_writers_queue_behind_a_waiting_lock() {
    let script = "
        a: BEGIN; INSERT INTO t VALUES (5)
        b: BEGIN; LOCK t => waits
        c: BEGIN; INSERT INTO t VALUES (6) => waits
        c waits for b
        a: INSERT INTO t VALUES (7); COMMIT
        b resumes
        b: SELECT count(*) FROM t; COMMIT => 6
        c resumes";
    read_committed(script).await;
}

#[tokio::test]
async fn a_lock_comes_before_the_snapshot_of_repeatable_read() {
    let script = "
        a: BEGIN; INSERT INTO t VALUES (5)
        b: BEGIN ISOLATION LEVEL REPEATABLE READ; LOCK t => waits
        a: COMMIT
        b resumes
        b: SELECT count(*) FROM t; COMMIT => 5";
    read_committed(script).await;
}
