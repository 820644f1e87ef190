//! Optimistic transactions lock the rows on which those of their node keep conflicting.

use std::time::{Duration, Instant};

use super::script::{Sessions, by_default};
use crate::embedded::Layout;
use crate::nodes::answer;
use crate::server::Server;

const UPDATE: &str = "UPDATE t SET n = n * 1 WHERE id = 1";
const READ: &str = "SELECT id FROM t WHERE id = 3";
const ADD: &str = "UPDATE t SET n = n + 1 WHERE id = 1";

/// A script in which these sessions lose one conflict each, and are replayed.
fn lose(losers: &str, change: &str) -> String {
    let one = |loser| format!("{loser}: BEGIN; {change}\nb: {change}\n{loser}: COMMIT\n");
    losers.chars().map(one).collect()
}

/// A script that checks whether a change locks the first row. The lock soon expires, but the newer
/// snapshot that it brings stays.
fn locks(change: &str, is_locked: bool) -> String {
    let seen = u8::from(is_locked);
    format!(
        "a: BEGIN; {READ} => 3
        b: {UPDATE}; INSERT INTO child VALUES (1, NULL)
        a: {change}
        a: SELECT count(*) FROM child => {seen}
        a: ROLLBACK
        b: DELETE FROM child\n"
    )
}

async fn with_hot_row(script: &str) {
    by_default(&(lose("aca", UPDATE) + script)).await;
}

#[tokio::test]
async fn a_row_is_locked_from_its_third_conflict_until_it_is_calm() {
    let script = [
        lose("ac", UPDATE),
        locks(UPDATE, false),
        lose("a", UPDATE),
        locks(UPDATE, true),
        locks("DELETE FROM t WHERE u = 1", true),
        format!("a: BEGIN; {UPDATE}; ROLLBACK\n").repeat(16),
        locks(UPDATE, false),
    ];
    by_default(&script.concat()).await;
}

#[tokio::test]
async fn the_update_of_a_hot_row_advances_the_snapshot_and_keeps_its_lock() {
    let script = "
        a: BEGIN; UPDATE t SET n = n * 2 WHERE id = 2 RETURNING n => 40
        b: UPDATE t SET n = 50 WHERE id = 1
        a: UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n => 51";
    let mut sessions = Sessions::by_default().await;
    sessions.run(&lose("aca", UPDATE)).await;
    let began = Instant::now();
    sessions.run(script).await;
    let tried = answer(
        sessions.client("c"),
        "SELECT FROM t WHERE id = 1 FOR UPDATE NOWAIT",
    )
    .await;
    let may_have_expired = began.elapsed() >= Duration::from_millis(750);
    assert!(tried == "error 55P03" || may_have_expired, "{tried}");
    sessions
        .run("a: COMMIT\nc: SELECT sum(n) FROM t WHERE id <= 2 => 91")
        .await;
}

#[tokio::test]
async fn a_hot_row_that_was_read_before_loses_no_update_and_is_not_locked_again() {
    let script = "
        c: BEGIN; SELECT n FROM t WHERE id = 1 => 10
        b: UPDATE t SET n = 50 WHERE id = 1
        c: UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n => 11
        a: SELECT n FROM t WHERE id = 1 FOR UPDATE NOWAIT => 50
        c: COMMIT => error 40001\n";
    with_hot_row(&[script, &locks(UPDATE, false)].concat()).await;
}

#[tokio::test]
async fn the_lock_of_an_idle_transaction_yields_and_is_not_taken_again() {
    with_hot_row(&[lose("c", UPDATE), locks(UPDATE, false)].concat()).await;
}

#[tokio::test]
async fn an_idle_holder_neither_stops_a_patient_waiter_nor_passes_its_lock() {
    let script = "
        b: SET meridian.read_committed = on
        a: BEGIN; UPDATE t SET n = n * 2 WHERE id = 1
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => 10
        a: COMMIT => waits
        b: UPDATE t SET n = 11 WHERE id = 1; COMMIT
        a resumes
        c: SELECT n FROM t WHERE id = 1 => 22";
    with_hot_row(script).await;
}

#[tokio::test]
async fn a_hot_row_that_the_client_locks_too_does_not_expire() {
    let script = format!(
        "
        b: SET meridian.read_committed = on
        a: BEGIN; UPDATE t SET n = 0 WHERE id <= 2
        a: SELECT n FROM t WHERE id = 1 FOR NO KEY UPDATE => 0
        b: SELECT n FROM t WHERE id = 2 FOR UPDATE => 20
        b: BEGIN; {UPDATE} => waits
        a: ROLLBACK
        b resumes"
    );
    with_hot_row(&(lose("aca", "UPDATE t SET n = n * 1 WHERE id = 2") + &script)).await;
}

