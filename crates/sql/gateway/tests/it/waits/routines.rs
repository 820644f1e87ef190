//! The cursors, prepared statements and settings that routines share with their session.

use super::script::{Sessions, read_committed};
use crate::nodes::answer;

#[tokio::test]
async fn the_cursor_of_a_routine_keeps_its_table_in_use() {
    let script = "
        a: CREATE TABLE x AS SELECT 1 AS v
        a: CREATE PROCEDURE open_k() LANGUAGE plpgsql AS $$ DECLARE k CURSOR FOR TABLE x; BEGIN OPEN k; END $$
        a: CREATE INDEX i ON x (v)
        a: CALL open_k(); DROP INDEX i; FETCH k => 1
        a: CALL open_k(); DROP TABLE x => error 55006
        a: CALL open_k(); ALTER TABLE x ADD w int => error 55006
        a: DO $$ BEGIN CALL open_k(); TRUNCATE x; END $$ => error 55006
        a: ALTER PROCEDURE open_k SECURITY DEFINER; CALL open_k(); TRUNCATE x => error 55006
        a: CALL open_k(); ALTER TABLE x RENAME v TO w; FETCH k; CLOSE k; ALTER TABLE x ADD y int => 1
        a: DO $$ DECLARE k CURSOR FOR TABLE x; BEGIN FOR r IN k LOOP RETURN; END LOOP; END $$; ALTER TABLE x DROP y
        a: DO $$ DECLARE k CURSOR FOR TABLE x; BEGIN FOR r IN k LOOP COMMIT; DROP TABLE x; END LOOP; END $$
        a: TABLE x => error 42P01";
    read_committed(script).await;
}

#[tokio::test]
async fn the_first_statement_of_a_block_restarts_with_its_own_prepared_statement() {
    let script = "
        b: BEGIN; UPDATE t SET n = 100 WHERE id = 1
        a: BEGIN; DO $$ BEGIN PREPARE bump AS UPDATE t SET n = n + 1 WHERE id = 1; \
            EXECUTE 'EXECUTE bump'; END $$ => waits
        b: COMMIT
        a resumes
        a: EXECUTE bump; COMMIT; SELECT n FROM t WHERE id = 1 => 102";
    read_committed(script).await;
}

#[tokio::test]
async fn a_cursor_calls_a_volatile_function_only_for_the_fetched_rows() {
    let script = "
        a: CREATE SEQUENCE s; CREATE FUNCTION f() RETURNS bigint LANGUAGE plpgsql AS $$ BEGIN RETURN nextval('s'); END $$
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; DECLARE k CURSOR FOR SELECT f() FROM t
        a: FETCH k; SELECT currval('s'); FETCH 2 k; SELECT currval('s') => 1 1 2 3 3
        a: DECLARE l CURSOR FOR SELECT nextval('s') FROM t; FETCH l; SELECT currval('s') => 4 4
        a: FETCH k; FETCH k; COMMIT; SELECT currval('s') => 5 5";
    read_committed(script).await;
}

/// As in PostgreSQL, a variable keeps the type that it had in the first call of the session.
#[tokio::test]
async fn the_statements_of_a_body_follow_the_search_path() {
    let script = "
        a: CREATE SCHEMA p; CREATE DOMAIN p.d AS int; CREATE TABLE p.x AS SELECT 'p' AS v; CREATE FUNCTION p.g() RETURNS int RETURN 7
        a: CREATE SCHEMA q; CREATE DOMAIN q.d AS text; CREATE TABLE q.x AS SELECT 'q' AS v; CREATE FUNCTION q.g() RETURNS int RETURN 8
        a: SET search_path = public, p
        a: CREATE FUNCTION f(path text) RETURNS text LANGUAGE plpgsql AS $$ DECLARE y d := '01'; z int; BEGIN \
            IF path <> '' THEN EXECUTE 'SET search_path = ' || path; END IF; \
            z := g(); RETURN concat_ws('/', y, (TABLE x), z, '02'::d); END $$
        a: SELECT f(''); SET search_path = public, q; SELECT f(''); SELECT f('p') => 1/p/7/2 1/q/8/02 1/p/7/2
        b: SET search_path = public, q; SELECT f('') => 01/q/8/02";
    read_committed(script).await;
}

