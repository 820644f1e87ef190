//! The range map in its stream, and moves of ranges.

use meridian_adjudicator::Config;
use meridian_rpc::internal::change_request::Change;
use meridian_rpc::internal::outcome_answer::Outcome;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::{
    Closure, FeedRequest, FeedStart, MergeRanges, MoveRange, SplitRange, StreamLsn, decision, feed_event,
};
use meridian_rpc::v1::lock_request::Action;
use meridian_types::{ClusterVersion, NodeName, StreamId, Timestamp};
use tokio::time::sleep;

use super::cluster::{Cluster, STREAM, Txn};
use super::locks::{ask, locked, request};
use super::real_journal::RealJournal;

async fn cluster(adjudicators: &[&str]) -> (Cluster, RealJournal) {
    let (cluster, journal) = cluster_without_map_updates(adjudicators).await;
    cluster.follow_map();
    (cluster, journal)
}

/// The adjudicators do not learn of changes of the map.
async fn cluster_without_map_updates(adjudicators: &[&str]) -> (Cluster, RealJournal) {
    let names: Vec<NodeName> = ["j1", "j2", "j3"].map(NodeName::from).to_vec();
    let mut cluster = Cluster::bare(names.clone(), adjudicators, Config::default());
    let journal = RealJournal::start(&cluster, &names).await;
    for name in adjudicators {
        cluster.start_adjudicator(name).await;
    }
    (cluster, journal)
}

fn move_to(node: &str) -> Change {
    Change::Move(MoveRange {
        range: 1,
        node: node.to_owned(),
    })
}

#[tokio::test(start_paused = true)]
async fn a_moved_range_is_served_by_its_new_owner_without_a_pause() {
    let (mut cluster, _journal) = cluster(&["a1", "a2"]).await;
    let mut decider = cluster.decider("a1").await;
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), "k");
    let committed = decider.commit(&txn).await;
    let before = cluster.now();
    let changed = cluster.change("a1", move_to("a2")).await;
    assert_eq!(changed.version, 2, "{changed:?}");
    cluster
        .until("the range has moved", |cluster| {
            cluster.status("a2").role == "owner"
        })
        .await;
    assert_eq!(cluster.status("a1").role, "standby");
    assert_eq!(
        (
            cluster.map().version,
            cluster.map().entries[0].candidates[0].0.as_str()
        ),
        (2, "a2")
    );
    // The old owner names the new one, which is not deposed.
    let (owner, epoch) = cluster.locate("a1").await;
    assert_eq!((owner.as_str(), epoch), ("a2", 2));
    assert!(
        cluster.status("a2").window_low < before.0 + 300_000_000,
        "no lease to wait for"
    );
    let mut decider = cluster.decider("a2").await;
    sleep(std::time::Duration::from_millis(300)).await;
    let next = Txn::writing(cluster.new_txn(), cluster.now(), "k");
    assert!(decider.commit(&next).await.commit > committed.commit);
    // The same move again gives the map another version, and nothing moves.
    assert_eq!(cluster.change("a1", move_to("a2")).await.version, 3);
    sleep(std::time::Duration::from_millis(500)).await;
    assert_eq!(
        (cluster.status("a2").role.as_str(), cluster.status("a2").epoch),
        ("owner", 2)
    );
}

