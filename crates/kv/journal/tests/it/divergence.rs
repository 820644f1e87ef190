//! R40: `j2` holds commits that `j1` and `j3` have lost, because `j1` runs on an older disk.

use std::sync::Arc;
use std::time::Duration;

use meridian_journal::files::{Fault, Files, MemoryFiles};
use meridian_journal::{Config, disk, kept};
use meridian_rpc::internal::append_reply::Result as Reply;
use meridian_rpc::internal::entry::Kind;
use meridian_rpc::internal::{
    AppendRequest, CheckpointedRequest, CommittedPosition, Comparison, Entry, LogBase,
};
use meridian_rpc::lost_commits::compare;
use tokio::time::sleep;

use crate::support::*;

const SETTLE: Duration = Duration::from_secs(10);
const OLD: u64 = NOW - 1_000_000_000;

async fn start(world: &World, name: &str, files: &MemoryFiles) -> Node {
    let config = Config {
        segment_bytes: 4 << 10,
        trim_min_age_ms: 400,
        storage_nodes: vec!["s1".into()],
        ..small_config()
    };
    world
        .try_start(config, name, Arc::new(files.clone()))
        .await
        .unwrap()
}

/// Three entries of epoch 1, and further ones of `epoch` whose timestamps are `later`.
fn log(epoch: u64, later: u64, last: u64) -> Vec<Entry> {
    let entry = |lsn| {
        let (epoch, later) = if lsn <= 3 { (1, 0) } else { (epoch, later) };
        // A record without voters means the founders.
        let lease = Entry {
            payload: bytes::Bytes::new(),
            ..opened(epoch, lsn)
        };
        let entry = match lsn {
            1 | 4 => lease,
            50 => Entry {
                kind: Kind::Lease.into(),
                ..lease
            },
            _ => commit(epoch, lsn, &[7; 500]),
        };
        Entry {
            timestamp: OLD + later + lsn,
            ..entry
        }
    };
    (1..=last).map(entry).collect()
}

fn present() -> Vec<Entry> {
    log(2, 100, 60)
}

/// The disk of a node that knows the log to be committed up to `committed`, without `absent`.
async fn disk_with(name: &str, log: &[Entry], committed: u64, absent: &str) -> MemoryFiles {
    let world = World::default();
    let files = registered(name, name.as_bytes()[1].into());
    let node = start(&world, name, &files).await;
    let mut link = Link::open(world.client(name), "a1").await;
    let mut prev = (0, 0);
    for entry in log {
        let mut request = append(entry.epoch, prev, vec![entry.clone()], committed.min(entry.lsn));
        request.acked.retain(|acked| acked.node != absent);
        prev = (entry.epoch, entry.lsn);
        assert_eq!(link.append(request).await, matched(prev.0, prev.1));
    }
    sleep(SETTLE).await;
    node.stop().await;
    files
}

async fn start_present(world: &World, name: &str) -> (Node, MemoryFiles) {
    let files = disk_with(name, &present(), 60, "j2").await;
    (start(world, name, &files).await, files)
}

/// Lets the node trim its log past the fork, and restarts it.
async fn start_trimmed(world: &World, name: &str) -> (Node, LogBase) {
    let (node, files) = start_present(world, name).await;
    let report = CheckpointedRequest {
        node: "s1".to_owned(),
        positions: vec![CommittedPosition {
            stream: STREAM,
            position: Some(position(2, 60)),
        }],
        ..CheckpointedRequest::default()
    };
    world.client(name).checkpointed(report).await.unwrap();
    sleep(SETTLE).await;
    let base = world.state(name).await.base.unwrap();
    assert!(base.position.unwrap().lsn > 7);
    node.stop().await;
    (start(world, name, &files).await, base)
}

