//! Roles in SQL are the users of the cluster.

use meridian_client::proto::permission::Action;
use meridian_client::proto::{Grant, Permission, grant};
use meridian_client::{AccessChange, Key};
use meridian_types::KeyRange;

use super::{expect, run};
use crate::secured::{Secured, add_user};

fn read_all(to: grant::To) -> AccessChange {
    AccessChange::Grant(Grant {
        to: Some(to),
        what: Some(grant::What::Permission(Permission {
            action: Action::Read.into(),
            ..Permission::default()
        })),
    })
}

fn reads_keys(cluster: &Secured, user: &str) -> bool {
    let users = cluster.nodes[0].access.catalogue().unwrap();
    users
        .account(user)
        .unwrap()
        .may_read(&KeyRange::point(Key::from_static(b"a")))
}

async fn refusal(cluster: &Secured, node: usize, user: &str, parameters: &str) -> String {
    let error = cluster.connect_with(node, user, parameters).await.unwrap_err();
    error.code().unwrap().code().to_owned()
}

#[tokio::test]
async fn attributes_decide_who_logs_in() {
    let cluster = Secured::open(&[]).await;
    cluster.store_users().await;
    let admin = cluster.connect(0, "admin").await;
    expect(&[(&admin, "CREATE USER ann PASSWORD 'secret' CONNECTION LIMIT 1", "")]).await;
    cluster.load_users().await;
    let ann = cluster.connect(0, "ann").await;
    assert_eq!(refusal(&cluster, 1, "ann", "").await, "53300");
    expect(&[
        (&admin, "ALTER ROLE ann CONNECTION LIMIT -1", ""),
        (&ann, "ALTER ROLE ann PASSWORD 'other'", ""),
        (&ann, "SELECT current_user", "ann"),
        (&ann, "CREATE DATABASE shop", "42501"),
        (&admin, "ALTER ROLE ann CREATEDB VALID UNTIL '2001-01-01'", ""),
        (&ann, "CREATE DATABASE shop OWNER admin", "42501"),
        (&ann, "CREATE DATABASE shop", ""),
    ])
    .await;
    assert_eq!(refusal(&cluster, 0, "ann", "password=other").await, "28P01");
    expect(&[(&admin, "ALTER ROLE ann VALID UNTIL 'infinity' NOLOGIN", "")]).await;
    // On the other node, because a third attempt would be slowed down.
    cluster.load_users().await;
    assert_eq!(refusal(&cluster, 1, "ann", "password=other").await, "28P01");
    expect(&[(&admin, "ALTER ROLE ann LOGIN", "")]).await;
    cluster.load_users().await;
    assert_eq!(refusal(&cluster, 1, "ann", "").await, "28P01");
    assert_eq!(
        refusal(&cluster, 0, "ann", "password=other options='-c role=admin'").await,
        "42501"
    );
    let shop = cluster
        .connect_with(0, "ann", "password=other dbname=shop")
        .await
        .unwrap();
    let audit = cluster.take_audit().await.join("\n");
    assert!(
        audit.contains("admin ann: ALTER ROLE ann PASSWORD ?") && !audit.contains("'secret'"),
        "{audit}"
    );
    expect(&[
        (&shop, "CREATE TABLE t (a int)", ""),
        (&admin, "ALTER DATABASE shop OWNER TO admin", ""),
        (&admin, "DROP ROLE ann", "2BP01"),
        (&admin, "ALTER ROLE ann RENAME TO anna", ""),
    ])
    .await;
    let shop = cluster.connect_with(0, "admin", "dbname=shop").await.unwrap();
    expect(&[
        (
            &shop,
            "SELECT tableowner FROM pg_tables WHERE tablename = 't'",
            "anna",
        ),
        (
            &admin,
            "CREATE ROLE bob; CREATE TABLE first (a int); GRANT SELECT (a) ON first TO bob",
            "",
        ),
        (&shop, "DROP ROLE bob", "2BP01"),
        (&shop, "DROP OWNED BY anna; DROP ROLE anna", ""),
    ])
    .await;
}

