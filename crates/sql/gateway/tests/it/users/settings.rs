//! The settings of a role end with it.

use meridian_client::AccessChange;

use super::expect;
use crate::embedded::Embedded;
use crate::secured::{Secured, add_user};

const STORED: &str = "SELECT count(*) FROM pg_db_role_setting";

#[tokio::test]
async fn a_new_user_has_none_of_the_settings_of_a_removed_one() {
    let cluster = Embedded::with_users(&["dan", "bob"]).await;
    let admin = cluster.connect(0, "admin").await;
    let set = "ALTER ROLE dan SET session_replication_role = replica; ALTER ROLE bob SET lock_timeout = 2;
        ALTER ROLE dan IN DATABASE meridian SET lock_timeout = 1";
    let show = "SHOW session_replication_role; SHOW lock_timeout";
    expect(&[(&admin, set, ""), (&admin, STORED, "3")]).await;
    expect(&[(&cluster.connect(1, "dan").await, show, "replica 1ms")]).await;

    cluster.change(AccessChange::RemoveUser("dan".to_owned())).await;
    cluster.change(add_user("dan")).await;
    let dan = cluster.connect(1, "dan").await;
    expect(&[
        (&dan, show, "origin 0"),
        (&admin, STORED, "1"),
        (&cluster.connect(1, "bob").await, show, "origin 2ms"),
        (&dan, "ALTER ROLE dan SET lock_timeout = 3", ""),
    ])
    .await;
    expect(&[(&cluster.connect(0, "dan").await, show, "origin 3ms")]).await;
}

#[tokio::test]
async fn settings_that_are_committed_after_the_removal_do_not_reach_the_new_user() {
    let cluster = Embedded::with_users(&["dan"]).await;
    let admin = cluster.connect(0, "admin").await;
    expect(&[(&admin, "BEGIN; ALTER ROLE dan SET lock_timeout = 1", "")]).await;
    cluster.change(AccessChange::RemoveUser("dan".to_owned())).await;
    cluster.change(add_user("dan")).await;
    // The login applies the removal.
    cluster.connect(1, "dan").await;
    let ended = super::run(&admin, "COMMIT").await;
    assert!(["", "40001"].contains(&ended.as_str()), "{ended}");
    let dan = cluster.connect(1, "dan").await;
    expect(&[(&dan, "SHOW lock_timeout", "0"), (&dan, STORED, "0")]).await;
}

#[tokio::test]
async fn changes_and_refusals_are_in_the_audit_log() {
    let cluster = Secured::open(&["dan"]).await;
    let dan = cluster.connect(0, "dan").await;
    cluster.take_audit().await;
    expect(&[
        (&dan, "ALTER ROLE dan RESET ALL", ""),
        (&dan, "ALTER ROLE admin RESET ALL", "42501"),
    ])
    .await;
    let lines = cluster.take_audit().await;
    assert_eq!(lines.len(), 2, "{lines:?}");
    let (changed, refused) = (&lines[0], &lines[1]);
    assert!(changed.contains("ALTER ROLE dan RESET ALL"), "{changed}");
    assert!(refused.contains("must be superuser"), "{refused}");
}
