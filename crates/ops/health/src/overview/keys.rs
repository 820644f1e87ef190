//! The ranges and shards of the overview, in the order of their keys.

use std::collections::BTreeMap;

use meridian_client::proto::{NodeStatus, ReplicaStatus};
use meridian_types::NumberedKey;
use serde_json::{Value, json};

use super::millis;
use crate::journal_groups::{founders, groups};
use crate::ranges::{META, View, best_views};
use crate::status::services;

type KeyName<'a> = &'a dyn Fn(&[u8]) -> Option<String>;
type Held<'a> = (&'a NodeStatus, &'a ReplicaStatus);

/// `None` for the beginning and the end of all keys.
fn bound(key: &[u8], key_name: KeyName<'_>) -> Option<String> {
    (!key.is_empty()).then(|| key_name(key).unwrap_or_else(|| NumberedKey(key).to_string()))
}

pub(super) fn ranges(nodes: &[NodeStatus], key_name: KeyName<'_>) -> Value {
    let (groups, founders) = (groups(nodes), founders(nodes));
    let mut views = best_views(nodes);
    views.retain(|view| view.range.stream != META);
    views.sort_by(|a, b| a.range.start.cmp(&b.range.start));
    let shown = views.into_iter().map(|View { node, range }| {
        let group = groups.iter().find(|group| group.streams.contains(&range.stream));
        let voters = group.map_or_else(|| json!(founders), |group| json!(group.nodes));
        let load: BTreeMap<&String, &u64> = range.load.iter().collect();
        let load = load
            .into_iter()
            .map(|(region, rate)| json!({"region": region, "commits_per_s": rate}));
        let state = match range.role.as_str() {
            "owner" => "owned",
            "standby" => "unused",
            _ => "recovering",
        };
        json!({
            "id": range.range.to_string(),
            "start": bound(&range.start, key_name),
            "end": bound(&range.end, key_name),
            "owner": node.node,
            "region": node.region,
            "state": state,
            "commits_per_s": range.load.values().sum::<u64>(),
            "load": load.collect::<Value>(),
            "lead_ms": millis(range.lead_ns),
            "is_pinned": range.pinned,
            "journal_group": group.map(|group| group.group.to_string()),
            "journal_nodes": voters,
        })
    });
    shown.collect()
}

/// Replicas with the same keys are one shard.
pub(super) fn shards(nodes: &[NodeStatus], key_name: KeyName<'_>) -> Value {
    let mut shards: BTreeMap<_, Vec<Held<'_>>> = BTreeMap::new();
    for (node, service) in services(nodes) {
        for replica in &service.replicas {
            let keys = (&replica.start, replica.end.is_empty(), &replica.end);
            shards.entry(keys).or_default().push((node, replica));
        }
    }
    let shown = shards.into_iter().map(|((start, _, end), held)| {
        let replicas = || held.iter().map(|(_, replica)| *replica);
        // Each read goes to one replica, and each write to all of them.
        json!({
            "start": bound(start, key_name),
            "end": bound(end, key_name),
            "bytes": replicas().filter_map(size).max(),
            "reads_per_s": replicas().map(|replica| replica.reads_per_s).sum::<u64>(),
            "writes_per_s": replicas().map(|replica| replica.writes_per_s).max(),
            "replicas": held.iter().map(replica).collect::<Value>(),
        })
    });
    shown.collect()
}

fn size(replica: &ReplicaStatus) -> Option<u64> {
    replica.measured.then_some(replica.bytes)
}

fn replica((node, replica): &Held<'_>) -> Value {
    let copied = (replica.copy_bytes > 0).then(|| replica.copied_bytes as f64 / replica.copy_bytes as f64);
    json!({
        "id": replica.id.to_string(),
        "node": node.node,
        "region": node.region,
        "state": replica.state,
        "is_ready": replica.ready,
        "bytes": size(replica),
        "disk_bytes": replica.disk_bytes,
        "reads_per_s": replica.reads_per_s,
        "writes_per_s": replica.writes_per_s,
        "copied": copied,
    })
}
