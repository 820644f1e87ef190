//! Shards split as they grow, and merge when their data is deleted.

use std::time::Duration;

use meridian_client::{Client, KeyRange};
use tokio::time::{sleep, timeout};

use crate::process::Process;

const PATIENCE: Duration = Duration::from_secs(120);
/// An embedded cluster places no shards. The journal is trimmed soon, so that new replicas need
/// the checkpoints of the old ones.
const SETTINGS: &str = "
    [node.settings.router]
    replace_after_ms = 500
    [node.settings.journal]
    segment_bytes = 65536
    trim_min_age_ms = 200
    [node.settings.storage]
    checkpoint_interval_ms = 300
    [cluster.settings.placement]
    max_shard_bytes = 300000
    min_shard_bytes = 30000
    interval_ms = 100";

async fn until_replicas(client: &Client, is_wanted: fn(usize) -> bool) {
    let reached = async {
        loop {
            let nodes = client.cluster_status().await.unwrap().nodes;
            let services = nodes.iter().flat_map(|node| &node.services);
            let replicas = Vec::from_iter(services.flat_map(|service| &service.replicas));
            if is_wanted(replicas.len()) && replicas.iter().all(|replica| replica.ready && replica.id > 0) {
                return;
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    let is_late = timeout(PATIENCE, reached).await.is_err();
    assert!(!is_late, "{:#?}", client.cluster_status().await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn emptied_shards_merge_and_keep_what_is_left() {
    let mut process = Process::create();
    let path = process.dir.path().join("cluster.toml");
    std::fs::write(&path, std::fs::read_to_string(&path).unwrap() + SETTINGS).unwrap();
    process.start().await;
    let client = Client::connect([process.address.as_str()]).await.unwrap();
    let key = |group: usize, number: usize| format!("{group}/{number:02}");
    for group in 0..10 {
        let written = client.transact(|txn| async move {
            for number in 0..100 {
                txn.put(key(group, number), key(group, number).repeat(200))
                    .await?;
            }
            Ok::<_, meridian_client::Error>(())
        });
        written.await.unwrap();
    }
    until_replicas(&client, |count| count >= 4).await;

    let deleted = client.transact(|txn| async move {
        for group in 0..10 {
            txn.delete(key(group, 1)).await?;
            txn.clear_range(KeyRange::new(key(group, 2).into(), format!("{group}0").into()))
                .await?;
        }
        Ok::<_, meridian_client::Error>(())
    });
    deleted.await.unwrap();
    until_replicas(&client, |count| count == 1).await;

    // The merged replica must also come back from its own disk.
    assert_eq!(process.stop().await, Some(0));
    process.start().await;
    let client = Client::connect([process.address.as_str()]).await.unwrap();
    for group in 0..10 {
        for number in [0, 1, 2, 50, 99] {
            let left = (number == 0).then(|| key(group, 0).repeat(200).into());
            assert_eq!(client.get(key(group, number)).await.unwrap(), left);
        }
    }
}