#[tokio::test(start_paused = true)]
async fn the_map_outlives_the_owner_of_its_stream() {
    let (mut cluster, mut journal) = cluster_without_map_updates(&["a1", "a2", "a3"]).await;
    assert_eq!(cluster.change("a1", move_to("a3")).await.version, 2);
    let elsewhere = cluster.change("a2", move_to("a2")).await;
    assert_eq!((elsewhere.not_owner, elsewhere.owner.as_str()), (true, "a1"));
    let refused = cluster.change("a1", move_to("nobody")).await;
    assert_eq!(refused.version, 0);
    assert!(refused.refused.contains("nobody"), "{refused:?}");
    cluster.kill("a1").await;
    journal.kill(&cluster, "j1").await;
    let mut changed = cluster.change("a2", move_to("a2")).await;
    while changed.not_owner {
        sleep(std::time::Duration::from_millis(100)).await;
        changed = cluster.change("a2", move_to("a2")).await;
    }
    assert_eq!(
        changed.version, 3,
        "the new owner continues from the version in the log"
    );
    cluster.follow_map();
    cluster.until("known", |cluster| cluster.map().version == 3).await;
    let names: Vec<_> = cluster.map().entries[0]
        .candidates
        .iter()
        .map(|name| name.0.clone())
        .collect();
    assert_eq!(names, ["a2", "a3", "a1"]);
}

/// The next closed timestamp of the range that a storage node receives, after the entries that it
/// depends on.
async fn next_closure(cluster: &Cluster, range: u64) -> Closure {
    let streams = (1..=4).map(|stream| FeedStart { stream, after_lsn: 0 });
    let request = FeedRequest {
        subscriber: "s1".to_owned(),
        streams: streams.collect(),
        ..FeedRequest::default()
    };
    let mut feed = cluster.journal("j1").feed(request).await.unwrap().into_inner();
    loop {
        let batch = feed.message().await.unwrap().expect("the feed ended");
        for event in batch.events {
            if let Some(feed_event::Event::Closure(closed_ts)) = event.event
                && closed_ts.range == range
            {
                return closed_ts;
            }
        }
    }
}

/// Asks a stream other than the first to close its range.
async fn closed(cluster: &Cluster, node: &str, stream: u64) -> u64 {
    use meridian_rpc::internal::CloseThroughRequest;
    let request = CloseThroughRequest {
        stream,
        timestamp: cluster.now().0,
        ..CloseThroughRequest::default()
    };
    let answer = cluster.client(node).close_through(request).await.unwrap();
    answer.into_inner().closed
}

#[tokio::test(start_paused = true)]
async fn a_split_ends_the_old_stream_and_keeps_its_promises() {
    let (mut cluster, _journal) = cluster(&["a1"]).await;
    let mut old = cluster.decider("a1").await;
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), "k");
    let committed = old.commit(&txn).await;
    let last_closed = cluster.close_through("a1", cluster.now()).await.closed;
    let split = Change::Split(SplitRange { key: "m".into() });
    assert_eq!(cluster.change("a1", split.clone()).await.version, 2);
    cluster
        .until("split", |cluster| cluster.map().entries.len() == 2)
        .await;
    let map = cluster.map();
    let streams: Vec<_> = map.entries.iter().map(|entry| entry.stream.0).collect();
    assert_eq!(streams, [2, 3]);
    let origin = map.reshaping.origins[&StreamId(3)].clone();
    assert!(origin.floor >= Timestamp(last_closed) && origin.floor >= Timestamp(committed.commit));
    assert!(origin.after[0].1.0 > committed.lsn);
    // A range is closed as far as the reader asks, and the floor may lie ahead of the clock.
    sleep(origin.floor.since(cluster.now())).await;
    for stream in [2, 3] {
        assert!(closed(&cluster, "a1", stream).await >= origin.floor.0);
        let ranges = cluster.adjudicators["a1"].started.service.status().ranges;
        let range = ranges.iter().find(|range| range.stream == stream).unwrap();
        assert!(range.floor >= origin.floor.0);
        let closed_ts = next_closure(&cluster, stream).await;
        let last = origin.after[0].1.0;
        assert!(
            closed_ts.after.contains(&StreamLsn { stream: 1, lsn: last }),
            "{closed_ts:?}"
        );
    }
    let shown = cluster.adjudicators["a1"].started.service.status().ranges;
    let retired = shown
        .iter()
        .filter(|range| range.retired)
        .map(|range| range.stream);
    assert_eq!(retired.collect::<Vec<_>>(), [1]);
    // The old stream answers for its transactions, but accepts no new ones: not even in the epoch
    // of its new owner.
    let (owner, epoch) = cluster.locate("a1").await;
    assert_eq!((owner.as_str(), epoch), ("a1", 2));
    let outcome = cluster.outcome("a1", txn.id, txn.start).await;
    assert_eq!(
        (outcome.outcome(), outcome.commit),
        (Outcome::Committed, committed.commit)
    );
    let mut ended = cluster.open("a1", 2).await;
    let late = Txn::writing(cluster.new_txn(), cluster.now(), "k");
    let (reason, refused) = ended.refusal(&late).await;
    assert_eq!(reason, Reason::SnapshotTooOld, "{refused:?}");
    assert!(refused.with >= origin.floor.0);
    let never = cluster.outcome("a1", late.id, late.start).await;
    assert_eq!(never.outcome(), Outcome::Aborted);
    assert_eq!(closed(&cluster, "a1", 1).await, 0, "it closes nothing");
    assert!(
        !cluster.change("a1", split).await.refused.is_empty(),
        "a range begins at m already"
    );
}

