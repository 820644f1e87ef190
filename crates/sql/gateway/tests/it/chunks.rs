//! Statements that write chunk by chunk, and spill what they keep, do the same as small ones.

use meridian_sql::engine::Options;
use tokio_postgres::error::SqlState;

use crate::nodes::answer;
use crate::server::{Server, error, rows};

/// Runs lines of the form `statements => answer`: with usual chunks, and with some of a few rows.
async fn in_all_sizes(script: &str) {
    for (spill_rows, batch_rows) in [(0, 256), (1, 1), (3, 2), (7, 256)] {
        let server = Server::open().await;
        let client = server.connect().await;
        let set = format!("SET meridian.spill_rows = {spill_rows}; SET meridian.batch_rows = {batch_rows}");
        rows(&client, &set).await;
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (text, expected) = line.split_once(" => ").unwrap_or((line, ""));
            assert_eq!(answer(&client, text).await, expected, "{set}: {line}");
        }
        server.verify().await;
    }
}

#[tokio::test]
async fn a_statement_does_not_see_its_own_writes() {
    let script = "
        CREATE TABLE t (id int PRIMARY KEY, a int, b int); CREATE INDEX ON t (a)
        INSERT INTO t SELECT g, g, 0 FROM generate_series(1, 20) g
        SET enable_seqscan = off; UPDATE t SET a = a + 5 WHERE a > 0; SELECT sum(a) FROM t => 310
        UPDATE t SET b = (SELECT count(*) FROM t o WHERE o.b = 0 AND o.id <= t.id); SELECT sum(b) FROM t => 210
        INSERT INTO t SELECT id + 20, (SELECT count(*) FROM t o WHERE o.id >= t.id), 0 FROM t
        SELECT count(*), sum(a) FROM t WHERE id > 20 => 20|210
        DELETE FROM t WHERE (SELECT count(*) FROM t o WHERE o.id = t.id - 1) = 1; SELECT id FROM t => 1";
    in_all_sizes(script).await;
}

#[tokio::test]
async fn a_unique_key_may_become_free_in_a_later_chunk() {
    let script = "
        CREATE TABLE t (id int PRIMARY KEY, u int UNIQUE, same int DEFAULT 0); CREATE INDEX ON t (same) INCLUDE (u)
        INSERT INTO t SELECT g, g FROM generate_series(1, 20) g
        UPDATE t SET id = id + 1; SELECT min(id), max(id), sum(id - u) FROM t => 2|21|20
        UPDATE t SET u = 21 - u; SELECT id FROM t WHERE u = 1 => 21
        UPDATE t SET id = 23 - id, u = u % 20 + 1; SELECT id FROM t WHERE u = 1 => 21
        UPDATE t SET id = id + 1 WHERE id < 21 => error 23505
        UPDATE t SET u = u % 19 => error 23505
        SELECT count(*), sum(id), sum(u) FROM t WHERE same = 0 => 20|230|210";
    in_all_sizes(script).await;
}

#[tokio::test]
async fn a_row_is_changed_once() {
    let script = "
        CREATE TABLE t (id int PRIMARY KEY, n int); INSERT INTO t SELECT generate_series(1, 20), 0
        UPDATE t SET n = n + 1 FROM generate_series(1, 60) g WHERE id = g % 20 + 1; SELECT sum(n) FROM t => 20
        WITH a AS (UPDATE t SET n = n WHERE id > 5 RETURNING 1), b AS (DELETE FROM t RETURNING 1) \
            SELECT (SELECT count(*) FROM a), (SELECT count(*) FROM b), (SELECT count(*) FROM t) => 15|5|20
        INSERT INTO t SELECT g % 30, 0 FROM generate_series(1, 31) g ON CONFLICT (id) DO UPDATE SET n = 9 => error 21000
        INSERT INTO t SELECT generate_series(1, 30), 2 ON CONFLICT (id) DO UPDATE SET n = t.n + excluded.n
        INSERT INTO t SELECT g % 35, 0 FROM generate_series(1, 70) g ON CONFLICT DO NOTHING
        SELECT count(*), sum(n) FROM t => 35|75
        WITH gone AS (DELETE FROM t USING generate_series(1, 2) RETURNING id, n) INSERT INTO t SELECT id + 1, n FROM gone
        SELECT min(id), count(*), sum(n) FROM t => 1|35|75
        UPDATE t SET n = 0 WHERE id < 10 RETURNING id => 1 2 3 4 5 6 7 8 9
        WITH w AS MATERIALIZED (SELECT id FROM t) SELECT count(*), sum(a.id) FROM w a JOIN w b USING (id) => 35|630";
    in_all_sizes(script).await;
}

