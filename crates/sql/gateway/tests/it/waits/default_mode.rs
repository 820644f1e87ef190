//! Without `meridian.read_committed`: one snapshot, and only requested locks make others wait.

use super::script::{Sessions, by_default};
use crate::server::error;

#[tokio::test]
async fn writers_do_not_wait_and_no_update_is_lost() {
    let script = "
        a: BEGIN; SHOW transaction_isolation => repeatable read
        a: SELECT n FROM t WHERE id = 1; UPDATE t SET n = 11 WHERE id = 1 => 10
        b: BEGIN; SELECT n FROM t WHERE id = 1; UPDATE t SET n = 11 WHERE id = 1 => 10
        b: COMMIT
        a: COMMIT => error 40001";
    by_default(script).await;
}

#[tokio::test]
async fn requested_locks_outlast_the_second_after_which_others_yield() {
    let script = "
        a: BEGIN; SELECT pg_advisory_xact_lock(1) FROM t WHERE id = 1 FOR UPDATE
        b: BEGIN; SELECT pg_advisory_xact_lock(1) => waits
        c: UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n => waits
        a: SELECT FROM pg_sleep(1.2)
        a: INSERT INTO child VALUES (1); UPDATE t SET n = 20 WHERE id = 1; COMMIT
        b resumes
        b: SELECT count(*) FROM child; COMMIT => 1
        c resumes => 21";
    by_default(script).await;
}

#[tokio::test]
async fn a_wait_ends_with_a_deadlock_a_timeout_or_a_cancellation() {
    let mut sessions = Sessions::by_default().await;
    let script = "
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
        b: BEGIN; LOCK child
        a: LOCK child => waits
        b: SELECT FROM t WHERE id = 1 FOR SHARE => error 40P01
        a resumes
        b: ROLLBACK; SET lock_timeout = 20
        b: DELETE FROM t WHERE id = 1 => error 55P03
        c: BEGIN; INSERT INTO child VALUES (1); COMMIT => waits";
    sessions.run(script).await;
    sessions.cancel("c").await;
    sessions
        .run("c resumes => error 57014\na: COMMIT; SELECT count(*) FROM child => 0")
        .await;
}

#[tokio::test]
async fn key_share_holds_up_deletions_but_no_updates() {
    let script = "
        a: DROP TABLE child
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR KEY SHARE
        b: UPDATE t SET n = 0 WHERE id = 1
        b: UPDATE t SET n = n + 1 WHERE id = 1
        b: DELETE FROM t WHERE id = 1 RETURNING n => waits
        a: ROLLBACK
        b resumes => 1";
    by_default(script).await;
}

#[tokio::test]
async fn a_replay_keeps_a_requested_lock() {
    let script = "
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR NO KEY UPDATE; UPDATE t SET n = n * 2 WHERE id < 3
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => waits
        c: UPDATE t SET n = 1 WHERE id = 2
        a: COMMIT; SELECT n FROM t WHERE id = 2 => 2
        b resumes => 20";
    by_default(script).await;
}

#[tokio::test]
async fn locks_of_read_committed_hold_against_all_sessions() {
    let script = "
        a: SET meridian.read_committed = on
        a: BEGIN; UPDATE t SET n = 11 WHERE id = 1
        b: UPDATE t SET n = n * 2 WHERE id = 1 RETURNING n => waits
        c: SELECT FROM pg_sleep(1.5)
        b waits for a
        a: COMMIT
        b resumes => 22";
    by_default(script).await;
}

#[tokio::test]
async fn a_foreign_key_conflicts_only_with_changes_of_the_key() {
    let script = "
        a: BEGIN; INSERT INTO child VALUES (1, 1); SELECT n FROM t WHERE id = 1 => 10
        b: UPDATE t SET n = 11 WHERE id = 1
        a: COMMIT
        a: BEGIN; INSERT INTO child VALUES (2, 2); SELECT n FROM t WHERE id = 2 => 20
        b: DELETE FROM t WHERE id = 2
        a: COMMIT => error 40001
        c: SELECT id FROM child => 1";
    by_default(script).await;
}

