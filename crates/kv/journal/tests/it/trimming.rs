//! Trimming: what goes, what stays, and what a crash during a trimming leaves.

use std::sync::Arc;

use meridian_journal::files::Files;
use meridian_journal::files::{Fault, MemoryFiles};
use meridian_journal::wal::{BASE_FILE, NEW_BASE_FILE, segment_name, segment_number, segment_of_file};
use meridian_journal::{Config, StartError, disk};
use meridian_rpc::internal::append_reply::Result as Reply;
use meridian_rpc::internal::commit_log_client::CommitLogClient;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::feed_event::Event;
use meridian_rpc::internal::{
    AppendRequest, CheckpointedRequest, CommittedPosition, Entry, FeedRequest, FeedStart, FetchRequest,
    HoldRequest, LogBase, MeasureHoldsRequest, ReadRequest, ReadResponse, SlotHoldRequest,
};
use meridian_types::{ClusterVersion, KeyRange, Member, MemberState, Members, RangeMap, Role};
use tonic::Code;

use crate::support::*;

/// The age of every commit in these tests.
const AGE: u64 = 1_000_000_000;

fn config() -> Config {
    Config {
        segment_bytes: 4 << 10,
        tail_bytes: 0,
        trim_min_age_ms: 400,
        storage_nodes: vec!["s1".into(), "s2".into()],
        ..small_config()
    }
}

async fn start(world: &World, files: &MemoryFiles) -> Node {
    world
        .try_start(config(), "j1", Arc::new(files.clone()))
        .await
        .unwrap()
}

fn old_commit(epoch: u64, lsn: u64) -> Entry {
    Entry {
        timestamp: NOW - AGE + lsn,
        ..commit(epoch, lsn, &[7; 500])
    }
}

fn old_lease(epoch: u64, lsn: u64) -> Entry {
    Entry {
        kind: Kind::Lease.into(),
        ..opened(epoch, lsn)
    }
}

/// Commits that fill more than half of a segment each, with a lease after every nine.
fn log() -> Vec<Entry> {
    log_to(60)
}

fn log_to(last: u64) -> Vec<Entry> {
    let entry = |lsn| match (lsn, lsn % 10) {
        (1, _) => opened(1, lsn),
        (_, 1) => old_lease(1, lsn),
        _ => old_commit(1, lsn),
    };
    (1..=last).map(entry).collect()
}

/// A node that holds the whole log, committed.
async fn filled(world: &World, files: &MemoryFiles) -> (Node, Link) {
    (start(world, files).await, fill(world).await)
}

async fn fill(world: &World) -> Link {
    world.fence("j1", 1, "a1").await;
    let mut link = Link::open(world.client("j1"), "a1").await;
    let mut prev = (0, 0);
    for part in log().chunks(6) {
        let last = part.last().unwrap().lsn;
        let appended = append(1, prev, part.to_vec(), last);
        assert_eq!(link.append(appended).await, matched(1, last));
        prev = (1, last);
    }
    link
}

async fn report(world: &World, storage: &str, epoch: u64, lsn: u64) {
    try_report(world, storage, epoch, lsn).await.unwrap();
}

async fn try_report(world: &World, storage: &str, epoch: u64, lsn: u64) -> Result<(), tonic::Status> {
    let told = CommittedPosition {
        stream: STREAM,
        position: Some(position(epoch, lsn)),
    };
    let request = CheckpointedRequest {
        node: storage.to_owned(),
        positions: vec![told],
        deletes_ranges: true,
        ..CheckpointedRequest::default()
    };
    world.client("j1").checkpointed(request).await.map(drop)
}

async fn base(world: &World) -> Option<LogBase> {
    world.state("j1").await.base
}

/// Waits until the log is trimmed.
async fn trimmed(world: &World) -> LogBase {
    for _ in 0..200 {
        if let Some(base) = base(world).await {
            // The segments are removed after that is told.
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
            return base;
        }
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
    }
    panic!("nothing is trimmed");
}

async fn assert_untrimmed(world: &World) {
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(base(world).await, None);
}

fn segments(files: &MemoryFiles) -> Vec<u64> {
    let names = files.list().unwrap();
    names.iter().filter_map(|name| segment_number(name)).collect()
}

fn lsns(entries: &[Entry]) -> Vec<u64> {
    entries.iter().map(|entry| entry.lsn).collect()
}

async fn responses(world: &World, request: ReadRequest) -> Vec<ReadResponse> {
    let mut stream = world.client("j1").read(request).await.unwrap().into_inner();
    let mut responses = Vec::new();
    while let Some(response) = stream.message().await.unwrap() {
        responses.push(response);
    }
    responses
}

/// Checks the entries after the base, and the answers to requests for earlier ones.
async fn check_trimmed(world: &World, base: LogBase) {
    let at = base.position.unwrap();
    assert_eq!(world.read_all("j1").await, log()[at.lsn as usize..]);
    let state = world.state("j1").await;
    assert_eq!((state.base, state.last), (Some(base), Some(position(1, 60))));
    assert_eq!(
        (state.lease_end, state.last_commit),
        (NOW + 1_000_000, NOW - AGE + 60),
        "R18's numbers count what is gone"
    );
    assert!(state.committed_lsn >= at.lsn);
    let whole = ReadRequest {
        stream: STREAM,
        from_lsn: 1,
        ..ReadRequest::default()
    };
    let responses = responses(world, whole).await;
    assert_eq!(responses[0].base, Some(base));
    assert!(responses.iter().skip(1).all(|response| response.base.is_none()));
    let mut feed = world.feed("j1", at.lsn - 1).await;
    let Event::Trimmed(trimmed) = feed.next().await else {
        panic!("an entry that is gone")
    };
    assert_eq!((trimmed.stream, trimmed.base), (STREAM, Some(base)));
    assert!(feed.is_over().await, "the feed ends after the trimmed event");
}

