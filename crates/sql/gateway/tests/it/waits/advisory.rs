//! Advisory locks of sessions and of transactions, exclusive and shared.

use super::script::{Sessions, by_default, read_committed};
use crate::embedded::Layout;
use crate::nodes::answer;
use crate::server::Server;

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

/// Two nodes. The second is so far from the only owner that a release outlasts several statements.
async fn near_and_far() -> [Server; 2] {
    let layout = Layout {
        delay_ms: 10,
        cut_objects: 0,
        ..Layout::TWO_NODES
    };
    Server::nodes(layout).await
}

#[tokio::test]
async fn a_node_sees_a_lock_free_while_its_release_is_under_way() {
    let [_near, far] = near_and_far().await;
    let (holder, other) = (far.connect().await, far.connect().await);
    let listed = "SELECT count(*) = 0 FROM pg_locks WHERE locktype = 'advisory'";
    let tried = "SELECT pg_try_advisory_lock(1) AND pg_advisory_unlock(1)";
    let tried_for_transaction = "SELECT pg_try_advisory_xact_lock(1)";
    for (lock, release, check) in [
        ("lock", "SELECT pg_advisory_unlock(1)", listed),
        ("lock", "SELECT pg_advisory_unlock(1)", tried),
        ("lock", "SELECT pg_advisory_unlock_all()", tried_for_transaction),
        (
            "lock_shared",
            "SELECT pg_advisory_unlock_shared(1)",
            tried_for_transaction,
        ),
        ("lock_shared", "DISCARD ALL", tried),
    ] {
        let take = format!("SELECT pg_try_advisory_{lock}(1)");
        assert_eq!(answer(&holder, &take).await, "t");
        holder.batch_execute(release).await.unwrap();
        assert_eq!(answer(&other, check).await, "t", "{release}; {check}");
    }
}

#[tokio::test]
async fn a_release_under_way_spares_the_next_lock_of_its_session() {
    let [near, far] = near_and_far().await;
    let (holder, other) = (far.connect().await, near.connect().await);
    let again = "SELECT pg_advisory_unlock(1); SELECT pg_try_advisory_lock(1)";
    assert_eq!(answer(&holder, "CREATE TABLE t (n int)").await, "");
    assert_eq!(answer(&holder, "SELECT pg_try_advisory_lock(1)").await, "t");
    assert_eq!(answer(&holder, again).await, "t t");
    // These commits check the record.
    for _ in 0..3 {
        assert_eq!(answer(&holder, "INSERT INTO t VALUES (1)").await, "");
    }
    assert_eq!(answer(&other, "SELECT pg_try_advisory_lock(1)").await, "f");
    let without_replay = format!(
        "BEGIN; SAVEPOINT s; ROLLBACK TO s; SELECT pg_try_advisory_lock(2);
         {}; INSERT INTO t VALUES (2); COMMIT",
        again.replace('1', "2")
    );
    assert_eq!(answer(&holder, &without_replay).await, "t t t");
}

#[tokio::test]
async fn a_refused_session_lock_does_not_fail_the_holder() {
    let mut sessions = Sessions::by_default().await;
    for (id, (held, own, tried)) in (5..).zip([
        ("xact_lock", "", "lock"),
        ("xact_lock", "", "lock_shared"),
        ("xact_lock_shared", "", "lock"),
        ("xact_lock_shared", "SELECT pg_advisory_lock_shared(1)", "lock"),
        (
            "xact_lock_shared",
            "SELECT pg_advisory_xact_lock_shared(1)",
            "lock",
        ),
    ]) {
        let script = format!(
            "b: BEGIN; {own}
             a: BEGIN; SAVEPOINT s; ROLLBACK TO s; SELECT pg_advisory_{held}(1)
             b: SELECT pg_try_advisory_{tried}(1) => f
             b: SELECT pg_advisory_{tried}(1) => waits
             a: INSERT INTO t VALUES ({id}); COMMIT
             b resumes
             b: ROLLBACK; SELECT pg_advisory_unlock_all()"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_free_session_lock_advances_the_snapshot_to_its_last_holder() {
    let mut sessions = Sessions::by_default().await;
    for (id, (held, taken)) in (5..).zip([
        ("lock", "lock"),
        ("lock_shared", "lock"),
        ("xact_lock", "lock"),
        ("xact_lock_shared", "lock"),
        ("lock", "lock_shared"),
        ("xact_lock", "lock_shared"),
    ]) {
        let script = format!(
            "b: BEGIN; SELECT count(*) FROM child => 0
             a: SELECT pg_advisory_{held}(1); INSERT INTO t VALUES ({id})
             a: SELECT pg_advisory_unlock_all()
             b: SELECT pg_advisory_{taken}(1)
             b: SELECT max(id) FROM t; COMMIT => {id}
             b: SELECT pg_advisory_unlock_all()"
        );
        sessions.run(&script).await;
    }
}
