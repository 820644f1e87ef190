//! The views of contended rows and statements, and of the last commit.

use tokio_postgres::Client;

use crate::embedded::Embedded;
use crate::nodes::answer;
use crate::peers::Pair;
use crate::waits::script::{WAITS_APART, eventually};

const TABLES: &str = "CREATE TABLE t (id int PRIMARY KEY, n int, u int UNIQUE);
    INSERT INTO t VALUES (1, 10, 1), (2, 20, 2), (3, 30, 3);
    CREATE TABLE child (id int PRIMARY KEY, parent int REFERENCES t)";
/// Those of the SQL node. The deeper ones are the cluster's, and depend on what it has cached.
const STEPS: &str =
    "SELECT string_agg(step, ', ' ORDER BY position) FROM meridian.last_commit WHERE depth < 2";

/// Sessions on the nodes `a` and `b`, in a database that is not the first.
struct Sessions {
    a: Client,
    b: Client,
    observer: Client,
    _pair: Pair,
}

impl Sessions {
    async fn open(settings: &str) -> Self {
        let pair = Pair::open().await;
        expect(&pair.a.connect().await, "CREATE DATABASE shop", "").await;
        let sessions = Self {
            a: pair.a.try_connect("shop").await.unwrap(),
            b: pair.b.try_connect("shop").await.unwrap(),
            observer: pair.a.try_connect("shop").await.unwrap(),
            _pair: pair,
        };
        expect(&sessions.a, TABLES, "").await;
        for client in [&sessions.a, &sessions.b] {
            expect(client, settings, "").await;
        }
        sessions
    }

    async fn read_committed() -> Self {
        Self::open("SET meridian.read_committed = on").await
    }

    /// Lets `a` run its statement while that of `b` waits. Returns both answers.
    async fn while_b_waits(&self, of_b: &str, of_a: &str) -> (String, String) {
        let then = async {
            eventually(
                &self.observer,
                "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted",
                "t",
            )
            .await;
            tokio::time::sleep(WAITS_APART).await;
            answer(&self.a, of_a).await
        };
        tokio::join!(answer(&self.b, of_b), then)
    }

    async fn rows(&self, columns: &str) -> String {
        let query = format!("SELECT {columns} FROM meridian.contended_rows ORDER BY locktype, key");
        answer(&self.observer, &query).await
    }

    async fn statements(&self, columns: &str) -> String {
        let query = format!("SELECT {columns} FROM meridian.contended_statements ORDER BY query");
        answer(&self.observer, &query).await
    }
}

async fn expect(client: &Client, text: &str, expected: &str) {
    assert_eq!(answer(client, text).await, expected, "{text}");
}

/// The loser has seen the row that the winner changes, so no replay helps.
async fn lose_update(loser: &Client, winner: &Client, key: &str) {
    let update = format!("UPDATE t SET n = n * 2 WHERE id = {key}");
    let begin = format!("BEGIN; SELECT n FROM t WHERE id = {key}; {update}; SELECT count(*) FROM t");
    assert!(!answer(loser, &begin).await.starts_with("error"));
    expect(winner, &update, "").await;
    expect(loser, "COMMIT", "error 40001").await;
}

