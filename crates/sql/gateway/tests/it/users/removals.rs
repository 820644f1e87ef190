//! A new user or role has nothing of an earlier one with its name.

use std::time::Duration;

use meridian_client::proto::NewPassword;
use meridian_client::{AccessChange, password_verifier};
use tokio_postgres::Client;

use super::{expect, run};
use crate::embedded::{Embedded, overwrite};
use crate::secured::{Secured, add_member, add_user};

fn replace_user(cluster: &Secured, name: &str) {
    cluster.change(AccessChange::RemoveUser(name.to_owned()));
    cluster.change(add_user(name));
}

async fn until_closed(client: &Client) {
    let closed = async {
        while !client.is_closed() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(60), closed)
        .await
        .unwrap();
}

#[tokio::test]
async fn a_new_user_has_no_large_object_of_a_removed_one() {
    let cluster = Secured::open(&["dan"]).await;
    let (admin, dan) = (cluster.connect(0, "admin").await, cluster.connect(1, "dan").await);
    let shared = "SELECT lo_create(7); GRANT SELECT ON LARGE OBJECT 7 TO dan";
    expect(&[
        (&admin, shared, "7"),
        (&dan, "SELECT lo_create(8), length(lo_get(7))", "8|0"),
    ])
    .await;
    replace_user(&cluster, "dan");
    let (admin, dan) = (cluster.connect(1, "admin").await, cluster.connect(0, "dan").await);
    expect(&[
        (&dan, "SELECT lo_get(7)", "42501"),
        (&dan, "SELECT lo_get(8)", "42501"),
        (&dan, "SELECT lo_create(9)", "9"),
        (&admin, "REASSIGN OWNED BY \"dan (removed)\" TO dan", ""),
        (&dan, "SELECT lo_unlink(8)", "1"),
    ])
    .await;
}

#[tokio::test]
async fn a_new_user_has_nothing_of_a_removed_one_in_any_database() {
    let cluster = Secured::open(&["dan", "bob"]).await;
    expect(&[(&cluster.connect(0, "admin").await, "CREATE DATABASE other", "")]).await;
    let all = ["dbname=meridian", "dbname=other"];
    for database in all {
        let admin = cluster.connect_with(0, "admin", database).await.unwrap();
        let dan = cluster.connect_with(1, "dan", database).await.unwrap();
        let by_admin = "CREATE TABLE pay (n int); GRANT SELECT ON pay TO dan WITH GRANT OPTION;
            GRANT CREATE ON SCHEMA public TO dan; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO dan";
        let by_dan = "CREATE TABLE own (id serial); INSERT INTO own DEFAULT VALUES;
            CREATE VIEW leak AS SELECT * FROM pay; GRANT SELECT ON own, leak, pay TO bob;
            ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO bob";
        expect(&[(&admin, by_admin, ""), (&dan, by_dan, "")]).await;
    }
    replace_user(&cluster, "dan");
    for database in all {
        let dan = cluster.connect_with(0, "dan", database).await.unwrap();
        let admin = cluster.connect_with(1, "admin", database).await.unwrap();
        let bob = cluster.connect_with(1, "bob", database).await.unwrap();
        let owner =
            "SELECT rolname FROM pg_class c JOIN pg_roles r ON r.oid = relowner WHERE relname = 'own'";
        expect(&[
            (&dan, "SELECT * FROM pay", "42501"),
            (&dan, "SELECT * FROM own", "42501"),
            (&dan, "SELECT nextval('own_id_seq')", "42501"),
            (&dan, "DROP VIEW leak", "42501"),
            (&dan, "CREATE TABLE new (n int)", "42501"),
            (&dan, "CREATE SCHEMA new", "42501"),
            (&admin, "CREATE TABLE later (n int)", ""),
            (&dan, "SELECT * FROM later", "42501"),
            // What the owner has granted stays. What it has passed on ends.
            (&bob, "SELECT * FROM own", "1"),
            (&bob, "SELECT * FROM pay", "42501"),
            (&bob, "SELECT * FROM leak", "42501"),
            (&admin, owner, "dan (removed)"),
            (&admin, "GRANT CREATE ON SCHEMA public TO dan", ""),
            (&dan, "CREATE TABLE new (n int)", ""),
            (&bob, "SELECT * FROM new", "42501"),
            (&admin, "REASSIGN OWNED BY \"dan (removed)\" TO dan", ""),
            (
                &dan,
                "INSERT INTO own DEFAULT VALUES; SELECT count(*) FROM own",
                "2",
            ),
        ])
        .await;
    }
    // Another removal does not apply the first one again.
    replace_user(&cluster, "bob");
    expect(&[(&cluster.connect(1, "dan").await, "SELECT count(*) FROM own", "2")]).await;
}

