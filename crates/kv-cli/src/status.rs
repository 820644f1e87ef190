//! `status`: prints nodes, services, ranges and streams, and how far each node lags.

#[doc(hidden)]
pub mod shards;

use std::io;

use meridian_client::proto::{
    ClusterStatusResponse, NodeStatus, OwnedRangeStatus, ServiceStatus, StreamStatus,
};
use meridian_health::doctor::{self, Severity};
use meridian_health::journal_groups::is_voter;
use meridian_health::status::{committed, services};
use serde_json::{Value, json};

use crate::journal_groups;
use crate::key_names::KeyNames;
use crate::output::{Format, Printer, put_bytes};
use crate::text::{escape, grouped, utc};

/// Prints the status of the whole cluster.
pub fn print_status(
    printer: &mut Printer,
    mut status: ClusterStatusResponse,
    names: &KeyNames,
) -> io::Result<()> {
    status
        .nodes
        .sort_by(|a, b| (&a.region, &a.node).cmp(&(&b.region, &b.node)));
    let nodes = &status.nodes;
    match printer.format() {
        Format::Json => nodes.iter().try_for_each(|node| printer.json(node_json(node))),
        Format::Csv => printer.columns(None, &NODE_COLUMNS, &node_rows(nodes)),
        Format::Table | Format::Raw => {
            printer.columns(None, &NODE_COLUMNS, &node_rows(nodes))?;
            if nodes.iter().any(|node| node.members_version > 0) {
                printer.columns(Some("\nmembers"), &MEMBER_COLUMNS, &member_rows(nodes))?;
            }
            printer.columns(Some("\nranges"), &RANGE_COLUMNS, &range_rows(nodes, names))?;
            journal_groups::print(printer, nodes)?;
            printer.columns(Some("\njournal"), &STREAM_COLUMNS, &stream_rows(nodes))?;
            printer.columns(Some("\nstorage"), &APPLIED_COLUMNS, &applied_rows(nodes))?;
            shards::print(printer, nodes, names)?;
            printer.section("oldest pinned snapshots", &PIN_COLUMNS, &pin_rows(nodes))?;
            if let Some(versions) = doctor::members::Versions::of(nodes) {
                printer.text(&format!("\n{versions}"))?;
            }
            printer.text(&format!("\n{}", doctor::archive::summary(nodes)))?;
            alarms(printer, nodes)
        }
    }
}

/// Prints the warnings and problems of `doctor` in short.
fn alarms(printer: &mut Printer, nodes: &[NodeStatus]) -> io::Result<()> {
    let alarms = doctor::examine(nodes);
    let rows: Vec<Vec<String>> = alarms
        .iter()
        .filter(|finding| finding.severity > Severity::Note)
        .map(|finding| vec![finding.severity.to_string(), finding.what.clone()])
        .collect();
    printer.section("alarms (run doctor for advice)", &["severity", "what"], &rows)
}

const NODE_COLUMNS: [&str; 7] = ["node", "region", "address", "role", "state", "clock", "version"];
const MEMBER_COLUMNS: [&str; 4] = ["node", "region", "roles", "state"];
const RANGE_COLUMNS: [&str; 12] = [
    "range",
    "stream",
    "node",
    "role",
    "epoch",
    "lsn",
    "committed",
    "lead",
    "lease until",
    "closed to",
    "replicas",
    "from",
];
const STREAM_COLUMNS: [&str; 8] = [
    "stream",
    "node",
    "owner",
    "epoch",
    "lsn",
    "committed",
    "behind",
    "bytes",
];
const APPLIED_COLUMNS: [&str; 5] = ["stream", "node", "applied", "behind", "closed to"];
const PIN_COLUMNS: [&str; 6] = [
    "node",
    "snapshot",
    "age",
    "holder",
    "user",
    "bytes held (estimate)",
];

