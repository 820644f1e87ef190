//! The counts of databases, and what else monitors read.

use tokio_postgres::NoTls;

use super::Sessions;
use crate::nodes::answer;
use crate::waits::script::eventually;

#[tokio::test]
async fn transactions_are_counted_as_the_client_sees_them() {
    // The reset commits too.
    let script = "
        a: CREATE TABLE t (id int PRIMARY KEY)
        a: SELECT pg_stat_reset()
        a: SELECT 1
        b: INSERT INTO t VALUES (1), (2), (3)
        b: UPDATE t SET id = 4 WHERE id = 3; DELETE FROM t WHERE id = 4
        a: BEGIN; TABLE t; SAVEPOINT s; ROLLBACK TO s; COMMIT AND CHAIN; COMMIT
        b: SELECT xact_commit, xact_rollback FROM here => 6|0
        a: BEGIN; ROLLBACK
        b: SELECT 1 / 0 => error 22012
        b: TABLE nowhere => error 42P01
        a: SELECT SELECT => error 42601
        a: BEGIN; SELECT 1 / 0 => error 22012
        a: SELECT SELECT => error 42601
        a: COMMIT
        b: SELECT xact_commit, xact_rollback FROM here => 7|5
        a: DROP TABLE t
        b: SELECT tup_inserted, tup_updated, tup_deleted, tup_returned, tup_fetched FROM here => 3|1|1|4|2
        b: SELECT pg_stat_get_db_xact_rollback(datid), stats_reset > pg_postmaster_start_time() FROM here => 5|t";
    Sessions::open().await.run(script).await;
}

#[tokio::test]
async fn each_database_has_its_own_counts() {
    let sessions = Sessions::open().await;
    sessions.run("a: CREATE DATABASE shop").await;
    let shop = sessions.pair().b.try_connect("shop").await.unwrap();
    let create = "CREATE TABLE t AS SELECT generate_series(1, 7)";
    shop.batch_execute(create).await.unwrap();
    let script = "
        a: SELECT pg_stat_reset()
        a: SELECT datname, numbackends, tup_inserted FROM pg_stat_database => NULL|0|0 meridian|2|0 shop|1|7
        a: SELECT count(*) FROM writes => 0";
    sessions.run(script).await;
    let query = "SELECT n_tup_ins, n_live_tup FROM pg_stat_user_tables";
    assert_eq!(answer(&shop, query).await, "7|7");
}

