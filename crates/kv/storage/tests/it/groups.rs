//! Following a stream that moves between journal groups.

use std::sync::Arc;
use std::time::Duration;

use meridian_rpc::internal::Voters;
use meridian_storage::store::MemoryStore;
use meridian_types::{GroupId, NodeName, StreamGroup, StreamId};

use crate::journal::Mood;
use crate::world::{NOW, World, eventually, get, got};

/// Old enough that R4 needs no wait.
const AGO: u64 = NOW - 10_000_000;

/// Puts the stream into the group of j1, which is 0, or that of j2.
fn place(world: &World, group: u64) {
    world.map.send_modify(|map| {
        let journal = &mut Arc::make_mut(map).journal;
        let nodes = |id: u64| (GroupId(id), [NodeName(format!("j{}", id + 1))].into());
        journal.groups = [0, 1].map(nodes).into();
        let group = StreamGroup {
            group: GroupId(group),
            moving_to: None,
        };
        journal.streams.insert(StreamId(1), group);
    });
}

/// Ends the stream at j1 after this entry.
fn leave_first_group(world: &World, last: u64) {
    world.journals[0].mood.send_replace(Mood::Lacks(last));
    for journal in &world.journals {
        journal.voters.send_replace(Some(Voters {
            current: vec!["j2".to_owned()],
            next: Vec::new(),
        }));
    }
}

#[tokio::test]
async fn the_next_group_continues_where_the_last_one_ended() {
    let world = World::new();
    place(&world, 0);
    world.commit(AGO, &[("k", Some("1"))]);
    let node = world.start(world.config());
    let mut reader = node.reader().await;
    assert_eq!(reader.get("k", AGO).await.unwrap().as_deref(), Some("1"));
    leave_first_group(&world, 1);
    world.commit(AGO + 1, &[("k", Some("2"))]);
    assert_eq!(world.journals[1].subscriptions(), []);
    place(&world, 1);
    world.journals[0].mood.send_replace(Mood::Down);
    assert_eq!(reader.get("k", AGO + 1).await.unwrap().as_deref(), Some("2"));
    assert_eq!(world.journals[1].subscriptions(), [1]);
    eventually("ready", || node.started.service.is_ready()).await;
}

#[tokio::test]
async fn with_an_old_map_former_voters_are_not_mistaken_for_another_journal() {
    let (world, store) = (World::new(), Arc::new(MemoryStore::new()));
    place(&world, 1);
    leave_first_group(&world, 1);
    for n in 0..3 {
        world.commit(AGO + n, &[("k", Some(&n.to_string()))]);
    }
    let node = world.start_on("st1", world.config(), store.clone());
    eventually("applied", || node.applied_lsn() == 3).await;
    node.stop().await;

    place(&world, 0);
    let node = world.start_on("st1", world.config(), store);
    let mut reader = node.reader().await;
    let id = reader.send(vec![get("k", AGO + 2)]).await[0];
    assert!(reader.is_unanswered(id, Duration::from_millis(100)).await);
    assert!(!node.started.service.is_ready());
    place(&world, 1);
    let answer = got(reader.answer(id).await.unwrap());
    assert_eq!(answer.values[0].value.as_deref(), Some(&b"2"[..]));
    assert_eq!(node.figure("entries_applied"), 0, "the store was kept");
}
