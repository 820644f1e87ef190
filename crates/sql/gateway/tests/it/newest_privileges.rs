//! Open transactions and imported snapshots follow the privileges that another node changes.
//! `tests/access/newest.txt` has each kind of object, with the verdicts of PostgreSQL.

use std::time::Duration;

use tokio_postgres::Client;

use crate::nodes::answer;
use crate::peers::Pair;
use crate::server::{error, rows};

const DENIED: &str = "error 42501";

/// A superuser on one node, and `ann` on the other, who reads `t` as a member of `staff`.
async fn sessions(pair: &Pair) -> (Client, Client) {
    let admin = pair.a.connect().await;
    let setup = "CREATE USER ann; CREATE ROLE staff ROLE ann; CREATE TABLE t AS SELECT 1 AS n, 2 AS secret;
        GRANT SELECT ON t TO staff";
    rows(&admin, setup).await;
    (admin, pair.b.connect_with("user=ann").await)
}

#[tokio::test]
async fn the_next_statement_on_another_node_has_the_new_privileges_and_the_old_rows() {
    let pair = Pair::open().await;
    let (admin, ann) = sessions(&pair).await;
    rows(
        &ann,
        "BEGIN; PREPARE p AS SELECT n FROM t; EXECUTE p; SAVEPOINT s",
    )
    .await;
    for (change, expected) in [
        ("UPDATE t SET n = 7; REVOKE SELECT ON t FROM staff", DENIED),
        ("GRANT SELECT ON t TO staff", "1"),
        ("REVOKE staff FROM ann", DENIED),
        ("GRANT staff TO ann", "1"),
        ("ALTER TABLE t ENABLE ROW LEVEL SECURITY", ""),
        ("ALTER ROLE ann BYPASSRLS", "1"),
        ("ALTER ROLE ann NOBYPASSRLS", ""),
        ("ALTER TABLE t OWNER TO ann", "1"),
        ("ALTER TABLE t FORCE ROW LEVEL SECURITY", ""),
        ("CREATE POLICY p ON t USING (n = 1)", "1"),
        (
            "ALTER TABLE t RENAME TO u; REVOKE ALL ON u FROM ann, staff",
            DENIED,
        ),
    ] {
        rows(&admin, change).await;
        assert_eq!(
            answer(&ann, "ROLLBACK TO s; EXECUTE p").await,
            expected,
            "{change}"
        );
    }
}

#[tokio::test]
async fn a_predefined_role_has_the_new_privileges_in_a_cluster_without_roles() {
    let pair = Pair::open().await;
    let admin = pair.a.connect().await;
    rows(&admin, "CREATE TABLE t AS SELECT 1 AS n").await;
    for node in [&pair.a, &pair.b] {
        rows(&admin, "GRANT SELECT ON t TO PUBLIC").await;
        let monitor = node.connect().await;
        rows(&monitor, "SET ROLE pg_monitor").await;
        assert_eq!(answer(&monitor, "BEGIN; TABLE t").await, "1");
        rows(&admin, "REVOKE SELECT ON t FROM PUBLIC").await;
        assert_eq!(answer(&monitor, "TABLE t").await, DENIED);
    }
}

#[tokio::test]
async fn a_routine_keeps_the_new_privileges_when_it_reads_the_temporary_tables_of_others() {
    let pair = Pair::silenceable().await;
    let (admin, ann) = sessions(&pair).await;
    rows(&admin, "CREATE TEMP TABLE first (a int)").await;
    rows(&ann, "TABLE t").await;
    // The block lags only if its node misses the handover.
    pair.silence("b", true);
    rows(&admin, "CREATE TEMP TABLE x (a int)").await;
    rows(&ann, "BEGIN ISOLATION LEVEL REPEATABLE READ; TABLE t").await;
    pair.silence("b", false);
    rows(&admin, "REVOKE SELECT ON t FROM staff").await;
    let block =
        "DO $$ BEGIN ASSERT EXISTS (SELECT FROM pg_class WHERE relname = 'x'); PERFORM FROM t; END $$";
    assert_eq!(answer(&ann, block).await, DENIED);
}

