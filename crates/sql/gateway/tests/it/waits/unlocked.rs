//! Rows that can be neither restarted nor replayed get a violation or commit, but no conflict.

use std::cell::Cell;

use bytes::Bytes;
use futures::SinkExt;

use super::removers::copy_until_commit;
use super::script::Sessions;

/// So many rows with ids from 10 on, each followed by `rest`.
fn rows(count: usize, rest: &str) -> String {
    let lines: Vec<String> = (10..10 + count).map(|id| format!("{id}\t{rest}\n")).collect();
    lines.concat()
}

#[tokio::test]
async fn an_autocommit_copy_checks_its_keys_and_references_again() {
    let mut sessions = Sessions::read_committed().await;
    for (change, table, rest, result) in [
        ("INSERT INTO child VALUES (10)", "child", "1", "23505"),
        ("INSERT INTO t VALUES (5, 0, 5)", "t (id, u)", "5", "23505"),
        ("INSERT INTO t VALUES (10, 0, 6)", "t (id, u)", "6", "23505"),
        ("DELETE FROM t WHERE id = 1", "child", "1", "23503"),
        ("UPDATE t SET u = 9 WHERE id = 2", "child", "2", "1"),
        (
            "LOCK child; ALTER TABLE child ALTER parent SET DEFAULT 3",
            "child",
            "2",
            "1",
        ),
    ] {
        sessions
            .run(&format!("a: DELETE FROM child\na: BEGIN; {change}"))
            .await;
        assert_eq!(
            copy_until_commit(&sessions, table, rows(1, rest)).await,
            result,
            "{change}"
        );
    }
    sessions.verify().await;
}

#[tokio::test]
async fn the_commit_of_a_long_copy_reports_what_it_has_waited_for() {
    let mut sessions = Sessions::with_far_owner().await;
    for (change, first, parent, result) in [
        ("INSERT INTO child VALUES (10)", "", "1", "error 23505"),
        ("INSERT INTO child VALUES (10); DELETE FROM child", "", "1", ""),
        ("DELETE FROM t WHERE id = 1", "", "1", "error 23503"),
        ("UPDATE t SET u = 8 WHERE id = 2", "", "2", ""),
        ("UPDATE t SET u = 9 WHERE id = 2", "TRUNCATE child", "2", ""),
    ] {
        sessions
            .run(&format!(
                "a: DELETE FROM child\na: BEGIN; {change}\nb: BEGIN; {first}"
            ))
            .await;
        assert_eq!(
            copy_until_commit(&sessions, "child", rows(1_200, parent)).await,
            "1200",
            "{change}"
        );
        sessions.run(&format!("b: COMMIT => {result}")).await;
    }
    sessions.verify().await;
}

/// After a procedure's COMMIT, the arguments of a CALL lock their writes and restart.
#[tokio::test]
async fn a_write_in_an_argument_has_no_conflict() {
    let mut sessions = Sessions::with_far_owner().await;
    let procedure = "b: CREATE PROCEDURE pass(n int) LANGUAGE plpgsql AS 'BEGIN END'";
    sessions.run(procedure).await;
    for (change, statement, result) in [
        (
            "INSERT INTO t VALUES (5)",
            "INSERT INTO t VALUES (5)",
            "error 23505",
        ),
        (
            "INSERT INTO t VALUES (6)",
            "INSERT INTO t VALUES (6) ON CONFLICT DO NOTHING",
            "",
        ),
        (
            "UPDATE t SET u = 9 WHERE id = 1",
            "UPDATE t SET n = n + u - 8, u = 9 WHERE id = 1",
            "",
        ),
        (
            "DELETE FROM t WHERE id = 2",
            "UPDATE t SET n = 0 WHERE id = 2",
            "",
        ),
    ] {
        let script = format!(
            "
            b: CREATE OR REPLACE FUNCTION unlocked() RETURNS int LANGUAGE sql AS '{statement}; SELECT 1'
            a: BEGIN; {change}
            b: DO $$ BEGIN COMMIT; CALL pass(unlocked()); END $$ => waits
            a: COMMIT
            b resumes => {result}"
        );
        sessions.run(&script).await;
    }
    let rows = "b: SELECT id, coalesce(n, -1), coalesce(u, -1) FROM t ORDER BY id \
        => 1|11|9 3|30|3 4|40|4 5|-1|-1 6|-1|-1";
    sessions.run(rows).await;
}

#[tokio::test]
async fn an_updated_orphan_is_no_new_violation() {
    let script = "
        a: CREATE TABLE part (id int PRIMARY KEY, whole int, n int); INSERT INTO part VALUES (1, 99, 0)
        a: ALTER TABLE part ADD FOREIGN KEY (whole) REFERENCES t NOT VALID
        a: BEGIN; UPDATE t SET u = 9 WHERE id = 2
        b: DO 'BEGIN COMMIT; UPDATE part SET n = 1; INSERT INTO part VALUES (2, 2, 1); END' => waits
        a: COMMIT
        b resumes
        a: SELECT sum(n) FROM part => 2";
    Sessions::read_committed().await.run(script).await;
}

#[tokio::test]
async fn copy_locks_no_parent_that_it_does_not_check() {
    let mut sessions = Sessions::read_committed().await;
    let script = "
        a: CREATE TABLE part (id int PRIMARY KEY, whole int REFERENCES t DEFERRABLE INITIALLY DEFERRED)
        a: CREATE TABLE piece (id int PRIMARY KEY, whole int CONSTRAINT late REFERENCES t DEFERRABLE)
        c: BEGIN; LOCK t IN EXCLUSIVE MODE";
    sessions.run(script).await;
    for (table, role) in [("part", "origin"), ("piece", "origin"), ("child", "replica")] {
        let script = format!(
            "
            a: BEGIN; LOCK {table}
            b: BEGIN; SET LOCAL lock_timeout = '1min'; SET LOCAL session_replication_role = {role}
            b: SET CONSTRAINTS late DEFERRED"
        );
        sessions.run(&script).await;
        assert_eq!(copy_until_commit(&sessions, table, rows(1, "1")).await, "1");
        sessions.run("b: ROLLBACK").await;
    }
}