#[tokio::test]
async fn cascades_reach_each_row_once() {
    let script = "
        CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p SELECT generate_series(1, 20)
        CREATE TABLE c (p int REFERENCES p ON UPDATE CASCADE ON DELETE CASCADE, n int, was int, PRIMARY KEY (p, n))
        CREATE TABLE d (p int, n int, FOREIGN KEY (p, n) REFERENCES c ON UPDATE CASCADE ON DELETE SET NULL)
        INSERT INTO c SELECT id, n, id FROM p, generate_series(1, 3) n; INSERT INTO d SELECT p, n FROM c
        UPDATE p SET id = id + 1; SELECT count(*) FROM c WHERE p = was + 1; SELECT sum(p) FROM d => 60 690
        DELETE FROM p WHERE id > 6; SELECT count(*) FROM c; SELECT count(*), count(p) FROM d => 15 60|15
        CREATE TABLE tree (id int PRIMARY KEY, up int REFERENCES tree ON DELETE CASCADE ON UPDATE CASCADE)
        INSERT INTO tree SELECT g, nullif(CASE WHEN g < 40 THEN g / 2 ELSE g - 1 END, 0) FROM generate_series(70, 1, -1) g
        UPDATE tree SET id = id + 1; SELECT up FROM tree WHERE id IN (3, 11, 71) ORDER BY id => 2 6 70
        DELETE FROM tree WHERE id = 2; SELECT count(*) FROM tree => 0";
    in_all_sizes(script).await;
}

#[tokio::test]
async fn a_cascade_with_several_scans_does_not_see_its_own_changes() {
    let server = Server::open().await;
    let client = server.connect().await;
    let script = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p SELECT generate_series(1, 1100);
        CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON UPDATE CASCADE); CREATE INDEX ON c (p);
        INSERT INTO c SELECT g, g FROM generate_series(991, 1010) g";
    client.batch_execute(script).await.unwrap();
    client.batch_execute("UPDATE p SET id = id + 1").await.unwrap();
    assert_eq!(
        answer(&client, "SELECT count(*) FROM c WHERE p = id + 1").await,
        "20"
    );
}

#[tokio::test]
async fn every_queued_check_runs() {
    let script = "
        CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p SELECT generate_series(1, 40)
        CREATE TABLE c (id int UNIQUE DEFERRABLE, p int REFERENCES p DEFERRABLE)
        INSERT INTO c SELECT g, g FROM generate_series(41, 1, -1) g => error 23503
        INSERT INTO c SELECT g % 39, g FROM generate_series(1, 40) g => error 23505
        INSERT INTO c SELECT g, g FROM generate_series(1, 39) g; UPDATE c SET id = 40 - id
        UPDATE p SET id = 41 - id
        UPDATE p SET id = id + 1 => error 23503
        BEGIN; SET CONSTRAINTS ALL DEFERRED; DELETE FROM p; TRUNCATE p, c => error 55006
        ROLLBACK; BEGIN; SET CONSTRAINTS ALL DEFERRED; DELETE FROM p; INSERT INTO p SELECT generate_series(2, 40)
        COMMIT => error 23503
        BEGIN; SET CONSTRAINTS ALL DEFERRED; INSERT INTO c VALUES (50, 50); SAVEPOINT s; UPDATE c SET p = p + 100, id = 0
        ROLLBACK TO s; COMMIT => error 23503
        BEGIN; SET CONSTRAINTS ALL DEFERRED; SAVEPOINT s; UPDATE c SET p = p + 100; ROLLBACK TO s; TRUNCATE c; ROLLBACK
        BEGIN; SET CONSTRAINTS ALL DEFERRED; UPDATE c SET p = p + 100, id = id / 2; UPDATE c SET p = p - 100
        SET CONSTRAINTS c_p_fkey IMMEDIATE
        COMMIT => error 23505
        CREATE TABLE s (a int); INSERT INTO s SELECT g % 39 FROM generate_series(1, 40) g
        BEGIN; CREATE UNIQUE INDEX ON s (a) => error 23505
        ROLLBACK; ALTER TABLE s ADD PRIMARY KEY (a) => error 23505";
    in_all_sizes(script).await;
}

