//! Journal nodes whose disks are replaced one after the other, or by an older copy.

use std::time::Duration;

use meridian_adjudicator::Config;
use meridian_journal::StartError;
use meridian_rpc::internal::change_request::Change;
use meridian_rpc::internal::{HandOverHead, HandOverPart, ReplicaPosition, SplitRange};
use meridian_types::{NodeName, Position};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Txn};
use super::real_journal::RealJournal;

/// At least one key in each range that the tests create.
const KEYS: [&str; 6] = ["b", "d", "g", "n", "u", "x"];
const JOURNALS: [&str; 3] = ["j1", "j2", "j3"];

async fn cluster() -> (Cluster, RealJournal) {
    let names = JOURNALS.map(NodeName::from).to_vec();
    let mut cluster = Cluster::bare(names.clone(), &["a1", "a2"], Config::default());
    let journal = RealJournal::start(&cluster, &names).await;
    for name in ["a1", "a2"] {
        cluster.start_adjudicator(name).await;
    }
    cluster.follow_map();
    (cluster, journal)
}

async fn split(cluster: &Cluster, key: &'static str) {
    let ranges = cluster.map().entries.len();
    let changed = cluster
        .change("a1", Change::Split(SplitRange { key: key.into() }))
        .await;
    assert_eq!(changed.refused, "");
    cluster
        .until("split", |cluster| cluster.map().entries.len() > ranges)
        .await;
}

/// Commits something in each range.
async fn write_everywhere(cluster: &mut Cluster) {
    for range in cluster.map().entries.clone() {
        let (owner, _) = cluster.locate_stream("a1", range.stream.0).await;
        let mut decider = cluster.decider_of(&owner, range.stream.0).await;
        sleep(Duration::from_millis(50)).await;
        let key = KEYS
            .into_iter()
            .find(|key| range.set.contains(key.as_bytes()))
            .unwrap();
        let txn = Txn {
            home: range.stream.0,
            ..Txn::writing(cluster.new_txn(), cluster.now(), key)
        };
        decider.commit(&txn).await;
    }
}

#[tokio::test(start_paused = true)]
async fn all_disks_can_be_replaced_one_after_the_other_between_splits() {
    let (mut cluster, mut journal) = cluster().await;
    write_everywhere(&mut cluster).await;
    split(&cluster, "m").await;
    for (name, key) in [("j1", "t"), ("j2", "f"), ("j3", "c"), ("j1", "w")] {
        journal.kill(&cluster, name).await;
        journal.replace_disk(name);
        journal.run(&cluster, name).await;
        // No client uses any range in the meantime.
        cluster
            .until("the disk was rebuilt", |_| !journal.is_lacking())
            .await;
        split(&cluster, key).await;
        write_everywhere(&mut cluster).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_replaced_disk_gets_the_meta_stream_whose_owner_is_gone() {
    let (mut cluster, mut journal) = cluster().await;
    write_everywhere(&mut cluster).await;
    split(&cluster, "m").await;
    // All journal nodes learn what is committed, so that only the new disk needs an owner.
    sleep(Duration::from_secs(30)).await;
    let (owner, _) = cluster.locate_stream("a1", 0).await;
    sleep(Duration::from_secs(30)).await;
    cluster.kill(&owner).await;
    journal.kill(&cluster, "j1").await;
    journal.replace_disk("j1");
    journal.run(&cluster, "j1").await;
    cluster
        .until("the disk was rebuilt", |_| !journal.is_lacking())
        .await;
}

#[tokio::test(start_paused = true)]
async fn a_node_with_an_older_copy_of_its_disk_stops_and_the_others_continue() {
    let (mut cluster, mut journal) = cluster().await;
    write_everywhere(&mut cluster).await;
    let copy = journal.copy_of("j1");
    write_everywhere(&mut cluster).await;
    journal.kill(&cluster, "j1").await;
    journal.restore("j1", copy);
    journal.run(&cluster, "j1").await;
    // The owner sends the node new entries.
    write_everywhere(&mut cluster).await;
    let why = journal.stopped(&cluster, "j1").await;
    assert!(why.contains("acknowledged stream"), "{why}");
    let again = journal.try_run(&cluster, "j1").await;
    assert!(matches!(again, Err(StartError::Outdated { .. })), "{again:?}");
    write_everywhere(&mut cluster).await;
    journal.replace_disk("j1");
    journal.run(&cluster, "j1").await;
    cluster
        .until("the disk was rebuilt", |_| !journal.is_lacking())
        .await;
    journal.kill(&cluster, "j2").await;
    write_everywhere(&mut cluster).await;
}

#[tokio::test(start_paused = true)]
async fn a_handover_stops_a_node_that_lacks_what_the_last_owner_says_it_acknowledged() {
    let (mut cluster, mut journal) = cluster().await;
    write_everywhere(&mut cluster).await;
    let (owner, epoch) = cluster.locate("a1").await;
    let head = HandOverHead {
        stream: 1,
        released: Some(Position::new(epoch, 1_000).into()),
        acknowledged: vec![ReplicaPosition {
            node: "j1".to_owned(),
            lsn: 1_000,
        }],
        ..HandOverHead::default()
    };
    let part = HandOverPart {
        head: Some(head),
        is_last: true,
        ..HandOverPart::default()
    };
    let mut successor = cluster.client(if owner == "a1" { "a2" } else { "a1" });
    let answer = successor.hand_over(futures::stream::iter([part])).await;
    assert!(answer.unwrap().into_inner().accepted);
    let stopped = timeout(Duration::from_secs(60), journal.stopped(&cluster, "j1"));
    let why = stopped.await.unwrap();
    assert!(why.contains("up to entry 1000"), "{why}");
}
