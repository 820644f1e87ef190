//! Closed timestamps (R13, R15, R16).

use std::time::Duration;

use futures::{StreamExt, stream};
use meridian_adjudicator::{Config, Lead};
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{CloseThroughRequest, RaiseFloorRequest};
use meridian_types::{Member, Members, Role, Timestamp};
use tokio::time::sleep;

use super::cluster::{Cluster, REGION, STREAM, Txn};
use super::moves::member;

/// Checks R13 for everything in the journal nodes: each commit at or below a closed timestamp is at
/// or before the lsn that it names.
pub fn check_closed_timestamps(cluster: &Cluster) -> usize {
    let log = cluster.journals[0].entries();
    let mut checked = 0;
    for journal in &cluster.journals {
        for closed_ts in journal.closed_timestamps() {
            let after = closed_ts
                .after
                .iter()
                .find(|after| after.stream == 1)
                .map_or(0, |after| after.lsn);
            for entry in log.iter().filter(|entry| entry.kind() == Kind::Commit) {
                let is_below = entry.timestamp <= closed_ts.closed;
                assert!(
                    !is_below || entry.lsn <= after,
                    "{closed_ts:?} misses {} at {}",
                    entry.lsn,
                    entry.timestamp
                );
            }
            let leased = log
                .iter()
                .filter(|entry| matches!(entry.kind(), Kind::Lease | Kind::Opened));
            let lease_end = leased.map(|entry| entry.timestamp).max().unwrap();
            assert!(
                closed_ts.closed <= lease_end,
                "a closed timestamp is above the durable lease"
            );
            checked += 1;
        }
    }
    checked
}

async fn commits_and_closed_timestamps(lead: Lead) {
    let config = Config {
        lead,
        closed_interval_ms: 3,
        ..Config::default()
    };
    let mut cluster = Cluster::start_with(&["a1", "a2"], config).await;
    for journal in &cluster.journals {
        journal.set_delay(Duration::from_millis(4));
    }
    let mut decider = cluster.decider("a1").await;
    let keys = ["a", "b", "c", "d", "e", "f", "g"];
    for round in 0..60 {
        let mut open = Vec::new();
        for key in &keys[..round % keys.len() + 1] {
            open.push(
                decider
                    .send(&Txn::writing(cluster.new_txn(), cluster.now(), key))
                    .await,
            );
        }
        // The transactions are in flight.
        let now = cluster.now();
        let closed = cluster.close_through("a1", now).await;
        assert!(closed.closed >= now.0, "{closed:?}");
        sleep(Duration::from_millis(round as u64 % 5)).await;
        for id in open {
            decider.answer(id).await;
        }
    }
    sleep(Duration::from_millis(100)).await;
    assert!(check_closed_timestamps(&cluster) > 300);
    let all = cluster
        .journals
        .iter()
        .map(|journal| journal.closed_timestamps().len());
    assert!(
        all.min().unwrap() > 60,
        "every journal node receives closed timestamps"
    );
    cluster.kill("a1").await;
    let mut decider = cluster.decider("a2").await;
    sleep(Duration::from_secs(2)).await;
    decider
        .commit(&Txn::writing(cluster.new_txn(), cluster.now(), "a"))
        .await;
    check_closed_timestamps(&cluster);
}

#[tokio::test(start_paused = true)]
async fn no_commit_appears_below_a_closed_timestamp() {
    commits_and_closed_timestamps(Lead::Fixed { ms: 0 }).await;
    commits_and_closed_timestamps(Lead::Fixed { ms: 30 }).await;
    commits_and_closed_timestamps(Config::default().lead).await;
}

#[tokio::test(start_paused = true)]
async fn a_stream_gets_one_closed_timestamp_for_each_request_and_ends_with_the_adjudicator() {
    let mut cluster = Cluster::start(&["a1"]).await;
    cluster.locate("a1").await;
    let now = cluster.now();
    let request = CloseThroughRequest {
        stream: STREAM,
        timestamp: now.0,
        ..CloseThroughRequest::default()
    };
    let requests = stream::repeat(request).take(3).chain(stream::pending());
    let opened = cluster.closures("a1").close_through(requests).await;
    let mut answers = opened.unwrap().into_inner();
    for _ in 0..3 {
        assert!(answers.message().await.unwrap().unwrap().closed >= now.0);
    }
    cluster.stop("a1").await;
    assert_eq!(answers.message().await.unwrap(), None);
}

