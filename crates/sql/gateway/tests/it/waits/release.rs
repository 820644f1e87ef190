//! How locks and waits end.

use super::script::{Sessions, eventually, read_committed};
use crate::nodes::answer;
use crate::server::Server;

/// A statement of each kind that takes a lock, which then makes the same statement wait.
const LOCKS: [&str; 5] = [
    "SELECT FROM t WHERE id = 1 FOR UPDATE",
    "UPDATE t SET n = 0 WHERE id = 1",
    "INSERT INTO t VALUES (5)",
    "LOCK t",
    "SELECT pg_advisory_xact_lock(1)",
];

#[tokio::test]
async fn locks_end_with_a_rollback_or_an_error() {
    let mut sessions = Sessions::read_committed().await;
    for lock in LOCKS {
        for (begin, end) in [
            ("BEGIN", "ROLLBACK"),
            ("BEGIN", "ROLLBACK AND CHAIN"),
            ("BEGIN", "SELECT 1 / 0 => error 22012"),
            ("BEGIN; SAVEPOINT s", "ROLLBACK TO s"),
            ("BEGIN; SAVEPOINT s", "SELECT 1 / 0 => error 22012"),
        ] {
            let script = format!(
                "
                a: {begin}; {lock}
                b: BEGIN; {lock} => waits
                a: {end}
                b resumes
                a: ROLLBACK
                b: ROLLBACK"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_rollback_to_a_savepoint_keeps_the_earlier_locks() {
    let script = "
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR SHARE
        a: SAVEPOINT r; SELECT FROM t WHERE id = 2 FOR UPDATE; RELEASE r
        a: SAVEPOINT s; UPDATE t SET n = 0 WHERE id <= 3; ROLLBACK TO s
        b: SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED => 3 4
        b: SELECT id FROM t ORDER BY id FOR SHARE SKIP LOCKED => 1 3 4
        b: UPDATE t SET n = 33 WHERE id = 3
        a: COMMIT; SELECT n FROM t ORDER BY id => 10 20 33 40";
    read_committed(script).await;
}

#[tokio::test]
async fn locks_end_with_the_connection() {
    let mut sessions = Sessions::read_committed().await;
    for lock in LOCKS.into_iter().chain(["SELECT pg_advisory_lock(1)"]) {
        sessions
            .run(&format!("a: BEGIN; {lock}\nb: BEGIN; {lock} => waits"))
            .await;
        sessions.disconnect("a");
        sessions.run("b resumes\nb: ROLLBACK").await;
        sessions.reconnect().await;
    }
}

#[tokio::test]
async fn a_timeout_ends_a_wait_and_leaves_the_queue() {
    let mut sessions = Sessions::read_committed().await;
    for lock in LOCKS {
        for (setting, code) in [("lock_timeout", "55P03"), ("statement_timeout", "57014")] {
            let script = format!(
                "
                a: BEGIN; {lock}
                b: BEGIN; SET LOCAL {setting} = '50ms'
                b: {lock} => error {code}
                c: BEGIN; {lock} => waits
                c waits for a
                a: ROLLBACK
                c resumes
                b: ROLLBACK
                c: ROLLBACK"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn lock_timeout_applies_outside_of_blocks() {
    let script = "
        a: SELECT pg_advisory_lock(1)
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 1
        b: SET lock_timeout = '50ms'
        b: UPDATE t SET n = 1 WHERE id = 1 => error 55P03
        b: ALTER TABLE t ADD more int => error 55P03
        b: SELECT pg_advisory_lock(1) => error 55P03
        a: ROLLBACK; SELECT * FROM t WHERE id = 1 => 1|10|1";
    read_committed(script).await;
}

#[tokio::test]
async fn a_waiting_statement_can_be_cancelled() {
    let mut sessions = Sessions::read_committed().await;
    let in_blocks = LOCKS.map(|lock| (lock, format!("BEGIN; {lock}")));
    let alone = [LOCKS[1], LOCKS[2], "SELECT pg_advisory_lock(1)"].map(|lock| (lock, lock.to_owned()));
    for (lock, waiter) in in_blocks.into_iter().chain(alone) {
        sessions
            .run(&format!("a: BEGIN; {lock}\nb: {waiter} => waits"))
            .await;
        sessions.cancel("b").await;
        let script = format!(
            "
            b resumes => error 57014
            a: ROLLBACK; SELECT pg_advisory_unlock_all()
            c: BEGIN; {lock}; ROLLBACK
            b: ROLLBACK; SELECT count(*), sum(n) FROM t => 4|100"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn the_locks_of_a_dead_node_end_and_those_of_an_idle_session_stay() {
    let mut sessions = Sessions::by_default().await;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let node = {
        let _within = runtime.enter();
        Server::beside(&sessions.cluster(), Default::default(), None)
    };
    sessions.run("a: SELECT pg_advisory_lock(2)").await;
    let doomed = node.connect().await;
    let locks = "SELECT pg_try_advisory_lock(1); BEGIN; SELECT id FROM t WHERE id = 1 FOR UPDATE";
    assert_eq!(answer(&doomed, locks).await, "t 1");
    sessions.run("b: SELECT pg_advisory_lock(1) => waits").await;
    // Its tasks stop where they are, and no further one runs.
    runtime.shutdown_background();
    sessions.run("b resumes").await;
    let row = "SELECT id FROM t WHERE id = 1 FOR UPDATE SKIP LOCKED";
    eventually(sessions.client("b"), row, "1").await;
    sessions.run("b: SELECT pg_try_advisory_lock(2) => f").await;
}

#[tokio::test]
async fn a_cancelled_commit_rolls_back() {
    let mut sessions = Sessions::by_default().await;
    let script = "
        a: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => 10
        b: SET lock_timeout = '10min'
        b: BEGIN; UPDATE t SET n = 0
        b: COMMIT => waits";
    sessions.run(script).await;
    sessions.cancel("b").await;
    let script = "
        b resumes => error 57014
        b: SELECT sum(n) FROM t => 100";
    sessions.run(script).await;
}
