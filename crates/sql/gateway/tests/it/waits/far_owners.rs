//! The locks that `b` does not await, because their owner is in another region. Its ROLLBACK
//! TO rules out a replay.

use std::sync::Arc;

use meridian_sql_gateway::ClientStore;

use super::script::Sessions;
use crate::builds;
use crate::builds::sorted::{NoFolds, sorting_engine};

async fn run(script: &str) -> Sessions {
    let mut sessions = Sessions::with_far_owner().await;
    sessions
        .run("b: CREATE TABLE item (id serial PRIMARY KEY, parent int REFERENCES t)")
        .await;
    sessions.run(script).await;
    sessions.verify().await;
    sessions
}

#[tokio::test]
async fn a_lost_race_is_a_violation_even_without_a_replay() {
    let script = "
        a: BEGIN; INSERT INTO item VALUES (1)
        b: BEGIN; INSERT INTO item DEFAULT VALUES RETURNING id => 1
        b: SAVEPOINT s; ROLLBACK TO s; COMMIT => waits
        a: COMMIT
        b resumes => error 23505
        a: BEGIN; DELETE FROM t WHERE id = 1
        b: BEGIN; INSERT INTO item (parent) VALUES (1)
        a: COMMIT
        b: SAVEPOINT s; ROLLBACK TO s; COMMIT => error 23503";
    run(script).await;
}

#[tokio::test]
async fn a_reference_is_checked_again_in_the_rebuilt_index() {
    let script = "
        b: CREATE TABLE part (id serial PRIMARY KEY, whole int REFERENCES t (u))
        a: BEGIN; REINDEX TABLE t; DELETE FROM t WHERE id = 1
        b: BEGIN; INSERT INTO part (whole) VALUES (1)
        a: COMMIT
        b: SAVEPOINT s; ROLLBACK TO s; COMMIT => error 23503
        b: BEGIN; INSERT INTO part (whole) VALUES (2)
        a: BEGIN; REINDEX TABLE t; COMMIT
        b: SAVEPOINT s; ROLLBACK TO s; COMMIT
        a: SELECT whole FROM part => 2";
    run(script).await;
}

#[tokio::test]
async fn a_holder_that_spoils_nothing_only_delays_the_commit() {
    let holders = [
        "LOCK item",
        "LOCK t",
        "UPDATE t SET u = 9 WHERE id = 1",
        "LOCK item, t; CREATE TABLE other ()",
        "ALTER TABLE item ADD more int",
        "ALTER TABLE item ADD other int; UPDATE item SET other = more",
        "LOCK item; ALTER TABLE item DROP more",
    ];
    let scripts = holders.map(|holder| {
        format!(
            "
            a: BEGIN; {holder}
            b: BEGIN; INSERT INTO item (parent) VALUES (1)
            b: SAVEPOINT s; ROLLBACK TO s; COMMIT => waits
            a: COMMIT
            b resumes"
        )
    });
    run(&(scripts.concat() + "\na: SELECT count(*) FROM item => 7")).await;
}

#[tokio::test]
async fn locks_that_can_change_the_answer_are_awaited() {
    let statements = [
        "INSERT INTO item VALUES (7)",
        "INSERT INTO item (parent) SELECT 1 WHERE NOT EXISTS (SELECT FROM item)",
        "INSERT INTO item (parent) VALUES (1) ON CONFLICT DO NOTHING",
        "SAVEPOINT s; INSERT INTO item (parent) VALUES (1)",
    ];
    let scripts = statements.map(|statement| {
        format!(
            "
            a: BEGIN; LOCK item
            b: BEGIN; {statement} => waits
            a: ROLLBACK
            b resumes
            b: ROLLBACK; SELECT count(*) FROM pg_locks WHERE pid = $b AND relation > 0 => 0"
        )
    });
    run(&scripts.concat()).await;
}

#[tokio::test]
async fn a_refused_lock_is_waited_for_without_the_later_ones() {
    let script = "
        a: BEGIN; LOCK item
        b: BEGIN; INSERT INTO item (parent) VALUES (1)
        b: UPDATE t SET n = 0 WHERE id = 2 => waits
        a: LOCK t; ROLLBACK
        b resumes
        b: COMMIT; SELECT count(*) FROM item => 1";
    run(script).await;
}

#[tokio::test]
async fn the_update_of_a_locked_row_meets_a_share_lock_at_its_commit() {
    let script = "
        b: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
        a: BEGIN; LOCK t IN SHARE MODE
        b: UPDATE t SET n = 0 WHERE id = 1
        b: COMMIT => waits
        a: SELECT n FROM t WHERE id = 1; ROLLBACK => 10
        b resumes";
    run(script).await;
}

#[tokio::test]
async fn an_insert_joins_the_index_that_it_has_not_waited_for() {
    let script = "
        a: BEGIN; CREATE UNIQUE INDEX ON item (parent)
        b: BEGIN; INSERT INTO item (parent) VALUES (1)
        b: SAVEPOINT s; ROLLBACK TO s; COMMIT => waits
        a: COMMIT
        b resumes
        a: INSERT INTO item VALUES (-1, 1) => error 23505";
    run(script).await;
}

#[tokio::test]
async fn a_replay_compares_only_the_queries_after_the_first_write() {
    let script = "
        a: BEGIN; CREATE UNIQUE INDEX ON item (parent); INSERT INTO item VALUES (-1, 4)
        b: BEGIN; SELECT count(*) FROM item => 0
        b: INSERT INTO item (parent) VALUES (1)
        a: COMMIT
        b: COMMIT
        a: INSERT INTO item VALUES (-2, 1) => error 23505
        a: BEGIN; CREATE INDEX ON item (parent, id); ALTER TABLE item ALTER parent SET DEFAULT 2
        b: BEGIN; INSERT INTO item DEFAULT VALUES
        b: SELECT count(*) FROM item WHERE parent IS NULL => 1
        a: UPDATE item SET parent = 3 WHERE id = -1; COMMIT
        b: COMMIT => error 40001";
    run(script).await;
}

