//! Schema changes that pass each other under READ COMMITTED, mostly without a replay.

use tokio::time::sleep;

use super::script::{Sessions, WAITS_APART, read_committed};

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
        CREATE TABLE estate (); ALTER TABLE estate OWNER TO testator; CREATE EXTENSION pg_trgm; \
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
            "CREATE TABLE copies (v child)",
            "ALTER TABLE child DROP CONSTRAINT child_pkey",
            "NOT EXISTS (TABLE copies)",
        ],
        [
            "CREATE VIEW v AS SELECT f()",
            "CREATE OR REPLACE FUNCTION f(n int DEFAULT 2) RETURNS int RETURN n",
            "(TABLE v) = 2",
        ],
        [
            "CREATE TABLE x (); CREATE EXTENSION hstore",
            "DROP EXTENSION citext; CREATE EXTENSION pgcrypto",
            "(SELECT count(*) FROM pg_extension WHERE extname <> 'plpgsql') = 3",
        ],
        [
            "CREATE TABLE y ()",
            "ALTER DEFAULT PRIVILEGES REVOKE SELECT ON TABLES FROM heir",
            "has_table_privilege('heir', 'y', 'SELECT')",
        ],
        [
            "CREATE TABLE notes (s text); CREATE INDEX ON notes USING gin (s gin_trgm_ops)",
            "DROP EXTENSION hstore",
            "NOT EXISTS (TABLE notes)",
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

#[tokio::test]
async fn changes_of_different_roles_and_memberships_pass_each_other() {
    let cases = [
        [
            "CREATE ROLE m3; GRANT m3 TO CURRENT_USER",
            "CREATE ROLE m4; GRANT m4 TO CURRENT_USER",
            "to_regrole('m3') <> to_regrole('m4')",
        ],
        [
            "GRANT m3 TO m1",
            "REVOKE m2 FROM m1; ALTER ROLE m1 CREATEDB",
            "pg_has_role('m1', 'm3', 'MEMBER') AND NOT pg_has_role('m1', 'm2', 'MEMBER')",
        ],
        [
            "ALTER ROLE m1 RENAME TO m5",
            "CREATE ROLE m6",
            "pg_has_role('m5', 'm3', 'MEMBER') AND to_regrole('m6') IS NOT NULL",
        ],
        [
            "DROP ROLE m5",
            "DROP ROLE m6",
            "coalesce(to_regrole('m5'), to_regrole('m6')) IS NULL",
        ],
    ];
    overtake(
        "CREATE ROLE m1; CREATE ROLE m2; GRANT m2 TO m1, CURRENT_USER",
        &cases,
    )
    .await;
}

#[tokio::test]
async fn changes_of_roles_and_databases_follow_those_in_other_databases() {
    let mut sessions = Sessions::by_default().await;
    sessions.run("a: CREATE DATABASE other").await;
    sessions.move_b_to("other").await;
    let script = format!(
        "
        a: SET meridian.read_committed = on; CREATE ROLE r; CREATE ROLE idle
        b: SET meridian.read_committed = on
        b: {BEGIN}; DROP ROLE idle
        a: CREATE TABLE x ()
        b: COMMIT
        a: BEGIN; GRANT SELECT ON x TO r
        b: BEGIN; DROP ROLE r => waits
        a: COMMIT
        b resumes => error 2BP01
        b: ROLLBACK
        a: BEGIN; CREATE ROLE twin
        b: BEGIN; CREATE ROLE twin => waits
        a: COMMIT
        b resumes => error 42710
        b: ROLLBACK
        a: {BEGIN}; ALTER DATABASE meridian SET work_mem = 999; GRANT CREATE ON DATABASE other TO r
        a: ALTER ROLE r SET work_mem = 999
        b: GRANT CREATE ON DATABASE meridian TO r; CREATE TABLE y ()
        b: ALTER ROLE r IN DATABASE other SET work_mem = 999
        a: COMMIT; SELECT count(*) FROM pg_db_role_setting => 3
        a: SELECT has_database_privilege('r', 'meridian', 'CREATE') => t
        b: SELECT has_database_privilege('r', 'other', 'CREATE') => t"
    );
    sessions.run(&script).await;
}

#[tokio::test]
async fn a_replay_follows_a_default_grantee_that_another_database_has_renamed() {
    let mut sessions = Sessions::by_default().await;
    sessions.run("a: CREATE DATABASE other").await;
    sessions.move_b_to("other").await;
    let script = "
        a: SET meridian.read_committed = on; CREATE ROLE r
        a: ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO r
        a: BEGIN; CREATE TABLE x ()
        b: ALTER ROLE r RENAME TO q; CREATE ROLE r
        a: SELECT 1; COMMIT => 1
        a: SELECT has_table_privilege('q', 'x', 'SELECT'), has_table_privilege('r', 'x', 'SELECT') => t|f";
    sessions.run(script).await;
}

/// Only a replay checks the new table against the new constraint.
#[tokio::test]
async fn the_replay_of_a_migration_keeps_the_results_of_its_first_queries() {
    let script = "
        a: CREATE DOMAIN d AS int
        a: BEGIN; SELECT count(*) FROM t; CREATE TABLE x (v d) => 4
        b: INSERT INTO t VALUES (5); ALTER DOMAIN d ADD CHECK (VALUE > 0)
        a: COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn only_the_validation_of_a_domain_waits_for_writers() {
    let script = format!(
        "
        a: CREATE DOMAIN d AS int; CREATE TABLE x (v d)
        a: {BEGIN}; INSERT INTO x VALUES (0); CREATE TABLE y (v d)
        b: ALTER DOMAIN d ADD CHECK (VALUE > 0) NOT VALID
        a: INSERT INTO x VALUES (1); SAVEPOINT r
        a: INSERT INTO x VALUES (0) => error 23514
        b: ALTER DOMAIN d VALIDATE CONSTRAINT d_check => waits
        a: ROLLBACK TO r; COMMIT
        b resumes => error 23514"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn generated_names_and_an_idle_revoke_hold_up_nobody() {
    let cases = [
        [
            "CREATE INDEX ON t (n)",
            "CREATE INDEX ON t (n)",
            "to_regclass('t_n_idx') <> to_regclass('t_n_idx1')",
        ],
        [
            "REVOKE SELECT (a) ON x FROM PUBLIC",
            "DROP TABLE x",
            "to_regclass('x') IS NULL",
        ],
    ];
    overtake("CREATE TABLE x (a int)", &cases).await;
}

#[tokio::test]
async fn a_revoke_that_has_missed_a_membership_is_not_merged() {
    let script = format!(
        "
        a: SET meridian.read_committed = on; CREATE ROLE r; CREATE ROLE g
        a: {BEGIN}; CREATE ROLE other
        b: GRANT g TO r
        a: REVOKE g FROM r; COMMIT => error 40001"
    );
    Sessions::by_default().await.run(&script).await;
}

/// For scripts whose roles must not stay on a PostgreSQL server. Only `a` takes locks.
async fn beside_optimistic(script: &str) {
    let mut sessions = Sessions::by_default().await;
    sessions
        .run("a: SET meridian.read_committed = on; CREATE ROLE r; CREATE ROLE g")
        .await;
    sessions.run(script).await;
}

#[tokio::test]
async fn roles_pass_other_memberships_and_settings() {
    beside_optimistic(&format!(
        "
        a: ALTER ROLE r SET work_mem = 999
        a: {BEGIN}; CREATE ROLE other; ALTER ROLE r RESET ALL
        b: GRANT g TO r; ALTER ROLE r IN DATABASE meridian SET work_mem = 888
        a: GRANT other TO r; COMMIT
        a: SELECT pg_has_role('r', 'g', 'MEMBER') AND pg_has_role('r', 'other', 'MEMBER') => t
        a: SELECT setconfig[1] FROM pg_db_role_setting => work_mem=888"
    ))
    .await;
}

/// PostgreSQL renews its cache of roles only with a new lock, such as that for `TABLE child`.
#[tokio::test]
async fn a_transaction_that_has_changed_roles_sees_those_of_others() {
    let script = format!(
        "
        a: CREATE ROLE n0
        a: {BEGIN}; RELEASE s; CREATE ROLE n1
        b: CREATE ROLE n2; DROP ROLE n0
        a: GRANT n2 TO n1; GRANT SELECT ON t TO n2
        b: ALTER ROLE n2 CREATEDB
        a: TABLE child; ALTER ROLE n2 LOGIN; COMMIT
        b: SELECT rolcreatedb, rolcanlogin FROM pg_roles WHERE rolname IN ('n0', 'n2') => t|t
        b: SELECT has_table_privilege('n1', 't', 'SELECT') => t
        a: BEGIN; CREATE ROLE n3; SAVEPOINT s
        b: CREATE ROLE n4
        a: SELECT 1; ROLLBACK TO s; COMMIT => 1
        b: SELECT to_regrole('n3') <> to_regrole('n4') => t"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_commit_with_a_token_merges_roles() {
    let mut sessions = Sessions::by_default().await;
    sessions
        .run("a: SET meridian.read_committed = on\na: BEGIN; CREATE ROLE r")
        .await;
    sessions
        .client("a")
        .batch_execute("SHOW meridian.commit_token")
        .await
        .unwrap();
    let script = "
        b: CREATE ROLE g
        a: COMMIT
        a: SELECT to_regrole('r') <> to_regrole('g') => t";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_grant_is_not_merged_after_its_author_has_lost_the_right() {
    beside_optimistic(&format!(
        "
        a: CREATE ROLE boss; GRANT g TO boss WITH ADMIN OPTION
        a: {BEGIN}; SET ROLE boss; GRANT g TO r; RESET ROLE
        b: REVOKE g FROM boss
        a: COMMIT => error 40001"
    ))
    .await;
}

#[tokio::test]
async fn a_change_of_roles_passes_no_grant_to_the_next_holder_of_a_name() {
    let grants = [
        "CREATE TABLE x (); GRANT ALL ON x",
        "GRANT ALL ON t",
        "GRANT CREATE ON DATABASE meridian",
    ];
    let cases = grants.map(|grant| {
        format!(
            "
            a: BEGIN; {grant} TO r
            b: DROP ROLE r; CREATE ROLE r
            a: CREATE ROLE other => error 42704
            a: ROLLBACK"
        )
    });
    beside_optimistic(&cases.concat()).await;
}

#[tokio::test]
async fn newer_roles_pass_no_grant_to_the_next_holder_of_a_name() {
    beside_optimistic(
        "
        a: BEGIN; CREATE ROLE other; GRANT ALL ON t TO r
        b: DROP ROLE r; CREATE ROLE r
        a: SELECT 1 => 1
        a: COMMIT => error 40001
        b: SELECT has_table_privilege('r', 't', 'SELECT') => f",
    )
    .await;
}

#[tokio::test]
async fn a_replay_after_newer_roles_passes_no_grant_to_the_next_holder_of_a_name() {
    beside_optimistic(
        "
        a: BEGIN; CREATE ROLE other; GRANT ALL ON t TO r
        c: ALTER ROLE r RENAME TO former; CREATE ROLE r
        a: SELECT 1 => 1
        c: CREATE ROLE last
        a: COMMIT
        a: SELECT has_table_privilege('r', 't', 'SELECT') => f
        a: SELECT has_table_privilege('former', 't', 'SELECT') => t",
    )
    .await;
}

/// The next holder of the name gets the same state, so that the results of a replay are the same.
#[tokio::test]
async fn no_statement_reaches_the_next_holder_of_a_name() {
    let cases = [
        ("", "GRANT g TO r"),
        ("", "GRANT r TO g"),
        ("GRANT g TO r", "REVOKE g FROM r"),
        ("", "CREATE ROLE other IN ROLE r"),
        ("", "ALTER ROLE r CREATEDB"),
        ("", "DO 'BEGIN ALTER ROLE r PASSWORD ''secret''; END'"),
        ("", "ALTER ROLE r RENAME TO other"),
        ("", "DROP ROLE IF EXISTS r"),
        ("", "ALTER ROLE r SET work_mem = 999"),
        ("ALTER ROLE r SET work_mem = 999", "ALTER ROLE r RESET ALL"),
        (
            "GRANT CREATE ON DATABASE meridian TO r",
            "REVOKE CREATE ON DATABASE meridian FROM r",
        ),
    ];
    // Under READ COMMITTED, the removal waits for these.
    let of_tables = [
        ("GRANT SELECT ON t TO r", "REVOKE SELECT ON t FROM r"),
        ("ALTER TABLE t OWNER TO r", "REASSIGN OWNED BY r TO g"),
        ("ALTER TABLE child OWNER TO r", "DROP OWNED BY r"),
    ];
    let clear = "REASSIGN OWNED BY r TO g; DROP OWNED BY r; DROP ROLE r";
    let mut sessions = Sessions::by_default().await;
    sessions.run("a: CREATE ROLE g").await;
    for (mode, more) in [("off", of_tables.as_slice()), ("on", [].as_slice())] {
        for (index, (state, change)) in cases.iter().chain(more).enumerate() {
            let rename = format!("ALTER ROLE r RENAME TO former_{mode}_{index}");
            for removal in [rename.as_str(), clear] {
                let script = format!(
                    "
                    a: SET meridian.read_committed = {mode}; CREATE ROLE r; {state}
                    a: BEGIN; {change}
                    c: {removal}; CREATE ROLE r; {state}
                    a: COMMIT => error 40001
                    c: {clear}"
                );
                sessions.run(&script).await;
            }
        }
    }
}

#[tokio::test]
async fn a_replay_passes_the_removal_of_other_roles() {
    let script = "
        a: CREATE ROLE r; CREATE ROLE g; CREATE ROLE idle
        a: BEGIN; DROP ROLE r; CREATE ROLE r; CREATE ROLE own; GRANT g TO r, own
        c: DROP ROLE idle; CREATE ROLE own
        c: DROP ROLE own
        a: COMMIT; SELECT pg_has_role('r', 'g', 'MEMBER') => t";
    Sessions::by_default().await.run(script).await;
}

#[tokio::test]
async fn a_setting_reaches_a_role_that_is_newer_than_its_transaction() {
    beside_optimistic(
        "
        a: BEGIN; TABLE child
        c: DROP ROLE r; CREATE ROLE r
        a: ALTER ROLE r SET work_mem = 999; COMMIT
        a: SELECT setconfig[1] FROM pg_db_role_setting => work_mem=999",
    )
    .await;
}

/// PostgreSQL's REVOKE does not wait, and reaches the renamed role.
#[tokio::test]
async fn a_statement_that_has_waited_for_a_rename_neither_misses_its_role_nor_takes_another() {
    let mut sessions = Sessions::by_default().await;
    let setup = "a: SET meridian.read_committed = on\nb: SET meridian.read_committed = on";
    sessions.run(setup).await;
    let cases = [
        ("", "REVOKE ALL ON t FROM r"),
        ("", "BEGIN; CREATE ROLE other; REVOKE ALL ON t FROM r"),
        ("", "BEGIN; DO 'BEGIN REVOKE ALL ON t FROM r; END'"),
        ("CREATE ROLE r", "BEGIN; ALTER ROLE r CREATEDB"),
    ];
    for (index, (successor, change)) in cases.into_iter().enumerate() {
        let script = format!(
            "
            a: CREATE ROLE r; GRANT ALL ON t TO r
            a: BEGIN; ALTER ROLE r RENAME TO former_{index}; {successor}
            b: {change} => waits
            a: COMMIT
            b resumes => error 42704
            b: ROLLBACK"
        );
        sessions.run(&script).await;
    }
    let script = "
        a: BEGIN; DROP ROLE r
        b: DROP ROLE IF EXISTS r => waits
        a: COMMIT
        b resumes";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_rename_leaves_no_privilege_for_its_database_to_the_old_name() {
    beside_optimistic(
        "
        a: BEGIN; ALTER ROLE r RENAME TO former
        b: GRANT CREATE ON DATABASE meridian TO r
        a: COMMIT
        a: CREATE ROLE r
        a: SELECT has_database_privilege('r', 'meridian', 'CREATE') => f
        a: SELECT has_database_privilege('former', 'meridian', 'CREATE') => t",
    )
    .await;
}

#[tokio::test]
async fn a_migration_with_one_snapshot_repeats_its_first_queries() {
    let cases = ["REPEATABLE READ", "SERIALIZABLE"].map(|level| {
        format!(
            "
            a: UPDATE t SET n = 0
            a: BEGIN ISOLATION LEVEL {level}; SELECT max(n) FROM t => 0
            a: CREATE TABLE x (); UPDATE t SET n = n + 1
            b: UPDATE t SET n = n + 1
            a: COMMIT => error 40001"
        )
    });
    beside_optimistic(&cases.concat()).await;
}

#[tokio::test]
async fn a_writer_passes_drop_owned() {
    let case = [
        "INSERT INTO t VALUES (6)",
        "DROP OWNED BY w",
        "NOT has_table_privilege('w', 't', 'INSERT') AND 6 IN (SELECT id FROM t)",
    ];
    overtake("CREATE ROLE w; GRANT ALL ON t TO w", &[case]).await;
}

/// PostgreSQL's does not wait: its sessions know their role by its OID.
#[tokio::test]
async fn a_rename_waits_for_a_writer_that_acts_as_the_role() {
    let script = format!(
        "
        a: CREATE ROLE w1; GRANT ALL ON t TO w1
        a: {BEGIN}; SET LOCAL ROLE w1; INSERT INTO t VALUES (5)
        b: ALTER ROLE w1 RENAME TO w2 => waits
        a: INSERT INTO t VALUES (6); COMMIT
        b resumes"
    );
    Sessions::read_committed().await.run(&script).await;
}

#[tokio::test]
async fn a_rename_holds_up_no_new_writer() {
    let script = format!(
        "
        a: CREATE ROLE team; CREATE ROLE mate IN ROLE team; GRANT ALL ON t TO team
        a: BEGIN; INSERT INTO t VALUES (5)
        b: BEGIN; ALTER ROLE team RENAME TO crew => waits
        c: {BEGIN}; SET LOCAL lock_timeout = 1; SET LOCAL ROLE mate; INSERT INTO t VALUES (6)
        a: COMMIT
        b resumes
        b: COMMIT
        c: INSERT INTO t VALUES (7); COMMIT
        c: BEGIN; INSERT INTO t VALUES (8)
        b: SET meridian.read_committed = off
        b: ALTER ROLE crew RENAME TO team => waits
        a: BEGIN; SET LOCAL lock_timeout = 1; INSERT INTO t VALUES (9)
        c: COMMIT
        b resumes
        a: COMMIT"
    );
    Sessions::read_committed().await.run(&script).await;
}

#[tokio::test]
async fn a_change_of_attributes_and_a_new_holder_of_the_type_wait_for_each_other() {
    let script = format!(
        "
        a: CREATE TYPE pair AS (a int)
        a: BEGIN; ALTER TYPE pair ADD ATTRIBUTE b int
        b: {BEGIN}; CREATE TABLE x (v pair) => waits
        a: COMMIT
        b resumes
        b: INSERT INTO x VALUES ('(1,2)'); COMMIT"
    );
    // PostgreSQL does not wait here, because it rewrites no values.
    let reverse = "
        b: BEGIN; CREATE TABLE y (v pair[]); INSERT INTO y VALUES (ARRAY[(1, 2)::pair])
        a: ALTER TYPE pair DROP ATTRIBUTE a => waits
        b: COMMIT
        a resumes
        a: SELECT v, (TABLE x) FROM y => {(2)}|(2)";
    let is_postgres = std::env::var("POSTGRES").is_ok();
    read_committed(&(script + if is_postgres { "" } else { reverse })).await;
}

/// PostgreSQL does not wait here.
#[tokio::test]
async fn a_change_of_attributes_holds_nothing_while_it_waits_for_a_new_holder() {
    let script = "
        a: CREATE TYPE pair AS (a int); CREATE TABLE x (v pair)
        b: BEGIN; CREATE TABLE y (v pair)
        a: ALTER TYPE pair ADD ATTRIBUTE c int => waits
        b: INSERT INTO x VALUES ('(1)'); ALTER TYPE pair ADD ATTRIBUTE b int; COMMIT
        a resumes
        a: TABLE x => (1,,)";
    Sessions::read_committed().await.run(script).await;
}

#[tokio::test]
async fn a_new_view_admits_a_concurrent_refresh_but_no_drop_after_it() {
    let script = format!(
        "
        a: CREATE MATERIALIZED VIEW m AS TABLE t; CREATE UNIQUE INDEX ON m (id)
        a: {BEGIN}; CREATE VIEW v AS TABLE m
        b: REFRESH MATERIALIZED VIEW CONCURRENTLY m
        b: DROP MATERIALIZED VIEW m => waits
        a: COMMIT
        b resumes => error 2BP01"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn privileges_follow_the_concurrent_rename_of_their_role() {
    let cases = [
        [
            "GRANT INSERT ON t TO g1",
            "ALTER ROLE g1 RENAME TO g2",
            "has_table_privilege('g2', 't', 'INSERT')",
        ],
        [
            "ALTER ROLE g2 RENAME TO g3",
            "GRANT INSERT ON child TO g2",
            "has_table_privilege('g3', 't', 'INSERT') AND has_table_privilege('g3', 'child', 'INSERT')",
        ],
        // Both write the descriptor of `pg_catalog`.
        [
            "ALTER ROLE g3 RENAME TO g4",
            "ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC",
            "has_table_privilege('g4', 't', 'INSERT') AND EXISTS (SELECT 1 FROM pg_default_acl)",
        ],
        [
            "ALTER ROLE g4 RENAME TO g5",
            "ALTER ROLE h1 RENAME TO h2",
            "has_table_privilege('g5', 't', 'INSERT') AND NOT has_table_privilege('h2', 't', 'INSERT')",
        ],
    ];
    overtake("CREATE ROLE g1; CREATE ROLE h1", &cases).await;
}

#[tokio::test]
async fn a_refresh_passes_a_new_constant_that_names_its_view() {
    let case = [
        "CREATE TABLE x (a regclass DEFAULT 'm'::regclass)",
        "REFRESH MATERIALIZED VIEW m",
        "to_regclass('x') IS NOT NULL",
    ];
    overtake("CREATE MATERIALIZED VIEW m AS TABLE t", &[case]).await;
}

/// PostgreSQL 18.6 waits in all these cases, and 15 only in the last.
#[tokio::test]
async fn a_drop_waits_for_a_new_user_that_locks_no_relation() {
    let mut script = "a: CREATE EXTENSION citext; CREATE EXTENSION pg_trgm; CREATE SCHEMA s".to_owned();
    for (open, dropped, answer) in [
        (
            "CREATE TABLE x (a regclass DEFAULT 'child'::regclass)",
            "TABLE child",
            "error 2BP01",
        ),
        ("CREATE TABLE y (a citext)", "EXTENSION citext", "error 2BP01"),
        (
            "CREATE TABLE z (a text); CREATE INDEX ON z USING gin (a gin_trgm_ops)",
            "EXTENSION pg_trgm",
            "error 2BP01",
        ),
        ("CREATE PUBLICATION p FOR TABLES IN SCHEMA s", "SCHEMA s", ""),
    ] {
        script +=
            &format!("\na: {BEGIN}; {open}\nb: DROP {dropped} => waits\na: COMMIT\nb resumes => {answer}");
    }
    read_committed(&script).await;
}

/// In PostgreSQL, `a` does not wait, and so goes first too.
#[tokio::test]
async fn two_new_holders_of_a_type_change_it_one_after_the_other() {
    let mut sessions = Sessions::by_default().await;
    let script = "
        a: SET meridian.read_committed = on; CREATE TYPE pair AS (a int)
        b: SET meridian.read_committed = on
        a: BEGIN; CREATE TABLE x (v pair); INSERT INTO x VALUES ('(1)')
        b: BEGIN; CREATE TABLE y (v pair); INSERT INTO y (v.a) VALUES (2)
        a: ALTER TYPE pair ADD ATTRIBUTE b int => waits";
    sessions.run(script).await;
    sleep(WAITS_APART).await;
    let script = "
        b: ALTER TYPE pair ADD ATTRIBUTE c int => waits
        a resumes
        a: COMMIT
        b resumes
        b: COMMIT; TABLE x; TABLE y => (1,,) (2,,)";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_new_holder_of_a_row_type_waits_for_a_change_of_its_table() {
    let script = format!(
        "
        a: BEGIN; ALTER TABLE child ADD more int
        b: {BEGIN}; CREATE TABLE x (v child[]) => waits
        a: COMMIT
        b resumes
        a: LOCK child NOWAIT; SELECT 1 => 1
        b: INSERT INTO x VALUES (ARRAY['(1,2,3)'::child]); COMMIT"
    );
    read_committed(&script).await;
}

#[tokio::test]
async fn a_transaction_that_has_changed_a_database_or_settings_sees_those_of_others() {
    beside_optimistic(&format!(
        "
        a: {BEGIN}; RELEASE s; ALTER DATABASE meridian SET work_mem = 999; ALTER ROLE r SET work_mem = 999
        b: GRANT CREATE ON DATABASE meridian TO r, g; ALTER ROLE r IN DATABASE meridian SET work_mem = 888
        a: GRANT SELECT ON ALL TABLES IN SCHEMA public TO g
        a: REVOKE CREATE ON DATABASE meridian FROM r; ALTER ROLE r IN DATABASE meridian SET lock_timeout = 777
        b: COMMENT ON DATABASE meridian IS 'kept'
        a: COMMIT
        a: SELECT has_database_privilege(name, 'meridian', 'CREATE') FROM unnest(ARRAY['r', 'g']) name => f t
        a: SELECT sum(cardinality(setconfig)) FROM pg_db_role_setting => 4
        a: SELECT description FROM pg_shdescription WHERE description = 'kept' => kept"
    ))
    .await;
}

#[tokio::test]
async fn a_merged_database_keeps_no_privilege_for_the_old_name_of_a_role() {
    beside_optimistic(&format!(
        "
        a: {BEGIN}; RELEASE s; ALTER DATABASE meridian SET work_mem = 999; ALTER ROLE r RENAME TO former
        b: GRANT CREATE ON DATABASE meridian TO r
        a: ALTER DATABASE meridian SET work_mem = 888; COMMIT => error 40001"
    ))
    .await;
}

#[tokio::test]
async fn a_grant_for_a_column_passes_the_changes_of_roles_in_its_table() {
    let setup = "CREATE ROLE k0; CREATE ROLE k1; CREATE ROLE k2; CREATE ROLE k3; CREATE ROLE k4; \
        GRANT ALL ON t TO k3; ALTER TABLE child OWNER TO k4";
    let cases = [
        [
            "ALTER ROLE k3 RENAME TO k5",
            "GRANT UPDATE (n) ON t TO k0",
            "has_column_privilege('k0', 't', 'n', 'UPDATE') AND has_table_privilege('k5', 't', 'SELECT')",
        ],
        [
            "GRANT UPDATE (u) ON t TO k5",
            "ALTER ROLE k5 RENAME TO k6",
            "EXISTS (SELECT FROM pg_attribute WHERE attrelid = 't'::regclass AND attacl::text LIKE '%k6=w/%')",
        ],
        [
            "REASSIGN OWNED BY k4 TO k1",
            "GRANT SELECT (id) ON child TO k0",
            "EXISTS (SELECT FROM pg_tables WHERE tableowner = 'k1') AND has_column_privilege('k0', 'child', 'id', 'SELECT')",
        ],
        [
            "GRANT SELECT (parent) ON child TO k0",
            "REASSIGN OWNED BY k1 TO k2",
            "EXISTS (SELECT FROM pg_tables WHERE tableowner = 'k2') AND has_column_privilege('k0', 'child', 'parent', 'SELECT')",
        ],
    ];
    overtake(setup, &cases).await;
}

/// In PostgreSQL, DROP OWNED misses the new privilege, and DROP ROLE then fails.
#[tokio::test]
async fn the_drop_of_a_role_with_its_privileges_waits_for_a_grant_for_a_column() {
    let script = "
        a: SET meridian.read_committed = on; CREATE ROLE k; GRANT SELECT ON t TO k
        b: SET meridian.read_committed = on
        a: BEGIN; GRANT UPDATE (n) ON t TO k
        b: DROP OWNED BY k; DROP ROLE k; CREATE ROLE k => waits
        a: COMMIT
        b resumes
        b: SELECT has_column_privilege('k', 't', 'n', 'UPDATE') => f";
    Sessions::by_default().await.run(script).await;
}
