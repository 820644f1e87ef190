//! Online index builds with concurrent READ COMMITTED writers. PostgreSQL's differ.

use super::script::{Sessions, eventually};
use crate::nodes::answer;

/// `a` starts a build, and `c` begins to write after its first step.
async fn builder_and_writer(build: &str) -> Sessions {
    let mut sessions = Sessions::by_default().await;
    let script = format!(
        "
        a: CREATE TABLE large (id int PRIMARY KEY, n int); CREATE INDEX by_n ON large (n)
        a: INSERT INTO large SELECT n, n FROM generate_series(1, 5000) n
        a: SET meridian.read_committed = on
        b: SET meridian.read_committed = on
        c: SET meridian.read_committed = on
        b: BEGIN; INSERT INTO large VALUES (-1, -1)
        a: {build} => waits
        c: BEGIN
        c: INSERT INTO large VALUES (-2, -2) => waits
        b: COMMIT
        c resumes"
    );
    sessions.run(&script).await;
    sessions
}

/// `a` rebuilds an index, and waits with its last step for the open transaction of `c`.
async fn waiting_builder() -> Sessions {
    let mut sessions = builder_and_writer("REINDEX INDEX by_n").await;
    sessions.run("a waits for c").await;
    sessions
}

#[tokio::test]
async fn a_non_unique_index_is_completed_beside_an_open_writer() {
    let mut sessions = builder_and_writer("CREATE INDEX doubled ON large ((n * 2))").await;
    let script = "
        a resumes
        a: SELECT indisvalid FROM pg_index WHERE indexrelid = 'doubled'::regclass => t
        c: UPDATE large SET n = -7 WHERE n * 2 = 14
        c: SELECT id FROM large WHERE n * 2 = -4 => -2
        c: COMMIT
        b: SELECT id FROM large WHERE n * 2 < 0 ORDER BY n * 2 => 7 -2 -1";
    sessions.run(script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn later_writers_pass_the_waiting_last_step() {
    let script = "
        b: CREATE TABLE unrelated (n int)
        b: BEGIN
        b: INSERT INTO large VALUES (-3, -3)
        c: COMMIT
        b: COMMIT
        a resumes
        a: SELECT bool_and(indisvalid) FROM pg_index WHERE indrelid = 'large'::regclass => t
        a: SELECT id FROM large WHERE n < 2 ORDER BY n => -3 -2 -1 1";
    waiting_builder().await.run(script).await;
}

#[tokio::test]
async fn the_last_step_ends_after_a_writer_has_appended_rows() {
    let script = "
        c: INSERT INTO large VALUES (5001, 5001); COMMIT
        a resumes
        a: SELECT id FROM large WHERE n = 5001 => 5001";
    waiting_builder().await.run(script).await;
}

#[tokio::test]
async fn a_build_outlasts_a_writer_that_keeps_appending() {
    let sessions = Sessions::read_committed().await;
    let (writer, builder) = (sessions.client("a"), sessions.client("b"));
    let append = "INSERT INTO t SELECT max(id) + 1, 0, max(id) + 1 FROM t";
    let next = format!("COMMIT; BEGIN; {append}");
    assert_eq!(answer(builder, "SET statement_timeout = '60s'").await, "");
    assert_eq!(answer(writer, &format!("BEGIN; {append}")).await, "");
    let write = async { while answer(writer, &next).await.is_empty() {} };
    tokio::select! {
        () = write => panic!("the writer has failed"),
        built = answer(builder, "REINDEX INDEX t_u_key") => assert_eq!(built, ""),
    }
}

#[tokio::test]
async fn later_writers_pass_a_waiting_concurrent_command() {
    let mut sessions = Sessions::read_committed().await;
    for command in [
        "CREATE INDEX CONCURRENTLY i ON t (n)",
        "DROP INDEX CONCURRENTLY i",
    ] {
        let script = format!(
            "
            a: BEGIN; UPDATE t SET n = n + 1 WHERE id = 1
            b: {command} => waits
            c: BEGIN; LOCK t IN ROW EXCLUSIVE MODE NOWAIT; UPDATE t SET n = n + 1 WHERE id = 2; COMMIT
            a: COMMIT
            b resumes"
        );
        sessions.run(&script).await;
    }
}

/// ROLLBACK TO rules out a replay.
const WRITER: &str = "BEGIN; SAVEPOINT s; ROLLBACK TO s; LOCK t IN ROW EXCLUSIVE MODE NOWAIT";

/// `b` has committed the first step of a command, and waits for `c`, which has written before it.
async fn after_first_step(sessions: &mut Sessions, command: &str, write: &str) {
    let script = format!(
        "
        a: {WRITER}
        b: {command} => waits
        c: {WRITER}; {write}
        b waits for a
        a: COMMIT
        b waits for c"
    );
    sessions.run(&script).await;
}

#[tokio::test]
async fn concurrent_commands_end_although_the_table_is_never_free() {
    let mut sessions = Sessions::read_committed().await;
    let upsert = "INSERT INTO t VALUES (1, 0, 1) ON CONFLICT (u) DO UPDATE SET n = t.n + 1";
    for (id, command, end) in [
        (
            5,
            "CREATE UNIQUE INDEX CONCURRENTLY i ON t (n)",
            "b resumes\na: COMMIT",
        ),
        (
            6,
            "REINDEX INDEX CONCURRENTLY t_u_key",
            "b waits for a\na: COMMIT\nb resumes",
        ),
        (7, "DROP INDEX CONCURRENTLY i", "b resumes\na: COMMIT"),
    ] {
        after_first_step(&mut sessions, command, upsert).await;
        let insert = format!("INSERT INTO t VALUES ({id}, {id}, {id}) ON CONFLICT DO NOTHING");
        sessions.run(&format!("a: {WRITER}; {insert}\nc: {upsert}")).await;
        for name in ["a", "c"] {
            sessions
                .client(name)
                .batch_execute("SHOW meridian.commit_token")
                .await
                .unwrap();
        }
        sessions.run(&format!("c: COMMIT\n{end}")).await;
        sessions.verify().await;
    }
    sessions
        .run("a: SELECT n FROM t WHERE u > 0 ORDER BY u => 16 20 30 40 5 6 7")
        .await;
}

#[tokio::test]
async fn a_unique_build_overtakes_writers_that_sweep_its_table() {
    let mut sessions = Sessions::read_committed().await;
    let builder = answer(sessions.client("b"), "SELECT pg_backend_pid()").await;
    let fill = "a: INSERT INTO t SELECT n, 10 * n, n FROM generate_series(5, 100) n";
    sessions.run(fill).await;
    let command = "CREATE UNIQUE INDEX CONCURRENTLY i ON t (n)";
    after_first_step(&mut sessions, command, "UPDATE t SET n = -n WHERE id = 1").await;
    let is_built = "SELECT indisvalid FROM pg_index WHERE indexrelid = 'i'::regclass";
    let (mut open, mut idle, mut id) = ("c", "a", 1);
    while answer(sessions.client(idle), is_built).await != "t" {
        id += 1;
        assert!(id < 50, "the builder only follows the writers");
        let writer = answer(sessions.client(idle), "SELECT pg_backend_pid()").await;
        let turn = format!("{idle}: {WRITER}; UPDATE t SET n = -n WHERE id = {id}\n{open}: COMMIT");
        sessions.run(&turn).await;
        std::mem::swap(&mut open, &mut idle);
        let has_stopped = format!("SELECT ({is_built}) OR {writer} = ANY (pg_blocking_pids({builder}))");
        eventually(sessions.client(idle), &has_stopped, "t").await;
    }
    sessions.run(&format!("b resumes\n{open}: COMMIT")).await;
    sessions.verify().await;
}

#[tokio::test]
async fn the_duplicates_of_an_older_writer_fail_only_the_build() {
    let mut sessions = Sessions::read_committed().await;
    let command = "CREATE UNIQUE INDEX CONCURRENTLY i ON t (n)";
    after_first_step(&mut sessions, command, "UPDATE t SET n = 0").await;
    let script = "
        c: ALTER TABLE t ADD extra int; COMMIT
        b resumes => error 23505
        a: SELECT sum(n) FROM t WHERE to_regclass('i') IS NULL => 0";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_concurrent_build_obeys_timeouts_and_cancellation_and_shows_in_deadlocks() {
    let mut sessions = Sessions::read_committed().await;
    let command = "CREATE INDEX CONCURRENTLY i ON t (n)";
    sessions.run("b: SELECT pg_advisory_lock(1)").await;
    after_first_step(&mut sessions, command, "UPDATE t SET n = 0").await;
    sessions.cancel("b").await;
    let script = format!(
        "
        b resumes => error 57014
        b: SET lock_timeout = 1
        b: {command} => error 55P03
        b: RESET lock_timeout
        c: SELECT pg_advisory_xact_lock(1) => waits
        b: {command} => error 40P01
        b: SELECT pg_advisory_unlock(1) => t
        c resumes
        c: COMMIT
        a: SELECT sum(n) FROM t WHERE to_regclass('i') IS NULL => 0"
    );
    sessions.run(&script).await;
}

#[tokio::test]
async fn a_later_step_waits_in_the_name_of_its_statement() {
    let mut sessions = Sessions::read_committed().await;
    sessions.run("b: SELECT pg_advisory_lock(1)").await;
    let command = "CREATE INDEX CONCURRENTLY i ON t (n)";
    after_first_step(&mut sessions, command, "UPDATE t SET n = 0").await;
    let script = "
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; ALTER TABLE t ALTER n SET STATISTICS 5
        a: SELECT pg_advisory_xact_lock(1) => waits
        c: COMMIT
        b resumes => error 40P01
        b: SELECT pg_advisory_unlock(1) => t
        a resumes
        a: COMMIT";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_retired_key_suits_older_and_newer_upserts() {
    let mut sessions = Sessions::read_committed().await;
    let script = "
        a: CREATE UNIQUE INDEX i ON t (n); ALTER TABLE t ALTER n SET NOT NULL
        a: ALTER TABLE t REPLICA IDENTITY USING INDEX i";
    sessions.run(script).await;
    let upsert = "INSERT INTO t VALUES (5, 50) ON CONFLICT (n) DO NOTHING";
    after_first_step(&mut sessions, "DROP INDEX CONCURRENTLY i", upsert).await;
    let script = format!(
        "
        a: {upsert} => error 42P10
        a: INSERT INTO t VALUES (6, 10) ON CONFLICT DO NOTHING
        a: {WRITER}; INSERT INTO t VALUES (7, 70)
        c: COMMIT
        b resumes
        a: INSERT INTO t VALUES (8, 70); COMMIT
        c: SELECT id FROM t WHERE id > 4 ORDER BY id => 5 7 8"
    );
    sessions.run(&script).await;
    sessions.verify().await;
}

/// The rebuild of `b` waits for `c`, so `c` must not wait for it.
#[tokio::test]
async fn a_reindex_follows_a_running_rebuild_or_takes_its_place() {
    let mut sessions = Sessions::read_committed().await;
    let (command, write) = ("REINDEX INDEX CONCURRENTLY t_u_key", "UPDATE t SET u = u + 10");
    after_first_step(&mut sessions, command, write).await;
    sessions.run(&format!("a: {command} => waits")).await;
    sessions.cancel("a").await;
    let script = format!(
        "
        a resumes => error 57014
        a: {command} => waits
        c: COMMIT
        b resumes
        a resumes
        c: SELECT count(*) FROM sys.jobs => 2"
    );
    sessions.run(&script).await;
    after_first_step(&mut sessions, command, write).await;
    let script = "
        c: REINDEX TABLE t; SELECT count(*) FROM pg_indexes WHERE tablename = 't' => 2
        c: COMMIT
        b resumes
        a: SELECT u FROM t WHERE u > 0 ORDER BY u => 21 22 23 24";
    sessions.run(script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn a_concurrent_rebuild_skips_exclusion_constraints() {
    let script = "
        a: CREATE TABLE e (n int, EXCLUDE (n WITH =))
        a: REINDEX TABLE CONCURRENTLY e
        a: SELECT count(*) FROM sys.jobs => 0";
    Sessions::read_committed().await.run(script).await;
}

#[tokio::test]
async fn a_cancelled_build_does_not_wait_for_writers() {
    let mut sessions = waiting_builder().await;
    sessions.cancel("a").await;
    let script = "
        a resumes => error 57014
        a: SELECT indisvalid FROM pg_index WHERE indexrelid = 'by_n'::regclass => t
        b: INSERT INTO large VALUES (-3, -3)
        c: INSERT INTO large VALUES (-4, -4); COMMIT
        a: SELECT id FROM large WHERE n < 0 ORDER BY n => -4 -3 -2 -1";
    sessions.run(script).await;
}

#[tokio::test]
async fn a_reindex_in_a_block_holds_up_writers_but_no_weak_lock_or_grant() {
    let mut sessions = Sessions::read_committed().await;
    let script = "
        b: BEGIN; LOCK t IN ROW SHARE MODE
        a: BEGIN; UPDATE t SET u = 9 WHERE id = 1
        a: REINDEX TABLE t
        b: COMMIT
        b: BEGIN; LOCK t IN ACCESS SHARE MODE; COMMIT
        b: GRANT SELECT ON t TO PUBLIC
        a: UPDATE t SET u = 8 WHERE u = 2
        c: INSERT INTO t VALUES (5, 50, 9) => waits
        a: COMMIT
        c resumes => error 23505
        b: SELECT id FROM t WHERE u > 0 ORDER BY u => 3 4 2 1
        b: SELECT has_table_privilege('public', 't', 'SELECT') => t";
    sessions.run(script).await;
    sessions.verify().await;
}

/// ROLLBACK TO rules out a replay, which would hide a collision.
#[tokio::test]
async fn a_reindex_reserves_several_ids_around_those_of_others() {
    let mut sessions = Sessions::read_committed().await;
    let script = "
        a: CREATE INDEX ON t (n); CREATE INDEX ON t (u, n)
        c: BEGIN; CREATE INDEX undone ON t (n)
        b: BEGIN; SAVEPOINT s; ROLLBACK TO s; CREATE INDEX i ON t (n, u); CREATE INDEX j ON t (n, id)
        c: ROLLBACK
        a: BEGIN; SAVEPOINT s; ROLLBACK TO s; REINDEX TABLE t
        a: COMMIT
        b: COMMIT
        c: SELECT count(*) FROM pg_index WHERE indrelid = 't'::regclass AND indisvalid => 6";
    sessions.run(script).await;
    sessions.verify().await;
}

#[tokio::test]
async fn a_reindex_waits_only_for_another_of_the_same_index() {
    let mut sessions = Sessions::read_committed().await;
    let script = "
        a: CREATE INDEX i ON t (n)
        b: BEGIN; CREATE INDEX j ON t (n, u)
        a: BEGIN; REINDEX TABLE t
        c: COMMENT ON CONSTRAINT t_u_key ON t IS 'kept'
        b: COMMIT
        c: REINDEX INDEX j
        b: BEGIN
        b: REINDEX INDEX i => waits
        a: COMMIT
        b resumes
        b: COMMIT
        c: SELECT obj_description(oid, 'pg_constraint') FROM pg_constraint WHERE conname = 't_u_key' => kept
        c: SELECT count(*) FROM pg_index WHERE indrelid = 't'::regclass AND indisvalid => 4
        c: SELECT id FROM t WHERE n = 20 => 2";
    sessions.run(script).await;
    sessions.verify().await;
}
