//! A snapshot for each statement, and what a statement does after it has waited.

use futures::future::join_all;
use meridian_client::RangeChange;
use meridian_sql::catalog::keys;
use tokio::time::{Duration, sleep, timeout};

use super::script::{Sessions, read_committed};
use crate::nodes::answer;
use crate::server::Server;

#[tokio::test]
async fn each_statement_sees_earlier_commits_and_the_own_writes() {
    let script = "
        a: BEGIN; SHOW transaction_isolation => read committed
        a: UPDATE t SET n = 11 WHERE id = 1; SELECT sum(n) FROM t; SELECT n FROM t WHERE id = 2 => 101 20
        b: UPDATE t SET n = 22 WHERE id = 2; INSERT INTO t VALUES (5, 50, 5); DELETE FROM t WHERE id = 3
        c: BEGIN; UPDATE t SET n = 0 WHERE id = 4
        a: SELECT n FROM t ORDER BY id => 11 22 40 50
        a: SELECT n FROM t WHERE id = 2; SELECT n FROM t WHERE u = 5; SELECT n FROM t WHERE u = 3 => 22 50
        a: UPDATE t SET n = n + 1 WHERE id = 2; COMMIT
        b: SELECT n FROM t ORDER BY id => 11 23 40 50";
    read_committed(script).await;
}

#[tokio::test]
async fn a_cursor_keeps_its_snapshot() {
    let script = "
        a: INSERT INTO t SELECT generate_series(5, 3000), 0
        a: BEGIN; DECLARE k CURSOR FOR SELECT n, (SELECT n FROM t o WHERE o.id = t.id) FROM t \
            ORDER BY id; FETCH k => 10|10
        b: UPDATE t SET n = 7 WHERE id = 3000
        a: SELECT n FROM t WHERE id = 3000 => 7
        a: MOVE 2998 k; FETCH k => 0|0";
    read_committed(script).await;
}

#[tokio::test]
async fn repeatable_read_keeps_one_snapshot() {
    let script = "
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT n FROM t WHERE id = 1 => 10
        b: UPDATE t SET n = 11 WHERE id = 1
        a: SELECT n FROM t WHERE id = 1 => 10
        a: UPDATE t SET n = 12 WHERE id = 1; COMMIT => error 40001
        a: ROLLBACK; SELECT n FROM t WHERE id = 1 => 11";
    read_committed(script).await;
}

#[tokio::test]
async fn a_statement_that_has_waited_works_on_the_new_row() {
    let mut sessions = Sessions::read_committed().await;
    let update = "UPDATE t SET n = 11 WHERE id = 1";
    let (delete, insert) = ("DELETE FROM t WHERE id = 1", "INSERT INTO t VALUES (5, 50, 5)");
    let upsert = "INSERT INTO t VALUES (5, 1) ON CONFLICT (id) DO UPDATE SET n = t.n + 1 RETURNING n";
    // The answers after a commit of the first statement, and after its rollback.
    let cases = [
        (
            update,
            "UPDATE t SET n = n * 2 WHERE id = 1 RETURNING n",
            "22",
            "20",
        ),
        (update, "UPDATE t SET n = 0 WHERE n = 10 RETURNING id", "", "1"),
        (update, "DELETE FROM t WHERE id = 1 RETURNING n", "11", "10"),
        (
            update,
            "SELECT id FROM t WHERE n IN (10, 20) ORDER BY id LIMIT 1 FOR UPDATE",
            "2",
            "1",
        ),
        (delete, "UPDATE t SET n = 0 WHERE id = 1 RETURNING id", "", "1"),
        (delete, "SELECT n FROM t WHERE u = 1 FOR KEY SHARE", "", "10"),
        (
            delete,
            "INSERT INTO child VALUES (1, 1) RETURNING id",
            "error 23503",
            "1",
        ),
        (
            "INSERT INTO child VALUES (1, 1)",
            "DELETE FROM t WHERE id = 1 RETURNING id",
            "error 23503",
            "1",
        ),
        (
            insert,
            "INSERT INTO t VALUES (5) RETURNING id",
            "error 23505",
            "5",
        ),
        (
            insert,
            "INSERT INTO t VALUES (6, 0, 5) RETURNING id",
            "error 23505",
            "6",
        ),
        (
            insert,
            "UPDATE t SET u = 5 WHERE id = 1 RETURNING id",
            "error 23505",
            "1",
        ),
        (
            insert,
            "INSERT INTO t VALUES (5) ON CONFLICT DO NOTHING RETURNING id",
            "",
            "5",
        ),
        (insert, upsert, "51", "1"),
    ];
    let reset = "DELETE FROM child; DELETE FROM t; INSERT INTO t VALUES (1, 10, 1), (2, 20, 2)";
    for (first, second, committed, rolled_back) in cases {
        for (end, expected) in [("COMMIT", committed), ("ROLLBACK", rolled_back)] {
            for begin in ["BEGIN;", ""] {
                let script = format!(
                    "
                    c: {reset}
                    a: BEGIN; {first}
                    b: {begin} {second} => waits
                    a: {end}
                    b resumes => {expected}
                    b: COMMIT"
                );
                sessions.run(&script).await;
            }
        }
    }
}