/// Sends `j2` the present log from the fork on, or else its base. Returns whether it accepts that.
async fn accepts(world: &World, base: Option<LogBase>) -> bool {
    let request = match base {
        Some(at) => AppendRequest {
            base,
            prev: at.position,
            ..append(2, (0, 0), Vec::new(), 0)
        },
        None => append(2, (1, 3), present()[3..9].to_vec(), 0),
    };
    let batch = meridian_rpc::internal::AppendBatch {
        owner: "a2".to_owned(),
        appends: vec![request],
        closures: Vec::new(),
    };
    let Ok(replies) = world.client("j2").append(tokio_stream::iter([batch])).await else {
        return false;
    };
    let reply = replies.into_inner().message().await.ok().flatten();
    reply.is_some_and(|reply| matches!(reply.replies[0].result, Some(Reply::Matched(_))))
}

/// The lsn of each kept commit, and whether it is known to be lost.
fn kept_commits(files: &MemoryFiles) -> Vec<(u64, bool)> {
    let mut commits = Vec::new();
    for name in files
        .list()
        .unwrap()
        .iter()
        .filter(|name| name.ends_with(kept::SUFFIX))
    {
        let file = files.open(name).unwrap();
        kept::read(&*file, |kept| {
            commits.push((kept.entry.unwrap().lsn, kept.is_lost))
        })
        .unwrap();
    }
    commits
}

fn alarm(node: &Node) -> Option<u64> {
    node.started
        .service
        .status()
        .figures
        .get("lost_commits_on_j2")
        .copied()
}

fn state(node: &Node) -> String {
    node.started.service.status().state
}

#[tokio::test(start_paused = true)]
async fn lost_commits_are_kept_whatever_their_epoch_and_however_far_the_others_have_trimmed() {
    for (epoch, is_trimmed) in [1, 2, 3]
        .into_iter()
        .flat_map(|epoch| [(epoch, false), (epoch, true)])
    {
        let world = World::default();
        let mut others = Vec::new();
        let mut base = None;
        for name in ["j1", "j3"] {
            if is_trimmed {
                let (node, at) = start_trimmed(&world, name).await;
                others.push(node);
                base = Some(at);
            } else {
                others.push(start_present(&world, name).await.0);
            }
        }
        let files = disk_with("j2", &log(epoch, 0, 7), 6, "j3").await;
        let holder = start(&world, "j2", &files).await;
        let case = format!("epoch {epoch}, trimmed: {is_trimmed}");
        assert!(!accepts(&world, base).await, "{case}");
        assert!(world.try_fence("j2", 9, "a3").await.is_err(), "{case}");
        sleep(SETTLE).await;
        assert_eq!(state(&holder), "diverged", "{case}");
        for other in &others {
            assert_eq!(
                (state(other).as_str(), alarm(other)),
                ("ready", Some(3)),
                "{case}"
            );
        }
        holder.stop().await;
        disk::replace_in(&files, &identity("j2", 9)).unwrap();
        assert_eq!(kept_commits(&files), [(5, true), (6, true), (7, false)], "{case}");
    }
}

#[tokio::test(start_paused = true)]
async fn neither_history_gets_a_vote_until_the_third_node_decides() {
    let world = World::default();
    let holder = start(&world, "j2", &disk_with("j2", &log(2, 0, 7), 7, "j3").await).await;
    let _first = start_present(&world, "j1").await;
    for name in ["j1", "j2"] {
        let refusal = world.try_fence(name, 9, "a3").await.unwrap_err();
        assert!(refusal.message().contains("start all journal nodes"), "{refusal}");
    }
    let _third = start_present(&world, "j3").await;
    sleep(SETTLE).await;
    assert_eq!(state(&holder), "diverged");
    assert_eq!(world.fence("j1", 9, "a3").await.last, Some(position(2, 60)));
}

