//! Transactions of SQL engines that read several snapshots (R25).

use meridian_rpc::internal::EarlierCheck;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{BeginRequest, CheckRequest, GetResponse, RefreshRequest, ScanNext, ScanRequest};
use meridian_types::KeyRange;

use crate::cluster::Cluster;
use crate::session_client::{Session, begin, commit, error, get, put};

fn refresh() -> Op {
    Op::Refresh(RefreshRequest::default())
}

fn check(since: u64, keys: &[&'static str]) -> Op {
    Op::Check(CheckRequest {
        since,
        keys: keys.iter().map(|key| (*key).into()).collect(),
        spans: Vec::new(),
    })
}

/// A session in which transaction 1 of an engine has begun.
pub async fn engine(cluster: &Cluster, read_only: bool) -> Session {
    let mut session = Session::open(cluster.client()).await;
    let request = BeginRequest {
        changes_tables: true,
        read_only,
        ..BeginRequest::default()
    };
    session.send_one(1, Op::Begin(request)).await;
    session.reply().await;
    session
}

async fn read(session: &mut Session, key: &str) -> GetResponse {
    session.send_one(1, get(key)).await;
    match session.reply().await.1 {
        Reply::Value(value) => value,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn later_reads_get_a_new_snapshot_and_open_scans_keep_theirs() {
    let cluster = Cluster::start().await.with_locks();
    for key in ["a", "b", "c", "d"] {
        cluster.world.put(key, "old");
    }
    let mut session = engine(&cluster, true).await;
    let scan = session.send_one(1, Op::Scan(ScanRequest::default())).await;
    assert!(matches!(session.reply().await.1, Reply::Page(page) if !page.last));
    let written = cluster.world.put("d", "new");
    assert_eq!(read(&mut session, "d").await.value.unwrap(), "old");

    session.send_one(1, refresh()).await;
    let found = read(&mut session, "d").await;
    assert_eq!(found.value.unwrap(), "new");
    assert!(found.snapshot.unwrap().timestamp >= written.0);
    session
        .send_one(1, Op::ScanNext(ScanNext { scan, cancel: false }))
        .await;
    let Reply::Page(page) = session.reply().await.1 else {
        panic!("not a page");
    };
    assert_eq!(page.rows[0].value, "old");
}

#[tokio::test(start_paused = true)]
async fn the_commit_starts_at_the_last_read_and_checks_each_range_from_earlier() {
    let cluster = Cluster::with_ranges(&["m"]).await.with_locks();
    let mut session = engine(&cluster, false).await;
    let first = read(&mut session, "a").await.snapshot.unwrap().timestamp;
    let ops = [put("a", "1"), check(first, &["a", "z"]), refresh()];
    session.send(ops.map(|op| (1, op)).into()).await;
    let last = read(&mut session, "b").await.snapshot.unwrap().timestamp;
    session.send(vec![(1, refresh()), (1, commit())]).await;
    assert!(matches!(session.reply().await.1, Reply::Committing(token) if token.start == first));
    assert!(matches!(session.reply().await.1, Reply::Committed(_)));

    let (decides, prepares) = cluster.world.core().requests.clone();
    let earlier = |key: &'static str| EarlierCheck {
        since: first,
        keys: vec![key.into()],
        ranges: Vec::new(),
    };
    assert_eq!((decides[0].first_start, decides[0].start), (first, last));
    assert_eq!(
        (&decides[0].earlier, &decides[0].reads),
        (&vec![earlier("a")], &vec![])
    );
    assert_eq!(prepares[0].earlier, [earlier("z")]);
    assert_eq!(prepares[0].reads, [KeyRange::point("z".into()).into()]);
}

#[tokio::test(start_paused = true)]
async fn a_transaction_without_reads_is_not_blind_after_a_refresh_or_a_check() {
    let cluster = Cluster::start().await.with_locks();
    for (op, is_blind) in [
        (put("b", "1"), true),
        (refresh(), false),
        (check(1, &["a"]), false),
    ] {
        let mut session = engine(&cluster, false).await;
        session
            .send(vec![(1, put("a", "1")), (1, op), (1, commit())])
            .await;
        session.reply().await;
        session.reply().await;
        assert_eq!(cluster.world.core().requests.0.pop().unwrap().blind, is_blind);
    }
}

#[tokio::test(start_paused = true)]
async fn refreshes_need_an_engine_and_the_cluster_version() {
    let cluster = Cluster::start().await;
    let mut session = engine(&cluster, false).await;
    assert_eq!(read(&mut session, "a").await.snapshot, None);
    session.send(vec![(1, refresh()), (1, get("a"))]).await;
    let refused = error(session.reply().await.1).to_string();
    assert!(refused.contains("needs cluster version 3"), "{refused}");

    let cluster = cluster.with_locks();
    let mut session = Session::open(cluster.client()).await;
    session.send_one(1, begin()).await;
    session.reply().await;
    assert_eq!(read(&mut session, "a").await.snapshot, None);
    cluster.world.put("a", "later");
    let harmless = RefreshRequest {
        min_start: 0,
        only_before_reads: true,
    };
    session.send_one(1, Op::Refresh(harmless)).await;
    assert_eq!(read(&mut session, "a").await.value, None);
    session.send(vec![(1, refresh()), (1, get("a"))]).await;
    let refused = error(session.reply().await.1).to_string();
    assert!(refused.contains("SQL engines"), "{refused}");
}
