//! Every way to meet a duplicate key waits for a transaction that is deleting it.

use bytes::Bytes;
use futures::SinkExt;

use super::script::{Sessions, eventually, read_committed};
use crate::nodes::answer;

#[tokio::test]
async fn do_nothing_waits_for_a_deletion_but_for_no_mere_lock() {
    let script = "
        a: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE
        b: INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING RETURNING id
        a: DELETE FROM t WHERE id = 2
        b: INSERT INTO t VALUES (2) ON CONFLICT DO NOTHING RETURNING id => waits
        a: ROLLBACK
        b resumes
        a: BEGIN; DELETE FROM t WHERE id = 2
        b: BEGIN; INSERT INTO t (id, u) VALUES (1, 1), (7, 2), (8, 8) ON CONFLICT DO NOTHING RETURNING id => waits
        a: INSERT INTO t VALUES (8); COMMIT
        b resumes => 7
        b: COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn a_change_in_a_partial_or_expression_index_delays_duplicates_but_no_children() {
    for index in ["(u) WHERE u > 0", "(abs(u))"] {
        let script = format!(
            "
            a: CREATE TABLE p (id int PRIMARY KEY, u int); CREATE UNIQUE INDEX ON p {index}
            a: CREATE TABLE kid (p int REFERENCES p); INSERT INTO p VALUES (1, 1)
            b: BEGIN; INSERT INTO kid VALUES (1); SELECT id FROM p FOR KEY SHARE => 1
            a: BEGIN; INSERT INTO kid VALUES (1); UPDATE p SET u = 2
            a: INSERT INTO p VALUES (3, 2) ON CONFLICT DO NOTHING RETURNING id
            c: INSERT INTO p VALUES (2, 1) ON CONFLICT DO NOTHING RETURNING id => waits
            b: UPDATE p SET u = u + 1 WHERE id = 1 RETURNING u => waits
            a: COMMIT
            b resumes => 3
            b: COMMIT
            c resumes => 2
            a: SELECT count(*) FROM kid => 2"
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn key_share_delays_changes_of_keys_that_keep_a_null_or_stay_equal() {
    let mut sessions = Sessions::read_committed().await;
    let table = "
        a: CREATE TABLE p (id numeric PRIMARY KEY, u numeric UNIQUE, x int, y text, UNIQUE (x, y))
        a: INSERT INTO p VALUES (1.0, 2.0, NULL, 'a')";
    sessions.run(table).await;
    for (column, old, new) in [("id", "1.0", "1.00"), ("u", "2.0", "2.00"), ("y", "a", "b")] {
        let script = format!(
            "
            a: BEGIN; SELECT {column} FROM p FOR KEY SHARE => {old}
            b: UPDATE p SET {column} = '{old}'
            b: BEGIN; UPDATE p SET {column} = '{new}' => waits
            a: COMMIT
            b resumes
            b: COMMIT; SELECT {column} FROM p => {new}"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn deferrable_keys_wait_for_a_deletion() {
    let mut sessions = Sessions::read_committed().await;
    let table = "a: CREATE TABLE d (u int UNIQUE INITIALLY DEFERRED); INSERT INTO d VALUES (1)";
    sessions.run(table).await;
    for statements in [
        "INSERT INTO d VALUES (1)",
        "BEGIN; INSERT INTO d VALUES (1); COMMIT",
        "BEGIN; INSERT INTO d VALUES (1); SET CONSTRAINTS ALL IMMEDIATE; COMMIT",
        "BEGIN; SET CONSTRAINTS ALL IMMEDIATE; INSERT INTO d VALUES (1); COMMIT",
    ] {
        for (end, result) in [("ROLLBACK", "error 23505"), ("COMMIT", "")] {
            let script = format!(
                "
                a: BEGIN; DELETE FROM d
                b: {statements} => waits
                a: {end}
                b resumes => {result}
                b: ROLLBACK; SELECT count(*) FROM d => 1"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn copy_waits_for_a_deletion() {
    let sessions = Sessions::read_committed().await;
    let [a, b, c] = ["a", "b", "c"].map(|name| sessions.client(name));
    let pid = answer(b, "SELECT pg_backend_pid()").await;
    let is_blocked = format!("SELECT cardinality(pg_blocking_pids({pid}))");
    for begin in ["SELECT", "BEGIN"] {
        for (end, copied) in [("ROLLBACK", None), ("COMMIT", Some(2))] {
            a.batch_execute("DELETE FROM t WHERE id = 9").await.unwrap();
            a.batch_execute("BEGIN; DELETE FROM t WHERE id = 1")
                .await
                .unwrap();
            b.batch_execute(begin).await.unwrap();
            let copy = async {
                let mut sink = Box::pin(b.copy_in("COPY t (id) FROM STDIN").await.unwrap());
                sink.send(Bytes::from_static(b"9\n1\n")).await.unwrap();
                sink.as_mut().finish().await.ok()
            };
            let remove = async {
                eventually(c, &is_blocked, "1").await;
                a.batch_execute(end).await.unwrap();
            };
            assert_eq!(tokio::join!(copy, remove).0, copied, "{begin}, {end}");
            b.batch_execute("COMMIT").await.unwrap();
        }
        assert_eq!(answer(c, "SELECT id FROM t ORDER BY id").await, "1 2 3 4 9");
    }
}

/// Lets `b` copy rows into a table, and commits `a` when `b` waits. Returns the count or SQLSTATE.
pub async fn copy_until_commit(sessions: &Sessions, table: &str, data: String) -> String {
    let [a, b, c] = ["a", "b", "c"].map(|name| sessions.client(name));
    let pid = answer(b, "SELECT pg_backend_pid()").await;
    let is_blocked = format!("SELECT cardinality(pg_blocking_pids({pid}))");
    let statement = format!("COPY {table} FROM STDIN");
    let copy = async {
        let mut sink = Box::pin(b.copy_in(statement.as_str()).await.unwrap());
        for piece in data.as_bytes().chunks(1_024) {
            sink.send(Bytes::copy_from_slice(piece)).await?;
        }
        sink.as_mut().finish().await
    };
    let commit = async {
        eventually(c, &is_blocked, "1").await;
        a.batch_execute("COMMIT").await.unwrap();
    };
    match tokio::join!(copy, commit).0 {
        Ok(count) => count.to_string(),
        Err(error) => error.code().unwrap().code().to_owned(),
    }
}

#[tokio::test]
async fn a_short_copy_restarts_with_its_triggers_and_checks() {
    let mut sessions = Sessions::read_committed().await;
    let schema = "
        a: CREATE TABLE fired (id serial); CREATE TABLE d (u int UNIQUE DEFERRABLE); INSERT INTO d VALUES (1)
        a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO fired DEFAULT VALUES; RETURN NEW; END'
        a: CREATE TRIGGER t1 BEFORE INSERT ON t EXECUTE FUNCTION f()
        a: CREATE TRIGGER t2 BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()
        a: CREATE TRIGGER t3 AFTER INSERT ON t FOR EACH ROW EXECUTE FUNCTION f()";
    sessions.run(schema).await;
    for (change, table, data, result) in [
        ("DELETE FROM t WHERE id = 1", "t (id)", "9\n1\n", "2"),
        ("DELETE FROM d", "d", "1\n", "1"),
        ("DELETE FROM d; ALTER TABLE d ADD v int", "d (u)", "1\n", "1"),
        ("INSERT INTO child VALUES (1)", "child", "1\t2\n", "23505"),
        ("DELETE FROM t WHERE id = 3", "child", "2\t3\n", "23503"),
    ] {
        sessions.run(&format!("a: BEGIN; {change}\nb: BEGIN")).await;
        assert_eq!(
            copy_until_commit(&sessions, table, data.to_owned()).await,
            result,
            "{change}"
        );
        sessions.run("b: COMMIT").await;
    }
    sessions.run("a: SELECT count(*) FROM fired => 5").await;
}

#[tokio::test]
async fn a_long_copy_repeats_the_batch_of_a_deleted_duplicate() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run("a: BEGIN; DELETE FROM t WHERE id = 4").await;
    // The duplicate comes last, when earlier batches are written and it cannot restart as a whole.
    let ids: Vec<String> = (4..3_004).rev().map(|id| format!("{id}\n")).collect();
    assert_eq!(copy_until_commit(&sessions, "t (id)", ids.concat()).await, "3000");
    sessions
        .run("a: SELECT count(*), count(n) FROM t => 3003|3")
        .await;
}

#[tokio::test]
async fn a_caught_violation_waits_for_a_deletion() {
    let mut sessions = Sessions::read_committed().await;
    let function = "a: CREATE FUNCTION f() RETURNS text LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (1); \
        RETURN ''added''; EXCEPTION WHEN unique_violation THEN RETURN ''caught''; END'";
    sessions.run(function).await;
    for statements in ["SELECT f()", "BEGIN; SELECT f(); COMMIT"] {
        for (end, result) in [("ROLLBACK", "caught"), ("COMMIT", "added")] {
            let script = format!(
                "
                a: BEGIN; DELETE FROM t WHERE id = 1
                b: {statements} => waits
                a: {end}
                b resumes => {result}"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_deferred_foreign_key_waits_for_the_deletion_of_a_child() {
    let mut sessions = Sessions::read_committed().await;
    let table =
        "a: CREATE TABLE d (p int REFERENCES t INITIALLY DEFERRED); INSERT INTO d VALUES (1), (2), (3)";
    sessions.run(table).await;
    for (id, statements) in [
        (1, "DELETE FROM t WHERE id = 1"),
        (2, "BEGIN; DELETE FROM t WHERE id = 2; COMMIT"),
        (
            3,
            "BEGIN; DELETE FROM t WHERE id = 3; SET CONSTRAINTS ALL IMMEDIATE; COMMIT",
        ),
    ] {
        for (end, result, left) in [("ROLLBACK", "error 23503", 1), ("COMMIT", "", 0)] {
            let script = format!(
                "
                a: BEGIN; DELETE FROM d WHERE p = {id}
                b: {statements} => waits
                a: {end}
                b resumes => {result}
                b: ROLLBACK; SELECT count(*) FROM t WHERE id = {id} => {left}"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn the_triggers_of_copy_and_commit_wait_for_a_deletion() {
    let mut sessions = Sessions::read_committed().await;
    let script = "
        a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (NEW.id, 0); RETURN NEW; EXCEPTION WHEN unique_violation THEN RETURN NEW; END'
        a: CREATE CONSTRAINT TRIGGER f AFTER INSERT ON child DEFERRABLE FOR EACH ROW EXECUTE FUNCTION f()
        a: BEGIN; DELETE FROM t WHERE id = 1
        b: BEGIN; SET CONSTRAINTS ALL DEFERRED; INSERT INTO child VALUES (1); COMMIT => waits
        a: COMMIT
        b resumes
        a: BEGIN; DELETE FROM t WHERE id = 2";
    sessions.run(script).await;
    assert_eq!(
        copy_until_commit(&sessions, "child (id)", "2\n".to_owned()).await,
        "1"
    );
    sessions.run("a: SELECT count(*) FROM t WHERE n = 0 => 2").await;
}

#[tokio::test]
async fn a_long_copy_waits_with_a_deferrable_key_or_in_a_large_transaction() {
    let mut sessions = Sessions::read_committed().await;
    sessions
        .run("a: CREATE TABLE d (id int UNIQUE DEFERRABLE); INSERT INTO d VALUES (4)")
        .await;
    for (table, count) in [("d", 1_500), ("t", 12_000)] {
        sessions
            .run(&format!("a: BEGIN; DELETE FROM {table} WHERE id = 4"))
            .await;
        let ids: Vec<String> = (4..4 + count).rev().map(|id| format!("{id}\n")).collect();
        let copied = copy_until_commit(&sessions, &format!("{table} (id)"), ids.concat()).await;
        assert_eq!(copied, count.to_string());
    }
}

#[tokio::test]
async fn many_duplicates_and_the_duplicate_of_many_deletions_wait() {
    let script = "
        a: INSERT INTO child SELECT generate_series(1, 1200)
        a: BEGIN; DELETE FROM child WHERE id = 1200
        b: INSERT INTO child SELECT generate_series(1, 1200) ON CONFLICT DO NOTHING RETURNING id => waits
        a: COMMIT
        b resumes => 1200
        a: BEGIN; DELETE FROM child WHERE id > 1
        a: SELECT FROM child WHERE id = 1 FOR UPDATE
        b: INSERT INTO child VALUES (1) => error 23505
        b: INSERT INTO child VALUES (1200) => waits
        a: COMMIT
        b resumes";
    read_committed(script).await;
}

#[tokio::test]
async fn the_deferred_trigger_of_an_autocommit_statement_waits_for_a_deletion() {
    for clause in ["", "ON CONFLICT DO NOTHING"] {
        let script = format!(
            "
            a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN INSERT INTO t VALUES (NEW.id, 0) {clause}; RETURN NEW; END'
            a: CREATE CONSTRAINT TRIGGER f AFTER INSERT ON child DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION f()
            a: BEGIN; DELETE FROM t WHERE id = 1
            b: INSERT INTO child VALUES (1) => waits
            a: COMMIT
            b resumes
            a: SELECT n FROM t JOIN child USING (id) => 0"
        );
        Sessions::read_committed().await.run(&script).await;
    }
}

#[tokio::test]
async fn a_deferred_trigger_that_meets_a_deletion_takes_its_advisory_lock_once() {
    let script = "
        a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_lock(7); INSERT INTO t VALUES (NEW.id, 0); RETURN NEW; END'
        a: CREATE CONSTRAINT TRIGGER f AFTER INSERT ON child DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION f()
        a: BEGIN; DELETE FROM t WHERE id = 1
        b: INSERT INTO child VALUES (1) => error 23505
        b: SELECT pg_advisory_unlock(7), pg_advisory_unlock(7) => t|f";
    Sessions::with_far_owner().await.run(script).await;
}

#[tokio::test]
async fn a_deferred_trigger_takes_its_advisory_lock_once_despite_a_refused_commit() {
    let script = "
        a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_advisory_lock(7); UPDATE t SET n = n * 2 WHERE id = 1; RETURN NEW; END'
        a: CREATE CONSTRAINT TRIGGER f AFTER INSERT ON child DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION f()
        a: BEGIN; UPDATE t SET n = 3 WHERE id = 1
        b: INSERT INTO child VALUES (1) => waits
        a: COMMIT
        b resumes
        b: SELECT n FROM t WHERE id = 1 => 6
        b: SELECT pg_advisory_unlock(7), pg_advisory_unlock(7) => t|f";
    Sessions::read_committed().await.run(script).await;
}