#[tokio::test]
async fn later_statements_find_earlier_rows_in_a_new_index() {
    let script = "
        b: SET enable_seqscan = off
        a: BEGIN; CREATE UNIQUE INDEX ON item (parent)
        b: BEGIN; INSERT INTO item (parent) VALUES (1), (2)
        b: SAVEPOINT s
        a: COMMIT
        b: SELECT parent FROM item WHERE parent = 1 => 1
        b: ROLLBACK TO s
        b: UPDATE item SET parent = 3 WHERE parent = 1 RETURNING parent => 3
        b: DELETE FROM item WHERE parent = 2
        b: COMMIT
        a: SELECT parent FROM item => 3";
    run(script).await;
}

#[tokio::test]
async fn earlier_rows_must_fit_a_new_unique_index() {
    let script = "
        a: BEGIN; CREATE UNIQUE INDEX ON item (parent)
        b: BEGIN; INSERT INTO item (parent) VALUES (1)
        a: COMMIT
        b: INSERT INTO item (parent) VALUES (2)
        b: SAVEPOINT s; ROLLBACK TO s; COMMIT
        a: INSERT INTO item VALUES (-1, 1) => error 23505
        a: DROP INDEX item_parent_idx
        a: BEGIN; CREATE UNIQUE INDEX ON item ((parent % 2))
        b: BEGIN; INSERT INTO item (parent) VALUES (3)
        a: COMMIT
        b: DELETE FROM item WHERE parent = 3
        b: SAVEPOINT s; ROLLBACK TO s; COMMIT => error 40001";
    run(script).await;
}

#[tokio::test]
async fn the_token_waits_for_the_locks_that_were_not_awaited() {
    let script = "
        a: BEGIN; INSERT INTO item VALUES (1)
        b: BEGIN; INSERT INTO item DEFAULT VALUES
        b: SHOW meridian.commit_token => waits
        a: COMMIT
        b resumes => error 23505
        b: ROLLBACK";
    let mut sessions = run(script).await;
    for holder in [
        "LOCK item",
        "UPDATE t SET u = 9 WHERE id = 1",
        "CREATE INDEX ON item (parent)",
    ] {
        let script = format!(
            "
            a: BEGIN; {holder}
            b: BEGIN; INSERT INTO item (parent) VALUES (1)
            b: SAVEPOINT s; ROLLBACK TO s; SHOW meridian.commit_token => waits
            a: COMMIT"
        );
        sessions.run(&script).await;
        assert!(!sessions.resume("b").await.starts_with("error"), "{holder}");
        sessions.run("b: COMMIT").await;
    }
    sessions.run("a: SELECT count(*) FROM item => 4").await;
    sessions.verify().await;
}

#[tokio::test]
async fn the_token_finds_the_duplicate_that_a_holder_has_left_in_a_layer() {
    let mut sessions = run("").await;
    let store = NoFolds(Arc::new(ClientStore::new(sessions.cluster().store())));
    // In 2100, so that the other nodes collect no staged block.
    let engine = sorting_engine(store, 100 * 366 * 24 * 60);
    let mut holder = engine.session("me", &[]).unwrap();
    for text in [
        "SET meridian.read_committed = on",
        "BEGIN; INSERT INTO item SELECT generate_series(1, 101)",
        // Inserts alone would leave no layer.
        "DELETE FROM item WHERE id = 101",
    ] {
        builds::run(&mut holder, text).await.unwrap();
    }
    sessions.run("b: BEGIN; INSERT INTO item DEFAULT VALUES").await;
    builds::run(&mut holder, "COMMIT").await.unwrap();
    sessions.run("b: SHOW meridian.commit_token => error 23505").await;
}

#[tokio::test]
async fn lock_timeout_does_not_count_the_round_trip() {
    let script = "
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 2
        b: BEGIN; SET LOCAL lock_timeout = 1; LOCK child; UPDATE t SET n = 0 WHERE id = 1
        b: UPDATE t SET n = 0 WHERE id = 2 => error 55P03
        b: ROLLBACK
        a: ROLLBACK";
    run(script).await;
}

#[tokio::test]
async fn an_insert_into_partitions_awaits_no_more_than_one_into_a_table() {
    let script = "
        b: CREATE TABLE log (k int, id serial, PRIMARY KEY (id, k)) PARTITION BY LIST (k)
        b: CREATE TABLE rest (id int NOT NULL, k int NOT NULL); ALTER TABLE log ATTACH PARTITION rest DEFAULT
        a: BEGIN; INSERT INTO log VALUES (0, 1)
        b: BEGIN; INSERT INTO log VALUES (0) RETURNING id => 1
        b: SAVEPOINT s; ROLLBACK TO s; COMMIT => waits
        a: COMMIT
        b resumes => error 23505
        a: BEGIN; CREATE TABLE five PARTITION OF log FOR VALUES IN (5)
        b: BEGIN; INSERT INTO log VALUES (5)
        b: COMMIT => waits
        a: COMMIT
        b resumes
        a: SELECT tableoid::regclass FROM log WHERE k + 0 = 5 => five
        b: CREATE UNIQUE INDEX ON five (k)
        a: BEGIN; DELETE FROM five
        b: BEGIN; INSERT INTO log VALUES (5) => waits
        a: COMMIT
        b resumes
        b: COMMIT";
    run(script).await;
}
