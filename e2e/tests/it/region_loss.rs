//! A region is lost under load, in three ways, and comes back. The other region continues, no
//! acknowledged write is lost, and the ranges return to their preferred regions without an error
//! for clients. `examples/region_loss.rs` measures how long this takes.

use std::time::Duration;

use meridian::embedded::{Cluster as Embedded, Delay, Options};
use meridian_e2e::region_loss::{CutOff, Killed, Outcome, Paused, Placement, RegionOutage, run};
use meridian_e2e::{Cluster, RegionLayout};

const RANGES: usize = 4;
/// Only detects a test that hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

async fn survives_loss_of_a(cluster: &mut impl RegionOutage) {
    let outcome = run(cluster, RANGES, Placement::Automatic, TIMEOUT).await;
    let Outcome {
        all_writable,
        all_writable_from_a,
        placed,
        written,
        errors_after_return,
        errors_while_lost,
    } = outcome;
    println!(
        "written in b after {all_writable:?}, by clients of a after {all_writable_from_a:?}, placed {placed:?} after the return; \
         {} appends, {errors_while_lost} errors while a was lost",
        written.acknowledged.len()
    );
    assert!(placed.is_some(), "the preferred placement is not restored");
    assert_eq!(errors_after_return, [] as [&str; 0]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_region_is_lost_by_sigkill() {
    let cluster = Cluster::start_regions(RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    });
    survives_loss_of_a(&mut Killed(cluster.await)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow with unoptimised servers: .ci/run slow-tests"]
async fn a_region_is_lost_by_a_pause() {
    let cluster = Cluster::start_regions(RegionLayout {
        ranges: RANGES,
        ..RegionLayout::default()
    });
    survives_loss_of_a(&mut Paused(cluster.await)).await;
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
    survives_loss_of_a(&mut cluster).await;
    cluster.0.shutdown().await;
}
