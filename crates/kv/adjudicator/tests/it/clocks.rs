//! Logs that are ahead of the clocks, because the clocks were ahead and were corrected.

use std::time::Duration;

use meridian_adjudicator::Config;
use meridian_rpc::KvError;
use meridian_rpc::internal::LocateRequest;
use meridian_types::NodeName;
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, STREAM, Txn};
use super::real_journal::RealJournal;

const HOUR: Duration = Duration::from_secs(3_600);
const JOURNALS: [&str; 3] = ["j1", "j2", "j3"];

/// A transaction was committed while all clocks were an hour ahead.
async fn written_ahead() -> (Cluster, RealJournal) {
    let names = JOURNALS.map(NodeName::from).to_vec();
    let mut cluster = Cluster::bare(names.clone(), &["a1"], Config::default());
    cluster.set_clocks_ahead(HOUR);
    let journal = RealJournal::start(&cluster, &names).await;
    cluster.start_adjudicator("a1").await;
    cluster.until("ready", is_ready).await;
    let mut decider = cluster.decider("a1").await;
    let txn = Txn::writing(cluster.new_txn(), cluster.now().saturating_add(HOUR), "k");
    // The commit is not acknowledged before its timestamp has passed (R3).
    let answer = timeout(Duration::from_secs(1), decider.commit(&txn)).await;
    assert!(answer.is_err());
    (cluster, journal)
}

fn is_ready(cluster: &Cluster) -> bool {
    cluster.adjudicators["a1"].started.service.is_ready()
}

/// The error of a request for the stream's owner.
async fn refusal(cluster: &Cluster) -> KvError {
    let request = LocateRequest {
        stream: STREAM,
        passive: false,
    };
    loop {
        match cluster.client("a1").locate(request).await {
            Ok(_) => sleep(Duration::from_millis(50)).await,
            Err(status) => return KvError::from_status(&status).unwrap(),
        }
    }
}

/// The error names the cause, the remaining time and what to do, and the stream works again after
/// that time.
async fn is_reported_and_ends(cluster: &mut Cluster) {
    let error = refusal(cluster).await;
    let text = error.to_string();
    for part in [
        " min ",
        "ahead of the clock of a1",
        "Nothing is lost",
        "go on by themselves",
    ] {
        assert!(text.contains(part), "{text}");
    }
    assert!(
        error.retry_after().unwrap() > HOUR - Duration::from_secs(60),
        "{error:?}"
    );
    let status = cluster.adjudicators["a1"].started.service.status();
    assert!(status.state.starts_with("waits: the log is "), "{}", status.state);
    assert!(status.figures["log_ahead_ms"] > 3_500_000);
    assert!(!is_ready(cluster));
    sleep(error.retry_after().unwrap()).await;
    cluster.until("ready", is_ready).await;
    let mut decider = cluster.decider("a1").await;
    // The last lease ends a little later.
    sleep(Duration::from_secs(10)).await;
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), "k");
    decider.commit(&txn).await;
}

#[tokio::test(start_paused = true)]
async fn a_restarted_node_reports_a_log_that_is_ahead_before_the_first_request() {
    let (mut cluster, mut journal) = written_ahead().await;
    cluster.kill("a1").await;
    for name in JOURNALS {
        journal.kill(&cluster, name).await;
    }
    cluster.set_clocks_ahead(Duration::ZERO);
    for name in JOURNALS {
        journal.run(&cluster, name).await;
    }
    cluster.start_adjudicator("a1").await;
    cluster
        .until("the node says why it is not ready", |cluster| {
            let state = cluster.adjudicators["a1"].started.service.status().state;
            assert_ne!(state, "ready");
            state.contains("ahead")
        })
        .await;
    is_reported_and_ends(&mut cluster).await;
}

#[tokio::test(start_paused = true)]
async fn an_owner_whose_clock_was_set_back_reports_it() {
    let (mut cluster, _journal) = written_ahead().await;
    cluster.set_clocks_ahead(Duration::ZERO);
    is_reported_and_ends(&mut cluster).await;
}
