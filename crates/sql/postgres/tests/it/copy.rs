//! COPY in both directions.

use std::pin::pin;

use bytes::Bytes;
use futures::{SinkExt, TryStreamExt};
use tokio_postgres::error::SqlState;

use crate::driver::connect;
use crate::fake::Running;
use crate::psql::psql;

#[tokio::test]
async fn data_is_copied_by_a_driver() {
    let server = Running::open().await;
    let client = connect(&server).await;
    let mut sink = pin!(client.copy_in("COPY t FROM STDIN").await.unwrap());
    let piece = Bytes::from("0123456789abcde\n".repeat(4_096));
    for _ in 0..200 {
        sink.send(piece.clone()).await.unwrap();
    }
    assert_eq!(sink.finish().await.unwrap(), 200 * 4_096);
    assert_eq!(server.log.copied.lock().len(), 200 * piece.len());
    let rows = client.copy_out("COPY t TO STDOUT").await.unwrap();
    let rows: Vec<Bytes> = rows.try_collect().await.unwrap();
    assert_eq!(rows.len(), 10_000);
    assert_eq!(rows.last().unwrap(), "10000\n");
}

#[tokio::test]
async fn either_side_can_end_it() {
    let server = Running::open().await;
    let client = connect(&server).await;
    let mut sink = Box::pin(client.copy_in::<_, Bytes>("COPY t FROM STDIN").await.unwrap());
    sink.send(Bytes::from_static(b"x\n")).await.unwrap();
    // The driver sends CopyFail.
    drop(sink);
    client.simple_query("SELECT 'x'").await.unwrap();
    let mut sink = pin!(client.copy_in("COPY t FROM STDIN").await.unwrap());
    for piece in ["good\n", "bad\n", "rest\n"] {
        let _ = sink.send(Bytes::from_static(piece.as_bytes())).await;
    }
    let error = sink.finish().await.unwrap_err();
    assert_eq!(error.code(), Some(&SqlState::BAD_COPY_FILE_FORMAT));
    client.simple_query("SELECT 'x'").await.unwrap();
}

#[tokio::test]
#[ignore = "needs psql"]
async fn data_is_copied_by_psql() {
    let server = Running::open().await;
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), "1\n2\n3\n").unwrap();
    let copy = format!("\\copy t FROM {}", file.path().display());
    let (out, errors) = psql(server.address, "user=alice", "", &[&copy, "COPY t TO STDOUT"]).await;
    assert_eq!(errors, "");
    assert!(
        out.starts_with("COPY 3\n1\n2\n") && out.ends_with("\n10000"),
        "{out}"
    );
}
