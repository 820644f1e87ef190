//! `pg_locks` and `pg_blocking_pids` show the sessions of all nodes.

use super::script::{connect, read_committed};
use crate::nodes::answer;
use crate::server::Server;

#[tokio::test]
async fn holders_and_waiters_of_a_table() {
    let script = "
        a: BEGIN; LOCK t IN SHARE MODE
        b: BEGIN; LOCK t IN ROW EXCLUSIVE MODE => waits
        c: SELECT count(DISTINCT pid) FROM unnest(ARRAY[$a, $b, $c]) pid => 3
        c: SELECT locktype, relation::regclass, mode, granted, waitstart IS NULL FROM pg_locks \
            WHERE pid = $a AND relation > 0 => relation|t|ShareLock|t|t
        c: SELECT locktype, relation::regclass, mode, granted FROM pg_locks \
            WHERE pid = $b AND relation > 0 => relation|t|RowExclusiveLock|f
        c: SELECT datname = current_database() FROM pg_locks JOIN pg_database d ON d.oid = database \
            WHERE pid = $a => t
        c: SELECT pg_blocking_pids($b) = ARRAY[$a], pg_blocking_pids($a), pg_blocking_pids(0) => t|{}|{}
        a: ROLLBACK
        b resumes
        b: ROLLBACK
        c: SELECT count(*) FROM pg_locks WHERE pid IN ($a, $b) AND relation > 0 => 0";
    read_committed(script).await;
}

#[tokio::test]
async fn advisory_locks_with_their_keys() {
    let script = "
        a: SELECT pg_advisory_lock(4294967298)
        a: SELECT pg_advisory_lock(4294967298)
        b: BEGIN; SELECT pg_advisory_xact_lock_shared(-1, 4)
        c: SELECT pid = $a, classid, objid, objsubid, mode, granted FROM pg_locks \
            WHERE locktype = 'advisory' AND pid IN ($a, $b) ORDER BY 2 \
            => t|1|2|1|ExclusiveLock|t f|4294967295|4|2|ShareLock|t";
    read_committed(script).await;
}

#[tokio::test]
async fn a_wait_for_a_row() {
    let script = "
        a: BEGIN; UPDATE t SET n = 0 WHERE id = 1
        b: BEGIN; DELETE FROM t WHERE id = 1 => waits
        c: SELECT pid = $b FROM pg_locks WHERE NOT granted AND pid IN ($a, $b) => t
        c: SELECT h.pid = $a FROM pg_locks w JOIN pg_locks h USING (locktype, transactionid) \
            WHERE w.pid = $b AND NOT w.granted AND h.granted => t
        b waits for a";
    read_committed(script).await;
}

#[tokio::test]
async fn the_locked_tables_of_other_databases_have_their_oids() {
    let server = Server::open().await;
    let config = server.config();
    let first = connect(&config).await;
    assert_eq!(answer(&first, "CREATE DATABASE shop").await, "");
    let shop = connect(&format!("{config} dbname=shop")).await;
    let relations = "SELECT relation FROM pg_locks WHERE locktype = 'relation'";
    for (holder, observer) in [(&shop, &first), (&first, &shop)] {
        // Gives it a storage id that is not its oid.
        for statement in ["CREATE TABLE t (n int)", "TRUNCATE t", "BEGIN; LOCK t"] {
            assert_eq!(answer(holder, statement).await, "");
        }
        let oid = answer(holder, "SELECT 't'::regclass::oid").await;
        assert_eq!(answer(observer, relations).await, oid);
        assert_eq!(answer(holder, "ROLLBACK").await, "");
    }
}
