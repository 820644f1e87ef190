//! A server that stops lets open transactions end.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use meridian_postgres::{Limits, serve_and_drain};
use tokio::net::TcpListener;
use tokio_postgres::NoTls;
use tokio_postgres::error::SqlState;
use tokio_util::sync::CancellationToken;

use crate::driver::connect;
use crate::fake::{FakeGate, Log, Running};

async fn draining_for(drain: Duration) -> Running {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (log, shutdown) = (Arc::new(Log::default()), CancellationToken::new());
    let gate = Arc::new(FakeGate {
        needs_login: false,
        log: log.clone(),
    });
    Running {
        address: socket.local_addr().unwrap(),
        ended: tokio::spawn(serve_and_drain(
            Limits::default(),
            drain,
            socket,
            gate,
            None,
            shutdown.clone(),
        )),
        log,
        shutdown,
    }
}

#[tokio::test]
async fn the_server_ends_with_its_last_transaction() {
    let server = draining_for(Duration::from_secs(3_600)).await;
    let (_idle, open, busy) = (
        connect(&server).await,
        connect(&server).await,
        connect(&server).await,
    );
    open.batch_execute("BEGIN").await.unwrap();
    let before = server.log.executed.load(SeqCst);
    let stopping = async {
        server.until(|log| log.executed.load(SeqCst) > before).await;
        server.shutdown.cancel();
        server.until(|log| log.open.load(SeqCst) == 2).await;
        busy.cancel_token().cancel_query(NoTls).await.unwrap();
    };
    let (cancelled, ()) = tokio::join!(busy.batch_execute("SELECT sleep"), stopping);
    assert_eq!(cancelled.unwrap_err().code(), Some(&SqlState::QUERY_CANCELED));
    open.query("SELECT 'x'", &[]).await.unwrap();
    open.batch_execute("COMMIT").await.unwrap();
    server.ended.await.unwrap().unwrap();
    assert_eq!(server.log.open.load(SeqCst), 0);
}

#[tokio::test]
async fn a_transaction_that_outlasts_the_drain_is_rolled_back() {
    let server = draining_for(Duration::from_millis(50)).await;
    let open = connect(&server).await;
    open.batch_execute("BEGIN").await.unwrap();
    server.shutdown.cancel();
    server.ended.await.unwrap().unwrap();
    assert!(server.log.aborted.load(SeqCst) > 0);
    assert!(open.batch_execute("COMMIT").await.is_err());
}