#[tokio::test]
async fn an_autocommit_copy_waits_for_its_parent_and_the_rows_of_its_trigger() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run("a: BEGIN; LOCK t; INSERT INTO t VALUES (5)").await;
    assert_eq!(copy_until_commit(&sessions, "child", rows(1, "1")).await, "1");
    let script = "
        a: DELETE FROM child
        a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE t SET n = n + 1 WHERE n < 20; RETURN NEW; END'
        a: CREATE TRIGGER counts AFTER INSERT ON child FOR EACH ROW EXECUTE FUNCTION f()
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 1";
    sessions.run(script).await;
    assert_eq!(copy_until_commit(&sessions, "child", rows(2, "2")).await, "2");
    sessions.run("a: SELECT n FROM t WHERE id = 1 => 2").await;
}

/// Row 1 of `t` counts the new rows of `child`, and row 3 the statements that add them.
const COUNTERS: &str = "
    a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE t SET n = n + 1 WHERE id = 1; RETURN NEW; END'
    a: CREATE FUNCTION g() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN UPDATE t SET n = n + 1 WHERE id = 3; RETURN NULL; END'
    a: CREATE TRIGGER f AFTER INSERT ON child FOR EACH ROW EXECUTE FUNCTION f()
    a: CREATE TRIGGER g BEFORE INSERT ON child EXECUTE FUNCTION g()";

#[tokio::test]
async fn a_long_copy_restarts_with_its_triggers() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(COUNTERS).await;
    for script in [
        "a: BEGIN; UPDATE t SET n = 100 WHERE id = 1",
        "a: DELETE FROM child WHERE id <> 900
         a: BEGIN; DELETE FROM child
         b: BEGIN; SET meridian.spill_rows = 300",
    ] {
        sessions.run(script).await;
        let copied = copy_until_commit(&sessions, "child", rows(1_200, "2")).await;
        assert_eq!(copied, "1200", "{script}");
    }
    let script = "
        b: COMMIT
        a: SELECT count(*) FROM child => 1200
        a: SELECT n FROM t WHERE id = 1 => 2500
        a: SELECT n FROM t WHERE id = 3 => 32";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_long_copy_ends_beside_a_steady_writer_of_its_counter() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(COUNTERS).await;
    let [a, b] = ["a", "b"].map(|name| sessions.client(name));
    let update = "BEGIN; UPDATE t SET n = n + 1 WHERE id = 1; COMMIT";
    let mut sink = Box::pin(b.copy_in("COPY child FROM STDIN").await.unwrap());
    sink.send(Bytes::from(rows(1_200, "2"))).await.unwrap();
    a.batch_execute(update).await.unwrap();
    let has_ended = Cell::new(false);
    let copy = async {
        assert_eq!(sink.as_mut().finish().await.unwrap(), 1_200);
        has_ended.set(true);
    };
    let write = async {
        let mut updates = 1;
        while !has_ended.get() {
            a.batch_execute(update).await.unwrap();
            updates += 1;
        }
        updates
    };
    let ((), updates) = tokio::join!(copy, write);
    let check = format!("a: SELECT n - {updates} FROM t WHERE id = 1 => 1210");
    sessions.run(&check).await;
}

#[tokio::test]
async fn an_autocommit_copy_waits_for_the_rows_of_its_default() {
    let mut sessions = Sessions::read_committed().await;
    let script = "
        a: CREATE FUNCTION f() RETURNS int LANGUAGE sql AS 'UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n'
        a: CREATE TABLE d (id int, v int, n int DEFAULT f())
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 1";
    sessions.run(script).await;
    assert_eq!(copy_until_commit(&sessions, "d (id, v)", rows(2, "0")).await, "2");
    sessions.run("a: SELECT max(n) FROM d => 2").await;
}

/// Lets a streamed COPY into `child` lose to `change`, in a block that begins with `first`.
async fn lose_race(first: &str, change: &str, expected: &str) {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(&format!("a: BEGIN; {change}\nb: BEGIN")).await;
    sessions.client("b").batch_execute(first).await.unwrap();
    assert_eq!(
        copy_until_commit(&sessions, "child", rows(1_200, "1")).await,
        "1200"
    );
    sessions.run(&format!("b: COMMIT => {expected}")).await;
}

#[tokio::test]
async fn an_upsert_of_another_key_hides_no_duplicate() {
    let upsert = "INSERT INTO child VALUES (1) ON CONFLICT DO NOTHING";
    lose_race(upsert, "INSERT INTO child VALUES (10)", "error 23505").await;
}

#[tokio::test]
async fn a_token_hides_no_violation() {
    let token = "SHOW meridian.commit_token";
    lose_race(token, "INSERT INTO child VALUES (10)", "error 23505").await;
    lose_race(token, "DELETE FROM t WHERE id = 1", "error 23503").await;
}

#[tokio::test]
async fn an_orphan_that_has_bypassed_its_key_is_no_violation() {
    let orphan = "
        SET LOCAL session_replication_role = replica; INSERT INTO child VALUES (1, 99);
        SET LOCAL session_replication_role = origin";
    lose_race(orphan, "UPDATE t SET u = 9 WHERE id = 1", "").await;
    lose_race(orphan, "DELETE FROM t WHERE id = 1", "error 40001").await;
}
