//! TLS prevents eavesdropping.

use meridian_client::KeyRange;
use meridian_e2e::{Cluster, Layout, Tap};

const SECRET: &str = "the quick brown fox";

/// How often the value passes between the processes of a busy cluster, client included.
async fn times_seen(is_secure: bool) -> u64 {
    let tap = Tap::new(SECRET);
    let cluster = Cluster::start_tapped(Layout::default(), is_secure, &tap).await;
    let client = cluster.client().await;
    for number in 0..200 {
        client
            .put(format!("key/{number}"), SECRET.repeat(3))
            .await
            .unwrap();
        client.get(format!("key/{number}")).await.unwrap();
    }
    let rows = client
        .scan(KeyRange::prefix("key/".into()), Default::default())
        .await
        .unwrap();
    assert_eq!(rows.len(), 200);
    println!(
        "secure: {is_secure}: {} bytes, seen {} times",
        tap.bytes(),
        tap.found()
    );
    assert!(tap.bytes() > 200_000, "the traffic does not pass the tap");
    tap.found()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn values_are_readable_on_the_network_only_without_tls() {
    assert!(times_seen(false).await > 1_000);
    assert_eq!(times_seen(true).await, 0);
}