#[tokio::test]
async fn a_retry_that_holds_the_row_of_its_conflict_locks_no_hot_row() {
    let failure = format!(
        "a: BEGIN; {READ} => 3
        a: UPDATE t SET n = n * 2 WHERE id = 2 RETURNING n => 40
        b: UPDATE t SET n = 0 WHERE id = 2
        a: COMMIT => error 40001\n"
    );
    with_hot_row(&[failure, locks(UPDATE, false), locks(UPDATE, true)].concat()).await;
}

#[tokio::test]
async fn a_retry_queues_for_the_hot_rows_of_its_failed_attempt_too() {
    let script = format!(
        "a: BEGIN; {READ} => 3
        a: {UPDATE}
        a: UPDATE t SET n = n * 2 WHERE id = 2 RETURNING n => 40
        b: UPDATE t SET n = 0 WHERE id = 2
        a: COMMIT => error 40001
        a: BEGIN; {READ} => 3
        c: SELECT FROM t WHERE id = 1 FOR UPDATE NOWAIT => error 55P03"
    );
    with_hot_row(&script).await;
}

#[tokio::test]
async fn a_transaction_holds_no_hot_row_while_it_waits() {
    for wait in [
        "SELECT FROM t WHERE id = 2 FOR UPDATE",
        "SELECT pg_advisory_lock(1)",
        "UPDATE t SET n = 0 WHERE id = 2; COMMIT",
    ] {
        let mut sessions = Sessions::by_default().await;
        sessions
            .run(&lose("aca", "UPDATE t SET n = n * 1 WHERE id = 3"))
            .await;
        let script = format!(
            "
            b: BEGIN; SELECT pg_advisory_xact_lock(1) FROM t WHERE id = 2 FOR UPDATE
            a: BEGIN; UPDATE t SET n = 0 WHERE id = 3
            a: {wait} => waits
            c: SELECT n FROM t WHERE id = 3 FOR UPDATE NOWAIT => 30
            b: ROLLBACK
            a resumes"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn the_limits_of_dsql_lock_no_hot_row() {
    with_hot_row(&format!(
        "a: SET meridian.limits = dsql\n{}",
        locks(UPDATE, false)
    ))
    .await;
}

#[tokio::test]
async fn additions_lock_a_hot_row_only_after_one_that_did_not_commute() {
    let after_scan = format!("SELECT FROM child; {ADD}");
    with_hot_row(&[locks(ADD, false), lose("c", &after_scan), locks(ADD, true)].concat()).await;
}

#[tokio::test]
async fn an_addition_may_return_other_columns_if_they_stay_unchanged() {
    let one_range = Layout {
        cut_objects: 0,
        ..Layout::TWO_NODES
    };
    let servers: [Server; 2] = Server::nodes(one_range).await;
    let (a, b) = (servers[0].connect().await, servers[1].connect().await);
    let table = "CREATE TABLE t (id int PRIMARY KEY, n int, m int); INSERT INTO t VALUES (1, 0, 0)";
    a.batch_execute(table).await.unwrap();
    for (own, other, end) in [
        (format!("{ADD} RETURNING m"), ADD, ""),
        (
            format!("{ADD} RETURNING m"),
            "UPDATE t SET m = m + 1 WHERE id = 1",
            "error 40001",
        ),
        (format!("{ADD} RETURNING n"), ADD, "error 40001"),
        (format!("{ADD} RETURNING t"), ADD, "error 40001"),
        (format!("{ADD} RETURNING (SELECT n)"), ADD, "error 40001"),
        (
            format!("WITH u AS ({ADD} RETURNING *) SELECT n FROM u"),
            ADD,
            "error 40001",
        ),
    ] {
        // ROLLBACK TO rules out a replay, so only the owner can save the commit.
        let begin = format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {own}");
        a.batch_execute(&begin).await.unwrap();
        b.batch_execute(other).await.unwrap();
        assert_eq!(answer(&a, "COMMIT").await, end, "{own} beside {other}");
    }
    assert_eq!(answer(&a, "SELECT n, m FROM t").await, "6|1");
}

#[tokio::test]
async fn an_outdated_row_that_is_changed_before_a_hot_one_becomes_hot_too() {
    let script = format!(
        "a: BEGIN; {READ} => 3
        a: UPDATE t SET n = n + 1 WHERE id = 2 RETURNING n => 21
        b: UPDATE t SET n = 50 WHERE id <= 2
        a: {ADD} RETURNING n => 11
        a: COMMIT => error 40001
        a: BEGIN; {READ} => 3
        b: UPDATE t SET n = 60 WHERE id = 2
        a: UPDATE t SET n = n + 1 WHERE id = 2 RETURNING n => 61
        b: UPDATE t SET n = 70 WHERE id = 1
        a: {ADD} RETURNING n => 71
        a: COMMIT"
    );
    with_hot_row(&script).await;
}