#[tokio::test]
async fn sessions_are_counted_by_how_they_end() {
    let sessions = Sessions::open().await;
    let (a, server) = (&sessions.a, &sessions.pair().b);
    let query = "SELECT numbackends, sessions, sessions_abandoned, sessions_killed, sessions_fatal FROM here";
    drop(server.connect().await);
    eventually(a, query, "2|3|0|0|0").await;

    let config = format!(
        "host=127.0.0.1 port={} user=me dbname=meridian",
        server.address.port()
    );
    let (lost, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    let connection = tokio::spawn(connection);
    lost.batch_execute("BEGIN").await.unwrap();
    connection.abort();
    eventually(a, query, "2|4|1|0|0").await;
    assert_eq!(answer(a, "SELECT xact_rollback FROM here").await, "1");

    let killed = server.connect().await;
    let pid = answer(&killed, "SELECT pg_backend_pid()").await;
    sessions
        .run(&format!("b: SELECT pg_terminate_backend({pid}) => t"))
        .await;
    eventually(a, query, "2|5|1|1|0").await;

    let timed_out = server.connect().await;
    timed_out
        .batch_execute("SET idle_session_timeout = 1")
        .await
        .unwrap();
    eventually(a, query, "2|6|1|1|1").await;
}

#[tokio::test]
async fn times_and_temporary_files_are_counted() {
    let script = "
        b: SELECT pg_sleep(0.02)
        b: BEGIN
        a: SELECT pg_sleep(0.02)
        a: SELECT active_time >= 40, idle_in_transaction_time >= 20, temp_files FROM here => t|t|0
        a: SELECT session_time >= active_time + idle_in_transaction_time FROM here => t
        b: SET meridian.spill_rows = 2; SELECT i FROM generate_series(1, 50) i ORDER BY -i
        a: SELECT temp_files > 0, temp_bytes >= 65536 * temp_files FROM here => t|t";
    Sessions::open().await.run(script).await;
}

#[tokio::test]
async fn a_resumed_portal_is_active() {
    let mut sessions = Sessions::open().await;
    // The server prefetches a batch, but not so many rows.
    let text = "SELECT pg_sleep(g / 2000 * 0.5) IS NULL FROM generate_series(1, 2000) g";
    let transaction = sessions.b.transaction().await.unwrap();
    let portal = transaction.bind(text, &[]).await.unwrap();
    assert_eq!(transaction.query_portal(&portal, 1).await.unwrap().len(), 1);
    let active = "SELECT round(active_time) FROM here";
    let before = answer(&sessions.a, active).await;
    assert_eq!(transaction.query_portal(&portal, 0).await.unwrap().len(), 1_999);
    let grown = format!("SELECT active_time >= {before} + 499 FROM here");
    assert_eq!(answer(&sessions.a, &grown).await, "t");
}

#[tokio::test]
async fn a_deadlock_is_counted_once() {
    let sessions = Sessions::open().await;
    sessions
        .run("a: SELECT pg_advisory_lock(1)\nb: SELECT pg_advisory_lock(2)")
        .await;
    // Either session may be the victim.
    let waits = [(&sessions.a, 2), (&sessions.b, 1)].map(|(client, key)| async move {
        let outcome = answer(client, &format!("SELECT pg_advisory_lock({key})")).await;
        assert_eq!(answer(client, "SELECT pg_advisory_unlock_all()").await, "");
        outcome
    });
    let mut outcomes = futures::future::join_all(waits).await;
    outcomes.sort();
    assert_eq!(outcomes, ["", "error 40P01"]);
    sessions.run("a: SELECT deadlocks FROM here => 1").await;
}

#[tokio::test]
async fn everyone_reads_and_only_superusers_reset() {
    let script = "
        a: CREATE TABLE t AS SELECT 1 AS id; CREATE ROLE ann; CREATE ROLE eye IN ROLE pg_monitor
        a: CREATE DATABASE closed
        a: REVOKE CONNECT ON DATABASE closed FROM PUBLIC
        a: SET ROLE ann
        a: SELECT n_live_tup, pg_total_relation_size(relid) FROM pg_stat_user_tables => 1|8192
        a: SELECT pg_database_size('closed') => error 42501
        a: SELECT pg_stat_reset() => error 42501
        a: SET track_counts = off => error 42501
        a: SELECT * FROM pg_ls_tmpdir() => error 42501
        a: SET ROLE eye
        a: SELECT pg_database_size('closed') >= 0, (SELECT count(*) FROM pg_ls_tmpdir(1663)) => t|0
        a: SELECT pg_stat_reset_single_table_counters('t'::regclass) => error 42501
        b: SELECT n_tup_ins FROM writes => 1";
    Sessions::open().await.run(script).await;
}

/// Parts of what postgres_exporter, pg_activity and pgAdmin ask.
#[tokio::test]
async fn what_has_no_meaning_here_can_be_read() {
    let script = "
        a: SELECT checkpoints_timed, buffers_alloc, stats_reset = pg_postmaster_start_time() FROM pg_stat_bgwriter => 0|0|t
        a: SELECT archived_count, now() - last_archived_time FROM pg_stat_archiver => 0|NULL
        a: SELECT wal_bytes, (SELECT count(*) FROM pg_stat_slru) FROM pg_stat_wal => 0|0
        a: SELECT datname, confl_lock FROM pg_stat_database_conflicts => meridian|0
        a: SELECT count(pg_wal_lsn_diff(pg_lsn('0/0'), replay_lsn)) FROM pg_stat_replication => 0
        a: SELECT count(*), sum(size) FROM pg_tablespace t, LATERAL pg_ls_tmpdir(t.oid) => 0|NULL
        a: SELECT pg_last_wal_receive_lsn() - '0/0', current_setting('autovacuum_max_workers') => NULL|0
        a: SELECT CASE WHEN pg_is_in_recovery() THEN pg_is_wal_replay_paused() END => NULL
        a: SELECT pg_is_wal_replay_paused() => error 55000
        a: SELECT seq_scan FROM pg_stat_sys_tables WHERE relname = 'pg_class' => 0";
    Sessions::open().await.run(script).await;
}