#[tokio::test(start_paused = true)]
async fn only_entries_in_all_checkpoints_are_trimmed() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (node, _link) = filled(&world, &files).await;
    let before = segments(&files);
    assert!(before.len() > 3, "{before:?}");
    assert_untrimmed(&world).await;
    report(&world, "s1", 1, 60).await;
    assert_untrimmed(&world).await;
    assert_eq!(
        try_report(&world, "s3", 1, 60).await.unwrap_err().code(),
        Code::InvalidArgument
    );
    report(&world, "s2", 1, 45).await;
    let base = trimmed(&world).await;
    let at = base.position.unwrap();
    assert!(at.lsn <= 45 && at.lsn > 10, "{at:?}");
    assert_eq!(base.last_commit, NOW - AGE + at.lsn - u64::from(at.lsn % 10 == 1));
    assert_eq!(base.lease_end, NOW + 1_000_000);
    let after = segments(&files);
    assert!(after[0] > before[0] && after.last() == before.last(), "{after:?}");
    check_trimmed(&world, base).await;
    let mut feed = world.feed("j1", at.lsn).await;
    assert_eq!(feed.next_lsn().await, at.lsn + 1);
    // The same after a restart, from the base file. Nothing more is trimmed before all storage
    // nodes have reported again.
    node.stop().await;
    let again = World::default();
    let files = files.after_power_loss(|| false);
    let node = start(&again, &files).await;
    check_trimmed(&again, base).await;
    assert_eq!(
        again.fence("j1", 1, "a1").await.refused_by_epoch,
        1,
        "the promise is kept"
    );
    report(&again, "s1", 1, 60).await;
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(self::base(&again).await, Some(base));
    // Append more, so that there are segments to trim.
    let mut link = Link::open(again.client("j1"), "a1").await;
    for part in log_to(100)[60..].chunks(5) {
        let (first, last) = (part[0].lsn, part[4].lsn);
        let appended = append(1, (1, first - 1), part.to_vec(), last);
        assert_eq!(link.append(appended).await, matched(1, last));
    }
    report(&again, "s1", 1, 100).await;
    report(&again, "s2", 1, 100).await;
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let later = self::base(&again).await.unwrap().position.unwrap();
    assert_eq!(later, position(1, 90), "the newest lease stays");
    assert_eq!(again.read_all("j1").await, log_to(100)[90..]);
    node.stop().await;
}

#[tokio::test(start_paused = true)]
async fn reported_positions_that_the_log_does_not_confirm_are_ignored() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (_node, _link) = filled(&world, &files).await;
    for (storage, epoch, lsn) in [("s1", 2, 50), ("s2", 2, 50), ("s1", 1, 61), ("s2", 1, 61)] {
        report(&world, storage, epoch, lsn).await;
    }
    assert_untrimmed(&world).await;
    report(&world, "s1", 1, 50).await;
    assert_untrimmed(&world).await;
    report(&world, "s2", 1, 50).await;
    trimmed(&world).await;
}

#[tokio::test(start_paused = true)]
async fn entries_of_quiet_and_uncommitted_streams_are_copied() {
    let (world, files) = (World::default(), registered("j1", 1));
    let node = start(&world, &files).await;
    let mut link = Link::open(world.client("j1"), "a1").await;
    let in_stream = |stream, append: AppendRequest| AppendRequest { stream, ..append };
    for stream in [0, 9] {
        let first = vec![opened(1, 1), old_commit(1, 2), old_commit(1, 3), old_lease(1, 4)];
        let first = in_stream(stream, append(1, (0, 0), first, 4));
        assert_eq!(link.append(first).await, matched(1, 4));
    }
    drop((node, link));
    let world = World::default();
    let files = files.after_power_loss(|| false);
    let (node, _link) = filled(&world, &files).await;
    for storage in ["s1", "s2"] {
        let told = CommittedPosition {
            stream: STREAM,
            position: Some(position(1, 50)),
        };
        let request = CheckpointedRequest {
            node: storage.to_owned(),
            positions: vec![told],
            deletes_ranges: true,
            ..CheckpointedRequest::default()
        };
        world.client("j1").checkpointed(request).await.unwrap();
    }
    trimmed(&world).await;
    assert!(segments(&files)[0] > 1);
    for stream in [0, 9] {
        let request = ReadRequest {
            stream,
            ..ReadRequest::default()
        };
        assert_eq!(lsns(&world.read("j1", request).await.unwrap()), [1, 2, 3, 4]);
    }
    node.stop().await;
    let world = World::default();
    let _node = start(&world, &files).await;
    for stream in [0, 9] {
        let request = ReadRequest {
            stream,
            ..ReadRequest::default()
        };
        assert_eq!(
            lsns(&world.read("j1", request).await.unwrap()),
            [1, 2, 3, 4],
            "after a restart"
        );
    }
}

fn map(lsn: u64) -> Entry {
    map_with(lsn, Members::default())
}