#[tokio::test]
async fn a_statement_that_has_waited_changes_each_row_once() {
    let script = "
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 3
        b: BEGIN; UPDATE t SET n = n + 1 WHERE id = 1
        b: WITH w AS (UPDATE t SET n = n + 1 RETURNING id) INSERT INTO child SELECT id FROM w => waits
        a: COMMIT
        b resumes
        b: COMMIT; SELECT n FROM t ORDER BY id; SELECT count(*) FROM child => 12 21 1 41 4";
    read_committed(script).await;
}

#[tokio::test]
async fn a_duplicate_key_can_be_caught_and_its_row_read() {
    let script = "
        a: BEGIN; INSERT INTO t VALUES (5, 50, 5)
        b: BEGIN; UPDATE t SET n = 0 WHERE id = 1; SAVEPOINT s
        b: INSERT INTO t VALUES (6, 60, 5) => waits
        a: COMMIT
        b resumes => error 23505
        b: ROLLBACK TO s; SELECT id FROM t WHERE u = 5 => 5
        b: COMMIT; SELECT sum(n) FROM t => 140";
    read_committed(script).await;
}

#[tokio::test]
async fn foreign_keys_do_not_wait_for_updates_of_other_columns() {
    let script = "
        a: BEGIN; INSERT INTO child VALUES (1, 1)
        b: BEGIN; UPDATE t SET n = 11 WHERE id = 1
        c: BEGIN; INSERT INTO child VALUES (2, 1) RETURNING id => 2
        b: COMMIT
        a: COMMIT
        c: COMMIT; SELECT count(*) FROM child => 2";
    read_committed(script).await;
}

#[tokio::test]
async fn a_cascade_reaches_the_child_that_it_has_waited_for() {
    let script = "
        a: CREATE TABLE part (whole int REFERENCES t ON DELETE CASCADE)
        a: BEGIN; INSERT INTO part VALUES (1)
        b: BEGIN; DELETE FROM t WHERE id = 1 => waits
        a: COMMIT
        b resumes
        b: COMMIT; SELECT count(*) FROM part => 0";
    read_committed(script).await;
}

#[tokio::test]
async fn a_deferred_foreign_key_waits_at_the_commit() {
    let script = "
        a: CREATE TABLE part (whole int REFERENCES t INITIALLY DEFERRED)
        a: BEGIN; INSERT INTO part VALUES (1)
        b: BEGIN; DELETE FROM t WHERE id = 1
        a: COMMIT => waits
        b: COMMIT
        a resumes => error 23503";
    read_committed(script).await;
}

#[tokio::test]
async fn autocommit_statements_never_conflict() {
    for sessions in [Sessions::read_committed().await, Sessions::by_default().await] {
        let concurrently = async |text: &str| {
            let mut answers = join_all(["a", "b", "c"].map(|name| answer(sessions.client(name), text))).await;
            answers.sort();
            answers
        };
        for id in 5..15 {
            let insert = format!("INSERT INTO t VALUES ({id}, 0) RETURNING n");
            assert_eq!(concurrently(&insert).await, ["0", "error 23505", "error 23505"]);
            let update = format!("UPDATE t SET n = n + 1 WHERE id = {id} RETURNING n");
            assert_eq!(concurrently(&update).await, ["1", "2", "3"]);
            let delete = format!("DELETE FROM t WHERE id = {id} RETURNING n");
            assert_eq!(concurrently(&delete).await, ["", "", "3"]);
            let upsert = format!(
                "INSERT INTO t VALUES ({id}, 1) ON CONFLICT (id) DO UPDATE SET n = t.n + 1 RETURNING n"
            );
            assert_eq!(concurrently(&upsert).await, ["1", "2", "3"]);
            let ignore = format!("INSERT INTO t VALUES (-{id}, 0) ON CONFLICT DO NOTHING RETURNING n");
            assert_eq!(concurrently(&ignore).await, ["", "", "0"]);
        }
    }
}

