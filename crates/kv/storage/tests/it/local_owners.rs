//! Reads that close their range themselves, at an owner of their process.

use meridian_rpc::internal::{CloseThroughResponse, Closure, InFlight, StreamLsn};

use crate::journal::Mood;
use crate::owner::Manner;
use crate::world::{BOUND, NOW, Node, World, eventually, get};

/// A time that has certainly passed.
const AGO: u64 = NOW - 10 * BOUND;

/// A node that has applied one entry, and knows the owner's shortcut. Requests close no further.
async fn start(world: &World) -> Node {
    world.owners[0].manner.send_replace(Manner::OnlyThrough(AGO));
    world.commit(AGO, &[("k", Some("v"))]);
    let node = world.start(world.config());
    assert!(node.reader().await.get("k", AGO).await.unwrap().is_some());
    node
}

/// Sets the answer of the shortcut. `after` has streams and lsns.
fn offer(world: &World, closed: u64, after: &[(u64, u64)], in_flight: Option<&'static str>) {
    let after = after
        .iter()
        .map(|&(stream, lsn)| StreamLsn { stream, lsn })
        .collect();
    *world.owners[0].at_once.lock() = Some(CloseThroughResponse {
        closed,
        closure: Some(Closure {
            range: 1,
            epoch: 1,
            closed,
            after,
        }),
        in_flight: in_flight.map(|key| InFlight {
            keys: vec![key.into()],
        }),
        ..CloseThroughResponse::default()
    });
}

#[tokio::test(start_paused = true)]
async fn a_read_is_ready_at_once_unless_a_missing_entry_may_write_its_key() {
    let world = World::new();
    let node = start(&world).await;
    let shortcut = node.shortcut().await.unwrap();
    let mut at = AGO;
    let mut is_ready = |after: &[(u64, u64)], in_flight| {
        at += 1;
        offer(&world, at, after, in_flight);
        shortcut(&get("k", at)).is_some()
    };
    assert!(is_ready(&[(1, 1)], None));
    assert!(is_ready(&[(1, 2)], Some("other")));
    assert!(!is_ready(&[(1, 2)], Some("k")));
    assert!(!is_ready(&[(1, 2), (2, 1)], Some("other")), "another stream");
    for journal in &world.journals {
        journal.mood.send_replace(Mood::Down);
    }
    eventually("no read without a feed", || !is_ready(&[(1, 1)], None)).await;
}

#[tokio::test(start_paused = true)]
async fn an_owner_that_lists_no_keys_is_called_again_only_after_a_request() {
    let world = World::new();
    let node = start(&world).await;
    let shortcut = node.shortcut().await.unwrap();
    let is_ready = |at, lsn| {
        offer(&world, at, &[(1, lsn)], None);
        shortcut(&get("k", at)).is_some()
    };
    assert!(is_ready(AGO + 1, 1));
    assert!(!is_ready(AGO + 2, 2), "the keys are not listed");
    assert!(!is_ready(AGO + 3, 1), "the owner is not called");
    world.owners[0].manner.send_replace(Manner::OnlyThrough(AGO + 3));
    assert!(node.reader().await.get("k", AGO + 3).await.unwrap().is_some());
    assert!(is_ready(AGO + 4, 1));
}

/// I6.
#[tokio::test(start_paused = true)]
async fn a_write_below_what_a_read_has_closed_stops_the_node() {
    let world = World::new();
    let node = start(&world).await;
    offer(&world, AGO + 9, &[(1, 1)], None);
    assert!(node.reader().await.get("k", AGO + 9).await.unwrap().is_some());
    world.commit(AGO + 5, &[("k", Some("late"))]);
    eventually("stopped", || node.started.stopped.is_finished()).await;
    let failure = node.started.stopped.await.unwrap().unwrap_err().to_string();
    assert!(failure.contains("was closed"), "{failure}");
}