#[tokio::test]
async fn a_node_that_misses_the_announcement_finds_the_change_itself() {
    let pair = Pair::silenceable().await;
    let (admin, ann) = sessions(&pair).await;
    rows(&ann, "BEGIN; TABLE t").await;
    pair.silence("b", true);
    rows(&admin, "REVOKE SELECT ON t FROM staff").await;
    let refused = async {
        while answer(&ann, "TABLE t").await != DENIED {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(120), refused)
        .await
        .unwrap();
}

#[tokio::test]
async fn an_imported_snapshot_has_no_privileges_of_its_time() {
    let pair = Pair::silenceable().await;
    let (admin, ann) = sessions(&pair).await;
    pair.silence("b", true);
    let exporter = pair.a.connect().await;
    let snapshot = answer(&exporter, "BEGIN; SELECT pg_export_snapshot()").await;
    let read = format!("BEGIN; SET TRANSACTION SNAPSHOT '{snapshot}'; TABLE t");
    for (change, expected, without_snapshot) in [
        ("REVOKE SELECT ON t FROM staff", DENIED, DENIED),
        (
            "ALTER TABLE t DROP secret; GRANT SELECT ON t TO ann",
            "error 40001",
            "1",
        ),
        ("DROP TABLE t", "error 40001", "error 42P01"),
    ] {
        rows(&admin, change).await;
        assert_eq!(answer(&ann, &read).await, expected, "{change}");
        assert_eq!(
            answer(&ann, "ROLLBACK; TABLE t").await,
            without_snapshot,
            "{change}"
        );
        assert_eq!(answer(&exporter, "TABLE t").await, "1|2");
    }
}

#[tokio::test]
async fn a_change_on_top_of_newer_privileges_loses_none() {
    let pair = Pair::open().await;
    let (admin, _) = sessions(&pair).await;
    let other = pair.b.connect().await;
    rows(&other, "BEGIN; GRANT INSERT ON t TO ann").await;
    rows(
        &admin,
        "REVOKE SELECT ON t FROM staff; ALTER TABLE t ADD more int",
    )
    .await;
    rows(&other, "GRANT DELETE ON t TO ann; COMMIT").await;
    let state = "SELECT relacl, (SELECT more FROM t) FROM pg_class WHERE relname = 't'";
    assert_eq!(answer(&admin, state).await, "{me=arwdDxt/me,ann=ad/me}|NULL");
}

#[tokio::test]
async fn a_new_policy_never_runs_the_old_body_of_its_routine() {
    refuses_the_old_body_after("").await;
}

#[tokio::test]
async fn a_new_table_does_not_hide_why_a_replay_has_failed() {
    refuses_the_old_body_after("CREATE TABLE unrelated (n int);").await;
}

async fn refuses_the_old_body_after(other_change: &str) {
    let pair = Pair::open().await;
    let (admin, ann) = sessions(&pair).await;
    let define = "CREATE OR REPLACE FUNCTION f() RETURNS bool RETURN";
    rows(&admin, &format!("{define} true")).await;
    rows(&ann, "BEGIN; TABLE t").await;
    rows(&admin, &format!("{define} false; GRANT INSERT ON t TO ann")).await;
    assert_eq!(answer(&ann, "SELECT n FROM t WHERE f()").await, "1");
    let protect = "ALTER TABLE t ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON t USING (f())";
    rows(&admin, &format!("{other_change}{protect}")).await;
    let conflict = error(&ann, "TABLE t").await;
    assert_eq!(conflict.code().code(), "40001");
    let hint = conflict.hint().unwrap();
    assert!(hint.ends_with("would be different now."), "{hint}");
    assert_eq!(answer(&ann, "ROLLBACK; TABLE t").await, "");
}
