//! Schema changes that pass each other under READ COMMITTED, mostly without a replay.

use super::script::{Sessions, read_committed};

/// Begins a transaction that cannot be replayed.
const BEGIN: &str = "BEGIN; SAVEPOINT s; ROLLBACK TO s";

/// Commits the second change of each case while the first is open. Then the condition must hold.
async fn overtake(setup: &str, cases: &[[&str; 3]]) {
    let mut sessions = Sessions::read_committed().await;
    sessions.run(&format!("a: {setup}")).await;
    for [open, other, has_both] in cases {
        let script = format!(
            "
            a: {BEGIN}; {open}
            b: {other}
            a: SELECT 1; COMMIT => 1
            b: SELECT 1 WHERE {has_both} => 1"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn an_object_passes_the_changes_of_dependencies_that_do_not_concern_it() {
    let setup = "CREATE INDEX i ON t (n); CREATE EXTENSION citext; CREATE ROLE heir; CREATE ROLE testator; \
        CREATE TABLE estate (); ALTER TABLE estate OWNER TO testator; \
        CREATE FUNCTION f(n int DEFAULT 1) RETURNS int RETURN n; \
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO heir";
    let cases = [
        [
            "ALTER TABLE child ADD more int",
            "DROP INDEX i; ALTER TABLE t DROP n",
            "NOT EXISTS (SELECT more FROM child)",
        ],
        [
            "CREATE FUNCTION g() RETURNS SETOF t LANGUAGE plpgsql AS 'BEGIN END'",
            "ALTER TABLE t DROP u",
            "NOT EXISTS (SELECT FROM g())",
        ],
        [
            "CREATE VIEW v AS SELECT f()",
            "CREATE OR REPLACE FUNCTION f(n int DEFAULT 2) RETURNS int RETURN n",
            "(TABLE v) = 2",
        ],
        [
            "CREATE TABLE x (); CREATE EXTENSION hstore",
            "DROP EXTENSION citext; CREATE EXTENSION pgcrypto",
            "(SELECT count(*) FROM pg_extension WHERE extname <> 'plpgsql') = 2",
        ],
        [
            "CREATE TABLE y ()",
            "ALTER DEFAULT PRIVILEGES REVOKE SELECT ON TABLES FROM heir",
            "has_table_privilege('heir', 'y', 'SELECT')",
        ],
        [
            "REASSIGN OWNED BY testator TO heir",
            "ALTER TABLE y OWNER TO testator",
            "(SELECT tablename FROM pg_tables WHERE tableowner = 'heir') = 'estate'",
        ],
    ];
    overtake(setup, &cases).await;
}

#[tokio::test]
async fn new_queries_and_dropped_extensions_are_waited_for() {
    let mut script = "a: CREATE VIEW v AS SELECT id FROM t; CREATE EXTENSION citext".to_owned();
    for (open, other) in [
        (
            "CREATE POLICY p ON child USING (EXISTS (SELECT FROM t))",
            "ALTER TABLE t DROP n",
        ),
        (
            "CREATE FUNCTION f() RETURNS int RETURN (SELECT max(id) FROM t)",
            "ALTER TABLE t DROP u",
        ),
        (
            "CREATE OR REPLACE VIEW v AS SELECT id FROM t WHERE id > 1",
            "ALTER TABLE t ADD n int",
        ),
        ("DROP EXTENSION citext", "DROP EXTENSION IF EXISTS citext"),
    ] {
        script +=
            &format!("\na: {BEGIN}; {open}\nb: {BEGIN}; {other} => waits\na: COMMIT\nb resumes\nb: COMMIT");
    }
    read_committed(&script).await;
}