#[tokio::test]
async fn only_administrators_hand_on_permissions_of_the_cluster() {
    let cluster = Secured::open(&["boss", "keys", "ann"]).await;
    cluster.change(AccessChange::AddRole("readers".to_owned()));
    cluster.change(read_all(grant::To::Role("readers".to_owned())));
    cluster.change(read_all(grant::To::User("keys".to_owned())));
    cluster.store_users().await;
    let admin = cluster.connect(0, "admin").await;
    let (boss, ann) = (cluster.connect(0, "boss").await, cluster.connect(0, "ann").await);
    expect(&[
        (
            &admin,
            "ALTER ROLE boss CREATEROLE; CREATE ROLE near IN ROLE readers",
            "",
        ),
        (
            &admin,
            "GRANT readers TO ann WITH ADMIN OPTION; GRANT keys TO ann",
            "",
        ),
        (&ann, "GRANT readers TO boss", "42501"),
        (&ann, "SET ROLE keys; ALTER ROLE keys PASSWORD 'mine'", "42501"),
        (&boss, "GRANT readers TO boss", "42501"),
        (&boss, "GRANT near TO boss", "42501"),
        (&boss, "GRANT pg_read_all_data TO boss", "42501"),
        (&admin, "CREATE USER auditor IN ROLE pg_read_all_data", ""),
        (&boss, "ALTER ROLE auditor PASSWORD 'mine'", "42501"),
        (&admin, "DROP ROLE auditor", ""),
        (&boss, "CREATE USER dan IN ROLE readers", "42501"),
        (&boss, "ALTER ROLE keys PASSWORD 'mine'", "42501"),
        (&boss, "ALTER ROLE ann PASSWORD 'mine'", "42501"),
        (&boss, "ALTER ROLE readers LOGIN", "42501"),
        (&boss, "ALTER ROLE keys RENAME TO mine", "42501"),
        (&boss, "ALTER ROLE keys SET search_path = mine", "42501"),
        (&boss, "DROP ROLE keys", "42501"),
        (&boss, "SET SESSION AUTHORIZATION admin", "42501"),
        (&boss, "CREATE USER dan; GRANT dan TO boss", ""),
        (&admin, "ALTER ROLE admin NOSUPERUSER", "55000"),
        (&admin, "ALTER ROLE keys RENAME TO scanner", ""),
    ])
    .await;
    let reads = ["ann", "scanner", "boss", "dan"].map(|user| reads_keys(&cluster, user));
    assert_eq!(reads, [true, true, false, false]);

    // What kv-cli changes leaves the attributes alone, and ends memberships.
    cluster.load_users().await;
    cluster.change(AccessChange::RemoveUser("dan".to_owned()));
    cluster.change(add_user("dan"));
    cluster.store_users().await;
    let state = "SELECT rolcreaterole, pg_has_role('dan', 'MEMBER') FROM pg_roles WHERE rolname = 'boss'";
    expect(&[(&boss, state, "t|f")]).await;
}

#[tokio::test]
async fn a_member_that_neither_inherits_nor_may_set_gets_no_keys() {
    let cluster = Secured::open(&["ann", "bob"]).await;
    cluster.change(AccessChange::AddRole("readers".to_owned()));
    cluster.change(read_all(grant::To::Role("readers".to_owned())));
    cluster.store_users().await;
    let admin = cluster.connect(0, "admin").await;
    let grants = "GRANT readers TO ann WITH INHERIT FALSE, SET FALSE; GRANT readers TO bob WITH SET FALSE";
    expect(&[(&admin, grants, "")]).await;
    cluster.load_users().await;
    assert_eq!(
        ["ann", "bob"].map(|user| reads_keys(&cluster, user)),
        [false, true]
    );

    // The membership outlasts other changes by kv-cli, whose own grant is a full one.
    let state = "SELECT pg_has_role('ann', 'readers', 'MEMBER'), pg_has_role('ann', 'readers', 'SET')";
    let grant = AccessChange::Grant(Grant {
        to: Some(grant::To::User("ann".to_owned())),
        what: Some(grant::What::MemberOf("readers".to_owned())),
    });
    for (change, expected, reads) in [(add_user("dan"), "t|f", false), (grant, "t|t", true)] {
        cluster.change(change);
        cluster.store_users().await;
        expect(&[(&admin, state, expected)]).await;
        assert_eq!(reads_keys(&cluster, "ann"), reads);
    }
}

