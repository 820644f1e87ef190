//! Values that are compressed in the keys of B-trees.

use tokio_postgres::Client;

use crate::nodes::answer;
use crate::server::{Server, error};

/// A text that is too long for a key.
const NOISE: &str = "(SELECT string_agg(md5(g::text), '') FROM generate_series(1, 600) g)";

/// In a script, `LONG` is a text that is stored out of line unless it is unique, and `HUGE` one
/// that always is.
async fn run(client: &Client, script: &str) {
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        let (text, expected) = line.split_once(" => ").unwrap_or((line, ""));
        let text = text
            .replace("LONG", "repeat('x', 20000)")
            .replace("HUGE", "repeat('x', 100000)")
            .replace("NOISE", NOISE);
        assert_eq!(answer(client, &text).await, expected, "{line}");
    }
}

#[tokio::test]
async fn scans_find_them_in_order() {
    let server = Server::open().await;
    let client = server.connect().await;
    let table = "
        CREATE TABLE t (id int PRIMARY KEY, v text); SET enable_seqscan = off
        INSERT INTO t VALUES (4, LONG || 'z'), (3, HUGE), (2, LONG || 'a'), (1, LONG), (0, 'x'), (5, 'y')";
    run(&client, table).await;
    let scans = "
        SELECT id, length(v) FROM t ORDER BY v => 0|1 1|20000 2|20001 3|100000 4|20001 5|1
        SELECT id FROM t WHERE v = LONG || 'a' => 2
        SELECT id FROM t WHERE v > LONG AND v <= HUGE ORDER BY v DESC => 3 2
        SELECT right(min(v), 2), right(max(v), 2) FROM t WHERE v > LONG AND v < 'y' => xa|xz
        SELECT id FROM t WHERE v LIKE repeat('x', 5000) || '%' ORDER BY v => 1 2 3 4
        SELECT id FROM t WHERE v LIKE LONG || 'x%' => 3
        SELECT count(*) FROM t WHERE v > 'a' AND length(v) = 20001 => 2
        SELECT count(*) FROM t a JOIN t b USING (v) => 6
        SELECT count(*) FROM t WHERE v = NOISE => 0
        SELECT id FROM t WHERE v > LONG || NOISE ORDER BY v => 3 4 5";
    for columns in ["v", "v DESC, id"] {
        run(&client, &format!("CREATE INDEX i ON t ({columns})")).await;
        let plan = answer(&client, "EXPLAIN SELECT id FROM t WHERE v > 'x' ORDER BY v").await;
        assert!(plan.contains("Index Only Scan"), "{plan}");
        run(&client, scans).await;
        server.verify().await;
        run(&client, "DROP INDEX i").await;
    }
}

#[tokio::test]
async fn constraints_hold_and_changes_leave_no_chunks_behind() {
    let server = Server::open().await;
    let client = server.connect().await;
    let script = "
        CREATE TABLE p (k text PRIMARY KEY, n int UNIQUE); SET enable_seqscan = off
        CREATE TABLE c (id int PRIMARY KEY, k text REFERENCES p ON UPDATE CASCADE ON DELETE CASCADE)
        CREATE INDEX ON c (k)
        INSERT INTO p VALUES (HUGE, 1), (LONG, 2); INSERT INTO c VALUES (1, HUGE), (2, LONG), (3, LONG)
        INSERT INTO p VALUES (HUGE, 3) => error 23505
        INSERT INTO p VALUES (HUGE, 3) ON CONFLICT (k) DO UPDATE SET n = p.n + 10 RETURNING n => 11
        INSERT INTO c VALUES (4, LONG || 'x') => error 23503
        INSERT INTO p VALUES (NOISE, 4) => error 54000
        UPDATE p SET k = NOISE WHERE n = 2 => error 54000
        SELECT length(k) FROM p WHERE n > 2 FOR UPDATE => 100000
        UPDATE p SET k = k || 'y' WHERE n > 2
        SELECT length(k) FROM c WHERE id = 1 => 100001
        UPDATE c SET id = id + 10 WHERE k = LONG
        DELETE FROM c WHERE k > HUGE RETURNING id => 1
        DELETE FROM p WHERE n = 2; SELECT count(*) FROM c => 0
        CREATE UNIQUE INDEX ON p (upper(k))
        INSERT INTO p VALUES (HUGE || 'Y', 5) => error 23505";
    run(&client, script).await;
    server.verify().await;
}

