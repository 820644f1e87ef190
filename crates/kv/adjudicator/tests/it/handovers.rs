//! A handover keeps open transactions alive, also if it is slow and a rolling restart overtakes it.
//! Without the state of the last owner, the next one refuses them as too old (R18).

use std::time::Duration;

use meridian_adjudicator::Config;
use meridian_clock::Timestamp;
use meridian_rpc::internal::decision;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::refused::Reason;
use meridian_types::{Members, Role};
use tokio::time::sleep;

use super::cluster::{Cluster, Txn};
use super::moves::member;

const SLOW: Duration = Duration::from_millis(400);

/// Lets `owner` commit a write of `k`, and returns the start of transactions that were open then.
async fn open_transactions(cluster: &mut Cluster, owner: &str) -> Timestamp {
    let mut decider = cluster.decider(owner).await;
    sleep(Duration::from_secs(2)).await;
    let start = cluster.now();
    decider.commit(&Txn::writing(cluster.new_txn(), start, "k")).await;
    start
}

/// The open transactions commit at `owner`, or have the conflicts that they had before.
async fn assert_alive(cluster: &mut Cluster, owner: &str, start: Timestamp) {
    sleep(SLOW * 4).await;
    let mut decider = cluster.decider(owner).await;
    decider
        .commit(&Txn::writing(cluster.new_txn(), start, "free"))
        .await;
    let beaten = Txn::writing(cluster.new_txn(), start, "k");
    assert_eq!(decider.refusal(&beaten).await.0, Reason::Conflict);
}

/// The journal nodes answer `node` only after a while.
fn delay_calls_of(cluster: &Cluster, node: &str) {
    for journal in cluster.journals.clone() {
        journal.hold(node);
        tokio::spawn(async move {
            sleep(SLOW).await;
            journal.let_go();
        });
    }
}

#[tokio::test(start_paused = true)]
async fn a_restarted_owner_leaves_the_range_to_its_slow_successor() {
    let mut cluster = Cluster::start(&["a1", "a2"]).await;
    let start = open_transactions(&mut cluster, "a1").await;
    delay_calls_of(&cluster, "a2");
    cluster.stop("a1").await;
    cluster.start_adjudicator("a1").await;
    let (owner, _) = cluster.locate("a1").await;
    assert_alive(&mut cluster, &owner, start).await;
}

#[tokio::test(start_paused = true)]
async fn a_third_candidate_leaves_the_range_to_a_slow_successor() {
    let mut cluster = Cluster::start(&["a1", "a2", "a3"]).await;
    let start = open_transactions(&mut cluster, "a1").await;
    delay_calls_of(&cluster, "a2");
    cluster.stop("a1").await;
    let (owner, _) = cluster.locate("a3").await;
    assert_alive(&mut cluster, &owner, start).await;
}

#[tokio::test(start_paused = true)]
async fn a_successor_that_dies_does_not_keep_the_range() {
    let mut cluster = Cluster::start(&["a1", "a2", "a3"]).await;
    open_transactions(&mut cluster, "a1").await;
    delay_calls_of(&cluster, "a2");
    cluster.stop("a1").await;
    cluster.kill("a2").await;
    assert_eq!(cluster.locate("a3").await.0, "a3");
}

#[tokio::test(start_paused = true)]
async fn a_successor_that_is_stopped_before_it_serves_hands_the_state_on() {
    for is_fenced in [false, true] {
        let mut cluster = Cluster::start(&["a1", "a2"]).await;
        let start = open_transactions(&mut cluster, "a1").await;
        match is_fenced {
            false => delay_calls_of(&cluster, "a2"),
            true => cluster
                .journals
                .iter()
                .for_each(|journal| journal.set_delay(SLOW / 4)),
        }
        cluster.stop("a1").await;
        cluster.start_adjudicator("a1").await;
        assert_eq!(cluster.status("a2").role, "recovering");
        cluster.stop("a2").await;
        assert_alive(&mut cluster, "a1", start).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_is_stopped_during_a_move_completes_it() {
    let mut cluster = Cluster::start(&["a1", "a2"]).await;
    cluster.decider("a1").await;
    cluster.kill("a1").await;
    let start = open_transactions(&mut cluster, "a2").await;
    cluster.start_adjudicator("a1").await;
    cluster
        .journals
        .iter()
        .for_each(|journal| journal.set_delay(SLOW / 4));
    // A range returns to its preferred owner only while it is in use.
    let mut rounds = 0..2_000;
    while cluster.journals[0].count(Kind::Released) == 0 {
        assert!(rounds.next().is_some(), "the range does not move");
        cluster.close_through("a2", start).await;
        sleep(Duration::from_millis(10)).await;
    }
    cluster.stop("a2").await;
    assert_alive(&mut cluster, "a1", start).await;
}

/// On a busy machine, a lease lapses for a moment, and the owner's answer to a standby comes late.
#[tokio::test(start_paused = true)]
async fn an_owner_that_renews_its_lease_while_it_is_suspected_stays() {
    let config = Config {
        takeover_delay_ms: 5_000,
        ..Config::default()
    };
    let mut cluster = Cluster::start_with(&["a1", "a2"], config).await;
    let mut decider = cluster.decider("a1").await;
    let ids: Vec<_> = (0..60).map(|_| cluster.new_txn()).collect();
    sleep(Duration::from_secs(10)).await;
    // It gets no new calls, but keeps its connections.
    cluster.local.remove(&"a1".into());
    let commits = async {
        for id in ids {
            sleep(Duration::from_millis(100)).await;
            decider.commit(&Txn::writing(id, cluster.now(), "k")).await;
        }
    };
    let (owner, ()) = tokio::join!(cluster.locate("a2"), commits);
    assert_eq!(owner, ("a1".to_owned(), 1));
}

#[tokio::test(start_paused = true)]
async fn a_commit_in_flight_is_answered_and_handed_over() {
    let mut cluster = Cluster::start(&["a1", "a2"]).await;
    let mut decider = cluster.decider("a1").await;
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), "k");
    delay_calls_of(&cluster, "a1");
    let id = decider.send(&txn).await;
    sleep(SLOW / 4).await;
    cluster.stop("a1").await;
    assert!(matches!(decider.answer(id).await, decision::Result::Committed(_)));
    assert_alive(&mut cluster, "a2", txn.start).await;
}

#[tokio::test(start_paused = true)]
async fn a_successor_reads_the_log_in_its_own_region() {
    let mut cluster = Cluster::start(&["a1", "a2"]).await;
    let mut journals = ["j1", "j2", "j3"].map(|name| member(name, Role::Journal));
    journals[0].region = "far".to_owned();
    cluster.set_members(Members::configured(journals));
    let start = open_transactions(&mut cluster, "a1").await;
    cluster.stop("a1").await;
    assert_alive(&mut cluster, "a2", start).await;
    assert_eq!(cluster.journals[0].reads(), 0);
    assert_ne!(cluster.journals[1].reads(), 0);
}

#[tokio::test(start_paused = true)]
async fn a_slow_owner_asks_the_next_candidate_if_one_is_not_ready() {
    let mut cluster = Cluster::start(&["a1", "a2", "a3"]).await;
    let start = open_transactions(&mut cluster, "a1").await;
    cluster.kill("a2").await;
    cluster.slow_down("a1");
    cluster
        .until("the range has moved", |cluster| {
            cluster.status("a3").role == "owner"
        })
        .await;
    assert_alive(&mut cluster, "a3", start).await;
}
