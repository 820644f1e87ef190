//! Writers and schema changes beside partitions that come and go (R36a).

use std::pin::pin;

use bytes::Bytes;
use futures::SinkExt;

use super::script::{Sessions, by_default, eventually, read_committed};
use crate::nodes::{answer, code};
use crate::server::error;

/// Rules out a replay, which would hide what the commit decides.
const NO_REPLAY: &str = "SAVEPOINT s; ROLLBACK TO s";
const SETUP: &str = "c: CREATE TABLE p (k int PRIMARY KEY, v int) PARTITION BY LIST (k); \
    CREATE TABLE p1 PARTITION OF p FOR VALUES IN (1, 2); \
    CREATE TABLE p3 PARTITION OF p FOR VALUES IN (3, 4); INSERT INTO p VALUES (1, 0), (3, 0)";
const DEFAULT: &str = "c: CREATE TABLE rest PARTITION OF p DEFAULT; INSERT INTO p VALUES (9, 0)";
const NESTED_DEFAULT: &str = "c: CREATE TABLE rest PARTITION OF p DEFAULT PARTITION BY RANGE (k)";
const ADD_5: &str = "CREATE TABLE p5 PARTITION OF p FOR VALUES IN (5)";
const ADD_BELOW: &str = "CREATE TABLE low PARTITION OF rest FOR VALUES FROM (0) TO (10)";

#[tokio::test]
async fn new_partitions_pass_the_writers_of_the_others() {
    let script = format!(
        "{SETUP}
        {DEFAULT}
        c: UPDATE p SET v = 1; ALTER TABLE p ADD FOREIGN KEY (v) REFERENCES t
        a: BEGIN; {NO_REPLAY}; INSERT INTO p VALUES (2, 2); UPDATE p SET k = 4 WHERE k = 3
        b: {ADD_5}; CREATE TABLE p6 (v int, k int NOT NULL)
        b: ALTER TABLE p ATTACH PARTITION p6 FOR VALUES IN (6)
        a: COMMIT
        b: SELECT sum(k) FROM p => 16"
    );
    by_default(&script).await;
    read_committed(&script).await;
}

