//! The counts of tables and indexes.

use std::pin::pin;

use bytes::Bytes;
use futures::SinkExt;
use tokio_postgres::Client;

use super::{Sessions, like_postgresql};
use crate::peers::{Pair, connect_with_notices};
use crate::server::rows;
use crate::waits::script::eventually;

/// 100 rows, with ten for each `n`. Nothing is counted yet.
const FILLED: &str = "
    a: CREATE TABLE t (id int PRIMARY KEY, u int UNIQUE, n int, other int); CREATE INDEX t_n ON t (n)
    a: INSERT INTO t SELECT i, i, i % 10, i FROM generate_series(1, 100) i
    a: ANALYZE t; SET enable_seqscan = off; SET enable_bitmapscan = off
    b: SET enable_seqscan = off; SET enable_bitmapscan = off
    b: SELECT pg_stat_reset()";

#[tokio::test]
async fn scans_and_searches_of_all_nodes_add_up() {
    let script = "
        a: SELECT sum(other) FROM t => 5050
        b: SELECT id FROM t WHERE other = 7 => 7
        a: TABLE scans => t|2|200|0|0
        a: SELECT other FROM t WHERE id = 5 => 5
        b: SELECT other FROM t WHERE id = 500
        b: BEGIN; SELECT other FROM t WHERE id IN (1, 2, 300); ROLLBACK
        a: SELECT sum(other) FROM t WHERE id BETWEEN 11 AND 14 => 50
        b: TABLE searches => t_pkey|6|7|7
        a: SELECT other FROM t WHERE u = 9 => 9
        b: SELECT sum(other) FROM t WHERE n = 3 => 480
        a: TABLE searches => t_n|1|10|10 t_pkey|6|7|7 t_u_key|1|1|1
        a: TABLE scans => t|2|200|8|18
        b: SELECT pg_stat_get_numscans('t'::regclass), pg_stat_get_tuples_returned('t_n'::regclass) => 2|10
        b: SELECT pg_stat_get_numscans(1), pg_stat_get_last_analyze_time(1) => 0|NULL";
    like_postgresql(&format!("{FILLED}{script}")).await;
}

#[tokio::test]
async fn a_join_searches_once_for_each_row() {
    let script = "
        a: SET enable_hashjoin = off; SET enable_mergejoin = off
        a: SELECT sum(y.other) FROM t x JOIN t y ON y.u = x.other + 98 WHERE x.id <= 3 => 199
        b: TABLE searches => t_pkey|1|3|3 t_u_key|3|2|2";
    like_postgresql(&format!("{FILLED}{script}")).await;
}

#[tokio::test]
async fn a_union_of_indexes_counts_like_a_bitmap_scan() {
    let script = "
        a: RESET enable_bitmapscan
        a: SELECT sum(other) FROM t WHERE n = 3 OR u IN (3, 4) => 484
        b: TABLE searches => t_n|1|10|0 t_u_key|2|2|0
        b: TABLE scans => t|0|0|3|11";
    like_postgresql(&format!("{FILLED}{script}")).await;
}

#[tokio::test]
async fn prepared_queries_without_a_transaction_are_counted() {
    let sessions = Sessions::open().await;
    sessions.run(FILLED).await;
    for column in ["id", "u"] {
        let text = format!("SELECT other FROM t WHERE {column} = $1");
        let query = sessions.a.prepare(&text).await.unwrap();
        for value in 91..=110_i32 {
            sessions.a.query(&query, &[&value]).await.unwrap();
        }
    }
    sessions
        .run("b: TABLE searches => t_pkey|20|10|10 t_u_key|20|10|10")
        .await;
}

