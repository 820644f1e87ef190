//! Tests reads when storage nodes fail.

use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::network::links::Fitness;
use meridian_rpc::v1::{self, BeginRequest};
use meridian_types::Timestamp;
use tokio::time::Instant;

use crate::cluster::{Cluster, test_config};
use crate::world::ReadScript;

#[tokio::test(start_paused = true)]
async fn reads_move_to_another_node_and_stay_there() {
    let cluster = Cluster::start().await;
    cluster.world.put("a", "1");
    for script in [
        ReadScript::Break,
        ReadScript::Unavailable,
        ReadScript::Slow(Duration::from_secs(20)),
    ] {
        for node in ["st-1", "st-2"] {
            cluster.world.core().reads.insert(node, [script].into());
            let mut txn = cluster.begin().await;
            let begun = Instant::now();
            assert_eq!(txn.get("a").await.unwrap().as_deref(), Some("1"), "{script:?}");
            assert!(begun.elapsed() < Duration::from_secs(2));
            assert_eq!(txn.get("a").await.unwrap().as_deref(), Some("1"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn hedges_answer_for_a_stalled_node_which_is_then_avoided() {
    let cluster = Cluster::with(meridian_query::Config {
        read_attempt_ms: 60_000,
        hedge_percent: 20,
        ..test_config()
    })
    .await;
    cluster.world.put("a", "1");
    let mut txn = cluster.begin().await;
    for _ in 0..60 {
        txn.get("a").await.unwrap();
    }
    let answered = cluster.world.core().answered.clone();
    let (preferred, _) = answered.into_iter().max_by_key(|(_, count)| *count).unwrap();
    let stalls = [ReadScript::Slow(Duration::from_secs(600)); 100];
    cluster.world.core().reads.insert(preferred, stalls.into());
    for _ in 0..30 {
        assert_eq!(txn.get("a").await.unwrap().as_deref(), Some("1"));
    }
    assert!(cluster.figure("hedges_won") > 0);
    assert!(
        cluster.world.core().reads[preferred].len() > 90,
        "few reads went to it"
    );
}

#[tokio::test(start_paused = true)]
async fn the_snapshot_stays_the_same_on_another_node() {
    let cluster = Cluster::start().await;
    cluster.world.put("a", "1");
    let mut txn = cluster.begin().await;
    txn.get("a").await.unwrap();
    cluster.world.put("a", "2");
    for node in ["st-1", "st-2"] {
        cluster
            .world
            .core()
            .reads
            .insert(node, [ReadScript::Break].into());
    }
    assert_eq!(txn.get("a").await.unwrap().as_deref(), Some("1"));
}

#[tokio::test(start_paused = true)]
async fn a_snapshot_that_is_too_old_is_reported() {
    let cluster = Cluster::start().await;
    let mut txn = cluster.begin().await;
    for node in ["st-1", "st-2"] {
        cluster
            .world
            .core()
            .reads
            .insert(node, [ReadScript::TooOld].into());
    }
    let error = txn.get("a").await.unwrap_err();
    assert_eq!(
        error,
        KvError::SnapshotTooOld {
            min_start: Timestamp(9)
        }
    );
}

#[tokio::test(start_paused = true)]
async fn reads_fail_with_unavailable_if_no_node_answers() {
    let cluster = Cluster::start().await;
    for node in ["st-1", "st-2"] {
        cluster
            .world
            .core()
            .reads
            .insert(node, vec![ReadScript::Unavailable; 10_000].into());
    }
    let txn = cluster.begin().await;
    let mut request = tonic::Request::new(v1::GetRequest {
        transaction: txn.handle(),
        key: "a".into(),
        for_update: false,
    });
    // The server gives up shortly before this, so the error is its own and not that of the timeout.
    request.set_timeout(Duration::from_millis(500));
    let mut client = cluster.client();
    let status = client.get(request).await.unwrap_err();
    assert!(
        matches!(KvError::from_status(&status), Some(KvError::Unavailable { .. })),
        "{status:?}"
    );
}

/// The region answers from the data it has and reports its age. If that exceeds the allowed
/// staleness, the error says by how much.
#[tokio::test(start_paused = true)]
async fn a_region_that_is_cut_off_can_read_the_past() {
    let cluster = Cluster::start().await;
    let mut txn = cluster.begin().await;
    txn.put("a", "1").await.unwrap();
    txn.commit().await.unwrap();
    let closed = cluster.clock.now().earliest;
    cluster.world.core().cut_at = Some(closed);
    tokio::time::sleep(Duration::from_millis(50)).await;
    let past = |at, max_staleness_ms| BeginRequest {
        read_only: true,
        at,
        max_staleness_ms,
        ..BeginRequest::default()
    };
    for begin in [past(0, 10_000), past(closed.0, 0)] {
        let mut txn = cluster.begin_with(begin).await;
        let request = v1::GetRequest {
            transaction: txn.handle(),
            key: "a".into(),
            for_update: false,
        };
        let got = txn.client.get(request).await.unwrap().into_inner();
        assert_eq!(got.value.as_deref(), Some(&b"1"[..]));
        let snapshot = got.snapshot.unwrap();
        assert_eq!(snapshot.timestamp, closed.0);
        assert!((50..5_000).contains(&snapshot.age_ms), "{snapshot:?}");
        let scan = v1::ScanRequest {
            transaction: txn.handle(),
            ..v1::ScanRequest::default()
        };
        let mut pages = txn.client.scan(scan).await.unwrap().into_inner();
        let page = pages.message().await.unwrap().unwrap();
        assert_eq!(page.snapshot.map(|snapshot| snapshot.timestamp), Some(closed.0));
    }
    let mut txn = cluster.begin_with(past(0, 1)).await;
    let mut request = tonic::Request::new(v1::GetRequest {
        transaction: txn.handle(),
        key: "a".into(),
        for_update: false,
    });
    request.set_timeout(Duration::from_millis(300));
    let error = KvError::from_status(&txn.client.get(request).await.unwrap_err()).unwrap();
    assert!(error.to_string().contains("by itself is older by"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn a_read_under_way_leaves_the_region_when_its_only_replica_has_failed() {
    leave_the_region(Fitness::Failed).await;
}

#[tokio::test(start_paused = true)]
async fn a_read_leaves_the_region_while_its_only_replica_may_flap() {
    leave_the_region(Fitness::Unsteady).await;
}

async fn leave_the_region(fitness: Fitness) {
    let cluster = Cluster::with(meridian_query::Config {
        far_storage: vec!["st-2".into()],
        ..test_config()
    })
    .await;
    cluster.world.put("a", "1");
    let failures = 100_000;
    cluster
        .world
        .core()
        .reads
        .insert("st-1", vec![ReadScript::Unavailable; failures].into());
    let mut txn = cluster.begin().await;
    let detect = async {
        cluster
            .world
            .until(|core| core.reads["st-1"].len() < failures)
            .await;
        cluster.network.links().set_fitness(&"st-1".into(), fitness);
    };
    let (value, ()) = tokio::join!(txn.get("a"), detect);
    assert_eq!(value.unwrap().as_deref(), Some("1"));
}
