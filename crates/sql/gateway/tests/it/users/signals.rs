//! Whose sessions a user may see and signal.

use tokio_postgres::Client;

use super::{expect, run};
use crate::secured::Secured;

async fn refusal(client: &Client, function: &str, user: &str) -> String {
    let text = format!("SELECT {function}(pid) FROM pg_stat_activity WHERE usename = '{user}'");
    let error = client.batch_execute(&text).await.unwrap_err();
    error.as_db_error().unwrap().message().to_owned()
}

#[tokio::test]
async fn users_see_and_signal_only_what_postgres_allows_them() {
    let cluster = Secured::open(&["ann", "bob", "eve"]).await;
    let admin = cluster
        .connect_with(0, "admin", "application_name=boss")
        .await
        .unwrap();
    cluster.store_users().await;
    expect(&[(&admin, "GRANT bob TO eve", "")]).await;
    cluster.load_users().await;
    let (ann, bob) = (cluster.connect(0, "ann").await, cluster.connect(0, "bob").await);
    let eve = cluster.connect(0, "eve").await;
    run(&bob, "SELECT 'mine'").await;
    let shown = "SELECT state, query, client_addr, backend_type FROM pg_stat_activity WHERE usename = 'bob'";
    let connections = "SELECT count(*) FROM pg_stat_ssl";
    let cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity WHERE usename = 'bob'";
    expect(&[
        (&ann, shown, "NULL|<insufficient privilege>|NULL|NULL"),
        (&eve, shown, "idle|SELECT 'mine'|127.0.0.1|client backend"),
        (&ann, connections, "1"),
        (&eve, connections, "2"),
        (&eve, cancel, "t"),
    ])
    .await;
    assert_eq!(
        refusal(&ann, "pg_cancel_backend", "bob").await,
        "must be a member of the role whose query is being canceled or member of pg_signal_backend"
    );
    assert_eq!(
        refusal(&ann, "pg_terminate_backend", "bob").await,
        "must be a member of the role whose process is being terminated or member of pg_signal_backend"
    );
    expect(&[(&admin, "GRANT pg_signal_backend, pg_read_all_stats TO ann", "")]).await;
    cluster.load_users().await;
    let boss = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'boss'";
    expect(&[
        (&ann, shown, "idle|SELECT 'mine'|127.0.0.1|client backend"),
        (&ann, cancel, "t"),
        (&ann, boss, "42501"),
    ])
    .await;
}
