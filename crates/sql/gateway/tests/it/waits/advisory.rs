//! Advisory locks of sessions and of transactions, exclusive and shared.

use super::script::{Sessions, by_default, read_committed};

#[tokio::test]
async fn all_functions_conflict_unless_both_are_shared() {
    let kinds = ["lock", "xact_lock", "lock_shared", "xact_lock_shared"];
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        for (held, key) in kinds.iter().flat_map(|kind| [(kind, "-7"), (kind, "7, -8")]) {
            let mut script = format!("\na: BEGIN; SELECT pg_advisory_{held}({key})\n");
            for tried in kinds {
                let is_free = held.ends_with("shared") && tried.ends_with("shared");
                let answer = if is_free { "t" } else { "f" };
                script += &format!(
                    "b: SELECT pg_try_advisory_{tried}({key}) => {answer}
                    b: SELECT pg_try_advisory_{tried}(9) => t
                    b: SELECT pg_advisory_unlock_all()\n"
                );
            }
            sessions
                .run(&(script + "a: COMMIT; SELECT pg_advisory_unlock_all()"))
                .await;
        }
    }
}

#[tokio::test]
async fn a_session_lock_is_counted_for_each_mode_and_outlives_a_rollback() {
    let script = "
        a: BEGIN; SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(1) => t|t
        a: SELECT pg_try_advisory_lock_shared(1) => t
        a: ROLLBACK; SELECT pg_advisory_unlock(1) => t
        b: SELECT pg_try_advisory_lock_shared(1), pg_advisory_unlock(1) => f|f
        a: SELECT pg_advisory_unlock(1), pg_advisory_unlock(1) => t|f
        b: SELECT pg_try_advisory_lock(1), pg_try_advisory_lock_shared(1) => f|t
        a: SELECT pg_advisory_unlock_shared(1), pg_advisory_unlock_shared(1) => t|f
        b: SELECT pg_try_advisory_lock(1) => t
        b: DISCARD ALL
        a: SELECT pg_try_advisory_lock(1) => t";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn a_transaction_lock_ends_only_with_its_transaction() {
    let script = "
        a: BEGIN; SELECT pg_advisory_xact_lock(1)
        a: SELECT pg_advisory_unlock(1) => f
        a: SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(2), pg_try_advisory_xact_lock(2) => t|t|t
        a: SELECT pg_advisory_unlock(1) => t
        b: SELECT pg_try_advisory_xact_lock(1) => f
        a: COMMIT
        b: SELECT pg_try_advisory_xact_lock(1), pg_try_advisory_xact_lock(2) => t|f
        a: SELECT pg_try_advisory_xact_lock(1) => t";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn a_session_lock_is_waited_for_in_both_modes() {
    let script = "
        a: SELECT pg_advisory_lock_shared(1)
        b: SELECT pg_advisory_lock(1) => waits
        c: SELECT pg_advisory_lock_shared(1) => waits
        c waits for b
        a: SELECT pg_advisory_unlock_shared(1) => t
        b resumes
        b: SELECT pg_advisory_unlock(1) => t
        c resumes";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn the_next_holder_sees_what_the_last_has_committed() {
    let script = "
        a: BEGIN; SELECT pg_advisory_xact_lock(1); INSERT INTO t VALUES (5)
        b: BEGIN; SELECT count(*) FROM t => 4
        b: SELECT pg_advisory_xact_lock(1) => waits
        a: COMMIT
        b resumes
        b: SELECT count(*) FROM t => 5
        b: INSERT INTO t VALUES (6); COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn a_statement_that_has_waited_for_a_row_takes_its_session_lock_once() {
    let script = "
        a: BEGIN; UPDATE t SET n = 11 WHERE id = 1
        b: BEGIN; SELECT pg_try_advisory_lock(1), (SELECT n FROM t WHERE id = 1 FOR UPDATE) => waits
        a: COMMIT
        b resumes => t|11
        b: COMMIT; SELECT pg_advisory_unlock(1), pg_advisory_unlock(1) => t|f";
    read_committed(script).await;
}

#[tokio::test]
async fn keys_of_two_integers_are_other_locks_and_null_is_none() {
    let script = "
        a: SELECT pg_try_advisory_lock(4294967298), pg_try_advisory_lock(NULL) => t|NULL
        b: SELECT pg_try_advisory_lock(1, 2), pg_try_advisory_lock(2) => t|t";
    read_committed(script).await;
}

#[tokio::test]
async fn read_only_transactions_can_lock() {
    let script = "
        a: BEGIN READ ONLY; SELECT pg_try_advisory_xact_lock(1) => t
        b: SELECT pg_try_advisory_xact_lock(1) => f
        a: COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn a_session_can_take_a_lock_again_within_a_transaction() {
    let script = "
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s
        a: SELECT pg_try_advisory_lock(1); SELECT pg_advisory_unlock(1); SELECT pg_try_advisory_lock(1) => t t t
        a: UPDATE t SET n = 11 WHERE id = 1; COMMIT
        b: SELECT n, pg_try_advisory_lock(1) FROM t WHERE id = 1 => 11|f";
    by_default(script).await;
}

#[tokio::test]
async fn a_waiter_sees_the_rows_of_a_holder_that_disconnects() {
    for mut sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        let script = "
            a: SELECT pg_advisory_lock(1)
            b: BEGIN; SELECT pg_advisory_lock(1) => waits
            a: INSERT INTO t VALUES (5)";
        sessions.run(script).await;
        sessions.disconnect("a");
        let script = "
            b resumes
            b: SELECT count(*) FROM t; INSERT INTO t VALUES (6); COMMIT => 5";
        sessions.run(script).await;
    }
}

#[tokio::test]
async fn names_are_hashed_to_keys() {
    let script = "
        a: BEGIN; SELECT pg_advisory_xact_lock(hashtext('room'))
        b: SELECT pg_try_advisory_lock(hashtext('room')), pg_try_advisory_lock(hashtext('hall')) => f|t";
    read_committed(script).await;
}

#[tokio::test]
async fn an_unlock_takes_effect_once_although_the_second_of_three_runs_skips_it() {
    for (calls, left) in [
        ("pg_advisory_unlock(1)", "t|f|f"),
        ("pg_try_advisory_lock(1) AND pg_advisory_unlock(1)", "t|t|f"),
    ] {
        let script = format!(
            "b: SELECT pg_try_advisory_lock(1), pg_try_advisory_lock(1) => t|t
             a: UPDATE t SET n = 1 WHERE id = 4
             a: BEGIN; UPDATE t SET n = 2 WHERE id IN (1, 4)
             c: BEGIN; UPDATE t SET n = 0 WHERE id = 2
             b: BEGIN
             b: UPDATE t SET n = CASE id WHEN 2 THEN 0 ELSE ({calls})::int END \
                 WHERE id = (SELECT n FROM t WHERE id = 4) RETURNING id => waits
             a: COMMIT
             b waits for c
             c: UPDATE t SET n = 3 WHERE id = 4; COMMIT
             b resumes => 3
             b: SELECT pg_advisory_unlock(1), pg_advisory_unlock(1), pg_advisory_unlock(1) => {left}"
        );
        read_committed(&script).await;
    }
}