/// R15.
#[tokio::test(start_paused = true)]
async fn journal_nodes_learn_of_a_commit_at_once_only_where_something_may_wait_for_it() {
    #[derive(Debug)]
    enum Waits {
        Nothing,
        ReaderAt(&'static str),
        OtherRange,
    }
    let config = Config {
        lead: Lead::Fixed { ms: 0 },
        closed_interval_ms: 100,
        lease_length_ms: 5_000,
        ..Config::default()
    };
    let mut cluster = Cluster::start_with(&["a1"], config).await;
    for journal in &cluster.journals {
        journal.set_delay(Duration::from_millis(1));
    }
    // A range is closed periodically only while it is in use.
    let mut decider = cluster.decider("a1").await;
    decider
        .commit(&Txn::writing(cluster.new_txn(), cluster.now(), "k"))
        .await;
    let epoch = decider.epoch;
    let cases = [
        (REGION, Waits::Nothing, [false; 3]),
        ("r2", Waits::Nothing, [true; 3]),
        (REGION, Waits::OtherRange, [true; 3]),
        (REGION, Waits::ReaderAt(""), [true; 3]),
        (REGION, Waits::ReaderAt("j2"), [false, true, false]),
        // That reader has not asked again.
        (REGION, Waits::Nothing, [false; 3]),
    ];
    for (region, waits, at_once) in cases {
        // Begin right after the range was closed periodically.
        let closed_timestamps = cluster.journals[0].closed_timestamps().len();
        let is_closed = |cluster: &Cluster| cluster.journals[0].closed_timestamps().len() > closed_timestamps;
        cluster.until("a closed timestamp", is_closed).await;
        let mut decider = cluster.open_from(region, "a1", epoch).await;
        let txn = Txn::writing(cluster.new_txn(), cluster.now(), "k");
        let lsn = decider.commit(&txn).await.lsn;
        match waits {
            Waits::Nothing => {}
            Waits::ReaderAt(journal) => drop(cluster.close_for_reader("a1", Timestamp::ZERO, journal).await),
            Waits::OtherRange => {
                let request = RaiseFloorRequest {
                    stream: STREAM,
                    floor: 0,
                };
                cluster.client("a1").raise_floor(request).await.unwrap();
            }
        }
        let knowing = || [0, 1, 2].map(|index| cluster.journals[index].committed().0 >= lsn);
        sleep(Duration::from_millis(20)).await;
        assert_eq!(knowing(), at_once, "from {region}, {waits:?}");
        sleep(Duration::from_millis(100)).await;
        assert_eq!(knowing(), [true; 3]);
    }
}

/// R15.
#[tokio::test(start_paused = true)]
async fn a_reader_learns_at_once_of_the_next_commit_and_of_a_slow_one_that_it_awaits() {
    let config = Config {
        lead: Lead::Fixed { ms: 0 },
        closed_interval_ms: 1_000,
        lease_length_ms: 9_000,
        ..Config::default()
    };
    let mut cluster = Cluster::start_with(&["a1"], config).await;
    let (_, epoch) = cluster.locate("a1").await;
    let mut decider = cluster.open_from(REGION, "a1", epoch).await;
    decider
        .commit(&Txn::writing(cluster.new_txn(), cluster.now(), "k"))
        .await;
    let closed_timestamps = cluster.journals[0].closed_timestamps().len();
    let is_closed = |cluster: &Cluster| cluster.journals[0].closed_timestamps().len() > closed_timestamps;
    cluster.until("a closed timestamp", is_closed).await;
    let knowing =
        |cluster: &Cluster, lsn: u64| [0, 1, 2].map(|index| cluster.journals[index].committed().0 >= lsn);

    cluster.close_for_reader("a1", Timestamp::ZERO, "j2").await;
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), "a");
    let lsn = decider.commit(&txn).await.lsn;
    sleep(Duration::from_millis(50)).await;
    assert_eq!(knowing(&cluster, lsn), [false, true, false]);

    for journal in &cluster.journals {
        journal.set_delay(Duration::from_millis(60));
    }
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), "b");
    let id = decider.send(&txn).await;
    sleep(Duration::from_millis(5)).await;
    cluster.close_for_reader("a1", cluster.now(), "j2").await;
    decider.answer(id).await;
    sleep(Duration::from_millis(150)).await;
    assert_eq!(knowing(&cluster, lsn + 1), [false, true, false]);
}

#[tokio::test(start_paused = true)]
async fn closing_on_demand_renews_the_lease_of_an_idle_range_first() {
    let cluster = Cluster::start(&["a1"]).await;
    cluster.locate("a1").await;
    sleep(Duration::from_secs(60)).await;
    let now = cluster.now();
    let leases = cluster.journals[0].count(Kind::Lease);
    let answer = cluster.close_through("a1", now).await;
    assert!(!answer.not_owner && answer.closed >= now.0, "{answer:?}");
    assert_eq!(cluster.journals[0].count(Kind::Lease), leases + 1);
    sleep(Duration::from_millis(10)).await;
    for journal in &cluster.journals {
        let newest = journal
            .closed_timestamps()
            .last()
            .map(|closed_ts| closed_ts.closed);
        assert!(newest >= Some(now.0), "sent to every journal node");
    }
    let past = cluster.close_through("a1", Timestamp(now.0 - 1_000)).await;
    assert!(past.closed >= now.0 - 1_000);
    let future = cluster
        .close_through("a1", Timestamp(now.0 + 60_000_000_000))
        .await;
    assert!(future.closed < now.0 + 60_000_000_000, "not allowed yet");
}

