//! Clients that read slowly, or disappear.

use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use crate::fake::Running;
use crate::pipeline::Raw;

#[tokio::test]
async fn a_client_that_does_not_read_stalls_only_itself() {
    let server = Running::open().await;
    let mut stalled = Raw::connect(&server).await;
    stalled.query("SELECT endless");
    stalled.send().await;
    // The rows are read until the buffers of the sockets are full.
    let mut fetched = 0;
    loop {
        tokio::time::sleep(Duration::from_millis(200)).await;
        let now = server.log.fetched.load(SeqCst);
        if now > 0 && now == fetched {
            break;
        }
        fetched = now;
    }
    let mut other = Raw::connect(&server).await;
    assert_eq!(
        other.query("SELECT 'x'").answers().await,
        "columns, row, SELECT 1, ready I"
    );
    drop(stalled);
    server.until(|log| log.open.load(SeqCst) == 1).await;
}

/// So its transaction holds nothing up.
#[tokio::test]
async fn a_timeout_ends_the_statement_of_a_client_that_does_not_read() {
    let server = Running::open().await;
    let mut stalled = Raw::connect(&server).await;
    stalled.query("SELECT quick_timeout").answers().await;
    stalled.query("SELECT endless").send().await;
    server.until(|log| log.aborted.load(SeqCst) == 1).await;
    let answers = stalled.answers().await;
    assert!(answers.starts_with("columns, row, ") && answers.ends_with("row, 57014, ready I"));
    assert_eq!(
        stalled.query("SELECT 'x'").answers().await,
        "columns, row, SELECT 1, ready I"
    );
}

#[tokio::test]
async fn the_statement_of_a_client_ends_with_it() {
    let server = Running::open().await;
    for statement in ["SELECT sleep", "COPY t FROM STDIN"] {
        let mut client = Raw::connect(&server).await;
        client.query(statement);
        client.send().await;
        tokio::time::sleep(Duration::from_millis(50)).await;
        assert_eq!(server.log.open.load(SeqCst), 1);
        drop(client);
        server.until(|log| log.open.load(SeqCst) == 0).await;
    }
}

/// Even if more has arrived than the server reads ahead.
#[tokio::test]
async fn a_client_with_a_long_pipeline_can_disappear() {
    let server = Running::open().await;
    let mut client = Raw::connect(&server).await;
    client
        .query("SELECT sleep")
        .query(&format!("SELECT '{}'", "x".repeat(400_000)));
    client.send().await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(server.log.open.load(SeqCst), 1);
    drop(client);
    server.until(|log| log.open.load(SeqCst) == 0).await;
}
