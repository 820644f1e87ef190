//! Sessions see, cancel and terminate those of another SQL node, and hear of a node that is silent.

use std::time::Duration;

use tokio_postgres::Client;

use crate::nodes::answer;
use crate::peers::{Pair, connect_with_notices};

const VICTIM: &str = "FROM meridian.sessions WHERE application_name = 'victim'";
const SILENCE: &str = "SQL node \"b\" in region \"south\" did not answer: it is silent";

async fn victim(pair: &Pair) -> Client {
    pair.b.connect_with("application_name=victim").await
}

async fn until(client: &Client, text: &str, expected: &str) {
    for _ in 0..6_000 {
        if answer(client, text).await == expected {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    assert_eq!(answer(client, text).await, expected, "{text}");
}

async fn expect(client: &Client, script: &str) {
    for line in script.lines().map(str::trim) {
        let (text, expected) = line.split_once(" => ").unwrap_or((line, ""));
        assert_eq!(answer(client, text).await, expected, "{text}");
    }
}

#[tokio::test]
async fn a_session_of_another_node_is_described() {
    let pair = Pair::open().await;
    let (admin, other) = (pair.a.connect().await, victim(&pair).await);
    let own = "SELECT pg_backend_pid(), inet_client_port()";
    let own = answer(&other, own).await;
    assert!(!own.contains("NULL"), "{own}");
    let script = format!(
        "SELECT pid, client_port {VICTIM} => {own}
        SELECT node, region, state, wait_event, backend_type {VICTIM} => sql-b|b|idle|ClientRead|client backend
        SELECT count(*) {VICTIM} AND query_id IN (SELECT queryid FROM pg_stat_statements) => 1
        SELECT count(*), bool_or(ssl) FROM pg_stat_activity JOIN pg_stat_ssl USING (pid) => 2|f
        SELECT node, is_local, answered, sessions FROM meridian.sql_nodes => sql-a|t|t|1 sql-b|f|t|1
        SHOW track_activity_query_size => 1kB"
    );
    expect(&admin, &script).await;
    let shown = format!("SELECT state, query {VICTIM}");
    for (text, expected) in [
        (
            "CREATE ROLE ann PASSWORD 'secret'",
            "idle|CREATE ROLE ann PASSWORD ?",
        ),
        ("DO $$ BEGIN PERFORM 'password secret'; END $$", "idle|DO ?"),
        ("SET track_activities = off", "disabled|"),
        ("SELECT 1", "disabled|"),
    ] {
        answer(&other, text).await;
        assert_eq!(answer(&admin, &shown).await, expected, "{text}");
    }
}

#[tokio::test]
async fn application_name_follows_set_and_rollback_within_one_message() {
    let pair = Pair::open().await;
    let own = "SELECT application_name FROM pg_stat_activity WHERE pid = pg_backend_pid()";
    let text = format!("BEGIN; SET application_name = 'new'; {own}; ROLLBACK; {own}");
    assert_eq!(answer(&victim(&pair).await, &text).await, "new victim");
}

#[tokio::test]
async fn every_kind_of_runaway_statement_is_shown_cancelled_and_terminated() {
    let pair = Pair::open().await;
    let (admin, holder) = (pair.a.connect().await, pair.a.connect().await);
    let create = "CREATE TABLE t (id int PRIMARY KEY); CREATE TABLE u (id int); INSERT INTO t VALUES (1)";
    admin.batch_execute(create).await.unwrap();
    let hold = "SELECT pg_advisory_lock(1); BEGIN; LOCK TABLE u; SELECT * FROM t FOR UPDATE";
    holder.batch_execute(hold).await.unwrap();
    let shown = format!("SELECT state, wait_event_type, wait_event {VICTIM}");
    for (text, event) in [
        (
            "SELECT sum(a + b) FROM generate_series(1, 100000) a, generate_series(1, 100000) b",
            "NULL|NULL",
        ),
        (
            "WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT n FROM r) SELECT count(*) FROM r",
            "NULL|NULL",
        ),
        (
            "DO $$ DECLARE n bigint := 0; BEGIN LOOP n := n + 1; END LOOP; END $$",
            "NULL|NULL",
        ),
        ("SELECT pg_sleep(600)", "Timeout|PgSleep"),
        ("SELECT pg_advisory_lock(1)", "Lock|advisory"),
        ("SELECT pg_advisory_xact_lock(1)", "Lock|advisory"),
        ("LOCK TABLE u", "Lock|relation"),
        ("SELECT * FROM t WHERE id = 1 FOR UPDATE", "Lock|tuple"),
    ] {
        for (call, code) in [
            ("pg_cancel_backend(pid)", "57014"),
            ("pg_terminate_backend(pid)", "57P01"),
        ] {
            let other = victim(&pair).await;
            other.batch_execute("SET lock_timeout = '600s'").await.unwrap();
            other.batch_execute("BEGIN").await.unwrap();
            let signal = async {
                until(&admin, &shown, &format!("active|{event}")).await;
                answer(&admin, &format!("SELECT {call} {VICTIM}")).await
            };
            let (failure, sent) = tokio::join!(answer(&other, text), signal);
            assert_eq!(
                (failure, sent),
                (format!("error {code}"), "t".to_owned()),
                "{text}"
            );
            drop(other);
            until(&admin, &shown, "").await;
        }
    }
}

#[tokio::test]
async fn termination_with_a_timeout_returns_when_the_session_is_gone() {
    let pair = Pair::open().await;
    let ((admin, notices), other) = (connect_with_notices(&pair.a).await, victim(&pair).await);
    let pid = answer(&other, "SELECT pg_backend_pid()").await;
    let script = format!(
        "SELECT pg_terminate_backend({pid}, -1)
        SELECT pg_terminate_backend({pid}, timeout => 60000); SELECT count(*) {VICTIM}
        SELECT pg_terminate_backend({pid})
        SELECT pg_cancel_backend(pg_backend_pid())"
    );
    let mut answers = Vec::new();
    for line in script.lines() {
        answers.push(answer(&admin, line).await);
    }
    assert_eq!(answers, ["error 22003", "t 0", "f", "error 57014"]);
    assert_eq!(
        notices.take(),
        [format!("PID {pid} is not a PostgreSQL backend process")]
    );
}

#[tokio::test]
async fn a_silent_node_gives_partial_answers_with_one_warning() {
    let pair = Pair::silenceable().await;
    let ((admin, notices), other) = (connect_with_notices(&pair.a).await, victim(&pair).await);
    let pid = answer(&other, "SELECT pg_backend_pid()").await;
    let count = admin
        .prepare("SELECT count(*) FROM pg_stat_activity")
        .await
        .unwrap();
    for (is_silent, sessions) in [(false, 2), (true, 1), (false, 2)] {
        pair.silence("b", is_silent);
        let row = admin.query_one(&count, &[]).await.unwrap();
        assert_eq!(row.get::<_, i64>(0), sessions);
        assert_eq!(notices.take(), Vec::from_iter(is_silent.then_some(SILENCE)));
    }
    pair.silence("b", true);
    let nodes = "SELECT node, error, (SELECT count(*) FROM pg_stat_activity) FROM meridian.sql_nodes";
    assert_eq!(answer(&admin, nodes).await, "a|NULL|1 b|it is silent|1");
    assert_eq!(notices.take(), [SILENCE]);
    assert_eq!(
        answer(&admin, &format!("SELECT pg_terminate_backend({pid})")).await,
        "f"
    );
    let unsure = format!("PID {pid} was not signaled, because it may be on SQL node \"b\"");
    assert_eq!(notices.take(), [SILENCE, unsure.as_str()]);
    assert_eq!(answer(&other, "SELECT 1").await, "1");
    // The sessions of the other nodes can still be signalled.
    let near = pair.a.connect().await;
    let pid = answer(&near, "SELECT pg_backend_pid()").await;
    assert_eq!(
        answer(&admin, &format!("SELECT pg_cancel_backend({pid})")).await,
        "t"
    );
    assert_eq!(notices.take(), [""; 0]);
}

#[tokio::test]
async fn a_statement_keeps_its_answers_until_it_clears_them() {
    let pair = Pair::open().await;
    let ((admin, notices), _other) = (connect_with_notices(&pair.a).await, victim(&pair).await);
    let block = format!(
        "DO $$ BEGIN
            PERFORM pg_terminate_backend(pid, 60000) {VICTIM};
            RAISE NOTICE '%', (SELECT count(*) {VICTIM});
            PERFORM pg_stat_clear_snapshot();
            RAISE NOTICE '%', (SELECT count(*) {VICTIM});
        END $$"
    );
    admin.batch_execute(&block).await.unwrap();
    assert_eq!(notices.take(), ["1", "0"]);
}

#[tokio::test]
async fn a_replay_sends_no_signal_again() {
    let pair = Pair::open().await;
    let (admin, rival, other) = (
        pair.a.connect().await,
        pair.a.connect().await,
        victim(&pair).await,
    );
    let pid = answer(&other, "SELECT pg_backend_pid()").await;
    let script = format!(
        "CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t VALUES (1, 1)
        BEGIN; SELECT pg_cancel_backend({pid}); UPDATE t SET n = n * 10 => t"
    );
    expect(&admin, &script).await;
    rival.batch_execute("UPDATE t SET n = 2").await.unwrap();
    rival.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();
    let commit = async {
        until(&rival, &format!("SELECT wait_event {VICTIM}"), "advisory").await;
        expect(&admin, "COMMIT; SELECT n FROM t => 20").await;
        expect(&rival, "SELECT pg_advisory_unlock(1) => t").await;
    };
    let (locked, ()) = tokio::join!(other.batch_execute("SELECT pg_advisory_lock(1)"), commit);
    locked.unwrap();
}

#[tokio::test]
async fn force_ends_the_sessions_of_a_dropped_database() {
    let pair = Pair::open().await;
    let (admin, bystander) = (pair.a.connect().await, victim(&pair).await);
    expect(&admin, "CREATE DATABASE shop").await;
    let near = pair.a.try_connect("shop").await.unwrap();
    let far = pair.b.try_connect("shop").await.unwrap();
    expect(&admin, "DROP DATABASE shop WITH (FORCE)").await;
    until(
        &admin,
        "SELECT count(*) FROM pg_stat_activity WHERE datname = 'shop'",
        "0",
    )
    .await;
    for client in [near, far] {
        assert!(client.batch_execute("SELECT 1").await.is_err());
    }
    assert_eq!(answer(&bystander, "SELECT 1").await, "1");
}

#[tokio::test]
async fn a_user_may_have_a_schema_and_tables_with_the_names_of_the_views() {
    let pair = Pair::open().await;
    let script = "CREATE VIEW v AS SELECT node FROM meridian.sessions
        SELECT pg_get_viewdef('v'::regclass) LIKE '%FROM meridian.sessions%' => t
        SELECT count(*) FROM pg_class WHERE relname IN ('sessions', 'sql_nodes') => 0
        SELECT count(*) FROM pg_namespace WHERE nspname LIKE '%meridian' => 0
        CREATE SCHEMA meridian; DROP TABLE IF EXISTS meridian.sessions
        SELECT to_regclass('meridian.sessions'), count(*) FROM meridian.sessions => NULL|1
        CREATE TABLE meridian.sessions (node text); INSERT INTO meridian.sessions VALUES ('mine')
        SELECT node FROM meridian.sessions => mine
        SELECT node FROM pg_meridian.sessions => sql-a
        SELECT node FROM v => sql-a
        SELECT pg_get_viewdef('v'::regclass) LIKE '%FROM pg_meridian.sessions%' => t
        SELECT count(*) FROM meridian.sql_nodes => 2
        DROP SCHEMA meridian CASCADE
        BEGIN; DECLARE c CURSOR FOR SELECT node FROM v; FETCH ALL FROM c; COMMIT => sql-a";
    expect(&pair.a.connect().await, script).await;
}