#[tokio::test]
async fn show_has_the_same_columns_in_a_routine() {
    let script = r#"
        a: DO $$ DECLARE r record; BEGIN EXECUTE 'SHOW ALL' INTO r; ASSERT r.setting = current_setting(r.name); END $$
        a: DO $$ DECLARE r record; BEGIN EXECUTE 'SHOW datestyle' INTO r; ASSERT r."DateStyle" LIKE 'ISO%'; END $$"#;
    read_committed(script).await;
}

#[tokio::test]
async fn the_first_statement_of_a_block_restarts_with_a_statement_of_the_protocol() {
    let mut sessions = Sessions::read_committed().await;
    let a = sessions.client("a");
    let _kept = a.prepare("UPDATE t SET n = n + 1 WHERE id = 1").await.unwrap();
    let name = answer(a, "SELECT name FROM pg_prepared_statements").await;
    let script = format!(
        "
        b: BEGIN; UPDATE t SET n = 100 WHERE id = 1
        a: BEGIN; DO $$ BEGIN EXECUTE 'EXECUTE {name}'; END $$ => waits
        b: COMMIT
        a resumes
        a: COMMIT; SELECT n FROM t WHERE id = 1 => 101"
    );
    sessions.run(&script).await;
}

/// Each body waits for `b` after its first COMMIT, and then adds 1 to the new value.
#[tokio::test]
async fn a_statement_restarts_alone_after_a_procedure_has_committed() {
    let mut sessions = Sessions::read_committed().await;
    let routines = "
        a: CREATE FUNCTION bump(k int) RETURNS int LANGUAGE sql AS 'UPDATE t SET n = n + 1 WHERE id = k RETURNING n'
        a: CREATE PROCEDURE nested() LANGUAGE plpgsql AS $$ BEGIN PERFORM bump(2); COMMIT; END $$
        a: CREATE PROCEDURE pass(n int, INOUT result int) LANGUAGE plpgsql AS $$ BEGIN COMMIT; result := n; END $$
        a: CREATE PROCEDURE atomic() LANGUAGE sql AS 'SELECT bump(2)'
        a: PREPARE add AS UPDATE t SET n = n + $1 WHERE id = 2
        a: PREPARE take AS SELECT n FROM t WHERE id = 2 FOR UPDATE";
    sessions.run(routines).await;
    for body in [
        "FOR k IN 2..4 LOOP UPDATE t SET n = n + 1 WHERE id = k; COMMIT; END LOOP",
        "FOR k IN REVERSE 4..2 LOOP x := bump(k); END LOOP",
        "CALL nested()",
        "CALL pass(bump(2), x); ASSERT x = 101",
        "BEGIN PERFORM count(*) FROM t; EXCEPTION WHEN OTHERS THEN END; x := bump(2)",
        "CREATE TABLE log (); PERFORM count(*) FROM t; x := bump(2)",
        "CALL atomic(); COMMIT",
        "SELECT n INTO x FROM t WHERE id = 2 FOR UPDATE; UPDATE t SET n = x + 1 WHERE id = 2",
        "BEGIN INSERT INTO t VALUES (2); EXCEPTION WHEN unique_violation THEN x := bump(2); END",
        "EXECUTE 'EXECUTE add(1)'",
        "BEGIN EXECUTE 'EXECUTE add(1)'; EXCEPTION WHEN unique_violation THEN END",
        "EXECUTE 'EXECUTE take' INTO x; UPDATE t SET n = x + 1 WHERE id = 2",
        "EXECUTE 'EXPLAIN ANALYZE UPDATE t SET n = n + 1 WHERE id = 2'",
        "ALTER TABLE t ADD CHECK (n >= 0); x := bump(2); COMMIT",
    ] {
        let script = format!(
            "
            b: UPDATE t SET n = 0
            b: BEGIN; UPDATE t SET n = 100 WHERE id = 2
            a: DO $$ DECLARE x int; BEGIN x := bump(1); COMMIT; INSERT INTO child VALUES (1, 1); {body}; END $$ => waits
            b: COMMIT
            a resumes
            a: SELECT n FROM t WHERE id <= 2 ORDER BY id; DELETE FROM child RETURNING id => 1 101 1"
        );
        sessions.run(&script).await;
    }
    sessions.verify().await;
}

