//! Expiry gives a user no power over keys, and no knowledge of them, beyond the permissions.

use std::time::Duration;

use meridian_client::proto::permission::Action;
use meridian_client::proto::{Grant, grant};
use meridian_client::{AccessChange, Expiry, Key, KeyRange};
use meridian_e2e::{Cluster, Layout};

use super::{add_user, permission, reason};

const DENIED: &str = "PERMISSION_DENIED";
const HOUR: Duration = Duration::from_secs(3_600);
/// Within this time, changes apply at all nodes.
const EVERYWHERE: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lease_needs_its_user_and_the_permissions_on_its_keys() {
    let cluster = Cluster::start_secure(Layout::one_of_each()).await;
    let admin = cluster.client().await;
    for name in ["alice", "bob", "reader"] {
        add_user(&admin, name).await;
        cluster.meridian(&["cert", "client", name]);
        super::grant(&admin, name, permission(Action::Read, "a/")).await;
    }
    for (name, prefix) in [("alice", "a/"), ("alice", "hidden/"), ("bob", "a/")] {
        super::grant(&admin, name, permission(Action::Write, prefix)).await;
    }
    tokio::time::sleep(EVERYWHERE).await;
    let [alice, bob, reader] = ["alice", "bob", "reader"].map(|name| {
        let builder = cluster.with_routers(cluster.builder_as(name), "");
        builder.connect_lazy().unwrap()
    });

    let lease = alice.grant_lease(HOUR).await.unwrap();
    let expiry = Expiry::Lease(lease);
    for key in ["a/1", "hidden/1"] {
        alice.put_expiring(key, "1", expiry).await.unwrap();
    }
    assert_eq!(reason(&alice.put_expiring("x", "1", expiry).await), DENIED);
    assert_eq!(
        alice.inspect_lease(lease).await.unwrap().unwrap().1,
        [Key::from("a/1")]
    );
    assert_eq!(reason(&alice.expiring_keys(KeyRange::all(), 1).await), DENIED);
    assert_eq!(reason(&reader.grant_lease(HOUR).await), DENIED);

    assert_eq!(reason(&bob.put_expiring("a/2", "1", expiry).await), "INVALID");
    assert_eq!(bob.renew_lease(lease).await.unwrap(), None);
    assert_eq!(bob.inspect_lease(lease).await.unwrap(), None);
    assert!(bob.leases().await.unwrap().is_empty());
    assert!(!bob.revoke_lease(lease).await.unwrap());
    assert_eq!(admin.leases().await.unwrap()[0].user, "alice");

    let hidden = Grant {
        to: Some(grant::To::User("alice".to_owned())),
        what: Some(permission(Action::Write, "hidden/")),
    };
    admin.change_access(AccessChange::Revoke(hidden)).await.unwrap();
    tokio::time::sleep(EVERYWHERE).await;
    assert_eq!(reason(&alice.renew_lease(lease).await), DENIED);
    assert_eq!(reason(&alice.revoke_lease(lease).await), DENIED);
    admin.put("hidden/1", "not of the lease").await.unwrap();
    assert!(alice.revoke_lease(lease).await.unwrap());
    assert_eq!(admin.get("a/1").await.unwrap(), None);
    assert!(admin.get("hidden/1").await.unwrap().is_some());
}
