//! Crosses schema changes with the modes of LOCK TABLE. `schema_locks.txt` has the verdicts.

use super::script::{Sessions, read_committed};

const MODES: [&str; 8] = [
    "ACCESS SHARE",
    "ROW SHARE",
    "ROW EXCLUSIVE",
    "SHARE UPDATE EXCLUSIVE",
    "SHARE",
    "SHARE ROW EXCLUSIVE",
    "EXCLUSIVE",
    "ACCESS EXCLUSIVE",
];

/// Runs each statement while another session holds all modes that it passes, and at first also the
/// weakest one that it waits for. A request that conflicts with that one conflicts with the others.
/// `waiting`: the verdicts with which these sessions wait.
async fn cross(mut sessions: Sessions, waiting: &str) {
    let is_postgres = waiting.contains('p');
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/waits/schema_locks.txt");
    let cases = std::fs::read_to_string(path).unwrap();
    for line in cases
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
    {
        let [verdicts, relation, statement] = line.split(" | ").collect::<Vec<_>>()[..] else {
            sessions.run(&format!("b: {line}")).await;
            continue;
        };
        let waits = |verdict: char| waiting.contains(verdict);
        let locks = |is_awaited: bool| {
            let modes = MODES.iter().zip(verdicts.chars());
            modes
                .filter(move |(_, verdict)| waits(*verdict) == is_awaited)
                .map(move |(mode, _)| format!("LOCK {relation} IN {mode} MODE;"))
        };
        let passed: String = locks(false).collect();
        // PostgreSQL's concurrent commands wait for the transaction of a holder, not for its lock.
        let release = if is_postgres && statement.contains("CONCURRENTLY") {
            "ROLLBACK"
        } else {
            "ROLLBACK TO s"
        };
        let change = match locks(true).next() {
            Some(lock) => format!("a: SAVEPOINT s; {lock}\nb: {statement} => waits\na: {release}\nb resumes"),
            None => format!("b: {statement}"),
        };
        sessions
            .run(&format!("a: BEGIN; {passed}\n{change}\na: ROLLBACK"))
            .await;
    }
}

#[tokio::test]
async fn schema_changes_wait_for_table_locks_by_default() {
    cross(Sessions::by_default().await, "Xd").await;
}

#[tokio::test]
async fn schema_changes_wait_for_table_locks_under_read_committed() {
    cross(
        Sessions::read_committed().await,
        if std::env::var("POSTGRES").is_ok() {
            "Xpr"
        } else {
            "Xr"
        },
    )
    .await;
}

/// ROLLBACK TO rules out a replay, which would hide a conflict.
#[tokio::test]
async fn a_new_index_and_a_holder_of_share_commit_in_either_order() {
    let script = "
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; LOCK t IN SHARE MODE
        b: CREATE UNIQUE INDEX ON t ((n > 0)) => error 23505
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE INDEX ON t (n, u)
        b: SELECT mode FROM pg_locks WHERE pid = $b AND relation = 't'::regclass => ShareLock
        a: COMMIT
        b: COMMIT
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE UNIQUE INDEX ON t (n)
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; LOCK t IN SHARE MODE
        a: INSERT INTO t VALUES (5, 50) => waits
        b: COMMIT
        a resumes
        a: COMMIT
        c: INSERT INTO t VALUES (6, 50) => error 23505";
    read_committed(script).await;
}

#[tokio::test]
async fn the_writes_after_a_new_index_wait_for_a_holder_of_share() {
    let change = "CREATE INDEX ON t (n); UPDATE t SET n = n + 1";
    let scripts = [
        format!("BEGIN; {change}; COMMIT"),
        format!("DO 'BEGIN {change}; END'"),
    ]
    .map(|change| {
        format!(
            "
            a: BEGIN; LOCK t IN SHARE MODE
            b: {change} => waits
            a: COMMIT
            b resumes"
        )
    });
    read_committed(&scripts.concat()).await;
}

#[tokio::test]
async fn a_writer_creates_an_index_ahead_of_one_that_waits_for_it() {
    let script = "
        a: BEGIN; LOCK t IN ROW EXCLUSIVE MODE
        b: BEGIN; CREATE UNIQUE INDEX ON t (n) => waits
        a: CREATE INDEX ON t (n, u); INSERT INTO t VALUES (5, 50); COMMIT
        b resumes
        b: COMMIT
        c: INSERT INTO t VALUES (6, 50) => error 23505";
    read_committed(script).await;
}

