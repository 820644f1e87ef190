//! Tests commits that touch several ranges: one vote per range and one record, whatever is lost on
//! the way.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_protocol::outcomes::Outcome as Remembered;
use meridian_rpc::KvError;
use meridian_rpc::internal::refused::Reason;
use meridian_rpc::v1::ScanRequest;
use meridian_types::{Attempt, Key, KeyRange, Position, RangeMap, StreamId, Timestamp};
use tokio::time::Instant;

use crate::cluster::{Cluster, Txn};
use crate::world::{Script, Then, VoteScript};

/// Three ranges, divided at `h` and `p`.
async fn cluster() -> Cluster {
    Cluster::with_ranges(&["h", "p"]).await
}

/// A transaction that writes in the first two ranges. Its home is the first.
async fn writer(cluster: &Cluster) -> Txn {
    let mut txn = cluster.begin().await;
    txn.put("a", "1").await.unwrap();
    txn.put("k", "1").await.unwrap();
    txn
}

fn script(cluster: &Cluster, scripts: impl IntoIterator<Item = VoteScript>) {
    let mut core = cluster.world.core();
    core.vote_scripts.entry(StreamId(2)).or_default().extend(scripts);
}

/// The numbers of the attempts that homes received. Checks that all have one start and one home
/// (R1).
fn attempts(cluster: &Cluster) -> Vec<u32> {
    let core = cluster.world.core();
    let fixed: BTreeSet<_> = core
        .attempts
        .iter()
        .map(|(attempt, start)| (attempt.home, *start))
        .collect();
    assert_eq!(fixed.len(), 1, "R1");
    core.attempts.iter().map(|(attempt, _)| attempt.number).collect()
}

/// Checks the versions of both keys in the core.
fn assert_applied_once(cluster: &Cluster, commit: Timestamp) {
    let core = cluster.world.core();
    assert_eq!(core.records, 1);
    for key in ["a", "k"] {
        assert_eq!(
            core.read(key.as_bytes(), Timestamp::MAX).timestamp,
            commit.0,
            "I4"
        );
    }
}

/// Checks that the last attempt can never be decided.
fn assert_given_up(cluster: &Cluster) {
    let core = cluster.world.core();
    let (last, _) = core.attempts.last().unwrap();
    assert!(core.barred_attempts.contains(last), "I9");
    assert_eq!(core.records, 0);
}

