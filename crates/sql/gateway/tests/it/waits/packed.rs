//! Transactions with more row locks than a commit can check one by one (R23d).

use super::script::{Sessions, read_committed};

const MANY: &str = "
    a: CREATE TABLE many (id int PRIMARY KEY, n int)
    a: INSERT INTO many SELECT generate_series(1, 9100), 0";

#[tokio::test]
async fn many_shared_locks_commit_after_a_writer_of_the_rows_between_them() {
    let script = "
        a: BEGIN; SELECT count(*) FROM (SELECT FROM many WHERE id % 100 > 0 FOR SHARE) s => 9009
        b: UPDATE many SET n = 1 WHERE id % 100 = 0
        a: SELECT sum(n) FROM many => 91
        b: BEGIN; UPDATE many SET n = 1 WHERE id = 9099 => waits
        a: COMMIT
        b resumes
        b: COMMIT; SELECT sum(n) FROM many => 92";
    read_committed(&format!("{MANY}{script}")).await;
}

/// The sum keeps a replay from hiding a conflict.
#[tokio::test]
async fn a_lock_for_update_excludes_no_key_share_of_other_rows_or_earlier_times() {
    let script = "
        a: CREATE TABLE many (id int PRIMARY KEY, n int)
        a: INSERT INTO many SELECT generate_series(1, 10100), 0
        a: BEGIN; SELECT count(*) FROM (SELECT FROM many WHERE id > 2 FOR NO KEY UPDATE) s => 10098
        a: UPDATE many SET n = 1 WHERE id = 5000
        a: SELECT sum(n) FROM many => 1
        b: BEGIN; SELECT id FROM many WHERE id IN (1, 5000) ORDER BY id FOR KEY SHARE => 1 5000
        b: UPDATE many SET n = 1 WHERE id = 2
        a: SELECT id FROM many WHERE id = 1 FOR UPDATE => waits
        b: COMMIT
        a resumes => 1
        a: COMMIT
        b: SELECT sum(n) FROM many => 2";
    read_committed(script).await;
}

/// Only the second commit needs a layer. The sum keeps a replay from hiding a conflict.
#[tokio::test]
async fn a_writer_of_many_rows_commits_after_the_sharers_that_it_has_passed_or_awaited() {
    for count in [200, 10_100] {
        let mut script = format!(
            "a: CREATE TABLE many (id int PRIMARY KEY, n int)
            a: INSERT INTO many SELECT generate_series(1, {count}), 0
            a: BEGIN; UPDATE many SET n = 1 WHERE id > 4
            a: SELECT sum(n) FROM many WHERE id < 6 => 1"
        );
        for (id, mode, statement) in [
            (1, "KEY SHARE", "SELECT id FROM many WHERE id = 1 FOR UPDATE"),
            (2, "KEY SHARE", "DELETE FROM many WHERE id = 2 RETURNING id"),
            (3, "SHARE", "UPDATE many SET n = 1 WHERE id = 3 RETURNING id"),
        ] {
            script = format!(
                "{script}
                b: BEGIN; SELECT FROM many WHERE id = 150 FOR KEY SHARE
                b: SELECT id FROM many WHERE id = {id} FOR {mode} => {id}
                b: UPDATE many SET n = n + 1 WHERE id = 4
                a: {statement} => waits
                b: COMMIT
                a resumes => {id}"
            );
        }
        script.push_str("\na: COMMIT\nb: SELECT sum(n) FROM many WHERE id < 6 => 5");
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn many_row_locks_escalate_below_version_14() {
    let mut sessions = Sessions::relayed().await;
    sessions.cluster().relay.set_version(13);
    let script = "
        a: BEGIN; SELECT count(*) FROM (SELECT FROM many WHERE id > 1 FOR UPDATE) s => 9099
        b: BEGIN; SELECT id FROM many WHERE id = 1 FOR UPDATE => waits
        a: ROLLBACK
        b resumes => 1";
    sessions.run(&format!("{MANY}{script}")).await;
}

#[tokio::test]
async fn an_upsert_locks_more_than_30_000_keys() {
    let script = "
        a: CREATE TABLE wide (id int PRIMARY KEY, x int UNIQUE, y int UNIQUE, z int UNIQUE)
        a: INSERT INTO wide VALUES (0)
        a: BEGIN; INSERT INTO wide SELECT g, g, g, g FROM generate_series(1, 7600) g ON CONFLICT DO NOTHING
        b: BEGIN; INSERT INTO wide VALUES (-1)
        b: INSERT INTO wide (id, z) VALUES (-2, 7600) RETURNING z => waits
        a: ROLLBACK
        b resumes => 7600";
    read_committed(script).await;
}

#[tokio::test]
async fn the_write_back_of_locked_rows_waits_within_lock_timeout() {
    let script = "
        a: CREATE TABLE many (id int PRIMARY KEY)
        a: INSERT INTO many SELECT generate_series(1, 9900)
        a: BEGIN; SELECT count(*) FROM (SELECT FROM many FOR UPDATE SKIP LOCKED) s => 9900
        b: BEGIN; LOCK many IN SHARE MODE
        a: SET LOCAL lock_timeout = 50
        a: COMMIT => error 55P03";
    read_committed(script).await;
}

#[tokio::test]
async fn the_holder_of_a_lost_packed_lock_does_not_commit_after_a_writer_of_its_row() {
    let mut sessions = Sessions::by_default().await;
    let script = "
        a: SET meridian.read_committed = on
        a: BEGIN; SELECT count(*) FROM (SELECT FROM many ORDER BY id FOR UPDATE) s => 9100";
    sessions.run(&format!("{MANY}{script}")).await;
    let update = "b: UPDATE many SET n = 1 WHERE id = 9099";
    sessions.cluster().losing_locks(sessions.run(update)).await;
    let script = "
        a: COMMIT => error 40001
        b: SELECT sum(n) FROM many => 1";
    sessions.run(script).await;
}
