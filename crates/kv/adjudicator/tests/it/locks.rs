//! Locks, earlier checks and additions through the RPC (R23 to R26).

use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use meridian_adjudicator::Config;
use meridian_rpc::direct::{self, Shortcut};
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::range_lock_request::Request;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::internal::{
    DecideBatch, DecideRequest, EarlierCheck, RangeLockRequest, RelayedLockRequest, decision,
};
use meridian_rpc::locks::CONFIRMING;
use meridian_rpc::network::links::Fitness;
use meridian_rpc::v1::lock_request::Action;
use meridian_rpc::v1::lock_response::Status;
use meridian_rpc::v1::{self, ListLocksRequest, LockRequest, LockResponse, Locker};
use meridian_rpc::write_set;
use meridian_types::{Key, KeyRange, LOCK_LEASE, LOCK_YIELDS_AFTER, LockerId};
use tokio::time::{sleep, timeout};

use super::cluster::{Cluster, Decider, STREAM, Txn};

const SOON: Duration = Duration::from_millis(50);

/// A request for a firm `FOR UPDATE`.
pub fn request(session: u64, action: Action, key: &'static str) -> LockRequest {
    LockRequest {
        locker: Some(Locker { session, scope: 0 }),
        action: action.into(),
        locks: vec![v1::Lock {
            key: key.into(),
            mode: v1::lock::Mode::ForUpdate.into(),
        }],
        is_firm: true,
        wanted: 1,
        ..LockRequest::default()
    }
}

async fn send(decider: &mut Decider, stream: u64, request: Request) -> u64 {
    let batch = |id| DecideBatch {
        locks: vec![RangeLockRequest {
            id,
            stream,
            wait_ms: 60_000,
            request: Some(request),
            relayed: Vec::new(),
        }],
        ..DecideBatch::default()
    };
    decider.send_part(batch).await
}

pub async fn ask(decider: &mut Decider, stream: u64, request: LockRequest) -> u64 {
    send(decider, stream, Request::Lock(request)).await
}

pub async fn locked(decider: &mut Decider, id: u64) -> LockResponse {
    match decider.answer(id).await {
        decision::Result::Locked(response) => response,
        other => panic!("{other:?}"),
    }
}

struct Range {
    cluster: Cluster,
    decider: Decider,
}

impl Range {
    /// A range in which session 1 has locked `k`.
    async fn start(config: Config) -> Self {
        let cluster = Cluster::start_with(&["a1", "a2", "a3"], config).await;
        let decider = cluster.decider("a1").await;
        let mut range = Self { cluster, decider };
        let id = range.wait(1).await;
        assert_eq!(range.status(id, SOON).await, Some(Status::Done));
        range
    }

    async fn ask(&mut self, request: LockRequest) -> u64 {
        ask(&mut self.decider, STREAM, request).await
    }

    async fn wait(&mut self, session: u64) -> u64 {
        self.ask(request(session, Action::WaitPatiently, "k")).await
    }

    /// The answer, if it arrives within this time.
    async fn status(&mut self, id: u64, time: Duration) -> Option<Status> {
        Some(timeout(time, locked(&mut self.decider, id)).await.ok()?.status())
    }

    async fn refusal(&mut self, id: u64) -> Reason {
        match self.decider.answer(id).await {
            decision::Result::Refused(refused) => refused.reason(),
            other => panic!("{other:?}"),
        }
    }

    /// The sessions of the waits and then of the locks, each with those that it waits for.
    async fn list(&mut self) -> Vec<(u64, Vec<u64>)> {
        let id = send(
            &mut self.decider,
            STREAM,
            Request::List(ListLocksRequest::default()),
        )
        .await;
        let decision::Result::Locks(listed) = self.decider.answer(id).await else {
            panic!("no listing");
        };
        let entries = listed.entries.into_iter();
        entries
            .map(|entry| (entry.locker.unwrap().session, entry.waits_for))
            .collect()
    }

    /// Whether session 1 has held `k` without a gap.
    async fn confirms(&mut self) -> bool {
        loop {
            let id = self
                .ask(LockRequest {
                    wanted: CONFIRMING,
                    ..request(1, Action::Renew, "k")
                })
                .await;
            let answer = locked(&mut self.decider, id).await;
            if answer.status() == Status::Done {
                return answer.taken.is_empty();
            }
            sleep(SOON).await;
        }
    }

    async fn fail_over(&mut self, from: &str, to: &str) {
        self.cluster.kill(from).await;
        self.decider = self.cluster.decider(to).await;
    }