/// A migration that is run again holds SHARE from its first statement on, and must not upgrade it.
#[tokio::test]
async fn two_holders_of_share_both_create_an_index() {
    let script = "
        a: CREATE INDEX i ON t (n)
        a: BEGIN; CREATE INDEX IF NOT EXISTS i ON t (n)
        b: BEGIN; CREATE INDEX IF NOT EXISTS i ON t (n)
        a: CREATE INDEX ON t (n, u); COMMIT
        b: CREATE INDEX ON t (u, n); COMMIT
        c: SELECT count(*) FROM pg_indexes WHERE tablename = 't' => 5";
    read_committed(script).await;
}

#[tokio::test]
async fn an_online_build_ends_beside_a_holder_of_share() {
    let script = "
        a: INSERT INTO child SELECT generate_series(1, 2100)
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; LOCK child IN SHARE MODE
        b: CREATE INDEX ON child (parent)
        a: COMMIT";
    read_committed(script).await;
}

#[tokio::test]
async fn an_online_build_ends_beside_an_uncommitted_index() {
    let script = "
        a: INSERT INTO child SELECT generate_series(1, 2100)
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE UNIQUE INDEX ON child (abs(id))
        b: CREATE UNIQUE INDEX ON child ((id % 5000))
        a: COMMIT
        c: INSERT INTO child VALUES (-1) => error 23505
        c: INSERT INTO child VALUES (5001) => error 23505";
    read_committed(script).await;
}

#[tokio::test]
async fn a_holder_of_share_adds_an_index_beside_an_uncommitted_one() {
    let script = "
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE UNIQUE INDEX ON t (n)
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; LOCK t IN SHARE MODE
        b: CREATE UNIQUE INDEX ON t (abs(id))
        a: INSERT INTO t VALUES (5, 50) => waits
        b: COMMIT
        a resumes
        a: COMMIT
        c: INSERT INTO t VALUES (6, 10) => error 23505
        c: INSERT INTO t VALUES (6, 50) => error 23505
        c: INSERT INTO t VALUES (-1, 60) => error 23505
        c: INSERT INTO t VALUES (-5, 60) => error 23505
        c: INSERT INTO t VALUES (10, 1)";
    read_committed(script).await;
}

#[tokio::test]
async fn names_hints_and_comments_of_indexes_pass_other_changes() {
    let script = "
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE INDEX i ON t (n)
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; ALTER INDEX t_u_key RENAME TO j
        c: BEGIN; SAVEPOINT s; ROLLBACK TO s; COMMENT ON INDEX t_pkey IS 'x'; SAVEPOINT r
        b: ALTER INDEX j SET (fillfactor = 50); COMMIT
        a: COMMIT
        a: ALTER TABLE t ADD more int
        c: COMMENT ON INDEX t_pkey IS 'y'; ROLLBACK TO r; COMMIT
        b: SELECT obj_description('t_pkey'::regclass, 'pg_class') => x
        b: SELECT reloptions[1] FROM pg_class WHERE relname = 'j' => fillfactor=50
        b: DROP INDEX i; ALTER TABLE t DROP more";
    read_committed(script).await;
}

#[tokio::test]
async fn changes_of_one_index_or_name_wait_for_each_other() {
    let script = "
        a: BEGIN; CREATE INDEX i ON t (n)
        b: CREATE INDEX i ON t (n, u) => waits
        a: ROLLBACK
        b resumes
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; COMMENT ON INDEX i IS 'a'
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; COMMENT ON INDEX t_pkey IS 'b'
        b: COMMENT ON INDEX i IS 'b' => waits
        a: COMMIT
        b resumes
        c: DROP INDEX i => waits
        b: COMMIT
        c resumes";
    read_committed(script).await;
}