#[tokio::test(start_paused = true)]
async fn closed_timestamps_on_demand_reach_further_ahead_while_the_range_is_not_written() {
    let config = Config {
        lead: Lead::Fixed { ms: 0 },
        ..Config::default()
    };
    let mut cluster = Cluster::start_with(&["a1"], config).await;
    let mut decider = cluster.decider("a1").await;
    let ahead = async |cluster: &Cluster, times: usize| {
        let mut closed = 0;
        for _ in 0..times {
            closed = cluster.close_through("a1", Timestamp(0)).await.closed;
        }
        Duration::from_nanos(closed.saturating_sub(cluster.now().0))
    };
    let commit = Txn::writing(cluster.new_txn(), cluster.now(), "k");
    decider.commit(&commit).await;
    assert!(
        ahead(&cluster, 200).await < Duration::from_millis(1),
        "just written"
    );
    sleep(Duration::from_secs(1)).await;
    let commit = Txn::writing(cluster.new_txn(), cluster.now(), "k");
    decider.commit(&commit).await;
    sleep(Duration::from_secs(1)).await;
    assert!(
        ahead(&cluster, 1).await < Duration::from_millis(1),
        "asked for once"
    );
    let many = ahead(&cluster, 200).await;
    assert!(
        (Duration::from_millis(8)..=Duration::from_millis(11)).contains(&many),
        "{many:?}"
    );
    // The next transaction commits above the closed timestamp.
    let closed = cluster.close_through("a1", Timestamp(0)).await.closed;
    let commit = Txn::writing(cluster.new_txn(), cluster.now(), "k");
    assert!(decider.commit(&commit).await.commit > closed);
    check_closed_timestamps(&cluster);
}

#[tokio::test(start_paused = true)]
async fn the_automatic_lead_follows_the_quorum_within_its_bounds() {
    let mut cluster = Cluster::start(&["a1"]).await;
    let mut decider = cluster.decider("a1").await;
    let lead_after = async |cluster: &mut Cluster, decider: &mut super::cluster::Decider, delay_ms| {
        for journal in &cluster.journals {
            journal.set_delay(Duration::from_millis(delay_ms));
        }
        cluster.close_through("a1", Timestamp(0)).await;
        for _ in 0..5 {
            decider
                .commit(&Txn::writing(cluster.new_txn(), cluster.now(), "k"))
                .await;
            sleep(Duration::from_millis(50)).await;
        }
        Duration::from_nanos(cluster.status("a1").lead_ns)
    };
    let fast = lead_after(&mut cluster, &mut decider, 1).await;
    let slow = lead_after(&mut cluster, &mut decider, 60).await;
    let slowest = lead_after(&mut cluster, &mut decider, 900).await;
    assert!(fast < Duration::from_millis(40), "{fast:?}");
    assert!(
        slow > Duration::from_millis(60) && slow <= Duration::from_millis(250),
        "{slow:?}"
    );
    assert_eq!(slowest, Duration::from_millis(250));
}

/// R16: commits do not wait for a journal node through which the range is not read (a witness, or
/// another region).
#[tokio::test(start_paused = true)]
async fn the_lead_covers_the_journal_nodes_that_are_read_from() {
    let mut cluster = Cluster::start(&["a1"]).await;
    let mut decider = cluster.decider("a1").await;
    for (journal, delay_ms) in cluster.journals.iter().zip([1, 1, 100]) {
        journal.set_delay(Duration::from_millis(delay_ms));
    }
    let lead_with_readers =
        async |cluster: &mut Cluster, decider: &mut super::cluster::Decider, readers: &[&str]| {
            for _ in 0..20 {
                for reader in readers {
                    cluster.close_for_reader("a1", Timestamp(0), reader).await;
                }
                decider
                    .commit(&Txn::writing(cluster.new_txn(), cluster.now(), "k"))
                    .await;
                sleep(Duration::from_millis(700)).await;
            }
            Duration::from_nanos(cluster.status("a1").lead_ns)
        };
    let no_reader = lead_with_readers(&mut cluster, &mut decider, &[]).await;
    let near = lead_with_readers(&mut cluster, &mut decider, &["j1"]).await;
    let both = lead_with_readers(&mut cluster, &mut decider, &["j1", "j3"]).await;
    let near_again = lead_with_readers(&mut cluster, &mut decider, &["j1"]).await;
    assert_eq!(no_reader, Duration::ZERO);
    assert!(
        near > Duration::ZERO && near < Duration::from_millis(40),
        "{near:?}"
    );
    assert!(
        both > Duration::from_millis(70) && both < Duration::from_millis(250),
        "{both:?}"
    );
    assert!(near_again < Duration::from_millis(40), "{near_again:?}");
}