    fn txn(&mut self, key: &'static str) -> Txn {
        Txn::writing(self.cluster.new_txn(), self.cluster.now(), key)
    }

    async fn commit_with(&mut self, txn: &Txn, rest: DecideRequest) -> u64 {
        let id = self.decider.send_with(txn, rest).await;
        match self.decider.answer(id).await {
            decision::Result::Committed(committed) => committed.commit,
            other => panic!("{other:?}"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_holders_commit_passes_the_lock_on_with_its_timestamp() {
    let mut range = Range::start(Config::default()).await;
    let (second, third) = (range.wait(2).await, range.wait(3).await);
    assert_eq!(range.list().await, [(2, vec![1]), (3, vec![1, 2]), (1, vec![])]);
    let (stranger, holder) = (range.txn("k"), range.txn("k"));
    assert_eq!(range.decider.refusal(&stranger).await.0, Reason::Locked);
    assert_eq!(range.decider.refusal(&stranger).await.0, Reason::GaveUp);
    let rest = DecideRequest {
        locker: Some(Locker { session: 1, scope: 0 }),
        ..DecideRequest::default()
    };
    let commit = range.commit_with(&holder, rest).await;
    let granted = locked(&mut range.decider, second).await;
    assert_eq!((granted.status(), granted.newest), (Status::Done, commit));
    assert_eq!(range.status(third, SOON).await, None);
    range.ask(request(3, Action::Release, "k")).await;
    assert_eq!(range.status(third, SOON).await, Some(Status::Waiting));
    assert_eq!(range.list().await, [(2, vec![])]);
}

#[tokio::test(start_paused = true)]
async fn no_grant_is_answered_while_another_session_publishes_a_layer() {
    let mut range = Range::start(Config::default()).await;
    let fence = Bytes::from_static(b"\xffSt\0\0\0\x01\0\0");
    let on_fence = |action, mode: v1::lock::Mode| LockRequest {
        locks: vec![v1::Lock {
            key: fence.clone(),
            mode: mode.into(),
        }],
        ..request(2, action, "")
    };
    let on_row = |session, action, key| LockRequest {
        watched: vec![KeyRange::point(Key(fence.clone())).into()],
        ..request(session, action, key)
    };
    let wait = Action::WaitPatiently;
    let publishing = v1::lock::Mode::AccessExclusive;
    let queued = range.ask(on_row(3, wait, "k")).await;
    let steps = [
        (on_fence(wait, v1::lock::Mode::Exclusive), Status::Done),
        (on_row(4, wait, "early"), Status::Done),
        (on_fence(wait, publishing), Status::Done),
        (on_row(4, wait, "late"), Status::Waiting),
        (on_row(4, Action::Try, "tried"), Status::Waiting),
        (on_row(2, wait, "own"), Status::Done),
        (request(5, wait, "of another table"), Status::Done),
        (request(1, Action::Release, "k"), Status::Done),
        (on_fence(Action::Release, publishing), Status::Done),
        (on_row(4, wait, "late"), Status::Done),
    ];
    for (step, (asked, expected)) in steps.into_iter().enumerate() {
        let id = range.ask(asked).await;
        assert_eq!(range.status(id, SOON).await, Some(expected), "step {step}");
    }
    // Its turn in the queue came during the publication.
    assert_eq!(range.status(queued, SOON).await, Some(Status::Waiting));
}

#[tokio::test(start_paused = true)]
async fn an_answer_says_how_long_the_request_has_waited_for_which_key() {
    let mut range = Range::start(Config::default()).await;
    let free = range.ask(request(2, Action::WaitPatiently, "j")).await;
    assert_eq!(locked(&mut range.decider, free).await.delays, []);
    let second = range.wait(2).await;
    assert_eq!(range.list().await.len(), 3);
    sleep(SOON).await;
    range.ask(request(1, Action::Release, "k")).await;
    let granted = locked(&mut range.decider, second).await;
    assert_eq!((granted.status(), granted.delays.len()), (Status::Done, 1));
    assert_eq!(granted.delays[0].key, "k");
    assert!(Duration::from_micros(granted.delays[0].waited_us) >= SOON);
}

#[tokio::test(start_paused = true)]
async fn a_commit_that_ignores_locks_passes_them_but_no_conflict() {
    let mut range = Range::start(Config::default()).await;
    let (first, second) = (range.txn("k"), range.txn("k"));
    let ignoring = || DecideRequest {
        ignores_locks: true,
        ..DecideRequest::default()
    };
    range.commit_with(&first, ignoring()).await;
    let id = range.decider.send_with(&second, ignoring()).await;
    assert_eq!(range.refusal(id).await, Reason::Conflict);
    assert_eq!(range.list().await, [(1, vec![])]);
}

#[tokio::test(start_paused = true)]
async fn a_waiter_that_keeps_asking_outlives_a_silent_holder() {
    let mut range = Range::start(Config::default()).await;
    sleep(SOON).await;
    for status in [Status::Waiting, Status::Waiting, Status::Done] {
        let id = range.wait(2).await;
        assert_eq!(range.status(id, LOCK_LEASE).await, Some(status));
    }
}

#[tokio::test(start_paused = true)]
async fn a_lock_that_is_not_firm_yields_without_a_further_request() {
    let mut range = Range::start(Config::default()).await;
    let brief = |session| LockRequest {
        is_firm: false,
        ..request(session, Action::WaitBriefly, "b")
    };
    let (_, second) = (range.ask(brief(2)).await, range.ask(brief(3)).await);
    assert_eq!(range.status(second, LOCK_YIELDS_AFTER - SOON).await, None);
    assert_eq!(range.status(second, 2 * SOON).await, Some(Status::Done));
}

#[tokio::test(start_paused = true)]
async fn the_request_that_closes_a_cycle_is_refused() {
    let mut range = Range::start(Config::default()).await;
    range.ask(request(2, Action::Try, "l")).await;
    range.wait(2).await;
    let id = range.ask(request(1, Action::WaitPatiently, "l")).await;
    let answer = locked(&mut range.decider, id).await;
    assert_eq!((answer.status(), answer.cycle), (Status::Deadlock, vec![1, 2]));
}

#[tokio::test(start_paused = true)]
async fn waits_leave_room_for_commits_and_keep_their_places_without_it() {
    let config = Config {
        connection_requests: 4,
        ..Config::default()
    };
    let mut range = Range::start(config).await;
    range.wait(2).await;
    range.wait(3).await;
    for session in 4..10 {
        let id = range.wait(session).await;
        let answer = locked(&mut range.decider, id).await;
        assert!(answer.status() == Status::Waiting && answer.pause_ms > 0);
    }
    let txn = range.txn("free");
    timeout(SOON, range.decider.commit(&txn)).await.unwrap();
    assert_eq!(range.list().await.len(), 9);
}

#[tokio::test(start_paused = true)]
async fn an_idle_range_renews_its_lease_for_a_lock() {
    let mut range = Range::start(Config::default()).await;
    sleep(Duration::from_secs(120)).await;
    assert_eq!(range.list().await, []);
    let id = range.wait(2).await;
    assert_eq!(range.status(id, SOON).await, Some(Status::Done));
}

#[tokio::test(start_paused = true)]
async fn a_lasting_locker_needs_a_lease_only_for_a_lock_that_it_lacks() {
    let mut range = Range::start(Config::default()).await;
    let renewal = LockRequest {
        locker: Some(LockerId::lasting(2, 0).into()),
        ..request(2, Action::Renew, "other")
    };
    for (pause, renewals, takes_lease) in [(2 * LOCK_LEASE, 10, true), (Duration::ZERO, 40, false)] {
        sleep(pause).await;
        let before = range.cluster.journals[0].last();
        for _ in 0..renewals {
            let id = range.ask(renewal.clone()).await;
            assert_eq!(range.status(id, SOON).await, Some(Status::Done));
            sleep(LOCK_LEASE / 4).await;
        }
        assert_eq!(range.cluster.journals[0].last() != before, takes_lease);
        assert_eq!(range.list().await, [(2, vec![])]);
    }
    // An owner that has lost the journal may have a successor.
    let links = range.cluster.adjudicators["a1"].network.links();
    links.set_fitness(&"a1".into(), Fitness::Failed);
    let before = range.cluster.journals[0].last();
    let id = range.ask(renewal).await;
    let is_kept = range.status(id, SOON).await == Some(Status::Done);
    assert!(!is_kept || range.cluster.journals[0].last() != before);
}

#[tokio::test(start_paused = true)]
async fn a_handover_carries_locks_and_queues_and_redirects_the_waiters() {
    let mut range = Range::start(Config::default()).await;
    let second = range.wait(2).await;
    range.wait(3).await;
    let before = range.list().await;
    range.cluster.stop("a1").await;
    assert_eq!(range.refusal(second).await, Reason::WrongEpoch);
    range.decider = range.cluster.decider("a2").await;
    assert_eq!(range.list().await, before);
}

#[tokio::test(start_paused = true)]
async fn a_standby_refuses_and_a_renewal_restores_the_lock_after_a_takeover() {
    let mut range = Range::start(Config::default()).await;
    range.decider = range.cluster.open("a2", 0).await;
    let id = range.wait(2).await;
    assert_eq!(range.refusal(id).await, Reason::WrongEpoch);
    sleep(Duration::from_secs(1)).await;
    range.cluster.kill("a1").await;
    range.decider = range.cluster.decider("a2").await;
    let id = range.wait(2).await;
    assert_eq!(range.status(id, SOON).await, Some(Status::Waiting));
    assert_eq!(range.list().await, []);
    range.ask(request(1, Action::Renew, "k")).await;
    assert_eq!(range.list().await, [(1, vec![])]);
}

#[tokio::test(start_paused = true)]
async fn a_lock_is_reclaimed_only_if_nothing_can_have_passed_it() {
    for meanwhile in [
        "nothing",
        "another key",
        "its key",
        "the grace period",
        "another takeover",
    ] {
        let mut range = Range::start(Config::default()).await;
        assert!(range.confirms().await);
        range.fail_over("a1", "a2").await;
        match meanwhile {
            "the grace period" => sleep(LOCK_LEASE).await,
            "another takeover" => range.fail_over("a2", "a3").await,
            "nothing" => {}
            written => {
                sleep(Duration::from_millis(Config::default().lease_length_ms) + SOON).await;
                let txn = range.txn(if written == "its key" { "k" } else { "l" });
                range.decider.commit(&txn).await;
            }
        }
        let is_kept = matches!(meanwhile, "nothing" | "another key");
        assert_eq!(range.confirms().await, is_kept, "{meanwhile}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_names_the_newest_watched_write_except_in_a_grace_period() {
    let mut range = Range::start(Config::default()).await;
    let copy = LockRequest {
        watched: vec![KeyRange::point("w".into()).into()],
        ..request(1, Action::Renew, "k")
    };
    let id = range.ask(copy.clone()).await;
    assert_ne!(locked(&mut range.decider, id).await.newest, 0);
    let txn = range.txn("w");
    let commit = range.commit_with(&txn, DecideRequest::default()).await;
    let id = range.ask(copy.clone()).await;
    assert_eq!(locked(&mut range.decider, id).await.newest, commit);
    range.fail_over("a1", "a2").await;
    let id = range.ask(copy).await;
    assert_eq!(locked(&mut range.decider, id).await.newest, 0);
}

#[tokio::test(start_paused = true)]
async fn a_handover_carries_the_grace_period() {
    let mut range = Range::start(Config::default()).await;
    range.fail_over("a1", "a2").await;
    range.cluster.stop("a2").await;
    range.decider = range.cluster.decider("a3").await;
    let id = range.wait(2).await;
    assert_eq!(range.status(id, SOON).await, Some(Status::Waiting));
}

#[tokio::test(start_paused = true)]
async fn malformed_requests_are_refused() {
    let mut range = Range::start(Config::default()).await;
    range.cluster.keep_only_keys_before("m");
    let watches_all = LockRequest {
        watched: vec![v1::KeySpan::default()],
        ..request(2, Action::Try, "a")
    };
    for malformed in [
        request(0, Action::Try, "a"),
        request(2, Action::Unspecified, "a"),
        request(2, Action::Try, ""),
        request(2, Action::Try, "x"),
        watches_all,
    ] {
        let id = range.ask(malformed).await;
        assert_eq!(range.refusal(id).await, Reason::Invalid);
    }
    let txn = range.txn("a");
    for rest in [add_one("unwritten"), checking(1, "x")] {
        let id = range.decider.send_with(&txn, rest).await;
        assert_eq!(range.refusal(id).await, Reason::Invalid);
    }
}

fn checking(since: u64, key: &'static str) -> DecideRequest {
    DecideRequest {
        first_start: since,
        earlier: vec![EarlierCheck {
            since,
            keys: vec![key.into()],
            ranges: Vec::new(),
        }],
        ..DecideRequest::default()
    }
}

pub fn add_one(key: &'static str) -> DecideRequest {
    DecideRequest {
        additions: vec![v1::Addition {
            key: key.into(),
            encoding: v1::addition::Encoding::Text.into(),
            operation: v1::AtomicOperation::Add.into(),
            operand: 1,
            high: i64::MAX,
            ..v1::Addition::default()
        }],
        ..DecideRequest::default()
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_conflicts_with_a_write_between_its_snapshots() {
    let mut range = Range::start(Config::default()).await;
    let other = range.txn("a");
    range.decider.commit(&other).await;
    let txn = range.txn("a");
    let id = range.decider.send_with(&txn, checking(other.start.0, "a")).await;
    assert_eq!(range.refusal(id).await, Reason::Conflict);
}

#[tokio::test(start_paused = true)]
async fn the_journal_holds_the_values_of_repeated_additions() {
    let mut range = Range::start(Config::default()).await;
    let txns = ["a", "b", "c"].map(|key| range.txn(key));
    for mut txn in txns {
        txn.writes.push(("n", "9".into()));
        range.commit_with(&txn, add_one("n")).await;
    }
    let entries = range.cluster.journals[0].entries_of(STREAM).into_iter();
    let sets = entries
        .filter(|entry| entry.kind() == Kind::Commit)
        .map(|entry| write_set::decode(entry.payload).unwrap());
    let values: Vec<Bytes> = sets
        .flat_map(|set| set.writes)
        .filter_map(|write| write.value)
        .collect();
    assert_eq!(values, ["value", "9", "value", "10", "value", "11"]);
}

#[tokio::test(start_paused = true)]
async fn a_call_grants_only_uncontended_locks_and_overtakes_no_request() {
    // The connection stops reading while this many answers are open.
    let config = Config {
        connection_requests: 1,
        ..Config::default()
    };
    let mut range = Range::start(config).await;
    let (batches, requests) = futures::channel::mpsc::unbounded::<DecideBatch>();
    let mut client = range.cluster.client("a1");
    let response = client.decide(direct::request(requests.boxed())).await.unwrap();
    let shortcut: Shortcut<RangeLockRequest, LockResponse> = direct::shortcut(&response).unwrap();
    let message = |session: u64, action: Action, key: &'static str| RangeLockRequest {
        id: 1,
        stream: STREAM,
        request: Some(Request::Lock(request(session, action, key))),
        ..RangeLockRequest::default()
    };
    let take = |session: u64, key: &'static str| shortcut(&message(session, Action::WaitPatiently, key));
    let writer = range.txn("free");
    let commit = range.commit_with(&writer, DecideRequest::default()).await;

    assert_eq!(take(2, "free").unwrap().newest, commit);
    assert_eq!((take(3, "free"), take(3, "k")), (None, None));
    let relaying = RangeLockRequest {
        relayed: vec![RelayedLockRequest::default()],
        ..message(3, Action::WaitPatiently, "other")
    };
    assert_eq!(shortcut(&relaying), None);
    assert_eq!(range.list().await.len(), 2, "a declined call joins no queue");
    let stranger = range.txn("free");
    assert_eq!(range.decider.refusal(&stranger).await.0, Reason::Locked);

    let releases = DecideBatch {
        locks: vec![message(2, Action::Release, "free"); 2],
        ..DecideBatch::default()
    };
    batches.unbounded_send(releases).unwrap();
    range
        .cluster
        .until("the first release is read", |_| take(2, "other").is_none())
        .await;
    assert_eq!(take(2, "free"), None, "the second release would end it");
}

#[tokio::test(start_paused = true)]
async fn an_owner_relays_only_after_a_grant_and_says_whether_that_is_done() {
    let mut range = Range::start(Config::default()).await;
    for (key, node, copied, is_relayed, held) in [
        ("k", "a1", "m", false, 1),
        ("l", "a2", "m", false, 2),
        ("l", "unknown", "m", false, 2),
        ("l", "a1", "k", false, 2),
        ("l", "a1", "m", true, 3),
    ] {
        let batch = |id| DecideBatch {
            locks: vec![RangeLockRequest {
                id,
                stream: STREAM,
                wait_ms: 0,
                request: Some(Request::Lock(request(2, Action::Try, key))),
                relayed: vec![RelayedLockRequest {
                    node: node.to_owned(),
                    stream: STREAM,
                    lock: Some(LockRequest {
                        wanted: 0,
                        ..request(2, Action::Renew, copied)
                    }),
                }],
            }],
            ..DecideBatch::default()
        };
        let id = range.decider.send_part(batch).await;
        let answer = range.decider.answer(id).await;
        assert_eq!(
            matches!(answer, decision::Result::Relayed(_)),
            is_relayed,
            "{answer:?}"
        );
        assert_eq!(range.list().await.len(), held, "{key} to {node}");
    }
}