#[tokio::test]
async fn an_upsert_that_has_waited_for_a_shared_lock_commits() {
    let script = "
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR SHARE; UPDATE t SET n = 21 WHERE id = 2
        b: BEGIN; SELECT n FROM t WHERE id = 2 => 20
        b: INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 11 => waits
        a: COMMIT
        b resumes
        b: COMMIT; SELECT n FROM t WHERE id = 1 => 11";
    read_committed(script).await;
}

#[tokio::test]
async fn a_shared_lock_becomes_exclusive_after_another_holder_has_committed() {
    let script = "
        a: BEGIN; SELECT n FROM t WHERE id = 2; SELECT n FROM t WHERE id = 1 FOR SHARE => 20 10
        b: BEGIN; SELECT n FROM t WHERE id = 1 FOR SHARE; UPDATE t SET n = 21 WHERE id = 2; COMMIT => 10
        a: SELECT n FROM t WHERE id = 1 FOR UPDATE; COMMIT => 10";
    read_committed(script).await;
}

#[tokio::test]
async fn do_nothing_keeps_no_lock_on_the_row_that_it_has_waited_for() {
    let script = "
        a: BEGIN; INSERT INTO t VALUES (5, 50)
        b: BEGIN; INSERT INTO t VALUES (5) ON CONFLICT DO NOTHING => waits
        a: COMMIT
        b resumes
        c: SELECT n FROM t WHERE id = 5 FOR UPDATE NOWAIT => 50";
    read_committed(script).await;
}

#[tokio::test]
async fn explain_analyze_runs_again_after_a_wait() {
    let mut sessions = Sessions::read_committed().await;
    for begin in ["BEGIN;", ""] {
        let script = format!(
            "
            a: BEGIN; UPDATE t SET n = 7 WHERE id = 1
            b: {begin} EXPLAIN ANALYZE UPDATE t SET n = n * 2 WHERE id = 1 => waits
            a: COMMIT"
        );
        sessions.run(&script).await;
        let plan = sessions.resume("b").await;
        assert!(plan.starts_with("Update on t"), "{plan}");
        sessions
            .run("b: COMMIT; SELECT n FROM t WHERE id = 1 => 14")
            .await;
    }
}

