//! A replication slot without a consumer costs nothing between two commits.

use super::*;

fn create(is_temporary: bool) -> String {
    format!("DO $$ BEGIN PERFORM pg_create_logical_replication_slot('s', 'pgoutput', {is_temporary}); END $$")
}

async fn exists(cluster: &FakeCluster, key: Bytes) -> bool {
    cluster.client().get(Key(key)).await.unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn a_slot_and_the_changes_that_wait_for_it_let_the_jobs_rest() {
    let cluster = FakeCluster::new();
    let [a, b] = Node::linked(&cluster);
    let mut session = a.session("meridian", &create(false)).await;
    // The staged events of a large transaction, which the slot has not passed.
    let mark = keys::retained_events(7);
    let found = [u64::MAX, 0].map(u64::to_be_bytes).concat();
    cluster.client().put(Key(mark.clone()), found).await.unwrap();
    pass(900).await;
    let begun = cluster.counters().begun;
    pass(3_600).await;
    assert_eq!(cluster.counters().begun, begun);
    assert!(exists(&cluster, mark.clone()).await);

    let runs = || [Kind::SlotChecks, Kind::WalHead].map(|kind| b.job(kind).runs);
    let before = runs();
    cluster.client().put("other", "").await.unwrap();
    pass(100).await;
    assert!(runs().iter().zip(before).all(|(now, before)| *now > before));

    let removal = "DO $$ BEGIN PERFORM pg_drop_replication_slot('s'); END $$";
    run(&mut session, removal).await.unwrap();
    pass(200).await;
    assert!(!exists(&cluster, mark).await);
}

#[tokio::test(start_paused = true)]
async fn a_temporary_slot_is_deleted_though_its_session_ends_without_a_commit() {
    let cluster = FakeCluster::new();
    let node = Node::start(&cluster);
    let session = node.session("meridian", &create(true)).await;
    pass(300).await;
    assert!(exists(&cluster, keys::slot("s")).await);
    drop(session);
    pass(100).await;
    assert!(!exists(&cluster, keys::slot("s")).await);
}