/// `b` changes row 2 while the body waits at a gate, which changes nothing that it locks.
#[tokio::test]
async fn each_statement_sees_earlier_commits_after_a_procedure_has_committed() {
    let mut sessions = Sessions::read_committed().await;
    let routine = "
        a: CREATE FUNCTION n_of(k int) RETURNS int STABLE LANGUAGE plpgsql AS $$ BEGIN \
            RETURN (SELECT n FROM t WHERE id = k); END $$
        a: CREATE PROCEDURE pass(n int, INOUT result int) LANGUAGE plpgsql AS $$ BEGIN result := n; END $$
        a: PREPARE second AS SELECT n FROM t WHERE id = 2
        a: PREPARE put AS UPDATE t SET n = $1 WHERE id = 2";
    sessions.run(routine).await;
    for (change, read) in [
        ("", "SELECT n INTO x FROM t WHERE id = 2"),
        ("", "x := n_of(2)"),
        ("", "FOR x IN SELECT n FROM t WHERE id = 2 LOOP END LOOP"),
        ("", "OPEN c FOR SELECT n FROM t WHERE id = 2; FETCH c INTO x"),
        ("", "EXECUTE 'SELECT n FROM t WHERE id = 2' INTO x"),
        (
            "",
            "UPDATE t SET n = (SELECT n FROM t WHERE id = 2) WHERE id = 3 RETURNING n INTO x",
        ),
        ("", "EXECUTE 'EXECUTE second' INTO x"),
        ("", "CALL pass(n_of(2), x)"),
        ("; CREATE TABLE other ()", "x := n_of(2)"),
    ] {
        let script = format!(
            "
            b: UPDATE t SET n = 0
            c: BEGIN; LOCK TABLE child IN ACCESS EXCLUSIVE MODE
            a: DO $$ DECLARE x int; c refcursor; BEGIN COMMIT; LOCK TABLE child IN ACCESS SHARE MODE; \
                {read}; UPDATE t SET n = x + 1 WHERE id = 2; END $$ => waits
            b: UPDATE t SET n = 100 WHERE id = 2{change}
            c: ROLLBACK
            a resumes
            a: SELECT n FROM t WHERE id = 2 => 101"
        );
        sessions.run(&script).await;
    }
    // The same within an exception block.
    let (update, execute) = (
        "UPDATE t SET n = x + 1 WHERE id = 2",
        "EXECUTE format('EXECUTE put(%s)', x + 1)",
    );
    for (read, write) in [
        ("x := n_of(2)", update),
        ("x := n_of(2)", execute),
        ("EXECUTE 'EXECUTE second' INTO x", update),
        ("EXECUTE 'EXECUTE second' INTO x", execute),
    ] {
        let script = format!(
            "
            b: UPDATE t SET n = 0; CREATE TABLE IF NOT EXISTS other ()
            c: BEGIN; LOCK TABLE child IN ACCESS EXCLUSIVE MODE
            a: DO $$ DECLARE x int; BEGIN COMMIT; LOCK TABLE child IN ACCESS SHARE MODE; \
                BEGIN {read}; EXCEPTION WHEN no_data_found THEN END; {write}; END $$ => waits
            b: UPDATE t SET n = 100 WHERE id = 2; DROP TABLE other
            c: ROLLBACK
            a resumes
            a: SELECT n FROM t WHERE id = 2 => 101"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_schema_change_obeys_the_lock_timeout_and_the_handlers_of_its_routine() {
    let script = "
        a: CREATE FUNCTION migrate(patience text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN \
            PERFORM set_config('lock_timeout', patience, true); ALTER TABLE t ADD m int; UPDATE t SET m = n; \
            RETURN 'done'; EXCEPTION WHEN lock_not_available THEN RETURN 'busy'; END $$
        b: BEGIN; UPDATE t SET n = 100 WHERE id = 1
        a: SELECT migrate('10ms') => busy
        a: BEGIN; SELECT migrate('10ms') => busy
        c: UPDATE t SET n = 200 WHERE id = 2
        a: SELECT migrate('10min') => waits
        b: COMMIT
        a resumes => done
        a: COMMIT; SELECT m FROM t ORDER BY id => 100 200 30 40";
    read_committed(script).await;
}

/// The block waits for `c`, while `b` changes the schema. Its handler undoes only its own table.
#[tokio::test]
async fn an_exception_block_follows_the_catalog_after_a_procedure_has_committed() {
    let script = "
        c: BEGIN; UPDATE t SET n = 100 WHERE id = 1
        a: DO $$ DECLARE x int; BEGIN COMMIT; CREATE TEMP TABLE own (v int); CREATE TABLE kept (v int); \
            BEGIN CREATE TABLE undone (); UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n INTO x; \
                INSERT INTO first VALUES (x); RAISE 'undo'; EXCEPTION WHEN raise_exception THEN END; \
            INSERT INTO own VALUES (x); INSERT INTO kept TABLE own; INSERT INTO first VALUES (1); COMMIT; \
            BEGIN UPDATE t SET n = n + 1 WHERE id = 2; RAISE 'undo'; EXCEPTION WHEN raise_exception THEN END; \
            INSERT INTO second VALUES (2); END $$ => waits
        b: CREATE TABLE first (v int)
        b: BEGIN; UPDATE t SET n = 200 WHERE id = 2; CREATE TABLE second (v int)
        c: COMMIT
        a waits for b
        b: COMMIT
        a resumes
        b: TABLE kept; TABLE first; TABLE second; SELECT n FROM t WHERE id < 3 ORDER BY id => 101 1 2 100 200
        b: TABLE undone => error 42P01";
    read_committed(script).await;
}

#[tokio::test]
async fn a_write_obeys_the_lock_timeout_and_the_handlers_of_its_routine() {
    let script = "
        a: CREATE FUNCTION bump(k int) RETURNS int LANGUAGE sql AS 'UPDATE t SET n = n + 1 WHERE id = k RETURNING n'
        a: CREATE FUNCTION hasty(k int) RETURNS int SET lock_timeout = '10ms' RETURN bump(k)
        a: CREATE FUNCTION try(k int) RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN bump(k); \
            EXCEPTION WHEN lock_not_available THEN RETURN -1; END $$
        a: CREATE FUNCTION add(k int, patience text) RETURNS text LANGUAGE plpgsql AS $$ BEGIN \
            PERFORM set_config('lock_timeout', patience, true); INSERT INTO t VALUES (k); RETURN 'added'; \
            EXCEPTION WHEN OTHERS THEN RETURN SQLSTATE; END $$
        b: BEGIN; UPDATE t SET n = 100 WHERE id = 1; DELETE FROM t WHERE id = 4; INSERT INTO t VALUES (5)
        a: SELECT hasty(1) => error 55P03
        a: BEGIN; SELECT hasty(1) => error 55P03
        a: ROLLBACK; SET lock_timeout = '10ms'
        a: SELECT try(1), try(2) => -1|21
        a: BEGIN; SELECT try(2), try(1); COMMIT => 22|-1
        a: BEGIN; SELECT bump(1), try(2) => error 55P03
        a: ROLLBACK; RESET lock_timeout
        a: SELECT add(4, '10ms'), add(5, '10ms'), add(2, '10ms'), add(6, '10ms') => 55P03|55P03|23505|added
        c: SELECT add(4, '10min') => waits
        a: BEGIN; SELECT bump(1), add(7, '10ms') => waits
        b: COMMIT
        c resumes => added
        a resumes => 101|added
        a: COMMIT; SELECT n FROM t WHERE id < 3 ORDER BY id => 101 22";
    read_committed(script).await;
}

/// The waits are well apart, so that the later one is the victim.
#[tokio::test]
async fn a_routine_handles_the_deadlock_of_its_write() {
    let script = "
        c: BEGIN; UPDATE t SET n = 300 WHERE id = 3
        b: BEGIN; UPDATE t SET n = 200 WHERE id = 2; SET LOCAL deadlock_timeout = '1min'
        a: BEGIN; DO $$ BEGIN BEGIN UPDATE t SET n = n + 1 WHERE id = 1; UPDATE t SET n = n + 1 WHERE id = 3; \
            UPDATE t SET n = n + 1 WHERE id = 2; EXCEPTION WHEN deadlock_detected THEN \
            UPDATE t SET n = -1 WHERE id = 4; END; END $$ => waits
        b: UPDATE t SET n = 100 WHERE id = 1 => waits
        c: SELECT pg_sleep(0.3); ROLLBACK
        a resumes
        b resumes
        b: COMMIT
        a: COMMIT; SELECT n FROM t ORDER BY id => 100 200 30 -1";
    read_committed(script).await;
}

#[tokio::test]
async fn an_undone_write_waits_but_keeps_no_lock() {
    let script = "
        a: CREATE FUNCTION peek(k int) RETURNS int LANGUAGE plpgsql AS $$ DECLARE x int; BEGIN \
            BEGIN UPDATE t SET n = n + 1 WHERE id = k RETURNING n INTO x; INSERT INTO child VALUES (k, k); \
            RAISE 'undo'; EXCEPTION WHEN raise_exception THEN END; RETURN x; END $$
        b: BEGIN; UPDATE t SET n = 100 WHERE id = 1
        a: BEGIN; SELECT peek(2), peek(1) => waits
        b: UPDATE t SET n = 200 WHERE id = 3; COMMIT
        a resumes => 21|101
        b: BEGIN; LOCK child IN SHARE MODE NOWAIT; SELECT id FROM t ORDER BY id FOR UPDATE NOWAIT; COMMIT => 1 2 3 4
        b: BEGIN; UPDATE t SET n = 300 WHERE id = 3
        a: DO $$ BEGIN PERFORM peek(2); UPDATE t SET n = n + 1 WHERE id = 3; END $$ => waits
        b: UPDATE t SET n = 400 WHERE id = 2; COMMIT
        a resumes
        a: SET LOCAL lock_timeout = '1min'
        b: BEGIN; UPDATE t SET n = 500 WHERE id = 1
        a: DO $$ BEGIN UPDATE t SET n = 0 WHERE id = 1; RAISE 'undo'; EXCEPTION WHEN OTHERS THEN END $$ => waits
        b: COMMIT
        a resumes
        b: SELECT n FROM t WHERE id < 3 ORDER BY id FOR UPDATE NOWAIT => 500 400
        b: SELECT FROM t WHERE id = 3 FOR UPDATE NOWAIT => error 55P03";
    read_committed(script).await;
}

/// Each body waits for `b` before its block, so `b` can still write the row of that block.
#[tokio::test]
async fn a_write_that_locks_at_once_keeps_its_place_in_the_order() {
    let mut sessions = Sessions::read_committed().await;
    sessions
        .run("a: CREATE TABLE s (id int PRIMARY KEY, n int); INSERT INTO s VALUES (1, 0)")
        .await;
    let block = "BEGIN UPDATE s SET n = n + 1; EXCEPTION WHEN deadlock_detected THEN END";
    let (update, skip) = (
        "UPDATE t SET n = n + 1 WHERE id = 4",
        "INSERT INTO t VALUES (4) ON CONFLICT DO NOTHING",
    );
    let refer = "INSERT INTO child VALUES (1, 4)";
    let undone = format!("BEGIN {update}; RAISE 'undo'; EXCEPTION WHEN raise_exception THEN END");
    for (begin, body, expected) in [
        ("", format!("{update}; {block}"), ""),
        ("", format!("{update}; {block}; RAISE 'fail'"), "error P0001"),
        ("", format!("{refer}; {block}"), "error 23503"),
        ("", format!("{refer}; {block}; COMMIT"), "error 23503"),
        ("", format!("{skip}; {block}"), ""),
        ("BEGIN;", format!("{skip}; {block}"), ""),
        ("BEGIN;", format!("{undone}; {block}"), ""),
    ] {
        let script = format!(
            "
            b: INSERT INTO t VALUES (4) ON CONFLICT DO NOTHING
            b: BEGIN; DELETE FROM t WHERE id = 4
            a: {begin} DO $$ BEGIN {body}; END $$ => waits
            b: SET LOCAL lock_timeout = '500ms'; UPDATE s SET n = 100; COMMIT
            a resumes => {expected}
            a: COMMIT; TABLE s => 1|{}",
            100 + i32::from(expected.is_empty())
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_handler_keeps_the_locks_of_other_writes() {
    let script = "
        c: BEGIN; UPDATE t SET n = 200 WHERE id = 2
        a: BEGIN; DO $$ BEGIN UPDATE t SET n = n + 1 WHERE id = 1; BEGIN UPDATE t SET n = 0 WHERE id = 2; \
            RAISE 'undo'; EXCEPTION WHEN raise_exception OR deadlock_detected THEN END; END $$ => waits
        b: BEGIN; UPDATE t SET n = n * 2 WHERE id = 1 RETURNING n => waits
        c: ROLLBACK
        a resumes
        a: COMMIT
        b resumes => 22
        b: COMMIT
        a: BEGIN; DO $$ BEGIN BEGIN UPDATE t SET n = 0; RAISE 'undo'; EXCEPTION WHEN OTHERS THEN END; \
            INSERT INTO child VALUES (1, 1); END $$
        b: BEGIN; LOCK t IN EXCLUSIVE MODE NOWAIT => error 55P03";
    read_committed(script).await;
}

/// `b` changes row 1 whenever it is free, so each attempt that has to lock it is outdated.
#[tokio::test]
async fn a_block_that_fails_to_lock_a_row_does_not_restart_for_ever() {
    let script = "
        c: BEGIN; UPDATE t SET n = 200 WHERE id = 2; SAVEPOINT gate; UPDATE t SET n = 100 WHERE id = 1
        b: DO $$ BEGIN COMMIT; WHILE NOT EXISTS (TABLE child) LOOP UPDATE t SET n = n + 1 WHERE id = 1; \
            COMMIT; END LOOP; END $$ => waits
        c: ROLLBACK TO gate
        a: SET statement_timeout = '20s'
        a: DO $$ BEGIN SET LOCAL lock_timeout = '300ms'; UPDATE t SET n = 0 WHERE id = 2; \
            EXCEPTION WHEN lock_not_available THEN UPDATE t SET n = -n WHERE id = 1; END $$
        a: DO $$ BEGIN UPDATE t SET n = -n WHERE id = 1; BEGIN SET LOCAL lock_timeout = '300ms'; \
            UPDATE t SET n = 0 WHERE id = 2; EXCEPTION WHEN lock_not_available THEN END; END $$
        a: BEGIN; DO $$ BEGIN PERFORM pg_sleep(0.3); PERFORM FROM t WHERE id = 1 FOR UPDATE; \
            PERFORM FROM t WHERE id = 2 FOR UPDATE NOWAIT; EXCEPTION WHEN lock_not_available THEN END $$
        c: INSERT INTO child VALUES (1, 3); COMMIT
        b resumes";
    read_committed(script).await;
}

/// On the old version of the row, each statement fails or does nothing.
#[tokio::test]
async fn a_statement_awaits_the_writer_of_a_row_that_it_refuses() {
    let mut sessions = Sessions::read_committed().await;
    let setup = "
        a: CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN \
            IF old.n < 50 THEN RAISE 'too little'; END IF; RETURN new; END $$";
    sessions.run(setup).await;
    let update = "UPDATE t SET n = 10 WHERE id = 1";
    let upsert = "INSERT INTO t VALUES (1) ON CONFLICT (id) DO UPDATE SET n = 900 / (t.n - 10)";
    let in_block = "BEGIN; UPDATE t SET n = 10 WHERE id = 1";
    for (timing, function, statement) in [
        ("BEFORE UPDATE", "refuse", update),
        ("BEFORE UPDATE", "refuse", in_block),
        ("AFTER UPDATE", "refuse", update),
        ("AFTER UPDATE", "refuse", in_block),
        ("BEFORE UPDATE", "suppress_redundant_updates_trigger", in_block),
        ("BEFORE DELETE", "refuse", upsert),
    ] {
        let script = format!(
            "
            a: CREATE TRIGGER g {timing} ON t FOR EACH ROW WHEN (pg_backend_pid() = $a) EXECUTE FUNCTION {function}()
            b: BEGIN; UPDATE t SET n = 100 WHERE id = 1
            a: {statement} => waits
            b: COMMIT
            a resumes
            a: COMMIT; DROP TRIGGER g ON t; SELECT n FROM t WHERE id = 1 => 10"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn set_constraints_locks_the_referenced_rows() {
    let script = "
        a: ALTER TABLE child ALTER CONSTRAINT child_parent_fkey INITIALLY DEFERRED
        a: BEGIN; INSERT INTO child VALUES (1, 1); SET CONSTRAINTS ALL IMMEDIATE
        b: DELETE FROM t WHERE id = 1 => waits
        a: COMMIT
        b resumes => error 23503";
    read_committed(script).await;
}
