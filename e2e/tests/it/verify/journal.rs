//! Faults of the journal and of storage. The test plays an owner that breaks the rules.

use std::sync::Arc;

use futures::{StreamExt, stream};
use meridian_e2e::{Cluster, Layout};
use meridian_rpc::internal::append_reply::Result as Reply;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::journal_client::JournalClient;
use meridian_rpc::internal::{
    AppendBatch, AppendRequest, CommitBasis, Entry, FenceRequest, LeaseRecord, StateRequest, WriteRecord,
    WriteSet,
};
use meridian_rpc::{Identity, LocalNodes, Network, TcpDialer, write_set};
use meridian_types::{NodeName, Timestamp};
use prost::Message;

use super::{counted, kv_cli, text, verify};

const JOURNALS: [&str; 3] = ["journal-1", "journal-2", "journal-3"];
const OWNER: &str = "adjudicator-1";
const STREAM: u64 = 1;

/// A commit: the number of its transaction, its start and its timestamp, counted from the end of
/// the last lease, and its key and value.
type Commit = (u8, u64, u64, &'static str, &'static str);

fn entry((txn, start, commit, key, value): Commit, floor: u64) -> Entry {
    let set = WriteSet {
        writes: vec![WriteRecord {
            key: key.into(),
            value: Some(value.into()),
        }],
        deleted: Vec::new(),
    };
    Entry {
        kind: Kind::Commit.into(),
        timestamp: floor + commit,
        txn: vec![txn; 16].into(),
        payload: write_set::encode_with(&set, &CommitBasis::new(Timestamp(floor + start), false)),
        ..Entry::default()
    }
}

/// Takes the stream over while the adjudicator is down, and commits what `commits` returns for each
/// journal node.
async fn plant(cluster: &mut Cluster, commits: impl Fn(&str) -> Vec<Commit>) {
    let status = cluster.client().await.cluster_status().await.unwrap();
    // It lets everything in flight commit, so all copies end alike.
    cluster.stop(OWNER).await;
    let identity = Identity {
        cluster: status.nodes[0].cluster_id.parse().unwrap(),
        node: OWNER.into(),
        region: String::new(),
    };
    let addresses = JOURNALS.map(|name| (NodeName::from(name), cluster.address(name).to_owned()));
    let network = Network::new(
        &identity,
        LocalNodes::default(),
        Arc::new(TcpDialer::new(addresses.into())),
    );
    let mut journals = JOURNALS.map(|name| JournalClient::new(network.transport(&name.into())));
    let request = StateRequest {
        streams: vec![STREAM],
        ..StateRequest::default()
    };
    let state = journals[0]
        .state(request)
        .await
        .unwrap()
        .into_inner()
        .streams
        .remove(0);
    let (epoch, prev) = (state.promised + 1, state.last.unwrap());
    let floor = state.lease_end.max(state.last_commit).max(state.released_floor);
    let lease = LeaseRecord {
        owner: OWNER.to_owned(),
        lease_end: floor + 1_000,
        map_version: 1,
        ..LeaseRecord::default()
    };
    for (name, journal) in JOURNALS.into_iter().zip(&mut journals) {
        let fence = FenceRequest {
            stream: STREAM,
            epoch,
            owner: OWNER.to_owned(),
            ..FenceRequest::default()
        };
        assert_eq!(
            journal.fence(fence).await.unwrap().into_inner().last,
            Some(prev),
            "{name}"
        );
        let mut entries = vec![Entry {
            kind: Kind::Opened.into(),
            timestamp: lease.lease_end,
            payload: lease.encode_to_vec().into(),
            ..Entry::default()
        }];
        entries.extend(commits(name).into_iter().map(|commit| entry(commit, floor)));
        for (entry, lsn) in entries.iter_mut().zip(prev.lsn + 1..) {
            (entry.epoch, entry.lsn) = (epoch, lsn);
        }
        let append = AppendRequest {
            stream: STREAM,
            epoch,
            prev: Some(prev),
            entries,
            ..AppendRequest::default()
        };
        let batch = AppendBatch {
            owner: OWNER.to_owned(),
            appends: vec![append],
            closures: Vec::new(),
        };
        let mut replies = journal
            .append(stream::iter([batch]).chain(stream::pending()))
            .await
            .unwrap()
            .into_inner();
        let reply = replies.message().await.unwrap().unwrap().replies.remove(0).result;
        assert!(matches!(reply, Some(Reply::Matched(_))), "{name}: {reply:?}");
    }
    // Its first entry commits them.
    cluster.start_node(OWNER);
    cluster.wait_until_ready(OWNER).await;
}

fn layout() -> Layout {
    Layout {
        journals: 3,
        storages: 3,
        metrics: true,
        ..Layout::one_of_each()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn commits_that_break_the_rules_are_named_with_their_owner() {
    let mut cluster = Cluster::start(layout()).await;
    let commits = [
        (1, 1, 10, "lost", "1"),
        (2, 5, 20, "lost", "2"),
        (3, 30, 30, "early", "1"),
        (4, 30, 40, "twice", "1"),
        (4, 40, 50, "twice", "1"),
        (5, 20, 60, "lost", "this one has seen the last"),
    ];
    plant(&mut cluster, |_| commits.to_vec()).await;
    cluster.wait_until_writable().await;
    let verified = verify(&cluster, &[]);
    assert_eq!(verified.code, 1, "{verified:?}");
    assert_eq!(
        verified.summary("violation", &["rule", "key", "nodes"]),
        [
            "applied-twice twice adjudicator-1",
            "commit-order early adjudicator-1",
            "conflict lost adjudicator-1"
        ]
    );

    assert_eq!(counted(&cluster, "router-1", "violations").await, 3);
    let doctor = kv_cli(&cluster).arg("doctor").output().unwrap();
    assert!(
        String::from_utf8_lossy(&doctor.stdout).contains("invariant-violated"),
        "{doctor:?}"
    );

    // Storage nodes refuse this one too, and stop.
    plant(&mut cluster, |_| {
        vec![(6, 1, 20, "first", "1"), (7, 1, 10, "falling", "1")]
    })
    .await;
    let found = verify(&cluster, &["--check", "journal"]).summary("violation", &["rule", "key", "nodes"]);
    assert!(
        found.contains(&"commit-order falling adjudicator-1".to_owned()),
        "{found:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_copy_of_the_journal_and_a_store_that_differ_are_named() {
    let mut cluster = Cluster::start(layout()).await;
    // Now that all journal nodes are up, each storage node follows another one.
    for node in ["storage-1", "storage-2", "storage-3"] {
        cluster.restart(node).await;
    }
    let value = |journal: &str| if journal == "journal-3" { "wrong" } else { "ok" };
    plant(&mut cluster, |journal| {
        vec![(1, 1, 10, "same", "ok"), (2, 1, 20, "differs", value(journal))]
    })
    .await;
    cluster.wait_until_writable().await;
    let verified = verify(&cluster, &[]);
    assert_eq!(verified.code, 1, "{verified:?}");
    let violations = verified.of_kind("violation");
    let replica = violations.iter().find(|finding| finding["rule"] == "replica");
    let replica = replica.unwrap_or_else(|| panic!("{verified:?}"));
    let node = text(&replica["nodes"]);
    assert!(
        text(&replica["what"]).contains(&format!("{node} has 5 bytes")),
        "{replica}"
    );
    assert_eq!(
        verified.summary("violation", &["rule", "key", "nodes"]),
        [
            "journal-copy differs journal-3".to_owned(),
            format!("replica differs {node}")
        ]
    );
}