#[tokio::test]
async fn two_new_indexes_commit_with_tokens() {
    let mut sessions = Sessions::by_default().await;
    for (name, key) in [("a", "n"), ("b", "abs(id)")] {
        sessions
            .run(&format!("{name}: SET meridian.read_committed = on"))
            .await;
        let begin = format!("BEGIN; CREATE UNIQUE INDEX ON t ({key}); SHOW meridian.commit_token");
        sessions.client(name).batch_execute(&begin).await.unwrap();
    }
    let script = "
        b: COMMIT
        a: COMMIT
        c: INSERT INTO t VALUES (6, 10) => error 23505
        c: INSERT INTO t VALUES (-1, 60) => error 23505";
    sessions.run(script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn a_renamed_index_passes_changes_of_several_objects() {
    let script = "
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; ALTER INDEX t_u_key RENAME TO i
        b: ALTER TABLE t ALTER id ADD GENERATED BY DEFAULT AS IDENTITY
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; ALTER TABLE t ADD more int
        b: CREATE VIEW v AS SELECT more FROM t; CREATE TABLE x (u int REFERENCES t (u))
        a: COMMIT
        b: COMMIT
        c: INSERT INTO x VALUES (9) => error 23503
        c: SELECT count(*) FROM v WHERE to_regclass('i') IS NOT NULL => 4";
    read_committed(script).await;
}

#[tokio::test]
async fn privileges_pass_other_changes_of_their_table() {
    let script = "
        a: CREATE DOMAIN d AS int; ALTER TABLE t ADD more d; GRANT SELECT, UPDATE (u) ON t TO PUBLIC
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE UNIQUE INDEX ON t (n)
        b: REVOKE ALL ON t FROM PUBLIC
        a: COMMIT
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; GRANT DELETE, INSERT (u) ON t TO PUBLIC
        a: ALTER DOMAIN d ADD CHECK (VALUE > 0)
        a: CREATE PUBLICATION p FOR TABLE t
        a: ALTER TABLE t ALTER n SET DEFAULT 10
        b: COMMIT
        c: SELECT 1 WHERE has_any_column_privilege('public', 't', 'SELECT, UPDATE')
        c: SELECT 1 WHERE has_table_privilege('public', 't', 'DELETE') => 1
        c: SELECT 1 WHERE has_column_privilege('public', 't', 'u', 'INSERT') => 1
        c: INSERT INTO t VALUES (5) => error 23505";
    read_committed(script).await;
}

#[tokio::test]
async fn comments_on_policies_and_idle_statements_pass_other_changes() {
    let script = "
        a: CREATE POLICY p ON t USING (true)
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; COMMENT ON POLICY p ON t IS 'a'
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE INDEX i ON t (n)
        c: ALTER INDEX t_pkey RESET (fillfactor)
        c: COMMENT ON POLICY p ON t IS 'c' => waits
        a: COMMIT
        c resumes
        b: COMMIT
        c: SELECT obj_description(oid, 'pg_policy') FROM pg_policy => c
        c: DROP INDEX i";
    read_committed(script).await;
}

#[tokio::test]
async fn a_statement_that_changes_nothing_undoes_an_open_change_of_its_part() {
    let mut script = "
        a: CREATE FUNCTION f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'
        a: CREATE TRIGGER g BEFORE INSERT ON t EXECUTE FUNCTION f(); CREATE POLICY p ON t
        a: BEGIN; ALTER INDEX t_pkey SET (fillfactor = 50)
        b: ALTER INDEX t_pkey RESET (fillfactor) => waits
        a: COMMIT
        b resumes
        b: SELECT count(reloptions) FROM pg_class WHERE relname = 't_pkey' => 0"
        .to_owned();
    for part in [
        "INDEX t_pkey",
        "CONSTRAINT t_pkey ON t",
        "TRIGGER g ON t",
        "POLICY p ON t",
    ] {
        script += &format!(
            "
            a: BEGIN; COMMENT ON {part} IS 'earlier'
            b: COMMENT ON {part} IS NULL => waits
            a: COMMIT
            b resumes
            b: SELECT count(*) FROM pg_description WHERE description = 'earlier' => 0"
        );
    }
    read_committed(&script).await;
}

#[tokio::test]
async fn privileges_and_comments_of_a_view_pass_each_other() {
    let script = "
        a: CREATE VIEW v AS TABLE t; GRANT SELECT, UPDATE (u) ON v TO PUBLIC
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; COMMENT ON VIEW v IS 'x'
        b: REVOKE ALL ON v FROM PUBLIC
        a: COMMIT
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; GRANT INSERT (u) ON v TO PUBLIC
        a: COMMENT ON COLUMN v.u IS 'y'
        b: COMMIT
        c: SELECT 1 WHERE has_any_column_privilege('public', 'v', 'SELECT, UPDATE')
        c: SELECT 1 WHERE has_column_privilege('public', 'v', 'u', 'INSERT') => 1
        c: SELECT count(*) FROM pg_description WHERE objoid = 'v'::regclass => 2";
    read_committed(script).await;
}

/// PostgreSQL waits too, but then fails.
#[tokio::test]
async fn a_revoke_waits_for_an_open_grant() {
    let mut sessions = Sessions::by_default().await;
    sessions.run("a: CREATE VIEW v AS TABLE t").await;
    for relation in ["t", "v"] {
        let script = format!(
            "
            a: SET meridian.read_committed = on
            b: SET meridian.read_committed = on
            a: BEGIN; GRANT SELECT ON {relation} TO PUBLIC
            b: REVOKE SELECT ON {relation} FROM PUBLIC => waits
            a: COMMIT
            b resumes
            b: SELECT 1 WHERE has_table_privilege('public', '{relation}', 'SELECT')"
        );
        sessions.run(&script).await;
    }
}

#[tokio::test]
async fn a_restarted_routine_keeps_the_id_of_its_index() {
    let script = "
        a: CREATE FUNCTION f() RETURNS void LANGUAGE plpgsql AS 'BEGIN CREATE INDEX ON t (n); END'
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE INDEX ON t (n, u)
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; SELECT f()
        c: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE INDEX ON t (u, n)
        c: COMMIT
        b: COMMIT
        a: COMMIT
        c: SELECT count(*) FROM pg_indexes WHERE tablename = 't' => 5";
    read_committed(script).await;
}

/// Runs two changes side by side, and commits them in both orders without a replay.
pub(super) async fn pass_each_other(setup: &str, cases: &[(&str, &str, &str)]) {
    let mut sessions = Sessions::read_committed().await;
    for (one, other, has_both) in cases {
        for (first, second) in [("a", "b"), ("b", "a")] {
            let script = format!(
                "
                c: CREATE SCHEMA s; {setup}
                a: BEGIN; SAVEPOINT s; ROLLBACK TO s; {one}
                b: BEGIN; SAVEPOINT s; ROLLBACK TO s; {other}
                {first}: COMMIT
                {second}: COMMIT
                c: SELECT 1 WHERE {has_both} => 1
                c: DROP SCHEMA s CASCADE"
            );
            sessions.run(&script).await;
        }
    }
}

#[tokio::test]
async fn a_grant_for_a_column_passes_changes_of_the_rest() {
    let setup = "CREATE TABLE s.x AS SELECT 1 a, 2 b; GRANT SELECT (b) ON s.x TO PUBLIC";
    let may = |column| format!("has_column_privilege('public', 's.x', '{column}', 'SELECT')");
    let only_a = format!("{} AND NOT {}", may("a"), may("b"));
    let emptied = format!("{} AND NOT EXISTS (TABLE s.x)", may("a"));
    let extended = format!("{} AND NOT {}", may("a"), may("c"));
    let grant = "GRANT SELECT (a) ON s.x TO PUBLIC";
    let cases = [
        (grant, "REVOKE SELECT (b) ON s.x FROM PUBLIC", only_a.as_str()),
        (grant, "REVOKE ALL ON s.x FROM PUBLIC", only_a.as_str()),
        (grant, "TRUNCATE s.x", emptied.as_str()),
        (grant, "ALTER TABLE s.x ADD c int", extended.as_str()),
    ];
    pass_each_other(setup, &cases).await;
}

#[tokio::test]
async fn changes_of_a_domain_pass_each_other_and_new_indexes() {
    let setup = "CREATE DOMAIN s.d AS int; CREATE TABLE s.x (v s.d UNIQUE); INSERT INTO s.x VALUES (1)";
    let add = "ALTER DOMAIN s.d ADD CONSTRAINT low CHECK (VALUE > 0)";
    let checks = "(SELECT count(*) FROM pg_constraint WHERE contypid = 's.d'::regtype)";
    let rebuilt = format!("{checks} = 1 AND EXISTS (SELECT FROM s.x WHERE v = 1)");
    let two = format!("{checks} = 2");
    let required = format!("{checks} = 1 AND (SELECT typnotnull FROM pg_type WHERE typname = 'd')");
    let indexed = format!("{checks} = 1 AND to_regclass('s.i') IS NOT NULL");
    let cases = [
        (add, "ALTER DOMAIN s.d ADD CHECK (VALUE < 9)", two.as_str()),
        (add, "ALTER DOMAIN s.d SET NOT NULL", required.as_str()),
        (add, "CREATE INDEX i ON s.x (v)", indexed.as_str()),
        (add, "REINDEX INDEX s.x_v_key", rebuilt.as_str()),
    ];
    pass_each_other(setup, &cases).await;
}

#[tokio::test]
async fn changes_of_different_catalog_rows_pass_each_other() {
    let setup = "CREATE SEQUENCE s.q; CREATE TYPE s.e AS ENUM ('a'); CREATE VIEW s.v AS SELECT 1 a; \
        CREATE FUNCTION s.f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'; \
        CREATE TRIGGER g INSTEAD OF INSERT ON s.v FOR EACH ROW EXECUTE FUNCTION s.f()";
    let cases = [
        (
            "COMMENT ON VIEW s.v IS 'x'",
            "COMMENT ON TRIGGER g ON s.v IS 'x'",
            "(SELECT count(*) FROM pg_description WHERE description = 'x') = 2",
        ),
        (
            "COMMENT ON SEQUENCE s.q IS 'x'",
            "GRANT USAGE ON s.q TO PUBLIC",
            "obj_description('s.q'::regclass, 'pg_class') = 'x' AND has_sequence_privilege('public', 's.q', 'USAGE')",
        ),
        (
            "COMMENT ON FUNCTION s.f() IS 'x'",
            "ALTER FUNCTION s.f() COST 7",
            "(SELECT procost = 7 AND obj_description(oid, 'pg_proc') = 'x' FROM pg_proc WHERE proname = 'f')",
        ),
        (
            "ALTER TYPE s.e ADD VALUE 'b'",
            "ALTER TYPE s.e RENAME TO r",
            "'b'::s.r > 'a'",
        ),
        (
            "ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO PUBLIC",
            "ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT USAGE ON SEQUENCES TO PUBLIC",
            "(SELECT count(*) FROM pg_default_acl) = 2",
        ),
    ];
    pass_each_other(setup, &cases).await;
}

#[tokio::test]
async fn changes_of_one_catalog_row_wait_for_each_other() {
    let mut script =
        "a: CREATE DOMAIN d AS int; CREATE TYPE e AS ENUM (); GRANT UPDATE (n) ON t TO PUBLIC".to_owned();
    script += "; CREATE VIEW v AS SELECT 1 a; CREATE SCHEMA s";
    for (one, other) in [
        (
            "ALTER INDEX child_pkey RENAME TO i",
            "ALTER TABLE child SET SCHEMA s",
        ),
        ("GRANT SELECT (a) ON v TO PUBLIC", "DROP VIEW v"),
        (
            "GRANT SELECT (n) ON t TO PUBLIC",
            "REVOKE SELECT ON t FROM PUBLIC",
        ),
        ("GRANT SELECT (n) ON t TO PUBLIC", "ALTER TABLE t DROP n"),
        (
            "GRANT CREATE ON SCHEMA public TO PUBLIC",
            "REVOKE CREATE ON SCHEMA public FROM PUBLIC",
        ),
        ("ALTER DOMAIN d SET DEFAULT 1", "ALTER DOMAIN d DROP DEFAULT"),
        (
            "ALTER DOMAIN d ADD CHECK (VALUE > 0)",
            "ALTER DOMAIN d ADD CHECK (VALUE < 9)",
        ),
        ("ALTER TYPE e ADD VALUE 'a'", "ALTER TYPE e ADD VALUE 'b'"),
    ] {
        script += &format!("\na: BEGIN; {one}\nb: {other} => waits\na: ROLLBACK\nb resumes");
    }
    read_committed(&script).await;
}

/// A rename outside READ COMMITTED takes no lock.
#[tokio::test]
async fn a_new_default_never_keeps_the_old_name_of_its_domain() {
    let script = "
        a: CREATE DOMAIN d AS int; SET meridian.read_committed = on
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; ALTER DOMAIN d SET DEFAULT 1::d
        b: ALTER DOMAIN d RENAME TO e
        a: COMMIT
        b: CREATE TABLE x (a e)
        b: INSERT INTO x DEFAULT VALUES RETURNING a => 1";
    Sessions::by_default().await.run(script).await;
}

#[tokio::test]
async fn a_rename_passes_grants_on_the_objects_that_use_the_name() {
    let setup = "CREATE FUNCTION s.f() RETURNS int RETURN 1; CREATE FUNCTION s.g() RETURNS int RETURN s.f(); \
        CREATE TABLE s.x (a int DEFAULT s.f())";
    let case = (
        "ALTER FUNCTION s.f RENAME TO h",
        "GRANT SELECT ON s.x TO PUBLIC; REVOKE ALL ON FUNCTION s.g FROM PUBLIC",
        "s.g() = s.h() AND has_table_privilege('public', 's.x', 'SELECT')",
    );
    pass_each_other(setup, &[case]).await;
}

#[tokio::test]
async fn a_rename_passes_new_uses_by_oid() {
    let setup = "CREATE TYPE s.e AS ENUM ('a'); CREATE DOMAIN s.d AS int; CREATE TABLE s.y (a int); \
        CREATE FUNCTION s.f() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NEW; END'";
    let has_type = "(SELECT pg_typeof(v) = 's.r'::regtype FROM s.x)";
    let cases = [
        (
            "ALTER TYPE s.e RENAME TO r",
            "CREATE TABLE s.x (id serial, v s.e); INSERT INTO s.x (v) VALUES ('a')",
            has_type,
        ),
        (
            "CREATE TABLE s.x (v s.d); INSERT INTO s.x VALUES (1)",
            "ALTER DOMAIN s.d RENAME TO r",
            has_type,
        ),
        (
            "ALTER FUNCTION s.f RENAME TO h",
            "CREATE TRIGGER g BEFORE INSERT ON s.y FOR EACH ROW EXECUTE FUNCTION s.f()",
            "EXISTS (SELECT FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid WHERE proname = 'h')",
        ),
    ];
    pass_each_other(setup, &cases).await;
}

#[tokio::test]
async fn changes_without_a_common_catalog_row_do_not_wait() {
    let script = "
        a: CREATE VIEW v AS TABLE t; CREATE TYPE pair AS (a int)
        a: BEGIN; ALTER TABLE t RENAME TO x; COMMENT ON TYPE pair IS 'a'
        a: ALTER DEFAULT PRIVILEGES REVOKE SELECT ON TABLES FROM PUBLIC
        b: DROP VIEW v
        b: COMMENT ON COLUMN pair.a IS 'b'
        b: ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC
        a: ROLLBACK";
    read_committed(script).await;
}

#[tokio::test]
async fn a_table_moves_beside_a_comment_on_its_index() {
    let case = (
        "COMMENT ON INDEX x_pkey IS 'x'",
        "ALTER TABLE x SET SCHEMA s",
        "obj_description('s.x_pkey'::regclass, 'pg_class') = 'x'",
    );
    pass_each_other("CREATE TABLE x (a int PRIMARY KEY)", &[case]).await;
}

#[tokio::test]
async fn the_changes_of_a_sequence_take_the_modes_of_postgresql() {
    let mut script = "a: CREATE SEQUENCE q; CREATE SCHEMA other".to_owned();
    for (change, mode) in [
        ("ALTER SEQUENCE q MAXVALUE 99", "ShareRowExclusiveLock"),
        ("ALTER SEQUENCE q OWNED BY t.n", "ShareRowExclusiveLock"),
        ("ALTER SEQUENCE q RENAME TO r", "AccessExclusiveLock"),
        ("ALTER SEQUENCE q SET SCHEMA other", "AccessExclusiveLock"),
        ("ALTER SEQUENCE q OWNER TO CURRENT_USER", "AccessExclusiveLock"),
        ("DROP SEQUENCE q", "AccessExclusiveLock"),
    ] {
        script += &format!(
            "
            a: BEGIN; {change}
            b: SELECT mode FROM pg_locks WHERE relation = 'q'::regclass => {mode}
            b: ALTER SEQUENCE q CYCLE => waits
            a: ROLLBACK
            b resumes"
        );
    }
    read_committed(&script).await;
}

#[tokio::test]
async fn the_holder_of_a_sequence_uses_it_while_a_restart_waits() {
    let script = "
        a: CREATE SEQUENCE q
        a: BEGIN; ALTER SEQUENCE q OWNED BY t.n
        b: ALTER SEQUENCE q RESTART 7 => waits
        a: SELECT nextval('q') => 1
        a: COMMIT
        b resumes
        a: SELECT nextval('q') => 7";
    read_committed(script).await;
}

#[tokio::test]
async fn the_user_or_holder_of_a_sequence_alters_it_while_another_change_waits() {
    let script = "
        a: CREATE TABLE tickets (id int PRIMARY KEY); CREATE SEQUENCE q OWNED BY tickets.id
        a: BEGIN; INSERT INTO tickets VALUES (nextval('q'))
        b: BEGIN; ALTER SEQUENCE q RENAME TO r => waits
        a: ALTER SEQUENCE q CYCLE; COMMIT
        b resumes
        b: ALTER TABLE tickets ADD x int; COMMIT
        a: BEGIN; ALTER SEQUENCE r NO CYCLE
        b: BEGIN; ALTER SEQUENCE r MAXVALUE 99 OWNED BY tickets.x => waits
        a: ALTER SEQUENCE r OWNED BY NONE; COMMIT
        b resumes
        b: COMMIT
        a: SELECT pg_get_serial_sequence('tickets', 'x') => public.r";
    read_committed(script).await;
}

#[tokio::test]
async fn different_publications_pass_each_other() {
    let setup = "DROP PUBLICATION IF EXISTS p, q; CREATE TABLE s.x (a int); CREATE TABLE s.y (a int)";
    let case = (
        "CREATE PUBLICATION p FOR TABLE s.x",
        "CREATE PUBLICATION q FOR TABLE s.y",
        "(SELECT count(*) FROM pg_publication_tables) = 2",
    );
    pass_each_other(setup, &[case]).await;
}

#[tokio::test]
async fn a_new_table_has_the_default_privileges_that_its_statement_saw() {
    let case = (
        "CREATE TABLE s.x (a int)",
        "ALTER DEFAULT PRIVILEGES IN SCHEMA s GRANT SELECT ON TABLES TO PUBLIC",
        "NOT has_table_privilege('public', 's.x', 'SELECT') AND EXISTS (TABLE pg_default_acl)",
    );
    pass_each_other("", &[case]).await;
}

#[tokio::test]
async fn default_privileges_never_pass_to_a_new_role_of_the_same_name() {
    let script = "
        a: CREATE ROLE r; ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO r
        a: SET meridian.read_committed = on
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE TABLE x ()
        b: ALTER ROLE r RENAME TO former
        b: CREATE ROLE r; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO r
        a: COMMIT
        a: SELECT has_table_privilege('former', 'x', 'INSERT'), has_table_privilege('r', 'x', 'SELECT') => t|f
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE TABLE y ()
        b: DROP OWNED BY r; DROP ROLE r
        b: CREATE ROLE r; ALTER ROLE r RENAME TO stranger
        a: COMMIT => error 40001";
    Sessions::by_default().await.run(script).await;
}

#[tokio::test]
async fn cluster_keeps_its_lock_in_a_block() {
    let script = "
        a: BEGIN; CLUSTER t USING t_pkey
        b: BEGIN; LOCK t IN ACCESS SHARE MODE => waits
        a: COMMIT
        b resumes";
    read_committed(script).await;
}

#[tokio::test]
async fn a_session_sees_its_locks_on_the_tables_that_it_has_replaced() {
    let locked = "SELECT DISTINCT name FROM pg_locks JOIN known ON id = relation \
        WHERE pid = $a AND mode = 'AccessExclusiveLock'";
    let script = format!(
        "
        a: CREATE TABLE x (n int); INSERT INTO x VALUES (1)
        a: CREATE MATERIALIZED VIEW m AS SELECT 1 AS n
        a: CREATE TABLE known (id oid, name text)
        a: INSERT INTO known VALUES ('x'::regclass::oid, 'x'), ('m'::regclass::oid, 'm')
        a: BEGIN; TRUNCATE x
        a: {locked} => x
        a: ROLLBACK; BEGIN; ALTER TABLE x ALTER n TYPE text
        a: {locked} => x
        a: ROLLBACK; BEGIN; DROP TABLE x
        a: {locked} => x
        a: ROLLBACK; BEGIN; REFRESH MATERIALIZED VIEW m
        a: {locked} => m"
    );
    read_committed(&script).await;
}
