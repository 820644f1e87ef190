//! The shards in `status`: how much each storage node holds, and which replicas are being copied.

use std::io;

use meridian_client::proto::{NodeStatus, ReplicaStatus};
use serde_json::{Value, json};

use super::services;
use crate::key_names::KeyNames;
use crate::output::{Printer, put_bytes};
use crate::text::grouped;

const NODE_COLUMNS: [&str; 6] = ["node", "shards", "bytes", "on disk", "reads/s", "writes/s"];
const COPY_COLUMNS: [&str; 5] = ["node", "replica", "first key", "copied", "state"];

pub(super) fn print(printer: &mut Printer, nodes: &[NodeStatus], names: &KeyNames) -> io::Result<()> {
    // Older programs report no replicas.
    if services(nodes).any(|(_, service)| !service.replicas.is_empty()) {
        printer.columns(Some("\nshards"), &NODE_COLUMNS, &node_rows(nodes))?;
    }
    printer.section("shards being copied", &COPY_COLUMNS, &copy_rows(nodes, names))
}

pub fn node_rows(nodes: &[NodeStatus]) -> Vec<Vec<String>> {
    let storage = services(nodes).filter(|(_, service)| service.role == "storage");
    let rows = storage.map(|(node, service)| {
        let sum = |of: fn(&ReplicaStatus) -> u64| grouped(service.replicas.iter().map(of).sum());
        let is_measured = service
            .replicas
            .iter()
            .all(|replica| replica.measured || !replica.ready);
        vec![
            node.node.clone(),
            service.replicas.len().to_string(),
            if is_measured {
                sum(|replica| replica.bytes)
            } else {
                "-".to_owned()
            },
            sum(|replica| replica.disk_bytes),
            sum(|replica| replica.reads_per_s),
            sum(|replica| replica.writes_per_s),
        ]
    });
    rows.collect()
}

pub fn copy_rows(nodes: &[NodeStatus], names: &KeyNames) -> Vec<Vec<String>> {
    let replicas = services(nodes)
        .flat_map(|(node, service)| service.replicas.iter().map(move |replica| (node, replica)));
    let rows = replicas
        .filter(|(_, replica)| !replica.ready)
        .map(|(node, replica)| {
            let copied = match replica
                .copied_bytes
                .saturating_mul(100)
                .checked_div(replica.copy_bytes)
            {
                Some(percent) => format!("{percent} % of {}", grouped(replica.copy_bytes)),
                None => "-".to_owned(),
            };
            let first = match replica.start.is_empty() {
                true => "(first)".to_owned(),
                false => names.show(&replica.start),
            };
            vec![
                node.node.clone(),
                replica.id.to_string(),
                first,
                copied,
                replica.state.clone(),
            ]
        });
    rows.collect()
}

pub(super) fn replica_json(replica: &ReplicaStatus) -> Value {
    let mut fields = json!({
        "id": replica.id,
        "state": replica.state,
        "recoverable": replica.recoverable,
        "bytes": replica.measured.then_some(replica.bytes),
        "disk_bytes": replica.disk_bytes,
        "checkpoint_bytes": replica.checkpoint_bytes,
        "reads_per_s": replica.reads_per_s,
        "writes_per_s": replica.writes_per_s,
        "copied_bytes": replica.copied_bytes,
        "copy_bytes": replica.copy_bytes,
    });
    put_bytes(&mut fields, "start", &replica.start);
    put_bytes(&mut fields, "end", &replica.end);
    fields
}
