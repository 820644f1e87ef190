//! Schema changes with concurrent transactions.

use super::script::{Sessions, by_default, eventually, read_committed};

#[tokio::test]
async fn a_change_waits_for_writers_and_includes_their_rows() {
    for (change, query) in [
        (
            "ALTER TABLE t ADD more int DEFAULT 7",
            "SELECT more FROM t WHERE id = 5 => 7",
        ),
        (
            "ALTER TABLE t ALTER n TYPE text USING n || '!'",
            "SELECT n FROM t WHERE id = 5 => 50!",
        ),
        ("ALTER TABLE t RENAME TO s", "SELECT count(*) FROM s => 5"),
        ("CREATE INDEX ON t (n)", "SELECT id FROM t WHERE n = 50 => 5"),
        ("TRUNCATE t CASCADE", "SELECT count(*) FROM t => 0"),
        ("DROP TABLE t CASCADE", "TABLE t => error 42P01"),
    ] {
        let script = format!(
            "
            a: BEGIN; INSERT INTO t VALUES (5, 50)
            b: BEGIN; {change} => waits
            a: COMMIT
            b resumes
            b: COMMIT
            c: {query}"
        );
        read_committed(&script).await;
    }
}

#[tokio::test]
async fn a_new_constraint_is_checked_against_the_rows_that_it_has_waited_for() {
    let mut sessions = Sessions::read_committed().await;
    for (change, code) in [
        ("ADD CHECK (id < 5)", "23514"),
        ("ALTER u SET NOT NULL", "23502"),
        ("ADD UNIQUE (n)", "23505"),
    ] {
        let script = format!(
            "
            a: BEGIN; INSERT INTO t VALUES (5, 10)
            b: BEGIN; ALTER TABLE t {change} => waits
            a: COMMIT
            b resumes => error {code}
            b: ROLLBACK; DELETE FROM t WHERE id = 5"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn writers_wait_for_a_change_and_then_follow_it() {
    let script = "
        a: BEGIN; ALTER TABLE t ADD more int DEFAULT 7, ADD CHECK (n > 0)
        b: BEGIN; INSERT INTO t VALUES (5, 50) RETURNING id => waits
        c: UPDATE t SET n = 0 WHERE id = 1 => waits
        a: COMMIT
        b resumes => 5
        c resumes => error 23514
        b: COMMIT; SELECT * FROM t WHERE id = 5 => 5|50|NULL|7";
    read_committed(script).await;
}

#[tokio::test]
async fn a_writer_that_has_waited_finds_the_table_that_has_the_name_now() {
    let script = "
        a: BEGIN; ALTER TABLE t RENAME TO former; CREATE TABLE t AS TABLE former
        b: BEGIN; INSERT INTO t VALUES (5) => waits
        a: COMMIT
        b resumes
        b: COMMIT; SELECT count(*) FROM t; SELECT count(*) FROM former => 5 4";
    read_committed(script).await;
}

#[tokio::test]
async fn two_changes_of_one_table_follow_each_other() {
    let script = "
        a: BEGIN; ALTER TABLE t ADD x int DEFAULT 1
        b: BEGIN; ALTER TABLE t ADD y int DEFAULT 2 => waits
        a: COMMIT
        b resumes
        b: COMMIT; SELECT * FROM t WHERE id = 1 => 1|10|1|1|2";
    read_committed(script).await;
}

#[tokio::test]
async fn an_open_transaction_finds_a_new_table() {
    let script = "
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 1 RETURNING n => 0
        b: CREATE TABLE fresh (id int PRIMARY KEY)
        a: INSERT INTO fresh VALUES (1); COMMIT
        b: TABLE fresh; SELECT n FROM t WHERE id = 1 => 1 0";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn temporary_tables_of_different_sessions_do_not_conflict() {
    let script = "
        a: BEGIN; CREATE TEMP TABLE mine AS SELECT 1 AS n; SELECT n FROM mine => 1
        b: BEGIN; CREATE TEMP TABLE mine (n serial PRIMARY KEY); INSERT INTO mine VALUES (2) RETURNING n => 2
        c: BEGIN; CREATE TEMP TABLE mine ON COMMIT DROP AS SELECT 3 AS n; SELECT n FROM mine => 3
        b: COMMIT
        c: COMMIT
        a: COMMIT; TABLE mine => 1
        b: TABLE mine => 2";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn changes_of_different_tables_do_not_conflict() {
    let script = "
        a: BEGIN; CREATE TABLE x (id serial PRIMARY KEY); INSERT INTO x DEFAULT VALUES RETURNING id => 1
        b: BEGIN; CREATE TABLE y AS SELECT 2 AS id; CREATE VIEW v AS TABLE y; TABLE v => 2
        b: COMMIT
        a: TABLE x; COMMIT => 1
        c: TABLE x; TABLE v => 1 2";
    read_committed(script).await;
    by_default(script).await;
}

#[tokio::test]
async fn a_timeout_ends_the_build_of_an_index() {
    let script = "
        a: CREATE TABLE large AS SELECT generate_series(1, 5000) AS n
        b: BEGIN; INSERT INTO large VALUES (0)
        a: SET statement_timeout = '200ms'
        a: CREATE INDEX by_n ON large (n) => error 57014
        b: COMMIT; SELECT to_regclass('by_n') => NULL";
    read_committed(script).await;
}

#[tokio::test]
async fn a_query_whose_columns_change_while_it_waits_is_described_again() {
    let mut sessions = Sessions::by_default().await;
    let script = "
        a: SET meridian.read_committed = on
        b: SET meridian.read_committed = on
        a: BEGIN; ALTER TABLE t ALTER n TYPE bigint
        b: SELECT n FROM t WHERE id = 1 FOR UPDATE => waits
        a: COMMIT
        b resumes => 10
        a: BEGIN; ALTER TABLE t ADD more int DEFAULT 7
        b: BEGIN; UPDATE t SET n = n + 1 WHERE id = 1 RETURNING *; COMMIT => waits
        a: COMMIT
        b resumes => 1|11|1|7
        b: PREPARE p AS SELECT n FROM t WHERE id = 1
        a: ALTER TABLE t ALTER n TYPE int
        b: EXECUTE p => error 0A000
        b: BEGIN; TABLE child
        a: ALTER TABLE t DROP more
        a: BEGIN; ALTER TABLE t ADD other int DEFAULT 8
        b: SELECT * FROM t WHERE id = 1 FOR UPDATE => waits
        a: COMMIT
        b resumes => 1|11|1|8
        a: CREATE TABLE late AS SELECT 1 AS n
        a: BEGIN; ALTER TABLE late ADD more int DEFAULT 9
        b: UPDATE late SET n = 2 RETURNING * => waits
        a: COMMIT
        b resumes => 2|9";
    sessions.run(script).await;
}

#[tokio::test]
async fn an_unnamed_statement_on_a_new_table_is_described_again() {
    let mut sessions = Sessions::read_committed().await;
    // The catalog of the open block lacks the table, so the first presumption fails.
    let script = "
        b: BEGIN; TABLE child
        a: CREATE TABLE late AS SELECT 1 AS n
        a: BEGIN; ALTER TABLE late ADD more int DEFAULT 9";
    sessions.run(script).await;
    let update = sessions
        .client("b")
        .query_typed("UPDATE late SET n = 2 RETURNING *", &[]);
    let commit = async {
        let has_waiter = "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted";
        eventually(sessions.client("c"), has_waiter, "t").await;
        sessions.client("a").batch_execute("COMMIT").await.unwrap();
    };
    let (updated, ()) = tokio::join!(update, commit);
    assert_eq!(updated.unwrap()[0].get::<_, i32>("more"), 9);
    sessions.run("b: COMMIT; TABLE late => 2|9").await;
}

#[tokio::test]
async fn a_violation_waits_for_the_holder_of_its_table() {
    let mut sessions = Sessions::read_committed().await;
    for (holder, statement, code) in [
        (
            "UPDATE t SET n = 11 WHERE id = 1",
            "ALTER TABLE t ADD CHECK (n > 10)",
            "23514",
        ),
        (
            "DELETE FROM t WHERE id > 2",
            "CREATE UNIQUE INDEX ON t ((n > 15))",
            "23505",
        ),
        (
            "ALTER TABLE t DROP CONSTRAINT t_u_key",
            "UPDATE t SET u = 1",
            "23505",
        ),
        (
            "LOCK t; INSERT INTO t VALUES (5)",
            "INSERT INTO child VALUES (1, 5)",
            "23503",
        ),
        ("TRUNCATE t CASCADE", "INSERT INTO t VALUES (1)", "23505"),
    ] {
        let script = format!(
            "
            a: BEGIN; {holder}
            b: BEGIN; {statement} => waits
            a: ROLLBACK
            b resumes => error {code}
            b: ROLLBACK
            a: BEGIN; {holder}
            b: BEGIN; {statement} => waits
            a: COMMIT
            b resumes
            b: COMMIT"
        );
        sessions.run(&script).await;
    }
}

/// ROLLBACK TO rules out a replay, which would hide a conflict. PostgreSQL waits too, but reports a
/// name that was taken meanwhile as 23505.
#[tokio::test]
async fn changes_of_one_name_object_or_dependency_wait_for_each_other() {
    let mut sessions = Sessions::by_default().await;
    let setup = "
        a: SET meridian.read_committed = on; CREATE SCHEMA s; CREATE SCHEMA gone
        b: SET meridian.read_committed = on; CREATE TYPE e AS ENUM ('a'); CREATE SEQUENCE q";
    sessions.run(setup).await;
    let twice = |change| (change, change, "");
    for (first, second, answer) in [
        twice("CREATE TABLE IF NOT EXISTS x (a int)"),
        twice("CREATE OR REPLACE FUNCTION f() RETURNS int LANGUAGE sql AS 'SELECT 1'"),
        twice("DROP FUNCTION IF EXISTS f()"),
        ("ALTER TYPE e ADD VALUE 'b'", "DROP TYPE e", ""),
        (
            "ALTER SEQUENCE q OWNED BY t.n",
            "ALTER SEQUENCE q SET SCHEMA s",
            "error 0A000",
        ),
        ("CREATE PUBLICATION p", "CREATE PUBLICATION p", "error 42710"),
        ("CREATE ROLE r", "CREATE ROLE r", "error 42710"),
        ("GRANT SELECT ON t TO r", "DROP ROLE r", "error 2BP01"),
        twice("DROP SEQUENCE IF EXISTS q"),
        ("CREATE TABLE y (a int)", "CREATE SEQUENCE y", "error 42P07"),
        ("CREATE VIEW v AS TABLE x", "DROP TABLE x", "error 2BP01"),
        ("CREATE VIEW w AS TABLE y", "ALTER TABLE y RENAME a TO b", ""),
        ("DROP TABLE x CASCADE", "CREATE VIEW u AS TABLE x", "error 42P01"),
        ("CREATE TABLE s.x (a int)", "DROP SCHEMA s CASCADE", ""),
        ("DROP SCHEMA gone", "CREATE TABLE gone.x (a int)", "error 3F000"),
    ] {
        let script = format!(
            "
            a: BEGIN; SAVEPOINT s; ROLLBACK TO s; {first}
            b: BEGIN; SAVEPOINT s; ROLLBACK TO s; {second} => waits
            a: COMMIT
            b resumes => {answer}
            b: COMMIT"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_grant_waits_for_the_removal_of_its_grantee() {
    let script = "
        b: CREATE ROLE leaver
        a: BEGIN; DROP ROLE leaver
        b: BEGIN; GRANT SELECT ON t TO leaver => waits
        a: COMMIT
        b resumes => error 42704
        b: ROLLBACK";
    read_committed(script).await;
}

#[tokio::test]
async fn a_definition_that_only_names_a_table_passes_its_holder() {
    let script = "
        a: BEGIN; LOCK t
        b: CREATE FUNCTION f() RETURNS SETOF t LANGUAGE plpgsql AS 'BEGIN END'
        b: CREATE TABLE x (a regclass DEFAULT 't'::regclass)
        a: COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn a_transaction_locks_only_its_first_names() {
    let script = "
        a: SET meridian.read_committed = on
        b: SET meridian.read_committed = on
        a: BEGIN; CREATE TABLE early ()
        a: DO $$ BEGIN FOR i IN 1..512 LOOP EXECUTE 'CREATE SCHEMA s' || i; END LOOP; END $$
        a: CREATE TABLE late ()
        b: CREATE TABLE late ()
        b: CREATE TABLE early () => waits
        c: SELECT locktype FROM pg_locks WHERE pid IN ($a, $b) => object object
        a: ROLLBACK
        b resumes";
    by_default(script).await;
}

#[tokio::test]
async fn a_replaced_routine_and_a_new_label_fail_no_open_user() {
    let script = "
        a: CREATE TYPE e AS ENUM ('a'); CREATE FUNCTION f(int) RETURNS int LANGUAGE sql AS 'SELECT 1'
        a: CREATE TABLE x (v e, n int DEFAULT f(0) CHECK (f(n) > 0))
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; INSERT INTO x VALUES ('a')
        c: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE TABLE y (v e, n int DEFAULT f(0))
        b: CREATE OR REPLACE FUNCTION f(n int DEFAULT 0) RETURNS int STABLE LANGUAGE sql AS 'SELECT 2'
        b: ALTER TYPE e ADD VALUE 'b'
        a: COMMIT
        c: COMMIT
        b: INSERT INTO y VALUES ('b'); TABLE x; TABLE y => a|1 b|2";
    read_committed(script).await;
}

#[tokio::test]
async fn a_grant_on_all_tables_passes_a_later_one() {
    let script = "
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; GRANT SELECT ON ALL TABLES IN SCHEMA public TO PUBLIC
        b: CREATE TABLE x ()
        a: COMMIT
        b: SELECT name FROM unnest(ARRAY['t', 'x']) name WHERE has_table_privilege('public', name, 'SELECT') => t";
    read_committed(script).await;
}

#[tokio::test]
async fn a_restarted_statement_keeps_the_locks_on_its_many_objects() {
    let schemas: Vec<String> = (1..=512).map(|number| format!("s{number}")).collect();
    let schemas = schemas.join(", ");
    let script = format!(
        "
        a: DO $$ BEGIN FOR i IN 1..512 LOOP EXECUTE 'CREATE SCHEMA s' || i; END LOOP; END $$
        b: BEGIN; DROP SCHEMA s1
        a: BEGIN; DO $$ BEGIN DROP SCHEMA IF EXISTS {schemas}; END $$ => waits
        b: COMMIT
        a resumes
        b: CREATE TABLE s2.x () => waits
        a: ROLLBACK
        b resumes"
    );
    read_committed(&script).await;
}

/// Both change a role, so that the commit of `a` has a conflict, and is replayed.
#[tokio::test]
async fn a_replay_does_nothing_that_the_first_run_has_skipped() {
    let cases = [
        (
            "DROP ROLE IF EXISTS r",
            "CREATE ROLE r",
            "to_regrole('r') IS NOT NULL",
        ),
        (
            "DROP TABLE IF EXISTS x",
            "CREATE TABLE x AS SELECT true",
            "(TABLE x)",
        ),
        (
            "DROP INDEX IF EXISTS i",
            "CREATE INDEX i ON t (n)",
            "to_regclass('i') IS NOT NULL",
        ),
        (
            "DROP FUNCTION IF EXISTS f",
            "CREATE FUNCTION f() RETURNS bool RETURN true",
            "f()",
        ),
        (
            "CREATE TABLE IF NOT EXISTS x ()",
            "DROP TABLE x",
            "to_regclass('x') IS NULL",
        ),
    ];
    for mode in ["on", "off"] {
        let mut script = format!("a: SET meridian.read_committed = {mode}");
        for (index, (skipped, other, survives)) in cases.iter().enumerate() {
            script += &format!(
                "
                a: BEGIN; {skipped}; CREATE ROLE a{index}
                c: {other}; CREATE ROLE c{index}
                a: COMMIT
                a: SELECT {survives} AND to_regrole('a{index}') IS NOT NULL => t"
            );
        }
        by_default(&script).await;
    }
}

#[tokio::test]
async fn a_replay_destroys_nothing_that_the_first_run_has_not() {
    let (create, has_row) = ("CREATE TABLE s.x AS SELECT true", "(TABLE s.x)");
    let cases = [
        ("DROP TABLE IF EXISTS s.x, s.y", create, has_row),
        ("DROP TABLE IF EXISTS s.x; CREATE TABLE s.x ()", create, has_row),
        ("DO 'BEGIN DROP TABLE IF EXISTS s.x; END'", create, has_row),
        (
            "CREATE TABLE IF NOT EXISTS s.x (); DROP TABLE s.x",
            create,
            has_row,
        ),
        ("CREATE TABLE IF NOT EXISTS s.x (); TRUNCATE s.x", create, has_row),
        ("DROP SCHEMA s CASCADE", create, has_row),
        (
            "ALTER TABLE s.y DROP IF EXISTS a",
            "ALTER TABLE s.y ADD a bool DEFAULT true",
            "(SELECT a FROM s.y)",
        ),
        (
            "DROP ROLE IF EXISTS r, g",
            "CREATE ROLE r",
            "to_regrole('r') IS NOT NULL",
        ),
    ];
    let mut script = "a: CREATE ROLE g".to_owned();
    for (change, other, survives) in cases {
        script += &format!(
            "
            a: CREATE SCHEMA s; CREATE TABLE s.y AS SELECT 1 AS n
            a: BEGIN; {change}; UPDATE t SET n = n + 1
            c: {other}; UPDATE t SET n = n + 1
            a: COMMIT => error 40001
            c: SELECT {survives}; DROP SCHEMA s CASCADE => t"
        );
    }
    by_default(&script).await;
}

/// In the first round the DROP skips, and in the second it finds what `c` then replaces.
#[tokio::test]
async fn programs_that_start_together_replace_the_definitions_of_each_other() {
    let mut script = "a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN END'".to_owned();
    for start in [
        "DROP VIEW IF EXISTS v; CREATE VIEW v AS SELECT 1",
        "DROP FUNCTION IF EXISTS g; CREATE FUNCTION g() RETURNS int RETURN 1",
        "DROP TRIGGER IF EXISTS r ON t; CREATE TRIGGER r AFTER DELETE ON t EXECUTE FUNCTION f()",
        "DROP POLICY IF EXISTS p ON t; CREATE POLICY p ON t USING (true)",
        "ALTER TABLE t DROP CONSTRAINT IF EXISTS k, ADD CONSTRAINT k CHECK (true)",
        "DROP TABLE IF EXISTS x; CREATE TABLE x (id serial PRIMARY KEY)",
    ] {
        script += &format!("\na: BEGIN; {start}\nc: {start}\na: COMMIT").repeat(2);
    }
    script += "
        a: BEGIN; DROP ROLE IF EXISTS r; CREATE ROLE r
        c: CREATE ROLE r
        a: COMMIT";
    by_default(&script).await;
}

/// The advisory lock holds `a` between its schema changes and their commit.
#[tokio::test]
async fn statements_without_begin_replace_a_table_that_was_filled_meanwhile() {
    let script = "
        b: SELECT pg_advisory_lock(1)
        a: DROP TABLE IF EXISTS x; CREATE TABLE x AS SELECT 1; SELECT FROM pg_advisory_lock(1) WHERE random() > 1 => waits
        c: CREATE TABLE x AS SELECT 2
        b: SELECT pg_advisory_unlock(1) => t
        a resumes
        a: TABLE x => 1";
    by_default(script).await;
}

#[tokio::test]
async fn a_replay_repeats_a_skipped_statement_that_others_need() {
    let script = "
        a: BEGIN; CREATE TABLE IF NOT EXISTS x (n int UNIQUE); CREATE UNIQUE INDEX IF NOT EXISTS x_n_key ON x (n)
        c: CREATE TABLE x (n int)
        a: COMMIT
        a: SELECT to_regclass('x_n_key') => x_n_key
        a: BEGIN; CREATE TABLE IF NOT EXISTS x (n int); INSERT INTO x VALUES (1)
        c: DROP TABLE x
        a: COMMIT
        a: TABLE x => 1";
    by_default(script).await;
}

#[tokio::test]
async fn a_drop_of_several_roles_passes_the_creation_of_one_that_it_has_skipped() {
    let script = "
        a: SET meridian.read_committed = on; CREATE ROLE g
        a: BEGIN; DROP ROLE IF EXISTS r, g
        c: CREATE ROLE r
        a: COMMIT
        a: SELECT to_regrole('r'), to_regrole('g') => r|NULL";
    by_default(script).await;
}

#[tokio::test]
async fn a_schema_change_locks_its_objects_after_a_procedure_has_committed() {
    let mut script =
        "a: CREATE FUNCTION f() RETURNS int RETURN 1; CREATE TYPE e AS ENUM ('a'); CREATE SCHEMA s"
            .to_owned();
    for (first, second, answer) in [
        ("DROP FUNCTION f", "DROP FUNCTION IF EXISTS f", ""),
        (
            "ALTER TYPE e ADD VALUE 'b'",
            "ALTER TYPE e ADD VALUE IF NOT EXISTS 'b'",
            "",
        ),
        (
            "DROP TYPE e",
            "CREATE TABLE kept (); BEGIN DROP TYPE e; EXCEPTION WHEN OTHERS THEN END",
            "",
        ),
        ("CREATE TABLE s.x ()", "DROP SCHEMA s", "error 2BP01"),
    ] {
        script += &format!(
            "
            b: BEGIN; {first}
            a: DO $$ BEGIN COMMIT; {second}; END $$ => waits
            b: COMMIT
            a resumes => {answer}"
        );
    }
    read_committed(&(script + "\nb: TABLE kept")).await;
}

/// PostgreSQL waits too, but reports a name that was taken meanwhile as 23505.
#[tokio::test]
async fn a_procedure_that_has_committed_waits_for_names_and_holds_its_own() {
    let script = "
        a: SET meridian.read_committed = on; CREATE ROLE r
        b: SET meridian.read_committed = on
        c: SET meridian.read_committed = on
        b: BEGIN; CREATE TABLE x ()
        a: DO $$ BEGIN COMMIT; CREATE TABLE y (); CREATE TABLE IF NOT EXISTS x (); END $$ => waits
        c: CREATE TABLE IF NOT EXISTS y () => waits
        b: COMMIT
        a resumes
        c resumes
        b: BEGIN; ALTER ROLE r RENAME TO former; CREATE ROLE r
        a: DO $$ BEGIN COMMIT; ALTER ROLE r CREATEDB; END $$ => waits
        b: COMMIT
        a resumes => error 42704";
    by_default(script).await;
}
