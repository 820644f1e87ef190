//! Statements that `b` sends together, and whose locks it asks a far owner for at once.

use super::script::Sessions;
use crate::nodes::answer;

async fn run(script: &str) {
    Sessions::with_far_owner().await.run(script).await;
}

/// One update for each of these rows.
fn updates(ids: &[u8]) -> String {
    let update = |id: &u8| format!("UPDATE t SET n = n + 1 WHERE id = {id} RETURNING n");
    Vec::from_iter(ids.iter().map(update)).join("; ")
}

#[tokio::test]
async fn a_group_waits_with_its_earlier_locks_and_without_the_later_ones() {
    let (middle, first) = (updates(&[1, 2, 3, 4, 1]), updates(&[3, 4]));
    let script = format!(
        "
        a: BEGIN; UPDATE t SET n = 300 WHERE id = 3
        b: BEGIN; {middle} => waits
        c: SELECT FROM t WHERE id = 2 FOR UPDATE NOWAIT => error 55P03
        a: UPDATE t SET n = 400 WHERE id = 4; COMMIT
        b resumes => 11 21 301 401 12
        c: SELECT FROM t WHERE id = 4 FOR UPDATE NOWAIT => error 55P03
        b: COMMIT
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 3
        b: {first} => waits
        a: UPDATE t SET n = 1 WHERE id = 4; COMMIT
        b resumes => 1 2"
    );
    run(&script).await;
}

#[tokio::test]
async fn nothing_is_locked_beyond_a_statement_that_may_wait() {
    let (before, after) = (updates(&[1, 2]), updates(&[3]));
    let script = format!(
        "
        a: BEGIN; SELECT pg_advisory_xact_lock(1)
        b: {before}; SELECT pg_advisory_lock(1); {after} => waits
        a: UPDATE t SET n = 0 WHERE id = 3; COMMIT
        b resumes => 11 21  1"
    );
    run(&script).await;
}

#[tokio::test]
async fn a_savepoint_releases_the_locks_of_a_group() {
    let all = updates(&[1, 2, 3]);
    let script = format!(
        "
        b: BEGIN; SAVEPOINT s; {all} => 11 21 31
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 3; COMMIT => waits
        b: ROLLBACK TO s
        a resumes
        b: {all}; SAVEPOINT later; ROLLBACK TO later; SELECT n FROM t WHERE id = 4 FOR UPDATE => 11 21 1 40
        a: SELECT FROM t WHERE id = 3 FOR UPDATE NOWAIT => error 55P03"
    );
    run(&script).await;
}

#[tokio::test]
async fn a_rehearsal_skips_no_sequence_value_and_fires_no_trigger() {
    let inserts = |codes: [u8; 3]| {
        let insert = |code: u8| format!("INSERT INTO item (code) VALUES ({code}) RETURNING id");
        codes.map(insert).join("; ")
    };
    let (distinct, duplicate, update) = (inserts([1, 2, 3]), inserts([4, 4, 5]), updates(&[1]));
    let script = format!(
        "
        b: CREATE TABLE item (id serial PRIMARY KEY, code int UNIQUE, parent int DEFAULT 2 REFERENCES t ON DELETE CASCADE)
        b: {distinct}; SELECT lastval() => 1 2 3 3
        b: {duplicate} => error 23505
        b: SELECT lastval(), nextval('item_id_seq') => 5|6
        b: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM nextval('item_id_seq'); RETURN OLD; END $$
        b: CREATE TRIGGER f BEFORE DELETE ON item FOR EACH ROW EXECUTE FUNCTION f()
        b: {update}; DELETE FROM item WHERE id = 1; SELECT lastval() => 11 7
        b: {update}; DELETE FROM t WHERE id = 2; SELECT lastval() => 12 9"
    );
    run(&script).await;
}

/// ROLLBACK TO rules out a replay, which would hide an outdated statement.
#[tokio::test]
async fn a_group_sees_the_commits_before_its_grant() {
    let sessions = &Sessions::with_far_owner().await;
    let repeat = |name: &'static str, statements: String| async move {
        let text = format!("BEGIN; SAVEPOINT s; ROLLBACK TO s; {statements}; COMMIT");
        for _ in 0..10 {
            sessions.client(name).batch_execute(&text).await.unwrap();
        }
    };
    tokio::join!(repeat("a", updates(&[3, 4])), repeat("b", updates(&[1, 2, 3])));
    let found = answer(sessions.client("c"), "SELECT n FROM t ORDER BY id").await;
    assert_eq!(found, "20 30 50 50");
}