/// One row for each service, and one for each node that does not answer.
fn node_rows(nodes: &[NodeStatus]) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for node in nodes {
        let clock = if node.clock_healthy {
            format!("±{:.1} ms {}", node.clock_bound as f64 / 1e6, node.clock_source)
        } else {
            format!("unhealthy {}", node.clock_source)
        };
        // Nodes of older versions do not report the source.
        let clock = clock.trim_end();
        let row = |role: &str, state: &str, clock: &str| {
            [
                &node.node,
                &node.region,
                &node.address,
                role,
                state,
                clock,
                &node.version,
            ]
            .map(str::to_owned)
            .to_vec()
        };
        if node.unreachable.is_empty() {
            rows.extend(
                node.services
                    .iter()
                    .map(|service| row(&service.role, &service.state, clock)),
            );
        } else {
            rows.push(row("-", &format!("unreachable: {}", node.unreachable), "-"));
        }
    }
    rows
}

fn member_rows(nodes: &[NodeStatus]) -> Vec<Vec<String>> {
    let row = |node: &NodeStatus| {
        vec![
            node.node.clone(),
            node.region.clone(),
            node.roles.join(","),
            node.member_state.clone(),
        ]
    };
    nodes.iter().map(row).collect()
}

fn range_rows(nodes: &[NodeStatus], names: &KeyNames) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for (node, service) in services(nodes) {
        for range in &service.ranges {
            let mut replicas: Vec<_> = range.replicas.iter().collect();
            replicas.sort();
            let replicas: Vec<_> = replicas
                .iter()
                .map(|(node, lsn)| format!("{node}:{lsn}"))
                .collect();
            rows.push(vec![
                range.range.to_string(),
                range.stream.to_string(),
                node.node.clone(),
                range.role.clone(),
                range.epoch.to_string(),
                range.last_lsn.to_string(),
                range.committed_lsn.to_string(),
                format!("{:.1} ms", range.lead_ns as f64 / 1e6),
                utc(range.lease_end),
                utc(range.closed),
                replicas.join(" "),
                names.show(&range.start),
            ]);
        }
    }
    in_order(rows)
}

/// Sorts rows by the number in the first column, then by the other columns.
fn in_order(mut rows: Vec<Vec<String>>) -> Vec<Vec<String>> {
    rows.sort_by_cached_key(|row| (row.first().and_then(|id| id.parse::<u64>().ok()), row.clone()));
    rows
}

fn stream_rows(nodes: &[NodeStatus]) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for (node, service) in services(nodes) {
        let votes = |held: &&StreamStatus| is_voter(nodes, node, held.stream);
        for stream in service.streams.iter().filter(votes) {
            let behind = committed(nodes, stream.stream).saturating_sub(stream.last_lsn);
            rows.push(vec![
                stream.stream.to_string(),
                node.node.clone(),
                stream.owner.clone(),
                stream.promised_epoch.to_string(),
                stream.last_lsn.to_string(),
                stream.committed_lsn.to_string(),
                behind.to_string(),
                grouped(stream.bytes),
            ]);
        }
    }
    in_order(rows)
}

fn applied_rows(nodes: &[NodeStatus]) -> Vec<Vec<String>> {
    let mut rows = Vec::new();
    for (node, service) in services(nodes) {
        for applied in &service.applied {
            let behind = committed(nodes, applied.stream).saturating_sub(applied.applied_lsn);
            rows.push(vec![
                applied.stream.to_string(),
                node.node.clone(),
                applied.applied_lsn.to_string(),
                behind.to_string(),
                utc(applied.closed),
            ]);
        }
    }
    in_order(rows)
}

fn pin_rows(nodes: &[NodeStatus]) -> Vec<Vec<String>> {
    let pins = services(nodes).filter_map(|(node, service)| Some((node, service.oldest_pin.as_ref()?)));
    let rows = pins.map(|(node, pin)| {
        let age_s = node.clock_latest.saturating_sub(pin.at) / 1_000_000_000;
        vec![
            node.node.clone(),
            utc(pin.at),
            format!("{}:{:02}:{:02}", age_s / 3_600, age_s / 60 % 60, age_s % 60),
            escape(pin.holder.as_bytes()),
            escape(pin.user.as_bytes()),
            grouped(pin.held_bytes),
        ]
    });
    rows.collect()
}

