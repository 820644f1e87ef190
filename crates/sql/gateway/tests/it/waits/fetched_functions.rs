//! A volatile function works on the newest rows, also if a cursor or a stable function calls it.

use super::script::{Sessions, read_committed};

/// Each adds 1 to a row, and returns the sum.
const BUMPS: [&str; 4] = [
    "LANGUAGE sql AS 'UPDATE t SET n = n + 1 WHERE id = i RETURNING n'",
    "LANGUAGE plpgsql AS 'DECLARE x int; BEGIN UPDATE t SET n = n + 1 WHERE id = i RETURNING n INTO x; RETURN x; END'",
    "LANGUAGE plpgsql AS 'DECLARE x int; BEGIN SELECT n + 1 INTO x FROM t WHERE id = i FOR UPDATE; \
        UPDATE t SET n = x WHERE id = i; RETURN x; END'",
    "SECURITY DEFINER LANGUAGE plpgsql AS 'DECLARE r record; BEGIN FOR r IN SELECT n FROM t WHERE id = i FOR UPDATE LOOP \
        BEGIN UPDATE t SET n = r.n + 1 WHERE id = i; EXCEPTION WHEN OTHERS THEN END; RETURN r.n + 1; END LOOP; END'",
];

fn bump(body: &str) -> String {
    format!("CREATE FUNCTION bump(i int) RETURNS int {body}")
}

#[tokio::test]
async fn the_function_of_a_cursor_waits_and_gets_the_new_row() {
    for body in BUMPS {
        let script = format!(
            "
            a: {}
            a: BEGIN; DECLARE k CURSOR FOR SELECT n, bump(id) FROM t ORDER BY id
            b: UPDATE t SET n = 100 WHERE id = 1
            a: FETCH k => 10|101
            c: SELECT id FROM t ORDER BY id FOR UPDATE SKIP LOCKED => 2 3 4
            a: UPDATE t SET n = 200 WHERE id = 2; INSERT INTO t VALUES (5, 50)
            b: BEGIN; UPDATE t SET n = 300 WHERE id = 3
            a: FETCH 2 k => waits
            b: COMMIT
            a resumes => 20|201 30|301
            a: COMMIT; SELECT n FROM t ORDER BY id => 101 201 301 40 50",
            bump(body)
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn a_stable_function_that_calls_it_waits_and_gets_the_new_row() {
    for body in BUMPS {
        let script = format!(
            "
            a: {}
            a: CREATE FUNCTION outside(i int) RETURNS int STABLE LANGUAGE plpgsql AS 'BEGIN RETURN bump(i); END'
            b: BEGIN; UPDATE t SET n = 100 WHERE id = 1
            a: BEGIN; SELECT outside(1) => waits
            b: COMMIT
            a resumes => 101
            b: UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n => waits
            a: COMMIT
            b resumes => 102",
            bump(body)
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn the_query_keeps_its_snapshot_while_its_function_moves_on() {
    read_committed(
        "
        a: CREATE TABLE many (id int PRIMARY KEY, n int); INSERT INTO many SELECT generate_series(1, 3000), 1
        a: CREATE FUNCTION now(i int) RETURNS int LANGUAGE plpgsql \
            AS 'BEGIN IF i < 3000 THEN RETURN 0; END IF; RETURN n FROM many WHERE id = i; END'
        a: BEGIN; DECLARE k CURSOR FOR SELECT n, (SELECT n FROM many o WHERE o.id = many.id), now(id) FROM many ORDER BY id
        a: FETCH k => 1|1|0
        b: UPDATE many SET n = 2; INSERT INTO many VALUES (3001, 2)
        a: MOVE 2998 k; FETCH ALL k => 1|1|2
        a: COMMIT",
    )
    .await;
}

#[tokio::test]
async fn a_fetch_keeps_the_schema_changes_of_its_transaction() {
    let script = format!(
        "
        a: BEGIN; CREATE TABLE own (n int); {}
        a: DECLARE k CURSOR FOR SELECT bump(id) FROM t ORDER BY id
        b: CREATE TABLE other (); UPDATE t SET n = n + 5
        a: FETCH k => 16
        a: SAVEPOINT s; FETCH k => 26
        a: ROLLBACK TO s; INSERT INTO own VALUES (1); FETCH k => 36
        a: COMMIT
        b: TABLE own; SELECT n FROM t ORDER BY id => 1 16 25 36 45",
        bump(BUMPS[3])
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn the_function_of_a_cursor_keeps_its_user_and_settings() {
    read_committed(
        "
        a: CREATE FUNCTION who() RETURNS text SECURITY DEFINER SET application_name = 'own' LANGUAGE plpgsql \
            AS $$ BEGIN UPDATE t SET n = 0; RETURN current_user || current_setting('application_name'); END $$
        a: BEGIN; CREATE ROLE definer; GRANT ALL ON t TO definer; ALTER FUNCTION who OWNER TO definer
        a: DECLARE k CURSOR FOR SELECT who(), current_user = session_user; FETCH k => definerown|t
        a: ROLLBACK",
    )
    .await;
}

#[tokio::test]
async fn the_function_of_a_cursor_fails_like_a_statement_of_its_block() {
    let mut sessions = Sessions::read_committed().await;
    let setup = "a: CREATE PROCEDURE finish() LANGUAGE plpgsql AS 'BEGIN COMMIT; END'
        b: BEGIN; UPDATE t SET n = 0 WHERE id = 2";
    sessions.run(setup).await;
    for (work, expected) in [
        ("COMMIT", "2D000"),
        ("CALL finish()", "2D000"),
        ("INSERT INTO t VALUES (3)", "23505"),
        ("SET LOCAL lock_timeout = 1; DELETE FROM t WHERE id = 2", "55P03"),
    ] {
        let script = format!(
            "
            a: CREATE OR REPLACE FUNCTION work() RETURNS int LANGUAGE plpgsql \
                AS 'BEGIN UPDATE t SET n = 0 WHERE id = 1; {work}; RETURN 1; END'
            a: BEGIN; DECLARE k CURSOR FOR SELECT work(); FETCH k => error {expected}
            a: ROLLBACK; SELECT n FROM t WHERE id = 1 => 10"
        );
        sessions.run(&script).await;
    }
}
