//! A cluster with the users of the scripts.

use meridian_client::proto::{Grant, NewPassword, NewUser, grant};
use meridian_client::{AccessChange, password_verifier};
use meridian_sql::Oid;
use meridian_sql::catalog::{self, keys};
use meridian_sql::store::{Begin, Store};
use meridian_sql_gateway::ClientStore;

use super::{EACH, TEAM};
use crate::embedded::{Embedded, Layout};

/// Makes the users of the scripts, and these others.
fn users(others: &[&str]) -> Vec<AccessChange> {
    let mut changes = Vec::from_iter(EACH.iter().chain(others).map(|&name| {
        AccessChange::AddUser(NewUser {
            name: name.to_owned(),
            verifier: password_verifier(name),
        })
    }));
    changes.push(AccessChange::AddRole(TEAM.to_owned()));
    changes.extend(["owner", "reader"].map(|name| {
        AccessChange::Grant(Grant {
            to: Some(grant::To::User(name.to_owned())),
            what: Some(grant::What::MemberOf(TEAM.to_owned())),
        })
    }));
    changes.push(AccessChange::SetPassword(NewPassword {
        user: "admin".to_owned(),
        verifier: password_verifier("admin"),
    }));
    changes
}

/// Starts an embedded cluster, and returns where to connect.
pub(crate) async fn embedded() -> (Embedded, String) {
    let (cluster, [node]) = nodes(&[]).await;
    (cluster, node)
}

/// The same with so many SQL nodes, and with further users.
pub(crate) async fn nodes<const N: usize>(others: &[&str]) -> (Embedded, [String; N]) {
    let cluster = Embedded::start(Layout {
        regions: N.try_into().unwrap(),
        has_users: true,
        ..Layout::ONE_NODE
    })
    .await;
    for change in users(others) {
        cluster.change(change).await;
    }
    let nodes = std::array::from_fn(|node| format!("host=127.0.0.1 port={}", cluster.nodes[node].port()));
    (cluster, nodes)
}

/// Replaces a descriptor as an earlier release does: the catalog's new version has no record in the
/// change log, so the nodes read all descriptors again.
pub(crate) async fn edit_descriptor(cluster: &Embedded, oid: u32, edit: impl FnOnce(&str) -> String) {
    let store = ClientStore::new(cluster.store());
    let txn = store.begin(Begin::default()).await.unwrap();
    let key = keys::descriptor(Oid(oid));
    let stored = txn
        .get(vec![key.clone()], false)
        .await
        .unwrap()
        .remove(0)
        .unwrap_or_default();
    let edited = edit(std::str::from_utf8(&stored).unwrap());
    txn.put(key, edited.into()).await.unwrap();
    catalog::touch_at(&*txn, 0, 0).await.unwrap();
    txn.commit().await.unwrap();
}