#[tokio::test]
async fn a_new_role_has_nothing_of_a_removed_one_also_in_an_open_transaction() {
    let cluster = Embedded::with_users(&["bob"]).await;
    let join = async || {
        cluster.change(AccessChange::AddRole("analysts".to_owned())).await;
        cluster.change(add_member("bob", "analysts")).await;
    };
    join().await;
    let (admin, bob) = (cluster.connect(0, "admin").await, cluster.connect(1, "bob").await);
    expect(&[
        (
            &admin,
            "CREATE TABLE t (n int); GRANT SELECT ON t TO analysts",
            "",
        ),
        (&bob, "BEGIN; SELECT count(*) FROM t", "0"),
    ])
    .await;
    cluster
        .change(AccessChange::RemoveRole("analysts".to_owned()))
        .await;
    join().await;
    expect(&[
        (&bob, "SELECT count(*) FROM t", "42501"),
        (&bob, "ROLLBACK", ""),
        (&bob, "SELECT count(*) FROM t", "42501"),
        (&admin, "GRANT SELECT ON t TO analysts", ""),
        (&bob, "SELECT count(*) FROM t", "0"),
    ])
    .await;
}

#[tokio::test]
async fn a_grant_that_commits_after_the_removal_does_not_reach_the_new_user() {
    let cluster = Secured::open(&["dan", "bob", "eve"]).await;
    let (admin, bob) = (cluster.connect(0, "admin").await, cluster.connect(0, "bob").await);
    expect(&[
        (&admin, "CREATE TABLE t (n int)", ""),
        (&admin, "BEGIN; GRANT SELECT ON t TO dan", ""),
    ])
    .await;
    replace_user(&cluster, "dan");
    let dan = cluster.connect(1, "dan").await;
    expect(&[
        (&admin, "COMMIT", "40001"),
        (&dan, "SELECT * FROM t", "42501"),
        (&bob, "BEGIN; CREATE TABLE u (n int)", ""),
    ])
    .await;
    replace_user(&cluster, "eve");
    expect(&[(&dan, "SELECT 1", "1"), (&bob, "COMMIT", "")]).await;
}

#[tokio::test]
async fn sessions_end_with_their_user_and_with_their_password() {
    let cluster = Secured::open(&["dan", "bob", "eve"]).await;
    let (dan, bob) = (cluster.connect(0, "dan").await, cluster.connect(1, "bob").await);
    let (idle, eve) = (cluster.connect(1, "dan").await, cluster.connect(1, "eve").await);
    expect(&[
        (&bob, "CREATE TABLE t (n int)", ""),
        (&bob, "BEGIN; INSERT INTO t VALUES (1)", ""),
    ])
    .await;
    replace_user(&cluster, "dan");
    cluster.change(AccessChange::SetPassword(NewPassword {
        user: "bob".to_owned(),
        verifier: password_verifier("new"),
    }));
    for (client, text) in [(&dan, "SELECT 1"), (&bob, "COMMIT")] {
        let answer = run(client, text).await;
        assert!(answer == "28000" || answer == "closed", "{text}: {answer}");
    }
    for client in [&dan, &idle, &bob] {
        until_closed(client).await;
    }
    let bob = cluster.connect_with(0, "bob", "password=new").await.unwrap();
    expect(&[(&bob, "SELECT count(*) FROM t", "0"), (&eve, "SELECT 1", "1")]).await;
}

#[tokio::test]
async fn a_removal_that_cannot_be_applied_holds_up_only_the_new_user() {
    let cluster = Secured::open(&["dan", "bob"]).await;
    let bob = cluster.connect(0, "bob").await;
    expect(&[(&bob, "CREATE TABLE t (n int); GRANT SELECT ON t TO dan", "")]).await;
    let damaged = meridian_client::Key(meridian_sql::catalog::keys::database("damaged"));
    overwrite(&cluster.store, &damaged, b"no record").await;
    replace_user(&cluster, "dan");
    expect(&[(&bob, "INSERT INTO t VALUES (1); SELECT * FROM t", "1")]).await;
    let refused = cluster.connect_with(0, "dan", "").await.unwrap_err();
    assert_eq!(refused.code().unwrap().code(), "57P03");
}

