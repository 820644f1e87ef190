//! When reads are answered and when they are refused.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_rpc::KvError;
use meridian_rpc::internal::storage_read::Read;
use meridian_rpc::internal::storage_read_reply::Result as Answer;
use meridian_rpc::internal::{ClosedQuery, GetKeys, ScanKeys, StorageRead};
use meridian_rpc::v1::Predicate;
use meridian_rpc::v1::predicate::Op;
use meridian_storage::store::{Base, Direction, VersionWrite};
use meridian_storage::{Config, Origin};
use meridian_types::{Key, KeyRange, Timestamp};

use crate::journal::Mood;
use crate::owner::Manner;
use crate::world::{BOUND, NOW, World, eventually, get, got, latest};

const A_WHILE: Duration = Duration::from_millis(60);

#[tokio::test]
async fn a_read_waits_for_the_closed_timestamp_and_then_misses_nothing() {
    let world = World::new();
    let node = world.start(world.config());
    world.owners[0].manner.send_replace(Manner::Waits);
    world.commit(NOW - 200, &[("k", Some("old"))]);
    world.close(NOW - 150);
    eventually("applied", || node.applied_lsn() == 1).await;
    let mut reader = node.reader().await;
    let id = reader.send(vec![get("k", NOW - 100)]).await[0];
    assert!(reader.is_unanswered(id, A_WHILE).await, "not closed through it");
    // A transaction decided before the range was closed and recorded while the read waits.
    world.commit(NOW - 100, &[("k", Some("new"))]);
    eventually("applied", || node.applied_lsn() == 2).await;
    assert!(
        reader.is_unanswered(id, A_WHILE).await,
        "applied, but another one could still come"
    );
    world.close(NOW - 101);
    eventually("closed", || node.closed() == NOW - 101).await;
    assert!(reader.is_unanswered(id, A_WHILE).await, "one below what it needs");
    world.close(NOW - 100);
    // The read includes its own timestamp, and first waits for the clock's bound (R4).
    world.clock.advance(Duration::from_nanos(2 * BOUND));
    assert_eq!(
        got(reader.answer(id).await.unwrap()).values[0].value.as_deref(),
        Some(&b"new"[..])
    );
    assert_eq!(reader.get("k", NOW - 101).await.unwrap().as_deref(), Some("old"));
}

#[tokio::test]
async fn the_shortcut_answers_only_what_the_stream_would_answer_at_once() {
    let world = World::new();
    let node = world.start(world.config());
    world.owners[0].manner.send_replace(Manner::Waits);
    world.commit(NOW - 200, &[("k", Some("v"))]);
    world.close(NOW - 150);
    eventually("closed", || node.closed() == NOW - 150).await;
    let shortcut = node.shortcut().await.unwrap();
    let read = |at| shortcut(&get("k", at)).map(|reply| got(reply.result.unwrap()).values.remove(0).value);
    assert_eq!(read(NOW - 201), Some(None));
    assert_eq!(read(NOW - 150), None, "the version may be in the future (R4)");
    world.clock.advance(Duration::from_nanos(2 * BOUND));
    assert_eq!(read(NOW - 150), Some(Some("v".into())));
    assert_eq!(read(NOW - 149), None, "not closed (R5)");
    assert_eq!((node.figure("reads"), node.figure("reads_open")), (2, 0));
    node.stop().await;
    assert_eq!(read(NOW - 150), None, "the node has stopped");
}