#[tokio::test]
async fn every_kind_of_write_is_counted() {
    let script = "
        a: CREATE TABLE p (id int PRIMARY KEY, n int)
        a: CREATE TABLE c (id int PRIMARY KEY, p int REFERENCES p ON DELETE CASCADE ON UPDATE CASCADE)
        a: INSERT INTO p SELECT i, 0 FROM generate_series(1, 10) i
        b: INSERT INTO c SELECT i, 1 + i % 2 FROM generate_series(1, 6) i
        a: TABLE writes => c|6|0|0|6 p|10|0|0|10
        a: INSERT INTO p VALUES (10, 0), (11, 0) ON CONFLICT DO NOTHING
        b: INSERT INTO p VALUES (11, 1), (12, 1) ON CONFLICT (id) DO UPDATE SET n = 1
        a: TABLE writes => c|6|0|0|6 p|12|1|0|12
        a: MERGE INTO p USING generate_series(11, 13) i ON id = i WHEN MATCHED AND i = 11 THEN DELETE WHEN MATCHED THEN UPDATE SET n = 2 WHEN NOT MATCHED THEN INSERT VALUES (i)
        b: TABLE writes => c|6|0|0|6 p|13|2|1|12
        b: DELETE FROM p WHERE id = 1; UPDATE p SET id = 20 WHERE id = 2
        a: TABLE writes => c|6|3|3|3 p|13|3|2|11
        a: TRUNCATE c
        b: CREATE TABLE q AS TABLE p
        b: TABLE writes => c|6|3|3|0 p|13|3|2|11 q|11|0|0|11
        a: SELECT idx_scan, idx_tup_fetch FROM scans WHERE relname = 'q' => NULL|NULL";
    like_postgresql(script).await;
}

/// Beyond a thousand rows, they are not simply counted.
#[tokio::test]
async fn rolled_back_rows_are_written_but_not_live() {
    let script = "
        a: CREATE TABLE t (id int PRIMARY KEY) WITH (autovacuum_enabled = off)
        a: INSERT INTO t SELECT generate_series(1, 1100)
        b: BEGIN; DELETE FROM t WHERE id <= 10; ROLLBACK
        a: TABLE writes => t|1100|0|10|1100
        b: BEGIN; INSERT INTO t VALUES (-1); SAVEPOINT s; INSERT INTO t VALUES (-2), (-3); ROLLBACK TO s
        a: TABLE writes => t|1100|0|10|1100
        b: COMMIT
        a: TABLE writes => t|1103|0|10|1101
        b: DO 'BEGIN DELETE FROM t WHERE id = 1; RAISE division_by_zero; EXCEPTION WHEN OTHERS THEN END'
        b: INSERT INTO t VALUES (-4), (5), (-5) => error 23505
        a: TABLE writes => t|1105|0|11|1101
        a: SELECT n_mod_since_analyze FROM pg_stat_user_tables => 1101";
    like_postgresql(script).await;
}

#[tokio::test]
async fn analyze_and_vacuum_are_counted_and_rows_go_on_from_the_sample() {
    let script = "
        a: CREATE TABLE t (id int) WITH (autovacuum_enabled = off)
        a: CREATE VIEW s AS SELECT n_live_tup, n_mod_since_analyze, analyze_count, vacuum_count, last_analyze <= now(), last_vacuum IS NULL AS v, last_autoanalyze FROM pg_stat_user_tables
        b: INSERT INTO t SELECT generate_series(1, 100)
        a: TABLE s => 100|100|0|0|NULL|t|NULL
        a: ANALYZE t
        b: DELETE FROM t WHERE id <= 5
        a: UPDATE t SET id = 0 WHERE id > 98
        a: TABLE s => 95|7|1|0|t|t|NULL
        b: VACUUM ANALYZE t
        a: TABLE s => 95|0|2|1|t|f|NULL
        a: SELECT pg_stat_get_live_tuples('t'::regclass), pg_stat_get_analyze_count('t'::regclass) => 95|2";
    like_postgresql(script).await;
}

#[tokio::test]
async fn foreign_keys_use_indexes() {
    let script = "
        a: CREATE TABLE c (p int REFERENCES t ON DELETE CASCADE); CREATE INDEX c_p ON c (p)
        a: INSERT INTO c VALUES (1), (2), (3)
        a: SELECT idx_scan FROM searches WHERE indexrelname = 't_pkey' => 3
        b: DELETE FROM t WHERE id = 2
        a: SELECT idx_tup_read FROM searches WHERE indexrelname = 'c_p' => 1";
    like_postgresql(&format!("{FILLED}{script}")).await;
}

