//! The same tests in a cluster with users, whose connections go to two SQL nodes in turn.
#![allow(clippy::duplicate_mod)]

#[path = "dsql.rs"]
mod dsql;
#[path = "explain.rs"]
mod explain;
#[path = "locks.rs"]
mod locks;
#[path = "migrations.rs"]
mod migrations;
#[path = "orphans.rs"]
mod orphans;
#[path = "row_locks.rs"]
mod row_locks;
#[path = "sessions.rs"]
mod sessions;
#[path = "shortcuts.rs"]
mod shortcuts;

mod server {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio_postgres::Client;

    use crate::embedded::Embedded;
    pub use crate::server::{code, error, rows};

    /// What the tests use of [`crate::server::Server`].
    pub struct Server {
        cluster: Embedded,
        connections: AtomicUsize,
    }

    impl Server {
        pub async fn open() -> Self {
            Self {
                cluster: Embedded::with_users(&["me"]).await,
                connections: AtomicUsize::new(0),
            }
        }

        fn next_node(&self) -> usize {
            self.connections.fetch_add(1, Ordering::Relaxed) % 2
        }

        pub async fn connect(&self) -> Client {
            self.connect_with("").await
        }

        pub async fn connect_with(&self, parameters: &str) -> Client {
            self.cluster
                .connect_with(self.next_node(), "me", parameters)
                .await
                .unwrap()
        }
    }
}
