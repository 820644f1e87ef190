//! A rename passes the writers and the changes of whatever names its object.

use super::schema_locks::pass_each_other;
use super::script::{Sessions, read_committed};

/// After this, a transaction is not replayed, so that every conflict shows.
const NO_REPLAY: &str = "SAVEPOINT s; ROLLBACK TO s";
const OBJECTS: &str = "CREATE FUNCTION s.f(int) RETURNS int IMMUTABLE RETURN 1; \
    CREATE FUNCTION s.g(int) RETURNS int IMMUTABLE RETURN 2; \
    CREATE TYPE s.e AS ENUM ('a', 'b'); CREATE DOMAIN s.d AS int CHECK (s.f(VALUE) = 1); \
    CREATE TABLE s.x (a int DEFAULT s.f(0) CHECK (s.f(a) = 1), e s.e DEFAULT 'a', d s.d, \
        b int GENERATED ALWAYS AS (s.f(a)) STORED); \
    CREATE INDEX i ON s.x (s.f(a)); CREATE VIEW s.v AS SELECT s.f(0) n";
const RENAME: &str = "ALTER FUNCTION s.f RENAME TO h";
const SWAP: &str = "ALTER FUNCTION s.f RENAME TO h; ALTER FUNCTION s.g RENAME TO f; \
    ALTER FUNCTION s.h RENAME TO g";
const SWAP_LABELS: &str = "ALTER TYPE s.e RENAME VALUE 'a' TO 'c'; \
    ALTER TYPE s.e RENAME VALUE 'b' TO 'a'; ALTER TYPE s.e RENAME VALUE 'c' TO 'b'";
const INSERT: &str = "INSERT INTO s.x DEFAULT VALUES";

#[tokio::test]
async fn a_rename_passes_the_writers_and_changes_of_dependents() {
    let is_followed = "pg_get_indexdef('s.i'::regclass) LIKE '%s.h(a)%'";
    let is_extended = format!("{is_followed} AND NOT EXISTS (SELECT c FROM s.x)");
    let there_and_back = format!("{RENAME}; ALTER FUNCTION s.h RENAME TO f");
    let is_dropped = "to_regclass('s.x') IS NULL";
    let cases = [
        (RENAME, INSERT, "(SELECT b FROM s.x) = s.h(0)"),
        (INSERT, SWAP_LABELS, "(SELECT e FROM s.x) = 'b'"),
        ("LOCK s.x", RENAME, is_followed),
        (RENAME, "ALTER TABLE s.x ADD c int", is_extended.as_str()),
        (RENAME, SWAP_LABELS, is_followed),
        ("DROP TABLE s.x; DROP DOMAIN s.d", RENAME, is_dropped),
        (there_and_back.as_str(), "DROP TABLE s.x", is_dropped),
        (RENAME, "DROP VIEW s.v", "to_regclass('s.v') IS NULL"),
    ];
    pass_each_other(OBJECTS, &cases).await;
}

#[tokio::test]
async fn new_definitions_keep_their_objects() {
    let (view, calls_f) = ("CREATE VIEW s.w AS SELECT s.f(0)", "(TABLE s.w) = 1");
    let retake = format!("{RENAME}; CREATE FUNCTION s.f(int) RETURNS int RETURN 3");
    let cases = [
        (SWAP, view, calls_f),
        (retake.as_str(), view, calls_f),
        ("DROP FUNCTION s.g; ALTER FUNCTION s.f RENAME TO g", view, calls_f),
        (
            SWAP,
            "CREATE OR REPLACE VIEW s.v AS SELECT s.g(0) n",
            "(TABLE s.v) = 2",
        ),
        (
            SWAP_LABELS,
            "CREATE VIEW s.w AS SELECT 'a'::s.e",
            "(TABLE s.w) = 'b'",
        ),
        (
            "CREATE INDEX j ON s.x (s.f(b))",
            RENAME,
            "pg_get_indexdef('s.j'::regclass) LIKE '%s.h(b)%'",
        ),
    ];
    pass_each_other(OBJECTS, &cases).await;
}

#[tokio::test]
async fn a_view_is_dropped_beside_renames_in_its_table() {
    let case = (
        "ALTER TABLE s.x RENAME a TO b; ALTER TABLE s.x RENAME TO y",
        "DROP VIEW s.v",
        "to_regclass('s.v') IS NULL AND NOT EXISTS (SELECT b FROM s.y)",
    );
    pass_each_other("CREATE TABLE s.x (a int); CREATE VIEW s.v AS TABLE s.x", &[case]).await;
}