#[tokio::test(start_paused = true)]
async fn the_alarm_outlasts_restarts_and_a_dismissal_reaches_a_node_that_was_down() {
    let world = World::default();
    let (first, first_files) = start_present(&world, "j1").await;
    let (third, _) = start_present(&world, "j3").await;
    let files = disk_with("j2", &log(1, 0, 7), 7, "j3").await;
    let holder = start(&world, "j2", &files).await;
    sleep(SETTLE).await;
    for node in [first, third, holder] {
        node.stop().await;
    }
    let first = start(&world, "j1", &first_files.after_power_loss(|| false)).await;
    assert_eq!(alarm(&first), Some(3));

    let network = world.env("router").network;
    let told = compare(&network, &"j1".into(), Comparison::default(), SETTLE).await;
    let mut alarms = told.unwrap().alarms;
    alarms[0].is_dismissed = true;
    let dismissal = Comparison {
        alarms,
        ..Comparison::default()
    };
    compare(&network, &"j1".into(), dismissal, SETTLE).await.unwrap();
    let holder = start(&world, "j2", &files).await;
    sleep(SETTLE).await;
    assert_eq!((alarm(&first), alarm(&holder)), (None, None));
    assert_eq!(state(&holder), "diverged");
}

#[tokio::test(start_paused = true)]
async fn entries_that_may_have_been_in_flight_are_kept_without_an_alarm() {
    for is_restart in [false, true] {
        let world = World::default();
        let (other, base) = start_trimmed(&world, "j1").await;
        let base = is_restart.then_some(base);
        let files = disk_with("j2", &log(1, 0, 7), 3, "j3").await;
        let node = start(&world, "j2", &files).await;
        files.set_fault(Fault {
            capacity_bytes: Some(files.used_bytes()),
            ..Fault::default()
        });
        assert!(!accepts(&world, base).await, "there is no room for them");
        files.set_fault(Fault::default());
        assert!(accepts(&world, base).await);
        sleep(SETTLE).await;
        assert_eq!((state(&node).as_str(), alarm(&other)), ("ready", None));
        let durable = files.after_power_loss(|| false);
        assert_eq!(kept_commits(&durable), [(5, false), (6, false), (7, false)]);

        let replaced_bytes = || node.started.service.status().figures["replaced_bytes"];
        let names = files.list().unwrap();
        let name = names.iter().find(|name| name.ends_with(kept::SUFFIX)).unwrap();
        assert_eq!(replaced_bytes(), files.open(name).unwrap().len().unwrap());
        files.remove(name).unwrap();
        sleep(SETTLE).await;
        assert_eq!(replaced_bytes(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_copy_without_room_delays_no_other_stream() {
    let world = World::default();
    let files = disk_with("j2", &log(1, 0, 5), 3, "j3").await;
    let _node = start(&world, "j2", &files).await;
    files.set_fault(Fault {
        full_writes: 1,
        ..Fault::default()
    });
    let cutting = append(2, (1, 3), present()[3..5].to_vec(), 0);
    let other = AppendRequest {
        stream: STREAM + 1,
        ..append(1, (0, 0), log(1, 0, 1), 0)
    };
    let mut link = Link::open(world.client("j2"), "a2").await;
    link.send(vec![cutting, other], Vec::new()).await;
    let replies = link.replies().await.unwrap();
    assert!(matches!(&replies[0].result, Some(Reply::Invalid(why)) if why.starts_with("disk full")));
    assert_eq!(replies[1].result, Some(matched(1, 1)));
}

#[tokio::test(start_paused = true)]
async fn entries_that_arrive_between_the_copy_and_the_cut_are_kept_too() {
    let world = World::default();
    let files = disk_with("j2", &log(1, 0, 5), 3, "j3").await;
    let _node = start(&world, "j2", &files).await;
    let late = append(1, (1, 5), log(1, 0, 6)[5..].to_vec(), 0);
    let cutting = append(2, (1, 3), present()[3..5].to_vec(), 0);
    let mut link = Link::open(world.client("j2"), "a2").await;
    link.send(vec![late, cutting.clone()], Vec::new()).await;
    assert_eq!(link.replies().await.unwrap()[0].result, Some(matched(1, 6)));
    assert_eq!(link.append(cutting).await, matched(2, 5));
    assert!(kept_commits(&files).contains(&(6, false)));
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_only_the_last_commit_raises_the_alarm_after_a_restart() {
    let world = World::default();
    let files = disk_with("j2", &log(1, 0, 3), 3, "").await;
    let holder = start(&world, "j2", &files).await;
    let mut link = Link::open(world.client("j2"), "a1").await;
    let mut last = append(1, (1, 3), vec![commit(1, 4, b"lost")], 3);
    last.acked[0].lsn = 4;
    assert_eq!(link.append(last).await, matched(1, 4));
    drop(link);
    sleep(SETTLE).await;
    holder.stop().await;

    let (other, _) = start_present(&world, "j1").await;
    let _third = start_present(&world, "j3").await;
    let _holder = start(&world, "j2", &files).await;
    sleep(SETTLE).await;
    assert_eq!(alarm(&other), Some(1));
}

#[tokio::test(start_paused = true)]
async fn a_node_that_only_lags_keeps_nothing() {
    let world = World::default();
    let (_other, base) = start_trimmed(&world, "j1").await;
    let files = disk_with("j2", &present()[..7], 6, "j3").await;
    let _node = start(&world, "j2", &files).await;
    assert!(accepts(&world, Some(base)).await);
    assert_eq!(kept_commits(&files), []);
}

#[tokio::test(start_paused = true)]
async fn a_log_that_has_no_lease_yet_names_no_voters() {
    let world = World::default();
    let (_other, base) = start_trimmed(&world, "j1").await;
    let _node = start(&world, "j2", &registered("j2", 2)).await;
    assert!(accepts(&world, Some(base)).await);
    let network = world.env("router").network;
    for (name, voters) in [("j1", 3), ("j2", 0)] {
        let told = compare(&network, &name.into(), Comparison::default(), SETTLE).await;
        let streams = told.unwrap().streams;
        let history = streams.iter().find(|history| history.stream == STREAM).unwrap();
        assert_eq!(history.voters.len(), voters, "{name}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_disk_is_not_replaced_before_its_lost_commits_are_copied() {
    let world = World::default();
    let _others = (
        start_present(&world, "j1").await,
        start_present(&world, "j3").await,
    );
    let files = disk_with("j2", &log(1, 0, 7), 7, "j3").await;
    let holder = start(&world, "j2", &files).await;
    files.set_fault(Fault {
        capacity_bytes: Some(files.used_bytes() + 600),
        ..Fault::default()
    });
    sleep(SETTLE).await;
    holder.stop().await;
    files.set_fault(Fault::default());
    let refusal = disk::replace_in(&files, &identity("j2", 9)).unwrap_err();
    assert!(refusal.to_string().contains("run the node until"), "{refusal}");

    let registration = files.content("IDENTITY").unwrap();
    files.set_content("IDENTITY", b"damaged".to_vec());
    let refusal = disk::replace_in(&files, &identity("j2", 9)).unwrap_err();
    assert!(refusal.to_string().contains("replace an empty one"), "{refusal}");
    disk::replace_in(&MemoryFiles::new(), &identity("j2", 9)).unwrap();
    files.set_content("IDENTITY", registration);

    let holder = start(&world, "j2", &files).await;
    sleep(SETTLE).await;
    holder.stop().await;
    disk::replace_in(&files, &identity("j2", 9)).unwrap();
    assert_eq!(kept_commits(&files).len(), 3);
}

#[test]
fn stored_commits_keep_their_format_and_damage_is_noticed() {
    let stored = include_bytes!("../../fixtures/1.commits");
    let files = MemoryFiles::new();
    files.create("a.commits").unwrap();
    files.set_content("a.commits", stored.to_vec());
    assert_eq!(kept_commits(&files), [(5, true)]);
    for at in 0..stored.len() {
        let mut flipped = stored.to_vec();
        flipped[at] ^= 1;
        for damaged in [flipped, stored[..at].to_vec()] {
            files.set_content("a.commits", damaged);
            assert!(
                kept::read(&*files.open("a.commits").unwrap(), drop).is_err(),
                "{at}"
            );
        }
    }
}
