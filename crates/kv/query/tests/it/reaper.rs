//! When an idle reaper reads the present, which makes an unused range write leases.

use std::sync::Arc;
use std::time::Duration;

use meridian_clock::ManualClock;
use meridian_types::{ClusterVersion, Timestamp};
use tokio::time::sleep;

use crate::cluster::{Cluster, test_config};

const MINUTE: Duration = Duration::from_secs(60);
/// One for the queue of keys, and one for that of leases.
const SCANS_OF_A_REVIEW: usize = 2;

/// A cluster whose next review is overdue. Its clock stands still, so its reapers have no newly
/// closed snapshots to scan.
async fn idle_cluster() -> (Cluster, Arc<ManualClock>) {
    let began = Timestamp(1_700_000_000_000_000_000);
    let clock = Arc::new(ManualClock::new(began, Duration::from_micros(100)));
    let cluster = Cluster::with_clock(test_config(), clock.clone()).await;
    let cluster = cluster.with_version(ClusterVersion::ELASTIC);
    sleep(6 * MINUTE).await;
    cluster.world.core().scans = 0;
    (cluster, clock)
}

#[tokio::test(start_paused = true)]
async fn a_request_causes_a_review_and_a_late_probe_does_not() {
    let (cluster, _) = idle_cluster().await;
    cluster.network.activity().note();
    sleep(MINUTE).await;
    assert_eq!(cluster.world.core().scans, 0);
    cluster.begin().await;
    sleep(MINUTE).await;
    assert_eq!(cluster.world.core().scans, SCANS_OF_A_REVIEW);
}

#[tokio::test(start_paused = true)]
async fn a_refused_snapshot_causes_one_review_without_a_request() {
    let (cluster, clock) = idle_cluster().await;
    clock.advance(MINUTE);
    cluster.world.core().horizon = cluster.clock.now().earliest;
    sleep(10 * MINUTE).await;
    assert_eq!(cluster.world.core().scans, SCANS_OF_A_REVIEW);
}