#[tokio::test]
async fn conflicts_on_all_nodes_are_charged_to_the_row_and_to_the_statement_that_wrote_it() {
    let sessions = Sessions::open("").await;
    let Sessions { a, b, .. } = &sessions;
    expect(a, "UPDATE t SET n = n + 1", "").await;
    assert_eq!(
        sessions.rows("key").await + &sessions.statements("query").await,
        ""
    );

    lose_update(a, b, "1").await;
    lose_update(b, a, "2").await;
    lose_update(a, b, "2").await;
    let counts = "conflicts, retries, serialization_failures, lock_waits, last_seen <= clock_timestamp()";
    assert_eq!(
        sessions
            .rows(&format!(
                "locktype, datname, relid::regclass, indexrelname, key, {counts}"
            ))
            .await,
        "row|shop|t|t_pkey|(id)=(1)|1|1|1|0|t row|shop|t|t_pkey|(id)=(2)|2|2|2|0|t"
    );
    expect(b, "SELECT key FROM meridian.contended_rows LIMIT 1", "(id)=(2)").await;
    assert_eq!(
        sessions
            .statements(&format!("usename, datname, query, {counts}"))
            .await,
        "me|shop|UPDATE t SET n = n * $1 WHERE id = $2|3|3|3|0|t"
    );
    let joined = "SELECT calls FROM meridian.contended_statements
        JOIN pg_stat_statements USING (userid, dbid, queryid)";
    expect(b, joined, "6").await;

    expect(a, "ALTER TABLE t RENAME TO renamed", "").await;
    assert_eq!(
        sessions.rows("relname, key").await,
        "renamed|(id)=(1) renamed|(id)=(2)"
    );
    expect(a, "DROP TABLE renamed CASCADE", "").await;
    assert_eq!(sessions.rows("relname, key").await, "NULL|NULL NULL|NULL");
    expect(b, "SELECT meridian.reset_contention()", "").await;
    assert_eq!(
        sessions.rows("key").await + &sessions.statements("query").await,
        ""
    );
}

#[tokio::test]
async fn a_conflict_on_what_was_only_read_is_charged_to_its_reader() {
    let sessions = Sessions::open("").await;
    let Sessions { a, b, .. } = &sessions;
    expect(
        a,
        "BEGIN ISOLATION LEVEL SERIALIZABLE; SELECT n FROM t WHERE id = 1",
        "10",
    )
    .await;
    expect(a, "UPDATE t SET n = 0 WHERE id = 3", "").await;
    expect(b, "UPDATE t SET n = 0 WHERE id = 1", "").await;
    expect(a, "COMMIT", "error 40001").await;

    expect(
        a,
        "BEGIN; INSERT INTO child VALUES (7, 2); SELECT n FROM t WHERE id = 2",
        "20",
    )
    .await;
    expect(b, "DELETE FROM t WHERE id = 2", "").await;
    expect(a, "COMMIT", "error 40001").await;
    assert_eq!(sessions.rows("relname, key").await, "t|(id)=(1) t|(id)=(2)");
    assert_eq!(
        sessions.statements("query, serialization_failures").await,
        "INSERT INTO child VALUES ($1, $2)|1 SELECT n FROM t WHERE id = $1|1"
    );
}

#[tokio::test]
async fn a_wait_and_its_restart_are_charged_to_the_one_row_that_was_locked() {
    let sessions = Sessions::read_committed().await;
    expect(&sessions.a, "BEGIN; UPDATE t SET n = 0 WHERE id = 2", "").await;
    let answers = sessions.while_b_waits("BEGIN; UPDATE t SET n = n + 1; COMMIT", "COMMIT");
    assert_eq!(answers.await, (String::new(), String::new()));
    let counts = "conflicts, retries, lock_waits, total_wait_time > 0, max_wait_time = total_wait_time";
    assert_eq!(
        sessions.rows(&format!("key, {counts}")).await,
        "(id)=(2)|0|1|1|t|t"
    );
    assert_eq!(
        sessions.statements(&format!("query, {counts}")).await,
        "UPDATE t SET n = n + $1|0|1|1|t|t"
    );
}

