//! Pins (R27), and the search for changes since an old snapshot (R28).

use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{CommitRequest, FirstChangeRequest, KeySpan, PinRequest};
use meridian_types::ClusterVersion;

use crate::cluster::{Cluster, STORAGE};
use crate::refreshes::engine;
use crate::session_client::{Session, begin, error, put};
use crate::shards::parts;
use crate::world::ReadScript;

async fn sharded() -> Cluster {
    let cluster = Cluster::with_storage(&parts()).await;
    cluster.with_version(ClusterVersion::LARGE_TRANSACTIONS)
}

fn search(since: u64, keys: &[&'static str], spans: &[(&'static str, &'static str)]) -> Op {
    let span = |(start, end): &(&'static str, &'static str)| KeySpan {
        start: (*start).into(),
        end: (*end).into(),
    };
    Op::FirstChange(FirstChangeRequest {
        since,
        keys: keys.iter().map(|key| (*key).into()).collect(),
        spans: spans.iter().map(span).collect(),
    })
}

async fn ask(session: &mut Session, op: Op) -> Reply {
    session.send_one(1, op).await;
    session.reply().await.1
}

#[tokio::test(start_paused = true)]
async fn keys_are_searched_in_all_shards_and_ranges_in_one_after_the_other() {
    let cluster = sharded().await;
    let since = cluster.world.put("a", "old").0;
    let written = cluster.world.put("x", "new").0;
    let mut session = engine(&cluster, true).await;
    for (op, expected) in [
        (search(since, &["a", "g", "x"], &[("b", "")]), ("x", written, "")),
        (
            search(since, &["a", "g"], &[("a", "b"), ("c", "z")]),
            ("", 0, "f"),
        ),
        (search(since, &[], &[("h", "p")]), ("", 0, "")),
        (search(since, &[], &[("p", "")]), ("x", written, "")),
        (search(written, &["x"], &[("p", "")]), ("", 0, "")),
    ] {
        let Reply::Changed(answer) = ask(&mut session, op).await else {
            panic!("no answer");
        };
        let found = (&answer.key[..], answer.timestamp, &answer.resume[..]);
        assert_eq!(found, (expected.0.as_bytes(), expected.1, expected.2.as_bytes()));
    }
    for op in [
        search(since, &["b", "a"], &[]),
        search(since, &[], &[("a", "c"), ("b", "d")]),
    ] {
        assert!(
            error(ask(&mut session, op).await)
                .to_string()
                .contains("ascending")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn only_engines_of_a_raised_cluster_search_for_changes_or_ignore_locks() {
    let cluster = Cluster::start().await.with_locks();
    let mut session = engine(&cluster, true).await;
    for op in [search(1, &["a"], &[]), Op::Pin(PinRequest::default())] {
        assert!(
            error(ask(&mut session, op).await)
                .to_string()
                .contains("version 5")
        );
    }
    let cluster = cluster.with_version(ClusterVersion::LARGE_TRANSACTIONS);
    let mut session = Session::open(cluster.client()).await;
    ask(&mut session, begin()).await;
    session.send_one(1, put("a", "1")).await;
    let commit = Op::Commit(CommitRequest {
        ignores_locks: true,
        ..CommitRequest::default()
    });
    for op in [search(1, &["a"], &[]), commit] {
        assert!(
            error(ask(&mut session, op).await)
                .to_string()
                .contains("SQL engines")
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_pin_reaches_every_node_that_answers() {
    let cluster = sharded().await;
    let mut session = Session::open(cluster.client()).await;
    cluster
        .world
        .core()
        .reads
        .insert(STORAGE[0], [ReadScript::Unavailable].into());
    let pinned = ask(&mut session, Op::Pin(PinRequest::default())).await;
    assert!(matches!(pinned, Reply::Pinned(_)), "{pinned:?}");
    let answered: Vec<_> = cluster.world.core().answered.keys().copied().collect();
    assert_eq!(answered, STORAGE[1..]);
}
