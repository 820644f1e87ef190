//! Add, min and max, and the hints that their commits carry.

use bytes::Bytes;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::v1::{
    AtomicOperation, AtomicRequest, BeginRequest, CommitRequest, ExecuteRequest, Mutation,
};
use meridian_types::ClusterVersion;

use crate::cluster::{Cluster, execute};
use crate::world::Script;

/// The keys and operands of the additions of the last attempt.
fn hints(cluster: &Cluster) -> Vec<(Bytes, i64)> {
    let request = cluster.world.core().requests.0.pop().unwrap();
    let additions = request.additions.into_iter();
    additions
        .map(|addition| (addition.key, addition.operand))
        .collect()
}

fn atomic(key: &'static str, operation: AtomicOperation, operand: i64) -> AtomicRequest {
    AtomicRequest {
        key: key.into(),
        operation: operation.into(),
        operand,
        ..AtomicRequest::default()
    }
}

#[tokio::test(start_paused = true)]
async fn an_addition_has_a_hint_unless_the_transaction_depends_on_its_key() {
    let cluster = Cluster::start().await;
    cluster.world.put("alone", "10");
    let mut txn = cluster.serializable().await;
    txn.get("read before").await.unwrap();
    txn.put("put before", "5").await.unwrap();
    for key in [
        "alone",
        "alone",
        "read before",
        "read after",
        "put before",
        "put after",
        "scanned",
    ] {
        txn.add(key, 2).await.unwrap();
    }
    assert_eq!(txn.get("read after").await.unwrap().unwrap(), "2");
    txn.put("put after", "9").await.unwrap();
    txn.add("put after", 1).await.unwrap();
    txn.values("s", "t").await.unwrap();
    txn.commit().await.unwrap();
    assert_eq!(hints(&cluster), [("alone".into(), 4)]);
    let stored = cluster.begin().await.values("", "").await.unwrap();
    let values: Vec<_> = stored.iter().map(|(_, value)| value.as_str()).collect();
    assert_eq!(values, ["14", "10", "7", "2", "2", "2"]);
}

#[tokio::test(start_paused = true)]
async fn an_undone_addition_and_one_across_ranges_of_an_old_cluster_have_no_hint() {
    let cluster = Cluster::with_ranges(&["m"]).await;
    let mut txn = cluster.begin().await;
    txn.add("a", 1).await.unwrap();
    txn.savepoint("s").await.unwrap();
    txn.add("a", 10).await.unwrap();
    txn.rollback_to("s").await.unwrap();
    txn.add("a", 100).await.unwrap();
    txn.commit().await.unwrap();
    assert_eq!(hints(&cluster), []);

    let mut txn = cluster.begin().await;
    txn.add("a", 1).await.unwrap();
    txn.add("z", 1).await.unwrap();
    txn.commit().await.unwrap();
    assert_eq!(hints(&cluster), []);
    assert_eq!(cluster.begin().await.get("a").await.unwrap().unwrap(), "102");
}

#[tokio::test(start_paused = true)]
async fn a_refused_operation_leaves_the_transaction_usable() {
    let cluster = Cluster::start().await;
    cluster.world.put("text", "one");
    let mut txn = cluster.begin().await;
    txn.add("n", i64::MAX).await.unwrap();
    for key in ["text", "n"] {
        assert_eq!(txn.add(key, 1).await.unwrap_err().reason(), "INVALID");
    }
    txn.commit().await.unwrap();
    assert_eq!(hints(&cluster), [("n".into(), i64::MAX)]);
}

#[tokio::test(start_paused = true)]
async fn execute_keeps_the_order_of_mutations_and_retries_conflicts_of_atomics() {
    let cluster = Cluster::start().await;
    let put = Mutation {
        key: "n".into(),
        value: Some("5".into()),
    };
    // Scripted refusals name the key "held".
    let request = ExecuteRequest {
        mutations: vec![Mutation::default(), put, Mutation::default(), Mutation::default()],
        atomics: vec![
            atomic("n", AtomicOperation::Add, 100),
            atomic("n", AtomicOperation::Max, 6),
            atomic("held", AtomicOperation::Min, -1),
        ],
        ..ExecuteRequest::default()
    };
    cluster.world.script([Script::Refuse(Reason::Conflict)]);
    execute(&mut cluster.client(), request.clone()).await.unwrap();
    assert_eq!(cluster.world.core().attempts.len(), 2);
    assert_eq!(hints(&cluster), [("held".into(), -1)]);
    assert_eq!(cluster.begin().await.get("n").await.unwrap().unwrap(), "6");

    // Without its place, a server from before atomics would skip the operation.
    let unmarked = ExecuteRequest {
        mutations: Vec::new(),
        ..request
    };
    let error = execute(&mut cluster.client(), unmarked).await.unwrap_err();
    assert!(error.to_string().contains("needs an empty mutation"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn only_engines_choose_the_reads_of_additions() {
    let cluster = Cluster::start().await;
    let mut txn = cluster.begin().await;
    txn.add("n", 1).await.unwrap();
    let request = CommitRequest {
        transaction: txn.handle(),
        addition_reads: vec!["foreign".into()],
        ..CommitRequest::default()
    };
    let refused = txn.client.commit(request).await.unwrap_err();
    assert!(refused.message().contains("only SQL engines"), "{refused}");
    assert_eq!(cluster.world.core().attempts, []);
}

#[tokio::test(start_paused = true)]
async fn the_range_of_another_read_takes_part_only_after_a_conflict() {
    let cluster = Cluster::with_ranges(&["m"])
        .await
        .with_version(ClusterVersion::HARMLESS_SPLITS);
    // Whether it has committed, its participants, and whether additions may be repeated.
    let add = async || {
        let engine = BeginRequest {
            changes_tables: true,
            ..BeginRequest::default()
        };
        let mut txn = cluster.begin_with(engine).await;
        // Scripted refusals name this key.
        txn.add("held", 1).await.unwrap();
        let request = CommitRequest {
            transaction: txn.handle(),
            addition_reads: vec!["z".into()],
            ..CommitRequest::default()
        };
        let is_committed = txn.client.commit(request).await.is_ok();
        let sent = cluster.world.core().requests.0.pop().unwrap();
        (is_committed, sent.participants.len(), sent.has_additions)
    };
    assert_eq!(add().await, (true, 0, false));
    cluster.world.script([Script::Refuse(Reason::Conflict)]);
    assert_eq!(add().await, (false, 0, false));
    assert_eq!(add().await, (true, 1, true));
    assert_eq!(add().await, (true, 1, true));
}
