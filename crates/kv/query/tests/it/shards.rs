//! Tests storage nodes that each hold a part of the keys. The fakes fail a test that asks them for
//! other keys.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_rpc::v1::{BatchGetRequest, BeginRequest, ScanRequest};
use meridian_types::{Key, KeyRange, Member, MemberState, Members, Replica, ReplicaId, Role, Timestamp};

use crate::cluster::{Cluster, Txn, test_config};
use crate::world::ReadScript;

/// The first two parts overlap.
pub fn parts() -> Vec<KeyRange> {
    [("", "h"), ("f", "p"), ("p", "")]
        .map(|(start, end)| KeyRange {
            start: start.into(),
            end: Some(end).filter(|end| !end.is_empty()).map(Key::from),
        })
        .to_vec()
}

async fn filled() -> Cluster {
    filled_with(&parts()).await
}

async fn filled_with(parts: &[KeyRange]) -> Cluster {
    let cluster = Cluster::with_storage(parts).await;
    let mut txn = cluster.begin().await;
    for letter in 'a'..='z' {
        txn.put(&letter.to_string(), &format!("v{letter}")).await.unwrap();
    }
    txn.commit().await.unwrap();
    cluster
}

async fn scanned(txn: &mut Txn, request: ScanRequest) -> (String, u64) {
    let (rows, count) = txn.scan(request).await.unwrap();
    let keys: Vec<_> = rows
        .iter()
        .map(|row| String::from_utf8_lossy(&row.key).into_owned())
        .collect();
    (keys.concat(), count)
}