#[tokio::test]
async fn the_shortcut_answers_a_scan_without_a_limit_only_if_it_is_short() {
    let world = World::new();
    let node = world.start(world.config());
    world.owners[0].manner.send_replace(Manner::Waits);
    let keys: Vec<String> = (0..200).map(|number| format!("{number:03}")).collect();
    let writes: Vec<_> = keys.iter().map(|key| (key.as_str(), Some("v"))).collect();
    world.commit(NOW - 200, &writes);
    world.close(NOW - 150);
    eventually("closed", || node.closed() == NOW - 150).await;
    world.clock.advance(Duration::from_nanos(2 * BOUND));
    let shortcut = node.shortcut().await.unwrap();
    let page_before = |end: &'static str| {
        let read = Some(Read::Scan(ScanKeys {
            end: end.into(),
            ..ScanKeys::default()
        }));
        match shortcut(&StorageRead {
            read,
            ..get("", NOW - 150)
        })?
        .result
        {
            Some(Answer::Page(page)) => Some((page.rows.len(), page.more)),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(
        (page_before("100"), page_before("150")),
        (Some((100, false)), None)
    );
}

#[tokio::test]
async fn a_fork_offers_no_shortcut_because_its_reads_may_wait_for_the_archive() {
    #[derive(Debug)]
    struct Empty;
    impl Base for Empty {
        fn at(&self) -> Timestamp {
            Timestamp::ZERO
        }

        fn page(
            &self,
            _: &KeyRange,
            _: Direction,
            _: usize,
        ) -> Result<(Vec<VersionWrite>, Option<Key>), String> {
            Ok((Vec::new(), None))
        }
    }
    let world = World::new();
    let node = world.start(Config {
        origin: Origin::Fork(Arc::new(Empty)),
        ..world.config()
    });
    assert!(node.shortcut().await.is_none());
}

#[tokio::test]
async fn one_request_to_close_serves_all_waiting_reads() {
    let world = World::new();
    let node = world.start(world.config());
    let owner = &world.owners[0];
    owner.manner.send_replace(Manner::Waits);
    let mut reader = node.reader().await;
    let first = reader.send(vec![get("k", NOW - 50)]).await;
    eventually("asked", || owner.asked() == [NOW - 50]).await;
    let others = reader.send((0..50).map(|n| get("k", NOW - n)).collect()).await;
    let mut second = node.reader().await;
    let more = second.send(vec![get("k", NOW - 7)]).await;
    eventually("parked", || node.figure("reads_waited") == 52).await;
    owner.manner.send_replace(Manner::Closes);
    for id in first.into_iter().chain(others) {
        reader.answer(id).await.unwrap();
    }
    second.answer(more[0]).await.unwrap();
    assert_eq!(
        owner.asked(),
        [NOW - 50, NOW],
        "the second for the highest of all that came meanwhile"
    );
    assert_eq!(owner.max_in_flight.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn requests_to_close_are_repeated_when_the_owner_fails_moves_or_must_wait() {
    for manner in [
        Manner::Fails,
        Manner::Deposed("a2"),
        Manner::Deposed(""),
        Manner::OnlyThrough(NOW - 500),
    ] {
        let world = World::new();
        let node = world.start(world.config());
        let owner = &world.owners[0];
        owner.manner.send_replace(manner.clone());
        world.commit(NOW - 3_000_000, &[("k", Some("v"))]);
        let mut reader = node.reader().await;
        let id = reader.send(vec![get("k", NOW)]).await[0];
        if manner == Manner::Deposed("a2") {
            reader.answer(id).await.unwrap();
            assert_eq!(world.owners[1].asked(), [NOW]);
            continue;
        }
        eventually("asked again", || owner.asked().len() >= 3).await;
        owner.manner.send_replace(Manner::Closes);
        reader.answer(id).await.unwrap();
    }
}

#[tokio::test]
async fn requests_to_close_share_a_stream_and_are_single_calls_after_it_has_failed() {
    let world = World::new();
    let node = world.start(Config {
        close_timeout_ms: 60_000,
        ..world.config()
    });
    let owner = &world.owners[0];
    let streamed = || *owner.streamed.lock();
    let mut reader = node.reader().await;
    for ago in [90, 80, 70] {
        let id = reader.send(vec![get("k", NOW - ago)]).await[0];
        reader.answer(id).await.unwrap();
    }
    let (streams, requests) = streamed();
    assert!(streams == 1 && requests >= 3, "{:?}", streamed());
    owner.manner.send_replace(Manner::Fails);
    let before = owner.asked().len();
    let id = reader.send(vec![get("k", NOW)]).await[0];
    eventually("asked again", || owner.asked().len() > before + 3).await;
    let after_failure = streamed();
    owner.manner.send_replace(Manner::Closes);
    reader.answer(id).await.unwrap();
    assert_eq!(streamed(), after_failure);
}

#[tokio::test]
async fn a_lost_closed_timestamp_is_requested_again() {
    let world = World::new();
    let node = world.start(world.config());
    let owner = &world.owners[0];
    owner.manner.send_replace(Manner::Loses);
    let mut reader = node.reader().await;
    let id = reader.send(vec![get("k", NOW)]).await[0];
    eventually("asked again", || owner.asked().len() >= 2).await;
    owner.manner.send_replace(Manner::Closes);
    reader.answer(id).await.unwrap();
}

#[tokio::test]
async fn an_owners_answer_closes_the_range_when_its_entries_have_arrived() {
    let world = World::new();
    let node = world.start(world.config());
    let owner = &world.owners[0];
    owner.manner.send_replace(Manner::Answers);
    world.commit(NOW - 3_000_000, &[("k", Some("old"))]);
    let mut reader = node.reader().await;
    assert_eq!(
        reader.get("k", NOW - 2_600_000).await.unwrap().as_deref(),
        Some("old")
    );
    assert_eq!(
        owner.asked(),
        [NOW - 2_600_000],
        "and the journal was told nothing"
    );
    // The owner has more entries than the feed has delivered, so its answer counts later.
    let fed = node.applied_lsn();
    for journal in &world.journals {
        journal.mood.send_replace(Mood::Silent);
    }
    world.commit(NOW - 2_500_000, &[("k", Some("new"))]);
    let id = reader.send(vec![get("k", NOW - 2_000_000)]).await[0];
    eventually("asked again", || owner.asked().len() >= 3).await;
    assert_eq!((node.applied_lsn(), node.closed()), (fed, NOW - 2_600_000));
    for journal in &world.journals {
        journal.mood.send_replace(Mood::Well);
    }
    assert_eq!(
        got(reader.answer(id).await.unwrap()).values[0].value.as_deref(),
        Some(&b"new"[..])
    );
}

#[tokio::test]
async fn the_node_leaves_a_silent_feed_when_the_owner_has_closed_further() {
    let world = World::new();
    world.journals[0].mood.send_replace(Mood::Silent);
    let node = world.start(world.config());
    world.commit(NOW - 3_000_000, &[("k", Some("v"))]);
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", NOW).await.unwrap().as_deref(), Some("v"));
    assert_eq!(world.journals[1].subscriptions(), [0], "from the other node");
}

#[tokio::test]
async fn a_read_that_wakes_a_quiescent_node_makes_it_leave_a_silent_feed() {
    let world = World::new();
    world.journals[0].mood.send_replace(Mood::Silent);
    let node = world.start(world.config());
    eventually("followed", || !world.journals[0].subscriptions().is_empty()).await;
    tokio::time::pause();
    tokio::time::sleep(Duration::from_secs(45)).await;
    tokio::time::resume();
    world.commit(NOW - 3_000_000, &[("k", Some("v"))]);
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", NOW).await.unwrap().as_deref(), Some("v"));
    assert_eq!(world.journals[1].subscriptions(), [0], "from the other node");
}

#[tokio::test]
async fn no_answer_before_the_consulted_versions_are_certainly_past() {
    let world = World::new();
    let node = world.start(world.config());
    // `latest` is NOW + BOUND, so a commit there may be ahead of true time.
    let at = latest(&world);
    world.commit(at - 10, &[("deleted", None), ("k", Some("v"))]);
    world.close(at);
    eventually("closed", || node.closed() == at).await;
    let mut reader = node.reader().await;
    assert_eq!(
        reader.get("other", at).await.unwrap(),
        None,
        "nothing consulted, nothing to wait for"
    );
    let scan = |start: &'static str, end: &'static str, operand: &'static str| StorageRead {
        read: Some(Read::Scan(ScanKeys {
            start: start.into(),
            end: end.into(),
            predicates: vec![Predicate {
                op: Op::Equal as i32,
                operand: operand.into(),
            }],
            ..ScanKeys::default()
        })),
        ..get("k", at)
    };
    let rejecting = scan("k", "", "else");
    let over_a_tombstone = scan("d", "e", "");
    let ids = reader
        .send(vec![
            get("k", at),
            get("deleted", at),
            rejecting,
            over_a_tombstone,
        ])
        .await;
    for id in &ids {
        assert!(
            reader.is_unanswered(*id, Duration::from_millis(20)).await,
            "read {id}"
        );
    }
    // `earliest` is one below the required value.
    world.clock.set(Timestamp(at - 11 + BOUND));
    for id in &ids {
        assert!(
            reader.is_unanswered(*id, Duration::from_millis(20)).await,
            "read {id}"
        );
    }
    world.clock.set(Timestamp(at - 10 + BOUND));
    for id in ids {
        reader.answer(id).await.unwrap();
    }
}

#[tokio::test]
async fn a_deadline_ends_the_wait_and_the_error_names_its_cause() {
    let world = World::new();
    let node = world.start(world.config());
    world.owners[0].manner.send_replace(Manner::Fails);
    let mut reader = node.reader().await;
    let error = reader
        .one(StorageRead {
            timeout_ms: 30,
            ..get("k", NOW)
        })
        .await
        .unwrap_err();
    assert!(
        matches!(&error, KvError::DeadlineExceeded { waiting_for } if waiting_for.contains("range r1")),
        "{error}"
    );
    eventually("released", || node.figure("reads_open") == 0).await;
}

#[tokio::test]
async fn invalid_reads_are_refused() {
    let world = World::new();
    let node = world.start(world.config());
    let mut reader = node.reader().await;
    let ahead = latest(&world) + 1_000_000_001;
    assert!(
        matches!(reader.get("k", ahead).await, Err(KvError::Invalid { .. })),
        "far ahead of the clock"
    );
    let no_question = StorageRead {
        read: None,
        ..get("k", NOW)
    };
    assert!(matches!(
        reader.one(no_question).await,
        Err(KvError::Invalid { .. })
    ));
    let keys = |count: usize, length: usize| StorageRead {
        read: Some(Read::Get(GetKeys {
            keys: vec![vec![b'k'; length].into(); count],
        })),
        ..get("k", NOW)
    };
    assert!(matches!(
        reader.one(keys(10_001, 1)).await,
        Err(KvError::LimitExceeded { .. })
    ));
    assert!(matches!(
        reader.one(keys(1, 16_385)).await,
        Err(KvError::LimitExceeded { .. })
    ));
    assert_eq!(
        got(reader.one(keys(10_000, 5)).await.unwrap()).values.len(),
        10_000
    );
    assert_eq!(got(reader.one(keys(1, 16_384)).await.unwrap()).values.len(), 1);
}

#[tokio::test]
async fn reads_beyond_the_limit_are_refused_and_others_are_served() {
    let world = World::new();
    let node = world.start(Config {
        max_reads: 3,
        ..world.config()
    });
    world.owners[0].manner.send_replace(Manner::Waits);
    let mut reader = node.reader().await;
    let ids = reader.send((0..5).map(|_| get("k", NOW)).collect()).await;
    for id in &ids[3..] {
        let error = reader.answer(*id).await.unwrap_err();
        assert!(
            matches!(error, KvError::Overloaded { retry_after, .. } if !retry_after.is_zero()),
            "{error}"
        );
    }
    world.owners[0].manner.send_replace(Manner::Closes);
    for id in &ids[..3] {
        reader.answer(*id).await.unwrap();
    }
    reader.get("k", NOW).await.unwrap();
}

#[tokio::test]
async fn reads_of_a_disconnected_reader_are_dropped() {
    let world = World::new();
    let node = world.start(world.config());
    world.owners[0].manner.send_replace(Manner::Waits);
    let mut reader = node.reader().await;
    reader.send((0..5).map(|_| get("k", NOW)).collect()).await;
    eventually("parked", || node.figure("reads_open") == 5).await;
    drop(reader);
    eventually("dropped", || node.figure("reads_open") == 0).await;
}

#[tokio::test]
async fn answers_still_arrive_after_the_reader_has_sent_its_last_request() {
    let world = World::new();
    let node = world.start(world.config());
    world.owners[0].manner.send_replace(Manner::Waits);
    let mut reader = node.reader().await;
    let id = reader.send(vec![get("k", NOW)]).await[0];
    eventually("parked", || node.figure("reads_open") == 1).await;
    drop(std::mem::replace(
        &mut reader.requests,
        tokio::sync::mpsc::channel(1).0,
    ));
    world.owners[0].manner.send_replace(Manner::Closes);
    reader.answer(id).await.unwrap();
    assert!(
        reader.answers.message().await.unwrap().is_none(),
        "then the stream ends"
    );
}

#[tokio::test]
async fn the_closed_timestamp_is_answered_without_waiting() {
    let world = World::new();
    let node = world.start(world.config());
    let question = || StorageRead {
        read: Some(Read::Closed(ClosedQuery::default())),
        ..get("k", 0)
    };
    let mut reader = node.reader().await;
    let closed = |answer: Answer| match answer {
        Answer::Closed(answer) => answer.closed,
        other => panic!("{other:?}"),
    };
    assert_eq!(closed(reader.one(question()).await.unwrap()), 0);
    world.close(NOW - 5);
    eventually("closed", || node.closed() == NOW - 5).await;
    assert_eq!(closed(reader.one(question()).await.unwrap()), NOW - 5);
}

/// Refusing each read separately would take many times the size of the request.
#[tokio::test]
async fn a_message_with_too_many_reads_ends_the_stream() {
    let world = World::new();
    let node = world.start(world.config());
    world.close(NOW);
    eventually("closed", || node.closed() == NOW).await;
    let mut reader = node.reader().await;
    let read = get("k", NOW);
    reader.send(vec![read.clone(); 16_384]).await;
    assert_eq!(reader.get("k", NOW).await.unwrap(), None);
    reader.send(vec![read; 16_385]).await;
    let status = loop {
        match reader.answers.message().await {
            Ok(answers) => assert!(answers.is_some(), "ended without a reason"),
            Err(status) => break status,
        }
    };
    let error = KvError::from_status(&status);
    assert!(
        matches!(error, Some(KvError::LimitExceeded { got: 16_385, .. })),
        "{status}"
    );
    assert_eq!(node.figure("reads_open"), 0);
}

/// R16: the node notifies the owner that its range is read, even if the read does not wait. It does
/// so only occasionally, and not for old snapshots.
#[tokio::test]
async fn owners_learn_that_their_range_is_read_and_through_which_journal_node() {
    let world = World::new();
    world.commit(NOW - 3_000_000_000, &[("k", Some("1"))]);
    world.close(NOW);
    let node = world.start(world.config());
    eventually("closed", || node.closed() == NOW).await;
    let mut reader = node.reader().await;
    let owner = &world.owners[0];
    reader.get("k", NOW - 2_000_000_000).await.unwrap();
    for _ in 0..10 {
        reader.get("k", NOW).await.unwrap();
    }
    eventually("reported", || owner.asked() == [NOW]).await;
    assert_eq!(*owner.read_through.lock(), "j1");
    tokio::time::sleep(Duration::from_millis(1_050)).await;
    reader.get("k", NOW).await.unwrap();
    eventually("told again", || owner.asked() == [NOW, NOW]).await;
}