#[tokio::test]
async fn other_types_and_texts_that_do_not_compress_are_taken() {
    let server = Server::open().await;
    let client = server.connect().await;
    let script = "
        CREATE TABLE t (j jsonb UNIQUE, a int[] UNIQUE, b bytea UNIQUE, v text UNIQUE)
        INSERT INTO t VALUES (to_jsonb(LONG), array_fill(7, '{9000}'), decode(repeat('00', 9000), 'hex'))
        INSERT INTO t (j) VALUES (to_jsonb(LONG)) => error 23505
        SET enable_seqscan = off; SELECT cardinality(a) FROM t WHERE a > '{7}' => 9000
        SELECT length(b) FROM t WHERE b > '' => 9000
        UPDATE t SET v = left(NOISE, 14000)
        SELECT v = left(NOISE, 14000) FROM t WHERE v > '' => t";
    run(&client, script).await;
    let refused = error(&client, &format!("UPDATE t SET v = {NOISE}")).await;
    assert_eq!(
        refused.message(),
        "index row size exceeds maximum 16000 for index \"t_v_key\""
    );
    server.verify().await;
}

#[tokio::test]
async fn an_existing_index_takes_them_from_cluster_version_15() {
    let [server] = Server::relayed().await;
    server.relay().set_version(14);
    let client = server.connect().await;
    let before = "
        CREATE TABLE t (v text PRIMARY KEY); INSERT INTO t VALUES (repeat('x', 4000)), ('y')
        INSERT INTO t VALUES (LONG) => error 54000";
    run(&client, before).await;
    server.relay().set_version(15);
    let after = "
        INSERT INTO t VALUES (LONG)
        SELECT length(v) FROM t ORDER BY v => 4000 20000 1";
    run(&client, after).await;
}

#[tokio::test]
async fn changes_of_long_bit_strings_leave_no_chunks_behind() {
    let server = Server::open().await;
    let client = server.connect().await;
    let script = "
        CREATE TABLE t (id int PRIMARY KEY, b varbit); CREATE INDEX ON t (b); SET enable_seqscan = off
        INSERT INTO t VALUES (1, repeat('01', 20000)::varbit), (2, repeat('10', 20000)::varbit)
        UPDATE t SET b = '0' WHERE b > '1' RETURNING id => 2
        DELETE FROM t WHERE b > '0' RETURNING id => 1";
    run(&client, script).await;
    server.verify().await;
}

#[tokio::test]
async fn a_lookup_join_finds_more_expanded_values_than_it_holds_at_once() {
    let server = Server::open().await;
    let client = server.connect().await;
    let script = "
        CREATE TABLE t (id int PRIMARY KEY, n int, a int[]); CREATE INDEX ON t (n, a)
        INSERT INTO t SELECT g, g, array_fill(7, '{50000}') FROM generate_series(1, 4) g
        SET enable_seqscan = off; SET enable_hashjoin = off
        SELECT sum(a[g]) FROM generate_series(1, 5) g LEFT JOIN t ON n = g => 28";
    run(&client, script).await;
}

#[tokio::test]
async fn many_long_keys_are_read_in_several_batches() {
    let server = Server::open().await;
    let script = "
        CREATE TABLE t (v text PRIMARY KEY, n int)
        CREATE VIEW s AS SELECT g || left(NOISE, 5000) AS v, g FROM generate_series(1, 300) g
        INSERT INTO t SELECT * FROM s WHERE g % 7 = 0
        INSERT INTO t TABLE s ON CONFLICT (v) DO UPDATE SET n = t.n - excluded.n
        SELECT count(*), count(*) FILTER (WHERE n = 0), sum(n) FROM t => 300|42|38829";
    run(&server.connect().await, script).await;
}