#[tokio::test(start_paused = true)]
async fn transactions_from_before_a_split_and_a_merge_fail_only_if_they_conflict() {
    let (mut cluster, _journal) = cluster(&["a1"]).await;
    let mut old = cluster.decider("a1").await;
    let start = cluster.now();
    old.commit(&Txn::writing(cluster.new_txn(), start, "k")).await;
    let split = Change::Split(SplitRange { key: "m".into() });
    let merge = Change::Merge(MergeRanges { key: "m".into() });
    for (change, home, written, free) in [(split, 2, &["k"][..], "l"), (merge, 4, &["k", "l"], "p")] {
        cluster.change("a1", change).await;
        cluster
            .until("changed", |cluster| cluster.map().entries[0].stream.0 == home)
            .await;
        let mut heir = cluster.decider_of("a1", home).await;
        let mut writing = |key| Txn {
            home,
            ..Txn::writing(cluster.new_txn(), start, key)
        };
        for key in written {
            assert_eq!(heir.refusal(&writing(*key)).await.0, Reason::Conflict);
        }
        heir.commit(&writing(free)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_transaction_barred_before_a_split_is_refused_by_its_targets() {
    let (mut cluster, _journal) = cluster(&["a1"]).await;
    cluster.decider("a1").await;
    let barred = cluster.new_txn();
    let answer = cluster.outcome("a1", barred, cluster.now()).await;
    assert_eq!(answer.outcome(), Outcome::Aborted);
    let split = Change::Split(SplitRange { key: "m".into() });
    assert_eq!(cluster.change("a1", split).await.version, 2);
    cluster
        .until("split", |cluster| cluster.map().entries.len() == 2)
        .await;
    for (stream, key) in [(2, "k"), (3, "p")] {
        let mut decider = cluster.decider_of("a1", stream).await;
        // The transaction starts only now, above the targets' floors.
        sleep(std::time::Duration::from_millis(50)).await;
        let other = cluster.new_txn();
        let to = |id| Txn {
            home: stream,
            ..Txn::writing(id, cluster.now(), key)
        };
        assert_eq!(
            decider.refusal(&to(barred)).await.0,
            Reason::Barred,
            "stream {stream}"
        );
        decider.commit(&to(other)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn an_owner_with_an_older_map_refuses_no_change() {
    use meridian_rpc::internal::{ChangeRequest, ChangeResponse};
    let (cluster, _journal) = cluster(&["a1"]).await;
    cluster.decider("a1").await;
    let merge = Change::Merge(MergeRanges { key: "m".into() });
    assert!(!cluster.change("a1", merge.clone()).await.refused.is_empty());
    let request = ChangeRequest {
        known_version: cluster.map().version + 1,
        change: Some(merge),
    };
    let answer = cluster.change_once("a1", request).await;
    assert_eq!(answer, ChangeResponse::default(), "ask another one");
}

#[tokio::test(start_paused = true)]
async fn a_merge_survives_the_death_of_an_owner_that_has_sealed_its_stream() {
    let (mut cluster, _journal) = cluster(&["a1", "a2"]).await;
    cluster.decider("a1").await;
    let split = Change::Split(SplitRange { key: "m".into() });
    assert_eq!(cluster.change("a1", split).await.version, 2);
    cluster
        .until("split", |cluster| cluster.map().entries.len() == 2)
        .await;
    for stream in [2, 3] {
        closed(&cluster, "a1", stream).await;
    }
    // One source is sealed by its owner; the owner of the other one dies.
    let merge = Change::Merge(MergeRanges { key: "m".into() });
    assert!(cluster.change("a1", merge).await.version > 2);
    cluster.kill("a1").await;
    sleep(std::time::Duration::from_secs(3)).await;
    for stream in [2, 3] {
        // A client needs the keys.
        let request = meridian_rpc::internal::LocateRequest {
            stream,
            passive: false,
        };
        let _ = cluster.client("a2").locate(request).await;
    }
    cluster
        .until("merged", |cluster| cluster.map().entries.len() == 1)
        .await;
    let map = cluster.map();
    assert_eq!(map.entries[0].stream, StreamId(4));
    assert_eq!(map.reshaping.retired.len(), 3);
    let origin = &map.reshaping.origins[&StreamId(4)];
    assert_eq!(
        origin.after.len(),
        2,
        "the streams that ordered these keys just before"
    );
    for _ in 0..100 {
        if closed(&cluster, "a2", 4).await >= origin.floor.0 {
            return;
        }
        sleep(std::time::Duration::from_millis(100)).await;
    }
    panic!("the merged range is not served");
}

/// Splits at "m" and merges again.
async fn split_and_merge(cluster: &mut Cluster) {
    let changes = [
        (2, Change::Split(SplitRange { key: "m".into() })),
        (1, Change::Merge(MergeRanges { key: "m".into() })),
    ];
    for (ranges, change) in changes {
        let changed = cluster.change("a1", change).await;
        assert_eq!(changed.refused, "");
        cluster
            .until("changed", |cluster| cluster.map().entries.len() == ranges)
            .await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_map_stays_small_with_many_bars_and_many_changes() {
    let (mut cluster, _journal) = cluster(&["a1"]).await;
    cluster.decider("a1").await;
    let mut barred = Vec::new();
    for _ in 0..500 {
        let txn = cluster.new_txn();
        let answer = cluster.outcome("a1", txn, cluster.now()).await;
        assert_eq!(answer.outcome(), Outcome::Aborted);
        barred.push(txn);
    }
    let mut largest = 0;
    for _ in 0..10 {
        split_and_merge(&mut cluster).await;
        largest = largest.max(meridian_rpc::meta::encode(&cluster.map()).len());
    }
    // The bars are in the map for the two sources of the merged range, and for both targets of a
    // split.
    assert!(largest < 4 * 500 * 18, "{largest}");
    let last = cluster.map().entries[0].stream;
    closed(&cluster, "a1", last.0).await;
    cluster
        .until("the range's own log holds the bars", |cluster| {
            cluster.map().unsettled().next().is_none()
        })
        .await;
    let settled = meridian_rpc::meta::encode(&cluster.map()).len();
    assert!(settled < 2_000, "{settled}");
    // The next owner finds the bars in the log.
    cluster.kill("a1").await;
    cluster.start_adjudicator("a1").await;
    cluster
        .until("settled", |cluster| cluster.map().unsettled().next().is_none())
        .await;
    let mut decider = cluster.decider_of("a1", last.0).await;
    for id in [barred[0], barred[499]] {
        let late = Txn {
            home: last.0,
            ..Txn::writing(id, cluster.now(), "k")
        };
        assert_eq!(decider.refusal(&late).await.0, Reason::Barred);
    }
}

#[tokio::test(start_paused = true)]
async fn a_split_ends_although_the_map_does_not_name_its_own_owner() {
    let (mut cluster, _journal) = cluster(&["a1"]).await;
    cluster.start_adjudicator("joining").await;
    cluster.decider("a1").await;
    let split = Change::Split(SplitRange { key: "m".into() });
    assert_eq!(cluster.change("joining", split).await.version, 2);
    cluster
        .until("split", |cluster| cluster.map().entries.len() == 2)
        .await;
}

#[tokio::test(start_paused = true)]
async fn an_heir_on_another_node_gets_the_locks_and_few_or_many_writes() {
    for count in [1, 2_000] {
        let (mut cluster, _journal) = cluster(&["a1", "a2"]).await;
        cluster
            .change("a1", Change::RaiseVersion(ClusterVersion::INHERITED_STATE.0))
            .await;
        let mut source = cluster.decider("a2").await;
        let start = cluster.now();
        let write = |number| (&*format!("k{number:04}").leak(), "v".into());
        let writer = Txn {
            writes: (0..count).map(write).collect(),
            ..Txn::writing(cluster.new_txn(), start, "k")
        };
        source.commit(&writer).await;
        let id = ask(&mut source, 1, request(1, Action::Try, "held")).await;
        assert_eq!(locked(&mut source, id).await.taken, [0]);
        cluster
            .change("a1", Change::Split(SplitRange { key: "m".into() }))
            .await;
        cluster
            .until("split", |cluster| cluster.map().entries.len() == 2)
            .await;
        let mut heir = cluster.decider_of("a1", 2).await;
        let mut writing = |key| Txn {
            home: 2,
            ..Txn::writing(cluster.new_txn(), start, key)
        };
        assert_eq!(heir.refusal(&writing("k0000")).await.0, Reason::Conflict);
        assert_eq!(heir.refusal(&writing("held")).await.0, Reason::Locked);
        heir.commit(&writing("free")).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_node_leaves_the_ranges_of_a_split_to_the_next_candidate() {
    let (cluster, _journal) = cluster(&["a1", "a2"]).await;
    cluster
        .change("a2", Change::RaiseVersion(ClusterVersion::INHERITED_STATE.0))
        .await;
    cluster.decider("a2").await;
    cluster.slow_down("a1");
    cluster
        .change("a2", Change::Split(SplitRange { key: "m".into() }))
        .await;
    cluster
        .until("split", |cluster| cluster.map().entries.len() == 2)
        .await;
    assert_eq!(cluster.locate_stream("a2", 2).await, ("a2".to_owned(), 1));
}

#[tokio::test(start_paused = true)]
async fn long_keys_are_written_only_from_cluster_version_15() {
    let (mut cluster, _journal) = cluster(&["a1"]).await;
    let mut owner = cluster.decider("a1").await;
    let key: &str = "k".repeat(16_385).leak();
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), &key[..4_097]);
    let (_, refused) = owner.refusal(&txn).await;
    assert!(
        refused.message.contains("before cluster version 15"),
        "{refused:?}"
    );
    let lock = request(1, Action::WaitPatiently, &key[..4_097]);
    let id = ask(&mut owner, STREAM, lock.clone()).await;
    let answer = owner.answer(id).await;
    assert!(
        matches!(&answer, decision::Result::Refused(own) if own.message == refused.message),
        "{answer:?}"
    );
    cluster
        .change("a1", Change::RaiseVersion(ClusterVersion::WIDER_LIMITS.0))
        .await;
    // The owner learns the version from the range map.
    sleep(std::time::Duration::from_secs(2)).await;
    let id = ask(&mut owner, STREAM, lock).await;
    locked(&mut owner, id).await;
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), &key[1..]);
    owner.commit(&txn).await;
    let txn = Txn::writing(cluster.new_txn(), cluster.now(), key);
    let (_, refused) = owner.refusal(&txn).await;
    assert!(refused.message.contains("the limit is 16384"), "{refused:?}");
}