#[tokio::test]
async fn the_hint_of_a_conflict_names_the_setting_that_avoids_it() {
    let mut sessions = Sessions::by_default().await;
    let overlap = "
        a: BEGIN; SELECT count(*) FROM t WHERE n = 0 => 0
        b: UPDATE t SET n = 0 WHERE id = 1";
    let finish = "UPDATE t SET n = n + 10 WHERE id = 1; COMMIT";
    sessions.run(overlap).await;
    let conflict = error(sessions.client("a"), finish).await;
    assert_eq!(conflict.code().code(), "40001");
    let hint = conflict.hint().unwrap();
    assert!(hint.contains("meridian.read_committed"), "{hint}");

    let advice = "
        a: ROLLBACK; UPDATE t SET n = 10 WHERE id = 1
        a: ALTER DATABASE meridian SET meridian.read_committed = on";
    sessions.run(advice).await;
    sessions.reconnect().await;
    sessions
        .run(&format!(
            "{overlap}\na: {finish}; SELECT n FROM t WHERE id = 1 => 10"
        ))
        .await;
}

#[tokio::test]
async fn a_writer_notices_a_shared_lock_that_it_has_not_waited_for() {
    let script = "
        a: BEGIN; UPDATE t SET n = 11 WHERE id = 1; SELECT count(*) FROM child => 0
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR SHARE; INSERT INTO child VALUES (1); COMMIT => 10
        a: COMMIT => error 40001";
    by_default(script).await;
}

#[tokio::test]
async fn for_update_with_the_limits_of_dsql_notices_a_shared_lock() {
    let script = "
        a: SET meridian.limits = dsql
        a: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE; SELECT count(*) FROM child => 10 0
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR SHARE; INSERT INTO child VALUES (1); COMMIT => 10
        a: UPDATE t SET n = 0 WHERE id = 2; COMMIT => error 40001";
    by_default(script).await;
}

#[tokio::test]
async fn a_conflict_on_a_deferred_key_is_no_violation() {
    let script = "
        a: CREATE TABLE slide (id int PRIMARY KEY, place int UNIQUE DEFERRABLE INITIALLY DEFERRED)
        a: INSERT INTO slide VALUES (0, 0), (1, 1), (2, 2)
        b: BEGIN; UPDATE slide SET place = mod(place + 1, 3)
        a: UPDATE slide SET place = mod(place + 2, 3)
        b: COMMIT
        a: SELECT place FROM slide ORDER BY id => 0 1 2";
    by_default(script).await;
}

#[tokio::test]
async fn lock_timeout_lets_a_session_wait_and_its_snapshot_advances() {
    let script = "
        a: BEGIN; SELECT n FROM t WHERE id = 1 FOR UPDATE => 10
        b: SET lock_timeout = '1h'
        b: BEGIN; SELECT n FROM t WHERE id = 2 => 20
        b: SELECT n FROM t WHERE id = 1 FOR UPDATE => waits
        a: UPDATE t SET n = 11 WHERE id = 1; COMMIT
        b resumes => 11
        b: UPDATE t SET n = 12 WHERE id = 1; COMMIT";
    by_default(script).await;
}

#[tokio::test]
async fn a_snapshot_stays_if_an_earlier_result_would_differ() {
    let script = "
        a: BEGIN; SELECT n FROM t WHERE id = 1 => 10
        b: UPDATE t SET n = 11 WHERE id = 1
        a: SELECT n FROM t WHERE id = 1 FOR UPDATE => 10
        a: COMMIT => error 40001";
    by_default(script).await;
}

#[tokio::test]
async fn a_writer_upgrades_its_own_lock() {
    let share = "LOCK t IN SHARE MODE";
    let delete = "DELETE FROM t WHERE id = 1";
    let row = |mode: &str| format!("SELECT FROM t WHERE id = 1 FOR {mode}");
    for (own, other, write, count) in [
        (share.to_owned(), share.to_owned(), delete, 3),
        (share.to_owned(), row("UPDATE"), "TRUNCATE t", 0),
        (row("UPDATE"), share.to_owned(), delete, 3),
        (row("SHARE"), row("SHARE"), delete, 3),
        (row("NO KEY UPDATE"), row("KEY SHARE"), delete, 3),
    ] {
        let script = format!(
            "
            a: DROP TABLE child
            a: BEGIN; {own}
            b: BEGIN; {other}
            a: {write}; COMMIT => waits
            b: ROLLBACK
            a resumes
            c: SELECT count(*) FROM t => {count}"
        );
        by_default(&script).await;
    }
}

#[tokio::test]
async fn a_share_lock_of_a_routine_holds_up_the_holder_of_a_row() {
    let script = "
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
        b: BEGIN; DO 'BEGIN LOCK t IN SHARE MODE; END'
        a: UPDATE t SET n = 0 WHERE id = 1; COMMIT => waits
        b: ROLLBACK
        a resumes";
    by_default(script).await;
}

