//! A statement that waits for another builder of an index reads nothing until there is a reason.

use meridian_sql::catalog::Job as Build;
use meridian_sql::store::{Begin, Store};

use super::*;
use crate::ClientStore;

/// Two nodes without background jobs.
fn linked_nodes(cluster: &FakeCluster) -> [Node; 2] {
    Node::linked(cluster).map(|mut node| {
        node.running.abort_all();
        node
    })
}

async fn begun_build(cluster: &FakeCluster) -> Option<Build> {
    let store = ClientStore::new(cluster.client());
    let txn = store.begin(Begin::only_reading()).await.unwrap();
    let builds = Build::load_all(&*txn).await.unwrap();
    builds.into_iter().find(|build| build.rows_done > 0)
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_a_job_ends_with_the_build_or_with_the_claim_of_its_builder() {
    for (fate, node, outcome, seconds) in [
        ("goes on", 0, Ok(()), 5),
        ("goes on", 1, Ok(()), 5),
        ("is cancelled", 1, Err("42704"), 5),
        ("dies", 1, Ok(()), 10),
    ] {
        let cluster = FakeCluster::new();
        let nodes = linked_nodes(&cluster);
        let table = "CREATE TABLE t AS SELECT generate_series(1, 5000) n";
        let mut builder = nodes[0].session("meridian", table).await;
        let mut waiter = nodes[node].session("meridian", "").await;
        let mut building = Box::pin(run(&mut builder, "CREATE INDEX CONCURRENTLY ON t (n)"));
        let build = loop {
            assert!(building.as_mut().now_or_never().is_none());
            tokio::task::yield_now().await;
            if let Some(build) = begun_build(&cluster).await {
                break build;
            }
        };
        // The builder stands still from now on.
        let claimed_at = Instant::now();
        let call = format!("CALL sys.wait_for_job('{}')", build.index);
        let waiting = tokio::spawn(async move { run(&mut waiter, &call).await });
        sleep(Duration::from_millis(500)).await;
        let begun = cluster.counters().begun;
        pass(5).await;
        assert_eq!(cluster.counters().begun, begun, "{fate}");
        assert!(!waiting.is_finished(), "{fate}: {:?}", waiting.await);
        if fate == "goes on" {
            building.await.unwrap();
        } else {
            drop(building);
        }
        if fate == "is cancelled" {
            builder.sync().await.unwrap();
        }
        let result = waiting.await.unwrap().map_err(|error| error.code);
        let waited = claimed_at.elapsed().as_secs();
        assert_eq!((result, waited), (outcome, seconds), "{fate}, node {node}");
    }
}
