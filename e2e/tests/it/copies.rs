//! Runs a copy of a cluster beside the original. Neither harms the other, whether or not the copy
//! got its own identity.

use std::process::Command;
use std::time::Duration;

use meridian_client::Client;
use meridian_e2e::{Cluster, Layout};

/// The node whose address both clusters share.
const SHARED: &str = "journal-1";
const KEYS: usize = 50;

async fn write(client: &Client, of: &str) {
    for number in 0..KEYS {
        client.put(format!("{of}/{number}"), of.to_owned()).await.unwrap();
    }
}

async fn count(client: &Client, of: &str) -> u64 {
    let keys = meridian_client::KeyRange::prefix(format!("{of}/").as_str().into());
    client.count(keys).await.unwrap()
}

/// A cluster that was stopped, copied and started again, and its copy.
async fn copied() -> (Cluster, Cluster) {
    let mut original = Cluster::start(Layout {
        storages: 1,
        queries: 1,
        routers: 1,
        ..Layout::default()
    })
    .await;
    write(&original.client().await, "before").await;
    for node in original.nodes() {
        original.stop(&node).await;
    }
    let copy = original.copied(&[SHARED]);
    original.start_all();
    original.wait_until_writable().await;
    (original, copy)
}

/// Starts the copy, except for the node whose address belongs to the original.
fn start(copy: &mut Cluster) {
    for node in copy.nodes() {
        if node != SHARED {
            copy.start_node(&node);
        }
    }
}

/// The original keeps working, also after a restart, and contains no data of the copy.
async fn assert_unharmed(original: &mut Cluster) {
    for _ in 0..2 {
        let client = original.client().await;
        write(&client, "original").await;
        assert_eq!(count(&client, "before").await, KEYS as u64);
        assert_eq!(count(&client, "original").await, KEYS as u64);
        assert_eq!(
            count(&client, "copy").await,
            0,
            "the original holds keys of the copy"
        );
        for node in original.nodes() {
            original.restart(&node).await;
        }
    }
}

/// The log of the called node names the refused node and the reason.
fn assert_refused(original: &Cluster, why: &str) {
    let log = original.log(SHARED);
    let refused = log.lines().find(|line| line.contains("call refused"));
    let refused = refused.expect("the copy was refused");
    println!("{refused}");
    assert!(refused.contains(why), "{refused}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_its_own_identity_works_beside_the_original() {
    let (mut original, mut copy) = copied().await;
    let mut init = Command::new(meridian_e2e::meridian());
    init.args(["init", "--new-identity", "--config"])
        .arg(copy.config());
    let done = init.output().unwrap();
    println!("{}", String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success());

    start(&mut copy);
    copy.wait_until_writable().await;
    let client = copy.client().await;
    write(&client, "copy").await;
    assert_eq!(count(&client, "before").await, KEYS as u64);
    assert_unharmed(&mut original).await;
    assert_refused(&original, "wrong cluster");
    assert_eq!(
        count(&client, "original").await,
        0,
        "the copy holds keys of the original"
    );
    assert_eq!(count(&client, "copy").await, KEYS as u64);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_with_the_identity_of_the_original_is_refused() {
    let (mut original, mut copy) = copied().await;
    start(&mut copy);
    // The copy has a quorum without the shared node, so it may work. The original must not be
    // affected.
    let client = copy.client_in("");
    let _ = tokio::time::timeout(Duration::from_secs(20), client.put("copy/0", "copy")).await;
    assert_unharmed(&mut original).await;
    assert_refused(&original, "a copy of it with the same id");
}