#[tokio::test]
async fn failures_name_rows_tables_and_advisory_locks() {
    let sessions = Sessions::read_committed().await;
    let Sessions { a, b, .. } = &sessions;
    expect(a, "BEGIN; SELECT n FROM t WHERE id = 2 FOR UPDATE", "20").await;
    expect(a, "SELECT pg_advisory_xact_lock(-1, 2)", "").await;
    expect(b, "SELECT FROM t ORDER BY id FOR UPDATE NOWAIT", "error 55P03").await;
    for statement in ["LOCK t", "SELECT pg_advisory_xact_lock(-1, 2)"] {
        let text = format!("BEGIN; SET LOCAL lock_timeout = 20; {statement}");
        expect(b, &text, "error 55P03").await;
        expect(b, "ROLLBACK", "").await;
    }
    assert_eq!(
        sessions
            .rows("locktype, relname, key, lock_waits, lock_timeouts")
            .await,
        "advisory|NULL|-1, 2|1|1 row|t|(id)=(2)|0|1 table|t|NULL|1|1"
    );
    assert_eq!(sessions.statements("lock_timeouts").await, "1 1 1");
}

#[tokio::test]
async fn a_deadlock_is_charged_to_the_key_that_closes_the_cycle() {
    let sessions = Sessions::read_committed().await;
    expect(&sessions.a, "BEGIN; INSERT INTO t VALUES (8, 0, 88)", "").await;
    expect(&sessions.b, "BEGIN; UPDATE t SET n = 0 WHERE id = 1", "").await;
    let answers = sessions.while_b_waits("INSERT INTO t VALUES (9, 0, 88)", "DELETE FROM t WHERE id = 1");
    assert_eq!(answers.await, (String::new(), "error 40P01".to_owned()));
    assert_eq!(
        sessions
            .rows("locktype, indexrelname, key, lock_waits, deadlocks")
            .await,
        "row|t_pkey|(id)=(1)|1|1 unique key|t_u_key|(u)=(88)|1|0"
    );
    assert_eq!(
        sessions.statements("left(query, 6), deadlocks").await,
        "DELETE|1 INSERT|0"
    );
}

#[tokio::test]
async fn keys_and_texts_are_only_for_those_who_may_read_them() {
    let cluster = Embedded::with_users(&["owner", "guest"]).await;
    let (owner, rival) = (
        cluster.connect(0, "owner").await,
        cluster.connect(0, "owner").await,
    );
    let (guest, admin) = (
        cluster.connect(0, "guest").await,
        cluster.connect(0, "admin").await,
    );
    let table = "CREATE TABLE t (id text PRIMARY KEY, n int); INSERT INTO t VALUES ('secret', 1)";
    expect(&owner, table, "").await;
    lose_update(&owner, &rival, "'secret'").await;

    let rows = "SELECT datname, relname, key, conflicts FROM meridian.contended_rows WHERE locktype = 'row'";
    let (shown, hidden) = ("meridian|t|(id)=(secret)|1", "meridian|t|NULL|1");
    expect(&owner, rows, shown).await;
    expect(&guest, rows, hidden).await;
    for (change, expected) in [
        ("GRANT SELECT (n) ON t TO guest", hidden),
        ("GRANT SELECT (id) ON t TO guest", shown),
        ("REVOKE USAGE ON SCHEMA public FROM PUBLIC", hidden),
        ("GRANT USAGE ON SCHEMA public TO PUBLIC", shown),
        ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", hidden),
    ] {
        expect(&admin, change, "").await;
        assert_eq!(answer(&guest, rows).await, expected, "{change}");
    }
    expect(&admin, "CREATE DATABASE other", "").await;
    let elsewhere = cluster.connect_with(0, "admin", "dbname=other").await.unwrap();
    expect(&elsewhere, "CREATE TABLE t (id text PRIMARY KEY, n int)", "").await;
    expect(&elsewhere, rows, "meridian|NULL|NULL|1").await;

    let texts = "SELECT queryid IS NULL, query FROM meridian.contended_statements WHERE usename = 'owner'";
    expect(&guest, texts, "t|<insufficient privilege>").await;
    for reader in [&owner, &admin] {
        expect(reader, texts, "f|UPDATE t SET n = n * $1 WHERE id = $2").await;
    }
    expect(&owner, "SELECT meridian.reset_contention()", "error 42501").await;
    expect(&admin, rows, shown).await;
    expect(&admin, "SELECT meridian.reset_contention()", "").await;
    expect(&admin, rows, "").await;
}