#[tokio::test]
async fn a_session_loses_a_role_that_is_revoked() {
    let cluster = Secured::open(&["ann"]).await;
    cluster.store_users().await;
    let (admin, ann) = (cluster.connect(0, "admin").await, cluster.connect(0, "ann").await);
    expect(&[
        (
            &admin,
            "CREATE ROLE staff ROLE ann; CREATE TABLE t (a int); GRANT SELECT ON t TO staff",
            "",
        ),
        (&ann, "SET ROLE staff; SELECT count(*) FROM t", "0"),
        (&admin, "REVOKE staff FROM ann", ""),
        (&ann, "SELECT count(*) FROM t", "42501"),
        (&ann, "RESET ROLE; SELECT current_user", "ann"),
        // A transaction that has changed roles does not keep the old ones.
        (&admin, "GRANT staff TO ann", ""),
        (&ann, "BEGIN; ALTER ROLE ann PASSWORD 'other'", ""),
        (&admin, "REVOKE staff FROM ann", ""),
        (&ann, "SELECT count(*) FROM t", "40001"),
        (&ann, "ROLLBACK", ""),
        (&ann, "SELECT count(*) FROM t", "42501"),
    ])
    .await;
}

#[tokio::test]
async fn concurrent_changes_of_roles_are_combined_or_refused() {
    let cluster = Secured::open(&[]).await;
    cluster.store_users().await;
    let (one, other) = (
        cluster.connect(0, "admin").await,
        cluster.connect(0, "admin").await,
    );
    let listed = "SELECT rolname FROM pg_roles WHERE length(rolname) = 1 ORDER BY 1";
    expect(&[
        (&one, "CREATE TABLE t (a int); CREATE ROLE x; CREATE ROLE y", ""),
        (&one, "BEGIN; CREATE ROLE a; GRANT SELECT ON t TO a", ""),
        (&other, listed, "x y"),
        (&other, "CREATE ROLE b", ""),
        (&one, "COMMIT", ""),
        (&other, listed, "a b x y"),
        (&one, "BEGIN; DROP ROLE x", ""),
        (&other, "GRANT SELECT ON t TO x", ""),
        (&one, "COMMIT", "40001"),
        (&one, "BEGIN; GRANT SELECT ON t TO y", ""),
        (&other, "DROP ROLE y", ""),
        (&other, "CREATE ROLE y", ""),
        (&one, "COMMIT", "40001"),
    ])
    .await;
    assert_eq!(
        run(&one, "SELECT has_table_privilege('y', 't', 'SELECT')").await,
        "f"
    );
}

#[tokio::test]
async fn members_inherit_no_attributes() {
    let cluster = Secured::open(&["dba"]).await;
    cluster.store_users().await;
    let admin = cluster.connect(0, "admin").await;
    let dba = cluster.connect(0, "dba").await;
    let setup = "CREATE ROLE boss SUPERUSER CREATEDB CREATEROLE BYPASSRLS REPLICATION ROLE dba;
        CREATE TABLE t AS SELECT 1; ALTER TABLE t ENABLE ROW LEVEL SECURITY; GRANT SELECT ON t TO boss";
    expect(&[
        (&admin, setup, ""),
        (&dba, "SHOW is_superuser; SELECT count(*) FROM t", "off 0"),
        (&dba, "CREATE ROLE other", "42501"),
        (&dba, "CREATE DATABASE other", "42501"),
        (&dba, "SELECT pg_drop_replication_slot('s')", "42501"),
        (
            &dba,
            "SET ROLE boss; SHOW is_superuser; SELECT count(*) FROM t",
            "on 1",
        ),
    ])
    .await;
    assert!(!administers(&cluster, "dba"));
}

