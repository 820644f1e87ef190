//! A node tells that a stream is sealed, so that nobody takes its silence for that of its keys.

use meridian_rpc::internal::Entry;
use meridian_rpc::internal::entry::Kind;

use crate::support::{Link, World, append, matched, opened, registered};

#[tokio::test]
async fn a_seal_shows_behind_later_entries_and_after_a_restart() {
    let (world, files) = (World::default(), registered("j1", 1));
    let node = world.start("j1", &files).await;
    world.fence("j1", 1, "a").await;
    let mut link = Link::open(world.client("j1"), "a").await;
    link.append(append(1, (0, 0), vec![opened(1, 1)], 0)).await;
    assert!(!world.state("j1").await.sealed);
    let seal = Entry {
        kind: Kind::Sealed.into(),
        payload: Vec::new().into(),
        ..opened(1, 2)
    };
    assert_eq!(link.append(append(1, (1, 1), vec![seal], 0)).await, matched(1, 2));
    world.fence("j1", 2, "a").await;
    let reopened = append(2, (1, 2), vec![opened(2, 3)], 0);
    assert_eq!(link.append(reopened).await, matched(2, 3));
    node.stop().await;
    let _node = world.start("j1", &files).await;
    assert!(world.state("j1").await.sealed);
}
