//! Sessions see, cancel and terminate each other.

use tokio_postgres::Client;
use tokio_postgres::error::SqlState;

use crate::server::{Server, code, rows};

const OTHERS: &str = "FROM pg_stat_activity WHERE pid <> pg_backend_pid()";

async fn until(client: &Client, columns: &str, expected: &[&str]) {
    while rows(client, &format!("SELECT {columns} {OTHERS}")).await != expected {
        tokio::time::sleep(std::time::Duration::from_millis(10)).await;
    }
}

#[tokio::test]
async fn a_statement_is_shown_and_cancelled() {
    let server = Server::open().await;
    let (admin, other) = (
        server.connect().await,
        server.connect_with("application_name=shop").await,
    );
    let shown = format!("SELECT application_name, state, query, xact_start IS NULL, client_addr {OTHERS}");
    assert_eq!(rows(&admin, &shown).await, ["shop|idle||t|127.0.0.1"]);
    assert_eq!(rows(&other, "SELECT inet_client_addr()").await, ["127.0.0.1"]);
    other.batch_execute("BEGIN").await.unwrap();
    assert_eq!(
        rows(&admin, &shown).await,
        ["shop|idle in transaction|BEGIN|f|127.0.0.1"]
    );
    let cancel = async {
        until(&admin, "state, query", &["active|SELECT pg_sleep(600)"]).await;
        rows(&admin, &format!("SELECT pg_cancel_backend(pid) {OTHERS}")).await
    };
    let (failure, sent) = tokio::join!(code(&other, "SELECT pg_sleep(600)"), cancel);
    assert_eq!((failure, sent), (SqlState::QUERY_CANCELED, vec!["t".to_owned()]));
    until(&admin, "state", &["idle in transaction (aborted)"]).await;
    // A signal for an idle session does not hit its next statement.
    rows(&admin, &format!("SELECT pg_cancel_backend(pid) {OTHERS}")).await;
    other
        .batch_execute("ROLLBACK; SELECT pg_sleep(0.01)")
        .await
        .unwrap();
    assert_eq!(rows(&admin, "SELECT pg_cancel_backend(0)").await, ["f"]);
}

#[tokio::test]
async fn only_privileged_users_end_a_session_and_its_transaction() {
    let server = Server::open().await;
    let (admin, other) = (server.connect().await, server.connect().await);
    let create = "CREATE TABLE t (n int PRIMARY KEY); CREATE ROLE janitor IN ROLE pg_signal_backend";
    admin.batch_execute(create).await.unwrap();
    other
        .batch_execute("BEGIN; INSERT INTO t VALUES (1)")
        .await
        .unwrap();
    let terminate = format!("SELECT pg_terminate_backend(pid) {OTHERS}");
    admin.batch_execute("SET ROLE janitor").await.unwrap();
    until(&admin, "query, state IS NULL", &["<insufficient privilege>|t"]).await;
    assert_eq!(code(&admin, &terminate).await, SqlState::INSUFFICIENT_PRIVILEGE);
    admin.batch_execute("RESET ROLE").await.unwrap();
    assert_eq!(rows(&admin, &terminate).await, ["t"]);
    until(&admin, "pid", &[]).await;
    assert!(other.batch_execute("COMMIT").await.is_err());
    assert_eq!(rows(&admin, "SELECT count(*) FROM t").await, ["0"]);
}