fn between(start: &'static str, end: &'static str) -> ScanRequest {
    ScanRequest {
        start: Bytes::from_static(start.as_bytes()),
        end: Bytes::from_static(end.as_bytes()),
        ..ScanRequest::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_scan_visits_all_nodes_in_its_direction() {
    let cluster = filled().await;
    let mut txn = cluster.begin().await;
    txn.put("gg", "own").await.unwrap();
    txn.delete("p").await.unwrap();
    let all = "abcdefggghijklmnoqrstuvwxyz";
    assert_eq!(scanned(&mut txn, between("", "")).await, (all.to_owned(), 26));
    let reverse = ScanRequest {
        reverse: true,
        ..between("", "")
    };
    assert_eq!(
        scanned(&mut txn, reverse).await,
        ("zyxwvutsrqonmlkjihgggfedcba".to_owned(), 26)
    );
    let limited = ScanRequest {
        limit: 9,
        reverse: true,
        ..between("c", "s")
    };
    assert_eq!(scanned(&mut txn, limited).await, ("rqonmlkji".to_owned(), 9));
    assert_eq!(scanned(&mut txn, between("i", "k")).await, ("ij".to_owned(), 2));
    let counted = ScanRequest {
        count_only: true,
        ..between("e", "t")
    };
    assert_eq!(scanned(&mut txn, counted.clone()).await.1, 15);
    let mut other = cluster.begin().await;
    assert_eq!(scanned(&mut other, counted.clone()).await.1, 15);
    let few = ScanRequest { limit: 7, ..counted };
    assert_eq!(scanned(&mut other, few).await.1, 7);
}

#[tokio::test(start_paused = true)]
async fn a_batch_keeps_its_order_and_overlapping_nodes_replace_each_other() {
    let cluster = filled().await;
    let mut txn = cluster.begin().await;
    let keys = ["z", "a", "none", "g", "p", "n"];
    let request = BatchGetRequest {
        transaction: txn.handle(),
        keys: keys.map(|key| Bytes::from_static(key.as_bytes())).to_vec(),
        ..BatchGetRequest::default()
    };
    let got = txn.client.batch_get(request).await.unwrap().into_inner();
    let values: Vec<_> = got
        .values
        .iter()
        .map(|value| value.value.as_deref().unwrap_or(b"-"))
        .collect();
    assert_eq!(values, [&b"vz"[..], b"va", b"-", b"vg", b"vp", b"vn"]);

    // Two nodes hold "g".
    for node in ["st-1", "st-2"] {
        for _ in 0..2 {
            let script = [ReadScript::Unavailable, ReadScript::Unavailable].into();
            cluster.world.core().reads.insert(node, script);
            assert_eq!(txn.get("g").await.unwrap().as_deref(), Some("vg"), "{node}");
        }
    }
    // Only one node holds "z", so it is asked until it answers.
    cluster
        .world
        .core()
        .reads
        .insert("st-3", [ReadScript::Unavailable].into());
    assert_eq!(txn.get("z").await.unwrap().as_deref(), Some("vz"));
}

#[tokio::test(start_paused = true)]
async fn a_stale_scan_of_no_keys_asks_no_node_for_all_keys() {
    let cluster = filled().await;
    cluster.world.core().cut_at = Some(Timestamp(1));
    let stale = BeginRequest {
        read_only: true,
        max_staleness_ms: 1_000,
        ..BeginRequest::default()
    };
    let mut txn = cluster.begin_with(stale).await;
    let nothing = ScanRequest {
        prefix: Bytes::from_static(b"a"),
        ..between("x", "")
    };
    assert_eq!(scanned(&mut txn, nothing).await, (String::new(), 0));
}

#[tokio::test(start_paused = true)]
async fn a_stale_read_works_while_the_node_of_other_keys_is_silent() {
    let cluster = filled().await;
    let silent = [ReadScript::Slow(Duration::from_secs(3_600)); 100];
    cluster.world.core().reads.insert("st-3", silent.into());
    let stale = BeginRequest {
        read_only: true,
        max_staleness_ms: 60_000,
        ..BeginRequest::default()
    };
    let mut txn = cluster.begin_with(stale).await;
    assert_eq!(txn.get("a").await.unwrap().as_deref(), Some("va"));
}

#[tokio::test(start_paused = true)]
async fn a_key_without_a_storage_node_is_named() {
    let parts = &parts()[..2];
    let cluster = Cluster::with_storage(parts).await;
    let mut txn = cluster.begin().await;
    let error = txn.get("q").await.unwrap_err().to_string();
    assert!(
        error.contains("no storage node of this region holds key q"),
        "{error}"
    );
}

/// Lets the map list these active replicas, each with its node and the region of that.
async fn place(cluster: &Cluster, replicas: &[(&str, &str, &KeyRange)]) {
    let mut members = Members::configured(replicas.iter().map(|(node, region, _)| Member {
        name: (*node).into(),
        region: (*region).to_owned(),
        address: String::new(),
        roles: [Role::Storage].into(),
        keys: KeyRange::all(),
        state: MemberState::Active,
        disk: None,
    }));
    for (node, _, keys) in replicas {
        let replica = Replica {
            node: (*node).into(),
            id: ReplicaId(1),
            keys: (*keys).clone(),
            state: MemberState::Active,
        };
        members.placement.nodes.insert((*node).into(), vec![replica]);
    }
    members.version = cluster.map.borrow().members.version + 1;
    cluster
        .map
        .send_modify(|map| Arc::make_mut(map).members = members);
    tokio::task::yield_now().await;
}

/// All keys, and their halves.
fn halves() -> [KeyRange; 3] {
    let upper = KeyRange {
        start: "m".into(),
        end: None,
    };
    [KeyRange::all(), KeyRange::new("".into(), "m".into()), upper]
}

#[tokio::test(start_paused = true)]
async fn a_scan_goes_on_when_its_shard_splits_and_moves() {
    let [all, lower, upper] = &halves();
    let cluster = filled_with(&halves()).await;
    place(&cluster, &[("st-1", "here", all)]).await;
    let mut script = vec![ReadScript::Slow(Duration::ZERO); 2];
    script.extend([ReadScript::Unavailable; 1_000]);
    cluster.world.core().reads.insert("st-1", script.into());
    let moves = async {
        while cluster.world.core().reads["st-1"].len() >= 1_000 {
            tokio::task::yield_now().await;
        }
        place(&cluster, &[("st-2", "here", lower), ("st-3", "here", upper)]).await;
    };
    let mut txn = cluster.begin().await;
    let ((keys, _), ()) = tokio::join!(scanned(&mut txn, between("", "")), moves);
    assert_eq!(keys, ('a'..='z').collect::<String>());
    assert_eq!(cluster.world.core().answered["st-1"], 2);
}

#[tokio::test(start_paused = true)]
async fn another_region_is_asked_only_if_this_one_lacks_the_keys_or_fails() {
    let cluster = filled_with(&halves()).await;
    let [all, lower, _] = &halves();
    place(&cluster, &[("st-1", "there", all), ("st-2", "here", lower)]).await;
    let far_reads = || {
        cluster
            .world
            .core()
            .answered
            .get("st-1")
            .copied()
            .unwrap_or_default()
    };
    let mut txn = cluster.begin().await;
    assert_eq!(txn.get("a").await.unwrap().as_deref(), Some("va"));
    assert_eq!(far_reads(), 0);
    assert_eq!(txn.get("z").await.unwrap().as_deref(), Some("vz"));
    cluster
        .world
        .core()
        .reads
        .insert("st-2", [ReadScript::Unavailable].into());
    assert_eq!(txn.get("b").await.unwrap().as_deref(), Some("vb"));
    assert_eq!(txn.get("c").await.unwrap().as_deref(), Some("vc"));
    assert_eq!(far_reads(), 2);
}

#[tokio::test(start_paused = true)]
async fn reads_leave_the_region_while_its_only_replica_stalls_and_then_return() {
    for is_placed in [false, true] {
        let cluster = Cluster::with(meridian_query::Config {
            far_storage: vec!["st-2".into()],
            ..test_config()
        })
        .await;
        if is_placed {
            let all = &KeyRange::all();
            place(&cluster, &[("st-1", "here", all), ("st-2", "there", all)]).await;
        }
        cluster.world.put("a", "1");
        let far_reads = || cluster.world.core().answered.get("st-2").copied();
        let stalls = [ReadScript::Slow(Duration::from_secs(600)); 100];
        cluster.world.core().reads.insert("st-1", stalls.into());
        let mut txn = cluster.begin().await;
        for _ in 0..20 {
            assert_eq!(txn.get("a").await.unwrap().as_deref(), Some("1"));
        }
        // Three losses, and on a slow machine some probes.
        let asked = stalls.len() - cluster.world.core().reads["st-1"].len();
        assert!((3..10).contains(&asked), "asked: {asked}, placed: {is_placed}");

        cluster.world.core().reads.clear();
        let returns = async {
            let mut before = None;
            while far_reads() != before {
                before = far_reads();
                for _ in 0..5 {
                    assert_eq!(txn.get("a").await.unwrap().as_deref(), Some("1"));
                }
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        };
        let returned = tokio::time::timeout(Duration::from_secs(30), returns).await;
        assert!(returned.is_ok(), "reads stay far, placed: {is_placed}");
    }
}

/// `st-1` is in another region, and `near` further replicas are in this one.
async fn with_far_replica(near: usize) -> Cluster {
    let config = meridian_query::Config {
        far_storage: vec!["st-1".into()],
        ..test_config()
    };
    let cluster = Cluster::with_config_and_storage(config, &vec![KeyRange::all(); near + 1]).await;
    cluster.world.put("a", "1");
    cluster
}

const STALL: ReadScript = ReadScript::Slow(Duration::from_secs(600));

#[tokio::test(start_paused = true)]
async fn programs_with_short_deadlines_leave_a_region_whose_replicas_all_stall() {
    for near in [1, 2] {
        let cluster = with_far_replica(near).await;
        for node in ["st-2", "st-3"] {
            cluster
                .world
                .core()
                .reads
                .insert(node, vec![STALL; 10_000].into());
        }
        let scan = async || {
            let begin = BeginRequest {
                changes_tables: true,
                ..BeginRequest::default()
            };
            let mut txn = cluster.begin_with(begin).await;
            let mut request = tonic::Request::new(ScanRequest {
                transaction: txn.handle(),
                program: Bytes::from_static(b"program"),
                ..ScanRequest::default()
            });
            request.set_timeout(Duration::from_millis(test_config().read_attempt_ms - 50));
            let mut pages = txn.client.scan(request).await.ok()?.into_inner();
            pages.message().await.ok()?
        };
        let answered = async {
            loop {
                if let Some(page) = scan().await {
                    break page.outputs.concat();
                }
            }
        };
        let output = tokio::time::timeout(Duration::from_secs(30), answered).await;
        assert_eq!(output.as_deref(), Ok(&b"a=1;"[..]), "near: {near}");
    }
}

#[tokio::test(start_paused = true)]
async fn reads_of_the_past_do_not_hide_a_stall() {
    let cluster = with_far_replica(1).await;
    let mut old = cluster.begin().await;
    old.get("a").await.unwrap();
    let script = [STALL, ReadScript::Slow(Duration::ZERO)].repeat(20);
    cluster.world.core().reads.insert("st-2", script.into());
    let mut new = cluster.begin().await;
    for _ in 0..20 {
        new.get("a").await.unwrap();
        old.get("a").await.unwrap();
    }
    assert!(
        cluster.world.core().reads["st-2"].len() > 20,
        "few reads went to it"
    );
}