#[tokio::test]
async fn a_violation_waits_for_the_removal_of_its_cause() {
    let mut sessions = Sessions::read_committed().await;
    for (removal, statement, code) in [
        ("DELETE FROM t WHERE id = 1", "INSERT INTO t VALUES (1)", "23505"),
        (
            "UPDATE t SET id = 9 WHERE id = 1",
            "INSERT INTO t VALUES (1)",
            "23505",
        ),
        (
            "UPDATE t SET u = 9 WHERE id = 1",
            "UPDATE t SET u = 1 WHERE id = 2",
            "23505",
        ),
        ("DELETE FROM child", "DELETE FROM t WHERE id = 2", "23503"),
    ] {
        for begin in ["", "BEGIN;"] {
            let script = format!(
                "
                a: DELETE FROM child; DELETE FROM t
                a: INSERT INTO t VALUES (1, 10, 1), (2, 20, 2); INSERT INTO child VALUES (7, 2)
                a: BEGIN; {removal}
                b: {begin} {statement} => waits
                a: ROLLBACK
                b resumes => error {code}
                b: ROLLBACK
                a: BEGIN; {removal}
                b: {begin} {statement} => waits
                a: COMMIT
                b resumes
                b: COMMIT"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_duplicate_waits_for_a_locked_row_only_once_it_is_deleted() {
    // The savepoint makes the deletion await its lock.
    let script = "
        a: BEGIN; SELECT id FROM t WHERE id = 1 FOR UPDATE => 1
        b: INSERT INTO t VALUES (1) => error 23505
        b: BEGIN; INSERT INTO t VALUES (1) => error 23505
        b: ROLLBACK
        b: UPDATE t SET id = 1 WHERE id = 2 => error 23505
        b: INSERT INTO t VALUES (9, 90, 1) => error 23505
        a: SAVEPOINT s; DELETE FROM t WHERE id = 1
        c: SELECT count(*) FROM pg_locks WHERE pid = $a AND locktype = 'tuple' => 0
        b: INSERT INTO t VALUES (1) => waits
        a: COMMIT
        b resumes";
    Sessions::read_committed().await.run(script).await;
}

#[tokio::test]
async fn a_duplicate_does_not_queue_behind_a_waiting_deletion() {
    let script = "
        a: BEGIN; SELECT id FROM t WHERE id = 1 FOR UPDATE => 1
        b: BEGIN; DELETE FROM t WHERE id = 1 => waits
        c: INSERT INTO t VALUES (1) => error 23505
        a: COMMIT
        b resumes
        b: COMMIT";
    Sessions::read_committed().await.run(script).await;
}

#[tokio::test]
async fn one_of_two_waiters_gets_a_deleted_key() {
    let mut sessions = Sessions::read_committed().await;
    let script = "
        a: BEGIN; DELETE FROM t WHERE id = 1
        b: BEGIN; INSERT INTO t VALUES (1); COMMIT => waits
        c: BEGIN; INSERT INTO t VALUES (1); COMMIT => waits
        a: COMMIT";
    sessions.run(script).await;
    let mut answers = [sessions.resume("b").await, sessions.resume("c").await];
    answers.sort();
    assert_eq!(answers, ["", "error 23505"]);
}

#[tokio::test]
async fn many_rows_are_locked_without_their_table() {
    let script = "
        a: CREATE TABLE many (id int PRIMARY KEY); INSERT INTO many VALUES (-1), (-2)
        a: BEGIN; INSERT INTO many SELECT generate_series(1, 10001)
        b: BEGIN; INSERT INTO many VALUES (0); COMMIT
        a: COMMIT; BEGIN; DELETE FROM many WHERE id = -1
        b: BEGIN; DELETE FROM many WHERE id = -2
        a: SAVEPOINT s; DELETE FROM many WHERE id > 0; ROLLBACK TO s
        a: SELECT count(*) FROM (SELECT FROM many FOR UPDATE SKIP LOCKED) free => 10002
        a: ROLLBACK; BEGIN
        b: ROLLBACK
        a: DELETE FROM many WHERE id > 0
        c: BEGIN; DELETE FROM many WHERE id = -1; INSERT INTO many VALUES (-3); COMMIT
        b: BEGIN; DELETE FROM many WHERE id IN (0, 10001) RETURNING id => waits
        a: COMMIT
        b resumes => 0";
    read_committed(script).await;
}

#[tokio::test]
async fn a_routine_that_has_waited_fetches_and_prepares_once() {
    let script = "
        a: CREATE PROCEDURE add_next(k refcursor) LANGUAGE plpgsql AS $$ DECLARE x int; BEGIN \
            FETCH k INTO x; DEALLOCATE old; PREPARE new AS SELECT 2; \
            UPDATE t SET n = n + x WHERE id = 1; END $$
        a: BEGIN; PREPARE old AS SELECT 1; DECLARE k NO SCROLL CURSOR FOR SELECT generate_series(1, 9); FETCH k => 1
        b: BEGIN; UPDATE t SET n = 100 WHERE id = 1
        a: CALL add_next('k') => waits
        b: COMMIT
        a resumes
        a: FETCH k; EXECUTE new; COMMIT; SELECT n FROM t WHERE id = 1 => 3 2 102
        a: DEALLOCATE new; PREPARE old AS SELECT 1; DECLARE h CURSOR WITH HOLD FOR VALUES (5), (6)
        b: BEGIN; UPDATE t SET n = 200 WHERE id = 1
        a: CALL add_next('h') => waits
        b: COMMIT
        a resumes
        a: FETCH h; EXECUTE new; SELECT n FROM t WHERE id = 1 => 6 2 205
        a: DEALLOCATE new; PREPARE old AS SELECT 1; DECLARE g CURSOR WITH HOLD FOR VALUES (7), (8)
        b: BEGIN; UPDATE t SET n = 300 WHERE id = 1
        a: BEGIN; CALL add_next('g') => waits
        b: COMMIT
        a resumes
        a: FETCH g; COMMIT; SELECT n FROM t WHERE id = 1 => 8 307
        a: CLOSE ALL; PREPARE bump AS UPDATE t SET n = n + 1 WHERE id = 1
        b: BEGIN; UPDATE t SET n = 400 WHERE id = 1
        a: BEGIN; DO $$ BEGIN EXECUTE 'EXECUTE bump'; END $$ => waits
        b: COMMIT
        a resumes
        a: COMMIT; SELECT n FROM t WHERE id = 1 => 401";
    read_committed(script).await;
}

/// The lock on its table does not hold this change up.
#[tokio::test]
async fn a_repeated_write_follows_a_schema_change_of_another_node() {
    let mut sessions = Sessions::read_committed().await;
    let setup = "a: CREATE TYPE mood AS ENUM ('old')
        a: BEGIN";
    sessions.run(setup).await;
    let text = "INSERT INTO t VALUES ($1) RETURNING enum_last(NULL::mood)::text";
    let insert = sessions.client("a").prepare(text).await.unwrap();
    for id in 11..19_i32 {
        sessions.client("a").query(&insert, &[&id]).await.unwrap();
    }
    sessions.run("b: ALTER TYPE mood ADD VALUE 'new'").await;
    let row = sessions.client("a").query_one(&insert, &[&19_i32]).await.unwrap();
    assert_eq!(row.get::<_, &str>(0), "new");
}

#[tokio::test]
async fn a_cursor_that_is_too_large_to_prefetch_fails_no_writer() {
    let mut sessions = Sessions::by_default().await;
    sessions
        .run("a: ALTER ROLE ALL SET meridian.user_memory_limit = '32MB'")
        .await;
    sessions.reconnect().await;
    let script = "
        a: SET meridian.read_committed = on; SET work_mem = '64kB'
        a: CREATE VIEW wide AS SELECT g, repeat(md5(g::text), 32 * (g < 40000)::int) FROM generate_series(1, 40000) g
        a: BEGIN; DECLARE c NO SCROLL CURSOR FOR TABLE wide
        a: UPDATE t SET n = 0 WHERE id = 2
        b: UPDATE t SET n = 11 WHERE id = 1
        a: UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n => 12
        a: MOVE 39999 c; FETCH ALL c => 40000|
        a: COMMIT
        b: INSERT INTO child VALUES (1)
        a: BEGIN; DECLARE c NO SCROLL CURSOR FOR TABLE wide
        b: DELETE FROM child
        a: INSERT INTO child VALUES (1)
        a: MOVE 39999 c; FETCH ALL c => 40000|
        a: ROLLBACK; BEGIN; DECLARE c NO SCROLL CURSOR FOR TABLE wide
        b: ALTER TABLE t ADD more int
        a: UPDATE t SET more = 1; ROLLBACK
        a: CREATE VIEW long AS SELECT repeat(md5(g::text), 320) FROM generate_series(1, 4000) g
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; INSERT INTO child SELECT generate_series(1, 600)
        a: DECLARE c NO SCROLL CURSOR FOR TABLE long
        b: CREATE TABLE taken ()
        a: CREATE TABLE IF NOT EXISTS taken (); COMMIT
        a: BEGIN; DECLARE c NO SCROLL CURSOR FOR TABLE long
        b: DROP TABLE taken
        a: CREATE TABLE taken (); COMMIT";
    sessions.run(script).await;
}

/// ROLLBACK TO rules out a replay, which would hide a refusal.
#[tokio::test]
async fn a_writer_commits_after_a_split_and_a_merge_of_its_range() {
    let server = Server::open().await;
    let client = server
        .connect_with("options='-c meridian.read_committed=on'")
        .await;
    let setup = "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 0), (2, 0);
        SELECT 't'::regclass::oid";
    let storage = answer(&client, setup).await.parse().unwrap();
    let second_row = [&keys::entries(storage, 1).0[..], b"\x13"].concat();
    let split = RangeChange::Split(second_row.clone().into());
    let update = "UPDATE t SET n = n + 1";
    let begin = format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {update}");
    assert_eq!(answer(&client, &begin).await, "");
    let store = server.store();
    // A change is refused until the one before it is complete.
    for change in [split.clone(), RangeChange::Merge(second_row.into()), split] {
        let changed = async {
            while store.change_ranges(change.clone()).await.is_err() {
                sleep(Duration::from_millis(20)).await;
            }
        };
        timeout(Duration::from_secs(60), changed).await.unwrap();
        assert_eq!(answer(&client, update).await, "");
    }
    assert_eq!(answer(&client, "COMMIT; SELECT n FROM t").await, "4 4");
}