#[tokio::test(start_paused = true)]
async fn each_range_gets_its_part_and_the_home_gets_everything() {
    let cluster = cluster().await;
    let mut txn = cluster.serializable().await;
    txn.get("b").await.unwrap();
    let scan = ScanRequest {
        start: "g".into(),
        end: "q".into(),
        ..ScanRequest::default()
    };
    txn.scan(scan).await.unwrap();
    for key in ["a", "i", "j", "z"] {
        txn.put(key, "1").await.unwrap();
    }
    let commit = txn.commit().await.unwrap();
    let core = cluster.world.core();
    let (attempt, _) = core.attempts[0];
    assert_eq!(
        (core.attempts.len(), attempt.home),
        (1, StreamId(2)),
        "most writes"
    );
    let part = |stream| core.votes[&(attempt, StreamId(stream))].clone().unwrap();
    let range = |start: &str, end: &str| KeyRange::new(start.into(), end.into());
    assert_eq!(part(1).keys, ["a"].map(Key::from));
    assert_eq!(part(1).reads, [KeyRange::point("b".into()), range("g", "h")]);
    assert_eq!(part(3).keys, ["z"].map(Key::from));
    assert_eq!(part(3).reads, [range("p", "q")]);
    assert_eq!(core.prepares.len(), 2);
    for key in ["a", "i", "j", "z"] {
        assert_eq!(
            core.read(key.as_bytes(), Timestamp::MAX).timestamp,
            commit.0,
            "I4"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn reads_in_another_range_are_checked_there() {
    let cluster = cluster().await;
    let mut skew = [cluster.serializable().await, cluster.serializable().await];
    for txn in &mut skew {
        txn.get("a").await.unwrap();
        txn.get("k").await.unwrap();
    }
    let [first, second] = &mut skew;
    first.put("a", "1").await.unwrap();
    second.put("k", "1").await.unwrap();
    first.commit().await.unwrap();
    let error = second.commit().await.unwrap_err();
    assert!(matches!(error, KvError::Conflict { .. }), "{error}");
}

#[tokio::test(start_paused = true)]
async fn prepares_are_sent_until_they_are_answered() {
    for scripts in [
        vec![VoteScript::LoseReply],
        vec![VoteScript::LoseRequest, VoteScript::LoseRequest],
        vec![
            VoteScript::Refuse(Reason::NotReady),
            VoteScript::Refuse(Reason::Overloaded),
        ],
        vec![VoteScript::Moved("adj-3"), VoteScript::Moved("adj")],
    ] {
        let cluster = cluster().await;
        script(&cluster, scripts.clone());
        let commit = writer(&cluster).await.commit().await.unwrap();
        assert_applied_once(&cluster, commit);
        assert_eq!(attempts(&cluster), [1], "{scripts:?}");
        let sent = cluster.world.core().prepares.len();
        // A vote whose reply is lost may lead to a decision before the prepare is repeated.
        let is_voted = matches!(scripts[0], VoteScript::LoseReply);
        assert!(sent == scripts.len() + 1 || is_voted, "{scripts:?} {sent}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_permanent_refusal_is_reported_once_the_attempt_is_aborted() {
    for (no, reason, code) in [
        (VoteScript::No(Reason::Conflict), Reason::Conflict, "CONFLICT"),
        (VoteScript::Refuse(Reason::Conflict), Reason::Conflict, "CONFLICT"),
        (
            VoteScript::Refuse(Reason::SnapshotTooOld),
            Reason::SnapshotTooOld,
            "SNAPSHOT_TOO_OLD",
        ),
        (
            VoteScript::Refuse(Reason::StartAhead),
            Reason::StartAhead,
            "UNAVAILABLE",
        ),
    ] {
        let cluster = cluster().await;
        // Longer than this test may take, so that the home does not give up by itself.
        cluster.world.core().vote_timeout = Duration::from_secs(30);
        script(&cluster, [no]);
        let begun = Instant::now();
        let error = writer(&cluster).await.commit().await.unwrap_err();
        assert!(
            error.is_definite() && error.reason() == code,
            "{reason:?}: {error}"
        );
        assert_given_up(&cluster);
        assert_eq!(attempts(&cluster), [1]);
        assert!(begun.elapsed() < Duration::from_secs(3), "{reason:?}");
    }
}

/// Another query processor ran the transaction and it committed. The other range refuses because of
/// the transaction's own write.
#[tokio::test(start_paused = true)]
async fn the_outcome_at_the_home_overrides_a_participants_refusal() {
    let cluster = cluster().await;
    script(&cluster, [VoteScript::No(Reason::Conflict)]);
    cluster.world.script([Script::Slow(Duration::from_millis(50))]);
    let mut txn = writer(&cluster).await;
    let world = cluster.world.clone();
    let other_run = tokio::spawn(async move {
        loop {
            tokio::time::sleep(Duration::from_millis(1)).await;
            let mut core = world.core();
            let Some((attempt, start)) = core.attempts.first().copied() else {
                continue;
            };
            let request = crate::world::request(Attempt { number: 9, ..attempt }, start, &["a", "k"], "1");
            core.decide(&request, &world.clock);
            return;
        }
    });
    let commit = txn.commit().await.unwrap();
    other_run.await.unwrap();
    assert_applied_once(&cluster, commit);
}

#[tokio::test(start_paused = true)]
async fn temporary_refusals_are_retried_without_the_client_noticing() {
    for (no, at_home) in [
        (Some(VoteScript::No(Reason::Held)), None),
        (Some(VoteScript::Refuse(Reason::Held)), None),
        (Some(VoteScript::LoseVote), None),
        (None, Some(Script::Refuse(Reason::Held))),
        (None, Some(Script::Refuse(Reason::GaveUp))),
    ] {
        let cluster = cluster().await;
        cluster.world.core().vote_timeout = Duration::from_millis(100);
        script(&cluster, no);
        cluster.world.script(at_home.clone());
        let commit = writer(&cluster).await.commit().await.unwrap();
        assert_applied_once(&cluster, commit);
        assert_eq!(attempts(&cluster), [1, 2], "{no:?} {at_home:?}");
        // The first attempt's votes can be released now.
        let core = cluster.world.core();
        let first = core.attempts[0].0;
        let is_over = core.barred_attempts.contains(&first) || at_home.is_some();
        assert!(is_over, "{no:?} {at_home:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_missing_vote_aborts_the_transaction_at_the_deadline() {
    for scripts in [
        vec![VoteScript::Silent; 1],
        vec![VoteScript::LoseRequest; 10_000],
        vec![VoteScript::LoseVote; 10_000],
        vec![VoteScript::No(Reason::Held); 10_000],
    ] {
        let cluster = cluster().await;
        cluster.world.core().vote_timeout = Duration::from_secs(30);
        let what = scripts[0];
        script(&cluster, scripts);
        let mut txn = writer(&cluster).await;
        let begun = Instant::now();
        let error = txn.commit_within(Duration::from_millis(400)).await.unwrap_err();
        assert!(error.is_definite(), "{what:?}: {error}");
        assert!(begun.elapsed() < Duration::from_millis(800), "{what:?}");
        assert_given_up(&cluster);
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_is_known_as_soon_as_the_journal_node_reports_it() {
    for then in [Then::Silent, Then::Break] {
        for epochs_later in [0, 1] {
            let cluster = cluster().await;
            cluster.world.script([Script::Decided(then)]);
            // The owner does not answer the question about the outcome in time.
            let pending = if epochs_later == 0 { 1_000_000 } else { 3 };
            cluster.world.core().pending = pending;
            let (world, committed) = (cluster.world.clone(), cluster.committed.clone());
            let journal = tokio::spawn(async move {
                loop {
                    tokio::time::sleep(Duration::from_millis(5)).await;
                    let core = world.core();
                    let Some((attempt, _)) = core.attempts.first() else {
                        continue;
                    };
                    let Some(Remembered::Committed { lsn, .. }) =
                        core.adjudication.outcomes().get(attempt.txn)
                    else {
                        continue;
                    };
                    let position = Position::new(attempt.home_epoch.0 + epochs_later, lsn.0);
                    committed.learn(attempt.home, position);
                    return;
                }
            });
            let begun = Instant::now();
            let commit = writer(&cluster).await.commit().await.unwrap();
            assert!(
                begun.elapsed() < Duration::from_secs(1),
                "{then:?} {epochs_later}"
            );
            journal.await.unwrap();
            assert_applied_once(&cluster, commit);
            assert_eq!(attempts(&cluster), [1]);
            let told_early = cluster.figure("commits_told_by_journal");
            assert_eq!(told_early, 1 - epochs_later, "{then:?}");
        }
    }
}

/// Attempt n + 1 may begin only after attempt n is definitely aborted.
#[tokio::test(start_paused = true)]
async fn a_new_epoch_gets_a_new_attempt_after_the_previous_one_has_ended() {
    let cluster = cluster().await;
    // The first attempt may still be under way when the next owner is found.
    cluster.world.script([Script::Refuse(Reason::NotReady)]);
    let world = cluster.world.clone();
    let takeover = tokio::spawn(async move {
        while world.core().attempts.is_empty() {
            tokio::task::yield_now().await;
        }
        let mut core = world.core();
        core.epoch = core.epoch.next();
    });
    let commit = writer(&cluster).await.commit().await.unwrap();
    takeover.await.unwrap();
    assert_applied_once(&cluster, commit);
    let core = cluster.world.core();
    let (first, last) = (core.attempts[0].0, core.attempts.last().unwrap().0);
    assert_eq!((first.home_epoch.0, last.home_epoch.0), (1, 2));
    if last.number > first.number {
        let of_the_last = core
            .attempts
            .iter()
            .position(|(attempt, _)| *attempt == last)
            .unwrap();
        let refused_by_epoch = core.attempts[..of_the_last]
            .iter()
            .filter(|(attempt, _)| *attempt == first)
            .count()
            > 1;
        let asked = core
            .asked
            .iter()
            .any(|(attempt, received)| *attempt == first && *received <= of_the_last);
        assert!(asked || refused_by_epoch, "{:?} {:?}", core.asked, core.attempts);
    }
}

#[tokio::test(start_paused = true)]
async fn the_home_is_the_farthest_once_delays_are_known() {
    let cluster = cluster().await;
    cluster.world.core().delays = [("adj-2", Duration::from_millis(40))].into();
    writer(&cluster).await.commit().await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    let mut txn = cluster.begin().await;
    for key in ["a", "b", "k", "z"] {
        txn.put(key, "2").await.unwrap();
    }
    txn.commit().await.unwrap();
    let core = cluster.world.core();
    let homes: Vec<u64> = core.attempts.iter().map(|(attempt, _)| attempt.home.0).collect();
    assert_eq!(homes, [1, 2]);
}

/// Keys move to another stream between two attempts. The home stays the same (R1).
#[tokio::test(start_paused = true)]
async fn the_next_attempt_uses_the_changed_range_map() {
    let cluster = cluster().await;
    cluster.world.script([Script::Refuse(Reason::NotReady)]);
    let mut split = RangeMap::divided(["h", "j", "p"].map(Key::from), |_| vec!["adj-3".into()]);
    split.version = 2;
    // The range from `j` on is new.
    split.entries[2].stream = StreamId(4);
    split.entries[3].stream = StreamId(3);
    cluster.world.core().owners.insert(StreamId(4), "adj-3");
    let mut txn = writer(&cluster).await;
    let (world, map) = (cluster.world.clone(), cluster.map.clone());
    let change = tokio::spawn(async move {
        while world.core().attempts.is_empty() {
            tokio::task::yield_now().await;
        }
        map.send_replace(std::sync::Arc::new(split));
    });
    script(&cluster, vec![VoteScript::Silent; 100]);
    let commit = txn.commit().await.unwrap();
    change.await.unwrap();
    assert_applied_once(&cluster, commit);
    let core = cluster.world.core();
    let (last, _) = core.attempts.last().unwrap();
    // All prepares of one attempt use the same ranges.
    assert_eq!((last.home, last.number), (StreamId(1), 2));
    let (first, _) = core.attempts[0];
    assert!(core.barred_attempts.contains(&first));
    assert_eq!(
        core.votes[&(*last, StreamId(4))].clone().unwrap().keys,
        ["k"].map(Key::from)
    );
}