#[tokio::test]
async fn no_row_commits_into_a_default_partition_that_has_lost_its_value() {
    let script = format!(
        "{SETUP}
        {DEFAULT}
        a: BEGIN; INSERT INTO p VALUES (5, 0)
        c: BEGIN; {NO_REPLAY}; INSERT INTO p VALUES (6, 0)
        b: CREATE TABLE p5 PARTITION OF p FOR VALUES IN (5, 6)
        a: COMMIT
        c: COMMIT => error 40001
        b: SELECT tableoid::regclass FROM p WHERE k + 0 IN (5, 6) => p5"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_new_partition_waits_for_all_users_of_the_default_one() {
    let script = format!(
        "{SETUP}
        {DEFAULT}; CREATE TABLE r (k int REFERENCES p ON DELETE CASCADE)
        a: BEGIN; {NO_REPLAY}; INSERT INTO r VALUES (9)
        b: {ADD_5} => waits
        a: COMMIT
        b resumes
        a: BEGIN; DELETE FROM p WHERE k = 9
        b: CREATE TABLE p9 PARTITION OF p FOR VALUES IN (9) => waits
        a: COMMIT
        b resumes
        a: BEGIN; INSERT INTO p VALUES (6, 0)
        b: CREATE TABLE p6 PARTITION OF p FOR VALUES IN (6) => waits
        a: COMMIT
        b resumes => error 23514"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn changes_at_different_levels_of_a_tree_conflict() {
    let script = format!(
        "{SETUP}
        {NESTED_DEFAULT}
        a: BEGIN; {ADD_5}
        b: {ADD_BELOW}; INSERT INTO p VALUES (5, 0)
        a: COMMIT => error 40001
        b: SELECT k FROM p WHERE k = 5 => 5
        c: CREATE TABLE x (k int) PARTITION BY LIST (k); CREATE TABLE y (k int) PARTITION BY LIST (k)
        c: CREATE TABLE x1 PARTITION OF x DEFAULT PARTITION BY LIST (k)
        c: CREATE TABLE y1 PARTITION OF y DEFAULT PARTITION BY LIST (k)
        a: BEGIN; ALTER TABLE x1 ATTACH PARTITION y DEFAULT
        b: ALTER TABLE y1 ATTACH PARTITION x DEFAULT
        a: COMMIT => error 40001
        c: ALTER TABLE p1 ALTER v SET NOT NULL
        a: BEGIN; ALTER TABLE p1 ALTER v DROP NOT NULL
        b: ALTER TABLE p ALTER v SET NOT NULL
        a: COMMIT => error 40001"
    );
    by_default(&script).await;
    let script = format!(
        "{SETUP}
        {NESTED_DEFAULT}
        a: BEGIN; {ADD_BELOW}; INSERT INTO p VALUES (5, 0)
        b: {ADD_5} => waits
        a: COMMIT
        b resumes => error 23514"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_serializable_writer_misses_no_row_of_a_new_partition() {
    let begin = "BEGIN ISOLATION LEVEL SERIALIZABLE";
    let script = format!(
        "{SETUP}
        a: {begin}; SELECT count(*) FROM p WHERE k = 5 => 0
        c: {begin}; UPDATE p SET v = 1 WHERE k = 1
        b: {ADD_5}
        b: {begin}; INSERT INTO p SELECT 5, count(*) FROM child; COMMIT
        a: INSERT INTO child VALUES (1); COMMIT => error 40001
        c: COMMIT"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_statement_that_has_waited_finds_the_new_partition() {
    let script = format!(
        "{SETUP}
        a: BEGIN; {ADD_5}; INSERT INTO p VALUES (5, 0)
        b: BEGIN; {NO_REPLAY}; TRUNCATE p => waits
        a: COMMIT
        b resumes
        b: COMMIT; SELECT count(*) FROM p => 0"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn no_referenced_row_leaves_with_its_partition() {
    let start = format!(
        "{SETUP}; CREATE TABLE r (k int REFERENCES p)
        a: BEGIN; INSERT INTO r VALUES (3)"
    );
    let detach = "ALTER TABLE p DETACH PARTITION p3";
    by_default(&format!("{start}\nb: {detach}\na: COMMIT => error 40001")).await;
    let script = format!("{start}\nb: BEGIN; {detach} => waits\na: COMMIT\nb resumes => error 23503");
    read_committed(&script).await;
}

#[tokio::test]
async fn a_deletion_misses_no_reference_in_a_new_or_detached_partition() {
    let script = format!(
        "{SETUP}; ALTER TABLE p ADD FOREIGN KEY (k) REFERENCES t; INSERT INTO t VALUES (5)
        a: BEGIN; {NO_REPLAY}; DELETE FROM t WHERE id = 5
        b: {ADD_5}; INSERT INTO p VALUES (5, 0)
        a: COMMIT => error 40001
        a: BEGIN; {NO_REPLAY}; DELETE FROM t WHERE id = 2
        b: ALTER TABLE p DETACH PARTITION p3; INSERT INTO p3 VALUES (2, 0)
        a: COMMIT => error 40001"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn changes_of_the_partitioned_table_alone_concern_the_rows_of_its_partitions() {
    let script = format!(
        "{SETUP}; CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END'
        a: BEGIN; {NO_REPLAY}; INSERT INTO p VALUES (2, 0)
        b: CREATE TRIGGER noted AFTER INSERT ON p EXECUTE FUNCTION f()
        a: COMMIT => error 40001
        a: BEGIN; CREATE TABLE copy AS TABLE p; ALTER TABLE p RENAME TO retired
        b: INSERT INTO p VALUES (2, 0)
        a: COMMIT => error 40001"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn an_old_snapshot_prunes_by_its_own_bounds() {
    let script = format!(
        "{SETUP}
        {DEFAULT}
        a: BEGIN; {NO_REPLAY}; SELECT k FROM p WHERE k = 9 => 9
        b: DELETE FROM p WHERE k = 9; CREATE TABLE p9 PARTITION OF p FOR VALUES IN (9)
        a: SAVEPOINT t; TABLE p9 => error 42P01
        a: ROLLBACK TO t; SELECT k FROM p WHERE k = 9 => 9"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_row_for_a_newer_partition_is_told_why_there_was_no_replay() {
    let mut sessions = Sessions::by_default().await;
    let script = format!(
        "{SETUP}
        c: BEGIN; {NO_REPLAY}; SELECT count(*) FROM p => 2
        b: {ADD_5}"
    );
    sessions.run(&script).await;
    let conflict = error(sessions.client("c"), "INSERT INTO p VALUES (5, 0)").await;
    let hint = conflict.hint().unwrap();
    assert!(hint.contains("tries no replay at this point"), "{hint}");
}

#[tokio::test]
async fn an_old_snapshot_misses_no_new_partition() {
    let script = format!(
        "{SETUP}
        a: BEGIN; SELECT count(*) FROM t WHERE id = 0 => 0
        c: BEGIN; {NO_REPLAY}; SELECT count(*) FROM p => 2
        b: {ADD_5}; INSERT INTO p VALUES (5, 0)
        c: INSERT INTO p VALUES (5, 0) => error 40001
        a: TRUNCATE p; COMMIT => error 40001
        b: SELECT count(*) FROM p => 3
        b: BEGIN; INSERT INTO p VALUES (6, 0) => error 23514"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_new_check_misses_no_partition_that_has_replaced_its_own() {
    for replacement in ["CHECK (v < 500)", "CHECK (v < 5) NOT VALID"] {
        let script = format!(
            "{SETUP}; ALTER TABLE p3 ADD CONSTRAINT small CHECK (v < 5)
            a: BEGIN; {NO_REPLAY}; ALTER TABLE p ADD CONSTRAINT small CHECK (v < 5)
            b: ALTER TABLE p3 DROP CONSTRAINT small; INSERT INTO p VALUES (4, 99)
            b: ALTER TABLE p3 ADD CONSTRAINT small {replacement}
            a: COMMIT => error 40001"
        );
        by_default(&script).await;
    }
}

#[tokio::test]
async fn attached_indexes_are_ordered_with_the_changes_of_their_parent() {
    let start = format!(
        "{SETUP}; CREATE INDEX i ON ONLY p (v); CREATE INDEX i1 ON p1 (v); CREATE INDEX i3 ON p3 (v)
        a: BEGIN; ALTER INDEX i ATTACH PARTITION i3"
    );
    let attach = "ALTER INDEX i ATTACH PARTITION i1";
    let is_valid = "SELECT indisvalid FROM pg_index WHERE indexrelid = 'i'::regclass => t";
    by_default(&format!("{start}\nb: {attach}\na: COMMIT\nb: {is_valid}")).await;
    read_committed(&format!(
        "{start}\nb: {attach} => waits\na: COMMIT\nb resumes\nb: {is_valid}"
    ))
    .await;
    let is_gone = "SELECT to_regclass('i3') IS NULL => t";
    read_committed(&format!(
        "{start}\nb: DROP INDEX i => waits\na: COMMIT\nb resumes\nb: {is_gone}"
    ))
    .await;
}

#[tokio::test]
async fn a_deferred_check_misses_no_detached_partition() {
    let detach = "DELETE FROM t WHERE id = 1; ALTER TABLE p DETACH PARTITION p1";
    let script = format!(
        "{SETUP}; UPDATE p SET v = 1 WHERE k = 1; DELETE FROM p WHERE k = 3
        c: ALTER TABLE p ADD FOREIGN KEY (v) REFERENCES t INITIALLY DEFERRED
        a: {detach} => error 55006
        a: SET CONSTRAINTS ALL IMMEDIATE; {detach} => error 23503"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn an_immediate_foreign_key_lets_a_partition_go_beside_pending_checks() {
    let script = format!(
        "{SETUP}; UPDATE p SET v = 1; ALTER TABLE p ADD FOREIGN KEY (v) REFERENCES t
        c: CREATE TABLE late (id int REFERENCES t INITIALLY DEFERRED); INSERT INTO late VALUES (4)
        a: BEGIN; DELETE FROM t WHERE id = 4; ALTER TABLE p DETACH PARTITION p1
        a: DELETE FROM late; COMMIT; SELECT k FROM p => 3"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn copy_conflicts_with_a_partition_that_is_newer_than_its_snapshot() {
    let mut sessions = Sessions::by_default().await;
    let script = format!("{SETUP}\na: BEGIN; SELECT count(*) FROM p => 2\nb: {ADD_5}");
    sessions.run(&script).await;
    let sink = sessions
        .client("a")
        .copy_in::<_, Bytes>("COPY p FROM STDIN")
        .await;
    let mut sink = pin!(sink.unwrap());
    sink.send("5\t0\n".into()).await.unwrap();
    assert_eq!(code(&sink.finish().await.unwrap_err()), "error 40001");
}

#[tokio::test]
async fn a_new_partition_relies_on_no_constraint_that_is_dropped_meanwhile() {
    let attach = "ALTER TABLE p ATTACH PARTITION x FOR VALUES IN (5)";
    for (setup, addition, misplaced) in [
        (
            "(k int PRIMARY KEY CONSTRAINT own CHECK (k = 5), v int)",
            attach,
            6,
        ),
        ("PARTITION OF p (CONSTRAINT own CHECK (k <> 5)) DEFAULT", ADD_5, 5),
    ] {
        let start = format!("{SETUP}; CREATE TABLE x {setup}");
        let loosen = format!("ALTER TABLE x DROP CONSTRAINT own; INSERT INTO x VALUES ({misplaced}, 0)");
        for [first, second] in [[addition, loosen.as_str()], [loosen.as_str(), addition]] {
            let script =
                format!("{start}\na: BEGIN; {NO_REPLAY}; {first}\nb: {second}\na: COMMIT => error 40001");
            by_default(&script).await;
        }
        let script = format!("{start}\na: BEGIN; {loosen}\nb: {addition} => waits\na: COMMIT");
        read_committed(&format!("{script}\nb resumes => error 23514")).await;
    }
}

#[tokio::test]
async fn a_writer_that_is_older_than_the_constraint_stores_no_row_outside_the_bound() {
    let script = format!(
        "{SETUP}; CREATE TABLE x (k int PRIMARY KEY, v int)
        a: BEGIN; {NO_REPLAY}; INSERT INTO x VALUES (6, 0)
        b: ALTER TABLE x ADD CHECK (k = 5)
        b: ALTER TABLE p ATTACH PARTITION x FOR VALUES IN (5)
        a: COMMIT => error 40001
        c: CREATE TABLE y (k int PRIMARY KEY, v int)
        a: BEGIN; {NO_REPLAY}; ALTER TABLE y ADD CHECK (k = 7); ALTER TABLE p ATTACH PARTITION y FOR VALUES IN (7)
        b: INSERT INTO y VALUES (8, 0)
        a: COMMIT => error 40001"
    );
    by_default(&script).await;
}

const DETACH_3: &str = "ALTER TABLE p DETACH PARTITION p3 CONCURRENTLY";
const FINALIZE_3: &str = "ALTER TABLE p DETACH PARTITION p3 FINALIZE";

#[tokio::test]
async fn a_concurrent_detachment_outlasts_the_snapshots_that_have_used_the_parent() {
    let mut sessions = Sessions::by_default().await;
    sessions.run(&format!("{SETUP}\nb: SET lock_timeout = 20")).await;
    for usage in [
        "SELECT v FROM p WHERE k = 1 => 0",
        "INSERT INTO p VALUES (2, 0)",
        "UPDATE p3 SET v = 1",
        "PREPARE q AS INSERT INTO p VALUES (4, 0)",
    ] {
        let script = format!(
            "a: BEGIN; {usage}
            b: {DETACH_3} => error 55P03
            b: {FINALIZE_3} => error 55P03
            a: ROLLBACK
            b: {FINALIZE_3}; ALTER TABLE p ATTACH PARTITION p3 FOR VALUES IN (3, 4)"
        );
        sessions.run(&script).await;
    }
    let script = format!("b: RESET lock_timeout\na: BEGIN; {NO_REPLAY}; SELECT count(*) FROM p => 2");
    sessions.run(&script).await;
    let [a, b, c] = ["a", "b", "c"].map(|name| sessions.client(name));
    let others = async {
        let waiting = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'relation'";
        eventually(c, waiting, "1").await;
        assert_eq!(answer(c, "BEGIN; SELECT count(*) FROM t").await, "4");
        // The next transaction of that session is not awaited.
        let rest = "EXECUTE q; COMMIT; BEGIN; SELECT v FROM p WHERE k = 1";
        assert_eq!(answer(a, rest).await, "0");
    };
    assert_eq!(tokio::join!(answer(b, DETACH_3), others).0, "");
    sessions.run("b: SELECT k FROM p3 ORDER BY k => 3 4").await;
}

#[tokio::test]
async fn a_concurrent_detachment_shows_whom_it_outlasts() {
    let shown = "SELECT w.mode, h.mode, h.pid = $c FROM pg_locks w JOIN pg_locks h USING (locktype, virtualxid) \
        WHERE locktype = 'virtualxid' AND w.pid = $b AND NOT w.granted AND h.granted";
    let script = format!(
        "{SETUP}
        a: BEGIN; SELECT count(*) FROM p => 2
        c: BEGIN; SELECT count(*) FROM p3 => 1
        b: {DETACH_3} => waits
        b waits for a c
        a: COMMIT
        b waits for c
        a: {shown} => ShareLock|ExclusiveLock|t
        a: SELECT pg_cancel_backend($b) => t
        b resumes => error 57014"
    );
    let mut sessions = Sessions::by_default().await;
    sessions.run(&script).await;
    let count = "SELECT count(*) FROM pg_locks WHERE locktype = 'virtualxid'";
    eventually(sessions.client("a"), count, "0").await;
    let script = format!("b: {FINALIZE_3} => waits\nc: COMMIT\nb resumes\nb: {count} => 0");
    sessions.run(&script).await;
}

#[tokio::test]
async fn a_concurrent_detachment_with_an_advisory_lock_outlasts_a_user_that_takes_free_locks() {
    let script = format!(
        "{SETUP}
        b: SELECT pg_advisory_lock(0)
        a: BEGIN; {NO_REPLAY}; SELECT count(*) FROM p => 2
        b: {DETACH_3} => waits
        a: SELECT count(pg_advisory_xact_lock(i)) FROM generate_series(1, 50) i => 50
        b waits for a
        a: INSERT INTO p VALUES (4, 0); COMMIT
        b resumes"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_concurrent_detachment_awaits_no_user_that_waits_for_its_session() {
    let script = format!(
        "{SETUP}
        b: SELECT pg_advisory_lock(1)
        a: BEGIN; SELECT v FROM p WHERE k = 1 => 0
        a: SELECT pg_advisory_xact_lock(1) => waits
        b: {DETACH_3}
        b: SELECT pg_advisory_unlock(1) => t
        a resumes"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn a_concurrent_detachment_refuses_a_stranger_before_it_waits() {
    let script = format!(
        "{SETUP}
        b: CREATE ROLE guest
        a: BEGIN; SELECT count(*) FROM p => 2
        b: SET lock_timeout = 20; SET ROLE guest
        b: {DETACH_3} => error 42501"
    );
    by_default(&script).await;
}

#[tokio::test]
async fn under_read_committed_a_concurrent_detachment_waits_for_the_writers_of_the_partition() {
    let script = format!(
        "{SETUP}
        a: BEGIN; INSERT INTO p VALUES (4, 0)
        b: {DETACH_3} => waits
        b waits for a
        c: SELECT bool_and(pg_blocking_pids($b) = ARRAY[$a]) FROM generate_series(1, 20) i, pg_sleep(0.05 + 0 * i) => t
        a: COMMIT
        b resumes
        a: INSERT INTO p VALUES (3, 0) => error 23514
        a: SELECT k FROM p3 ORDER BY k => 3 4"
    );
    read_committed(&script).await;
}