fn administers(cluster: &Secured, user: &str) -> bool {
    let users = cluster.nodes[0].access.catalogue().unwrap();
    users.account(user).unwrap().is_admin()
}

#[tokio::test]
async fn members_of_a_superuser_role_of_an_earlier_release_still_administer_the_cluster() {
    let cluster = Secured::open(&["dba"]).await;
    cluster.store_users().await;
    let admin = cluster.connect(0, "admin").await;
    expect(&[(&admin, "CREATE ROLE boss ROLE dba", "")]).await;
    cluster.load_users().await;
    // This leaves the record that SUPERUSER left in 0.1.15.
    cluster.change(AccessChange::Grant(Grant {
        to: Some(grant::To::Role("boss".to_owned())),
        what: Some(grant::What::Permission(Permission {
            action: Action::Admin.into(),
            ..Permission::default()
        })),
    }));
    cluster.store_users().await;
    let dba = cluster.connect(0, "dba").await;
    expect(&[
        (&admin, "ALTER ROLE admin NOSUPERUSER", ""),
        (&dba, "SHOW is_superuser", "off"),
    ])
    .await;
    assert!(administers(&cluster, "dba"));
    let promote = "SET ROLE boss; ALTER ROLE dba SUPERUSER; RESET ROLE; SHOW is_superuser";
    expect(&[(&dba, promote, "on")]).await;
}

#[tokio::test]
async fn a_bulk_load_or_a_large_transaction_stores_its_roles_too() {
    let cluster = Secured::open(&[]).await;
    cluster.store_users().await;
    let admin = cluster.connect(0, "admin").await;
    for (user, rows) in [
        ("loader", "CREATE TABLE t AS SELECT '' AS s"),
        ("writer", "INSERT INTO t SELECT '' FROM generate_series(1, 11000)"),
    ] {
        expect(&[(&admin, &format!("CREATE USER {user}; {rows}"), "")]).await;
        // This reads the stored record, while the node's own copy has the user in any case.
        expect(&[(&admin, &format!("ALTER USER {user} CREATEDB"), "")]).await;
    }
}

#[tokio::test]
async fn a_merge_of_roles_neither_adds_nor_loses_permissions() {
    let cluster = Secured::open(&["ann", "keys"]).await;
    cluster.change(AccessChange::AddRole("operators".to_owned()));
    cluster.change(AccessChange::Grant(Grant {
        to: Some(grant::To::Role("operators".to_owned())),
        what: Some(grant::What::Permission(Permission {
            action: Action::Admin.into(),
            ..Permission::default()
        })),
    }));
    cluster.change(read_all(grant::To::User("keys".to_owned())));
    cluster.store_users().await;
    let (one, other) = (
        cluster.connect(0, "admin").await,
        cluster.connect(0, "admin").await,
    );
    expect(&[(
        &one,
        "SET meridian.read_committed = on; ALTER ROLE keys SUPERUSER",
        "",
    )])
    .await;
    for (change, unrelated) in [
        ("GRANT operators TO ann", "CREATE ROLE a"),
        ("ALTER ROLE keys RENAME TO renamed", "CREATE ROLE b"),
    ] {
        expect(&[
            (&one, "BEGIN; SAVEPOINT s; ROLLBACK TO s", ""),
            (&one, change, ""),
            (&other, unrelated, ""),
            (&one, "COMMIT", "40001"),
        ])
        .await;
    }
}
