use super::*;
use bytes::Bytes;
use meridian_rpc::internal::{DeletedRange, FeedEntry, StreamLsn, WriteRecord, WriteSet};

fn entry(epoch: u64, lsn: u64, kind: Kind, timestamp: u64, keys: &[&'static str]) -> FeedEvent {
    deleting(epoch, lsn, kind, timestamp, keys, None)
}

fn deleting(
    epoch: u64,
    lsn: u64,
    kind: Kind,
    timestamp: u64,
    keys: &[&'static str],
    deleted: Option<(&'static str, &'static str)>,
) -> FeedEvent {
    let writes = keys.iter().map(|key| WriteRecord {
        key: Bytes::from_static(key.as_bytes()),
        value: Some(Bytes::from_static(b"v")),
    });
    let deleted = deleted.map(|(start, end)| DeletedRange {
        start: start.into(),
        end: end.into(),
    });
    let payload = write_set::encode(&WriteSet {
        writes: writes.collect(),
        deleted: deleted.into_iter().collect(),
    });
    let entry = Entry {
        epoch,
        lsn,
        kind: kind as i32,
        timestamp,
        txn: Bytes::new(),
        payload,
    };
    FeedEvent {
        event: Some(Event::Entry(FeedEntry {
            stream: 1,
            entry: Some(entry),
        })),
    }
}

fn closed_ts(closed: u64, after: u64) -> FeedEvent {
    let after = vec![StreamLsn {
        stream: 1,
        lsn: after,
    }];
    FeedEvent {
        event: Some(Event::Closure(Closure {
            range: 1,
            epoch: 1,
            closed,
            after,
        })),
    }
}

fn intake() -> (Intake, RangeMap) {
    (
        Intake::new(KeyRange::all(), BTreeMap::new()),
        RangeMap::single(vec![]),
    )
}

fn is_broken(result: Result<(), FeedFault>) -> bool {
    matches!(result, Err(FeedFault::Broken(_)))
}

#[test]
fn entries_of_every_kind_advance_the_position() {
    let (mut intake, map) = intake();
    intake.take(entry(1, 1, Kind::Opened, 0, &[]), &map).unwrap();
    intake
        .take(entry(1, 2, Kind::Commit, 10, &["a", "b"]), &map)
        .unwrap();
    intake
        .take(entry(1, 2, Kind::Commit, 10, &["a", "b"]), &map)
        .unwrap();
    intake.take(entry(2, 3, Kind::Lease, 99, &[]), &map).unwrap();
    let gathered = intake.drain();
    assert_eq!(
        (gathered.batch.versions.len(), gathered.entries),
        (2, 3),
        "a repeated entry is applied once"
    );
    let expected = Progress {
        position: Position::new(2, 3),
        last_commit: Timestamp(10),
    };
    assert_eq!(gathered.batch.progress, [(StreamId(1), expected)].into());
    assert!(intake.drain().batch.is_empty());
}

#[test]
fn gaps_falling_commits_and_unknown_kinds_break_the_feed() {
    let (mut intake, map) = intake();
    intake.take(entry(3, 1, Kind::Commit, 10, &["a"]), &map).unwrap();
    assert!(
        is_broken(intake.take(entry(3, 3, Kind::Commit, 20, &["a"]), &map)),
        "gap"
    );
    assert!(
        is_broken(intake.take(entry(2, 2, Kind::Commit, 20, &["a"]), &map)),
        "epoch falls"
    );
    assert!(
        is_broken(intake.take(entry(3, 2, Kind::Commit, 10, &["a"]), &map)),
        "I3"
    );
    assert!(
        is_broken(intake.take(entry(3, 2, Kind::Unspecified, 20, &["a"]), &map)),
        "kind"
    );
    assert!(is_broken(intake.take(FeedEvent { event: None }, &map)), "nothing");
    let mut garbled = entry(3, 2, Kind::Commit, 20, &["a"]);
    if let Some(Event::Entry(FeedEntry {
        entry: Some(entry), ..
    })) = &mut garbled.event
    {
        entry.payload = Bytes::from_static(b"\xff\xff");
    }
    assert!(is_broken(intake.take(garbled, &map)), "payload");
    assert_eq!(intake.lsn(StreamId(1)), Lsn(1));
    assert_eq!(intake.drain().batch.versions.len(), 1);
    intake.take(entry(3, 2, Kind::Commit, 11, &["a"]), &map).unwrap();
}

#[test]
fn a_write_at_or_below_a_closed_timestamp_is_a_violation() {
    let (mut intake, map) = intake();
    intake.take(closed_ts(10, 0), &map).unwrap();
    let late = intake.take(entry(1, 1, Kind::Commit, 10, &["a"]), &map);
    assert!(matches!(late, Err(FeedFault::Violation(_))), "{late:?}");
    intake.take(entry(1, 1, Kind::Commit, 11, &["a"]), &map).unwrap();
}

#[test]
fn a_violation_leaves_only_the_earlier_writes_in_the_batch() {
    for is_published in [false, true] {
        let (mut intake, map) = intake();
        let commit = |lsn, at| deleting(1, lsn, Kind::Commit, at, &["c"], Some(("a", "b")));
        intake.take(commit(1, 9), &map).unwrap();
        if is_published {
            let mut closed = ClosedMap::new();
            closed.close(RangeId(1), Timestamp(10));
            intake.published = Some(watch::channel(closed).1);
        } else {
            intake.take(closed_ts(10, 1), &map).unwrap();
        }
        let late = intake.take(commit(2, 10), &map);
        assert!(matches!(late, Err(FeedFault::Violation(_))), "{late:?}");
        let batch = intake.drain().batch;
        let written: Vec<_> = batch.versions.iter().map(|write| write.timestamp.0).collect();
        let deleted: Vec<_> = batch.deletions.iter().map(|range| range.timestamp.0).collect();
        assert_eq!((written, deleted), (vec![9], vec![9]));
    }
}

#[test]
fn writes_of_other_keys_are_dropped_but_their_entries_count() {
    let mut intake = Intake::new(KeyRange::new("b".into(), "d".into()), BTreeMap::new());
    let map = RangeMap::single(vec![]);
    intake
        .take(entry(1, 1, Kind::Commit, 9, &["a", "b", "cz", "d"]), &map)
        .unwrap();
    intake.take(entry(1, 2, Kind::Commit, 10, &["x"]), &map).unwrap();
    let batch = intake.drain().batch;
    let keys: Vec<_> = batch.versions.iter().map(|write| write.key.to_string()).collect();
    assert_eq!(keys, ["b", "cz"]);
    assert_eq!(intake.lsn(StreamId(1)), Lsn(2));
}

#[test]
fn deletions_are_cut_to_the_keys_of_the_node_and_stay_above_closed_timestamps() {
    let mut intake = Intake::new(KeyRange::new("b".into(), "d".into()), BTreeMap::new());
    let map = RangeMap::single(vec![]);
    let delete = |lsn, at, start, end| deleting(1, lsn, Kind::Commit, at, &["c"], Some((start, end)));
    intake.take(delete(1, 9, "a", "c"), &map).unwrap();
    intake.take(delete(2, 10, "d", "z"), &map).unwrap();
    let batch = intake.drain().batch;
    let expected = RangeDeletion {
        timestamp: Timestamp(9),
        keys: KeyRange::new("b".into(), "c".into()),
    };
    assert_eq!((batch.deletions, batch.versions.len()), (vec![expected], 2));
    intake.offer(answered_but_for(30, 3, 2, &["c"]));
    let late = intake.take(delete(3, 30, "b", ""), &map);
    assert!(matches!(late, Err(FeedFault::Violation(_))), "{late:?}");
    intake.take(delete(3, 31, "b", ""), &map).unwrap();
}

fn answered(closed: u64, after: u64) -> OwnerAnswer {
    match closed_ts(closed, after).event {
        Some(Event::Closure(closed_ts)) => OwnerAnswer {
            stream: StreamId(1),
            closed_ts,
            in_flight: None,
        },
        _ => unreachable!("made as one"),
    }
}

/// An answer that also names the keys in flight after `applied`.
fn answered_but_for(closed: u64, after: u64, applied: u64, keys: &[&str]) -> OwnerAnswer {
    let in_flight = InFlight {
        applied: Lsn(applied),
        keys: Arc::new(keys.iter().map(|key| Key::from(*key)).collect()),
    };
    OwnerAnswer {
        in_flight: Some(in_flight),
        ..answered(closed, after)
    }
}

#[test]
fn a_range_is_closed_except_for_the_keys_of_entries_in_flight() {
    let (mut intake, map) = intake();
    intake.take(entry(1, 1, Kind::Commit, 9, &["a"]), &map).unwrap();
    // The answer is still valid although the node has applied another entry since it asked.
    intake.offer(answered_but_for(30, 3, 0, &["b", "c"]));
    let gathered = intake.drain();
    assert!(gathered.closed_timestamps.is_empty());
    let [closed] = &gathered.closed_except[..] else {
        panic!("{gathered:?}")
    };
    assert_eq!((closed.range, closed.through), (RangeId(1), Timestamp(30)));
    assert_eq!(format!("{:?}", closed.keys), r#"{"b", "c"}"#);
    intake.take(entry(1, 2, Kind::Commit, 11, &["b"]), &map).unwrap();
    // Other keys may not be written any more (I6).
    let late = intake.take(entry(1, 3, Kind::Commit, 12, &["d"]), &map);
    assert!(matches!(late, Err(FeedFault::Violation(_))), "{late:?}");
    intake.take(entry(1, 3, Kind::Commit, 12, &["c"]), &map).unwrap();
    assert_eq!(intake.drain().closed_timestamps, [(RangeId(1), Timestamp(30))]);
}

#[test]
fn keys_in_flight_are_ignored_if_the_node_lacks_other_entries() {
    let (mut intake, _) = intake();
    // The owner's answer assumes an entry that this node lacks, because it restarted since.
    intake.offer(answered_but_for(30, 3, 2, &["b"]));
    let mut elsewhere = answered_but_for(40, 3, 0, &["b"]);
    elsewhere.closed_ts.after.push(StreamLsn { stream: 2, lsn: 1 });
    intake.offer(elsewhere);
    assert!(intake.drain().closed_except.is_empty());
}

#[test]
fn a_closed_timestamp_from_an_owner_waits_for_the_entries_that_it_depends_on() {
    let (mut intake, map) = intake();
    // Several answers, each slightly ahead of the feed: none is lost.
    for lsn in 1..=3 {
        intake.offer(answered(lsn * 10, lsn));
    }
    assert!(intake.drain().closed_timestamps.is_empty());
    intake.take(entry(1, 1, Kind::Commit, 9, &["a"]), &map).unwrap();
    assert_eq!(intake.drain().closed_timestamps, [(RangeId(1), Timestamp(10))]);
    intake.take(entry(1, 2, Kind::Commit, 11, &["a"]), &map).unwrap();
    intake.take(entry(1, 3, Kind::Commit, 21, &["a"]), &map).unwrap();
    let closed_timestamps = intake.drain().closed_timestamps;
    assert_eq!(
        closed_timestamps,
        [(RangeId(1), Timestamp(20)), (RangeId(1), Timestamp(30))]
    );
    intake.offer(answered(40, 3));
    assert_eq!(
        intake.drain().closed_timestamps,
        [(RangeId(1), Timestamp(40))],
        "at once"
    );
    // From now on, a write at or below it violates I6.
    let late = intake.take(entry(1, 4, Kind::Commit, 40, &["a"]), &map);
    assert!(matches!(late, Err(FeedFault::Violation(_))), "{late:?}");
}

#[test]
fn a_closed_timestamp_before_its_entries_breaks_the_feed() {
    let (mut intake, map) = intake();
    assert!(is_broken(intake.take(closed_ts(10, 1), &map)));
    assert!(intake.drain().closed_timestamps.is_empty());
    intake.take(entry(1, 1, Kind::Commit, 9, &["a"]), &map).unwrap();
    intake.take(closed_ts(10, 1), &map).unwrap();
    assert_eq!(intake.drain().closed_timestamps, [(RangeId(1), Timestamp(10))]);
}

fn skipped(stream: u64, after_lsn: u64, (epoch, lsn): (u64, u64), last_commit: u64) -> FeedEvent {
    let run = SkippedEntries {
        stream,
        after_lsn,
        last: Some(Position::new(epoch, lsn).into()),
        last_commit,
    };
    FeedEvent {
        event: Some(Event::Skipped(run)),
    }
}

#[test]
fn a_run_of_skipped_entries_is_checked_and_counts_like_its_entries() {
    let (mut intake, map) = intake();
    intake.offer(answered(60, 5));
    intake.take(skipped(1, 0, (2, 3), 30), &map).unwrap();
    for (run, what) in [
        (skipped(1, 4, (2, 5), 50), "gap"),
        (skipped(1, 3, (1, 5), 50), "epoch falls"),
        (skipped(1, 3, (2, 5), 30), "I3"),
        (skipped(1, 3, (2, 3), 0), "empty"),
        (entry(2, 4, Kind::Commit, 30, &["a"]), "I3 after a run"),
    ] {
        assert!(is_broken(intake.take(run, &map)), "{what}");
    }
    // A run may begin with entries that were taken before, and may have no commit.
    intake.take(skipped(1, 1, (2, 4), 30), &map).unwrap();
    intake.take(skipped(1, 4, (2, 5), 0), &map).unwrap();
    let gathered = intake.drain();
    let expected = Progress {
        position: Position::new(2, 5),
        last_commit: Timestamp(30),
    };
    assert_eq!(gathered.batch.progress, [(StreamId(1), expected)].into());
    assert_eq!(
        (gathered.entries, gathered.closed_timestamps),
        (5, vec![(RangeId(1), Timestamp(60))])
    );
}

#[test]
fn a_closed_timestamp_of_one_feed_waits_for_the_entries_of_the_others() {
    let (mut intake, map) = intake();
    intake.has_partial_feeds = true;
    let mut early = answered(10, 0).closed_ts;
    early
        .after
        .extend([2, 3].map(|stream| StreamLsn { stream, lsn: 2 }));
    let event = Some(Event::Closure(early));
    intake.take(FeedEvent { event }, &map).unwrap();
    for (stream, lsn) in [(2, 1), (2, 2), (3, 1), (3, 2)] {
        assert!(intake.awaits(|awaited| awaited == StreamId(stream)));
        assert!(intake.drain().closed_timestamps.is_empty());
        intake.take(skipped(stream, lsn - 1, (1, lsn), 0), &map).unwrap();
    }
    assert_eq!(intake.drain().closed_timestamps, [(RangeId(1), Timestamp(10))]);
    assert!(!intake.awaits(|_| true));
}
