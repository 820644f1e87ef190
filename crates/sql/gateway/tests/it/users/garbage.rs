//! The engine's own work needs no user.

use std::sync::Arc;

use meridian_client::{Key, KeyRange, ScanOptions};
use meridian_sql::catalog::keys;
use meridian_sql::engine::{Engine, Options};
use meridian_sql::roles::{Directory, Role, Roles, SharedDirectory};
use meridian_sql::session::Session;
use meridian_sql_gateway::ClientStore;

use crate::embedded::{Embedded, Layout, overwrite};

struct Users(Arc<Roles>);

impl Directory for Users {
    fn roles(&self) -> Arc<Roles> {
        self.0.clone()
    }

    fn refused(&self, user: &str, _: &str, what: &str) {
        panic!("{user} was refused: {what}");
    }

    fn changed(&self, _: &str, _: &str, _: &str) {}
}

/// An engine with a temporary table of an ended session, and a dropped table.
async fn with_garbage(cluster: &Embedded) -> Arc<Engine> {
    let alice = Role {
        name: "alice".to_owned(),
        is_superuser: true,
        can_login: true,
        ..Role::default()
    };
    let users = SharedDirectory(Arc::new(Users(Arc::new(Roles::new([alice])))));
    let store = Arc::new(ClientStore::new(cluster.store()));
    let engine = Engine::with_budget(store, Arc::new(|| 0), Options::default(), users, Arc::default());
    let mut session = engine.session("alice", &[]).unwrap();
    let text = "CREATE TEMP TABLE x (a int); INSERT INTO x VALUES (1);
        CREATE TABLE t (a int); INSERT INTO t VALUES (1), (2); DROP TABLE t";
    for statement in session.parse(text).unwrap() {
        let prepared = session.prepare(&statement, &[]).await.unwrap();
        session.execute(prepared, Vec::new()).await.map(drop).unwrap();
        session.sync().await.unwrap();
    }
    engine
}

/// How many rows all tables have.
async fn rows(cluster: &Embedded) -> usize {
    let tables = KeyRange::prefix([keys::PREFIX, b"t"].concat().into());
    let found = cluster
        .store()
        .scan(tables, ScanOptions::default())
        .await
        .unwrap();
    let is_row = |key: &Key| key.0.len() > keys::table_version(0).len();
    found.iter().filter(|row| is_row(&row.key)).count()
}

#[tokio::test]
async fn temporary_and_dropped_tables_are_freed_in_a_cluster_with_users() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let engine = with_garbage(&cluster).await;
    assert_eq!(rows(&cluster).await, 3);
    engine.collect_garbage().await.unwrap();
    assert_eq!(rows(&cluster).await, 0);
}

#[tokio::test]
async fn a_failure_holds_up_nothing_else_and_is_tried_again() {
    let cluster = Embedded::start(Layout::WITHOUT_SQL).await;
    let engine = with_garbage(&cluster).await;
    let (client, version) = (cluster.store(), Key(keys::catalog_version()));
    let intact = client.get(version.clone()).await.unwrap().unwrap();
    overwrite(&client, &version, b"damaged").await;
    engine.collect_garbage().await.unwrap_err();
    assert_eq!(rows(&cluster).await, 1, "only the temporary table is left");
    overwrite(&client, &version, &intact).await;
    engine.collect_garbage().await.unwrap();
    assert_eq!(rows(&cluster).await, 0);
}
