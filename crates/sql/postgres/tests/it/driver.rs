//! The driver tokio-postgres.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use tokio_postgres::error::SqlState;
use tokio_postgres::{Client, NoTls};

use crate::fake::Running;

pub async fn connect(server: &Running) -> Client {
    let config = format!("host=127.0.0.1 port={} user=alice", server.address.port());
    let (client, connection) = tokio_postgres::connect(&config, NoTls).await.unwrap();
    tokio::spawn(connection);
    client
}

#[tokio::test]
async fn statements_are_prepared_and_pipelined() {
    let server = Running::open().await;
    let client = connect(&server).await;
    let statement = client.prepare("SELECT $1").await.unwrap();
    let ask = async |value: &str| {
        let row = client.query_one(&statement, &[&value]).await.unwrap();
        row.get::<_, String>(0)
    };
    // The driver sends all of them before it reads.
    let answers = tokio::join!(ask("a"), ask("ñ"), ask(""));
    assert_eq!(answers, ("a".to_owned(), "ñ".to_owned(), String::new()));
    let long = "x".repeat(20 << 20);
    assert!(ask(&long).await == long);
    let null = client.query_one(&statement, &[&None::<String>]).await.unwrap();
    assert_eq!(null.get::<_, Option<String>>(0), None);
    // The driver wants its numbers in binary, and psql wants text.
    let number = client.query_one("SELECT $1::INT", &[&-7]).await.unwrap();
    assert_eq!(number.get::<_, i32>(0), -7);
    let error = client.query("SELECT error", &[]).await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::UNIQUE_VIOLATION));
    assert_eq!(ask("still there").await, "still there");
}

#[tokio::test]
async fn portals_are_read_in_parts() {
    let server = Running::open().await;
    let mut client = connect(&server).await;
    let transaction = client.transaction().await.unwrap();
    let portal = transaction.bind("SELECT counting", &[]).await.unwrap();
    let mut sizes = Vec::new();
    for limit in [4, 4, 4, 4] {
        sizes.push(transaction.query_portal(&portal, limit).await.unwrap().len());
        // Others do not disturb it.
        transaction.query("SELECT 'x'", &[]).await.unwrap();
    }
    assert_eq!(sizes, [4, 4, 2, 0]);
    transaction.commit().await.unwrap();
}

#[tokio::test]
async fn another_connection_cancels_a_statement() {
    let server = Running::open().await;
    let client = connect(&server).await;
    let cancel = client.cancel_token();
    // It comes when nothing runs, so it has no effect.
    cancel.cancel_query(NoTls).await.unwrap();
    client.simple_query("SELECT 'x'").await.unwrap();
    for statement in ["SELECT sleep", "SELECT endless"] {
        let before = server.log.executed.load(SeqCst);
        let cancelling = async {
            server.until(|log| log.executed.load(SeqCst) > before).await;
            cancel.cancel_query(NoTls).await.unwrap();
        };
        let (failed, ()) = tokio::join!(client.batch_execute(statement), cancelling);
        let error = failed.unwrap_err();
        assert_eq!(error.code(), Some(&SqlState::QUERY_CANCELED));
        assert_eq!(
            error.as_db_error().unwrap().message(),
            "canceling statement due to user request"
        );
    }
    client.simple_query("SELECT 'x'").await.unwrap();
    assert!(server.log.aborted.load(SeqCst) >= 2);
}

#[tokio::test]
async fn timeouts_end_statements_and_transactions() {
    let server = Running::open().await;
    let client = connect(&server).await;
    client.batch_execute("SELECT quick_timeout").await.unwrap();
    for error in [
        client.batch_execute("SELECT sleep").await.unwrap_err(),
        client.query("SELECT sleep", &[]).await.unwrap_err(),
    ] {
        let error = error.as_db_error().unwrap();
        assert_eq!(error.message(), "canceling statement due to statement timeout");
    }
    client.batch_execute("SELECT quick_idle_timeout").await.unwrap();
    tokio::time::sleep(Duration::from_millis(200)).await;
    client.batch_execute("BEGIN").await.unwrap();
    server.until(|log| log.open.load(SeqCst) == 0).await;
    assert!(client.batch_execute("COMMIT").await.is_err());
}

#[tokio::test]
async fn the_end_of_the_server_ends_statements() {
    let server = Running::open().await;
    let client = connect(&server).await;
    let stopping = async {
        server.until(|log| log.executed.load(SeqCst) > 0).await;
        server.shutdown.cancel();
    };
    let (failed, ()) = tokio::join!(client.batch_execute("SELECT sleep"), stopping);
    assert_eq!(failed.unwrap_err().code(), Some(&SqlState::ADMIN_SHUTDOWN));
    server.ended.await.unwrap().unwrap();
}