#[tokio::test]
async fn resets_reach_all_nodes_and_dropped_relations_count_nothing() {
    let script = "
        a: SELECT other FROM t WHERE id = 1; SELECT sum(other) FROM t
        b: SELECT pg_stat_reset_single_table_counters('t'::regclass)
        b: TABLE scans => t|0|0|1|1
        b: SELECT pg_stat_reset()
        a: TABLE scans => t|0|0|0|0
        a: SET track_counts = off
        a: SELECT sum(other) FROM t; UPDATE t SET other = 0 WHERE id = 1
        a: RESET track_counts
        b: SELECT seq_scan, idx_scan, n_tup_upd FROM pg_stat_user_tables => 0|0|0
        a: SELECT sum(other) FROM t; CREATE TABLE old AS SELECT 't'::regclass::oid
        b: SELECT pg_stat_get_numscans(oid) FROM old => 1
        b: DROP TABLE t
        a: SELECT pg_stat_get_numscans(oid) FROM old => 0";
    like_postgresql(&format!("{FILLED}{script}")).await;
}

/// By default it is replayed at its commit. With READ COMMITTED its last statement restarts.
#[tokio::test]
async fn a_retried_transaction_is_counted_once() {
    for setting in ["off", "on"] {
        let sessions = Sessions::open().await;
        let script = format!(
            "{FILLED}
             a: SET meridian.read_committed = {setting}
             a: BEGIN; INSERT INTO t VALUES (101); UPDATE t SET other = 0 WHERE id = 2
             b: BEGIN; SELECT FROM t WHERE id = 1 FOR UPDATE; UPDATE t SET other = 4 WHERE id = 1"
        );
        sessions.run(&script).await;
        let observer = sessions.pair().b.connect().await;
        let first = async {
            eventually(
                &observer,
                "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted",
                "t",
            )
            .await;
            sessions.run("b: COMMIT").await;
        };
        let second = "a: UPDATE t SET other = other * 2 WHERE id IN (1, 3); COMMIT";
        tokio::join!(first, sessions.run(second));
        let script = "
            b: TABLE writes => t|1|4|0|101
            b: TABLE searches => t_pkey|5|5|5
            b: SELECT other FROM t WHERE id = 1 => 8";
        sessions.run(script).await;
    }
}

async fn copy(client: &Client, rows: u32) {
    let data: String = (0..rows).map(|id| format!("{id}\n")).collect();
    let sink = client.copy_in::<_, Bytes>("COPY t FROM STDIN").await.unwrap();
    let mut sink = pin!(sink);
    sink.send(data.into()).await.unwrap();
    sink.finish().await.unwrap();
}

#[tokio::test]
async fn copy_is_counted_also_if_its_transaction_is_replayed() {
    let sessions = Sessions::open().await;
    let script = "
        a: CREATE TABLE hot (id int PRIMARY KEY, n int); INSERT INTO hot VALUES (1, 1)
        a: BEGIN; UPDATE hot SET n = n * 2; CREATE TABLE t (id int) WITH (autovacuum_enabled = off)";
    sessions.run(script).await;
    copy(&sessions.a, 1_200).await;
    sessions
        .run("b: UPDATE hot SET n = 5\na: COMMIT; SELECT n FROM hot => 10")
        .await;
    copy(&sessions.b, 30).await;
    sessions
        .run("a: TABLE writes => hot|1|2|0|1 t|1230|0|0|1230")
        .await;
}

#[tokio::test]
async fn a_rewritten_table_keeps_its_rows() {
    let script = "
        a: CREATE TABLE t WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1100) AS id
        b: ALTER TABLE t ALTER id TYPE text
        a: TABLE writes => t|1100|0|0|1100";
    like_postgresql(script).await;
}

#[tokio::test]
async fn a_silent_node_is_left_out_with_a_warning() {
    let sessions = Sessions::on(Pair::silenceable().await).await;
    let script = "\na: SELECT sum(other) FROM t\nb: SELECT sum(other) FROM t";
    sessions.run(&format!("{FILLED}{script}")).await;
    let (client, notices) = connect_with_notices(&sessions.pair().a).await;
    sessions.pair().silence("b", true);
    let query = "SELECT seq_scan, n_live_tup, pg_stat_get_numscans(relid) FROM pg_stat_user_tables";
    assert_eq!(rows(&client, query).await, ["1|100|1"]);
    assert_eq!(notices.take().len(), 1);
}