#[tokio::test]
async fn the_deadlock_of_a_schema_change_that_has_asked_for_no_lock_is_a_conflict() {
    // With a timeout, the commit takes its locks one after the other.
    let script = "
        a: BEGIN; LOCK child
        c: BEGIN; LOCK t
        b: SET lock_timeout = '1h'
        b: BEGIN; COMMENT ON TABLE t IS 'x'; COMMENT ON TABLE child IS 'x'; COMMIT => waits
        a: LOCK t => waits
        c: ROLLBACK
        b resumes => error 40001
        a resumes";
    by_default(script).await;
}

#[tokio::test]
async fn the_deadlock_of_a_commit_with_a_token_is_found() {
    let mut sessions = Sessions::by_default().await;
    let in_transaction = "SELECT pg_advisory_xact_lock(1)";
    let row = "SELECT FROM t WHERE id = 2 FOR UPDATE";
    for (own, other, write) in [
        (in_transaction, row, "UPDATE t SET n = 0 WHERE id = 2"),
        (in_transaction, row, "INSERT INTO child VALUES (1, 2)"),
        (in_transaction, "LOCK t", "INSERT INTO child VALUES (2, 2)"),
        (
            in_transaction,
            "LOCK t IN SHARE MODE",
            "COMMENT ON TABLE t IS 'x'",
        ),
        (
            in_transaction,
            "LOCK t IN SHARE MODE",
            "CREATE TABLE other (parent int REFERENCES t)",
        ),
        (
            in_transaction,
            "SELECT FROM t WHERE id = 3 FOR KEY SHARE",
            "DELETE FROM t WHERE id = 3",
        ),
        (
            "SELECT pg_advisory_lock(1)",
            row,
            "UPDATE t SET n = 1 WHERE id = 2",
        ),
    ] {
        let begin = format!("BEGIN; {own}; SHOW meridian.commit_token");
        sessions.client("a").batch_execute(&begin).await.unwrap();
        let script = format!(
            "
            b: BEGIN; {other}
            a: {write}; COMMIT => waits
            b: {own} => error 40P01
            b: ROLLBACK
            a resumes"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn lock_timeout_ends_the_wait_of_a_commit_with_a_token() {
    let mut sessions = Sessions::by_default().await;
    let begin = "BEGIN; SET LOCAL lock_timeout = 20; SHOW meridian.commit_token";
    sessions.client("a").batch_execute(begin).await.unwrap();
    let script = "
        b: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
        a: UPDATE t SET n = 0 WHERE id = 1; COMMIT => error 55P03";
    sessions.run(script).await;
}

#[tokio::test]
async fn maintenance_can_skip_locked_tables() {
    let script = "
        a: BEGIN; LOCK t IN SHARE MODE
        b: VACUUM (SKIP_LOCKED) t, child
        b: ANALYZE (SKIP_LOCKED) t, child
        a: ROLLBACK
        b: SELECT vacuum_count, analyze_count FROM pg_stat_user_tables ORDER BY relname => 1|1 0|0";
    by_default(script).await;
}

/// The lock on `t` holds up the commit of `a` until `b` has taken the name.
#[tokio::test]
async fn only_a_block_gets_a_conflict_for_a_name_that_is_taken() {
    let create = "CREATE TABLE x (id int REFERENCES t)";
    let mut sessions = Sessions::by_default().await;
    for (statements, code) in [(create, "42P07"), (&format!("BEGIN; {create}; COMMIT"), "40001")] {
        let script = format!(
            "
            b: BEGIN; LOCK t IN EXCLUSIVE MODE
            a: {statements} => waits
            b: CREATE VIEW x AS SELECT 1; COMMIT
            a resumes => error {code}
            b: DROP VIEW x"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn statement_timeout_ends_the_wait_of_an_autocommit_schema_change() {
    let script = "
        b: BEGIN; LOCK t IN ROW EXCLUSIVE MODE
        a: SET statement_timeout = '50s'
        a: CREATE INDEX kept ON t (n) => waits
        b: COMMIT
        a resumes
        b: BEGIN; LOCK t IN ROW EXCLUSIVE MODE
        a: SET statement_timeout = 200
        a: CREATE INDEX lost ON t (n) => error 57014
        a: ALTER TABLE t ADD lost int => error 57014
        b: COMMIT; BEGIN; LOCK t NOWAIT; COMMIT
        c: SELECT to_regclass('kept'), to_regclass('lost'), * FROM t WHERE id = 1 => kept|NULL|1|10|1";
    by_default(script).await;
}