#[tokio::test]
async fn a_statement_changes_more_than_one_commit_holds() {
    let server = Server::open().await;
    let client = server.connect().await;
    let script = "CREATE TABLE mail (id int PRIMARY KEY, a int UNIQUE, b int UNIQUE);
        INSERT INTO mail VALUES (0, 0, 0); INSERT INTO mail SELECT g, g, g FROM generate_series(1, 3500) g";
    rows(&client, script).await;
    assert_eq!(
        client.execute("UPDATE mail SET id = id + 1", &[]).await.unwrap(),
        3_501
    );
    assert_eq!(
        client.execute("DELETE FROM mail WHERE a > 0", &[]).await.unwrap(),
        3_500
    );
    assert_eq!(rows(&client, "SELECT * FROM mail").await, ["1|0|0"]);
}

#[tokio::test]
async fn a_session_can_limit_what_its_transactions_write() {
    let server = Server::open().await;
    let client = server.connect().await;
    rows(&client, "CREATE TABLE t (id int PRIMARY KEY, v text)").await;
    for (name, limit) in [
        ("meridian.max_transaction_rows", "15"),
        ("meridian.max_transaction_size", "15kB"),
    ] {
        let insert = |from: u32| {
            format!("INSERT INTO t SELECT generate_series({from}, {from} + 9), repeat('x', 1000)")
        };
        rows(&client, &format!("SET {name} = '{limit}'")).await;
        rows(&client, &format!("BEGIN; {}; SAVEPOINT s", insert(0))).await;
        let refused = error(&client, &insert(10)).await;
        assert_eq!(*refused.code(), SqlState::PROGRAM_LIMIT_EXCEEDED);
        let advice = format!("Change the rows in several transactions, or SET {name} = -1.");
        assert_eq!(refused.hint(), Some(advice.as_str()));
        // What is undone does not count.
        rows(&client, "ROLLBACK TO s; UPDATE t SET v = '' WHERE id = 0; COMMIT").await;
        rows(&client, &insert(10)).await;
        rows(&client, &format!("SET {name} = -1; UPDATE t SET v = v || v")).await;
        assert_eq!(rows(&client, "SELECT count(*) FROM t; TRUNCATE t").await, ["20"]);
    }
}

#[tokio::test]
async fn a_large_delete_conflicts_only_with_references_to_its_rows() {
    let server = Server::open().await;
    let (large, kept, gone) = (
        server.connect().await,
        server.connect().await,
        server.connect().await,
    );
    let tables = "CREATE TABLE p (id int PRIMARY KEY); INSERT INTO p SELECT generate_series(0, 10010);
        CREATE TABLE c (p int REFERENCES p)";
    rows(&large, tables).await;
    for (client, parent) in [(&kept, 0), (&gone, 10_010)] {
        // After a rollback, the server does not replay a transaction.
        let insert = format!("BEGIN; INSERT INTO c VALUES ({parent}); SAVEPOINT t");
        rows(client, &insert).await;
        assert_eq!(answer(client, "SELECT 1 / 0").await, "error 22012");
        rows(client, "ROLLBACK TO t").await;
    }
    rows(&large, "DELETE FROM p WHERE id > 0").await;
    assert_eq!(answer(&kept, "COMMIT").await, "");
    assert_eq!(answer(&gone, "COMMIT").await, "error 40001");
}

#[tokio::test]
async fn an_upsert_does_not_keep_the_rows_that_it_updates() {
    let options = Options {
        memory: 2 << 20,
        ..Options::default()
    };
    let (server, _) = Server::with_engine(options).await;
    let client = server.connect().await;
    let upsert = "INSERT INTO t SELECT generate_series(1, 40)
        ON CONFLICT (id) DO UPDATE SET v = repeat(chr(64 + t.id), 100000)";
    rows(
        &client,
        &format!("CREATE TABLE t (id int PRIMARY KEY, v text); {upsert}; {upsert}"),
    )
    .await;
    assert_eq!(
        answer(&client, "SELECT length(v) FROM t WHERE id = 40").await,
        "100000"
    );
}

#[tokio::test]
async fn a_function_in_from_is_rewound_and_a_series_is_not_stored() {
    let script = "
        CREATE SEQUENCE s
        CREATE FUNCTION f() RETURNS SETOF bigint RETURN generate_series(nextval('s'), 20)
        SELECT sum(a) FROM generate_series(1, 3) n, ROWS FROM (f(), abs(n)) r (a, b) => 630
        SELECT sum((SELECT g + n FROM generate_series(nextval('s'), 1e15) g LIMIT 1)) FROM generate_series(1, 3) n => 12";
    in_all_sizes(script).await;
}
