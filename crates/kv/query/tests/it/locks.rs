//! Requests for locks (R23), and commits that meet locks (R24).

use std::sync::Arc;
use std::time::Duration;

use meridian_query::Config;
use meridian_rpc::KvError;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::locks::{CONCURRENT, CONFIRMING, UNAWAITED};
use meridian_rpc::v1::lock::Mode;
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::lock_response::Status;
use meridian_rpc::v1::session_op::Op;
use meridian_rpc::v1::session_reply::Reply;
use meridian_rpc::v1::{
    BeginRequest, CommitRequest, ExecuteRequest, GetRequest, KeySpan, ListLocksRequest, Lock, LockEntry,
    LockRequest, LockResponse, Locker, Mutation, PutRequest,
};
use meridian_types::{ClusterVersion, Key, KeyRange, LOCK_LEASE, StreamId, Timestamp};

use crate::cluster::{Cluster, test_config};
use crate::session_client::{Session, begin, error, get, put};
use crate::world::{Script, VoteScript};

fn locker(session: u64) -> Option<Locker> {
    Some(Locker { session, scope: 0 })
}

fn lock(key: &'static str) -> Lock {
    Lock {
        key: key.into(),
        mode: Mode::ForUpdate.into(),
    }
}

fn request(session: u64, action: Action, keys: &[&'static str]) -> LockRequest {
    LockRequest {
        locker: locker(session),
        action: action.into(),
        locks: keys.iter().copied().map(lock).collect(),
        ..LockRequest::default()
    }
}

async fn answer(session: &mut Session) -> LockResponse {
    match session.reply().await.1 {
        Reply::Locked(response) => response,
        other => panic!("{other:?}"),
    }
}

async fn ask(session: &mut Session, request: LockRequest) -> LockResponse {
    session.send_one(0, Op::Lock(request)).await;
    answer(session).await
}

/// What the owners have received since the last call: the stream, and its keys joined.
fn received(cluster: &Cluster) -> Vec<(u64, String)> {
    let locks = std::mem::take(&mut cluster.world.core().locks);
    let text = |lock: &Lock| String::from_utf8_lossy(&lock.key).into_owned();
    let shown =
        |(stream, request): (StreamId, LockRequest)| (stream.0, request.locks.iter().map(text).collect());
    locks.into_iter().map(shown).collect()
}

#[tokio::test(start_paused = true)]
async fn locks_go_to_their_owners_in_order_and_watched_keys_afterwards() {
    let cluster = Cluster::with_ranges(&["g", "p"]).await.with_locks();
    let mut session = Session::open(cluster.client()).await;
    let mut wanted = request(1, Action::WaitPatiently, &["h", "a", "b"]);
    wanted.watched = vec![KeySpan {
        start: "x".into(),
        end: "y".into(),
    }];
    let granted = ask(&mut session, wanted).await;
    assert_eq!((granted.status(), granted.newest), (Status::Done, 3));
    assert_eq!(
        received(&cluster),
        [(2, "h".into()), (1, "ab".into()), (3, String::new())]
    );

    cluster.world.core().owners.insert(StreamId(2), "adj-3");
    cluster.world.core().locked.insert("a".into());
    let waiting = ask(&mut session, request(1, Action::WaitPatiently, &["h", "a", "x"])).await;
    assert_eq!((waiting.status(), waiting.taken), (Status::Waiting, vec![0]));
    assert_eq!(received(&cluster), [(2, "h".into()), (1, "a".into())]);
}

#[tokio::test(start_paused = true)]
async fn all_ranges_are_tried_at_once_and_no_wait_holds_a_later_lock() {
    let cluster = Cluster::with_ranges(&["g", "p"]).await.with_locks();
    let mut session = Session::open(cluster.client()).await;
    let mut scattered = request(1, Action::WaitPatiently, &["h", "a", "x", "i", "b"]);
    (scattered.wanted, scattered.answer_within_ms) = (CONCURRENT, 1);
    let granted = ask(&mut session, scattered.clone()).await;
    assert_eq!(
        (granted.status(), granted.newest, granted.taken),
        (Status::Done, 3, vec![])
    );
    let mut calls = received(&cluster);
    calls.sort();
    assert_eq!(calls, [(1, "ab".into()), (2, "hi".into()), (3, "x".into())]);

    cluster.world.core().locked.insert("x".into());
    let waiting = ask(&mut session, scattered).await;
    assert_eq!((waiting.status(), waiting.taken), (Status::Waiting, vec![0, 1]));
    let actions: Vec<Action> = cluster
        .world
        .core()
        .locks
        .iter()
        .map(|(_, sent)| sent.action())
        .collect();
    assert_eq!(
        actions[3..],
        [Action::Release, Action::Release, Action::WaitPatiently]
    );
    let mut calls = received(&cluster).split_off(3);
    calls.sort();
    assert_eq!(calls, [(1, "b".into()), (2, "i".into()), (3, "x".into())]);
}

const TABLE: &[u8] = b"\xffSt\0\0\x40\0";

fn row(name: &str) -> Key {
    Key::from([TABLE, b"\0\0\0\x01", name.as_bytes()].concat())
}

/// Stream 1 has the version key of the table, and stream 2 mirrors it.
async fn with_mirror(version: ClusterVersion) -> (Cluster, Session) {
    let cluster = Cluster::with_ranges(&["m"]).await.with_version(version);
    cluster.map.send_modify(|map| {
        let map = Arc::make_mut(map);
        let candidates = |index: usize| map.entries[index].candidates.clone();
        map.entries = meridian_types::RangeMap::divided([row("m")], candidates).entries;
        map.reshaping.mirroring.insert(StreamId(2));
    });
    let session = Session::open(cluster.client()).await;
    (cluster, session)
}

fn on_table(action: Action, mode: Mode, wanted: u32) -> LockRequest {
    LockRequest {
        locks: vec![Lock {
            key: TABLE.into(),
            mode: mode.into(),
        }],
        wanted,
        is_firm: true,
        ..request(1, action, &[])
    }
}

/// What the owners have received since the last call: the stream, the action, and `wanted`.
fn actions(cluster: &Cluster) -> Vec<(u64, Action, u32)> {
    let sent = std::mem::take(&mut cluster.world.core().locks).into_iter();
    Vec::from_iter(sent.map(|(stream, sent)| (stream.0, sent.action(), sent.wanted)))
}

#[tokio::test(start_paused = true)]
async fn a_grant_whose_copy_is_skipped_starts_again_until_the_mirror_grants_it() {
    // A further lock makes the copy a call of its own.
    for further in [
        None,
        Some(Lock {
            key: row("x").0,
            ..lock("")
        }),
    ] {
        let (cluster, mut session) = with_mirror(ClusterVersion::LOCKS).await;
        cluster.world.core().denying.insert(StreamId(2));
        let mut wanted = on_table(Action::WaitPatiently, Mode::AccessExclusive, 0);
        wanted.locks.extend(further);
        session.send_one(0, Op::Lock(wanted)).await;
        let early = tokio::time::timeout(Duration::from_millis(200), session.reply()).await;
        assert!(early.is_err(), "{early:?}");
        assert!(actions(&cluster).contains(&(2, Action::Renew, 0)));

        let cluster = cluster.with_version(ClusterVersion::KEY_SETS);
        assert_eq!(answer(&mut session).await.status(), Status::Done);
        assert!(actions(&cluster).contains(&(2, Action::WaitPatiently, 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn the_owner_alone_confirms_share_update_exclusive() {
    let (cluster, mut session) = with_mirror(ClusterVersion::KEY_SETS).await;
    let confirmation = |mode| on_table(Action::Renew, mode, CONFIRMING);
    cluster.world.core().denying = [StreamId(2)].into();
    assert!(
        ask(&mut session, confirmation(Mode::ShareUpdateExclusive))
            .await
            .taken
            .is_empty()
    );
    assert_eq!(
        actions(&cluster),
        [(1, Action::Renew, CONFIRMING), (2, Action::Renew, 0)]
    );
    assert_eq!(ask(&mut session, confirmation(Mode::Share)).await.taken, [0]);
    cluster.world.core().denying = [StreamId(1)].into();
    assert_eq!(
        ask(&mut session, confirmation(Mode::ShareUpdateExclusive))
            .await
            .taken,
        [0]
    );
}

#[tokio::test(start_paused = true)]
async fn a_skipped_renewal_keeps_a_weak_lock_where_it_is() {
    let (cluster, mut session) = with_mirror(ClusterVersion::KEY_SETS).await;
    let renewal = on_table(Action::Renew, Mode::RowExclusive, 0);
    ask(&mut session, renewal.clone()).await;
    assert_eq!(actions(&cluster), [(1, Action::Renew, 0)]);
    cluster.world.core().denying.insert(StreamId(1));
    assert_eq!(ask(&mut session, renewal).await.status(), Status::Done);
    assert!(actions(&cluster).contains(&(2, Action::Renew, CONFIRMING)));
}

#[tokio::test(start_paused = true)]
async fn a_try_that_fails_at_the_first_mirror_takes_a_strong_lock_nowhere() {
    let (cluster, mut session) = with_mirror(ClusterVersion::KEY_SETS).await;
    let attempt = on_table(Action::Try, Mode::AccessExclusive, 1);
    assert_eq!(ask(&mut session, attempt.clone()).await.taken, [0]);
    assert_eq!(actions(&cluster), [(2, Action::Try, 1), (1, Action::Try, 1)]);
    cluster.world.core().denying.insert(StreamId(2));
    assert!(ask(&mut session, attempt).await.taken.is_empty());
    let sent = cluster.world.core().locks.clone();
    let tries = sent
        .iter()
        .filter(|(_, sent)| sent.action() == Action::Try && !sent.locks.is_empty());
    assert_eq!(Vec::from_iter(tries.map(|(stream, _)| stream.0)), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_weak_lock_is_released_everywhere_only_for_a_lease_after_a_change_of_the_map() {
    let (cluster, mut session) = with_mirror(ClusterVersion::KEY_SETS).await;
    // This finds both owners.
    ask(&mut session, on_table(Action::Release, Mode::Share, 0)).await;
    actions(&cluster);
    for (change, expected) in [(0, vec![1]), (1, vec![1, 2]), (0, vec![1])] {
        cluster
            .map
            .send_modify(|map| Arc::make_mut(map).version += change);
        ask(&mut session, on_table(Action::Release, Mode::RowExclusive, 0)).await;
        tokio::time::sleep(LOCK_LEASE).await;
        let mut streams = Vec::from_iter(actions(&cluster).into_iter().map(|(stream, ..)| stream));
        streams.sort_unstable();
        assert_eq!(streams, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_mirror_gets_its_copy_and_its_watched_keys_in_one_call_after_the_grant() {
    let (cluster, mut session) = with_mirror(ClusterVersion::LOCKS).await;
    let wanted = LockRequest {
        locks: vec![Lock {
            key: TABLE.into(),
            mode: Mode::Exclusive.into(),
        }],
        watched: vec![KeyRange::new(row("a"), row("z")).into()],
        answer_within_ms: 1,
        ..request(1, Action::WaitPatiently, &[])
    };
    let calls = || {
        let sent = std::mem::take(&mut cluster.world.core().locks).into_iter();
        Vec::from_iter(
            sent.map(|(stream, sent)| (stream.0, sent.action(), sent.locks.len(), sent.watched.len())),
        )
    };
    let (grant, copy) = ((1, Action::WaitPatiently, 1, 1), (2, Action::Renew, 1, 1));
    assert_eq!(ask(&mut session, wanted.clone()).await.newest, 2);
    assert_eq!(calls(), [grant, copy]);

    cluster.world.core().renews_without_watching = true;
    assert_eq!(ask(&mut session, wanted.clone()).await.newest, 2);
    assert_eq!(calls(), [grant, copy, (2, Action::WaitPatiently, 0, 1)]);

    cluster.world.core().locked.insert(TABLE.into());
    assert_eq!(ask(&mut session, wanted).await.status(), Status::Waiting);
    assert_eq!(calls(), [grant]);
}

#[tokio::test(start_paused = true)]
async fn only_a_far_owner_is_not_awaited() {
    for await_far_owners in [false, true] {
        let config = Config {
            far_adjudicators: vec!["adj".into()],
            await_far_owners,
            ..test_config()
        };
        let cluster = Cluster::with(config).await.with_locks();
        let mut session = Session::open(cluster.client()).await;
        // The first request finds the owner.
        ask(&mut session, request(1, Action::WaitPatiently, &["a"])).await;
        for (action, key) in [(Action::WaitPatiently, "b"), (Action::Release, "a")] {
            let unawaited = LockRequest {
                wanted: UNAWAITED,
                ..request(1, action, &[key])
            };
            let answer = ask(&mut session, unawaited).await;
            assert_eq!(
                (answer.status(), answer.taken.is_empty()),
                (Status::Done, await_far_owners)
            );
        }
        ask(&mut session, request(2, Action::WaitPatiently, &["c"])).await;
        let order: String = received(&cluster).into_iter().map(|(_, keys)| keys).collect();
        assert_eq!(order, "abac");
    }
}

#[tokio::test(start_paused = true)]
async fn a_try_stops_when_it_has_enough() {
    let cluster = Cluster::with_ranges(&["g", "p"]).await.with_locks();
    cluster.world.core().locked.insert("a".into());
    let mut session = Session::open(cluster.client()).await;
    let mut wanted = request(1, Action::Try, &["a", "b", "h", "i", "x"]);
    wanted.wanted = 2;
    assert_eq!(ask(&mut session, wanted.clone()).await.taken, [1, 2]);
    assert_eq!(received(&cluster), [(1, "ab".into()), (2, "hi".into())]);

    // Only the client can release what the first of two passes has taken.
    cluster.world.core().owners.insert(StreamId(2), "adj-3");
    assert_eq!(ask(&mut session, wanted).await.status(), Status::Waiting);
}

#[tokio::test(start_paused = true)]
async fn a_release_interrupts_the_earlier_request_of_its_locker() {
    let cluster = Cluster::with_ranges(&["m"]).await.with_locks();
    let mut session = Session::open(cluster.client()).await;
    let ops =
        [Action::WaitPatiently, Action::Release].map(|action| (0, Op::Lock(request(1, action, &["a", "z"]))));
    session.send(ops.into()).await;
    assert_eq!(answer(&mut session).await.status(), Status::Waiting);
    assert_eq!(answer(&mut session).await.status(), Status::Done);
    let locks = cluster.world.core().locks.clone();
    let mut from_release = locks
        .iter()
        .skip_while(|(_, request)| request.action() != Action::Release);
    assert_eq!(from_release.clone().count(), 2);
    assert!(from_release.all(|(_, request)| request.action() == Action::Release));
}

#[tokio::test(start_paused = true)]
async fn waiters_leave_room_for_other_operations() {
    let config = Config {
        session_operations: 8,
        ..test_config()
    };
    let cluster = Cluster::with(config).await.with_locks();
    cluster.world.core().locked.insert("a".into());
    let mut session = Session::open(cluster.client()).await;
    let waits = (1..=20).map(|locker| (0, Op::Lock(request(locker, Action::WaitPatiently, &["a"]))));
    session
        .send(waits.chain([(1, begin()), (1, get("a"))]).collect())
        .await;
    let mut pauses = Vec::new();
    for _ in 0..22 {
        if let Reply::Locked(response) = session.reply().await.1 {
            assert_eq!(response.status(), Status::Waiting);
            pauses.push(response.pause_ms);
        }
    }
    assert_eq!(
        pauses.iter().filter(|pause| **pause == 0).count(),
        2,
        "{pauses:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn the_last_waiter_of_a_cycle_across_ranges_leaves_its_queue() {
    let cluster = Cluster::with_ranges(&["m"]).await.with_locks();
    for (stream, key, session, waited_ms, holder) in [(1, "a", 1, 1_000, 2), (2, "z", 2, 3_000, 1)] {
        let wait = LockEntry {
            lock: Some(lock(key)),
            locker: locker(session),
            is_waiting: true,
            waited_ms,
            blocked_by: vec![holder],
            waits_for: vec![holder],
        };
        cluster.world.core().listed.insert(StreamId(stream), vec![wait]);
    }
    let mut session = Session::open(cluster.client()).await;
    let seeking = |session, key| LockRequest {
        seeks_deadlock: true,
        ..request(session, Action::WaitPatiently, &[key])
    };
    assert_eq!(ask(&mut session, seeking(2, "z")).await.status(), Status::Done);
    let refused = ask(&mut session, seeking(1, "a")).await;
    assert_eq!((refused.status(), refused.cycle), (Status::Deadlock, vec![1, 2]));
    let last = cluster.world.core().locks.pop().unwrap();
    assert_eq!(last, (StreamId(1), request(1, Action::Release, &["a"])));

    session
        .send_one(0, Op::ListLocks(ListLocksRequest::default()))
        .await;
    assert!(matches!(session.reply().await.1, Reply::Locks(listed) if listed.entries.len() == 2));
}

#[tokio::test(start_paused = true)]
async fn malformed_requests_and_old_cluster_versions_reach_no_owner() {
    let cluster = Cluster::start().await;
    let mut session = Session::open(cluster.client()).await;
    let answer = ask(&mut session, request(1, Action::WaitBriefly, &["a"])).await;
    assert_eq!(answer.status(), Status::Unsupported);
    let cluster = cluster.with_locks();
    for (malformed, reason) in [
        (request(0, Action::Try, &["a"]), "INVALID"),
        (request(1, Action::Unspecified, &["a"]), "INVALID"),
        (request(1, Action::Try, &[""]), "INVALID"),
        (request(1, Action::Try, &["a"; 10_001]), "LIMIT_EXCEEDED"),
    ] {
        session.send_one(0, Op::Lock(malformed)).await;
        assert_eq!(error(session.reply().await.1).reason(), reason);
    }
    assert_eq!(received(&cluster), []);
}

/// The last reply to a commit of these keys.
async fn commit(cluster: &Cluster, keys: &[&str], fails_if_locked: bool) -> Reply {
    let mut session = Session::open(cluster.client()).await;
    let commit = Op::Commit(CommitRequest {
        locker: locker(7),
        fails_if_locked,
        ..CommitRequest::default()
    });
    let ops = [begin()]
        .into_iter()
        .chain(keys.iter().map(|key| put(key, "1")))
        .chain([commit]);
    session.send(ops.map(|op| (1, op)).collect()).await;
    session.reply().await;
    session.reply().await;
    session.reply().await.1
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_meets_a_lock_makes_new_attempts_or_fails_at_once() {
    let cluster = Cluster::with_ranges(&["m"]).await.with_locks();
    let locked = KvError::Conflict {
        key: "held".into(),
        with: Timestamp::ZERO,
    };
    cluster.world.script([Reason::Locked; 3].map(Script::Refuse));
    assert_eq!(error(commit(&cluster, &["a"], true).await), locked);
    let Reply::Committed(committed) = commit(&cluster, &["a"], false).await else {
        panic!("not committed");
    };
    assert_eq!(committed.unlocked.unwrap().end, "m");
    let attempts = std::mem::take(&mut cluster.world.core().attempts);
    let numbers: Vec<_> = attempts.iter().map(|(attempt, _)| attempt.number).collect();
    assert_eq!(numbers, [1, 1, 2, 3]);

    let votes = [VoteScript::No(Reason::Locked); 2];
    cluster
        .world
        .core()
        .vote_scripts
        .insert(StreamId(2), votes.into());
    assert_eq!(error(commit(&cluster, &["a", "z"], true).await), locked);
    assert!(matches!(
        commit(&cluster, &["a", "z"], false).await,
        Reply::Committed(_)
    ));
    let (decides, prepares) = cluster.world.core().requests.clone();
    assert_eq!((decides[0].locker, prepares[0].locker), (locker(7), locker(7)));
}

/// Only the near mirror knows the commit's own weak lock, which lets it pass a waiter (R36).
#[tokio::test(start_paused = true)]
async fn the_near_mirror_is_asked_again_after_the_checks_went_to_their_owner() {
    let config = Config {
        far_adjudicators: vec!["adj".into(), "adj-2".into()],
        ..test_config()
    };
    let cluster = Cluster::with_config_and_ranges(config, &["g", "p"]).await;
    let cluster = cluster.with_version(ClusterVersion::KEY_SETS);
    // Stream 1 has the control keys, 2 the written row, and 3 is the near mirror.
    cluster.map.send_modify(|map| {
        let map = Arc::make_mut(map);
        let candidates = |index: usize| map.entries[index].candidates.clone();
        map.entries = meridian_types::RangeMap::divided([row("g"), row("p")], candidates).entries;
        map.reshaping.mirroring.extend([StreamId(2), StreamId(3)]);
    });
    let (version, fence) = (Key::from(TABLE), Key::from([TABLE, b"\0\0"].concat()));
    // The lock on the fence sends both checks to stream 1.
    let locked = [&version, &fence, &version];
    cluster
        .world
        .script(locked.map(|key| Script::Locked(key.clone())));

    let check = |key: &Key| {
        Op::Get(GetRequest {
            key: key.0.clone(),
            for_update: true,
            ..GetRequest::default()
        })
    };
    let ops = [
        Op::Begin(BeginRequest {
            changes_tables: true,
            ..BeginRequest::default()
        }),
        check(&version),
        check(&fence),
        Op::Put(PutRequest {
            key: row("h").0,
            ..PutRequest::default()
        }),
        Op::Commit(CommitRequest {
            locker: locker(7),
            fails_if_locked: true,
            ..CommitRequest::default()
        }),
    ];
    let mut session = Session::open(cluster.client()).await;
    session.send(ops.map(|op| (1, op)).into()).await;
    loop {
        match session.reply().await.1 {
            Reply::Committed(_) => break,
            Reply::Error(error) => panic!("{error:?}"),
            _ => {}
        }
    }

    let core = cluster.world.core();
    let voters = core
        .requests
        .0
        .iter()
        .map(|sent| Vec::from_iter(sent.participants.iter().map(|voter| voter.stream)));
    assert_eq!(Vec::from_iter(voters), [vec![], vec![3], vec![1], vec![1, 3]]);
    let (last, _) = core.attempts[3];
    let checked = |stream| core.votes[&(last, StreamId(stream))].clone().unwrap().reads;
    assert_eq!(checked(1), [KeyRange::point(fence)]);
    assert_eq!(checked(3), [KeyRange::point(version)]);
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_has_waited_for_a_second_says_so_after_few_attempts() {
    let cluster = Cluster::start().await.with_locks();
    // Four quick pauses and ten of 100 ms.
    cluster.world.script([Reason::Locked; 14].map(Script::Refuse));
    assert!(matches!(
        commit(&cluster, &["a"], false).await,
        Reply::Committed(_)
    ));
    let (decides, _) = cluster.world.core().requests.clone();
    assert!(!decides[0].has_waited && decides[14].has_waited);
}

#[tokio::test(start_paused = true)]
async fn commits_that_wait_for_locks_leave_room_in_their_session() {
    let config = Config {
        session_operations: 4,
        ..test_config()
    };
    let cluster = Cluster::with(config).await.with_locks();
    cluster.world.script([Reason::Locked; 1_000].map(Script::Refuse));
    let write = Op::Execute(ExecuteRequest {
        mutations: vec![Mutation {
            key: "a".into(),
            value: None,
        }],
        ..ExecuteRequest::default()
    });
    let mut session = Session::open(cluster.client()).await;
    session.send(vec![(0, write); 6]).await;
    for _ in 0..4 {
        assert_eq!(error(session.reply().await.1).reason(), "CONFLICT");
    }
    cluster.world.core().scripts.clear();
    for _ in 0..2 {
        assert!(matches!(session.reply().await.1, Reply::Executed(_)));
    }
}