#[tokio::test]
async fn a_removal_makes_no_node_read_the_descriptors_of_other_owners() {
    let cluster = Secured::open(&["dan", "bob"]).await;
    let bobs = [cluster.connect(0, "bob").await, cluster.connect(1, "bob").await];
    let tables = "CREATE TABLE t (n int); GRANT SELECT ON t TO dan; CREATE TABLE unrelated (n int)";
    expect(&[(&bobs[0], tables, ""), (&bobs[1], "TABLE t", "")]).await;
    let oid = run(&bobs[0], "SELECT 'unrelated'::regclass::oid").await;
    let descriptor = meridian_sql::catalog::keys::descriptor(meridian_sql::Oid(oid.parse().unwrap()));
    // Whoever reads it fails.
    overwrite(&cluster.store, &meridian_client::Key(descriptor), b"damaged").await;
    replace_user(&cluster, "dan");
    for (node, bob) in bobs.iter().enumerate() {
        let dan = cluster.connect(node, "dan").await;
        expect(&[(&dan, "TABLE t", "42501"), (bob, "TABLE t", "")]).await;
    }
}

#[tokio::test]
async fn a_new_user_has_no_database_of_a_removed_one() {
    let cluster = Secured::open(&["dan"]).await;
    let admin = cluster.connect(0, "admin").await;
    expect(&[
        (&admin, "CREATE DATABASE own OWNER dan", ""),
        (&admin, "CREATE DATABASE closed", ""),
        (&admin, "REVOKE ALL ON DATABASE closed FROM PUBLIC", ""),
        (&admin, "GRANT CONNECT ON DATABASE closed TO dan", ""),
    ])
    .await;
    let dan = cluster.connect_with(1, "dan", "dbname=own").await.unwrap();
    expect(&[(&dan, "CREATE TABLE t (n int)", "")]).await;
    cluster.connect_with(1, "dan", "dbname=closed").await.unwrap();
    replace_user(&cluster, "dan");
    let refused = cluster.connect_with(1, "dan", "dbname=closed").await.unwrap_err();
    assert_eq!(refused.code().unwrap().code(), "42501");
    let dan = cluster.connect_with(1, "dan", "dbname=own").await.unwrap();
    let owner = "SELECT rolname FROM pg_database JOIN pg_roles r ON r.oid = datdba WHERE datname = 'own'";
    expect(&[
        (&dan, "CREATE TABLE u (n int)", "42501"),
        (&dan, "DROP TABLE t", "42501"),
        (&cluster.connect(0, "dan").await, "DROP DATABASE own", "42501"),
        (&admin, owner, "dan (removed)"),
        (&admin, "REASSIGN OWNED BY \"dan (removed)\" TO dan", ""),
        (&dan, "CREATE TABLE u (n int)", ""),
        (&admin, "BEGIN; GRANT CONNECT ON DATABASE closed TO dan", ""),
    ])
    .await;
    replace_user(&cluster, "dan");
    cluster.connect(1, "dan").await;
    expect(&[(&admin, "COMMIT", "40001")]).await;
}

#[tokio::test]
async fn pg_roles_lists_every_owner_as_pg_dump_requires() {
    let cluster = Embedded::with_users(&["dan", "bob"]).await;
    expect(&[(&cluster.connect(0, "dan").await, "CREATE TABLE t (n int)", "")]).await;
    cluster.change(AccessChange::RemoveUser("dan".to_owned())).await;
    let owners = "SELECT DISTINCT rolname FROM (SELECT nspowner FROM pg_namespace
            UNION SELECT relowner FROM pg_class UNION SELECT typowner FROM pg_type
            UNION SELECT datdba FROM pg_database) o (owner)
        LEFT JOIN pg_roles r ON r.oid = owner ORDER BY 1";
    let bob = cluster.connect(1, "bob").await;
    expect(&[(&bob, owners, "admin dan (removed) pg_database_owner")]).await;
}

#[tokio::test]
async fn two_removed_holders_of_a_name_leave_different_owners() {
    let cluster = Secured::open(&["dan", "eve"]).await;
    expect(&[(&cluster.connect(0, "dan").await, "CREATE TABLE pay (n int)", "")]).await;
    replace_user(&cluster, "dan");
    let admin = cluster.connect(0, "admin").await;
    let dan = cluster.connect(0, "dan").await;
    let views = "CREATE VIEW leak AS SELECT * FROM pay; CREATE TABLE own (n int);
        CREATE VIEW fine AS SELECT * FROM own; GRANT SELECT ON leak, fine TO eve";
    expect(&[
        (&admin, "GRANT CREATE ON SCHEMA public TO dan", ""),
        (&dan, views, ""),
    ])
    .await;
    replace_user(&cluster, "dan");
    let eve = cluster.connect(0, "eve").await;
    expect(&[
        (&eve, "SELECT count(*) FROM leak", "42501"),
        (&eve, "SELECT count(*) FROM fine", "0"),
    ])
    .await;
}
