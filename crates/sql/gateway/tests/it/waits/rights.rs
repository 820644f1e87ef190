//! A user can neither take nor wait for locks on a table without rights on it.

use super::script::eventually;
use crate::embedded::Embedded;
use crate::nodes::answer;

#[tokio::test]
async fn locks_need_rights_and_show_no_values() {
    let cluster = Embedded::with_users(&["owner", "guest"]).await;
    let options = "options='-c meridian.read_committed=on -c lock_timeout=30s'";
    let owner = cluster.connect_with(0, "owner", options).await.unwrap();
    let guest = cluster.connect_with(1, "guest", options).await.unwrap();
    let table = "CREATE TABLE t (name text PRIMARY KEY); INSERT INTO t VALUES ('confidential')";
    assert_eq!(answer(&owner, table).await, "");
    assert_eq!(answer(&owner, "CREATE SCHEMA closed").await, "");
    let refused = async |statement: &str| {
        assert_eq!(
            answer(&guest, &format!("BEGIN; {statement}")).await,
            "error 42501",
            "{statement}"
        );
        assert_eq!(answer(&guest, "ROLLBACK").await, "");
    };

    assert_eq!(
        answer(
            &owner,
            "BEGIN; CREATE TABLE closed.x (); LOCK t; SELECT FROM t FOR UPDATE"
        )
        .await,
        ""
    );
    for statement in [
        "LOCK t IN ACCESS SHARE MODE",
        "LOCK t NOWAIT",
        "TRUNCATE t",
        "DROP TABLE t",
        "ALTER TABLE t ADD n int",
        "CREATE INDEX ON t (name)",
        "CREATE TABLE closed.x ()",
        "DROP SCHEMA closed",
    ] {
        refused(statement).await;
    }
    let locks = answer(&guest, "SELECT * FROM pg_locks").await;
    assert!(
        locks.contains("AccessExclusiveLock") && !locks.contains("confidential"),
        "{locks}"
    );

    assert_eq!(answer(&owner, "GRANT SELECT ON t TO guest; COMMIT").await, "");
    for statement in [
        "LOCK t IN SHARE MODE",
        "SELECT FROM t FOR KEY SHARE SKIP LOCKED",
        "DELETE FROM t",
    ] {
        refused(statement).await;
    }
    assert_eq!(
        answer(&guest, "BEGIN; LOCK t IN ACCESS SHARE MODE; COMMIT").await,
        ""
    );
    let setting = "ALTER DATABASE meridian SET meridian.read_committed = on";
    assert_eq!(answer(&guest, setting).await, "error 42501");
}

/// PostgreSQL's does not wait, and revokes the privilege of the renamed role.
#[tokio::test]
async fn a_revoke_that_has_waited_for_a_rename_does_not_succeed_in_vain() {
    let cluster = Embedded::with_users(&[]).await;
    let options = "options='-c meridian.read_committed=on'";
    let renamer = cluster.connect_with(0, "admin", options).await.unwrap();
    let revoker = cluster.connect_with(1, "admin", options).await.unwrap();
    let setup = "CREATE ROLE r; CREATE TABLE t (); GRANT ALL ON t TO r";
    assert_eq!(answer(&renamer, setup).await, "");
    assert_eq!(answer(&renamer, "BEGIN; ALTER ROLE r RENAME TO q").await, "");
    let commit = async {
        eventually(
            &renamer,
            "SELECT count(*) > 0 FROM pg_locks WHERE NOT granted",
            "t",
        )
        .await;
        assert_eq!(answer(&renamer, "COMMIT").await, "");
    };
    let (revoked, ()) = tokio::join!(answer(&revoker, "BEGIN; REVOKE ALL ON t FROM r"), commit);
    assert_eq!(revoked, "error 42704");
}