fn node_json(node: &NodeStatus) -> Value {
    let services: Vec<Value> = node.services.iter().map(service_json).collect();
    let mut fields = json!({
        "node": node.node,
        "region": node.region,
        "address": node.address,
        "cluster_id": node.cluster_id,
        "version": node.version,
        "unreachable": (!node.unreachable.is_empty()).then_some(&node.unreachable),
        "clock_bound_ns": node.clock_bound,
        "clock_healthy": node.clock_healthy,
        "clock_source": (!node.clock_source.is_empty()).then_some(&node.clock_source),
        "disk_bytes": node.disk_bytes,
        "disk_free_bytes": node.disk_free_bytes,
        "uptime_s": node.uptime_s,
        "services": services,
    });
    // Programs of cluster version 1 report none of these.
    if node.supported_version > 0 {
        fields["cluster_version"] = json!(node.cluster_version);
        fields["supported_version"] = json!(node.supported_version);
        fields["voters"] = json!(node.voters);
    }
    if !node.journal_groups.is_empty() {
        fields["journal_groups"] = journal_groups::to_json(node);
    }
    // Routers before cluster version 7 do not report these.
    if !node.member_state.is_empty() {
        fields["member_state"] = json!(node.member_state);
        fields["roles"] = json!(node.roles);
    }
    fields
}

fn service_json(service: &ServiceStatus) -> Value {
    let streams: Vec<Value> = service
        .streams
        .iter()
        .map(|stream| {
            json!({
                "stream": stream.stream,
                "promised_epoch": stream.promised_epoch,
                "owner": stream.owner,
                "last_epoch": stream.last_epoch,
                "last_lsn": stream.last_lsn,
                "committed_lsn": stream.committed_lsn,
                "lease_end": stream.lease_end.to_string(),
                "bytes": stream.bytes,
            })
        })
        .collect();
    let applied: Vec<Value> = service
        .applied
        .iter()
        .map(|applied| {
            json!({
                "stream": applied.stream,
                "applied_lsn": applied.applied_lsn,
                "closed": applied.closed.to_string(),
            })
        })
        .collect();
    let ranges: Vec<Value> = service.ranges.iter().map(range_json).collect();
    let mut fields = json!({
        "role": service.role,
        "state": service.state,
        "streams": streams,
        "ranges": ranges,
        "applied": applied,
        "figures": service.figures,
    });
    if !service.replicas.is_empty() {
        fields["replicas"] = service.replicas.iter().map(shards::replica_json).collect();
    }
    if let Some(pin) = &service.oldest_pin {
        fields["oldest_pin"] = json!({
            "at": pin.at.to_string(),
            "holder": pin.holder,
            "user": pin.user,
            "estimated_held_bytes": pin.held_bytes,
        });
    }
    fields
}

pub(crate) fn range_json(range: &OwnedRangeStatus) -> Value {
    let mut object = json!({
        "range": range.range,
        "stream": range.stream,
        "role": range.role,
        "epoch": range.epoch,
        "floor": range.floor.to_string(),
        "window_low": range.window_low.to_string(),
        "lease_end": range.lease_end.to_string(),
        "lead_ns": range.lead_ns,
        "last_lsn": range.last_lsn,
        "committed_lsn": range.committed_lsn,
        "closed": range.closed.to_string(),
        "replicas": range.replicas,
        "candidates": range.candidates,
        "retired": range.retired,
        "pinned": range.pinned,
        "load": range.load.iter().collect::<std::collections::BTreeMap<_, _>>(),
    });
    // Keys that are not UTF-8 become base64, as in all output.
    put_bytes(&mut object, "start", &range.start);
    put_bytes(&mut object, "end", &range.end);
    object
}