#[tokio::test]
async fn a_new_user_sees_no_texts_of_a_dropped_one_of_that_name() {
    let sessions = Sessions::open("").await;
    let Sessions { a, b, .. } = &sessions;
    expect(
        a,
        "CREATE ROLE ann IN ROLE pg_read_all_data, pg_write_all_data",
        "",
    )
    .await;
    expect(a, "SET ROLE ann", "").await;
    lose_update(a, b, "1").await;
    let count = "SELECT count(*) FROM meridian.contended_statements WHERE usename = 'ann'";
    expect(a, count, "1").await;
    for text in ["RESET ROLE", "DROP ROLE ann", "CREATE ROLE ann", "SET ROLE ann"] {
        expect(a, text, "").await;
    }
    expect(a, count, "0").await;
}

#[tokio::test]
async fn no_function_of_a_user_stands_in_for_one_of_pg_meridian() {
    let sessions = Sessions::open("").await;
    let own = "CREATE SCHEMA meridian; \
               CREATE FUNCTION meridian.reset_contention() RETURNS text LANGUAGE sql AS $$SELECT 'own'$$";
    expect(&sessions.a, own, "").await;
    expect(&sessions.a, "SELECT meridian.reset_contention()", "own").await;
    expect(&sessions.a, "SELECT pg_meridian.reset_contention()", "").await;
    expect(&sessions.a, "CREATE SCHEMA pg_meridian", "error 42939").await;
}

#[tokio::test]
async fn the_last_commit_that_wrote_is_traced_on_request() {
    let sessions = Sessions::open("").await;
    let Sessions { a, b, .. } = &sessions;
    let update = "UPDATE t SET n = n * 2 WHERE id = 1";
    expect(a, update, "").await;
    expect(a, STEPS, "NULL").await;
    expect(a, "SET meridian.trace_commits = on", "").await;
    expect(a, update, "").await;
    let places = "SELECT position, depth, step, node, region FROM meridian.last_commit WHERE depth < 2";
    let expected = "1|0|execute|sql-a|a 2|0|commit attempt|sql-a|a 3|1|call|sql-a|a";
    expect(a, places, expected).await;
    let of_cluster =
        "SELECT array_agg(step) @> '{commit,home,decide,journal}' FROM meridian.last_commit WHERE depth >= 2";
    expect(a, of_cluster, "t").await;
    expect(a, "BEGIN; SELECT count(*) FROM t; COMMIT", "3").await;
    expect(a, &format!("BEGIN; {update}; ROLLBACK"), "").await;
    expect(a, places, expected).await;
    expect(b, STEPS, "NULL").await;

    expect(a, &format!("BEGIN; {update}"), "").await;
    expect(b, update, "").await;
    expect(a, "COMMIT", "").await;
    expect(
        a,
        STEPS,
        "refused attempt, acquire locks, replay, commit attempt, call",
    )
    .await;
    let late = format!("BEGIN; {update}; SET LOCAL meridian.trace_commits = on; COMMIT");
    expect(b, &late, "").await;
    expect(b, STEPS, "commit attempt, call").await;
}

#[tokio::test]
async fn the_trace_of_an_autocommit_statement_shows_its_wait() {
    let sessions = Sessions::read_committed().await;
    expect(&sessions.b, "SET meridian.trace_commits = on", "").await;
    expect(&sessions.a, "BEGIN; UPDATE t SET n = 1 WHERE id = 1", "").await;
    let answers = sessions.while_b_waits("UPDATE t SET n = n * 2 WHERE id = 1 RETURNING n", "COMMIT");
    assert_eq!(answers.await.0, "2");
    let steps = "execute, refused attempt, acquire locks, lock wait, replay, commit attempt, call";
    expect(&sessions.b, STEPS, steps).await;
    assert_eq!(
        sessions.rows("key, conflicts, lock_waits, retries").await,
        "(id)=(1)|1|1|1"
    );
}
