//! A region is lost under load, in three ways, and comes back. The other region continues, no
//! acknowledged write is lost, and the ranges return to their preferred regions without an error
//! for clients.

use meridian::embedded::{Cluster as Embedded, Delay, Options};
use meridian_e2e::region_loss::{CutOff, Killed, Paused, run};
use meridian_e2e::{Cluster, RegionLayout};

const RANGES: usize = 4;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_region_is_lost_by_sigkill() {
    let cluster = Cluster::start_regions(RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    });
    run(&mut Killed(cluster.await), RANGES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_region_is_lost_by_a_pause() {
    let cluster = Cluster::start_regions(RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    });
    run(&mut Paused(cluster.await), RANGES).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_region_is_cut_off_from_the_others() {
    let directory = tempfile::tempdir().unwrap();
    let delays = ["a-b=30ms", "a-w=10ms", "b-w=25ms"].map(|delay| delay.parse::<Delay>().unwrap());
    let splits = (1..RANGES).map(|range| format!("{range}/"));
    let options = Options::new(directory.path()).regions(3).delays(delays);
    let cluster = Embedded::start(options.split_at(splits)).await.unwrap();
    let mut cluster = CutOff(cluster);
    run(&mut cluster, RANGES).await;
    cluster.0.shutdown().await;
}