/// A storage node, and a node with this role in another region.
fn members_with(role: Role, version: u64) -> Members {
    let far = Member {
        region: "r2".to_owned(),
        ..member("far", role)
    };
    let near = [member("a1", Role::Adjudicator), member("s1", Role::Storage)];
    let journals = ["j1", "j2", "j3"].map(|name| member(name, Role::Journal));
    Members {
        version,
        ..Members::configured(near.into_iter().chain(journals).chain([far]))
    }
}

/// A cluster whose journal nodes have never answered a1 faster than this.
async fn two_regions(lead: Lead, delays_ms: [u64; 3]) -> Cluster {
    let config = Config {
        lead,
        ..Config::default()
    };
    let mut cluster = Cluster::start_with(&["a1"], config).await;
    cluster.stop("a1").await;
    for (journal, delay_ms) in cluster.journals.iter().zip(delays_ms) {
        journal.set_delay(Duration::from_millis(delay_ms));
    }
    cluster.configured = members_with(Role::Storage, 0);
    cluster.start_adjudicator("a1").await;
    cluster
}

/// Whether the range has a lead after it was written, and read through j1.
async fn has_lead(cluster: &mut Cluster) -> bool {
    let mut decider = cluster.decider("a1").await;
    for _ in 0..5 {
        cluster.close_through("a1", Timestamp(0)).await;
        let txn = Txn::writing(cluster.new_txn(), cluster.now(), "k");
        decider.commit(&txn).await;
        sleep(Duration::from_millis(50)).await;
    }
    cluster.status("a1").lead_ns > 0
}

#[tokio::test(start_paused = true)]
async fn only_the_default_lead_follows_the_regions_with_storage() {
    for (lead, in_one, in_two) in [
        (Lead::BY_REGIONS, false, true),
        (Lead::Fixed { ms: 0 }, false, false),
        (Config::default().lead, true, true),
    ] {
        let mut cluster = two_regions(lead, [10, 1, 1]).await;
        assert_eq!(has_lead(&mut cluster).await, in_two, "{lead:?}, as configured");
        cluster.set_members(members_with(Role::Journal, 1));
        assert_eq!(has_lead(&mut cluster).await, in_one, "{lead:?}, with a witness");
        cluster.set_members(members_with(Role::Storage, 2));
        assert_eq!(has_lead(&mut cluster).await, in_two, "{lead:?}, after a join");
    }
}

#[tokio::test(start_paused = true)]
async fn near_readers_cause_no_default_lead_even_if_their_node_becomes_slow() {
    for delays_ms in [[1, 1, 1], [1, 1, 30]] {
        let mut cluster = two_regions(Lead::BY_REGIONS, delays_ms).await;
        assert!(!has_lead(&mut cluster).await, "{delays_ms:?}");
        cluster.journals[0].set_delay(Duration::from_millis(40));
        assert!(!has_lead(&mut cluster).await, "{delays_ms:?}, then slow");
    }
}

#[tokio::test(start_paused = true)]
async fn a_local_reader_closes_at_once_while_the_owner_serves_with_a_lease() {
    let config = Config {
        lead: Lead::Fixed { ms: 0 },
        ..Config::default()
    };
    let mut cluster = Cluster::start_with(&["a1"], config).await;
    let mut decider = cluster.decider("a1").await;
    let close_now = cluster.local_reader("a1", STREAM).await;
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), "a");
    let applied = decider.commit(&txn).await.lsn;
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), "b");
    sleep(Duration::from_millis(105)).await;
    let answer = close_now(cluster.now(), applied).unwrap();
    assert_eq!(answer.in_flight, None);
    let committed = decider.commit(&txn).await;
    assert!(committed.commit > answer.closed);

    sleep(Duration::from_millis(5)).await;
    let answer = close_now(cluster.now(), applied).unwrap();
    assert_eq!(answer.closure.unwrap().after[0].lsn, committed.lsn);
    assert_eq!(answer.in_flight.unwrap().keys, ["b"]);
    assert_eq!(close_now(Timestamp::MAX, applied), None);

    sleep(Duration::from_secs(60)).await;
    assert_eq!(close_now(cluster.now(), applied), None, "the lease has lapsed");
    cluster.close_through("a1", cluster.now()).await;
    sleep(Duration::from_millis(5)).await;
    assert!(close_now(cluster.now(), applied).is_some());
    cluster.stop("a1").await;
    assert_eq!(close_now(Timestamp::ZERO, applied), None, "the range is released");
}
