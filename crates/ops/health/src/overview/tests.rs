use meridian_client::proto::ReplicaStatus;

use super::*;
use crate::sample::{REGIONS, cluster, kill, node, replica, service_of};

fn document(nodes: Vec<NodeStatus>) -> Value {
    let status = ClusterStatusResponse {
        nodes,
        ..ClusterStatusResponse::default()
    };
    overview(&status, &|key| (key == b"m").then(|| "public.t".to_owned()))
}

/// One field of every element of a list.
fn column(list: &Value, field: &str) -> Value {
    let elements = list.as_array().unwrap().iter();
    elements.map(|element| element[field].clone()).collect()
}

#[test]
fn nodes_and_regions_say_what_is_wrong_with_them() {
    let mut nodes = cluster(REGIONS);
    kill(&mut nodes, "-w");
    service_of(&mut nodes, "journal-a1").state = "rejoining".to_owned();
    node(&mut nodes, "journal-a1").clock_healthy = false;
    let document = document(nodes);
    let regions = &document["regions"];
    assert_eq!(column(regions, "health"), json!(["degraded", "healthy", "down"]));
    assert_eq!(column(regions, "is_witness"), json!([false, false, true]));
    assert_eq!(
        document["nodes"][1]["reasons"],
        json!(["journal: rejoining", "its clock is not synchronised"])
    );
    let dead = &document["nodes"][10];
    assert_eq!(dead["roles"], json!(["journal"]));
    assert!(dead["uptime_s"].is_null() && document["archive"].is_null());
    assert_eq!(document["findings"][0]["kind"], "unreachable");
    assert_eq!(document["survivability"]["now"]["survives"], false);
    assert_eq!(
        column(&document["survivability"]["regions"], "name"),
        json!(["a", "b", "w"])
    );
}

#[test]
fn ranges_have_exact_ids_and_named_bounds() {
    let mut nodes = cluster(REGIONS);
    let ranges = &mut service_of(&mut nodes, "adjudicator-a1").ranges;
    ranges.push(ranges[0].clone());
    (ranges[1].range, ranges[1].stream, ranges[1].end) = (u64::MAX, 2, "m".into());
    ranges[0].start = "m".into();
    ranges[0].load = [("a".to_owned(), 90), ("b".to_owned(), 7)].into();
    let ranges = &document(nodes)["ranges"];
    assert_eq!(column(ranges, "id"), json!(["18446744073709551615", "1"]));
    assert_eq!(column(ranges, "start"), json!([null, "public.t"]));
    assert_eq!(column(ranges, "commits_per_s"), json!([0, 97]));
    assert_eq!(
        ranges[0]["journal_nodes"],
        json!(["journal-a1", "journal-b1", "journal-w1"])
    );
}

#[test]
fn a_shard_counts_every_read_and_each_write_once() {
    let mut nodes = cluster(REGIONS);
    for name in ["storage-a1", "storage-b1"] {
        let busy = ReplicaStatus {
            reads_per_s: 5,
            writes_per_s: 3,
            ..replica("n\n", "")
        };
        service_of(&mut nodes, name).replicas = vec![busy, replica("", "n\n")];
    }
    let shards = &document(nodes)["shards"];
    assert_eq!(column(shards, "end"), json!(["n\\n", null]));
    assert_eq!(column(shards, "reads_per_s"), json!([0, 10]));
    assert_eq!(column(shards, "writes_per_s"), json!([0, 3]));
    assert_eq!(column(&shards[1]["replicas"], "region"), json!(["a", "b"]));
}

#[test]
fn what_an_older_query_processor_does_not_count_is_null() {
    let mut nodes = cluster(REGIONS);
    let new = service_of(&mut nodes, "query-a1");
    new.figures.insert("reads".to_owned(), 4);
    new.read_latencies = Some(Latencies {
        bounds_us: vec![500],
        counts: vec![1, 0],
    });
    let kv = &document(nodes)["kv"];
    assert_eq!(column(kv, "reads"), json!([4, null]));
    assert_eq!(
        column(kv, "read_latency"),
        json!([{"bounds_ms": [0.5], "counts": [1, 0]}, null])
    );
}
