//! Everything that the web console shows of the cluster, as one JSON document.
//!
//! JavaScript's numbers have 53 bits. So ids are strings, and times are milliseconds. Every field
//! is always there, and null if its value is not known.

mod keys;
mod nodes;

use meridian_client::proto::{ClusterStatusResponse, Latencies, NodeStatus, ServiceStatus};
use meridian_rpc::figure;
use serde_json::{Value, json};

use crate::doctor::archive::ArchiveStatus;
use crate::doctor::{Finding, examine};
use crate::round_trips;
use crate::status::{answering, figure, services};
use crate::survivability::{Survivability, Verdict};

/// The document for a status. `key_name` returns the name of a key in a table, if it knows one.
pub fn overview(status: &ClusterStatusResponse, key_name: &dyn Fn(&[u8]) -> Option<String>) -> Value {
    let mut all = status.nodes.clone();
    all.sort_by(|a, b| (&a.region, &a.node).cmp(&(&b.region, &b.node)));
    let now = all.iter().map(|node| node.answered).max().unwrap_or_default();
    let version = all.iter().map(|node| node.cluster_version).max();
    let round_trips: Vec<Value> = round_trips::between_regions(&all)
        .into_iter()
        .map(|((from, to), took)| json!({"from": from, "to": to, "ms": took.as_secs_f64() * 1e3}))
        .collect();
    let findings: Vec<Value> = examine(&all).iter().map(finding).collect();
    let queries = services(&all).filter(|(_, service)| service.role == "query");
    let kv: Vec<Value> = queries.map(|(node, service)| counters(node, service)).collect();
    json!({
        "time_ms": millis(now),
        "cluster_id": answering(&all).find_map(|node| known(&node.cluster_id)),
        "cluster_version": version.filter(|version| *version > 0),
        "regions": nodes::regions(&all),
        "nodes": nodes::nodes(&all),
        "asked_from": all.iter().find_map(|node| known(&node.asked_from)),
        "round_trips": round_trips,
        "ranges": keys::ranges(&all, key_name),
        "shards": keys::shards(&all, key_name),
        "archive": ArchiveStatus::of(&all).as_ref().map(archive),
        "findings": findings,
        "survivability": survivability(&Survivability::of(&all)),
        "kv": kv,
    })
}

fn millis(nanos: u64) -> f64 {
    nanos as f64 / 1e6
}

/// Protobuf has no other way to leave a string out.
fn known(text: &str) -> Option<&str> {
    (!text.is_empty()).then_some(text)
}

fn finding(finding: &Finding) -> Value {
    json!({
        "severity": finding.severity.to_string(),
        "kind": finding.kind,
        "what": finding.what,
        "advice": finding.advice,
    })
}

fn archive(archive: &ArchiveStatus<'_>) -> Value {
    let is_known = archive.restorable_to > 0 && !archive.is_damaged;
    json!({
        "state": archive.state,
        "node": archive.node,
        "lag_ms": is_known.then_some(archive.loss.as_millis() as u64),
        "restorable_to_ms": is_known.then_some(millis(archive.restorable_to)),
        "summary": archive.lag(),
    })
}

fn survivability(found: &Survivability) -> Value {
    let named = |(name, of): (&String, &Verdict)| {
        let mut fields = verdict(of);
        fields["name"] = name.as_str().into();
        fields
    };
    json!({
        "summary": found.summary(),
        "now": verdict(&found.now),
        "any_node": found.any_node(),
        "any_region": found.any_region(),
        "any_two_nodes": found.any_two_nodes,
        "regions": found.regions.iter().map(named).collect::<Value>(),
        "nodes": found.nodes.iter().map(named).collect::<Value>(),
    })
}

fn verdict(verdict: &Verdict) -> Value {
    json!({
        "survives": verdict.survives(),
        "stays_available": verdict.stays_available,
        "keeps_commits": verdict.keeps_commits,
        "reasons": verdict.reasons,
        "effects": verdict.effects,
    })
}

/// The counters of one query processor. A sum over all of them would fall when one stops.
fn counters(node: &NodeStatus, service: &ServiceStatus) -> Value {
    json!({
        "node": node.node,
        "region": node.region,
        "time_ms": millis(node.clock_latest),
        "uptime_s": node.uptime_s,
        "reads": service.figures.get(figure::READS),
        "commits": figure(service, figure::COMMITS),
        "conflicts": figure(service, figure::CONFLICTS),
        "failures": figure(service, figure::COMMITS_FAILED).saturating_add(figure(service, figure::COMMITS_UNKNOWN)),
        "read_latency": service.read_latencies.as_ref().map(histogram),
        "commit_latency": service.commit_latencies.as_ref().map(histogram),
    })
}

fn histogram(latencies: &Latencies) -> Value {
    let bounds = latencies.bounds_us.iter().map(|micros| *micros as f64 / 1e3);
    json!({"bounds_ms": bounds.collect::<Value>(), "counts": latencies.counts})
}

#[cfg(test)]
mod tests;
