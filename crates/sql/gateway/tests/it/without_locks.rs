//! The same tests in a cluster whose version has no locks, as during an upgrade.
#![allow(clippy::duplicate_mod)]

#[path = "locks.rs"]
mod locks;
#[path = "migrations.rs"]
mod migrations;
#[path = "row_locks.rs"]
mod row_locks;

mod server {
    pub use crate::server::{code, error, rows};

    /// What the tests use of [`crate::server::Server`].
    pub struct Server(crate::server::Server);

    impl Server {
        pub async fn open() -> Self {
            let [server] = crate::server::Server::relayed().await;
            server.relay().disable_locks();
            Self(server)
        }

        pub async fn connect(&self) -> tokio_postgres::Client {
            self.0.connect().await
        }
    }
}

#[tokio::test]
async fn the_types_of_cluster_version_7_are_refused() {
    let server = server::Server::open().await;
    let client = server.connect().await;
    for ty in ["money", "point[]", "pg_lsn", "xid8"] {
        let refused = server::error(&client, &format!("CREATE TABLE t (v {ty})")).await;
        assert!(
            refused.message().contains("before cluster version 7"),
            "{refused:?}"
        );
    }
}

#[tokio::test]
async fn read_committed_is_refused_with_advice() {
    let server = server::Server::open().await;
    let client = server.connect().await;
    server::rows(&client, "CREATE TABLE t (n int)").await;
    server::rows(&client, "SET meridian.read_committed = on").await;
    let refused = server::error(&client, "BEGIN; INSERT INTO t VALUES (1)").await;
    assert_eq!(refused.code().code(), "55000");
    assert!(refused.hint().is_some(), "{refused:?}");
}
