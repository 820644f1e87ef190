//! A cluster with the users of the scripts.

use std::sync::Arc;
use std::time::Duration;

use meridian_access::catalogue::NewKey;
use meridian_access::{Access, Audit, Catalogue};
use meridian_client::fake::FakeCluster;
use meridian_client::proto::{Grant, NewPassword, NewUser, grant};
use meridian_client::{AccessChange, Builder, password_verifier};
use meridian_clock::SystemClock;
use tokio_util::sync::CancellationToken;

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
    let cluster = Embedded::start(Layout {
        has_users: true,
        ..Layout::ONE_NODE
    })
    .await;
    for change in users(&[]) {
        cluster.change(change).await;
    }
    let node = format!("host=127.0.0.1 port={}", cluster.nodes[0].port());
    (cluster, node)
}

/// A store in memory, for tests that start SQL nodes when the store has data.
pub(crate) struct Cluster {
    pub(crate) store: FakeCluster,
    access: Access,
    shutdown: CancellationToken,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Self::with_users(&[])
    }

    /// The same with further users.
    pub(crate) fn with_users(others: &[&str]) -> Self {
        let mut catalogue = Catalogue::default();
        for change in users(others) {
            let key = NewKey {
                bytes: bytes::Bytes::from_static(&[7; 32]),
                is_private: true,
            };
            (catalogue, _) = catalogue.changed(Some(change), key).unwrap();
        }
        let clock = SystemClock::new(Duration::from_millis(1), Duration::from_millis(10));
        let access = Access::new("node".into(), true, Arc::new(clock), Audit::default());
        access.learn(catalogue);
        Self {
            store: FakeCluster::new(),
            access,
            shutdown: CancellationToken::new(),
        }
    }

    /// Starts a SQL node, and returns where to connect.
    pub(crate) async fn node(&self) -> String {
        let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = socket.local_addr().unwrap().port();
        let (access, shutdown) = (Some(self.access.clone()), self.shutdown.clone());
        let client = self.store.client_with(Builder::default().changes_tables());
        tokio::spawn(meridian_sql_gateway::serve(
            Default::default(),
            socket,
            client,
            access,
            None,
            shutdown,
        ));
        format!("host=127.0.0.1 port={port}")
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.shutdown.cancel();
    }
}