fn map_with(lsn: u64, members: Members) -> Entry {
    let map = RangeMap {
        members,
        ..RangeMap::single(vec!["a".repeat(680).as_str().into()])
    };
    Entry {
        kind: Kind::Map.into(),
        timestamp: 0,
        txn: bytes::Bytes::new(),
        ..commit(1, lsn, &meridian_rpc::meta::encode(&map))
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_newest_map_of_the_meta_stream_stays_and_is_fed() {
    let (world, files) = (World::default(), registered("j1", 1));
    let node = start(&world, &files).await;
    let mut link = Link::open(world.client("j1"), "a1").await;
    let in_meta = |append: AppendRequest| AppendRequest { stream: 0, ..append };
    assert_eq!(
        link.append(in_meta(append(1, (0, 0), vec![opened(1, 1)], 1)))
            .await,
        matched(1, 1)
    );
    for lsn in 2..=50 {
        let entry = if lsn == 49 { old_lease(1, lsn) } else { map(lsn) };
        assert_eq!(
            link.append(in_meta(append(1, (1, lsn - 1), vec![entry], lsn)))
                .await,
            matched(1, lsn)
        );
    }
    let subscribe = |after_lsn| FeedRequest {
        subscriber: "a9.map".to_owned(),
        streams: vec![FeedStart { stream: 0, after_lsn }],
        ..FeedRequest::default()
    };
    let mut feed = world.client("j1").feed(subscribe(0)).await.unwrap().into_inner();
    let batch = feed.message().await.unwrap().unwrap();
    let Some(Event::Entry(first)) = &batch.events[0].event else {
        panic!("{batch:?}")
    };
    assert_eq!((batch.events.len(), first.entry.as_ref().unwrap().lsn), (1, 50));
    // Fill the log with another stream, so that there are segments to trim.
    let mut prev = (0, 0);
    for part in log().chunks(6) {
        let last = part.last().unwrap().lsn;
        assert_eq!(
            link.append(append(1, prev, part.to_vec(), last)).await,
            matched(1, last)
        );
        prev = (1, last);
    }
    report(&world, "s1", 1, 50).await;
    report(&world, "s2", 1, 50).await;
    trimmed(&world).await;
    let request = ReadRequest {
        stream: 0,
        ..ReadRequest::default()
    };
    assert_eq!(lsns(&world.read("j1", request).await.unwrap()), [49, 50]);
    node.stop().await;
    let world = World::default();
    let _node = start(&world, &files).await;
    assert_eq!(
        lsns(&world.read("j1", request).await.unwrap()),
        [49, 50],
        "after a restart"
    );
}

/// A node that is about to trim.
async fn about_to_trim() -> (World, MemoryFiles, Node) {
    let (world, files) = (World::default(), registered("j1", 1));
    let (node, _link) = filled(&world, &files).await;
    tokio::time::sleep(std::time::Duration::from_secs(2)).await;
    report(&world, "s1", 1, 50).await;
    report(&world, "s2", 1, 50).await;
    (world, files, node)
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_step_leaves_the_whole_or_the_trimmed_log() {
    // At each step, a write or sync fails, and the disk has the content that a crash would leave.
    let mut seen = (0, 0);
    for step in 0..12 {
        for is_sync in [false, true] {
            let (world, files, _node) = about_to_trim().await;
            files.set_fault(Fault {
                fail_write_after: (!is_sync).then_some(step),
                fail_sync_after: is_sync.then_some(step),
                ..Fault::default()
            });
            tokio::time::sleep(std::time::Duration::from_millis(250)).await;
            drop(world);
            for survives in [false, true] {
                let left = files.after_power_loss(|| survives);
                let world = World::default();
                let node = start(&world, &left).await;
                match base(&world).await {
                    None => {
                        seen.0 += 1;
                        assert_eq!(world.read_all("j1").await, log());
                    }
                    Some(base) => {
                        seen.1 += 1;
                        check_trimmed(&world, base).await;
                    }
                }
                assert!(!left.list().unwrap().iter().any(|name| name == NEW_BASE_FILE));
                assert_eq!(world.fence("j1", 1, "a1").await.refused_by_epoch, 1);
                node.stop().await;
            }
        }
    }
    assert!(seen.0 > 0 && seen.1 > 0, "{seen:?}");
}

/// [`log`] with 900 kB in the commits before its last lease.
fn bulky_log() -> Vec<Entry> {
    let mut log = log();
    for entry in log
        .iter_mut()
        .take(50)
        .filter(|entry| entry.kind() == Kind::Commit)
    {
        entry.payload = vec![7; 20_000].into();
    }
    log
}

/// An idle node that has all of [`bulky_log`] in its active segment, and in no checkpoint.
async fn idle_in_one_segment() -> (World, MemoryFiles, Node, Link) {
    let (world, files) = (World::default(), registered("j1", 1));
    let config = Config {
        segment_bytes: 1 << 20,
        ..config()
    };
    let node = world
        .try_start(config, "j1", Arc::new(files.clone()))
        .await
        .unwrap();
    world.fence("j1", 1, "a1").await;
    let mut link = Link::open(world.client("j1"), "a1").await;
    assert_eq!(
        link.append(append(1, (0, 0), bulky_log(), 60)).await,
        matched(1, 60)
    );
    assert_untrimmed(&world).await;
    assert_eq!(segments(&files), [1]);
    (world, files, node, link)
}

#[tokio::test(start_paused = true)]
async fn an_idle_log_frees_its_active_segment_and_its_base_file_and_then_rests() {
    let (world, files, _node, mut link) = idle_in_one_segment().await;
    hold_for_slots(&world, 1, Some(1)).await;
    report_all(&world).await;
    assert_untrimmed(&world).await;
    assert_eq!(segments(&files), [1], "a slot holds everything");

    hold_for_slots(&world, 2, Some(NOW - AGE + 36)).await;
    assert_eq!(trimmed(&world).await.position, Some(position(1, 34)));
    assert_eq!(world.read_all("j1").await, bulky_log()[34..]);
    assert_eq!(segments(&files), [2]);

    hold_for_slots(&world, 3, None).await;
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    check_trimmed(&world, trimmed(&world).await).await;
    assert!(files.used_bytes() < 128 << 10, "{}", files.used_bytes());

    let before = (files.writes(), files.syncs());
    tokio::time::sleep(std::time::Duration::from_secs(30)).await;
    assert_eq!((files.writes(), files.syncs()), before);
    assert_eq!(segments(&files), [3]);
    let large = vec![commit(1, 61, &[7; 100_000])];
    assert_eq!(link.append(append(1, (1, 60), large, 61)).await, matched(1, 61));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_catches_up_from_a_base_frees_its_former_log() {
    let (_world, files, _node, mut link) = idle_in_one_segment().await;
    let next = with_base(append(5, (4, 100), vec![opened(5, 101)], 0), NOW);
    assert_eq!(link.append(next).await, matched(5, 101));
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    assert_eq!(segments(&files), [2]);
    let world = World::default();
    let _node = start(&world, &files.after_power_loss(|| false)).await;
    assert_eq!(world.read_all("j1").await, [opened(5, 101)]);
}

#[tokio::test(start_paused = true)]
async fn without_room_for_an_early_roll_appends_continue() {
    let (world, files, _node, mut link) = idle_in_one_segment().await;
    files.set_fault(Fault {
        capacity_bytes: Some(files.used_bytes()),
        ..Fault::default()
    });
    report_all(&world).await;
    assert_untrimmed(&world).await;
    let next = append(1, (1, 60), vec![old_commit(1, 61)], 61);
    assert_eq!(link.append(next).await, matched(1, 61));
    files.set_fault(Fault::default());
    trimmed(&world).await;
    assert_eq!(segments(&files), [2]);
}

#[tokio::test(start_paused = true)]
async fn a_crash_at_any_step_after_an_early_roll_begins_loses_nothing() {
    let mut seen = std::collections::BTreeSet::new();
    for step in 0..12 {
        for is_sync in [false, true] {
            let (world, files, _node, _link) = idle_in_one_segment().await;
            report_all(&world).await;
            files.set_fault(Fault {
                fail_write_after: (!is_sync).then_some(step),
                fail_sync_after: is_sync.then_some(step),
                ..Fault::default()
            });
            tokio::time::sleep(std::time::Duration::from_millis(350)).await;
            for survives in [false, true] {
                let world = World::default();
                let node = start(&world, &files.after_power_loss(|| survives)).await;
                let gone = base(&world).await.map_or(0, |base| base.position.unwrap().lsn);
                assert_eq!(world.read_all("j1").await, bulky_log()[gone as usize..]);
                assert_eq!(world.fence("j1", 1, "a1").await.refused_by_epoch, 1);
                seen.insert(gone);
                node.stop().await;
            }
        }
    }
    assert_eq!(Vec::from_iter(seen), [0, 50]);
}

#[tokio::test(start_paused = true)]
async fn trimmed_segments_that_still_exist_are_ignored() {
    let (world, files, node) = about_to_trim().await;
    let before = files.after_process_death();
    let base = trimmed(&world).await;
    node.stop().await;
    // The trimmed segments are there again, and a torn new base file.
    for name in before.list().unwrap() {
        if segment_number(&name).is_some() && files.content(&name).is_none() {
            drop(files.create(&name).unwrap());
            files.set_content(&name, before.content(&name).unwrap());
        }
    }
    drop(files.create(NEW_BASE_FILE).unwrap());
    files.set_content(NEW_BASE_FILE, vec![1; 700]);
    assert_eq!(segments(&files)[0], 1);
    let world = World::default();
    let _node = start(&world, &files).await;
    check_trimmed(&world, base).await;
    assert!(segments(&files)[0] > 1);
    assert_eq!(files.content(NEW_BASE_FILE), None);
}

#[tokio::test(start_paused = true)]
async fn a_base_file_that_is_missing_or_damaged_is_a_loss() {
    let (world, files, node) = about_to_trim().await;
    trimmed(&world).await;
    node.stop().await;
    let good = files.content(BASE_FILE).unwrap();
    let mut bad = good.clone();
    bad[good.len() / 2] ^= 1;
    for content in [bad, good[..good.len() - 9].to_vec()] {
        files.set_content(BASE_FILE, content);
        let refused = World::default()
            .try_start(config(), "j1", Arc::new(files.clone()))
            .await;
        let error = refused.err().unwrap();
        assert!(
            error.is_loss() && error.to_string().contains(BASE_FILE),
            "{error}"
        );
    }
    files.remove(BASE_FILE).unwrap();
    let refused = World::default()
        .try_start(config(), "j1", Arc::new(files.clone()))
        .await;
    let error = refused.err().unwrap();
    let first = segment_name(segments(&files)[0]);
    assert!(error.is_loss() && error.to_string().contains(&first), "{error}");
    let twice = disk::initialise_in(&files, &identity("j1", 2));
    assert!(matches!(twice, Err(StartError::AlreadyRegistered { .. })));
    disk::replace_in(&files, &identity("j1", 2)).unwrap();
    assert_eq!(segments(&files), []);
}

#[tokio::test(start_paused = true)]
async fn replaced_entries_are_trimmed_only_with_their_replacement() {
    trim_replaced_entries(false).await;
    trim_replaced_entries(true).await;
}

/// The replacement is in the active segment, which only goes if it is small enough to be copied.
async fn trim_replaced_entries(can_roll: bool) {
    let (world, files) = (World::default(), registered("j1", 1));
    let (node, mut link) = filled(&world, &files).await;
    // Several segments of uncommitted entries, which a new owner then replaces.
    let uncommitted: Vec<Entry> = (61..=90).map(|lsn| old_commit(1, lsn)).collect();
    assert_eq!(
        link.append(append(1, (1, 60), uncommitted, 60)).await,
        matched(1, 90)
    );
    let last = *segments(&files).last().unwrap();
    world.fence("j1", 2, "a2").await;
    let mut other = Link::open(world.client("j1"), "a2").await;
    let mut entries = vec![opened(2, 61)];
    entries.extend((62..=75).map(|lsn| Entry {
        timestamp: NOW - AGE + lsn,
        ..commit(2, lsn, &vec![8; if can_roll { 500 } else { 5_000 }])
    }));
    assert_eq!(
        other.append(append(2, (1, 60), entries, 75)).await,
        matched(2, 75)
    );
    let active = *segments(&files).last().unwrap();
    report(&world, "s1", 2, 70).await;
    report(&world, "s2", 2, 70).await;
    trimmed(&world).await;
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    let first = segments(&files)[0];
    let expected = world.read_all("j1").await;
    assert!(lsns(&expected).ends_with(&[74, 75]));
    let is_undivided = if can_roll { first > active } else { first <= last };
    assert!(is_undivided, "{first} {last} {active}");
    node.stop().await;
    let world = World::default();
    let _node = start(&world, &files.after_power_loss(|| false)).await;
    assert_eq!(world.read_all("j1").await, expected);
}

fn with_base(append: AppendRequest, last_commit: u64) -> AppendRequest {
    let base = LogBase {
        position: append.prev,
        last_commit,
        lease_end: NOW + 5,
    };
    AppendRequest {
        base: Some(base),
        ..append
    }
}

#[tokio::test(start_paused = true)]
async fn a_node_behind_the_owners_base_restarts_its_log_there() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (node, _link) = filled(&world, &files).await;
    world.fence("j1", 5, "a5").await;
    let mut link = Link::open(world.client("j1"), "a5").await;
    let entries = vec![opened(5, 101), old_commit(5, 102)];
    let mut next = append(5, (4, 100), entries.clone(), 102);
    next.acked.retain(|acked| acked.node != "j1");
    assert_eq!(link.append(next.clone()).await, Reply::Mismatch(position(1, 60)));
    let far = with_base(next.clone(), NOW * 2);
    assert!(matches!(link.append(far).await, Reply::Invalid(why) if why.contains("ahead")));
    let mut elsewhere = with_base(next.clone(), NOW);
    elsewhere.prev = Some(position(4, 99));
    assert!(matches!(link.append(elsewhere).await, Reply::Invalid(_)));
    let stale = AppendRequest {
        epoch: 4,
        entries: vec![],
        ..with_base(next.clone(), NOW)
    };
    assert_eq!(link.append(stale).await, Reply::RefusedByEpoch(5));
    assert_eq!(lsns(&world.read_all("j1").await).len(), 60);
    assert_eq!(
        link.append(with_base(next.clone(), NOW + 77)).await,
        matched(5, 102)
    );
    // A node that already holds the base does not restart its log.
    assert_eq!(link.append(with_base(next, NOW + 77)).await, matched(5, 102));
    let check = async |world: &World| {
        let state = world.state("j1").await;
        assert_eq!((state.last_commit, state.lease_end), (NOW + 77, NOW + 1_000_000));
        assert_eq!(state.base.unwrap().position, Some(position(4, 100)));
        assert_eq!(world.read_all("j1").await, entries);
        assert!(state.committed_lsn >= 100);
    };
    check(&world).await;
    node.stop().await;
    for files in [files.after_power_loss(|| false), files] {
        let world = World::default();
        let node = start(&world, &files).await;
        check(&world).await;
        node.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn restarting_the_log_is_undone_on_a_full_disk() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (_node, mut link) = filled(&world, &files).await;
    files.set_fault(Fault {
        capacity_bytes: Some(files.used_bytes()),
        ..Fault::default()
    });
    let large = vec![1; 20_000];
    let next = append(5, (4, 100), vec![opened(5, 101), commit(5, 102, &large)], 0);
    assert!(matches!(
        link.append(with_base(next.clone(), NOW)).await,
        Reply::Invalid(_)
    ));
    assert_eq!(world.read_all("j1").await, log());
    assert_eq!((base(&world).await, world.state("j1").await.promised), (None, 1));
    files.set_fault(Fault::default());
    assert_eq!(link.append(with_base(next, NOW)).await, matched(5, 102));
    assert_eq!(lsns(&world.read_all("j1").await), [101, 102]);
}

#[tokio::test(start_paused = true)]
async fn a_replaced_disk_is_rebuilt_from_the_owners_base() {
    let (world, files) = (World::default(), MemoryFiles::new());
    let rejoining = meridian_journal::DiskIdentity {
        rejoining: true,
        ..identity("j1", 4)
    };
    disk::replace_in(&files, &rejoining).unwrap();
    let node = start(&world, &files).await;
    let mut link = Link::open(world.client("j1"), "a5").await;
    let disk = disk_id(4).to_bytes();
    let next = with_base(append(5, (4, 100), vec![old_commit(4, 101)], 0), NOW);
    assert_eq!(link.append(next.clone()).await, Reply::RejoinDiskId(disk.clone()));
    assert_eq!(base(&world).await, None);
    let allowed = |append| AppendRequest {
        rejoin_disk_id: disk.clone(),
        ..append
    };
    assert_eq!(link.append(allowed(next)).await, matched(4, 101));
    assert!(world.state("j1").await.rejoining);
    let last = append(5, (4, 101), vec![opened(5, 102)], 0);
    assert_eq!(link.append(allowed(last)).await, matched(5, 102));
    assert!(!world.state("j1").await.rejoining);
    node.stop().await;
    let world = World::default();
    let _node = start(&world, &files).await;
    assert!(!world.fence("j1", 9, "a9").await.rejoining);
    assert_eq!(lsns(&world.read_all("j1").await), [101, 102]);
}

fn archiving(archive_hold_bytes: u64) -> Config {
    Config {
        archivers: vec!["s1".into()],
        archive_hold_bytes,
        ..config()
    }
}

async fn hold(world: &World, archived: u64) -> CommitLogClient<meridian_rpc::Transport> {
    let mut client = CommitLogClient::new(world.env("s1").network.transport(&"j1".into()));
    let request = HoldRequest {
        node: "s1".to_owned(),
        archived: Some(archived),
        changed: 0,
    };
    client.hold(request).await.unwrap();
    client
}

/// Starts a node with this log, which is committed and in all checkpoints.
async fn checkpointed(world: &World, config: Config, log: Vec<Entry>) -> Node {
    let files = Arc::new(registered("j1", 1));
    let node = world.try_start(config, "j1", files).await.unwrap();
    world.fence("j1", 1, "a1").await;
    let mut link = Link::open(world.client("j1"), "a1").await;
    let mut prev = (0, 0);
    for entry in log {
        let lsn = entry.lsn;
        assert_eq!(
            link.append(append(1, prev, vec![entry], lsn)).await,
            matched(1, lsn)
        );
        prev = (1, lsn);
    }
    report(world, "s1", 1, prev.1).await;
    report(world, "s2", 1, prev.1).await;
    node
}

#[tokio::test(start_paused = true)]
async fn old_leases_go_without_a_later_commit_but_a_recent_bar_stays() {
    let entry = |lsn| match lsn {
        1 => opened(1, 1),
        200 => Entry {
            kind: Kind::Barred.into(),
            timestamp: 0,
            ..commit(1, lsn, &[])
        },
        _ => Entry {
            timestamp: NOW - AGE + lsn,
            ..old_lease(1, lsn)
        },
    };
    let world = World::default();
    let _node = checkpointed(&world, archiving(1 << 20), (1..=400).map(entry).collect()).await;
    hold(&world, NOW).await;
    assert_eq!(trimmed(&world).await.position.unwrap().lsn, 198);
}

#[tokio::test(start_paused = true)]
async fn commits_stay_for_the_archive_until_the_log_reaches_its_limit() {
    let world = World::default();
    let _node = checkpointed(&world, archiving(1 << 20), log()).await;
    assert_untrimmed(&world).await;
    let archived = NOW - AGE + 25;
    let mut client = hold(&world, archived).await;
    let base = trimmed(&world).await;
    let mut fetch = async |after_commit| {
        let request = FetchRequest {
            stream: STREAM,
            after_lsn: 0,
            after_commit,
        };
        client.fetch(request).await.unwrap().into_inner()
    };
    assert_eq!(fetch(archived).await.entries[0].lsn, 26);
    assert_eq!(fetch(base.last_commit).await.trimmed, None);
    assert_eq!(fetch(base.last_commit - 1).await.trimmed, Some(base));

    let world = World::default();
    let _node = checkpointed(&world, archiving(10 << 10), log()).await;
    assert!(trimmed(&world).await.last_commit > archived);
}

async fn hold_for_slots(world: &World, snapshot: u64, confirmed: Option<u64>) {
    let mut client = CommitLogClient::new(world.env("s1").network.transport(&"j1".into()));
    let report = SlotHoldRequest {
        snapshot,
        confirmed,
        ..SlotHoldRequest::default()
    };
    client.hold_for_slots(report).await.unwrap();
}

async fn report_all(world: &World) {
    report(world, "s1", 1, 60).await;
    report(world, "s2", 1, 60).await;
}

#[tokio::test(start_paused = true)]
async fn commits_stay_for_slots_also_after_a_restart_until_the_log_reaches_its_limit() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (node, link) = filled(&world, &files).await;
    hold_for_slots(&world, 2, Some(1)).await;
    // From an older snapshot, so it does not count.
    hold_for_slots(&world, 1, None).await;
    report_all(&world).await;
    assert_untrimmed(&world).await;
    drop(link);
    node.stop().await;

    let world = World::default();
    let _node = start(&world, &files).await;
    report_all(&world).await;
    assert_untrimmed(&world).await;
    let confirmed = NOW - AGE + 25;
    hold_for_slots(&world, 3, Some(confirmed)).await;
    assert!(trimmed(&world).await.last_commit <= confirmed);

    let limited = Config {
        slot_hold_bytes: 10 << 10,
        ..config()
    };
    let (world, files) = (World::default(), Arc::new(registered("j1", 1)));
    let _node = world.try_start(limited, "j1", files).await.unwrap();
    let _link = fill(&world).await;
    hold_for_slots(&world, 1, Some(confirmed)).await;
    report_all(&world).await;
    assert!(trimmed(&world).await.last_commit > confirmed);
}

#[tokio::test(start_paused = true)]
async fn a_new_disk_trims_only_up_to_what_an_sql_node_has_seen() {
    let with_sql = |version| {
        let mut world = World::default();
        world.sql.names = vec!["q1".into()];
        world.sql.version = Some(version);
        world
    };
    let world = with_sql(ClusterVersion::ELASTIC);
    let _node = checkpointed(&world, config(), log()).await;
    assert_untrimmed(&world).await;
    let snapshot = NOW - AGE + 25;
    hold_for_slots(&world, snapshot, None).await;
    assert!(trimmed(&world).await.last_commit <= snapshot);

    // Without slots in the cluster's version, no report comes.
    let world = with_sql(ClusterVersion::FIRST);
    let _node = checkpointed(&world, config(), log()).await;
    assert!(trimmed(&world).await.last_commit > snapshot);
}

/// A cluster whose version has slots, and in which these members have the role `sql`.
fn with_slots(sql: &[&str]) -> World {
    let mut world = World::default();
    world.sql.names = sql.iter().map(|name| (*name).into()).collect();
    world.sql.version = Some(ClusterVersion::ELASTIC);
    world
}

fn unreported_s(node: &Node) -> u64 {
    node.started.service.status().figures["slots_unreported_s"]
}

#[tokio::test(start_paused = true)]
async fn without_a_known_sql_node_the_holds_come_from_an_established_peer() {
    let needed = NOW - AGE + 25;
    for confirmed in [Some(needed), None] {
        let world = with_slots(&[]);
        let files = registered("j2", 2);
        let peer = world.start("j2", &files).await;
        let report = SlotHoldRequest {
            snapshot: needed,
            confirmed,
            ..SlotHoldRequest::default()
        };
        let mut client = CommitLogClient::new(world.env("q1").network.transport(&"j2".into()));
        client.hold_for_slots(report).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(6)).await;
        peer.stop().await;

        let replaced = MemoryFiles::new();
        let mut identity = identity("j3", 3);
        identity.rejoining = true;
        disk::replace_in(&replaced, &identity).unwrap();
        let _ignorant = world.start("j3", &replaced).await;
        let node = checkpointed(&world, config(), log()).await;
        assert_untrimmed(&world).await;
        assert!(unreported_s(&node) >= 3);

        let _peer = world.start("j2", &files).await;
        assert_eq!(trimmed(&world).await.last_commit <= needed, confirmed.is_some());
        assert_eq!(unreported_s(&node) > 0, confirmed.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn stored_holds_of_the_first_format_limit_the_trimming() {
    let world = with_slots(&["q1"]);
    let files = registered("j1", 1);
    let _peer = world.start("j2", &registered("j2", 2)).await;
    let (node, _) = filled(&world, &files).await;
    node.stop().await;
    let stored = include_bytes!("../../fixtures/1.holds").as_slice();
    let file = files.open("HOLDS").or_else(|_| files.create("HOLDS")).unwrap();
    file.write_all_at(0, &[stored.into()]).unwrap();

    let _node = start(&world, &files).await;
    report_all(&world).await;
    assert!(trimmed(&world).await.last_commit <= NOW - AGE + 25);
}

#[tokio::test(start_paused = true)]
async fn while_sql_is_down_a_restarted_node_trims_to_the_last_report_and_a_full_one_beyond() {
    let world = with_slots(&["q1"]);
    let files = registered("j1", 1);
    let _peer = world.start("j2", &registered("j2", 2)).await;
    let (node, _) = filled(&world, &files).await;
    let snapshot = NOW - AGE + 10;
    assert_untrimmed(&world).await;
    hold_for_slots(&world, snapshot, None).await;
    assert_untrimmed(&world).await;
    node.stop().await;

    let _node = start(&world, &files).await;
    report_all(&world).await;
    trimmed(&world).await;
    assert!(trimmed(&world).await.last_commit <= snapshot);
    files.set_fault(Fault {
        full_writes: 1,
        ..Fault::default()
    });
    assert!(world.try_fence("j1", 2, "a2").await.is_err());
    trimmed(&world).await;
    assert!(trimmed(&world).await.last_commit > snapshot);
}

#[tokio::test(start_paused = true)]
async fn an_archiver_that_knows_of_no_archive_does_not_speak_for_the_others() {
    let world = World::default();
    let config = Config {
        archivers: vec!["s1".into(), "s2".into()],
        ..config()
    };
    let _node = checkpointed(&world, config, log()).await;
    let mut client = CommitLogClient::new(world.env("s1").network.transport(&"j1".into()));
    for node in ["s2", "s1"] {
        assert_untrimmed(&world).await;
        let request = HoldRequest {
            node: node.to_owned(),
            ..HoldRequest::default()
        };
        client.hold(request).await.unwrap();
    }
    trimmed(&world).await;
}

#[tokio::test(start_paused = true)]
async fn a_slot_beyond_the_limit_does_not_take_one_within_it_along() {
    let world = World::default();
    let config = Config {
        slot_hold_bytes: 60 << 10,
        ..config()
    };
    let _node = checkpointed(&world, config, log_to(200)).await;
    let [slow, later] = [5, 160].map(|lsn| NOW - AGE + lsn);
    hold_for_slots(&world, NOW, Some(slow)).await;
    trimmed(&world).await;
    assert!((slow..later).contains(&trimmed(&world).await.last_commit));

    let mut client = CommitLogClient::new(world.env("s1").network.transport(&"j1".into()));
    let needed_from = vec![slow, later, NOW];
    let holds = client
        .measure_holds(MeasureHoldsRequest { needed_from })
        .await
        .unwrap()
        .into_inner();
    assert!(holds.held_bytes[0] >= holds.limit_bytes);
    assert!(
        (36 * 500..holds.limit_bytes).contains(&holds.held_bytes[1]),
        "{holds:?}"
    );
    assert_eq!(holds.held_bytes[2], 0);
}

#[tokio::test(start_paused = true)]
async fn indexes_go_with_their_segments() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (_node, _link) = filled(&world, &files).await;
    for storage in ["s1", "s2"] {
        report(&world, storage, 1, 60).await;
    }
    trimmed(&world).await;
    let names = files.list().unwrap();
    let oldest = names.iter().filter_map(|name| segment_of_file(name)).min();
    assert!(
        oldest > Some(1) && oldest == segments(&files).first().copied(),
        "{names:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn damage_in_a_segment_that_recovery_skips_stops_the_node_and_its_next_start() {
    let files = registered("j1", 1);
    filled(&World::default(), &files).await.0.stop().await;
    let mut bytes = files.content(&segment_name(2)).unwrap();
    bytes[900] ^= 1;
    files.set_content(&segment_name(2), bytes);

    for is_read in [false, true] {
        let (world, files) = (World::default(), files.after_process_death());
        let node = start(&world, &files).await;
        if is_read {
            let request = ReadRequest {
                stream: STREAM,
                ..ReadRequest::default()
            };
            assert_eq!(
                world.read("j1", request).await.unwrap_err().code(),
                Code::Unavailable
            );
        }
        let failure = node.started.stopped.await.unwrap().unwrap_err().what;
        for part in [&segment_name(2), "--replace-lost-disk"] {
            assert!(failure.contains(part), "{failure}");
        }
        let again = Arc::new(files.after_process_death());
        let refused = World::default().try_start(config(), "j1", again).await;
        assert!(refused.err().unwrap().is_loss());
    }

    let replacing = Config {
        replace_lost_disk: true,
        ..config()
    };
    let started = World::default()
        .try_start(replacing, "j1", Arc::new(files.clone()))
        .await;
    assert!(started.is_ok() && disk::load_from(&files).unwrap().rejoining);
    let names = files.list().unwrap();
    assert_eq!(names.iter().filter_map(|name| segment_of_file(name)).count(), 1);
}

#[tokio::test(start_paused = true)]
async fn headers_of_large_entries_are_not_read_from_the_segments() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (mut node, _link) = filled(&world, &files).await;
    let mut headers = world.read_all("j1").await;
    headers.iter_mut().for_each(|entry| entry.payload.clear());
    // A commit. Reading it would stop the node.
    let mut bytes = files.content(&segment_name(2)).unwrap();
    bytes[900] ^= 1;
    files.set_content(&segment_name(2), bytes);
    let request = ReadRequest {
        stream: STREAM,
        headers_only: true,
        ..ReadRequest::default()
    };
    for when in ["as written", "as recovered"] {
        assert_eq!(world.read("j1", request).await.unwrap(), headers, "{when}");
        node.stop().await;
        node = start(&world, &files).await;
    }
}

/// Appends members with these storage nodes to the meta stream, as its entry `lsn`.
async fn store_members(link: &mut Link, lsn: u64, storage: &[&str], committed: u64) {
    let member = |name: &&str| Member {
        name: (*name).into(),
        region: String::new(),
        address: String::new(),
        roles: [Role::Storage].into(),
        keys: KeyRange::all(),
        disk: None,
        state: MemberState::Joining,
    };
    let members = Members {
        version: lsn,
        ..Members::configured(storage.iter().map(member))
    };
    let prev = (u64::from(lsn > 1), lsn - 1);
    let request = AppendRequest {
        stream: 0,
        ..append(1, prev, vec![map_with(lsn, members)], committed)
    };
    assert_eq!(link.append(request).await, matched(1, lsn));
}

/// Whether the node confirms a checkpoint of the keys from `start` on. `None` if it refuses it.
async fn continues(world: &World, storage: &str, lsn: u64, start: &'static str) -> Option<bool> {
    let request = CheckpointedRequest {
        node: storage.to_owned(),
        positions: vec![CommittedPosition {
            stream: STREAM,
            position: Some(position(1, lsn)),
        }],
        deletes_ranges: true,
        start: start.into(),
        ..CheckpointedRequest::default()
    };
    let answer = world.client("j1").checkpointed(request).await;
    answer.ok().map(|answer| answer.get_ref().continues)
}

#[tokio::test(start_paused = true)]
async fn the_members_in_the_log_replace_the_configured_storage_nodes() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (_node, mut link) = filled(&world, &files).await;
    // As after a restart, the node does not know that the record is committed.
    store_members(&mut link, 1, &["s1", "s2", "s3"], 0).await;
    for storage in ["s1", "s2"] {
        assert_eq!(continues(&world, storage, 50, "").await, Some(false));
    }
    assert_untrimmed(&world).await;

    store_members(&mut link, 2, &["s1", "s2", "s3"], 2).await;
    assert_eq!(continues(&world, "s1", 50, "").await, Some(true));
    assert_eq!(
        continues(&world, "s3", 50, "m").await,
        None,
        "it holds too few keys"
    );
    assert_untrimmed(&world).await;

    store_members(&mut link, 3, &["s1"], 3).await;
    let base = trimmed(&world).await.position.unwrap().lsn;
    assert_eq!(continues(&world, "s2", 50, "").await, None);

    store_members(&mut link, 4, &["s1", "s4"], 4).await;
    assert_eq!(continues(&world, "s4", base - 1, "").await, Some(false));
    assert_eq!(continues(&world, "s4", 50, "").await, Some(true));
    assert_eq!(
        continues(&world, "s4", 49, "").await,
        Some(false),
        "it has lost a checkpoint"
    );
}

#[tokio::test(start_paused = true)]
async fn a_node_with_old_members_believes_no_checkpoint_that_is_reported_with_newer_ones() {
    let (world, files) = (World::default(), registered("j1", 1));
    let (_node, mut link) = filled(&world, &files).await;
    store_members(&mut link, 1, &["s1"], 1).await;
    let report = async || {
        let request = CheckpointedRequest {
            node: "s1".to_owned(),
            positions: vec![CommittedPosition {
                stream: STREAM,
                position: Some(position(1, 50)),
            }],
            deletes_ranges: true,
            members_version: 2,
            ..CheckpointedRequest::default()
        };
        world
            .client("j1")
            .checkpointed(request)
            .await
            .unwrap()
            .into_inner()
    };
    // The second version may have a successor of s1 whose checkpoint is older.
    assert!(!report().await.continues);
    assert_untrimmed(&world).await;

    store_members(&mut link, 2, &["s1"], 2).await;
    assert!(report().await.continues);
    trimmed(&world).await;
}
