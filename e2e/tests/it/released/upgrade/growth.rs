//! An upgraded cluster grows, and then gives up nodes that it was created with.

use meridian_e2e::{Cluster, Replicas};

/// Enough to be split with the default settings.
const KEYS: u8 = 100;
const VALUE_BYTES: usize = 16_000;

fn key(number: u8) -> String {
    format!("{}/bulk/{number:03}", number % 4)
}

/// Doubles the journal groups, spreads the shards of region `a` over three nodes, and decommissions
/// that region's first journal and storage nodes.
pub(super) async fn grow(cluster: &mut Cluster) {
    let client = cluster.client_in("a");
    for number in 0..KEYS {
        client.put(key(number), vec![number; VALUE_BYTES]).await.unwrap();
    }
    let nodes = [
        ("journal-a2", "a", "journal"),
        ("journal-b2", "b", "journal"),
        ("journal-w2", "w", "journal"),
        ("storage-a2", "a", "storage"),
        ("storage-a3", "a", "storage"),
    ];
    cluster.join_all(&nodes).await;
    println!("groups: {:?}", cluster.wait_until_grouped(2).await);
    let is_split = |replicas: &Replicas| {
        let has_parts = |node: &str| {
            let mut held = replicas.get(node).into_iter().flatten();
            held.any(|replica| !replica.start.is_empty() || !replica.end.is_empty())
        };
        has_parts("storage-a2") && has_parts("storage-a3")
    };
    cluster.wait_until_placed(is_split).await;
    println!("the shard is split");

    for node in ["journal-a1", "storage-a1"] {
        cluster.decommission("a", node).await;
        println!("{node}: decommissioned");
    }
    let groups = cluster.wait_until_grouped(1).await;
    assert!(groups[0].iter().any(|node| node == "journal-a2"), "{groups:?}");
    for region in ["a", "b"] {
        let client = cluster.client_in(region);
        for number in 0..KEYS {
            let value = client.get(key(number)).await.unwrap().unwrap();
            assert!(value == vec![number; VALUE_BYTES], "{} in {region}", key(number));
        }
    }
}