#[tokio::test]
async fn the_rename_of_an_attribute_passes_writers() {
    let setup = "CREATE TYPE s.p AS (a int); CREATE TABLE s.x (p s.p); CREATE INDEX i ON s.x (((p).a))";
    let case = (
        "INSERT INTO s.x VALUES ('(1)')",
        "ALTER TYPE s.p RENAME ATTRIBUTE a TO b",
        "pg_get_indexdef('s.i'::regclass) LIKE '%).b%' AND (SELECT (p).b FROM s.x) = 1",
    );
    pass_each_other(setup, &[case]).await;
}

#[tokio::test]
async fn a_body_that_has_waited_for_its_table_looks_the_name_up_again() {
    let script = format!(
        "
        c: CREATE TABLE x AS SELECT 1 a; CREATE TABLE y AS SELECT 2 a
        a: BEGIN; ALTER TABLE x RENAME TO z; ALTER TABLE y RENAME TO x
        b: BEGIN; {NO_REPLAY}; CREATE FUNCTION f() RETURNS int RETURN (SELECT a FROM x) => waits
        a: COMMIT
        b resumes
        b: COMMIT
        c: SELECT f() => 2"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn savepoints_follow_the_names_of_schemas() {
    let script = format!(
        "
        c: CREATE SCHEMA s; {OBJECTS}
        a: BEGIN; {NO_REPLAY}; CREATE VIEW s.w AS SELECT s.f(0); SAVEPOINT t; DROP VIEW s.w
        b: ALTER SCHEMA s RENAME TO r; CREATE SCHEMA n; ALTER FUNCTION r.f SET SCHEMA n
        a: TABLE r.v => 1
        a: ROLLBACK TO t; COMMIT
        b: TABLE r.w => 1"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn optimistic_writers_pass_a_rename_and_a_further_change() {
    let mut sessions = Sessions::by_default().await;
    for level in ["REPEATABLE READ", "SERIALIZABLE"] {
        let script = format!(
            "
            c: CREATE SCHEMA s; {OBJECTS}; CREATE POLICY p ON s.x USING (s.f(a) = 1)
            a: BEGIN ISOLATION LEVEL {level}; {NO_REPLAY}; {INSERT}
            b: {RENAME}; ALTER DOMAIN s.d RENAME TO r
            b: ALTER TABLE s.x ADD c int
            a: COMMIT
            c: SELECT b FROM s.x => 1
            c: DROP SCHEMA s CASCADE"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_serializable_caller_notices_a_successor_with_other_parameters() {
    let script = format!(
        "
        c: CREATE SCHEMA s; {OBJECTS}
        a: BEGIN ISOLATION LEVEL SERIALIZABLE; {NO_REPLAY}; INSERT INTO s.x (a) VALUES (s.f(0))
        b: {RENAME}; CREATE FUNCTION s.f(bigint) RETURNS int RETURN 3
        a: COMMIT => error 40001"
    );
    Sessions::by_default().await.run(&script).await;
}

#[tokio::test]
async fn a_policy_keeps_its_function_in_an_older_snapshot() {
    let script = format!(
        "
        c: CREATE SCHEMA s; {OBJECTS}; CREATE POLICY p ON s.x USING (s.f(a) = 1)
        c: ALTER TABLE s.x ENABLE ROW LEVEL SECURITY
        a: BEGIN ISOLATION LEVEL REPEATABLE READ; {NO_REPLAY}; SET ROLE pg_write_all_data; {INSERT}
        b: {SWAP}
        a: {INSERT}; COMMIT; RESET ROLE
        c: SELECT sum(b) FROM s.x => 2"
    );
    Sessions::by_default().await.run(&script).await;
}

#[tokio::test]
async fn a_rename_waits_for_writers_below_cluster_version_13() {
    let mut sessions = Sessions::relayed().await;
    sessions.cluster().relay.set_version(12);
    let script = format!(
        "
        c: CREATE SCHEMA s; {OBJECTS}
        a: SET meridian.read_committed = on
        a: BEGIN; {INSERT}
        b: {RENAME} => waits
        a: COMMIT
        b resumes"
    );
    sessions.run(&script).await;
}
