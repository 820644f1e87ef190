//! Tests commits whose home is retired by a split (R1, R22). The fake streams share their outcomes,
//! so an attempt at an heir stands for a commit that it would apply.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::internal::refused::Reason;
use meridian_types::{ClusterVersion, StreamEnd, StreamId, Timestamp};

use crate::cluster::Cluster;
use crate::world::{HOME, Script};

const HEIR: StreamId = StreamId(2);

/// A cluster whose only range is to be split.
async fn splitting(version: ClusterVersion) -> Cluster {
    let cluster = Cluster::start().await.with_version(version);
    cluster
        .world
        .core()
        .owners
        .extend([(HEIR, "adj"), (StreamId(3), "adj")]);
    cluster
        .map
        .send_modify(|map| *map = Arc::new(map.split(&"m".into()).unwrap()));
    cluster
}

fn finish_split(cluster: &Cluster) {
    let end = StreamEnd {
        floor: cluster.clock.now().latest,
        ..StreamEnd::default()
    };
    cluster
        .map
        .send_modify(|map| *map = Arc::new(map.sealed(HOME, end).unwrap()));
}

async fn commit(cluster: &Cluster) -> Result<Timestamp, KvError> {
    let mut txn = cluster.begin().await;
    txn.get("a").await?;
    txn.put("a", "1").await?;
    txn.commit().await
}

/// The home follows this script until the split is complete.
async fn commit_across_split(cluster: &Cluster, script: Script) -> Result<Timestamp, KvError> {
    cluster.world.script(vec![script; 1_000]);
    let split = async {
        cluster.world.until(|core| !core.attempts.is_empty()).await;
        cluster.world.core().scripts.clear();
        finish_split(cluster);
    };
    tokio::join!(commit(cluster), split).0
}

fn homes(cluster: &Cluster) -> Vec<StreamId> {
    let core = cluster.world.core();
    let mut homes = Vec::from_iter(core.attempts.iter().map(|(attempt, _)| attempt.home));
    homes.dedup();
    homes
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_a_sealed_home_refuses_goes_to_the_heir_with_the_same_start() {
    let cluster = splitting(ClusterVersion::CHANGING_HOMES).await;
    commit_across_split(&cluster, Script::Refuse(Reason::SnapshotTooOld))
        .await
        .unwrap();
    assert_eq!(homes(&cluster), [HOME, HEIR]);
    let core = cluster.world.core();
    assert_eq!(core.attempts[0].1, core.attempts[1].1);
    assert_eq!(core.records, 1);
}

#[tokio::test(start_paused = true)]
async fn the_home_stays_while_older_nodes_may_be_asked_for_the_outcome() {
    let cluster = splitting(ClusterVersion::ELASTIC).await;
    let ended = commit_across_split(&cluster, Script::Refuse(Reason::SnapshotTooOld)).await;
    assert!(matches!(ended, Err(KvError::SnapshotTooOld { .. })), "{ended:?}");
    assert_eq!(homes(&cluster), [HOME]);
}

#[tokio::test(start_paused = true)]
async fn an_undecided_attempt_is_aborted_before_the_home_changes() {
    let cluster = splitting(ClusterVersion::CHANGING_HOMES).await;
    commit_across_split(&cluster, Script::Refuse(Reason::NotReady))
        .await
        .unwrap();
    assert_eq!(homes(&cluster), [HOME, HEIR]);
    let core = cluster.world.core();
    assert!(
        core.asked
            .contains(&(core.attempts[0].0, core.attempts.len() - 1))
    );
}

#[tokio::test(start_paused = true)]
async fn a_copy_in_the_retired_home_is_found_although_the_server_chose_the_id() {
    for reason in [Reason::SnapshotTooOld, Reason::NotReady] {
        let cluster = splitting(ClusterVersion::CHANGING_HOMES).await;
        let commit = commit_across_split(&cluster, Script::RefuseAndDecide(reason))
            .await
            .unwrap();
        assert_eq!(homes(&cluster), [HOME]);
        assert_eq!(
            cluster.world.core().read(b"a", Timestamp::MAX).timestamp,
            commit.0
        );
    }
}

#[tokio::test(start_paused = true)]
async fn the_first_commit_after_a_split_searches_for_no_owner() {
    for owner in ["adj", "adj-2"] {
        let cluster = splitting(ClusterVersion::CHANGING_HOMES).await;
        commit(&cluster).await.unwrap();
        cluster.world.core().owners.insert(HEIR, owner);
        cluster
            .world
            .core()
            .delays
            .insert("adj", Duration::from_secs(600));
        finish_split(&cluster);
        cluster.world.until(|core| !core.asked.is_empty()).await;
        commit(&cluster).await.unwrap();
        assert_eq!(homes(&cluster), [HOME, HEIR]);
    }
}
