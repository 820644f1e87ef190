//! Advisory locks, as migration tools use them.

use std::time::Duration;

use tokio::time::{sleep, timeout};

use super::server::{Server, rows};

#[tokio::test]
async fn sessions_wait_for_each_other() {
    let server = Server::open().await;
    let (a, b) = (server.connect().await, server.connect().await);
    let try_lock = "SELECT pg_try_advisory_lock(7)";
    a.batch_execute("SELECT pg_advisory_lock(7); SELECT pg_advisory_lock(7)")
        .await
        .unwrap();
    assert_eq!(rows(&b, try_lock).await, ["f"]);
    // Two integers are another lock.
    assert_eq!(rows(&b, "SELECT pg_try_advisory_lock(0, 7)").await, ["t"]);
    assert_eq!(rows(&a, "SELECT pg_advisory_unlock(7)").await, ["t"]);
    // It was taken twice.
    assert_eq!(rows(&b, try_lock).await, ["f"]);
    let waiting = b.batch_execute("SELECT pg_advisory_lock(7)");
    let release = async {
        sleep(Duration::from_millis(200)).await;
        assert_eq!(rows(&a, "SELECT pg_advisory_unlock(7)").await, ["t"]);
    };
    let (locked, ()) = futures::join!(waiting, release);
    locked.unwrap();
    assert_eq!(rows(&a, try_lock).await, ["f"]);
    assert_eq!(rows(&a, "SELECT pg_advisory_unlock(7)").await, ["f"]);
    // The lock ends with its session.
    drop(b);
    let freed = async { while rows(&a, try_lock).await != ["t"] {} };
    timeout(Duration::from_secs(20), freed).await.unwrap();
}

/// Transactions with the same lock take effect one after another, though they change different
/// rows.
#[tokio::test]
async fn transactions_with_the_same_lock_conflict() {
    let server = Server::open().await;
    let client = server.connect().await;
    client.batch_execute("CREATE TABLE t (n int)").await.unwrap();
    let add = async || {
        let client = server.connect().await;
        for _ in 0..5 {
            let add = "BEGIN; SELECT pg_advisory_xact_lock(1);
                INSERT INTO t SELECT count(*) FROM t; COMMIT";
            client.batch_execute(add).await.unwrap();
        }
    };
    futures::future::join_all((0..4).map(|_| add())).await;
    let all = "SELECT count(*), count(DISTINCT n), max(n) FROM t";
    assert_eq!(rows(&client, all).await, ["20|20|19"]);
}
